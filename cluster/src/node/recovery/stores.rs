//! Opens stores for this cluster. Before its first write to a store, the cluster leaves a mark there and records that in its catalog.
//! From then on a missing mark or a missing key is a failure, until the operator starts over.

use std::collections::BTreeSet;
use std::sync::Arc;

use archive::{Archive, Lease};
use model::recovery::RecoveryChange;
use model::stores::MarkedStore;
use model::{Catalog, Result, error, level};
use tokio::time::timeout;

use crate::node::Node;

/// The rounds of background work between two checks of the stores: a minute by default, and less after a failure.
const CHECK_ROUNDS: u32 = 60;
const RECHECK_ROUNDS: u32 = 2;

impl Node {
    /// Opens the store at `url`. If the cluster has marked it, the result checks the mark.
    pub(crate) fn archive(&self, url: &str) -> Result<Archive> {
        let (archive, catalog) = (self.recovery.archive(&self.world, &self.settings, url)?, self.catalog());
        Ok(match catalog.stores.get(archive.url()) {
            Some(store) => archive.expecting_mark(catalog.cluster_id, store.key),
            None => archive,
        })
    }

    /// Opens a store for writing, and marks it on first use.
    pub(super) async fn writable_store(self: &Arc<Self>, url: &str) -> Result<Archive> {
        let (archive, catalog) = (self.archive(url)?, self.catalog());
        match catalog.stores.get(archive.url()) {
            _ if catalog.level < level::STORE_MARKS => return Ok(archive),
            Some(store) if store.key == archive.key_id() => return Ok(archive),
            // A key may be added to a store that had none.
            Some(_) => archive.check_writable().await?,
            None => check_unmarked(&archive, &catalog).await?,
        }
        self.mark_store(url).await
    }

    /// Opens the store that `WAL_ARCHIVE` or `WAL_REMOTE` names. Starts over there if a failing archive was ended before.
    pub(super) async fn store_for_archive(self: &Arc<Self>, url: &str) -> Result<Archive> {
        let archive = self.archive(url)?;
        if self.catalog().stores.abandoned.contains(archive.url()) { self.mark_store(url).await } else { Ok(archive) }
    }

    /// Accepts a store as it is now, with this dnode's key, whatever the cluster wrote there before.
    pub(super) async fn mark_store(self: &Arc<Self>, url: &str) -> Result<Archive> {
        let (archive, catalog) = (self.recovery.archive(&self.world, &self.settings, url)?, self.catalog());
        if catalog.level >= level::STORE_MARKS {
            archive.write_mark(catalog.cluster_id).await?;
            let store = MarkedStore { url: archive.url().to_owned(), key: archive.key_id() };
            self.record(RecoveryChange::MarkStore(store)).await?;
            tracing::info!(url = archive.url(), encrypted = archive.is_encrypted(), "the cluster has marked a store");
        }
        self.archive(url)
    }

    /// Keeps `backup delete` away from a backup and its log for as long as the result lives.
    pub(super) async fn pin_backup(&self, archive: &Archive, backup: &str) -> Lease {
        archive.pin(backup, self.world.randomness.id(), self.time_ms()).await
    }
}

/// Checks a store that has no mark yet against the catalog, since an older version may have written to it.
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

/// Whether two messages differ only in words with digits, such as durations and the names of objects.
pub(super) fn is_same_failure(one: &str, other: &str) -> bool {
    let is_text = |word: &&str| !word.bytes().any(|byte| byte.is_ascii_digit());
    one.split(' ').filter(is_text).eq(other.split(' ').filter(is_text))
}

/// Returns the marked stores that the cluster goes on writing to.
pub(super) fn stores_in_use(catalog: &Catalog) -> BTreeSet<&str> {
    let archives = catalog.recovery.archives.values().map(|own| own.url.as_str());
    let schedules = catalog.backup_schedules.values().map(|own| own.options.url.as_str());
    archives.chain(schedules).filter(|url| catalog.stores.get(url).is_some()).collect()
}

/// Keeps the catalog informed whether this dnode can use these stores. One that leads nothing would find out only when it is needed.
pub(super) async fn keep_checking(node: &Arc<Node>) {
    loop {
        let (catalog, mut failure) = (node.catalog(), None);
        for url in stores_in_use(&catalog) {
            let checked = timeout(node.store_patience(), async { node.archive(url)?.check_writable().await }).await;
            let checked = checked.unwrap_or_else(|_| Err(error!(IoError, "{url} does not answer")));
            failure = failure.or(checked.err().map(|error| error.to_string()));
        }
        let rounds = if failure.is_some() { RECHECK_ROUNDS } else { CHECK_ROUNDS };
        let known = catalog.stores.unusable.get(&node.dnode());
        if !known.zip(failure.as_ref()).map_or(known == failure.as_ref(), |(old, new)| is_same_failure(old, new)) {
            // If this fails it is recorded after the next check.
            let _ = node.record(RecoveryChange::StoreUnusable(node.dnode(), failure)).await;
        }
        tokio::time::sleep(node.tick() * rounds).await;
    }
}
