//! Refuses the mistakes of a statement, but not those of the views, functions and defaults that it uses.
//!
//! A plan does not tell which text an expression came from. So after a mistake, the statement is planned without the
//! stored SQL. If that finds none, the mistake is a stored one, and the statement is planned as it was before 2.0.
//! The same goes for stored SQL that is valid only if a sum is a bigint, or an average a double.

use std::sync::Arc;

use model::{Error, Result};
use sqlparser::ast::Query;
use syntax::build;
use syntax::pgtype::PgType;

use super::coerce::is_division;
use super::{PlannedQuery, Planner};
use crate::tables::names::ResolvedNames;
use crate::tables::{PlanContext, SqlOrigin};
use crate::tree::PlanTree;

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
        let may_be_stored = |error: &Error| {
            ["22", "42"].iter().any(|class| error.state().code().starts_with(class))
                && (context.origin != SqlOrigin::Client || names.list_named_views().next().is_some())
        };
        let error = match plan(&context) {
            Err(error) if context.has_refused_mistake() || may_be_stored(&error) => error,
            outcome => return outcome,
        };
        let is_mistake = context.has_refused_mistake();
        if !is_mistake && context.origin != SqlOrigin::Client {
            return plan_with_tdengine_totals(plan, &context).ok_or(error);
        }

        let refuses_mistakes = context.refuses_mistakes;
        let mut lenient = Arc::unwrap_or_clone(context);
        lenient.refuses_mistakes = false;
        let reader = Arc::new(PlanContext { findings: None, ..lenient.clone() });
        let views = names.list_named_views().filter_map(|(name, view)| {
            let all_columns = build::query(build::select_star(name.iter().map(|part| build::ident(part)).collect()));
            let plan_view =
                |context: &Arc<PlanContext>| self.plan_once(&all_columns, names, Arc::clone(context), &[], &[]);
            let planned = plan_view(&reader).ok().or_else(|| plan_with_tdengine_totals(plan_view, &reader))?;
            Some((view, Arc::clone(planned.plan.schema().inner())))
        });
        let own_text = Arc::new(PlanContext {
            refuses_mistakes,
            has_refused: Arc::default(),
            opaque_views: Some(Arc::new(views.collect())),
            ..PlanContext::clone(&reader)
        });
        match plan(&own_text) {
            Err(error) if own_text.has_refused_mistake() => Err(error),
            Err(_) if !is_mistake => Err(error),
            _ => {
                let lenient = Arc::new(lenient);
                plan(&lenient).or_else(|error| plan_with_tdengine_totals(plan, &lenient).ok_or(error))
            }
        }
    }
}

/// Returns `None` if that fails too, or if the plan divides, which could truncate the quotient of a sum.
fn plan_with_tdengine_totals(
    plan: impl Fn(&Arc<PlanContext>) -> Result<PlannedQuery>,
    context: &PlanContext,
) -> Option<PlannedQuery> {
    let planned = plan(&Arc::new(PlanContext { has_tdengine_totals: true, ..context.clone() })).ok()?;
    (!planned.plan.any_node(|node| node.any_expr(is_division))).then_some(planned)
}
