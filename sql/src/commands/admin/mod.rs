//! Administrative statements: cluster membership, compaction, backup, replication, users and default settings.

pub(crate) mod attributes;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod cold;
pub(crate) mod compact;
pub(crate) mod default_settings;
pub(crate) mod grants;
mod passwords;
pub(crate) mod remote_wal;
pub(crate) mod replication;
pub(crate) mod users;
pub(crate) mod verify;
