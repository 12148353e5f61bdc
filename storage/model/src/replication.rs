//! Two clusters that take each other's changes, as the language speaks of it and the catalog keeps it.
//!
//! A *replica* here is TDengine's word, not Raft's: the order that this cluster, the *sink*, takes databases of another one, the
//! *source*. Each of them has a link ([`crate::pair`]). A replica in each cluster makes both active.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, CatalogChange, User, View};
use crate::id::{ColumnId, DatabaseId, Suid, VgroupId};
use crate::pair::Site;
use crate::partner::PartnerChange;
use crate::schema::Relation;

/// All that the catalog keeps of it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Replication {
    /// What this cluster takes, by name.
    pub replicas: BTreeMap<String, Replica>,
    /// The databases that take or give.
    pub pairs: BTreeMap<DatabaseId, Arc<Paired>>,
    /// When users were last changed or dropped, in milliseconds since the epoch. Below [`crate::level::PARTNERS`] only while there are pairs.
    pub users_ms: BTreeMap<String, i64>,
}

/// Where a source is. It may hold a password, so it is never shown.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Url(pub String);

impl std::fmt::Debug for Url {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Url(…)")
    }
}

/// One CREATE REPLICA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// How the source is reached.
    pub url: Url,
    /// Its hosts, for people.
    pub source: String,
    /// What people call this cluster.
    pub sink: String,
    /// The id of the source.
    pub cluster: u64,
    /// What the source's writers wait for.
    pub mode: Mode,
    /// Whether users are taken too.
    pub users: bool,
    /// Seconds between two looks for new databases; 0: none.
    pub new_databases_s: u32,
    /// Databases of the source that are not new, and not wanted.
    pub unwanted: BTreeSet<String>,
    /// Neither users nor new databases are taken now.
    pub stopped: bool,
    /// Why that fails.
    pub note: Option<String>,
}

/// What a write at the source waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Nothing.
    #[default]
    Async,
    /// Until the sink has it on its disk. If that takes too long, its outcome is unknown.
    Sync,
    /// The same; but if that takes too long, writes do not wait until the sink has caught up.
    SyncOrAsync,
}

impl Mode {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Async, Self::Sync, Self::SyncOrAsync];

    /// As written in SQL.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Async => "async",
            Self::Sync => "sync",
            Self::SyncOrAsync => "sync-or-async",
        }
    }
}

/// A database of another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Other {
    /// Which cluster.
    pub cluster: u64,
    /// Its id there.
    pub database: DatabaseId,
}

/// A database with one link or two, which lead to the same other one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Paired {
    /// With which.
    pub other: Other,
    /// What it takes.
    pub inbound: Option<Inbound>,
    /// What it gives.
    pub outbound: Option<Outbound>,
}

/// A link at its sink.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Inbound {
    /// Its name: random.
    pub link: u64,
    /// Whose it is.
    pub replica: String,
    /// It takes nothing now.
    pub stopped: bool,
    /// Why a vgroup does not get on; of the mnode group, why the schema does not.
    pub notes: BTreeMap<VgroupId, String>,
    /// The index of the newest catalog of the source that something was taken of.
    pub index: u64,
    /// What the source's relations and views are here, by their suids there.
    pub twins: BTreeMap<Suid, Twin>,
}

/// What a relation or view of the source is here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Twin {
    /// Its suid here. It may have been dropped.
    pub own: Suid,
    /// The source's version that was taken last.
    pub version: u32,
    /// It is a plain table that only the source writes to: both would give out the same row ids.
    pub copy: bool,
    /// The ids that the source's columns and tags have here.
    pub columns: BTreeMap<ColumnId, ColumnId>,
}

/// A link at its source: a *subscriber*.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outbound {
    /// Its name: random.
    pub link: u64,
    /// Whose it is, at the sink.
    pub replica: String,
    /// What people call this cluster.
    pub source: String,
    /// What they call the sink.
    pub sink: String,
    /// What writers wait for.
    pub mode: Mode,
}

impl Catalog {
    /// The link by which a database takes changes.
    #[must_use]
    pub fn inbound(&self, database: DatabaseId) -> Option<&Inbound> {
        self.replication.pairs.get(&database)?.inbound.as_ref()
    }

    /// The link by which it gives them.
    #[must_use]
    pub fn outbound(&self, database: DatabaseId) -> Option<&Outbound> {
        self.replication.pairs.get(&database)?.outbound.as_ref()
    }

    /// Which of the two this cluster is for a paired database.
    #[must_use]
    pub fn site(&self, database: DatabaseId) -> Option<Site> {
        Some(Site::of(self.cluster_id, self.replication.pairs.get(&database)?.other.cluster))
    }
}

/// One step of the catalog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReplicationChange {
    /// A new replica.
    Create(String, Replica),
    /// Changes one.
    Alter(String, Alteration),
    /// Forgets one that has no link left.
    Drop(String),
    /// A database begins to take changes, for the replica of this name.
    Link(DatabaseId, Other, u64, String),
    /// It begins to give them, in the place of an earlier link to the same sink.
    Subscribe(DatabaseId, Other, Outbound),
    /// What the sink of this link wants writers to wait for.
    Mode(u64, Mode),
    /// Ends a link, at either side.
    Unlink(u64),
    /// Stops a link at its sink, or lets it go on.
    Stop(u64, bool),
    /// Why a vgroup of a link does not get on, or that it does again.
    Note(u64, VgroupId, Option<String>),
    /// Takes up something of the source's schema, as of this index of its catalog.
    Join(u64, u64, Joined),
    /// Takes up those of the source's users that were changed later than here. The site is this cluster's.
    Users(Vec<UserState>, Site),
    /// Takes those of the source's lifetimes that were set later than here. The suids are this cluster's.
    Lifetimes(DatabaseId, Vec<crate::presets::DatedLifetime>),
    /// Stops keeping deletes for this link, which can then never continue.
    Abandon(u64),
    /// A change of the records that outlast links.
    Partner(PartnerChange),
}

impl From<ReplicationChange> for CatalogChange {
    fn from(change: ReplicationChange) -> Self {
        Self::Replication(Box::new(change))
    }
}

/// One change of a [`Replica`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Alteration {
    /// Where the source is, and what people call it.
    Source(Url, String),
    /// What they call the sink.
    Sink(String),
    /// [`Replica::mode`].
    Mode(Mode),
    /// [`Replica::users`].
    Users(bool),
    /// [`Replica::new_databases_s`].
    NewDatabases(u32),
    /// One more of [`Replica::unwanted`].
    Unwanted(String),
    /// [`Replica::stopped`].
    Stopped(bool),
    /// [`Replica::note`].
    Note(Option<String>),
    /// The URL at which the source reaches this cluster, for the opposite direction. An option of CREATE REPLICA that is not stored.
    Reverse(Url),
}

/// One difference between the source's schema and what was taken of it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Joined {
    /// A relation that is new or changed; and what it is here, if the source has taken it from here.
    Relation(Arc<Relation>, Option<Twin>),
    /// The same of a view.
    View(Arc<View>, Option<Suid>),
    /// The source no longer has what it called so.
    Forget(Suid),
}

/// What the name of a user has come to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserState {
    /// The name.
    pub name: String,
    /// When, in milliseconds since the epoch.
    pub time_ms: i64,
    /// None: dropped.
    pub user: Option<User>,
}

/// What a statement asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// CREATE REPLICA.
    Create {
        /// None: the first letter that is free.
        name: Option<String>,
        /// The source.
        url: Url,
        /// None at all: every one.
        databases: Vec<String>,
        /// WITH.
        options: Vec<Alteration>,
    },
    /// ALTER REPLICA and DROP REPLICA, of one or of ALL.
    Change(Option<String>, Action),
    /// DROP SUBSCRIBER OF DATABASE.
    DropSubscriber(String),
    /// TAKE OVER.
    TakeOver {
        /// None at all: every paired one.
        databases: Vec<String>,
        /// Without asking the other cluster, which may be lost.
        force: bool,
    },
}

/// What is done with a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// ADD DATABASE.
    Add(Vec<String>),
    /// DROP DATABASE.
    Remove(Vec<String>),
    /// STOP, or RESTART.
    Stop {
        /// Which of the two.
        stopped: bool,
        /// Of these databases, or of all if none is named. None: of the replica as a whole.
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
        /// Also what is not stopped.
        force: bool,
    },
}

/// How far one vgroup of a sink has the changes of one of its source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Of which database here.
    pub database: DatabaseId,
    /// Which vgroup here.
    pub vgroup: VgroupId,
    /// Which one there; None if the source does not answer.
    pub source_vgroup: Option<VgroupId>,
    /// The entry of that one's log up to which all is here; None during the first copy.
    pub current: Option<u64>,
    /// The last entry of that log.
    pub latest: Option<u64>,
    /// All is here that was acknowledged longer ago than this.
    pub lag_ms: Option<i64>,
    /// Rows that the vgroup here has taken, from all of the source's.
    pub rows: u64,
}
