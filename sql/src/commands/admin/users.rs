//! CREATE, ALTER and DROP USER.

use model::access::{AccessChange, BUILT_IN_ROLES};
use model::catalog::user::UserFields;
use model::catalog::{CatalogChange, User};
use model::{Catalog, DataPlane, Result, error, fail};

use super::grants;
use super::passwords::new_password;
use crate::statement::{StatementContext, notice_skipped};
use syntax::statement::UserOptions;

/// The most users and roles in a cluster.
const USERS_MAX: usize = 10_000;

/// Runs CREATE USER.
pub(crate) async fn create_user(
    context: &mut StatementContext,
    name: &str,
    options: &UserOptions,
    if_not_exists: bool,
) -> Result<String> {
    let catalog = context.engine.plane.refresh().await?;
    if if_not_exists && catalog.users.contains_key(name) {
        notice_skipped(context, "42710", &format!("role \"{name}\" already exists"));
        return Ok("CREATE ROLE".to_owned());
    }

    let creator = context.current_user();
    let is_delegated = !catalog.is_superuser(&creator);
    check_new_user(&catalog, name)?;

    let mut access = Vec::new();
    for role in grants::resolve_roles(context, &options.in_roles)? {
        super::attributes::check_may_grant_role(&catalog, &creator, &role)?;
        access.push(AccessChange::Membership { grants: true, role, member: name.to_owned() });
    }
    grants::keep_default_access(context, &access).await?;
    if !catalog.access.enforced {
        access.push(AccessChange::end_default_access(name));
    }

    let new_user = User {
        name: name.to_owned(),
        password: None,
        superuser: false,
        enabled: true,
        sysinfo: !is_delegated || catalog.users.get(&creator).is_some_and(|account| account.sysinfo),
        createdb: false,
        created_ms: 0,
    };
    let user = user_fields(context, &catalog, options)?.apply_to(new_user);

    let mut setup = Vec::from_iter((!access.is_empty()).then_some(CatalogChange::Access(access)));
    setup.extend(super::attributes::plan_user_attributes(context, name, options)?);
    if setup.is_empty() {
        context.engine.plane.change_catalog(CatalogChange::PutUser { user, create: true }).await?;
    } else {
        create_in_steps(&*context.engine.plane, user, setup).await?;
    }
    Ok("CREATE ROLE".to_owned())
}

/// Runs ALTER USER.
pub(crate) async fn alter_user(context: &mut StatementContext, name: &str, options: &UserOptions) -> Result<String> {
    let catalog = context.engine.plane.refresh().await?;
    // The session's own user may have been dropped or disabled in the metadata that have just arrived.
    context.role(&catalog)?;
    let user = catalog.users.get(name).ok_or_else(|| error!(UndefinedObject, "role \"{name}\" does not exist"))?;
    if name != context.current_user() {
        check_manages(context, &catalog, name)?;
    }
    let fields = user_fields(context, &catalog, options)?;
    // Before the conversion, a superuser who is demoted would get default access.
    let restriction = (user.superuser && options.superuser == Some(false) && !catalog.access.is_restricted(name))
        .then(|| CatalogChange::Access(vec![AccessChange::end_default_access(name)]));
    let change = CatalogChange::AlterUser { name: name.to_owned(), created_ms: user.created_ms, fields };
    let attributes = super::attributes::plan_user_attributes(context, name, options)?;
    for change in restriction.into_iter().chain([change]).chain(attributes) {
        context.engine.plane.change_catalog(change).await?;
    }
    Ok("ALTER ROLE".to_owned())
}

/// Runs DROP USER. A session cannot drop its own user.
pub(crate) async fn drop_user(context: &mut StatementContext, name: &str, if_exists: bool) -> Result<String> {
    let catalog = context.engine.plane.refresh().await?;
    if if_exists && !catalog.users.contains_key(name) {
        notice_skipped(context, "00000", &format!("role \"{name}\" does not exist"));
        return Ok("DROP ROLE".to_owned());
    }
    if name == context.login.user || name == context.current_user() {
        fail!(ObjectInUse, "current user cannot be dropped");
    }
    check_manages(context, &catalog, name)?;
    context.engine.plane.change_catalog(CatalogChange::DropUser { name: name.to_owned() }).await?;
    Ok("DROP ROLE".to_owned())
}

/// Checks the right to change another user again, since the statement was authorized with an older catalog.
fn check_manages(context: &StatementContext, catalog: &Catalog, name: &str) -> Result<()> {
    let manager = context.current_user();
    if !catalog.users.contains_key(name) {
        fail!(UndefinedObject, "role \"{name}\" does not exist");
    }
    if !catalog.is_superuser(&manager) && !catalog.manages_user(&manager, name) {
        fail!(InsufficientPrivilege, "permission denied to change this user");
    }
    Ok(())
}

/// Converts a statement's options into user fields, validating and hashing the password.
fn user_fields(context: &mut StatementContext, catalog: &Catalog, options: &UserOptions) -> Result<UserFields> {
    let password = new_password(context, catalog, options)?;
    let UserOptions { superuser, enabled, sysinfo, createdb, .. } = *options;
    Ok(UserFields { password, superuser, enabled, sysinfo, createdb })
}

/// Creates a user who cannot log in before `setup` has given it its memberships and limits.
async fn create_in_steps(plane: &dyn DataPlane, user: User, setup: Vec<CatalogChange>) -> Result<()> {
    plane
        .change_catalog(CatalogChange::PutUser { user: User { enabled: false, ..user.clone() }, create: true })
        .await?;
    for change in setup {
        if let Err(error) = plane.change_catalog(change).await {
            plane.change_catalog(CatalogChange::DropUser { name: user.name }).await?;
            return Err(error);
        }
    }
    plane.change_catalog(CatalogChange::PutUser { user, create: false }).await.map(drop)
}

/// Checks the name and the number of users.
fn check_new_user(catalog: &Catalog, name: &str) -> Result<()> {
    if name.starts_with("pg_") || BUILT_IN_ROLES.contains(&name) || ["public", "none"].contains(&name) {
        fail!(ReservedName, "role name \"{name}\" is reserved");
    }
    if catalog.users.len() >= USERS_MAX {
        fail!(ProgramLimitExceeded, "a cluster can have at most {USERS_MAX} users and roles");
    }
    Ok(())
}
