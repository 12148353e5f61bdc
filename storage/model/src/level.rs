//! What all dnodes of a cluster understand, as one number: [`Catalog::level`](crate::Catalog::level).
//!
//! While a cluster is upgraded its dnodes are of two versions, and an older one stops at a log entry, a change of the catalog
//! or a request that it does not know. So each of these begins with a line in `levels!` below, and is used where
//! `catalog.level >= level::ITS_NAME`; elsewhere things are done, or refused, as before. The level rises by itself when the last
//! dnode is new (`cluster/src/node/roster.rs`), and no dnode goes back from then on.

use crate::{Error, error};

/// Numbers its levels from 0 on. Each names the first version that knows it.
macro_rules! levels {
    ($($(#[$brings:meta])* $name:ident $version:literal,)*) => {
        #[allow(non_camel_case_types, clippy::upper_case_acronyms, reason = "named like the constants")]
        enum Number { $($name,)* }
        $($(#[$brings])* pub const $name: u32 = Number::$name as u32;)*
        const VERSIONS: &[&str] = &[$($version),*];
    };
}

// New lines go to the end, with the version in `Cargo.toml`. Lines of a released version stay as they are.
levels! {
    /// What the first release knows.
    FIRST "0.1.0",
    /// Dnodes tell each other what they know, and the catalog keeps the level.
    LEVELS "0.2.0",
    /// A vgroup without a majority goes on with one replica.
    OUTLIVE "0.2.0",
    /// Columns of `character(n)` and `jsonb`.
    TEXTS "0.2.0",
    /// Backups, restores, archives of the log and standbys; `Heard` and `Arrived` in the logs of vgroups.
    BACKUPS "0.2.0",
    /// Settings of users and databases, TTL of tables, KEEP of super tables.
    PRESETS "0.2.0",
    /// Databases that are paired with those of another cluster; `Pair` in the logs of vgroups.
    PAIRS "0.2.0",
    /// Writes wait for the archive of their log: `WAL_REMOTE`.
    REMOTE_LOG "0.2.0",
    /// Replicas that do not lead are read (`max_staleness`).
    NEAR_READS "0.2.0",
    /// Witnesses and mnodes are spread over zones.
    ZONED_VOTES "0.2.0",
    /// Stop cuts, the locks of DROP DATABASE, `ALTER CLUSTER WAL_ARCHIVE`, and standbys that follow an heir.
    FINAL_CUTS "0.3.0",
    /// The catalog remembers the stores that the cluster has written to.
    STORE_MARKS "0.3.0",
    /// ALTER USER changes only the fields that it names.
    ALTER_USER "0.3.0",
    /// Pairs check pages against drops, replicate lifetimes, abandon links, accept a clock's lead and verify their contents.
    PAIR_CHECKS "0.3.0",
    /// The catalog remembers the partners of databases: owners of plain tables, dates of names and users, starts of dnodes.
    PARTNERS "0.3.0",
    /// New vgroups avoid dnodes that do not answer; RENAME of databases, backup schedules, and erasures in the log of DDL.
    RESTORES "0.3.0",
    /// Idle vgroups stop their heartbeats, and one request for each pair of dnodes stands in for them.
    QUIET_GROUPS "0.3.0",
}

/// The newest level that this version knows.
pub const NEWEST: u32 = VERSIONS.len() as u32 - 1;

/// The first version that knows a level; of one that is newer than this program nobody can tell.
#[must_use]
pub fn version(level: u32) -> Option<&'static str> {
    VERSIONS.get(level as usize).copied()
}

/// The refusal of what takes a higher level than the cluster has. `lack` says it of the older version: "has no backups".
#[must_use]
pub fn too_low(lack: &str) -> Error {
    error!(ObjectNotInPrerequisiteState, "some dnodes run an older version, which {lack}")
        .with_hint("SHOW VERSIONS names them: upgrade them first")
}
