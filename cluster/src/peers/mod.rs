//! The seam to other dnodes: what they are asked ([`Request`]), who asks ([`Network`]) and who answers ([`Service`]).
//!
//! Everything in a [`Request`] and a [`Response`] can be serialised; [`local::LocalNetwork`] serialises it too, so
//! that tests run over the same bytes as a wire would.

#[cfg(test)]
mod compatibility;
pub(crate) mod lanes;
#[cfg(test)]
pub mod local;
pub mod recovery;
pub mod wire;

use std::sync::Weak;

use async_trait::async_trait;
use model::catalog::{CatalogChange, Defined};
use model::command::Applied;
use model::connection::{Connection, Stop};
use model::plane::{CompactStatus, MoveStatus, Status, VnodeStatus};
use model::scan::{RowStream, ScanRequest};
use model::{DnodeId, Result, TimeRange, Value, VgroupId};
use serde::{Deserialize, Serialize};
use storage::wal::Position;

use crate::identity::Identity;
pub use model::refusal::Refusal;

/// What one dnode asks of another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// A message of the Raft group `group` to its replica `replica`; another replica there refuses it.
    Raft {
        /// Which group.
        group: VgroupId,
        /// Which replica.
        replica: u64,
        /// What.
        call: RaftCall,
    },
    /// To the leader of the mnode group: one step of DDL.
    Define(CatalogChange),
    /// To the leader of a group: which index must be applied before a read that starts now.
    Barrier(VgroupId),
    /// To the leader of a vgroup: what it knows of these names.
    Lookup {
        /// Which vgroup.
        vgroup: VgroupId,
        /// Which names.
        names: Vec<String>,
    },
    /// To the leader of a vgroup: one share of a write, as `plane::share` encodes it.
    Write {
        /// Which vgroup.
        vgroup: VgroupId,
        /// The share.
        share: Vec<u8>,
    },
    /// FLUSH or TRIM of one vnode of that dnode.
    Maintain {
        /// Which vgroup.
        vgroup: VgroupId,
        /// What.
        work: Maintenance,
    },
    /// COMPACT of one vnode of that dnode.
    Compact {
        /// The number of the COMPACT.
        id: u64,
        /// Which vgroup.
        vgroup: VgroupId,
        /// Which times.
        range: TimeRange,
    },
    /// KILL COMPACT: that dnode ends its part of it.
    KillCompact(u64),
    /// The state of that dnode.
    Status,
    /// To any dnode: a new one asks to belong to the cluster.
    Join {
        /// `host:port` under which it answers.
        endpoint: String,
        /// Most vnodes that it may carry.
        support_vnodes: u32,
        /// See [`Identity::uuid`].
        uuid: u128,
        /// What the operator gave both of them.
        token: String,
    },
    /// How far the vgroups are that are being moved and that dnode leads.
    Moving,
    /// To the leader of a vgroup: have this replica of it lead.
    HandOver {
        /// Which vgroup.
        vgroup: VgroupId,
        /// Which replica.
        replica: u64,
    },
    /// Who is connected to that dnode.
    Connections,
    /// End what a session of that dnode does, or the session.
    Stop {
        /// Its process id there.
        backend: i32,
        /// What of it.
        what: Stop,
    },
    /// To an arbitrator, which may belong to nobody yet: it is to join a cluster.
    Invite {
        /// `host:port` of the dnode that it is to join by.
        first_ep: String,
    },
    /// Heartbeats of several groups, each answered as a [`Request::Raft`].
    Heartbeats(Vec<Heartbeat>),
    /// Which version that dnode runs, and what time it has. The first release does not know the question.
    Hello,
    /// A part of a backup, an archive of the log or a standby.
    Recovery(recovery::Task),
    /// To the leader of a vgroup: its [`Mark`].
    Mark(VgroupId),
    /// As [`Request::Lookup`], to a replica that need not lead.
    LookupNear {
        /// Which vgroup.
        vgroup: VgroupId,
        /// Which replica, and what it must have.
        reached: Reached,
        /// Which names.
        names: Vec<String>,
    },
    /// The heartbeats of all quiet vgroups that the caller leads and that have a replica on that dnode.
    QuietHeartbeats(Vec<QuietHeartbeat>),
}

/// Tells a follower that the leader of its idle vgroup is alive and has nothing new.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct QuietHeartbeat {
    /// The vgroup.
    pub group: VgroupId,
    /// The follower.
    pub replica: u64,
    /// The last entry of the log. The leader wrote it in its current term, so it also identifies the leader.
    pub last: Position,
}

/// Where a vgroup stands, by the word of its leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mark {
    /// Nothing that was acknowledged before the question is beyond it.
    pub index: u64,
    /// The replicas that have rows and a vote, and keep up.
    pub replicas: Vec<u64>,
}

/// What a read asks of a replica that need not lead.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Reached {
    /// Which replica; another one there refuses.
    pub replica: u64,
    /// What it must have applied.
    pub index: u64,
}

/// What the leader of a group tells a replica while there is nothing to tell.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Which group.
    pub group: VgroupId,
    /// Which replica.
    pub replica: u64,
    /// See [`RaftCall::Append`].
    pub append: Vec<u8>,
}

impl From<Heartbeat> for Request {
    fn from(of: Heartbeat) -> Self {
        Self::Raft { group: of.group, replica: of.replica, call: RaftCall::Append(of.append) }
    }
}

/// A message between two replicas of a group, encoded as `raft::types` does.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RaftCall {
    /// Append entries, or a heartbeat.
    Append(Vec<u8>),
    /// A vote is asked for.
    Vote(Vec<u8>),
    /// Whether a vote would be granted.
    PreVote(Vec<u8>),
    /// The leader hands over.
    Transfer(Vec<u8>),
    /// A piece of a file of a snapshot.
    SnapshotPart(SnapshotPart),
    /// All pieces were sent: install them.
    SnapshotInstall {
        /// Which transfer.
        transfer: u64,
        /// The leader's vote.
        vote: Vec<u8>,
        /// What the snapshot contains.
        meta: Vec<u8>,
        /// How many pieces there were. Behind the rest: who does not know of it still reads that.
        parts: u64,
    },
    /// The last log id of the leader, for a replica that does not know what it has lost.
    LastLogId,
    /// Whether the replica leads, and where its log ends.
    Standing,
}

/// A piece of a file of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// Given out by the sender; parts of another transfer are forgotten.
    pub transfer: u64,
    /// Path inside the snapshot; no part of it is `..`.
    pub file: String,
    /// Where in the file.
    pub offset: u64,
    /// What is there.
    pub bytes: Vec<u8>,
    /// CRC-32C of `bytes`.
    pub checksum: u32,
    /// How many pieces of the transfer came before. Behind the rest: who does not know of it still reads that.
    pub number: u64,
}

/// Work on one vnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Maintenance {
    /// Its memtable to disk.
    Flush,
    /// Drop what is older than KEEP.
    Trim,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Response {
    /// To [`Request::Raft`]: the encoded answer.
    Raft(Vec<u8>),
    /// To [`Request::Define`]: what it gave, and the index of the log that it stands at.
    Defined(std::result::Result<(Defined, u64), Refusal>),
    /// To [`Request::Barrier`].
    Index(u64),
    /// To [`Request::Lookup`]: one per name.
    Found(Vec<Option<FoundTable>>),
    /// To [`Request::Write`].
    Written(Written),
    /// To [`Request::Maintain`], [`Request::Compact`], [`Request::KillCompact`], [`Request::HandOver`] and
    /// [`Request::Invite`].
    Maintained,
    /// To [`Request::Status`].
    Status(PeerStatus),
    /// To [`Request::Join`]: who the new dnode is.
    Joined(Identity),
    /// This dnode does not lead that group; here is who does, if it knows.
    NotLeader(Option<String>),
    /// The request could not be served.
    Failed(Refusal),
    /// To [`Request::Moving`].
    Moving(Vec<MoveStatus>),
    /// To [`Request::Connections`].
    Connections(Vec<Connection>),
    /// To [`Request::Stop`]: whether there was anything of the kind.
    Stopped(bool),
    /// To [`Request::Heartbeats`]: one for each, in their order.
    Heartbeats(Vec<Response>),
    /// To [`Request::Hello`].
    Hello(Hello),
    /// To [`Request::Recovery`].
    Recovery(recovery::Report),
    /// To [`Request::Mark`].
    Mark(Mark),
    /// To [`Request::QuietHeartbeats`]: whether each was accepted, in their order.
    QuietHeartbeats(Vec<bool>),
}

/// What a dnode says of its version and its clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Its version.
    pub version: String,
    /// The newest level that it knows, see [`model::level`].
    pub level: u32,
    /// Milliseconds since the epoch.
    pub now_ms: i64,
}

/// Who asks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// Which dnode.
    pub identity: Identity,
    /// The newest level that its version knows, see [`model::level`].
    pub knows: u32,
    /// The level of its cluster, to its knowledge: what it says may need that.
    pub speaks: u32,
}

/// What became of a share of a write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Written {
    /// It stands in the log, and this is what applying it gave.
    Applied(Applied),
    /// It was not proposed.
    Refused(Refusal),
    /// It was proposed, and nobody there knows what became of it.
    Unknown(String),
}

/// A table as its vgroup knows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FoundTable {
    /// Its relation.
    pub suid: model::Suid,
    /// Unique in the cluster.
    pub uid: u64,
    /// Tags that are not NULL.
    pub tags: Vec<(model::ColumnId, Value)>,
    /// Milliseconds since the epoch.
    pub created_ms: i64,
}

/// What a dnode says of itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PeerStatus {
    /// Its vnodes.
    pub vnodes: Vec<PeerVnode>,
    /// The role of its mnode replica and since when, if it has one.
    pub mnode: Option<(String, String, i64)>,
    /// When it was started.
    pub reboot_ms: i64,
    /// What it compacts.
    pub compacts: Vec<CompactStatus>,
}

/// What a dnode says of one vnode: the fields of [`model::plane::VnodeStatus`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "said at VnodeStatus")]
pub struct PeerVnode {
    pub vgroup: VgroupId,
    pub role: String,
    pub role_ms: i64,
    pub start_ms: i64,
    pub restored: bool,
    pub tables: u64,
    pub memtable_rows: u64,
    pub disk_bytes: u64,
    pub applied: u64,
}

/// A dnode that cannot be reached, or went away before it answered.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{endpoint} cannot be reached: {why}")]
pub struct Unreachable {
    /// Who.
    pub endpoint: String,
    /// Why, for the log.
    pub why: String,
    /// The request may have reached it, so that nobody knows whether it had an effect.
    pub sent: bool,
}

/// The way to other dnodes.
#[async_trait]
pub trait Network: Send + Sync {
    /// Asks the dnode at `endpoint`.
    async fn call(&self, endpoint: &str, request: Request) -> std::result::Result<Response, Unreachable>;

    /// Asks as [`Network::call`] does, and may wait a few milliseconds for other heartbeats that go the same way.
    async fn beat(&self, endpoint: &str, heartbeat: Heartbeat) -> std::result::Result<Response, Unreachable> {
        self.call(endpoint, heartbeat.into()).await
    }

    /// Scans a vgroup on the dnode at `endpoint`, which leads it or has `reached` an index. Dropping the stream stops the work there.
    async fn scan(
        &self,
        endpoint: &str,
        vgroup: VgroupId,
        reached: Option<Reached>,
        request: ScanRequest,
    ) -> std::result::Result<Result<RowStream>, Unreachable>;

    /// From now on requests to `endpoint` go to `service`, until it is gone.
    fn serve(&self, endpoint: &str, service: Weak<dyn Service>);

    /// From now on every request says that `caller` asks.
    fn introduce(&self, caller: Caller);
}

/// Who answers other dnodes.
#[async_trait]
pub trait Service: Send + Sync {
    /// Answers a request of `caller`, or refuses a caller who does not belong here.
    async fn answer(&self, caller: &Caller, request: Request) -> Response;

    /// Scans a vgroup that this dnode leads, or whose replica here has `reached` an index, for `caller`.
    async fn scan(
        &self,
        caller: &Caller,
        vgroup: VgroupId,
        reached: Option<Reached>,
        request: ScanRequest,
    ) -> Result<RowStream>;
}

/// Pieces of a file that travel in one message.
pub(crate) const PART_BYTES: usize = 1 << 20;

impl From<VnodeStatus> for PeerVnode {
    fn from(vnode: VnodeStatus) -> Self {
        Self {
            vgroup: vnode.vgroup,
            role: vnode.role,
            role_ms: vnode.role_ms,
            start_ms: vnode.start_ms,
            restored: vnode.restored,
            tables: vnode.tables,
            memtable_rows: vnode.memtable_rows,
            disk_bytes: vnode.disk_bytes,
            applied: vnode.applied,
        }
    }
}

impl From<PeerVnode> for VnodeStatus {
    /// Of an unknown dnode: whoever asked knows which.
    fn from(vnode: PeerVnode) -> Self {
        Self {
            dnode: DnodeId::default(),
            vgroup: vnode.vgroup,
            role: vnode.role,
            role_ms: vnode.role_ms,
            start_ms: vnode.start_ms,
            restored: vnode.restored,
            tables: vnode.tables,
            memtable_rows: vnode.memtable_rows,
            disk_bytes: vnode.disk_bytes,
            applied: vnode.applied,
            fault: None,
        }
    }
}

impl From<Status> for PeerStatus {
    fn from(status: Status) -> Self {
        let mnode = status.mnodes.iter().find(|mnode| mnode.dnode == status.dnode);
        let reboot_ms = status.dnodes.iter().find(|own| own.dnode == status.dnode).map_or(0, |own| own.reboot_ms);
        Self {
            mnode: mnode.map(|mnode| (mnode.role.clone(), mnode.status.clone(), mnode.role_ms)),
            vnodes: status.vnodes.into_iter().map(PeerVnode::from).collect(),
            reboot_ms,
            compacts: status.compacts,
        }
    }
}
