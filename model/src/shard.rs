//! Sharded hypertables. Such a table has a series for each value of the top six bits of its segment hash, so that
//! routing, splits and moves treat its shards like child tables.
//!
//! Statements write to [`Relation::series`], which no vgroup has. A [`ShardDivider`] readdresses their changes.

use serde::{Deserialize, Serialize};

use crate::catalog::Database;
use crate::chunk::{hash_written_rows, segment_hash_of};
use crate::schema::{Relation, RelationKind};
use crate::write::{Change, Keys, NewTable, TableRef, Tables, UNCOMMITTED_ROW_ID};
use crate::{Catalog, VgroupId};

/// The number of hash bits that choose a shard.
pub const SHARD_BITS: u32 = 6;
/// The number of shards of a table.
pub const SHARDS: u8 = 1 << SHARD_BITS;

/// The vgroups in which a plain table is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// The first vgroup of the database.
    #[default]
    Home,
    /// Any one vgroup.
    Spread,
    /// All vgroups.
    Sharded,
}

impl Placement {
    /// Returns the start of the series names. No child table has such a name.
    pub(crate) const fn prefix(self) -> &'static str {
        match self {
            Self::Home => "\0",
            Self::Spread => ".",
            Self::Sharded => "\0#",
        }
    }
}

/// Returns the shard of a segment hash.
#[must_use]
pub const fn shard_of_hash(hash: u16) -> u8 {
    (hash >> (u16::BITS - SHARD_BITS)) as u8
}

/// Returns the shard of a stored row.
#[must_use]
pub const fn shard_of_row(row_id: i64) -> u8 {
    shard_of_hash(segment_hash_of(row_id))
}

/// Returns the hash that decides the vgroup of a shard.
#[must_use]
pub const fn routing_hash(shard: u8) -> u32 {
    (2 * shard as u32 + 1) << (u32::BITS - SHARD_BITS - 1)
}

/// Returns the shard that a series name stands for.
pub(crate) fn parse_shard(series: &str) -> Option<u8> {
    series.strip_prefix(Placement::Sharded.prefix())?.split_once('/')?.1.parse().ok()
}

impl Relation {
    /// Returns the placement of a plain table.
    #[must_use]
    pub fn placement(&self) -> Placement {
        [Placement::Sharded, Placement::Home]
            .into_iter()
            .find(|placement| self.series().starts_with(placement.prefix()))
            .unwrap_or(Placement::Spread)
    }

    /// Returns whether the rows are divided into shards.
    #[must_use]
    pub fn is_sharded(&self) -> bool {
        self.placement() == Placement::Sharded
    }

    /// Returns the series with the rows of a shard. Any other plain table has only one.
    #[must_use]
    pub fn shard_series(&self, shard: u8) -> String {
        if self.is_sharded() { format!("{}/{shard:02}", self.series()) } else { self.series().to_owned() }
    }

    /// Returns the number of series that hold the rows of a normal or plain table.
    #[must_use]
    pub fn count_shards(&self) -> u8 {
        if self.is_sharded() { SHARDS } else { 1 }
    }

    /// Returns the position of a stored row's series among them.
    #[must_use]
    pub fn find_shard(&self, row_id: i64) -> u8 {
        shard_of_row(row_id) % self.count_shards()
    }

    /// Returns those series.
    #[must_use]
    pub fn list_series(&self) -> Vec<String> {
        (0..self.count_shards()).map(|shard| self.shard_series(shard)).collect()
    }

    /// Returns the hash of [`Self::shard_series`].
    #[must_use]
    pub fn shard_hash(&self, shard: u8) -> u32 {
        if self.is_sharded() { routing_hash(shard) } else { crate::hash::table_hash(self.series()) }
    }
}

impl Catalog {
    /// Returns the vgroup of each of [`Relation::list_series`].
    #[must_use]
    pub fn locate_shards(&self, database: &Database, table: &Relation) -> Vec<VgroupId> {
        (0..table.count_shards()).map(|shard| self.vgroup_of_hash(database, table.shard_hash(shard)).id).collect()
    }

    /// Returns the vgroups that can have rows of a relation.
    #[must_use]
    pub fn list_vgroups(&self, database: &Database, table: &Relation) -> Vec<VgroupId> {
        let mut vgroups = if table.kind == RelationKind::Super {
            database.vgroups.to_vec()
        } else {
            self.locate_shards(database, table)
        };
        vgroups.dedup();
        vgroups
    }

    /// Returns those of [`Relation::list_series`] that are in `vgroup`.
    #[must_use]
    pub fn list_series_in(&self, database: &Database, table: &Relation, vgroup: VgroupId) -> Vec<String> {
        let shards = self.locate_shards(database, table).into_iter().zip(0..);
        shards.filter(|(owner, _)| *owner == vgroup).map(|(_, shard)| table.shard_series(shard)).collect()
    }
}

/// Addresses the changes of one transaction to the shards of a table. Dividing a change again does not alter it.
pub struct ShardDivider<'a> {
    table: &'a Relation,
    /// The shard of each row inserted so far, because a temporary id has none.
    inserted: Vec<u8>,
}

impl<'a> ShardDivider<'a> {
    /// Returns `None` unless the table is sharded.
    #[must_use]
    pub fn new(table: &'a Relation) -> Option<Self> {
        table.is_sharded().then(|| Self { table, inserted: Vec::new() })
    }

    /// Readdresses the next change.
    pub fn divide(&mut self, change: &mut Change) {
        if change.suid() != self.table.suid {
            return;
        }
        match change {
            Change::Rows(rows) => {
                let shards = match &rows.keys {
                    Keys::Given(ids) => self.find_shards(ids),
                    Keys::Assigned(count) => {
                        let shards: Vec<u8> = hash_written_rows(self.table.segments(), &rows.columns, *count)
                            .into_iter()
                            .map(shard_of_hash)
                            .collect();
                        self.inserted.extend_from_slice(&shards);
                        shards
                    }
                };
                let (names, ordinals) = self.index_shards(&shards);
                rows.ordinals = if names.len() > 1 { ordinals } else { Vec::new() };
                rows.tables = names.into_iter().map(|name| TableRef { name: name.into(), create: None }).collect();
            }
            Change::DeleteKeys { ordinals, names, keys, .. } => {
                (*names, *ordinals) = self.index_shards(&self.find_shards(keys))
            }
            Change::DeleteRange { tables: Tables::Named(names), .. } if *names == [self.table.series()] => {
                *names = self.table.list_series()
            }
            Change::CreateTables { tables, .. } if tables.iter().any(|created| created.name == self.table.series()) => {
                *tables =
                    self.table.list_series().into_iter().map(|name| NewTable { name, tags: Vec::new() }).collect();
            }
            _ => {}
        }
    }

    fn find_shards(&self, row_ids: &[i64]) -> Vec<u8> {
        let find_inserted =
            |id: i64| self.inserted.get(usize::try_from(id.checked_sub(UNCOMMITTED_ROW_ID)?).ok()?).copied();
        row_ids.iter().map(|id| find_inserted(*id).unwrap_or(shard_of_row(*id))).collect()
    }

    /// Returns the series of the distinct shards, and the position of each row's among them.
    fn index_shards(&self, shards: &[u8]) -> (Vec<String>, Vec<u32>) {
        let mut names = Vec::new();
        let mut positions = [None; SHARDS as usize];
        let locate = |shard: &u8| {
            *positions[usize::from(*shard)].get_or_insert_with(|| {
                names.push(self.table.shard_series(*shard));
                names.len() as u32 - 1
            })
        };
        let ordinals = shards.iter().map(locate).collect();
        (names, ordinals)
    }
}
