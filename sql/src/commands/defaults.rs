//! The statements that change `defaults`, and the mistakes that are warnings with 1 and errors with 2.

use model::access::PrivilegeMode;
use model::catalog::defaults::{FIRST_DATABASE, set_cluster_defaults};
use model::options::{DatabaseOptions, FsyncPolicy};
use model::{Error, Result, error};
use sql_context::catalogs::names::quote_ident;
use syntax::parser::fragments::{Fragment, take_fragment};

use crate::statement::StatementContext;

/// Fails with `defaults = 2`. Otherwise sends the error as a warning, because version 1.0.0 accepts the statement.
pub(crate) fn warn_or_refuse(context: &mut StatementContext, error: Error) -> Result<()> {
    if context.settings().has_safe_defaults() {
        return Err(error);
    }
    context.warn("01000", &error.fields().message);
    Ok(())
}

/// Checks a statement for a duration such as `6M`, which means months in other databases.
pub(crate) fn check_duration_units(context: &mut StatementContext, mut text: &str) -> Result<()> {
    if !memchr::memchr_iter(b'M', text.as_bytes())
        .any(|at| text.as_bytes()[..at].last().is_some_and(u8::is_ascii_digit))
    {
        return Ok(());
    }
    let options = context.parser_options();
    let mut numbers = std::iter::from_fn(|| take_fragment(&mut text, options, false))
        .filter(|(kind, _)| matches!(kind, Fragment::Number));
    let Some(count) = numbers.find_map(|(_, number)| number.strip_suffix('M')) else { return Ok(()) };
    let message = format!("{count}M means minutes: write {count}m for minutes, or {count}n for months");
    if context.settings().is_tdengine_dialect() {
        context.warn("01000", &message);
        return Ok(());
    }
    warn_or_refuse(context, error!(InvalidParameterValue, "{message}"))
}

/// Warns if a CREATE TABLE or ALTER TABLE declares a column as `bpchar` without a length.
pub(crate) fn check_unsized_char(context: &mut StatementContext, mut text: &str) {
    let options = context.parser_options();
    let fragments = std::iter::from_fn(|| take_fragment(&mut text, options, false));
    let words = fragments.filter(|(kind, _)| !matches!(kind, Fragment::Space | Fragment::Comment));
    let words: Vec<&str> = words.map(|(_, word)| word.trim_start_matches("pg_catalog.")).chain([";"]).collect();
    let is_cast = |before: &str| before == ":" || before.eq_ignore_ascii_case("as");
    if words.windows(3).any(|near| near[1].eq_ignore_ascii_case("bpchar") && !is_cast(near[0]) && near[2] != "(") {
        context.warn("01000", "a column of type bpchar is created as text, whose trailing spaces count; use char(n)");
    }
}

/// Runs ALTER SYSTEM SET defaults.
pub(super) async fn alter_system(context: &mut StatementContext, are_safe: bool) -> Result<()> {
    // The setting of the database goes first, because a cluster with older dnodes refuses it.
    for change in set_cluster_defaults(are_safe).into_iter().rev() {
        context.plane().change_catalog(change).await?;
    }
    let scope = "this sets the rule for logins without a password, and the defaults of the database postgres";
    context.notice("00000", format!("{scope}; for others, use ALTER DATABASE … SET defaults"));
    if are_safe {
        report_differences(context, FIRST_DATABASE);
    }
    Ok(())
}

/// Lists the stored options and privileges in which a database differs from a new one with `defaults = 2`.
pub(super) fn report_differences(context: &mut StatementContext, name: &str) {
    let catalog = context.plane().catalog();
    let Some(database) = catalog.database(name) else { return };
    let safe = DatabaseOptions::for_defaults(true).with_replicas_for(&catalog);
    let alter = |options: &str| format!("ALTER DATABASE {} {options}", quote_ident(name));
    let lacks_replicas = database.options.replica < safe.replica && !catalog.remote_wals.contains_key(&database.id);
    for (differs, remedy) in [
        (database.options.fsync_policy() != FsyncPolicy::Always, alter("WAL_LEVEL 2 WAL_FSYNC_PERIOD 0")),
        (database.options.keep_minutes[2] < safe.keep_minutes[2], alter("KEEP 36500")),
        (lacks_replicas, alter("REPLICA 3")),
        (catalog.access.mode() != PrivilegeMode::Strict, "ALTER SYSTEM SET privileges = 'strict'".to_owned()),
        (!catalog.has_safe_defaults(), "ALTER SYSTEM SET defaults = 2".to_owned()),
    ] {
        if differs {
            context.notice("00000", format!("stored options are unchanged; to match defaults = 2, run {remedy}"));
        }
    }
}
