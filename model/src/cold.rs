//! Cold storage: old rows that are kept once in an object store, instead of on the disk of every replica.
//!
//! A *cold run* holds rows of one time bucket. A *root* is the record in the store that lists the cold runs of one
//! database, and so protects them from garbage collection.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{DatabaseId, Suid, TimeRange};

/// Identifies a cold run, and all its copies in other stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ColdRunId {
    /// The root of the database that wrote it.
    pub root: u64,
    /// A random number.
    pub number: u64,
}

impl std::fmt::Display for ColdRunId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}/{:016x}", self.root, self.number)
    }
}

/// The position of one page, or of adjacent pages, among the objects of a cold run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageRange {
    /// The run.
    pub run: ColdRunId,
    /// The number of the object.
    pub object: u32,
    /// The offset of the first byte.
    pub offset: u32,
    /// The number of stored bytes.
    pub length: u32,
}

/// The objects of a cold run, as a backup lists them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdObjects {
    /// The run.
    pub id: ColdRunId,
    /// The size of each object. The last one is the index.
    pub sizes: Vec<u32>,
    /// The number of rows, including those that were later updated or deleted.
    pub rows: u64,
    /// The time range of the rows.
    pub times: TimeRange,
}

impl ColdObjects {
    /// Returns the size in the store.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.sizes.iter().copied().map(u64::from).sum()
    }

    /// Returns the whole range of each object.
    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = PageRange> {
        let range = |(object, length): (usize, &u32)| PageRange {
            run: self.id,
            object: object as u32,
            offset: 0,
            length: *length,
        };
        self.sizes.iter().enumerate().map(range)
    }
}

/// Where and how a cold run is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdLocation {
    /// The URL of the object store.
    pub url: String,
    /// Whether the pages are encrypted.
    pub is_encrypted: bool,
}

/// The description of a cold run that a vnode stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdRun {
    /// Its objects.
    pub objects: ColdObjects,
    /// Their store.
    pub location: ColdLocation,
    /// The time bucket.
    pub bucket: i32,
    /// The encoded run header.
    pub header: Vec<u8>,
    /// Together with the bucket's older cold runs, this one has all live rows up to this version.
    pub covered: u64,
    /// Whether each replica is to replace the run with a local copy.
    pub is_recalled: bool,
    /// After a restore, the id that the blocks use for each relation.
    pub stored_suids: Option<Arc<BTreeMap<Suid, Suid>>>,
}

/// A log entry that changes where a vgroup's rows are stored. It changes no row, so restores and standbys skip it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ColdOp {
    /// Announces the upload of a bucket, and aborts any other. Replicas keep the tombstones of all later deletes.
    Begin(ColdRunId, i32),
    /// Ends the announced upload.
    Publish {
        /// The id from [`Self::Begin`].
        id: ColdRunId,
        /// The new run, unless no row was left or the upload has failed.
        run: Option<Box<ColdRun>>,
        /// The cold runs that were merged into it.
        replaces: Vec<ColdRunId>,
    },
    /// Removes runs whose rows are all deleted.
    Remove(Vec<ColdRunId>),
    /// Aborts any upload, and makes each replica download all cold runs.
    Recall,
}

/// The cold storage options of a database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdOptions {
    /// COLD_STORAGE.
    pub url: String,
    /// COLD_AFTER.
    pub after_minutes: u32,
    /// The root under which new runs are written.
    pub root: u64,
}

/// The catalog's record of a root. It outlives its database and the option, until the garbage is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdRoot {
    /// The database whose runs it protects.
    pub database: DatabaseId,
    /// The URL of the object store.
    pub url: String,
    /// The random tokens of this cluster's latest updates. Any other in the store reveals a copy of the cluster.
    pub tokens: Vec<u64>,
    /// The time of the last garbage collection, or of the root's creation.
    pub collected_ms: i64,
    /// The size of the runs that awaited deletion at that time.
    pub garbage_bytes: u64,
    /// The objects that were needed but missing at that time.
    pub damage: Option<String>,
}

/// The catalog state of cold storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdCatalog {
    /// The databases with COLD_STORAGE.
    pub databases: BTreeMap<DatabaseId, ColdOptions>,
    /// The roots that this cluster maintains, by id.
    pub roots: BTreeMap<u64, ColdRoot>,
}

impl ColdCatalog {
    /// Returns the roots of a database.
    pub fn roots_of(&self, database: DatabaseId) -> impl Iterator<Item = (u64, &ColdRoot)> {
        self.roots.iter().filter(move |(_, root)| root.database == database).map(|(id, root)| (*id, root))
    }
}

/// A change of the [`ColdCatalog`]. Each number is the id of a root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ColdChange {
    /// Sets or removes the options of a database. The root is used only if the URL is new.
    Configure(DatabaseId, Option<ColdOptions>),
    /// Gives a database that is being restored its options, unless another dnode has done so.
    Attach(DatabaseId, ColdOptions),
    /// Records the token that is in the store, and that of the update which is about to follow.
    Announce(u64, [u64; 2]),
    /// Leaves the first root to a copy of this cluster, and continues under the second.
    Fork(u64, u64),
    /// Records the garbage and the damage that a collection has found.
    Collected(u64, u64, Option<String>),
    /// Removes a closed root.
    Forget(u64),
}

/// A statement about cold storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColdCommand {
    /// Checks that the store at this URL can hold cold runs.
    Probe(String),
    /// Sets COLD_STORAGE and COLD_AFTER in minutes. `None` keeps a value, and an empty URL brings the rows back.
    Configure(DatabaseId, Option<String>, Option<u32>),
    /// OFFLOAD DATABASE.
    Offload(DatabaseId),
    /// SHOW COLD STORAGE.
    Status,
}

/// A row of SHOW COLD STORAGE. The sizes count one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ColdStatus {
    /// The name of the database, unless it was dropped.
    pub database: Option<String>,
    /// The URL of the object store.
    pub url: String,
    /// COLD_AFTER, unless the store is no longer written to.
    pub after_minutes: Option<u32>,
    /// `idle`, `offloading`, `leaving`, `deleting` or `failing`.
    pub state: &'static str,
    /// The cause of `failing`.
    pub reason: Option<String>,
    /// The size of the flushed rows on disk.
    pub local_bytes: u64,
    /// The size of the cold runs.
    pub cold_bytes: u64,
    /// The part of `local_bytes` that waits for its upload.
    pub due_bytes: u64,
    /// The size of the cold runs that wait for their deletion.
    pub garbage_bytes: u64,
}
