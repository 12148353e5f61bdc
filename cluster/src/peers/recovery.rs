//! What dnodes ask of each other for backups, archives of the log, a standby and paired databases. Every task may be repeated.

use archive::{Part, Piece, Run};
use model::backup::Progress;
use model::command::{Heard, Position};
use model::pair::{Hashes, Mark};
use model::{DatabaseId, VgroupId};
use serde::{Deserialize, Serialize};
use storage::vnode::{Cursor, Pairing, Wish};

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
    /// To the leader of a source's vgroup: the next page for its sink.
    Give(VgroupId, Box<Pull>),
    /// To the same: answer when the sink has all that was written so far.
    Await(VgroupId),
    /// To the same: how far it is itself.
    Head(VgroupId),
    /// To the leader of a sink's vgroup: how far it has these tables.
    Taken(VgroupId, Hashes),
    /// To the leader of the mnode group: answer when the remote log has all that was applied by now.
    Store(DatabaseId),
    /// Answer with a catalog that is up to date.
    Refresh,
    /// To the leader of a vgroup: the same.
    RefreshLeader(VgroupId),
    /// To the leader of a vgroup: report its links to another cluster.
    Pairing(VgroupId),
    /// To the leader of a vgroup: move its clock to this version.
    AcceptLead(VgroupId, u64),
}

/// A sink's question for a page.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pull {
    /// Which.
    pub wish: Wish,
    /// The greatest version that it knows.
    pub above: u64,
}

/// The answer to a [`Pull`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Pulled {
    /// The page, as an entry of a log; empty if nothing is new.
    pub entry: Vec<u8>,
    /// Where the round goes on, unless this is its last page.
    pub cursor: Option<Cursor>,
    /// No version in the page is greater.
    pub latest: u64,
}

/// How far a sink's vgroup has some tables.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Taken {
    /// None until it has a first copy.
    pub mark: Option<Mark>,
    /// It has all that was acknowledged longer ago than this.
    pub lag_ms: Option<i64>,
    /// Rows that it has taken, of all its tables.
    pub rows: u64,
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
    /// To [`Task::Give`].
    Given(Pulled),
    /// To [`Task::Head`].
    Head {
        /// The last entry of its log.
        index: u64,
        /// The version of its clients' last change.
        written: u64,
    },
    /// To [`Task::Taken`].
    Taken(Taken),
    /// To [`Task::Pairing`].
    Pairing {
        /// None if it has no link.
        pairing: Option<Box<Pairing>>,
        /// The version of its last entry.
        clock: u64,
    },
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
