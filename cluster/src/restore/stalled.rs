//! Reports restores that make no progress, and fails those that need a dnode that stays unreachable.

use model::{Catalog, error};
use tokio::time::Instant;

use super::RestoreService;
use crate::backup::progress::JOB_RETRY_TIMEOUT;
use crate::catalog::recovery::restores;

impl RestoreService {
    /// Returns a message for each restore that is waiting for a dnode or is being retried on this dnode.
    pub(crate) fn stalled_restores(&self, catalog: &Catalog) -> Vec<String> {
        let mut stalled = Vec::new();
        for (transaction, restore) in restores(catalog) {
            if let Some(why) =
                catalog.restore_obstacle(&restore.slice).or_else(|| self.progress.current_failure(transaction))
            {
                stalled.push(format!("the restore of \"{}\" makes no progress: {why}", restore.slice.database.name));
            }
        }
        stalled
    }

    /// Fails a restore that has waited too long for a dnode. Runs on the leader of the mnode group.
    pub(crate) async fn enforce_deadline(&self, transaction: u64) {
        let mut unblocked = Instant::now();
        loop {
            let catalog = self.context.catalog();
            let Some((_, restore)) = restores(&catalog).find(|(id, _)| *id == transaction) else { return };
            match catalog.restore_obstacle(&restore.slice) {
                None => unblocked = Instant::now(),
                Some(why) if unblocked.elapsed() > JOB_RETRY_TIMEOUT => {
                    let name = &restore.slice.database.name;
                    let error = error!(CannotConnectNow, "could not restore database \"{name}\": {why}")
                        .with_hint("Start the dnode, or ask for fewer replicas: WITH (REPLICA = 1)");
                    self.progress.fail_job(transaction, error).await;
                }
                Some(_) => {}
            }
            tokio::time::sleep(self.context.job_interval()).await;
        }
    }
}
