//! The columns of views, for the catalogs: nobody knows them before the view's query is planned.

use std::sync::{Arc, Weak};
use std::time::Duration;

use model::catalog::View;
use model::{Catalog, Result};
use parking_lot::Mutex;
use sqlparser::ast::Query;

use super::Planner;
use crate::catalogs::ViewColumns;
use crate::tables::{PlanContext, names};

/// How long a catalog waits for vgroups without a leader: views that speak of their tables have no columns meanwhile.
const PATIENCE: Duration = Duration::from_secs(1);

/// The views that were planned last, which most queries of the same client ask for again.
#[derive(Debug, Default)]
pub(super) struct Views(Mutex<Option<Known>>);

#[derive(Debug)]
struct Known {
    catalog: Weak<Catalog>,
    database: String,
    /// The settings that decide types: `division`, `functions` and `results`.
    meaning: (bool, bool, bool),
    columns: Arc<ViewColumns>,
}

impl Views {
    fn known(&self, catalog: &Arc<Catalog>, context: &PlanContext) -> Option<Arc<ViewColumns>> {
        let known = self.0.lock();
        let known = known.as_ref().filter(|known| {
            std::ptr::eq(known.catalog.as_ptr(), Arc::as_ptr(catalog))
                && known.database == context.database
                && known.meaning == (context.double_division, context.tdengine_functions, context.tdengine_results)
        })?;
        Some(Arc::clone(&known.columns))
    }
}

impl Planner {
    /// The columns of the current database's views, if the query reads a catalog that has them.
    pub(super) async fn view_columns(&self, names: &names::Names, context: &Arc<PlanContext>) -> Arc<ViewColumns> {
        let catalog = &names.catalog;
        let views = catalog.database(&context.database).map(|database| &database.views);
        let Some(views) = views.filter(|views| !views.is_empty() && names.lists_columns()) else {
            return Arc::default();
        };
        if let Some(known) = self.views.known(catalog, context) {
            return known;
        }
        let (database, meaning) =
            (context.database.clone(), (context.double_division, context.tdengine_functions, context.tdengine_results));
        let own = PlanContext { catalog: Arc::clone(catalog), text: Arc::from(""), ..context.as_ref().clone() };
        let own = Arc::new(own);
        let found = futures::future::join_all(views.values().map(|view| self.names_of(view, &own))).await;
        let all = found.iter().all(Option::is_some);
        let mut columns = ViewColumns::new();
        for (view, found) in views.values().zip(found) {
            let Some(Ok((query, names))) = found else { continue };
            if let Ok(planned) = self.plan_named(&query, names, Arc::clone(&own), &[]).await {
                columns.insert(view.suid, planned.columns);
            }
        }
        let columns = Arc::new(columns);
        let known = Known { catalog: Arc::downgrade(catalog), database, meaning, columns: Arc::clone(&columns) };
        if all {
            *self.views.0.lock() = Some(known);
        }
        columns
    }

    /// The query of a view with its names. None if some vgroup does not say in time what these are.
    async fn names_of(&self, view: &View, context: &PlanContext) -> Option<Result<(Query, names::Names)>> {
        let named = async {
            let query = names::parse_view(view)?;
            let names = names::resolve(self.plane.as_ref(), &query, context).await?;
            Ok((query, names))
        };
        tokio::time::timeout(PATIENCE, named).await.ok()
    }
}
