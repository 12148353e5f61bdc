//! What the catalog keeps of backups, restores, archives of the log and a standby, so that they go on whoever dies.
//!
//! A *cut* holds what the logs of a database have got since the cut before. A *timeline* is a row of cuts without a gap, and a
//! *base* is a backup from which one leads on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::backup::{BackupOptions, DatabaseRename, RestoreOptions};
use crate::catalog::{Catalog, CatalogChange, Database, User, Vgroup, View};
use crate::id::{ColumnId, DatabaseId, DnodeId, Suid, VgroupId};
use crate::options::DatabaseOptions;
use crate::presets::{DatabasePresets, Values};
use crate::refusal::Refusal;
use crate::schedule::ScheduleChange;
use crate::schema::Relation;
use crate::stores::MarkedStore;

/// The longest LINGER of a remote log.
pub const LINGER_MS_MAX: u32 = 10_000;

/// 0A000: what a database with replicas hears of a remote log, and the other way round.
#[must_use]
pub fn one_replica() -> crate::Error {
    crate::error!(FeatureNotSupported, "WAL_REMOTE is for databases with REPLICA 1")
        .with_hint("Replicas go with WAL_ARCHIVE. To get more of them, end the remote log first: WAL_REMOTE ''")
}

/// All of it but the transactions themselves.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Recovery {
    /// The databases whose logs are archived.
    pub archives: BTreeMap<DatabaseId, Archiving>,
    /// The number that an archive was given last.
    pub last_archive: u64,
    /// The moment of each database's newest backup, in milliseconds since the epoch.
    pub backed_up: BTreeMap<DatabaseId, i64>,
    /// How the last backups and restores have ended, by transaction, for whoever waits: with notes, or an error.
    pub outcomes: Vec<(u64, Result<Vec<String>, Refusal>)>,
    /// Whom this cluster follows.
    pub standby: Option<Standby>,
}

impl Recovery {
    /// How a transaction has ended, if it has, and not long ago.
    #[must_use]
    pub fn outcome(&self, transaction: u64) -> Option<crate::Result<Vec<String>>> {
        let (_, outcome) = self.outcomes.iter().find(|(of, _)| *of == transaction)?;
        Some(outcome.clone().map_err(Into::into))
    }
}

/// The archive of one database's logs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Archiving {
    /// What vgroups know it by, as a reader. Never reused.
    pub number: u64,
    /// The store.
    pub url: String,
    /// Seconds between two cuts.
    pub interval_s: u32,
    /// Random: the name of its timeline in the store.
    pub timeline: u64,
    /// How many cuts that has.
    pub cuts: u64,
    /// The processes that may have written the next cut. Anybody else is a copy of this cluster.
    pub authors: BTreeSet<u64>,
    /// The store has all that was acknowledged before this millisecond.
    pub until_ms: i64,
    /// The moments of the timeline's first base and of its newest.
    pub bases_ms: Option<(i64, i64)>,
    /// How it is doing.
    pub health: Health,
    /// DDL that is in no cut yet. The oldest goes if it is too much, which makes a gap.
    pub edits: Vec<Arc<Edit>>,
    /// The number of the last edit.
    pub edited: u64,
    /// The last times that cannot be restored.
    pub gaps: Vec<Gap>,
}

impl Archiving {
    /// How old the oldest write may be that the store lacks.
    #[must_use]
    pub fn lag_ms(&self, now_ms: i64) -> i64 {
        if self.health == Health::Idle { 0 } else { (now_ms - self.until_ms).max(0) }
    }
}

/// What the last round of an archive came to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    /// A cut.
    #[default]
    Busy,
    /// Nothing was new.
    Idle,
    /// An error.
    Failing(String),
}

/// The time between two timelines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The end of the old one.
    pub from_ms: i64,
    /// The first base of the new one, once there is one.
    pub to_ms: Option<i64>,
    /// Why.
    pub reason: String,
}

/// What one step of DDL did to a database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Edit {
    /// Consecutive in its archive.
    pub number: u64,
    /// Milliseconds since the epoch.
    pub time_ms: i64,
    /// The options, if they have changed.
    pub options: Option<DatabaseOptions>,
    /// What these names mean from then on.
    pub relations: Vec<(String, Option<Arc<Relation>>)>,
    /// The same of views.
    pub views: Vec<(String, Option<Arc<View>>)>,
}

impl Edit {
    /// What makes `new` of `old`.
    #[must_use]
    pub fn between(old: &Database, new: &Database, number: u64, time_ms: i64) -> Self {
        let options = (old.options != new.options).then(|| new.options.clone());
        let (relations, views) = (differences(&old.relations, &new.relations), differences(&old.views, &new.views));
        Self { number, time_ms, options, relations, views }
    }

    /// Does it again.
    pub fn apply(&self, database: &mut Database) {
        if let Some(options) = &self.options {
            database.options = options.clone();
        }
        patch(&mut database.relations, &self.relations);
        patch(&mut database.views, &self.views);
    }
}

type Named<T> = BTreeMap<String, Arc<T>>;

fn differences<T: PartialEq>(old: &Named<T>, new: &Named<T>) -> Vec<(String, Option<Arc<T>>)> {
    let gone = old.keys().filter(|name| !new.contains_key(*name)).map(|name| (name.clone(), None));
    let stays = |name: &String, now: &Arc<T>| old.get(name).is_some_and(|was| Arc::ptr_eq(was, now) || was == now);
    let changed = new.iter().filter(|(name, now)| !stays(name, now));
    gone.chain(changed.map(|(name, now)| (name.clone(), Some(Arc::clone(now))))).collect()
}

fn patch<T>(named: &mut Named<T>, differences: &[(String, Option<Arc<T>>)]) {
    for (name, now) in differences {
        match now {
            Some(now) => named.insert(name.clone(), Arc::clone(now)),
            None => named.remove(name),
        };
    }
}

/// One database's part of a catalog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Slice {
    /// Options, tables and views.
    pub database: Database,
    /// In the order of their hash ranges.
    pub vgroups: Vec<Vgroup>,
    /// What must not be given out again.
    pub numbers: Numbers,
}

/// The numbers that come next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Numbers {
    /// Of relations.
    pub suid: Suid,
    /// Of a database's SERIAL columns.
    pub serials: Vec<(Suid, ColumnId, i64)>,
}

impl Catalog {
    /// The numbers that come next in a database.
    #[must_use]
    pub fn numbers(&self, database: &Database) -> Numbers {
        let of = |suid| self.serials.range((suid, ColumnId(0))..=(suid, ColumnId(u16::MAX)));
        let serials = database.relations.values().flat_map(|relation| of(relation.suid));
        Numbers { suid: self.next.suid, serials: serials.map(|((suid, id), next)| (*suid, *id, *next)).collect() }
    }

    /// Returns the dnodes of a vgroup that do not answer, if the replicas on the others are no majority.
    #[must_use]
    pub fn awaited_dnodes(&self, vgroup: &Vgroup) -> Vec<DnodeId> {
        let dnodes = vgroup.vnodes().map(|replica| replica.dnode);
        let (silent, alive): (Vec<_>, Vec<_>) = dnodes.partition(|dnode| self.work.silent.contains_key(dnode));
        if alive.len() > silent.len() { Vec::new() } else { silent }
    }

    /// Names the dnodes without which the restore of a database cannot finish.
    #[must_use]
    pub fn restore_obstacle(&self, slice: &Slice) -> Option<String> {
        let awaited: BTreeSet<DnodeId> = slice.vgroups.iter().flat_map(|vgroup| self.awaited_dnodes(vgroup)).collect();
        let dnodes = awaited.iter().filter_map(|id| self.dnodes.get(id));
        let reasons: Vec<_> =
            dnodes.map(|of| format!("dnode {} at {} does not answer", of.id.0, of.endpoint)).collect();
        (!reasons.is_empty()).then(|| reasons.join(", "))
    }

    /// Whether this cluster follows another one, and takes no writes.
    #[must_use]
    pub const fn is_standby(&self) -> bool {
        self.recovery.standby.is_some()
    }
}

/// A backup under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// Its name in the store.
    pub id: String,
    /// Which databases; none: the cluster.
    pub databases: Vec<DatabaseId>,
    /// Where to, and how.
    pub options: BackupOptions,
}

/// One state of one database in a store. Whoever reads it gets the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The base.
    pub backup: String,
    /// The database's name there.
    pub database: String,
    /// The last cut that is replayed, if any is.
    pub cut: Option<u64>,
    /// What was stamped after this millisecond is left out.
    pub time_ms: Option<i64>,
}

/// A restore under way. Nobody sees the database until its vnodes are built.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restore {
    /// From where, and how.
    pub options: RestoreOptions,
    /// What.
    pub point: Point,
    /// The database as it is going to be. It is proposed with the ids that it had, and the catalog gives it new ones.
    pub slice: Slice,
    /// The old suids of its relations, and their new ones. A standby keeps them.
    pub suids: BTreeMap<Suid, Suid>,
    /// Of a standby: where it goes on.
    pub follow: Option<Followed>,
    /// The replicas that are built, and what each lacks because it is damaged in the store.
    pub built: BTreeMap<u64, Vec<String>>,
}

/// A cluster that follows the archives of another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// From where, and how.
    pub options: RestoreOptions,
    /// Which one: a store may hold several.
    pub cluster: u64,
    /// By name.
    pub databases: BTreeMap<String, Followed>,
    /// The moment of which it has the users.
    pub users_ms: i64,
    /// Why it does not get on.
    pub trouble: Option<String>,
}

/// How far a standby has one database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Followed {
    /// The backup that it was made of.
    pub backup: String,
    /// None: its log is not archived, and only a newer backup brings it on.
    pub link: Option<Link>,
    /// The vgroups whose entries its own get, in their order.
    pub sources: Vec<VgroupId>,
    /// It has all that was acknowledged before this millisecond.
    pub until_ms: i64,
}

impl Followed {
    /// Returns how old the oldest write may be that the standby lacks.
    #[must_use]
    pub fn lag_ms(&self, now_ms: i64) -> i64 {
        (now_ms - self.until_ms).max(0)
    }
}

/// A place on a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Which.
    pub timeline: u64,
    /// The last cut of which nothing is needed.
    pub cut: u64,
    /// The last edit that is done.
    pub edited: u64,
}

/// One step of all this.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RecoveryChange {
    /// Begins a backup.
    BackUp(Backup),
    /// Its manifest is in the store.
    BackedUp {
        /// Which.
        transaction: u64,
        /// Its moment.
        time_ms: i64,
        /// What is in it, and of which timelines it is a base.
        databases: Vec<(DatabaseId, Option<u64>)>,
        /// For the user.
        notes: Vec<String>,
    },
    /// Begins a restore.
    Restore(Box<Restore>),
    /// A replica of it is built.
    Built {
        /// Of which restore.
        transaction: u64,
        /// Which.
        replica: u64,
        /// What it lacks.
        damaged: Vec<String>,
    },
    /// A backup or a restore is given up by a dnode.
    Failed(u64, DnodeId, Refusal),
    /// The users of another cluster, as of a moment.
    Users(Vec<User>, i64),
    /// WAL_ARCHIVE and ARCHIVE_INTERVAL, as [`crate::backup::Order::Archive`] has them.
    Archive {
        /// Whose log.
        database: DatabaseId,
        /// Where to.
        url: Option<String>,
        /// Seconds between two cuts.
        interval_s: Option<u32>,
        /// For the timeline that this may begin.
        timeline: u64,
    },
    /// News of a timeline. If that has ended they change nothing.
    Archived(u64, Archived),
    /// The cluster becomes the standby of this one.
    Follow(RestoreOptions, u64),
    /// A standby takes up the metadata of some cuts, before their entries.
    Redefine {
        /// Of which database.
        database: DatabaseId,
        /// A step of its DDL.
        edit: Option<Arc<Edit>>,
        /// What the other cluster would give out next.
        numbers: Numbers,
        /// The greatest epoch of its vgroups.
        epoch: u64,
    },
    /// It has their entries too.
    Followed {
        /// Of which database.
        database: DatabaseId,
        /// The last of the cuts.
        cut: u64,
        /// Its moment.
        until_ms: i64,
        /// It says that the database is gone.
        dropped: bool,
    },
    /// Why a standby does not get on, or that it does again.
    Trouble(Option<String>),
    /// It follows no more, and takes writes.
    Promote,
    /// Begins the restore of a database that has presets.
    RestoreWithPresets(Box<Restore>, DatabasePresets),
    /// A standby takes up those of a database.
    DatabasePresets(DatabaseId, DatabasePresets),
    /// The settings of these users are those of another cluster.
    UserPresets(BTreeMap<String, Values>),
    /// Writers wait for the archive of a log from now on, or no longer.
    Remote {
        /// Whose log.
        database: DatabaseId,
        /// LINGER; None: they do not wait.
        linger_ms: Option<u32>,
    },
    /// A change of the state that all archives share.
    Archival(crate::archival::ArchivalChange),
    /// The cluster has written its mark to a store.
    MarkStore(MarkedStore),
    /// Renames a database. If its log is archived, a base of this id begins.
    Rename(DatabaseRename, String),
    /// A change of the backup schedules.
    Schedule(ScheduleChange),
    /// This statement is about to drop child tables or truncate tables of an archived database. If it comes from the other cluster
    /// of a pair, its entry is stamped with the time that it had there.
    Erasure(DatabaseId, String, Option<i64>),
    /// Why a dnode cannot use a store of the cluster, or that it can again.
    StoreUnusable(DnodeId, Option<String>),
}

/// What an archiver says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Archived {
    /// This process is going to write cuts.
    Author(u64),
    /// A cut is in the store.
    Cut {
        /// Which.
        number: u64,
        /// Its moment.
        until_ms: i64,
        /// The last edit in it.
        edited: u64,
        /// Who says so, and writes the next.
        author: u64,
    },
    /// A round came to no cut.
    Health(Health),
    /// The timeline cannot go on.
    Gap {
        /// Why.
        reason: String,
        /// The one that begins.
        timeline: u64,
    },
}

impl From<RecoveryChange> for CatalogChange {
    fn from(change: RecoveryChange) -> Self {
        Self::Recovery(Box::new(change))
    }
}
