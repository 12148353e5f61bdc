//! The messages that dnodes exchange for backups, WAL archives, standbys and replication between clusters. Every task
//! is safe to retry.

use std::collections::BTreeMap;

use archive::{Blob, RunBackup, VgroupBackup};
use model::command::{Position, ReaderAck};
use model::recovery::backup::BackupProgress;
use model::replication::pair::{HashRange, ReplicationPosition};
use model::replication::partner::CatalogPosition;
use model::{DatabaseId, VgroupId};
use serde::{Deserialize, Serialize};
use storage::vnode::{Cursor, PullRequest, ReplicationState};

/// A backup, archive, standby or replication task that one dnode asks another to run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RecoveryTask {
    /// Asks the leader of a vgroup for its log position, and whether anything was written after the given entry.
    InspectLog(VgroupId, Option<Position>),
    /// Asks the leader of a vgroup to record how far a consumer, such as the WAL archiver, has read its log, so that
    /// those entries can be purged.
    AckReader(VgroupId, ReaderAck),
    /// Asks any replica to upload log entries for an archive segment. Fails with 40001 if the replica lacks them.
    UploadLog {
        /// The URL of the object store.
        url: String,
        /// The id of the timeline (sequence of WAL archive segments) to which the entries are uploaded.
        timeline: u64,
        /// The number of the archive segment.
        cut: u64,
        /// The last entry that is already archived.
        after: Position,
        /// The point in the log at which the segment ends.
        reach: LogBound,
    },
    /// The first step of a backup: asks a dnode to keep the current files and the logs of these vgroups from being
    /// deleted until they are uploaded.
    Export(BackupAttempt, Vec<VgroupId>),
    /// The second step of a backup: asks a dnode to upload the files kept by [`RecoveryTask::Export`], and each
    /// vgroup's log up to its bound. The last field lists data files that earlier backups have stored, which need no
    /// upload.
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
    /// Asks the leader of a standby's mnode group to replay the WAL archive segments that it has not applied yet.
    CatchUp,
    /// Requests the progress of the backups and restores on the receiving dnode.
    Progress,
    /// Asks the leader of a vgroup for the next batch of changes to replicate to another cluster.
    ExportChanges(VgroupId, Box<PageRequest>),
    /// Asks the leader of a source vgroup to respond once the sink has all writes made so far.
    AwaitSink(VgroupId),
    /// Asks the leader of a vgroup that is replicated to another cluster for its last log index, and the version
    /// (logical timestamp) of its last client write.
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
    /// Asks the leader of a vgroup to advance its logical clock, from which changes get their versions, to this value
    /// (ACCEPT CLOCK LEAD).
    AdvanceClock(VgroupId, u64),
    /// Asks a dnode to respond once the sink of this link has acknowledged the catalog with this index.
    AwaitDefinitions(u64, u64),
    /// A task of cold storage.
    Cold(ColdTask),
    /// Asks the leader of a vgroup to upload some tables for BACKUP TABLE.
    UploadTables(VgroupId, TableUpload),
    /// Asks the leader of the mnode group to decide on a sink's claim.
    ClaimLink(LinkClaim),
    /// Asks the leader of the mnode group to respond once no other copy of the sink with this cluster id claims a link.
    AwaitSoleSink(u64, CatalogPosition),
}

/// A sink's statement that it is running and uses a link.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LinkClaim {
    /// The id of the link.
    pub link: u64,
    /// A random id of the process that sends the claim.
    pub process: u64,
    /// The present position of the sink's catalog.
    pub position: CatalogPosition,
    /// The position that the source has recorded, if the sink has found it in its own history.
    pub follows: Option<CatalogPosition>,
}

/// One vgroup's part of BACKUP TABLE.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TableUpload {
    /// The id of the backup.
    pub backup: String,
    /// Its store and options.
    pub options: model::recovery::backup::BackupOptions,
    /// The tables of each relation.
    pub tables: BTreeMap<model::Suid, model::write::Tables>,
    /// The files that earlier backups have stored.
    pub before: Vec<RunBackup>,
}

/// A task of cold storage.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ColdTask {
    /// Asks the leader of a vgroup to offload all that is old enough, or else to compact the cold runs in a time range.
    Offload(VgroupId, Option<model::TimeRange>),
    /// Asks a replica to delete and download files as its log says up to this index.
    UpdateFiles(VgroupId, u64),
    /// Asks a dnode for a [`ColdReport`]. For a garbage collection, its replicas must first apply these indexes.
    Report(DatabaseId, Option<BTreeMap<VgroupId, u64>>),
    /// Asks the leader of the mnode group to collect garbage now.
    Collect(DatabaseId),
}

/// One dnode's use of a database's cold storage.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ColdReport {
    /// The fingerprint of its data directory.
    pub directory: [u8; 4],
    /// Its open replicas.
    pub replicas: BTreeMap<VgroupId, storage::vnode::ColdUsage>,
    /// The error of its last transfer or collection.
    pub failure: Option<String>,
}

/// A request from a replicating cluster for the next batch (page) of changes from one vgroup of its source.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PageRequest {
    /// Selects the changes that the sink needs.
    pub request: PullRequest,
    /// The highest version (logical timestamp of a change) that the requesting cluster has seen.
    pub known_version: u64,
}

/// The response to a [`PageRequest`]: one batch of changes to replicate to the requesting cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChangePage {
    /// The batch of changes, encoded as a log entry. Empty if there are no new changes.
    pub entry: Vec<u8>,
    /// The cursor with which to request the next batch of changes. `None` if this batch completes the transfer.
    pub cursor: Option<Cursor>,
    /// No change in this batch has a higher version (logical timestamp) than this.
    pub latest: u64,
}

/// The replication progress of a sink vgroup for a range of tables.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct SinkProgress {
    /// The point up to which the vgroup has applied the source cluster's changes. `None` while it is still copying the
    /// rows that existed when replication started.
    pub mark: Option<ReplicationPosition>,
    /// The replication lag in milliseconds: the sink has all writes that were acknowledged longer ago than this.
    pub lag_ms: Option<i64>,
    /// The number of rows that the vgroup has received, for all of its tables.
    pub rows: u64,
}

/// Identifies one attempt to run a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupAttempt {
    /// The id of the backup job, as SHOW TRANSACTIONS lists it.
    pub transaction: u64,
    /// A random number that distinguishes attempts.
    pub number: u64,
}

/// Specifies where in a vgroup's log a backup or archive segment ends: at the time `time_ms`, but no earlier than the
/// entry `lower` and no later than the entry `upper`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogBound {
    /// The vgroup.
    pub vgroup: VgroupId,
    /// The backup or archive segment includes the log at least up to this index.
    pub lower: u64,
    /// The backup or archive segment includes no log entry after this one.
    pub upper: Position,
    /// The cutoff time, in milliseconds since the epoch. Between `lower` and `upper`, the backup or archive segment
    /// ends just before the first entry with a later timestamp.
    pub time_ms: i64,
}

/// The response to a [`RecoveryTask`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum TaskResponse {
    /// The response to a task that has no result.
    Done,
    /// The response to [`RecoveryTask::InspectLog`]: where the vgroup's log ends, and whether it has new changes.
    Seen(LogSummary),
    /// The response to [`RecoveryTask::UploadLog`]: the uploaded blobs and the position of their last entry.
    Shipped(Vec<Blob>, Position),
    /// The response to [`RecoveryTask::Upload`], with the number of newly uploaded bytes.
    Uploaded(Vec<VgroupBackup>, u64),
    /// The response to [`RecoveryTask::CatchUp`] when there is more to replay.
    Behind,
    /// The response to [`RecoveryTask::Progress`].
    Progress(Vec<BackupProgress>),
    /// The response to [`RecoveryTask::ExportChanges`]: a batch of changes to replicate to another cluster.
    Given(ChangePage),
    /// The response to [`RecoveryTask::Head`]: how far the log and the client writes of a source vgroup have advanced.
    Head {
        /// The index of the last entry in the vgroup's log.
        index: u64,
        /// The version of the last change that a client made.
        written: u64,
    },
    /// The response to [`RecoveryTask::SinkProgress`]: how far a vgroup has applied the source cluster's changes.
    Taken(SinkProgress),
    /// The response to [`RecoveryTask::Pairing`]: the state of a vgroup's replication links with another cluster.
    Pairing {
        /// The vgroup's replication state, or `None` if it has no link.
        pairing: Option<Box<ReplicationState>>,
        /// The vgroup's logical clock: the version that its last log entry was given.
        clock: u64,
    },
    /// The response to [`ColdTask::Report`].
    Cold(ColdReport),
    /// Like [`Self::Uploaded`], if some of the vgroups have cold runs.
    UploadedWithCold(Vec<VgroupBackup>, u64, Vec<(VgroupId, model::cold::ColdObjects)>),
    /// The response to [`RecoveryTask::ClaimLink`]: the position of the sink that owns the link.
    LinkOwner(CatalogPosition),
}

/// The state of a vgroup's log, as its leader reports it for archiving.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogSummary {
    /// A position that covers all acknowledged writes.
    pub position: Position,
    /// The vgroup's epoch, a generation number that a split increases, as of the log entry at `position`.
    pub epoch: u64,
    /// Whether the log has new entries to archive. Entries that only record a log consumer's progress do not count.
    pub has_changes: bool,
    /// Whether so much log is retained that an archive segment should be written without delay.
    pub is_urgent: bool,
}
