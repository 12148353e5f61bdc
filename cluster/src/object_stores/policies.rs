//! Saves the cluster's recovery policies in the stores of its remote WALs.

use std::collections::BTreeMap;

use archive::policies::RecoveryPolicies;

use super::ObjectStores;

impl ObjectStores {
    /// Writes the policies whenever they change. Never returns.
    pub(crate) async fn keep_policies_saved(&self) {
        let mut changes = self.context.catalog.watch();
        let mut saved = BTreeMap::new();
        loop {
            let catalog = changes.borrow_and_update().clone();
            let policies = RecoveryPolicies::from(&*catalog);
            for (database, state) in &catalog.recovery.archives {
                // The archiver raises the alert for a store that fails.
                if catalog.remote_wals.contains_key(database)
                    && saved.get(&state.url) != Some(&policies)
                    && let Ok(archive) = self.open_store(&state.url)
                {
                    saved.remove(&state.url);
                    let written = archive.write_policies(catalog.cluster_id, &policies).await;
                    saved.extend(written.map(|()| (state.url.clone(), policies.clone())));
                }
            }
            tokio::time::timeout(self.context.job_interval(), changes.changed()).await.ok();
        }
    }
}
