//! Holds a vnode so that a snapshot can replace it while other tasks refer to it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use storage::Halt;
use storage::vnode::{ColumnOptions, StorageEnv, Vnode, VnodeOptions};
use tokio::time::Instant;

use crate::raft::messages::Encoded;
use crate::raft::network::Checkpoint;
use crate::raft::snapshot_inbox::TemporaryDirectory;
use crate::raft::types::{Membership, SnapshotMeta, StoredMembership, log_id};
use crate::world::run_blocking;

/// The time that a snapshot installation waits for scans of the old state to end.
const SCAN_DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Holds the vnode of one replica, so that installing a Raft snapshot can swap in a new vnode while other tasks keep
/// this handle.
pub(crate) struct Shard {
    directory: PathBuf,
    options: VnodeOptions,
    env: Arc<StorageEnv>,
    vnode: RwLock<Option<Arc<Vnode>>>,
    is_installing: AtomicBool,
    /// An upper bound on the timestamps of all applied entries.
    hlc: AtomicU64,
    /// The index of the last log entry that all consumers, such as the WAL archive, have read. Later entries are
    /// retained for them.
    reader_watermark: Arc<AtomicU64>,
}

impl Shard {
    /// Opens the vnode in `directory`, or creates it.
    pub(crate) fn open(directory: PathBuf, options: VnodeOptions, env: Arc<StorageEnv>) -> Result<Arc<Self>, Halt> {
        let vnode = Vnode::open(&directory, options.clone(), env.clone())?;
        // Flushed entries are not applied again, so only the vnode knows their timestamps.
        let hlc = AtomicU64::new(vnode.clock());
        let floor = Arc::new(AtomicU64::new(vnode.bookmarks().min_acked_index()));
        Ok(Arc::new(Self {
            directory,
            options,
            env,
            vnode: RwLock::new(Some(vnode)),
            is_installing: AtomicBool::new(false),
            hlc,
            reader_watermark: floor,
        }))
    }

    /// Returns the current vnode, or `Halt::Closed` if it is closed or being replaced.
    pub(crate) fn vnode(&self) -> Result<Arc<Vnode>, Halt> {
        self.vnode.read().clone().ok_or(Halt::Closed)
    }

    /// Returns an upper bound on the timestamps of all applied entries.
    pub(crate) fn hlc(&self) -> u64 {
        self.hlc.load(Ordering::Acquire)
    }

    /// Records that an entry with this timestamp was applied.
    pub(crate) fn record_applied_hlc(&self, hlc: u64) {
        self.hlc.fetch_max(hlc, Ordering::AcqRel);
    }

    /// Returns a shared counter with the index of the last log entry that all consumers, such as the WAL archive, have
    /// read. The log store uses it to decide what it may purge.
    pub(crate) fn reader_watermark(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.reader_watermark)
    }

    /// Recomputes the last log index that every consumer, such as the WAL archive, has read. `vnode` stores the
    /// position of each consumer, and must be this shard's own vnode.
    pub(crate) fn update_reader_watermark(&self, vnode: &Vnode) {
        self.reader_watermark.store(vnode.bookmarks().min_acked_index(), Ordering::Release);
    }

    /// Closes the vnode without flushing it, and aborts any running compaction.
    pub(crate) fn close(&self) {
        if let Some(vnode) = self.vnode.write().take() {
            vnode.begin_close();
        }
    }

    /// Returns the per-column storage options, which can be changed while the vnode is open.
    pub(crate) fn column_options(&self) -> &ColumnOptions {
        &self.options.columns
    }

    /// Returns the vnode's membership in openraft's form.
    pub(crate) fn membership(vnode: &Vnode) -> io::Result<StoredMembership> {
        decode_membership(vnode.membership())
    }

    /// Converts a vnode snapshot's description to openraft's metadata. The membership is the one as of the snapshot's
    /// last entry.
    pub(crate) fn snapshot_meta(snapshot: storage::vnode::Snapshot) -> io::Result<SnapshotMeta> {
        let last_log_id = snapshot.position.map(log_id);
        Ok(SnapshotMeta { last_log_id, last_membership: decode_membership(snapshot.membership)? })
    }

    /// Replaces the vnode with the snapshot in `from`. Readers get `Halt::Closed` in the meantime.
    pub(crate) async fn install(self: Arc<Self>, from: Arc<TemporaryDirectory>) -> io::Result<()> {
        self.is_installing.store(true, Ordering::Release);
        let installed = Arc::clone(&self).replace_vnode(from).await;
        self.is_installing.store(false, Ordering::Release);
        installed
    }

    /// Returns whether the vnode is closed only because a snapshot is replacing it.
    pub(crate) fn is_installing(&self) -> bool {
        self.is_installing.load(Ordering::Acquire)
    }

    async fn replace_vnode(self: Arc<Self>, from: Arc<TemporaryDirectory>) -> io::Result<()> {
        let old = self.vnode.write().take();
        if let Some(vnode) = old {
            let closed = Arc::downgrade(&vnode);
            run_blocking(move || drop(vnode)).await.map_err(io::Error::other)?;
            let deadline = Instant::now() + SCAN_DRAIN_TIMEOUT;
            while closed.strong_count() > 0 {
                if Instant::now() > deadline {
                    *self.vnode.write() = closed.upgrade();
                    let busy = io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for running scans to end");
                    return Err(Halt::disk(format!("replace {}", self.directory.display()), busy).into());
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(run_blocking(move || self.replace_files(from.path())).await.map_err(io::Error::other)??)
    }

    /// Replaces the files of the closed vnode with those in `from`, and opens it again. Blocks.
    fn replace_files(&self, from: &Path) -> Result<(), Halt> {
        let installed = Vnode::install(from, &self.directory, &self.env);
        // The log state recorded at startup does not apply to a snapshot from a peer.
        let options = VnodeOptions { log: None, ..self.options.clone() };
        let vnode = Vnode::open(&self.directory, options, self.env.clone())?;
        self.record_applied_hlc(vnode.clock());
        self.update_reader_watermark(&vnode);
        *self.vnode.write() = Some(vnode);
        installed
    }
}

/// Decodes the membership that a vnode stores into openraft's form.
fn decode_membership(kept: Option<(storage::wal::Position, bytes::Bytes)>) -> io::Result<StoredMembership> {
    let Some((position, bytes)) = kept else { return Ok(StoredMembership::default()) };
    let membership = Membership::decode(&bytes)?;
    Ok(StoredMembership::new(Some(log_id(position)), membership))
}

impl Checkpoint for Shard {
    fn write_checkpoint(&self, transfer: u64) -> io::Result<(TemporaryDirectory, SnapshotMeta)> {
        let directory = TemporaryDirectory(self.directory.with_extension(format!("outgoing-{transfer:016x}")));
        let vnode = self.vnode()?;
        let checkpoint = vnode.checkpoint(directory.path())?;
        Ok((directory, Self::snapshot_meta(checkpoint)?))
    }
}
