//! Runs ALTER CLUSTER CLAIM STORE, and the statements that start over in an emptied store.
//!
//! The former owner may have continued this cluster's archives with other entries. So they start over, and a standby
//! that has rows of that owner keeps them.

use std::collections::BTreeSet;

use archive::{Archive, ListedBackup};
use futures::TryStreamExt;
use model::catalog::Catalog;
use model::recovery::backup::WARNING_PREFIX;
use model::recovery::ownership::{OwnershipChange, WithholdReason};
use model::recovery::{ArchiveEvent, RecoveryChange, TimelinePosition};
use model::{Result, fail};

use super::WalArchiver;
use super::log_shipping::split_log_blob;

impl WalArchiver {
    /// Claims the store at `url`, or all that are withheld. Returns the notices for the client.
    pub(crate) async fn claim_stores(&self, url: Option<&str>) -> Result<Vec<String>> {
        let catalog = self.router.refresh().await?;
        let withheld = catalog.store_ownership.withheld.keys().map(String::as_str);
        let urls: BTreeSet<&str> =
            url.map_or_else(|| withheld.chain(catalog.list_configured_stores()).collect(), |url| [url].into());
        let mut notes = Vec::new();
        for store_url in urls {
            match self.claim_store(store_url).await {
                Err(error) if url.is_none() && !catalog.list_configured_stores().contains(store_url) => {
                    notes.push(format!("{WARNING_PREFIX}skipped a store that no job uses: {error}"));
                }
                claimed => notes.extend(claimed?),
            }
        }
        Ok(notes)
    }

    async fn claim_store(&self, url: &str) -> Result<Vec<String>> {
        let archive = self.stores.open_store(url)?.as_guest();
        let url = archive.url();
        let catalog = self.context.catalog();
        catalog.fenced_error().map_or(Ok(()), Err)?;
        archive.check_writable().await?;
        let Some(reason) = self.find_withhold_reason(&archive).await? else {
            if catalog.stores.get(url).is_none() && !catalog.list_configured_stores().contains(url) {
                fail!(UndefinedObject, "this cluster has never written to {url}");
            }
            return Ok(vec![format!("this cluster already owns {url}")]);
        };
        self.take_ownership(&archive, reason).await
    }

    /// Returns why this cluster does not own a store, according to the catalog and the token that is there now.
    async fn find_withhold_reason(&self, archive: &Archive) -> Result<Option<WithholdReason>> {
        let marker = archive.read_marker(self.context.catalog().cluster_id).await?;
        let ownership = &self.router.refresh().await?.store_ownership;
        let is_stale = marker.is_some_and(|marker| !ownership.has_issued(marker.token));
        Ok(is_stale.then_some(WithholdReason::OtherCopy).or(ownership.withheld.get(archive.url()).copied()))
    }

    async fn take_ownership(&self, archive: &Archive, reason: WithholdReason) -> Result<Vec<String>> {
        let url = archive.url();
        // The reason must outlast the stale token, in case this is interrupted.
        self.stores.ownership.withhold([url.to_owned()].into(), reason).await?;
        self.stores.write_store_marker(url).await?;

        let catalog = self.context.catalog();
        let backups = archive.list_backups(Vec::new()).await?;
        let mut notes = vec![format!("this cluster now owns {url}")];
        let archives = || catalog.recovery.archives.iter().filter(|(_, state)| state.url == url);
        match reason {
            WithholdReason::Rehearsal(source) if !backups.is_empty() => {
                for replaced in
                    archive.list_succession(source).await?.into_iter().filter(|cluster| *cluster != catalog.cluster_id)
                {
                    notes.push(format!(
                        "{WARNING_PREFIX}cluster {replaced:016x} is fenced, and this one lacks its writes since the \
                         rehearsal. WITH (CLUSTER = '{replaced:016x}') restores them"
                    ));
                }
                archive.record_promotion(source, catalog.cluster_id).await?;
            }
            WithholdReason::Rehearsal(_) | WithholdReason::NewAddress => {}
            WithholdReason::OtherCopy => {
                notes.extend(record_divergences(archive, &catalog, &backups).await?);
                notes.push(
                    "run BACKUP CLUSTER now: until then, a restore can have databases of the other copy".to_owned(),
                );
                for (_, state) in archives() {
                    let reason = "another copy of this cluster has owned the store".to_owned();
                    let gap = ArchiveEvent::Gap { reason, timeline: self.context.world.randomness.id() };
                    self.router.apply_recovery_change(RecoveryChange::Archived(state.timeline, gap)).await?;
                }
            }
        }

        self.router.apply_recovery_change(OwnershipChange::Claim(url.to_owned()).into()).await?;
        tracing::warn!(url, ?reason, "claimed an object store");
        notes.extend(self.protection_notices(&Vec::from_iter(archives().map(|(id, _)| *id))).await);
        Ok(notes)
    }

    /// Opens the store for a `WAL_ARCHIVE` or `WAL_REMOTE` option. Turning a failing archive off and on starts over.
    pub(crate) async fn open_archive_store(&self, url: &str) -> Result<Archive> {
        let archive = self.stores.open_store(url)?;
        if self.context.catalog().stores.abandoned.contains(archive.url()) {
            self.start_over(url).await
        } else {
            Ok(archive)
        }
    }

    /// Treats a store as new, although it may have been emptied or have another key.
    pub(crate) async fn start_over(&self, url: &str) -> Result<Archive> {
        let archive = self.stores.open_store(url)?;
        // An emptied store has no owner.
        if let Some(reason) = self.find_withhold_reason(&archive).await?
            && archive.lacks_marker().await?
        {
            self.take_ownership(&archive.as_guest(), reason).await?;
        }
        self.stores.check_token(&archive).await?;
        self.stores.write_store_marker(url).await
    }
}

/// Marks the timelines with writes that this cluster may lack, for its standbys. Returns a warning for each.
async fn record_divergences(archive: &Archive, catalog: &Catalog, backups: &[ListedBackup]) -> Result<Vec<String>> {
    let mut manifests: Vec<_> = backups
        .iter()
        .filter_map(ListedBackup::complete)
        .filter(|backup| backup.cluster == catalog.cluster_id)
        .collect();
    manifests.sort_by_key(|backup| std::cmp::Reverse(backup.index));

    let mut seen = BTreeSet::new();
    let mut notes = Vec::new();
    for (backup, saved) in manifests
        .into_iter()
        .flat_map(|backup| backup.databases.iter().map(move |saved| (backup, saved)))
        .collect::<Vec<_>>()
    {
        let id = saved.slice.database.id;
        let Some(link) = saved.link.filter(|_| catalog.database_by_id(id).is_some() && seen.insert(id)) else {
            continue;
        };
        if has_unknown_writes(archive, catalog, link).await? {
            archive.record_divergence(link.timeline, *archive.segments_after(link).await?.end()).await?;
            notes.push(format!(
                "{WARNING_PREFIX}the other copy has archived writes to database \"{}\". A standby that has them stops \
                 following. TO TIMESTAMP '{}' WITH (BACKUP = '{}') restores them",
                saved.name(),
                archive::format_time_ms(archive.restorable_until(backup, saved).await?),
                backup.id
            ));
        }
    }
    Ok(notes)
}

async fn has_unknown_writes(archive: &Archive, catalog: &Catalog, link: TimelinePosition) -> Result<bool> {
    let state = catalog.recovery.archives.values().find(|state| state.timeline == link.timeline);
    let Some(last_segment) = state.and_then(|state| state.segments.checked_sub(1)) else { return Ok(true) };
    let search = async {
        let mut segments = archive.read_segments(
            link.timeline,
            archive.segments_after(TimelinePosition { cut: last_segment, ..link }).await?,
        );
        while let Some(segment) = segments.try_next().await? {
            if catalog.archival.is_stop_author(segment.author) {
                continue;
            }
            for blob in segment.stretches.into_iter().flat_map(|range| range.log).collect::<Vec<_>>() {
                let is_quiet =
                    |(_, entry): (_, bytes::Bytes)| entry.is_empty() || storage::entry::is_bookkeeping(&entry);
                if !split_log_blob(archive.read_blob(&blob).await?).all(|record| record.is_ok_and(is_quiet)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    };
    // The other copy may have deleted the segments.
    search.await.or_else(
        |error: model::Error| if error.state() == model::SqlState::DataCorrupted { Ok(true) } else { Err(error) },
    )
}
