//! Performs the disaster recovery tasks that are addressed to this dnode.

use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use model::{Result, error};

use super::JobRunner;
use crate::peers::recovery::{RecoveryTask, TaskResponse};
use crate::tasks::{TaskHandler, not_leader_error};

impl JobRunner {
    /// Performs a task for another dnode. Fails if this dnode is still starting or shuts down first.
    pub(crate) async fn answer_task(&self, task: RecoveryTask) -> Result<TaskResponse> {
        if !self.started.load(Ordering::Acquire) {
            return Err(error!(CannotConnectNow, "the dnode is starting"));
        }
        let report = self.context.unless_stopping(self.perform(task)).await;
        report.unwrap_or_else(|| Err(error!(AdminShutdown, "the dnode is shutting down")))
    }
}

impl TaskHandler for JobRunner {
    /// Performs a task on this dnode. The future is boxed because tasks can start other tasks recursively.
    fn perform(&self, task: RecoveryTask) -> BoxFuture<'_, Result<TaskResponse>> {
        let done = |()| TaskResponse::Done;
        Box::pin(async move {
            if needs_mnode_leader(&task) && !self.context.runs_cluster_jobs() {
                return Err(not_leader_error(()));
            }

            match task {
                RecoveryTask::InspectLog(vgroup, after) => {
                    self.shipper.report_log_position(vgroup, after).await.map(TaskResponse::Seen)
                }
                RecoveryTask::AckReader(vgroup, ack) => self
                    .vnodes
                    .require_replica(vgroup)?
                    .propose_reader_ack(ack, self.context.deadline())
                    .await
                    .map(done)
                    .map_err(not_leader_error),
                RecoveryTask::UploadLog { url, timeline, cut: number, after, reach } => {
                    self.shipper.upload_segment_entries(&url, (timeline, number), after, reach).await
                }
                RecoveryTask::Export(attempt, vgroups) => self.backups.export_vnodes(attempt, vgroups).await.map(done),
                RecoveryTask::Upload(attempt, bounds, before) => {
                    self.progress
                        .while_transaction_open(
                            attempt.transaction,
                            self.backups.upload_vnodes(attempt, bounds, before),
                        )
                        .await
                }
                RecoveryTask::Replay { vgroup, source, log } => {
                    self.standby.replay_archived_log(vgroup, source, &log).await.map(done)
                }
                RecoveryTask::WriteSegment(database) => self.archiver.force_segment(database).await.map(done),
                RecoveryTask::CatchUp => {
                    Ok(if self.standby.advance_standby().await? { TaskResponse::Done } else { TaskResponse::Behind })
                }
                RecoveryTask::Cold(task) => Box::pin(self.cold.perform(task)).await,
                RecoveryTask::UploadTables(vgroup, upload) => {
                    Box::pin(self.backups.upload_tables(vgroup, upload)).await
                }
                RecoveryTask::Progress => Ok(TaskResponse::Progress(self.progress.local_progress())),
                RecoveryTask::ExportChanges(vgroup, pull) => {
                    self.source.export_page(vgroup, *pull).await.map(TaskResponse::Given)
                }
                RecoveryTask::AwaitSink(vgroup) => self.source.await_sink_position(vgroup).await.map(done),
                RecoveryTask::AwaitDefinitions(link, index) => {
                    self.links.definition_acks.await_local(link, index).await.map(done)
                }
                RecoveryTask::ClaimLink(claim) => {
                    Box::pin(self.links.owners.handle_claim(claim)).await.map(TaskResponse::LinkOwner)
                }
                RecoveryTask::AwaitSoleSink(cluster, position) => {
                    self.links.owners.await_sole_sink(cluster, position).await.map(done)
                }
                RecoveryTask::Pairing(vgroup) => self.links.report_link_state(vgroup).await,
                RecoveryTask::AdvanceClock(vgroup, version) => {
                    self.links.advance_vgroup_clock(vgroup, version).await.map(done)
                }
                RecoveryTask::Head(vgroup) => self.source.report_log_head(vgroup).await,
                RecoveryTask::SinkProgress(vgroup, hashes) => {
                    self.sink.report_sink_position(vgroup, hashes).await.map(TaskResponse::Taken)
                }
                RecoveryTask::AwaitRemoteWal(database) => self.remote_wal.await_commit_round(database).await.map(done),
                RecoveryTask::Refresh => self.router.refresh().await.map(|_| TaskResponse::Done),
                RecoveryTask::RefreshLeader(vgroup) => self.drops.refresh_as_leader(vgroup).await.map(done),
            }
        })
    }
}

/// Returns whether only the leader of the mnodes may perform a task.
fn needs_mnode_leader(task: &RecoveryTask) -> bool {
    matches!(
        task,
        RecoveryTask::WriteSegment(_)
            | RecoveryTask::CatchUp
            | RecoveryTask::AwaitRemoteWal(_)
            | RecoveryTask::ClaimLink(_)
            | RecoveryTask::AwaitSoleSink(..)
    )
}
