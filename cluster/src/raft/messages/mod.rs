//! The layouts in which Raft's messages are sent, and in which its votes and memberships are stored.
//!
//! They are our own types, so that an upgrade of openraft cannot change a byte. A released layout never changes. It can
//! only get a trailer, which the previous release ignores.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage::wal::Position;

use super::types::{
    Command, Entry, LogId, Member, Membership, Payload, SnapshotMeta, StoredMembership, Types, Vote, log_id, position,
};
use crate::codec::{decode, decode_prefix, encode};

/// A type of openraft that is encoded through a layout of ours.
pub(crate) trait Encoded: Sized {
    /// The type that is serialized instead.
    type Layout: Serialize + DeserializeOwned;

    /// Converts the value to its layout.
    fn to_layout(&self) -> Self::Layout;

    /// Converts a layout back. Fails if it holds an invalid membership.
    fn from_layout(layout: Self::Layout) -> io::Result<Self>;

    /// Encodes the value.
    fn encode(&self) -> Vec<u8> {
        encode(&self.to_layout()).into()
    }

    /// Decodes a value, and ignores a trailer.
    fn decode(bytes: &[u8]) -> io::Result<Self> {
        Self::from_layout(decode(bytes)?)
    }
}

/// A vote for replica `node`. It is `committed` once a quorum has granted it.
#[derive(Serialize, Deserialize)]
pub(crate) struct VoteLayout {
    term: u64,
    node: u64,
    committed: bool,
}

impl From<VoteLayout> for Vote {
    fn from(VoteLayout { term, node, committed }: VoteLayout) -> Self {
        if committed { Self::new_committed(term, node) } else { Self::new(term, node) }
    }
}

impl Encoded for Vote {
    type Layout = VoteLayout;

    fn to_layout(&self) -> VoteLayout {
        VoteLayout { term: self.leader_id.term, node: self.leader_id.node_id, committed: self.committed }
    }

    fn from_layout(layout: VoteLayout) -> io::Result<Self> {
        Ok(layout.into())
    }
}

/// The members of a group. There are two sets of voters during joint consensus.
#[derive(Serialize, Deserialize)]
pub(crate) struct MembershipLayout {
    voters: Vec<BTreeSet<u64>>,
    members: BTreeMap<u64, Member>,
}

impl Encoded for Membership {
    type Layout = MembershipLayout;

    fn to_layout(&self) -> MembershipLayout {
        let members = self.nodes().map(|(replica, member)| (*replica, member.clone())).collect();
        MembershipLayout { voters: self.get_joint_config().to_vec(), members }
    }

    fn from_layout(MembershipLayout { voters, members }: MembershipLayout) -> io::Result<Self> {
        if members.is_empty() {
            return Ok(Self::default());
        }
        Self::new(voters, members).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

/// The last entry that a snapshot covers, and the membership as of that entry.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotLayout {
    last: Option<Position>,
    membership_at: Option<Position>,
    membership: MembershipLayout,
    /// Always empty.
    name: String,
}

impl Encoded for SnapshotMeta {
    type Layout = SnapshotLayout;

    fn to_layout(&self) -> SnapshotLayout {
        SnapshotLayout {
            last: self.last_log_id.as_ref().map(position),
            membership_at: self.last_membership.log_id().as_ref().map(position),
            membership: self.last_membership.membership().to_layout(),
            name: String::new(),
        }
    }

    fn from_layout(layout: SnapshotLayout) -> io::Result<Self> {
        let membership = Membership::from_layout(layout.membership)?;
        let last_membership = StoredMembership::new(layout.membership_at.map(log_id), membership);
        Ok(Self { last_log_id: layout.last.map(log_id), last_membership })
    }
}

/// The contents of a log entry.
#[derive(Serialize, Deserialize)]
enum PayloadLayout {
    Blank,
    Normal(Command),
    Membership(MembershipLayout),
}

/// A leader's request to append entries after `previous`. A heartbeat has none.
#[derive(Serialize, Deserialize)]
pub(crate) struct AppendLayout {
    vote: VoteLayout,
    previous: Option<Position>,
    entries: Vec<(Position, PayloadLayout)>,
    committed: Option<Position>,
}

impl Encoded for AppendEntriesRequest<Types> {
    type Layout = AppendLayout;

    fn to_layout(&self) -> AppendLayout {
        let to_payload = |payload: &Payload| match payload {
            Payload::Blank => PayloadLayout::Blank,
            Payload::Normal(command) => PayloadLayout::Normal(command.clone()),
            Payload::Membership(membership) => PayloadLayout::Membership(membership.to_layout()),
        };
        AppendLayout {
            vote: self.vote.to_layout(),
            previous: self.prev_log_id.as_ref().map(position),
            entries: self.entries.iter().map(|entry| (position(&entry.log_id), to_payload(&entry.payload))).collect(),
            committed: self.leader_commit.as_ref().map(position),
        }
    }

    fn from_layout(layout: AppendLayout) -> io::Result<Self> {
        let to_entry = |(at, payload)| {
            let payload = match payload {
                PayloadLayout::Blank => Payload::Blank,
                PayloadLayout::Normal(command) => Payload::Normal(command),
                PayloadLayout::Membership(membership) => Payload::Membership(Membership::from_layout(membership)?),
            };
            Ok(Entry { log_id: log_id(at), payload })
        };
        Ok(Self {
            vote: layout.vote.into(),
            prev_log_id: layout.previous.map(log_id),
            entries: layout.entries.into_iter().map(to_entry).collect::<io::Result<_>>()?,
            leader_commit: layout.committed.map(log_id),
        })
    }
}

/// A leader's message to its followers in the trailer of an append. The append of a log repair has no trailer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Announcement {
    pub(super) read_lease: Option<Duration>,
    /// The first entry that any member still needs.
    pub(super) first_needed: Option<u64>,
}

/// Encodes an append, with the leader's [`Announcement`] as the trailer.
pub(super) fn encode_append(request: &AppendEntriesRequest<Types>, read_lease: Duration, first_needed: u64) -> Vec<u8> {
    encode(&(request.to_layout(), read_lease.as_millis() as u64, first_needed)).into()
}

/// Decodes an append and its trailer.
pub(super) fn decode_append(bytes: &[u8]) -> io::Result<(AppendEntriesRequest<Types>, Announcement)> {
    let (layout, trailer) = decode_prefix(bytes)?;
    let mut announcement = Announcement::default();
    if !trailer.is_empty() {
        let (lease_ms, first_needed) = decode(trailer)?;
        announcement =
            Announcement { read_lease: Some(Duration::from_millis(lease_ms)), first_needed: Some(first_needed) };
    }
    Ok((AppendEntriesRequest::from_layout(layout)?, announcement))
}

/// The response to an append.
#[derive(Serialize, Deserialize)]
pub(super) enum AppendResponse {
    Success,
    /// Only the entries up to this one were appended.
    PartialSuccess(Option<Position>),
    /// The follower lacks the previous entry.
    Conflict,
    HigherVote(VoteLayout),
}

impl AppendResponse {
    /// Describes the result of a request that ends at `last`.
    pub(super) fn new(result: AppendResult<Types>, last: Option<LogId>) -> Self {
        match result {
            Ok(appended) if appended == last => Self::Success,
            Ok(appended) => Self::PartialSuccess(appended.as_ref().map(position)),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.to_layout()),
        }
    }

    /// Returns the result of `request`.
    pub(super) fn into_result(self, request: &AppendEntriesRequest<Types>) -> io::Result<AppendResult<Types>> {
        Ok(match (self, request.prev_log_id) {
            (Self::Success, _) => Ok(request.last_log_id()),
            (Self::PartialSuccess(appended), _) => Ok(appended.map(log_id)),
            (Self::Conflict, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
            (Self::Conflict, None) => return Err(io::Error::other("a conflict was reported before the first entry")),
            (Self::HigherVote(vote), _) => Err(AppendError::HigherVote(vote.into())),
        })
    }
}

/// A request for a vote or a pre-vote. In a leader transfer, the trailer is the vote of the leader that started it.
#[derive(Serialize, Deserialize)]
struct VoteRequestLayout {
    vote: VoteLayout,
    last: Option<Position>,
    is_transfer: bool,
}

/// Encodes a request for a vote or a pre-vote.
pub(super) fn encode_vote_request(request: &VoteRequest<Types>) -> Vec<u8> {
    let last = request.last_log_id.as_ref().map(position);
    let leader = request.leadership_transfer_from;
    let layout = VoteRequestLayout { vote: request.vote.to_layout(), last, is_transfer: leader.is_some() };
    [encode(&layout).into(), leader.map(|leader| leader.encode()).unwrap_or_default()].concat()
}

/// Decodes a request for a vote or a pre-vote.
pub(super) fn decode_vote_request(bytes: &[u8]) -> io::Result<VoteRequest<Types>> {
    let (layout, trailer): (VoteRequestLayout, _) = decode_prefix(bytes)?;
    let leader: Option<VoteLayout> = layout.is_transfer.then(|| decode(trailer)).transpose()?;
    Ok(VoteRequest {
        vote: layout.vote.into(),
        last_log_id: layout.last.map(log_id),
        leadership_transfer_from: leader.map(Vote::from),
    })
}

impl Encoded for VoteResponse<Types> {
    type Layout = (VoteLayout, bool, Option<Position>);

    fn to_layout(&self) -> Self::Layout {
        (self.vote.to_layout(), self.vote_granted, self.last_log_id.as_ref().map(position))
    }

    fn from_layout((vote, is_granted, last): Self::Layout) -> io::Result<Self> {
        Ok(Self::new(Vote::from(vote), last.map(log_id), is_granted))
    }
}

impl Encoded for TransferLeaderRequest<Types> {
    type Layout = (VoteLayout, u64, Option<Position>);

    fn to_layout(&self) -> Self::Layout {
        (self.from_leader().to_layout(), *self.to_node_id(), self.last_log_id().map(position))
    }

    fn from_layout((leader, target, last): Self::Layout) -> io::Result<Self> {
        Ok(Self::new(leader.into(), target, last.map(log_id)))
    }
}

/// The reason why a replica does not take over, with the expected and the actual value.
#[derive(Serialize, Deserialize)]
pub(crate) enum TransferRefusal {
    VoteChanged(VoteLayout, VoteLayout),
    LogNotFlushed(Option<Position>, Option<Position>),
}

impl Encoded for TransferLeaderResponse<Types> {
    type Layout = Result<(), TransferRefusal>;

    fn to_layout(&self) -> Self::Layout {
        self.clone().map_err(|error| match error {
            TransferLeaderError::VoteChanged { expected, actual } => {
                TransferRefusal::VoteChanged(expected.to_layout(), actual.to_layout())
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                TransferRefusal::LogNotFlushed(expected.as_ref().map(position), actual.as_ref().map(position))
            }
        })
    }

    fn from_layout(layout: Self::Layout) -> io::Result<Self> {
        Ok(layout.map_err(|refusal| match refusal {
            TransferRefusal::VoteChanged(expected, actual) => {
                TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            TransferRefusal::LogNotFlushed(expected, actual) => {
                TransferLeaderError::LogNotFlushed { expected: expected.map(log_id), actual: actual.map(log_id) }
            }
        }))
    }
}

#[cfg(test)]
mod tests;
