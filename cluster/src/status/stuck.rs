//! Notices the moves, copies and jobs that make no progress.

use std::collections::BTreeMap;
use std::time::Duration;

use model::Catalog;
use model::catalog::moves::TransactionKind;
use model::plane::Status;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::StatusReporter;
use crate::catalog::moves::active_moves;

/// The number of maintenance rounds without progress after which an operation counts as stuck.
const STUCK_ROUNDS: u32 = 30;

/// A description of each running operation, with a number that changes whenever it advances.
type Progress = BTreeMap<String, u64>;

/// Remembers since when each running operation has not advanced.
#[derive(Default)]
pub(crate) struct ProgressWatch(Mutex<BTreeMap<String, (u64, Instant)>>);

impl ProgressWatch {
    fn update(&self, progress: Progress) {
        let mut known = self.0.lock();
        known.retain(|operation, (position, _)| progress.get(operation) == Some(position));
        for (operation, position) in progress {
            known.entry(operation).or_insert((position, Instant::now()));
        }
    }

    fn list_stuck(&self, limit: Duration) -> Vec<String> {
        let known = self.0.lock();
        known.iter().filter(|(_, (_, since))| since.elapsed() > limit).map(|(operation, _)| operation.clone()).collect()
    }
}

impl StatusReporter {
    /// Records how far the running operations have come.
    pub(super) async fn record_progress(&self, status: &Status) {
        let catalog = self.context.catalog();
        let mut progress = measure_moves(&catalog, status);

        // A compaction that has lent its permit, or waits for one, is not stuck while another makes progress.
        let own_dnode = self.context.dnode();
        for compaction in
            status.compacts.iter().filter(|compaction| compaction.started && compaction.dnode == own_dnode)
        {
            let name = format!("the compaction of vgroup {} on dnode {}", compaction.vgroup.0, compaction.dnode.0);
            progress.insert(name, self.storage.env.compacted_bytes() + compaction.finished);
        }
        for replica in self.vnodes.replicas() {
            for (receiver, (_, delivered)) in replica.group.transfers.in_progress() {
                let Some(member) = replica.group.members().remove(&receiver) else { continue };
                progress
                    .insert(format!("the copy of vgroup {} to dnode {}", replica.id().0, member.dnode.0), delivered);
            }
        }

        for (id, transaction) in &catalog.work.transactions {
            match transaction.purpose {
                TransactionKind::Backup(_) => {
                    let parts = self.restores.progress.cluster_progress().await;
                    let amount_done = parts.iter().filter(|part| part.transaction == *id).map(|part| part.done).sum();
                    progress.insert(format!("the backup of transaction {id}"), amount_done);
                }
                TransactionKind::DropDnode { dnode, .. } if catalog.work.moves.is_empty() => {
                    progress.insert(format!("the removal of dnode {}", dnode.0), 0);
                }
                _ => {}
            }
        }
        self.progress.update(progress);
    }

    /// Returns the message of an alert if any operation has not advanced for a long time.
    pub(super) fn describe_stuck_operations(&self) -> Option<String> {
        let stuck = self.progress.list_stuck(self.context.job_interval() * STUCK_ROUNDS);
        (!stuck.is_empty()).then(|| format!("there is no progress in {}. See SHOW TRANSACTIONS", stuck.join(", ")))
    }

    /// Returns the message of an alert if a copy that this dnode sends has failed, and its receiver is still behind.
    pub(super) fn describe_failed_copies(&self) -> Option<String> {
        let mut messages = Vec::new();
        for replica in self.vnodes.replicas().into_iter().filter(|replica| replica.group.is_leader()) {
            for (receiver, failure) in replica.group.transfers.failures() {
                let Some(member) = replica.group.members().remove(&receiver) else { continue };
                if !replica.group.list_successors().contains_key(&receiver) {
                    messages.push(format!(
                        "the copy of vgroup {} to dnode {} is in attempt {}, because {}",
                        replica.id().0,
                        member.dnode.0,
                        failure.attempts + 1,
                        failure.last_error
                    ));
                }
            }
        }
        (!messages.is_empty()).then(|| messages.join("; "))
    }
}

/// Returns the progress of the moves and splits that are not waiting for their turn.
fn measure_moves(catalog: &Catalog, status: &Status) -> Progress {
    let mut progress = Progress::new();
    for vgroup in active_moves(catalog) {
        if let Some((_, split)) = catalog.split_of(vgroup) {
            progress.insert(format!("the split of vgroup {}", vgroup.0), split.ready.len() as u64);
            continue;
        }

        // A new replica first receives bytes, and then applies the log. After that, only the votes are left to change.
        let running = &catalog.work.moves[&vgroup];
        let copying = status.moves.iter().find(|report| report.vgroup == vgroup && report.stage == "copy");
        let is_new = |dnode| running.created.iter().any(|replica| replica.dnode == dnode);
        let new_vnodes = status.vnodes.iter().filter(|vnode| vnode.vgroup == vgroup && is_new(vnode.dnode));
        let applied: u64 = new_vnodes.map(|vnode| vnode.applied).sum();

        let name = format!("the move of vgroup {} in transaction {}", vgroup.0, running.transaction);
        progress.insert(name, copying.map_or(0, |report| report.done + applied));
    }
    progress
}
