//! Merges the schema of a replicated database from its source into the local catalog.

use std::sync::Arc;

use model::catalog::CatalogChange;
use model::partner::PartnerChange;
use model::replication::{Mode, ReplicationChange};
use model::{Catalog, DatabaseId, Result, SqlState};

use super::partner::PartnerQuestion;
use super::protocol::{PartnerClient, Question, Talk};
use crate::catalog::pairs::definitions::{Definitions, Differences};
use crate::catalog::pairs::join::{Schema, differences, in_order};
use crate::catalog::pairs::lineage::Lineage;
use crate::catalog::pairs::{ended, merge};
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

    /// Pulls and merges the source's schema, unless its catalog stays at the `known` index. Returns the index reached.
    /// Vgroups also call this when rows refer to an unknown relation or column.
    pub(super) async fn join_schema(&self, talk: &Talk, id: DatabaseId, link: u64, known: u64) -> Result<u64> {
        let (before, mode) = (self.context.catalog(), self.partner.replica_of(id)?.mode);
        match self
            .partner
            .ask_partner::<Option<Definitions>>(talk, PartnerQuestion::Definitions { link, known, mode })
            .await?
        {
            Some(Some(definitions)) => {
                let conflict = self.join_definitions(&before, id, link, &definitions).await?;
                self.take_lifetimes(talk, id, link).await?;
                conflict.map_or(Ok(definitions.schema.index), Err)
            }
            Some(None) => Ok(known),
            None => self.join_older_schema(talk, id, link, (known, mode)).await,
        }
    }

    /// Merges the source's definitions into the catalog. A conflict does not block the other changes, and the first one
    /// is returned. `before` is the catalog from before the request to the source.
    async fn join_definitions(
        &self,
        before: &Catalog,
        id: DatabaseId,
        link: u64,
        definitions: &Definitions,
    ) -> Result<Option<model::Error>> {
        let schema = &definitions.schema;
        definitions.lineage.check(before, &*self.router.refresh().await?, id)?;
        let conflict = 'join: loop {
            let catalog = self.context.catalog();
            let (own, inbound) = catalog.database_by_id(id).zip(catalog.inbound(id)).ok_or_else(ended)?;
            in_order(schema.index, inbound)?;
            let Differences { drops, joined, mut conflicts } = definitions.differences(&catalog, own, &inbound.twins);
            if !drops.is_empty() {
                self.drop_twins(drops).await?;
                self.router.refresh().await?;
                continue;
            }
            for step in definitions.steps(own, &inbound.twins, joined) {
                // Do not log a step that has only conflicts.
                let mut trial = Catalog::clone(&catalog);
                conflicts.extend(merge::apply(&mut trial, link, &step, 0)?);
                if trial.inbound(id).is_some_and(|joined| joined.twins != inbound.twins) {
                    self.changes.define(PartnerChange::Join(link, step).into()).await?;
                    continue 'join;
                }
            }
            break conflicts.into_iter().next();
        };
        if let Some(step) = definitions.plain_step(&self.context.catalog(), id) {
            self.changes.define(PartnerChange::Join(link, step).into()).await?;
        }
        Ok(conflict)
    }

    async fn drop_twins(&self, drops: Vec<(String, CatalogChange)>) -> Result<()> {
        for (_, drop) in drops {
            match self.changes.define(drop).await {
                Err(error) if error.state() != SqlState::UndefinedTable => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Connects to the source of a link. Fails if either cluster has lost changes that the other has seen.
    pub(super) async fn checked_talk(&self, database: DatabaseId, link: u64) -> Result<Talk> {
        let (before, talk) = (self.context.catalog(), self.partner.talk_about(database).await?);
        if let Some(lineage) = self.partner.ask_partner::<Lineage>(&talk, PartnerQuestion::Lineage(link)).await? {
            let (catalog, position) = (self.router.refresh().await?, lineage.position());
            lineage.check(&before, &catalog, database)?;
            if catalog
                .partner(database)
                .and_then(|partner| partner.seen)
                .is_none_or(|seen| seen.start != position.start)
            {
                self.changes.define(PartnerChange::Seen(database, position).into()).await?;
            }
        }
        Ok(talk)
    }

    /// Pulls the schema one relation at a time, because one of the clusters runs an older version.
    async fn join_older_schema(
        &self,
        talk: &Talk,
        id: DatabaseId,
        link: u64,
        (known, mode): (u64, Mode),
    ) -> Result<u64> {
        let Some(schema): Option<Schema> = talk.ask(Question::Schema { link, known, mode }).await? else {
            return Ok(known);
        };
        let mut failure = None;
        let catalog = self.router.refresh().await?;
        let (own, inbound) = catalog.database_by_id(id).zip(catalog.inbound(id)).ok_or_else(ended)?;
        in_order(schema.index, inbound)?;
        let (drops, joined) = differences(own, &inbound.twins, &schema);
        self.drop_twins(drops).await?;
        // A conflict in one relation does not block the others.
        for joined in joined {
            match self.changes.change_pairs(ReplicationChange::Join(link, schema.index, joined)).await {
                Err(error) if error.state() == SqlState::DatatypeMismatch => failure = failure.or(Some(error)),
                other => other.map(drop)?,
            }
        }
        self.take_lifetimes(talk, id, link).await?;
        failure.map_or(Ok(schema.index), Err)
    }
}
