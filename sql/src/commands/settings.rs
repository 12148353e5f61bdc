//! SET, RESET, USE, and SHOW for settings.

use std::sync::Arc;

use model::Result;

use crate::statement::{StatementContext, resolve};
use crate::values::{Rows, text_columns, text_rows};
use sql_context::catalogs;
use syntax::pgtype::OutputColumn;

pub(super) async fn use_database(context: &mut StatementContext, name: &str) -> Result<String> {
    if !sql_context::catalogs::is_system_schema(name) {
        resolve::database(context.plane(), name).await?;
        let check = || sql_context::access::check_connect(&context.plane().catalog(), &context.login.user, name);
        sql_context::access::retry_refusal(context.plane(), check).await?;
    }
    name.clone_into(&mut context.database);
    Ok("USE".to_owned())
}

/// Runs SET. Outside a transaction, SET LOCAL only validates the value and warns.
pub(crate) async fn set_setting(
    context: &mut StatementContext,
    name: &str,
    values: Option<&[String]>,
    local: bool,
) -> Result<String> {
    if name == "role" && context.settings.snapshot().as_ref().clone().set_list(name, values, true).is_err() {
        // The role may just have been granted through another dnode.
        context.plane().refresh().await?;
    }
    if local && !context.transaction.is_open() {
        context.warn("25P01", "SET LOCAL can only be used in transaction blocks");
        // Report an invalid name or value anyway.
        context.settings.snapshot().as_ref().clone().set_list(name, values, true)?;
        return Ok("SET".to_owned());
    }
    context.settings.update(|settings| settings.set_list(name, values, local))?;
    if name == "session_replication_role" && values.is_some_and(|values| values == ["replica"]) {
        context.warn("01000", "session_replication_role has no effect: foreign keys are still checked");
    }
    Ok("SET".to_owned())
}

/// Runs RESET. RESET ALL also undoes USE, because connection poolers send it between two clients and expect it to
/// restore the whole session, as it does in PostgreSQL.
pub(crate) fn reset_setting(context: &mut StatementContext, name: &str) -> Result<String> {
    if name.eq_ignore_ascii_case("all") {
        context.settings.update(|settings| {
            settings.reset_all();
            Ok(())
        })?;
        context.database.clone_from(&context.login_database);
    } else {
        context.settings.update(|settings| settings.reset(name))?;
    }
    Ok("RESET".to_owned())
}

/// Returns the result columns of SHOW for a setting, or of SHOW ALL.
pub(crate) fn setting_columns(name: &str) -> Arc<[OutputColumn]> {
    if name.eq_ignore_ascii_case("all") {
        ["name", "setting", "description"].iter().flat_map(|name| text_columns(name).to_vec()).collect()
    } else {
        text_columns(canonical_name(name))
    }
}

/// Runs SHOW for a setting, or SHOW ALL.
pub(crate) fn show_setting(context: &StatementContext, name: &str) -> Result<Rows> {
    if name.eq_ignore_ascii_case("all") {
        let settings = context.settings.snapshot();
        let rows = settings.all().into_iter().map(|(name, value, text)| vec![Some(name), Some(value), Some(text)]);
        return text_rows(&["name", "setting", "description"], rows.collect(), "SHOW");
    }
    let value = setting_value(context, name).ok_or_else(|| sql_context::settings::unknown_setting(name))?;
    text_rows(&[canonical_name(name)], vec![vec![Some(value)]], "SHOW")
}

/// Returns the value of a setting as SHOW prints it: the session's value, or else the default from `pg_settings`.
fn setting_value(context: &StatementContext, name: &str) -> Option<String> {
    let known = || catalogs::static_rows::default_setting(name).map(str::to_owned);
    context.settings.snapshot().display_value(name).or_else(known)
}

/// Returns a setting's name with PostgreSQL's capitalization.
fn canonical_name(name: &str) -> &str {
    sql_context::settings::SETTINGS
        .iter()
        .find(|setting| setting.name.eq_ignore_ascii_case(name))
        .map_or(name, |setting| setting.name)
}
