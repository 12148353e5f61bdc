//! Finds the scans of which an ORDER BY … LIMIT above their joins needs only the best rows. They count as small.

use std::collections::HashMap;

use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, LogicalPlan};
use model::ColumnId;
use model::scan::{Output, Ranking};
use sql_functions::pg::NORMALIZE_FLOAT;

use crate::exec::top_rows::RANKED_ROWS_MAX;
use crate::exec::work_table::reads_outer_work_table;
use crate::plan::latest::lineage::{ColumnOrigin, list_positions};
use crate::plan::rules::ranked_joins::ROWS_PER_PARTNER;
use crate::plan::scans::{map_tables, number_scans, table_of};
use crate::plan::sharing::is_volatile;
use crate::tree::PlanTree;

/// Marks the table of each such scan with the limit.
pub(in crate::plan) fn mark_ranked_scans(plan: LogicalPlan) -> Result<LogicalPlan> {
    let plan = number_scans(plan)?;
    let mut limits = HashMap::new();
    plan.visit_nodes(|node| {
        limits.extend(find_ranked_scan(node));
        Ok(TreeNodeRecursion::Continue)
    })?;
    if limits.is_empty() {
        return Ok(plan);
    }
    map_tables(plan, |table| {
        limits.get(&table.scan_number()).map_or_else(|| table.clone(), |rows| table.with_ranked_rows(*rows))
    })
}

/// If `node` is such a sort, returns the number of its scan and its limit.
fn find_ranked_scan(node: &LogicalPlan) -> Option<(usize, usize)> {
    let LogicalPlan::Sort(sort) = node else { return None };
    let limit = sort.fetch.filter(|limit| (1..=RANKED_ROWS_MAX / ROWS_PER_PARTNER).contains(limit))?;
    let key = match &sort.expr.first()?.expr {
        Expr::ScalarFunction(call) if call.name() == NORMALIZE_FLOAT => call.args.first()?,
        key => key,
    };

    let origin = ColumnOrigin::trace_expr(node, key, &[]).filter(|origin| !origin.is_nullable)?;
    let LogicalPlan::TableScan(scan) = origin.node else { return None };
    let table = table_of(scan).filter(|table| table.reads_stored_rows() && !table.reads_end_rows())?;
    let Output::Column(id) = table.outputs()[*list_positions(scan).get(origin.column)?] else { return None };
    let can_rank = id == ColumnId::KEY || Ranking::supports(table.relation().column_by_id(id)?.data_type);

    // The joins may run several times, but only the rows of the last run count. A work table can be read only once.
    let can_run_again = !is_volatile(&sort.input) && !reads_outer_work_table(&sort.input);
    (can_rank && can_run_again).then_some((table.scan_number(), limit))
}
