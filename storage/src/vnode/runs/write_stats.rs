//! Statistics of a vnode's flushes and compactions, for [`crate::vnode::Vnode::write_stats`] and for the metrics of its
//! vgroup.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use model::VgroupId;

/// The totals of a vnode's flushes and compactions since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteStats {
    /// The in-memory size of the flushed rows, in bytes.
    pub ingested_bytes: u64,
    /// The number of flushed rows.
    pub ingested_rows: u64,
    /// The bytes written by flushes.
    pub flushed_bytes: u64,
    /// The bytes written by compactions.
    pub merged_bytes: u64,
    /// The rows written by compactions.
    pub merged_rows: u64,
    /// The number of completed compactions.
    pub merges: u64,
    /// The number of running compactions, including those that have lent their permit.
    pub merging: u64,
}

impl WriteStats {
    /// Returns the bytes written to disk per byte of ingested rows. It is below 1 as long as compression saves more
    /// than compaction costs.
    #[must_use]
    pub fn amplification(&self) -> f64 {
        ratio(self.flushed_bytes + self.merged_bytes, self.ingested_bytes)
    }

    /// Returns the bytes written by flushes and compactions together, divided by the bytes written by flushes. It is 1
    /// if nothing was compacted.
    #[must_use]
    pub fn rewrites(&self) -> f64 {
        ratio(self.flushed_bytes + self.merged_bytes, self.flushed_bytes)
    }
}

fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

/// The flush and compaction counters and metrics of one vnode.
pub(crate) struct WriteMetrics {
    numbers: [AtomicU64; 7],
    ingested_bytes: Counter,
    flushes: Counter,
    flushed_rows: Counter,
    flushed_bytes: Counter,
    flush_seconds: Histogram,
    merges: Counter,
    merged_rows: Counter,
    merged_bytes: Counter,
    merge_seconds: Histogram,
    merging: Gauge,
    amplification: Gauge,
    rewrites: Gauge,
    runs: Gauge,
    fullest: Gauge,
}

impl WriteMetrics {
    /// Registers the metrics of a vgroup, and starts all counters at zero.
    pub(crate) fn new(vgroup: VgroupId) -> Self {
        let vgroup = vgroup.0.to_string();
        let total = |name: &'static str| counter!(name, "vgroup" => vgroup.clone());
        let level = |name: &'static str| gauge!(name, "vgroup" => vgroup.clone());
        Self {
            numbers: std::array::from_fn(|_| AtomicU64::new(0)),
            ingested_bytes: total("storage_ingested_bytes_total"),
            flushes: total("storage_flushes_total"),
            flushed_rows: total("storage_flushed_rows_total"),
            flushed_bytes: total("storage_flushed_bytes_total"),
            flush_seconds: histogram!("storage_flush_seconds"),
            merges: total("storage_merges_total"),
            merged_rows: total("storage_merged_rows_total"),
            merged_bytes: total("storage_merged_bytes_total"),
            merge_seconds: histogram!("storage_merge_seconds"),
            merging: level("storage_merges_running"),
            amplification: level("storage_write_amplification"),
            rewrites: level("storage_rewrites"),
            runs: level("storage_runs"),
            fullest: level("storage_bucket_runs_max"),
        }
    }

    fn add(&self, at: usize, count: u64) {
        self.numbers[at].fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the current totals.
    pub(crate) fn totals(&self) -> WriteStats {
        let load = |at: usize| self.numbers[at].load(Ordering::Relaxed);
        WriteStats {
            ingested_bytes: load(0),
            ingested_rows: load(1),
            flushed_bytes: load(2),
            merged_bytes: load(3),
            merged_rows: load(4),
            merges: load(5),
            merging: load(6),
        }
    }

    /// Records a finished flush. `memory` is the size of its rows in memory, and `bytes` their size on disk.
    pub(crate) fn record_flush(&self, memory: u64, rows: u64, bytes: u64, seconds: f64) {
        self.add(0, memory);
        self.add(1, rows);
        self.add(2, bytes);
        self.ingested_bytes.increment(memory);
        self.flushes.increment(1);
        self.flushed_rows.increment(rows);
        self.flushed_bytes.increment(bytes);
        self.flush_seconds.record(seconds);
        self.update_ratios();
    }

    /// Records the start of a compaction.
    pub(crate) fn record_compaction_start(&self) {
        self.add(6, 1);
        self.merging.increment(1.0);
    }

    /// Records the end of a compaction that [`WriteMetrics::record_compaction_start`] announced. `made` holds the rows
    /// and bytes written, or `None` if it failed or was cancelled.
    pub(crate) fn record_compaction_end(&self, made: Option<(u64, u64)>, seconds: f64) {
        self.numbers[6].fetch_sub(1, Ordering::Relaxed);
        self.merging.decrement(1.0);
        let Some((rows, bytes)) = made else { return };
        self.add(3, bytes);
        self.add(4, rows);
        self.add(5, 1);
        self.merges.increment(1);
        self.merged_rows.increment(rows);
        self.merged_bytes.increment(bytes);
        self.merge_seconds.record(seconds);
        self.update_ratios();
    }

    /// Sets the gauges for the total number of runs, and the number in the fullest bucket.
    pub(crate) fn set_run_counts(&self, all: usize, fullest: usize) {
        self.runs.set(all as f64);
        self.fullest.set(fullest as f64);
    }

    fn update_ratios(&self) {
        let written = self.totals();
        self.amplification.set(written.amplification());
        self.rewrites.set(written.rewrites());
    }
}
