//! Sends a snapshot to a replica that the log can no longer serve. Start reading at
//! [`ReplicaConnection::send_snapshot`].

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use model::catalog::is_witness;
use openraft::errors::Unreachable;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::log_holds::next_index;
use super::messages::Encoded;
use super::network::{Checkpoint, DEPOSED, ReplicaConnection, Snapshot};
use super::types::{SnapshotMeta, Types, Vote};
use crate::peers::{RaftCall, SNAPSHOT_PART_BYTES, SnapshotFile, SnapshotPart};
use crate::world::run_blocking;

/// The longest pause before a failed copy is tried again, in seconds. Each attempt writes a checkpoint.
const RETRY_PAUSE_MAX_S: u64 = 10;

/// The size of the parts of a very slow copy.
const PART_BYTES_MIN: u64 = 1024;

type SendResult<T> = Result<T, Unreachable<Types>>;

/// Tracks and rate-limits the snapshots that one replica is sending.
#[derive(Debug)]
pub(crate) struct SnapshotTransfers {
    /// The rate limit for each snapshot. 0 means no limit.
    bytes_per_second: u64,
    in_progress: Mutex<BTreeMap<u64, (u64, u64)>>,
    failures: Mutex<BTreeMap<u64, CopyFailure>>,
}

/// The failed attempts to copy a vnode to one replica, since the last success.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopyFailure {
    pub(crate) attempts: u64,
    pub(crate) last_error: String,
}

impl SnapshotTransfers {
    /// Creates a tracker with a rate limit for each snapshot. 0 means no limit.
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, in_progress: Mutex::default(), failures: Mutex::default() }
    }

    /// Returns the total bytes and the delivered bytes of each snapshot in progress, by receiving replica.
    pub(crate) fn in_progress(&self) -> BTreeMap<u64, (u64, u64)> {
        self.in_progress.lock().clone()
    }

    /// Returns the failures of the copies that have not succeeded yet, by receiving replica.
    pub(crate) fn failures(&self) -> BTreeMap<u64, CopyFailure> {
        self.failures.lock().clone()
    }
}

impl ReplicaConnection {
    /// Sends all files of a snapshot, and then asks the replica to install it.
    pub(super) async fn send_snapshot(&self, vote: Vote, meta: SnapshotMeta, snapshot: Snapshot) -> SendResult<Vote> {
        let mut transfer = OutgoingTransfer::new(self, vote, next_index(meta.last_log_id.as_ref()));
        if is_witness(self.replica) {
            let last = transfer.next_index.saturating_sub(1);
            if !self.shared.gate.wait_until_sendable(vote.leader_id.term, last, &mut None).await {
                return Err(Unreachable::from_string(DEPOSED));
            }
            return transfer.install(&meta).await;
        }
        match snapshot {
            Snapshot::Catalog(bytes) => {
                transfer.begin(bytes.len() as u64, 0);
                for (number, chunk) in bytes.chunks(SNAPSHOT_PART_BYTES).enumerate() {
                    transfer.send_part("catalog", (number * SNAPSHOT_PART_BYTES) as u64, chunk.to_vec()).await?;
                }
                transfer.install(&meta).await
            }
            Snapshot::Vnode(source) => self.copy_vnode(transfer, source).await,
            Snapshot::Received(_) | Snapshot::MetadataOnly => {
                Err(Unreachable::from_string("cannot forward a received snapshot to another replica"))
            }
        }
    }

    /// Makes one attempt to copy a vnode, and records how it has ended.
    async fn copy_vnode(&self, transfer: OutgoingTransfer<'_>, source: Arc<dyn Checkpoint>) -> SendResult<Vote> {
        // No checkpoint is written for a replica that is down.
        self.call::<()>(RaftCall::Standing).await?;

        let failures = &self.shared.transfers.failures;
        let error = match transfer.send_vnode(source).await {
            Ok(vote) => {
                failures.lock().remove(&self.replica);
                return Ok(vote);
            }
            Err(error) => error,
        };
        tracing::warn!(vgroup = %self.shared.group, to = %self.member, %error, "the copy of a vnode was interrupted");

        let attempts = {
            let mut failures = failures.lock();
            let failure = failures.entry(self.replica).or_default();
            *failure = CopyFailure { attempts: failure.attempts + 1, last_error: describe_cause(&error) };
            failure.attempts
        };
        tokio::time::sleep(Duration::from_secs((attempts - 1).min(RETRY_PAUSE_MAX_S))).await;
        Err(error)
    }
}

/// Returns the message of an error without the names of the Rust types that openraft puts before it.
fn describe_cause(error: &Unreachable<Types>) -> String {
    let text = error.to_string();
    let parts: Vec<&str> = text.split(": ").skip(1).filter(|part| !part.contains("::")).collect();
    parts.join(": ")
}

/// A snapshot on its way to one replica. Dropping it removes it from [`SnapshotTransfers`].
struct OutgoingTransfer<'a> {
    connection: &'a ReplicaConnection,
    id: u64,
    vote: Vote,
    /// The entry that the replica needs after the snapshot.
    next_index: u64,
    parts_sent: u64,
    bytes_sent: u64,
    started_at: Instant,
}

impl Drop for OutgoingTransfer<'_> {
    fn drop(&mut self) {
        self.connection.shared.transfers.in_progress.lock().remove(&self.connection.replica);
    }
}

impl<'a> OutgoingTransfer<'a> {
    fn new(connection: &'a ReplicaConnection, vote: Vote, next_index: u64) -> Self {
        let id = rand::random();
        Self { connection, id, vote, next_index, parts_sent: 0, bytes_sent: 0, started_at: Instant::now() }
    }

    /// Lists the transfer as in progress, and starts the clock of the rate limit.
    fn begin(&mut self, total_bytes: u64, delivered_bytes: u64) {
        let transfers = &self.connection.shared.transfers;
        transfers.in_progress.lock().insert(self.connection.replica, (total_bytes, delivered_bytes));
        self.started_at = Instant::now();
    }

    async fn send_vnode(mut self, source: Arc<dyn Checkpoint>) -> SendResult<Vote> {
        self.hold_log()?;
        let id = self.id;
        let (directory, meta, files) = run_disk_work(move || {
            let (directory, meta) = source.write_checkpoint(id)?;
            let files = list_files(directory.path())?;
            Ok((directory, meta, files))
        })
        .await?;

        let offsets = self.offer_files(&files).await?;
        let bytes: u64 = files.iter().map(|file| file.bytes).sum();
        let reused_bytes: u64 = offsets.iter().sum();
        let vgroup = self.connection.shared.group;
        let to = &self.connection.member;
        tracing::info!(%vgroup, %to, bytes, reused_bytes, "copying a vnode");
        self.begin(bytes, reused_bytes);

        for (file, offset) in files.iter().zip(offsets) {
            // An empty file needs one part, which creates it.
            if offset < file.bytes || file.bytes == 0 {
                self.send_file(directory.path(), file, offset).await?;
            }
        }
        let vote = self.install(&meta).await?;
        tracing::info!(%vgroup, %to, seconds = self.started_at.elapsed().as_secs(), "copied a vnode");
        Ok(vote)
    }

    /// Keeps the log that follows the snapshot. Fails if the dnode has given it up.
    fn hold_log(&self) -> SendResult<()> {
        let holds = &self.connection.shared.holds;
        if holds.hold_after_snapshot(self.vote.leader_id.term, self.connection.replica, self.next_index) {
            return Ok(());
        }
        Err(Unreachable::from_string("the log that follows the copy was released"))
    }

    /// Returns how many bytes of each file the replica has from an earlier attempt.
    async fn offer_files(&mut self, files: &[SnapshotFile]) -> SendResult<Vec<u64>> {
        self.parts_sent += 1;
        let offer =
            RaftCall::SnapshotOffer { transfer: self.id, sender: self.vote.leader_id.node_id, files: files.to_vec() };
        let offsets: Vec<u64> = self.connection.call(offer).await?;
        if offsets.len() != files.len() {
            return Err(Unreachable::from_string("the response to the offer of a snapshot is incomplete"));
        }
        Ok(offsets)
    }

    async fn send_file(&mut self, directory: &Path, file: &SnapshotFile, mut offset: u64) -> SendResult<()> {
        // A slow copy has small parts, or it would look abandoned between two of them.
        let part_bytes = match self.connection.shared.transfers.bytes_per_second {
            0 => SNAPSHOT_PART_BYTES as u64,
            rate => rate.clamp(PART_BYTES_MIN, SNAPSHOT_PART_BYTES as u64),
        };
        loop {
            let path = directory.join(&file.name);
            let size = (file.bytes - offset).min(part_bytes);
            let read_part = move || {
                let mut bytes = vec![0; size as usize];
                File::open(path)?.read_exact_at(&mut bytes, offset).map(|()| bytes)
            };
            self.send_part(&file.name, offset, run_disk_work(read_part).await?).await?;
            self.hold_log()?;

            offset += size;
            if offset == file.bytes {
                return Ok(());
            }
        }
    }

    /// Sends one part, and then sleeps if the rate limit is exceeded.
    async fn send_part(&mut self, file: &str, offset: u64, bytes: Vec<u8>) -> SendResult<()> {
        let size = bytes.len() as u64;
        let checksum = crc32c::crc32c(&bytes);
        let part =
            SnapshotPart { transfer: self.id, file: file.to_owned(), offset, bytes, checksum, number: self.parts_sent };
        self.connection.call::<()>(RaftCall::SnapshotPart(part)).await?;

        let transfers = &self.connection.shared.transfers;
        self.parts_sent += 1;
        self.bytes_sent += size;
        transfers.in_progress.lock().entry(self.connection.replica).and_modify(|(_, delivered)| *delivered += size);
        if transfers.bytes_per_second > 0 {
            let due = Duration::from_secs_f64(self.bytes_sent as f64 / transfers.bytes_per_second as f64);
            tokio::time::sleep_until(self.started_at + due).await;
        }
        Ok(())
    }

    async fn install(&self, meta: &SnapshotMeta) -> SendResult<Vote> {
        let vote = self.vote.encode();
        let meta = meta.encode();
        let install = RaftCall::SnapshotInstall { transfer: self.id, vote, meta, parts: self.parts_sent };
        self.connection.exchange(install).await
    }
}

async fn run_disk_work<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> SendResult<T> {
    run_blocking(work).await.map_err(io::Error::other).flatten().map_err(|error| Unreachable::new(&error))
}

/// Lists all files under `root`, sorted so that every transfer uses the same order.
fn list_files(root: &Path) -> io::Result<Vec<SnapshotFile>> {
    let mut files = Vec::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            let stat = path.metadata()?;
            if stat.is_dir() {
                directories.push(path);
                continue;
            }
            // A checkpoint links the files that never change, and writes the others anew.
            let origin = (stat.nlink() > 1).then(|| (stat.ino(), stat.mtime(), stat.mtime_nsec()));
            let name = path.strip_prefix(root).map_err(io::Error::other)?.to_string_lossy().into_owned();
            files.push(SnapshotFile { name, bytes: stat.len(), origin });
        }
    }
    files.sort_unstable_by(|left, right| left.name.cmp(&right.name));
    Ok(files)
}
