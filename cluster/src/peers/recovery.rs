//! The messages that dnodes exchange for backups, WAL archives, standbys and replication between clusters. Every task
//! is safe to retry.

use archive::{Part, Piece, Run};
use model::backup::Progress;
use model::command::{Heard, Position};
use model::pair::{Hashes, Mark};
use model::{DatabaseId, VgroupId};
use serde::{Deserialize, Serialize};
use storage::vnode::{Cursor, Pairing, Wish};

/// A backup, archive, standby or replication task that one dnode asks another to run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Asks the leader of a vgroup for its log position, and whether anything was written after the given entry.
    Look(VgroupId, Option<Position>),
    /// Asks the leader of a vgroup to record a log reader's progress in the log.
    Hear(VgroupId, Heard),
    /// Asks any replica to upload log entries for an archive segment. Fails with 40001 if the replica lacks them.
    Ship {
        /// The URL of the object store.
        url: String,
        /// The timeline in the object store.
        timeline: u64,
        /// The number of the archive segment.
        cut: u64,
        /// The last entry that is already archived.
        after: Position,
        /// The point in the log at which the segment ends.
        reach: Reach,
    },
    /// Pins the files of these vnodes for a backup, and retains their logs.
    Export(Attempt, Vec<VgroupId>),
    /// Uploads the pinned vnodes, each with its log up to the given bound. The listed runs are already stored by
    /// earlier backups.
    Upload(Attempt, Vec<Reach>, Vec<Run>),
    /// Asks the leader of a standby's vgroup to append archived entries of the source to its log.
    Replay {
        /// The standby's vgroup.
        vgroup: VgroupId,
        /// The source vgroup that wrote the entries.
        source: VgroupId,
        /// The blobs that contain the entries.
        log: Vec<Piece>,
    },
    /// Asks the leader of the mnode group to write an archive segment now.
    Cut(DatabaseId),
    /// Asks the leader of a standby's mnode group to replay what the object store has.
    CatchUp,
    /// Requests the progress of the backups and restores on the receiving dnode.
    Progress,
    /// Asks the leader of a source vgroup for the next page of changes for its sink.
    Give(VgroupId, Box<Pull>),
    /// Asks the leader of a source vgroup to respond once the sink has all writes made so far.
    Await(VgroupId),
    /// Asks the leader of a source vgroup for its latest log index and version.
    Head(VgroupId),
    /// Asks the leader of a sink vgroup for the replication progress of the tables in this hash range.
    Taken(VgroupId, Hashes),
    /// Asks the leader of the mnode group to respond once the remote WAL has all entries applied so far.
    Store(DatabaseId),
    /// Asks a dnode to bring its catalog up to date before it responds.
    Refresh,
    /// Asks the leader of a vgroup to bring its catalog up to date before it responds.
    RefreshLeader(VgroupId),
    /// Asks the leader of a vgroup to report its replication links.
    Pairing(VgroupId),
    /// Asks the leader of a vgroup to advance its clock to this version.
    AcceptLead(VgroupId, u64),
}

/// A sink's request for the next page of changes from a source vgroup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pull {
    /// Selects the changes that the sink needs.
    pub wish: Wish,
    /// The highest version that the sink knows.
    pub above: u64,
}

/// The response to a [`Pull`]: one page of changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Pulled {
    /// The page, encoded as a log entry. Empty if there are no new changes.
    pub entry: Vec<u8>,
    /// The position of the next page, or `None` if this page is the last of the round.
    pub cursor: Option<Cursor>,
    /// An upper bound on the versions in the page.
    pub latest: u64,
}

/// The replication progress of a sink vgroup for a range of tables.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Taken {
    /// The replication position, or `None` until the initial copy is complete.
    pub mark: Option<Mark>,
    /// The replication lag in milliseconds: the sink has all writes that were acknowledged longer ago than this.
    pub lag_ms: Option<i64>,
    /// The number of rows that the vgroup has received, for all of its tables.
    pub rows: u64,
}

/// Identifies one attempt to run a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The transaction of the backup.
    pub transaction: u64,
    /// A random number that distinguishes attempts.
    pub number: u64,
}

/// Locates a consistent point in the log of a vgroup, by two bounds and a time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Reach {
    /// The vgroup.
    pub vgroup: VgroupId,
    /// The lower bound: the point is not before the entry with this index.
    pub least: u64,
    /// The upper bound: the point is not after this entry.
    pub most: Position,
    /// Within the bounds, the point is just before the first entry with a timestamp after this millisecond.
    pub time_ms: i64,
}

/// The response to a [`Task`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Report {
    /// The response to a task that has no result.
    Done,
    /// The response to [`Task::Look`].
    Seen(Seen),
    /// The response to [`Task::Ship`]: the uploaded blobs and the position of their last entry.
    Shipped(Vec<Piece>, Position),
    /// The response to [`Task::Upload`], with the number of newly uploaded bytes.
    Uploaded(Vec<Part>, u64),
    /// The response to [`Task::CatchUp`] when there is more to replay.
    Behind,
    /// The response to [`Task::Progress`].
    Progress(Vec<Progress>),
    /// The response to [`Task::Give`].
    Given(Pulled),
    /// The response to [`Task::Head`].
    Head {
        /// The index of the last entry in the vgroup's log.
        index: u64,
        /// The version of the last change that a client made.
        written: u64,
    },
    /// The response to [`Task::Taken`].
    Taken(Taken),
    /// The response to [`Task::Pairing`].
    Pairing {
        /// The vgroup's replication state, or `None` if it has no link.
        pairing: Option<Box<Pairing>>,
        /// The version of the vgroup's last entry.
        clock: u64,
    },
}

/// The state of a vgroup's log, as its leader reports it for archiving.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Seen {
    /// A position that covers all acknowledged writes.
    pub position: Position,
    /// The vgroup's epoch at `position`.
    pub epoch: u64,
    /// Whether there are new entries other than bookkeeping.
    pub news: bool,
    /// Whether so much log is retained that an archive segment should be written without delay.
    pub pressing: bool,
}
