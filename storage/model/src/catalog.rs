//! The metadata of a cluster: an immutable snapshot, and the changes that produce the next snapshot.
//!
//! The mnode group replicates [`CatalogChange`]s. Applying one to a [`Catalog`] is a pure function, implemented in
//! `cluster`. Every statement is planned against one snapshot.

pub mod attributes;
pub mod counter;
pub mod integrity;
pub mod moves;
pub mod presets;
pub mod relations;
pub mod user;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::{ColumnId, DatabaseId, DnodeId, Suid, VgroupId};
use crate::options::DatabaseOptions;
use crate::recovery::archival::Archival;
use crate::recovery::ddl_log::PendingDestructiveDdl;
use crate::recovery::schedule::Schedule;
use crate::recovery::stores::Stores;
use crate::recovery::{Recovery, RecoveryChange};
use crate::replication::{Replication, ReplicationChange};
use crate::schema::{Column, Relation, RelationKind};
use moves::ClusterOperations;
use presets::{PresetChange, Presets};
use relations::{RelationEdit, Relations};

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
    pub users: BTreeMap<String, User>,
    /// The counters from which new databases, relations, vgroups, dnodes and replicas get their ids.
    pub next: NextIds,
    /// The dnodes that have joined, each with the UUID that its data directory had then. A dnode that returns with a
    /// different UUID has lost its data. The dnode that created the cluster is not listed.
    pub joined: BTreeMap<DnodeId, u128>,
    /// The counters of the sequences that have been used; see [`counter`].
    pub serials: BTreeMap<(Suid, ColumnId), i64>,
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
    /// The feature level at which the cluster was created, or 0 if that was below
    /// [`crate::feature_level::HTTP_LOGINS`].
    pub founding_level: u32,
    /// The ids of the clusters that have replaced this one, by the URL of the object store that says so.
    pub successors: BTreeMap<String, u64>,
    /// The options and roots of cold storage.
    pub cold: crate::cold::ColdCatalog,
    /// The URL of the Kafka topic through which the WAL reaches an object store, by the URL of that store.
    pub wal_topics: BTreeMap<String, String>,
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
        let hash = crate::hash::table_hash(name);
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

/// One change of the catalog, such as a DDL statement. All validation that needs only the catalog happens when the
/// change is applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CatalogChange {
    /// Creates the cluster, its first dnode and the user `root`. This is the first entry of the log.
    Found {
        /// A random id, never zero.
        cluster_id: u64,
        /// The `host:port` at which other dnodes reach the dnode that creates the cluster.
        endpoint: String,
        /// The maximum number of vnodes on the dnode that creates the cluster.
        support_vnodes: u32,
    },
    /// CREATE DATABASE.
    CreateDatabase {
        /// The database name.
        name: String,
        /// All options of the database.
        options: DatabaseOptions,
        /// Whether to do nothing if the database exists.
        if_not_exists: bool,
    },
    /// ALTER DATABASE: replaces the options.
    AlterDatabase {
        /// The database to alter.
        database: DatabaseId,
        /// All options of the database, including unchanged ones.
        options: DatabaseOptions,
    },
    /// DROP DATABASE.
    DropDatabase {
        /// The database to drop.
        database: DatabaseId,
    },
    /// CREATE STABLE, or CREATE TABLE of a normal or plain table. Column ids are assigned when this change is applied.
    CreateRelation {
        /// The database of the new relation.
        database: DatabaseId,
        /// The relation name.
        name: String,
        /// The kind of table.
        kind: RelationKind,
        /// The column definitions, with the timestamp first in a time series. Their ids are ignored, because the
        /// catalog assigns them.
        columns: Vec<Column>,
        /// The tag definitions of a super table. Their ids are ignored, because the catalog assigns them.
        tags: Vec<Column>,
        /// The columns of the primary key, as indexes into `columns`.
        primary_key: Vec<u16>,
        /// The text of the table's COMMENT clause.
        comment: Option<String>,
        /// Whether to do nothing if the relation exists.
        if_not_exists: bool,
    },
    /// ALTER STABLE or ALTER TABLE.
    AlterRelation {
        /// The relation to alter.
        suid: Suid,
        /// The schema version against which the ALTER was planned. If another session has altered the relation since,
        /// the change fails with a serialization failure (40001).
        version: u32,
        /// The change to make to the relation, such as ADD COLUMN.
        change: RelationChange,
    },
    /// Drops a super table, a normal table or a plain table. Not used for child tables.
    DropRelation {
        /// The relation to drop.
        suid: Suid,
    },
    /// CREATE VIEW.
    CreateView {
        /// The database of the view.
        database: DatabaseId,
        /// The view name.
        name: String,
        /// The text of the SELECT.
        query: String,
        /// Whether to replace an existing view of that name.
        or_replace: bool,
    },
    /// DROP VIEW.
    DropView {
        /// The database of the view.
        database: DatabaseId,
        /// The view name.
        name: String,
    },
    /// CREATE USER or ALTER USER: stores the whole user record.
    PutUser {
        /// The user to store. When it replaces an existing user, the original creation time is kept.
        user: User,
        /// True for CREATE USER, which fails if the user exists. False for ALTER USER, which fails if it does not.
        create: bool,
    },
    /// DROP USER.
    DropUser {
        /// The user name.
        name: String,
    },
    /// Allocates a unique writer id for a starting dnode process, and returns it in the reply. The process labels its
    /// writes with the id, so that retries can be recognized.
    TakeWriter,
    /// CREATE DNODE: allows the server at `endpoint` to join the cluster.
    CreateDnode {
        /// The `host:port` at which other dnodes reach the new one.
        endpoint: String,
        /// The maximum number of vnodes that the dnode may host.
        support_vnodes: u32,
    },
    /// CREATE MNODE: assigns a replica of the mnode group to a dnode. The group's Raft membership is adjusted
    /// afterwards.
    CreateMnode {
        /// The dnode that will host the mnode.
        dnode: DnodeId,
    },
    /// Adds a server process to the cluster. It becomes the dnode that was authorised for its endpoint, or else a new
    /// dnode.
    Join {
        /// The `host:port` at which other dnodes reach the joining one.
        endpoint: String,
        /// The maximum number of vnodes that the dnode may host.
        support_vnodes: u32,
        /// The random UUID stored in the dnode's data directory.
        uuid: u128,
    },
    /// Allocates consecutive values of a SERIAL column. The first one is returned in the reply.
    TakeSerials {
        /// The table.
        suid: Suid,
        /// The SERIAL column.
        column: ColumnId,
        /// The smallest SERIAL value that may be allocated. It is the column's largest stored value plus one.
        floor: i64,
        /// The number of values to allocate.
        count: u32,
    },
    /// REDISTRIBUTE VGROUP: moves the vgroup's replicas to exactly these dnodes.
    Redistribute {
        /// The vgroup to move.
        vgroup: VgroupId,
        /// The dnodes that are to hold the vgroup's rows, one for each replica. The number of replicas must not change.
        dnodes: Vec<DnodeId>,
    },
    /// BALANCE VGROUP: creates missing replicas and spreads all replicas evenly.
    Balance,
    /// Completes a replica move. It is proposed once the vgroup's Raft group consists of exactly the intended replicas.
    MoveDone {
        /// The vgroup that was moved.
        vgroup: VgroupId,
        /// The id of the cluster operation that the move belongs to, as SHOW TRANSACTIONS lists it.
        transaction: u64,
    },
    /// KILL TRANSACTION: cancels the cluster operation with this id, such as a rebalance, and undoes what it has
    /// started.
    KillTransaction(u64),
    /// DROP DNODE: moves the dnode's vnodes elsewhere, then removes it from the cluster.
    DropDnode {
        /// The dnode to drop.
        dnode: DnodeId,
        /// DROP DNODE … FORCE: whether to treat the dnode as lost, and complete the drop without its help.
        force: bool,
        /// Whether the cluster drops the dnode by itself because it was unreachable for too long.
        automatic: bool,
    },
    /// Reports that a dnode that is being dropped no longer hosts anything.
    DnodeGone(DnodeId),
    /// DROP MNODE: removes a dnode's replica from the mnode group.
    DropMnode(DnodeId),
    /// Marks a dnode as unreachable: it has not responded to the leader of the mnode group for some time.
    DnodeSilent(DnodeId),
    /// Marks a dnode as reachable again.
    DnodeHeard(DnodeId),
    /// RESTORE VGROUP … ACCEPT DATA LOSS: lets a vgroup elect a leader after a power failure without waiting for its
    /// unreachable replicas. Writes that only they have are lost.
    AcceptLoss(VgroupId),
    /// Sets the zone of a dnode. The replicas of a vgroup are placed in different zones.
    SetZone {
        /// The dnode.
        dnode: DnodeId,
        /// The zone name. Empty means no zone.
        zone: String,
    },
    /// SPLIT VGROUP.
    Split(VgroupId),
    /// Reports during SPLIT VGROUP that one replica has divided its data between the two new vgroups.
    SplitReady {
        /// The vgroup that is being split.
        vgroup: VgroupId,
        /// The id of the split, as SHOW TRANSACTIONS lists it.
        transaction: u64,
        /// The id of the replica that has finished. It belongs to the vgroup that is being split.
        replica: u64,
    },
    /// Sets the LEADER_ZONE of a database: the zone in which its leaders should be.
    LeaderZone {
        /// The database.
        database: DatabaseId,
        /// The zone in which the database's leaders should be. At least one dnode must be in it. Empty removes the
        /// preference.
        zone: String,
    },
    /// Raises the cluster's feature level. This change is proposed only when all dnodes support the new level.
    RaiseLevel {
        /// The cluster's new feature level; see [`Catalog::level`].
        level: u32,
        /// The dnodes that have reported support for the level.
        known_by: BTreeSet<DnodeId>,
    },
    /// RESTORE VGROUP … ACCEPT DATA LOSS for a vgroup that has lost its quorum permanently. One surviving replica
    /// becomes the only voter. This is called a forced quorum recovery.
    Outlive {
        /// The vgroup to recover.
        vgroup: VgroupId,
        /// The id of the most up-to-date surviving replica.
        replica: u64,
    },
    /// A change related to a backup, a restore, a WAL archive or a standby.
    Recovery(Box<RecoveryChange>),
    /// A change of the session defaults of a user or a database, or of the TTL or KEEP of a relation.
    Preset(PresetChange),
    /// A change related to replication between clusters.
    Replication(Box<ReplicationChange>),
    /// Moves an mnode to a dnode in another zone.
    MoveMnode {
        /// The dnode that hosts the mnode now.
        from: DnodeId,
        /// The dnode to which the mnode moves.
        to: DnodeId,
    },
    /// Changes single fields of a user, so that concurrent statements do not undo each other.
    AlterUser {
        /// The user's name.
        name: String,
        /// The creation time of the user to alter. If the user was dropped and created again, the time differs and the
        /// change fails.
        created_ms: i64,
        /// The user attributes that ALTER USER specifies, with their new values.
        fields: user::UserFields,
    },
    /// Creates, replaces and drops whole definitions of relations and views. The outcome names the first one created;
    /// the others get the following ids.
    PutRelations {
        /// The database of the relations and views.
        database: DatabaseId,
        /// The changes.
        edit: RelationEdit,
    },
    /// Reserves values of a sequence, or sets its counter.
    ChangeCounter {
        /// The standalone sequence, or the table of a SERIAL or identity column.
        suid: Suid,
        /// The column in which the sequence counts.
        column: ColumnId,
        /// The change.
        change: counter::CounterChange,
    },
    /// Announces a schema change, or records the result of a validation.
    Integrity(integrity::IntegrityChange),
    /// Changes of privileges, which take effect together or not at all.
    Access(Vec<crate::access::AccessChange>),
    /// A change whose new objects belong to this user. Code that inspects a change calls [`Self::split_creator`] first.
    As(String, Box<Self>),
    /// Records the new addresses of dnodes. Needs [`crate::feature_level::NEW_ENDPOINTS`].
    SetEndpoints {
        /// The `host:port` of each dnode that has moved.
        endpoints: BTreeMap<DnodeId, String>,
        /// Whether the cluster runs on copied directories, and so must stop replicating from other clusters.
        is_copy: bool,
    },
}

impl CatalogChange {
    /// Returns the change that creates or replaces one relation.
    #[must_use]
    pub fn put_relation(database: DatabaseId, relation: Relation) -> Self {
        Self::PutRelations { database, edit: RelationEdit { relations: vec![relation], ..RelationEdit::default() } }
    }

    /// Returns the change with the owner of the objects that it creates, if the cluster of `catalog` records owners.
    #[must_use]
    pub fn with_creator(self, creator: &str, catalog: &Catalog) -> Self {
        if catalog.level < crate::feature_level::PRIVILEGES { self } else { Self::As(creator.to_owned(), self.into()) }
    }

    /// Returns the owner of the objects that the change creates, if it names one, and the change itself.
    #[must_use]
    pub fn split_creator(&self) -> (Option<&str>, &Self) {
        if let Self::As(creator, change) = self { (Some(creator), change) } else { (None, self) }
    }

    /// Returns the relations that this change drops individually. The list may also contain views.
    #[must_use]
    pub fn dropped_relations(&self) -> &[Suid] {
        match self {
            Self::DropRelation { suid } => std::slice::from_ref(suid),
            Self::PutRelations { edit, .. } => &edit.dropped,
            _ => &[],
        }
    }

    /// Returns the existing relations whose definitions this change alters.
    #[must_use]
    pub fn altered_relations(&self) -> Vec<Suid> {
        match self {
            Self::AlterRelation { suid, .. } => vec![*suid],
            Self::PutRelations { edit, .. } => {
                edit.relations.iter().map(|relation| relation.suid).filter(|suid| *suid != Suid::NEW).collect()
            }
            _ => Vec::new(),
        }
    }
}

/// One ALTER of a relation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RelationChange {
    /// ADD COLUMN. The column id is assigned when the change is applied.
    AddColumn(Column),
    /// DROP COLUMN.
    DropColumn(ColumnId),
    /// MODIFY COLUMN: increases the length of a string type, or changes the compression.
    ModifyColumn(Column),
    /// RENAME COLUMN.
    RenameColumn(ColumnId, String),
    /// ADD TAG. The tag id is assigned when the change is applied.
    AddTag(Column),
    /// DROP TAG.
    DropTag(ColumnId),
    /// MODIFY TAG: increases the length of a tag's string type.
    ModifyTag(Column),
    /// RENAME TAG.
    RenameTag(ColumnId, String),
    /// COMMENT: sets the relation's comment, or removes it with `None`.
    Comment(Option<String>),
    /// RENAME TO. Only super tables can be renamed, because the name of any other table determines its vgroup.
    Rename(String),
}

/// The result of applying a [`CatalogChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogOutcome {
    /// The change was applied.
    Done,
    /// Nothing changed, because the object already existed (IF NOT EXISTS).
    Existed,
    /// The id of the new relation or view.
    Relation(Suid),
    /// The writer id allocated to a starting dnode process, which labels its writes with it so that retries can be
    /// recognized.
    Writer(u64),
    /// The dnode that has joined.
    Dnode(DnodeId),
    /// The first allocated value of a SERIAL column.
    Serial(i64),
    /// The id of the transaction that was started.
    Transaction(u64),
    /// The database was created, but one of its vgroups has no leader yet. The string explains why. This outcome is
    /// never sent between dnodes.
    NotReady(String),
    /// The first reserved value of a sequence, and its counter after the change.
    Counter(i64, counter::Counter),
}
