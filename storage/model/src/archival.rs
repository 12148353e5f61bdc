//! Catalog state that all WAL archives of a cluster share: the cluster-wide archive setting, the locks of DROP
//! DATABASE, and the processes that may write a final segment at shutdown.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{DatabaseId, DnodeId};
use crate::recovery::RecoveryChange;

/// The catalog state that all WAL archives share. Requires [`crate::feature_level::FINAL_SEGMENTS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archival {
    /// The setting of ALTER CLUSTER WAL_ARCHIVE.
    pub cluster: Option<ClusterArchive>,
    /// The databases whose writes are blocked while DROP DATABASE writes their last archive segment.
    pub drop_locks: BTreeMap<DatabaseId, DropLock>,
    /// The random author ids of each dnode's latest processes, oldest first. A process stores its id in the archive
    /// segments that it writes at shutdown.
    pub stop_authors: BTreeMap<DnodeId, Vec<u64>>,
}

impl Archival {
    /// Returns whether a process of this cluster registered `author` for the archive segments that it writes at
    /// shutdown. This distinguishes such segments from those written by a copy of the cluster.
    #[must_use]
    pub fn is_stop_author(&self, author: u64) -> bool {
        self.stop_authors.values().any(|authors| authors.contains(&author))
    }
}

/// The WAL archive that a database gets by default when it is created, restored or promoted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterArchive {
    /// The URL of the object store.
    pub url: String,
    /// Seconds between two archive segments.
    pub interval_s: u32,
    /// A random number from which the ids of timelines are derived.
    pub seed: u64,
}

/// The lock of one DROP DATABASE statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropLock {
    /// The dnode that runs the statement.
    pub dnode: DnodeId,
    /// A random id of the statement.
    pub statement: u64,
}

/// A change of [`Archival`], or of the cluster that a standby follows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchivalChange {
    /// ALTER CLUSTER WAL_ARCHIVE. An option that is `None` keeps its value.
    SetClusterArchive {
        /// The URL of the object store. An empty URL removes the setting.
        url: Option<String>,
        /// Seconds between two archive segments.
        interval_s: Option<u32>,
        /// See [`ClusterArchive::seed`].
        seed: u64,
    },
    /// Blocks writes to a database.
    Lock(DatabaseId, DropLock),
    /// Releases this lock, if it is still held.
    Unlock(DatabaseId, DropLock),
    /// Registers the id that a process stores as the author of the archive segments that it writes at shutdown.
    RegisterStopAuthor(DnodeId, u64),
    /// Makes a standby follow the cluster that has taken over the remote WAL of its primary.
    FollowSuccessor(u64),
}

impl From<ArchivalChange> for RecoveryChange {
    fn from(change: ArchivalChange) -> Self {
        Self::Archival(change)
    }
}
