//! Performs the disaster recovery tasks that are addressed to this dnode.

use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use model::{Result, error};

use super::JobRunner;
use crate::peers::recovery::{Report, Task};
use crate::tasks::{TaskHandler, not_leading};

impl JobRunner {
    /// Performs a task for another dnode. Fails if this dnode is still starting or shuts down first.
    pub(crate) async fn answer_task(&self, task: Task) -> Result<Report> {
        if !self.started.load(Ordering::Acquire) {
            return Err(error!(CannotConnectNow, "the dnode is starting"));
        }
        let mut stop = self.context.stop.subscribe();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => Err(error!(AdminShutdown, "the dnode is shutting down")),
            report = self.perform(task) => report,
        }
    }
}

impl TaskHandler for JobRunner {
    /// Performs a task on this dnode. The future is boxed because tasks can start other tasks recursively.
    fn perform(&self, task: Task) -> BoxFuture<'_, Result<Report>> {
        let done = |()| Report::Done;
        Box::pin(async move {
            match task {
                Task::Look(vgroup, after) => self.shipper.look(vgroup, after).await.map(Report::Seen),
                Task::Hear(vgroup, heard) => {
                    self.vnodes.own(vgroup)?.hear(heard, self.context.deadline()).await.map(done).map_err(not_leading)
                }
                Task::Ship { url, timeline, cut, after, reach } => {
                    self.shipper.ship(&url, (timeline, cut), after, reach).await
                }
                Task::Export(attempt, vgroups) => self.backups.export(attempt, vgroups).await.map(done),
                Task::Upload(attempt, reaches, before) => {
                    self.progress.while_open(attempt.transaction, self.backups.upload(attempt, reaches, before)).await
                }
                Task::Replay { vgroup, source, log } => self.standby.replay(vgroup, source, &log).await.map(done),
                Task::Cut(_) | Task::CatchUp | Task::Store(_) if !self.context.mnode.is_leader() => {
                    Err(not_leading(()))
                }
                Task::Cut(database) => self.archiver.cut_now(database).await.map(done),
                Task::CatchUp => Ok(if self.standby.follow().await? { Report::Done } else { Report::Behind }),
                Task::Progress => Ok(Report::Progress(self.progress.own_progress())),
                Task::Give(vgroup, pull) => self.source.give(vgroup, *pull).await.map(Report::Given),
                Task::Await(vgroup) => self.source.await_mark(vgroup).await.map(done),
                Task::Pairing(vgroup) => self.links.report_pairing(vgroup).await,
                Task::AcceptLead(vgroup, version) => self.links.accept_lead(vgroup, version).await.map(done),
                Task::Head(vgroup) => self.source.head(vgroup).await,
                Task::Taken(vgroup, hashes) => self.sink.taken(vgroup, hashes).await.map(Report::Taken),
                Task::Store(database) => self.remote_wal.await_round(database).await.map(done),
                Task::Refresh => self.router.refresh().await.map(|_| Report::Done),
                Task::RefreshLeader(vgroup) => self.drops.refresh_as_leader(vgroup).await.map(done),
            }
        })
    }
}
