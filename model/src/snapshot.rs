//! Read snapshots, which let several scans see a vgroup at one moment. They are unrelated to Raft's snapshots.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Error, Suid, VgroupId, error};

/// A replica forgets a snapshot that is neither read nor renewed for this long.
pub const SNAPSHOT_LEASE: Duration = Duration::from_secs(60);

/// The id of a snapshot, which is unique in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SnapshotId(pub u128, pub u64);

/// A request about a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SnapshotAction {
    /// Keeps the present state of some relations. The result is one UInt64: the vnode's clock at that moment.
    Open {
        /// The relations to keep.
        relations: Vec<Suid>,
        /// Whether some are plain tables, whose large commits must be awaited.
        has_plain_tables: bool,
    },
    /// Extends the lease.
    Renew,
    /// Releases the snapshot.
    Close,
    /// Announces a commit of several log entries. No snapshot of plain tables is taken until it ends.
    BeginCommit,
    /// Ends that commit.
    EndCommit,
    /// Adds what a transaction has created or written to since it opened the snapshot. It needs `RELEASE_2_0`.
    Extend {
        /// The relation, which is kept in its present state if the snapshot lacks it.
        relation: Suid,
        /// The child tables to add, without their rows.
        children: Vec<String>,
    },
}

/// Returns the error for a snapshot that the replica does not have.
#[must_use]
pub fn snapshot_lost(vgroup: VgroupId) -> Error {
    error!(SerializationFailure, "the snapshot of vgroup {} was lost", vgroup.0)
        .with_detail(
            "The vgroup has changed its leader or was split, or the snapshot has exceeded its memory or age limit.",
        )
        .with_hint("Run the transaction again.")
}
