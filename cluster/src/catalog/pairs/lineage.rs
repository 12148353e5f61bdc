//! Detects that an older copy of a cluster's data directory was put back.
//!
//! Such a cluster lacks changes that its partner has seen, and gives out their suids and row ids again. Each catalog therefore lists the
//! starts of its dnodes, and a sink remembers the latest one that it has seen. After a rollback the list no longer has that start.
//! A snapshot that lacks only rows is noticed by the source's vnodes (`gaps.rs` in `storage`).

use std::collections::BTreeMap;

use model::partner::{CatalogPosition, Partner, Start};
use model::replication::Other;
use model::{Catalog, DatabaseId, Result, error};
use serde::{Deserialize, Serialize};

/// The number of starts that are remembered.
const STARTS_MAX: usize = 64;

/// The history of a source's catalog, as it tells a sink.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Lineage {
    starts: BTreeMap<u64, Start>,
    index: u64,
    /// How far the source has seen the sink's catalog.
    seen: Option<CatalogPosition>,
}

/// Records the start of a dnode, which takes a writer number.
pub(super) fn follow(old: &Catalog, catalog: &mut Catalog, stamp_ms: i64) {
    if catalog.next.writer != old.next.writer {
        let starts = &mut catalog.partners.starts;
        starts.insert(old.next.writer, Start { time_ms: stamp_ms, index: old.index });
        if starts.len() > STARTS_MAX {
            starts.pop_first();
        }
    }
}

/// Records a position of the partner's catalog, unless a later one is known.
pub(super) fn see(partner: &mut Partner, position: CatalogPosition) {
    partner.seen = partner.seen.filter(|seen| seen.index > position.index).or(Some(position));
}

/// Whether a catalog with these starts has passed through a position. One that is older than all of them is assumed to be.
fn contains(starts: &BTreeMap<u64, Start>, position: CatalogPosition) -> bool {
    let is_forgotten = |number| starts.len() == STARTS_MAX && starts.range(..=number).next().is_none();
    let number = position.start.map_or(0, |(number, _)| number);
    let has_start = position.start.is_none_or(|(_, start)| starts.get(&number) == Some(&start));
    // A snapshot of a running dnode has the same start, and ends before the position.
    let has_index = starts.range(number + 1..).next().is_none_or(|(_, next)| next.index >= position.index);
    is_forgotten(number) || (has_start && has_index)
}

fn seen(catalog: &Catalog, database: DatabaseId, other: Other) -> Option<CatalogPosition> {
    catalog.partner(database).filter(|partner| partner.other == other)?.seen
}

impl Lineage {
    pub(crate) fn of(catalog: &Catalog, database: DatabaseId, sink: Other) -> Self {
        Self { starts: catalog.partners.starts.clone(), index: catalog.index, seen: seen(catalog, database, sink) }
    }

    pub(crate) fn position(&self) -> CatalogPosition {
        let start = self.starts.last_key_value().map(|(number, start)| (*number, *start));
        CatalogPosition { start, index: self.index }
    }

    /// Whether the source has lost changes that the sink has seen. `before` is the sink's catalog from before it asked.
    pub(crate) fn source_has_lost(&self, before: &Catalog, database: DatabaseId, source: Other) -> bool {
        before.partner(database).is_some_and(|partner| partner.other == source && partner.has_lost_rows)
            || seen(before, database, source).is_some_and(|position| !contains(&self.starts, position))
    }

    /// Whether the sink has lost changes that the source has seen. `after` is the sink's catalog from after the answer.
    pub(crate) fn sink_has_lost(&self, after: &Catalog) -> bool {
        self.seen.is_some_and(|position| !contains(&after.partners.starts, position))
    }

    /// Refuses to go on with a link of which either side has lost changes.
    pub(crate) fn check(&self, before: &Catalog, after: &Catalog, database: DatabaseId) -> Result<()> {
        let (Some(partner), Some(inbound), Some(own)) =
            (after.partner(database), after.inbound(database), after.database_by_id(database))
        else {
            return Err(super::ended());
        };
        let side = match (self.source_has_lost(before, database, partner.other), self.sink_has_lost(after)) {
            (true, _) => "the source",
            (_, true) => "this cluster",
            _ => return Ok(()),
        };
        let (replica, name) = (&inbound.replica, &own.name);
        Err(error!(
            ObjectNotInPrerequisiteState,
            "{side} has lost changes: an older copy of its data directory was put back"
        )
        .with_hint(format!(
            "ALTER REPLICA {replica} DROP DATABASE {name} and then ADD DATABASE {name} compares the two sides again"
        )))
    }
}
