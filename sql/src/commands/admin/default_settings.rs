//! ALTER USER … SET and ALTER DATABASE … SET, which store the settings that new sessions start with.

use model::catalog::CatalogChange;
use model::presets::{PresetChange, PresetOwner};
use model::{Catalog, Result};

use crate::session::{Login, Session};
use sql_context::settings::Settings;

/// Applies the initial settings of a session. Startup parameters override the user's settings, which override the
/// database's.
pub(crate) fn apply_at_login(settings: &mut Settings, catalog: &Catalog, login: &Login, database: &str) -> Result<()> {
    let of_database = catalog.database(database).and_then(|database| catalog.presets.databases.get(&database.id));
    for values in of_database.map(|own| &own.settings).into_iter().chain(catalog.presets.users.get(&login.user)) {
        // Skip revoked roles and the settings of other server versions, so that they cannot prevent logins.
        let before = settings.clone();
        let known = |(name, value): &(&String, &String)| before.clone().set_at_startup(name, value).is_ok();
        settings.apply_startup_values(values.iter().filter(known))?;
    }
    settings.apply_startup_values(login.parameters.iter().map(|(name, value)| (name, value)))
}

/// Returns the command tag for changing default settings: `ALTER DATABASE` if `owner` is a database, and otherwise
/// `ALTER ROLE`.
pub(crate) fn command_tag(owner: Option<&PresetOwner>) -> &'static str {
    if matches!(owner, Some(PresetOwner::Database(_))) { "ALTER DATABASE" } else { "ALTER ROLE" }
}

impl Session {
    /// Runs ALTER USER or ALTER DATABASE with SET or RESET. `owner` is the user or database whose default settings
    /// change, or `None` for the current user.
    pub(crate) async fn set_default_setting(
        &self,
        owner: Option<PresetOwner>,
        name: Option<String>,
        values: Option<Vec<String>>,
    ) -> Result<String> {
        let tag = command_tag(owner.as_ref());
        let owner = owner.unwrap_or_else(|| PresetOwner::User(self.current_user()));
        let change = match (name, values) {
            (Some(name), Some(values)) => {
                PresetChange::Set(owner, name.clone(), Settings::validate_default(&name, &values)?)
            }
            (name, _) => {
                name.iter().try_for_each(|name| Settings::default().reset(name))?;
                PresetChange::Reset(owner, name)
            }
        };
        self.plane().change_catalog(CatalogChange::Preset(change)).await?;
        Ok(tag.to_owned())
    }
}
