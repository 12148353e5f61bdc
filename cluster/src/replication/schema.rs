//! Merges the schema of a replicated database from its source into the local catalog.

use std::sync::Arc;

use model::catalog::CatalogChange;
use model::replication::partner::PartnerChange;
use model::{Catalog, DatabaseId, Result, SqlState};

use super::partner::PartnerRequest;
use super::protocol::{PartnerClient, SourceClient};
use crate::catalog::relation_edit::check_relation_levels;
use crate::catalog::replication::definitions::{SchemaDiff, SourceDefinitions};
use crate::catalog::replication::lineage::Lineage;
use crate::catalog::replication::schema_mapping::check_schema_order;
use crate::catalog::replication::{link_ended_error, merge};
use crate::changes::ChangeExecutor;
use crate::context::DnodeContext;
use crate::routing::Router;

/// Merges a source cluster's schema, retention settings and users into this cluster's catalog.
pub(crate) struct SchemaSync {
    pub(super) partner: Arc<PartnerClient>,
    pub(super) changes: Arc<ChangeExecutor>,
    router: Arc<Router>,
    pub(super) context: Arc<DnodeContext>,
}

impl SchemaSync {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        router: &Arc<Router>,
        changes: &Arc<ChangeExecutor>,
        partner: &Arc<PartnerClient>,
    ) -> Arc<Self> {
        Arc::new(Self {
            partner: Arc::clone(partner),
            changes: Arc::clone(changes),
            router: Arc::clone(router),
            context: Arc::clone(context),
        })
    }

    /// Fetches a database's schema from the source cluster and merges it into the local catalog. Returns the log index
    /// of the source's catalog.
    ///
    /// Pass that index as `known` in the next call, so that an unchanged schema is not fetched again. Pass 0 to force a
    /// fetch, for example when pulled rows refer to an unknown relation or column.
    pub(super) async fn pull_schema(
        &self,
        client: &SourceClient,
        id: DatabaseId,
        link: u64,
        known: u64,
    ) -> Result<u64> {
        self.partner.report_level(client).await?;
        let before = self.context.catalog();
        let mode = self.partner.replica_definition(id)?.mode;
        let request = PartnerRequest::Definitions { link, known, mode };
        let Some(definitions): Option<SourceDefinitions> = client.send_partner_request(request).await? else {
            return Ok(known);
        };

        let conflict = self.merge_definitions(client, &before, id, link, &definitions).await?;
        self.pull_lifetimes(client, id, link).await?;
        conflict.map_or(Ok(definitions.schema.index), Err)
    }

    /// Merges the source's definitions into the catalog, and skips those that conflict with local ones. Returns the
    /// first conflict, if any. `before` is the local catalog from before the definitions were requested.
    async fn merge_definitions(
        &self,
        client: &SourceClient,
        before: &Catalog,
        id: DatabaseId,
        link: u64,
        definitions: &SourceDefinitions,
    ) -> Result<Option<model::Error>> {
        let schema = &definitions.schema;
        check_relation_levels(before.level, schema.database.relations.values().map(|relation| &**relation))?;
        let unmerged = self.router.refresh().await?;
        definitions.lineage.check(before, &unmerged, id)?;

        // Drop first, and then merge one batch at a time. After each change, the schemas are compared again.
        let conflict = 'merge: loop {
            let catalog = self.context.catalog();
            let (database, inbound) =
                catalog.database_by_id(id).zip(catalog.inbound(id)).ok_or_else(link_ended_error)?;
            check_schema_order(schema.index, inbound)?;
            let SchemaDiff { drops, merges, mut conflicts } = definitions.diff(&catalog, database, &inbound.mappings);
            if !drops.is_empty() {
                self.drop_mapped_relations(drops).await?;
                self.router.refresh().await?;
                continue;
            }
            for step in definitions.split_into_batches(database, &inbound.mappings, merges) {
                // Do not log a step that has only conflicts.
                let mut trial = Catalog::clone(&catalog);
                conflicts.extend(merge::apply(&mut trial, link, &step, 0)?);
                if trial.inbound(id).is_some_and(|merged| merged.mappings != inbound.mappings) {
                    let change = self.attach_access(client, &unmerged, (id, link), step).await?;
                    self.changes.define(change.into()).await?;
                    continue 'merge;
                }
            }
            break conflicts.into_iter().next();
        };

        if let Some(step) = definitions.plain_table_changes(&self.context.catalog(), id) {
            self.changes.define(PartnerChange::MergeSchema(link, step).into()).await?;
        }
        Ok(conflict)
    }

    async fn drop_mapped_relations(&self, drops: Vec<(String, CatalogChange)>) -> Result<()> {
        for (_, drop) in drops {
            match self.changes.define(drop).await {
                Err(error) if error.state() != SqlState::UndefinedTable => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Connects to the source of a link. Fails if either cluster has lost changes that the other has seen.
    pub(super) async fn connect_and_check_lineage(&self, database: DatabaseId, link: u64) -> Result<SourceClient> {
        let before = self.context.catalog();
        let client = self.partner.connect_source_of(database).await?;
        // The source sends no rows before it knows the level.
        self.partner.report_level(&client).await?;
        let lineage: Lineage = client.send_partner_request(PartnerRequest::Lineage(link)).await?;
        let catalog = self.router.refresh().await?;
        let position = lineage.position();
        lineage.check(&before, &catalog, database)?;
        if catalog.partner(database).and_then(|partner| partner.seen).is_none_or(|seen| seen.start != position.start) {
            self.changes.define(PartnerChange::Seen(database, position).into()).await?;
        }
        Ok(client)
    }
}
