//! Sets the attributes of users and databases, and keeps a user with CREATEROLE from giving more than it has.

use model::catalog::CatalogChange;
use model::catalog::attributes::Attribute;
use model::catalog::presets::{PresetChange, PresetOwner};
use model::{Catalog, Precision, Result, fail};
use syntax::statement::{DatabaseOption, UserOptions};

use crate::statement::StatementContext;

fn to_entry((attribute, value): (Attribute, Option<i64>)) -> (String, Option<String>) {
    (attribute.key().to_owned(), value.map(|value| value.to_string()))
}

/// Returns the change of attributes that CREATE USER or ALTER USER needs, if any. A new user inherits the limits of a
/// creator who is no superuser.
pub(super) fn plan_user_attributes(
    context: &StatementContext,
    name: &str,
    options: &UserOptions,
) -> Result<Option<CatalogChange>> {
    let catalog = context.plane().catalog();
    let manager = context.current_user();
    let mut entries = Vec::new();
    if !catalog.is_superuser(&manager) {
        check_delegation(&catalog, &manager, options)?;
        if !catalog.users.contains_key(name) {
            entries.extend(Attribute::LIMITS.map(|limit| to_entry((limit, catalog.user_attribute(&manager, limit)))));
            entries.push((Attribute::Creator.key().to_owned(), Some(manager)));
        }
    }
    let mut values = options.limits.clone();
    values.extend(options.createrole.map(|is_on| (Attribute::CreateRole, is_on.then_some(1))));
    if let Some(text) = &options.valid_until {
        let parse = || syntax::literal::parse_timestamp(text, Precision::Milli, &context.literal_context());
        values.push((Attribute::ValidUntil, (!text.eq_ignore_ascii_case("infinity")).then(parse).transpose()?));
    }
    values.retain(|(attribute, value)| *value != catalog.user_attribute(name, *attribute));
    entries.extend(values.into_iter().map(to_entry));
    if entries.is_empty() {
        return Ok(None);
    }
    Ok(Some(CatalogChange::Preset(PresetChange::Attributes(PresetOwner::User(name.to_owned()), entries))))
}

/// Checks that a user who is no superuser gives another no more than it has itself.
fn check_delegation(catalog: &Catalog, manager: &str, options: &UserOptions) -> Result<()> {
    let account = catalog.users.get(manager);
    for (keyword, given, is_allowed) in [
        ("SUPERUSER", options.superuser, false),
        ("CREATEROLE", options.createrole, false),
        ("CREATEDB", options.createdb, account.is_some_and(|account| account.createdb)),
        ("SYSINFO", options.sysinfo, account.is_some_and(|account| account.sysinfo)),
    ] {
        if given == Some(true) && !is_allowed {
            fail!(InsufficientPrivilege, "permission denied to give a user {keyword}");
        }
    }
    for (limit, given) in &options.limits {
        if let Some(own_limit) =
            catalog.user_attribute(manager, *limit).filter(|own_limit| given.is_none_or(|given| given > *own_limit))
        {
            fail!(InsufficientPrivilege, "permission denied to raise {} above your own {own_limit}", limit.keyword());
        }
    }
    Ok(())
}

/// Checks that `manager` has created a role or is a member of it.
pub(super) fn check_may_grant_role(catalog: &Catalog, manager: &str, role: &str) -> Result<()> {
    if !catalog.is_superuser(manager)
        && !catalog.manages_user(manager, role)
        && !catalog.access.roles_of(manager).contains(role)
    {
        fail!(InsufficientPrivilege, "permission denied to grant role \"{role}\"");
    }
    Ok(())
}

/// Checks, before anything is changed, that the user may set the options on child tables.
pub(crate) fn check_cardinality_options(context: &StatementContext, given: &[DatabaseOption]) -> Result<()> {
    let sets_limit = given.iter().any(|option| matches!(option, DatabaseOption::Attribute(Attribute::MaxTables, _)));
    if sets_limit && !context.plane().catalog().is_superuser(&context.current_user()) {
        fail!(InsufficientPrivilege, "must be superuser to set MAX_TABLES of a database");
    }
    Ok(())
}

/// Returns whether an option states the number of replicas, or needs it to be one.
pub(crate) fn decides_replicas(option: &DatabaseOption) -> bool {
    match option {
        DatabaseOption::WalRemote(url) => !url.is_empty(),
        other => matches!(other, DatabaseOption::Replica(_)),
    }
}

/// Stores the attributes among the options of CREATE DATABASE or ALTER DATABASE. A stated REPLICA ends the wait for
/// more dnodes.
pub(crate) async fn set_database_attributes(
    context: &StatementContext,
    name: &str,
    given: &[DatabaseOption],
) -> Result<()> {
    let catalog = context.plane().catalog();
    let mut entries = Vec::new();
    for option in given {
        let (attribute, value) = match option {
            DatabaseOption::Attribute(attribute, value) => (*attribute, *value),
            _ if decides_replicas(option) => (Attribute::AwaitsReplicas, None),
            _ => continue,
        };
        if value != catalog.database(name).and_then(|database| catalog.database_attribute(database.id, attribute)) {
            entries.push(to_entry((attribute, value)));
        }
    }
    if entries.is_empty() {
        return Ok(());
    }
    let change = PresetChange::Attributes(PresetOwner::Database(name.to_owned()), entries);
    context.engine.plane.change_catalog(CatalogChange::Preset(change)).await.map(drop)
}
