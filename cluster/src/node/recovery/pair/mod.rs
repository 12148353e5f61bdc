//! Replicates databases between two active clusters. Each cluster pulls the changes made by the other's clients through
//! that cluster's PostgreSQL port ([design](../../../../../docs/decisions/0009-pairs-compare-versions.md)).
//!
//! A replication link runs in one direction, from a source to a sink. Two opposite links form an active-active pair.
//!
//! | work | on the sink | on the source |
//! |---|---|---|
//! | statements | the dnode that received the statement | the dnode that is contacted |
//! | schema, users, new databases | the leader of the mnode group | the dnode that is contacted |
//! | tables and rows | the leader of each vgroup | the leader of each vgroup |
//! | ownership of plain tables | checked on every write | the dnode that is contacted |
//!
//! This module also bounds the deletes that are retained for the partner cluster, guards against its clock running
//! ahead, and compares the contents of both clusters. Start reading at [`Job`].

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

/// The delay before a failed replication step is retried.
const AGAIN: Duration = Duration::from_millis(500);

/// The number of pages that a dnode exports concurrently. The same limit applies to the pages that it pulls in rounds
/// of several pages.
const PAGES_MAX: usize = 4;

/// The in-memory replication state of one dnode, as both a source and a sink.
pub(super) struct Pairs {
    giving: Semaphore,
    taking: Semaphore,
    /// The time of the last pull request for each vgroup that this dnode leads.
    asked: Mutex<BTreeMap<VgroupId, Instant>>,
    /// For each vgroup that this dnode leads, the cursor that its sink last requested in a round of several pages.
    cursors: Mutex<BTreeMap<VgroupId, Cursor>>,
    /// The vgroups whose writers do not wait for the sink until it has caught up.
    unawaited: Mutex<BTreeSet<VgroupId>>,
    /// For each sink vgroup and hash range, the time before which it has every write that the source acknowledged.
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

/// A replication job that this dnode runs. Its task may be cancelled at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    /// Starts and ends the links of a vgroup so that they match the catalog.
    Align(VgroupId),
    /// Pulls the changes for a vgroup over the given link.
    Take(VgroupId, u64),
    /// Abandons the links of a vgroup that retains too many deletes for them, if they make no progress.
    LimitBacklog(VgroupId),
    /// Pulls the schema of a database over the given link.
    Schema(DatabaseId, u64),
    /// Compares a database with its source over the given link.
    Check(DatabaseId, u64),
    /// Pulls users and new databases from the cluster with this id.
    Replicas(u64),
}

/// Returns the operations that make the replication links of a vnode match the catalog.
fn alignment(catalog: &Catalog, replica: &Replica) -> Vec<Pair> {
    // A standby replays the log of its source, including the entries for links.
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

/// Returns the replication state of a vnode and that of the given link. Fails if the vnode does not have the link.
fn pairing(replica: &Replica, direction: Direction, link: u64) -> Result<(Pairing, storage::vnode::Flow)> {
    let pairing = replica.shard.vnode().map_err(failed)?.pairing().ok_or_else(ended)?;
    let flow = pairing.flow(direction).filter(|flow| flow.link == link).cloned().ok_or_else(ended)?;
    Ok((pairing, flow))
}

/// Formats an error with its detail and hint on one line.
fn note_of(error: &Error) -> String {
    let more = error.fields().detail.iter().chain(&error.fields().hint);
    more.fold(error.to_string(), |note, more| format!("{}. {more}", note.trim_end_matches('.')))
}

impl Node {
    /// Returns the replication jobs that the catalog assigns to this dnode.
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

    /// Runs one replication job until it finishes or is cancelled.
    pub(super) async fn work_on_pair(self: &Arc<Self>, job: Job) {
        match job {
            Job::Align(vgroup) => {
                if self.aligned(vgroup).await.is_err() {
                    tokio::time::sleep(AGAIN).await;
                }
            }
            Job::LimitBacklog(vgroup) => {
                if let Err(error) = self.limit_backlog(vgroup).await {
                    tracing::warn!(%vgroup, %error, "could not limit the deletes retained for a replication link");
                }
            }
            Job::Take(vgroup, link) => self.keep_taking(vgroup, link).await,
            Job::Schema(database, link) => self.keep_joining(database, link).await,
            Job::Check(database, _) => Box::pin(check::run(self, database)).await,
            Job::Replicas(cluster) => self.keep_looking(cluster).await,
        }
    }

    /// Returns this dnode's replica of a vgroup that it leads, once the replica has applied all acknowledged writes and
    /// its links match the catalog.
    async fn aligned(self: &Arc<Self>, vgroup: VgroupId) -> Result<Arc<Replica>> {
        let replica = self.own(vgroup)?;
        replica.current().await.map_err(not_leading)?;
        if !alignment(&self.catalog(), &replica).is_empty() {
            // Refresh the catalog first. An ended link cannot be resumed, so a stale catalog must not end one.
            let catalog = self.plane().refresh().await?;
            let operations: Vec<Operation> = alignment(&catalog, &replica).into_iter().map(Operation::Pair).collect();
            self.write_pair(&replica, &operations.iter().map(Item::Other).collect::<Vec<_>>(), 0).await?;
        }
        Ok(replica)
    }

    /// Appends a replication entry to the log of a vgroup that this dnode leads, and waits until it is applied.
    /// `latest` is the partner cluster's version that the entry must follow, or 0.
    async fn write_pair(&self, replica: &Replica, items: &[Item<'_>], latest: u64) -> Result<()> {
        let catalog = self.catalog();
        let vgroup = catalog.vgroups.get(&replica.id()).ok_or_else(|| gone(replica.id()))?;
        replica.say_for_pair(vgroup, items, latest, self.deadline()).await
    }

    /// Applies a replication change to the catalog.
    async fn change_pairs(self: &Arc<Self>, change: ReplicationChange) -> Result<Defined> {
        self.plane().define(change.into()).await
    }

    /// Records in the catalog why a vgroup of a link is stuck, or that it no longer is. Does nothing if that is already
    /// recorded.
    async fn note(self: &Arc<Self>, database: DatabaseId, link: u64, vgroup: VgroupId, error: Option<&Error>) {
        let note = error.map(note_of);
        if self
            .catalog()
            .inbound(database)
            .is_some_and(|own| own.link == link && own.notes.get(&vgroup) != note.as_ref())
        {
            // If this fails, it is recorded after the next attempt.
            let _ = self.change_pairs(ReplicationChange::Note(link, vgroup, note)).await;
        }
    }
}
