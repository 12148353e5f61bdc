//! The catalog state of WAL_ARCHIVE: the progress of each database's archive, and the DDL that is not archived yet.

use std::sync::Arc;

use model::recovery::{ArchiveEvent, ArchiveHealth, ArchiveState, DdlEdit, Gap};
use model::{Catalog, DatabaseId, Result, error};

/// The default ARCHIVE_INTERVAL, in seconds.
pub(crate) const DEFAULT_ARCHIVE_INTERVAL_S: u32 = 10;

/// The maximum number of DDL changes that are kept while the object store is unreachable.
const EDITS_MAX: usize = 10_000;

/// The maximum number of gaps (periods that cannot be restored) that the catalog remembers for one WAL archive.
const GAPS_MAX: usize = 20;

/// Sets the WAL archive URL or interval of a database. An empty URL disables archiving. A new URL starts a new sequence
/// of segments, which gets the id `timeline`.
pub(super) fn configure(
    catalog: &mut Catalog,
    database: DatabaseId,
    (url, interval_s): (Option<&str>, Option<u32>),
    timeline: u64,
    stamp_ms: i64,
) -> Result<()> {
    let name = crate::catalog::database(catalog, database)?.name.clone();
    let recovery = &mut catalog.recovery;
    let before = recovery.archives.remove(&database);
    let interval_s = interval_s.or(before.as_ref().map(|state| state.interval_s)).unwrap_or(DEFAULT_ARCHIVE_INTERVAL_S);
    let state = match (url, before) {
        (Some(""), _) => return Ok(()),
        (url, Some(before)) if url.is_none_or(|url| url == before.url) => before,
        (Some(url), _) => {
            recovery.last_archive += 1;
            let number = recovery.last_archive;
            let url = url.to_owned();
            ArchiveState { number, url, timeline, until_ms: stamp_ms, ..ArchiveState::default() }
        }
        (None, _) => {
            return Err(error!(ObjectNotInPrerequisiteState, "database \"{name}\" has no WAL archive")
                .with_hint("Specify WAL_ARCHIVE 'url' together with ARCHIVE_INTERVAL"));
        }
    };
    recovery.archives.insert(database, ArchiveState { interval_s, ..state });
    Ok(())
}

/// Records an event of a WAL archive, such as a written segment or a failure. `timeline` identifies the archive. The
/// event is ignored if that archive has since been removed or has started a new timeline.
pub(super) fn record_report(catalog: &mut Catalog, timeline: u64, event: &ArchiveEvent) {
    let Some(state) = catalog.recovery.archives.values_mut().find(|state| state.timeline == timeline) else { return };
    match event {
        ArchiveEvent::Author(author) => drop(state.authors.insert(*author)),
        ArchiveEvent::Segment { number, until_ms, edited, author } if *number == state.segments => {
            (state.segments, state.until_ms, state.health, state.authors) =
                (number + 1, *until_ms, ArchiveHealth::Busy, [*author].into());
            state.edits.retain(|edit| edit.number > *edited);
        }
        ArchiveEvent::Segment { .. } => {}
        ArchiveEvent::Health(health) => state.health = health.clone(),
        ArchiveEvent::Gap { reason, timeline } => {
            // Without a base backup, nothing in this timeline could be restored, so the previous gap simply continues.
            if let Some((_, newest_ms)) = state.bases_ms.take() {
                state.gaps.push(Gap { from_ms: state.until_ms.max(newest_ms), to_ms: None, reason: reason.clone() });
                state.gaps.drain(..state.gaps.len().saturating_sub(GAPS_MAX));
            }
            (state.timeline, state.segments) = (*timeline, 0);
        }
    }
}

/// Records the schema changes of archived databases, so that a restore can find the schema as of any millisecond.
pub(super) fn record_schema_changes(old: &Catalog, catalog: &mut Catalog, stamp_ms: i64) {
    for (name, now) in &catalog.databases {
        let Some(state) = catalog.recovery.archives.get_mut(&now.id) else { continue };
        if let Some(before) = old.database(name).filter(|before| !Arc::ptr_eq(before, now) && *before != now) {
            state.edited += 1;
            state.edits.push(Arc::new(DdlEdit::between(before, now, state.edited, stamp_ms)));
            state.edits.drain(..state.edits.len().saturating_sub(EDITS_MAX));
        }
    }
}
