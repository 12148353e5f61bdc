//! Opens object stores for this cluster.
//!
//! Before its first write to an object store, the cluster writes a marker there and records that in its catalog. From
//! then on a missing marker or a missing key is an error, until the operator starts over.

pub(crate) mod cache;
mod damage;
mod fencing;
pub(crate) mod ownership;
mod policies;
pub(crate) mod selection;
mod tokenless;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use archive::OwnerCheck;
use archive::{Archive, BLOB_BYTES, Lease, OwnerRecord, Throttle};
use model::recovery::RecoveryChange;
use model::recovery::ownership::WithholdReason;
use model::recovery::stores::MarkedStore;
use model::{Catalog, Error, Result, error};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::Settings;
use crate::context::DnodeContext;
use crate::object_stores::ownership::OwnershipGuard;
use crate::routing::Router;
use cache::StoreCache;

/// The number of maintenance rounds between two checks of the object stores, which is a minute by default.
const CHECK_ROUNDS: u32 = 60;

/// The number of maintenance rounds before a failed check of the object stores is repeated.
const RECHECK_ROUNDS: u32 = 2;

/// Opens object stores, verifies that they belong to this cluster, and limits the transfers to them.
pub(crate) struct ObjectStores {
    cache: StoreCache,
    /// The Kafka topics in front of stores, by the URL of the store.
    topics: parking_lot::Mutex<std::collections::BTreeMap<String, Arc<archive::WalTopic>>>,
    pub(crate) ownership: Arc<OwnershipGuard>,
    pub(crate) damage: damage::DamagedPages,
    pub(crate) throttle: Throttle,
    /// Limits how many blobs of log entries are held in memory for transfers. It is separate from `throttle`, so that a
    /// large backup cannot make a WAL archive lag.
    pub(crate) shipping: Semaphore,
    router: Arc<Router>,
    pub(crate) context: Arc<DnodeContext>,
}

impl ObjectStores {
    pub(crate) fn new(context: &Arc<DnodeContext>, router: &Arc<Router>, cache: StoreCache) -> Arc<Self> {
        Arc::new(Self {
            cache,
            topics: Default::default(),
            damage: Default::default(),
            ownership: OwnershipGuard::new(context, router),
            throttle: Throttle::new(blobs_in_memory(&context.settings), context.settings.backup_bytes_per_second),
            shipping: Semaphore::new(blobs_in_memory(&context.settings)),
            router: Arc::clone(router),
            context: Arc::clone(context),
        })
    }

    /// Opens the object store at `url`. If the cluster has written there before, the handle expects the marker object
    /// that the cluster left, which reveals an emptied or unmounted store.
    pub(crate) fn open_store(&self, url: &str) -> Result<Archive> {
        let archive = self.cache.open(&self.context.world, &self.context.settings, url)?;
        let catalog = self.context.catalog();
        let topic =
            catalog.wal_topics.get(archive.url()).map(|topic| self.open_topic(archive.url(), topic)).transpose()?;
        let archive = archive.with_topic(topic).with_owner_check(Arc::<OwnershipGuard>::downgrade(&self.ownership));
        Ok(match catalog.stores.get(archive.url()) {
            Some(store) => archive.expecting_marker(catalog.cluster_id, store.key),
            None => archive,
        })
    }

    fn open_topic(&self, store: &str, url: &str) -> Result<Arc<archive::WalTopic>> {
        let mut topics = self.topics.lock();
        if topics.get(store).is_none_or(|known| known.url() != url) {
            topics.insert(store.to_owned(), archive::WalTopic::new(url)?);
        }
        Ok(Arc::clone(&topics[store]))
    }

    /// Closes the Kafka topics that are no longer in use.
    pub(crate) fn forget_topics(&self, catalog: &Catalog) {
        self.topics.lock().retain(|store, _| catalog.wal_topics.contains_key(store));
    }

    /// Returns the messages of the alert `kafka`.
    pub(crate) fn list_topic_problems(&self) -> Vec<String> {
        let errors: Vec<Error> = self.topics.lock().values().filter_map(|topic| topic.copy_error()).collect();
        errors
            .iter()
            .map(|error| format!("a remote WAL is not being copied from Kafka to its object store: {error}"))
            .collect()
    }

    /// Runs a short request to the store at `url`, and fails with 58030 after [`Self::store_timeout`].
    pub(crate) async fn with_timeout<T>(&self, url: &str, request: impl Future<Output = Result<T>>) -> Result<T> {
        timeout(self.store_timeout(), request)
            .await
            .map_err(|_| error!(IoError, "object store {url} is not responding"))?
    }

    /// Opens an object store for writing. On first use, writes the marker object by which the cluster later recognizes
    /// the store.
    pub(crate) async fn open_writable_store(&self, url: &str) -> Result<Archive> {
        let archive = self.open_store(url)?;
        let catalog = self.context.catalog();
        catalog.store_ownership.check(archive.url())?;
        match catalog.stores.get(archive.url()) {
            Some(store) if store.key == archive.key_id() => {
                return self.ownership.renew_once(&archive).await.map(|()| archive);
            }
            // An unencrypted object store may start using a key.
            Some(_) => archive.check_writable().await?,
            None => check_unmarked_store(&archive, &catalog).await?,
        }
        self.check_token(&archive).await?;
        self.write_store_marker(url).await
    }

    /// Opens a store for cold runs. A cluster that does not own it may still add runs under a root of its own.
    pub(crate) async fn open_cold_store(&self, url: &str) -> Result<Archive> {
        let archive = self.open_store(url)?;
        match self.open_writable_store(url).await {
            Err(_) if !self.ownership.owns(archive.url()) => Ok(archive.as_guest()),
            opened => Ok(opened?.as_guest()),
        }
    }

    /// Opens a store for a backup, and renews the token there. `ObjectInUse` would be retried, so a refusal is 55000.
    pub(crate) async fn open_backup_store(&self, url: &str) -> Result<Archive> {
        let archive = self.open_store(url)?;
        let catalog = self.context.catalog();
        let refuse =
            |error: Error| error!(ObjectNotInPrerequisiteState, "{}", crate::context::format_with_hint(&error));
        // The backups of a replaced cluster must not look newer than those of its successor.
        if let Some(error) = catalog.fenced_error() {
            let found = archive.list_backups(Vec::new()).await?;
            let is_shared = found
                .iter()
                .filter_map(archive::ListedBackup::complete)
                .any(|backup| backup.cluster != catalog.cluster_id);
            if is_shared || catalog.list_configured_stores().contains(archive.url()) {
                return Err(refuse(error.with_hint("Back up to a new prefix")));
            }
        }
        let renewed = async {
            let archive = self.open_writable_store(url).await?;
            self.ownership.renew(&archive).await.map(|()| archive)
        };
        renewed.await.map_err(|error| if self.ownership.owns(archive.url()) { error } else { refuse(error) })
    }

    /// Keeps a rehearsal out of every store that the real cluster has written to.
    pub(crate) async fn withhold_if_rehearsed(&self, archive: &Archive) -> Result<()> {
        for &reason in self.context.catalog().store_ownership.withheld.values() {
            if let WithholdReason::Rehearsal(source) = reason
                && archive.has_marker(source).await?
            {
                return self.ownership.withhold([archive.url().to_owned()].into(), reason).await;
            }
        }
        Ok(())
    }

    /// Checks the token in a store, which may lack the marker, or be new to this catalog.
    pub(crate) async fn check_token(&self, archive: &Archive) -> Result<()> {
        let catalog = self.context.catalog();
        if catalog.stores.get(archive.url()).is_none() {
            self.withhold_if_rehearsed(archive).await?;
        }
        let marker = archive.read_marker(catalog.cluster_id).await?;
        self.ownership.check_owner(archive.url(), marker.map(|marker| marker.token)).await
    }

    /// Registers the object store at `url` with this cluster, without checking for earlier contents.
    ///
    /// Writes the marker object by which the cluster recognizes the store. Then records the URL and the id of this
    /// dnode's encryption key in the catalog.
    pub(crate) async fn write_store_marker(&self, url: &str) -> Result<Archive> {
        let archive = self.cache.open(&self.context.world, &self.context.settings, url)?;
        self.ownership.write_marker(&archive, self.ownership.issue_marker().await?).await?;
        let store = MarkedStore { url: archive.url().to_owned(), key: archive.key_id() };
        self.router.apply_recovery_change(RecoveryChange::MarkStore(store)).await?;
        tracing::info!(
            url = archive.url(),
            encrypted = archive.is_encrypted(),
            "wrote the cluster marker to an object store"
        );
        self.open_store(url)
    }

    /// Keeps `backup delete` from removing a backup and its log while the returned lease is held.
    pub(crate) async fn pin_backup(&self, archive: &Archive, backup: &str) -> Lease {
        archive.pin(backup, self.context.world.randomness.id(), self.context.wall_clock_ms()).await
    }

    /// Periodically checks that this dnode can write to the object stores in use, and records the result in the
    /// catalog. Without this check, a dnode that hosts only followers would notice a problem only after becoming a
    /// leader.
    pub(crate) async fn monitor_stores(&self) {
        loop {
            let catalog = self.context.catalog();
            let mut failure = None;
            for url in stores_in_use(&catalog).into_iter().filter(|_| !self.context.is_arbitrator()) {
                let checked =
                    self.with_timeout(url, async { self.open_store(url)?.as_guest().check_writable().await }).await;
                failure = failure.or(checked.err().map(|error| error.to_string()));
            }
            let rounds = if failure.is_some() { RECHECK_ROUNDS } else { CHECK_ROUNDS };
            let known = catalog.stores.unusable.get(&self.context.dnode());
            if !known.zip(failure.as_ref()).map_or(known == failure.as_ref(), |(old, new)| is_same_failure(old, new)) {
                // If this fails, it is recorded after the next check.
                let _ = self
                    .router
                    .apply_recovery_change(RecoveryChange::StoreUnusable(self.context.dnode(), failure))
                    .await;
            }
            tokio::time::sleep(self.context.job_interval() * rounds).await;
        }
    }

    /// Checks that this cluster is still the one allowed to write the remote WAL in an object store, and returns the
    /// record that says so. Fails if another cluster has taken over or there is no such record.
    pub(crate) async fn check_store_owner(&self, archive: &Archive) -> Result<OwnerRecord> {
        match archive.list_owners().await?.pop() {
            Some(last) if last.cluster == self.context.catalog().cluster_id => Ok(last),
            Some(heir) => {
                // If this fails, it is recorded after the next check.
                let _ = self.record_successor(archive.url(), Some(heir.cluster)).await;
                Err(fenced_error(archive, heir))
            }
            None => Err(error!(IoError, "the remote WAL is missing from {}", archive.url())
                .with_hint("Mount the object store. If it was emptied, set WAL_REMOTE to '' and back to the URL")),
        }
    }

    /// Returns how long to wait for an object store to respond, for example when transferring one blob. The default is
    /// 30 s.
    pub(crate) fn store_timeout(&self) -> Duration {
        Duration::from_millis(self.context.settings.leader_wait_ms) * 3
    }

    /// Returns whether this dnode encrypts its backups and WAL archives.
    pub(crate) fn has_key(&self) -> bool {
        self.cache.key.is_some()
    }
}

/// Checks an object store that has no marker object of this cluster. Older releases wrote no marker, so the cluster may
/// already be using the store.
///
/// If the catalog lists WAL archives in the store, at least one must still be there. Otherwise, if the cluster has
/// taken backups, this dnode must have the encryption key of the store's last backup.
async fn check_unmarked_store(archive: &Archive, catalog: &Catalog) -> Result<()> {
    let mut failure = None;
    for state in catalog.recovery.archives.values().filter(|state| state.url == archive.url() && state.segments > 0) {
        match archive.resume_timeline(state.timeline, state.segments - 1).await {
            Ok(_) => return Ok(()),
            Err(error) => failure = Some(error),
        }
    }
    match failure {
        Some(error) => Err(error),
        None if catalog.recovery.backed_up.is_empty() => Ok(()),
        None => archive.check_key_of_last_backup().await,
    }
}

/// Returns whether two error messages describe the same failure. Ignores words that contain digits, such as durations
/// and object names, which vary between attempts.
pub(crate) fn is_same_failure(one: &str, other: &str) -> bool {
    let is_text = |word: &&str| !word.bytes().any(|byte| byte.is_ascii_digit());
    one.split(' ').filter(is_text).eq(other.split(' ').filter(is_text))
}

/// Returns the URLs of the object stores of WAL archives, backup schedules and cold runs. Omits stores in which the
/// cluster has not yet written its marker object.
pub(crate) fn stores_in_use(catalog: &Catalog) -> BTreeSet<&str> {
    catalog.list_configured_stores().into_iter().filter(|url| catalog.stores.get(url).is_some()).collect()
}

/// Returns the stores in use, and the last few others, such as those of manual backups. A start takes these stores, so
/// a running cluster must defend the same ones against its copies.
pub(crate) fn list_recent_stores(catalog: &Catalog) -> BTreeSet<&str> {
    const OTHERS_MAX: usize = 8;
    let others = catalog.stores.marked.iter().rev().take(OTHERS_MAX).map(|store| store.url.as_str());
    others.chain(stores_in_use(catalog)).collect()
}

/// Returns the 55006 error which reports that another cluster has taken over the remote WAL.
pub(crate) fn fenced_error(archive: &Archive, heir: OwnerRecord) -> Error {
    error!(ObjectInUse, "cluster {:016x} has taken over the remote WAL in {}", heir.cluster, archive.url())
        .with_hint("Connect to that cluster, and stop this one")
}

/// Returns how many blobs a transfer may hold in memory, in proportion to the memtable budget.
fn blobs_in_memory(settings: &Settings) -> usize {
    (settings.memtable_bytes / 16 / BLOB_BYTES as u64).clamp(1, 4) as usize
}
