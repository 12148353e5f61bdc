//! Keeps the meaning of views when ALTER TABLE adds, renames or drops columns, or renames a table, and when
//! another view is replaced.
//!
//! The new queries are computed before the table changes. They are stored in the same edit as a plain table of the
//! same database, and otherwise right after the change. A view that cannot be kept causes a warning.

use std::sync::Arc;

use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database, RelationChange, View};
use model::schema::namespace::{is_temporary_schema, split_name};
use model::schema::{Column, Relation, RelationKind};
use model::{Catalog, Error, Result};

use super::dependents::{drop_views_cascade, may_contain_name, store_drops};
use super::{put_relations, views};
use crate::commands::ddl::plain::drop::check_cascade;
use crate::statement::StatementContext;
use sql_query::lower::view_text::ColumnChange;
use sql_query::tables::context::ReadAccess;
use sql_query::tables::names::{CatalogMatch, ResolvedTable, lookup_in_catalog, parse_view};
use sql_query::tables::{PlanContext, SqlOrigin};
use syntax::parser::rename_tables;

/// The changes to views that one ALTER TABLE requires.
#[derive(Default)]
pub(crate) struct ViewUpdates {
    updates: Vec<ViewUpdate>,
    /// The views that DROP COLUMN … CASCADE drops.
    dropped: Vec<Arc<View>>,
    warnings: Vec<String>,
}

/// A view on the altered table.
struct ViewUpdate {
    database: Arc<Database>,
    /// The view with its old id and its new query.
    view: View,
    is_stored: bool,
}

impl ViewUpdates {
    /// Computes the updates for a table of `database` that is about to change from `before` to `after`. `cascaded`
    /// names the columns that are dropped with CASCADE.
    ///
    /// # Errors
    ///
    /// 2BP01 if a view of the same database reads another dropped column.
    pub(crate) async fn prepare(
        context: &mut StatementContext,
        database: &Database,
        before: &Relation,
        after: &Relation,
        cascaded: &[String],
    ) -> Result<Self> {
        let mut view_updates = Self::default();
        let Some(change) = ColumnChange::between(before, after) else {
            view_updates.follow_rename(context, database, &before.name, &after.name);
            return Ok(view_updates);
        };

        // A view can read a super table by the names of its children.
        let name = (before.kind != RelationKind::Super).then_some(before.name.as_str());
        for (owner, view) in list_candidates(&*context.plane().refresh().await?, database, name) {
            let planning = view_context(context, &owner, &view);
            let adapted = Box::pin(context.planner.adapt_view(&view, &change, planning)).await;
            view_updates.warnings.extend(adapted.as_ref().err().map(|error| describe_failure(&view, error)));
            let Ok(Some(rewritten)) = adapted else { continue };

            // A view that reads a dropped column is dropped or makes the statement fail. One of another database
            // only causes a warning.
            let lost_columns = &rewritten.lost_columns;
            if let Some(column) = lost_columns.iter().find(|column| cascaded.contains(column)).or(lost_columns.first())
            {
                let source = format!("column {column} of table {}", before.name);
                let dependent = format!("view {}", view.name);
                let cascade = cascaded.contains(column);
                if owner.id == database.id {
                    context.notice("00000", check_cascade(&source, &dependent, cascade)?);
                    view_updates.dropped.push(view);
                    continue;
                }
                view_updates.warnings.push(format!("{dependent} depends on {source}, and changes or fails without it"));
            }

            let is_stored = rewritten.query == view.query;
            if !is_stored || lost_columns.is_empty() {
                let view = View { query: rewritten.query, ..View::clone(&view) };
                view_updates.updates.push(ViewUpdate { database: owner, view, is_stored });
            }
        }

        view_updates.follow_rename(context, database, &before.name, &after.name);
        Ok(view_updates)
    }

    /// Computes the updates for a view that is about to be replaced by one with these `columns`.
    pub(super) async fn prepare_replacement(
        context: &StatementContext,
        database: &Database,
        replaced: &View,
        columns: &[String],
    ) -> Result<Self> {
        let mut view_updates = Self::default();
        let mut candidates = list_candidates(&context.plane().catalog(), database, Some(&replaced.name));
        candidates.retain(|(_, view)| view.suid != replaced.suid);
        if candidates.is_empty() {
            return Ok(view_updates);
        }

        // Users replace a view that no longer works in order to repair it.
        let query = parse_view(replaced)?;
        let planning = view_context(context, database, replaced);
        let Ok(planned) = Box::pin(context.planner.plan_query(&query, planning, &[])).await else {
            return Ok(view_updates);
        };
        let old_columns = planned.columns.iter().map(|column| column.name.clone()).collect();
        let Some(change) = ColumnChange::of_view(replaced.suid, old_columns, columns) else { return Ok(view_updates) };

        for (owner, view) in candidates {
            let planning = view_context(context, &owner, &view);
            let adapted = Box::pin(context.planner.adapt_view(&view, &change, planning)).await;
            view_updates.warnings.extend(adapted.as_ref().err().map(|error| describe_failure(&view, error)));
            let Ok(Some(rewritten)) = adapted else { continue };
            if let Some(column) = rewritten.lost_columns.first() {
                let source = format!("column {column} of view {}", replaced.name);
                if owner.id == database.id {
                    check_cascade(&source, &format!("view {}", view.name), false)
                        .map_err(|error| error.with_hint("Change or drop that view first."))?;
                }
                view_updates
                    .warnings
                    .push(format!("view {} depends on {source}, and changes or fails without it", view.name));
            } else if rewritten.query != view.query {
                let view = View { query: rewritten.query, ..View::clone(&view) };
                view_updates.updates.push(ViewUpdate { database: owner, view, is_stored: false });
            }
        }
        Ok(view_updates)
    }

    /// Adds the updates for a table or view whose stored name changes.
    pub(super) fn follow_rename(&mut self, context: &StatementContext, database: &Database, old: &str, new: &str) {
        if old == new {
            return;
        }
        let catalog = context.plane().catalog();
        let (schema, name) = split_name(new);
        for (owner, view) in list_candidates(&catalog, database, Some(old)) {
            let path = view_context(context, &owner, &view).search_path.clone();
            let rename = |parts: &[String]| {
                let (home, found) = match lookup_in_catalog(&catalog, &owner.name, parts, &path).ok()? {
                    CatalogMatch::Table(ResolvedTable::Relation(home, table)) => (home.id, table.name.clone()),
                    CatalogMatch::View(home, view) => (home.id, view.name.clone()),
                    _ => return None,
                };
                let parts = [&database.name, schema, name].map(str::to_owned);
                (home == database.id && found == old).then(|| parts[usize::from(owner.id == home)..].to_vec())
            };
            let earlier = self.updates.iter().find(|update| update.view.suid == view.suid);
            let text = earlier.map_or(&view.query, |update| &update.view.query);
            let Some(query) = rename_tables(text, rename).ok().filter(|query| query != text) else { continue };
            self.updates.retain(|update| update.view.suid != view.suid);
            self.updates.push(ViewUpdate {
                database: owner,
                view: View { query, ..View::clone(&view) },
                is_stored: false,
            });
        }
    }

    /// Computes the updates for a change that the catalog applies to `before`, as [`Self::prepare`] does.
    pub(crate) async fn prepare_change(
        context: &mut StatementContext,
        database: &Database,
        before: &Relation,
        change: &RelationChange,
        cascaded: &[String],
    ) -> Result<Self> {
        use RelationChange::{AddColumn, AddTag, DropColumn, DropTag, RenameColumn, RenameTag};
        let mut after = before.clone();
        let is_tag = matches!(change, AddTag(_) | DropTag(_) | RenameTag(..));
        let columns = if is_tag { &mut after.tags } else { &mut after.columns };
        match change {
            AddColumn(new) | AddTag(new) => columns.push(Column { id: before.next_column, ..new.clone() }),
            DropColumn(id) | DropTag(id) => columns.retain(|column| column.id != *id),
            RenameColumn(id, name) | RenameTag(id, name) => {
                columns.iter_mut().filter(|column| column.id == *id).for_each(|column| column.name.clone_from(name));
            }
            RelationChange::Rename(name) => after.name.clone_from(name),
            _ => {}
        }
        Box::pin(Self::prepare(context, database, before, &after, cascaded)).await
    }

    /// Returns the changes to the views of the table's `database`, which the caller must store.
    pub(crate) fn take_edit(
        &mut self,
        context: &mut StatementContext,
        database: &Arc<Database>,
    ) -> Result<RelationEdit> {
        let mut edit = self.take_drops(context, database)?;
        for update in self.updates.iter_mut().filter(|update| update.database.id == database.id && !update.is_stored) {
            views::store_query(&mut edit, &update.database, &update.view);
            update.is_stored = true;
        }
        Ok(edit)
    }

    fn take_drops(&mut self, context: &mut StatementContext, database: &Arc<Database>) -> Result<RelationEdit> {
        let edit = drop_views_cascade(context, database, &std::mem::take(&mut self.dropped))?;
        self.updates.retain(|update| !edit.dropped.contains(&update.view.suid));
        Ok(edit)
    }

    /// Stores the remaining updates after the table has changed, and warns about the views that could not be kept.
    /// `is_deferred` tells whether the table's change waits for COMMIT.
    pub(crate) async fn finish(
        mut self,
        context: &mut StatementContext,
        database: &Arc<Database>,
        is_deferred: bool,
    ) -> Result<()> {
        let drops = self.take_drops(context, database)?;
        store_drops(context, database, drops).await?;
        for update in self.updates.iter_mut().filter(|update| !update.is_stored) {
            match update.store(context, is_deferred).await {
                Ok(()) => update.is_stored = true,
                Err(error) => self.warnings.push(describe_failure(&update.view, &error)),
            }
        }
        for update in self.updates.iter().filter(|update| update.is_stored) {
            self.warnings.extend(update.check(context).await.err().map(|error| describe_failure(&update.view, &error)));
        }
        self.warnings.iter().for_each(|warning| context.warn("01000", warning));
        Ok(())
    }
}

impl ViewUpdate {
    async fn store(&self, context: &mut StatementContext, is_deferred: bool) -> Result<()> {
        let database = self.database.id;
        let plane = Arc::clone(&context.engine.plane);
        let committed = plane
            .catalog()
            .database_by_id(database)
            .and_then(|database| Some(database.views.get(&self.view.name)?.suid));
        let mut edit = RelationEdit::default();
        views::store_query(&mut edit, &self.database, &self.view);
        if is_deferred || committed != Some(self.view.suid) {
            return put_relations(context, database, edit).await.map(drop);
        }
        plane.change_catalog(CatalogChange::PutRelations { database, edit }).await.map(drop)
    }

    /// Checks that the new query can be planned.
    async fn check(&self, context: &StatementContext) -> Result<()> {
        let query = parse_view(&self.view)?;
        let planning = view_context(context, &self.database, &self.view);
        Box::pin(context.planner.plan_query(&query, planning, &[])).await.map(drop)
    }
}

/// Returns the views of all databases whose text may name this table of `database`, or else any.
fn list_candidates(catalog: &Catalog, database: &Database, name: Option<&str>) -> Vec<(Arc<Database>, Arc<View>)> {
    let mut candidates = Vec::new();
    for owner in catalog.databases.values() {
        let views = owner.all_views().filter(|view| {
            (owner.id == database.id || may_contain_name(view, &database.name))
                && name.is_none_or(|name| may_contain_name(view, name))
        });
        candidates.extend(views.map(|view| (Arc::clone(owner), view)));
    }
    candidates
}

/// Returns a context that resolves names as a view does, even if it is a temporary view of another session.
fn view_context(context: &StatementContext, database: &Database, view: &View) -> Arc<PlanContext> {
    let mut context = context.committed_context();
    let schema = split_name(&view.name).0;
    context.read_access = ReadAccess::Unchecked;
    context.origin = SqlOrigin::of_view(&context.catalog, database.id, view);
    context.refuses_mistakes = false;
    context.database.clone_from(&database.name);
    context.search_path = context.search_path.for_views();
    context.search_path.temporary = is_temporary_schema(schema).then(|| schema.into());
    Arc::new(context)
}

fn describe_failure(view: &View, error: &Error) -> String {
    format!("view {} may change or fail, and should be replaced: {}", view.name, error.fields().message)
}
