//! A client that changes a few tables at random: it overwrites and deletes rows, sets tags and TTLs, drops tables and
//! creates them again.
//!
//! No ledger predicts the result. Instead two databases that must be equal are compared by their [`Contents`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use model::catalog::CatalogChange;
use model::catalog::presets::{Lifetime, PresetChange, Ttl};
use model::schema::{Column, Relation, RelationKind, Table};
use model::write::{Change, Tables};
use model::{ColumnId, DataType, DatabaseId, Result, TimeRange, Value, error};

use super::ledger::{DATABASE, METERS};
use super::trace::Trace;
use crate::Node;
use crate::tests::dnode::{START, rows, try_read, write};

/// The super table and the normal table that are edited.
pub(super) const SUPER: &str = "sensors";
pub(super) const NORMAL: &str = "notes";

/// The child tables of [`SUPER`]. There are few tables and few keys, so that edits conflict.
pub(super) const CHILDREN: [&str; 3] = ["c0", "c1", "c2"];
const KEYS: i64 = 12;

/// The maximum pause between two edits, in milliseconds.
const PAUSE_MS: u64 = 200;

/// One change to one table.
#[derive(Clone, Copy, Debug)]
pub(super) enum Edit {
    /// Writes rows from the first key on, and creates the table if it is missing.
    Write {
        from: i64,
        count: i64,
    },
    Delete {
        from: i64,
        count: i64,
    },
    /// Deletes in all tables of the relation.
    DeleteEverywhere {
        from: i64,
        count: i64,
    },
    SetTag(u8),
    /// Sets the TTL in days; 0 removes it.
    SetTtl(u32),
    Drop,
    DropRelation,
}

impl Edit {
    fn random() -> Self {
        let from = rand::random_range(0..KEYS);
        let count = rand::random_range(1..=KEYS / 2);
        match rand::random_range(0..100) {
            0..42 => Self::Write { from, count },
            42..62 => Self::Delete { from, count },
            62..66 => Self::DeleteEverywhere { from, count },
            66..74 => Self::SetTag(rand::random()),
            74..82 => Self::SetTtl(u32::from(rand::random_ratio(2, 3))),
            82..98 => Self::Drop,
            _ => Self::DropRelation,
        }
    }

    /// Applies the edit to [`NORMAL`] or to one of the [`CHILDREN`].
    pub(super) async fn apply(self, node: Arc<Node>, table: &str) -> Result<()> {
        let plane = node.plane();
        let is_child = table != NORMAL;
        let (database, relation) = match is_child {
            true => find_or_create(&node, SUPER, RelationKind::Super).await?,
            false => find_or_create(&node, NORMAL, RelationKind::Normal).await?,
        };
        let suid = relation.suid;
        let name = table.to_owned();
        let range = |from: i64, count: i64| TimeRange { min: START + from * 1000, max: START + (from + count) * 1000 };
        let ttl = |days| Ttl::new(days, node.context.world.clock.now_ms() - plane.clock_lead_ms());
        let change = match self {
            Self::Write { from, count } => rows(&relation, &[table], from, count),
            Self::Delete { from, count } => {
                Change::DeleteRange { suid, tables: Tables::Named(vec![name]), range: range(from, count) }
            }
            Self::DeleteEverywhere { from, count } => {
                Change::DeleteRange { suid, tables: Tables::All, range: range(from, count) }
            }
            Self::SetTag(value) if is_child => {
                Change::SetTags { suid, name, values: vec![(relation.tags[0].id, Value::Text(value.to_string()))] }
            }
            Self::SetTag(_) => return Ok(()),
            Self::SetTtl(days) if is_child => {
                Change::SetTags { suid, name, values: vec![(Ttl::TAG, ttl(days).map_or(Value::Null, Ttl::value))] }
            }
            Self::SetTtl(days) => {
                let change = PresetChange::Lifetime(suid, ttl(days).map(Lifetime::Ttl));
                return plane.change_catalog(CatalogChange::Preset(change)).await.map(drop);
            }
            Self::Drop if is_child => Change::DropTables { suid, names: vec![name] },
            Self::Drop | Self::DropRelation => {
                return plane.change_catalog(CatalogChange::DropRelation { suid }).await.map(drop);
            }
        };
        write(&*plane, database, change).await.map(drop)
    }
}

/// Returns the database and one of its relations, which is created if it is missing.
async fn find_or_create(node: &Arc<Node>, name: &str, kind: RelationKind) -> Result<(DatabaseId, Arc<Relation>)> {
    let find = || {
        let catalog = node.catalog();
        let database = catalog.database(DATABASE).ok_or_else(|| error!(InvalidCatalogName, "no database"))?;
        Ok::<_, model::Error>((database.id, database.relations.get(name).cloned()))
    };
    if let (database, None) = find()? {
        let column = |name, data_type| Column::new(ColumnId(0), name, data_type);
        let create = CatalogChange::CreateRelation {
            database,
            name: name.to_owned(),
            kind,
            columns: vec![column("ts", DataType::Timestamp), column("v", DataType::Double)],
            tags: Vec::from_iter((kind == RelationKind::Super).then(|| column("site", DataType::Varchar(16)))),
            primary_key: Vec::new(),
            comment: None,
            if_not_exists: true,
        };
        node.plane().change_catalog(create).await?;
    }
    let (database, relation) = find()?;
    Ok((database, relation.ok_or_else(|| error!(UndefinedTable, "{name} was dropped again"))?))
}

/// Makes one edit after the other, for as long as `editing` is set.
pub(super) async fn keep_editing(node: Arc<Node>, who: String, editing: Arc<AtomicBool>, trace: Trace) {
    loop {
        tokio::time::sleep(Duration::from_millis(rand::random_range(10..PAUSE_MS))).await;
        if !editing.load(Ordering::Relaxed) {
            return;
        }
        let table = CHILDREN.get(rand::random_range(0..=CHILDREN.len())).copied().unwrap_or(NORMAL);
        let edit = Edit::random();
        // Reloading a table immediately makes it conflict with edits from clusters that have not seen the drop yet.
        let reloads = matches!(edit, Edit::Drop) && rand::random_ratio(2, 3);
        for edit in std::iter::once(edit).chain(reloads.then_some(Edit::Write { from: 0, count: KEYS })) {
            let failure = edit.apply(node.clone(), table).await.err().map(|error| format!(": {error}"));
            trace.note(&who, format!("{table} {edit:?}{}", failure.unwrap_or_default()));
        }
    }
}

/// The client-visible state of the edited tables, as one line for each relation, child table and row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Contents(BTreeSet<String>);

impl Contents {
    /// Reads the contents through one dnode.
    pub(super) async fn read(node: Arc<Node>, database: &str) -> Result<Self> {
        let plane = node.plane();
        let mut lines = BTreeSet::new();
        let catalog = plane.refresh().await?;
        let database = catalog.database(database).ok_or_else(|| error!(InvalidCatalogName, "no database"))?;
        for relation in database.relations.values().filter(|relation| relation.name != METERS) {
            let name = &relation.name;
            plane.catalog().relation(relation.suid).ok_or_else(|| error!(UndefinedTable, "{name} was dropped"))?;
            lines.insert(format!("{name}: {:?}", catalog.presets.lifetime(database.id, relation.suid)));
            for (table, key, value) in try_read(&*plane, relation).await? {
                lines.insert(format!("{table}[{}] = {value}", (key - START) / 1000));
            }
        }
        for table in plane.lookup(database.id, &CHILDREN.map(str::to_owned)).await? {
            if let Some(Table::Child(child)) = table {
                lines.insert(format!("{}: {:?}, {:?}", child.name, child.tags, child.ttl));
            }
        }
        Ok(Self(lines))
    }

    /// Returns whether a table of this name exists.
    pub(super) fn has_table(&self, name: &str) -> bool {
        self.0.iter().any(|line| line.split_once(':').is_some_and(|(table, _)| table == name))
    }

    /// Describes the difference between these contents and `other`, or returns `None` if they are equal.
    pub(super) fn difference(&self, other: &Self) -> Option<String> {
        let only = |one: &Self, two: &Self| one.0.difference(&two.0).take(6).cloned().collect::<Vec<_>>().join("; ");
        (self != other)
            .then(|| format!("only the first has {{{}}}, only the second {{{}}}", only(self, other), only(other, self)))
    }
}
