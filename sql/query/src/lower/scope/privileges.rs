//! Checks the SELECT privilege for each reference to a table or view. Inside a view, the owner's privileges count.

use model::access::{Object, Permission, Privileges, TagCondition};
use model::catalog::{Database, View};
use model::{Result, fail};
use sqlparser::ast::ObjectName;

use crate::lower::Lowering;
use crate::tables::context::{ReadAccess, is_write_target};
use crate::tables::names::ResolvedTable;
use sql_context::access::{AccessCheck, Need, check_child, check_row_security};

impl Lowering<'_> {
    fn access_check(&self) -> AccessCheck<'_> {
        let user = self.view_owners.last().unwrap_or(&self.context.user);
        AccessCheck { catalog: &self.names.catalog, user }
    }

    /// Checks that the query may read a table. Returns the condition that limits it to some child tables.
    pub(crate) fn authorize_read(&self, written: &ObjectName, table: &ResolvedTable) -> Result<Option<TagCondition>> {
        let (database, suid, name) = match table {
            ResolvedTable::Relation(_, record) if record.topic().is_some() => {
                fail!(WrongObjectType, "\"{}\" is a topic: read it with CONSUME", record.name)
            }
            ResolvedTable::Relation(database, relation) => (database, relation.suid, &relation.name),
            ResolvedTable::Child(database, child) => (database, child.parent.suid, &child.name),
            ResolvedTable::View(database, view, _) if self.find_tenant(database, view).is_some() => return Ok(None),
            ResolvedTable::View(database, view, _)
                if database.views.contains_key(&view.name)
                    || database.relations.get(&view.name).is_some_and(|relation| relation.is_table()) =>
            {
                (database, view.suid, &view.name)
            }
            // System tables, and the functions that read a sequence, make their own checks.
            ResolvedTable::View(..) | ResolvedTable::System(..) => return Ok(None),
        };

        if self.view_owners.is_empty() && !matches!(self.context.read_access, ReadAccess::Unchecked) {
            self.access_check().require_entry(database, &Object::Relation(suid), name, &self.context.database)?;
        }
        match &self.context.read_access {
            ReadAccess::Unchecked => return Ok(None),
            ReadAccess::Deferred if !self.is_hidden(table) => return Ok(None),
            ReadAccess::WriteTarget(target, condition) if is_write_target(written) => {
                if *target != suid {
                    fail!(SerializationFailure, "table \"{name}\" was replaced by another session");
                }
                return Ok(condition.clone());
            }
            ReadAccess::Checked | ReadAccess::Narrowed(_) | ReadAccess::Deferred | ReadAccess::WriteTarget(..) => {}
        }

        let mut condition =
            self.access_check().require(Need::Any(Privileges::SELECT), database, &Object::Relation(suid), name)?;
        // A child table is visible whole or not at all, and the condition of a view's owner is part of that view.
        if condition.is_some()
            && self.view_owners.is_empty()
            && !matches!(table, ResolvedTable::Child(..))
            && let Some(session) = &self.context.catalogs
        {
            check_row_security(&session.settings.snapshot(), name)?;
        }
        if let ReadAccess::Narrowed(further) = &self.context.read_access {
            condition = Some(TagCondition::All(condition.into_iter().chain([further.clone()]).collect()));
        }
        if let ResolvedTable::Child(_, child) = table {
            check_child(condition.as_ref(), child)?;
        }
        Ok(condition)
    }

    /// Returns the reader of a materialized view, if it has a condition on the view's table and no grant on the whole
    /// view. It then reads the view with its own privileges.
    pub(crate) fn find_tenant(&self, database: &Database, view: &View) -> Option<String> {
        let AccessCheck { catalog, user, .. } = self.access_check();
        let principal = catalog.principal(user);
        if principal.has_directly(Privileges::SELECT, database.id, &Object::Relation(view.suid)) {
            return None;
        }
        let table = Object::Relation(database.materialized_table(&view.name)?.suid);
        matches!(principal.permission(Privileges::SELECT, database.id, &table), Permission::Conditional(_))
            .then(|| user.to_owned())
    }

    /// Returns whether a refused table must appear not to exist.
    pub(crate) fn is_hidden(&self, table: &ResolvedTable) -> bool {
        matches!(table, ResolvedTable::Child(database, child) if self.access_check().is_hidden(database, child))
    }
}
