//! What the log of a vgroup says while its database is *paired*: it takes changes from one of another cluster, gives it some, or
//! both. What the catalog keeps is in [`crate::replication`].
//!
//! Changes travel with their versions, and of each cell the greatest version wins, whatever came first. A *link* is one direction.

use serde::{Deserialize, Serialize};

use crate::id::{ColumnId, Suid};
use crate::time::TimeRange;
use crate::types::Value;

/// The low bits of a paired vnode's versions, which say whose each is. So the two clusters never give the same.
///
/// 1 and 2 are a [`Site`]. Both bits are set in what stays here, such as the deletes of KEEP; none in rows of a first copy.
pub const SITE_BITS: u64 = 3;

/// The column of a page's rows that holds their versions, a BIGINT UNSIGNED. The key, whose id it has, is never a column.
pub const VERSIONS: ColumnId = ColumnId::KEY;

/// One of the two clusters, by their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Site {
    /// The one with the lower id.
    Lower = 1,
    /// The other one. It wins where nothing else decides.
    Higher = 2,
}

impl Site {
    /// Which one cluster `own` is.
    #[must_use]
    pub const fn of(own: u64, other: u64) -> Self {
        if own < other { Self::Lower } else { Self::Higher }
    }

    /// Whether a version is of a change that a client made there.
    #[must_use]
    pub const fn made(self, version: u64) -> bool {
        version & SITE_BITS == self as u64
    }
}

/// Which way changes go, seen from here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// This is the sink.
    In,
    /// This is the source.
    Out,
}

/// Hashes of table names. The two clusters may cut them into vgroups differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hashes {
    /// First hash inside.
    pub first: u32,
    /// Last hash inside.
    pub last: u32,
}

impl Hashes {
    /// Whether the table of this name is inside.
    #[must_use]
    pub fn has(self, name: &str) -> bool {
        (self.first..=self.last).contains(&crate::hash::table_hash(name))
    }

    /// Those that are in both, if any is.
    #[must_use]
    pub fn intersect(self, other: Self) -> Option<Self> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        (first <= last).then_some(Self { first, last })
    }

    /// Whether all of `other` is inside.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self.intersect(other) == Some(other)
    }
}

/// How far a sink has the changes of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    /// It has all up to this version, and the source makes no more of these.
    pub version: u64,
    /// Where the source's log stood then, for people.
    pub index: u64,
}

/// One change of a vnode that is paired, or is to be.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Pair {
    /// Begins a link, unless there is one in this direction.
    Begin {
        /// Which way.
        direction: Direction,
        /// Its name: random.
        link: u64,
        /// Which of the two this cluster is.
        site: Site,
    },
    /// Ends a link. With the last one the vnode is no longer paired.
    End(u64),
    /// What the sink has said.
    Confirm {
        /// Over which link.
        link: u64,
        /// Of which tables.
        hashes: Hashes,
        /// How far it has them on its disk; None until its first copy is whole.
        mark: Option<Mark>,
        /// The greatest version that it knows: later ones of this vnode are above it.
        above: u64,
    },
    /// Changes of the source. The rest of the entry are their rows, by the names of tables and with [`VERSIONS`].
    Take(Box<Page>),
    /// Replaces [`Pair::Take`] from level `PAIR_CHECKS` on. A DROP also discards the deletes that were made without knowing of it,
    /// and a page is refused if it is older than the drops that the vnode remembers.
    TakeChecked {
        /// The changes.
        page: Box<Page>,
        /// The normal and plain tables that the page concerns, ascending. The DROP of a child of the same name leaves them alone.
        standalone: Vec<Suid>,
    },
    /// Raises the floor of a new inbound link to the version at which the last vgroup of either cluster was paired.
    RaiseFloor {
        /// Which link.
        link: u64,
        /// The new floor.
        floor: u64,
    },
    /// Moves the vnode's clock to a version in the future that an operator has accepted.
    AcceptLead(u64),
}

/// A part of a *round*, which brings all changes between two marks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// Over which link.
    pub link: u64,
    /// Of which tables.
    pub hashes: Hashes,
    /// The mark that the round begins at. If the sink is elsewhere, the page is refused.
    pub after: Option<Mark>,
    /// The source had the sink's own changes up to this version.
    pub seen: u64,
    /// Tables that were created, changed or dropped.
    pub tables: Vec<TableState>,
    /// Deletes of rows.
    pub deletes: Vec<Delete>,
    /// The relations of its rows that are plain tables.
    pub plain: Vec<Suid>,
    /// Of the last page: the mark that the round has reached.
    pub end: Option<Mark>,
}

impl Page {
    /// The greatest version in it, its rows aside.
    #[must_use]
    pub fn latest(&self) -> u64 {
        let living = self.tables.iter().flat_map(|table| &table.living);
        let tags = living.flat_map(|table| table.set.iter().map(|(_, version)| *version).chain([table.created]));
        let drops = self.tables.iter().map(|table| table.dropped);
        let deletes = self.deletes.iter().map(|delete| delete.version);
        tags.chain(drops).chain(deletes).chain(self.end.map(|end| end.version)).max().unwrap_or(0)
    }
}

/// What a name of a table has come to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableState {
    /// The name.
    pub name: String,
    /// The version of its last DROP; 0 if both sides have had that for a while, or there was none.
    pub dropped: u64,
    /// The table that has it since; None says nothing.
    pub living: Option<Living>,
}

/// A table that exists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Living {
    /// Its relation.
    pub suid: Suid,
    /// What it is called if it has to be created: the sink's leader gives that out.
    pub uid: u64,
    /// The version of its creation, and of the tags that were not set since.
    pub created: u64,
    /// Tags that are not NULL.
    pub tags: Vec<(ColumnId, Value)>,
    /// The versions of those that were set.
    pub set: Vec<(ColumnId, u64)>,
}

/// A delete of rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delete {
    /// The relation.
    pub suid: Suid,
    /// Which table; None is all that the page is of.
    pub table: Option<String>,
    /// Which keys.
    pub range: TimeRange,
    /// It hides older versions.
    pub version: u64,
}
