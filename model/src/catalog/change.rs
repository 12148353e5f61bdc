//! The changes of the catalog, which the mnode group logs, and their outcomes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::presets::PresetChange;
use super::relations::RelationEdit;
use super::{User, counter, integrity, user};
use crate::id::{ColumnId, DatabaseId, DnodeId, Suid, VgroupId};
use crate::options::DatabaseOptions;
use crate::recovery::RecoveryChange;
use crate::replication::ReplicationChange;
use crate::schema::{Column, Relation, RelationKind};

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
        /// The cluster's new feature level; see [`super::Catalog::level`].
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
    /// Records the new addresses of dnodes.
    SetEndpoints {
        /// The `host:port` of each dnode that has moved.
        endpoints: BTreeMap<DnodeId, String>,
        /// Whether the cluster runs on copied directories, and so must stop replicating from other clusters.
        is_copy: bool,
    },
    /// A change whose new database is not [old](super::conversion). Dnodes of 1.2.0 need to be told so.
    ForNewDatabase(Box<Self>),
    /// Records an alert about rows that expired before their reader had them. Needs `RELEASE_2_0`.
    MissedRows(String),
    /// Records how many vnodes a dnode may host, after a restart has changed that. Needs `RELEASE_2_0`.
    SetCapacity {
        /// The dnode.
        dnode: DnodeId,
        /// The maximum number of its vnodes.
        support_vnodes: u32,
    },
}

impl CatalogChange {
    /// Returns the change that creates or replaces one relation.
    #[must_use]
    pub fn put_relation(database: DatabaseId, relation: Relation) -> Self {
        Self::PutRelations { database, edit: RelationEdit { relations: vec![relation], ..RelationEdit::default() } }
    }

    /// Returns the change with the owner of the objects that it creates.
    #[must_use]
    pub fn with_creator(self, creator: &str) -> Self {
        Self::As(creator.to_owned(), self.into())
    }

    /// Returns the owner of the objects that the change creates, if it names one, and the change itself.
    #[must_use]
    pub fn split_creator(&self) -> (Option<&str>, &Self) {
        match self {
            Self::As(creator, change) => (Some(creator), change.split_creator().1),
            Self::ForNewDatabase(change) => change.split_creator(),
            _ => (None, self),
        }
    }

    /// Wraps the change that creates a database in [`Self::ForNewDatabase`].
    #[must_use]
    pub fn for_new_database(self) -> Self {
        Self::ForNewDatabase(self.into())
    }

    /// Returns whether the change is wrapped in [`Self::ForNewDatabase`].
    #[must_use]
    pub fn is_for_new_database(&self) -> bool {
        if let Self::As(_, change) = self {
            change.is_for_new_database()
        } else {
            matches!(self, Self::ForNewDatabase(_))
        }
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
