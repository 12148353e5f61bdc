//! Adapts an optimized plan to the present size of its tables: its parallelism and the order of its joins.

use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, LogicalPlan};

use crate::plan::join_order;
use crate::plan::latest::{all_scans_narrowed, has_narrowed_scan};
use crate::plan::runtime::query_state::QueryState;
use crate::plan::scans::{all_nodes, all_tables, list_scans, number_scans};
use crate::tables::table::RelationTable;
use crate::tables::unique_tags::WindowKeys;
use crate::tree::Tree;

/// The number of rows in the largest table from which joins are reordered.
const REORDERED_ROWS_MIN: f64 = 5000.0;
/// The number of rows from which several threads aggregate one plain table.
const PARALLEL_ROWS_MIN: f64 = 100_000.0;
/// A plain table with this share of all rows in a query is aggregated before it is joined.
const DOMINANT_SHARE: f64 = 0.98;

/// The common aggregates whose result does not depend on the order of the rows.
const UNORDERED_AGGREGATES: [&str; 5] = ["count", "sum", "avg", "min", "max"];

/// The estimated rows of all scans of a query, in its configuration, if they had to be measured.
pub(crate) struct MeasuredRows(pub(crate) f64);

/// Returns the plan to execute, and sets its options in `state`.
///
/// A plan that reads only a few tables of one relation, or only one row of each table, or whose joins are small, gets a
/// single partition. Passing its rows between threads would take longer than reading them.
pub(crate) async fn tune_plan(state: &mut QueryState, plan: LogicalPlan) -> Result<LogicalPlan> {
    if let Some(keys) = find_window_keys(&plan).filter(|_| state.is_optimizing() && !has_narrowed_scan(&plan)) {
        state.set_window_keys(keys);
    }

    if is_narrow(&plan) {
        if !is_large_aggregation(state, &plan).await? {
            state.use_single_partition();
        }
        return Ok(plan);
    }
    if all_scans_narrowed(&plan) {
        state.use_single_partition();
    }
    if !has_join(&plan) {
        return Ok(plan);
    }

    let plan = if state.may_rank_below_joins() { join_order::ranked::mark_ranked_scans(plan)? } else { plan };

    // If the sizes of all tables are known, they determine the order of the joins. The joins of small tables are not
    // reordered; estimates only choose the side that each holds in memory.
    if state.is_optimizing()
        && !has_narrowed_scan(&plan)
        && join_order::is_supported(&plan)
        && let Some(table_rows) = measure_tables(state, &plan).await?
    {
        let total_rows: f64 = table_rows.iter().sum();
        state.set_measured_rows(MeasuredRows(total_rows));
        let mut plan = number_scans(plan)?;
        if table_rows.iter().any(|rows| *rows >= REORDERED_ROWS_MIN) {
            if let Some(number) = table_rows.iter().position(|rows| *rows >= total_rows * DOMINANT_SHARE) {
                state.set_dominant_scan(number);
            }
            plan = join_order::order_joins(state, plan, &table_rows)?;
        } else {
            state.enable_row_estimates();
        }

        if join_order::are_joins_small(&plan, &table_rows) && !state.prefers_stages() {
            state.use_single_partition();
        }
        return Ok(plan);
    }

    state.enable_row_estimates();
    Ok(plan)
}

/// Returns the columns by which the lowest window is partitioned.
fn find_window_keys(plan: &LogicalPlan) -> Option<WindowKeys> {
    plan.inputs().into_iter().find_map(find_window_keys).or_else(|| {
        let LogicalPlan::Window(window) = plan else { return None };
        let Expr::WindowFunction(call) = window.window_expr.first()?.clone().unalias() else { return None };
        let names = call
            .params
            .partition_by
            .iter()
            .map(|key| Some(key.try_as_col()?.name.clone()))
            .collect::<Option<Vec<_>>>()?;
        (!names.is_empty() && all_nodes(plan, |node| !matches!(node, LogicalPlan::Aggregate(_))))
            .then_some(WindowKeys(names))
    })
}

pub(crate) fn has_join(plan: &LogicalPlan) -> bool {
    !all_nodes(plan, |node| !matches!(node, LogicalPlan::Join(_)))
}

/// Returns whether a plan aggregates many rows of a plain table, in a way that several threads can share.
pub(crate) async fn is_large_aggregation(state: &QueryState, plan: &LogicalPlan) -> Result<bool> {
    let is_unordered = |call: &Expr| {
        matches!(call.clone().unalias(), Expr::AggregateFunction(call)
            if UNORDERED_AGGREGATES.contains(&call.func.name()))
    };
    let can_share = |node: &LogicalPlan| match node {
        LogicalPlan::Aggregate(aggregate) => aggregate.aggr_expr.iter().all(is_unordered),
        LogicalPlan::TableScan(scan) => {
            crate::plan::scans::table_of(scan).is_some_and(|table| !table.has_keys(&scan.filters))
        }
        other => !matches!(other, LogicalPlan::Window(_)),
    };
    Ok(plan.exists(|node| Ok(matches!(node, LogicalPlan::Aggregate(_))))?
        && all_tables(plan, RelationTable::is_plain)
        && all_nodes(plan, can_share)
        && measure_tables(state, plan)
            .await?
            .is_some_and(|tables| tables.iter().any(|rows| *rows >= PARALLEL_ROWS_MIN)))
}

/// Returns the number of rows in the tables and the time range of each scan, if all are known.
async fn measure_tables(state: &QueryState, plan: &LogicalPlan) -> Result<Option<Vec<f64>>> {
    let Some(scans) = list_scans(plan) else { return Ok(None) };
    let requests: Vec<_> = scans.iter().map(|(table, filters)| table.measure(state, filters)).collect();
    Ok(futures::future::try_join_all(requests).await?.into_iter().map(|rows| Some(rows?.max(1) as f64)).collect())
}

/// Returns whether an optimized plan has a single scan, which reads so few tables that one thread is faster than
/// several.
fn is_narrow(plan: &LogicalPlan) -> bool {
    let mut scans = 0;
    let mut wide = false;
    let visited = plan.apply(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            scans += 1;
            wide |= !crate::plan::scans::table_of(scan).is_some_and(|table| table.is_narrow(&scan.filters));
        }
        Ok(if wide { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    visited.is_ok() && scans == 1 && !wide
}

/// Keeps the rows of set-returning functions and VALUES in the order in which they are generated, as PostgreSQL does.
pub(crate) fn keep_generated_order(state: &mut QueryState, plan: &LogicalPlan) {
    let is_stored = |node: &LogicalPlan| {
        matches!(node, LogicalPlan::TableScan(scan)
            if crate::plan::scans::table_of(scan).is_some())
    };
    let is_generated = |node: &LogicalPlan| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Unnest(_) | LogicalPlan::Values(_) => {
            !node.exists(|input| Ok(is_stored(input))).unwrap_or(true)
        }
        _ => false,
    };
    if !all_nodes(plan, |node| !is_generated(node)) {
        state.disable_round_robin();
    }
}
