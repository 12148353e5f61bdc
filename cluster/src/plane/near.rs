//! Follower reads: queries with `max_staleness` may miss recent writes, and are served by the nearest replica that has
//! all older ones.
//!
//! The leader of a vgroup is periodically asked for a read index ([`Mark`]), which covers every entry that was
//! acknowledged when the request was sent. A replica that has applied this index has every write older than the
//! request.
//!
//! Only this dnode's clock measures the age of a read index, and a replica's own view of its role is ignored. A
//! partitioned or deposed replica is therefore read until the read indexes are too old. Start reading at
//! [`Near::nearest`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use model::catalog::{Catalog, CatalogChange, Defined, Replica as Place};
use model::plane::{Command, Reply};
use model::scan::{RowStream, ScanRequest};
use model::schema::Table;
use model::write::{Outcome, WriteBatch};
use model::{DataPlane, DatabaseId, DnodeId, Error, Result, VgroupId, level};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Plane;
use crate::Node;
use crate::peers::{FoundTable, Mark, Reached, Request, Response};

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
    fn now(node: &Node) -> Self {
        Self { even: Instant::now(), wall_ms: node.world.clock.now_ms() }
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
pub(crate) struct Marks {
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

impl Plane {
    /// Requests a read index from the leader of a vgroup, and caches it.
    async fn new_mark(&self, vgroup: VgroupId) -> Result<Mark> {
        let asked = Moment::now(&self.node);
        let mark = match self.ask(vgroup, &Request::Mark(vgroup), self.deadline()).await? {
            Response::Mark(mark) => mark,
            other => return Err(Error::internal(format!("unexpected response to a read index request: {other:?}"))),
        };
        let catalog = self.node.catalog();
        let mut said = self.node.read_marks.said.lock();
        if !said.contains_key(&vgroup) {
            said.retain(|known, _| catalog.vgroups.contains_key(known));
        }
        said.entry(vgroup).or_default().add(asked, mark.clone());
        Ok(mark)
    }
}

/// A data plane that serves lookups and scans as follower reads, for queries that tolerate some staleness.
pub(super) struct Near {
    plane: Plane,
    staleness: Duration,
    answered: Mutex<BTreeMap<VgroupId, DnodeId>>,
}

impl Near {
    /// Creates a data plane whose reads may be up to `staleness` out of date.
    pub(super) fn new(node: Arc<Node>, staleness: Duration) -> Self {
        Self { plane: Plane { node }, staleness, answered: Mutex::default() }
    }

    /// Returns the replicas that may serve a read, nearest first, each with the index that it must have applied. If
    /// there are none, the read goes to the leader.
    async fn nearest(&self, vgroup: VgroupId) -> Result<Vec<(Place, Reached)>> {
        let mut places = around(&self.plane.catalog(), vgroup, self.plane.node.dnode());
        if places.is_empty() {
            return Ok(Vec::new());
        }
        let mark = self.mark(vgroup).await?;
        places.retain(|place| mark.replicas.contains(&place.id));
        Ok(places.into_iter().map(|place| (place, Reached { replica: place.id, index: mark.index })).collect())
    }

    /// Returns a cached read index within the staleness limit, or requests one from the leader. A requested index is
    /// valid however long the response takes, because it covers all writes from before this read.
    async fn mark(&self, vgroup: VgroupId) -> Result<Mark> {
        let node = &self.plane.node;
        let now = Moment::now(node);
        let known = node.read_marks.said.lock().get_mut(&vgroup).and_then(|said| {
            let mark = said.mark(now, self.staleness)?;
            Some((mark, said.renews(now, self.staleness)))
        });
        let Some((mark, renews)) = known else { return self.plane.new_mark(vgroup).await };
        if renews {
            let plane = Plane { node: node.clone() };
            tokio::spawn(async move {
                if let Err(error) = plane.new_mark(vgroup).await {
                    tracing::debug!(%vgroup, %error, "could not refresh the read index for follower reads");
                }
                plane.node.read_marks.change(vgroup, |said| said.renewing = false);
            });
        }
        Ok(mark)
    }

    /// Excludes a replica that failed a read until the next read index, so that other reads do not wait for it.
    fn pass_over(&self, vgroup: VgroupId, place: Place) {
        self.plane.node.read_marks.change(vgroup, |said| said.replicas.retain(|replica| *replica != place.id));
    }

    fn endpoint(&self, place: Place) -> Option<String> {
        Some(self.plane.catalog().dnodes.get(&place.dnode)?.endpoint.clone())
    }

    /// Looks up table names in the nearest replica of a vgroup, and falls back to the leader.
    pub(super) async fn look_up_in(&self, vgroup: VgroupId, names: Vec<String>) -> Result<Vec<Option<FoundTable>>> {
        for (place, reached) in self.nearest(vgroup).await? {
            let Some(endpoint) = self.endpoint(place) else { continue };
            let request = Request::LookupNear { vgroup, reached, names: names.clone() };
            match self.plane.node.world.network.call(&endpoint, request).await {
                Ok(Response::Found(found)) => return Ok(found),
                Ok(_) | Err(_) => self.pass_over(vgroup, place),
            }
        }
        self.plane.look_up_in(vgroup, names).await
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

#[async_trait]
impl DataPlane for Near {
    async fn lookup(&self, database: DatabaseId, names: &[String]) -> Result<Vec<Option<Table>>> {
        self.plane.running()?;
        let found = self.plane.look_up(database, names, Some(self)).await?;
        // A missing table causes an error, so only the leader may decide that it does not exist.
        if found.iter().all(Option::is_some) { Ok(found) } else { self.plane.lookup(database, names).await }
    }

    async fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> Result<RowStream> {
        self.plane.running()?;
        let node = &self.plane.node;
        for (place, reached) in self.nearest(vgroup).await? {
            let Some(endpoint) = self.endpoint(place) else { continue };
            // Ignore errors. If the request itself is invalid, the leader reports that too.
            if let Ok(Ok(rows)) = node.world.network.scan(&endpoint, vgroup, Some(reached), request.clone()).await {
                node.read_marks.scans.fetch_add(1, Ordering::Relaxed);
                self.answered.lock().insert(vgroup, place.dnode);
                return Ok(rows);
            }
            self.pass_over(vgroup, place);
        }
        self.answered.lock().remove(&vgroup);
        self.plane.scan(vgroup, request).await
    }

    fn answered_near(&self) -> BTreeMap<VgroupId, DnodeId> {
        self.answered.lock().clone()
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.plane.catalog()
    }

    fn leaderless(&self) -> Option<Error> {
        self.plane.leaderless()
    }

    async fn refresh(&self) -> Result<Arc<Catalog>> {
        self.plane.refresh().await
    }

    async fn define(&self, change: CatalogChange) -> Result<Defined> {
        self.plane.define(change).await
    }

    async fn write(&self, batch: WriteBatch) -> Result<Outcome> {
        self.plane.write(batch).await
    }

    fn ahead_ms(&self) -> i64 {
        self.plane.ahead_ms()
    }

    async fn admin(&self, command: Command) -> Result<Reply> {
        self.plane.admin(command).await
    }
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
