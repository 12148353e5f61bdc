//! Refuses the mistakes of a statement, but not those of the views, functions and defaults that it uses.
//!
//! A plan does not tell which text an expression came from. So after a mistake, the statement is planned without the
//! stored SQL. If that finds none, the mistake is a stored one, and the statement is planned as it was before 2.0.

use std::sync::Arc;

use model::Result;
use sqlparser::ast::Query;
use syntax::build;
use syntax::pgtype::PgType;

use super::{PlannedQuery, Planner};
use crate::tables::PlanContext;
use crate::tables::names::ResolvedNames;

impl Planner {
    /// Plans a query whose names are resolved, on the current thread.
    pub(super) fn plan_inline(
        &self,
        query: &Query,
        names: &ResolvedNames,
        context: Arc<PlanContext>,
        parameter_types: &[Option<PgType>],
        values: &[datafusion::common::ScalarValue],
    ) -> Result<PlannedQuery> {
        let plan =
            |context: &Arc<PlanContext>| self.plan_once(query, names, Arc::clone(context), parameter_types, values);
        match plan(&context) {
            Err(_) if context.has_refused_mistake() => {}
            outcome => return outcome,
        }

        let mut lenient = Arc::unwrap_or_clone(context);
        lenient.refuses_mistakes = false;
        let reader = Arc::new(PlanContext { findings: None, ..lenient.clone() });
        let views = names.list_named_views().filter_map(|(name, view)| {
            let all_columns = build::query(build::select_star(name.iter().map(|part| build::ident(part)).collect()));
            let planned = self.plan_once(&all_columns, names, Arc::clone(&reader), &[], &[]).ok()?;
            Some((view, Arc::clone(planned.plan.schema().inner())))
        });
        let own_text = Arc::new(PlanContext {
            refuses_mistakes: true,
            has_refused: Arc::default(),
            opaque_views: Some(Arc::new(views.collect())),
            ..PlanContext::clone(&reader)
        });
        match plan(&own_text) {
            Err(error) if own_text.has_refused_mistake() => Err(error),
            _ => plan(&Arc::new(lenient)),
        }
    }
}
