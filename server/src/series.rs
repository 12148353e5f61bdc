//! The series of `/metrics` that the recorder keeps: what each one says, and their upkeep. Their names are a promise.

use std::fmt::Write as _;
use std::time::Duration;

use metrics::{describe_counter, describe_gauge, describe_histogram};
use metrics_exporter_prometheus::{BuildError, PrometheusBuilder, PrometheusHandle};

/// Between two counts of the samples of histograms, which the recorder only piles up by itself.
const UPKEEP: Duration = Duration::from_secs(5);

/// Begins to record, for the whole process.
pub(crate) fn record() -> Result<PrometheusHandle, BuildError> {
    let handle = PrometheusBuilder::new().install_recorder()?;
    describe();
    tokio::spawn(keep(handle.clone()));
    Ok(handle)
}

/// Whether or not anybody asks for the page. Off the threads that serve connections: after a busy time it takes a while.
async fn keep(handle: PrometheusHandle) {
    let mut round = tokio::time::interval(UPKEEP);
    loop {
        round.tick().await;
        let handle = handle.clone();
        if tokio::task::spawn_blocking(move || handle.run_upkeep()).await.is_err() {
            return;
        }
    }
}

/// Counters as Prometheus' tools want them named, `…_total` and in seconds: an older name, the new one, and how many of the old
/// are one of the new.
const RENAMED: [(&str, &str, f64); 5] = [
    ("wal_writes", "marigraph_wal_writes_total", 1.0),
    ("wal_written_bytes", "marigraph_wal_written_bytes_total", 1.0),
    ("wal_segments_released", "marigraph_wal_segments_released_total", 1.0),
    ("marigraph_plan_cache_hits_microseconds_total", "marigraph_plan_cache_hits_seconds_total", 1e6),
    ("marigraph_plan_cache_misses_microseconds_total", "marigraph_plan_cache_misses_seconds_total", 1e6),
];

/// The page, with old names and new ones.
pub(crate) fn render(handle: &PrometheusHandle) -> String {
    let mut page = handle.render();
    rename(&mut page);
    page
}

fn rename(page: &mut String) {
    for (old, new, many) in RENAMED {
        let value = page.lines().find_map(|line| line.strip_prefix(old)?.strip_prefix(' ')?.parse::<f64>().ok());
        if let Some(value) = value {
            // Writing to a string cannot fail.
            let _ = writeln!(page, "# HELP {new} The same as {old}.\n# TYPE {new} counter\n{new} {}", value / many);
        }
    }
}

/// What the series say that go up.
const COUNTERS: [(&str, &str); 19] = [
    ("marigraph_pg_login_failures_total", "Logins with a wrong password or an unknown user."),
    ("marigraph_pg_statements_total", "Statements that were begun."),
    ("marigraph_pg_errors_total", "Statements that failed, by SQLSTATE."),
    ("marigraph_near_scans_total", "Scans of vgroups that a near replica answered, by `max_staleness`."),
    ("marigraph_plan_cache_hits_total", "Queries that ran with the plan of an earlier one."),
    ("marigraph_plan_cache_misses_total", "Queries that were planned."),
    (
        "marigraph_plan_cache_hits_microseconds_total",
        "From the arrival of queries with an earlier plan until they ran.",
    ),
    ("marigraph_plan_cache_misses_microseconds_total", "From the arrival of queries that were planned until they ran."),
    ("marigraph_spilled_bytes_total", "Bytes that queries have written to temporary files."),
    ("storage_ingested_bytes_total", "Bytes of rows that came to disk, as they were in memory."),
    ("storage_flushes_total", "Memtables that came to disk."),
    ("storage_flushed_rows_total", "Rows that came to disk."),
    ("storage_flushed_bytes_total", "Bytes of runs that flushes wrote."),
    ("storage_merges_total", "Merges of runs that are done."),
    ("storage_merged_rows_total", "Rows that merges wrote."),
    ("storage_merged_bytes_total", "Bytes of runs that merges wrote."),
    ("wal_writes", "Writes to the log."),
    ("wal_written_bytes", "Bytes written to the log."),
    ("wal_segments_released", "Segments of the log that were free to be used again."),
];

/// What those say that go up and down.
const GAUGES: [(&str, &str); 13] = [
    ("marigraph_pg_connections", "Sessions of PostgreSQL clients."),
    ("marigraph_memory_bytes", "Memory that each part holds; resident is the whole process."),
    ("marigraph_memory_limit_bytes", "Memory that each part may have."),
    ("marigraph_large_queries", "Queries that need a slot for large ones."),
    ("marigraph_temp_bytes", "Bytes of temporary files."),
    ("marigraph_temp_files", "Temporary files."),
    ("marigraph_temp_limit_bytes", "Bytes that temporary files may take."),
    ("storage_merges_running", "Merges under way."),
    ("storage_write_amplification", "Bytes written for one byte of rows."),
    ("storage_rewrites", "How often a stored byte was written."),
    ("storage_runs", "Files of rows."),
    ("storage_bucket_runs_max", "Files of rows in the bucket of time that has most."),
    ("wal_segments", "Segments of the log in use."),
];

/// What the histograms say.
const HISTOGRAMS: [(&str, &str); 3] = [
    ("storage_flush_seconds", "Time of one flush."),
    ("storage_merge_seconds", "Time of one merge."),
    ("wal_sync_seconds", "Time of one sync of the log."),
];

fn describe() {
    COUNTERS.into_iter().for_each(|(name, what)| describe_counter!(name, what));
    GAUGES.into_iter().for_each(|(name, what)| describe_gauge!(name, what));
    HISTOGRAMS.into_iter().for_each(|(name, what)| describe_histogram!(name, what));
}

/// What each series says, for the manual.
#[cfg(test)]
pub(crate) fn described() -> impl Iterator<Item = (&'static str, &'static str)> {
    COUNTERS.into_iter().chain(GAUGES).chain(HISTOGRAMS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_names_stay_beside_the_new_ones() {
        let old = "# TYPE wal_writes counter\nwal_writes 12\nmarigraph_plan_cache_hits_microseconds_total 1500000\n";
        let mut page = old.to_owned();
        rename(&mut page);
        assert!(page.starts_with(old));
        assert!(page.contains("\nmarigraph_wal_writes_total 12\n"), "{page}");
        assert!(page.ends_with("\nmarigraph_plan_cache_hits_seconds_total 1.5\n"), "{page}");
    }
}
