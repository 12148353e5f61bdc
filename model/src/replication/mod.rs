//! The commands and the catalog state of replication between two clusters.
//!
//! *Replica* has TDengine's meaning here, not Raft's: it is the instruction that this cluster, the *sink*, replicate
//! databases of another cluster, the *source*. Each of these databases has a link ([`pair`]). A replica in each
//! of the two clusters makes an active-active pair.

pub mod pair;
pub mod partner;
pub mod verification;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, CatalogChange, User, View};
use crate::id::{ColumnId, DatabaseId, Suid, VgroupId};
use crate::schema::Relation;
use crate::shared_map::SharedMap;
use pair::Site;
use partner::PartnerChange;

/// The catalog state of replication between clusters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Replication {
    /// The definitions made with CREATE REPLICA, by name. Each makes this cluster receive changes from a source
    /// cluster.
    pub replicas: BTreeMap<String, Replica>,
    /// The replication links of each database that sends changes to another cluster or receives changes from one.
    pub pairs: BTreeMap<DatabaseId, Arc<DatabaseLinks>>,
    /// When each user was last changed or dropped, in milliseconds since the epoch, so that the later change wins
    /// between two clusters.
    pub users_ms: SharedMap<String, i64>,
}

/// The connection string of a source cluster. It may contain a password, so it is never displayed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Url(pub String);

impl std::fmt::Debug for Url {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Url(…)")
    }
}

/// The definition of replication from one source cluster, as created by CREATE REPLICA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The connection string of the source.
    pub url: Url,
    /// The hosts of the source, for display.
    pub source: String,
    /// The display name of this cluster, which receives the changes.
    pub sink: String,
    /// The cluster id of the source.
    pub cluster: u64,
    /// The replication mode, which determines whether writes at the source wait for this sink.
    pub mode: Mode,
    /// Whether users are replicated too.
    pub users: bool,
    /// Seconds between two checks for new databases at the source. 0 disables the checks.
    pub new_databases_s: u32,
    /// The names of source databases that must not be replicated. The periodic check for new databases skips them.
    pub excluded: BTreeSet<String>,
    /// Whether this cluster has paused copying user accounts and looking for new databases at the source.
    pub stopped: bool,
    /// The error that keeps users or new databases from being replicated.
    pub note: Option<String>,
}

/// The replication mode, which determines whether a write at the source waits for the sink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// A write is acknowledged without waiting for the receiving cluster.
    #[default]
    Async,
    /// A write is acknowledged once the receiving cluster has it on disk. If that wait times out, the client is told
    /// that the outcome is unknown.
    Sync,
    /// Like `Sync`, but after a timeout, writes stop waiting until the sink has caught up.
    SyncOrAsync,
}

impl Mode {
    /// All replication modes.
    pub const ALL: [Self; 3] = [Self::Async, Self::Sync, Self::SyncOrAsync];

    /// Returns the mode as it is written in SQL.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Async => "async",
            Self::Sync => "sync",
            Self::SyncOrAsync => "sync-or-async",
        }
    }
}

/// Identifies a database of another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteDatabase {
    /// The cluster id.
    pub cluster: u64,
    /// The database id in that cluster.
    pub database: DatabaseId,
}

/// The replication links of a database: inbound, outbound or both. Both connect it to the same remote database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DatabaseLinks {
    /// The database in the partner cluster.
    pub other: RemoteDatabase,
    /// The link over which the database receives changes.
    pub inbound: Option<Inbound>,
    /// The link over which the database sends changes.
    pub outbound: Option<Outbound>,
}

/// The state of a replication link at its sink.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Inbound {
    /// The random id of the link.
    pub link: u64,
    /// The name of the REPLICA object (CREATE REPLICA) that this replication link belongs to.
    pub replica: String,
    /// Whether the link is stopped.
    pub stopped: bool,
    /// For each vgroup whose replication is blocked, the error message. An error in replicating the schema is stored
    /// under [`VgroupId::MNODE`].
    pub notes: BTreeMap<VgroupId, String>,
    /// The log index of the source cluster's catalog as of the last schema change applied here. Older schemas are
    /// rejected.
    pub index: u64,
    /// Maps the id of each relation and view in the source cluster to its local counterpart.
    pub mappings: BTreeMap<Suid, RelationMapping>,
}

/// Maps a relation or view of the source to its local counterpart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelationMapping {
    /// The id of the corresponding relation or view in this cluster. It may have been dropped since.
    pub local: Suid,
    /// The schema version that the relation had in the source cluster when its definition was last merged here.
    pub version: u32,
    /// Whether the local table is a read-only copy of a plain table in the source cluster. If both clusters wrote the
    /// table, they would assign the same row ids.
    pub copy: bool,
    /// Maps the ids of the source's columns and tags to local ids.
    pub columns: BTreeMap<ColumnId, ColumnId>,
}

/// The sending cluster's record of a replication link. SQL calls it a *subscriber*, as in DROP SUBSCRIBER.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outbound {
    /// The random id of the link.
    pub link: u64,
    /// The name of the REPLICA object (CREATE REPLICA) in the receiving cluster that this link belongs to.
    pub replica: String,
    /// The display name of this cluster, which sends the changes.
    pub source: String,
    /// The display name of the sink.
    pub sink: String,
    /// The replication mode, which determines whether writes wait for the sink.
    pub mode: Mode,
}

impl Catalog {
    /// Returns the link over which a database receives changes.
    #[must_use]
    pub fn inbound(&self, database: DatabaseId) -> Option<&Inbound> {
        self.replication.pairs.get(&database)?.inbound.as_ref()
    }

    /// Returns the link over which a database sends changes.
    #[must_use]
    pub fn outbound(&self, database: DatabaseId) -> Option<&Outbound> {
        self.replication.pairs.get(&database)?.outbound.as_ref()
    }

    /// Returns the feature level that definitions in a database may use: that of this cluster, or that of its
    /// replication sink if it is lower.
    #[must_use]
    pub fn database_level(&self, database: DatabaseId) -> u32 {
        let Some(paired) = self.replication.pairs.get(&database).filter(|paired| paired.outbound.is_some()) else {
            return self.level;
        };
        // A sink gets no definitions until it has reported at least the oldest level.
        let reported = self.sink_levels.get(&paired.other.cluster).copied().unwrap_or_default();
        self.level.min(reported.max(crate::feature_level::OLDEST_RUNNING))
    }

    /// Returns the feature level that every database can use.
    #[must_use]
    pub fn lowest_level(&self) -> u32 {
        self.replication.pairs.keys().map(|database| self.database_level(*database)).fold(self.level, u32::min)
    }

    /// Returns whether this cluster's id is lower or higher than that of the cluster with which `database` is
    /// replicated. `None` if the database is not replicated.
    #[must_use]
    pub fn site(&self, database: DatabaseId) -> Option<Site> {
        Some(Site::from_cluster_ids(self.cluster_id, self.replication.pairs.get(&database)?.other.cluster))
    }
}

/// A catalog change related to replication between clusters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReplicationChange {
    /// CREATE REPLICA: stores, under this name, the definition of replication from a source cluster.
    Create(String, Replica),
    /// ALTER REPLICA: changes one option of the named replication definition.
    Alter(String, Alteration),
    /// DROP REPLICA: removes the named replication definition. Fails if it still replicates a database.
    Drop(String),
    /// Makes a local database receive changes from a remote one. The last two fields are the new link's id and the name
    /// of the REPLICA object that it belongs to.
    Link(DatabaseId, RemoteDatabase, u64, String),
    /// Makes a local database send its changes to a remote one. The new link replaces an earlier one to that database.
    Subscribe(DatabaseId, RemoteDatabase, Outbound),
    /// Sets the replication mode of the outbound link with this id. The receiving cluster requests this change.
    Mode(u64, Mode),
    /// Removes the replication link with this id, whether it is inbound or outbound.
    Unlink(u64),
    /// Stops (true) or resumes (false) receiving changes over the replication link with this id.
    Stop(u64, bool),
    /// Sets or clears the error message that explains why a vgroup receives no changes over the replication link with
    /// this id.
    Note(u64, VgroupId, Option<String>),
    /// Merges one schema change from the source cluster into the local catalog. The first number is the id of the
    /// replication link. The second is the log index of the source's catalog.
    MergeSchema(u64, u64, SourceSchemaChange),
    /// Copies user accounts from the source cluster where they are newer than the local ones. The [`Site`] identifies
    /// this cluster, and breaks ties between equal times.
    Users(Vec<UserState>, Site),
    /// Copies TTL and KEEP settings from the source cluster where they are newer than the local ones. The relation ids
    /// have already been translated to local ids.
    Lifetimes(DatabaseId, Vec<crate::catalog::presets::DatedLifetime>),
    /// Gives up the stalled replication link with this id. This cluster stops keeping the deletes that it has not sent
    /// yet. Without them, the link can never resume.
    Abandon(u64),
    /// A change to what this cluster remembers about a replication partner even after the link is dropped, such as
    /// which cluster writes each plain table.
    Partner(PartnerChange),
}

impl From<ReplicationChange> for CatalogChange {
    fn from(change: ReplicationChange) -> Self {
        Self::Replication(Box::new(change))
    }
}

/// A new value for one option or field of a [`Replica`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Alteration {
    /// Sets the connection string and the display name of the source.
    Source(Url, String),
    /// Sets the display name of the sink.
    Sink(String),
    /// Sets whether writes at the source wait for this cluster ([`Replica::mode`]).
    Mode(Mode),
    /// Sets whether user accounts are replicated too ([`Replica::users`]).
    Users(bool),
    /// Sets the seconds between two checks for new databases at the source. 0 disables the checks.
    NewDatabases(u32),
    /// Excludes the source database with this name from the automatic replication of new databases.
    Unwanted(String),
    /// Stops (true) or resumes (false) the replication of users and the check for new databases ([`Replica::stopped`]).
    Stopped(bool),
    /// Sets or clears the error that keeps users or new databases from being replicated ([`Replica::note`]).
    Note(Option<String>),
    /// The URL at which the source reaches this cluster, used to replicate in the reverse direction. This option of
    /// CREATE REPLICA is not stored.
    Reverse(Url),
}

/// One change of the source's schema that the sink has not merged yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SourceSchemaChange {
    /// A relation that is new or changed in the source cluster. In two-way replication, the source may already know
    /// which relation of this cluster corresponds to it. The second field is then the source's mapping between the two.
    Relation(Arc<Relation>, Option<RelationMapping>),
    /// A view that is new or changed in the source cluster. In two-way replication, it may be a copy of a view of this
    /// cluster. The second field is then the id of that local view.
    View(Arc<View>, Option<Suid>),
    /// The source has dropped the relation or view with this suid.
    Drop(Suid),
}

/// The state that one cluster sends another about a user: the current account or the fact that it was dropped, and when
/// that last changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserState {
    /// The user name.
    pub name: String,
    /// The time of the last change, in milliseconds since the epoch.
    pub time_ms: i64,
    /// The user, or `None` if it was dropped.
    pub user: Option<User>,
}

/// A command about replication between clusters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationCommand {
    /// CREATE REPLICA.
    Create {
        /// The name given in CREATE REPLICA. With `None`, the name is the first unused letter of the alphabet.
        name: Option<String>,
        /// The connection string of the source.
        url: Url,
        /// The databases to replicate. Empty means all.
        databases: Vec<String>,
        /// The options of the WITH clause.
        options: Vec<Alteration>,
    },
    /// ALTER REPLICA or DROP REPLICA. The string is the name given in CREATE REPLICA, and `None` stands for ALL.
    Change(Option<String>, Action),
    /// DROP SUBSCRIBER OF DATABASE: stops sending the named database's changes to another cluster.
    DropSubscriber(String),
    /// TAKE OVER: makes this cluster, instead of its replication partner, the one that writes the plain tables.
    TakeOver {
        /// The databases to take over. An empty list means every database that is replicated with another cluster.
        databases: Vec<String>,
        /// Whether to take over without contacting the partner cluster, which may be lost.
        force: bool,
    },
}

/// The action of an ALTER REPLICA or DROP REPLICA statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// ADD DATABASE: starts replicating these databases from the source.
    Add(Vec<String>),
    /// DROP DATABASE: stops replicating these databases. The databases themselves remain.
    Remove(Vec<String>),
    /// STOP or RESTART: pauses or resumes replication.
    Stop {
        /// True for STOP, false for RESTART.
        stopped: bool,
        /// The databases whose replication is paused or resumed. An empty list means all databases. `None` means all
        /// databases, and also the copying of user accounts and the check for new databases.
        databases: Option<Vec<String>>,
    },
    /// ACCEPT CLOCK LEAD: lets replication continue although changes are dated in the future because a clock ran ahead.
    AcceptClockLead,
    /// ACCEPT DIFFERENCES: keeps the rows in which this cluster was found to differ from its source, and stops
    /// reporting them.
    AcceptDifferences,
    /// SET: changes options of the replication, such as its mode.
    Set(Vec<Alteration>),
    /// DROP REPLICA.
    Drop {
        /// FORCE: whether to drop the REPLICA object even if its replication has not been stopped first.
        force: bool,
    },
}

/// The replication progress of one vgroup of the sink relative to one vgroup of the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkProgress {
    /// The local database.
    pub database: DatabaseId,
    /// The local vgroup.
    pub vgroup: VgroupId,
    /// The source's vgroup, or `None` if the source is unreachable.
    pub source_vgroup: Option<VgroupId>,
    /// The index in the source vgroup's log up to which all changes have arrived. `None` during the initial copy.
    pub current: Option<u64>,
    /// The last index of the source vgroup's log.
    pub latest: Option<u64>,
    /// The replication lag in milliseconds: all writes that were acknowledged longer ago than this have arrived.
    pub lag_ms: Option<i64>,
    /// The number of rows that the local vgroup has received, from all vgroups of the source.
    pub rows: u64,
}
