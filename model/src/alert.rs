//! The kinds of alerts. Their table in `docs/reference.md` is generated from this list.

macro_rules! alert_kinds {
    ($($kind:ident $name:literal: $meaning:literal, $remedy:literal;)+) => {
        /// A kind of problem or event that SHOW ALERTS reports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum AlertKind {
            $(#[doc = $meaning] $kind,)+
        }

        impl AlertKind {
            /// Every kind, ordered by name.
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// Returns the name in SHOW ALERTS and in metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)+
                }
            }

            /// Returns what the alert means and what to do about it, in Markdown.
            #[must_use]
            pub fn meaning_and_remedy(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$kind => ($meaning, $remedy),)+
                }
            }
        }
    };
}

alert_kinds! {
    Archive "archive":
        "A WAL archive or remote WAL fails, lags or has no base backup.",
        "Read the reason in `SHOW WAL ARCHIVE`, and repair the access to the store.";
    Audit "audit":
        "The audit log is losing records.",
        "Free its disk, or correct its path.";
    Backpressure "backpressure":
        "A vnode slows its writers, because compaction is behind or a flush takes long.",
        "Write less, give the dnode more processors or a faster disk, or [use more vgroups](sizing.md#large-vnodes).";
    Backup "backup":
        "A database has had no backup for `backup_age_max` seconds.",
        "Run BACKUP, or repair its [schedule](backups.md).";
    Broken "broken":
        "A vnode cannot be opened, has stopped or is being rebuilt.",
        "See [damaged files](repair.md#recover-from-damaged-files).";
    Certificate "certificate":
        "A certificate that the dnode uses expires within 30 days, or has expired.",
        "[Replace its files](security.md). No restart is needed.";
    Clock "clock":
        "The clock of a dnode is wrong.",
        "Correct its system time.";
    Cold "cold":
        "Rows cannot be moved to cold storage, or deleted there.",
        "Read the reason in `ins_cold_storage`, and repair the access to the store.";
    Connections "connections":
        "Nearly all of `pg_connections_max` are in use.",
        "Close idle sessions, or [limit the user](tenants.md).";
    Constraint "constraint":
        "The rows of a table have failed validation.",
        "Correct them, and run `ALTER TABLE … VALIDATE CONSTRAINT`.";
    Converted "converted":
        "Within the last day, options or privileges of an earlier release were converted.",
        "Run the statements in the message to undo what you do not want. See [Upgrades](upgrades.md).";
    Copy "copy":
        "The copy of a vnode to another dnode was refused, or has had to start again.",
        "Remove the cause that the message names, such as a full disk.";
    Disk "disk":
        "Less than 2% of the disk is free, or less than both 10% and 5 GiB.",
        "Enlarge the disk, lower KEEP, or move old rows to cold storage.";
    Dropped "dropped":
        "Past event: a dnode was dropped after `offline_threshold`.",
        "Add another dnode.";
    Failed "failed":
        "Past event: a backup or restore has failed.",
        "Remove the cause, and run it again.";
    Fenced "fenced":
        "Another cluster has taken over from this one.",
        "Send the clients [there](standby.md#fail-over-to-the-standby).";
    Files "files":
        "Three quarters of the open file limit are in use, or the limit is too low for the vnodes.",
        "[Raise the limit](operations.md#set-connection-and-open-file-limits), or close sessions.";
    Foreign "foreign":
        "A dnode has lost its data and has founded a cluster of its own.",
        "Treat it like a [replaced disk](repair.md#recover-from-a-dnode-failure), and set `may_found = \
         0`.";
    Index "index":
        "The index of a table does not fit in memory, so lookups by key scan.",
        "Raise the setting `memory`.";
    Ingest "ingest":
        "Points of a collector were rejected in the last ten minutes.",
        "Correct what the collector sends.";
    Kafka "kafka":
        "The Kafka topic of a remote WAL cannot be copied to its store.",
        "Repair the access to [both](remote-log.md).";
    Level "level":
        "An old or unreachable dnode keeps the cluster at a lower feature level.",
        "Upgrade, start or drop that dnode.";
    Link "link":
        "The network between two running dnodes fails, or loses large packets.",
        "Check the firewalls, the routes and the MTU.";
    Lock "lock":
        "A session has waited for a lock for five seconds.",
        "End the transaction that holds it.";
    Log "log":
        "A dnode has given up the log that an absent or slow replica needs, so that replica gets a full copy.",
        "Bring the replica back. Free disk space, or raise `archive_log_bytes`.";
    Memory "memory":
        "The process uses more memory than its setting allows.",
        "See [Memory](sizing.md#memory).";
    Missed "missed":
        "Past event: rows expired before a stream, a consumer group or a subscriber had read them.",
        "Correct the results or the other cluster within the times that the message names. Raise KEEP.";
    Offline "offline":
        "Past event: a dnode became unreachable.",
        "Start or reconnect it, unless `online` follows.";
    Online "online":
        "Past event: a dnode became reachable again.",
        "None.";
    Owner "owner":
        "The cluster does not own an object store that it uses.",
        "See [Rehearsals](rehearsals.md).";
    Panic "panic":
        "A background task has panicked in the last hour.",
        "Report the backtrace in the log.";
    Partial "partial":
        "A backup lacks a run of cold storage.",
        "See [Cold storage](cold-storage.md).";
    Quorum "quorum":
        "The mnodes or a vgroup have no quorum.",
        "Start or reconnect the dnodes that the message names.";
    Redundancy "redundancy":
        "Replicas are missing, down or catching up.",
        "Read `SHOW REDUNDANCY`, and stop no further dnode.";
    Renamed "renamed":
        "Past event: two sites gave a column different types, and one was renamed.",
        "Make the collectors agree.";
    Replica "replica":
        "Replication from another cluster is interrupted.",
        "Read `marigraph replica status`.";
    Restart "restart":
        "A dnode could not start again, because its configuration or a certificate is no longer valid.",
        "Correct the file before you stop the dnode.";
    Restore "restore":
        "A restore waits for a dnode or for its store.",
        "Start the dnode, or repair the access to the store.";
    Restored "restored":
        "Past event: a forced recovery has given up replicas.",
        "Check which rows are missing.";
    Schedule "schedule":
        "The last run of a backup schedule has failed.",
        "Remove the cause that the message names.";
    Series "series":
        "The number of child tables is near a limit.",
        "See [Many series](sizing.md#many-series).";
    Slow "slow":
        "A dnode is paused for most of the time, or its disk takes seconds for a write.",
        "Check its disk, its share of the processors, and whether its machine swaps.";
    Staging "staging":
        "The memory for uncommitted rows is nearly full.",
        "End large transactions, or raise `memory`.";
    Stalled "stalled":
        "The disk of a dnode does not complete writes.",
        "Check or replace the disk.";
    Standby "standby":
        "A standby cannot follow its primary.",
        "Read the reason in `SHOW WAL ARCHIVE`.";
    Store "store":
        "A dnode cannot use an object store.",
        "Correct its credentials or its key.";
    Streams "streams":
        "A stream or consumer group fails or is far behind.",
        "Read `SHOW STREAMS` and `SHOW SUBSCRIPTIONS`.";
    Stuck "stuck":
        "A move, split, copy, backup or compaction has made no progress for 30 seconds.",
        "Start the dnode that it waits for, free its disk, or kill the operation.";
    Subscriber "subscriber":
        "A cluster that replicates from this one lags, is absent or is too old.",
        "Start or upgrade it, or run `DROP SUBSCRIBER`.";
    Tzdata "tzdata":
        "The dnodes have different time zone rules.",
        "Give all the same version and `tzdata_dir`.";
    Unarchived "unarchived":
        "Only some databases have a WAL archive.",
        "Give the others one.";
    Unsynced "unsynced":
        "A vgroup waits for an unreachable replica after a power failure.",
        "Start that dnode, or [accept the loss](cluster.md#failover-and-recovery).";
    Validation "validation":
        "The validation of a constraint cannot finish.",
        "Remove the cause that the message names. It is retried.";
}
