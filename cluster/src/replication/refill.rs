//! Replaces the rows of a stale plain table with those of the source, which owns it, while the rest of the link keeps
//! running.
//!
//! The link discards the changes of a stale table. The table is copied between two rounds, at a replication position
//! above every version written locally, and its rows get the version just above that position. The next round brings
//! all changes since that position, so it does not matter that the pages were read at different times.
//!
//! The vgroups of a sharded table take turns. The token of its role counts the copied shards, whose changes the link
//! no longer discards.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::UInt64Array;
use model::command::{COUNTER_BITS, Chunk, Operation};
use model::replication::pair::{
    Delete, Direction, HashRange, LiveTable, Page, ReplicationOp, ReplicationPosition, TableState, VERSIONS,
};
use model::replication::partner::{Ownership, TableRole};
use model::schema::Relation;
use model::write::{Keys, WriteColumn};
use model::{DataType, DatabaseId, Result, Suid, TimeRange, error, fail};
use storage::entry::{Item, Rows};

use super::links::read_link_state;
use super::page_split::split_page;
use super::partner::PartnerRequest;
use super::plain_rows::PlainTableReader;
use super::protocol::SourceClient;
use super::sink::ReplicationSink;
use super::takeover::PlainTableOwnership;
use crate::catalog::replication::link_ended_error;
use crate::replication::plain_rows;
use crate::vgroup::Replica;

/// Returns the role of a stale table with a random token, after so many of its shards have been copied.
pub(super) fn stale_role(random: u64, copied_shards: u8) -> TableRole {
    TableRole::Stale(random << 8 | u64::from(copied_shards))
}

pub(super) fn count_copied_shards(table: &Relation, role: TableRole) -> u8 {
    if let TableRole::Stale(token) = role
        && table.is_sharded()
    {
        token as u8
    } else {
        0
    }
}

/// Overwrites outdated local copies of plain tables with the source cluster's rows. One instance covers one range of
/// table name hashes in a vgroup that this dnode leads.
pub(super) struct TableResync<'a> {
    sink: &'a ReplicationSink,
    replica: &'a Replica,
    database: DatabaseId,
    link: u64,
    hashes: HashRange,
    /// The plain tables waiting to be copied from the source again. Each value is the ownership record that
    /// [`Self::claim_stale_tables`] wrote, and a logical timestamp. The copy may start once replication has reached
    /// that timestamp.
    pending: BTreeMap<Suid, (Ownership, u64)>,
}

impl<'a> TableResync<'a> {
    /// Creates an empty resync queue for the plain tables whose names hash into `hashes`.
    pub(super) const fn new(
        sink: &'a ReplicationSink,
        replica: &'a Replica,
        database: DatabaseId,
        link: u64,
        hashes: HashRange,
    ) -> Self {
        Self { sink, replica, database, link, hashes, pending: BTreeMap::new() }
    }

    /// Queues the plain tables that the catalog marks as outdated. Call this before pulling each batch of changes.
    ///
    /// Also writes a new random token into each table's ownership record. A previous vgroup leader still has the old
    /// token, so it can no longer mark the table as copied.
    pub(super) async fn claim_stale_tables(&mut self) -> Result<()> {
        let catalog = self.sink.context.catalog();
        self.pending.retain(|suid, (record, _)| catalog.ownership(self.database, *suid) == *record);
        let stale: Vec<_> = catalog
            .ownerships(self.database)
            .filter(|(_, record)| matches!(record.role, TableRole::Stale(_)))
            .collect();
        for (suid, from) in stale {
            let Some((_, table)) = catalog.relation(suid) else { continue };
            let next_shard = count_copied_shards(table, from.role);
            if !self.pending.contains_key(&suid) && self.hashes.contains_hash(table.shard_hash(next_shard)) {
                let to = Ownership { role: stale_role(self.sink.context.world.randomness.id(), next_shard), ..from };
                PlainTableOwnership::new(&self.sink.links, self.database).transfer(suid, from, to).await?;
                self.pending.insert(suid, (to, read_link_state(self.replica, Direction::In, self.link)?.0.latest));
            }
        }
        Ok(())
    }

    /// Copies the queued plain tables from the source. A table stays queued until replication has reached its timestamp
    /// in `pending`. Call this only between two transfers of changes, never between the pages of one transfer.
    pub(super) async fn run(&mut self, client: &SourceClient) -> Result<()> {
        for (suid, (from, version)) in self.pending.clone() {
            let mark = read_link_state(self.replica, Direction::In, self.link)?.1.position(self.hashes);
            let Some(mark) = mark.filter(|mark| mark.version >= version) else { continue };

            self.sink.schemas.pull_schema(client, self.database, self.link, 0).await?;
            if self.sink.context.catalog().ownership(self.database, suid) == from {
                let table = PlainTableReader::by_suid(&self.sink.links, suid)?.relation;
                let mut next_shard = count_copied_shards(&table, from.role);
                while next_shard < table.count_shards() && self.hashes.contains_hash(table.shard_hash(next_shard)) {
                    self.replace_shard(client, &table, next_shard, mark).await?;
                    next_shard += 1;
                }
                let role = if next_shard < table.count_shards() {
                    stale_role(self.sink.context.world.randomness.id(), next_shard)
                } else {
                    TableRole::Copy
                };
                PlainTableOwnership::new(&self.sink.links, self.database)
                    .transfer(suid, from, Ownership { role, ..from })
                    .await?;
            }
            self.pending.remove(&suid);
        }
        Ok(())
    }

    /// Copies a shard from the source page by page. Each page deletes the old rows only up to its last row id, so
    /// readers never see an empty table.
    async fn replace_shard(
        &self,
        client: &SourceClient,
        relation: &Relation,
        shard: u8,
        mark: ReplicationPosition,
    ) -> Result<()> {
        let source = self.sink.context.catalog().partner(self.database).ok_or_else(link_ended_error)?.other.database;
        let mut from = plain_rows::first_position(shard);
        loop {
            let request = PartnerRequest::Rows { database: source, table: relation.name.clone(), from };
            let entry: Vec<u8> = client.send_partner_request(request).await?;
            let _room = self.sink.storage.reserve_memtable(entry.len() as u64, self.sink.context.deadline()).await?;
            let rows = self.translate_rows(entry, relation, mark.version + 1)?;

            let last = rows
                .as_ref()
                .and_then(|rows| if let Keys::Given(keys) = &rows.keys { keys.last().copied() } else { None });
            if !matches!(self.sink.context.catalog().ownership(self.database, relation.suid).role, TableRole::Stale(_))
            {
                fail!(
                    SerializationFailure,
                    "plain table \"{}\" was taken over while it was being copied from the source cluster",
                    relation.name
                );
            }

            let page = self.build_page(relation, shard, mark, last.unwrap_or(TimeRange::ALL.max));
            self.write_page(page, rows).await?;
            let Some(last) = last else { return Ok(()) };
            from = plain_rows::to_position(relation, last) + 1;
        }
    }

    async fn write_page(&self, page: Page, rows: Option<Chunk>) -> Result<()> {
        for (page, rows) in split_page(page, Vec::from_iter(rows)) {
            let apply = Operation::Replication(ReplicationOp::Apply(page.into()));
            let rows = rows.iter().map(|chunk| Item::Rows(Rows { chunk, targets: &chunk.targets, picked: None }));
            self.sink
                .links
                .write_link_entry(self.replica, &[Item::Other(&apply)].into_iter().chain(rows).collect::<Vec<_>>(), 0)
                .await?;
        }
        Ok(())
    }

    fn build_page(&self, relation: &Relation, shard: u8, mark: ReplicationPosition, last: i64) -> Page {
        let suid = relation.suid;
        let name = relation.shard_series(shard);
        let range = TimeRange { max: last, ..TimeRange::ALL };
        let uid = self.sink.context.uids.read().next();
        let created = relation.created_ms.unsigned_abs() << COUNTER_BITS;
        let live = LiveTable { suid, uid, created, tags: Vec::new(), tag_versions: Vec::new() };
        Page {
            link: self.link,
            hashes: self.hashes,
            after: Some(mark),
            // No earlier DROP of this name applies to the page.
            seen: u64::MAX,
            tables: vec![TableState { name: name.clone(), dropped: 0, live: Some(live) }],
            deletes: vec![Delete {
                suid,
                table: Some(name),
                range,
                second_key: Default::default(),
                version: mark.version + 1,
            }],
            plain: vec![suid],
            end: None,
        }
    }

    /// Decodes the rows in the source's response, maps them to local ids and gives them `version`.
    fn translate_rows(&self, entry: Vec<u8>, relation: &Relation, version: u64) -> Result<Option<Chunk>> {
        let entry = storage::entry::decode(entry.into())
            .map_err(|why| error!(ProtocolViolation, "could not decode the rows from the source: {why}"))?;
        let Some(Operation::Write(chunk)) = entry.operations.into_iter().next() else { return Ok(None) };

        let catalog = self.sink.context.catalog();
        let altered_error = || {
            error!(SerializationFailure, "plain table \"{}\" was altered while it was being recopied", relation.name)
        };
        let mapping = catalog.inbound(self.database).and_then(|inbound| inbound.mappings.get(&chunk.suid));
        let mapping = mapping.filter(|mapping| mapping.local == relation.suid).ok_or_else(altered_error)?;

        let values = Arc::new(UInt64Array::from(vec![version; chunk.keys.len()]));
        let mut columns = Vec::new();
        for column in chunk.columns {
            let id = *mapping.columns.get(&column.id).ok_or_else(altered_error)?;
            columns.push(WriteColumn { id, ..column });
        }
        columns.push(WriteColumn { id: VERSIONS, data_type: DataType::UBigInt, values, absent: None });
        Ok(Some(Chunk { suid: relation.suid, version: relation.version, columns, ..chunk }))
    }
}
