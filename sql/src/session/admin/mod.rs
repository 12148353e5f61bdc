//! Administrative statements: cluster membership, compaction, backup, replication, users and default settings.

pub(super) mod backup;
mod cluster;
mod compact;
pub(super) mod default_settings;
pub(super) mod grants;
mod passwords;
pub(super) mod remote_wal;
pub(super) mod replication;
mod users;
pub(super) mod verify;
