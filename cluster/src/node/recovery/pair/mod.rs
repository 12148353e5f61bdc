//! Two active clusters: each takes the changes of the other's clients, by asking for them over the PostgreSQL port
//! ([why so](../../../../../docs/decisions/0009-pairs-compare-versions.md)).
//!
//! | | the sink | the source (`source.rs`) |
//! |---|---|---|
//! | statements | `orders.rs` with `linking.rs` | the dnode that is asked |
//! | schema, users, new databases | `schema.rs`, on the leader of the mnode group | the same |
//! | tables and rows | `sink.rs` with `translate.rs`, on the leader of each vgroup | the leader of each vgroup |
//! | owners of plain tables | `takeover.rs`, `refill.rs`; `guard.rs` checks writes | `contents.rs`, on the dnode that is asked |
//!
//! `talk.rs` and `partner.rs` have what they say to each other, `watch.rs` what people are told. `backlog.rs` bounds what is kept for the other
//! cluster, `lead.rs` guards against its clock, `lifetimes.rs` carries TTL and KEEP, and `verify.rs` compares the contents of both,
//! also for `check.rs`; these ask by `inquiry.rs`. Start reading at [`Node::pair_jobs`].

mod backlog;
mod check;
mod checksum;
mod compare;
mod contents;
mod erasures;
mod findings;
pub(crate) mod guard;
mod inquiry;
mod lead;
mod lifetimes;
mod linking;
mod orders;
mod partner;
mod pieces;
mod refill;
mod repair;
mod schema;
mod sink;
mod source;
mod takeover;
mod talk;
mod translate;
mod users;
mod verify;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::catalog::Defined;
use model::command::Operation;
use model::pair::{Direction, Hashes, Pair};
use model::replication::ReplicationChange;
use model::{Catalog, DatabaseId, Error, Result, VgroupId};
use parking_lot::Mutex;
use storage::entry::Item;
use storage::vnode::{Cursor, Pairing};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::tasks::not_leading;
use crate::catalog::pairs::ended;
use crate::catalog::split::gone;
use crate::node::Node;
use crate::vgroup::{Replica, failed};

/// Until what has failed is tried again.
const AGAIN: Duration = Duration::from_millis(500);

/// Pages that a dnode reads at a time; and as many that it takes of rounds with more than one.
const PAGES_MAX: usize = 4;

/// What one dnode has in memory for all this.
pub(super) struct Pairs {
    giving: Semaphore,
    taking: Semaphore,
    /// When the subscribers of the vgroups that are led here have asked last.
    asked: Mutex<BTreeMap<VgroupId, Instant>>,
    /// The places in long rounds that they have asked for last.
    cursors: Mutex<BTreeMap<VgroupId, Cursor>>,
    /// Those of them that writers do not wait for until they have caught up.
    unawaited: Mutex<BTreeSet<VgroupId>>,
    /// Of the vgroups that take changes here: they have all that was acknowledged before this millisecond.
    taken_ms: Mutex<BTreeMap<(VgroupId, Hashes), i64>>,
}

impl Default for Pairs {
    fn default() -> Self {
        let (giving, taking) = (Semaphore::new(PAGES_MAX), Semaphore::new(PAGES_MAX));
        Self {
            giving,
            taking,
            asked: Mutex::default(),
            cursors: Mutex::default(),
            unawaited: Mutex::default(),
            taken_ms: Mutex::default(),
        }
    }
}

/// Something that this dnode works on. It may be dropped at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    /// Has a vgroup begin and end its links as the catalog says.
    Align(VgroupId),
    /// Takes its changes, over this link.
    Take(VgroupId, u64),
    /// Abandons its links if they stand still: it keeps too many deletes for them.
    LimitBacklog(VgroupId),
    /// Takes the schema of a database, over this link.
    Schema(DatabaseId, u64),
    /// Compares a database with its source, over this link.
    Check(DatabaseId, u64),
    /// Takes users and new databases of the cluster with this id.
    Replicas(u64),
}

/// What makes the links of a vnode those of the catalog.
fn alignment(catalog: &Catalog, replica: &Replica) -> Vec<Pair> {
    // A standby's log is its source's, links and all.
    let Some(vgroup) = catalog.vgroups.get(&replica.id()).filter(|_| !catalog.is_standby()) else { return Vec::new() };
    let (id, Ok(vnode)) = (vgroup.database, replica.shard.vnode()) else { return Vec::new() };
    let (pairing, mut ends, mut begins) = (vnode.pairing(), Vec::new(), Vec::new());
    let wanted = [catalog.inbound(id).map(|of| of.link), catalog.outbound(id).map(|of| of.link)];
    for (direction, wanted) in [Direction::In, Direction::Out].into_iter().zip(wanted) {
        let own = pairing.as_ref().and_then(|pairing| pairing.flow(direction)).map(|flow| flow.link);
        let wanted = wanted.filter(|link| !catalog.abandoned_links.contains(link));
        if own != wanted {
            ends.extend(own.map(Pair::End));
            begins.extend(wanted.zip(catalog.site(id)).map(|(link, site)| Pair::Begin { direction, link, site }));
        }
    }
    [ends, begins].concat()
}

/// Where a vnode stands that has this link.
fn pairing(replica: &Replica, direction: Direction, link: u64) -> Result<(Pairing, storage::vnode::Flow)> {
    let pairing = replica.shard.vnode().map_err(failed)?.pairing().ok_or_else(ended)?;
    let flow = pairing.flow(direction).filter(|flow| flow.link == link).cloned().ok_or_else(ended)?;
    Ok((pairing, flow))
}

/// An error with all that it says, in one line.
fn note_of(error: &Error) -> String {
    let more = error.fields().detail.iter().chain(&error.fields().hint);
    more.fold(error.to_string(), |note, more| format!("{}. {more}", note.trim_end_matches('.')))
}

impl Node {
    /// What the catalog has for this dnode.
    pub(super) fn pair_jobs(&self, catalog: &Catalog) -> Vec<Job> {
        let mut jobs = Vec::new();
        let running = |id: DatabaseId| catalog.inbound(id).filter(|inbound| !inbound.stopped).map(|of| of.link);
        for vgroup in catalog.vgroups.values().filter(|_| catalog.level >= model::level::PAIRS) {
            let Some(replica) = self.replica(vgroup.id).filter(|own| own.group.is_leader()) else { continue };
            jobs.extend((!alignment(catalog, &replica).is_empty()).then_some(Job::Align(vgroup.id)));
            jobs.extend(self.is_backlogged(catalog, &replica).then_some(Job::LimitBacklog(vgroup.id)));
            jobs.extend(running(vgroup.database).map(|link| Job::Take(vgroup.id, link)));
        }
        if self.mnode.is_leader() {
            let replication = &catalog.replication;
            jobs.extend(replication.pairs.keys().filter_map(|id| Some(Job::Schema(*id, running(*id)?))));
            let unchecked = replication.pairs.keys().filter(|id| check::is_check_pending(catalog, **id));
            jobs.extend(unchecked.filter_map(|id| Some(Job::Check(*id, running(*id)?))));
            jobs.extend(replication.replicas.values().map(|replica| Job::Replicas(replica.cluster)));
        }
        jobs
    }

    pub(super) async fn work_on_pair(self: &Arc<Self>, job: Job) {
        match job {
            Job::Align(vgroup) => {
                if self.aligned(vgroup).await.is_err() {
                    tokio::time::sleep(AGAIN).await;
                }
            }
            Job::LimitBacklog(vgroup) => {
                if let Err(error) = self.limit_backlog(vgroup).await {
                    tracing::warn!(%vgroup, %error, "could not limit the deletes that are kept for another cluster");
                }
            }
            Job::Take(vgroup, link) => self.keep_taking(vgroup, link).await,
            Job::Schema(database, link) => self.keep_joining(database, link).await,
            Job::Check(database, _) => Box::pin(check::run(self, database)).await,
            Job::Replicas(cluster) => self.keep_looking(cluster).await,
        }
    }

    /// The replica of a vgroup here, if it leads: with all that was acknowledged, and with the links of the catalog.
    async fn aligned(self: &Arc<Self>, vgroup: VgroupId) -> Result<Arc<Replica>> {
        let replica = self.own(vgroup)?;
        replica.current().await.map_err(not_leading)?;
        if !alignment(&self.catalog(), &replica).is_empty() {
            // A link that is ended cannot go on: this dnode's catalog must not be merely old.
            let catalog = self.plane().refresh().await?;
            let operations: Vec<Operation> = alignment(&catalog, &replica).into_iter().map(Operation::Pair).collect();
            self.write_pair(&replica, &operations.iter().map(Item::Other).collect::<Vec<_>>(), 0).await?;
        }
        Ok(replica)
    }

    /// Puts an entry into the log of a vgroup that is led here, and waits until it is applied. `latest` is the other cluster's
    /// version that it follows, or 0.
    async fn write_pair(&self, replica: &Replica, items: &[Item<'_>], latest: u64) -> Result<()> {
        let catalog = self.catalog();
        let vgroup = catalog.vgroups.get(&replica.id()).ok_or_else(|| gone(replica.id()))?;
        replica.say_for_pair(vgroup, items, latest, self.deadline()).await
    }

    /// One step of the catalog.
    async fn change_pairs(self: &Arc<Self>, change: ReplicationChange) -> Result<Defined> {
        self.plane().define(change.into()).await
    }

    /// Says why a vgroup of a link does not get on, or that it does again, unless the catalog knows.
    async fn note(self: &Arc<Self>, database: DatabaseId, link: u64, vgroup: VgroupId, error: Option<&Error>) {
        let note = error.map(note_of);
        if self
            .catalog()
            .inbound(database)
            .is_some_and(|own| own.link == link && own.notes.get(&vgroup) != note.as_ref())
        {
            // If this fails it is said after the next try.
            let _ = self.change_pairs(ReplicationChange::Note(link, vgroup, note)).await;
        }
    }
}
