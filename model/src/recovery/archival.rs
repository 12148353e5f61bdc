//! Catalog state that all WAL archives of a cluster share: the cluster-wide archive setting, the locks of DROP
//! DATABASE, and the processes that may write a final segment at shutdown.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{DatabaseId, DnodeId};
use crate::recovery::RecoveryChange;

/// The catalog state that all WAL archives share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archival {
    /// The setting of ALTER CLUSTER WAL_ARCHIVE.
    pub cluster: Option<ClusterArchive>,
    /// The databases whose writes are blocked while DROP DATABASE writes their last archive segment.
    pub drop_locks: BTreeMap<DatabaseId, DropLock>,
    /// The random ids of each dnode's most recent server processes, oldest first. A process labels the archive segments
    /// that it writes at shutdown with its id. The cluster uses this list to recognize those segments later.
    pub stop_authors: BTreeMap<DnodeId, Vec<u64>>,
}

impl Archival {
    /// Returns whether this cluster wrote an archive segment at shutdown, given the process id `author` in that
    /// segment. The segment could also come from a clone: a cluster started from a copy of this cluster's data.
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
    /// A random number from which each database's timeline id is derived. That id names the database's sequence of
    /// archive segments in the object store.
    pub seed: u64,
}

/// A lock that blocks writes to a database while DROP DATABASE archives its last changes. The fields identify the
/// statement that holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropLock {
    /// The dnode that runs the DROP DATABASE statement.
    pub dnode: DnodeId,
    /// A random id that identifies the DROP DATABASE statement holding the lock.
    pub statement: u64,
}

/// A catalog change that updates the state shared by all WAL archives ([`Archival`]), or switches a standby to another
/// source cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchivalChange {
    /// ALTER CLUSTER WAL_ARCHIVE. An option that is `None` keeps its value.
    SetClusterArchive {
        /// The URL of the object store. An empty URL removes the setting.
        url: Option<String>,
        /// Seconds between two archive segments.
        interval_s: Option<u32>,
        /// A random number from which the ids of the databases' archives are derived; see [`ClusterArchive::seed`].
        seed: u64,
    },
    /// Blocks writes to a database, so that DROP DATABASE can archive all acknowledged writes before it drops it.
    Lock(DatabaseId, DropLock),
    /// Lets writes to the database resume by releasing this DROP DATABASE lock, if it is still held.
    Unlock(DatabaseId, DropLock),
    /// Registers the random id of a dnode's process. The archive segments that the process writes at shutdown carry
    /// this id, by which the cluster recognizes them as its own.
    RegisterStopAuthor(DnodeId, u64),
    /// Switches a standby to the cluster with this id. That cluster has taken over the old primary's remote WAL.
    FollowSuccessor(u64),
    /// Records the cluster that has replaced this one according to the object store at this URL, or that none has.
    Replaced(String, Option<u64>),
}

impl From<ArchivalChange> for RecoveryChange {
    fn from(change: ArchivalChange) -> Self {
        Self::Archival(change)
    }
}

impl crate::catalog::Catalog {
    /// Returns error 55006 if another cluster has replaced this one, which must then serve no clients.
    #[must_use]
    pub fn fenced_error(&self) -> Option<crate::Error> {
        let (url, successor) = self.successors.first_key_value()?;
        Some(crate::error!(ObjectInUse, "cluster {successor:016x} has taken over from this one, according to {url}")
.with_hint("Connect to that cluster, and stop this one. To keep using this one, end its archives in that store"))
    }
}
