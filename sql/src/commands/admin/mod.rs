//! Administrative statements: cluster membership, compaction, backup, replication, users and default settings.

pub(crate) mod backup;
mod cluster;
mod compact;
pub(crate) mod default_settings;
pub(crate) mod grants;
mod passwords;
pub(crate) mod remote_wal;
pub(crate) mod replication;
mod users;
pub(crate) mod verify;
