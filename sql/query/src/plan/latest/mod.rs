//! Restricts a scan to the newest or oldest row of each table, if no other row can affect the result.
//!
//! This runs after the logical rules, which reduce the many ways to write "the latest row of each device" to a few
//! forms. [`ranking`] recognizes those that order rows by time, and [`self_join`] those that compare a table with
//! itself.
//!
//! The operators above the scan still choose among the remaining rows, so ties, NULL tags and tables with equal tags
//! need no special treatment.
//!
//! Start reading at [`narrow_scans`].

pub(super) mod lineage;
mod ranking;
mod self_join;

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::functions_window::row_number::row_number;
use datafusion::logical_expr::{Aggregate, Expr, ExprFunctionExt, Filter, LogicalPlan, Projection, Window, ident, lit};

use super::scans::{all_tables, list_scans, number_scans, table_of, with_table};
use crate::tree::PlanTree;
use crate::tree::has_subquery;

/// The maximum number of nodes in a plan that is searched for scans that need only each table's newest or oldest row.
/// The search takes more than linear time.
const NODES_MAX: usize = 400;

/// Maps the ID that [`number_scans`] gave a scan to its replacement, a plan that reads only the newest or oldest rows.
type Replacements = HashMap<usize, LogicalPlan>;

/// Restricts the scans of an optimized plan to the newest or oldest row of each table, wherever that does not change
/// the result.
pub(super) fn narrow_scans(plan: LogicalPlan, names: &AliasGenerator) -> Result<LogicalPlan> {
    if !is_candidate(&plan)? {
        return Ok(plan);
    }
    let plan = number_scans(plan)?;
    let mut replacements = Replacements::new();
    plan.visit_nodes(|node| {
        for pair in self_join::find_pairs(node) {
            pair.replace_scans(names, &mut replacements)?;
        }
        for (scan, table) in ranking::find_scans(node) {
            let number = table.scan_number();
            let narrowed = with_table(scan, table);
            replacements.entry(number).or_insert(LogicalPlan::TableScan(narrowed));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    if replacements.is_empty() {
        return Ok(plan);
    }
    plan.rewrite_nodes_up(|node| {
        let replacement = match &node {
            LogicalPlan::TableScan(scan) => table_of(scan).and_then(|table| replacements.remove(&table.scan_number())),
            LogicalPlan::Aggregate(aggregate) if all_scans_narrowed(&node) => select_first_rows(aggregate, names)?,
            _ => None,
        };
        Ok(replacement.map_or(Transformed::no(node), Transformed::yes))
    })
    .data()
}

/// Returns whether any scan in the plan reads only the newest or oldest row of each table.
pub(super) fn has_narrowed_scan(plan: &LogicalPlan) -> bool {
    list_scans(plan).is_some_and(|scans| scans.iter().any(|(table, _)| table.reads_end_rows()))
}

/// Returns whether some scan in the plan reads only each table's newest or oldest row, and no scan reads a time series
/// in full.
pub(super) fn all_scans_narrowed(plan: &LogicalPlan) -> bool {
    all_tables(plan, |table| !table.reads_all_rows()) && has_narrowed_scan(plan)
}

fn is_candidate(plan: &LogicalPlan) -> Result<bool> {
    let mut nodes = 0;
    let mut chooses_rows = false;
    plan.visit_nodes(|node| {
        nodes += 1;
        chooses_rows |= match node {
            LogicalPlan::Window(_) | LogicalPlan::Join(_) => true,
            LogicalPlan::Aggregate(aggregate) => ranking::has_first_value(aggregate),
            LogicalPlan::Filter(filter) => has_subquery(&filter.predicate),
            _ => false,
        };
        Ok(TreeNodeRecursion::Continue)
    })?;
    // An ASOF or WINDOW join looks like an ordinary join here, but it chooses among the matching rows.
    Ok(chooses_rows && nodes <= NODES_MAX && !super::asof_join::has_asof_join(plan))
}

/// Replaces the aggregation that implements DISTINCT ON with `row_number() = 1`. The aggregation stores the sort keys
/// once for each group and column, which is slower than one sort if groups have few rows.
fn select_first_rows(aggregate: &Aggregate, names: &AliasGenerator) -> Result<Option<LogicalPlan>> {
    let keys: Vec<Expr> = aggregate.group_expr.iter().cloned().map(Expr::unalias).collect();
    if keys.is_empty() || keys.iter().any(|key| matches!(key, Expr::GroupingSet(_)) || key.is_volatile()) {
        return Ok(None);
    }

    // All aggregates must be `first_value` with the same order.
    let mut outputs = keys.clone();
    let mut order = None;
    for expr in &aggregate.aggr_expr {
        let Some(("first_value", call)) = lineage::as_aggregate(expr) else { return Ok(None) };
        if call.filter.is_some() || *order.get_or_insert(&call.order_by) != &call.order_by {
            return Ok(None);
        }
        outputs.extend(call.args.first().cloned());
    }
    let order: Vec<_> = order.into_iter().flatten().filter(|sort| !keys.contains(&sort.expr)).cloned().collect();
    if order.is_empty() {
        return Ok(None);
    }

    let name = names.next("__row");
    let number = row_number().partition_by(keys).order_by(order).build()?.alias(&name);
    let numbered = LogicalPlan::Window(Window::try_new(vec![number], Arc::clone(&aggregate.input))?);
    let first = LogicalPlan::Filter(Filter::try_new(ident(name).eq(lit(1_u64)), Arc::new(numbered))?);
    let outputs = outputs.into_iter().zip(aggregate.schema.columns());
    let outputs = outputs.map(|(expr, column)| expr.unalias().alias_qualified(column.relation, column.name)).collect();
    let projection = Projection::try_new_with_schema(outputs, Arc::new(first), Arc::clone(&aggregate.schema))?;
    Ok(Some(LogicalPlan::Projection(projection)))
}
