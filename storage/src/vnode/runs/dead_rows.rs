//! Counts the rows of time series that range deletes and dropped tables have left in local runs.
//!
//! Rows are spread unevenly over times and series, so the count reads the headers of the blocks. It is paced, because a
//! vnode may have many of them, and may drop a table every second.

use std::ops::RangeInclusive;
use std::sync::Arc;

use model::Suid;

use crate::halt::Halt;
use crate::vnode::keys::is_plain_bucket;
use crate::vnode::runs::rewrite::LiveRows;
use crate::vnode::runs::run::Run;
use crate::vnode::{Inner, Vnode};

/// The average work in a round. Each series in a block is one unit.
const WORK_PER_ROUND: u64 = 200_000;
/// The work of reading the header of a block.
const HEADER_WORK: u64 = 16;

/// The result of a count.
#[derive(Clone, Copy)]
pub(super) struct DeadRows {
    /// The deletes and drops up to this version are included.
    version: u64,
    pub(super) rows: u64,
}

impl Inner {
    /// Returns the runs whose count may be out of date, unless counting has to pause.
    pub(super) fn list_uncounted_runs(&self) -> impl Iterator<Item = &Arc<Run>> {
        let is_paused = self.rounds < self.next_count_round;
        let buckets = self.runs.iter().filter(move |(bucket, _)| !is_paused && !is_plain_bucket(**bucket));
        buckets.flat_map(|(_, runs)| runs).filter(|run| self.is_uncounted(run))
    }

    fn is_uncounted(&self, run: &Run) -> bool {
        let removals = run.header.relations.iter().filter_map(|(suid, ..)| self.state.last_removals.get(suid));
        let removal = removals.max().map(|version| self.durable_horizon.min(*version));
        let counted = *run.dead_rows.lock();
        match counted {
            Some(counted) => removal > Some(counted.version),
            // The two vnodes of a split share its files, so rewriting them would free nothing.
            None => removal.is_some() || run.number >= self.state.inherited,
        }
    }
}

/// Updates the counts that are out of date, oldest first, until the work of one round is done.
pub(super) fn count_dead_rows(vnode: &Vnode) -> Result<(), Halt> {
    let (input, version) = {
        let inner = vnode.inner.read();
        let version = inner.durable_horizon;
        let (mut affected, unaffected): (Vec<_>, Vec<_>) =
            inner.list_uncounted_runs().cloned().partition(|run| inner.has_dead_rows(run));
        for run in unaffected {
            *run.dead_rows.lock() = Some(DeadRows { version, rows: 0 });
        }
        if affected.is_empty() {
            return Ok(());
        }
        affected.sort_by_cached_key(|run| run.dead_rows.lock().map(|counted| counted.version));
        (inner.select_live_rows(affected), version)
    };

    let mut work = 0;
    for run in &input.runs {
        let versions = run.unaffected_up_to().saturating_add(1)..=version;
        let mut rows = 0;
        for (suid, ..) in &run.header.relations {
            rows += count_in_relation(run, *suid, &input.relations[suid], &versions, &mut work)?;
        }
        *run.dead_rows.lock() = Some(DeadRows { version, rows });
        if work >= WORK_PER_ROUND {
            break;
        }
    }
    let mut inner = vnode.inner.write();
    inner.next_count_round = inner.rounds + work / WORK_PER_ROUND;
    Ok(())
}

/// Counts the rows of dropped tables, and those that range deletes with these `versions` hide.
fn count_in_relation(
    run: &Run,
    suid: Suid,
    live: &LiveRows,
    versions: &RangeInclusive<u64>,
    work: &mut u64,
) -> Result<u64, Halt> {
    let mut rows = 0.0;
    run.visit_blocks(suid, Some(&[]), |block| {
        *work += HEADER_WORK + block.header.directory.len() as u64;
        let newer = block.header.version_min.saturating_add(1).max(*versions.start())..=*versions.end();
        for series in &block.header.directory {
            let sid = series.sid.0;
            let shares = live.tombstones.iter().map(|list| list.measure_deleted_share(Some(sid), block.keys(), &newer));
            let share = if live.series.contains(sid) { shares.sum::<f64>() } else { 1.0 };
            rows += share * f64::from(series.end - series.start);
        }
    })?;
    Ok(rows as u64)
}
