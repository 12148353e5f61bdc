//! Tells a copy from a move if the data directory comes from version 1.0.0, which wrote no tokens.

use archive::ListedBackup;
use model::Result;
use model::recovery::TimelinePosition;
use model::recovery::ownership::StoreOwnership;

use super::ObjectStores;
use super::ownership::RENEWAL_INTERVAL;
use crate::catalog::recovery::backups;

/// An archive that has been silent for longer has no writer to wait for.
const SILENCE_MAX_MS: i64 = 60_000;

impl ObjectStores {
    /// Withholds all stores if one shows that the original of this directory has gone on.
    pub(crate) async fn look_for_original(&self) {
        let catalog = self.context.catalog();
        // Otherwise the tokens tell.
        if catalog.store_ownership != StoreOwnership::default() {
            return;
        }

        let checks = super::list_recent_stores(&catalog)
            .into_iter()
            .map(|url| self.with_timeout(url, self.has_later_writes(url)));
        if futures::future::join_all(checks.collect::<Vec<_>>()).await.contains(&Ok(true)) {
            self.ownership.pending.lock().extend(catalog.stores.marked.iter().map(|store| store.url.clone()));
        }
    }

    async fn has_later_writes(&self, url: &str) -> Result<bool> {
        let archive = self.open_store(url)?.with_topic(None);
        let catalog = self.context.catalog();
        let found = archive.list_backups(Vec::new()).await?;
        let is_unknown = |backup: &archive::Manifest| {
            let mut times =
                backup.databases.iter().filter_map(|saved| catalog.recovery.backed_up.get(&saved.slice.database.id));
            backup.cluster == catalog.cluster_id
                && times.any(|known_ms| backup.moment.ended_ms > *known_ms)
                && backups(&catalog).all(|(_, open)| open.id != backup.id)
        };
        if found.iter().filter_map(ListedBackup::complete).any(is_unknown) {
            return Ok(true);
        }
        let Some(state) = catalog.recovery.archives.values().find(|state| state.url == url && state.segments > 0)
        else {
            return Ok(false);
        };
        let known = TimelinePosition { timeline: state.timeline, cut: state.segments - 1, edited: 0 };
        let read_end = || async {
            let last = archive.read_segment(known.timeline, *archive.segments_after(known).await?.end()).await?;
            let is_own = last.number == known.cut
                || state.authors.contains(&last.author)
                || catalog.archival.is_stop_author(last.author);
            Ok::<_, model::Error>((
                is_own,
                archive.idle_until(known.timeline, last.number).await?.unwrap_or(last.moment.ended_ms),
            ))
        };
        let (is_own, time_ms) = read_end().await?;
        if !is_own || time_ms < self.context.wall_clock_ms() - SILENCE_MAX_MS {
            return Ok(!is_own);
        }
        tokio::time::sleep(RENEWAL_INTERVAL * 3 / 2).await;
        Ok(read_end().await? != (true, time_ms))
    }
}
