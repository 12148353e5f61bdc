//! The second half of startup: catches up with the mnode group, opens the vnodes and starts the background tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::catalog::{CatalogChange, Defined};
use model::options::{DatabaseOptions, FsyncPolicy};
use model::{SqlState, VgroupId};

use super::open::{check_level, failed};
use super::startup_status::Waiting;
use super::{Node, StartError};
use crate::catalog::{FIRST_DATABASE, mnode_replica};
use crate::context;
use crate::context::explained;
use crate::identity::FOUNDER;
use crate::peers::{Request, Response};
use crate::raft::types::Member;

/// The interval at which startup reports the dnodes it is waiting for. An election normally finishes within it.
const TELL: Duration = Duration::from_secs(2);

/// The delay before retrying a startup step that needs the mnode leader.
const TRY_AGAIN: Duration = Duration::from_millis(100);

/// The timeout for asking a peer whether this dnode still belongs to the cluster.
const ASK_MAX: Duration = Duration::from_millis(500);

impl Node {
    /// Brings a fully constructed dnode into service in its cluster. If `takeover` is set, then recovers from the
    /// remote WAL at that URL.
    pub(super) async fn begin(&self, waiting: &Waiting, takeover: Option<String>) -> Result<(), StartError> {
        let own: Arc<dyn crate::peers::Service> = self.peer_service.clone();
        self.context.world.network.serve(&self.context.settings.endpoint, Arc::downgrade(&own));
        if self.context.dnode() == FOUNDER {
            self.initialize().await?;
        }
        self.found(waiting).await?;
        self.context.began.store(self.context.catalog().index, std::sync::atomic::Ordering::Release);
        self.take_writer(waiting).await?;
        self.say_zone(waiting).await?;
        waiting.over();
        self.vnodes.clear_leftovers().await.map_err(failed("clear", &self.context.settings.data_dir.join("vnode")))?;
        self.vnodes.reconcile().await;
        self.clock.recall_time(self.vnodes.replicas().iter().filter_map(|replica| replica.last_stamp()).max());
        self.settle()?;
        self.spawn_services();
        self.first_database().await?;
        let Some(url) = takeover else { return Ok(()) };
        let taken = self.takeover.take_over(&url, waiting).await;
        if taken.is_err() {
            // Stop the background tasks, which are already running. The takeover error is reported even if the shutdown
            // fails.
            let _ = self.shutdown(Duration::from_millis(self.context.settings.leader_wait_ms)).await;
        }
        taken
    }

    /// Initializes the mnode group with this dnode as its only member, unless the group already exists.
    async fn initialize(&self) -> Result<(), StartError> {
        let failed = |source| StartError::Io { what: "could not start the mnode group".to_owned(), source };
        let own = Member { dnode: FOUNDER, endpoint: self.context.settings.endpoint.clone() };
        self.context.mnode.initialize(BTreeMap::from([(mnode_replica(FOUNDER), own)])).await.map_err(failed)
    }

    /// Waits for the mnode group to have a leader, and founds the cluster if it does not exist yet.
    async fn found(&self, waiting: &Waiting) -> Result<(), StartError> {
        let wait = async {
            loop {
                match self.router.refresh().await {
                    Ok(catalog) => return Ok(catalog),
                    // The mnode may have halted on a catalog change from a newer version.
                    Err(error) if !self.context.mnode.running() => {
                        return check_level(&self.context.world, self.context.catalog().level)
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
            refused = self.refused() => return Err(refused),
            never = self.tell(waiting) => never,
        };
        check_level(&self.context.world, catalog.level)?;
        if catalog.cluster_id == 0 {
            self.must_define(CatalogChange::Found {
                cluster_id: self.context.world.randomness.id(),
                endpoint: self.context.settings.endpoint.clone(),
                support_vnodes: self.context.settings.support_vnodes,
            })
            .await?;
            let (level, known_by) = (self.context.world.level, BTreeSet::from([FOUNDER]));
            self.must_define(CatalogChange::RaiseLevel { level, known_by }).await?;
        }
        self.remember()
    }

    /// Periodically reports the dnodes that startup is waiting for. Never returns.
    async fn tell(&self, waiting: &Waiting) -> ! {
        loop {
            tokio::time::sleep(TELL).await;
            waiting.because(self.router.no_leader(VgroupId::MNODE).await.to_string());
        }
    }

    /// Waits until the catalog or a peer shows that this dnode does not belong to the cluster, and returns the reason.
    async fn refused(&self) -> StartError {
        loop {
            if let Some(why) = self.context.dropped() {
                return StartError::NotJoined(why);
            }
            // Use the membership in the log, because the catalog may not be applied yet.
            for peer in self.context.mnode.others() {
                let Some(error) = self.refusal_of(&peer).await else { continue };
                if error.state() == SqlState::InsufficientPrivilege {
                    let why = format!("{} rejected this dnode: {}", peer.endpoint, explained(&error));
                    return StartError::NotJoined(why);
                }
            }
            tokio::time::sleep(ASK_MAX).await;
        }
    }

    /// Sends a status request to a peer. Returns the error if the peer rejects it.
    async fn refusal_of(&self, peer: &Member) -> Option<model::Error> {
        let asked = self.context.world.network.call(&peer.endpoint, Request::Status);
        match tokio::time::timeout(ASK_MAX, asked).await {
            Ok(Ok(Response::Failed(refusal))) => Some(refusal.into()),
            _ => None,
        }
    }

    /// Asks the peers whether this dnode was dropped or declared lost. If so, returns the message for the operator.
    pub(super) async fn told_dropped(&self) -> Option<String> {
        let known = [context::dropped(self.context.dnode()), context::given_up(self.context.dnode())];
        for peer in self.context.mnode.others() {
            // A dnode of another cluster also rejects this one, so compare the exact message.
            let refusal = self.refusal_of(&peer).await;
            let is_it =
                |error: &&model::Error| refusal.as_ref().is_some_and(|said| said.to_string() == error.to_string());
            if let Some(error) = known.iter().find(is_it) {
                return Some(explained(error));
            }
        }
        None
    }

    /// Checks this dnode's identity against the catalog, and stores the cluster id once the cluster is founded.
    fn remember(&self) -> Result<(), StartError> {
        let mut identity = self.context.identity.write();
        let catalog = self.context.catalog();
        let own = catalog.dnodes.get(&identity.dnode).filter(|own| own.endpoint != self.context.settings.endpoint);
        if let Some(own) = own.filter(|_| catalog.dnodes.len() > 1) {
            return Err(StartError::Setting(format!(
                "this dnode is registered in the cluster as {}, but was started as {}: set endpoint or rpc_listen \
                 to the previous value",
                own.endpoint, self.context.settings.endpoint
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
        identity.store(&self.storage.marks).map_err(failed("write the identity in", &self.context.settings.data_dir))
    }

    /// Records that recovery from the previous run is complete, provided that all replicas are open and any that are
    /// unsynced have been marked.
    fn settle(&self) -> Result<(), StartError> {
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
            self.storage.boot.settle(weakest.unwrap_or(FsyncPolicy::Always))?;
        }
        Ok(())
    }

    /// Applies a catalog change that startup depends on, and converts a failure into a [`StartError`].
    async fn must_define(&self, change: CatalogChange) -> Result<Defined, StartError> {
        self.changes.define(change).await.map_err(|error| match error.state() {
            SqlState::CannotConnectNow | SqlState::StatementCompletionUnknown => {
                StartError::NoLeader(error.to_string())
            }
            _ => StartError::Setting(explained(&error)),
        })
    }

    /// Records this dnode's zone in the catalog if it has changed.
    async fn say_zone(&self, waiting: &Waiting) -> Result<(), StartError> {
        let (dnode, zone) = (self.context.dnode(), self.context.settings.zone.clone());
        let known = self.context.catalog().work.zones.get(&dnode).cloned().unwrap_or_default();
        if known != zone {
            self.define_at_last(CatalogChange::SetZone { dnode, zone }, waiting).await?;
        }
        Ok(())
    }

    /// Applies an idempotent catalog change. Retries until it is known to have succeeded, because the leader may fail
    /// at any time.
    async fn define_at_last(&self, change: CatalogChange, waiting: &Waiting) -> Result<Defined, StartError> {
        loop {
            match self.must_define(change.clone()).await {
                Err(StartError::NoLeader(why)) if self.context.mnode.running() => waiting.because(why),
                defined => return defined,
            }
            tokio::time::sleep(TRY_AGAIN).await;
        }
    }

    /// Obtains a writer id that no earlier run of any dnode has used.
    async fn take_writer(&self, waiting: &Waiting) -> Result<(), StartError> {
        // A retry may skip an id, which is harmless.
        match self.define_at_last(CatalogChange::TakeWriter, waiting).await? {
            Defined::Writer(writer) => {
                self.context.set_writer(writer);
                Ok(())
            }
            other => Err(StartError::Damaged(format!("unexpected result of allocating a writer id: {other:?}"))),
        }
    }

    async fn first_database(&self) -> Result<(), StartError> {
        let catalog = self.context.catalog();
        if catalog.next.database != model::DatabaseId(1) {
            return Ok(());
        }
        let options = DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() };
        let create = CatalogChange::CreateDatabase { name: FIRST_DATABASE.to_owned(), options, if_not_exists: true };
        match self.must_define(create).await {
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
        self.storage.space.wait(true);
        self.context.spawn(self.storage.clone().monitor_space());
        self.context.spawn(self.vnodes.clone().follow_catalog());
        self.context.spawn(self.maintenance.clone().run());
        self.context.spawn(self.router.clone().monitor_mnode());
        self.context.spawn(self.membership.clone().run());
        self.context.spawn(self.mover.clone().run());
        self.context.spawn(self.vnodes.clone().send_heartbeats());
        self.context.spawn(self.jobs.clone().run());
        self.context.spawn(self.vnodes.clone().rebuild_lost_replicas());
        self.context.spawn(self.clock.clone().run());
        self.context.spawn(self.status.clone().update_alerts());
    }
}
