//! Implements openraft's network on top of [`crate::peers`].

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Either, select};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use model::VgroupId;
use model::catalog::is_witness;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{EntryPayload, OptionalSend, RaftNetworkV2};
use serde::de::DeserializeOwned;
use storage::wal::GroupLog;
use tokio::time::Instant;

use super::log_holds::{LogHolds, next_index};
use super::log_store::LogStore;
use super::messages::{AppendResponse, Encoded, encode_append, encode_vote_request};
use super::snapshot_inbox::TemporaryDirectory;
use super::snapshot_sender::SnapshotTransfers;
use super::types::{Command, LogId, Member, SnapshotMeta, Types, Vote};
use super::witness_gate::WitnessGate;
use crate::codec::decode;
use crate::peers::{Heartbeat, Network, RaftCall, Request, Response};

/// A heartbeat with a shorter timeout than this is sent immediately instead of being batched.
const BATCHING_TTL_MIN: Duration = Duration::from_millis(100);

/// The longest time for which an append that only announces a commit waits for one with entries.
const COMMIT_DELAY: Duration = Duration::from_millis(5);

pub(super) const DEPOSED: &str = "this replica is no longer the leader";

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

/// Snapshot files received from the leader. They are removed if no state machine installs them.
#[derive(Clone)]
pub(crate) struct ReceivedSnapshot {
    directory: Arc<TemporaryDirectory>,
    log: LogStore,
}

impl ReceivedSnapshot {
    pub(crate) fn new(directory: TemporaryDirectory, log: LogStore) -> Self {
        Self { directory: Arc::new(directory), log }
    }

    /// Syncs the Raft log, and then returns the directory with the received snapshot files.
    ///
    /// The sync makes the removal of conflicting log entries durable before the snapshot is installed. Otherwise a
    /// crash could leave entries of an older term after the snapshot, and such a log cannot be reopened.
    pub(crate) async fn sync_and_take_directory(self) -> std::io::Result<Arc<TemporaryDirectory>> {
        self.log.sync().await?;
        Ok(self.directory)
    }
}

/// State that can be written to a directory as a snapshot.
pub(crate) trait Checkpoint: Send + Sync {
    /// Writes a checkpoint to a new directory, and returns the directory and the snapshot metadata.
    fn write_checkpoint(&self, transfer: u64) -> std::io::Result<(TemporaryDirectory, SnapshotMeta)>;
}

/// Creates the connections from one replica to the other replicas of its group.
#[derive(Clone)]
pub(crate) struct ConnectionFactory {
    pub(crate) group: VgroupId,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) transfers: Arc<SnapshotTransfers>,
    pub(super) holds: Arc<LogHolds>,
    pub(super) gate: Arc<WitnessGate>,
    pub(super) log: GroupLog,
    /// The read lease that each append announces.
    pub(super) read_lease: Duration,
    /// Set while the leader of a previously idle group renews its lease. A request may be waiting for that, so
    /// heartbeats are sent immediately instead of being batched.
    pub(super) waking: Arc<AtomicBool>,
}

/// A connection from one replica to another replica of its group.
pub(crate) struct ReplicaConnection {
    /// The state that all connections of the sending replica share.
    pub(super) shared: ConnectionFactory,
    pub(super) replica: u64,
    pub(super) member: Member,
    /// On a connection to a witness, when the leader last began to hold back log entries from it. The next batch is
    /// timed from this; see [`WitnessGate::wait_until_sendable`].
    witness_caught_up_at: Option<Instant>,
    /// Whether this connection is used only for heartbeats.
    heartbeats_only: bool,
    /// Whether the replica did not answer the last append.
    has_failed: bool,
}

impl RaftNetworkFactory<Types> for ConnectionFactory {
    type Network = ReplicaConnection;

    async fn new_client(&mut self, replica: u64, member: &Member) -> ReplicaConnection {
        ReplicaConnection {
            shared: self.clone(),
            replica,
            member: member.clone(),
            witness_caught_up_at: None,
            heartbeats_only: false,
            has_failed: false,
        }
    }

    async fn new_heartbeat_client(&mut self, replica: u64, member: &Member) -> ReplicaConnection {
        ReplicaConnection { heartbeats_only: true, ..self.new_client(replica, member).await }
    }
}

impl ReplicaConnection {
    pub(super) async fn call<Answer: DeserializeOwned>(&self, call: RaftCall) -> Result<Answer, Unreachable<Types>> {
        let request = Request::Raft { group: self.shared.group, replica: self.replica, call };
        self.decode_response(self.shared.network.call(&self.member.endpoint, request).await)
    }

    /// Sends a call whose response is a type of openraft.
    pub(super) async fn exchange<Answer: Encoded>(&self, call: RaftCall) -> Result<Answer, Unreachable<Types>> {
        Answer::from_layout(self.call(call).await?).map_err(|error| Unreachable::new(&error))
    }

    fn decode_response<Answer: DeserializeOwned>(
        &self,
        answer: Result<Response, crate::peers::Unreachable>,
    ) -> Result<Answer, Unreachable<Types>> {
        match answer {
            Ok(Response::Raft(bytes)) => decode(&bytes).map_err(|error| Unreachable::new(&error)),
            Ok(Response::Failed(refusal)) => Err(Unreachable::new(&model::Error::from(refusal))),
            Ok(other) => {
                Err(Unreachable::from_string(format!("unexpected response from {}: {other:?}", self.member.endpoint)))
            }
            Err(error) => Err(Unreachable::new(&error)),
        }
    }

    /// Sends an append without its entries, if the last one has failed. Returns the outcome if this one fails too.
    ///
    /// A dnode refuses appends while it starts. Repeating large ones would fill a narrow link, so that it could never
    /// reach the mnodes and finish starting.
    async fn probe_after_failure(
        &self,
        rpc: &mut AppendEntriesRequest<Types>,
    ) -> Option<Result<Response, crate::peers::Unreachable>> {
        if !self.has_failed || rpc.entries.is_empty() {
            return None;
        }
        let entries = std::mem::take(&mut rpc.entries);
        let probe = self.build_message(rpc);
        rpc.entries = entries;

        let answer = self.shared.network.call(&self.member.endpoint, probe.into()).await;
        (!matches!(answer, Ok(Response::Raft(_)))).then_some(answer)
    }

    fn build_message(&self, rpc: &AppendEntriesRequest<Types>) -> Heartbeat {
        let append = encode_append(rpc, self.shared.read_lease, self.shared.holds.first_needed());
        Heartbeat { group: self.shared.group, replica: self.replica, append }
    }

    /// Returns whether the entry after `last`, the next that a follower needs, has been purged from the leader's log.
    ///
    /// The caller must then fail the append. Otherwise openraft may send empty appends to that follower forever,
    /// instead of moving on to the snapshot.
    fn is_purged_after(&self, last: Option<&LogId>) -> bool {
        self.shared.log.state().purged.is_some_and(|purged| next_index(last) <= purged.index)
    }
}

/// Leaves out each append without entries that another follows at once. openraft announces every commit in an
/// append of its own, which would double the messages of a client that writes one row at a time.
pub(super) fn merge_commits<S>(appends: S) -> BoxStream<'static, AppendEntriesRequest<Types>>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    Box::pin(stream::unfold(appends.fuse(), |mut appends| async move {
        let mut append = appends.next().await?;
        let deadline = Instant::now() + COMMIT_DELAY;
        while append.entries.is_empty()
            && let Ok(Some(next)) = tokio::time::timeout_at(deadline, appends.next()).await
        {
            append = next;
        }
        Some((append, appends))
    }))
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
        // A witness gets entries only when the gate allows it, and without their commands, because it stores no rows.
        if is_witness(self.replica)
            && let Some(last) = rpc.entries.last().map(|entry| entry.log_id.index)
        {
            if !self
                .shared
                .gate
                .wait_until_sendable(rpc.vote.leader_id.term, last, &mut self.witness_caught_up_at)
                .await
            {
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
        if self.heartbeats_only {
            let faults = self.shared.network.link_faults();
            self.shared.gate.set_link_fault(self.replica, faults.get(&self.member.endpoint));
        }

        // Only heartbeats that can wait are batched with those of other groups.
        let is_urgent =
            !self.heartbeats_only || option.hard_ttl() < BATCHING_TTL_MIN || self.shared.waking.load(Ordering::Acquire);
        let answer = match self.probe_after_failure(&mut rpc).await {
            Some(failure) => failure,
            None if is_urgent => self.shared.network.call(&self.member.endpoint, self.build_message(&rpc).into()).await,
            None => self.shared.network.send_heartbeat(&self.member.endpoint, self.build_message(&rpc)).await,
        };

        // Tell the gate whether the replica runs, so that entries are not held back for one that has stopped.
        self.has_failed = !matches!(answer, Ok(Response::Raft(_)));
        match &answer {
            Ok(Response::Raft(_)) => self.shared.gate.set_stopped(self.replica, false),
            // A heartbeat also fails if the replica is only busy.
            Ok(_) if !self.heartbeats_only => self.shared.gate.set_stopped(self.replica, true),
            Err(unreachable) if !unreachable.sent => self.shared.gate.set_stopped(self.replica, true),
            _ => {}
        }

        let response: AppendResponse = self.decode_response(answer)?;
        Ok(response.into_result(&rpc).map_err(|error| Unreachable::new(&error))?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        // Statements wait for the followers of the catalog, but not for those of a vgroup.
        match self.shared.group == VgroupId::MNODE || self.heartbeats_only {
            true => stream_append_sequential(self, input, option),
            false => stream_append_sequential(self, merge_commits(input), option),
        }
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
