//! What dnodes ask of each other for backups, archives of the log and a standby. Every task may be repeated.

use archive::{Part, Piece, Run};
use model::backup::Progress;
use model::command::{Heard, Position};
use model::{DatabaseId, VgroupId};
use serde::{Deserialize, Serialize};

/// What is asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// To the leader of a vgroup: how far its log is, and what it has behind this entry.
    Look(VgroupId, Option<Position>),
    /// To the leader of a vgroup: put this into the log.
    Hear(VgroupId, Heard),
    /// To any replica: store entries for a cut. 40001 if it lacks them.
    Ship {
        /// The store.
        url: String,
        /// The timeline there.
        timeline: u64,
        /// The cut.
        cut: u64,
        /// The last entry that the store has.
        after: Position,
        /// Up to where.
        reach: Reach,
    },
    /// Set the files of these vnodes aside for a backup, and keep their logs.
    Export(Attempt, Vec<VgroupId>),
    /// Store them, each with its log up to here. The runs are what the backups before have of them.
    Upload(Attempt, Vec<Reach>, Vec<Run>),
    /// To the leader of a standby's vgroup: put these entries of its source into the log.
    Replay {
        /// Which.
        vgroup: VgroupId,
        /// Whose they were.
        source: VgroupId,
        /// Where they are.
        log: Vec<Piece>,
    },
    /// To the leader of the mnode group: make a cut now.
    Cut(DatabaseId),
    /// To the leader of a standby's mnode group: take what the store has.
    CatchUp,
    /// How far backups and restores are on that dnode.
    Progress,
}

/// One try at a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Its transaction.
    pub transaction: u64,
    /// Random.
    pub number: u64,
}

/// Where a moment lies in the log of a vgroup.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Reach {
    /// Which.
    pub vgroup: VgroupId,
    /// Not before this entry.
    pub least: u64,
    /// Not behind this one.
    pub most: Position,
    /// In between: in front of the first that was stamped after this millisecond.
    pub time_ms: i64,
}

/// What is answered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Report {
    /// To a task that gives nothing.
    Done,
    /// To [`Task::Look`].
    Seen(Seen),
    /// To [`Task::Ship`]: the entries, and the last of them.
    Shipped(Vec<Piece>, Position),
    /// To [`Task::Upload`], with the bytes that were new.
    Uploaded(Vec<Part>, u64),
    /// To [`Task::CatchUp`]: more is to come.
    Behind,
    /// To [`Task::Progress`].
    Progress(Vec<Progress>),
}

/// What the leader of a vgroup sees.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Seen {
    /// All that was acknowledged stands up to here.
    pub position: Position,
    /// The epoch that its log had reached by then.
    pub epoch: u64,
    /// Something was written that is not bookkeeping.
    pub news: bool,
    /// So much log is kept that a cut should not wait.
    pub pressing: bool,
}
