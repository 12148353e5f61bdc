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
        CatalogChange::Preset(PresetChange::Lifetime(suid, lifetime))
            if catalog.level >= feature_level::PAIR_CHECKS =>
        {
            // A removal keeps the data longest, but would lose a tie. Partners of all versions must agree on the rule
            // for ties, so the removal counts as a millisecond later instead.
            let wins_ties = lifetime.is_none() && catalog.level >= feature_level::RELEASE_1_2;
            let time_ms = catalog.lifetimes_ms.entry(*suid).or_default();
            *time_ms = stamp_ms.max(*time_ms + 1) + i64::from(wins_ties);
        }
        CatalogChange::DropDatabase { .. } if !catalog.lifetimes_ms.is_empty() => {
            let relations = catalog.databases.values().flat_map(|database| database.relations.values());
            let suids: BTreeSet<Suid> = relations.map(|relation| relation.suid).collect();
            catalog.lifetimes_ms.retain(|suid, _| suids.contains(suid));
        }
        _ => change.dropped_relations().iter().for_each(|suid| _ = catalog.lifetimes_ms.remove(suid)),
    }
}

#[cfg(test)]
mod tests {
    use model::catalog::presets::Ttl;

    use super::*;

    #[test]
    fn removal_wins_over_a_lifetime_set_in_the_same_millisecond() {
        let id = DatabaseId(1);
        let suid = Suid(7);
        let change_at_once = |lifetime: Option<Lifetime>| {
            let mut catalog = Catalog { level: feature_level::NEWEST, ..Catalog::default() };
            catalog.presets.databases.entry(id).or_default().lifetimes.extend(lifetime.map(|set| (suid, set)));
            after_change(&mut catalog, &CatalogChange::Preset(PresetChange::Lifetime(suid, lifetime)), 1000);
            catalog
        };
        let removed = change_at_once(None);
        for lifetime in [Ttl::new(9, 1000).map(Lifetime::Ttl), Some(Lifetime::KeepMinutes(60))] {
            let set = change_at_once(lifetime);
            assert!(is_later(&set, id, &local_lifetime(&removed, id, suid)));
            assert!(!is_later(&removed, id, &local_lifetime(&set, id, suid)));
        }
    }
}
