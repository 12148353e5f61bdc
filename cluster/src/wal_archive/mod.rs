//! Archives the WAL of databases in object stores, for point-in-time restore, standbys and the remote WAL.
//!
//! Start reading at [`WalArchiver::run_archiver`].

pub(crate) mod archiver;
pub(crate) mod audit;
mod claim;
mod commands;
mod ddl_log;
pub(crate) mod drop_database;
pub(crate) mod log_shipping;
pub(crate) mod remote;
mod shutdown;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use model::recovery::{ArchiveEvent, ArchiveHealth, ArchiveState, RecoveryChange, TimelinePosition};
use model::{Catalog, DatabaseId, Error, Result, SqlState, error};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::context::DnodeContext;
use crate::object_stores::ObjectStores;
use crate::routing::Router;
use crate::tasks::TaskClient;
use crate::vnodes::VnodeManager;
use archiver::CachedSegment;
use log_shipping::{LOST_ENTRIES_SUFFIX, LogShipper};

/// A WAL archive or standby is reported as lagging once it is behind by its archive interval plus this many
/// milliseconds.
pub(crate) const LAG_TOLERANCE_MS: i64 = 60_000;

/// Writes the segments of the WAL archives and starts their base backups.
pub(crate) struct WalArchiver {
    /// A random id that marks the archive segments written by this process. It is registered in the catalog, so that
    /// segments written by a copy of the cluster can be detected.
    author: OnceLock<u64>,
    /// A random id that marks the archive segments that this process writes during shutdown. It is registered in the
    /// catalog in advance, so that those segments are later accepted as this cluster's.
    stop_author: OnceLock<u64>,
    last_segments: Mutex<BTreeMap<DatabaseId, Arc<tokio::sync::Mutex<CachedSegment>>>>,
    shipper: Arc<LogShipper>,
    stores: Arc<ObjectStores>,
    tasks: Arc<TaskClient>,
    router: Arc<Router>,
    vnodes: Arc<VnodeManager>,
    context: Arc<DnodeContext>,
}

impl WalArchiver {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        vnodes: &Arc<VnodeManager>,
        router: &Arc<Router>,
        tasks: &Arc<TaskClient>,
        stores: &Arc<ObjectStores>,
        shipper: &Arc<LogShipper>,
    ) -> Arc<Self> {
        Arc::new(Self {
            author: OnceLock::default(),
            stop_author: OnceLock::default(),
            last_segments: Mutex::default(),
            shipper: Arc::clone(shipper),
            stores: Arc::clone(stores),
            tasks: Arc::clone(tasks),
            router: Arc::clone(router),
            vnodes: Arc::clone(vnodes),
            context: Arc::clone(context),
        })
    }

    /// Returns whether a database has a remote WAL.
    pub(crate) fn has_remote_wal(&self, database: DatabaseId) -> bool {
        self.context.catalog().remote_wals.contains_key(&database)
    }

    /// Fails if the remote WAL holds writes that this cluster lacks. That happens if the cluster was started from an
    /// old copy of its data.
    ///
    /// Call this before the archive starts over after a gap. The new base backup would lack those acknowledged writes.
    async fn reject_older_copy(&self, database: DatabaseId, state: &ArchiveState, gap: &str) -> Result<()> {
        if !self.has_remote_wal(database) {
            return Ok(());
        }
        // One unrecorded segment may be this cluster's own, and the first segment may refer to entries that were never
        // synced.
        let next = TimelinePosition { timeline: state.timeline, cut: state.segments, edited: 0 };
        if self.stores.open_store(&state.url)?.segments_after(next).await?.is_empty()
            && !(gap.ends_with(LOST_ENTRIES_SUFFIX) && state.segments > 1)
        {
            return Ok(());
        }
        Err(error!(ObjectInUse, "{} is ahead of this cluster, which runs on an older copy of its data", state.url)
            .with_hint("Run `marigraph serve --recover-from` with an empty data directory to recover all data"))
    }

    /// Warns standbys if the reason for a gap is that this cluster has lost archived entries.
    async fn record_divergence(&self, state: &ArchiveState, gap: &str) -> Result<()> {
        if !gap.ends_with(LOST_ENTRIES_SUFFIX) || state.segments <= 1 {
            return Ok(());
        }
        let archive = self.stores.open_store(&state.url)?;
        let known = TimelinePosition { timeline: state.timeline, cut: state.segments - 1, edited: 0 };
        archive.record_divergence(state.timeline, *archive.segments_after(known).await?.end()).await
    }

    /// Awaits `round`, one attempt to write an archive segment, and marks the archive as failing if it fails or takes
    /// too long. A slow attempt is not cancelled, because the next would have even more to upload.
    async fn monitor_round(&self, state: &ArchiveState, round: impl Future<Output = Result<()>>) -> Result<()> {
        let mut round = pin!(round);
        let patience = self.stores.store_timeout();
        let result = match timeout(patience, &mut round).await {
            Ok(result) => result,
            Err(_) => {
                self.record_archive_failure(
                    state,
                    &error!(IoError, "writing an archive segment is taking more than {} s", patience.as_secs()),
                )
                .await;
                round.await
            }
        };
        if let Err(error) = &result {
            self.record_archive_failure(state, error).await;
        }
        result
    }

    /// Records in the catalog that an archive is failing. The first error is kept, unless a later one reports that
    /// another cluster uses the object store.
    async fn record_archive_failure(&self, state: &ArchiveState, error: &Error) {
        let health = ArchiveHealth::Failing(error.to_string());
        let replaces = error.state() == SqlState::ObjectInUse && state.health != health;
        if replaces || !matches!(state.health, ArchiveHealth::Failing(_)) {
            // If this fails, it is recorded after the next round.
            let _ = self
                .router
                .apply_recovery_change(RecoveryChange::Archived(state.timeline, ArchiveEvent::Health(health)))
                .await;
        }
    }

    /// Discards the cached last segment of each database that is no longer archived.
    pub(crate) fn forget_ended(&self, catalog: &Catalog) {
        self.last_segments.lock().retain(|id, _| catalog.recovery.archives.contains_key(id));
    }
}
