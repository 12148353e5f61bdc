//! Feature levels for rolling upgrades. [`Catalog::level`](crate::Catalog::level) is the level that all dnodes of a
//! cluster support.
//!
//! During an upgrade the dnodes run two versions, and an older dnode stops at a log entry, catalog change or request
//! that it does not know. So each release gets one line in `levels!` below, and what it adds is used only where
//! `catalog.level >= feature_level::ITS_NAME`. The level rises automatically once the last dnode is upgraded
//! (`cluster/src/peer_status.rs`). After that, no dnode can be downgraded.
//!
//! A running cluster has at least [`OLDEST_RUNNING`]. The lower levels matter only to the replay of old logs, and to
//! the readers of stored data.

use crate::{Error, error};

/// Defines the feature levels, numbered from 0. Each is listed with the first version that supports it.
macro_rules! levels {
    ($($(#[$brings:meta])* $name:ident $version:literal,)*) => {
        #[allow(non_camel_case_types, clippy::upper_case_acronyms, reason = "named like the constants")]
        enum Number { $($name,)* }
        $($(#[$brings])* pub const $name: u32 = Number::$name as u32;)*
        const VERSIONS: &[&str] = &[$($version),*];
    };
}

// Add one line for each release, with the version from `Cargo.toml`. Never change the lines of a released version.
levels! {
    /// The features of the first release.
    FIRST "0.1.0",
    /// Dnodes exchange their supported feature levels, and the catalog stores the cluster's level.
    LEVELS "0.2.0",
    /// Forced quorum recovery: a vgroup that has lost its quorum can continue with one replica.
    QUORUM_RECOVERY "0.2.0",
    /// The column types `character(n)` and `jsonb`.
    TEXTS "0.2.0",
    /// Backups, restores, WAL archives and standbys, with the operations `ReaderAck` and `SourcePosition` in vgroup
    /// logs.
    BACKUPS "0.2.0",
    /// Adds stored session defaults for users and databases, the TTL option of tables, and the KEEP option of super
    /// tables.
    PRESETS "0.2.0",
    /// Replication between clusters, with the operation `ReplicationOp` in vgroup logs.
    PAIRS "0.2.0",
    /// The remote WAL (`WAL_REMOTE`): writes wait until they are in object storage.
    REMOTE_WAL "0.2.0",
    /// Follower reads (`max_staleness`).
    FOLLOWER_READS "0.2.0",
    /// From this level on, the cluster spreads witnesses and mnodes over zones (failure domains).
    ZONED_VOTES "0.2.0",
    /// Extends WAL archives, and adds `ALTER CLUSTER WAL_ARCHIVE`. A final segment is written at shutdown. DROP
    /// DATABASE blocks new writes while it archives the remaining ones. If another cluster takes over a primary's
    /// remote WAL, the standby follows that cluster.
    FINAL_SEGMENTS "0.3.0",
    /// The catalog records the object stores that the cluster has written to.
    STORE_MARKERS "0.3.0",
    /// ALTER USER changes only the fields that the statement specifies.
    ALTER_USER "0.3.0",
    /// Extends replication between clusters. Incoming changes are checked against dropped tables, and TTL and KEEP are
    /// replicated. A stalled link can be abandoned, and operators can run ACCEPT CLOCK LEAD and VERIFY REPLICA.
    PAIR_CHECKS "0.3.0",
    /// The catalog keeps more state for replication between clusters: which cluster writes each plain table, when
    /// schemas and users were changed, and when dnodes started, which reveals a rolled-back data directory.
    PARTNERS "0.3.0",
    /// Adds backup schedules and ALTER DATABASE … RENAME TO. SHOW ARCHIVED DDL also lists TRUNCATE and drops of child
    /// tables. New vgroups are placed on reachable dnodes where possible.
    RESTORES "0.3.0",
    /// Idle vgroups become quiescent: one request for each pair of dnodes replaces their individual heartbeats.
    QUIESCENT_GROUPS "0.3.0",
    /// Lookups by primary key in plain tables, with the request `ScanRequest::Keyed`.
    KEY_LOOKUPS "0.3.0",
    /// Row, key, table and advisory locks on the leaders of vgroups.
    ROW_LOCKS "0.3.0",
    /// Constraints, indexes and other properties of plain tables, and the ALTER TABLE forms that change them.
    TABLE_PROPERTIES "0.3.0",
    /// PostgreSQL's column types in plain tables, such as `uuid`, `time`, `interval` and arrays.
    COLUMN_TYPES "0.3.0",
    /// Schemas, temporary tables and sequences.
    SCHEMAS "0.3.0",
    /// LISTEN and NOTIFY between dnodes.
    NOTIFICATIONS "0.3.0",
    /// Schema changes are announced before they commit, and rows that arrive unchecked are validated.
    INTEGRITY "0.3.0",
    /// Owners, roles and grants, and stored passwords that do not suffice to log in.
    PRIVILEGES "0.3.0",
    /// Streams, materialized views and topics, with the watchers that vnodes keep for them.
    STREAMS "0.3.0",
    /// Vgroups group rows by text columns, with `SeriesKey::Column`.
    TEXT_GROUPS "0.3.0",
    /// Logins over HTTP, for which a new cluster records `Catalog::founding_level`.
    HTTP_LOGINS "0.3.0",
    /// Dnodes report the statistics of their statements to each other.
    STATEMENT_STATISTICS "0.3.0",
    /// Lookups of child tables by the value of a tag, with the request `ScanRequest::TagLookup`.
    TAG_LOOKUPS "0.3.0",
    /// Every runner of a stream records the time zone rules with which it computes windows.
    ZONE_RULES "1.0.0",
    /// The catalog records that the cluster was replaced. In a pair, DDL waits for a synchronous sink, and collectors'
    /// columns of different types are both kept.
    TAKEOVERS "1.0.0",
    /// Targets keep the border of their final windows, streams have annotations, and topics list their consumer groups.
    /// Streams and groups replicate in a pair.
    STREAM_STATE "1.0.0",
    /// The tables of collectors can have more than 128 tags.
    MANY_TAGS "1.0.0",
    /// The request `ScanRequest::Top`.
    TOP_ROWS "1.0.0",
    /// Column format 4, with packed floats.
    PACKED_FLOATS "1.0.0",
    /// The request `ScanRequest::AnyOf`.
    ALTERNATIVE_FILTERS "1.0.0",
    /// Dnodes run the stages of each other's queries.
    QUERY_STAGES "1.0.0",
    /// A new leader asks its predecessor for the locks, and a leader asks whether the holder of a lock has crashed.
    LOCK_HANDOVER "1.0.0",
    /// A dnode asks for another's status through a third, to tell a cut link from a crash.
    STATUS_RELAY "1.0.0",
    /// The catalog change `SetEndpoints`, for `marigraph readdress`.
    NEW_ENDPOINTS "1.0.0",
    /// Attributes of users and databases, such as limits and CREATEROLE, and `privileges = 'strict'`.
    ATTRIBUTES "1.0.0",
    /// Vnode metadata format 6, with pages of series, and the request for a dnode's free series.
    SERIES_PAGES "1.0.0",
    /// Cold storage, with log entry format 8 and vnode metadata format 7. Also BACKUP TABLE and Kafka for a remote WAL.
    COLD_STORAGE "1.0.0",
    /// Composite keys, with log entry format 9, run format 4 and vnode metadata format 8.
    COMPOSITE_KEYS "1.0.0",
    /// The requests `ScanRequest::Snapshot` and `ScanRequest::AtSnapshot`.
    SNAPSHOTS "1.0.0",
    /// Streams with state, event and session windows.
    ROW_WINDOW_STREAMS "1.0.0",
    /// Functions, enums, extensions, hypertables, and materialized views of any query.
    DEFINITIONS "1.0.0",
    /// `WatchAction::IgnoreTagChange`, with log entry format 10.
    IGNORED_TAG_CHANGES "1.0.0",
    /// Everything that version 1.1.0 adds.
    RELEASE_1_1 "1.1.0",
    /// Everything that version 1.2.0 adds.
    RELEASE_1_2 "1.2.0",
    /// Everything that version 2.0.0 adds, starting with the conversion of the catalog.
    RELEASE_2_0 "2.0.0",
}

/// The level of the oldest version whose dnodes and clusters can work with this one.
pub const OLDEST_RUNNING: u32 = RELEASE_1_2;

/// The newest feature level that this version supports.
pub const NEWEST: u32 = VERSIONS.len() as u32 - 1;

/// Returns the first version that supports a feature level, or `None` if the level is newer than this program.
#[must_use]
pub fn version(level: u32) -> Option<&'static str> {
    VERSIONS.get(level as usize).copied()
}

/// Returns the error for a feature that needs a higher feature level than the cluster has. `lack` describes what the
/// older version is missing, such as "has no backups".
#[must_use]
pub fn upgrade_required(lack: &str) -> Error {
    error!(ObjectNotInPrerequisiteState, "some dnodes run an older version, which {lack}")
        .with_hint("Upgrade these dnodes first. SHOW VERSIONS lists them")
}
