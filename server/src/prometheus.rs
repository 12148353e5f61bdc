//! The Prometheus recorder behind `/metrics`, and the descriptions of its metrics. Metric names are a stable interface.

use std::fmt::Write as _;
use std::time::Duration;

use metrics::{describe_counter, describe_gauge, describe_histogram};
use metrics_exporter_prometheus::{BuildError, PrometheusBuilder, PrometheusHandle};

/// The interval at which histogram samples are aggregated. Without that, the recorder would accumulate them.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Installs the metrics recorder for the whole process, and starts its maintenance task.
pub(crate) fn install_recorder() -> Result<PrometheusHandle, BuildError> {
    let handle = PrometheusBuilder::new().install_recorder()?;
    register_descriptions();
    let recorder = handle.clone();
    tokio::spawn(supervisor::keep_running("metrics", move || run_upkeep(recorder.clone())));
    Ok(handle)
}

/// Aggregates histogram samples periodically, even if `/metrics` is never requested. This runs on a blocking thread,
/// because it is slow after a busy period.
async fn run_upkeep(handle: PrometheusHandle) {
    let mut round = tokio::time::interval(UPKEEP_INTERVAL);
    loop {
        round.tick().await;
        let handle = handle.clone();
        let upkeep = tokio::task::spawn_blocking(move || handle.run_upkeep());
        if let Err(Ok(panic)) = upkeep.await.map_err(tokio::task::JoinError::try_into_panic) {
            std::panic::resume_unwind(panic);
        }
    }
}

/// Counters that are also exported under a name that follows Prometheus conventions (`…_total`, in seconds). Each entry
/// has the old name, the new name, and the divisor that converts the value.
const COUNTER_ALIASES: [(&str, &str, f64); 5] = [
    ("wal_writes", "marigraph_wal_writes_total", 1.0),
    ("wal_written_bytes", "marigraph_wal_written_bytes_total", 1.0),
    ("wal_segments_released", "marigraph_wal_segments_released_total", 1.0),
    ("marigraph_plan_cache_hits_microseconds_total", "marigraph_plan_cache_hits_seconds_total", 1e6),
    ("marigraph_plan_cache_misses_microseconds_total", "marigraph_plan_cache_misses_seconds_total", 1e6),
];

/// Renders the recorded metrics, with renamed counters under both their old and their new name.
pub(crate) fn render(handle: &PrometheusHandle, vgroups: &std::collections::BTreeSet<String>) -> String {
    // The recorder cannot forget the series of a vgroup that has left this dnode.
    let is_current = |line: &&str| {
        let label = line.split_once("{vgroup=\"").and_then(|(_, rest)| rest.split('"').next());
        label.is_none_or(|vgroup| vgroups.contains(vgroup))
    };
    let mut page: String = handle.render().split_inclusive('\n').filter(is_current).collect();
    append_aliases(&mut page);
    page
}

fn append_aliases(page: &mut String) {
    for (old, new, many) in COUNTER_ALIASES {
        let value = page.lines().find_map(|line| line.strip_prefix(old)?.strip_prefix(' ')?.parse::<f64>().ok());
        if let Some(value) = value {
            // Writing to a string cannot fail.
            let _ = writeln!(
                page,
                "# HELP {new} Alias of {old}, following Prometheus conventions.\n# TYPE {new} counter\n{new} {}",
                value / many
            );
        }
    }
}

/// The names and descriptions of the counters.
const COUNTERS: [(&str, &str); 41] = [
    ("marigraph_cold_read_requests_total", "Requests for pages of cold storage."),
    ("marigraph_cold_read_bytes_total", "Bytes requested from cold storage."),
    ("marigraph_cold_cache_hits_total", "Pages of cold storage that were read from the cache on disk."),
    ("marigraph_cold_uploaded_bytes_total", "Bytes written to cold storage."),
    ("marigraph_distributed_queries_total", "Queries that this dnode has run in stages."),
    (
        "marigraph_distributed_fallbacks_total",
        "Queries that ran again without stages, by reason: unavailable, version, memory or internal.",
    ),
    ("marigraph_distributed_received_bytes_total", "Bytes of rows that this dnode has received from stages on others."),
    ("marigraph_http_requests_total", "HTTP requests, by the status of their response."),
    ("marigraph_ingest_points_total", "Lines and samples that were written over HTTP, by format."),
    ("marigraph_ingest_rejected_total", "Lines and samples that were rejected, by format."),
    ("marigraph_ingest_skipped_total", "Exemplars that were not stored, by kind."),
    ("marigraph_ingest_truncated_times_total", "Lines and samples whose time was cut to the database's precision."),
    (crate::audit::LOST_METRIC, "Records that could not be written to the audit log."),
    ("marigraph_pg_login_failures_total", "Failed logins because of a wrong password or an unknown user."),
    ("marigraph_pg_statements_total", "Statements that were started."),
    ("marigraph_pg_errors_total", "Statements that failed, by SQLSTATE."),
    ("marigraph_near_scans_total", "Vgroup scans that were served as follower reads (`max_staleness`)."),
    ("marigraph_plan_cache_hits_total", "Queries that reused a cached plan."),
    ("marigraph_plan_cache_misses_total", "Queries that had to be planned because no cached plan matched."),
    (
        "marigraph_plan_cache_hits_microseconds_total",
        "Total time from arrival to the start of execution, for queries that reused a cached plan.",
    ),
    (
        "marigraph_plan_cache_misses_microseconds_total",
        "Total time from arrival to the start of execution, for queries that had to be planned.",
    ),
    ("marigraph_optimizer_runs_total", "Runs of the query optimizer."),
    ("marigraph_small_plans_total", "Cached plans that ran as steps over a few rows."),
    ("marigraph_query_handoffs_total", "Plans that ran on the query threads, and not on their connection's task."),
    ("marigraph_pg_batched_executions_total", "Executions of prepared INSERTs that ran as part of a batch."),
    ("marigraph_allocations_total", "Memory allocations of the process."),
    ("storage_decoded_values_total", "Values that scans and compactions have decoded from blocks."),
    ("storage_memtable_examined_rows_total", "Rows in memtables that scans have examined."),
    ("marigraph_spilled_bytes_total", "Bytes that queries have spilled to temporary files."),
    ("storage_ingested_bytes_total", "Bytes of rows flushed to disk, measured by their size in memory."),
    ("storage_flushes_total", "Completed memtable flushes."),
    ("storage_flushed_rows_total", "Rows flushed to disk."),
    ("storage_flushed_bytes_total", "Bytes of data files (runs) written by flushes."),
    ("storage_merges_total", "Completed compactions."),
    ("storage_merged_rows_total", "Rows written by compactions."),
    ("storage_merged_bytes_total", "Bytes of data files (runs) written by compactions."),
    ("marigraph_stream_results_total", "Result rows that streams have computed, whether they changed or not."),
    ("marigraph_wal_entries_total", "Raft log entries written to the write-ahead log (WAL)."),
    ("wal_writes", "Write operations on the write-ahead log (WAL)."),
    ("wal_written_bytes", "Bytes written to the write-ahead log (WAL)."),
    ("wal_segments_released", "WAL segments that were released for reuse."),
];

/// The names and descriptions of the gauges.
const GAUGES: [(&str, &str); 20] = [
    (
        "marigraph_certificate_expiry_timestamp_seconds",
        "The Unix time at which the certificate in the label file expires.",
    ),
    ("marigraph_cold_cache_bytes", "Disk space used by cached pages of cold storage."),
    ("marigraph_pg_connections", "Open connections of PostgreSQL clients."),
    ("marigraph_streams_unhealthy", "Streams and consumer groups of this dnode that need attention."),
    ("marigraph_stream_lag_seconds", "The longest that a due change has waited for a stream of this dnode."),
    ("marigraph_consumer_lag_seconds", "The longest that a row has waited for a consumer group of this dnode."),
    ("marigraph_memory_bytes", "Memory used by each component. The label part=resident is the whole process."),
    ("marigraph_allocated_bytes", "Memory that is allocated and not freed. Steady growth indicates a leak."),
    ("marigraph_memory_limit_bytes", "Memory limit of each component."),
    ("marigraph_large_queries", "Memory-intensive queries that are running or waiting for admission."),
    ("marigraph_distributed_running", "Running queries that this dnode coordinates or runs stages of."),
    ("marigraph_temp_bytes", "Disk space used by temporary files, in bytes."),
    ("marigraph_temp_files", "Number of temporary files."),
    ("marigraph_temp_limit_bytes", "Disk space limit for temporary files, in bytes."),
    ("storage_merges_running", "Compactions in progress."),
    ("storage_write_amplification", "Bytes written by flushes and compactions per ingested byte."),
    ("storage_rewrites", "Average number of times a stored byte was written. It is 1 without compaction."),
    ("storage_runs", "Number of data files (runs)."),
    ("storage_bucket_runs_max", "Highest number of data files (runs) in one time bucket."),
    ("wal_segments", "WAL segments in use."),
];

/// The names and descriptions of the histograms.
const HISTOGRAMS: [(&str, &str); 3] = [
    ("storage_flush_seconds", "Duration of a memtable flush."),
    ("storage_merge_seconds", "Duration of a compaction."),
    ("wal_sync_seconds", "Latency of a sync (fsync) of the write-ahead log."),
];

fn register_descriptions() {
    COUNTERS.into_iter().for_each(|(name, what)| describe_counter!(name, what));
    GAUGES.into_iter().for_each(|(name, what)| describe_gauge!(name, what));
    HISTOGRAMS.into_iter().for_each(|(name, what)| describe_histogram!(name, what));
}

/// Returns the name and the description of each recorded metric, for the manual.
#[cfg(test)]
pub(crate) fn metric_descriptions() -> impl Iterator<Item = (&'static str, &'static str)> {
    COUNTERS.into_iter().chain(GAUGES).chain(HISTOGRAMS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_counters_keep_old_names() {
        let old = "# TYPE wal_writes counter\nwal_writes 12\nmarigraph_plan_cache_hits_microseconds_total 1500000\n";
        let mut page = old.to_owned();
        append_aliases(&mut page);
        assert!(page.starts_with(old));
        assert!(page.contains("\nmarigraph_wal_writes_total 12\n"), "{page}");
        assert!(page.ends_with("\nmarigraph_plan_cache_hits_seconds_total 1.5\n"), "{page}");
    }
}
