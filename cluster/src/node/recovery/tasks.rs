//! Sends a disaster recovery [`Task`] to the dnode that must perform it, which may be this one, and performs the tasks
//! that arrive.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use model::{DnodeId, Error, Result, SqlState, VgroupId, error};
use tokio::time::Instant;

use super::Recovery;
use crate::node::Node;
use crate::peers::recovery::{Report, Task};
use crate::peers::{Request, Response};
use crate::plane::Plane;
use crate::vgroup::Replica;

/// The delay between two attempts to find a leader.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Returns whether an error means that the contacted dnode is unavailable, so that another dnode may succeed.
pub(super) fn is_away(error: &Error) -> bool {
    matches!(error.state(), SqlState::CannotConnectNow | SqlState::AdminShutdown)
}

/// Returns the 57P03 error for a task that was sent to a dnode that is not the leader. Ignores its argument, so that it
/// can be passed to `map_err`.
pub(super) fn not_leading<T>(_why: T) -> Error {
    error!(CannotConnectNow, "this dnode is not the leader")
}

/// Returns the internal error for a report of the wrong kind.
pub(super) fn unexpected(report: &Report) -> Error {
    Error::internal(format!("unexpected response from a dnode: {report:?}"))
}

impl Recovery {
    /// Performs a task for another dnode. Fails if this dnode is still starting or shuts down first.
    pub(in crate::node) async fn answer(&self, task: Task) -> Result<Report> {
        let node =
            self.node.get().and_then(Weak::upgrade).ok_or_else(|| error!(CannotConnectNow, "the dnode is starting"))?;
        let mut stop = node.stop.subscribe();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => Err(error!(AdminShutdown, "the dnode is shutting down")),
            report = node.perform(task) => report,
        }
    }
}

impl Node {
    /// Performs a task on this dnode. The future is boxed because tasks can start other tasks recursively.
    fn perform(self: &Arc<Self>, task: Task) -> BoxFuture<'_, Result<Report>> {
        let done = |()| Report::Done;
        Box::pin(async move {
            match task {
                Task::Look(vgroup, after) => self.look(vgroup, after).await.map(Report::Seen),
                Task::Hear(vgroup, heard) => {
                    self.own(vgroup)?.hear(heard, self.deadline()).await.map(done).map_err(not_leading)
                }
                Task::Ship { url, timeline, cut, after, reach } => self.ship(&url, (timeline, cut), after, reach).await,
                Task::Export(attempt, vgroups) => self.export(attempt, vgroups).await.map(done),
                Task::Upload(attempt, reaches, before) => {
                    self.while_open(attempt.transaction, self.upload(attempt, reaches, before)).await
                }
                Task::Replay { vgroup, source, log } => self.replay(vgroup, source, &log).await.map(done),
                Task::Cut(_) | Task::CatchUp | Task::Store(_) if !self.mnode.is_leader() => Err(not_leading(())),
                Task::Cut(database) => self.cut_now(database).await.map(done),
                Task::CatchUp => Ok(if self.follow().await? { Report::Done } else { Report::Behind }),
                Task::Progress => Ok(Report::Progress(self.own_progress())),
                Task::Give(vgroup, pull) => self.give(vgroup, *pull).await.map(Report::Given),
                Task::Await(vgroup) => self.await_mark(vgroup).await.map(done),
                Task::Pairing(vgroup) => self.report_pairing(vgroup).await,
                Task::AcceptLead(vgroup, version) => self.accept_lead(vgroup, version).await.map(done),
                Task::Head(vgroup) => self.head(vgroup).await,
                Task::Taken(vgroup, hashes) => self.taken(vgroup, hashes).await.map(Report::Taken),
                Task::Store(database) => self.await_round(database).await.map(done),
                Task::Refresh => self.plane().refresh().await.map(|_| Report::Done),
                Task::RefreshLeader(vgroup) => self.refresh_as_leader(vgroup).await.map(done),
            }
        })
    }

    /// Returns this dnode's replica of a vgroup. Fails with 57P03 if it has no open one.
    pub(super) fn own(&self, vgroup: VgroupId) -> Result<Arc<Replica>> {
        self.replica(vgroup)
            .ok_or_else(|| error!(CannotConnectNow, "vgroup {} is not open on dnode {}", vgroup.0, self.dnode().0))
    }

    /// Runs a task on `dnode`, locally or through a peer request, and returns its report.
    pub(super) async fn assign(self: &Arc<Self>, dnode: DnodeId, task: Task) -> Result<Report> {
        if dnode == self.dnode() {
            return self.perform(task).await;
        }
        let catalog = self.catalog();
        let peer =
            catalog.dnodes.get(&dnode).ok_or_else(|| error!(CannotConnectNow, "dnode {} was dropped", dnode.0))?;
        match self.world.network.call(&peer.endpoint, Request::Recovery(task)).await {
            Ok(Response::Recovery(report)) => Ok(report),
            Ok(Response::Failed(refusal)) => match Error::from(refusal) {
                error if error.fields().detail.is_some() => Err(error),
                error => Err(error.with_detail(format!("Reported by dnode {}.", dnode.0))),
            },
            Ok(other) => Err(Error::internal(format!("unexpected response from {}: {other:?}", peer.endpoint))),
            Err(unreachable) => Err(error!(CannotConnectNow, "dnode {}: {unreachable}", dnode.0)),
        }
    }

    /// Returns the dnodes that store or are about to store the rows of a vgroup. The leader comes first if it is known,
    /// and unreachable dnodes come last.
    pub(super) fn holders(&self, vgroup: VgroupId) -> Vec<DnodeId> {
        let (catalog, leader) = (self.catalog(), self.replica(vgroup).and_then(|own| own.group.leader()));
        let carriers = self.carriers(vgroup).into_iter().filter(|(replica, _)| !model::catalog::is_witness(*replica));
        let mut dnodes: Vec<DnodeId> = carriers.map(|(_, member)| member.dnode).collect();
        dnodes.sort_by_key(|dnode| {
            (catalog.work.silent.contains_key(dnode), leader.as_ref().is_none_or(|of| of.dnode != *dnode))
        });
        dnodes
    }

    /// Runs a task on the leader of a group. Tries each possible leader in turn, and retries until `leader_wait_ms` has
    /// passed.
    pub(super) async fn assign_to_leader(self: &Arc<Self>, group: VgroupId, task: Task) -> Result<Report> {
        let (plane, deadline) = (Plane { node: Arc::clone(self) }, self.deadline());
        // Keep the last error, because the mnode leader may have failed while waiting for another group's leader.
        let mut said = None;
        while Instant::now() < deadline {
            let dnodes = match group {
                VgroupId::MNODE => self.mnode.leader().map(|leader| leader.dnode).into_iter().collect(),
                vgroup => self.holders(vgroup),
            };
            for dnode in dnodes {
                match self.assign(dnode, task.clone()).await {
                    Err(error) if is_away(&error) => said = Some(error),
                    report => return report,
                }
            }
            plane.running()?;
            plane.present(group)?;
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        match said.filter(|_| group == VgroupId::MNODE) {
            Some(error) => Err(error),
            None => Err(plane.no_leader(group).await),
        }
    }
}
