//! The settings of a dnode. They are plain data: the `server` crate decides where the values come from.

use std::path::PathBuf;
use std::time::Duration;

use model::catalog::ScramVerifier;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// The settings of one dnode. Every field has a default, so any of them may be omitted from a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The data directory. Only one process may use it at a time.
    pub data_dir: PathBuf,
    /// The `host:port` at which other dnodes reach this one. It is recorded in the catalog when the cluster is created.
    pub endpoint: String,
    /// The `host:port` of a dnode of the cluster to join. If it is empty or this dnode's own endpoint, a new cluster is
    /// created. Only used when the data directory is empty.
    pub first_ep: String,
    /// Whether a dnode with an empty data directory may create a new cluster.
    pub may_found: bool,
    /// The `host:port` of an arbitrator to add to the cluster. Empty means none.
    pub arbitrator: String,
    /// The zone (failure domain) of this dnode. Replicas of a vgroup are placed in different zones if there are enough
    /// zones. Empty means none.
    pub zone: String,
    /// The token that a dnode must present to join, and that this dnode presents when it joins. Empty means no token.
    pub join_token: String,
    /// Whether a dnode may join without a prior CREATE DNODE.
    pub self_join: bool,
    /// Whether the network authenticates other dnodes by their certificates.
    pub has_peer_certificates: bool,
    /// The password of `root` in a cluster that this dnode creates, or the reason why it could not be read. An existing
    /// cluster starts in either case.
    pub root_password: Option<Result<ScramVerifier, String>>,
    /// The number of mnodes that the cluster grows to as dnodes join: 1 or 3. A value of 2 is treated as 3.
    pub num_of_mnodes: u32,
    /// The maximum number of vnodes on this dnode. With 0 the dnode is an arbitrator: it never creates a cluster, and
    /// if `first_ep` is empty it waits for a cluster to invite it.
    pub support_vnodes: u32,
    /// Milliseconds between two heartbeats of a leader.
    pub heartbeat_ms: u64,
    /// The minimum time that a replica waits before it starts an election, in milliseconds. The wait begins when the
    /// lease of an unreachable leader expires.
    pub election_min_ms: u64,
    /// The maximum time that a replica waits before it starts an election, in milliseconds. This is also the length of
    /// the leader's lease.
    pub election_max_ms: u64,
    /// The number of rows in a vnode's memtable that triggers a flush.
    pub flush_rows: u64,
    /// Milliseconds after which a non-empty memtable is flushed, so that log space can be reused.
    pub flush_interval_ms: u64,
    /// The size limit for all memtables of this dnode, in bytes. Above it, the largest memtable is flushed and writers
    /// wait.
    pub memtable_bytes: u64,
    /// The size of the block cache that all vnodes share, in bytes.
    pub cache_bytes: u64,
    /// The size of the block header cache that all vnodes share, in bytes.
    pub header_bytes: u64,
    /// The memory for series: their identities, and names and tags that are new or cached.
    pub series_bytes: u64,
    /// The memory of identities at which new child tables are refused.
    pub identity_bytes_max: u64,
    /// Memory for the log entries of all groups, in bytes. Half is for entries that wait to be written, and half caches
    /// the newest entries.
    pub log_bytes: u64,
    /// The number of threads that flush memtables.
    pub worker_threads: usize,
    /// The number of low-priority compaction threads. This also limits concurrent compactions, including those of
    /// COMPACT DATABASE.
    pub merge_threads: usize,
    /// The read rate limit of all compactions together, in bytes per second. 0 means no limit.
    ///
    /// This value applies while rows are being written. During a flush, the limit is a quarter of it. The limit is four
    /// times this value while no rows are written, or while compaction is falling behind.
    pub merge_bytes_per_second: u64,
    /// The rate limit for sending one snapshot to another dnode, in bytes per second. 0 means no limit.
    pub move_bytes_per_second: u64,
    /// The directory for backups, which every dnode must be able to access. Empty means none.
    pub backup_dir: PathBuf,
    /// The rate limit for this dnode's backup reads, in bytes per second. 0 means no limit.
    pub backup_bytes_per_second: u64,
    /// The file with the encryption key for backups and WAL archives. Empty disables encryption.
    pub backup_key_file: PathBuf,
    /// An alert is raised if the newest backup of a database is older than this many seconds. 0 disables the alert.
    pub backup_age_max_s: u64,
    /// The disk space for cached pages of cold runs, in bytes.
    pub cold_cache_bytes: u64,
    /// The seconds for which a cold run is kept after the last replica has stopped using it.
    pub cold_delete_delay_s: u32,
    /// Distinguishes a data directory on a disk snapshot from its original.
    pub cold_copy_label: String,
    /// Whether `recover_from` gives up the writes that are only in the remote WAL's Kafka topic.
    pub recover_without_kafka: bool,
    /// The maximum amount of log that is retained for lagging WAL archives and absent replicas, in bytes.
    pub archive_log_bytes: u64,
    /// The maximum number of deletes and drops that one vgroup keeps for a stalled replication link.
    pub replica_deletes_max: u64,
    /// A remote WAL gets a new base backup once its newest write is this many seconds newer than its last base backup.
    /// This limits how much log a recovery must replay.
    pub remote_base_s: u64,
    /// Whether PROMOTE STANDBY makes the old primary stop serving.
    pub promotion_fences: bool,
    /// The URL of a lost cluster's remote WAL. A dnode that starts with an empty data directory recovers the databases
    /// from it and becomes its writer. Empty disables this.
    pub recover_from: String,
    /// Whether vgroups are rebalanced automatically when a dnode joins, and missing replicas are created.
    pub balance: bool,
    /// If `balance` is set, a vnode is moved automatically when the data sizes of two dnodes differ by more than this
    /// many bytes.
    pub balance_bytes: u64,
    /// Seconds after which an unreachable dnode is dropped, provided that the other dnodes have all of its data.
    pub offline_threshold_s: u64,
    /// Seconds for which this machine's clock must have run without a jump before expired rows are deleted
    /// automatically. This keeps a wrongly set clock from deleting data.
    pub clock_proven_s: u64,
    /// Milliseconds that a write, read or DDL statement waits for a leader before it fails with 57P03.
    pub leader_wait_ms: u64,
    /// Milliseconds after which a pending write or sync of the WAL marks the dnode as stalled. 0 means never.
    pub disk_stall_ms: u64,
    /// Milliseconds between two rounds of background work: compaction, and deleting buckets that are older than KEEP.
    pub background_ms: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("data"),
            endpoint: "127.0.0.1:6030".to_owned(),
            first_ep: String::new(),
            may_found: true,
            arbitrator: String::new(),
            zone: String::new(),
            join_token: String::new(),
            self_join: true,
            has_peer_certificates: false,
            root_password: None,
            num_of_mnodes: 3,
            support_vnodes: 1024,
            heartbeat_ms: 150,
            election_min_ms: 300,
            election_max_ms: 900,
            flush_rows: 3_000_000,
            flush_interval_ms: 600_000,
            memtable_bytes: 1 << 30,
            cache_bytes: 256 << 20,
            header_bytes: 256 << 20,
            series_bytes: 1 << 30,
            identity_bytes_max: u64::MAX,
            log_bytes: 128 << 20,
            worker_threads: std::thread::available_parallelism().map_or(2, usize::from),
            merge_threads: std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)),
            merge_bytes_per_second: 64 << 20,
            move_bytes_per_second: 64 << 20,
            backup_dir: PathBuf::new(),
            backup_bytes_per_second: 64 << 20,
            backup_key_file: PathBuf::new(),
            backup_age_max_s: 0,
            cold_cache_bytes: 0,
            cold_delete_delay_s: 86_400,
            cold_copy_label: String::new(),
            recover_without_kafka: false,
            archive_log_bytes: 4 << 30,
            replica_deletes_max: 1_000_000,
            remote_base_s: 600,
            promotion_fences: true,
            recover_from: String::new(),
            balance: true,
            balance_bytes: 10 << 30,
            offline_threshold_s: 864_000,
            clock_proven_s: 3_600,
            leader_wait_ms: 10_000,
            disk_stall_ms: 20_000,
            background_ms: 1_000,
        }
    }
}

impl Settings {
    /// Returns the digest of `join_token`, which accompanies every request to another dnode.
    pub(crate) fn token_digest(&self) -> [u8; 32] {
        let hash = digest(&SHA256, self.join_token.as_bytes());
        std::array::from_fn(|at| hash.as_ref()[at])
    }

    /// Returns `clock_proven_s` as a duration.
    pub(crate) fn clock_proven(&self) -> Duration {
        Duration::from_secs(self.clock_proven_s)
    }
}
