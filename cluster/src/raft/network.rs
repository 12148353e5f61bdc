//! Implements openraft's network on top of [`crate::peers`], including the transfer of snapshots.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use model::VgroupId;
use model::catalog::is_witness;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{EntryPayload, OptionalSend, RaftNetworkV2};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use storage::wal::GroupLog;
use tokio::time::Instant;

use super::log_store::LogStore;
use super::messages::{AppendResponse, Encoded, encode_append, encode_vote_request};
use super::types::{Command, LogId, Member, SnapshotMeta, Types, Vote};
use super::witness_gate::WitnessGate;
use crate::codec::decode;
use crate::peers::{Heartbeat, Network, RaftCall, Request, Response, SNAPSHOT_PART_BYTES, SnapshotPart};
use crate::world::run_blocking;

/// A heartbeat with a shorter timeout than this is sent immediately instead of being batched.
const BATCHING_TTL_MIN: Duration = Duration::from_millis(100);

const DEPOSED: &str = "this replica is no longer the leader";

/// The contents of a snapshot, for any kind of group.
#[derive(Clone)]
pub(crate) enum Snapshot {
    /// The whole catalog.
    Catalog(Bytes),
    /// A handle to a vnode. The snapshot's files are created from it only when they are about to be sent.
    Vnode(Arc<dyn Checkpoint>),
    /// Files received from the leader.
    Received(ReceivedSnapshot),
    /// No contents besides the metadata. Used for a witness.
    MetadataOnly,
}

/// Snapshot files received from the leader. The state machine that installs them takes ownership of the directory.
#[derive(Clone)]
pub(crate) struct ReceivedSnapshot {
    directory: PathBuf,
    log: LogStore,
}

impl ReceivedSnapshot {
    pub(crate) fn new(directory: PathBuf, log: LogStore) -> Self {
        Self { directory, log }
    }

    /// Syncs the Raft log, and then returns the directory with the received snapshot files.
    ///
    /// The sync makes the removal of conflicting log entries durable before the snapshot is installed. Otherwise a
    /// crash could leave entries of an older term after the snapshot, and such a log cannot be reopened.
    pub(crate) async fn sync_and_take_directory(self) -> std::io::Result<PathBuf> {
        self.log.sync().await?;
        Ok(self.directory)
    }
}

/// State that can be written to a directory as a snapshot.
pub(crate) trait Checkpoint: Send + Sync {
    /// Writes a checkpoint to a new directory, and returns the directory and the snapshot metadata.
    fn write_checkpoint(&self, transfer: u64) -> std::io::Result<(PathBuf, SnapshotMeta)>;
}

/// Creates the connections from one replica to the other replicas of its group.
#[derive(Clone)]
pub(crate) struct ConnectionFactory {
    pub(crate) group: VgroupId,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) transfers: Arc<SnapshotTransfers>,
    pub(super) gate: Arc<WitnessGate>,
    pub(super) log: GroupLog,
    /// The read lease that each append announces.
    pub(super) read_lease: Duration,
    /// Set while the leader of a previously idle group renews its lease. A request may be waiting for that, so
    /// heartbeats are sent immediately instead of being batched.
    pub(super) waking: Arc<AtomicBool>,
}

/// Tracks and rate-limits the snapshots that one replica is sending.
#[derive(Debug)]
pub(crate) struct SnapshotTransfers {
    /// The rate limit for each snapshot. 0 means no limit.
    bytes_per_second: u64,
    in_progress: Mutex<BTreeMap<u64, (u64, u64)>>,
}

impl SnapshotTransfers {
    /// Creates a tracker with a rate limit for each snapshot. 0 means no limit.
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, in_progress: Mutex::new(BTreeMap::new()) }
    }

    /// Returns the total bytes and the sent bytes of each snapshot in progress, by receiving replica.
    pub(crate) fn in_progress(&self) -> BTreeMap<u64, (u64, u64)> {
        self.in_progress.lock().clone()
    }
}

/// A snapshot transfer in progress. Dropping it removes it from [`SnapshotTransfers`].
struct OutgoingTransfer<'a> {
    transfers: &'a SnapshotTransfers,
    replica: u64,
    number: u64,
    start: Instant,
}

impl Drop for OutgoingTransfer<'_> {
    fn drop(&mut self) {
        self.transfers.in_progress.lock().remove(&self.replica);
    }
}

impl<'a> OutgoingTransfer<'a> {
    fn begin(transfers: &'a SnapshotTransfers, replica: u64, number: u64, bytes: u64) -> Self {
        transfers.in_progress.lock().insert(replica, (bytes, 0));
        Self { transfers, replica, number, start: Instant::now() }
    }

    /// Records sent bytes, and sleeps if the rate limit is exceeded.
    async fn record_sent(&self, bytes: u64) {
        let done = match self.transfers.in_progress.lock().get_mut(&self.replica) {
            Some((_, done)) => {
                *done += bytes;
                *done
            }
            None => 0,
        };
        if self.transfers.bytes_per_second > 0 {
            let due = Duration::from_secs_f64(done as f64 / self.transfers.bytes_per_second as f64);
            tokio::time::sleep_until(self.start + due).await;
        }
    }
}

/// A connection from one replica to another replica of its group.
pub(crate) struct ReplicaConnection {
    group: VgroupId,
    replica: u64,
    endpoint: String,
    network: Arc<dyn Network>,
    transfers: Arc<SnapshotTransfers>,
    /// The number of parts sent of the current snapshot. A connection sends one snapshot at a time.
    parts_sent: AtomicU64,
    gate: Arc<WitnessGate>,
    /// On a connection to a witness, when the leader last began to hold back log entries from it. The next batch is
    /// timed from this; see [`WitnessGate::wait_until_sendable`].
    witness_caught_up_at: Option<Instant>,
    log: GroupLog,
    read_lease: Duration,
    /// Whether this connection is used only for heartbeats.
    heartbeats_only: bool,
    /// Set while the leader of a previously idle group renews its lease. Heartbeats are then sent without batching.
    waking: Arc<AtomicBool>,
}

impl RaftNetworkFactory<Types> for ConnectionFactory {
    type Network = ReplicaConnection;

    async fn new_client(&mut self, target: u64, node: &Member) -> ReplicaConnection {
        let Self { group, network, transfers, gate, log, read_lease, waking } = self.clone();
        let (endpoint, pieces) = (node.endpoint.clone(), AtomicU64::new(0));
        ReplicaConnection {
            group,
            replica: target,
            endpoint,
            network,
            transfers,
            parts_sent: pieces,
            gate,
            witness_caught_up_at: None,
            log,
            read_lease,
            heartbeats_only: false,
            waking,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> ReplicaConnection {
        ReplicaConnection { heartbeats_only: true, ..self.new_client(target, node).await }
    }
}

impl ReplicaConnection {
    async fn call<Answer: DeserializeOwned>(&self, call: RaftCall) -> Result<Answer, Unreachable<Types>> {
        let request = Request::Raft { group: self.group, replica: self.replica, call };
        self.decode_response(self.network.call(&self.endpoint, request).await)
    }

    /// Sends a call whose response is a type of openraft.
    async fn exchange<Answer: Encoded>(&self, call: RaftCall) -> Result<Answer, Unreachable<Types>> {
        Answer::from_layout(self.call(call).await?).map_err(|error| Unreachable::new(&error))
    }

    fn decode_response<Answer: DeserializeOwned>(
        &self,
        answer: Result<Response, crate::peers::Unreachable>,
    ) -> Result<Answer, Unreachable<Types>> {
        match answer {
            Ok(Response::Raft(bytes)) => decode(&bytes).map_err(|error| Unreachable::new(&error)),
            Ok(other) => {
                Err(Unreachable::from_string(format!("unexpected response from {}: {other:?}", self.endpoint)))
            }
            Err(error) => Err(Unreachable::new(&error)),
        }
    }

    /// Returns whether the entry after `last`, the next that a follower needs, has been purged from the leader's log.
    ///
    /// The caller must then fail the append. Otherwise openraft may send empty appends to that follower forever,
    /// instead of moving on to the snapshot.
    fn is_purged_after(&self, last: Option<&LogId>) -> bool {
        let next = last.map_or(0, |last| last.index + 1);
        self.log.state().purged.is_some_and(|purged| next <= purged.index)
    }

    /// Sends all files of a snapshot, and then asks the replica to install it.
    async fn send_snapshot(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        snapshot: Snapshot,
    ) -> Result<Vote, Unreachable<Types>> {
        let transfer = rand::random::<u64>();
        self.parts_sent.store(0, Ordering::Relaxed);
        if is_witness(self.replica) {
            let last = meta.last_log_id.as_ref().map_or(0, |last| last.index);
            if !self.gate.wait_until_sendable(vote.leader_id.term, last, &mut None).await {
                return Err(Unreachable::from_string(DEPOSED));
            }
            let (vote, meta) = (vote.encode(), meta.encode());
            return self.exchange(RaftCall::SnapshotInstall { transfer, vote, meta, parts: 0 }).await;
        }
        let failed = |error: std::io::Error| Unreachable::new(&error);
        let meta = match snapshot {
            Snapshot::Catalog(bytes) => {
                let sending = OutgoingTransfer::begin(&self.transfers, self.replica, transfer, bytes.len() as u64);
                self.send_bytes(&sending, "catalog", &bytes).await?;
                meta
            }
            Snapshot::Vnode(source) => {
                let made = run_blocking(move || source.write_checkpoint(transfer)).await;
                let (directory, meta) = made.map_err(|error| failed(std::io::Error::other(error)))?.map_err(failed)?;
                let sent = self.send_directory(transfer, &directory).await;
                let _ = std::fs::remove_dir_all(&directory);
                sent?;
                meta
            }
            Snapshot::Received(_) | Snapshot::MetadataOnly => {
                return Err(Unreachable::from_string("cannot forward a received snapshot to another replica"));
            }
        };
        let (vote, meta) = (vote.encode(), meta.encode());
        let parts = self.parts_sent.load(Ordering::Relaxed);
        self.exchange(RaftCall::SnapshotInstall { transfer, vote, meta, parts }).await
    }

    async fn send_directory(&self, transfer: u64, directory: &Path) -> Result<(), Unreachable<Types>> {
        let failed = |error: std::io::Error| Unreachable::new(&error);
        let files = list_files(directory).map_err(failed)?;
        let sizes = files.iter().map(|path| path.metadata().map_or(0, |metadata| metadata.len()));
        let sending = OutgoingTransfer::begin(&self.transfers, self.replica, transfer, sizes.sum());
        for path in files {
            let name = path.strip_prefix(directory).map_err(|error| failed(std::io::Error::other(error)))?;
            let file = std::fs::File::open(&path).map_err(failed)?;
            self.send_file(&sending, &name.to_string_lossy(), &file).await?;
        }
        Ok(())
    }

    async fn send_file(
        &self,
        sending: &OutgoingTransfer<'_>,
        name: &str,
        file: &std::fs::File,
    ) -> Result<(), Unreachable<Types>> {
        use std::os::unix::fs::FileExt;
        let failed = |error: std::io::Error| Unreachable::new(&error);
        let length = file.metadata().map_err(failed)?.len();
        let mut offset = 0;
        loop {
            let size = usize::try_from(length - offset).unwrap_or(SNAPSHOT_PART_BYTES).min(SNAPSHOT_PART_BYTES);
            let mut bytes = vec![0; size];
            file.read_exact_at(&mut bytes, offset).map_err(failed)?;
            self.send_part(sending, name, offset, bytes).await?;
            offset += size as u64;
            if offset >= length {
                return Ok(());
            }
        }
    }

    async fn send_bytes(
        &self,
        sending: &OutgoingTransfer<'_>,
        name: &str,
        bytes: &[u8],
    ) -> Result<(), Unreachable<Types>> {
        let mut offset = 0;
        for chunk in bytes.chunks(SNAPSHOT_PART_BYTES) {
            self.send_part(sending, name, offset, chunk.to_vec()).await?;
            offset += chunk.len() as u64;
        }
        Ok(())
    }

    async fn send_part(
        &self,
        sending: &OutgoingTransfer<'_>,
        file: &str,
        offset: u64,
        bytes: Vec<u8>,
    ) -> Result<(), Unreachable<Types>> {
        let (checksum, size) = (crc32c::crc32c(&bytes), bytes.len() as u64);
        let number = self.parts_sent.fetch_add(1, Ordering::Relaxed);
        let part = SnapshotPart { transfer: sending.number, file: file.to_owned(), offset, bytes, checksum, number };
        self.call::<()>(RaftCall::SnapshotPart(part)).await?;
        sending.record_sent(size).await;
        Ok(())
    }
}

/// Lists all files under a directory, sorted so that every transfer uses the same order.
fn list_files(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut open = vec![directory.to_owned()];
    while let Some(directory) = open.pop() {
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            if path.is_dir() {
                open.push(path);
            } else {
                files.push(path);
            }
        }
    }
    files.sort_unstable();
    Ok(files)
}

/// Returns whether an encoded [`RaftCall::Append`] contains entries, rather than being a heartbeat.
#[cfg(test)]
pub(crate) fn append_has_entries(append: &[u8]) -> bool {
    AppendEntriesRequest::<Types>::decode(append).is_ok_and(|append| !append.entries.is_empty())
}

impl RaftNetworkV2<Types> for ReplicaConnection {
    type SnapshotData = Snapshot;

    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        if is_witness(self.replica)
            && let Some(last) = rpc.entries.last().map(|entry| entry.log_id.index)
        {
            if !self.gate.wait_until_sendable(rpc.vote.leader_id.term, last, &mut self.witness_caught_up_at).await {
                return Err(Unreachable::from_string(DEPOSED).into());
            }
            for entry in &mut rpc.entries {
                if let EntryPayload::Normal(command) = &mut entry.payload {
                    *command = Command(Bytes::new());
                }
            }
        }
        if !self.heartbeats_only && rpc.entries.is_empty() && self.is_purged_after(rpc.prev_log_id.as_ref()) {
            return Err(NetworkError::from_string(
                "the next entries have been purged and are only available in a snapshot",
            )
            .into());
        }
        let append = encode_append(&rpc, self.read_lease);
        let is_urgent =
            !self.heartbeats_only || option.hard_ttl() < BATCHING_TTL_MIN || self.waking.load(Ordering::Acquire);
        let message = Heartbeat { group: self.group, replica: self.replica, append };
        let answer = match is_urgent {
            true => self.network.call(&self.endpoint, message.into()).await,
            false => self.network.send_heartbeat(&self.endpoint, message).await,
        };
        match &answer {
            Ok(Response::Raft(_)) => self.gate.set_stopped(self.replica, false),
            // A heartbeat also fails if the replica is only busy.
            Ok(_) if !self.heartbeats_only => self.gate.set_stopped(self.replica, true),
            Err(unreachable) if !unreachable.sent => self.gate.set_stopped(self.replica, true),
            _ => {}
        }
        let response: AppendResponse = self.decode_response(answer)?;
        Ok(response.into_result(&rpc).map_err(|error| Unreachable::new(&error))?)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.exchange(RaftCall::Vote(encode_vote_request(&rpc))).await?)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.exchange(RaftCall::PreVote(encode_vote_request(&rpc))).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::type_config::alias::SnapshotOf<Types, Snapshot>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sending = Box::pin(self.send_snapshot(vote, snapshot.meta, snapshot.snapshot));
        match select(sending, Box::pin(cancel)).await {
            Either::Left((vote, _)) => Ok(SnapshotResponse::new(vote?)),
            Either::Right((closed, _)) => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        Ok(self.exchange(RaftCall::Transfer(request.encode())).await?)
    }
}
