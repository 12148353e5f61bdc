//! Checks the privileges of a user on one object.
//!
//! Queries call an [`AccessCheck`] when they are lowered, so a cached plan needs no further check. Other statements
//! state their [`Need`] when they resolve a name.

pub mod tags;

use model::access::{Object, Permission, Privileges, TagCondition};
use model::catalog::Database;
use model::catalog::attributes::Attribute;
use model::schema::ChildTable;
use model::schema::namespace::{is_temporary_schema, split_name};
use model::schema::sequence::Sequence;
use model::{Catalog, DataPlane, Result, SqlState, error};

/// The right that a statement needs on an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Need {
    /// None: the statement only tests whether the name is taken, or has been authorized already.
    Nothing,
    /// At least one of these privileges.
    Any(Privileges),
    /// Ownership, or MANAGE.
    Alter,
    /// The same, or ownership of the object's schema.
    Drop,
}

/// Checks the rights of one user in one version of the catalog.
pub struct AccessCheck<'a> {
    /// The catalog with the owners and grants.
    pub catalog: &'a Catalog,
    /// The user whose rights are checked.
    pub user: &'a str,
}

/// Checks that a user may connect to a database, or name it from another one. An unknown database passes.
pub fn check_connect(catalog: &Catalog, user: &str, database: &str) -> Result<()> {
    let (Some(record), false) = (catalog.database(database), catalog.is_superuser(user)) else { return Ok(()) };
    if catalog.database_attribute(record.id, Attribute::RefuseConnections).is_some() {
        return Err(error!(
            ObjectNotInPrerequisiteState,
            "database \"{database}\" is not currently accepting connections"
        ));
    }
    if !catalog.principal(user).may_enter(Privileges::CONNECT, record.id, &Object::Database) {
        return Err(error!(InsufficientPrivilege, "permission denied for database \"{database}\"")
            .with_detail("User does not have CONNECT privilege."));
    }
    Ok(())
}

impl AccessCheck<'_> {
    /// Checks that the user may name an object from the database `current`: it needs CONNECT on any other database,
    /// and USAGE on the schema of a table or view.
    pub fn require_entry(&self, database: &Database, object: &Object, name: &str, current: &str) -> Result<()> {
        if database.name != current {
            check_connect(self.catalog, self.user, &database.name)?;
        }
        let Object::Relation(suid) = object else { return Ok(()) };
        // A dot in the name of a child table does not stand for a schema.
        let (schema, _) = split_name(database.relations.get_by_suid(*suid).map_or(name, |record| &record.name));
        let is_closed = |object| !self.catalog.principal(self.user).may_enter(Privileges::USAGE, database.id, &object);
        if !is_temporary_schema(schema) && Object::schema(database, schema).is_some_and(is_closed) {
            return Err(error!(InsufficientPrivilege, "permission denied for schema {schema}"));
        }
        Ok(())
    }

    /// Checks a right on the object with this stored `name`. Returns the condition that limits it to some child tables.
    ///
    /// # Errors
    ///
    /// `InsufficientPrivilege`.
    pub fn require(
        &self,
        need: Need,
        database: &Database,
        object: &Object,
        name: &str,
    ) -> Result<Option<TagCondition>> {
        let principal = self.catalog.principal(self.user);
        let (schema, local) = split_name(name);
        let owns_schema =
            || Object::schema(database, schema).is_some_and(|schema| principal.owns(database.id, &schema));
        let privileges = match need {
            Need::Nothing => return Ok(None),
            Need::Drop if owns_schema() => return Ok(None),
            Need::Alter | Need::Drop => Privileges::MANAGE,
            Need::Any(privileges) => privileges,
        };

        let noun = || match object {
            Object::Relation(_) if database.views.contains_key(name) => "view",
            Object::Relation(suid) => match database.relations.get_by_suid(*suid) {
                Some(record) if record.topic().is_some() => "topic",
                Some(record) if record.function().is_some() => "function",
                Some(record) if record.enum_type().is_some() => "type",
                Some(target) if target.stream().is_some_and(|stream| stream.name == name) => "stream",
                _ => "table",
            },
            Object::Sequence(..) => "sequence",
            Object::Schema(_) => "schema",
            Object::Database | Object::Contents | Object::Defaults { .. } => "database",
        };

        match (principal.permission(privileges, database.id, object), need) {
            (Permission::Full, _) => Ok(None),
            (Permission::Conditional(condition), Need::Any(_)) => Ok(Some(condition)),
            (_, Need::Any(_)) => Err(error!(InsufficientPrivilege, "permission denied for {} {local}", noun())),
            _ => Err(error!(InsufficientPrivilege, "must be owner of {} {local}", noun())),
        }
    }

    /// Checks that the user has one of `privileges` on a sequence.
    pub fn require_on_sequence(&self, privileges: Privileges, sequence: &Sequence) -> Result<()> {
        let (suid, column) = sequence.key();
        let dropped = || error!(UndefinedTable, "relation \"{}\" does not exist", sequence.name);
        let (database, _) = self.catalog.relation(suid).ok_or_else(dropped)?;
        self.require(Need::Any(privileges), database, &Object::Sequence(suid, column), &sequence.name).map(drop)
    }

    /// Returns whether a child table is outside all conditions of the user. It must then appear not to exist.
    pub fn is_hidden(&self, database: &Database, child: &ChildTable) -> bool {
        let object = Object::Relation(child.parent.suid);
        match self.catalog.principal(self.user).permission(Privileges::ALL, database.id, &object) {
            Permission::Conditional(condition) => !tags::matches(&condition, &child.parent, &child.tags),
            Permission::Denied | Permission::Full => false,
        }
    }
}

/// Checks that a child table is within the `condition` of a privilege on its super table.
pub fn check_child(condition: Option<&TagCondition>, child: &ChildTable) -> Result<()> {
    if condition.is_some_and(|condition| !tags::matches(condition, &child.parent, &child.tags)) {
        return Err(error!(InsufficientPrivilege, "permission denied for table {}", child.name));
    }
    Ok(())
}

/// Runs `check`, and after a refusal once more on the newest catalog. A GRANT therefore holds at once on all dnodes.
pub async fn retry_refusal<T>(plane: &dyn DataPlane, check: impl Fn() -> Result<T>) -> Result<T> {
    match check() {
        Err(error) if error.state() == SqlState::InsufficientPrivilege && plane.no_leader_error().is_none() => {
            plane.refresh().await.map_or(Err(error), |_| check())
        }
        outcome => outcome,
    }
}

/// Checks that the session accepts a part of `table`, of which a condition on tags hides rows.
///
/// # Errors
///
/// 42501 if `row_security` is off, as it is in pg_dump.
pub fn check_row_security(settings: &crate::settings::Settings, table: &str) -> Result<()> {
    if settings.get("row_security") != Some("off") {
        return Ok(());
    }
    let error =
        error!(InsufficientPrivilege, "query would be affected by row-level security policy for table \"{table}\"");
    Err(error.with_hint("A condition on tags hides rows. To dump the others, pass --enable-row-security to pg_dump."))
}
