//! The backup and restore commands that the SQL layer sends to the cluster, and their results. The related catalog
//! state is in [`crate::recovery`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ddl_log::DdlFilter;
use super::schedule::ScheduleChange;
use crate::id::{DatabaseId, Suid};

/// Starts a note that the client receives as a WARNING instead of a NOTICE.
pub const WARNING_PREFIX: &str = "warning: ";

/// A command about backups, restores, WAL archives or a standby. An empty URL stands for the server's `backup_dir`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupCommand {
    /// BACKUP.
    BackUp {
        /// The databases to back up. Empty means the whole cluster.
        databases: Vec<DatabaseId>,
        /// The destination and the options of the backup.
        options: BackupOptions,
    },
    /// BACKUP TABLE, with the stored names of the tables in each database.
    BackUpTables(BTreeMap<DatabaseId, std::collections::BTreeSet<String>>, BackupOptions),
    /// The NEW_STORE option of BACKUP: starts using the object store at this URL as a new one, even if what the cluster
    /// wrote there before is gone.
    NewStore(String),
    /// SHOW BACKUPS for the object store at this URL.
    List(String),
    /// RESTORE DATABASE, RESTORE CLUSTER, RESTORE TABLE.
    Restore(RestoreCommand),
    /// SHOW ARCHIVED DDL.
    ListDdl(DdlFilter),
    /// ALTER DATABASE … RENAME TO. The rename must also be recorded in the database's object store.
    Rename(DatabaseRename),
    /// CREATE and DROP BACKUP SCHEDULE.
    Schedule(ScheduleChange),
    /// Checks that the object store at this URL can hold a WAL archive.
    Probe(String),
    /// Sets WAL_ARCHIVE and ARCHIVE_INTERVAL. An option that is `None` keeps its value.
    Archive {
        /// The database whose log is archived.
        database: DatabaseId,
        /// The URL of the object store. Here an empty URL turns archiving off.
        url: Option<String>,
        /// Seconds between two archive segments.
        interval_s: Option<u32>,
    },
    /// ALTER CLUSTER WAL_ARCHIVE. An option that is `None` keeps its value.
    ArchiveCluster {
        /// The URL of the object store. An empty URL removes the setting.
        url: Option<String>,
        /// Seconds between two archive segments.
        interval_s: Option<u32>,
    },
    /// ALTER CLUSTER CLAIM STORE, for this URL or for all stores that are withheld.
    Claim(Option<String>),
    /// PROMOTE STANDBY.
    Promote {
        /// Whether to promote with the data replayed so far, even if the object store holds more.
        force: bool,
    },
    /// Requests the progress of running backups and restores.
    Progress,
    /// Checks that the object store at this URL, and the Kafka topic if any, can hold a remote WAL.
    ProbeRemote(String, Option<String>),
    /// Sets WAL_REMOTE and LINGER. An option that is `None` keeps its value.
    Remote {
        /// The database whose remote WAL is configured.
        database: DatabaseId,
        /// The URL of the object store. An empty URL turns the remote WAL off; it does not mean `backup_dir`.
        url: Option<String>,
        /// The URL of the Kafka topic (VIA).
        topic: Option<String>,
        /// The LINGER option: the minimum time between two uploads of the remote WAL, in milliseconds.
        linger_ms: Option<u32>,
    },
}

/// The destination and the options of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOptions {
    /// The URL of the object store.
    pub url: String,
    /// Whether to upload all data, including what earlier backups have already stored. This repairs damaged objects.
    pub full: bool,
    /// Whether to include the user accounts and their credentials even if the backup is not encrypted.
    pub plain_users: bool,
}

/// The arguments of a RESTORE statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreCommand {
    /// The source and the options of the restore.
    pub options: RestoreOptions,
    /// The database to restore, and its new name. `None` restores all databases under their own names.
    pub database: Option<(String, String)>,
    /// The id of the backup. `None` selects the newest suitable one.
    pub backup: Option<String>,
    /// The point in time to restore to, in milliseconds since the epoch.
    pub time_ms: Option<i64>,
    /// Whether to become a standby that keeps replaying new archive segments.
    pub follow: bool,
    /// Whether to leave out owners, grants and memberships.
    pub skip_privileges: bool,
    /// The id of the cluster whose backups to restore, since several clusters can share an object store. `None` selects
    /// this cluster if it has backups there, and otherwise the cluster with the newest backup.
    pub cluster: Option<u64>,
    /// The table of a RESTORE TABLE. If set, `database` names the database in the backup and the database to restore
    /// the table into.
    pub table: Option<Box<TableRestore>>,
    /// Rewrites the database name in the SQL text of views, for a database that is restored under a new name.
    pub view_rewriter: Option<ViewRewriter>,
}

/// The table that RESTORE TABLE restores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableRestore {
    /// The table's name in the backup.
    pub name: String,
    /// The name of the restored table.
    pub new_name: String,
    /// The CHILD_PREFIX option. When a super table is restored, this text is put before each child table's name.
    pub child_prefix: Option<String>,
}

/// A function that takes the text of a view, the old and new name of its database, and whether a schema also has the
/// old name, and returns the new text. The session supplies it, because the `cluster` crate has no SQL parser.
#[derive(Clone, Copy, Debug)]
pub struct ViewRewriter(pub fn(&str, &str, &str, bool) -> crate::Result<String>);

impl PartialEq for ViewRewriter {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::fn_addr_eq(self.0, other.0)
    }
}

impl Eq for ViewRewriter {}

/// The arguments of ALTER DATABASE … RENAME TO.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseRename {
    /// The database.
    pub database: DatabaseId,
    /// The new name of the database.
    pub name: String,
    /// The SQL text of each view in the database, rewritten to use the new database name, by view id.
    pub views: BTreeMap<Suid, String>,
}

/// The options that apply to every database of a RESTORE.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredRestoreOptions", into = "StoredRestoreOptions")]
pub struct RestoreOptions {
    /// The URL of the object store.
    pub url: String,
    /// The number of replicas. `None` keeps the original number.
    pub replica: Option<u8>,
    /// The retention period (KEEP) in minutes. `None` keeps the original one.
    pub keep_minutes: Option<[u32; 3]>,
    /// Whether to skip rows that are damaged in the object store instead of failing.
    pub skip_damaged: bool,
    /// Whether to download cold runs instead of attaching them.
    pub downloads_cold: bool,
}

/// The catalog's form of [`RestoreOptions`]. Both flags share the byte in which releases store `skip_damaged`.
#[derive(Serialize, Deserialize)]
struct StoredRestoreOptions(String, Option<u8>, Option<[u32; 3]>, u8);

impl From<RestoreOptions> for StoredRestoreOptions {
    fn from(options: RestoreOptions) -> Self {
        let flags = u8::from(options.skip_damaged) | u8::from(options.downloads_cold) << 1;
        Self(options.url, options.replica, options.keep_minutes, flags)
    }
}

impl From<StoredRestoreOptions> for RestoreOptions {
    fn from(StoredRestoreOptions(url, replica, keep_minutes, flags): StoredRestoreOptions) -> Self {
        Self { url, replica, keep_minutes, skip_damaged: flags & 1 != 0, downloads_cold: flags & 2 != 0 }
    }
}

/// The description of a backup in an object store. An incomplete backup has only an id and a state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// The name of the backup.
    pub id: String,
    /// The names of the databases in the backup.
    pub databases: Vec<String>,
    /// The point in time that the backup captures, in milliseconds since the epoch.
    pub time_ms: Option<i64>,
    /// The latest time to which WAL archives can roll all databases of the backup forward.
    pub until_ms: Option<i64>,
    /// The total size of the backup's files.
    pub bytes: Option<u64>,
    /// The bytes that this backup added to the object store.
    pub new_bytes: Option<u64>,
    /// `complete`, or a description of the problem.
    pub state: String,
    /// The databases of the backup that are known to have been dropped since.
    pub dropped: Vec<String>,
    /// The ids of the WAL archive timelines (unbroken sequences of segments) that can be replayed on top of this
    /// backup.
    pub timelines: Vec<u64>,
    /// The id of the cluster that made the backup.
    pub cluster: Option<u64>,
}

/// The progress of one dnode in a backup or a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupProgress {
    /// The id of the backup or restore, as SHOW TRANSACTIONS lists it.
    pub transaction: u64,
    /// The total bytes that the dnode has to transfer.
    pub bytes: u64,
    /// The bytes that were transferred, or were already at the destination.
    pub done: u64,
    /// The number of failed attempts.
    pub failures: u32,
    /// The error of the last failed attempt.
    pub failure: Option<String>,
}
