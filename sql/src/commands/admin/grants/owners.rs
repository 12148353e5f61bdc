//! OWNER TO, REASSIGN OWNED, DROP OWNED, and the owners that CREATE DATABASE and CREATE SCHEMA name.

use std::sync::Arc;

use model::access::{AccessChange, Object, Privileges};
use model::catalog::Database;
use model::schema::Relation;
use model::schema::namespace::{PUBLIC, is_temporary_schema, split_name};
use model::{Catalog, Result, SqlState, error, fail};

use super::targets::AccessTarget;
use super::{resolve_own_role, resolve_role};
use crate::commands::ddl::alter::alter_table;
use crate::statement::{StatementContext, notice_skipped, resolve};
use syntax::statement::{DatabaseOption, ObjectClass, RoleName, SetOwner};

/// Checks the owner that a CREATE statement names. Returns `None` if the object stays with its creator.
pub(crate) fn choose_first_owner(context: &StatementContext, owner: Option<&RoleName>) -> Result<Option<String>> {
    owner.map(|owner| resolve_own_role(context, owner)).transpose()
}

/// Applies [`choose_first_owner`] to the options of CREATE DATABASE.
pub(crate) async fn choose_database_owner(
    context: &StatementContext,
    options: &[DatabaseOption],
) -> Result<Option<String>> {
    for option in options.iter().rev() {
        if let DatabaseOption::Owner(name) = option {
            context.plane().refresh().await?;
            return choose_first_owner(context, Some(&RoleName::Named(name.clone())));
        }
    }
    Ok(None)
}

/// Checks an OWNER TO and runs the other actions of its ALTER TABLE. Returns the changes of owners.
pub(super) async fn alter_object(context: &mut StatementContext, statement: SetOwner) -> Result<Vec<AccessChange>> {
    let SetOwner { kind, stable, name, owner, if_exists, changes } = statement;
    let planned = match AccessTarget::find(context, kind, &name).await {
        Err(error) if if_exists && error.state() == SqlState::UndefinedTable => {
            notice_skipped(context, "00000", &format!("relation \"{}\" does not exist", name.name));
            return Ok(Vec::new());
        }
        found => plan_owner(context, &found?, &owner)?,
    };
    if !changes.is_empty() {
        Box::pin(alter_table(context, &name, changes, stable, if_exists)).await?;
    }
    Ok(planned)
}

/// Changes the owner of a function or an enum.
pub(crate) async fn set_record_owner(
    context: &mut StatementContext,
    database: &Arc<Database>,
    record: &Arc<Relation>,
    owner: &RoleName,
) -> Result<()> {
    let changes = plan_owner(context, &AccessTarget::of_record(database, record), owner)?;
    context.change_access(changes).await
}

pub(super) async fn plan_database_owner(
    context: &StatementContext,
    name: &str,
    owner: &RoleName,
) -> Result<Vec<AccessChange>> {
    let database = resolve::database(context.plane(), name).await?;
    plan_owner(context, &AccessTarget::of_database(database, Object::Database), owner)
}

/// Returns the changes that give an object, and the sequences that its columns own, to `owner`.
fn plan_owner(context: &StatementContext, target: &AccessTarget, owner: &RoleName) -> Result<Vec<AccessChange>> {
    let catalog = context.plane().catalog();
    let database = &target.database;
    target.require_ownership(context)?;
    let owner = match owner {
        // A dump names this role as the owner of the schema `public`.
        RoleName::Named(name) if name == "pg_database_owner" => {
            catalog.access.owner(database.id, &Object::Database).to_owned()
        }
        _ => resolve_role(context, owner)?,
    };
    if catalog.access.owner(database.id, &target.object) == owner {
        return Ok(Vec::new());
    }
    if is_owned_sequence(target) {
        fail!(FeatureNotSupported, "cannot change owner of sequence \"{}\" apart from its table", target.local_name());
    }
    let owner = resolve_own_role(context, &RoleName::Named(owner))?;
    check_creation_right(context, target, &owner)?;
    let sequences = target.table().into_iter().flat_map(|table| database.sequences_owned_by(table));
    let materialized = database.materialized_table(&target.name).filter(|_| target.noun == "view");
    let records = sequences.map(|sequence| &sequence.relation).chain(materialized);
    let objects = records.map(|record| Object::Relation(record.suid)).chain([target.object.clone()]);
    Ok(objects.map(|object| AccessChange::Owner(database.id, object, owner.clone())).collect())
}

fn is_owned_sequence(target: &AccessTarget) -> bool {
    let AccessTarget { database, object: Object::Sequence(..), name, .. } = target else { return false };
    database
        .sequence(name)
        .is_some_and(|sequence| !sequence.is_standalone() || database.sequence_owner(sequence).is_some())
}

/// Checks PostgreSQL's rule that a change of owner achieves nothing that dropping and creating the object could not.
fn check_creation_right(context: &StatementContext, target: &AccessTarget, owner: &str) -> Result<()> {
    let catalog = context.plane().catalog();
    let user = context.current_user();
    let database = Arc::clone(&target.database);
    let (creator, parent) = match (&target.object, split_name(&target.name).0) {
        (_, schema) if is_temporary_schema(schema) || catalog.principal(&user).is_superuser() => return Ok(()),
        (Object::Database, _) if catalog.users.get(&user).is_some_and(|account| account.createdb) => return Ok(()),
        (Object::Database, _) => fail!(InsufficientPrivilege, "permission denied to change owner of database"),
        (Object::Schema(_), _) => (user.as_str(), AccessTarget::of_database(database, Object::Database)),
        (_, schema) => (owner, AccessTarget::of_schema(database, schema)?),
    };
    if !catalog.principal(creator).has_any(Privileges::CREATE, parent.database.id, &parent.object) {
        fail!(InsufficientPrivilege, "permission denied for {} {}", parent.noun, parent.name);
    }
    Ok(())
}

/// Returns the changes of REASSIGN OWNED, which covers all databases and the contents of the current one.
pub(super) async fn plan_reassignment(
    context: &StatementContext,
    old: &[RoleName],
    new: &RoleName,
) -> Result<Vec<AccessChange>> {
    let old = old.iter().map(|role| resolve_own_role(context, role)).collect::<Result<Vec<_>>>()?;
    let new = resolve_own_role(context, new)?;
    let current = resolve::database(context.plane(), &context.database).await?;
    let catalog = context.plane().catalog();
    let targets = list_owned(&catalog, &current, &old)?;
    targets.iter().try_for_each(|target| check_creation_right(context, target, &new))?;
    Ok(targets.into_iter().map(|target| AccessChange::Owner(target.database.id, target.object, new.clone())).collect())
}

/// Returns the changes of DROP OWNED, which revoke the grants of `roles` in the current database.
pub(super) async fn plan_drop_owned(context: &StatementContext, roles: &[RoleName]) -> Result<Vec<AccessChange>> {
    let roles = super::resolve_roles(context, roles)?;
    super::require_superuser(context, "run DROP OWNED")?;
    let current = resolve::database(context.plane(), &context.database).await?;
    let catalog = context.plane().catalog();
    if let Some(owned) = list_owned(&catalog, &current, &roles)?.iter().find(|target| target.object != Object::Database)
    {
        return Err(error!(FeatureNotSupported, "DROP OWNED cannot drop {} {}", owned.noun, owned.local_name())
            .with_hint("Drop the role's objects or run REASSIGN OWNED first."));
    }
    let mut changes = Vec::new();
    for (object, acl) in catalog.access.databases.get(&current.id).into_iter().flat_map(|access| &access.acls) {
        let is_own_default = matches!(object, Object::Defaults { creator, .. } if roles.contains(creator));
        for grantee in acl.grants.keys().filter(|grantee| is_own_default || roles.contains(grantee)).cloned() {
            let privileges = Privileges::ALL;
            let object = Some((current.id, object.clone()));
            changes.push(AccessChange::Privileges { grants: false, privileges, object, condition: None, grantee });
        }
    }
    Ok(changes)
}

/// Returns the databases, and the objects in the `current` one, that belong to one of `roles`.
fn list_owned(catalog: &Catalog, current: &Arc<Database>, roles: &[String]) -> Result<Vec<AccessTarget>> {
    let mut targets: Vec<_> = catalog
        .databases
        .values()
        .map(|database| AccessTarget::of_database(Arc::clone(database), Object::Database))
        .collect();
    for name in current.schemas().map(|record| record.schema_name()).chain([PUBLIC]) {
        let schema = AccessTarget::of_schema(Arc::clone(current), name)?;
        targets.extend(
            [ObjectClass::Tables, ObjectClass::Sequences].into_iter().flat_map(|class| schema.list_contents(class)),
        );
        // The schema `public` follows its database, unless it was given an owner of its own.
        if name != PUBLIC || catalog.access.acl(current.id, &schema.object).is_some_and(|acl| acl.owner.is_some()) {
            targets.push(schema);
        }
    }
    let topics = current.relations.values().filter(|record| record.topic().is_some());
    targets.extend(topics.chain(current.definitions()).map(|record| AccessTarget::of_record(current, record)));
    targets.retain(|target| roles.iter().any(|role| role == catalog.access.owner(target.database.id, &target.object)));
    Ok(targets)
}
