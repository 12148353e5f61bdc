//! Records announced schema changes, and decides which plain tables need their rows validated.

use model::catalog::integrity::IntegrityChange;
use model::catalog::{CatalogChange, CatalogOutcome};
use model::schema::Relation;
use model::schema::property::{Index, IndexKey};
use model::{Catalog, Suid, feature_level};

pub(super) fn apply(catalog: &mut Catalog, change: &IntegrityChange) -> CatalogOutcome {
    match change {
        IntegrityChange::UnsyncedRestart => {}
        IntegrityChange::AnnounceEdits(tables) => {
            for (suid, version) in tables {
                // A delayed announcement must not replace that of a newer version.
                if table_version(catalog, *suid) == Some(*version) {
                    catalog.integrity.announced_edits.insert(*suid, *version);
                }
            }
        }
        IntegrityChange::Validated { suid, version, .. } if table_version(catalog, *suid) != Some(*version) => {}
        IntegrityChange::Validated { suid, failure: None, .. } => drop(catalog.integrity.validations.remove(suid)),
        IntegrityChange::Validated { suid, failure, .. } => {
            drop(catalog.integrity.validations.insert(*suid, failure.clone()))
        }
    }
    CatalogOutcome::Done
}

/// Forgets outdated announcements and results, and schedules the validation of the tables that `change` has made
/// writable: by a restore, a promotion, a takeover, the end of a link, or an upgrade.
pub(super) fn after_change(old: &Catalog, catalog: &mut Catalog, change: &CatalogChange) {
    if !enforces_constraints(catalog) {
        return;
    }
    let mut integrity = std::mem::take(&mut catalog.integrity);
    integrity.announced_edits.retain(|suid, version| table_version(catalog, *suid) == Some(*version));
    integrity.validations.retain(|suid, failure| {
        let version = table_version(catalog, *suid);
        failure.take_if(|_| version != table_version(old, *suid));
        version.is_some()
    });
    for database in catalog.databases.values() {
        let is_new = !enforces_constraints(old) || old.database_by_id(database.id).is_none();
        if is_new || (matches!(change, CatalogChange::Replication(_)) && old.inbound(database.id).is_some()) {
            let is_writable = |catalog: &Catalog, suid| catalog.check_writable(database.id, suid).is_ok();
            let tables = database.tables().filter(|table| !table.is_time_series()).map(|table| table.suid);
            let opened = tables.filter(|suid| is_writable(catalog, *suid) && (is_new || !is_writable(old, *suid)));
            integrity.validations.extend(opened.map(|suid| (suid, None)));
        }
    }
    // 2.0 has corrected the results of some expressions, with which stored rows may now disagree.
    if old.level < feature_level::RELEASE_2_0 && catalog.level >= feature_level::RELEASE_2_0 {
        for database in catalog.databases.values() {
            let tables = database.tables().filter(|table| has_constraint_expressions(table));
            let writable = tables.filter(|table| catalog.check_writable(database.id, table.suid).is_ok());
            integrity.validations.extend(writable.map(|table| (table.suid, None)));
        }
    }
    catalog.integrity = integrity;
}

fn has_constraint_expressions(table: &Relation) -> bool {
    let is_computed = |index: &Index| {
        index.predicate.is_some() || index.keys.iter().any(|key| matches!(key, IndexKey::Expression(_)))
    };
    table.checks().next().is_some() || table.indexes().any(|index| index.unique && is_computed(index))
}

fn enforces_constraints(catalog: &Catalog) -> bool {
    catalog.level >= feature_level::INTEGRITY && !catalog.is_standby()
}

fn table_version(catalog: &Catalog, suid: Suid) -> Option<u32> {
    catalog.relation(suid).map(|(_, table)| table.version)
}
