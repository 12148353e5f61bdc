//! Chooses what a leader offloads, rewrites or removes next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::TimeRange;
use model::cold::{ColdLocation, ColdObjects, ColdOp, ColdRunId};
use model::command::COUNTER_BITS;
use model::scan::ScanRequest;
use serde::{Deserialize, Serialize};

use super::state::describe;
use crate::vnode::keys::{CHUNK_BUCKETS, bucket_range, is_plain_bucket};
use crate::vnode::runs::run::Run;
use crate::vnode::{Inner, Vnode};

/// The most cold runs in a bucket, which bounds the requests of a query.
const BUCKET_RUNS_MAX: usize = 4;
/// The size at which a bucket that is old enough is offloaded although it still receives rows.
const BUSY_BUCKET_BYTES: u64 = 256 << 20;

/// The rules by which a vnode's rows move to cold storage.
#[derive(Clone, Debug)]
pub struct ColdPolicy {
    /// Where all cold runs belong.
    pub location: ColdLocation,
    /// Buckets that end before this timestamp are offloaded once they are quiet or large.
    pub before: i64,
    /// Whether newer buckets are offloaded too, once they are large.
    pub includes_current: bool,
    /// The time column of each hypertable with a tiering policy, and the value below which its chunks are old.
    pub tables: BTreeMap<model::Suid, (model::ColumnId, i64)>,
    /// A bucket is quiet if its last write is older than this.
    pub quiet_ms: i64,
    /// The times whose cold runs COMPACT wants merged and free of deleted rows.
    pub compacted: TimeRange,
}

/// The inputs of one upload: all local runs of a bucket, and some of its newest cold runs.
#[derive(Clone, Debug)]
pub struct UploadPlan {
    /// The bucket.
    pub bucket: i32,
    pub(super) replaces: Vec<ColdRunId>,
}

/// The next thing that a leader should do.
#[derive(Clone, Debug)]
pub enum ColdStep {
    /// Propose this operation.
    Propose(ColdOp),
    /// Propose [`ColdOp::Begin`], and then the result of [`Vnode::upload_cold_run`].
    Upload(UploadPlan),
}

/// One replica's use of cold storage.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ColdUsage {
    /// The runs that its applied state, flushed state, scans and backups need, by the URL of their store.
    pub runs: BTreeMap<String, Vec<ColdObjects>>,
    /// The run that is being uploaded.
    pub upload: Option<ColdRunId>,
    /// The size of its local runs.
    pub local_bytes: u64,
    /// The part of them that should be offloaded.
    pub due_bytes: u64,
}

impl Vnode {
    /// Returns whether a scan may have to wait for cold storage.
    #[must_use]
    pub fn may_read_cold(&self, request: &ScanRequest, point: &crate::vnode::ReadPoint) -> bool {
        let rows = match request {
            ScanRequest::Rows(rows) | ScanRequest::Top(rows, _) | ScanRequest::AnyOf(rows, _) => rows,
            ScanRequest::Aggregate(aggregate) => &aggregate.rows,
            ScanRequest::Taken(taken) => &taken.rows,
            ScanRequest::Keyed(keyed) => &keyed.rows,
            _ => return false,
        };
        let cold_keys = point.view(rows.relation.suid).map_or_else(
            || {
                let inner = self.inner.read();
                if inner.cold.buckets.is_empty() {
                    TimeRange::NONE
                } else {
                    inner.run_index(rows.relation.suid).cold_keys
                }
            },
            |view| view.runs.cold_keys,
        );
        let input = match request {
            _ if !cold_keys.overlaps(rows.range) => return false,
            _ if rows.relation.is_time_series() => return true,
            ScanRequest::Keyed(keyed) => self.prepare_keyed_scan(keyed, point).map(|(input, _)| input),
            _ => self.prepare_scan(rows, point),
        };
        // The scan itself reports an error.
        input.is_ok_and(|input| input.view.runs.cold_keys.overlaps(rows.range))
    }

    /// Returns the cold runs of the applied state.
    #[must_use]
    pub fn list_cold_runs(&self) -> Vec<Arc<model::cold::ColdRun>> {
        self.inner.read().state.cold.runs.values().cloned().collect()
    }

    /// Reports the replica's runs and sizes.
    #[must_use]
    pub fn cold_usage(&self, policy: Option<&ColdPolicy>) -> ColdUsage {
        self.inner.write().forget_released_runs();
        let inner = self.inner.read();
        let mut usage = ColdUsage { upload: inner.state.cold.upload.map(|upload| upload.id), ..ColdUsage::default() };
        for run in inner.cold.needed().map(|run| describe(run)) {
            usage.runs.entry(run.location.url.clone()).or_default().push(run.objects.clone());
        }
        for (bucket, runs) in &inner.runs {
            usage.local_bytes += runs.iter().map(|run| run.bytes()).sum::<u64>();
            usage.due_bytes += policy.map_or(0, |policy| self.count_due_bytes(&inner, *bucket, policy));
        }
        usage
    }

    /// Returns the leader's next step outside the buckets that are `done`. Without a policy, all rows are to be local.
    /// The caller must have no upload running.
    #[must_use]
    pub fn plan_cold_step(&self, policy: Option<&ColdPolicy>, done: &BTreeSet<i32>) -> Option<ColdStep> {
        let inner = self.inner.read();
        let state = &inner.state.cold;
        let dead = inner.cold.buckets.values().flatten().filter(|run| inner.live_bytes(run) == 0);
        let dead: Vec<ColdRunId> = dead.map(|run| describe(run).objects.id).collect();
        let operation = match (state.upload, policy) {
            (Some(upload), _) => ColdOp::Publish { id: upload.id, run: None, replaces: Vec::new() },
            _ if !dead.is_empty() => ColdOp::Remove(dead),
            (_, None) => state.runs.values().any(|run| !run.is_recalled).then_some(ColdOp::Recall)?,
            (_, Some(policy)) => {
                let buckets = inner.runs.keys().chain(inner.cold.buckets.keys());
                let mut buckets = buckets.filter(|bucket| !done.contains(bucket));
                return buckets.find_map(|bucket| self.plan_upload(&inner, *bucket, policy)).map(ColdStep::Upload);
            }
        };
        Some(ColdStep::Propose(operation))
    }

    fn count_due_bytes(&self, inner: &Inner, bucket: i32, policy: &ColdPolicy) -> u64 {
        let runs =
            || inner.runs.get(&bucket).into_iter().flatten().filter(|run| inner.find_covering(run).next().is_none());
        let bytes = runs().map(|run| run.bytes()).sum();
        let has_old_times = |run: &Arc<Run>| {
            run.header.relations.iter().all(|(suid, ..)| {
                policy.tables.get(suid).is_some_and(|(time, before)| run.value_range(*suid, *time).max < *before)
            })
        };
        let (is_old, includes_current) = match is_plain_bucket(bucket) {
            true => (CHUNK_BUCKETS.contains(&bucket) && inner.bucket_runs(bucket).all(has_old_times), false),
            false => (bucket_range(bucket, self.options.duration_ticks).max < policy.before, policy.includes_current),
        };
        let is_quiet = runs().all(|run| ((run.header.version_max >> COUNTER_BITS) as i64) < policy.quiet_ms);
        let is_due = if bytes >= BUSY_BUCKET_BYTES { is_old || includes_current } else { is_old && is_quiet };
        if is_due { bytes } else { 0 }
    }

    fn plan_upload(&self, inner: &Inner, bucket: i32, policy: &ColdPolicy) -> Option<UploadPlan> {
        let [local, cold] =
            [&inner.runs, &inner.cold.buckets].map(|runs| runs.get(&bucket).map_or(&[][..], Vec::as_slice));
        // In a pair, older versions of these rows may still arrive.
        let is_unsettled = local.iter().any(|run| run.header.version_max > inner.state.horizon());
        if is_unsettled || cold.iter().any(|run| describe(run).is_recalled) {
            return None;
        }
        let is_compacted = bucket_range(bucket, self.options.duration_ticks).overlaps(policy.compacted)
            && (!is_plain_bucket(bucket) || policy.compacted == TimeRange::ALL);
        let needs_rewrite = |run: &Arc<Run>| {
            let ColdLocation { url, is_encrypted } = &describe(run).location;
            *url != policy.location.url
                || (policy.location.is_encrypted && !is_encrypted)
                || inner.is_worth_rewriting(run)
                || inner.retains_many_tombstones(run)
                || (is_compacted && (cold.len() > 1 || inner.has_dead_rows(run)))
        };
        let due_bytes = self.count_due_bytes(inner, bucket, policy);
        let mut kept = cold.iter().position(needs_rewrite).or((due_bytes > 0).then_some(cold.len()))?;
        if kept >= BUCKET_RUNS_MAX {
            // Also merge the runs that are no larger than the result, so that large ones are rewritten rarely.
            let mut bytes = due_bytes;
            while kept >= BUCKET_RUNS_MAX || (kept > 0 && cold[kept - 1].bytes() <= bytes) {
                kept -= 1;
                bytes += cold[kept].bytes();
            }
        }
        Some(UploadPlan { bucket, replaces: cold[kept..].iter().map(|run| describe(run).objects.id).collect() })
    }
}
