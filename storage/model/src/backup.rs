//! Backups, as the language and the cluster speak of them. What the catalog keeps is in [`crate::recovery`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ddl_log::DdlFilter;
use crate::id::{DatabaseId, Suid};
use crate::schedule::ScheduleChange;

/// What a statement asks for. An empty URL is the `backup_dir` of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// BACKUP.
    BackUp {
        /// Which databases; none: the cluster.
        databases: Vec<DatabaseId>,
        /// Where to, and how.
        options: BackupOptions,
    },
    /// NEW_STORE: accept the store at a URL as it is, whatever the cluster wrote there before.
    NewStore(String),
    /// SHOW BACKUPS of a URL.
    List(String),
    /// RESTORE DATABASE, RESTORE CLUSTER, RESTORE TABLE.
    Restore(RestoreOrder),
    /// SHOW ARCHIVED DDL.
    ListDdl(DdlFilter),
    /// ALTER DATABASE … RENAME TO, which the database's store has to follow.
    Rename(DatabaseRename),
    /// CREATE and DROP BACKUP SCHEDULE.
    Schedule(ScheduleChange),
    /// Whether a log can be archived at a URL.
    Probe(String),
    /// WAL_ARCHIVE and ARCHIVE_INTERVAL; what is None stays.
    Archive {
        /// Whose log.
        database: DatabaseId,
        /// Where to; here an empty one ends the archive.
        url: Option<String>,
        /// Seconds between two cuts.
        interval_s: Option<u32>,
    },
    /// ALTER CLUSTER WAL_ARCHIVE. An option that is `None` keeps its value.
    ArchiveCluster {
        /// The store; an empty URL ends the setting.
        url: Option<String>,
        /// Seconds between two cuts.
        interval_s: Option<u32>,
    },
    /// PROMOTE STANDBY.
    Promote {
        /// With what it has, whatever more the store may hold.
        force: bool,
    },
    /// How far backups and restores are.
    Progress,
    /// Whether a remote log can be kept at a URL.
    ProbeRemote(String),
    /// WAL_REMOTE and LINGER; what is None stays.
    Remote {
        /// Whose log.
        database: DatabaseId,
        /// Where to; here an empty one ends it.
        url: Option<String>,
        /// Milliseconds between two cuts, at least.
        linger_ms: Option<u32>,
    },
}

/// Where a backup goes, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOptions {
    /// The store.
    pub url: String,
    /// Write every piece anew, which mends damaged ones.
    pub full: bool,
    /// Take users along though nothing is encrypted.
    pub plain_users: bool,
}

/// What RESTORE is to bring back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreOrder {
    /// From where, and how.
    pub options: RestoreOptions,
    /// Which database, and its new name. None: all of them, under their own.
    pub database: Option<(String, String)>,
    /// Which backup; None: the newest that will do.
    pub backup: Option<String>,
    /// As of this millisecond since the epoch.
    pub time_ms: Option<i64>,
    /// Go on with each new cut, as a standby.
    pub follow: bool,
    /// From the backups of this cluster. None: of the one that restores if it has any, else of the one with the newest backup.
    pub cluster: Option<u64>,
    /// Only this table of `database`, whose second name is then that of the database which gets the table.
    pub table: Option<Box<TableRestore>>,
    /// Adapts views to a new name of their database.
    pub view_rewriter: Option<ViewRewriter>,
}

/// The table of RESTORE TABLE.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableRestore {
    /// Its name in the store.
    pub name: String,
    /// The name that it gets.
    pub new_name: String,
    /// CHILD_PREFIX: put in front of the names of a super table's children.
    pub child_prefix: Option<String>,
}

/// Takes the text of a view, the old name of its database and the new one, and returns the new text. The cluster has no parser,
/// so the session brings it.
#[derive(Clone, Copy, Debug)]
pub struct ViewRewriter(pub fn(&str, &str, &str) -> crate::Result<String>);

impl PartialEq for ViewRewriter {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::fn_addr_eq(self.0, other.0)
    }
}

impl Eq for ViewRewriter {}

/// ALTER DATABASE … RENAME TO.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseRename {
    /// The database.
    pub database: DatabaseId,
    /// Its new name.
    pub name: String,
    /// The new text of each of its views.
    pub views: BTreeMap<Suid, String>,
}

/// What holds for every database of a RESTORE.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOptions {
    /// The store.
    pub url: String,
    /// How many replicas, if not as many as there were.
    pub replica: Option<u8>,
    /// How long rows are kept, if not as long as they were.
    pub keep_minutes: Option<[u32; 3]>,
    /// Go on without the rows that are damaged in the store.
    pub skip_damaged: bool,
}

/// A backup in a store. One that is not complete has only an id and a state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// Its name.
    pub id: String,
    /// What is in it.
    pub databases: Vec<String>,
    /// The moment that it shows, in milliseconds since the epoch.
    pub time_ms: Option<i64>,
    /// Up to when archives of the log lead on from it, for all its databases.
    pub until_ms: Option<i64>,
    /// Of all its files.
    pub bytes: Option<u64>,
    /// Bytes that the store did not have before.
    pub new_bytes: Option<u64>,
    /// `complete`, or what is wrong with it.
    pub state: String,
    /// Those of its databases that are known to have been dropped since.
    pub dropped: Vec<String>,
    /// The timelines of which it is a base.
    pub timelines: Vec<u64>,
    /// The cluster that made it.
    pub cluster: Option<u64>,
}

/// One dnode's share of a backup or a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Of which transaction.
    pub transaction: u64,
    /// What it has to move.
    pub bytes: u64,
    /// What it has moved, or found in its place.
    pub done: u64,
    /// Tries that have failed.
    pub failures: u32,
    /// Why the last one did.
    pub failure: Option<String>,
}
