//! Opens object stores for this cluster.
//!
//! Before its first write to an object store, the cluster writes a marker there and records that in its catalog. From
//! then on a missing marker or a missing key is an error, until the operator starts over.

use std::collections::BTreeSet;
use std::sync::Arc;

use archive::{Archive, Lease};
use model::recovery::RecoveryChange;
use model::stores::MarkedStore;
use model::{Catalog, Result, error, level};
use tokio::time::timeout;

use crate::node::Node;

/// The number of maintenance rounds between two checks of the object stores, which is a minute by default.
const CHECK_ROUNDS: u32 = 60;
/// The number of maintenance rounds before a failed check of the object stores is repeated.
const RECHECK_ROUNDS: u32 = 2;

impl Node {
    /// Opens the object store at `url`. If the cluster has written its marker there, the returned handle checks for it.
    pub(crate) fn archive(&self, url: &str) -> Result<Archive> {
        let (archive, catalog) = (self.recovery.archive(&self.world, &self.settings, url)?, self.catalog());
        Ok(match catalog.stores.get(archive.url()) {
            Some(store) => archive.expecting_mark(catalog.cluster_id, store.key),
            None => archive,
        })
    }

    /// Opens an object store for writing, and writes the cluster's marker on first use.
    pub(super) async fn writable_store(self: &Arc<Self>, url: &str) -> Result<Archive> {
        let (archive, catalog) = (self.archive(url)?, self.catalog());
        match catalog.stores.get(archive.url()) {
            _ if catalog.level < level::STORE_MARKS => return Ok(archive),
            Some(store) if store.key == archive.key_id() => return Ok(archive),
            // An unencrypted object store may start using a key.
            Some(_) => archive.check_writable().await?,
            None => check_unmarked(&archive, &catalog).await?,
        }
        self.mark_store(url).await
    }

    /// Opens the object store for a `WAL_ARCHIVE` or `WAL_REMOTE` option. Writes a new marker if a failing archive
    /// there was turned off earlier.
    pub(super) async fn store_for_archive(self: &Arc<Self>, url: &str) -> Result<Archive> {
        let archive = self.archive(url)?;
        if self.catalog().stores.abandoned.contains(archive.url()) { self.mark_store(url).await } else { Ok(archive) }
    }

    /// Writes and records the cluster's marker with this dnode's key. This accepts the object store in its current
    /// state, whatever the cluster wrote there before.
    pub(super) async fn mark_store(self: &Arc<Self>, url: &str) -> Result<Archive> {
        let (archive, catalog) = (self.recovery.archive(&self.world, &self.settings, url)?, self.catalog());
        if catalog.level >= level::STORE_MARKS {
            archive.write_mark(catalog.cluster_id).await?;
            let store = MarkedStore { url: archive.url().to_owned(), key: archive.key_id() };
            self.record(RecoveryChange::MarkStore(store)).await?;
            tracing::info!(
                url = archive.url(),
                encrypted = archive.is_encrypted(),
                "wrote the cluster marker to an object store"
            );
        }
        self.archive(url)
    }

    /// Keeps `backup delete` from removing a backup and its log while the returned lease is held.
    pub(super) async fn pin_backup(&self, archive: &Archive, backup: &str) -> Lease {
        archive.pin(backup, self.world.randomness.id(), self.time_ms()).await
    }
}

/// Checks an object store without a marker against the catalog, because an older version may have written to it.
async fn check_unmarked(archive: &Archive, catalog: &Catalog) -> Result<()> {
    let mut failure = None;
    for own in catalog.recovery.archives.values().filter(|own| own.url == archive.url() && own.cuts > 0) {
        match archive.resume(own.timeline, own.cuts - 1).await {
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

/// Returns whether two messages differ only in words that contain digits, such as durations and object names.
pub(super) fn is_same_failure(one: &str, other: &str) -> bool {
    let is_text = |word: &&str| !word.bytes().any(|byte| byte.is_ascii_digit());
    one.split(' ').filter(is_text).eq(other.split(' ').filter(is_text))
}

/// Returns the URLs of the marked object stores that WAL archives or backup schedules write to.
pub(super) fn stores_in_use(catalog: &Catalog) -> BTreeSet<&str> {
    let archives = catalog.recovery.archives.values().map(|own| own.url.as_str());
    let schedules = catalog.backup_schedules.values().map(|own| own.options.url.as_str());
    archives.chain(schedules).filter(|url| catalog.stores.get(url).is_some()).collect()
}

/// Periodically checks that this dnode can write to the object stores in use, and records the result in the catalog. A
/// dnode that leads nothing would otherwise notice a problem only when it takes over.
pub(super) async fn keep_checking(node: &Arc<Node>) {
    loop {
        let (catalog, mut failure) = (node.catalog(), None);
        for url in stores_in_use(&catalog) {
            let checked = timeout(node.store_patience(), async { node.archive(url)?.check_writable().await }).await;
            let checked = checked.unwrap_or_else(|_| Err(error!(IoError, "object store {url} is not responding")));
            failure = failure.or(checked.err().map(|error| error.to_string()));
        }
        let rounds = if failure.is_some() { RECHECK_ROUNDS } else { CHECK_ROUNDS };
        let known = catalog.stores.unusable.get(&node.dnode());
        if !known.zip(failure.as_ref()).map_or(known == failure.as_ref(), |(old, new)| is_same_failure(old, new)) {
            // If this fails, it is recorded after the next check.
            let _ = node.record(RecoveryChange::StoreUnusable(node.dnode(), failure)).await;
        }
        tokio::time::sleep(node.tick() * rounds).await;
    }
}
