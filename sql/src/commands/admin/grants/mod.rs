//! The statements that change privileges, memberships and owners. Each checks the user's right to make the change, and
//! then applies a list of [`AccessChange`]s together.

pub(crate) mod owners;
mod privileges;
mod targets;

use std::collections::BTreeSet;

use model::access::AccessChange;
use model::catalog::CatalogChange;
use model::{Catalog, Result, fail, feature_level};

use crate::session::Session;
use syntax::statement::{AccessStatement, GrantStatement, RoleName};

/// Runs a statement and returns its command tag.
pub(crate) async fn run(session: &mut Session, statement: AccessStatement) -> Result<String> {
    let (tag, before) = (statement.command_tag(), session.plane().refresh().await?);
    if !matches!(statement, AccessStatement::SetOwner(_)) {
        check_supported(&before)?;
    }
    let changes = match statement {
        AccessStatement::Privileges(statement) => privileges::plan_grant(session, &statement).await?,
        AccessStatement::Membership { grants, roles, members } => plan_memberships(session, grants, &roles, &members)?,
        AccessStatement::SetOwner(statement) => owners::alter_object(session, statement).await?,
        AccessStatement::SetDatabaseOwner(name, owner) => owners::plan_database_owner(session, &name, &owner).await?,
        AccessStatement::ReassignOwned(old, new) => owners::plan_reassignment(session, &old, &new).await?,
        AccessStatement::DropOwned(roles) => owners::plan_drop_owned(session, &roles).await?,
        AccessStatement::Enforce(enforced) => return set_enforcement(session, enforced).await.map(|()| tag.to_owned()),
    };
    let grantees: BTreeSet<String> = changes.iter().filter_map(find_grantee).cloned().collect();
    session.change_access(changes).await?;
    grantees.iter().for_each(|name| report_effects(session, &before, name));
    Ok(tag.to_owned())
}

const fn find_grantee(change: &AccessChange) -> Option<&String> {
    match change {
        AccessChange::Privileges { grantee, .. } | AccessChange::Membership { member: grantee, .. } => Some(grantee),
        AccessChange::Owner(..) | AccessChange::Enforce(_) => None,
    }
}

/// Tells the client about the effects on the user `name` that the statement does not spell out.
fn report_effects(session: &mut Session, before: &Catalog, name: &str) {
    let after = session.plane().catalog();
    let (old, new) = (before.principal(name), after.principal(name));
    if old.has_default_access() && new.is_restricted() && before.users[name].enabled {
        let rule = "it now has only the privileges that it was granted";
        session.notice("00000", format!("default access of user \"{name}\" has ended: {rule}"));
    }
    if new.has_narrowed_grant() && !old.has_narrowed_grant() {
        let risk =
            "it reaches all rows through other users' views, in copies of the table, and once the condition is revoked";
        session.warn(
            "01000",
            &format!("\"{name}\" has both a condition on tags and a grant on the whole database: {risk}"),
        );
    }
}

/// Fails while some dnodes cannot store privileges.
pub(super) fn check_supported(catalog: &Catalog) -> Result<()> {
    if catalog.level < feature_level::PRIVILEGES {
        return Err(feature_level::upgrade_required("has no privileges"));
    }
    Ok(())
}

/// Returns the name that `role` stands for, whether or not such a role exists.
pub(crate) fn role_text(session: &Session, role: &RoleName) -> String {
    match role {
        RoleName::Named(name) => name.clone(),
        RoleName::Public => "public".to_owned(),
        RoleName::CurrentUser => session.current_user(),
        RoleName::SessionUser => session.login.user.clone(),
    }
}

fn resolve_role(session: &Session, role: &RoleName) -> Result<String> {
    let name = role_text(session, role);
    if !session.plane().catalog().has_role(&name) {
        fail!(UndefinedObject, "role \"{name}\" does not exist");
    }
    Ok(name)
}

/// Returns the names of roles that must exist.
pub(super) fn resolve_roles(session: &Session, roles: &[RoleName]) -> Result<Vec<String>> {
    roles.iter().map(|role| resolve_role(session, role)).collect()
}

/// Returns the name of a role of which the current user must be a member.
fn resolve_own_role(session: &Session, role: &RoleName) -> Result<String> {
    let name = resolve_role(session, role)?;
    if !session.plane().catalog().principal(&session.current_user()).is_member_of(&name) {
        fail!(InsufficientPrivilege, "must be member of role \"{name}\"");
    }
    Ok(name)
}

fn require_superuser(session: &Session, action: &str) -> Result<()> {
    if !session.plane().catalog().principal(&session.current_user()).is_superuser() {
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
    session: &mut Session,
    grants: bool,
    roles: &[RoleName],
    members: &[RoleName],
) -> Result<Vec<AccessChange>> {
    let (roles, members) = (resolve_roles(session, roles)?, resolve_roles(session, members)?);
    require_superuser(session, "grant or revoke roles")?;
    check_pair_count(roles.len().saturating_mul(members.len()))?;
    let (catalog, mut changes) = (session.plane().catalog(), Vec::new());
    for role in &roles {
        for member in &members {
            let is_member = catalog.access.roles.get(member).is_some_and(|own| own.member_of.contains(role));
            if grants && is_member {
                session.notice("00000", format!("role \"{member}\" is already a member of role \"{role}\""));
            } else if !grants && !is_member {
                session.warn("01000", &format!("role \"{member}\" is not a member of role \"{role}\""));
            }
            changes.push(AccessChange::Membership { grants, role: role.clone(), member: member.clone() });
        }
    }
    Ok(changes)
}

async fn set_enforcement(session: &Session, enforced: bool) -> Result<()> {
    if session.transaction.is_block() {
        fail!(ActiveSqlTransaction, "ALTER SYSTEM cannot run inside a transaction block");
    }
    require_superuser(session, "run ALTER SYSTEM")?;
    session.plane().change_catalog(CatalogChange::Access(vec![AccessChange::Enforce(enforced)])).await.map(drop)
}
