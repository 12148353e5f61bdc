//! Accumulates the executions of one statement.

use model::statements::StatementTotals;

use super::StatementText;

/// The histogram has four buckets for each power of two, from 2^10 ns (a microsecond) to 2^42 ns (an hour).
const FIRST_POWER: u32 = 10;
const BUCKETS: usize = 128;
/// The share of its usage that an entry keeps when others are evicted.
const USAGE_DECAY: f64 = 0.99;

/// The running totals of one statement.
pub(super) struct Totals {
    sums: StatementTotals,
    squared_ns: f64,
    histogram: [u32; BUCKETS],
    usage: f64,
}

impl Totals {
    pub(super) fn new(user: &str, database: &str, text: &StatementText) -> Self {
        let user = user.to_owned();
        let database = database.to_owned();
        let query = text.normalized.clone();
        let sums = StatementTotals { user, database, query_id: text.id, query, min_ns: u64::MAX, ..Default::default() };
        Self { sums, squared_ns: 0.0, histogram: [0; BUCKETS], usage: 0.0 }
    }

    pub(super) fn add(&mut self, nanos: u64, rows: u64, has_failed: bool) {
        let sums = &mut self.sums;
        sums.calls += 1;
        sums.errors += u64::from(has_failed);
        sums.rows += rows;
        sums.total_ns = sums.total_ns.saturating_add(nanos);
        (sums.min_ns, sums.max_ns) = (sums.min_ns.min(nanos), sums.max_ns.max(nanos));
        self.squared_ns += (nanos as f64).powi(2);
        self.usage += 1.0;
        let bucket = find_bucket(nanos);
        if self.histogram[bucket] == u32::MAX {
            self.histogram.iter_mut().for_each(|count| *count /= 2);
        }
        self.histogram[bucket] += 1;
    }

    /// Lowers the weight of the past executions, and returns it.
    pub(super) fn decay_usage(&mut self) -> f64 {
        self.usage *= USAGE_DECAY;
        self.usage
    }

    pub(super) fn summarize(&self) -> StatementTotals {
        let calls = self.sums.calls as f64;
        let variance = self.squared_ns / calls - (self.sums.total_ns as f64 / calls).powi(2);
        let counted = self.histogram.iter().copied().map(u64::from).sum::<u64>();
        let mut slower = 0;
        let bucket = self.histogram.iter().rposition(|count| {
            slower += u64::from(*count);
            slower * 100 > counted
        });
        let p99_ns =
            bucket.filter(|bucket| bucket + 1 < BUCKETS).map_or(u64::MAX, find_upper_bound).min(self.sums.max_ns);
        StatementTotals { stddev_ns: variance.max(0.0).sqrt() as u64, p99_ns, ..self.sums.clone() }
    }
}

fn find_bucket(nanos: u64) -> usize {
    let nanos = nanos.max(1 << FIRST_POWER);
    let quarter = (nanos >> (nanos.ilog2() - 2)) % 4;
    ((nanos.ilog2() - FIRST_POWER) as usize * 4 + quarter as usize).min(BUCKETS - 1)
}

const fn find_upper_bound(bucket: usize) -> u64 {
    (5 + bucket as u64 % 4) << (bucket as u32 / 4 + FIRST_POWER - 2)
}
