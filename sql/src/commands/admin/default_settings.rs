//! ALTER USER … SET and ALTER DATABASE … SET, which store the settings that new sessions start with.

use model::catalog::CatalogChange;
use model::catalog::attributes::Attribute;
use model::catalog::presets::{PresetChange, PresetOwner};
use model::{Result, fail, removed_settings};

use crate::statement::txn::read_only::preset_tag;
use crate::statement::{StatementContext, resolve};
use sql_context::settings::Settings;

/// Runs ALTER USER or ALTER DATABASE with SET or RESET. `owner` is the user or database whose default settings
/// change, or `None` for the current user.
pub(crate) async fn set_default_setting(
    context: &StatementContext,
    owner: Option<PresetOwner>,
    name: Option<String>,
    values: Option<Vec<String>>,
) -> Result<String> {
    if let Some(name) = name.as_deref().filter(|name| Attribute::is_key(name)) {
        fail!(UndefinedObject, "unrecognized configuration parameter \"{name}\"");
    }
    let tag = preset_tag(owner.as_ref());
    let owner = owner.unwrap_or_else(|| PresetOwner::User(context.current_user()));
    let change = match (name, values) {
        (Some(name), values) if removed_settings::find_value(&name).is_some() => {
            check_owner_exists(context, &owner).await?;
            if let Some(values) = values {
                removed_settings::accept(&name, &values.join(", "))?;
            }
            return Ok(tag.to_owned());
        }
        (Some(name), Some(values)) => {
            PresetChange::Set(owner, name.clone(), Settings::validate_default(&name, &values)?)
        }
        (name, _) => {
            name.iter().try_for_each(|name| Settings::default().reset(name))?;
            PresetChange::Reset(owner, name)
        }
    };
    context.plane().change_catalog(CatalogChange::Preset(change)).await?;
    Ok(tag.to_owned())
}

async fn check_owner_exists(context: &StatementContext, owner: &PresetOwner) -> Result<()> {
    match owner {
        PresetOwner::Database(name) => resolve::database(context.plane(), name).await.map(drop),
        PresetOwner::User(name) if context.plane().refresh().await?.users.contains_key(name) => Ok(()),
        PresetOwner::User(name) => fail!(UndefinedObject, "role \"{name}\" does not exist"),
    }
}
