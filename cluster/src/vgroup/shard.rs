//! A vnode that can be replaced by a snapshot while others hold on to it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use storage::Halt;
use storage::vnode::{ColumnOptions, StorageEnv, Vnode, VnodeOptions};
use tokio::time::Instant;

use crate::raft::network::Checkpoint;
use crate::raft::types::{Membership, SnapshotMeta, StoredMembership, decode, log_id};
use crate::world::blocking;

/// How long a snapshot waits for scans of the state that it replaces.
const SCANS_WAIT: Duration = Duration::from_secs(60);

/// The vnode of one replica.
pub(crate) struct Shard {
    directory: PathBuf,
    options: VnodeOptions,
    env: Arc<StorageEnv>,
    vnode: RwLock<Option<Arc<Vnode>>>,
    /// Not below any stamp that was applied here.
    hlc: AtomicU64,
    /// The last entry that all readers of the log have.
    floor: Arc<AtomicU64>,
}

impl Shard {
    /// Opens the vnode in `directory`, or makes one.
    pub(crate) fn open(directory: PathBuf, options: VnodeOptions, env: Arc<StorageEnv>) -> Result<Arc<Self>, Halt> {
        let vnode = Vnode::open(&directory, options.clone(), env.clone())?;
        // Entries that are on disk are not applied again: what they were stamped with is known by the vnode alone.
        let hlc = AtomicU64::new(vnode.clock());
        let floor = Arc::new(AtomicU64::new(vnode.bookmarks().floor()));
        Ok(Arc::new(Self { directory, options, env, vnode: RwLock::new(Some(vnode)), hlc, floor }))
    }

    /// The vnode as it is now.
    pub(crate) fn vnode(&self) -> Result<Arc<Vnode>, Halt> {
        self.vnode.read().clone().ok_or(Halt::Closed)
    }

    /// Not below any stamp that was applied here.
    pub(crate) fn hlc(&self) -> u64 {
        self.hlc.load(Ordering::Acquire)
    }

    /// An entry with this stamp was applied.
    pub(crate) fn stamped(&self, hlc: u64) {
        self.hlc.fetch_max(hlc, Ordering::AcqRel);
    }

    /// The last entry that all readers of the log have, now and later.
    pub(crate) fn floor(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.floor)
    }

    /// The readers of this, its vnode, may have moved.
    pub(crate) fn heard(&self, vnode: &Vnode) {
        self.floor.store(vnode.bookmarks().floor(), Ordering::Release);
    }

    /// Closes the vnode: it does not flush, whoever wants that does it before. A merge under way is broken off.
    pub(crate) fn close(&self) {
        if let Some(vnode) = self.vnode.write().take() {
            vnode.leave();
        }
    }

    /// What single columns ask for, to be changed while the vnode is open.
    pub(crate) fn columns(&self) -> &ColumnOptions {
        &self.options.columns
    }

    /// Membership as openraft wants it.
    pub(crate) fn membership(vnode: &Vnode) -> io::Result<StoredMembership> {
        stored(vnode.membership())
    }

    /// What a snapshot holds, as openraft wants it. Its membership is the one of its last entry, and no later one.
    pub(crate) fn meta(snapshot: storage::vnode::Snapshot) -> io::Result<SnapshotMeta> {
        let last_log_id = snapshot.position.map(log_id);
        Ok(SnapshotMeta { last_log_id, last_membership: stored(snapshot.membership)? })
    }

    /// Puts the snapshot in `from` in place of the vnode, which is closed meanwhile: readers are told so.
    pub(crate) async fn install(self: Arc<Self>, from: PathBuf) -> io::Result<()> {
        let old = self.vnode.write().take();
        if let Some(vnode) = old {
            let closed = Arc::downgrade(&vnode);
            blocking(move || drop(vnode)).await.map_err(io::Error::other)?;
            let deadline = Instant::now() + SCANS_WAIT;
            while closed.strong_count() > 0 {
                if Instant::now() > deadline {
                    *self.vnode.write() = closed.upgrade();
                    let busy = io::Error::new(io::ErrorKind::TimedOut, "scans of the old state do not end");
                    return Err(Halt::disk(format!("replace {}", self.directory.display()), busy).into());
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(blocking(move || self.replace_files(&from)).await.map_err(io::Error::other)??)
    }

    /// Replaces the files of the closed vnode with those in `from`, and opens it again. Blocks.
    fn replace_files(&self, from: &Path) -> Result<(), Halt> {
        let installed = Vnode::install(from, &self.directory, &self.env);
        // The log as it was at the start says nothing of what comes from a peer.
        let options = VnodeOptions { log: None, ..self.options.clone() };
        let vnode = Vnode::open(&self.directory, options, self.env.clone())?;
        self.stamped(vnode.clock());
        self.heard(&vnode);
        *self.vnode.write() = Some(vnode);
        installed
    }
}

/// What a vnode keeps as openraft wants it.
fn stored(kept: Option<(storage::wal::Position, bytes::Bytes)>) -> io::Result<StoredMembership> {
    let Some((position, bytes)) = kept else { return Ok(StoredMembership::default()) };
    let membership: Membership = decode(&bytes)?;
    Ok(StoredMembership::new(Some(log_id(position)), membership))
}

impl Checkpoint for Shard {
    fn make(&self, transfer: u64) -> io::Result<(PathBuf, SnapshotMeta)> {
        let directory = self.directory.with_extension(format!("outgoing-{transfer:016x}"));
        let vnode = self.vnode()?;
        let made = vnode.checkpoint(&directory)?;
        Ok((directory, Self::meta(made)?))
    }
}
