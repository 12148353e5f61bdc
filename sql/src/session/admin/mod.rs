//! Administrative statements: cluster membership, compaction, backup, replication, users and default settings.

pub(super) mod backup;
mod cluster;
mod compact;
pub(super) mod presets;
pub(super) mod remote;
pub(super) mod replica;
mod users;
pub(super) mod verify;
