//! Replaces the rows of a stale plain table with those of the source, which owns it, while the rest of the link keeps
//! running.
//!
//! The link discards the changes of a stale table. The table is copied between two rounds, at a replication position
//! above every version written locally, and its rows get the version just above that position. The next round brings
//! all changes since that position, so it does not matter that the pages were read at different times.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::UInt64Array;
use model::command::{COUNTER_BITS, Chunk, Operation};
use model::pair::{Delete, Direction, Hashes, Living, Mark, Page, Pair, TableState, VERSIONS};
use model::partner::{Ownership, Role};
use model::schema::Relation;
use model::write::{Keys, WriteColumn};
use model::{DataType, DatabaseId, Result, Suid, TimeRange, error, fail};
use storage::entry::{Item, Rows};

use super::links::pairing;
use super::page_split::cut_page;
use super::partner::{PartnerQuestion, needs_upgrade};
use super::plain_rows::Contents;
use super::protocol::Talk;
use super::sink::ReplicationSink;
use super::takeover::PlainTables;
use crate::catalog::pairs::ended;
use crate::vgroup::Replica;

/// Replaces the stale plain tables in one hash range of a vgroup that this dnode leads.
pub(super) struct Refill<'a> {
    sink: &'a ReplicationSink,
    replica: &'a Replica,
    database: DatabaseId,
    link: u64,
    hashes: Hashes,
    /// The tables to replace, each with this attempt's ownership record and the version that the replication position
    /// must reach first.
    pending: BTreeMap<Suid, (Ownership, u64)>,
}

impl<'a> Refill<'a> {
    /// Creates the state for one hash range of a link, with no tables pending.
    pub(super) const fn new(
        sink: &'a ReplicationSink,
        replica: &'a Replica,
        database: DatabaseId,
        link: u64,
        hashes: Hashes,
    ) -> Self {
        Self { sink, replica, database, link, hashes, pending: BTreeMap::new() }
    }

    /// Claims the stale tables for this attempt. Call it before pulling a page. An earlier leader can then no longer
    /// mark them as replaced.
    pub(super) async fn prepare(&mut self) -> Result<()> {
        let catalog = self.sink.context.catalog();
        self.pending.retain(|suid, (record, _)| catalog.ownership(self.database, *suid) == *record);
        let stale: Vec<_> =
            catalog.ownerships(self.database).filter(|(_, record)| matches!(record.role, Role::Stale(_))).collect();
        for (suid, from) in stale {
            let is_here = || catalog.relation(suid).is_some_and(|(_, relation)| self.hashes.has(&relation.name));
            if !self.pending.contains_key(&suid) && is_here() {
                let to = Ownership { role: Role::Stale(self.sink.context.world.randomness.id()), ..from };
                PlainTables::new(&self.sink.links, self.database).transfer(suid, from, to).await?;
                self.pending.insert(suid, (to, pairing(self.replica, Direction::In, self.link)?.0.latest));
            }
        }
        Ok(())
    }

    /// Replaces the pending tables for which the link has advanced far enough. No round may be in progress.
    pub(super) async fn run(&mut self, talk: &Talk) -> Result<()> {
        for (suid, (from, version)) in self.pending.clone() {
            let mark = pairing(self.replica, Direction::In, self.link)?.1.mark(self.hashes);
            let Some(mark) = mark.filter(|mark| mark.version >= version) else { continue };
            self.sink.schemas.join_schema(talk, self.database, self.link, 0).await?;
            if self.sink.context.catalog().ownership(self.database, suid) == from {
                self.replace(talk, &Contents::of(&self.sink.links, suid)?.relation, mark).await?;
                PlainTables::new(&self.sink.links, self.database)
                    .transfer(suid, from, Ownership { role: Role::Copy, ..from })
                    .await?;
            }
            self.pending.remove(&suid);
        }
        Ok(())
    }

    /// Copies a table from the source page by page. Each page deletes the old rows only up to its last row id, so
    /// readers never see an empty table.
    async fn replace(&self, talk: &Talk, relation: &Relation, mark: Mark) -> Result<()> {
        let source = self.sink.context.catalog().partner(self.database).ok_or_else(ended)?.other.database;
        let mut from = TimeRange::ALL.min;
        loop {
            let question = PartnerQuestion::Rows { database: source, table: relation.name.clone(), from };
            let entry: Vec<u8> = self
                .sink
                .partner
                .ask_partner(talk, question)
                .await?
                .ok_or_else(|| needs_upgrade("replace a plain table"))?;
            let _room = self.sink.storage.room(entry.len() as u64, self.sink.context.deadline()).await?;
            let rows = self.translate(entry, relation, mark.version + 1)?;
            let last = rows
                .as_ref()
                .and_then(|rows| if let Keys::Given(keys) = &rows.keys { keys.last().copied() } else { None });
            if !matches!(self.sink.context.catalog().ownership(self.database, relation.suid).role, Role::Stale(_)) {
                fail!(
                    SerializationFailure,
                    "plain table \"{}\" was taken over while it was being replaced",
                    relation.name
                );
            }
            let page = self.page(relation, mark, last.unwrap_or(TimeRange::ALL.max));
            self.write(page, rows).await?;
            let Some(last) = last else { return Ok(()) };
            from = last + 1;
        }
    }

    async fn write(&self, page: Page, rows: Option<Chunk>) -> Result<()> {
        for (page, rows) in cut_page(page, Vec::from_iter(rows)) {
            let take = Operation::Pair(Pair::Take(page.into()));
            let rows = rows.iter().map(|chunk| Item::Rows(Rows { chunk, targets: &chunk.targets, picked: None }));
            self.sink
                .links
                .write_pair(self.replica, &[Item::Other(&take)].into_iter().chain(rows).collect::<Vec<_>>(), 0)
                .await?;
        }
        Ok(())
    }

    fn page(&self, relation: &Relation, mark: Mark, last: i64) -> Page {
        let (suid, name, range) = (relation.suid, relation.name.clone(), TimeRange { max: last, ..TimeRange::ALL });
        let (uid, created) = (self.sink.context.uids.read().next(), relation.created_ms.unsigned_abs() << COUNTER_BITS);
        let living = Living { suid, uid, created, tags: Vec::new(), set: Vec::new() };
        Page {
            link: self.link,
            hashes: self.hashes,
            after: Some(mark),
            // No earlier DROP of this name applies to the page.
            seen: u64::MAX,
            tables: vec![TableState { name: name.clone(), dropped: 0, living: Some(living) }],
            deletes: vec![Delete { suid, table: Some(name), range, version: mark.version + 1 }],
            plain: vec![suid],
            end: None,
        }
    }

    /// Decodes the rows in the source's response, maps them to local ids and gives them `version`.
    fn translate(&self, entry: Vec<u8>, relation: &Relation, version: u64) -> Result<Option<Chunk>> {
        let entry = storage::entry::decode(entry.into())
            .map_err(|why| error!(ProtocolViolation, "could not decode the rows from the source: {why}"))?;
        let Some(Operation::Write(chunk)) = entry.operations.into_iter().next() else { return Ok(None) };
        let catalog = self.sink.context.catalog();
        let altered = || {
            error!(SerializationFailure, "plain table \"{}\" was altered while it was being replaced", relation.name)
        };
        let twin = catalog.inbound(self.database).and_then(|inbound| inbound.twins.get(&chunk.suid));
        let twin = twin.filter(|twin| twin.own == relation.suid).ok_or_else(altered)?;
        let values = Arc::new(UInt64Array::from(vec![version; chunk.keys.len()]));
        let mut columns = Vec::new();
        for column in chunk.columns {
            let id = *twin.columns.get(&column.id).ok_or_else(altered)?;
            columns.push(WriteColumn { id, ..column });
        }
        columns.push(WriteColumn { id: VERSIONS, data_type: DataType::UBigInt, values, absent: None });
        Ok(Some(Chunk { suid: relation.suid, version: relation.version, columns, ..chunk }))
    }
}
