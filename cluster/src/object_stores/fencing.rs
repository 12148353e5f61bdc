//! Finds out whether this cluster was replaced, by a promoted standby or by a takeover of its remote WAL.
//!
//! The successor says so in the object store. The finding is kept in the catalog, where all dnodes see it, and where it
//! outlasts a restart without the store.

use std::collections::BTreeSet;
use std::time::Duration;

use model::recovery::archival::ArchivalChange;
use model::{Result, feature_level};

use super::ObjectStores;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The longest that an unreachable store delays a start or a promotion.
const STORE_WAIT: Duration = Duration::from_secs(3);

impl ObjectStores {
    /// Looks for a successor before the dnode admits clients.
    pub(crate) async fn check_successors_at_startup(&self) {
        let _ = tokio::time::timeout(STORE_WAIT, self.check_successors(true)).await;
    }

    /// Looks for a successor periodically, until the job is cancelled.
    pub(crate) async fn watch_successors(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.check_successors(false).await;
        }
    }

    async fn check_successors(&self, is_starting: bool) {
        let catalog = self.context.catalog();
        let urls: BTreeSet<&String> = catalog.recovery.archives.values().map(|archive| &archive.url).collect();
        // The archiver raises the alert for a store that fails.
        futures::future::join_all(urls.into_iter().map(|url| self.check_successor(url, is_starting))).await;
    }

    async fn check_successor(&self, url: &str, is_starting: bool) -> Result<()> {
        let (archive, catalog) = (self.open_store(url)?, self.context.catalog());
        let is_remote_wal =
            catalog.remote_wals.keys().filter_map(|id| catalog.recovery.archives.get(id)).any(|own| own.url == url);
        // At other times, each commit round checks the owner.
        let was_replaced = catalog.successors.contains_key(url);
        if is_remote_wal && (is_starting || was_replaced) {
            self.check_store_owner(&archive).await?;
        }
        match archive.find_promotion(catalog.cluster_id).await? {
            None if !was_replaced => Ok(()),
            successor => self.record_successor(url, successor).await,
        }
    }

    pub(super) async fn record_successor(&self, url: &str, successor: Option<u64>) -> Result<()> {
        let catalog = self.context.catalog();
        if catalog.level >= feature_level::TAKEOVERS && catalog.successors.get(url).copied() != successor {
            self.router.apply_recovery_change(ArchivalChange::Replaced(url.to_owned(), successor).into()).await?;
        }
        Ok(())
    }

    /// Tells the cluster `source`, through its store, that this one replaces it. Returns whether that has worked.
    /// Otherwise it keeps trying in the background, until shutdown.
    pub(crate) async fn fence_source(&self, url: &str, source: u64) -> bool {
        let (Ok(archive), own) = (self.open_store(url), self.context.catalog().cluster_id) else { return false };
        if let Ok(Ok(())) = tokio::time::timeout(STORE_WAIT, archive.record_promotion(source, own)).await {
            return true;
        }
        self.context.spawn_service("fencing", async move {
            while archive.record_promotion(source, own).await.is_err() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        });
        false
    }
}
