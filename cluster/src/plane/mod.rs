//! The data plane, through which the sessions of this dnode reach the whole cluster. It passes DDL, writes, name
//! lookups, scans and administrative commands to the services that carry them out.

mod follower_read;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::catalog::integrity::IntegrityChange;
use model::catalog::{Catalog, CatalogChange, CatalogOutcome};
use model::lock::{LockHolder, LockScope, WriteGuard};
use model::notification::NotificationBus;
use model::plane::{Command, Reply};
use model::recovery::backup::BackupCommand;
use model::scan::{RowStream, ScanRequest};
use model::schema::Table;
use model::snapshot::SnapshotId;
use model::write::{Outcome, WriteBatch};
use model::{DataPlane, DatabaseId, DnodeId, Error, Result, VgroupId};
use supervisor::untracked;

use crate::changes::ChangeExecutor;
use crate::clock::ClusterClock;
use crate::context::DnodeContext;
use crate::jobs::JobRunner;
use crate::locks::LockService;
use crate::maintenance::MaintenanceService;
use crate::membership::MembershipService;
use crate::notifications::NotificationService;
use crate::peer_status::PeerMonitor;
use crate::peers::Maintenance;
use crate::replication::ReplicationService;
use crate::replication::links::LinkManager;
use crate::replication::sink::ReplicationSink;
use crate::retention::RetentionService;
use crate::routing::Router;
use crate::routing::read_index::ReadIndexCache;
use crate::sessions::SessionRegistry;
use crate::status::StatusReporter;
use follower_read::FollowerReadPlane;

/// The implementation of [`DataPlane`] for one dnode.
#[derive(Clone)]
pub(crate) struct Plane {
    pub(crate) sessions: Arc<SessionRegistry>,
    pub(crate) notifications: Arc<NotificationService>,
    pub(crate) membership: Arc<MembershipService>,
    pub(crate) maintenance: Arc<MaintenanceService>,
    pub(crate) status: Arc<StatusReporter>,
    pub(crate) retention: Arc<RetentionService>,
    pub(crate) jobs: Arc<JobRunner>,
    pub(crate) replication: Arc<ReplicationService>,
    pub(crate) sink: Arc<ReplicationSink>,
    pub(crate) links: Arc<LinkManager>,
    pub(crate) changes: Arc<ChangeExecutor>,
    pub(crate) read_indexes: Arc<ReadIndexCache>,
    pub(crate) locks: Arc<LockService>,
    pub(crate) router: Arc<Router>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) peers: Arc<PeerMonitor>,
    pub(crate) context: Arc<DnodeContext>,
}

impl Plane {
    /// Runs DDL, and returns its result once it holds on every dnode that is in touch.
    async fn define_everywhere<T>(&self, ddl: impl Future<Output = Result<T>>) -> Result<T> {
        let result = ddl.await?;
        self.router.announce_definitions(&self.peers.unreachable_dnodes()).await;
        Ok(result)
    }
}

#[deny(clippy::missing_trait_methods)]
impl DataPlane for Plane {
    fn inner(&self) -> Option<&dyn DataPlane> {
        None
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.context.catalog()
    }

    fn no_leader_error(&self) -> Option<Error> {
        self.router.mnode_leader_error()
    }

    fn lookup<'a>(&'a self, database: DatabaseId, names: &'a [String]) -> BoxFuture<'a, Result<Vec<Option<Table>>>> {
        Box::pin(self.router.lookup(database, names))
    }

    fn refresh(&self) -> BoxFuture<'_, Result<Arc<Catalog>>> {
        Box::pin(self.router.refresh())
    }

    fn is_catalog_unavailable(&self) -> bool {
        self.router.mnode_leader_error().is_some()
    }

    fn is_catalog_behind(&self) -> bool {
        self.context.definitions.is_newer_than(self.context.catalog().index)
    }

    fn check_change(&self, catalog: &Catalog, change: &CatalogChange) -> Result<()> {
        crate::catalog::apply(catalog, change, 0).map(drop)
    }

    fn change_catalog(&self, change: CatalogChange) -> BoxFuture<'_, Result<CatalogOutcome>> {
        if is_definition(&change) {
            Box::pin(self.define_everywhere(self.links.define(change)))
        } else if matches!(change, CatalogChange::Integrity(IntegrityChange::AnnounceEdits(_))) {
            // Readers on all dnodes must know of it before rows are written for the new definitions.
            Box::pin(untracked(self.define_everywhere(self.links.define(change))))
        } else {
            Box::pin(untracked(self.links.define(change)))
        }
    }

    fn check_write<'a>(&'a self, batch: &'a WriteBatch) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.links.check_write(batch))
    }

    fn write(&self, batch: WriteBatch) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(async move {
            if matches!(batch.changes.last(), Some(model::write::Change::Watch(_))) {
                // Lost progress is only done again, so it need not wait for a remote WAL or for the other site.
                self.changes.writable_catalog()?;
                return untracked(Box::pin(self.router.execute_write(batch))).await;
            }
            self.links.write(batch).await
        })
    }

    fn write_guarded<'a>(&'a self, batch: WriteBatch, guards: &'a [WriteGuard]) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(self.links.write_guarded(batch, guards))
    }

    fn lock_holder(&self, session: i32, scope: LockScope) -> Option<Arc<dyn LockHolder>> {
        Some(self.locks.create_holder(session, scope))
    }

    fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> BoxFuture<'_, Result<RowStream>> {
        Box::pin(self.router.scan(vgroup, request))
    }

    fn with_follower_reads(&self, staleness: Duration) -> Option<Arc<dyn DataPlane>> {
        Some(Arc::new(FollowerReadPlane::new(self.clone(), staleness)))
    }

    fn follower_read_dnodes(&self) -> BTreeMap<VgroupId, DnodeId> {
        BTreeMap::new()
    }

    fn snapshot_id(&self) -> Option<SnapshotId> {
        None
    }

    fn new_snapshot_id(&self) -> Option<SnapshotId> {
        Some(self.router.new_snapshot_id())
    }

    fn notifications(&self) -> Option<Arc<dyn NotificationBus>> {
        Some(self.notifications.clone())
    }

    fn is_leader(&self, vgroup: VgroupId) -> bool {
        self.router.is_leader(vgroup)
    }

    fn proven_time_ms(&self) -> Option<i64> {
        self.clock.stable_time_ms()
    }

    fn clock_lead_ms(&self) -> i64 {
        self.clock.ahead_ms()
    }

    fn admin(&self, command: Command) -> BoxFuture<'_, Result<Reply>> {
        let is_ddl = changes_definitions(&command);
        let execution = Box::pin(async move {
            self.context.check_running()?;
            match command {
                Command::Flush(database) => self.maintenance.maintain_database(database, Maintenance::Flush).await,
                Command::Compact { database, range } => {
                    self.maintenance.compact_database(database, range).await?;
                    Box::pin(self.jobs.cold.offload(database, Some(range))).await?;
                    Ok(Reply::Notices(Box::pin(self.maintenance.erase_everywhere(database)).await))
                }
                Command::Cold(command) => Box::pin(self.jobs.cold.execute(command)).await,
                Command::KillCompact(id) => self.maintenance.kill_compaction(id).await,
                Command::Trim(database) => {
                    self.retention.drop_expired_relations(database).await?;
                    self.maintenance.maintain_database(database, Maintenance::Trim).await?;
                    Box::pin(self.jobs.cold.trim(database)).await
                }
                Command::RecordDeletion(database, statement) => {
                    self.changes.record_deletion(database, statement).await;
                    Ok(Reply::Done)
                }
                Command::BalanceLeaders(database) => self.membership.balance_leaders(database).await,
                Command::Status => Ok(Reply::Status(self.status.cluster_status().await)),
                Command::Versions => Ok(Reply::Versions(self.peers.versions())),
                Command::LocalStores => self.status.list_local_stores().await.map(Reply::LocalStores),
                Command::Redundancy => Ok(Reply::Redundancy(self.status.redundancy().await)),
                Command::Recovery(command) => self.jobs.execute_backup_command(command).await,
                Command::Replication(command) => {
                    Box::pin(self.replication.execute_replication_command(command)).await.map(Reply::Notices)
                }
                Command::ReplicationProgress => self.sink.replication_progress().await.map(Reply::ReplicationProgress),
                Command::Subscribe { request, is_superuser } => {
                    if !is_superuser {
                        crate::replication::check_role_request(&request)?;
                    }
                    self.replication.handle_sink_request(&request).await.map(Reply::Subscribed)
                }
                Command::VerifyReplica(request) => {
                    Box::pin(self.replication.verify_replica(request)).await.map(Reply::Findings)
                }
                Command::IdentifySession(backend) => Ok(Reply::Owner(self.sessions.owner(backend))),
                Command::Statistics(request) => Ok(Reply::Statistics(self.sessions.cluster_statistics(request).await)),
                Command::PolicyRuns => Ok(Reply::PolicyRuns(self.sessions.cluster_policy_runs().await)),
                Command::PublishPolicyRuns(runs) => {
                    *self.sessions.policy_runs.lock() = runs;
                    Ok(Reply::Done)
                }
                Command::Connections => Ok(Reply::Connections(self.sessions.cluster_connections().await)),
                Command::Stop { dnode, backend, what } => {
                    self.sessions.stop_session(dnode, backend, what).await.map(|()| Reply::Done)
                }
            }
        });

        if is_ddl { Box::pin(self.define_everywhere(execution)) } else { Box::pin(untracked(execution)) }
    }
}

/// Returns whether a change is a statement's result. The others reserve numbers or prepare a schema change.
fn is_definition(change: &CatalogChange) -> bool {
    !matches!(
        change,
        CatalogChange::TakeSerials { .. } | CatalogChange::ChangeCounter { .. } | CatalogChange::Integrity(_)
    )
}

/// Returns whether a command is DDL. The others only read, or are jobs that a client can stop waiting for at any time.
fn changes_definitions(command: &Command) -> bool {
    use BackupCommand::{Archive, ArchiveCluster, Claim, Promote, Remote, Rename, Schedule};
    matches!(
        command,
        Command::Replication(_)
            | Command::Recovery(
                Rename(_)
                    | Schedule(_)
                    | Archive { .. }
                    | ArchiveCluster { .. }
                    | Claim(_)
                    | Promote { .. }
                    | Remote { .. }
            )
    )
}
