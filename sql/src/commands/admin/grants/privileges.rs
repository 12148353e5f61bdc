//! Turns GRANT, REVOKE and ALTER DEFAULT PRIVILEGES into changes of the catalog.

use model::access::{AccessChange, EVERYONE, Object, Privileges, TagCondition};
use model::schema::RelationKind;
use model::{DatabaseId, Result, fail};

use super::targets::AccessTarget;
use super::{check_pair_count, require_superuser, resolve_own_role, resolve_role};
use crate::statement::{StatementContext, resolve};
use sql_context::access::tags;
use syntax::statement::{GrantStatement, GrantTarget, ObjectClass, PrivilegeName, RoleName};

const ON_ROWS: Privileges = Privileges::WRITE.without(Privileges::USAGE).with(Privileges::SELECT);
const ON_TABLE: Privileges = ON_ROWS.with(Privileges::REFERENCES).with(Privileges::TRIGGER);
const ON_SEQUENCE: Privileges = Privileges::SELECT.with(Privileges::UPDATE).with(Privileges::USAGE);
/// The privileges on a database that every user starts with.
const ON_SESSION: Privileges = Privileges::CONNECT.with(Privileges::TEMPORARY);

/// Checks a statement and returns its changes.
pub(super) async fn plan_grant(
    context: &mut StatementContext,
    statement: &GrantStatement,
) -> Result<Vec<AccessChange>> {
    let resolve_grantee = |role: &RoleName| match role {
        RoleName::Public => Ok(EVERYONE.to_owned()),
        _ => resolve_role(context, role),
    };
    let grantees = statement.grantees.iter().map(resolve_grantee).collect::<Result<_>>()?;
    if statement.condition.is_some()
        && !statement.targets.iter().all(|target| matches!(target, GrantTarget::Object(..)))
    {
        fail!(WrongObjectType, "a condition on tags needs the name of a super table");
    }
    let mut planner = GrantPlanner { context, statement, grantees, changes: Vec::new() };
    for target in &statement.targets {
        planner.add_target(target).await?;
    }
    Ok(planner.changes)
}

/// Collects the changes of one statement.
struct GrantPlanner<'a> {
    context: &'a mut StatementContext,
    statement: &'a GrantStatement,
    grantees: Vec<String>,
    changes: Vec<AccessChange>,
}

impl GrantPlanner<'_> {
    async fn add_target(&mut self, target: &GrantTarget) -> Result<()> {
        let context = &*self.context;
        let found = match target {
            GrantTarget::Everything => {
                require_superuser(context, "change privileges on *.*")?;
                return self.push_changes(self.resolve_privileges(&Object::Contents)?, None, None);
            }
            GrantTarget::Contents(name) => {
                let found =
                    AccessTarget::of_database(resolve::database(context.plane(), name).await?, Object::Contents);
                found.require_ownership(context)?;
                found
            }
            GrantTarget::Database(name) => {
                AccessTarget::of_database(resolve::database(context.plane(), name).await?, Object::Database)
            }
            GrantTarget::Object(kind, name) => AccessTarget::find(context, *kind, name).await?,
            GrantTarget::AllInSchema(class, name) => return self.add_schema_contents(*class, name).await,
            GrantTarget::Defaults(class, creator, schema) => {
                return self.add_defaults(*class, creator, schema.as_deref()).await;
            }
        };
        self.add_object(&found)
    }

    async fn add_schema_contents(&mut self, class: ObjectClass, name: &str) -> Result<()> {
        let schema = AccessTarget::find_schema(self.context, name).await?;
        if class == ObjectClass::Functions {
            return self.accept_execute();
        }
        schema.list_contents(class).iter().try_for_each(|found| self.add_object(found))
    }

    async fn add_defaults(&mut self, class: ObjectClass, creator: &RoleName, schema: Option<&str>) -> Result<()> {
        let creator = resolve_own_role(self.context, creator)?;
        let database = resolve::database(self.context.plane(), &self.context.database).await?;
        if let Some(name) = schema.filter(|name| !database.has_schema(name)) {
            return Err(resolve::undefined_schema(name));
        }
        if class == ObjectClass::Functions {
            return self.accept_execute();
        }
        let schema = schema.map(|name| database.schema(name).map(|record| record.suid));
        let object = Object::Defaults { creator, schema, sequences: class == ObjectClass::Sequences };
        self.push_changes(self.resolve_privileges(&object)?, Some((database.id, &object)), None)
    }

    /// Accepts a statement about functions, which changes nothing.
    fn accept_execute(&mut self) -> Result<()> {
        if self.statement.privileges.iter().any(|name| !matches!(name, PrivilegeName::All | PrivilegeName::Execute)) {
            fail!(InvalidGrantOperation, "invalid privilege type for function");
        }
        if !self.statement.grants {
            self.context.warn("01006", "revoking EXECUTE has no effect: every user has this privilege");
        }
        Ok(())
    }

    /// Records that everyone loses initial privileges.
    fn plan_revocation(&mut self, target: &AccessTarget, privileges: Privileges) {
        let is_from_everyone = self.grantees.iter().any(|name| name == EVERYONE);
        let initial = privileges.within(target.object.initial_privileges());
        if is_from_everyone && initial != Privileges::NONE {
            self.changes.push(AccessChange::Privileges {
                grants: true,
                privileges: initial.to_revocation(),
                object: Some((target.database.id, target.object.clone())),
                condition: None,
                grantee: EVERYONE.to_owned(),
            });
        }
    }

    fn add_object(&mut self, target: &AccessTarget) -> Result<()> {
        let privileges = self.resolve_privileges(&target.object)?;
        if !target.is_owned_by(self.context) {
            return self.refuse_non_owner(target);
        }
        if !self.statement.grants {
            self.plan_revocation(target, privileges);
        }
        // The conditions on a materialized view are kept with its table.
        if let Some(table) = target.materialized_table() {
            if self.statement.condition.is_some() {
                return self.add_object(&table);
            }
            if !self.statement.grants {
                self.revoke_conditions(&table, privileges);
            }
        }
        let condition = self.bind_condition(target)?;
        if let Some(condition) = condition.as_ref().filter(|_| !self.statement.grants) {
            self.warn_if_not_granted(target, condition);
        }
        self.push_changes(privileges, Some((target.database.id, &target.object)), condition.as_ref())
    }

    fn revoke_conditions(&mut self, table: &AccessTarget, privileges: Privileges) {
        let catalog = self.context.plane().catalog();
        let grants = catalog.access.acl(table.database.id, &table.object).into_iter().flat_map(|acl| &acl.grants);
        for (grantee, grant) in grants.filter(|(grantee, _)| self.grantees.contains(grantee)) {
            self.changes.extend(grant.conditional.iter().map(|(condition, _)| AccessChange::Privileges {
                grants: false,
                privileges,
                object: Some((table.database.id, table.object.clone())),
                condition: Some(condition.clone()),
                grantee: grantee.clone(),
            }));
        }
    }

    fn warn_if_not_granted(&mut self, target: &AccessTarget, condition: &TagCondition) {
        let catalog = self.context.plane().catalog();
        for name in &self.grantees {
            let grant = catalog.access.acl(target.database.id, &target.object).and_then(|acl| acl.grants.get(name));
            if grant.is_none_or(|grant| grant.conditional.iter().all(|(known, _)| known != condition)) {
                self.context
                    .warn("01006", &format!("nothing was revoked: \"{name}\" has no grant with this condition"));
            }
        }
    }

    /// As in PostgreSQL, warns a user who has some privilege on the object, and fails for any other.
    fn refuse_non_owner(&mut self, target: &AccessTarget) -> Result<()> {
        let catalog = self.context.plane().catalog();
        let user = self.context.current_user();
        let name = target.local_name();
        if !matches!(target.object, Object::Database | Object::Schema(None))
            && !catalog.principal(&user).has_any(Privileges::ALL, target.database.id, &target.object)
        {
            fail!(InsufficientPrivilege, "permission denied for {} {name}", target.noun);
        }
        let (code, outcome) =
            if self.statement.grants { ("01007", "were granted") } else { ("01006", "could be revoked") };
        self.context.warn(code, &format!("no privileges {outcome} for \"{name}\""));
        Ok(())
    }

    fn bind_condition(&self, target: &AccessTarget) -> Result<Option<TagCondition>> {
        let Some(expr) = &self.statement.condition else { return Ok(None) };
        let Some(stable) = target
            .table()
            .map(|record| target.database.tagged_table(record))
            .filter(|table| table.kind == RelationKind::Super)
        else {
            fail!(WrongObjectType, "\"{}\" is not a super table, so it has no tags", target.local_name());
        };
        tags::bind(expr, stable, target.database.options.precision, &self.context.literal_context()).map(Some)
    }

    /// Returns the privileges that the statement names on this kind of object.
    fn resolve_privileges(&self, object: &Object) -> Result<Privileges> {
        use Privileges as P;
        // The meanings of ALL and WRITE, and the valid privileges that ALL does not include.
        let (noun, all_privileges, write, further) = match object {
            _ if self.statement.condition.is_some() => {
                ("a condition on tags", ON_ROWS, P::WRITE.within(ON_ROWS), P::NONE)
            }
            Object::Database => ("database", ON_SESSION.with(P::CREATE), P::NONE, P::NONE),
            Object::Contents => ("all tables", P::ALL_EVERYWHERE, P::WRITE.with(P::CREATE).with(P::MANAGE), P::NONE),
            Object::Schema(_) => ("schema", P::USAGE.with(P::CREATE), P::NONE, P::MANAGE),
            Object::Sequence(..) | Object::Defaults { sequences: true, .. } => {
                ("sequence", ON_SEQUENCE, P::WRITE.within(ON_SEQUENCE), P::MANAGE)
            }
            Object::Relation(_) | Object::Defaults { .. } => ("table", ON_TABLE, P::WRITE, P::MANAGE),
        };
        self.statement.privileges.iter().try_fold(P::NONE, |sum, name| {
            let named = match *name {
                PrivilegeName::All if self.statement.grants => all_privileges,
                PrivilegeName::All => P::ALL,
                PrivilegeName::Write => write,
                PrivilegeName::Execute => P::NONE,
                PrivilegeName::Single(privilege) => privilege.within(all_privileges.with(further)),
            };
            if named == P::NONE {
                fail!(InvalidGrantOperation, "invalid privilege type {} for {noun}", name.keyword());
            }
            Ok(sum.with(named))
        })
    }

    fn push_changes(
        &mut self,
        privileges: Privileges,
        object: Option<(DatabaseId, &Object)>,
        condition: Option<&TagCondition>,
    ) -> Result<()> {
        check_pair_count(self.changes.len() + self.grantees.len())?;
        self.changes.extend(self.grantees.iter().map(|grantee| AccessChange::Privileges {
            grants: self.statement.grants,
            privileges,
            object: object.map(|(database, object)| (database, object.clone())),
            condition: condition.cloned(),
            grantee: grantee.clone(),
        }));
        Ok(())
    }
}
