//! The memory budget of the process: one setting, divided among the components as [`SHARES`] specifies.
//!
//! Each component gets its share at startup and enforces it in its own way: writes stall when memtables are full,
//! caches evict, queries spill or fail with 53200, and COPY and similar statements use temporary files. The remainder
//! covers memory that is not tracked: connections, plans, the catalog, blocks in transit, and freed memory that the
//! allocator retains. The program's code is not part of the budget.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster::{MemoryUse, Node, Settings};
use model::AlertKind;
use sql::statement::Engine;
use sql_context::memory::QueryMemory;

use crate::config::Config;
use crate::size::{Size, format_bytes, machine_memory, percent_of};

/// The memory that the process may use, in percent of its budget.
const TOLERATED_PERCENT: u64 = 120;
/// The time between two checks for the `memory` alert.
const ALERT_INTERVAL: Duration = Duration::from_secs(1);

/// The share of each component, in percent of the budget after [`BASELINE_BYTES`] is subtracted.
struct Shares {
    /// The percentage of the memory budget for memtables, which hold rows that are not flushed yet.
    memtables: u64,
    /// The percentage of the memory budget for RocksDB's block cache, including its write buffers and indexes.
    block_cache: u64,
    /// The percentage of the memory budget for cached block headers, which locate rows and hold column statistics.
    headers: u64,
    /// The percentage of the memory budget for WAL entries: cached recent ones, and those that wait to be written.
    log: u64,
    /// The percentage of the memory budget for running queries.
    queries: u64,
    /// The percentage of the memory budget for rows buffered by unfinished statements and open transactions.
    staging: u64,
}

/// The default division of the memory budget. The shares add up to 90 percent, which leaves the rest for memory that is
/// not tracked.
const SHARES: Shares = Shares { memtables: 25, block_cache: 15, headers: 5, log: 5, queries: 30, staging: 10 };

/// The share of series. They borrow it from the memtables and the block cache.
const SERIES_PERCENT: u64 = 20;

/// The maximum size of the log cache. A larger one has no benefit.
const LOG_CACHE_MAX: u64 = 128 << 20;

/// The baseline memory of an empty process: thread heaps, catalogs and function tables. At most half of the budget is
/// set aside for it.
const BASELINE_BYTES: u64 = 64 << 20;

/// The smallest memory budget with which the server starts, in bytes.
const BUDGET_MIN: u64 = 128 << 20;

/// The memory limit of each component, in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemoryBudget {
    pub(crate) total: u64,
    pub(crate) memtables: u64,
    pub(crate) block_cache: u64,
    pub(crate) headers: u64,
    pub(crate) log: u64,
    pub(crate) queries: u64,
    pub(crate) staging: u64,
    series: u64,
    /// The memory of identities at which new series are refused.
    identities_max: u64,
}

impl MemoryBudget {
    /// Computes the budget from the configuration and this machine's memory.
    ///
    /// # Errors
    ///
    /// If the total is too small, or the components add up to more than the total.
    pub(crate) fn for_this_machine(config: &Config) -> Result<Self, String> {
        Self::compute(config, machine_memory())
    }

    fn compute(config: &Config, machine: u64) -> Result<Self, String> {
        let total = config.memory.to_bytes(machine, percent_of(machine, 50));
        if total < BUDGET_MIN {
            let message = format!(
                "the memory budget is {}, but must be at least {}",
                format_bytes(total),
                format_bytes(BUDGET_MIN)
            );
            return Err(match config.memory {
                Size::Bytes(_) => message,
                // An operator who uses the default may not know that it is a percentage.
                _ => format!(
                    "{message}: the budget is a percentage of the {} available here, \
                     so increase the setting \"memory\"",
                    format_bytes(machine)
                ),
            });
        }

        let divisible_bytes = total - BASELINE_BYTES.min(total / 2);
        let part = |percent| percent_of(divisible_bytes, percent);
        let series = config.series_bytes.to_bytes(total, part(SERIES_PERCENT));
        let budget = Self {
            total,
            series,
            identities_max: if config.series_bytes == Size::Auto { machine / 4 } else { series / 4 * 3 },
            memtables: config.memtable_bytes.to_bytes(total, part(SHARES.memtables)),
            block_cache: config.cache_bytes.to_bytes(total, part(SHARES.block_cache)),
            headers: part(SHARES.headers),
            log: part(SHARES.log).min(LOG_CACHE_MAX),
            queries: config.query_memory_bytes.to_bytes(total, part(SHARES.queries)),
            staging: part(SHARES.staging),
        };

        // The default shares always fit, but limits that the operator has set may not.
        let assigned_bytes = budget.components().iter().map(|(_, bytes)| *bytes).fold(0_u64, u64::saturating_add);
        if assigned_bytes > total {
            return Err(format!(
                "memtable_bytes, cache_bytes, query_memory_bytes and the other memory limits add up to {}, \
                     which exceeds the total memory budget of {} (the setting \"memory\")",
                format_bytes(assigned_bytes),
                format_bytes(total)
            ));
        }
        Ok(budget)
    }

    fn components(&self) -> [(&'static str, u64); 6] {
        [
            ("memtables", self.memtables),
            ("block_cache", self.block_cache),
            ("headers", self.headers),
            ("log", self.log),
            ("queries", self.queries),
            ("staging", self.staging),
        ]
    }

    /// Updates the metrics for the memory use and the limit of each component.
    pub(crate) fn update_metrics(&self, stored: &MemoryUse, queries: &QueryMemory) {
        for (part, bytes) in list_parts(stored, queries).into_iter().chain([("resident", resident_bytes())]) {
            metrics::gauge!("marigraph_memory_bytes", "part" => part).set(bytes as f64);
        }
        for (part, bytes) in self.components().into_iter().chain([("series", self.series), ("resident", self.total)]) {
            metrics::gauge!("marigraph_memory_limit_bytes", "part" => part).set(bytes as f64);
        }
        metrics::gauge!("marigraph_large_queries", "state" => "running").set(queries.large as f64);
        metrics::gauge!("marigraph_large_queries", "state" => "waiting").set(queries.waiting as f64);
        metrics::gauge!("marigraph_temp_bytes").set(queries.spilled as f64);
        metrics::counter!("marigraph_spilled_bytes_total").absolute(queries.spilled_total);
        metrics::gauge!("marigraph_temp_files").set(queries.files as f64);
        metrics::gauge!("marigraph_temp_limit_bytes").set(queries.spilled_max as f64);
    }
}

/// Returns the name and the memory use of each part of the budget.
fn list_parts(stored: &MemoryUse, queries: &QueryMemory) -> [(&'static str, u64); 8] {
    [
        ("memtables", stored.memtables),
        ("scans", stored.scans),
        ("block_cache", stored.block_cache),
        ("headers", stored.headers),
        ("log", stored.log),
        ("series", stored.series),
        ("queries", queries.queries),
        ("staging", queries.staging),
    ]
}

const COLD_CACHE_BYTES_MIN: u64 = 4 << 20;

/// Returns `cold_cache_bytes` for the disk on which the data directory is, or will be created.
fn size_cold_cache(config: &Config) -> u64 {
    let disk = std::path::absolute(&config.data_dir)
        .ok()
        .and_then(|path| path.ancestors().find_map(|path| rustix::fs::statvfs(path).ok()));
    let bytes = disk.map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
    config.cold_cache_bytes.to_bytes(bytes, bytes / 10).max(COLD_CACHE_BYTES_MIN)
}

impl Config {
    /// Returns the settings of the dnode, including its shares of the memory budget.
    pub(crate) fn dnode_settings(&self, budget: &MemoryBudget) -> Settings {
        Settings {
            data_dir: self.data_dir.clone(),
            endpoint: if self.endpoint.is_empty() { self.rpc_listen.to_string() } else { self.endpoint.clone() },
            first_ep: self.first_ep.clone(),
            arbitrator: self.arbitrator.clone(),
            zone: self.zone.clone(),
            join_token: self.join_token.clone(),
            self_join: true,
            disk_stall_ms: self.disk_stall_ms,
            has_peer_certificates: !self.rpc_tls_dir.is_empty(),
            may_found: self.may_found == 1,
            root_password: self.read_root_password(),
            num_of_mnodes: self.num_of_mnodes,
            balance: self.balance == 1,
            balance_bytes: self.balance_bytes,
            offline_threshold_s: self.offline_threshold,
            clock_proven_s: self.clock_proven,
            move_bytes_per_second: self.move_bytes_per_second,
            backup_dir: PathBuf::from(&self.backup_dir),
            backup_bytes_per_second: self.backup_bytes_per_second,
            backup_key_file: PathBuf::from(&self.backup_key_file),
            backup_age_max_s: self.backup_age_max,
            cold_cache_bytes: size_cold_cache(self),
            cold_delete_delay_s: self.cold_delete_delay,
            cold_copy_label: self.cold_copy_label.clone(),
            recover_without_kafka: self.recover_without_kafka == 1,
            archive_log_bytes: self.archive_log_bytes,
            replica_deletes_max: self.replica_deletes_max,
            remote_base_s: self.remote_base_interval,
            promotion_fences: self.promotion_fences != 0,
            recover_from: self.recover_from.clone(),
            support_vnodes: u64::from(self.support_vnodes).min(storage::files::vnodes_max()) as u32,
            heartbeat_ms: self.heartbeat_ms,
            election_min_ms: self.election_min_ms,
            election_max_ms: self.election_max_ms,
            flush_rows: self.flush_rows,
            flush_interval_ms: self.flush_interval_ms,
            memtable_bytes: budget.memtables,
            cache_bytes: budget.block_cache,
            header_bytes: budget.headers,
            series_bytes: budget.series,
            identity_bytes_max: budget.identities_max,
            log_bytes: budget.log,
            worker_threads: self.worker_threads,
            merge_threads: self.merge_threads,
            merge_bytes_per_second: self.merge_bytes_per_second,
            leader_wait_ms: self.leader_wait_ms,
            background_ms: self.background_ms,
        }
    }

    /// Appends a message to `problems` if the memory settings do not give a usable budget on this machine.
    pub(crate) fn check_budget(&self, problems: &mut Vec<String>) {
        problems.extend(MemoryBudget::for_this_machine(self).err());
    }
}

/// Raises the `memory` alert whenever the process exceeds [`TOLERATED_PERCENT`] percent of `budget`. Never returns.
pub(crate) async fn report_excess_memory(node: Arc<Node>, engine: Arc<Engine>, budget: u64) {
    let memory = engine.memory();
    loop {
        let used = anonymous_bytes();
        memory.unread().set_over_budget(used > budget);
        let message = (used > percent_of(budget, TOLERATED_PERCENT)).then(|| {
            let parts = list_parts(&node.memory(), &memory.usage());
            describe_excess(used, budget, &parts, memory.unread().count_paused())
        });
        node.set_alert(AlertKind::Memory, message);
        tokio::time::sleep(ALERT_INTERVAL).await;
    }
}

/// Returns the message of the `memory` alert. `paused` is the number of queries that wait for their clients.
fn describe_excess(used: u64, budget: u64, parts: &[(&str, u64)], paused: usize) -> String {
    let (largest, bytes) = parts.iter().copied().max_by_key(|(_, bytes)| *bytes).unwrap_or_default();
    let unaccounted = used.saturating_sub(parts.iter().map(|(_, bytes)| bytes).sum());
    let advice = if largest == "series" && bytes > unaccounted {
        "Drop unused child tables, add dnodes, or raise the setting memory".to_owned()
    } else if paused > 0 {
        format!("Close unread cursors and results ({paused} now), or raise the setting memory")
    } else {
        "Raise the setting memory, or run fewer connections and queries".to_owned()
    };
    format!(
        "the server uses {} MiB of memory, although its budget is {} MiB. The largest part is {largest} with {} MiB, \
         and {} MiB belong to no part. {advice}",
        used >> 20,
        budget >> 20,
        bytes >> 20,
        unaccounted >> 20
    )
}

/// Returns the resident anonymous memory of the process in bytes, which excludes mapped files such as the program's
/// code. Returns 0 if the system does not report it.
pub(crate) fn anonymous_bytes() -> u64 {
    read_proc_status("RssAnon:")
}

/// Returns the resident memory of the process in bytes, including the program's code.
fn resident_bytes() -> u64 {
    read_proc_status("VmRSS:")
}

/// Reads one size from `/proc/self/status`, in bytes.
fn read_proc_status(what: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with(what));
    let kib = line.and_then(|line| line.split_whitespace().nth(1)).and_then(|kib| kib.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn components_fit_in_total() {
        let machine = 8_u64 << 30;
        let budget = MemoryBudget::compute(&Config::default(), machine).unwrap();
        assert_eq!(budget.total, 4 << 30);
        let given: u64 = budget.components().iter().map(|(_, bytes)| bytes).sum();
        assert!(given <= budget.total * 9 / 10 && given > budget.total * 7 / 10, "{given}");
        let config = Config { memory: Size::Bytes(1 << 30), cache_bytes: Size::Percent(1), ..Config::default() };
        let small = MemoryBudget::compute(&config, machine).unwrap();
        assert_eq!((small.total, small.block_cache), (1 << 30, percent_of(1 << 30, 1)));
        let config = Config { memtable_bytes: Size::Bytes(4 << 30), ..Config::default() };
        assert!(MemoryBudget::compute(&config, machine).unwrap_err().contains("memory budget of 4 GiB"));
        let config = Config { memory: Size::Bytes(1 << 20), ..Config::default() };
        assert_eq!(
            MemoryBudget::compute(&config, machine).unwrap_err(),
            "the memory budget is 1 MiB, but must be at least 128 MiB"
        );
        let small = MemoryBudget::compute(&Config::default(), 200 << 20).unwrap_err();
        assert!(small.ends_with("of the 200 MiB available here, so increase the setting \"memory\""), "{small}");
    }

    #[test]
    fn the_alert_blames_child_tables_only_if_they_take_the_memory() {
        let describe = |series: u64, paused| {
            describe_excess(700 << 20, 512 << 20, &[("series", series << 20), ("scans", 80 << 20)], paused)
        };
        assert!(describe(500, 3).contains("series with 500 MiB, and 120 MiB belong to no part. Drop unused child"));
        assert!(describe(20, 3).contains("scans with 80 MiB, and 600 MiB belong to no part. Close unread cursors"));
        assert!(!describe(100, 0).contains("child tables"));
    }

    #[test]
    fn process_memory_is_reported() {
        let held = anonymous_bytes();
        assert!(held > 64 << 10 && held <= 2 * resident_bytes(), "{held}");
    }
}
