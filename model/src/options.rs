//! Database options. Their names, ranges and defaults follow TDengine.

use serde::{Deserialize, Serialize};

use crate::time::Precision;

/// The sync policy of the write-ahead log: the `WAL_LEVEL` and `WAL_FSYNC_PERIOD` of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FsyncPolicy {
    /// `WAL_LEVEL 1`: the server never syncs. An acknowledged write survives a crash of the process, but not of the
    /// machine.
    Never,
    /// `WAL_LEVEL 2` with a period: a machine crash loses at most the writes of the last `period_ms`.
    Every {
        /// Milliseconds between two syncs.
        period_ms: u32,
    },
    /// `WAL_LEVEL 2, WAL_FSYNC_PERIOD 0`. Synced before every acknowledgement.
    Always,
}

/// The `CACHEMODEL` option, which selects the latest values that are cached in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheModel {
    /// `'none'`: no latest values are cached.
    #[default]
    None,
    /// `'last_row'`: caches the newest row of each table.
    LastRow,
    /// `'last_value'`: caches the newest non-NULL value of each column of each table.
    LastValue,
    /// `'both'`: caches each table's newest row and the newest non-NULL value of each column.
    Both,
}

impl CacheModel {
    /// Returns the value as it is written in SQL.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::LastRow => "last_row",
            Self::LastValue => "last_value",
            Self::Both => "both",
        }
    }
}

/// The options of a database. Durations are in minutes, so that `DURATION 60m` is exact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseOptions {
    /// Number of shards.
    pub vgroups: u32,
    /// The number of replicas of each shard.
    pub replica: u8,
    /// The timestamp precision.
    pub precision: Precision,
    /// The retention period (KEEP) in minutes. As in TDengine it has three values, one per storage tier, but only the
    /// last determines when rows are deleted.
    pub keep_minutes: [u32; 3],
    /// The DURATION option: the length in minutes of the time ranges (buckets) by which stored rows are partitioned.
    pub duration_minutes: u32,
    /// The memtable size of each vnode in MB. This is only an upper limit, because all vnodes share one memory budget.
    pub buffer_mb: u32,
    /// The minimum number of rows in a block. Smaller blocks are merged with others.
    pub minrows: u32,
    /// The maximum number of rows in a block.
    pub maxrows: u32,
    /// The CACHEMODEL option: whether each table's newest row, its newest non-NULL values, both or neither are cached.
    pub cachemodel: CacheModel,
    /// The size of each vnode's last-value cache in MB.
    pub cachesize_mb: u32,
    /// The compression level: 0 is none, 1 is lightweight encoding, and 2 adds a general-purpose codec.
    pub comp: u8,
    /// The `WAL_LEVEL`: 1 never syncs the log, and 2 does.
    pub wal_level: u8,
    /// The time between two syncs in milliseconds. Used only with `WAL_LEVEL 2`.
    pub wal_fsync_period_ms: u32,
    /// The retention period of applied log entries in seconds. -1 keeps them forever.
    pub wal_retention_period_s: i64,
    /// The size limit in KB for log entries that are kept after they were applied. With 0 only `wal_retention_period_s`
    /// applies, and -1 means unlimited.
    pub wal_retention_size_kb: i64,
    /// The page size of TDengine's metadata cache in KB. Accepted, but has no effect.
    pub pagesize_kb: u32,
    /// The number of pages of TDengine's metadata cache. Accepted, but has no effect.
    pub pages: u32,
    /// The number of sorted files (runs) in one time partition at which they are compacted.
    pub stt_trigger: u32,
    /// Whether the database may have only one super table.
    pub single_stable: bool,
    /// The database's `COMMENT`.
    pub comment: Option<String>,
}

impl Default for DatabaseOptions {
    fn default() -> Self {
        Self {
            vgroups: 2,
            replica: 1,
            precision: Precision::Milli,
            keep_minutes: [3650 * 1440; 3],
            duration_minutes: 10 * 1440,
            buffer_mb: 256,
            minrows: 100,
            maxrows: 4096,
            cachemodel: CacheModel::None,
            cachesize_mb: 1,
            comp: 2,
            wal_level: 1,
            wal_fsync_period_ms: 3000,
            wal_retention_period_s: 3600,
            wal_retention_size_kb: 0,
            pagesize_kb: 4,
            pages: 256,
            stt_trigger: 4,
            single_stable: false,
            comment: None,
        }
    }
}

impl DatabaseOptions {
    /// Returns the options of a new database that the statement does not choose, apart from its replicas and precision.
    #[must_use]
    pub fn recommended() -> Self {
        Self { wal_level: 2, wal_fsync_period_ms: 0, keep_minutes: [36_500 * 1440; 3], ..Self::default() }
    }

    /// Returns these options with the precision that a new database gets at the feature level `level`.
    #[must_use]
    pub fn with_default_precision(self, level: u32) -> Self {
        let mixed = Self { precision: Precision::Mixed, ..self.clone() };
        if mixed.level() <= level { mixed } else { self }
    }

    /// Returns the feature level that a cluster needs to store these options, or 0 if nothing has to wait for them.
    #[must_use]
    pub const fn level(&self) -> u32 {
        if matches!(self.precision, Precision::Mixed) { crate::feature_level::RELEASE_2_0 } else { 0 }
    }

    /// Returns the sync policy for the logs of this database's vgroups.
    #[must_use]
    pub const fn fsync_policy(&self) -> FsyncPolicy {
        match (self.wal_level, self.wal_fsync_period_ms) {
            (2, 0) => FsyncPolicy::Always,
            (2, period_ms) => FsyncPolicy::Every { period_ms },
            _ => FsyncPolicy::Never,
        }
    }

    /// Returns the oldest timestamp that the retention period (KEEP) retains at `now_ms`. The result is in the
    /// database's precision, and `now_ms` in milliseconds since the epoch.
    #[must_use]
    pub fn retention_cutoff(&self, now_ms: i64) -> i64 {
        let floor_ms = now_ms.saturating_sub(i64::from(self.keep_minutes[2]) * 60_000);
        self.precision.ms_to_ticks(floor_ms)
    }

    /// Returns DURATION, the length of a time partition, in the database's timestamp unit (ms, us or ns).
    #[must_use]
    pub fn duration_ticks(&self) -> i64 {
        i64::from(self.duration_minutes) * 60 * self.precision.ticks_per_second()
    }
}
