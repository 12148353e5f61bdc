//! The life cycle of a dnode: opens or initializes its data directory, creates its services, starts their background
//! tasks, and shuts them down cleanly.
//!
//! The work itself is done by the services, which [`wiring`] connects. Sessions reach them through the [`DataPlane`]
//! interface, and other dnodes through peer requests.

mod capacity;
mod copy_detection;
mod force_membership;
mod join;
mod metadata_recovery;
mod offline;
mod open;
mod recover_from;
mod start;
mod startup_status;
mod wiring;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use model::connection::Connections;
use model::{AlertKind, DataPlane, DnodeId, Result, VgroupId};
use tokio::time::Instant;

use crate::changes::ChangeExecutor;
use crate::clock::ClusterClock;
use crate::context::DnodeContext;
use crate::handoff::LeaderHandoff;
use crate::jobs::JobRunner;
use crate::local_storage::{LocalStorage, MemoryUse};
use crate::maintenance::MaintenanceService;
use crate::membership::MembershipService;
use crate::moves::ReplicaMover;
use crate::peer_service::PeerService;
use crate::plane::Plane;
use crate::raft::machine::StateMachine;
use crate::routing::Router;
use crate::session_cleanup::SessionCleaner;
use crate::sessions::SessionRegistry;
use crate::status::StatusReporter;
use crate::status::gauges::Gauges;
use crate::vnodes::VnodeManager;
use crate::wal_archive::WalArchiver;
use crate::{Settings, World};
pub use metadata_recovery::force_metadata_recovery;
pub use offline::readdress;
use recover_from::RemoteWalTakeover;
pub use startup_status::StartupStatus;

/// The interval at which a dnode that knows no leader of the mnode group asks its peers whether it was dropped from the
/// cluster.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The reason why a dnode could not start. Each one needs action by the operator, and the process exits with code 2.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process holds the data directory.
    #[error("{0} is in use by another process")]
    InUse(String),
    /// The data directory was written by a newer version.
    #[error("{0}")]
    NewerFormat(String),
    /// A setting is invalid.
    #[error("{0}")]
    Setting(String),
    /// Stored bytes fail their checksum.
    #[error("{0}")]
    Damaged(String),
    /// A read or write failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed, including the path.
        what: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The mnode group lost its leader during startup.
    #[error("{0}")]
    NoLeader(String),
    /// The cluster rejected this dnode.
    #[error("{0}")]
    NotJoined(String),
}

/// A running dnode. It creates the services, starts their background tasks and stops them in order.
pub struct Node {
    pub(crate) takeover: Arc<RemoteWalTakeover>,
    pub(crate) peer_service: Arc<PeerService>,
    pub(crate) plane: Arc<Plane>,
    pub(crate) sessions: Arc<SessionRegistry>,
    session_cleaner: Arc<SessionCleaner>,
    handoff: Arc<LeaderHandoff>,
    pub(crate) membership: Arc<MembershipService>,
    pub(crate) maintenance: Arc<MaintenanceService>,
    pub(crate) status: Arc<StatusReporter>,
    pub(crate) mover: Arc<ReplicaMover>,
    pub(crate) jobs: Arc<JobRunner>,
    pub(crate) changes: Arc<ChangeExecutor>,
    pub(crate) archiver: Arc<WalArchiver>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) storage: Arc<LocalStorage>,
    pub(crate) context: Arc<DnodeContext>,
}

impl Node {
    /// Starts a dnode on its data directory. With an empty directory, creates or joins a cluster. Returns once the
    /// mnode group has a leader, the catalog is loaded and every vnode of this dnode is open.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub async fn start(world: World, settings: Settings) -> Result<Arc<Self>, StartError> {
        Self::start_with_status(world, settings, StartupStatus::default()).await
    }

    /// Starts a dnode and reports in `waiting` what the startup is waiting for. The future may be dropped at any time,
    /// which leaves the data directory consistent.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub fn start_with_status(
        world: World,
        settings: Settings,
        waiting: StartupStatus,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        // Boxed because an `async fn` is compiled in the crate that awaits it, and this one pulls in all of Raft.
        Box::pin(open::start(world, settings, waiting))
    }

    /// Returns the data plane through which sessions use this dnode.
    #[must_use]
    pub fn plane(&self) -> Arc<dyn DataPlane> {
        self.plane.clone()
    }

    /// Waits until this dnode has a fatal error, such as a failed WAL or mnode replica, and returns the reason. No
    /// acknowledged write is lost. Writes are rejected until a restart recovers the dnode.
    pub async fn wait_until_failed(&self) -> String {
        let mut failure = self.context.failure.subscribe();
        let known = failure.wait_for(Option::is_some).await.map(|why| why.clone());
        known.ok().flatten().unwrap_or_else(|| "the dnode has stopped".to_owned())
    }

    /// Waits until this dnode is dropped from its cluster, which makes its data useless. Returns a message with advice
    /// for the operator.
    pub async fn wait_until_removed(&self) -> String {
        let mut catalog = self.context.catalog.watch();
        loop {
            if let Some(why) = self.context.removal_reason() {
                return why;
            }
            // A dnode that was unreachable when it was dropped receives no more catalog updates, so it must ask.
            if (self.context.mnode.leader().is_none() || self.router.mnode_leader_error().is_some())
                && let Some(why) = self.poll_removal_reason().await
            {
                return why;
            }
            // The sender of the catalog watch outlives this call.
            let _ = tokio::time::timeout(REMOVAL_POLL_INTERVAL, catalog.changed()).await;
        }
    }

    /// Tells the cluster that this dnode is about to stop, and transfers its leaders. It goes on serving its sessions.
    pub fn drain(&self) -> BoxFuture<'_, ()> {
        self.context.draining.store(true, Ordering::Release);
        Box::pin(self.handoff.transfer_all())
    }

    /// Shuts the dnode down cleanly. Transfers leadership, rejects new proposals, completes the WAL archives, flushes
    /// every vnode, syncs the WAL and writes the clean-shutdown marker. Data that is not flushed within `deadline` is
    /// replayed from the WAL at the next start, so no acknowledged write is lost.
    ///
    /// # Errors
    ///
    /// If the WAL cannot be synced.
    pub fn shutdown(&self, deadline: Duration) -> BoxFuture<'_, std::io::Result<()>> {
        // Boxed so that the future is compiled in this crate and not in the caller's.
        Box::pin(self.shut_down_cleanly(deadline))
    }

    async fn shut_down_cleanly(&self, deadline: Duration) -> std::io::Result<()> {
        let total_timeout = deadline;
        let deadline = Instant::now() + deadline;

        // These steps need a dnode that still serves requests.
        if !self.context.stopping.load(Ordering::Acquire) {
            self.archiver.archive_before_shutdown(total_timeout).await;
            self.drain().await;
        }

        if self.context.stopping.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        self.context.stop.send_replace(true);
        // A log write that waits for disk space would hold up the shutdown.
        self.storage.space.set_retry_when_full(false);
        self.vnodes.compactions.stop_all();
        for task in self.context.take_tasks() {
            // Each task ends when it next checks the stop signal, after finishing any flush in progress.
            if tokio::time::timeout_at(deadline, task).await.is_err() {
                tracing::warn!("a background task did not finish before the shutdown deadline");
            }
        }

        let replicas = self.vnodes.replicas();
        let flushes = replicas.iter().map(|replica| replica.flush());
        let flushes = tokio::time::timeout_at(deadline, futures::future::join_all(flushes));
        let (flush_results, ()) = tokio::join!(flushes, self.archiver.write_final_segments(deadline));
        self.jobs.remote_wal.copy_topics(deadline).await;
        match &flush_results {
            Ok(flushed) => {
                for error in flushed.iter().filter_map(|result| result.as_ref().err()) {
                    tracing::warn!(%error, "could not flush a vnode; its WAL will be replayed at the next start");
                }
            }
            Err(_) => tracing::warn!("timed out flushing the vnodes; the WAL will be replayed at the next start"),
        }
        if let Err(error) = self.context.catalog.make_snapshot().await {
            tracing::warn!(%error, "could not write the catalog; its WAL will be replayed at the next start");
        }

        for replica in &replicas {
            replica.stop().await;
        }
        let mut last_positions = self.vnodes.stop_witnesses().await;
        self.context.mnode.stop().await;
        self.storage.env.stop();

        // The marker vouches for the end of each log, so all groups must have stopped and the WAL must be synced.
        last_positions.extend(replicas.iter().map(|replica| (replica.id(), replica.group.last_position())));
        last_positions.insert(VgroupId::MNODE, self.context.mnode.last_position());
        self.storage.wal.sync().await?;
        self.storage.wal.close().await?;
        self.storage.boot.mark_clean_shutdown(&last_positions)
    }

    /// Simulates a process crash: stops without a flush, a sync or a clean-shutdown marker.
    #[cfg(test)]
    pub(crate) async fn simulate_crash(&self) {
        self.context.stopping.store(true, Ordering::Release);
        self.context.stop.send_replace(true);
        for task in self.context.take_tasks() {
            task.await.expect("the background task does not panic");
        }
        let replicas = self.vnodes.replicas();
        for replica in replicas {
            replica.stop().await;
        }
        self.vnodes.stop_witnesses().await;
        self.context.mnode.stop().await;
        self.storage.env.stop();
    }

    /// Returns the id of this dnode.
    #[must_use]
    pub fn dnode_id(&self) -> DnodeId {
        self.context.dnode()
    }

    /// Returns the dnode that leads a vgroup, or `None` during an election.
    pub fn find_leader(&self, vgroup: VgroupId) -> BoxFuture<'_, Result<Option<DnodeId>>> {
        Box::pin(self.router.find_leader(vgroup))
    }

    /// Returns the current memory use of this dnode's storage.
    #[must_use]
    pub fn memory(&self) -> MemoryUse {
        self.storage.memory()
    }

    /// Returns the current values for `/health` and `/metrics`.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        self.status.gauges()
    }

    /// Returns a 57P03 error while this dnode's disk does not complete writes.
    #[must_use]
    pub fn stall_error(&self) -> Option<model::Error> {
        self.storage.stall_error()
    }

    /// Raises an alert for a problem elsewhere in the process. `None` resolves it.
    pub fn set_alert(&self, kind: AlertKind, message: Option<String>) {
        self.status.process_alerts.lock().insert(kind, message);
    }

    /// Records whether the certificate with which this dnode accepts other dnodes has expired.
    pub fn set_certificate_expired(&self, has_expired: bool) {
        self.status.has_expired_certificate.store(has_expired, Ordering::Relaxed);
    }

    /// Registers the client sessions of this process, so that every dnode can list and cancel them.
    pub fn register_sessions(&self, sessions: Arc<dyn Connections>) {
        self.sessions.register(sessions);
    }
}
