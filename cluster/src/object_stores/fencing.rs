//! Finds out whether this cluster was replaced, by a promoted standby, a takeover of its remote WAL, or a copy.
//!
//! The successor says so in the object store. The finding is kept in the catalog, where all dnodes see it, and where it
//! outlasts a restart without the store.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use model::Result;
use model::recovery::archival::ArchivalChange;
use tokio::time::{Instant, timeout};

use super::ownership::RENEWAL_INTERVAL;
use super::{ObjectStores, list_recent_stores};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The longest that an unreachable store delays a start or a promotion.
const STORE_WAIT: Duration = Duration::from_secs(3);

impl ObjectStores {
    /// Looks for a successor and renews the token, before the dnode admits clients.
    pub(crate) async fn check_stores_at_startup(&self) {
        let _ = timeout(STORE_WAIT, self.check_successors(true)).await;
        self.renew_tokens(list_recent_stores(&self.context.catalog())).await;
    }

    /// Looks for a successor and renews the token periodically, until the job is cancelled.
    pub(crate) async fn watch_stores(&self) {
        let mut renewed_at = Instant::now();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.check_successors(false).await;
            if renewed_at.elapsed() >= RENEWAL_INTERVAL {
                renewed_at = Instant::now();
                self.renew_tokens(list_recent_stores(&self.context.catalog())).await;
            }
        }
    }

    /// Renews the token where that is possible. The jobs that use a store report its failures.
    async fn renew_tokens(&self, urls: BTreeSet<&str>) {
        if !self.context.catalog().successors.is_empty() {
            return;
        }
        let mut stores: Vec<_> = urls.into_iter().filter_map(|url| self.open_store(url).ok()).collect();
        // All are checked first, because one stale token can withhold them all.
        let mut checks =
            join_all(stores.iter().map(|store| timeout(STORE_WAIT, store.check_marker()))).await.into_iter();
        stores.retain(|_| checks.next() == Some(Ok(Ok(()))));
        if !stores.is_empty()
            && let Ok(marker) = self.ownership.issue_marker().await
        {
            join_all(
                stores.iter().map(|store| timeout(STORE_WAIT, self.ownership.write_marker(store, marker.clone()))),
            )
            .await;
        }
    }

    async fn check_successors(&self, is_starting: bool) {
        let catalog = self.context.catalog();
        let urls: BTreeSet<&String> = catalog.recovery.archives.values().map(|archive| &archive.url).collect();
        // The archiver raises the alert for a store that fails.
        join_all(urls.into_iter().map(|url| self.check_successor(url, is_starting))).await;
    }

    async fn check_successor(&self, url: &str, is_starting: bool) -> Result<()> {
        let archive = self.open_store(url)?;
        let catalog = self.context.catalog();
        let is_remote_wal =
            catalog.remote_wals.keys().filter_map(|id| catalog.recovery.archives.get(id)).any(|state| state.url == url);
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
        if catalog.successors.get(url).copied() != successor {
            self.router.apply_recovery_change(ArchivalChange::Replaced(url.to_owned(), successor).into()).await?;
        }
        Ok(())
    }

    /// Tells the cluster `source`, through its store, that this one replaces it. Returns whether that has worked.
    /// Otherwise it keeps trying in the background, until shutdown.
    pub(crate) async fn fence_source(&self, url: &str, source: u64) -> bool {
        let (Ok(archive), cluster) = (self.open_store(url), self.context.catalog().cluster_id) else { return false };
        if let Ok(Ok(())) = timeout(STORE_WAIT, archive.record_promotion(source, cluster)).await {
            return true;
        }
        self.context.spawn_service("fencing", async move {
            while archive.record_promotion(source, cluster).await.is_err() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        });
        false
    }
}
