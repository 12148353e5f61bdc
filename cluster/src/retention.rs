//! Enforces retention: deletes rows that are older than KEEP and drops tables whose TTL has expired. It uses the
//! majority-agreed time, not the local clock.

use std::sync::Arc;
use std::time::Duration;

use archive::format_time_ms;
use model::catalog::attributes::Attribute;
use model::catalog::presets::Lifetime;
use model::catalog::{CatalogChange, Database};
use model::schema::Relation;
use model::schema::RelationKind;
use model::{Catalog, DatabaseId, Result, SqlState, Suid, feature_level};
use storage::vnode::TableExpiry;

use crate::changes::ChangeExecutor;
use crate::clock::ClusterClock;
use crate::context::DnodeContext;
use crate::peers::{Maintenance, Request};
use crate::raft::group::ProposeError;
use crate::replication::schema::SchemaSync;
use crate::routing::Router;
use crate::vgroup::Replica;

/// The longest that a round of retention waits for the newest catalog. Flushes wait meanwhile.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the database if this cluster enforces its retention. A standby does not, because it receives deletes and
/// drops from its source.
fn database_with_retention(catalog: &Catalog, id: DatabaseId) -> Option<&Arc<Database>> {
    catalog.database_by_id(id).filter(|_| !catalog.is_standby())
}

/// Returns the normal and plain tables of a database whose TTL has expired.
pub(crate) fn expired_relations(catalog: &Catalog, id: DatabaseId, now_ms: i64) -> Vec<Suid> {
    let Some(database) =
        database_with_retention(catalog, id).filter(|_| !catalog.presets.in_restore_grace_period(id, now_ms))
    else {
        return Vec::new();
    };
    let has_ended = |relation: &&Arc<Relation>| {
        matches!(catalog.presets.lifetime(id, relation.suid), Some(Lifetime::Ttl(ttl))
            if ttl.has_expired(relation.created_ms, now_ms))
    };
    database.relations.values().filter(has_ended).map(|relation| relation.suid).collect()
}

/// Deletes expired rows and drops expired tables.
pub(crate) struct RetentionService {
    schemas: Arc<SchemaSync>,
    changes: Arc<ChangeExecutor>,
    router: Arc<Router>,
    clock: Arc<ClusterClock>,
    context: Arc<DnodeContext>,
}

impl RetentionService {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        clock: &Arc<ClusterClock>,
        router: &Arc<Router>,
        changes: &Arc<ChangeExecutor>,
        schemas: &Arc<SchemaSync>,
    ) -> Arc<Self> {
        Arc::new(Self {
            schemas: Arc::clone(schemas),
            changes: Arc::clone(changes),
            router: Arc::clone(router),
            clock: Arc::clone(clock),
            context: Arc::clone(context),
        })
    }

    /// Refreshes the catalog, and returns whether that has worked. An old KEEP or TTL must not delete anything.
    pub(crate) async fn confirm_catalog(&self) -> bool {
        self.router.mnode_leader_error().is_none()
            && matches!(tokio::time::timeout(REFRESH_TIMEOUT, self.router.refresh()).await, Ok(Ok(_)))
    }

    /// Deletes the rows that have expired at `now_ms`, if the replica leads its vgroup.
    pub(crate) async fn delete_expired_rows(&self, replica: &Replica, now_ms: i64) -> Result<()> {
        let catalog = self.context.catalog();
        let database =
            catalog.vgroups.get(&replica.id()).and_then(|vgroup| database_with_retention(&catalog, vgroup.database));
        let Some(database) = database else { return Ok(()) };
        self.expire(replica, database, None, database.options.retention_cutoff(now_ms)).await?;
        if catalog.presets.in_restore_grace_period(database.id, now_ms) {
            return Ok(());
        }
        for (suid, lifetime) in catalog.presets.for_backup(database.id, false).database.lifetimes {
            if let Lifetime::KeepMinutes(_) = lifetime {
                self.expire(replica, database, Some(suid), catalog.retention_cutoff(database, suid, now_ms)).await?;
            }
        }
        Ok(())
    }

    /// Deletes the time buckets that end before `floor`. If the subscriber still lacks some of their rows, first
    /// records an alert.
    async fn expire(&self, replica: &Replica, database: &Database, only: Option<Suid>, floor: i64) -> Result<()> {
        let can_report = replica.group.is_leader() && self.context.catalog().level >= feature_level::RELEASE_2_0;
        let vnode = replica.shard.vnode().ok().filter(|_| can_report);
        if let Some(times) = vnode.and_then(|vnode| vnode.find_unsent_expired_rows(only, floor)) {
            let [from, to] =
                [times.min, times.max].map(|ticks| format_time_ms(database.options.precision.ticks_to_ms(ticks)));
            let message = format!(
                "the subscriber of \"{}\" has missed rows between {from} and {to}, which expired before it \
                 received them",
                database.name
            );
            tracing::warn!("{message}");
            self.router.commit_change(CatalogChange::MissedRows(message)).await?;
        }
        replica.expire_buckets(database.id, only, floor, self.context.deadline()).await
    }

    /// Drops the child tables that have expired at `now_ms` by their TTL or by DROP_EMPTY_TABLES, if the replica leads
    /// its vgroup. In a database replicated from another cluster, first waits for that cluster's changes, which may
    /// extend a TTL or add rows.
    pub(crate) async fn drop_expired_children(&self, replica: &Replica, now_ms: i64) -> Result<()> {
        let catalog = self.context.catalog();
        let database =
            catalog.vgroups.get(&replica.id()).and_then(|vgroup| database_with_retention(&catalog, vgroup.database));
        let Some(id) =
            database.map(|database| database.id).filter(|id| !catalog.presets.in_restore_grace_period(*id, now_ms))
        else {
            return Ok(());
        };

        let mut expiry = TableExpiry { now_ms, ..TableExpiry::default() };
        // The source of a one-way link may still write to an empty table, so it decides.
        let is_copy = catalog.inbound(id).is_some() && catalog.outbound(id).is_none();
        if let Some(database) =
            database.filter(|_| !is_copy && catalog.database_attribute(id, Attribute::DropEmptyTables).is_some())
        {
            let ticks_per_ms = database.options.precision.ticks_per_second() / 1000;
            let stables = database.relations.values().filter(|relation| relation.kind == RelationKind::Super);
            expiry.empty_before_ms = stables
                .map(|stable| (stable.suid, catalog.retention_cutoff(database, stable.suid, now_ms) / ticks_per_ms))
                .collect();
        }

        loop {
            let names = replica.expired_children(expiry.clone()).await?;
            let names = self.schemas.confirm_expired_children(replica, id, names).await;
            replica
                .drop_expired(id, &names, &expiry, &|| self.context.next_write_id(), self.context.deadline())
                .await?;
            if names.len() < TableExpiry::TABLES_MAX || self.context.catalog().split_of(replica.id()).is_some() {
                return Ok(());
            }
        }
    }

    /// Runs TRIM on the leader of the replica's vgroup, which deletes all data that has expired by now. Fails with
    /// 57P03 if the leader changes meanwhile.
    pub(crate) async fn trim(&self, replica: &Replica) -> Result<()> {
        if let Some(leader) = replica.group.leader().filter(|leader| leader.dnode != self.context.dnode()) {
            // The recipient forwards the request only if it knows a later term, so forwarding cannot loop.
            let request = Request::Maintain { vgroup: replica.id(), work: Maintenance::Trim };
            return self.context.request_maintenance(&self.context.catalog(), leader.dnode, request).await;
        }
        let term = replica.wait_term_ready().await.map_err(|lost| replica.leader_change_error(&lost))?;
        let now_ms = self.clock.agreed_time().await?;
        // Retention considers only flushed rows.
        replica.flush().await?;
        self.router.refresh().await?;
        self.delete_expired_rows(replica, now_ms).await?;
        self.drop_expired_children(replica, now_ms).await?;
        match replica.group.leading_term() == Some(term) {
            true => Ok(()),
            false => Err(replica.leader_change_error(&ProposeError::NotLeader(replica.group.leader()))),
        }
    }

    /// Drops the normal and plain tables of a database whose TTL has expired.
    pub(crate) async fn drop_expired_relations(&self, database: DatabaseId) -> Result<()> {
        if self.context.catalog().presets.databases.get(&database).is_none_or(|presets| presets.lifetimes.is_empty()) {
            return Ok(());
        }
        let now_ms = self.clock.agreed_time().await?;
        let suids = expired_relations(&self.context.catalog(), database, now_ms);
        for suid in self.schemas.confirm_expired_relations(database, suids).await {
            // Check again with a fresh catalog, because the TTL may have been extended through another dnode.
            if expired_relations(&*self.router.refresh().await?, database, self.clock.agreed_time().await?)
                .contains(&suid)
            {
                tracing::info!(%database, %suid, "dropping a table whose TTL has expired");
                match self.changes.define(CatalogChange::DropRelation { suid }).await {
                    Err(error) if error.state() != SqlState::UndefinedTable => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}
