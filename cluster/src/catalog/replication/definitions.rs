//! The description of a database that a replication source sends, and the catalog changes that the sink derives from
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::catalog::counter::Counter;
use model::catalog::{CatalogChange, Database};
use model::replication::partner::{Ownership, OwnershipTransfer, RelationDates, SchemaChanges, TableRole};
use model::replication::{RelationMapping, RemoteDatabase, SourceSchemaChange};
use model::schema::Relation;
use model::{Catalog, ColumnId, DatabaseId, Error, Suid};
use serde::{Deserialize, Serialize};

use super::lineage::Lineage;
use super::ownership::reconcile;
use super::schema_mapping::{SourceSchema, conflict_error, diff_schemas};

/// Limits the size of a batch of replicated schema changes, which must fit in one log entry. A new batch starts once
/// the relations in the current one have more columns than this in total.
const BATCH_COLUMNS_MAX: usize = 20_000;

/// The definition of a database, as the replication source sends it. All ids are the source's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SourceDefinitions {
    pub(crate) schema: SourceSchema,
    pub(crate) lineage: Lineage,
    /// Whether the source replicates this database to the sink, or has done so before.
    pub(crate) has_replicated: bool,
    dates: BTreeMap<Suid, Arc<RelationDates>>,
    owners: BTreeMap<Suid, Ownership>,
    serials: Vec<(Suid, ColumnId, i64)>,
}

/// A plain (not time-series) table that exists in both this cluster and its replication source, with its definition in
/// each.
pub(crate) struct SharedTable<'a> {
    pub(crate) local: &'a Arc<Relation>,
    pub(crate) remote: &'a Relation,
    /// The source cluster's record of which cluster may write the table.
    pub(crate) record: Ownership,
}

/// The changes that bring a sink's schema up to date, and the conflicts that block some of them.
pub(crate) struct SchemaDiff {
    pub(crate) drops: Vec<(String, CatalogChange)>,
    pub(crate) merges: Vec<SourceSchemaChange>,
    pub(crate) conflicts: Vec<Error>,
}

impl SourceDefinitions {
    /// Collects the schema and replication metadata of a local database, to be sent to the remote database `sink` that
    /// replicates it or is about to.
    pub(crate) fn for_sink(catalog: &Catalog, database: &Arc<Database>, sink: RemoteDatabase) -> Self {
        let partner = catalog.partner(database.id).filter(|partner| partner.other == sink);
        let dated =
            |relation: &Arc<Relation>| Some((relation.suid, Arc::clone(catalog.partners.dates.get(&relation.suid)?)));
        Self {
            schema: SourceSchema::for_sink(catalog, database, sink),
            lineage: Lineage::for_sink(catalog, database.id, sink),
            has_replicated: partner.is_some_and(|partner| partner.had_outbound),
            dates: database.relations.values().filter_map(dated).collect(),
            owners: partner.map(|partner| partner.tables.clone()).unwrap_or_default(),
            serials: catalog.id_counters(database).serials,
        }
    }

    /// Compares the source cluster's schema with the local `database`, and returns the objects to drop and to merge.
    ///
    /// If the source has dropped a plain table that this cluster took over by force, the result has a conflict instead
    /// of a drop, so that the rows written here since the takeover are not deleted.
    pub(crate) fn diff(
        &self,
        catalog: &Catalog,
        database: &Database,
        mappings: &BTreeMap<Suid, RelationMapping>,
    ) -> SchemaDiff {
        let (drops, mut joined) = diff_schemas(database, mappings, &self.schema);
        let is_taken_over = |suid: Suid| catalog.ownership(database.id, suid).dispute.is_some();
        let (kept, drops): (Vec<_>, Vec<_>) = drops
            .into_iter()
            .partition(|(_, drop)| matches!(drop, CatalogChange::DropRelation { suid } if is_taken_over(*suid)));
        joined.retain(|joined| match joined {
            SourceSchemaChange::Drop(suid) => !mappings.get(suid).is_some_and(|mapping| is_taken_over(mapping.local)),
            _ => true,
        });
        let describe = |(name, _): (String, _)| {
            conflict_error(
                &name,
                "the source has dropped this plain table, but has not received the changes made here since the \
                 takeover",
            )
            .with_hint("If you still need the table, copy it on this cluster with CREATE TABLE … AS. Then drop it")
        };
        SchemaDiff { drops, merges: joined, conflicts: kept.into_iter().map(describe).collect() }
    }

    /// Splits schema changes into batches of one log entry each. All renames are in the first batch, and relations
    /// without a local counterpart come last.
    pub(crate) fn split_into_batches(
        &self,
        database: &Database,
        mappings: &BTreeMap<Suid, RelationMapping>,
        mut joined: Vec<SourceSchemaChange>,
    ) -> Vec<SchemaChanges> {
        let turn = |joined: &SourceSchemaChange| match joined {
            SourceSchemaChange::Drop(_) => 0,
            SourceSchemaChange::Relation(remote, taken) => match mappings.get(&remote.suid).or(taken.as_ref()) {
                Some(mapping) => u8::from(
                    database.relations.get_by_suid(mapping.local).is_none_or(|local| local.name == remote.name),
                ),
                None => 2,
            },
            SourceSchemaChange::View(..) => 3,
        };
        joined.sort_by_key(turn);
        let mut steps = Vec::new();
        let mut step = self.empty_batch();
        let mut columns = 0;
        for joined in joined {
            if columns > BATCH_COLUMNS_MAX && turn(&joined) > 0 {
                steps.push(std::mem::replace(&mut step, self.empty_batch()));
                columns = 0;
            }
            match &joined {
                SourceSchemaChange::Relation(remote, _) => {
                    columns += remote.columns.len() + remote.tags.len();
                    step.dates.extend(self.dates.get(&remote.suid).map(|dates| (remote.suid, Arc::clone(dates))));
                }
                SourceSchemaChange::View(view, _) => columns += view.query.len() / 64 + 1,
                SourceSchemaChange::Drop(_) => {}
            }
            step.joined.push(joined);
        }
        steps.extend(Some(step).filter(|step| !step.joined.is_empty()));
        steps
    }

    fn empty_batch(&self) -> SchemaChanges {
        SchemaChanges { position: self.lineage.position(), ..SchemaChanges::default() }
    }

    /// Returns the plain tables that exist in both clusters. The source's definitions in `self` must already have been
    /// merged into `catalog`.
    pub(crate) fn shared_tables<'a>(&'a self, catalog: &'a Catalog, id: DatabaseId) -> Vec<SharedTable<'a>> {
        let Some((database, inbound)) = catalog.database_by_id(id).zip(catalog.inbound(id)) else { return Vec::new() };
        let plain = self.schema.database.relations.values().filter(|remote| !remote.is_time_series());
        let shared = plain.filter_map(|remote| {
            let mapping = inbound.mappings.get(&remote.suid)?;
            let local = database.relations.get_by_suid(mapping.local)?;
            let record = self.owners.get(&remote.suid).copied();
            Some(SharedTable {
                local,
                remote,
                record: record.unwrap_or(Ownership::new(self.schema.cluster, TableRole::Original)),
            })
        });
        shared.collect()
    }

    /// Returns the updates that local plain tables need to match the source cluster, or `None` if there are none. An
    /// update changes a SERIAL counter, or the cluster that may write a table.
    ///
    /// The source's definitions in `self` must already have been merged into `catalog`.
    pub(crate) fn plain_table_changes(&self, catalog: &Catalog, id: DatabaseId) -> Option<SchemaChanges> {
        let cluster = catalog.cluster_id;
        let shared = self.shared_tables(catalog, id);
        let mut step = self.empty_batch();
        for SharedTable { local, remote, record } in &shared {
            // In an active-active pair both clusters decide, and they must agree: the older table remains the original.
            let is_younger = (local.created_ms, cluster) > (remote.created_ms, self.schema.cluster);
            let from = catalog.ownership(id, local.suid);
            let to = reconcile(cluster, from, *record, is_younger || catalog.outbound(id).is_none());
            step.transfers.extend((to != from).then_some(OwnershipTransfer { suid: local.suid, from, to }));
        }
        let mappings = &catalog.inbound(id)?.mappings;
        let paired: BTreeSet<Suid> = mappings.values().map(|mapping| mapping.local).collect();
        // A table that the source no longer has belongs to this cluster alone, unless its DROP is disputed.
        let shared: BTreeSet<Suid> = shared.iter().map(|table| table.local.suid).collect();
        for (suid, from) in catalog.ownerships(id).filter(|(suid, _)| !paired.contains(suid)) {
            let term = from.term + u64::from(from.role != TableRole::Original);
            let to = Ownership { term, ..Ownership::new(cluster, TableRole::Original) };
            let is_gone =
                |(_, relation): (_, &Arc<Relation>)| !self.schema.database.relations.contains_key(&relation.name);
            if to != from && catalog.relation(suid).is_some_and(is_gone) {
                step.transfers.push(OwnershipTransfer { suid, from, to });
            }
        }
        let counters = Counter::load_all(&self.serials).into_iter().filter_map(|((suid, column), remote)| {
            let mapping = mappings.get(&suid).filter(|mapping| shared.contains(&mapping.local))?;
            let key = (mapping.local, *mapping.columns.get(&column)?);
            let Some(local) = Counter::load(&catalog.serials, key) else { return Some(remote.entries(key)) };
            // After a forced takeover, a restart on the former owner must not repeat the values taken here.
            let is_owner = catalog.ownership(id, mapping.local).role == TableRole::Original;
            remote.is_newer_than(local).then(|| if is_owner { remote.skip_past(local) } else { remote }.entries(key))
        });
        step.serials = counters.flatten().collect();
        (!step.transfers.is_empty() || !step.serials.is_empty()).then_some(step)
    }
}
