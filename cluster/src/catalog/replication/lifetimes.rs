//! Replicates lifetimes between paired clusters: the TTL of normal and plain tables, and the KEEP of super tables. The
//! latest change to each wins.

use std::collections::BTreeSet;

use model::catalog::presets::{DatedLifetime, Lifetime, PresetChange};
use model::catalog::{CatalogChange, Database};
use model::{Catalog, DatabaseId, Result, Suid, feature_level};

use crate::catalog::database;

fn local_lifetime(catalog: &Catalog, id: DatabaseId, suid: Suid) -> DatedLifetime {
    let time_ms = catalog.lifetimes_ms.get(&suid).copied().unwrap_or(0);
    DatedLifetime { suid, lifetime: catalog.presets.lifetime(id, suid), time_ms }
}

/// Lists the TTL and KEEP settings of a database's relations with their modification times, for the partner cluster.
/// Removed settings are included, so that the removal is replicated.
pub(crate) fn list(catalog: &Catalog, database: &Database) -> Vec<DatedLifetime> {
    let all = database.relations.values().map(|relation| local_lifetime(catalog, database.id, relation.suid));
    all.filter(|dated| dated.lifetime.is_some() || dated.time_ms > 0).collect()
}

/// Returns whether the partner cluster's TTL or KEEP setting for a relation is newer than the local one, and should
/// replace it.
pub(crate) fn is_later(catalog: &Catalog, id: DatabaseId, theirs: &DatedLifetime) -> bool {
    // A KEEP without a modification time was set before KEEP was replicated. It must not delete rows that the other
    // cluster was meant to keep.
    if theirs.time_ms == 0 && matches!(theirs.lifetime, Some(Lifetime::KeepMinutes(_))) {
        return false;
    }
    // Both clusters break a tie in the same way: the longer lifetime wins.
    let rank = |dated: &DatedLifetime| {
        let length = dated.lifetime.map(|lifetime| match lifetime {
            Lifetime::KeepMinutes(minutes) => minutes,
            Lifetime::Ttl(ttl) => ttl.days,
        });
        (dated.time_ms, length)
    };
    rank(theirs) > rank(&local_lifetime(catalog, id, theirs.suid))
}

/// Applies the partner cluster's TTL and KEEP settings that are newer than the local ones.
pub(super) fn apply_newer(catalog: &mut Catalog, id: DatabaseId, lifetimes: &[DatedLifetime]) -> Result<()> {
    let suids: BTreeSet<Suid> = database(catalog, id)?.relations.values().map(|relation| relation.suid).collect();
    for theirs in lifetimes {
        if suids.contains(&theirs.suid) && is_later(catalog, id, theirs) {
            let lifetimes = &mut catalog.presets.databases.entry(id).or_default().lifetimes;
            lifetimes.remove(&theirs.suid);
            lifetimes.extend(theirs.lifetime.map(|lifetime| (theirs.suid, lifetime)));
            catalog.lifetimes_ms.insert(theirs.suid, theirs.time_ms);
        }
    }
    Ok(())
}

/// Runs after a catalog change. Records when a relation's TTL or KEEP was changed, and removes those records for
/// dropped relations.
pub(in crate::catalog) fn after_change(catalog: &mut Catalog, change: &CatalogChange, stamp_ms: i64) {
    match change {
        CatalogChange::Preset(PresetChange::Lifetime(suid, _)) if catalog.level >= feature_level::PAIR_CHECKS => {
            let time_ms = catalog.lifetimes_ms.entry(*suid).or_default();
            *time_ms = stamp_ms.max(*time_ms + 1);
        }
        CatalogChange::DropDatabase { .. } if !catalog.lifetimes_ms.is_empty() => {
            let relations = catalog.databases.values().flat_map(|database| database.relations.values());
            let suids: BTreeSet<Suid> = relations.map(|relation| relation.suid).collect();
            catalog.lifetimes_ms.retain(|suid, _| suids.contains(suid));
        }
        _ => change.dropped_relations().iter().for_each(|suid| _ = catalog.lifetimes_ms.remove(suid)),
    }
}
