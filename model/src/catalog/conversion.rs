//! Converts the catalog of an earlier release to version 2.0, which has one behavior where 1.2.0 had two.
//!
//! [`convert`] runs after every change, so it also finds the databases that a restore brings. It waits until all dnodes
//! run 2.0, and on a standby until the promotion, because that copies its source's state again and again. Meanwhile the
//! other functions here read the stored state as if it were converted.
//!
//! A database is *old* if it had `defaults = 1`, and so are the objects that it had at its conversion.

use std::sync::Arc;

use super::attributes::Attribute;
use super::presets::{DatabasePresets, SettingValues};
use super::{Catalog, Database};
use crate::id::DatabaseId;
use crate::options::DatabaseOptions;
use crate::schema::Relation;
use crate::schema::namespace::PUBLIC;
use crate::schema::property::Property;
use crate::{feature_level, removed_settings};

/// The stored setting that tells the dnodes of 1.2.0, and the conversion, that a database is not old.
const DEFAULTS: (&str, &str) = ("defaults", "2");
/// The comment with which earlier releases marked [`Attribute::AwaitsReplicas`].
const AWAITS_REPLICAS: &str = "gets REPLICA 3 once the cluster has three dnodes again";

const OLD_KEEP_MINUTES: [u32; 3] = [3650 * 1440; 3];

/// Converts all that `catalog` has stored in an earlier form. `old` is the catalog before the last change.
pub fn convert(old: &Catalog, catalog: &mut Catalog, now_ms: i64) {
    if !catalog.is_converted() {
        return;
    }
    if !old.is_converted() {
        let has_old_database = catalog.has_unconverted_old_database();
        // A partner may still need the removed settings, and would copy their removal.
        let convert_user = if catalog.replication.pairs.is_empty() { convert_settings } else { convert_search_path };
        catalog.presets.users.values_mut().for_each(|values| convert_user(values, has_old_database));
        catalog.convert_access();
        // Earlier releases gave the first database three replicas without marking it.
        if catalog.choose_replicas().1 {
            catalog.await_replicas_for_first_database();
        }
    }
    catalog.access.mark_as_strict();

    for database in catalog.databases.values_mut() {
        let presets = catalog.presets.databases.entry(database.id).or_default();
        if presets.converted_ms().is_none() {
            convert_database(&mut Arc::make_mut(database).options, presets, now_ms);
        }
        move_replica_mark(database, &mut presets.settings);
    }
}

/// Gives a database the options and settings of 2.0, unless it has them.
pub fn convert_database(options: &mut DatabaseOptions, presets: &mut DatabasePresets, now_ms: i64) {
    if presets.converted_ms().is_some() {
        return;
    }
    let is_old = presets.is_unconverted_and_old();
    convert_settings(&mut presets.settings, is_old);
    presets.mark_as_new();
    let mut store = |attribute: Attribute, value: String| presets.settings.insert(attribute.key().to_owned(), value);
    store(Attribute::ConvertedMs, now_ms.to_string());
    if is_old {
        store(Attribute::OldBeforeMs, now_ms.to_string());
    }

    // Nothing records whether these values were chosen, so they get the values that lose nothing.
    let safe = DatabaseOptions::recommended();
    let mut former = Vec::new();
    if (options.wal_level, options.wal_fsync_period_ms) == (1, 3000) {
        options.wal_level = safe.wal_level;
        options.wal_fsync_period_ms = safe.wal_fsync_period_ms;
        former.push("WAL_LEVEL 1");
    }
    if is_old && options.keep_minutes == OLD_KEEP_MINUTES {
        options.keep_minutes = safe.keep_minutes;
        former.push("KEEP 3650");
    }
    if !former.is_empty() {
        store(Attribute::FormerOptions, former.join(" "));
    }
}

/// Removes the settings that no longer exist, and converts the `search_path` if an old database may need it.
pub fn convert_settings(values: &mut SettingValues, adds_public: bool) {
    values.retain(|name, _| removed_settings::find_value(name).is_none());
    convert_search_path(values, adds_public);
}

/// Ends the path with `public`, which `defaults = 1` searched last.
fn convert_search_path(values: &mut SettingValues, adds_public: bool) {
    if let Some(path) = values.get_mut("search_path").filter(|_| adds_public)
        && !path.split(',').any(|schema| schema.trim().trim_matches('"').eq_ignore_ascii_case(PUBLIC))
    {
        let separator = if path.trim_matches(['"', ' ']).is_empty() { "" } else { &format!("{path}, ") };
        *path = format!("{separator}{PUBLIC}");
    }
}

fn move_replica_mark(database: &mut Arc<Database>, settings: &mut SettingValues) {
    let key = Attribute::AwaitsReplicas.key();
    if database.options.comment.as_deref() == Some(AWAITS_REPLICAS) {
        Arc::make_mut(database).options.comment = None;
        settings.insert(key.to_owned(), "1".to_owned());
    }
    if database.options.replica > 1 {
        settings.remove(key);
    }
}

impl DatabasePresets {
    /// Records that the database is not old, in the form of 1.2.0.
    pub fn mark_as_new(&mut self) {
        self.settings.entry(DEFAULTS.0.to_owned()).or_insert_with(|| DEFAULTS.1.to_owned());
    }

    /// Records that the database needs no conversion, because 2.0 has created it.
    pub fn mark_as_converted(&mut self) {
        self.mark_as_new();
        self.settings.insert(Attribute::ConvertedMs.key().to_owned(), "0".to_owned());
    }

    /// Returns whether a stored setting is the first mark, which RESET ALL keeps.
    #[must_use]
    pub fn is_mark(name: &str) -> bool {
        name == DEFAULTS.0
    }

    /// Returns the time of the conversion, which is 0 for a database that 2.0 has created.
    #[must_use]
    pub fn converted_ms(&self) -> Option<i64> {
        Attribute::ConvertedMs.read(Some(&self.settings))
    }

    /// Returns whether the database is old and still waits for its conversion.
    #[must_use]
    pub fn is_unconverted_and_old(&self) -> bool {
        self.converted_ms().is_none() && self.settings.get(DEFAULTS.0).is_none_or(|value| value != DEFAULTS.1)
    }

    /// Returns the time before which the database's objects are old. It is 0 if none is, and `i64::MAX` if all are.
    #[must_use]
    pub fn old_before_ms(&self) -> i64 {
        if self.is_unconverted_and_old() {
            return i64::MAX;
        }
        Attribute::OldBeforeMs.read(Some(&self.settings)).unwrap_or(0)
    }
}

impl Catalog {
    /// Returns whether [`convert`] acts on this catalog.
    #[must_use]
    pub fn is_converted(&self) -> bool {
        self.level >= feature_level::RELEASE_2_0 && !self.is_standby()
    }

    /// Returns [`DatabasePresets::old_before_ms`] of a database.
    #[must_use]
    pub fn old_before_ms(&self, database: DatabaseId) -> i64 {
        self.presets.databases.get(&database).map_or(i64::MAX, DatabasePresets::old_before_ms)
    }

    /// Returns whether a table, view, function or stream was defined under `defaults = 1`.
    #[must_use]
    pub fn is_old_object(&self, database: DatabaseId, created_ms: i64) -> bool {
        (1..self.old_before_ms(database)).contains(&created_ms)
    }

    /// Returns whether a table or function is an [old object](Self::is_old_object), or the restored copy of one.
    #[must_use]
    pub fn is_old_relation(&self, database: DatabaseId, relation: &Relation) -> bool {
        self.is_old_object(database, relation.created_ms) || relation.properties.contains(&Property::Old)
    }

    /// Returns the creation time for the local copy of a source's relation, which is old if the original is.
    #[must_use]
    pub fn date_copy(&self, database: DatabaseId, original: &Relation, now_ms: i64) -> i64 {
        match self.database_attribute(database, Attribute::OldBeforeMs) {
            Some(border_ms) if original.created_ms < border_ms => border_ms - 1,
            Some(border_ms) => now_ms.max(border_ms),
            None => now_ms,
        }
    }

    /// Returns stored settings as a session that starts now gets them.
    #[must_use]
    pub fn read_settings(&self, stored: &SettingValues) -> SettingValues {
        let mut values = stored.clone();
        convert_settings(&mut values, self.has_unconverted_old_database());
        values
    }

    fn is_unconverted_and_old(&self, database: DatabaseId) -> bool {
        self.presets.databases.get(&database).is_none_or(DatabasePresets::is_unconverted_and_old)
    }

    fn has_unconverted_old_database(&self) -> bool {
        self.databases.values().any(|database| self.is_unconverted_and_old(database.id))
    }
}
