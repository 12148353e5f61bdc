//! Creates, alters and drops users.

use model::catalog::user::UserFields;
use model::catalog::{Catalog, CatalogOutcome, User};
use model::{Result, error, fail};

use super::{ROOT, limits};

/// Creates a user if `create` is set, and otherwise replaces an existing one. `root` must remain an enabled superuser.
pub(super) fn put(catalog: &mut Catalog, user: &User, create: bool, stamp_ms: i64) -> Result<CatalogOutcome> {
    limits::check_name("user", &user.name, limits::USER_NAME_BYTES)?;
    let old = catalog.users.get(&user.name);
    match (old, create) {
        (Some(_), true) => fail!(DuplicateObject, "role \"{}\" already exists", user.name),
        (None, false) => fail!(UndefinedObject, "role \"{}\" does not exist", user.name),
        _ => {}
    }
    let created_ms = old.map_or(stamp_ms, |old| old.created_ms);
    if user.name == ROOT && !(user.superuser && user.enabled) {
        fail!(InsufficientPrivilege, "user \"{ROOT}\" must stay an enabled superuser");
    }
    catalog.users.insert(user.name.clone(), User { created_ms, ..user.clone() });
    Ok(CatalogOutcome::Done)
}

/// Applies ALTER USER. `created_ms` distinguishes the user from a newer one with the same name.
pub(super) fn alter(catalog: &mut Catalog, name: &str, created_ms: i64, fields: &UserFields) -> Result<CatalogOutcome> {
    let Some(user) = catalog.users.get(name).filter(|user| user.created_ms == created_ms) else {
        fail!(UndefinedObject, "role \"{name}\" does not exist");
    };
    let user = fields.apply_to(user.clone());
    put(catalog, &user, false, created_ms)
}

/// Applies DROP USER. Neither `root` nor an owner can be dropped, except in old logs that know default access.
pub(super) fn drop(catalog: &mut Catalog, name: &str) -> Result<CatalogOutcome> {
    if name == ROOT {
        fail!(InsufficientPrivilege, "user \"{ROOT}\" cannot be dropped");
    }
    let mut lists =
        catalog.databases.values().filter_map(|database| Some((database, catalog.access.databases.get(&database.id)?)));
    if catalog.access.is_restricted(name)
        && let Some((database, _)) =
            lists.find(|(_, access)| access.acls.values().any(|acl| acl.owner.as_deref() == Some(name)))
    {
        let error =
            error!(DependentObjectsStillExist, "role \"{name}\" cannot be dropped because some objects depend on it");
        return Err(error
            .with_detail(format!("It owns database {} or objects in it.", database.name))
            .with_hint("Run REASSIGN OWNED in that database, or drop the objects."));
    }
    match catalog.users.remove(name) {
        Some(_) => Ok(CatalogOutcome::Done),
        None => Err(error!(UndefinedObject, "role \"{name}\" does not exist")),
    }
}
