//! Handles the messages that a replica receives from the other replicas of its group.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use model::catalog::is_witness;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteResponse};
use storage::wal::Position;
use tokio::time::Instant;

use super::Group;
use crate::codec::encode;
use crate::peers::RaftCall;
use crate::raft::machine::SnapshotWithMeta;
use crate::raft::messages::{Announcement, AppendResponse, Encoded, decode_append, decode_vote_request};
use crate::raft::network::{ReceivedSnapshot, Snapshot};
use crate::raft::types::{LogId, SnapshotMeta, Types, Vote};
use crate::world::run_blocking;

impl Group {
    /// Handles a Raft message from another replica, and returns the encoded response.
    pub(crate) async fn handle_call(&self, call: RaftCall) -> io::Result<Vec<u8>> {
        if self.stopping.load(Ordering::Acquire) {
            return Err(io::Error::other("the replica is shutting down"));
        }

        Ok(match call {
            RaftCall::Append(rpc) => {
                let (request, announcement) = decode_append(&rpc)?;
                self.check_leader_is_heard(request.vote).await?;
                encode(&self.handle_append(request, announcement).await?).into()
            }
            RaftCall::Vote(rpc) => self.handle_vote(&rpc, false).await?.encode(),
            RaftCall::PreVote(rpc) => self.handle_vote(&rpc, true).await?.encode(),
            RaftCall::Transfer(_) if self.unsynced.is_set() || is_witness(self.replica) => {
                return Err(io::Error::other(
                    "cannot transfer leadership to a witness or to a replica that may have lost unsynced entries",
                ));
            }
            RaftCall::Transfer(rpc) => {
                let request = TransferLeaderRequest::decode(&rpc)?;
                self.raft.handle_transfer_leader(request).await.map_err(io::Error::other)?.encode()
            }
            RaftCall::SnapshotPart(part) => {
                let inbox = Arc::clone(&self.inbox);
                run_blocking(move || inbox.receive_part(&part)).await??;
                Vec::new()
            }
            RaftCall::SnapshotOffer { transfer, sender, files } => {
                let inbox = Arc::clone(&self.inbox);
                encode(&run_blocking(move || inbox.accept_offer(transfer, sender, files)).await??).into()
            }
            RaftCall::SnapshotInstall { transfer, vote, meta, parts } => {
                let vote = Vote::decode(&vote)?;
                let meta = SnapshotMeta::decode(&meta)?;
                self.check_leader_is_heard(vote).await?;

                // The files, if the snapshot has any, have already arrived as `SnapshotPart` messages.
                let snapshot = match parts {
                    0 => Snapshot::MetadataOnly,
                    _ => Snapshot::Received(ReceivedSnapshot::new(
                        self.inbox.complete(transfer, parts)?,
                        self.store.clone(),
                    )),
                };
                self.truncate_conflicts(vote, meta.last_log_id).await?;
                let snapshot = SnapshotWithMeta { meta, snapshot };
                self.raft.install_full_snapshot(vote, snapshot).await.map_err(io::Error::other)?.vote.encode()
            }
            RaftCall::Standing => self.encode_log_status(),
            RaftCall::LastLogId => encode(&self.last_position().filter(|_| self.is_leader())).into(),
        })
    }

    /// Rejects a message that would renew the lease of a leader which this replica wants to replace.
    async fn check_leader_is_heard(&self, vote: Vote) -> io::Result<()> {
        if !self.ignores_leader(vote) {
            return Ok(());
        }
        // The witness may notice the fault later, and refuse the first pre-vote. openraft's next one would come only
        // after this replica has begun to listen to the leader again.
        let needs_witness = !is_witness(self.replica) && self.voters().into_iter().any(is_witness);
        if needs_witness && self.follows(vote) && !self.is_unsynced() {
            self.campaign().await?;
        }
        Err(io::Error::other("this replica cannot reach its leader"))
    }

    /// Handles the heartbeat of an idle leader whose log ends at `last`. Returns whether this replica has that log.
    pub(crate) fn accept_quiescent_heartbeat(&self, last: Position) -> bool {
        let is_ignored = self.ignores_leader(Vote::new_committed(last.term, last.node));
        let is_accepted = !is_ignored && !self.is_unsynced() && self.quiescence.accept_heartbeat(last);
        if is_accepted {
            self.read_lease.extend();
            self.holds.set_first_needed(last.index + 1);
            self.catch_up.lock().record(last.index, last.index, Instant::now());
        }
        is_accepted
    }

    async fn handle_append(
        &self,
        request: AppendEntriesRequest<Types>,
        announcement: Announcement,
    ) -> io::Result<AppendResponse> {
        self.read_lease.renew(request.vote, announcement.read_lease).await;
        if let Some(committed) = request.leader_commit {
            let applied = self.applied_index();
            self.catch_up.lock().record(committed.index, applied, Instant::now());
            self.holds.set_first_needed(announcement.first_needed.unwrap_or(committed.index + 1));
        }
        let last = request.last_log_id();
        Ok(AppendResponse::new(self.raft.append_entries(request).await.map_err(io::Error::other)?, last))
    }

    /// Removes the log entries that conflict with an incoming snapshot, which ends at `last`. If the local entry at
    /// that index differs, it and all later entries are removed. This is done by simulating an empty append from the
    /// leader.
    ///
    /// Without this step, openraft would remove everything after the last entry that it knows to be committed. After a
    /// restart, that can include acknowledged entries. A crash before the snapshot is installed would lose them.
    async fn truncate_conflicts(&self, vote: Vote, last: Option<LogId>) -> io::Result<()> {
        let request = AppendEntriesRequest { vote, prev_log_id: last, entries: Vec::new(), leader_commit: None };
        self.handle_append(request, Announcement::default()).await.map(drop)
    }

    /// Handles a request for a vote or a pre-vote.
    ///
    /// A replica that has just started refuses to vote. A replica that may have lost log entries votes only for a
    /// candidate that has those entries (see `recovery_election.rs`).
    async fn handle_vote(&self, message: &[u8], is_pre_vote: bool) -> io::Result<VoteResponse<Types>> {
        let current_vote = self.raft.metrics().borrow_watched().vote;
        let request = decode_vote_request(message)?;

        let lacks_entries = || self.vote_floor.lock().is_none_or(|floor| request.last_log_id < floor);
        let lease_guard = self.read_lease.lock_if_expired().await;
        let is_led = request.leadership_transfer_from != Some(current_vote)
            && (lease_guard.is_none() || self.quiescence.has_live_leader());
        self.note_candidate(request.vote.leader_id.node_id);
        let is_ignored = self.ignores_candidate(request.vote.leader_id.node_id);
        if is_led || is_ignored || (self.unsynced.is_set() && lacks_entries()) || Instant::now() < self.votes_from {
            return Ok(VoteResponse::new(current_vote, None, false));
        }

        let candidate_end = request.last_log_id;
        let answer = if is_pre_vote { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        drop(lease_guard);
        let answer = answer.map_err(io::Error::other)?;

        // The candidate cannot win, but this replica may, so campaign now instead of waiting for the election timeout.
        // This has no effect while the leader is still in contact.
        if is_pre_vote && candidate_end < answer.last_log_id && !is_witness(self.replica) && !self.unsynced.is_set() {
            self.campaign().await?;
        }
        Ok(answer)
    }
}
