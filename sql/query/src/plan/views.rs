//! Plans stored views, to list their columns in the system catalogs and to adapt them to ALTER TABLE.

use std::sync::{Arc, Weak};
use std::time::Duration;

use model::catalog::View;
use model::{Catalog, Result, SqlState};
use parking_lot::Mutex;
use sqlparser::ast::Query;

use super::Planner;
use crate::lower::view_text::{ColumnChange, RewrittenView, rewrite_view};
use crate::tables::SqlOrigin;
use crate::tables::context::ReadAccess;
use crate::tables::{PlanContext, names, system};
use sql_context::catalogs::ViewColumns;
use syntax::parser::QueryEditor;

/// The maximum time that a catalog query waits for a vgroup that has no leader. After that, views over its tables are
/// listed without columns.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// A cache of the most recently planned view columns, which later catalog queries of the same client usually need
/// again.
#[derive(Debug, Default)]
pub(super) struct ViewColumnCache(Mutex<Option<CachedViewColumns>>);

/// The columns of one database's views, with the catalog version and the settings for which they are valid.
#[derive(Debug)]
struct CachedViewColumns {
    catalog: Weak<Catalog>,
    database: String,
    /// The temporary schema, whose views only one session can plan.
    temporary: Option<Arc<str>>,
    /// The settings that affect result types: `division`, `functions` and `results`.
    dialect: [bool; 3],
    columns: Arc<ViewColumns>,
}

impl ViewColumnCache {
    fn get(&self, catalog: &Arc<Catalog>, context: &PlanContext) -> Option<Arc<ViewColumns>> {
        let known = self.0.lock();
        let known = known.as_ref().filter(|known| {
            std::ptr::eq(known.catalog.as_ptr(), Arc::as_ptr(catalog))
                && known.database == context.database
                && known.temporary == context.search_path.temporary
                && known.dialect == [context.double_division, context.tdengine_functions, context.tdengine_results]
        })?;
        Some(Arc::clone(&known.columns))
    }
}

impl Planner {
    /// Returns the columns of the current database's views, if the query reads a system catalog that lists columns.
    pub(super) async fn view_columns(
        &self,
        names: &names::ResolvedNames,
        context: &Arc<PlanContext>,
    ) -> Arc<ViewColumns> {
        let catalog = &names.catalog;
        let views = catalog.database(&context.database).map(|database| (database.id, &database.views));
        let Some((database_id, views)) = views.filter(|(_, views)| !views.is_empty() && names.lists_columns()) else {
            return Arc::default();
        };
        if let Some(cached) = self.views.get(catalog, context) {
            return cached;
        }

        let database = context.database.clone();
        let dialect = [context.double_division, context.tdengine_functions, context.tdengine_results];

        // Plan each view to learn its columns. The user's privileges are not checked, because no rows are read. A view
        // that cannot be planned is left out.
        let search_path = context.search_path.for_views();
        let view_context =
            PlanContext { catalog: Arc::clone(catalog), search_path, text: Arc::from(""), ..context.as_ref().clone() };
        let view_context = Arc::new(view_context).with_read_access(ReadAccess::Unchecked);
        let resolved_views =
            futures::future::join_all(views.values().map(|view| self.resolve_view(view, &view_context))).await;
        let is_complete = resolved_views.iter().all(Option::is_some);
        let mut columns = ViewColumns::new();
        for (view, resolved) in views.values().zip(resolved_views) {
            let Some(Ok((query, names))) = resolved else { continue };
            let origin = SqlOrigin::of_view(catalog, database_id, view);
            let planning = Arc::new(PlanContext { origin, refuses_mistakes: false, ..view_context.as_ref().clone() });
            if let Ok(planned) = self.plan_resolved(&query, names, planning, &[], &[]).await {
                columns.insert(view.suid, planned.columns);
            }
        }

        // If a vgroup did not respond in time, some views are missing, and the result must not be cached.
        let columns = Arc::new(columns);
        let entry = CachedViewColumns {
            catalog: Arc::downgrade(catalog),
            database,
            temporary: context.search_path.temporary.clone(),
            dialect,
            columns: Arc::clone(&columns),
        };
        if is_complete {
            *self.views.0.lock() = Some(entry);
        }
        columns
    }

    /// Adapts a view to a change that `context` does not see yet. Returns `None` if the view does not name the changed
    /// table, or already has an unknown or ambiguous name.
    pub async fn adapt_view(
        &self,
        view: &View,
        change: &ColumnChange,
        context: Arc<PlanContext>,
    ) -> Result<Option<RewrittenView>> {
        let mut editor = QueryEditor::new(&view.query)?;
        editor.expand_table_commands();
        let view = View { query: editor.finish(), ..view.clone() };
        let Some(resolved) = self.resolve_view(&view, &context).await else {
            model::fail!(ObjectNotInPrerequisiteState, "a vgroup of its child tables did not respond");
        };
        let (query, names) = resolved?;
        if !names.names_relation(change.table) {
            return Ok(None);
        }
        let planned = self.plan_query(&query, Arc::clone(&context), &[]).await;
        let invalid = [SqlState::UndefinedTable, SqlState::UndefinedColumn, SqlState::AmbiguousColumn];
        if planned.is_err_and(|error| invalid.contains(&error.state())) {
            return Ok(None);
        }
        let catalogs = system::catalog_context(&self.plane, &names.catalog, &context);
        let change = change.clone();
        self.pool.plan(move || rewrite_view(&view, query, &change, &names, &context, &catalogs)).await.map(Some)
    }

    /// Parses the query of a view and resolves its names. Returns `None` if a vgroup does not respond in time.
    async fn resolve_view(&self, view: &View, context: &PlanContext) -> Option<Result<(Query, names::ResolvedNames)>> {
        let named = async {
            let query = names::parse_view(view)?;
            let names = names::resolve(self.plane.as_ref(), &query, context).await?;
            Ok((query, names))
        };
        tokio::time::timeout(LOOKUP_TIMEOUT, named).await.ok()
    }
}
