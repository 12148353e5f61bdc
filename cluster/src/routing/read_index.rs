//! Chooses the replicas that may serve a follower read, using read indexes obtained from the vgroup leaders.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::catalog::{Catalog, Replica as Place};
use model::{DnodeId, Error, Result, VgroupId, level};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Router;
use crate::context::DnodeContext;
use crate::peers::{Mark, Reached, Request, Response};

/// The age at which a cached read index is refreshed in the background by the next read, even if that read allows more
/// staleness. The refresh also shows which replicas are keeping up.
const RENEW_AFTER: Duration = Duration::from_secs(1);

/// The number of read indexes kept per vgroup. The oldest acceptable one is used, because a replica has most likely
/// applied it.
const MARKS_MAX: usize = 16;

/// A reading of both clocks of this machine. The monotonic clock stops while the machine is suspended, and the wall
/// clock can be set back.
#[derive(Clone, Copy, Debug)]
struct Moment {
    even: Instant,
    wall_ms: i64,
}

impl Moment {
    fn now(context: &DnodeContext) -> Self {
        Self { even: Instant::now(), wall_ms: context.world.clock.now_ms() }
    }

    fn since(self, earlier: Self) -> Duration {
        let wall = u64::try_from(self.wall_ms.saturating_sub(earlier.wall_ms)).unwrap_or(0);
        self.even.saturating_duration_since(earlier.even).max(Duration::from_millis(wall))
    }
}

/// The recent read indexes of one vgroup.
#[derive(Default)]
struct Said {
    /// The read indexes with the time at which each was requested, oldest first.
    indices: VecDeque<(Moment, u64)>,
    /// The replicas that were keeping up at the newest read index and have not failed a read since.
    replicas: Vec<u64>,
    /// Whether a background refresh is in progress.
    renewing: bool,
}

impl Said {
    fn add(&mut self, asked: Moment, mark: Mark) {
        if self.indices.back().is_some_and(|(newest, _)| asked.even < newest.even) {
            return;
        }
        if self.indices.len() == MARKS_MAX {
            self.indices.pop_front();
        }
        self.indices.push_back((asked, mark.index));
        self.replicas = mark.replicas;
    }

    /// Returns the lowest read index that is at most `staleness` old at `now`, if there is one.
    fn mark(&self, now: Moment, staleness: Duration) -> Option<Mark> {
        let (_, index) = self.indices.iter().find(|(asked, _)| now.since(*asked) <= staleness)?;
        Some(Mark { index: *index, replicas: self.replicas.clone() })
    }

    /// Returns whether the caller should start a background refresh, and if so marks it as in progress.
    fn renews(&mut self, now: Moment, staleness: Duration) -> bool {
        let old = self.indices.back().is_some_and(|(asked, _)| now.since(*asked) > RENEW_AFTER.min(staleness / 2));
        old && !std::mem::replace(&mut self.renewing, true)
    }
}

/// The cache of read indexes for follower reads, shared by all sessions of a dnode.
#[derive(Default)]
pub(super) struct Marks {
    said: Mutex<BTreeMap<VgroupId, Said>>,
    /// The number of scans that were served as follower reads.
    scans: AtomicU64,
}

impl Marks {
    /// Returns the number of scans by this dnode's sessions that were served as follower reads.
    pub(crate) fn scans(&self) -> u64 {
        self.scans.load(Ordering::Relaxed)
    }

    fn change(&self, vgroup: VgroupId, change: impl FnOnce(&mut Said)) {
        self.said.lock().get_mut(&vgroup).map(change);
    }
}

/// Fetches and caches the read indexes that follower reads need.
pub(crate) struct ReadIndexCache {
    /// The read indexes that a replica must have applied to serve a follower read.
    read_marks: Marks,
    router: Arc<Router>,
    context: Arc<DnodeContext>,
}

impl ReadIndexCache {
    pub(crate) fn new(context: &Arc<DnodeContext>, router: &Arc<Router>) -> Arc<Self> {
        Arc::new(Self { read_marks: Marks::default(), router: Arc::clone(router), context: Arc::clone(context) })
    }

    /// Requests a read index from the leader of a vgroup, and caches it.
    async fn new_mark(&self, vgroup: VgroupId) -> Result<Mark> {
        let asked = Moment::now(&self.context);
        let mark = match self.router.ask(vgroup, &Request::Mark(vgroup), self.context.deadline()).await? {
            Response::Mark(mark) => mark,
            other => return Err(Error::internal(format!("unexpected response to a read index request: {other:?}"))),
        };
        let catalog = self.context.catalog();
        let mut said = self.read_marks.said.lock();
        if !said.contains_key(&vgroup) {
            said.retain(|known, _| catalog.vgroups.contains_key(known));
        }
        said.entry(vgroup).or_default().add(asked, mark.clone());
        Ok(mark)
    }

    /// Returns the replicas that may serve a read, nearest first, each with the index that it must have applied. If
    /// there are none, the read goes to the leader.
    pub(crate) async fn nearest(
        self: &Arc<Self>,
        vgroup: VgroupId,
        staleness: Duration,
    ) -> Result<Vec<(Place, Reached)>> {
        let mut places = around(&self.context.catalog(), vgroup, self.context.dnode());
        if places.is_empty() {
            return Ok(Vec::new());
        }
        let mark = self.read_index(vgroup, staleness).await?;
        places.retain(|place| mark.replicas.contains(&place.id));
        Ok(places.into_iter().map(|place| (place, Reached { replica: place.id, index: mark.index })).collect())
    }

    /// Returns a cached read index within the staleness limit, or requests one from the leader. A requested index is
    /// valid however long the response takes, because it covers all writes from before this read.
    async fn read_index(self: &Arc<Self>, vgroup: VgroupId, staleness: Duration) -> Result<Mark> {
        let now = Moment::now(&self.context);
        let known = self.read_marks.said.lock().get_mut(&vgroup).and_then(|said| {
            let mark = said.mark(now, staleness)?;
            Some((mark, said.renews(now, staleness)))
        });
        let Some((mark, renews)) = known else { return self.new_mark(vgroup).await };
        if renews {
            let cache = self.clone();
            tokio::spawn(async move {
                if let Err(error) = cache.new_mark(vgroup).await {
                    tracing::debug!(%vgroup, %error, "could not refresh the read index for follower reads");
                }
                cache.read_marks.change(vgroup, |said| said.renewing = false);
            });
        }
        Ok(mark)
    }

    /// Excludes a replica that failed a read until the next read index, so that other reads do not wait for it.
    pub(crate) fn pass_over(&self, vgroup: VgroupId, place: Place) {
        self.read_marks.change(vgroup, |said| said.replicas.retain(|replica| *replica != place.id));
    }

    /// Counts a scan that was served as a follower read.
    pub(crate) fn count_follower_scan(&self) {
        self.read_marks.scans.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of scans that were served as follower reads.
    pub(crate) fn follower_scans(&self) -> u64 {
        self.read_marks.scans()
    }
}

/// Returns the vgroup's vnodes on dnode `own` and in its zone, in that order. Returns none if the vgroup has only one
/// vnode.
fn around(catalog: &Catalog, vgroup: VgroupId, own: DnodeId) -> Vec<Place> {
    let several = catalog.vgroups.get(&vgroup).filter(|vgroup| vgroup.vnodes().count() > 1);
    let Some(vgroup) = several.filter(|_| catalog.level >= level::NEAR_READS) else { return Vec::new() };
    let zone = catalog.work.zones.get(&own);
    let is_near =
        |place: &&Place| place.dnode == own || (zone.is_some() && catalog.work.zones.get(&place.dnode) == zone);
    let mut places: Vec<Place> = vgroup.vnodes().filter(is_near).copied().collect();
    places.sort_by_key(|place| place.dnode != own);
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_as_old_as_the_faster_clock_says() {
        let begin = Instant::now();
        let at = |even, wall: i64| Moment { even: begin + Duration::from_secs(even), wall_ms: wall * 1000 };
        let mut said = Said::default();
        for (second, index) in [(0, 10), (3, 13), (2, 99)] {
            said.add(at(second, second as i64), Mark { index, replicas: vec![index] });
        }
        let index = |now| said.mark(now, Duration::from_secs(5)).map(|mark| (mark.index, mark.replicas));
        assert_eq!(index(at(5, 5)), Some((10, vec![13])), "the oldest index with the newest list of replicas");
        assert_eq!(index(at(6, 6)), Some((13, vec![13])));
        assert_eq!(index(at(9, 9)), None);
        assert_eq!(index(at(4, 3600)), None, "the machine was suspended");
        assert_eq!(index(at(9, -3600)), None, "its clock was set back");
    }
}
