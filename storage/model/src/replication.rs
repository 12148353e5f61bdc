//! The commands and the catalog state of replication between two clusters.
//!
//! *Replica* has TDengine's meaning here, not Raft's: it is the instruction that this cluster, the *sink*, replicate
//! databases of another cluster, the *source*. Each of these databases has a link ([`crate::pair`]). A replica in each
//! of the two clusters makes an active-active pair.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, CatalogChange, User, View};
use crate::id::{ColumnId, DatabaseId, Suid, VgroupId};
use crate::pair::Site;
use crate::partner::PartnerChange;
use crate::schema::Relation;

/// The catalog state of replication between clusters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Replication {
    /// The replicas (CREATE REPLICA) for which this cluster is the sink, by name.
    pub replicas: BTreeMap<String, Replica>,
    /// The databases that have an inbound or an outbound link.
    pub pairs: BTreeMap<DatabaseId, Arc<DatabaseLinks>>,
    /// The time at which each user was last changed or dropped, in milliseconds since the epoch. Below
    /// [`crate::feature_level::PARTNERS`] it is recorded only while a database is paired.
    pub users_ms: BTreeMap<String, i64>,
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
    /// The display name of this cluster.
    pub sink: String,
    /// The cluster id of the source.
    pub cluster: u64,
    /// The replication mode, which determines whether writes at the source wait for this sink.
    pub mode: Mode,
    /// Whether users are replicated too.
    pub users: bool,
    /// Seconds between two checks for new databases at the source. 0 disables the checks.
    pub new_databases_s: u32,
    /// The source's databases that are excluded, and must not be picked up as new ones.
    pub excluded: BTreeSet<String>,
    /// Whether the replication of users and the check for new databases are stopped.
    pub stopped: bool,
    /// The error that keeps users or new databases from being replicated.
    pub note: Option<String>,
}

/// The replication mode, which determines whether a write at the source waits for the sink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Writes do not wait.
    #[default]
    Async,
    /// A write waits until the sink has it on disk. After a timeout, its outcome is unknown.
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
    /// The name of the replica that the link belongs to.
    pub replica: String,
    /// Whether the link is stopped.
    pub stopped: bool,
    /// The error that blocks each vgroup. The entry for the mnode group is the error that blocks schema replication.
    pub notes: BTreeMap<VgroupId, String>,
    /// The newest index of the source's catalog from which a change was applied.
    pub index: u64,
    /// The local counterparts of the source's relations and views, by their suids at the source.
    pub mappings: BTreeMap<Suid, RelationMapping>,
}

/// Maps a relation or view of the source to its local counterpart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelationMapping {
    /// The local suid. The relation may have been dropped since.
    pub local: Suid,
    /// The last version of the source's relation that was applied.
    pub version: u32,
    /// Whether this is a plain table that only the source may write, because both clusters would assign the same row
    /// ids.
    pub copy: bool,
    /// Maps the ids of the source's columns and tags to local ids.
    pub columns: BTreeMap<ColumnId, ColumnId>,
}

/// The state of a replication link at its source, also called a *subscriber*.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outbound {
    /// The random id of the link.
    pub link: u64,
    /// The name of the replica at the sink that the link belongs to.
    pub replica: String,
    /// The display name of this cluster.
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

    /// Returns this cluster's site for a paired database, or `None` if the database is not paired.
    #[must_use]
    pub fn site(&self, database: DatabaseId) -> Option<Site> {
        Some(Site::from_cluster_ids(self.cluster_id, self.replication.pairs.get(&database)?.other.cluster))
    }
}

/// A catalog change related to replication between clusters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReplicationChange {
    /// Creates a replica with this name.
    Create(String, Replica),
    /// Alters the replica with this name.
    Alter(String, Alteration),
    /// Drops a replica that has no links left.
    Drop(String),
    /// Starts an inbound link of a database, for the replica with this name.
    Link(DatabaseId, RemoteDatabase, u64, String),
    /// Starts an outbound link of a database. It replaces an earlier link to the same sink.
    Subscribe(DatabaseId, RemoteDatabase, Outbound),
    /// Sets the replication mode that the sink of this link has requested.
    Mode(u64, Mode),
    /// Ends a link, at either side.
    Unlink(u64),
    /// Stops or resumes a link at its sink.
    Stop(u64, bool),
    /// Sets or clears the error that blocks a vgroup of a link.
    Note(u64, VgroupId, Option<String>),
    /// Merges one change of the source's schema, as of this index of the source's catalog.
    MergeSchema(u64, u64, SourceSchemaChange),
    /// Applies the source's users that were changed later than their local counterparts. The site is this cluster's.
    Users(Vec<UserState>, Site),
    /// Applies the source's TTL and KEEP settings that were set later than the local ones. The suids are this
    /// cluster's.
    Lifetimes(DatabaseId, Vec<crate::presets::DatedLifetime>),
    /// Stops retaining deletes for this link, which can then never continue.
    Abandon(u64),
    /// A change of the partner records, which remain after a link is dropped.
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
    /// Sets [`Replica::mode`].
    Mode(Mode),
    /// Sets [`Replica::users`].
    Users(bool),
    /// Sets [`Replica::new_databases_s`].
    NewDatabases(u32),
    /// Adds a database to [`Replica::excluded`].
    Unwanted(String),
    /// Sets [`Replica::stop_reason`].
    Stopped(bool),
    /// Sets [`Replica::note`].
    Note(Option<String>),
    /// The URL at which the source reaches this cluster, used to replicate in the reverse direction. This option of
    /// CREATE REPLICA is not stored.
    Reverse(Url),
}

/// One change of the source's schema that the sink has not merged yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SourceSchemaChange {
    /// A new or changed relation. If the source replicated it from this cluster, the mapping to the local relation is
    /// included.
    Relation(Arc<Relation>, Option<RelationMapping>),
    /// A new or changed view. If the source replicated it from this cluster, the local suid is included.
    View(Arc<View>, Option<Suid>),
    /// The source has dropped the relation or view with this suid.
    Drop(Suid),
}

/// The replicated state of a user name: the current user or its drop, and the time of that change.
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
        /// The name of the replica. `None` selects the first unused letter.
        name: Option<String>,
        /// The connection string of the source.
        url: Url,
        /// The databases to replicate. Empty means all.
        databases: Vec<String>,
        /// The options of the WITH clause.
        options: Vec<Alteration>,
    },
    /// ALTER REPLICA or DROP REPLICA, for the named replica or, with `None`, for all.
    Change(Option<String>, Action),
    /// DROP SUBSCRIBER OF DATABASE.
    DropSubscriber(String),
    /// TAKE OVER.
    TakeOver {
        /// The databases to take over. Empty means all paired ones.
        databases: Vec<String>,
        /// Whether to take over without contacting the partner cluster, which may be lost.
        force: bool,
    },
}

/// The action of an ALTER REPLICA or DROP REPLICA statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// ADD DATABASE.
    Add(Vec<String>),
    /// DROP DATABASE.
    Remove(Vec<String>),
    /// STOP, or RESTART.
    Stop {
        /// True for STOP, false for RESTART.
        stopped: bool,
        /// The databases to stop or restart. An empty list means all databases, and `None` means the replica as a
        /// whole.
        databases: Option<Vec<String>>,
    },
    /// ACCEPT CLOCK LEAD.
    AcceptClockLead,
    /// ACCEPT DIFFERENCES.
    AcceptDifferences,
    /// SET.
    Set(Vec<Alteration>),
    /// DROP REPLICA.
    Drop {
        /// Whether to drop links that are not stopped, too.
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
