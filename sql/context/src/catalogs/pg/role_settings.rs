//! Exposes the default settings of users and databases in the catalogs where PostgreSQL has them, which psql's `\drds`
//! reads.

use model::catalog::attributes::Attribute;
use model::catalog::presets::SettingValues;
use model::removed_settings;

use crate::catalogs::rows::{Cell, RowsBuilder};
use crate::catalogs::{CatalogContext, names};

/// Adds the rows of `pg_db_role_setting`.
pub(crate) fn add_rows(context: &CatalogContext, rows: &mut RowsBuilder) {
    let presets = &context.catalog.presets;
    let users = presets.users.iter().map(|(name, values)| (0, names::user_oid(name), values));
    let databases = presets.databases.iter().map(|(id, preset)| (names::database_oid(*id), 0, &preset.settings));
    for (database, user, values) in users.chain(databases).filter(|(.., values)| has_settings(values)) {
        rows.add([("setdatabase", database.into()), ("setrole", user.into()), ("setconfig", config_cell(values))]);
    }
}

/// Returns a user's default settings as an array of `name=value`, for `pg_roles.rolconfig`.
pub(crate) fn user_config(context: &CatalogContext, name: &str) -> Cell {
    context.catalog.presets.users.get(name).filter(|values| has_settings(values)).map_or(Cell::Null, config_cell)
}

fn config_cell(values: &SettingValues) -> Cell {
    let settings = values.iter().filter(|(name, _)| is_shown(name));
    Cell::Texts(settings.map(|(name, value)| format!("{name}={value}")).collect())
}

fn has_settings(values: &SettingValues) -> bool {
    values.keys().any(|name| is_shown(name))
}

fn is_shown(name: &str) -> bool {
    !Attribute::is_key(name) && removed_settings::find_value(name).is_none()
}
