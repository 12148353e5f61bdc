//! Maps the ids of relations, columns and tags in a page from the source to local ids. Anything without a mapping was
//! dropped, and is left out.

use std::collections::{BTreeMap, BTreeSet};

use model::catalog::Database;
use model::command::{Chunk, Operation};
use model::replication::RelationMapping;
use model::replication::pair::{Delete, LiveTable, Page, ReplicationOp, TableState, VERSIONS};
use model::schema::{ChildTable, Column, Relation, RelationKind};
use model::types::widening::has_inexact_integer;
use model::write::WriteColumn;
use model::{Catalog, ColumnId, DatabaseId, Result, Suid, error, fail};

use crate::catalog::replication::link_ended_error;
use crate::hlc::UidGenerator;

/// A relation of the source, or one of its columns or tags, that has no local mapping.
pub(super) type UnmappedId = (Suid, Option<ColumnId>);

/// Decodes a page and its rows from the bytes that the source sent.
pub(super) fn decode_page(entry: Vec<u8>) -> Result<(Page, Vec<Chunk>)> {
    let damaged = |why: &dyn std::fmt::Display| error!(ProtocolViolation, "could not decode pulled changes: {why}");
    let mut operations = storage::entry::decode(entry.into()).map_err(|why| damaged(&why))?.operations.into_iter();
    let Some(Operation::Replication(ReplicationOp::Apply(page))) = operations.next() else {
        return Err(damaged(&"no page header"));
    };
    let rows = |operation| {
        if let Operation::Write(chunk) = operation { Ok(chunk) } else { Err(damaged(&"unexpected operation")) }
    };
    Ok((*page, operations.map(rows).collect::<Result<_>>()?))
}

/// The mapping from the source's ids to local ids for one database, at one version of the catalog.
pub(super) struct IdTranslator<'a> {
    database: &'a Database,
    twins: &'a BTreeMap<Suid, RelationMapping>,
    /// The stale tables that have been copied again, as far as the page concerns them.
    recopied: BTreeSet<Suid>,
}

impl<'a> IdTranslator<'a> {
    /// Returns the id mapping of a database. Fails if it has no inbound link.
    pub(super) fn new(catalog: &'a Catalog, id: DatabaseId) -> Result<Self> {
        let (database, inbound) = catalog.database_by_id(id).zip(catalog.inbound(id)).ok_or_else(link_ended_error)?;
        Ok(Self { database, twins: &inbound.mappings, recopied: BTreeSet::new() })
    }

    /// Also accepts the changes in `page` to the shards of stale tables that have been copied again.
    pub(super) fn with_recopied_shards(mut self, catalog: &Catalog, page: &Page) -> Self {
        for (suid, record) in catalog.ownerships(self.database.id) {
            if let Some(table) = self.database.relations.get_by_suid(suid)
                && (0..super::refill::count_copied_shards(table, record.role))
                    .any(|shard| page.hashes.contains_hash(table.shard_hash(shard)))
            {
                self.recopied.insert(suid);
            }
        }
        self
    }

    /// Returns whether a local relation is a normal or a plain table.
    pub(super) fn is_standalone(&self, suid: Suid) -> bool {
        self.database.relations.get_by_suid(suid).is_some_and(|relation| relation.kind != RelationKind::Super)
    }

    /// Returns the relations, columns and tags in a page that have no local mapping.
    pub(super) fn unmapped_ids(&self, page: &Page, rows: &[Chunk]) -> BTreeSet<UnmappedId> {
        let tables = page.tables.iter().flat_map(|table| &table.live).flat_map(|table| {
            let tags = table.tags.iter().map(|(id, _)| *id).chain(table.tag_versions.iter().map(|(id, _)| *id));
            tags.filter(|id| !ChildTable::is_hidden_tag(*id)).map(Some).chain([None]).map(|id| (table.suid, id))
        });
        let columns = rows.iter().flat_map(|chunk| {
            chunk.columns.iter().map(|column| (chunk.suid, Some(column.id).filter(|id| *id != VERSIONS)))
        });
        let is_unmapped = |(suid, id): &UnmappedId| {
            self.twins.get(suid).is_none_or(|mapping| id.is_some_and(|id| !mapping.columns.contains_key(&id)))
        };
        tables.chain(columns).chain(page.deletes.iter().map(|delete| (delete.suid, None))).filter(is_unmapped).collect()
    }

    /// Returns the local relation into which the source's relation `suid` is replicated, with its id mapping. Returns
    /// `None` if there is none, or if it is a plain table that this cluster writes itself.
    fn local_relation(&self, suid: Suid) -> Option<(&'a RelationMapping, &'a Relation)> {
        let mapping = self.twins.get(&suid)?;
        let relation = self.database.relations.get_by_suid(mapping.local)?;
        (mapping.copy || relation.is_time_series() || self.recopied.contains(&relation.suid))
            .then_some((mapping, &**relation))
    }

    /// Replaces the source's relation and column ids in a chunk of rows with local ids. Returns `None` if the relation
    /// is not replicated into this cluster. Fails if a column's type differs between the clusters.
    pub(super) fn translate_rows(&self, chunk: Chunk) -> Result<Option<Chunk>> {
        let Some((mapping, relation)) = self.local_relation(chunk.suid) else { return Ok(None) };
        let mut columns = Vec::new();
        let precision = self.database.options.precision;
        for column in chunk.columns {
            match local_column(mapping, relation.columns.iter().chain(relation.hidden_columns()), column.id) {
                _ if column.id == VERSIONS => columns.push(column),
                Some(local) if local.data_type.query_arrow(precision) == column.data_type.query_arrow(precision) => {
                    columns.push(WriteColumn { id: local.id, ..column });
                }
                Some(local) if relation.is_widened() && column.data_type.widens_to(local.data_type) => {
                    // The source has acknowledged the rows, so it is too late to refuse them.
                    if column.data_type.may_round_as(local.data_type) && has_inexact_integer(&column.present_values()) {
                        tracing::warn!(
                            table = relation.name,
                            column = local.name,
                            "rounding replicated integers to DOUBLE"
                        );
                    }
                    columns.push(WriteColumn { id: local.id, ..column });
                }
                Some(local) => fail!(
                    DatatypeMismatch,
                    "column \"{}\" of \"{}\" has a different type at the source: {}",
                    local.name,
                    relation.name,
                    column.data_type
                ),
                None => {}
            }
        }
        Ok(Some(Chunk { suid: relation.suid, version: relation.version, columns, ..chunk }))
    }

    /// Maps the tables and deletes of a page to local ids. `rows` must already be mapped.
    pub(super) fn translate_page(&self, page: Page, rows: &[Chunk], uids: &UidGenerator) -> Result<Page> {
        let tables = page.tables.into_iter().map(|table| self.translate_table(table, uids)).collect::<Result<_>>()?;
        let delete = |delete: Delete| Some(Delete { suid: self.local_relation(delete.suid)?.1.suid, ..delete });
        let deletes = page.deletes.into_iter().filter_map(delete).collect();
        let is_plain =
            |suid: &Suid| self.database.relations.get_by_suid(*suid).is_some_and(|relation| !relation.is_time_series());
        let plain = rows.iter().map(|chunk| chunk.suid).filter(is_plain).collect();
        Ok(Page { tables, deletes, plain, ..page })
    }

    fn translate_table(
        &self,
        TableState { name, dropped, live }: TableState,
        uids: &UidGenerator,
    ) -> Result<TableState> {
        let is_defined = self.database.relations.contains_key(&name) || self.database.views.contains_key(&name);
        let Some(((mapping, relation), live)) = live.and_then(|live| Some((self.local_relation(live.suid)?, live)))
        else {
            return Ok(TableState { name, dropped, live: None });
        };
        if relation.kind == RelationKind::Super && is_defined {
            return Err(error!(
                DuplicateTable,
                "the two clusters disagree about \"{name}\": it is a child table at the source, but not at the sink"
            )
            .with_hint("Drop or rename the conflicting object in one of the clusters"));
        }

        let id = |id| {
            if ChildTable::is_hidden_tag(id) {
                Some(id)
            } else {
                local_column(mapping, &relation.tags, id).map(|tag| tag.id)
            }
        };
        let tags = live.tags.into_iter().filter_map(|(tag, value)| Some((id(tag)?, value))).collect();
        let tag_versions =
            live.tag_versions.into_iter().filter_map(|(tag, version)| Some((id(tag)?, version))).collect();
        let live = LiveTable { suid: relation.suid, uid: uids.next(), created: live.created, tags, tag_versions };
        Ok(TableState { name, dropped, live: Some(live) })
    }
}

/// Returns the local column or tag among `columns` that corresponds to the source's `id`.
fn local_column<'a>(
    mapping: &RelationMapping,
    columns: impl IntoIterator<Item = &'a Column>,
    id: ColumnId,
) -> Option<&'a Column> {
    let id = mapping.columns.get(&id)?;
    columns.into_iter().find(|column| column.id == *id)
}
