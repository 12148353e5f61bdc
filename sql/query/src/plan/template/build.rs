//! Builds a template from a planned query, and proves that it means the same.

use std::sync::Arc;

use datafusion::arrow::datatypes::FieldRef;
use datafusion::catalog::Session;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::LogicalPlan;
use model::Result;
use parking_lot::Mutex;
use sqlparser::ast;

use super::outputs::OutputList;
use super::{
    PhysicalPlanCache, PlanTemplate, TemplateScan, append_derived, bind_plan, derived, parameter_index, relative_time,
};
use crate::plan::compiled::{CompiledExpressions, is_shareable};
use crate::plan::latest::has_narrowed_scan;
use crate::plan::parameters::{remove_type_marks, replace_with_values};
use crate::plan::runtime::planner_pool::inline_budget;
use crate::plan::runtime::tuning::has_join;
use crate::plan::scans::{all_nodes, list_scans, number_scans};
use crate::plan::session_values::SessionValues;
use crate::plan::shared_states::PlanShape;
use crate::plan::small::SmallPlan;
use crate::plan::{PlannedQuery, Planner, join_order, parameter_field};
use crate::tables::PlanContext;
use crate::tables::filter::has_parameter;
use crate::tree::{PlanTree, Tree};
use syntax::pgtype::{OutputColumn, PgType};

impl Planner {
    /// Builds a template from `query`, whose parameters have the types in `fields`. Its relative times become further
    /// parameters. With `values`, it must mean the same as `original`.
    pub async fn generalize(
        &self,
        mut query: ast::Query,
        mut fields: Vec<FieldRef>,
        values: &[ScalarValue],
        original: &PlannedQuery,
    ) -> Option<PlanTemplate> {
        let context = PlanContext::clone(&original.context);
        let context = Arc::new(PlanContext { embeds_now: Arc::default(), defers_now: true, ..context });
        let time_offsets = match original.context.embeds_now() {
            true => relative_time::replace_with_parameters(&mut query, fields.len(), &context),
            false => Vec::new(),
        };
        let values = relative_time::append_values(values, &time_offsets, context.now_us);
        fields.extend((fields.len()..values.len()).map(|index| parameter_field(index, PgType::TIMESTAMPTZ)));

        let general = self.plan_parameterized(&query, context, fields).await.ok()?;
        let template = self.build_template(&general, &values, &original.plan)?;

        // No client sees the columns of the values that an UPDATE assigns.
        let is_same = match template.outputs {
            Some(_) => {
                let get_type = |column: &OutputColumn| column.pg_type;
                template.columns().iter().map(get_type).eq(original.columns.iter().map(get_type))
            }
            None => template.columns() == original.columns,
        };
        is_same.then_some(PlanTemplate { time_offsets, ..template })
    }

    /// Applies [`Self::generalize`] to a prepared query.
    pub async fn generalize_prepared(
        &self,
        query: &ast::Query,
        values: &[ScalarValue],
        planned: &PlannedQuery,
    ) -> Option<PlanTemplate> {
        let fields =
            planned.parameters.iter().enumerate().map(|(index, pg_type)| parameter_field(index, *pg_type)).collect();
        let original = PlannedQuery { plan: self.bind_parameters(planned, values.to_vec()).ok()?, ..planned.clone() };
        self.generalize(query.clone(), fields, values, &original).await
    }

    async fn plan_parameterized(
        &self,
        query: &ast::Query,
        context: Arc<PlanContext>,
        fields: Vec<FieldRef>,
    ) -> Result<PlannedQuery> {
        let names = crate::tables::names::resolve(self.plane.as_ref(), query, &context).await?;
        inline_budget().run(|| {
            let draft = self.lower_query(query, &names, context)?;
            let fields = fields.into_iter().map(Some).collect();
            let plan = self.build_logical(&draft.state, &draft.lowered, &draft.context, fields, query)?;
            Ok(draft.finish(plan))
        })?
    }

    /// Builds a template from the parameterized query `planned`, or returns `None` if the query is not suitable.
    ///
    /// `original` is the plan of the same query written with literals, and `values` are those literals. As a check, the
    /// template must give an equivalent plan when it is bound to `values`.
    pub fn build_template(
        &self,
        planned: &PlannedQuery,
        values: &[ScalarValue],
        original: &LogicalPlan,
    ) -> Option<PlanTemplate> {
        inline_budget().run(|| self.optimize_template(planned, values, original)).ok()?
    }

    fn optimize_template(
        &self,
        planned: &PlannedQuery,
        values: &[ScalarValue],
        original: &LogicalPlan,
    ) -> Option<PlanTemplate> {
        let is_simple = PlanShape::from_plan(&planned.plan).simple;
        if planned.large || !planned.is_cacheable() || !(is_simple || planned.context.pushdown.hash_joins) {
            return None;
        }

        // A template outlives its statement and serves other sessions, so it must not keep this one's state.
        let context = Arc::new(planned.context.detached());
        let catalogs = crate::tables::system::catalog_context(&self.plane, &context.catalog, &context);
        let planned =
            PlannedQuery { catalogs: Arc::clone(&catalogs), ..planned.bind_context(Arc::clone(&context)).ok()? };

        let session_values = SessionValues::find(&planned.plan, values.len(), &context)?;
        let values = [values, &session_values.evaluate(context.now_us, || Arc::clone(&catalogs))?].concat();
        let plan = session_values.replace_calls(planned.plan.clone())?;
        let original = bind_everywhere(session_values.replace_calls(original.clone())?, &values)?;

        // The values that an UPDATE assigns have parameters, which a cached plan cannot bind in a select list.
        let (outputs, plan, original) =
            match (is_simple && context.has_write_target()).then(|| OutputList::split_off(&plan)).flatten() {
                Some((list, rest)) if list.compile(self, &planned, &values).is_some() => {
                    (Some(list), rest, OutputList::split_off(&original)?.1)
                }
                _ => (None, plan, original),
            };
        if !has_only_cacheable_functions(&plan) {
            return None;
        }

        // An expression of parameters becomes a parameter of its own, so that a scan can take it as a bound.
        let state = self.states.for_execution(&planned.plan, &context, &catalogs);
        let (plan, derived) = derived::extract_parameters(plan, values.len()).ok()?;
        let compile = |derived| CompiledExpressions::compile(derived, &DFSchema::empty(), &state, &context);
        let derived = if derived.is_empty() { None } else { Some(compile(derived)?) };
        let values = &append_derived(values, derived.as_ref())?;

        let optimized = Session::optimize(&state, &plan).and_then(number_scans).ok()?;
        let scans: Vec<_> = list_scans(&optimized)?.into_iter().map(TemplateScan::new).collect();
        let small =
            context.pushdown.keys.then(|| SmallPlan::compile(&optimized, scans.len(), values, &state)).flatten();
        let has_operators = can_cache_operators(&optimized, &scans, is_simple);
        if small.is_none() && !has_operators {
            return None;
        }

        // The optimizer may treat a literal differently from a parameter, so compare the two plans. A fresh state makes
        // it generate the same aliases again.
        let optimize = |plan: &LogicalPlan| {
            Session::optimize(&self.states.for_execution(&planned.plan, &context, &catalogs), plan).ok()
        };
        let expected = optimize(&original)?;
        let is_expected = |plan: Option<LogicalPlan>| plan.is_some_and(|plan| are_plans_equivalent(&plan, &expected));
        let has_operators = has_operators && is_expected(bind_plan(&optimized, values, &state).ok());

        // Steps take parameters anywhere, so they only need the types to have been coerced in the same way.
        if !has_operators
            && (small.is_none() || !is_expected(bind_everywhere(plan, values).and_then(|plan| optimize(&plan))))
        {
            return None;
        }

        Some(PlanTemplate {
            limit_parameters: find_parameters(&optimized, |node| matches!(node, LogicalPlan::Limit(_))),
            used_parameters: find_parameters(&optimized, |_| true),
            outputs,
            planned,
            plan: optimized,
            small,
            has_operators,
            scans,
            is_simple,
            time_offsets: Vec::new(),
            session_values,
            derived,
            cache: Mutex::new(PhysicalPlanCache { plans: Vec::new(), disabled: false }),
        })
    }
}

/// Replaces all parameters of a plan with their values, without coercing it again.
fn bind_everywhere(plan: LogicalPlan, values: &[ScalarValue]) -> Option<LogicalPlan> {
    if !plan.any_node(|node| node.any_expr(|part| parameter_index(part).is_some())) {
        return Some(plan);
    }
    remove_type_marks(replace_with_values(plan, values).ok()?, values).ok()
}

/// Returns whether the operators of an optimized plan can serve other values of its parameters.
fn can_cache_operators(plan: &LogicalPlan, scans: &[TemplateScan], is_simple: bool) -> bool {
    let is_supported = match scans.first() {
        None => false,
        Some(scan) if is_simple => scan.table.reads_stored_rows(),
        Some(_) => has_narrowed_scan(plan),
    };
    (is_supported || has_join(plan) && join_order::is_supported(plan)) && has_only_bindable_parameters(plan)
}

/// Returns whether parameters occur only in scans, filters and LIMIT.
fn has_only_bindable_parameters(plan: &LogicalPlan) -> bool {
    all_nodes(plan, |node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Filter(_) | LogicalPlan::Limit(_) => true,
        other => !other.expressions().iter().any(has_parameter),
    })
}

/// Returns the indexes of the parameters in some nodes of a plan.
fn find_parameters(plan: &LogicalPlan, is_searched: fn(&LogicalPlan) -> bool) -> Vec<usize> {
    let mut places = Vec::new();
    let _ = plan.visit_nodes(|node| {
        if is_searched(node) {
            node.visit_exprs(|expr| {
                expr.apply(|expr| {
                    places.extend(parameter_index(expr));
                    Ok(TreeNodeRecursion::Continue)
                })
            })?;
        }
        Ok(TreeNodeRecursion::Continue)
    });
    places
}

fn has_only_cacheable_functions(plan: &LogicalPlan) -> bool {
    all_nodes(plan, |node| {
        let schema = datafusion::logical_expr::utils::merge_schema(&node.inputs());
        node.expressions().iter().all(|expr| !expr.is_volatile() && is_shareable(expr, &schema))
    })
}

/// Returns whether two optimized plans are equivalent. Scans are compared by the data that they read rather than by the
/// form of their predicates.
fn are_plans_equivalent(one: &LogicalPlan, other: &LogicalPlan) -> bool {
    let (Some(scans), Some(others)) = (list_scans(one), list_scans(other)) else { return false };
    let alike = scans.iter().zip(&others).all(|((table, filters), (other, others))| {
        table.reads_end_rows() == other.reads_end_rows() && table.reads_same_data(filters, others)
    });
    let outline = |plan: &LogicalPlan| {
        let bare = plan.clone().rewrite_nodes_up(|node| match node {
            LogicalPlan::TableScan(mut scan) => {
                scan.filters.clear();
                Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
            }
            other => Ok(Transformed::no(other)),
        });
        bare.data().ok()
    };
    alike && outline(one).is_some_and(|one| Some(one) == outline(other))
}
