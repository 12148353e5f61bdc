//! Lists and numbers the scans of a logical plan, including those of its subqueries.

use std::sync::Arc;

use datafusion::catalog::default_table_source::{DefaultTableSource, provider_as_source};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan};

use crate::tables::table::RelationTable;
use crate::tree::PlanTree;

/// Returns the table that a scan reads, if it is a stored table.
pub(super) fn table_of(scan: &TableScan) -> Option<&RelationTable> {
    scan.source.downcast_ref::<DefaultTableSource>()?.table_provider.downcast_ref()
}

/// Returns a copy of `scan` that reads `table`, which must have the same columns.
pub(super) fn with_table(scan: &TableScan, table: RelationTable) -> TableScan {
    TableScan { source: provider_as_source(Arc::new(table)), ..scan.clone() }
}

/// Returns whether `holds` is true for every node of a plan and its subqueries.
pub(super) fn all_nodes(plan: &LogicalPlan, holds: impl Fn(&LogicalPlan) -> bool) -> bool {
    !plan.any_node(|node| !holds(node))
}

/// Returns whether every scan in a plan reads a stored table for which `holds` is true.
pub(super) fn all_tables(plan: &LogicalPlan, holds: impl Fn(&RelationTable) -> bool) -> bool {
    all_nodes(plan, |node| match node {
        LogicalPlan::TableScan(scan) => table_of(scan).is_some_and(&holds),
        _ => true,
    })
}

/// Returns whether a plan or one of its subqueries reads a stored table.
pub(super) fn reads_stored_table(plan: &LogicalPlan) -> bool {
    plan.any_node(|node| matches!(node, LogicalPlan::TableScan(scan) if table_of(scan).is_some()))
}

/// Returns the table and the conditions of each scan, or `None` if the plan reads anything but stored tables.
pub(super) fn list_scans(plan: &LogicalPlan) -> Option<Vec<(RelationTable, Vec<Expr>)>> {
    let mut scans = Vec::new();
    plan.visit_nodes(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            scans.push(table_of(scan).map(|table| (table.clone(), scan.filters.clone())));
        }
        Ok(TreeNodeRecursion::Continue)
    })
    .ok()?;
    scans.into_iter().collect()
}

/// Numbers the scans of stored tables in the order of [`list_scans`].
pub(super) fn number_scans(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut count = 0;
    map_tables(plan, |table| {
        count += 1;
        table.with_scan_number(count - 1)
    })
}

/// Replaces each stored table of a plan by one with the same columns.
pub(super) fn map_tables(
    plan: LogicalPlan,
    mut replace: impl FnMut(&RelationTable) -> RelationTable,
) -> Result<LogicalPlan> {
    plan.rewrite_nodes_down(|node| {
        if let LogicalPlan::TableScan(scan) = &node
            && let Some(table) = table_of(scan)
        {
            return Ok(Transformed::yes(LogicalPlan::TableScan(with_table(scan, replace(table)))));
        }
        Ok(Transformed::no(node))
    })
    .data()
}

/// Makes the scans of a plan see the uncommitted writes of `context`, and no others.
pub(super) fn bind_overlay(plan: LogicalPlan, context: &crate::tables::PlanContext) -> Result<LogicalPlan> {
    map_tables(plan, |table| table.with_overlay(context.find_overlay(table.suid())))
}
