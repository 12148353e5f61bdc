//! The one test of whether a plan may be copied.

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Aggregate, Distinct, Expr, ExprSchemable, LogicalPlan, TableScan};

use super::Barrier;
use crate::exec::work_table::reads_outer_work_table;
use crate::plan::asof_join::is_asof_join;
use crate::plan::decorrelate::{as_subquery, outer_columns};
use crate::plan::scans::table_of;
use crate::tree::{PlanTree, Tree, strip_aliases};

/// The aggregates whose result depends neither on the order of the rows nor on how threads divide them.
const EXACT_AGGREGATES: [&str; 9] =
    ["count", "min", "max", "bool_and", "bool_or", "bit_and", "bit_or", "bit_xor", "grouping"];

/// The first letters of the system tables that show what the server is doing, which no snapshot holds still.
const LIVE_TABLES: [&str; 4] = ["pg_stat", "pg_locks", "perf_", "ins_"];

/// Returns whether every run of a plan returns the same rows from the same snapshot. It must leave no choice among
/// rows, as a LIMIT with ties does, and compute no value whose last digits depend on their order.
pub(in crate::plan) fn is_repeatable(plan: &LogicalPlan) -> bool {
    !any_unshared_node(plan, |node| has_volatile_call(node) || !is_deterministic_operator(node))
}

/// Returns whether every evaluation of an expression gives the same value for the same row.
pub(in crate::plan) fn is_repeatable_expr(expr: &Expr) -> bool {
    let varies = |part: &Expr| {
        Ok(part.is_volatile_node() || as_subquery(part).is_some_and(|query| !is_repeatable(&query.subquery)))
    };
    matches!(expr.exists(varies), Ok(false))
}

/// Returns whether each run of a plan calls a function whose result differs between calls.
pub(in crate::plan) fn is_volatile(plan: &LogicalPlan) -> bool {
    any_unshared_node(plan, has_volatile_call)
}

fn has_volatile_call(node: &LogicalPlan) -> bool {
    node.any_expr(Expr::is_volatile_node)
}

/// Returns whether a node matches, apart from those that run only once in a statement.
fn any_unshared_node(plan: &LogicalPlan, matches: impl Fn(&LogicalPlan) -> bool) -> bool {
    let runs_once = |node: &LogicalPlan| {
        Barrier::find(node).is_some_and(Barrier::is_shared)
            && outer_columns(node).is_ok_and(|columns| columns.is_empty())
            && !reads_outer_work_table(node)
    };
    let end = plan.visit_nodes(|node| {
        Ok(match node {
            _ if runs_once(node) => TreeNodeRecursion::Jump,
            _ if matches(node) => TreeNodeRecursion::Stop,
            _ => TreeNodeRecursion::Continue,
        })
    });
    matches!(end, Ok(TreeNodeRecursion::Stop) | Err(_))
}

/// Returns whether the rows of an operator follow from those of its inputs, in whatever order these come.
fn is_deterministic_operator(node: &LogicalPlan) -> bool {
    match node {
        LogicalPlan::TableScan(scan) => scan.fetch.is_none() && !reads_live_state(scan),
        LogicalPlan::Sort(sort) => sort.fetch.is_none(),
        LogicalPlan::Join(join) => !is_asof_join(join),
        LogicalPlan::Aggregate(aggregate) => aggregate.aggr_expr.iter().all(|call| is_exact(call, aggregate)),
        LogicalPlan::Extension(_) => Barrier::find(node).is_some(),
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Union(_)
        | LogicalPlan::Distinct(Distinct::All(_))
        | LogicalPlan::Unnest(_)
        | LogicalPlan::Values(_)
        | LogicalPlan::EmptyRelation(_)
        | LogicalPlan::RecursiveQuery(_)
        | LogicalPlan::Subquery(_)
        | LogicalPlan::SubqueryAlias(_) => true,
        _ => false,
    }
}

fn reads_live_state(scan: &TableScan) -> bool {
    table_of(scan).is_none() && LIVE_TABLES.iter().any(|start| scan.table_name.table().starts_with(start))
}

fn is_exact(call: &Expr, aggregate: &Aggregate) -> bool {
    let Expr::AggregateFunction(function) = strip_aliases(call) else { return false };
    match function.func.name() {
        "sum" | "avg" => {
            call.get_type(aggregate.input.schema()).is_ok_and(|result| result.is_integer() || result.is_decimal())
        }
        name => EXACT_AGGREGATES.contains(&name),
    }
}
