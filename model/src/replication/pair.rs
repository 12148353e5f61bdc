//! The log operations of replication between clusters. A database is *paired* if it receives changes from a database of
//! another cluster, sends changes to it, or both. The related catalog state is in [`crate::replication`].
//!
//! Changes are sent with their versions. For each cell the highest version wins, regardless of arrival order. A *link*
//! is one direction of replication.

use serde::{Deserialize, Serialize};

use crate::id::{ColumnId, Suid};
use crate::second_key::SecondKey;
use crate::time::TimeRange;
use crate::types::Value;

/// The mask for the two low bits of a change's version (its logical timestamp) in a database that is replicated between
/// two clusters. The bits tell which cluster made the change, so the two never assign the same version.
///
/// The values 1 and 2 are a [`Site`]. 3 marks changes that are not replicated, such as retention deletes. 0 marks rows
/// that were copied when replication started.
pub const SITE_BITS: u64 = 3;

/// The id of the column that holds each row's version (logical timestamp). This BIGINT UNSIGNED column is added to rows
/// that are sent to another cluster. It can reuse the key column's id, because keys are not sent as a column.
pub const VERSIONS: ColumnId = ColumnId::KEY;

/// Identifies one of two clusters that replicate with each other, by whether its cluster id is the lower or the higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Site {
    /// The cluster with the lower id.
    Lower = 1,
    /// The cluster with the higher id. If both clusters change the same data at the same time, its change wins.
    Higher = 2,
}

impl Site {
    /// Returns `Lower` if this cluster's id `local_id` is less than its partner's id `other`, and otherwise `Higher`.
    #[must_use]
    pub const fn from_cluster_ids(local_id: u64, other: u64) -> Self {
        if local_id < other { Self::Lower } else { Self::Higher }
    }

    /// Returns whether a change was first written in the cluster `self`. The low bits of the change's `version`
    /// identify that cluster.
    #[must_use]
    pub const fn originated(self, version: u64) -> bool {
        version & SITE_BITS == self as u64
    }
}

/// The direction of a replication link, as seen from this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// This cluster receives changes over the link: it is the sink.
    In,
    /// This cluster sends changes over the link: it is the source.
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
    /// The hashes of all tables.
    pub const ALL: Self = Self { first: 0, last: u32::MAX };

    /// Returns whether the hash of this table name is in the range.
    #[must_use]
    pub fn contains_table(self, name: &str) -> bool {
        self.contains_hash(crate::hash::table_hash(name))
    }

    /// Returns whether the hash of a table name is in the range.
    #[must_use]
    pub fn contains_hash(self, hash: u32) -> bool {
        (self.first..=self.last).contains(&hash)
    }

    /// Returns the intersection of two ranges, or `None` if they are disjoint.
    #[must_use]
    pub fn intersect(self, other: Self) -> Option<Self> {
        let first = self.first.max(other.first);
        let last = self.last.min(other.last);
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
    /// The receiving cluster has all changes up to this version (logical timestamp). The source gives all later changes
    /// higher versions.
    pub version: u64,
    /// The same position as an index in the source vgroup's log. It is used for display.
    pub index: u64,
}

/// A log operation that changes a vnode's replication state, or applies replicated changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReplicationOp {
    /// Starts a replication link to or from another cluster, unless the vnode already has one in this direction.
    Begin {
        /// Whether this vnode sends or receives changes over the replication link.
        direction: Direction,
        /// The random id of the link.
        link: u64,
        /// This cluster's side of the pair. The vnode stores this value in the low bits of each local change's
        /// version.
        site: Site,
    },
    /// Ends the replication link with this id. Once its last link has ended, the vnode no longer takes part in
    /// replication between clusters.
    End(u64),
    /// Records, in the sending cluster's log, how far the receiving cluster has stored its changes.
    Confirm {
        /// The id of the link.
        link: u64,
        /// The tables that this confirmation covers, as a range of table name hashes.
        hashes: HashRange,
        /// The position up to which the receiving cluster has stored the changes of the tables in `hashes` on disk.
        /// `None` while it is still copying the rows that existed when the link started.
        mark: Option<ReplicationPosition>,
        /// The highest version (logical timestamp) that the receiving cluster has seen. This vnode must give its later
        /// changes higher versions.
        above: u64,
    },
    /// Applies one batch of changes received from another cluster. The rows are in the other operations of the same log
    /// entry, addressed by table name and with a [`VERSIONS`] column.
    Apply(Box<Page>),
    /// Applies a batch of changes from another cluster. Replaces [`ReplicationOp::Apply`] from feature level
    /// `PAIR_CHECKS` on, and adds two checks.
    ///
    /// First, a delete is ignored if this cluster has dropped the table and the sender did not know of the drop.
    /// Second, a very old batch is rejected, because the vnode may no longer remember the drops that the first check
    /// needs.
    ApplyChecked {
        /// The batch of changes received from the other cluster.
        page: Box<Page>,
        /// The ids of the batch's normal and plain tables, in ascending order. The vnode remembers dropped child tables
        /// by name. Without this list, it could mistake one of these tables for a dropped child table of the same name.
        standalone: Vec<Suid>,
    },
    /// Raises the version (logical timestamp) at which a new inbound replication link starts. Each vgroup of the two
    /// clusters sets up the link at a different moment. The new start is the moment at which the last one did so.
    RaiseFloor {
        /// The id of the link.
        link: u64,
        /// The version (logical timestamp) from which the inbound replication link now starts.
        floor: u64,
    },
    /// ACCEPT CLOCK LEAD: advances the vnode's logical clock to this version, which lies in the future. This lets
    /// replication continue after a cluster's clock has run ahead.
    AcceptClockLead(u64),
}

/// One batch of changes that a cluster sends to another. All changes between two replication positions form a *round*,
/// which is sent as one or more pages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// The id of the link.
    pub link: u64,
    /// The range of table name hashes whose changes this batch carries.
    pub hashes: HashRange,
    /// The replication position after which these changes start. The receiving cluster rejects them if it is at another
    /// position.
    pub after: Option<ReplicationPosition>,
    /// The progress of replication in the opposite direction: the sender had all of the receiver's changes up to this
    /// version. If the receiver has dropped a table, this shows whether the sender knew of the drop.
    pub seen: u64,
    /// Tables that were created, changed or dropped.
    pub tables: Vec<TableState>,
    /// The range deletes that the receiving cluster must apply.
    pub deletes: Vec<Delete>,
    /// The ids of the plain (not time-series) tables for which this batch has rows.
    pub plain: Vec<Suid>,
    /// The replication position that the receiver reaches by applying this batch. If a transfer takes several batches,
    /// only the last has one.
    pub end: Option<ReplicationPosition>,
}

impl Page {
    /// Returns the highest version (logical timestamp) in `tables`, `deletes` and `end`. The versions of rows are not
    /// included, because rows are sent separately.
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

/// The state that one cluster sends the other about a table name: when a table of that name was last dropped, and which
/// table has the name now.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableState {
    /// The table name.
    pub name: String,
    /// The version (logical timestamp) at which a table with this name was last dropped, or 0 if no drop is on record.
    /// A drop is forgotten once both clusters have known of it for a long time.
    pub dropped: u64,
    /// The definition of the table that has this name now, if it is sent. `None` does not imply that the table is gone.
    pub live: Option<LiveTable>,
}

/// The definition of an existing table as it is sent to another cluster: its tag values, and when each was set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LiveTable {
    /// The id of the relation, usually a super table, that the table belongs to.
    pub suid: Suid,
    /// The unique id that the table gets if the receiving cluster has to create it. The receiving vgroup's leader fills
    /// it in.
    pub uid: u64,
    /// The version (logical timestamp) at which the table was created. Tags not in `tag_versions` have this version.
    pub created: u64,
    /// Tags that are not NULL.
    pub tags: Vec<(ColumnId, Value)>,
    /// For each tag that was set after the table was created, the version (logical timestamp) of its last change.
    pub tag_versions: Vec<(ColumnId, u64)>,
}

/// A replicated range delete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delete {
    /// The relation.
    pub suid: Suid,
    /// The table to delete from. `None` means all tables of the relation in the hash range that is being replicated.
    pub table: Option<String>,
    /// The range of keys to delete.
    pub range: TimeRange,
    /// If present, only the row with this key is deleted. A log entry stores it apart, to keep the format of other
    /// deletes.
    #[serde(skip)]
    pub second_key: SecondKey,
    /// The version (logical timestamp) of the delete. Only rows with a lower version are deleted.
    pub version: u64,
}
