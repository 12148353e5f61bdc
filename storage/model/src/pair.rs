//! The log operations of replication between clusters. A database is *paired* if it receives changes from a database of
//! another cluster, sends changes to it, or both. The related catalog state is in [`crate::replication`].
//!
//! Changes are sent with their versions. For each cell the highest version wins, regardless of arrival order. A *link*
//! is one direction of replication.

use serde::{Deserialize, Serialize};

use crate::id::{ColumnId, Suid};
use crate::time::TimeRange;
use crate::types::Value;

/// The low bits of a version in a paired vnode. They identify the cluster that made the change, so the two clusters
/// never assign the same version.
///
/// The values 1 and 2 are a [`Site`]. Both bits are set for changes that are not replicated, such as retention deletes.
/// Neither is set for rows of an initial copy.
pub const SITE_BITS: u64 = 3;

/// The id of the BIGINT UNSIGNED column that holds the versions of a page's rows. It reuses the id of the key column,
/// because keys are stored separately from the columns.
pub const VERSIONS: ColumnId = ColumnId::KEY;

/// One of the two clusters of a pair, distinguished by comparing their cluster ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Site {
    /// The cluster with the lower id.
    Lower = 1,
    /// The cluster with the higher id. It wins ties.
    Higher = 2,
}

impl Site {
    /// Returns the site of cluster `own` when it is paired with cluster `other`.
    #[must_use]
    pub const fn from_cluster_ids(own: u64, other: u64) -> Self {
        if own < other { Self::Lower } else { Self::Higher }
    }

    /// Returns whether `version` belongs to a change that a client made at this site.
    #[must_use]
    pub const fn originated(self, version: u64) -> bool {
        version & SITE_BITS == self as u64
    }
}

/// The direction of a replication link, as seen from this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// This cluster is the sink.
    In,
    /// This cluster is the source.
    Out,
}

/// An inclusive range of table name hashes. Replication uses such ranges because the two clusters may be sharded
/// differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HashRange {
    /// The first hash in the range.
    pub first: u32,
    /// The last hash in the range.
    pub last: u32,
}

impl HashRange {
    /// Returns whether the hash of this table name is in the range.
    #[must_use]
    pub fn contains_table(self, name: &str) -> bool {
        (self.first..=self.last).contains(&crate::hash::table_hash(name))
    }

    /// Returns the intersection of two ranges, or `None` if they are disjoint.
    #[must_use]
    pub fn intersect(self, other: Self) -> Option<Self> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        (first <= last).then_some(Self { first, last })
    }

    /// Returns whether this range contains all of `other`.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self.intersect(other) == Some(other)
    }
}

/// The position up to which a sink has applied the changes of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicationPosition {
    /// The sink has all changes up to this version, and the source will assign only higher ones.
    pub version: u64,
    /// The index of the source's log that corresponds to `version`, for display.
    pub index: u64,
}

/// A log operation that changes a vnode's replication state, or applies replicated changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReplicationOp {
    /// Starts a link, unless one already exists in this direction.
    Begin {
        /// The direction of the link.
        direction: Direction,
        /// The random id of the link.
        link: u64,
        /// The site of this cluster.
        site: Site,
    },
    /// Ends a link. When its last link ends, the vnode is no longer paired.
    End(u64),
    /// Records the sink's acknowledgement at the source.
    Confirm {
        /// The id of the link.
        link: u64,
        /// The tables that the acknowledgement covers.
        hashes: HashRange,
        /// The position up to which the sink has stored these tables on disk. `None` until its initial copy is
        /// complete.
        mark: Option<ReplicationPosition>,
        /// The highest version that the sink knows. This vnode's later versions must be higher.
        above: u64,
    },
    /// Applies changes from the source. The rest of the entry holds their rows, addressed by table name and with a
    /// [`VERSIONS`] column.
    Apply(Box<Page>),
    /// Applies changes from the source, with extra checks for dropped tables. Replaces [`ReplicationOp::Apply`] from
    /// feature level `PAIR_CHECKS` on. A DROP also discards the deletes that were made without knowledge of it, and a
    /// page is rejected if it is older than the drops that the vnode remembers.
    ApplyChecked {
        /// The changes.
        page: Box<Page>,
        /// The normal and plain tables that the page concerns, in ascending order. The DROP of a child table with the
        /// same name does not affect them.
        standalone: Vec<Suid>,
    },
    /// Raises the starting version (floor) of a new inbound link to the version at which the last vgroup of either
    /// cluster was paired.
    RaiseFloor {
        /// The id of the link.
        link: u64,
        /// The new starting version.
        floor: u64,
    },
    /// Moves the vnode's clock to a version in the future that an operator has accepted.
    AcceptClockLead(u64),
}

/// One page of a replication *round*. A round transfers all changes between two replication positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// The id of the link.
    pub link: u64,
    /// The tables that the page covers.
    pub hashes: HashRange,
    /// The position at which the round starts. The page is rejected if the sink is at another position.
    pub after: Option<ReplicationPosition>,
    /// The version up to which the source had received the sink's own changes.
    pub seen: u64,
    /// Tables that were created, changed or dropped.
    pub tables: Vec<TableState>,
    /// Deletes of rows.
    pub deletes: Vec<Delete>,
    /// The plain tables among the relations of the page's rows.
    pub plain: Vec<Suid>,
    /// The position that the round has reached. Set only on its last page.
    pub end: Option<ReplicationPosition>,
}

impl Page {
    /// Returns the highest version in the page, not counting its rows.
    #[must_use]
    pub fn max_version(&self) -> u64 {
        let living = self.tables.iter().flat_map(|table| &table.live);
        let tags =
            living.flat_map(|table| table.tag_versions.iter().map(|(_, version)| *version).chain([table.created]));
        let drops = self.tables.iter().map(|table| table.dropped);
        let deletes = self.deletes.iter().map(|delete| delete.version);
        tags.chain(drops).chain(deletes).chain(self.end.map(|end| end.version)).max().unwrap_or(0)
    }
}

/// The replicated state of a table name: its last DROP, and the table that has the name now.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableState {
    /// The table name.
    pub name: String,
    /// The version of the last DROP of this name. 0 if there was none, or if both clusters have known of it for some
    /// time.
    pub dropped: u64,
    /// The table that has had the name since its last DROP. `None` does not imply that no such table exists.
    pub live: Option<LiveTable>,
}

/// The replicated state of a table that exists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LiveTable {
    /// The table's relation.
    pub suid: Suid,
    /// The uid that the table gets if the sink has to create it. The sink's leader assigns it.
    pub uid: u64,
    /// The version of the table's creation, which is also the version of tags that have not been set since.
    pub created: u64,
    /// Tags that are not NULL.
    pub tags: Vec<(ColumnId, Value)>,
    /// The versions of the tags that were set after creation.
    pub tag_versions: Vec<(ColumnId, u64)>,
}

/// A replicated range delete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delete {
    /// The relation.
    pub suid: Suid,
    /// The table name. `None` means all tables that the page covers.
    pub table: Option<String>,
    /// The range of keys to delete.
    pub range: TimeRange,
    /// The version of the delete. It hides rows with older versions.
    pub version: u64,
}
