//! The tiered compaction policy. It depends only on the sizes of a bucket's runs, so its bounds can be tested without a
//! disk.
//!
//! Every run has a *tier*. A flush assigns its run the tier of its size. Once the trigger number of adjacent runs have
//! the same tier, they are merged, together with any smaller runs between them, into a run of the next tier. A row is
//! therefore rewritten at most once per tier, and the number of tiers grows logarithmically with the ingested data,
//! which bounds write amplification. If a bucket still approaches [`runs_max`] runs, fewer adjacent runs trigger a
//! compaction, so that reads rarely face more runs than that.

use std::ops::Range;

/// The maximum number of runs in one compaction.
pub(crate) const MERGE_RUNS_MAX: usize = 32;
/// The largest size of a flushed run file in the lowest size class (tier 0) of the compaction policy.
const TIER_BYTES: u64 = 1 << 20;

/// The properties of a run that the compaction policy uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunSize {
    pub(crate) tier: u8,
    pub(crate) bytes: u64,
    /// Whether the run was written by a final compaction, which merges a whole time bucket once it no longer receives
    /// rows.
    pub(crate) is_final: bool,
}

/// Returns the size class (tier) of a newly flushed run file of `bytes`. Tier 0 goes up to [`TIER_BYTES`], and each
/// further tier allows `trigger` times as much.
pub(crate) fn tier_of(bytes: u64, trigger: usize) -> u8 {
    let mut tier = 0;
    let mut most = TIER_BYTES;
    while bytes > most && tier < u8::MAX / 2 {
        tier += 1;
        most = most.saturating_mul(trigger.max(2) as u64);
    }
    tier
}

/// Returns the number of runs in a bucket from which writes are slowed down.
pub(crate) fn runs_max(trigger: usize) -> usize {
    (8 * trigger).clamp(32, 128)
}

/// Returns the adjacent runs to compact and the tier of the result, or `None` if no compaction is due. `runs` are
/// ordered from oldest to newest.
pub(crate) fn pick_runs(runs: &[RunSize], trigger: usize) -> Option<(Range<usize>, u8)> {
    let trigger = trigger.max(2);
    if let Some(found) = find_same_tier_runs(runs, trigger) {
        return Some(found);
    }
    let most = runs_max(trigger);
    if runs.len() <= most / 2 {
        return None;
    }
    (2..trigger).rev().find_map(|fewer| find_same_tier_runs(runs, fewer)).or_else(|| {
        // The sizes alternate, so that no two runs of one tier are adjacent. Take the cheapest adjacent runs regardless
        // of tier.
        let starts = 0..=runs.len().checked_sub(trigger)?;
        let window = |start: usize| start..start + trigger;
        let bytes = |start: &usize| runs[window(*start)].iter().map(|run| run.bytes).sum::<u64>();
        let start = starts.filter(|_| runs.len() >= most).min_by_key(bytes)?;
        Some((window(start), highest_tier(&runs[window(start)])))
    })
}

/// Finds adjacent runs to compact: at least `trigger` of one size class (tier), plus any lower-tier runs among them.
/// Returns their index range and the tier of the result. It prefers the lowest tier, and then the newest runs.
fn find_same_tier_runs(runs: &[RunSize], trigger: usize) -> Option<(Range<usize>, u8)> {
    for tier in 0..=highest_tier(runs) {
        let mut end = runs.len();
        while end > 0 {
            let below = runs[..end].iter().rev().take_while(|run| run.tier <= tier).count();
            let start = end - below;
            let equal = runs[start..end].iter().filter(|run| run.tier == tier).count();
            if equal >= trigger {
                let range = start..end.min(start + MERGE_RUNS_MAX);
                let raised = runs[range.clone()].iter().filter(|run| run.tier == tier).count() >= 2;
                return Some((range, tier.saturating_add(u8::from(raised))));
            }
            end -= below.max(1);
        }
    }
    None
}

fn highest_tier(runs: &[RunSize]) -> u8 {
    runs.iter().map(|run| run.tier).max().unwrap_or(0)
}

/// Returns whether a time bucket that no longer receives rows is worth compacting into one run. After one such
/// compaction, the bucket must double in size before the next. This keeps a few late rows from causing repeated
/// rewrites. If `recode` asks for stronger compression, even a single run is worth rewriting.
pub(crate) fn is_final_compaction_due(runs: &[RunSize], recode: bool) -> bool {
    let bytes = |last: bool| runs.iter().filter(|run| run.is_final == last).map(|run| run.bytes).sum::<u64>();
    let fresh = bytes(false);
    fresh > 0 && fresh >= bytes(true) && (recode || runs.len() > 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates buckets by their run sizes, and counts the flushed and compacted bytes.
    struct Simulation {
        trigger: usize,
        buckets: Vec<Vec<RunSize>>,
        flushed: u64,
        merged: u64,
        most_runs: usize,
        rewrites: u8,
    }

    impl Simulation {
        fn new(trigger: usize, buckets: usize) -> Self {
            Self { trigger, buckets: vec![Vec::new(); buckets], flushed: 0, merged: 0, most_runs: 0, rewrites: 0 }
        }

        fn flush(&mut self, bucket: usize, bytes: u64) {
            if bytes == 0 {
                return;
            }
            self.buckets[bucket].push(RunSize { tier: tier_of(bytes, self.trigger), bytes, is_final: false });
            self.flushed += bytes;
            self.most_runs = self.most_runs.max(self.buckets[bucket].len());
            while let Some((range, tier)) = pick_runs(&self.buckets[bucket], self.trigger) {
                assert!(range.len() > 1 && range.len() <= MERGE_RUNS_MAX);
                let bytes = self.buckets[bucket][range.clone()].iter().map(|run| run.bytes).sum();
                self.merged += bytes;
                self.rewrites = self.rewrites.max(tier);
                let merged = RunSize { tier, bytes, is_final: false };
                self.buckets[bucket].splice(range, [merged]);
            }
        }

        /// Runs the final compactions, as if no more rows arrived.
        fn run_final_compactions(&mut self) {
            for runs in &mut self.buckets {
                if is_final_compaction_due(runs, true) {
                    let bytes = runs.iter().map(|run| run.bytes).sum();
                    self.merged += bytes;
                    *runs = vec![RunSize { tier: highest_tier(runs), bytes, is_final: true }];
                }
                assert!(!is_final_compaction_due(runs, true));
            }
        }

        fn amplification(&self) -> f64 {
            (self.flushed + self.merged) as f64 / self.flushed as f64
        }
    }

    fn random(seed: &mut u64) -> u64 {
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        *seed >> 33
    }

    /// Simulates 20,000 flushes of about 16 MiB over 40 buckets. `late` percent of the bytes go to random past buckets.
    fn ingest(trigger: usize, late: u64) -> Simulation {
        let flushes = 20_000;
        let buckets = 40;
        let mut bench = Simulation::new(trigger, buckets);
        let mut seed = 1;
        for flush in 0..flushes {
            let now = flush * buckets / flushes;
            let bytes = (8 << 20) + random(&mut seed) % (16 << 20);
            let tail = bytes * late / 100;
            bench.flush(now, bytes - tail);
            for _ in 0..4 {
                let bucket = random(&mut seed) as usize % (now + 1);
                bench.flush(bucket, tail / 4);
            }
        }
        bench.run_final_compactions();
        bench
    }

    #[test]
    fn rewrites_are_bounded_by_tier_count() {
        for trigger in [2, 3, 4, 8, 16] {
            for late in [0, 30] {
                let bench = ingest(trigger, late);
                // Each bucket gets 500 flushes. With late rows, each flush adds four small runs.
                let flushes: f64 = if late == 0 { 500.0 } else { 5.0 * 20_000.0 };
                let bound = flushes.log(trigger as f64).ceil() + 2.0;
                let amplification = bench.amplification();
                assert!(amplification <= bound, "trigger {trigger}, {late} % late: {amplification:.2} > {bound}");
                assert!(bench.most_runs <= runs_max(trigger) + 1, "trigger {trigger}: {} runs", bench.most_runs);
                assert!(bench.buckets.iter().all(|runs| runs.len() <= runs_max(trigger)));
            }
        }
        // The default trigger costs the flush, three to four tiers, and the final compaction.
        assert!(ingest(4, 0).amplification() < 6.5, "{}", ingest(4, 0).amplification());
        assert!(ingest(4, 30).amplification() < 8.0, "{}", ingest(4, 30).amplification());
    }

    #[test]
    fn run_count_is_bounded_with_varying_sizes() {
        let mut bench = Simulation::new(4, 1);
        let mut seed = 7;
        for flush in 0_u32..50_000 {
            // The ruler sequence, in which no two adjacent runs have the same tier.
            let high = flush.trailing_ones().min(9);
            bench.flush(0, (1 << (2 * high)) << 20);
            if random(&mut seed).is_multiple_of(64) {
                bench.flush(0, 1);
            }
        }
        assert!(bench.most_runs <= runs_max(4) + 1, "{} runs", bench.most_runs);
        assert!(bench.amplification() < 16.0, "{}", bench.amplification());
    }

    #[test]
    fn a_few_late_rows_do_not_rewrite_a_merged_bucket() {
        let last = RunSize { tier: 5, bytes: 1 << 30, is_final: true };
        let late = RunSize { tier: 0, bytes: 1 << 20, is_final: false };
        assert!(!is_final_compaction_due(&[last], true));
        assert!(!is_final_compaction_due(&[last, late, late], true));
        assert!(is_final_compaction_due(&[last, RunSize { bytes: 1 << 30, ..late }], true));
        assert!(is_final_compaction_due(&[late], true) && !is_final_compaction_due(&[late], false));
        assert!(is_final_compaction_due(&[late, late], false));
        assert_eq!(pick_runs(&[last, late, late], 4), None);
        assert_eq!(pick_runs(&[last, late, late, late, late], 4), Some((1..5, 1)));
        assert_eq!(tier_of(1, 4), 0);
        assert_eq!(tier_of(16 << 20, 4), 2);
    }
}
