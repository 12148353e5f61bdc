//! Detects that a cluster's data directory was replaced by an older copy.
//!
//! Such a cluster lacks changes that its partner has seen, and would reuse their suids and row ids. Each catalog
//! therefore lists the starts of its dnodes, and a sink remembers the latest start that it has seen. After a rollback,
//! the list no longer contains that start. A snapshot that lacks only rows is detected by the source's vnodes
//! (`gaps.rs` in `storage`).

use std::collections::BTreeMap;

use model::replication::RemoteDatabase;
use model::replication::partner::{CatalogPosition, DnodeStart, Partner};
use model::{Catalog, DatabaseId, Error, Result, error};
use serde::{Deserialize, Serialize};

/// The number of recent dnode starts that the catalog remembers, so that a replication partner can detect a rolled-back
/// data directory.
const STARTS_MAX: usize = 64;

/// A summary of the source cluster's catalog history. The receiving cluster uses it to detect that either cluster was
/// rolled back to an older copy of its data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Lineage {
    starts: BTreeMap<u64, DnodeStart>,
    index: u64,
    /// The latest position of the sink's catalog that the source has seen. If the sink's own history lacks this
    /// position, the sink was rolled back.
    seen: Option<CatalogPosition>,
}

/// Records in the catalog's history that a dnode has started, if one has. Every starting dnode allocates a writer id,
/// so a start shows as a changed writer counter between `old` and `catalog`.
pub(super) fn record_start(old: &Catalog, catalog: &mut Catalog, stamp_ms: i64) {
    if catalog.next.writer != old.next.writer {
        let starts = &mut catalog.partners.starts;
        starts.insert(old.next.writer, DnodeStart { time_ms: stamp_ms, index: old.index });
        if starts.len() > STARTS_MAX {
            starts.pop_first();
        }
    }
}

/// Remembers `position` as the latest point seen in the partner cluster's catalog history, unless a later one is
/// already known.
pub(super) fn record_position(partner: &mut Partner, position: CatalogPosition) {
    partner.seen = partner.seen.filter(|seen| seen.index > position.index).or(Some(position));
}

/// Returns whether `position` is part of a catalog's history, which is given as its list of dnode `starts`. If not, the
/// catalog was rolled back. Also returns `true` if `position` is too old to check against the list.
fn has_passed(starts: &BTreeMap<u64, DnodeStart>, position: CatalogPosition) -> bool {
    let is_forgotten = |number| starts.len() == STARTS_MAX && starts.range(..=number).next().is_none();
    let number = position.start.map_or(0, |(number, _)| number);
    let has_start = position.start.is_none_or(|(_, start)| starts.get(&number) == Some(&start));
    // A snapshot of a running dnode has the same start, but ends before the position.
    let has_index = starts.range(number + 1..).next().is_none_or(|(_, next)| next.index >= position.index);
    is_forgotten(number) || (has_start && has_index)
}

fn last_seen_position(catalog: &Catalog, database: DatabaseId, other: RemoteDatabase) -> Option<CatalogPosition> {
    catalog.partner(database).filter(|partner| partner.other == other)?.seen
}

impl Lineage {
    /// Returns the history of this cluster's catalog, to be sent to the `sink` of a database.
    pub(crate) fn for_sink(catalog: &Catalog, database: DatabaseId, sink: RemoteDatabase) -> Self {
        Self {
            starts: catalog.partners.starts.clone(),
            index: catalog.index,
            seen: last_seen_position(catalog, database, sink),
        }
    }

    /// Returns the point that the source's catalog had reached when it sent this history: its log index and its latest
    /// dnode start.
    pub(crate) fn position(&self) -> CatalogPosition {
        let start = self.starts.last_key_value().map(|(number, start)| (*number, *start));
        CatalogPosition { start, index: self.index }
    }

    /// Returns whether the source cluster has lost changes that this cluster has already received. `before` must be
    /// this cluster's catalog from before it requested the source's history.
    pub(crate) fn source_has_lost(&self, before: &Catalog, database: DatabaseId, source: RemoteDatabase) -> bool {
        before.partner(database).is_some_and(|partner| partner.other == source && partner.has_lost_rows)
            || last_seen_position(before, database, source).is_some_and(|position| !has_passed(&self.starts, position))
    }

    /// Returns whether this cluster has lost changes that the source cluster has already seen. `after` is the local
    /// catalog. The caller must read it after receiving `self` from the source.
    pub(crate) fn sink_has_lost(&self, after: &Catalog) -> bool {
        self.seen.is_some_and(|position| !has_passed(&after.partners.starts, position))
    }

    /// Returns an error if either side of a replication link has lost changes.
    pub(crate) fn check(&self, before: &Catalog, after: &Catalog, database: DatabaseId) -> Result<()> {
        let partner = after.partner(database).filter(|_| after.inbound(database).is_some());
        let partner = partner.ok_or_else(super::link_ended_error)?;
        if self.source_has_lost(before, database, partner.other) {
            return Err(lost_changes_error(after, database, "the source"));
        }
        self.seen.map_or(Ok(()), |position| check_own_history(after, database, position))
    }
}

/// Returns the point that this cluster's catalog has reached.
pub(crate) fn current_position(catalog: &Catalog) -> CatalogPosition {
    let start = catalog.partners.starts.last_key_value().map(|(number, start)| (*number, *start));
    CatalogPosition { start, index: catalog.index }
}

/// Fails if this cluster's history lacks `position`, which the source of `database` has seen. The caller must read
/// `catalog` after receiving the position.
pub(crate) fn check_own_history(catalog: &Catalog, database: DatabaseId, position: CatalogPosition) -> Result<()> {
    if has_passed(&catalog.partners.starts, position) { Ok(()) } else { Err(older_copy_error(catalog, database)) }
}

/// Returns the error of a sink that lacks changes which the source of `database` has seen.
pub(crate) fn older_copy_error(catalog: &Catalog, database: DatabaseId) -> Error {
    lost_changes_error(catalog, database, "this cluster")
        .with_detail("Or another copy of the directory has started first, and has the link.")
}

fn lost_changes_error(catalog: &Catalog, database: DatabaseId, side: &str) -> Error {
    let Some((inbound, database)) = catalog.inbound(database).zip(catalog.database_by_id(database)) else {
        return super::link_ended_error();
    };
    let replica = &inbound.replica;
    let name = &database.name;
    error!(ObjectNotInPrerequisiteState, "{side} has lost changes: its data directory was replaced by an older copy")
        .with_hint(format!(
            "Run ALTER REPLICA {replica} DROP DATABASE {name} and then ADD DATABASE {name} to resynchronize the two \
             clusters"
        ))
}
