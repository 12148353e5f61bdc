//! Derives openraft's configuration from the settings of a dnode.

use std::sync::Arc;

use model::VgroupId;
use model::catalog::is_witness;
use openraft::{Config, SnapshotPolicy};

use crate::Settings;

/// Builds the openraft configuration for a replica. A witness never campaigns, because it has no data to serve.
pub(super) fn build_config(settings: &Settings, group: VgroupId, replica: u64) -> Result<Arc<Config>, String> {
    // Only the snapshot of a vnode is large. Its log is purged explicitly (`log_holds.rs`).
    let is_vnode = group != VgroupId::MNODE && !is_witness(replica);
    let config = Config {
        cluster_name: "marigraph".to_owned(),
        heartbeat_interval: settings.heartbeat_ms,
        election_timeout_min: settings.election_min_ms,
        election_timeout_max: settings.election_max_ms,
        install_snapshot_timeout: 600_000,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: if is_vnode { u64::MAX } else { 0 },
        purge_batch_size: 1,
        max_payload_entries: 64,
        enable_elect: !is_witness(replica),
        enable_local_lease_read: Some(true),
        enable_pre_vote: Some(true),
        // A restarted leader must not campaign at once: it may have lost entries, and another may lead by now.
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| error.to_string())
}
