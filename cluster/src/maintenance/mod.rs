//! Runs the periodic maintenance of a dnode.
//!
//! It flushes memtables that are old, use too much memory, keep WAL segments from being reused, or have held drops or
//! deletes for a while. It purges the log after each flush, deletes expired rows and reopens halted vnodes. The storage
//! layer schedules compaction itself and only gets a periodic tick from here.

mod commands;
mod orphan_cleanup;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::{SqlState, VgroupId};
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
use crate::wal_archive::log_shipping::LogShipper;
use orphan_cleanup::Looked;

/// The number of mnode log entries after which the catalog file is rewritten.
const CATALOG_ENTRIES: u64 = 128;

/// The maximum delay before a vnode is flushed after a drop or delete. The flush lets the rows' disk space be freed.
const DELETES_AGE: Duration = Duration::from_secs(10);

/// The number of maintenance rounds between two checks for expired data.
const EXPIRY: u32 = 60;

/// The minimum and maximum delay before reopening a vnode that has halted again. The delay doubles each time.
const REVIVE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The reopen backoff at which a replica that keeps panicking is rebuilt from its peers. Reopening it once more would
/// only repeat the panic.
const PANICS: Duration = Duration::from_secs(4);

/// For each vnode, the time it was last reopened and the delay that applies if it halts again.
type Revived = BTreeMap<VgroupId, (Instant, Duration)>;

/// Flushes, trims and compacts vnodes, periodically and on request.
pub(crate) struct MaintenanceService {
    pub(crate) status: Arc<StatusReporter>,
    pub(crate) retention: Arc<RetentionService>,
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
        let mut stop = self.context.stop.subscribe();
        let mut round = tokio::time::interval(Duration::from_millis(self.context.settings.background_ms));
        round.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut ages = BTreeMap::new();
        // Check for expired data as soon as the time is trusted.
        let mut rounds = EXPIRY;
        let mut looked = Looked::default();
        let mut revived = Revived::new();
        let mut stored = (self.context.catalog().index, self.context.catalog().level);
        loop {
            let crowded = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                _ = round.tick() => false,
                () = self.storage.env.memtables().crowded() => true,
            };
            if !crowded && self.look_after(&mut revived).await {
                continue;
            }
            let replicas = self.vnodes.replicas();
            let pinning: BTreeMap<VgroupId, u64> = self.storage.wal.pinning().into_iter().collect();
            self.flush_some(&replicas, &pinning, &mut ages).await;
            if crowded {
                // Writers may be waiting for memtable space, so skip the other work.
                continue;
            }
            rounds += 1;
            if rounds >= EXPIRY
                && let Some(now_ms) = self.clock.stable_time_ms()
            {
                rounds = 0;
                self.enforce_retention(&replicas, now_ms).await;
            }
            self.shipper.trim_logs(&replicas);
            self.vnodes.tend_witnesses(&pinning).await;
            let mut awaited = BTreeMap::new();
            for replica in &replicas {
                looked.after(&self, replica).await;
                let (vgroup, accepted) = (replica.id(), self.vnodes.accepts_loss(replica.id()));
                let missing = replica
                    .group
                    .end_doubt(&self.context.world.network, || self.context.carriers(vgroup), accepted)
                    .await;
                if !missing.is_empty() {
                    awaited.insert(vgroup, missing);
                }
            }
            self.vnodes.set_awaited_replicas(awaited);
            let now = (self.context.catalog().index, self.context.catalog().level);
            // Also write the file when the feature level changes. An older version rejects that file with a clear error,
            // but would report the log entries as corruption.
            if now.0 > stored.0 + CATALOG_ENTRIES || now.1 != stored.1 {
                stored = now;
                if let Err(error) = self.context.mnode.flushed().await {
                    tracing::warn!(%error, "could not write the catalog file");
                }
            }
        }
    }

    /// Enforces KEEP and TTL. Each vgroup leader expires its own rows and child tables, and the mnode leader drops the
    /// expired tables that are in the catalog.
    async fn enforce_retention(&self, replicas: &[Arc<Replica>], now_ms: i64) {
        let catalog = self.context.catalog();
        for replica in replicas {
            report("delete rows older than KEEP", replica.id(), self.retention.expire(replica, now_ms).await);
            let is_sink = catalog.vgroups.get(&replica.id()).is_some_and(|own| catalog.inbound(own.database).is_some());
            let (mut stop, retention, replica) =
                (self.context.stop.subscribe(), Arc::clone(&self.retention), Arc::clone(replica));
            let drop_children = async move {
                report(
                    "drop expired child tables",
                    replica.id(),
                    retention.drop_ended_children(&replica, now_ms).await,
                );
            };
            if is_sink {
                // This waits for the partner cluster, so it must not block flushes.
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = stop.wait_for(|stop| *stop) => {}
                        () = drop_children => {}
                    }
                });
            } else {
                drop_children.await;
            }
        }
        for &database in catalog.presets.databases.keys() {
            if self.context.mnode.leading_term().is_some() && !retention::ended(&catalog, database, now_ms).is_empty() {
                let retention = Arc::clone(&self.retention);
                // This waits for other groups, so it must not block flushes.
                tokio::spawn(async move {
                    report("drop expired tables", VgroupId::MNODE, retention.drop_ended(database).await)
                });
            }
        }
    }

    /// Reopens halted vnodes: those whose Raft group has stopped, and those that cannot write to disk, which Raft does not
    /// notice. Returns whether the whole dnode has failed.
    async fn look_after(&self, revived: &mut Revived) -> bool {
        let replicas = self.vnodes.replicas();
        let stopped = replicas.iter().any(|replica| !replica.group.running()) || !self.context.mnode.running();
        let failure = match stopped {
            false => None,
            true => match self.storage.wal.sync().await {
                Err(halt) => Some(format!("the WAL has failed: {halt}")),
                Ok(()) if !self.context.mnode.running() => Some("the replica of the mnode group has halted".to_owned()),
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
        revived.retain(|vgroup, _| self.vnodes.replica(*vgroup).is_some() || self.vnodes.broken(*vgroup).is_some());
        for replica in replicas.into_iter().filter(|replica| !replica.group.running() || replica.has_halted()) {
            let now = Instant::now();
            let (last, wait) = revived.get(&replica.id()).copied().unwrap_or((now, Duration::ZERO));
            if now.duration_since(last) < wait {
                continue;
            }
            // Reset the backoff of a replica that has been healthy for a long time.
            let again = if now.duration_since(last) > REVIVE.1 * 2 { Duration::ZERO } else { wait * 2 };
            revived.insert(replica.id(), (now, again.clamp(REVIVE.0, REVIVE.1)));
            let panics = replica.group.fatal().is_some_and(|(_, panicked)| panicked) && wait >= PANICS;
            let lost =
                (!replica.group.alone() && (panics || replica.is_damaged())).then(|| replica.stopped()).flatten();
            self.vnodes.revive(replica, lost);
        }
        false
    }

    /// Flushes vnodes whose memtables are old or pin the WAL, and the largest ones while the memtables together use too
    /// much memory.
    async fn flush_some(
        &self,
        replicas: &[Arc<Replica>],
        pinning: &BTreeMap<VgroupId, u64>,
        ages: &mut BTreeMap<VgroupId, Instant>,
    ) {
        let mut due: Vec<Arc<Replica>> = Vec::new();
        let limit = Duration::from_millis(self.context.settings.flush_interval_ms);
        let mut sizes = Vec::new();
        let (mut total, mark) = (0, self.storage.env.memtables().mark());
        for replica in replicas {
            let Ok(vnode) = replica.shard.vnode() else { continue };
            let (rows, bytes) = (vnode.memtable_rows(), vnode.memtable_bytes());
            total += bytes;
            sizes.push((bytes, replica));
            // Even without rows, created tables and blank entries may pin the WAL. Entries retained for log readers are not
            // counted, because a flush would not free them.
            let unflushed = replica.group.store.log().backlog(vnode.durable().map_or(0, |durable| durable.index));
            let pins = unflushed.segments > PINNED_SEGMENTS_MAX;
            let since = *ages.entry(replica.id()).or_insert_with(Instant::now);
            let deletes = vnode.holds_deletes();
            vnode.tend();
            if rows == 0 && !pins && !deletes {
                ages.insert(replica.id(), Instant::now());
            } else if pins || since.elapsed() > limit || (deletes && since.elapsed() > DELETES_AGE) {
                ages.insert(replica.id(), Instant::now());
                due.push(replica.clone());
            }
        }
        sizes.sort_unstable_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        for (bytes, replica) in sizes {
            if total <= mark {
                break;
            }
            total -= bytes;
            due.push(replica.clone());
        }
        if pinning.get(&VgroupId::MNODE).is_some_and(|segments| *segments > PINNED_SEGMENTS_MAX)
            && let Err(error) = self.context.mnode.flushed().await
        {
            tracing::warn!(%error, "could not write the catalog file");
        }
        for replica in due {
            report("flush", replica.id(), replica.flush().await);
        }
    }
}

fn report(what: &str, vgroup: VgroupId, done: model::Result<()>) {
    match done {
        // The full disk has already been reported, and the work will be retried.
        Err(error) if error.state() == SqlState::DiskFull => tracing::debug!(%vgroup, %error, "could not {what}"),
        Err(error) => tracing::error!(%vgroup, %error, "could not {what}"),
        Ok(()) => {}
    }
}
