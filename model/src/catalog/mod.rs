//! The metadata of a cluster: an immutable snapshot, and the changes that produce the next snapshot.
//!
//! The mnode group replicates [`CatalogChange`]s. Applying one to a [`Catalog`] is a pure function, implemented in
//! `cluster`. Every statement is planned against one snapshot.

pub mod attributes;
mod change;
pub mod conversion;
pub mod counter;
pub mod defaults;
pub mod integrity;
mod lookups;
pub mod moves;
pub mod presets;
pub mod relations;
pub mod user;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::{ColumnId, DatabaseId, DnodeId, Suid, VgroupId};
use crate::options::DatabaseOptions;
use crate::recovery::Recovery;
use crate::recovery::archival::Archival;
use crate::recovery::ddl_log::PendingDestructiveDdl;
use crate::recovery::schedule::Schedule;
use crate::recovery::stores::Stores;
use crate::replication::Replication;
use crate::schema::Relation;
use crate::shared_map::SharedMap;
pub use change::{CatalogChange, CatalogOutcome, RelationChange};
use moves::ClusterOperations;
use presets::Presets;
use relations::Relations;

/// An immutable snapshot of the cluster's metadata (databases, tables, users, dnodes), as of one entry of the Raft log
/// that replicates it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Catalog {
    /// The log index that this snapshot reflects.
    pub index: u64,
    /// The id of the cluster, assigned once when the cluster is created.
    pub cluster_id: u64,
    /// The creation time of the cluster, in milliseconds since the epoch.
    pub created_ms: i64,
    /// The databases by name.
    pub databases: BTreeMap<String, Arc<Database>>,
    /// Every vgroup of every database.
    pub vgroups: BTreeMap<VgroupId, Vgroup>,
    /// The cluster's dnodes, including those that CREATE DNODE has authorised but that have not joined yet.
    pub dnodes: BTreeMap<DnodeId, Dnode>,
    /// The dnodes that host a replica of the mnode group.
    pub mnodes: BTreeMap<DnodeId, Mnode>,
    /// The users by name.
    pub users: SharedMap<String, User>,
    /// The counters from which new databases, relations, vgroups, dnodes and replicas get their ids.
    pub next: NextIds,
    /// The dnodes that have joined, each with the UUID that its data directory had then. A dnode that returns with a
    /// different UUID has lost its data. The dnode that created the cluster is not listed.
    pub joined: BTreeMap<DnodeId, u128>,
    /// The counters of the sequences that have been used; see [`counter`].
    pub serials: SharedMap<(Suid, ColumnId), i64>,
    /// The cluster operations in progress, and the records of dropped dnodes.
    pub work: ClusterOperations,
    /// The feature level that all dnodes support, see [`crate::feature_level`].
    ///
    /// New fields of the catalog must be added after this one, so that catalog files of older versions still decode
    /// (`cluster/src/mnode/file.rs`).
    pub level: u32,
    /// The state of WAL archives and backups, and the cluster that a standby follows.
    pub recovery: Recovery,
    /// The session defaults of users and databases, and the TTL and KEEP of relations.
    pub presets: Presets,
    /// The replication links from and to other clusters.
    pub replication: Replication,
    /// The databases whose writes are acknowledged only once they are in object storage (WAL_REMOTE). Each value is the
    /// LINGER option: the minimum time between two uploads, in milliseconds.
    pub remote_wals: BTreeMap<DatabaseId, u32>,
    /// The state that all WAL archives share.
    pub archival: Archival,
    /// The object stores that the cluster has written to.
    pub stores: Stores,
    /// When the TTL or KEEP of each relation was last set or removed, in milliseconds since the epoch.
    pub lifetimes_ms: BTreeMap<Suid, i64>,
    /// The ids of the replication links that were given up because too many deletes were waiting to be sent. This
    /// cluster no longer keeps deletes for them, so they cannot continue.
    pub abandoned_links: BTreeSet<u64>,
    /// This cluster's stored state about the clusters that it replicates with, such as which of the two writes each
    /// plain table. It is kept after a replication link is dropped.
    pub partners: crate::replication::partner::Partners,
    /// Backup schedules, by name.
    pub backup_schedules: BTreeMap<String, Schedule>,
    /// For each database, the statements that dropped child tables or truncated tables. They are kept here until they
    /// are certain to be in its WAL archive, from which SHOW ARCHIVED DDL lists them.
    pub erasures: BTreeMap<DatabaseId, Vec<Arc<PendingDestructiveDdl>>>,
    /// The feature levels that the clusters which replicate from this one have reported, by cluster id.
    pub sink_levels: BTreeMap<u64, u32>,
    /// Announced schema changes, and tables that await validation.
    pub integrity: integrity::Integrity,
    /// Owners, memberships and grants.
    pub access: crate::access::Access,
    /// The times at which they changed, so that the later change wins between two clusters.
    pub access_times: crate::access::transfer::AccessTimes,
    /// The feature level at which the cluster was created, or 0. It is stored, but no longer read.
    pub founding_level: u32,
    /// The ids of the clusters that have replaced this one, by the URL of the object store that says so.
    pub successors: BTreeMap<String, u64>,
    /// The options and roots of cold storage.
    pub cold: crate::cold::ColdCatalog,
    /// The URL of the Kafka topic through which the WAL reaches an object store, by the URL of that store.
    pub wal_topics: BTreeMap<String, String>,
    /// The evidence that this cluster may write to its object stores.
    pub store_ownership: crate::recovery::ownership::StoreOwnership,
    /// The parts that are missing from the last backup of a database, by the URL of its store.
    pub partial_backups: BTreeMap<DatabaseId, BTreeMap<String, String>>,
}

/// The ids to assign to the next objects that are created.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NextIds {
    /// The next database id.
    pub database: DatabaseId,
    /// The next relation id.
    pub suid: Suid,
    /// The next vgroup id. 0 is the mnode group.
    pub vgroup: VgroupId,
    /// The next dnode id.
    pub dnode: DnodeId,
    /// The next Raft replica id. Replica ids are never reused.
    pub replica: u64,
    /// The writer id for the next dnode process that starts. A write is identified by this id and a sequence number, so
    /// that a retry is applied only once.
    pub writer: u64,
}

impl Default for NextIds {
    fn default() -> Self {
        Self { database: DatabaseId(1), suid: Suid(1), vgroup: VgroupId(2), dnode: DnodeId(1), replica: 1, writer: 1 }
    }
}

/// The metadata of one database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Database {
    /// The database id, which is never reused.
    pub id: DatabaseId,
    /// The database name.
    pub name: String,
    /// The options set by CREATE DATABASE and ALTER DATABASE.
    pub options: DatabaseOptions,
    /// The creation time, in milliseconds since the epoch.
    pub created_ms: i64,
    /// Super, normal and plain tables by name.
    pub relations: Relations,
    /// Views by name.
    pub views: BTreeMap<String, Arc<View>>,
    /// The database's vgroups (shards), ordered by hash range.
    pub vgroups: Vec<VgroupId>,
}

/// A view: a stored SELECT statement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct View {
    /// The view's id, taken from the same sequence as relation ids.
    pub suid: Suid,
    /// The view name.
    pub name: String,
    /// The text of the SELECT, as the user wrote it.
    pub query: String,
    /// The creation time, in milliseconds since the epoch.
    pub created_ms: i64,
}

/// One shard of one database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Vgroup {
    /// The vgroup id.
    pub id: VgroupId,
    /// The database that the vgroup belongs to.
    pub database: DatabaseId,
    /// The start of the range of table name hashes that the vgroup owns. A table is stored in the vgroup whose range
    /// contains the hash of its name.
    pub hash_begin: u32,
    /// The last table name hash in the vgroup's range, inclusive.
    pub hash_end: u32,
    /// The vgroup's replicas. If an even number of them hold rows, the list ends with a witness, which votes but holds
    /// no rows.
    pub replicas: Vec<Replica>,
    /// A generation number that fences off outdated writes: a vnode rejects log entries that carry an older one. It
    /// starts at 1 for a vgroup created with its database, and increases, for example, when a split is aborted.
    pub epoch: u64,
}

/// One replica of a vgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The Raft node id. Never reused.
    pub id: u64,
    /// The dnode that hosts the replica.
    pub dnode: DnodeId,
}

impl Replica {
    /// The bit of [`Replica::id`] that is set for witnesses only. The membership of a Raft group therefore shows which
    /// members hold rows, and a replica can never change its kind.
    pub const WITNESS: u64 = 1 << 40;

    /// The amount added to [`Replica::id`] in a forced quorum recovery, after the group has lost its other replicas
    /// permanently. The replica keeps its rows, but its former peers no longer recognize it.
    pub const RECOVERY_STEP: u64 = 1 << 41;

    /// Returns whether the replica is a witness, which votes but holds no rows.
    #[must_use]
    pub const fn is_witness(&self) -> bool {
        is_witness(self.id)
    }
}

/// Returns whether `replica` is a later id of the replica that had the id `before`. A replica's id grows by
/// [`Replica::RECOVERY_STEP`] each time it survives a forced quorum recovery.
#[must_use]
pub const fn is_recovered_from(replica: u64, before: u64) -> bool {
    replica > before && replica % Replica::RECOVERY_STEP == before % Replica::RECOVERY_STEP
}

/// Returns whether the replica with this id is a witness, which votes but holds no rows.
#[must_use]
pub const fn is_witness(replica: u64) -> bool {
    replica & Replica::WITNESS != 0
}

impl Vgroup {
    /// Returns the range of table name hashes that the vgroup owns.
    #[must_use]
    pub const fn hashes(&self) -> crate::replication::pair::HashRange {
        crate::replication::pair::HashRange { first: self.hash_begin, last: self.hash_end }
    }

    /// Returns the replicas that hold rows, that is, all but witnesses.
    pub fn vnodes(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| !replica.is_witness())
    }
}

/// The metadata of one dnode (server process).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Dnode {
    /// The dnode id.
    pub id: DnodeId,
    /// The `host:port` at which other dnodes reach this one.
    pub endpoint: String,
    /// The maximum number of vnodes that the dnode may host. 0 makes it an arbitrator, which votes but stores no rows.
    pub support_vnodes: u32,
    /// The creation time, in milliseconds since the epoch.
    pub created_ms: i64,
}

impl Dnode {
    /// Returns whether the dnode is an arbitrator, which hosts no vnodes, only witnesses and mnodes.
    #[must_use]
    pub const fn is_arbitrator(&self) -> bool {
        self.support_vnodes == 0
    }
}

/// A replica of the mnode group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mnode {
    /// The Raft node id.
    pub replica: u64,
    /// The creation time, in milliseconds since the epoch.
    pub created_ms: i64,
}

/// A user account.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct User {
    /// The user name.
    pub name: String,
    /// The SCRAM-SHA-256 verifier. A user without one may connect only from a loopback address.
    pub password: Option<ScramVerifier>,
    /// Whether the user has all privileges.
    pub superuser: bool,
    /// Whether the user may log in.
    pub enabled: bool,
    /// Whether the user may read the system tables.
    pub sysinfo: bool,
    /// Whether the user may create databases.
    pub createdb: bool,
    /// The creation time, in milliseconds since the epoch.
    pub created_ms: i64,
}

/// The stored form of a password (RFC 5802, like PostgreSQL's `SCRAM-SHA-256$…`).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramVerifier {
    /// Iterations of PBKDF2.
    pub iterations: u32,
    /// The salt.
    pub salt: Vec<u8>,
    /// RFC 5802's `StoredKey` and `ServerKey` (64 bytes), or the `SaltedPassword` (32 bytes) of an older version.
    pub salted_password: Vec<u8>,
}

impl std::fmt::Debug for ScramVerifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ScramVerifier(…)")
    }
}

impl Catalog {
    /// Returns whether a dnode has created the cluster or joined it. One that CREATE DNODE has only authorized has not.
    #[must_use]
    pub fn has_joined(&self, dnode: DnodeId) -> bool {
        dnode == DnodeId(1) || self.joined.contains_key(&dnode)
    }

    /// Returns the dnodes that are available for placement: those that have joined and are not being dropped.
    pub fn available_dnodes(&self) -> impl Iterator<Item = &Dnode> {
        self.dnodes
            .values()
            .filter(|dnode| self.has_joined(dnode.id) && self.work.drain_transaction(dnode.id).is_none())
    }

    /// Returns the available dnodes that can hold data, which excludes arbitrators.
    pub fn replica_hosts(&self) -> impl Iterator<Item = &Dnode> {
        self.available_dnodes().filter(|dnode| !dnode.is_arbitrator())
    }

    /// Returns the database with this name.
    #[must_use]
    pub fn database(&self, name: &str) -> Option<&Arc<Database>> {
        self.databases.get(name)
    }

    /// Returns the database with this id.
    #[must_use]
    pub fn database_by_id(&self, id: DatabaseId) -> Option<&Arc<Database>> {
        self.databases.values().find(|database| database.id == id)
    }

    /// Returns the vgroup of `database` that owns the table name `name`.
    ///
    /// # Panics
    ///
    /// If the database's vgroups do not cover the hash space, which means that the catalog is corrupt.
    #[must_use]
    pub fn vgroup_of(&self, database: &Database, name: &str) -> &Vgroup {
        self.vgroup_of_hash(database, crate::hash::table_hash(name))
    }

    /// Returns the vgroup of `database` that owns the table names with this hash.
    #[must_use]
    pub fn vgroup_of_hash(&self, database: &Database, hash: u32) -> &Vgroup {
        let at = database.vgroups.partition_point(|id| self.vgroups[id].hash_end < hash);
        &self.vgroups[&database.vgroups[at]]
    }

    /// Returns the relation with this id, and its database.
    #[must_use]
    pub fn relation(&self, suid: Suid) -> Option<(&Arc<Database>, &Arc<Relation>)> {
        self.databases.values().find_map(|database| {
            let relation = database.relations.get_by_suid(suid)?;
            Some((database, relation))
        })
    }
}
