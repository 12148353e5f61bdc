//! Checks privileges on objects. [`writes`] has the rules for changing rows.

mod column_reads;
pub(crate) mod writes;

use std::sync::{Arc, Weak};

use model::access::{Object, Privileges, TagCondition};
use model::catalog::Database;
use model::fast_hash::FastMap;
use model::schema::Table;
use model::schema::sequence::Sequence;
use model::{Catalog, DataPlane, Error, Result, Suid};

use super::StatementContext;
use super::resolve::{ResolvedObject, TableOrView};
use super::stream_checks::check_use;
use sql_context::access::{AccessCheck, Need, check_child, retry_refusal};
use sql_context::plain_table::PlainTable;

/// The checks on tables that a session has passed. They hold until the catalog or the user changes.
#[derive(Default)]
pub(crate) struct PassedChecks {
    catalog: Weak<Catalog>,
    user: String,
    conditions: FastMap<(Suid, Need), Option<Arc<TagCondition>>>,
}

/// Checks the rights of a session's current user.
pub(crate) struct Authorizer<'a> {
    plane: &'a dyn DataPlane,
    user: String,
    context: &'a StatementContext,
}

impl StatementContext {
    pub(crate) fn authorizer(&self) -> Authorizer<'_> {
        Authorizer { plane: self.plane(), user: self.current_user(), context: self }
    }
}

impl Authorizer<'_> {
    fn check_in<'a>(&'a self, catalog: &'a Catalog) -> AccessCheck<'a> {
        AccessCheck { catalog, user: &self.user }
    }

    /// Checks a need on an object that the statement names.
    fn check_named(
        &self,
        catalog: &Catalog,
        need: Need,
        database: &Database,
        object: &Object,
        name: &str,
    ) -> Result<Option<TagCondition>> {
        let check = self.check_in(catalog);
        check.require_entry(database, object, name, &self.context.database)?;
        check.require(need, database, object, name)
    }

    /// Checks that the user may create temporary objects in a database.
    pub(crate) fn require_temporary(&self, database: &Database) -> Result<()> {
        let catalog = self.plane.catalog();
        self.check_named(&catalog, Need::Nothing, database, &Object::Database, &database.name)?;
        if !catalog.principal(&self.user).may_enter(Privileges::TEMPORARY, database.id, &Object::Database) {
            model::fail!(
                InsufficientPrivilege,
                "permission denied to create temporary tables in database \"{}\"",
                database.name
            );
        }
        Ok(())
    }

    /// Checks a right on the object with this stored name.
    pub(crate) async fn require(&self, need: Need, database: &Database, object: Object, name: &str) -> Result<()> {
        let check = || self.check_named(&self.plane.catalog(), need, database, &object, name).map(drop);
        retry_refusal(self.plane, check).await
    }

    /// Checks a right on a schema. One that has no owner of its own counts as the database.
    pub(crate) async fn require_on_schema(&self, need: Need, database: &Database, name: &str) -> Result<()> {
        self.require(need, database, Object::schema(database, name).unwrap_or(Object::Database), name).await
    }

    pub(crate) async fn require_on_table(&self, privileges: Privileges, table: &PlainTable) -> Result<()> {
        let PlainTable { database, relation } = table;
        retry_refusal(self.plane, || {
            self.check_relation(Need::Any(privileges), database, relation.suid, &relation.name).map(drop)
        })
        .await
    }

    pub(crate) async fn require_on_sequence(&self, privileges: Privileges, sequence: &Sequence) -> Result<()> {
        retry_refusal(self.plane, || self.check_in(&self.plane.catalog()).require_on_sequence(privileges, sequence))
            .await
    }

    /// Checks a further privilege on a resolved table, and narrows it to the child tables that this privilege covers.
    pub(crate) async fn require_also(&self, privileges: Privileges, found: &mut ResolvedObject) -> Result<()> {
        let further = retry_refusal(self.plane, || self.check_resolved(Need::Any(privileges), found)).await?;
        found.conditions.extend(further);
        Ok(())
    }

    /// Checks a right on a resolved name. Returns `None` for a child table that is hidden from the user.
    pub(crate) fn admit(&self, need: Need, mut found: ResolvedObject) -> Result<Option<ResolvedObject>> {
        match (self.check_resolved(need, &found), &found.object) {
            (Err(_), TableOrView::Table(Table::Child(child)))
                if self.check_in(&self.plane.catalog()).is_hidden(&found.database, child) =>
            {
                return Ok(None);
            }
            (condition, _) => found.conditions.extend(condition?),
        }
        check_use(need, &found, |table| {
            self.plane.catalog().principal(&self.user).owns(found.database.id, &Object::Relation(table.suid))
        })?;
        Ok(Some(found))
    }

    fn check_resolved(&self, need: Need, found: &ResolvedObject) -> Result<Option<Arc<TagCondition>>> {
        match &found.object {
            TableOrView::View(view) => self.check_relation(need, &found.database, view.suid, &view.name),
            TableOrView::Table(Table::Relation(table)) => {
                self.check_relation(need, &found.database, table.suid, &table.name)
            }
            TableOrView::Table(Table::Child(child)) => {
                let condition = self.check_relation(need, &found.database, child.parent.suid, &child.name)?;
                check_child(condition.as_deref(), child).map(|()| condition)
            }
        }
    }

    fn check_relation(
        &self,
        need: Need,
        database: &Database,
        suid: Suid,
        name: &str,
    ) -> Result<Option<Arc<TagCondition>>> {
        let catalog = self.plane.catalog();
        let mut passed = self.context.passed_checks.lock();
        if passed.catalog.as_ptr() != Arc::as_ptr(&catalog) || passed.user != self.user {
            *passed = PassedChecks { catalog: Arc::downgrade(&catalog), user: self.user.clone(), ..Default::default() };
        }
        if let Some(known) = passed.conditions.get(&(suid, need)) {
            return Ok(known.clone());
        }
        let condition = self.check_named(&catalog, need, database, &Object::Relation(suid), name)?.map(Arc::new);
        passed.conditions.insert((suid, need), condition.clone());
        Ok(condition)
    }

    /// Removes the values of rows from the error for a violated constraint, unless the user may read `table`.
    pub(crate) fn hide_values(&self, table: &PlainTable, error: Error) -> Error {
        let object = Object::Relation(table.relation.suid);
        match self.plane.catalog().principal(&self.user).has_any(Privileges::SELECT, table.database.id, &object) {
            true => error,
            false => error.with_detail("The values are not shown without the SELECT privilege."),
        }
    }
}
