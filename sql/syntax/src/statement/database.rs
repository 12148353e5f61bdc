//! The database options that CREATE DATABASE and ALTER DATABASE can specify.

use model::Precision;
use model::options::{CacheModel, DatabaseOptions};

/// One option of CREATE or ALTER DATABASE, whose range has already been checked.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant is the option of the same name, in the unit of DatabaseOptions")]
pub enum DatabaseOption {
    Vgroups(u32),
    Replica(u8),
    Precision(Precision),
    KeepMinutes([u32; 3]),
    DurationMinutes(u32),
    BufferMb(u32),
    MinRows(u32),
    MaxRows(u32),
    CacheModel(CacheModel),
    CacheSizeMb(u32),
    Comp(u8),
    WalLevel(u8),
    WalFsyncPeriodMs(u32),
    WalRetentionPeriodS(i64),
    WalRetentionSizeKb(i64),
    PageSizeKb(u32),
    Pages(u32),
    SttTrigger(u32),
    SingleStable(bool),
    Comment(String),
    /// The availability zone in which the database's Raft leaders should run. It is stored with the replica placement,
    /// not in `DatabaseOptions`.
    LeaderZone(String),
    WalArchive(String),
    ArchiveInterval(u32),
    WalRemote(String),
    LingerMs(u32),
    /// The Kafka topic in front of a remote WAL.
    Via(String),
    ColdStorage(String),
    ColdAfterMinutes(u32),
    /// TDengine's name for COLD_AFTER, which it also prints for a database without cold storage.
    KeepLocalMinutes(String, u32),
    Owner(String),
    /// The name of an option that is accepted but has no effect. A NOTICE reports it.
    Ignored(String),
    /// An option that is stored as an attribute. `None` removes it.
    Attribute(model::catalog::attributes::Attribute, Option<i64>),
}

impl DatabaseOption {
    /// Sets the field of `options` that corresponds to this option. Does nothing for options that have no field there,
    /// such as LEADER_ZONE and WAL_ARCHIVE.
    pub fn apply(&self, options: &mut DatabaseOptions) {
        match self {
            Self::Vgroups(n) => options.vgroups = *n,
            Self::Replica(n) => options.replica = *n,
            Self::Precision(precision) => options.precision = *precision,
            Self::KeepMinutes(keep) => options.keep_minutes = *keep,
            Self::DurationMinutes(n) => options.duration_minutes = *n,
            Self::BufferMb(n) => options.buffer_mb = *n,
            Self::MinRows(n) => options.minrows = *n,
            Self::MaxRows(n) => options.maxrows = *n,
            Self::CacheModel(model) => options.cachemodel = *model,
            Self::CacheSizeMb(n) => options.cachesize_mb = *n,
            Self::Comp(n) => options.comp = *n,
            Self::WalLevel(n) => options.wal_level = *n,
            Self::WalFsyncPeriodMs(n) => options.wal_fsync_period_ms = *n,
            Self::WalRetentionPeriodS(n) => options.wal_retention_period_s = *n,
            Self::WalRetentionSizeKb(n) => options.wal_retention_size_kb = *n,
            Self::PageSizeKb(n) => options.pagesize_kb = *n,
            Self::Pages(n) => options.pages = *n,
            Self::SttTrigger(n) => options.stt_trigger = *n,
            Self::SingleStable(yes) => options.single_stable = *yes,
            Self::Comment(text) => options.comment = Some(text.clone()),
            Self::LeaderZone(_) | Self::WalArchive(_) | Self::ArchiveInterval(_) | Self::Ignored(_) => {}
            Self::Via(_) | Self::ColdStorage(_) | Self::ColdAfterMinutes(_) | Self::KeepLocalMinutes(..) => {}
            Self::WalRemote(_) | Self::LingerMs(_) | Self::Owner(_) | Self::Attribute(..) => {}
        }
    }
}
