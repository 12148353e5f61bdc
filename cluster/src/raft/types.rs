//! The type configuration for openraft.

use std::collections::BTreeMap;

use bytes::Bytes;
use model::DnodeId;
use model::catalog::CatalogOutcome;
use model::command::ApplyOutcome;
use openraft::OptionalSend;
use openraft::raft::responder::Responder;
use serde::{Deserialize, Serialize};
use storage::wal::Position;
use tokio::sync::oneshot;

use super::messages::Encoded;
use crate::peers::RemoteError;

openraft::declare_raft_types!(
    /// The openraft type configuration for all groups. The mnode group and the vgroups differ only in the contents of
    /// their commands.
    pub(crate) Types:
        D = Command,
        R = ApplyResult,
        NodeId = u64,
        Node = Member,
        Responder<T> = GuardingResponder<T>,
        AsyncRuntime = super::runtime::SharingRuntime,
);

pub(crate) type LogId = openraft::type_config::alias::LogIdOf<Types>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<Types>;
pub(crate) type Vote = openraft::Vote<openraft::impls::leader_id_adv::LeaderId<u64, u64>>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
pub(crate) type Payload = openraft::EntryPayload<Command, Membership>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// An id that no replica has.
pub(super) const NO_REPLICA: u64 = 0;

/// Delivers the result of a proposal, and keeps a guard until the entry has been applied or abandoned.
pub(crate) struct GuardingResponder<T> {
    guard: Box<dyn Send>,
    sender: oneshot::Sender<T>,
}

impl<T> GuardingResponder<T> {
    pub(super) fn new(guard: impl Send + 'static) -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Self { guard: Box::new(guard), sender }, receiver)
    }
}

impl<T: OptionalSend + 'static> Responder<Types, T> for GuardingResponder<T> {
    fn on_complete(self, result: T) {
        drop(self.guard);
        // The proposer may have stopped waiting.
        self.sender.send(result).ok();
    }
}

/// The location of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The dnode that hosts the replica.
    pub(crate) dnode: DnodeId,
    /// The `host:port` of that dnode.
    pub(crate) endpoint: String,
}

/// Formats a member as `dnode 3 (db3:6030)`.
impl std::fmt::Display for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "dnode {} ({})", self.dnode.0, self.endpoint)
    }
}

/// The payload of a log entry: a `storage::entry` for a vgroup, or a `mnode::Proposal` for the mnode group. It is
/// encoded once, and is opaque to all layers between here and the disk.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Command(pub(crate) Bytes);

impl std::fmt::Debug for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Command({} bytes)", self.0.len())
    }
}

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

impl Serialize for Command {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        /// Deserializes a [`Command`] from a byte string.
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = Command;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Command, E> {
                Ok(Command(Bytes::copy_from_slice(bytes)))
            }

            fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Command, E> {
                Ok(Command(Bytes::from(bytes)))
            }
        }
        deserializer.deserialize_byte_buf(Visitor)
    }
}

/// The result of applying a log entry, which is returned to the proposer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ApplyResult {
    /// No result: the entry was blank or a membership change.
    Nothing,
    /// The result of applying a write or another change to a vnode.
    Applied(ApplyOutcome),
    /// The result of applying a catalog change, or the error with which it was rejected.
    Defined(Result<CatalogOutcome, RemoteError>),
}

/// Encodes the initial membership of a group in which all `members` are voters.
pub(crate) fn encode_initial_membership(members: BTreeMap<u64, Member>) -> Bytes {
    let voters = members.keys().copied().collect();
    Membership::new(vec![voters], members).expect("every voter is a member").encode().into()
}

/// Converts an openraft log id to the position that the log and the vnodes store.
pub(crate) fn position(id: &LogId) -> Position {
    Position { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
}

/// Converts a stored position to an openraft log id.
pub(crate) fn log_id(position: Position) -> LogId {
    let leader = openraft::impls::leader_id_adv::LeaderId { term: position.term, node_id: position.node };
    openraft::LogId { leader_id: leader, index: position.index }
}
