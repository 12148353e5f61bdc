//! Replaces DataFusion's window operator with [`WalkExec`] for streaming window functions.
//!
//! If each window partition is one table, no sort is needed. The vgroups return their rows by table and time, and each
//! vgroup is processed by its own thread.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec, WindowExpr};
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};
use model::ColumnId;
use model::scan::{Order, Output};

use crate::exec::asof_join::NearestExec;
use crate::exec::pass_through::{PassThroughExec, Purpose};
use crate::exec::scan::VgroupScanExec;
use crate::exec::streaming_window::{InputOrder, WalkExec};
use crate::plan::origin::{replace_scan, trace_to_scan};
use crate::tree::Tree;
use sql_context::settings::Pushdown;

/// The rule that replaces DataFusion's window operator with [`WalkExec`] for functions that can be computed batch by
/// batch, without buffering a whole partition. It runs before DataFusion's rules.
pub(crate) fn stream_windows(plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
    let is_optimizing = config.extensions.get::<Pushdown>().is_some_and(|pushdown| pushdown.optimizer);
    plan.transform_up(|node| Ok(rewrite_window(&node, is_optimizing)?.map_or(Transformed::no(node), Transformed::yes)))
        .data()
}

/// The optimizer rule that runs last and sets the final inputs of Marigraph's own operators.
///
/// It makes the input of a [`PassThroughExec`] a child in the plan again, after it was hidden from the other rules.
/// It also removes the sort operators below ASOF and WINDOW joins, which sort their inputs themselves.
pub(crate) fn finalize_inputs(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    if let Some(join) = node.downcast_ref::<NearestExec>() {
        return Ok(Transformed::yes(Arc::new(join.with_internal_sort())));
    }
    Ok(match PassThroughExec::find_input(&node, Purpose::HiddenInput) {
        Some(window) if window.is::<WalkExec>() => Transformed::yes(window),
        Some(window) => Transformed::yes(PassThroughExec::claim_order(Purpose::TableOrder, window, None)),
        None => Transformed::no(node),
    })
}

fn rewrite_window(window: &Arc<dyn ExecutionPlan>, is_optimizing: bool) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let bounded = window.downcast_ref().map(BoundedWindowAggExec::window_expr);
    let Some(calls @ [first, ..]) = bounded.or(window.downcast_ref().map(WindowAggExec::window_expr)) else {
        return Ok(None);
    };
    if calls.iter().any(|call| call.partition_by() != first.partition_by() || call.order_by() != first.order_by()) {
        return Ok(None);
    }
    let input = window.children()[0];
    let walk = |input, order| {
        WalkExec::try_new(window.as_ref(), calls, input, order).map(|walk| Arc::new(walk) as Arc<dyn ExecutionPlan>)
    };
    let sorted = walk(input, InputOrder::Sorted);
    let Some(scan) = scan_by_table(input, first.as_ref()).filter(|_| is_optimizing || sorted.is_some()) else {
        return Ok(sorted);
    };
    let ranks_ties = has_composite_key(&scan) && first.order_by().len() < 2 && WalkExec::has_ranks(calls);
    let input = replace_scan(input, scan)?;
    let window = match walk(&input, InputOrder::ByTable).filter(|_| !ranks_ties) {
        Some(walk) => walk,
        None => {
            let keys = first.partition_by().iter().cloned().map(PhysicalSortExpr::new_default);
            let order = LexOrdering::new(keys.chain(first.order_by().iter().cloned()));
            replace_children_if_necessary(
                Arc::clone(window),
                vec![PassThroughExec::claim_order(Purpose::TableOrder, Arc::clone(&input), order)],
            )?
        }
    };
    Ok(Some(PassThroughExec::claim_order(Purpose::HiddenInput, window, None)))
}

fn has_composite_key(scan: &VgroupScanExec) -> bool {
    matches!(scan.requests(), [(_, model::scan::ScanRequest::Rows(rows)), ..] if rows.relation.second_key().is_some())
}

/// Returns the scan in `input`, changed to read table by table. Returns `None` unless each partition of `call` is one
/// table, in any order or by ascending time.
fn scan_by_table(input: &Arc<dyn ExecutionPlan>, call: &dyn WindowExpr) -> Option<VgroupScanExec> {
    if let Some(by) = call.order_by().first() {
        trace_to_scan(input, &by.expr)
            .filter(|time| time.output == Output::Column(ColumnId::KEY) && !by.options.descending)?;
    }
    let scan = trace_to_scan(input, call.partition_by().first()?)?.scan;
    // Further sort keys matter only if a table can have several rows with one timestamp.
    if let Some(by) = call.order_by().get(1).filter(|_| has_composite_key(scan)) {
        trace_to_scan(input, &by.expr)
            .filter(|key| key.output == Output::Column(ColumnId::SECOND_KEY) && !by.options.descending)?;
    }
    let keys =
        call.partition_by().iter().map(|key| Some(trace_to_scan(input, key)?.output)).collect::<Option<Vec<_>>>()?;
    scan.identifies_tables(&keys).then(|| scan.map_requests(|rows| rows.order = Order::SeriesTime))?
}
