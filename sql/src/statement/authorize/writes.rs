//! The privileges that INSERT, UPDATE, DELETE and MERGE need on the table that they change. As in PostgreSQL, a
//! statement that reads a column of that table also needs SELECT.

use model::access::Privileges;
use model::schema::RelationKind;
use model::{Result, Suid};
use sqlparser::ast::SelectItem;

use super::Authorizer;
use super::column_reads::ColumnFinder;

use crate::statement::resolve::{ResolvedObject, TableOrView, view_write_error};
use crate::statement::stream_checks::{check_final_windows, given_keys};
use crate::values::group_by_database;
use sql_context::access::{Need, tags};
use syntax::insert::InsertBatch;
use syntax::statement::{ConflictTarget, Insert, Merge, MergeAction, Modification, RowAction, Statement};
use syntax::visit::VisitMut;

/// Returns the privilege that an UPDATE or DELETE is named after.
pub(crate) const fn modification_need(statement: &Modification) -> Need {
    Need::Any(if matches!(statement.action, RowAction::Delete) { Privileges::DELETE } else { Privileges::UPDATE })
}

impl Authorizer<'_> {
    /// Checks SELECT for an UPDATE or DELETE that reads its table.
    pub(crate) async fn check_modification(&self, statement: &Modification, found: &mut ResolvedObject) -> Result<()> {
        if let TableOrView::View(view) = &found.object {
            return Err(view_write_error(&view.name));
        }
        let mut finder = ColumnFinder::new(self.context, found.relation()?, statement.table.qualifier());
        if has_wildcard(&statement.returning)
            || Statement::Modify(statement.clone().into()).visit_trees(&mut finder).is_break()
        {
            self.require_also(Privileges::SELECT, found).await?;
        }
        Ok(())
    }

    /// Checks the privileges for the RETURNING and ON CONFLICT clauses of an INSERT.
    pub(crate) async fn check_insert_clauses(
        &self,
        insert: &Insert,
        qualifier: &str,
        found: &mut ResolvedObject,
    ) -> Result<()> {
        let table = found.relation()?;
        // In a time series, ON CONFLICT only describes what INSERT does anyway.
        let conflict = insert.on_conflict.as_ref().filter(|_| !table.is_time_series());
        let updates = conflict.is_some_and(|clause| !clause.assignments.is_empty());
        if updates
            || conflict.is_some_and(|clause| !matches!(clause.target, ConflictTarget::Any))
            || has_wildcard(&insert.returning)
            || insert.returning.clone().visit_dyn(&mut ColumnFinder::new(self.context, table, qualifier)).is_break()
        {
            self.require_also(Privileges::SELECT, found).await?;
        }
        if updates { self.require_also(Privileges::UPDATE, found).await } else { Ok(()) }
    }

    /// Checks the privilege of each action of a MERGE.
    pub(crate) async fn check_merge(&self, statement: &Merge, found: &mut ResolvedObject) -> Result<()> {
        for clause in &statement.clauses {
            let privileges = match clause.action {
                MergeAction::Update(_) => Privileges::UPDATE,
                MergeAction::Delete => Privileges::DELETE,
                MergeAction::Insert(..) => Privileges::INSERT,
                MergeAction::Nothing => Privileges::SELECT,
            };
            self.require_also(privileges, found).await?;
        }
        Ok(())
    }

    /// Returns whether the user may insert into only some child tables or windows of one of these relations.
    pub(crate) fn has_insert_condition(&self, relations: impl Iterator<Item = Suid>) -> Result<bool> {
        let catalog = self.plane.catalog();
        let mut has_condition = false;
        for (database, table) in relations.filter_map(|suid| catalog.relation(suid)) {
            has_condition |= table.stream().is_some();
            has_condition |= table.kind == RelationKind::Super && self.tables_max().is_some();
            has_condition |= table.kind == RelationKind::Super
                && self.check_relation(Need::Any(Privileges::INSERT), database, table.suid, &table.name)?.is_some();
        }
        Ok(has_condition)
    }

    /// Returns the MAX_TABLES of the user who has logged in.
    pub(crate) fn tables_max(&self) -> Option<u64> {
        self.plane.catalog().user_limit(&self.context.login.user, model::catalog::attributes::Attribute::MaxTables)
    }

    /// Returns whether the user may insert and read all rows of a table, whatever their tags.
    pub(crate) fn may_return_all_rows(&self, found: &ResolvedObject) -> Result<bool> {
        let table = found.relation()?;
        let condition = self.check_relation(Need::Any(Privileges::SELECT), &found.database, table.suid, &table.name);
        Ok(matches!(condition, Ok(None)) && !self.has_insert_condition([table.suid].into_iter())?)
    }

    /// Checks that new rows go only to child tables within the user's conditions, and only to a target's final windows.
    pub(crate) async fn check_inserted_tags(&self, batches: &[InsertBatch]) -> Result<()> {
        if self.has_insert_condition(batches.iter().map(|batch| batch.rows.suid))? {
            let catalog = self.plane.catalog();
            for InsertBatch { rows, .. } in batches {
                check_final_windows(&catalog, rows.suid, given_keys(rows))?;
            }
            for write in group_by_database(batches.to_vec()) {
                Box::pin(tags::check_write(self.plane, &self.user, &write, self.tables_max())).await?;
            }
        }
        Ok(())
    }
}

fn has_wildcard(items: &[SelectItem]) -> bool {
    items.iter().any(|item| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)))
}
