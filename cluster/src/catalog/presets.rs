//! Applies changes to presets, which are the stored settings of users and databases and the TTL and KEEP of relations.
//! A preset is removed together with its owner.

use model::catalog::CatalogOutcome;
use model::catalog::attributes::Attribute;
use model::catalog::presets::{DatabasePresets, PresetChange, PresetOwner, Presets, SettingValues};
use model::{Catalog, DatabaseId, Result, error, fail, feature_level};

use super::recovery::{restores, standby};

/// The maximum number of session defaults stored for one user or database. A limit is needed because users can store
/// their own, and every dnode holds them all.
const SETTINGS_MAX: usize = 128;
/// The maximum size of one stored session default: the bytes of its name and its value together.
const SETTING_BYTES_MAX: usize = 1024;

/// Keeps the conversion from taking a database that was just created for an old one. The first database also
/// starts to wait for its replicas.
pub(super) fn mark_new_database(catalog: &mut Catalog, database: DatabaseId, is_for_new_database: bool) {
    if catalog.level >= feature_level::RELEASE_2_0 {
        catalog.presets.databases.entry(database).or_default().mark_as_converted();
        if database == DatabaseId(1) {
            catalog.await_replicas_for_first_database();
        }
    } else if is_for_new_database {
        catalog.presets.databases.entry(database).or_default().mark_as_new();
    }
}

/// Sets or resets a setting of a user or database, or the TTL or KEEP of a relation.
pub(super) fn apply(catalog: &mut Catalog, change: &PresetChange) -> Result<CatalogOutcome> {
    match change {
        PresetChange::Set(owner, name, value) => {
            let values = settings_mut(catalog, owner)?;
            values.insert(name.clone(), value.clone());
            if values.len() > SETTINGS_MAX || name.len() + value.len() > SETTING_BYTES_MAX {
                return Err(error!(
                    ProgramLimitExceeded,
                    "a user or database can store at most {SETTINGS_MAX} settings of at most \
                         {SETTING_BYTES_MAX} bytes each"
                )
                .with_hint("Use SET in each session for the settings that exceed these limits"));
            }
        }
        PresetChange::Reset(owner, Some(name)) => drop(settings_mut(catalog, owner)?.remove(name)),
        PresetChange::Reset(owner, None) => {
            let keeps_attributes = catalog.level >= feature_level::ATTRIBUTES;
            let keeps_mark = catalog.level >= feature_level::RELEASE_1_1 && matches!(owner, PresetOwner::Database(_));
            settings_mut(catalog, owner)?.retain(|name, _| {
                keeps_attributes && Attribute::is_key(name) || keeps_mark && DatabasePresets::is_mark(name)
            });
        }
        PresetChange::Attributes(owner, attributes) => {
            let values = settings_mut(catalog, owner)?;
            for (key, value) in attributes {
                values.remove(key);
                values.extend(value.clone().map(|value| (key.clone(), value)));
            }
        }
        PresetChange::Lifetime(suid, lifetime) => {
            let name =
                catalog.relation(*suid).ok_or_else(|| super::relation::table_dropped_error(*suid))?.0.name.clone();
            let lifetimes = &mut database_presets_mut(catalog, &name)?.lifetimes;
            lifetimes.remove(suid);
            lifetimes.extend(lifetime.map(|lifetime| (*suid, lifetime)));
        }
    }
    Ok(CatalogOutcome::Done)
}

fn settings_mut<'a>(catalog: &'a mut Catalog, owner: &PresetOwner) -> Result<&'a mut SettingValues> {
    match owner {
        PresetOwner::User(name) if !catalog.users.contains_key(name) => {
            fail!(UndefinedObject, "role \"{name}\" does not exist")
        }
        PresetOwner::User(name) => Ok(catalog.presets.users.entry(name.clone()).or_default()),
        PresetOwner::Database(name) => Ok(&mut database_presets_mut(catalog, name)?.settings),
    }
}

fn database_presets_mut<'a>(catalog: &'a mut Catalog, name: &str) -> Result<&'a mut DatabasePresets> {
    if catalog.is_standby() {
        return Err(standby::read_only_error());
    }
    let id = catalog.database(name).ok_or_else(|| error!(InvalidCatalogName, "database \"{name}\" does not exist"))?.id;
    Ok(catalog.presets.databases.entry(id).or_default())
}

/// Runs after every catalog change, with `old` as the previous catalog. Removes the session defaults, TTL and KEEP of
/// users, databases and tables that no longer exist, and records when databases were restored.
pub(super) fn after_change(old: &Catalog, catalog: &mut Catalog, stamp_ms: i64) {
    if catalog.level < feature_level::PRESETS {
        return;
    }
    let Presets { mut users, mut databases, mut restored_ms } = std::mem::take(&mut catalog.presets);
    users.retain(|name, values| !values.is_empty() && catalog.users.contains_key(name));
    databases.retain(|id, presets| {
        let restored =
            || restores(catalog).map(|(_, restore)| &restore.slice.database).find(|database| database.id == *id);
        let Some(database) = catalog.database_by_id(*id).map(|database| &**database).or_else(restored) else {
            return false;
        };
        presets.lifetimes.retain(|suid, _| database.relations.get_by_suid(*suid).is_some());
        *presets != DatabasePresets::default()
    });
    restored_ms.extend(restores(old).map(|(_, restore)| (restore.slice.database.id, stamp_ms)));
    restored_ms.retain(|id, _| catalog.database_by_id(*id).is_some());
    catalog.presets = Presets { users, databases, restored_ms };
}
