//! Tracks which runs of a vnode are being compacted, so that other compactions can run beside them.
//!
//! Reserved runs stay in their bucket until the output replaces them: scans read them, and they keep their tombstones.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::vnode::Inner;
use crate::vnode::runs::run::Run;

/// The claims of compactions on the runs of a vnode.
#[derive(Default)]
pub(crate) struct Reservations {
    /// The inputs of each running compaction.
    jobs: Vec<Reservation>,
    /// The runs for which a compaction of a whole bucket waits.
    claims: Vec<Claim>,
}

struct Reservation {
    /// The number of the output run.
    output: u32,
    bucket: i32,
    inputs: Vec<u32>,
    /// Only an automatic compaction has one. Nobody waits for its result, so a claim may stop it.
    stop_signal: Option<StopSignal>,
}

/// Tells an automatic compaction that its output would be rewritten at once, because its bucket was claimed.
#[derive(Clone, Default)]
pub(crate) struct StopSignal(Arc<AtomicBool>);

impl StopSignal {
    pub(crate) fn is_raised(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// All runs of a bucket up to a version. Automatic compactions do not merge them, but go on with newer ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) bucket: i32,
    pub(crate) version: u64,
}

impl Claim {
    /// Returns how many of the bucket's runs, from the oldest on, are claimed.
    pub(crate) fn count_runs(self, runs: &[Arc<Run>]) -> usize {
        runs.partition_point(|run| run.header.version_max <= self.version)
    }
}

impl Reservations {
    pub(crate) fn reserve(&mut self, (bucket, output): (i32, u32), runs: &[Arc<Run>], stop_signal: Option<StopSignal>) {
        let inputs = runs.iter().map(|run| run.number).collect();
        self.jobs.push(Reservation { output, bucket, inputs, stop_signal });
    }

    pub(crate) fn release(&mut self, output: u32) {
        self.jobs.retain(|job| job.output != output);
    }

    pub(crate) fn is_reserved(&self, run: &Run) -> bool {
        self.jobs.iter().any(|job| job.bucket == run.bucket && job.inputs.contains(&run.number))
    }

    pub(crate) fn is_claimed(&self, run: &Run) -> bool {
        self.claims.iter().any(|claim| claim.bucket == run.bucket && run.header.version_max <= claim.version)
    }

    /// Claims all runs that a bucket has now, and stops their automatic compactions.
    pub(crate) fn add_claim(&mut self, claim: Claim) {
        let jobs = self.jobs.iter().filter(|job| job.bucket == claim.bucket);
        for signal in jobs.filter_map(|job| job.stop_signal.as_ref()) {
            signal.0.store(true, Ordering::Release);
        }
        self.claims.push(claim);
    }

    pub(crate) fn remove_claim(&mut self, claim: Claim) {
        if let Some(index) = self.claims.iter().position(|other| *other == claim) {
            self.claims.swap_remove(index);
        }
    }
}

impl Inner {
    /// Returns how many runs of a bucket, from the oldest on, are claimed. An upload to cold storage claims its runs
    /// too, because their rows would stay on disk if they were merged with newer ones.
    fn count_claimed_runs(&self, bucket: i32) -> usize {
        let upload = self.state.cold.upload.map(|upload| Claim { bucket: upload.bucket, version: upload.horizon });
        let claims = self.reservations.claims.iter().copied().chain(upload).filter(|claim| claim.bucket == bucket);
        claims.map(|claim| claim.count_runs(&self.runs[&bucket])).max().unwrap_or(0)
    }

    /// Returns the stretches of adjacent runs of a bucket that an automatic compaction may merge.
    pub(in crate::vnode) fn list_free_stretches(&self, bucket: i32) -> Vec<Range<usize>> {
        let mut start = self.count_claimed_runs(bucket);
        let mut stretches = Vec::new();
        for runs in self.runs[&bucket][start..].split(|run| self.reservations.is_reserved(run)) {
            stretches.push(start..start + runs.len());
            start += runs.len() + 1;
        }
        stretches.retain(|stretch| !stretch.is_empty());
        stretches
    }

    /// Returns how many runs a bucket will have once the compactions and uploads that have begun are complete.
    pub(super) fn count_future_runs(&self, bucket: i32) -> usize {
        let free: usize = self.list_free_stretches(bucket).iter().map(Range::len).sum();
        let jobs = self.reservations.jobs.iter().filter(|job| job.bucket == bucket).count();
        free + jobs.max(self.count_claimed_runs(bucket).min(1))
    }
}
