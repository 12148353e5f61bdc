//! Replaces DataFusion's window operator with [`WalkExec`] for streaming window functions.
//!
//! If each window partition is one table, no sort is needed. The vgroups return their rows by table and time, and each
//! vgroup is processed by its own thread.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::windows::WindowAggExec;
use model::ColumnId;
use model::scan::{Order, Output};

use crate::exec::asof_join::NearestExec;
use crate::exec::scan::VgroupScanExec;
use crate::exec::streaming_window::{InputOrder, WalkExec};
use crate::plan::origin::{replace_scan, trace_to_scan};
use crate::tree::Tree;

/// The rule that replaces DataFusion's window operator with [`WalkExec`] for functions that can be computed batch by
/// batch, without buffering a whole partition. It runs before DataFusion's rules.
#[derive(Debug)]
pub(super) struct StreamingWindowRule;

impl PhysicalOptimizerRule for StreamingWindowRule {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|node| {
            let Some(mut walk) = node.downcast_ref::<WindowAggExec>().and_then(WalkExec::try_from_window) else {
                return Ok(Transformed::no(node));
            };
            if let Some(scan) = scan_in_table_order(&walk) {
                walk = walk.with_input(replace_scan(&walk.input, scan)?, InputOrder::ByTableHidden);
            }
            Ok(Transformed::yes(Arc::new(walk) as _))
        })
        .data()
    }

    fn name(&self) -> &'static str {
        "walks"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// The optimizer rule that runs last and sets the final inputs of Marigraph's own operators.
///
/// It makes the input of a [`WalkExec`] a child in the plan again, if it was left out to protect it from other rules.
/// It also removes the sort operators below ASOF and WINDOW joins, which sort their inputs themselves.
#[derive(Debug)]
pub(super) struct FinalizeInputsRule;

impl PhysicalOptimizerRule for FinalizeInputsRule {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|node| {
            if let Some(join) = node.downcast_ref::<NearestExec>() {
                return Ok(Transformed::yes(Arc::new(join.with_internal_sort()) as _));
            }
            Ok(match node.downcast_ref::<WalkExec>().filter(|walk| walk.input_order == InputOrder::ByTableHidden) {
                Some(walk) => {
                    Transformed::yes(Arc::new(walk.with_input(Arc::clone(&walk.input), InputOrder::ByTable)) as _)
                }
                None => Transformed::no(node),
            })
        })
        .data()
    }

    fn name(&self) -> &'static str {
        "feeds"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Returns the scan below the window operator `walk`, changed to read table by table in time order, so that no sort is
/// needed. Returns `None` unless the window is partitioned by table and ordered by ascending time.
fn scan_in_table_order(walk: &WalkExec) -> Option<VgroupScanExec> {
    let by = walk.window().order_by().first().filter(|by| !by.options.descending)?;
    let time = trace_to_scan(&walk.input, &by.expr).filter(|time| time.output == Output::Column(ColumnId::KEY))?;
    let keys = walk.window().partition_by().iter().map(|key| Some(trace_to_scan(&walk.input, key)?.output));
    let keys = keys.collect::<Option<Vec<_>>>()?;
    let fixed = keys.iter().all(|key| matches!(key, Output::TableName | Output::Tag(_)));
    time.scan.map_requests(|rows| rows.order = Order::SeriesTime).filter(|_| fixed && keys.contains(&Output::TableName))
}
