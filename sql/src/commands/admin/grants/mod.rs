//! The statements that change privileges, memberships and owners. Each checks the user's right to make the change, and
//! then applies a list of [`AccessChange`]s together.

pub(crate) mod effects;
pub(crate) mod owners;
mod privileges;
mod targets;

use std::collections::BTreeSet;

use model::access::{AccessChange, Privileges};
use model::catalog::CatalogChange;
use model::{Result, fail};

use crate::statement::StatementContext;
use syntax::statement::{AccessStatement, GrantStatement, RoleName};

/// Runs a statement and returns its command tag.
pub(crate) async fn run(context: &mut StatementContext, statement: AccessStatement) -> Result<String> {
    let tag = statement.command_tag();
    let before = context.plane().refresh().await?;
    let changes = match statement {
        AccessStatement::Privileges(statement) => privileges::plan_grant(context, &statement).await?,
        AccessStatement::Membership { grants, roles, members } => plan_memberships(context, grants, &roles, &members)?,
        AccessStatement::SetOwner(statement) => owners::alter_object(context, statement).await?,
        AccessStatement::SetDatabaseOwner(name, owner) => owners::plan_database_owner(context, &name, &owner).await?,
        AccessStatement::ReassignOwned(old, new) => owners::plan_reassignment(context, &old, &new).await?,
        AccessStatement::DropOwned(roles) => owners::plan_drop_owned(context, &roles).await?,
        AccessStatement::RemovedSetting(_) => return check_alter_system(context).map(|()| tag.to_owned()),
    };
    let grantees: BTreeSet<String> = changes.iter().filter_map(find_grantee).cloned().collect();
    keep_default_access(context, &changes).await?;
    context.change_access(changes).await?;
    effects::report(context, &before, &grantees);
    Ok(tag.to_owned())
}

const fn find_grantee(change: &AccessChange) -> Option<&String> {
    match change {
        AccessChange::Privileges { grantee, .. } | AccessChange::Membership { member: grantee, .. } => Some(grantee),
        AccessChange::Owner(..) | AccessChange::Enforce(_) => None,
    }
}

/// Grants `ALL ON *.*` to the users in `changes` who still have it as unconverted default access, which any change of
/// their grants or memberships ends. It does not wait for COMMIT, when it could undo another session's REVOKE.
pub(super) async fn keep_default_access(context: &StatementContext, changes: &[AccessChange]) -> Result<()> {
    let catalog = context.plane().catalog();
    let roles = changes.iter().filter_map(|change| match change {
        AccessChange::Membership { role, .. } => Some(role),
        _ => None,
    });
    let users: BTreeSet<String> = roles
        .chain(changes.iter().filter_map(find_grantee))
        .filter(|user| !catalog.access.is_restricted(user) && catalog.principal(user).has_all_everywhere(user))
        .cloned()
        .collect();
    if users.is_empty() {
        return Ok(());
    }
    let privileges = Privileges::ALL_EVERYWHERE;
    let grant = |grantee| AccessChange::Privileges { grants: true, privileges, object: None, condition: None, grantee };
    context.engine.plane.change_catalog(CatalogChange::Access(users.into_iter().map(grant).collect())).await.map(drop)
}

/// Returns the name that `role` stands for, whether or not such a role exists.
pub(crate) fn role_text(context: &StatementContext, role: &RoleName) -> String {
    match role {
        RoleName::Named(name) => name.clone(),
        RoleName::Public => "public".to_owned(),
        RoleName::CurrentUser => context.current_user(),
        RoleName::SessionUser => context.login.user.clone(),
    }
}

fn resolve_role(context: &StatementContext, role: &RoleName) -> Result<String> {
    let name = role_text(context, role);
    if !context.plane().catalog().has_role(&name) {
        fail!(UndefinedObject, "role \"{name}\" does not exist");
    }
    Ok(name)
}

/// Returns the names of roles that must exist.
pub(super) fn resolve_roles(context: &StatementContext, roles: &[RoleName]) -> Result<Vec<String>> {
    roles.iter().map(|role| resolve_role(context, role)).collect()
}

/// Returns the name of a role of which the current user must be a member.
fn resolve_own_role(context: &StatementContext, role: &RoleName) -> Result<String> {
    let name = resolve_role(context, role)?;
    if !context.plane().catalog().principal(&context.current_user()).is_member_of(&name) {
        fail!(InsufficientPrivilege, "must be member of role \"{name}\"");
    }
    Ok(name)
}

fn require_superuser(context: &StatementContext, action: &str) -> Result<()> {
    if !context.plane().catalog().principal(&context.current_user()).is_superuser() {
        fail!(InsufficientPrivilege, "must be superuser to {action}");
    }
    Ok(())
}

fn check_pair_count(count: usize) -> Result<()> {
    if count > GrantStatement::PAIRS_MAX {
        fail!(ProgramLimitExceeded, "a statement can change at most {} grants", GrantStatement::PAIRS_MAX);
    }
    Ok(())
}

fn plan_memberships(
    context: &mut StatementContext,
    grants: bool,
    roles: &[RoleName],
    members: &[RoleName],
) -> Result<Vec<AccessChange>> {
    let roles = resolve_roles(context, roles)?;
    let members = resolve_roles(context, members)?;
    check_pair_count(roles.len().saturating_mul(members.len()))?;
    let catalog = context.plane().catalog();
    let mut changes = Vec::new();
    for role in &roles {
        for member in &members {
            let manager = context.current_user();
            if !catalog.manages_user(&manager, if *member == manager { role } else { member }) {
                require_superuser(context, "grant or revoke roles")?;
            }
            super::attributes::check_may_grant_role(&catalog, &manager, role)?;
            let is_member = catalog.access.roles.get(member).is_some_and(|record| record.member_of.contains(role));
            if grants && is_member {
                context.notice("00000", format!("role \"{member}\" is already a member of role \"{role}\""));
            } else if !grants && !is_member {
                context.warn("01000", &format!("role \"{member}\" is not a member of role \"{role}\""));
            }
            changes.push(AccessChange::Membership { grants, role: role.clone(), member: member.clone() });
        }
    }
    Ok(changes)
}

fn check_alter_system(context: &StatementContext) -> Result<()> {
    if context.transaction.is_block() {
        fail!(ActiveSqlTransaction, "ALTER SYSTEM cannot run inside a transaction block");
    }
    require_superuser(context, "run ALTER SYSTEM")
}
