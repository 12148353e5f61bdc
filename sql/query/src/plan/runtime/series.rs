//! Streams `generate_series` if its arguments are literals, constant expressions or bound parameters.
//!
//! Such a call is planned as an unnested list, which the optimizer would compute whole and then copy with the plan.

use std::sync::Arc;

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::catalog::TableFunctionArgs;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, ScalarValue};
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{Expr, Filter, LogicalPlan, LogicalPlanBuilder, cast, lit, scalar_subquery};

use crate::plan::runtime::query_state::QueryState;
use crate::plan::scans::all_nodes;
use crate::tree::PlanTree;
use datafusion::common::{TableReference, plan_err};
use sql_functions::pg::TIMESTAMP_SERIES;

/// Replaces the constant series of a plan with scans. This must happen before decorrelation, which would put a join
/// below the list.
pub(crate) fn stream_constant_series(plan: LogicalPlan, state: &QueryState) -> Result<LogicalPlan> {
    if all_nodes(&plan, |node| !matches!(node, LogicalPlan::Unnest(_))) {
        return Ok(plan);
    }
    plan.rewrite_nodes_up(|node| {
        let Some((function, args, condition)) = to_table_function(&node, state) else {
            return Ok(Transformed::no(node));
        };
        let scan = scan_table_function(function, &args, state)?;
        let scan = condition.into_iter().try_fold(scan, LogicalPlanBuilder::filter)?;
        let value = Expr::from(scan.schema().qualified_field(0));
        let output = node.schema().field(0);
        scan.project([cast(value, output.data_type().clone()).alias(output.name())])?.build().map(Transformed::yes)
    })
    .data()
}

/// Returns a scan of the rows of a table function with constant arguments.
pub(crate) fn scan_table_function(name: &str, args: &[Expr], state: &QueryState) -> Result<LogicalPlanBuilder> {
    let Some(function) = state.shared().table_functions().get(name) else {
        return plan_err!("table function '{name}' not found");
    };
    let table = function.create_table_provider_with_args(TableFunctionArgs::new(args, state))?;
    // DataFusion compares scans by their names, and runs only one of two subqueries that it finds equal.
    LogicalPlanBuilder::scan(TableReference::bare(format!("{name}{args:?}")), provider_as_source(table), None)
}

/// Returns the name and the arguments of the table function that yields the same rows as `node`, and the
/// condition of `SELECT generate_series(…) WHERE …`.
fn to_table_function(node: &LogicalPlan, state: &QueryState) -> Option<(&'static str, Vec<Expr>, Option<Expr>)> {
    let LogicalPlan::Unnest(unnest) = node else { return None };
    let LogicalPlan::Projection(list) = unnest.input.as_ref() else { return None };
    let (input, condition) = match list.input.as_ref() {
        LogicalPlan::Filter(filter) => (&filter.input, Some(to_scan_condition(filter)?)),
        _ => (&list.input, None),
    };
    let ([output], LogicalPlan::EmptyRelation(input)) = (&list.expr[..], input.as_ref()) else { return None };
    let Expr::ScalarFunction(call) = output.clone().unalias_nested().data else { return None };
    if call.name() != "pg_series" || !input.produce_one_row {
        return None;
    }
    let evaluate = |arg| state.simplify_constant(arg).ok()?.filter(|value| !value.is_null());
    let values = call.args.into_iter().map(evaluate).collect::<Option<Vec<_>>>()?;
    match node.schema().field(0).data_type() {
        DataType::Int32 | DataType::Int64 => {
            let numbers =
                values.iter().map(|value| value.cast_to(&DataType::Int64).ok().map(lit)).collect::<Option<Vec<_>>>()?;
            (numbers.get(2) != Some(&lit(0_i64))).then_some(("generate_series", numbers, condition))
        }
        DataType::Timestamp(TimeUnit::Microsecond, zone) => {
            let kind = ScalarValue::from(if zone.is_some() { "timestamptz" } else { "timestamp" });
            Some((TIMESTAMP_SERIES, [kind].into_iter().chain(values).map(lit).collect(), condition))
        }
        _ => None,
    }
}

/// Returns a condition that keeps all values of a series if `filter` keeps its one row, and no value otherwise.
fn to_scan_condition(filter: &Filter) -> Option<Expr> {
    if !filter.predicate.is_volatile() {
        return Some(filter.predicate.clone());
    }
    // A subquery is evaluated once for all values, unless it is correlated.
    let kept = LogicalPlanBuilder::new(LogicalPlan::Filter(filter.clone())).project([lit(true)]).ok()?.build().ok()?;
    kept.all_out_ref_exprs().is_empty().then(|| scalar_subquery(Arc::new(kept)))
}
