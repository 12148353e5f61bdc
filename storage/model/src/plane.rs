//! The waist: all that the language knows of the cluster, and all that the cluster offers the language.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::backup::{BackupStatus, Order, Progress};
use crate::catalog::{Catalog, CatalogChange, Defined};
use crate::connection::{Connection, Stop};
use crate::error::{Error, Result};
use crate::id::{DatabaseId, DnodeId, VgroupId};
use crate::moves::Alert;
use crate::replication;
use crate::scan::{RowStream, ScanRequest};
use crate::schema::Table;
use crate::time::TimeRange;
use crate::verification::{Finding, Verification};
use crate::write::{Outcome, WriteBatch};

/// Metadata, rows and commands of a cluster, from the view of one dnode.
#[async_trait]
pub trait DataPlane: Send + Sync {
    /// The newest metadata that this dnode has applied. Cheap: a pointer.
    fn catalog(&self) -> Arc<Catalog>;

    /// Why that may be old: `CannotConnectNow` if the metadata have had no leader for some seconds.
    fn leaderless(&self) -> Option<Error> {
        None
    }

    /// What each name means in `database`: relations from the catalog, children from the vgroups that own the names.
    /// Reflects every create that was acknowledged before the call. None for a name that is nothing.
    ///
    /// # Errors
    ///
    /// `CannotConnectNow` while a vgroup has no leader.
    async fn lookup(&self, database: DatabaseId, names: &[String]) -> Result<Vec<Option<Table>>>;

    /// Waits until this dnode has applied everything that the mnode group had committed at the call, and gives that
    /// catalog. An unknown object costs one such barrier before it is an error.
    ///
    /// # Errors
    ///
    /// `CannotConnectNow` while the mnode group has no leader.
    async fn refresh(&self) -> Result<Arc<Catalog>>;

    /// Replicates one step of DDL and returns when this dnode's own catalog has reached it.
    ///
    /// # Errors
    ///
    /// Whatever the catalog refuses; `StatementCompletionUnknown` if nobody knows.
    async fn define(&self, change: CatalogChange) -> Result<Defined>;

    /// Writes. The outcome says per vgroup what became of its share.
    ///
    /// # Errors
    ///
    /// Only if nothing was proposed to any vgroup.
    async fn write(&self, batch: WriteBatch) -> Result<Outcome>;

    /// Reads one vgroup, reflecting every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// `CannotConnectNow` while the vgroup has no leader.
    async fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> Result<RowStream>;

    /// The same plane, but that [`DataPlane::scan`] and [`DataPlane::lookup`] may lack what was acknowledged up to `staleness` before
    /// the call, and so are answered by near replicas. None if there are no such.
    fn near(&self, _staleness: Duration) -> Option<Arc<dyn DataPlane>> {
        None
    }

    /// Of such a plane: where the near replica is that has answered its last scan of a vgroup.
    fn answered_near(&self) -> BTreeMap<VgroupId, DnodeId> {
        BTreeMap::new()
    }

    /// By how many milliseconds the clock of this machine is ahead of the time that can be believed, from which KEEP counts: 0 while
    /// it is right.
    fn ahead_ms(&self) -> i64 {
        0
    }

    /// Runs a command of operation.
    ///
    /// # Errors
    ///
    /// As the command says.
    async fn admin(&self, command: Command) -> Result<Reply>;
}

/// A command of operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// FLUSH DATABASE: every memtable to disk.
    Flush(DatabaseId),
    /// COMPACT DATABASE: merge runs, free the space of deleted rows. Answered when it is done.
    Compact {
        /// Which database.
        database: DatabaseId,
        /// Which times, in its ticks; rows without a time belong to the range of all times only.
        range: TimeRange,
    },
    /// KILL COMPACT: end the one of this number soon.
    KillCompact(u64),
    /// TRIM DATABASE: drop what is older than KEEP.
    Trim(DatabaseId),
    /// BALANCE VGROUP LEADER: spread the leaders of all vgroups, or those of one database, over the dnodes that carry them.
    BalanceLeaders(Option<DatabaseId>),
    /// The state of vnodes, mnodes and dnodes.
    Status,
    /// Which version each dnode runs.
    Versions,
    /// What is wrong now, beside what the catalog tells.
    Alerts,
    /// Who is connected to any dnode.
    Connections,
    /// KILL QUERY, KILL CONNECTION: end what a session does, or the session.
    Stop {
        /// Where it is connected.
        dnode: DnodeId,
        /// Its process id there.
        backend: i32,
        /// What of it.
        what: Stop,
    },
    /// A statement about backups, archives of the log or a standby.
    Recovery(Order),
    /// A statement about what is taken from another cluster.
    Replication(replication::Order),
    /// How far that is.
    ReplicationProgress,
    /// SUBSCRIBE: the question of a sink, which only clusters understand.
    Subscribe(Vec<u8>),
    /// VERIFY REPLICA.
    VerifyReplica(Verification),
}

/// The answer to a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Done.
    Done,
    /// To [`Command::Status`].
    Status(Status),
    /// To [`Command::Versions`]: those of the dnodes that answer.
    Versions(Vec<DnodeVersion>),
    /// To [`Command::Alerts`]: what the dnode that was asked sees.
    Alerts(Vec<Alert>),
    /// To [`Command::Connections`]: those of the dnodes that answer.
    Connections(Vec<Connection>),
    /// To [`Order::List`], the oldest first.
    Backups(Vec<BackupStatus>),
    /// To [`Order::Progress`], of each dnode that answers.
    Progress(Vec<Progress>),
    /// Done, and the user should know this of it.
    Notes(Vec<String>),
    /// To [`Command::ReplicationProgress`].
    ReplicationProgress(Vec<replication::Progress>),
    /// To [`Command::Subscribe`].
    Subscribed(Vec<u8>),
    /// To [`Command::VerifyReplica`].
    Findings(Vec<Finding>),
    /// To [`Order::ListDdl`], the oldest first.
    ArchivedDdl(Vec<crate::ddl_log::ArchivedDdl>),
}

/// What the cluster looks like from this dnode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Which dnode answers.
    pub dnode: DnodeId,
    /// Every vnode that it knows of.
    pub vnodes: Vec<VnodeStatus>,
    /// Every replica of the mnode group.
    pub mnodes: Vec<MnodeStatus>,
    /// Every dnode.
    pub dnodes: Vec<DnodeStatus>,
    /// Every vnode that is being compacted, or waits for it.
    pub compacts: Vec<CompactStatus>,
    /// Every vgroup whose replicas are being changed, as its leader sees it.
    pub moves: Vec<MoveStatus>,
}

/// How far a vgroup is whose replicas are being changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    /// Which vgroup.
    pub vgroup: VgroupId,
    /// `copy` (new replicas catch up), `vote` (the voters change), `remove` (old replicas go).
    pub stage: String,
    /// Bytes of the snapshots and logs that new replicas need; an estimate.
    pub bytes: u64,
    /// Bytes of them that they have.
    pub done: u64,
    /// Entries that the last of the new replicas lacks.
    pub lag: u64,
}

/// One vnode of a COMPACT DATABASE under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactStatus {
    /// Which COMPACT.
    pub id: u64,
    /// Of which database.
    pub database: DatabaseId,
    /// Where the vnode is.
    pub dnode: DnodeId,
    /// Which vnode.
    pub vgroup: VgroupId,
    /// Milliseconds since the epoch of the start of the COMPACT.
    pub start_ms: i64,
    /// Buckets of time that have to be merged; 0 before it is this vnode's turn.
    pub buckets: u64,
    /// Buckets that are merged.
    pub finished: u64,
    /// Bytes that have to be read.
    pub bytes: u64,
    /// Bytes that were read.
    pub done: u64,
    /// Whether it is this vnode's turn, or was.
    pub started: bool,
}

/// One replica of a vgroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VnodeStatus {
    /// Its dnode.
    pub dnode: DnodeId,
    /// Its vgroup.
    pub vgroup: VgroupId,
    /// leader, follower, candidate, unsynced, offline.
    pub role: String,
    /// Milliseconds since the epoch of the last change of role.
    pub role_ms: i64,
    /// Milliseconds since the epoch when it was opened.
    pub start_ms: i64,
    /// Whether it has applied all that was in its log at the start.
    pub restored: bool,
    /// Tables that it holds.
    pub tables: u64,
    /// Rows in memtables.
    pub memtable_rows: u64,
    /// Bytes on disk.
    pub disk_bytes: u64,
    /// Last applied log index.
    pub applied: u64,
    /// Why it does not serve as it should, if it is on the dnode that answers.
    pub fault: Option<String>,
}

/// One replica of the mnode group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MnodeStatus {
    /// Its dnode.
    pub dnode: DnodeId,
    /// leader, follower, candidate.
    pub role: String,
    /// ready, unsynced, offline.
    pub status: String,
    /// Milliseconds since the epoch of the last change of role.
    pub role_ms: i64,
}

/// What a dnode runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnodeVersion {
    /// Which.
    pub dnode: DnodeId,
    /// Its version.
    pub version: String,
    /// The newest level that it knows, see [`crate::level`].
    pub level: u32,
}

/// One dnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnodeStatus {
    /// Which.
    pub dnode: DnodeId,
    /// ready, offline.
    pub status: String,
    /// Milliseconds since the epoch of its start.
    pub reboot_ms: i64,
    /// Why it is offline.
    pub note: String,
}
