//! Chooses the replicas that may serve a follower read, using read indexes obtained from the vgroup leaders.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::catalog::{Catalog, Replica as Place};
use model::{DnodeId, Error, Result, VgroupId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Router;
use crate::context::DnodeContext;
use crate::peers::{FollowerReadTarget, ReadIndex, Request, Response};
use crate::world::spawn_critical;

/// Once a cached read index is this old, the next read starts a background refresh. It does so even if the index is
/// still fresh enough for that read. The refresh also shows which replicas are keeping up with the leader.
const REFRESH_AFTER: Duration = Duration::from_secs(1);

/// The number of recent read indexes (commit indexes reported by the leader) that are cached per vgroup. A follower
/// read uses the oldest that meets its staleness limit, because a follower has most likely applied that one.
const READ_INDEXES_MAX: usize = 16;

/// A reading of the monotonic clock and the wall clock, for measuring staleness. Elapsed time is the larger of their
/// two differences, because the monotonic clock stops during a suspend and the wall clock can be set back.
#[derive(Clone, Copy, Debug)]
struct ClockSample {
    monotonic: Instant,
    wall_ms: i64,
}

impl ClockSample {
    fn now(context: &DnodeContext) -> Self {
        Self { monotonic: Instant::now(), wall_ms: context.world.clock.now_ms() }
    }

    fn since(self, earlier: Self) -> Duration {
        let wall = u64::try_from(self.wall_ms.saturating_sub(earlier.wall_ms)).unwrap_or(0);
        self.monotonic.saturating_duration_since(earlier.monotonic).max(Duration::from_millis(wall))
    }
}

/// The recent read indexes of one vgroup.
#[derive(Default)]
struct ReadIndexHistory {
    /// The read indexes with the time at which each was requested, oldest first.
    indices: VecDeque<(ClockSample, u64)>,
    /// The replicas that may serve follower reads: those that the leader last reported as caught up, except any that
    /// have failed a read since.
    replicas: Vec<u64>,
    /// Whether a background refresh is in progress.
    refreshing: bool,
}

impl ReadIndexHistory {
    fn add(&mut self, requested_at: ClockSample, read_index: ReadIndex) {
        if self.indices.back().is_some_and(|(newest, _)| requested_at.monotonic < newest.monotonic) {
            return;
        }
        if self.indices.len() == READ_INDEXES_MAX {
            self.indices.pop_front();
        }
        self.indices.push_back((requested_at, read_index.index));
        self.replicas = read_index.replicas;
    }

    /// Returns the lowest read index that is at most `staleness` old at `now`, if there is one.
    fn oldest_within(&self, now: ClockSample, staleness: Duration) -> Option<ReadIndex> {
        let (_, index) = self.indices.iter().find(|(requested_at, _)| now.since(*requested_at) <= staleness)?;
        Some(ReadIndex { index: *index, replicas: self.replicas.clone() })
    }

    /// Returns whether the caller should start a background refresh, and if so marks it as in progress.
    fn try_start_refresh(&mut self, now: ClockSample, staleness: Duration) -> bool {
        let is_old = self
            .indices
            .back()
            .is_some_and(|(requested_at, _)| now.since(*requested_at) > REFRESH_AFTER.min(staleness / 2));
        is_old && !std::mem::replace(&mut self.refreshing, true)
    }
}

/// The cache of read indexes for follower reads, shared by all sessions of a dnode.
#[derive(Default)]
pub(super) struct ReadIndexes {
    vgroups: Mutex<BTreeMap<VgroupId, ReadIndexHistory>>,
    /// The number of scans that were served as follower reads.
    scans: AtomicU64,
}

impl ReadIndexes {
    /// Returns the number of scans by this dnode's sessions that were served as follower reads.
    pub(crate) fn scans(&self) -> u64 {
        self.scans.load(Ordering::Relaxed)
    }

    fn update(&self, vgroup: VgroupId, change: impl FnOnce(&mut ReadIndexHistory)) {
        self.vgroups.lock().get_mut(&vgroup).map(change);
    }
}

/// Fetches and caches the read indexes that follower reads need.
pub(crate) struct ReadIndexCache {
    /// The read indexes that a replica must have applied to serve a follower read.
    indexes: ReadIndexes,
    router: Arc<Router>,
    context: Arc<DnodeContext>,
}

impl ReadIndexCache {
    pub(crate) fn new(context: &Arc<DnodeContext>, router: &Arc<Router>) -> Arc<Self> {
        Arc::new(Self { indexes: ReadIndexes::default(), router: Arc::clone(router), context: Arc::clone(context) })
    }

    /// Requests a read index from the leader of a vgroup, and caches it.
    async fn fetch_read_index(&self, vgroup: VgroupId) -> Result<ReadIndex> {
        let requested_at = ClockSample::now(&self.context);
        let read_index = match self.router.call_leader(vgroup, &Request::Mark(vgroup), self.context.deadline()).await? {
            Response::Mark(read_index) => read_index,
            other => return Err(Error::internal(format!("unexpected response to a read index request: {other:?}"))),
        };

        let catalog = self.context.catalog();
        let mut histories = self.indexes.vgroups.lock();
        if !histories.contains_key(&vgroup) {
            histories.retain(|id, _| catalog.vgroups.contains_key(id));
        }
        histories.entry(vgroup).or_default().add(requested_at, read_index.clone());
        Ok(read_index)
    }

    /// Returns the replicas that may serve a follower read, nearest first. Each comes with the log index that it must
    /// apply before it serves the read. An empty result means that the read must go to the leader.
    pub(crate) async fn eligible_replicas(
        self: &Arc<Self>,
        vgroup: VgroupId,
        staleness: Duration,
    ) -> Result<Vec<(Place, FollowerReadTarget)>> {
        let mut places = nearby_replicas(&self.context.catalog(), vgroup, self.context.dnode());
        if places.is_empty() {
            return Ok(Vec::new());
        }
        let read_index = self.read_index(vgroup, staleness).await?;
        places.retain(|place| read_index.replicas.contains(&place.id));
        Ok(places
            .into_iter()
            .map(|place| (place, FollowerReadTarget { replica: place.id, index: read_index.index }))
            .collect())
    }

    /// Returns the log index that a replica must have applied for its data to be at most `staleness` out of date.
    ///
    /// Uses a cached index if one is recent enough, and otherwise asks the leader. Even a slow response from the leader
    /// is fresh enough, because it covers all writes from before this read began.
    async fn read_index(self: &Arc<Self>, vgroup: VgroupId, staleness: Duration) -> Result<ReadIndex> {
        let now = ClockSample::now(&self.context);
        let cached = self.indexes.vgroups.lock().get_mut(&vgroup).and_then(|history| {
            let read_index = history.oldest_within(now, staleness)?;
            Some((read_index, history.try_start_refresh(now, staleness)))
        });
        let Some((read_index, needs_refresh)) = cached else { return self.fetch_read_index(vgroup).await };

        if needs_refresh {
            let cache = self.clone();
            spawn_critical("read index", async move {
                if let Err(error) = cache.fetch_read_index(vgroup).await {
                    tracing::debug!(%vgroup, %error, "could not refresh the read index for follower reads");
                }
                cache.indexes.update(vgroup, |history| history.refreshing = false);
            });
        }
        Ok(read_index)
    }

    /// Stops sending follower reads to a replica that failed one, until the leader next reports it as caught up. This
    /// keeps other reads from waiting for it too.
    pub(crate) fn exclude_replica(&self, vgroup: VgroupId, place: Place) {
        self.indexes.update(vgroup, |history| history.replicas.retain(|replica| *replica != place.id));
    }

    /// Counts a scan that was served as a follower read.
    pub(crate) fn count_follower_scan(&self) {
        self.indexes.scans.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of scans that were served as follower reads.
    pub(crate) fn follower_scans(&self) -> u64 {
        self.indexes.scans()
    }
}

/// Returns the candidates for a follower read: the vgroup's replica on dnode `local_dnode` first, then those in the
/// same zone. Returns none if the vgroup has only one vnode, which is then the leader.
fn nearby_replicas(catalog: &Catalog, vgroup: VgroupId, local_dnode: DnodeId) -> Vec<Place> {
    let replicated = catalog.vgroups.get(&vgroup).filter(|vgroup| vgroup.vnodes().count() > 1);
    let Some(vgroup) = replicated else { return Vec::new() };
    let zone = catalog.work.zones.get(&local_dnode);
    let is_near =
        |place: &&Place| place.dnode == local_dnode || (zone.is_some() && catalog.work.zones.get(&place.dnode) == zone);
    let mut places: Vec<Place> = vgroup.vnodes().filter(is_near).copied().collect();
    places.sort_by_key(|place| place.dnode != local_dnode);
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_index_ages_by_the_faster_clock() {
        let begin = Instant::now();
        let at = |monotonic, wall: i64| ClockSample {
            monotonic: begin + Duration::from_secs(monotonic),
            wall_ms: wall * 1000,
        };
        let mut history = ReadIndexHistory::default();
        for (second, index) in [(0, 10), (3, 13), (2, 99)] {
            history.add(at(second, second as i64), ReadIndex { index, replicas: vec![index] });
        }
        let index = |now| history.oldest_within(now, Duration::from_secs(5)).map(|mark| (mark.index, mark.replicas));
        assert_eq!(index(at(5, 5)), Some((10, vec![13])), "the oldest index with the newest list of replicas");
        assert_eq!(index(at(6, 6)), Some((13, vec![13])));
        assert_eq!(index(at(9, 9)), None);
        assert_eq!(index(at(4, 3600)), None, "the machine was suspended");
        assert_eq!(index(at(9, -3600)), None, "its clock was set back");
    }
}
