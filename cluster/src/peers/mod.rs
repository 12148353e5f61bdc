//! The interface between dnodes: the messages ([`Request`], [`Response`]), the client side ([`Network`]) and the server
//! side ([`Service`]).
//!
//! All messages are serializable. [`local::LocalNetwork`] serializes them too, so that tests exercise the same bytes as
//! a real network.

#[cfg(test)]
mod compatibility;
pub(crate) mod lanes;
pub mod links;
#[cfg(test)]
pub mod local;
pub mod locks;
pub mod recovery;
pub mod wire;

use std::sync::Weak;

use futures::future::BoxFuture;
use model::catalog::{CatalogChange, CatalogOutcome};
use model::command::ApplyOutcome;
use model::connection::{CancelScope, Connection};
use model::plane::{CompactStatus, MoveStatus, Status, VnodeStatus};
use model::scan::{RowStream, ScanRequest};
use model::{DnodeId, Result, TimeRange, Value, VgroupId};
use serde::{Deserialize, Serialize};
use storage::wal::Position;

use crate::identity::Identity;
pub use model::error::remote_error::RemoteError;

/// A request from one dnode to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// A Raft message for replica `replica` of `group`. The dnode rejects it if it hosts a different replica of that
    /// group.
    Raft {
        /// The Raft group.
        group: VgroupId,
        /// The id of the receiving replica.
        replica: u64,
        /// The Raft message.
        call: RaftCall,
    },
    /// Asks the leader of the mnode group to apply one catalog change.
    Define(CatalogChange),
    /// Asks the leader of a group for the log index that must be applied before a read that starts now.
    Barrier(VgroupId),
    /// Asks the leader of a vgroup to look up tables by name.
    Lookup {
        /// The vgroup in which to look up the tables.
        vgroup: VgroupId,
        /// The table names.
        names: Vec<String>,
    },
    /// Asks the leader of a vgroup to apply that vgroup's part of a write.
    Write {
        /// The vgroup to write to.
        vgroup: VgroupId,
        /// The encoded changes to write: the part of a client's write that belongs to this vgroup.
        share: Vec<u8>,
    },
    /// Runs FLUSH or TRIM on one vnode of the receiving dnode.
    Maintain {
        /// The vgroup of the vnode.
        vgroup: VgroupId,
        /// The operation to run.
        work: Maintenance,
    },
    /// Runs COMPACT on one vnode of the receiving dnode.
    Compact {
        /// The id of the COMPACT job.
        id: u64,
        /// The vgroup of the vnode.
        vgroup: VgroupId,
        /// The time range to compact.
        range: TimeRange,
    },
    /// Cancels the receiving dnode's part of a COMPACT job (KILL COMPACT).
    KillCompact(u64),
    /// Requests the status of the receiving dnode.
    Status,
    /// Asks any member to add the calling dnode to the cluster.
    Join {
        /// The `host:port` of the joining dnode.
        endpoint: String,
        /// The maximum number of vnodes on the joining dnode.
        support_vnodes: u32,
        /// The random id of the joining dnode's data directory; see [`Identity::uuid`].
        uuid: u128,
        /// The join token, which the operator has configured on both dnodes.
        token: String,
    },
    /// Requests the progress of the replica moves in the vgroups that the receiving dnode leads.
    Moving,
    /// Asks the leader of a vgroup to transfer leadership to another replica.
    HandOver {
        /// The vgroup.
        vgroup: VgroupId,
        /// The replica that should become the leader.
        replica: u64,
    },
    /// Requests the client connections of the receiving dnode.
    Connections,
    /// Cancels a statement or terminates a session on the receiving dnode.
    Stop {
        /// The backend process id of the session.
        backend: i32,
        /// Selects whether a statement or the whole session is stopped.
        what: CancelScope,
    },
    /// Invites an arbitrator, which may not belong to any cluster yet, to join this one.
    Invite {
        /// The `host:port` of the dnode through which the arbitrator should join.
        first_ep: String,
    },
    /// A batch of heartbeats from several groups. Each is handled like a [`Request::Raft`].
    Heartbeats(Vec<Heartbeat>),
    /// Requests the version and the clock of the receiving dnode. The first release does not support this request.
    Hello,
    /// A task for a backup, a WAL archive or a standby.
    Recovery(recovery::RecoveryTask),
    /// Asks the leader of a vgroup for the log index that a follower must have applied to serve an up-to-date read
    /// ([`ReadIndex`]).
    Mark(VgroupId),
    /// Looks up tables like [`Request::Lookup`], but on a replica that need not be the leader.
    LookupNear {
        /// The vgroup in which to look up the tables.
        vgroup: VgroupId,
        /// The replica to read from, and the log index that it must have applied.
        reached: FollowerReadTarget,
        /// The table names.
        names: Vec<String>,
    },
    /// The heartbeats of all quiescent vgroups that the caller leads and that have a replica on the receiving dnode.
    QuietHeartbeats(Vec<QuiescentHeartbeat>),
    /// Takes, renews or releases locks on the leader of a vgroup.
    Lock(VgroupId, locks::LockRequest),
    /// Writes like [`Request::Write`], but only if the leader still has the writer's locks.
    GuardedWrite {
        /// The vgroup to write to.
        vgroup: VgroupId,
        /// The encoded changes to write.
        share: Vec<u8>,
        /// The lease of the writer's locks.
        lease: model::lock::LeaseId,
    },
    /// Delivers notifications to the sessions of the receiving dnode. The response is [`Response::Maintained`].
    Notify(NotificationBatch),
    /// Checks that the receiver has the caller's `join_token`.
    CheckToken,
    /// Returns or resets the statistics of statements.
    Statistics(model::statements::StatisticsRequest),
    /// Asks for the locks of a vgroup, which the caller now leads in this term.
    TakeLocks(VgroupId, u64),
    /// Asks for the writer id of the receiving process, as a [`Response::Index`]. Needs the same level.
    WriterId,
    /// Asks the receiver to fetch the status of another dnode.
    StatusOf(DnodeId),
    /// Asks how many more series the receiver accepts, as a [`Response::Index`].
    FreeSeries,
    /// Asks for the runs of policies.
    PolicyRuns,
    /// Checks a link. The receiver sends the padding back.
    Probe(String),
    /// Requests the status of the receiver together with its [`DnodeReport`]. Needs the same level.
    Report,
    /// Announces DDL at this index of the mnode group's log. The receiver answers [`Response::Maintained`] when it has
    /// applied it, or has waited in vain. Needs the same level.
    Announce(u64),
    /// Writes like [`Request::Write`] or [`Request::GuardedWrite`], unless the sender may have given up. Needs the same
    /// level.
    ExpiringWrite {
        /// The vgroup to write to.
        vgroup: VgroupId,
        /// The encoded changes to write.
        share: Vec<u8>,
        /// The lease of the writer's locks, if it has any.
        lease: Option<model::lock::LeaseId>,
        /// The time on the receiver's clock from which it must not propose the write.
        expiry: ProcessTime,
    },
    /// Asks for the time in milliseconds that the receiver has accepted. The [`Response::Index`] is 0 if it has none.
    /// Needs `RELEASE_2_0`.
    AgreedTime,
}

/// Consecutive notifications from one dnode to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NotificationBatch {
    /// The writer id of the sending process, whose sequence numbers start at 0.
    pub writer: u128,
    /// The sequence number after the last acknowledged one. Those from here to `first` were discarded.
    pub acknowledged: u64,
    /// The sequence number of the first notification.
    pub first: u64,
    /// The notifications, oldest first.
    pub notifications: Vec<model::notification::Notification>,
}

/// Informs a follower that the leader of its quiescent vgroup is alive and has no new entries.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct QuiescentHeartbeat {
    /// The vgroup.
    pub group: VgroupId,
    /// The replica id of the follower that receives the heartbeat.
    pub replica: u64,
    /// The position of the leader's last log entry. The entry is always from the leader's current term, so its position
    /// also tells the follower the leader's term and replica id.
    pub last: Position,
}

/// The read index of a vgroup, as reported by its leader for follower reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadIndex {
    /// A log index that covers every write acknowledged before the request.
    pub index: u64,
    /// The ids of the replicas that can serve a follower read: voters that hold rows and are caught up with the leader.
    pub replicas: Vec<u64>,
}

/// The replica that a follower read is addressed to, and the log index that it must have applied.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FollowerReadTarget {
    /// The id of the replica. The dnode rejects the read if it hosts a different replica.
    pub replica: u64,
    /// The log index that the replica must have applied.
    pub index: u64,
}

/// A message that a leader sends to a replica when it has no entries to replicate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The Raft group.
    pub group: VgroupId,
    /// The id of the receiving replica.
    pub replica: u64,
    /// The encoded empty append request; see [`RaftCall::Append`].
    pub append: Vec<u8>,
}

impl From<Heartbeat> for Request {
    fn from(heartbeat: Heartbeat) -> Self {
        Self::Raft { group: heartbeat.group, replica: heartbeat.replica, call: RaftCall::Append(heartbeat.append) }
    }
}

/// A message between two replicas of a group. The payloads are encoded by `raft::messages`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RaftCall {
    /// Append entries, or a heartbeat.
    Append(Vec<u8>),
    /// Requests a vote.
    Vote(Vec<u8>),
    /// Asks whether a vote would be granted.
    PreVote(Vec<u8>),
    /// Transfers leadership.
    Transfer(Vec<u8>),
    /// One part of a snapshot file.
    SnapshotPart(SnapshotPart),
    /// Installs a snapshot after all of its parts were sent.
    SnapshotInstall {
        /// The id of the snapshot transfer.
        transfer: u64,
        /// The sender's encoded Raft vote (term and node id), by which the receiver checks that it is the current
        /// leader.
        vote: Vec<u8>,
        /// The encoded snapshot metadata.
        meta: Vec<u8>,
        /// The number of parts that were sent.
        parts: u64,
    },
    /// Requests the leader's last log id, for a replica that may have lost unsynced entries.
    LastLogId,
    /// Asks whether the replica is the leader and where its log ends.
    Standing,
    /// Begins the transfer of a snapshot, and asks how many bytes of each file an earlier attempt has delivered. Counts
    /// as the first part.
    SnapshotOffer {
        /// The id of the snapshot transfer.
        transfer: u64,
        /// The id of the sending replica.
        sender: u64,
        /// All files of the snapshot.
        files: Vec<SnapshotFile>,
    },
}

/// One file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SnapshotFile {
    /// The file's path within the snapshot.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// If the file never changes, its inode and its modification time in seconds and nanoseconds on the sender's disk.
    pub origin: Option<(u64, i64, i64)>,
}

/// One part of a snapshot file, sent to another dnode.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// The id of the transfer, chosen by the sender. A new id discards the parts of an earlier transfer.
    pub transfer: u64,
    /// The file's path within the snapshot. It must not contain a `..` component.
    pub file: String,
    /// The byte offset of this part in the file.
    pub offset: u64,
    /// The contents of this part.
    pub bytes: Vec<u8>,
    /// CRC-32C of `bytes`.
    pub checksum: u32,
    /// The number of parts sent before this one in the transfer.
    pub number: u64,
}

/// A maintenance operation on one vnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Maintenance {
    /// Flushes the memtable to disk.
    Flush,
    /// Deletes data that is older than KEEP.
    Trim,
    /// Erases what COMPACT has left of a database's deleted rows. It concerns the whole dnode, whatever the vgroup.
    /// Needs `RELEASE_2_0`.
    Erase(model::DatabaseId),
}

/// The response to a [`Request`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Response {
    /// The encoded response to a [`Request::Raft`].
    Raft(Vec<u8>),
    /// The response to [`Request::Define`]: the result of the change and its log index.
    Defined(std::result::Result<(CatalogOutcome, u64), RemoteError>),
    /// The response to [`Request::Barrier`]: the log index that must be applied before the read may start.
    Index(u64),
    /// The response to [`Request::Lookup`], with one element per name.
    Found(Vec<Option<FoundTable>>),
    /// The response to [`Request::Write`].
    Written(WriteOutcome),
    /// The response to [`Request::Maintain`], [`Request::Compact`], [`Request::KillCompact`], [`Request::HandOver`] and
    /// [`Request::Invite`].
    Maintained,
    /// The response to [`Request::Status`].
    Status(PeerStatus),
    /// The response to [`Request::Join`]: the identity assigned to the new dnode.
    Joined(Identity),
    /// The dnode does not lead the group. Contains the leader's endpoint, if it is known.
    NotLeader(Option<String>),
    /// The request could not be served.
    Failed(RemoteError),
    /// The response to [`Request::Moving`].
    Moving(Vec<MoveStatus>),
    /// The response to [`Request::Connections`].
    Connections(Vec<Connection>),
    /// The response to [`Request::Stop`]: whether the session or statement existed.
    Stopped(bool),
    /// The responses to [`Request::Heartbeats`], in the order of the heartbeats.
    Heartbeats(Vec<Response>),
    /// The response to [`Request::Hello`].
    Hello(Hello),
    /// The response to [`Request::Recovery`].
    Recovery(recovery::TaskResponse),
    /// The response to [`Request::Mark`]: the log index that a follower read must wait for, and the replicas that can
    /// serve it.
    Mark(ReadIndex),
    /// The response to [`Request::QuietHeartbeats`]: whether each heartbeat was accepted, in order.
    QuietHeartbeats(Vec<bool>),
    /// The response to [`Request::Lock`], or `None` if the lease has ended.
    Lock(Option<locks::LockReply>),
    /// The response to [`Request::Statistics`].
    Statistics(model::statements::StatementStatistics),
    /// The response to [`Request::TakeLocks`], or `None` if the dnode granted no locks in the previous term.
    Locks(Option<locks::LockHandover>),
    /// The response to [`Request::PolicyRuns`].
    PolicyRuns(Vec<model::policy::JobHistory>),
    /// The response to [`Request::Probe`].
    Probe(String),
    /// The response to [`Request::Report`].
    Report(PeerStatus, DnodeReport),
}

/// The version and the clock reading that a dnode reports to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The dnode's software version.
    pub version: String,
    /// The newest feature level that the dnode supports; see [`model::feature_level`].
    pub level: u32,
    /// The dnode's time, in milliseconds since the epoch.
    pub now_ms: i64,
}

/// Identifies the dnode that sends a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// The identity of the calling dnode.
    pub identity: Identity,
    /// The newest feature level that the caller supports; see [`model::feature_level`].
    pub supported_level: u32,
    /// The feature level that the calling dnode believes the cluster to be at. Its requests may use features up to this
    /// level.
    pub cluster_level: u32,
    /// The digest of the caller's `join_token`.
    pub token: Option<TokenDigest>,
}

/// The SHA-256 digest of a `join_token`.
pub type TokenDigest = [u8; 32];

/// The outcome of asking a vgroup's leader to apply that vgroup's part of a write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WriteOutcome {
    /// The batch was committed. Contains the result of applying it.
    Applied(ApplyOutcome),
    /// The batch was rejected before it was proposed.
    Refused(RemoteError),
    /// The batch was proposed, but the dnode does not know whether it was committed.
    Unknown(String),
    /// The batch was not proposed, because it was a [`Request::ExpiringWrite`] that came too late.
    Expired,
}

/// A table that a lookup found in its vgroup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FoundTable {
    /// The id of the table's relation.
    pub suid: model::Suid,
    /// The table's id, which is unique in the cluster.
    pub uid: u64,
    /// The values of the tags that are not NULL.
    pub tags: Vec<(model::ColumnId, Value)>,
    /// The creation time, in milliseconds since the epoch.
    pub created_ms: i64,
}

/// The status that a dnode reports about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The status of each vnode on the dnode.
    pub vnodes: Vec<PeerVnode>,
    /// The role and status of the dnode's mnode, if it has one, and the time at which it took that role.
    pub mnode: Option<(String, String, i64)>,
    /// The start time of the dnode, in milliseconds since the epoch.
    pub reboot_ms: i64,
    /// The COMPACT jobs that are running on the dnode.
    pub compacts: Vec<CompactStatus>,
}

/// A dnode's report of its own problems.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DnodeReport {
    /// Its active alerts.
    pub alerts: Vec<model::catalog::moves::Alert>,
    /// Its broken vnodes, each with the reason.
    pub vnode_faults: Vec<(VgroupId, String)>,
    /// Whether its disk is full.
    pub is_full: bool,
    /// Whether it has recently been unfit to lead.
    pub has_given_way: bool,
    /// Whether its certificate for other dnodes has expired, so that they cannot connect to it anew.
    pub has_expired_certificate: bool,
    /// The highest index that it has heard of through [`Request::Announce`], or from another report.
    pub definitions_index: u64,
    /// The time at which it made this report.
    pub time: ProcessTime,
}

/// A reading of the monotonic clock of one process.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ProcessTime {
    /// The wall clock time at which the process started, which tells it from its predecessors.
    pub start_ms: i64,
    /// The time since then.
    pub elapsed: std::time::Duration,
}

impl PeerStatus {
    /// Returns `ready`, `stopping` or `stalled`. The status of the mnode stands for that of its whole dnode.
    pub(crate) fn state(&self) -> &str {
        self.mnode.as_ref().map_or("offline", |(_, status, _)| status)
    }

    /// Returns whether the dnode could serve clients as the leader of a group.
    pub(crate) fn can_lead(&self, group: VgroupId) -> bool {
        let follows = |vnode: &PeerVnode| vnode.vgroup == group && vnode.role == "follower";
        self.state() == "ready" && (group == VgroupId::MNODE || self.vnodes.iter().any(follows))
    }
}

/// The status that a dnode reports about one vnode. The fields are those of [`model::plane::VnodeStatus`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are documented at VnodeStatus")]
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

/// The error for a dnode that cannot be reached, or that disconnected before it responded.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{endpoint} cannot be reached: {why}")]
pub struct Unreachable {
    /// The endpoint of the dnode.
    pub endpoint: String,
    /// The cause, for the log.
    pub why: String,
    /// Whether the request may have been delivered. If so, it is unknown whether it took effect.
    pub sent: bool,
}

/// Sends requests to other dnodes.
pub trait Network: Send + Sync {
    /// Sends a request to the dnode at `endpoint` and waits for the response.
    fn call<'a>(
        &'a self,
        endpoint: &'a str,
        request: Request,
    ) -> BoxFuture<'a, std::result::Result<Response, Unreachable>>;

    /// Returns whether `endpoint` accepts connections, even if requests to it fail, as with wrong TLS settings.
    fn is_listening<'a>(&'a self, _endpoint: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }

    /// Sends a heartbeat like [`Network::call`], but may delay it a few milliseconds to batch it with others for the
    /// same dnode.
    fn send_heartbeat<'a>(
        &'a self,
        endpoint: &'a str,
        heartbeat: Heartbeat,
    ) -> BoxFuture<'a, std::result::Result<Response, Unreachable>> {
        Box::pin(async move { self.call(endpoint, heartbeat.into()).await })
    }

    /// Scans a vgroup on the dnode at `endpoint`. If `reached` is `None`, that dnode must be the leader. Otherwise
    /// `reached` names the replica to read and the log index that it must have applied. Dropping the stream cancels the
    /// remote scan.
    fn scan<'a>(
        &'a self,
        endpoint: &'a str,
        vgroup: VgroupId,
        reached: Option<FollowerReadTarget>,
        request: ScanRequest,
    ) -> BoxFuture<'a, std::result::Result<Result<RowStream>, Unreachable>>;

    /// Routes incoming requests for `endpoint` to `service`, until the service is dropped.
    fn serve(&self, endpoint: &str, service: Weak<dyn Service>);

    /// Sets the caller identity that is sent with all later requests.
    fn set_caller(&self, caller: Caller);

    /// Checks the links to the other dnodes, so that requests can avoid those that fail. Never returns.
    fn monitor_links(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    /// Returns the links that have failed their last check.
    fn link_faults(&self) -> links::LinkFaults {
        links::LinkFaults::new()
    }
}

/// Handles requests from other dnodes.
pub trait Service: Send + Sync {
    /// Handles a request from `caller`. Rejects a caller that does not belong to this cluster.
    fn handle_request<'a>(&'a self, caller: &'a Caller, request: Request) -> BoxFuture<'a, Response>;

    /// Returns the member of the cluster that has this endpoint.
    fn find_dnode(&self, _endpoint: &str) -> Option<model::DnodeId> {
        None
    }

    /// Returns the endpoints of the other dnodes, if all of them can answer probes and serve as relays.
    fn list_peers(&self) -> Vec<String> {
        Vec::new()
    }

    /// Fails unless `caller` may read data on this dnode.
    fn authorize(&self, _caller: &Caller) -> Result<()> {
        Err(model::error!(CannotConnectNow, "this dnode serves no queries"))
    }

    /// Scans a vgroup for `caller`. If `reached` is `None`, this dnode must be the leader. Otherwise `reached` names
    /// the replica to read and the log index that it must have applied.
    fn scan<'a>(
        &'a self,
        caller: &'a Caller,
        vgroup: VgroupId,
        reached: Option<FollowerReadTarget>,
        request: ScanRequest,
    ) -> BoxFuture<'a, Result<RowStream>>;
}

/// The maximum size of one snapshot part, in bytes.
pub(crate) const SNAPSHOT_PART_BYTES: usize = 1 << 20;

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
    /// Converts a peer's vnode status and leaves `dnode` at its default. The caller knows which dnode it asked, and
    /// must set that field.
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
        let reboot_ms =
            status.dnodes.iter().find(|dnode| dnode.dnode == status.dnode).map_or(0, |dnode| dnode.reboot_ms);
        Self {
            mnode: mnode.map(|mnode| (mnode.role.clone(), mnode.status.clone(), mnode.role_ms)),
            vnodes: status.vnodes.into_iter().map(PeerVnode::from).collect(),
            reboot_ms,
            compacts: status.compacts,
        }
    }
}
