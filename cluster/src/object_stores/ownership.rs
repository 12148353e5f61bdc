//! Tells this cluster from its copies, by a token that it renews in its catalog and in its object stores.
//!
//! See docs/decisions/0033-one-owner-for-a-store.md.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use archive::{Archive, Marker, OwnerCheck};
use futures::future::BoxFuture;
use model::catalog::Catalog;
use model::recovery::ownership::{OwnerToken, OwnershipChange, WithholdReason};
use model::{Error, Result, fail};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::{DnodeContext, format_with_hint};
use crate::routing::Router;

/// The interval at which the token is renewed in the stores that are in use.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// Checks and renews this cluster's ownership of its stores.
pub(crate) struct OwnershipGuard {
    process: u64,
    /// The stores in which this process has renewed the token.
    renewed: Mutex<BTreeSet<String>>,
    /// The time until which a running original gets to renew its token first.
    deferred_until: OnceLock<Instant>,
    /// The stores to withhold before the next write.
    pub(super) pending: Mutex<BTreeSet<String>>,
    router: Arc<Router>,
    context: Arc<DnodeContext>,
}

/// Returns the messages of the alert `owner`.
pub(crate) fn list_ownership_problems(catalog: &Catalog) -> Vec<String> {
    let mut urls = catalog.list_configured_stores();
    urls.extend(super::list_recent_stores(catalog));
    let errors = urls.into_iter().filter_map(|url| catalog.store_ownership.check(url).err());
    // A fenced cluster has an alert of its own, and cannot claim a store.
    errors.filter(|_| catalog.successors.is_empty()).map(|error| format_with_hint(&error)).collect()
}

impl OwnershipGuard {
    pub(super) fn new(context: &Arc<DnodeContext>, router: &Arc<Router>) -> Arc<Self> {
        Arc::new(Self {
            process: context.world.randomness.id(),
            renewed: Mutex::default(),
            deferred_until: OnceLock::new(),
            pending: Mutex::default(),
            router: Arc::clone(router),
            context: Arc::clone(context),
        })
    }

    /// Returns whether the catalog knows no reason against writing to a store.
    pub(crate) fn owns(&self, url: &str) -> bool {
        !self.context.catalog().store_ownership.withheld.contains_key(url)
    }

    /// Holds back all writes until a running original must have renewed its token. The copy of a running server has the
    /// current token too.
    pub(crate) fn defer_to_original(&self) {
        self.deferred_until.get_or_init(|| Instant::now() + RENEWAL_INTERVAL * 3 / 2);
    }

    /// Commits a new token, and returns a marker with it.
    pub(crate) async fn issue_marker(&self) -> Result<Marker> {
        self.router.apply_recovery_change(OwnershipChange::Renew(self.process).into()).await?;
        let catalog = self.context.catalog();
        let token = catalog
            .store_ownership
            .find_token(self.process)
            .ok_or_else(|| Error::internal("a token was not recorded"))?;
        let follows = catalog.recovery.standby.as_ref().map(|standby| standby.cluster);
        Ok(Marker { token, url: String::new(), time_ms: self.context.wall_clock_ms(), place: 0, follows })
    }

    /// Writes the result of [`Self::issue_marker`] to a store.
    pub(crate) async fn write_marker(&self, archive: &Archive, marker: Marker) -> Result<()> {
        let marker = Marker { url: archive.url().to_owned(), ..marker };
        archive.write_marker(self.context.catalog().cluster_id, &marker).await?;
        self.renewed.lock().insert(marker.url);
        Ok(())
    }

    /// Renews the token in a store, so that all earlier copies of this cluster lose it.
    pub(crate) async fn renew(&self, archive: &Archive) -> Result<()> {
        archive.check_marker().await?;
        self.write_marker(archive, self.issue_marker().await?).await
    }

    /// Renews the token in a store, unless this process has done so before.
    pub(super) async fn renew_once(&self, archive: &Archive) -> Result<()> {
        if self.renewed.lock().contains(archive.url()) { Ok(()) } else { self.renew(archive).await }
    }

    /// Records that this cluster may not write to these stores.
    pub(crate) async fn withhold(&self, urls: BTreeSet<String>, reason: WithholdReason) -> Result<()> {
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::OnlyOwnersWrite.is_broken() {
            return Ok(());
        }
        self.router.apply_recovery_change(OwnershipChange::Withhold(urls, reason).into()).await.map(drop)
    }

    /// Gives up a store in which another copy of this cluster has written, and fails.
    pub(crate) async fn yield_to_copy(&self, url: &str) -> Result<()> {
        let catalog = self.context.catalog();
        let mut urls = BTreeSet::from([url.to_owned()]);
        // A directory that is outdated from its start must not take the stores that its original has not visited since.
        if self.renewed.lock().is_empty() && catalog.list_configured_stores().contains(url) {
            urls.extend(catalog.stores.marked.iter().map(|store| store.url.clone()));
        }
        urls.retain(|url| self.owns(url));
        self.withhold(urls, WithholdReason::OtherCopy).await?;
        self.context.catalog().store_ownership.check(url)
    }

    async fn has_issued(&self, token: OwnerToken) -> Result<bool> {
        let known = &self.context.catalog().store_ownership;
        // A cluster that shuts down may have no leader to ask.
        if self.context.stopping.load(Ordering::Acquire) {
            return Ok(known.has_issued(token) || known.find_token(token.process).is_some());
        }
        Ok(known.has_issued(token) || self.router.refresh().await?.store_ownership.has_issued(token))
    }
}

impl OwnerCheck for OwnershipGuard {
    fn check_owner<'a>(&'a self, url: &'a str, token: Option<OwnerToken>) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            #[cfg(test)]
            if crate::tests::simulation::rules::SafetyRule::OnlyOwnersWrite.is_broken() {
                return Ok(());
            }
            let pending = self.pending.lock().clone();
            if !pending.is_empty() {
                self.withhold(pending, WithholdReason::OtherCopy).await?;
                self.pending.lock().clear();
            }
            self.context.catalog().store_ownership.check(url)?;
            let Some(token) = token else { return Ok(()) };
            if !self.has_issued(token).await? {
                self.yield_to_copy(url).await?;
                fail!(ObjectInUse, "a copy of this cluster has written to {url}");
            }
            if token.process != self.process && self.deferred_until.get().is_some_and(|end| Instant::now() < *end) {
                fail!(
                    CannotConnectNow,
                    "the data directory is a copy, and waits to see whether its original still uses {url}"
                );
            }
            Ok(())
        })
    }
}
