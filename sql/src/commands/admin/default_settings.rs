//! ALTER USER … SET and ALTER DATABASE … SET, which store the settings that new sessions start with.

use model::Result;
use model::catalog::CatalogChange;
use model::catalog::attributes::Attribute;
use model::catalog::defaults::{DEFAULTS, SAFE};
use model::catalog::presets::{PresetChange, PresetOwner};

use crate::statement::StatementContext;
use crate::statement::txn::read_only::preset_tag;
use sql_context::settings::Settings;

/// Runs ALTER USER or ALTER DATABASE with SET or RESET. `owner` is the user or database whose default settings
/// change, or `None` for the current user.
pub(crate) async fn set_default_setting(
    context: &mut StatementContext,
    owner: Option<PresetOwner>,
    name: Option<String>,
    values: Option<Vec<String>>,
) -> Result<String> {
    if let Some(name) = name.as_deref().filter(|name| Attribute::is_key(name)) {
        model::fail!(UndefinedObject, "unrecognized configuration parameter \"{name}\"");
    }
    let tag = preset_tag(owner.as_ref());
    let owner = owner.unwrap_or_else(|| PresetOwner::User(context.current_user()));
    let change = match (name, values) {
        (Some(name), Some(values)) => {
            PresetChange::Set(owner, name.clone(), Settings::validate_default(&name, &values)?)
        }
        (name, _) => {
            name.iter().try_for_each(|name| Settings::default().reset(name))?;
            PresetChange::Reset(owner, name)
        }
    };
    context.plane().change_catalog(CatalogChange::Preset(change.clone())).await?;
    if let PresetChange::Set(PresetOwner::Database(database), name, value) = change
        && name == DEFAULTS
        && value == SAFE
    {
        crate::commands::defaults::report_differences(context, &database);
    }
    Ok(tag.to_owned())
}
