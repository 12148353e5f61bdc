//! Runs the periodic maintenance of a dnode, and the FLUSH, TRIM and COMPACT statements.
//!
//! It flushes memtables that are old, use too much memory, keep WAL segments from being reused, or have held drops or
//! deletes for a while. It purges the log after each flush, deletes expired rows and reopens halted vnodes. The storage
//! layer schedules compaction itself and only gets a periodic tick from here.

mod commands;
mod erasure;
mod orphan_cleanup;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::{SqlState, VgroupId};
use supervisor::TaskSet;
use tokio::time::Instant;

use crate::clock::ClusterClock;
use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::retention;
use crate::retention::RetentionService;
use crate::routing::Router;
use crate::status::StatusReporter;
use crate::vgroup::Replica;
use crate::vnodes::{PINNED_SEGMENTS_MAX, VnodeManager};
use crate::wal_archive::WalArchiver;
use crate::wal_archive::log_shipping::LogShipper;
use crate::world::spawn_critical;
use orphan_cleanup::CleanupProgress;

/// The number of mnode log entries after which the catalog file is rewritten.
const CATALOG_FLUSH_ENTRIES: u64 = 128;

/// The maximum delay before a vnode is flushed after a drop, a delete or many updates, which lets it compact them.
const EARLY_FLUSH_DELAY: Duration = Duration::from_secs(10);

/// The number of maintenance rounds between two checks for expired data.
const RETENTION_ROUNDS: u32 = 60;

/// The minimum and maximum delay before reopening a vnode that has halted again. The delay doubles each time.
const REOPEN_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The limit on the backoff for reopening a replica that keeps panicking. At this limit, the replica is rebuilt from
/// its peers instead, because reopening would only repeat the panic.
const PANIC_BACKOFF_MAX: Duration = Duration::from_secs(4);

/// For each vnode, the time it was last reopened and the delay that applies if it halts again.
type ReopenBackoffs = BTreeMap<VgroupId, (Instant, Duration)>;

/// Flushes, trims and compacts vnodes, periodically and on request.
pub(crate) struct MaintenanceService {
    pub(crate) status: Arc<StatusReporter>,
    pub(crate) retention: Arc<RetentionService>,
    pub(crate) archiver: Arc<WalArchiver>,
    pub(crate) shipper: Arc<LogShipper>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) storage: Arc<LocalStorage>,
    pub(crate) context: Arc<DnodeContext>,
}

impl MaintenanceService {
    /// Runs periodic maintenance until shutdown.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut ticker = tokio::time::interval(Duration::from_millis(self.context.settings.background_ms));
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut unflushed_since = BTreeMap::new();
        let mut expiry_tasks = TaskSet::new("table expiry");
        // Check for expired data as soon as the time is trusted.
        let mut rounds = RETENTION_ROUNDS;
        let mut cleanup = CleanupProgress::default();
        let mut backoffs = ReopenBackoffs::new();
        let mut stored_version = (self.context.catalog().index, self.context.catalog().level);

        loop {
            let next_round = async {
                tokio::select! {
                    biased;
                    _ = ticker.tick() => false,
                    () = self.storage.env.memtables().wait_for_flush_request() => true,
                }
            };
            let Some(is_flush_requested) = self.context.unless_stopping(next_round).await else {
                return expiry_tasks.shut_down().await;
            };
            if !is_flush_requested && self.reopen_halted_vnodes(&mut backoffs).await {
                continue;
            }

            let replicas = self.vnodes.replicas();
            let pinning: BTreeMap<VgroupId, u64> = self.storage.wal.pinning_groups().into_iter().collect();
            for vnode in replicas.iter().filter_map(|replica| replica.shard.vnode().ok()) {
                vnode.snapshots().expire(tokio::time::Instant::now().into_std());
            }
            self.flush_due_vnodes(&replicas, &pinning, &mut unflushed_since).await;
            if is_flush_requested {
                // Writers may be waiting for memtable space, so skip the other work.
                continue;
            }

            rounds += 1;
            if rounds >= RETENTION_ROUNDS
                && let Some(now_ms) = self.clock.stable_time_ms()
                && self.retention.confirm_catalog().await
            {
                rounds = 0;
                self.enforce_retention(&replicas, now_ms, &mut expiry_tasks).await;
            }

            self.shipper.trim_logs(&replicas);
            self.vnodes.maintain_witnesses(&pinning).await;

            let mut awaited = BTreeMap::new();
            for replica in &replicas {
                cleanup.clean_vgroup(&self, replica).await;
                let vgroup = replica.id();
                let is_accepted = self.vnodes.is_loss_accepted(replica.id());
                let missing = replica
                    .group
                    .recover_unsynced(&self.context.world.network, || self.context.replica_hosts(vgroup), is_accepted)
                    .await;
                if !missing.is_empty() {
                    awaited.insert(vgroup, missing);
                }
            }
            self.vnodes.set_awaited_replicas(awaited);

            let version = (self.context.catalog().index, self.context.catalog().level);
            // Also write the file when the feature level changes. An older version rejects that file with a clear
            // error, but would report the log entries as corruption.
            if version.0 > stored_version.0 + CATALOG_FLUSH_ENTRIES || version.1 != stored_version.1 {
                stored_version = version;
                if let Err(error) = self.context.mnode.notify_flushed().await {
                    tracing::warn!(%error, "could not write the catalog file");
                }
            }
        }
    }

    /// Enforces KEEP and TTL. Each vgroup leader expires its own rows and child tables, and the mnode leader drops the
    /// expired tables that are in the catalog.
    async fn enforce_retention(&self, replicas: &[Arc<Replica>], now_ms: i64, expiry_tasks: &mut TaskSet<VgroupId>) {
        let catalog = self.context.catalog();
        for replica in replicas {
            log_failure(
                "delete rows older than KEEP",
                replica.id(),
                self.retention.delete_expired_rows(replica, now_ms).await,
            );
        }
        // This can take long, and waits for a partner cluster, so it must not block flushes.
        for replica in replicas {
            let retention = Arc::clone(&self.retention);
            let replica = Arc::clone(replica);
            expiry_tasks.start(replica.id(), || async move {
                let dropped = retention.drop_expired_children(&replica, now_ms).await;
                log_failure("drop expired child tables", replica.id(), dropped);
            });
        }
        for &database in catalog.presets.databases.keys() {
            if self.context.mnode.leading_term().is_some()
                && !retention::expired_relations(&catalog, database, now_ms).is_empty()
            {
                let retention = Arc::clone(&self.retention);
                // This waits for other groups, so it must not block flushes.
                spawn_critical("relation expiry", async move {
                    log_failure(
                        "drop expired tables",
                        VgroupId::MNODE,
                        retention.drop_expired_relations(database).await,
                    )
                });
            }
        }
    }

    /// Reopens halted vnodes: those whose Raft group has stopped, and those that cannot write to disk, which Raft does
    /// not notice. Returns whether the whole dnode has failed.
    async fn reopen_halted_vnodes(&self, backoffs: &mut ReopenBackoffs) -> bool {
        let replicas = self.vnodes.replicas();
        let has_stopped_group =
            replicas.iter().any(|replica| !replica.group.is_running()) || !self.context.mnode.is_running();
        // A failed WAL stops every group, and reopening a vnode would not help.
        let failure = match has_stopped_group {
            false => None,
            true => match self.storage.wal.sync().await {
                Err(halt) => Some(format!("the WAL has failed: {halt}")),
                Ok(()) if !self.context.mnode.is_running() => {
                    Some("the replica of the mnode group has halted".to_owned())
                }
                Ok(()) => None,
            },
        };
        if let Some(why) = failure {
            if self.context.failure.borrow().is_none() {
                tracing::error!(why, "this dnode has failed and must be restarted");
                self.context.failure.send_replace(Some(why));
            }
            return true;
        }

        backoffs
            .retain(|vgroup, _| self.vnodes.replica(*vgroup).is_some() || self.vnodes.vnode_fault(*vgroup).is_some());
        for replica in replicas.into_iter().filter(|replica| !replica.group.is_running() || replica.has_halted()) {
            let now = Instant::now();
            let (last, wait) = backoffs.get(&replica.id()).copied().unwrap_or((now, Duration::ZERO));
            if now.duration_since(last) < wait {
                continue;
            }
            // Reset the backoff of a replica that has been healthy for a long time.
            let next_wait = if now.duration_since(last) > REOPEN_BACKOFF.1 * 2 { Duration::ZERO } else { wait * 2 };
            backoffs.insert(replica.id(), (now, next_wait.clamp(REOPEN_BACKOFF.0, REOPEN_BACKOFF.1)));

            let keeps_panicking =
                replica.group.fatal_error().is_some_and(|(_, panicked)| panicked) && wait >= PANIC_BACKOFF_MAX;
            let rebuild_reason = (!replica.group.is_sole_voter() && (keeps_panicking || replica.is_corrupt()))
                .then(|| replica.stop_reason())
                .flatten();
            self.vnodes.reopen_replica(replica, rebuild_reason);
        }
        false
    }

    /// Flushes the vnodes that have old unflushed changes or keep too many WAL segments from being reused. If the
    /// memtables together use too much memory, also flushes the largest ones.
    async fn flush_due_vnodes(
        &self,
        replicas: &[Arc<Replica>],
        pinning: &BTreeMap<VgroupId, u64>,
        unflushed_since: &mut BTreeMap<VgroupId, Instant>,
    ) {
        self.storage.env.rebalance_memory();

        let mut due: Vec<Arc<Replica>> = Vec::new();
        let age_max = Duration::from_millis(self.context.settings.flush_interval_ms);
        let mut sizes = Vec::new();
        let mut total_bytes = 0;
        let flush_threshold = self.storage.env.memtables().flush_threshold();
        for replica in replicas {
            let Ok(vnode) = replica.shard.vnode() else { continue };
            let bytes = vnode.memtable_bytes();
            total_bytes += bytes;
            sizes.push((bytes, replica));
            // Even without rows, created tables and blank entries may pin the WAL. Entries retained for log readers are
            // not counted, because a flush would not free them.
            let unflushed = replica.group.store.log().backlog(vnode.durable().map_or(0, |durable| durable.index));
            let pins_wal = unflushed.segments > PINNED_SEGMENTS_MAX;
            let since = *unflushed_since.entry(replica.id()).or_insert_with(Instant::now);
            let is_urgent = vnode.needs_early_flush();
            vnode.schedule_compactions();
            if bytes == 0 && !pins_wal && !is_urgent {
                unflushed_since.insert(replica.id(), Instant::now());
            } else if pins_wal || since.elapsed() > age_max || (is_urgent && since.elapsed() > EARLY_FLUSH_DELAY) {
                unflushed_since.insert(replica.id(), Instant::now());
                due.push(replica.clone());
            }
        }

        // Add the largest memtables until the rest is below the threshold.
        sizes.sort_unstable_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        for (bytes, replica) in sizes {
            if total_bytes <= flush_threshold {
                break;
            }
            total_bytes -= bytes;
            due.push(replica.clone());
        }

        // The mnode group shares the WAL, and its log can be purged only up to the catalog file.
        if pinning.get(&VgroupId::MNODE).is_some_and(|segments| *segments > PINNED_SEGMENTS_MAX)
            && let Err(error) = self.context.mnode.notify_flushed().await
        {
            tracing::warn!(%error, "could not write the catalog file");
        }
        for replica in due {
            log_failure("flush", replica.id(), replica.flush().await);
        }
    }
}

fn log_failure(what: &str, vgroup: VgroupId, result: model::Result<()>) {
    match result {
        // The full disk has already been reported, and the work will be retried.
        Err(error) if error.state() == SqlState::DiskFull => tracing::debug!(%vgroup, %error, "could not {what}"),
        Err(error) => tracing::error!(%vgroup, %error, "could not {what}"),
        Ok(()) => {}
    }
}
