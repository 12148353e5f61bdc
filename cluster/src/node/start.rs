//! The second half of startup: catches up with the mnode group, opens the vnodes and starts the background tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::access::ROOT;
use model::catalog::{CatalogChange, CatalogOutcome, User};
use model::feature_level::OLDEST_RUNNING;
use model::options::{DatabaseOptions, FsyncPolicy};
use model::{SqlState, VgroupId};
use tokio::time::timeout;

use super::open::{check_feature_level, io_context};
use super::startup_status::StartupStatus;
use super::{Node, StartError, capacity};
use crate::catalog::{FIRST_DATABASE, mnode_replica};
use crate::context;
use crate::context::format_with_hint;
use crate::identity::FIRST_DNODE;
use crate::peers::{Request, Response};
use crate::raft::types::Member;

/// The interval at which a starting dnode reports which dnodes it is waiting for. It is long enough that a normal
/// election finishes before the first report.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The delay before retrying a startup step that needs the mnode leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The timeout for asking a peer whether this dnode still belongs to the cluster.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

impl Node {
    /// Completes startup: catches up with the catalog, opens the vnodes and starts the background tasks. If `takeover`
    /// is set, then recovers the databases from the remote WAL at that URL.
    pub(super) async fn enter_service(
        &self,
        status: &StartupStatus,
        takeover: Option<String>,
        is_copy: bool,
    ) -> Result<(), StartError> {
        self.check_peer_versions().await?;
        // Serve peers first, because the mnode group may need this dnode's vote to elect a leader.
        let service: Arc<dyn crate::peers::Service> = self.peer_service.clone();
        self.context.world.network.serve(&self.context.settings.endpoint, Arc::downgrade(&service));
        if self.context.dnode() == FIRST_DNODE {
            self.initialize_mnode().await?;
        }
        tokio::select! {
            biased;
            registered = self.register_with_mnodes(status) => registered?,
            // The leader of the mnodes may be reachable only through a relay.
            () = self.context.world.network.monitor_links() => {}
        }
        status.clear();

        // The catalog is up to date now, so it can tell which files are orphans.
        self.vnodes
            .remove_orphan_files()
            .await
            .map_err(io_context("clear", &self.context.settings.data_dir.join("vnode")))?;
        self.vnodes.reconcile().await;
        self.clock
            .check_clock_at_startup(self.vnodes.replicas().iter().filter_map(|replica| replica.last_stamp()).max());
        self.report_unsynced_restart().await;
        self.finish_crash_recovery()?;

        // The other dnodes of a larger cluster may be the ones that write.
        if is_copy && self.context.catalog().dnodes.len() == 1 {
            self.jobs.stores.look_for_original().await;
        }
        self.jobs.restores.is_taking_over.store(takeover.is_some(), std::sync::atomic::Ordering::Release);
        self.jobs.stores.check_stores_at_startup().await;
        self.spawn_services();
        self.create_initial_database().await?;

        let Some(url) = takeover else { return Ok(()) };
        let recovery = self.takeover.recover_from_remote_wal(&url, status).await;
        self.jobs.restores.is_taking_over.store(false, std::sync::atomic::Ordering::Release);
        if recovery.is_err() {
            // Stop the background tasks, which are already running. The takeover error is reported even if the shutdown
            // fails.
            let _ = self.shutdown(Duration::from_millis(self.context.settings.leader_wait_ms)).await;
        }
        recovery
    }

    /// Catches up with the catalog, and records this start in it.
    async fn register_with_mnodes(&self, waiting: &StartupStatus) -> Result<(), StartError> {
        self.bootstrap_cluster(waiting).await?;
        self.leave_old_level(waiting).await?;
        self.context.startup_index.store(self.context.catalog().index, std::sync::atomic::Ordering::Release);
        self.allocate_writer_id(waiting).await?;
        self.register_placement(waiting).await
    }

    /// Fails if a running dnode is too old to work with this one, before this one has taken part in an election.
    async fn check_peer_versions(&self) -> Result<(), StartError> {
        if self.context.catalog().level >= OLDEST_RUNNING {
            return Ok(());
        }
        let peers = self.context.mnode.other_members();
        let answers = join_all(peers.iter().map(|peer| self.is_too_old(peer)).collect::<Vec<_>>()).await;
        let Some((peer, _)) = peers.iter().zip(answers).find(|(_, is_too_old)| *is_too_old) else { return Ok(()) };
        Err(StartError::NotJoined(format!(
            "dnode {} at {} runs a version before 1.2.0: stop all dnodes, and then start them with this version",
            peer.dnode.0, peer.endpoint
        )))
    }

    async fn is_too_old(&self, peer: &Member) -> bool {
        let ask = |request| timeout(PROBE_TIMEOUT, self.context.world.network.call(&peer.endpoint, request));
        // Every release answers the first request, and all but 0.1.0 understand the second.
        if !matches!(ask(Request::Status).await, Ok(Ok(Response::Status(_)))) {
            return false;
        }
        match ask(Request::Hello).await {
            Ok(Ok(Response::Hello(hello))) => hello.level < OLDEST_RUNNING,
            Ok(Err(failure)) => !failure.sent,
            _ => false,
        }
    }

    /// Raises the level of a cluster that an older release has left. No dnode must confirm it, because this version
    /// admits none that lacks it.
    async fn leave_old_level(&self, waiting: &StartupStatus) -> Result<(), StartError> {
        let catalog = self.context.catalog();
        if catalog.level < OLDEST_RUNNING {
            let known_by = catalog.dnodes.keys().copied().collect();
            self.define_with_retry(CatalogChange::RaiseLevel { level: OLDEST_RUNNING, known_by }, waiting).await?;
        }
        Ok(())
    }

    /// Initializes the mnode group with this dnode as its only member, unless the group already exists.
    async fn initialize_mnode(&self) -> Result<(), StartError> {
        let failed = |source| StartError::Io { what: "could not start the mnode group".to_owned(), source };
        let member = Member { dnode: FIRST_DNODE, endpoint: self.context.settings.endpoint.clone() };
        self.context.mnode.initialize(BTreeMap::from([(mnode_replica(FIRST_DNODE), member)])).await.map_err(failed)
    }

    /// Waits for the mnode group to have a leader, and creates the cluster in the catalog if this is its first start.
    async fn bootstrap_cluster(&self, waiting: &StartupStatus) -> Result<(), StartError> {
        let wait = async {
            loop {
                match self.router.refresh().await {
                    Ok(catalog) => return Ok(catalog),
                    // The mnode may have halted on a catalog change from a newer version.
                    Err(error) if !self.context.mnode.is_running() => {
                        return check_feature_level(&self.context.world, self.context.catalog().level)
                            .and(Err(StartError::Damaged(error.to_string())));
                    }
                    Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            }
        };
        // A dnode that was dropped would wait forever, so also watch for a rejection.
        let catalog = tokio::select! {
            biased;
            catalog = wait => catalog?,
            refused = self.wait_until_rejected() => return Err(refused),
            never = self.report_startup_wait(waiting) => never,
        };
        check_feature_level(&self.context.world, catalog.level)?;
        if catalog.cluster_id == 0 {
            self.define_at_startup(CatalogChange::Found {
                cluster_id: self.context.world.randomness.id(),
                endpoint: self.context.settings.endpoint.clone(),
                support_vnodes: self.context.settings.support_vnodes,
            })
            .await?;
        }
        // The identity gets the cluster's id last, so an interrupted first start repeats this step.
        if self.context.identity().cluster_id == 0 {
            self.configure_new_cluster().await?;
        }
        self.confirm_identity()
    }

    /// Restarts the streams after a machine crash, because their sources and targets may have lost different writes.
    async fn report_unsynced_restart(&self) {
        if !self.storage.boot.may_have_lost_entries() || self.context.catalog().streams().is_empty() {
            return;
        }
        let change = CatalogChange::Integrity(model::catalog::integrity::IntegrityChange::UnsyncedRestart);
        while let Err(error) = self.router.commit_change(change.clone()).await {
            tracing::warn!(%error, "waiting to restart the streams after a machine crash");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Sets the feature level and root's password, before any client or dnode is served.
    async fn configure_new_cluster(&self) -> Result<(), StartError> {
        let level = self.context.world.feature_level;
        let known_by = BTreeSet::from([FIRST_DNODE]);
        self.define_at_startup(CatalogChange::RaiseLevel { level, known_by }).await?;
        if let Some(password) = self.context.settings.root_password.clone() {
            let password = Some(password.map_err(StartError::Setting)?);
            let user = User { password, ..self.context.catalog().users[ROOT].clone() };
            self.define_at_startup(CatalogChange::PutUser { user, create: false }).await?;
        }
        Ok(())
    }

    /// Periodically reports the dnodes that startup is waiting for. Never returns.
    async fn report_startup_wait(&self, waiting: &StartupStatus) -> ! {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            let why = self.router.no_leader_error(VgroupId::MNODE).await.to_string();
            if self.context.mnode.is_sole_voter() { waiting.set_reason(why) } else { waiting.set_awaited_peers(why) }
        }
    }

    /// Waits until the catalog or a peer shows that this dnode does not belong to the cluster, and returns the reason.
    async fn wait_until_rejected(&self) -> StartError {
        loop {
            if let Some(why) = self.context.removal_reason() {
                return StartError::NotJoined(why);
            }
            // Use the membership in the log, because the catalog may not be applied yet.
            for peer in self.context.mnode.other_members() {
                let Some(error) = self.probe_rejection(&peer).await else { continue };
                // A peer that has lost its data has no say about this dnode.
                let is_foreign = [context::NOT_JOINED, context::OTHER_CLUSTER]
                    .iter()
                    .any(|start| error.to_string().starts_with(start));
                if error.state() == SqlState::InsufficientPrivilege && !is_foreign {
                    let why = format!("{} rejected this dnode: {}", peer.endpoint, format_with_hint(&error));
                    return StartError::NotJoined(why);
                }
            }
            tokio::time::sleep(PROBE_TIMEOUT).await;
        }
    }

    /// Sends a status request to a peer. Returns the error if the peer rejects it.
    async fn probe_rejection(&self, peer: &Member) -> Option<model::Error> {
        let call = self.context.world.network.call(&peer.endpoint, Request::Status);
        match timeout(PROBE_TIMEOUT, call).await {
            Ok(Ok(Response::Failed(refusal))) => Some(refusal.into()),
            _ => None,
        }
    }

    /// Asks the peers whether this dnode was dropped or declared lost. If so, returns the message for the operator.
    pub(super) async fn poll_removal_reason(&self) -> Option<String> {
        let removal_errors =
            [context::dropped_error(self.context.dnode()), context::declared_lost_error(self.context.dnode())];
        for peer in self.context.mnode.other_members() {
            // A dnode of another cluster also rejects this one, so compare the exact message.
            let refusal = self.probe_rejection(&peer).await;
            let is_match = |error: &&model::Error| {
                refusal.as_ref().is_some_and(|refusal| refusal.to_string() == error.to_string())
            };
            if let Some(error) = removal_errors.iter().find(is_match) {
                return Some(format_with_hint(error));
            }
        }
        None
    }

    /// Checks that this dnode's endpoint and cluster id match the catalog. If the dnode has just created the cluster,
    /// stores the new cluster id in its identity file.
    fn confirm_identity(&self) -> Result<(), StartError> {
        let mut identity = self.context.identity.write();
        let catalog = self.context.catalog();
        let registered =
            catalog.dnodes.get(&identity.dnode).map(|dnode| self.context.addresses.redirect(&catalog, &dnode.endpoint));
        if let Some(registered) =
            registered.filter(|endpoint| *endpoint != self.context.settings.endpoint && catalog.dnodes.len() > 1)
        {
            return Err(StartError::Setting(format!(
                "this dnode is registered in the cluster as {registered}, but was started as {}: set endpoint or \
                 rpc_listen to the previous value, or see `marigraph readdress --help`",
                self.context.settings.endpoint
            )));
        }

        let cluster_id = catalog.cluster_id;
        if identity.cluster_id == cluster_id {
            return Ok(());
        }
        if identity.cluster_id != 0 {
            let why = format!(
                "the data belongs to cluster {cluster_id:016x}, but the identity file names cluster {:016x}",
                identity.cluster_id
            );
            return Err(StartError::Damaged(why));
        }
        identity.cluster_id = cluster_id;
        identity
            .store(&self.storage.boot_files)
            .map_err(io_context("write the identity in", &self.context.settings.data_dir))
    }

    /// Clears the dnode's record of a previous crash. It is no longer needed: each replica that may have lost log
    /// entries has stored a marker of its own while opening. If a vnode failed to open, the record is kept.
    fn finish_crash_recovery(&self) -> Result<(), StartError> {
        let policies = self
            .context
            .catalog()
            .databases
            .values()
            .map(|database| database.options.fsync_policy())
            .collect::<Vec<_>>();
        let weakest = policies.into_iter().min_by_key(|policy| match policy {
            FsyncPolicy::Never => (0, 0),
            FsyncPolicy::Every { period_ms } => (1, u32::MAX - period_ms),
            FsyncPolicy::Always => (2, 0),
        });
        if self.vnodes.broken_vgroups().is_empty() {
            self.storage.boot.mark_recovered(weakest.unwrap_or(FsyncPolicy::Always))?;
        }
        Ok(())
    }

    /// Applies a catalog change that startup depends on, and converts a failure into a [`StartError`].
    async fn define_at_startup(&self, change: CatalogChange) -> Result<CatalogOutcome, StartError> {
        self.changes.define(change).await.map_err(|error| match error.state() {
            SqlState::CannotConnectNow | SqlState::StatementCompletionUnknown => {
                StartError::NoLeader(error.to_string())
            }
            _ => StartError::Setting(format_with_hint(&error)),
        })
    }

    /// Records this dnode's zone and capacity in the catalog if they have changed.
    async fn register_placement(&self, waiting: &StartupStatus) -> Result<(), StartError> {
        let dnode = self.context.dnode();
        let zone = self.context.settings.zone.clone();
        let known = self.context.catalog().work.zones.get(&dnode).cloned().unwrap_or_default();
        if known != zone {
            self.define_with_retry(CatalogChange::SetZone { dnode, zone }, waiting).await?;
        }
        if let Some(change) = capacity::pending_change(&self.context) {
            self.define_with_retry(change, waiting).await?;
        }
        Ok(())
    }

    /// Applies an idempotent catalog change. Retries until it is known to have succeeded, because the leader may fail
    /// at any time.
    async fn define_with_retry(
        &self,
        change: CatalogChange,
        waiting: &StartupStatus,
    ) -> Result<CatalogOutcome, StartError> {
        loop {
            match self.define_at_startup(change.clone()).await {
                Err(StartError::NoLeader(why)) if self.context.mnode.is_running() => waiting.set_reason(why),
                defined => return defined,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Allocates a writer id for this process in the catalog. The id is unique across all dnodes and restarts. Writes
    /// carry it so that retries can be recognized.
    async fn allocate_writer_id(&self, waiting: &StartupStatus) -> Result<(), StartError> {
        // A retry may skip an id, which is harmless.
        match self.define_with_retry(CatalogChange::TakeWriter, waiting).await? {
            CatalogOutcome::Writer(writer) => {
                self.context.set_writer(writer);
                Ok(())
            }
            other => Err(StartError::Damaged(format!("unexpected result of allocating a writer id: {other:?}"))),
        }
    }

    async fn create_initial_database(&self) -> Result<(), StartError> {
        let catalog = self.context.catalog();
        if catalog.next.database != model::DatabaseId(1) {
            return Ok(());
        }
        let options =
            DatabaseOptions { vgroups: 1, ..DatabaseOptions::recommended() }.with_default_precision(catalog.level);
        let create = CatalogChange::CreateDatabase { name: FIRST_DATABASE.to_owned(), options, if_not_exists: true };
        match self.define_at_startup(create.for_new_database()).await {
            // The database exists in the catalog, so startup need not wait for its vgroup to elect a leader.
            Err(StartError::NoLeader(why)) if self.context.catalog().database(FIRST_DATABASE).is_some() => {
                tracing::warn!(why, database = FIRST_DATABASE, "a new database has no leader yet");
                Ok(())
            }
            defined => defined.map(|_| ()),
        }
    }

    /// Starts the background tasks, which run until shutdown.
    fn spawn_services(&self) {
        self.storage.space.set_retry_when_full(true);
        self.context.spawn_to_completion("disk space", self.storage.clone().monitor_space());
        self.context.spawn_to_completion("open files", self.storage.clone().share_open_files());
        self.context
            .spawn_service("capacity", capacity::register_after_upgrade(self.changes.clone(), self.context.clone()));
        self.context.spawn_service("pauses", crate::status::pauses::watch_for_pauses(self.context.clone()));
        self.context.spawn_to_completion("leader handoff", self.handoff.clone().step_down_while_unfit());
        self.context.spawn_to_completion("vnodes", self.vnodes.clone().follow_catalog());
        self.context.spawn_to_completion("maintenance", self.maintenance.clone().run());
        self.context.spawn_to_completion("open reads", self.storage.clone().limit_open_reads());
        let network = Arc::clone(&self.context.world.network);
        self.context.spawn_service("links", async move { network.monitor_links().await });
        self.context.spawn_service("log retention", self.status.log_retention.clone().run());
        self.context.spawn_service("mnode health", self.router.clone().monitor_mnode());
        self.context.spawn_service("membership", self.membership.clone().run());
        self.context.spawn_to_completion("moves", self.mover.clone().run());
        self.context.spawn_to_completion("heartbeats", self.vnodes.clone().send_heartbeats());
        self.context.spawn_to_completion("recovery jobs", self.jobs.clone().run());
        self.context.spawn_service("replica rebuilds", self.vnodes.clone().rebuild_lost_replicas());
        self.context.spawn_service("clock", self.clock.clone().run());
        self.context.spawn_to_completion("disk stalls", self.storage.clone().watch_for_stalls());
        self.context.spawn_service("health", self.status.clone().monitor_health());
        self.context.spawn_service("alerts", self.status.clone().update_alerts());
        self.context.spawn_service("session cleanup", self.session_cleaner.clone().run());
    }
}
