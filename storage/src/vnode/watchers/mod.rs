//! The vnode's side of [`model::watch`]. Watchers are replicated state: they depend only on the log, and are flushed
//! with the metadata. Snapshots, moves and splits therefore carry them along.

pub(crate) mod change_set;
mod read;

use std::collections::BTreeMap;
use std::sync::Arc;

use model::command::{COUNTER_BITS, Rejection};
use model::stream::WindowExtent;
use model::watch::{Round, RunnerFailure, WatchAction, WatchOp, WatcherId};
use model::{Suid, TimeRange};
use serde::{Deserialize, Serialize};

use crate::vnode::series::Series;
use crate::vnode::write::memtable::MemChunk;
use change_set::{ChangeSet, ChangedRange, RangeList};

/// The state of one stream or consumer group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Watcher {
    epoch: i64,
    window: WindowExtent,
    round: Round,
    lease_end_ms: i64,
    pending: ChangeSet,
    taken: Arc<ChangeSet>,
    failure: Option<RunnerFailure>,
}

impl Watcher {
    /// Records a change of one table, or of all.
    #[inline(always)]
    fn record(&mut self, sid: Option<u32>, times: TimeRange, version: u64, changed_ms: i64) {
        let times = TimeRange { min: times.min.saturating_sub(self.window.overlap), ..times };
        let ranges = match sid {
            Some(sid) => self.pending.table_mut(sid),
            None => &mut self.pending.shared,
        };
        ranges.add(&ChangedRange { times, version, changed_ms, is_requested: false }, self.window.step);
    }

    fn record_keys(&mut self, sids: &[u32], keys: &[i64], version: u64, changed_ms: i64) {
        for (sid, key) in sids.iter().zip(keys) {
            self.record(Some(*sid), TimeRange { min: *key, max: *key }, version, changed_ms);
        }
    }

    fn record_former_table(&mut self, table: &Arc<Series>, changed_ms: i64) {
        let all = ChangedRange { times: TimeRange::ALL, version: 0, changed_ms, is_requested: false };
        self.pending.add_former_table(table, RangeList(vec![all]));
    }

    /// Ends the round without forgetting its changes.
    fn release(&mut self) {
        let taken = std::mem::take(&mut self.taken);
        self.pending.extend(&taken);
        self.lease_end_ms = 0;
    }

    fn apply(&mut self, action: WatchAction, now_ms: i64) {
        match action {
            WatchAction::Begin { epoch, window, has_history } if epoch > self.epoch => {
                (self.epoch, self.window) = (epoch, window);
                // This fences the runner of the former epoch, which must not take the new history.
                self.round.generation += u64::from(self.round.generation > 0);
                if has_history {
                    self.record(None, TimeRange::ALL, 0, now_ms);
                }
            }
            WatchAction::Claim(generation) => {
                self.release();
                self.round = Round { generation, number: 0 };
            }
            WatchAction::Take { round, slice, lease_ms } => {
                self.release();
                self.taken = Arc::new(self.pending.take(slice));
                (self.round, self.lease_end_ms) = (round, now_ms.saturating_add(lease_ms));
            }
            WatchAction::Confirm(_) => (self.taken, self.lease_end_ms) = (Arc::default(), 0),
            WatchAction::Release(_) => self.release(),
            WatchAction::Invalidate(times) => self.record(None, times, 0, now_ms),
            WatchAction::Request => {
                self.pending.mark_requested();
                Arc::make_mut(&mut self.taken).mark_requested();
            }
            WatchAction::Report(Some(error)) => {
                self.failure = Some(RunnerFailure { error, time_ms: now_ms, is_resolved: false })
            }
            WatchAction::Report(None) => self.failure.iter_mut().for_each(|failure| failure.is_resolved = true),
            WatchAction::Begin { .. }
            | WatchAction::Fence(_)
            | WatchAction::End(_)
            | WatchAction::IgnoreTagChange(_) => {}
        }
    }
}

/// All watchers of a vnode.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Watchers {
    by_id: BTreeMap<WatcherId, Watcher>,
    /// The time of the entry that is being applied.
    #[serde(skip)]
    entry_ms: i64,
    /// The watchers, with their epochs, that the next tag change of this entry does not concern.
    #[serde(skip)]
    unaffected: BTreeMap<WatcherId, i64>,
    /// Whether anything has changed since the last flush.
    #[serde(skip)]
    is_dirty: bool,
}

/// Returns the ids that the watchers of a relation can have.
fn id_range(source: Suid) -> std::ops::Range<WatcherId> {
    let first = |source| WatcherId { source, owner: Suid::NEW, group: None };
    first(source)..first(source.next())
}

impl Watchers {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns whether a watcher has yet to process a dropped table or former tags.
    pub(crate) fn has_former_tables(&self) -> bool {
        let mut changes = self.by_id.values().flat_map(|watcher| [&watcher.pending, &*watcher.taken]);
        changes.any(|changes| !changes.former_tables.is_empty())
    }

    /// Returns a copy to flush, if anything has changed.
    pub(crate) fn take_changes(&mut self) -> Option<Self> {
        std::mem::take(&mut self.is_dirty).then(|| self.clone())
    }

    /// Applies the new relation ids of a restore, and drops the watchers that involve another database.
    pub(crate) fn remap(self, suids: &BTreeMap<Suid, Suid>) -> Self {
        let remapped = self.by_id.into_iter().filter_map(|(id, watcher)| {
            Some((WatcherId { source: *suids.get(&id.source)?, owner: *suids.get(&id.owner)?, ..id }, watcher))
        });
        Self { by_id: remapped.collect(), ..self }
    }

    /// Returns the changes of a round, unless another round or generation has started.
    pub(crate) fn taken(&self, id: &WatcherId, round: Round) -> Option<Arc<ChangeSet>> {
        self.by_id.get(id).filter(|watcher| watcher.round == round).map(|watcher| Arc::clone(&watcher.taken))
    }

    /// Checks the condition of an operation in the entry with this version.
    pub(crate) fn check(&self, operation: &WatchOp, version: u64) -> Result<(), Rejection> {
        let holds = match (&operation.action, self.by_id.get(&operation.watcher)) {
            (WatchAction::Begin { .. } | WatchAction::End(_) | WatchAction::IgnoreTagChange(_), _) => true,
            (_, None) => false,
            (WatchAction::Claim(generation), Some(watcher)) => *generation > watcher.round.generation,
            (WatchAction::Fence(generation), Some(watcher)) => *generation == watcher.round.generation,
            (WatchAction::Take { round, .. }, Some(watcher)) => {
                round.generation == watcher.round.generation && watcher.lease_end_ms <= (version >> COUNTER_BITS) as i64
            }
            (WatchAction::Confirm(round) | WatchAction::Release(round), Some(watcher)) => *round == watcher.round,
            (WatchAction::Invalidate(_) | WatchAction::Request | WatchAction::Report(_), Some(_)) => true,
        };
        if holds { Ok(()) } else { Err(Rejection::Fenced) }
    }

    /// Sets the time for the following operations and changes.
    pub(crate) fn begin_entry(&mut self, version: u64) {
        self.unaffected.clear();
        self.entry_ms = (version >> COUNTER_BITS) as i64;
    }

    /// Applies an operation that has passed [`Self::check`].
    pub(crate) fn apply(&mut self, WatchOp { watcher: id, action, .. }: WatchOp) {
        match action {
            WatchAction::Fence(_) => return,
            WatchAction::IgnoreTagChange(epoch) => {
                self.unaffected.insert(id, epoch);
                return;
            }
            WatchAction::End(epoch) => self.by_id.retain(|other, watcher| *other != id || watcher.epoch > epoch),
            action => {
                let watcher = self.by_id.entry(id).or_insert_with(|| Watcher { epoch: i64::MIN, ..Watcher::default() });
                watcher.apply(action, self.entry_ms);
            }
        }
        self.is_dirty = true;
    }

    /// Removes the watchers of a dropped relation.
    pub(crate) fn remove_source(&mut self, source: Suid) {
        self.is_dirty |= self.by_id.extract_if(id_range(source), |_, _| true).count() > 0;
    }

    /// Records written rows, which may come from a client or from the other site of a pair.
    pub(crate) fn record_rows(&mut self, source: Suid, rows: &MemChunk) {
        for (_, watcher) in self.by_id.range_mut(id_range(source)) {
            let version = rows.versions.iter().copied().min().unwrap_or(0);
            watcher.record_keys(&rows.sids, &rows.keys, version, self.entry_ms);
            self.is_dirty = true;
        }
    }

    /// Records a change that writes no row, and so does not concern consumer groups.
    fn record_for_streams(&mut self, source: Suid, record: impl Fn(&mut Watcher, i64)) {
        for (_, watcher) in self.by_id.range_mut(id_range(source)).filter(|(id, _)| id.group.is_none()) {
            record(watcher, self.entry_ms);
            self.is_dirty = true;
        }
    }

    pub(crate) fn record_deleted_keys(&mut self, source: Suid, sids: &[u32], keys: &[i64]) {
        self.record_for_streams(source, |watcher, now_ms| watcher.record_keys(sids, keys, 0, now_ms));
    }

    /// Records that the rows of some tables, or of all, were deleted.
    pub(crate) fn record_range(&mut self, source: Suid, sids: Option<&[u32]>, times: TimeRange) {
        self.record_for_streams(source, |watcher, now_ms| match sids {
            _ if times.is_empty() => {}
            Some(sids) => sids.iter().for_each(|sid| watcher.record(Some(*sid), times, 0, now_ms)),
            None => watcher.record(None, times, 0, now_ms),
        });
    }

    /// Records that no table has this name and these tags any more.
    pub(crate) fn record_former_table(&mut self, table: &Arc<Series>) {
        self.record_for_streams(table.suid, |watcher, now_ms| watcher.record_former_table(table, now_ms));
    }

    /// Records that a table, given in its former state, has got other tags.
    pub(crate) fn record_tag_change(&mut self, former: &Arc<Series>) {
        let unaffected = std::mem::take(&mut self.unaffected);
        for (id, watcher) in self.by_id.range_mut(id_range(former.suid)) {
            if id.group.is_none() && unaffected.get(id) != Some(&watcher.epoch) {
                watcher.record_former_table(former, self.entry_ms);
                watcher.record(Some(former.sid), TimeRange::ALL, 0, self.entry_ms);
                self.is_dirty = true;
            }
        }
    }
}
