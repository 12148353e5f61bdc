//! The messages that dnodes exchange for backups, WAL archives, standbys and replication between clusters. Every task
//! is safe to retry.

use archive::{Blob, RunBackup, VgroupBackup};
use model::backup::BackupProgress;
use model::command::{Position, ReaderAck};
use model::pair::{HashRange, ReplicationPosition};
use model::{DatabaseId, VgroupId};
use serde::{Deserialize, Serialize};
use storage::vnode::{Cursor, PullRequest, ReplicationState};

/// A backup, archive, standby or replication task that one dnode asks another to run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RecoveryTask {
    /// Asks the leader of a vgroup for its log position, and whether anything was written after the given entry.
    InspectLog(VgroupId, Option<Position>),
    /// Asks the leader of a vgroup to record a log reader's progress in the log.
    AckReader(VgroupId, ReaderAck),
    /// Asks any replica to upload log entries for an archive segment. Fails with 40001 if the replica lacks them.
    UploadLog {
        /// The URL of the object store.
        url: String,
        /// The timeline in the object store.
        timeline: u64,
        /// The number of the archive segment.
        cut: u64,
        /// The last entry that is already archived.
        after: Position,
        /// The point in the log at which the segment ends.
        reach: LogBound,
    },
    /// Pins the files of these vnodes for a backup, and retains their logs.
    Export(BackupAttempt, Vec<VgroupId>),
    /// Uploads the pinned vnodes, each with its log up to the given bound. The listed runs are already stored by
    /// earlier backups.
    Upload(BackupAttempt, Vec<LogBound>, Vec<RunBackup>),
    /// Asks the leader of a standby's vgroup to append archived entries of the source to its log.
    Replay {
        /// The standby's vgroup.
        vgroup: VgroupId,
        /// The source vgroup that wrote the entries.
        source: VgroupId,
        /// The blobs that contain the entries.
        log: Vec<Blob>,
    },
    /// Asks the leader of the mnode group to write an archive segment now.
    WriteSegment(DatabaseId),
    /// Asks the leader of a standby's mnode group to replay what the object store has.
    CatchUp,
    /// Requests the progress of the backups and restores on the receiving dnode.
    Progress,
    /// Asks the leader of a source vgroup for the next page of changes for its sink.
    ExportChanges(VgroupId, Box<PageRequest>),
    /// Asks the leader of a source vgroup to respond once the sink has all writes made so far.
    AwaitSink(VgroupId),
    /// Asks the leader of a source vgroup for its latest log index and version.
    Head(VgroupId),
    /// Asks the leader of a sink vgroup for the replication progress of the tables in this hash range.
    SinkProgress(VgroupId, HashRange),
    /// Asks the leader of the mnode group to respond once the remote WAL has all entries applied so far.
    AwaitRemoteWal(DatabaseId),
    /// Asks a dnode to bring its catalog up to date before it responds.
    Refresh,
    /// Asks the leader of a vgroup to bring its catalog up to date before it responds.
    RefreshLeader(VgroupId),
    /// Asks the leader of a vgroup to report its replication links.
    Pairing(VgroupId),
    /// Asks the leader of a vgroup to advance its clock to this version.
    AdvanceClock(VgroupId, u64),
}

/// A sink's request for the next page of changes from a source vgroup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PageRequest {
    /// Selects the changes that the sink needs.
    pub request: PullRequest,
    /// The highest version that the sink knows.
    pub known_version: u64,
}

/// The response to a [`PageRequest`]: one page of changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChangePage {
    /// The page, encoded as a log entry. Empty if there are no new changes.
    pub entry: Vec<u8>,
    /// The position of the next page, or `None` if this page is the last of the round.
    pub cursor: Option<Cursor>,
    /// An upper bound on the versions in the page.
    pub latest: u64,
}

/// The replication progress of a sink vgroup for a range of tables.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct SinkProgress {
    /// The replication position, or `None` until the initial copy is complete.
    pub mark: Option<ReplicationPosition>,
    /// The replication lag in milliseconds: the sink has all writes that were acknowledged longer ago than this.
    pub lag_ms: Option<i64>,
    /// The number of rows that the vgroup has received, for all of its tables.
    pub rows: u64,
}

/// Identifies one attempt to run a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupAttempt {
    /// The transaction of the backup.
    pub transaction: u64,
    /// A random number that distinguishes attempts.
    pub number: u64,
}

/// Locates a consistent point in the log of a vgroup, by two bounds and a time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogBound {
    /// The vgroup.
    pub vgroup: VgroupId,
    /// The lower bound: the point is not before the entry with this index.
    pub lower: u64,
    /// The upper bound: the point is not after this entry.
    pub upper: Position,
    /// Within the bounds, the point is just before the first entry with a timestamp after this millisecond.
    pub time_ms: i64,
}

/// The response to a [`RecoveryTask`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum TaskResponse {
    /// The response to a task that has no result.
    Done,
    /// The response to [`RecoveryTask::InspectLog`].
    Seen(LogSummary),
    /// The response to [`RecoveryTask::UploadLog`]: the uploaded blobs and the position of their last entry.
    Shipped(Vec<Blob>, Position),
    /// The response to [`RecoveryTask::Upload`], with the number of newly uploaded bytes.
    Uploaded(Vec<VgroupBackup>, u64),
    /// The response to [`RecoveryTask::CatchUp`] when there is more to replay.
    Behind,
    /// The response to [`RecoveryTask::Progress`].
    Progress(Vec<BackupProgress>),
    /// The response to [`RecoveryTask::ExportChanges`].
    Given(ChangePage),
    /// The response to [`RecoveryTask::Head`].
    Head {
        /// The index of the last entry in the vgroup's log.
        index: u64,
        /// The version of the last change that a client made.
        written: u64,
    },
    /// The response to [`RecoveryTask::SinkProgress`].
    Taken(SinkProgress),
    /// The response to [`RecoveryTask::Pairing`].
    Pairing {
        /// The vgroup's replication state, or `None` if it has no link.
        pairing: Option<Box<ReplicationState>>,
        /// The version of the vgroup's last entry.
        clock: u64,
    },
}

/// The state of a vgroup's log, as its leader reports it for archiving.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogSummary {
    /// A position that covers all acknowledged writes.
    pub position: Position,
    /// The vgroup's epoch at `position`.
    pub epoch: u64,
    /// Whether there are new entries other than bookkeeping.
    pub has_changes: bool,
    /// Whether so much log is retained that an archive segment should be written without delay.
    pub is_urgent: bool,
}
