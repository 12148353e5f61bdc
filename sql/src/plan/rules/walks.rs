//! Replaces DataFusion's window operator with [`WalkExec`] for streaming window functions.
//!
//! If each window partition is one table, no sort is needed. The vgroups return their rows by table and time, and each
//! vgroup is processed by its own thread.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::windows::WindowAggExec;
use model::ColumnId;
use model::scan::{Order, Output};

use crate::exec::nearest::NearestExec;
use crate::exec::scan::VgroupScanExec;
use crate::exec::walk::{Feed, WalkExec};
use crate::plan::origin::{origin, over};

/// The rule that inserts [`WalkExec`]. It runs before DataFusion's rules.
#[derive(Debug)]
pub(super) struct Walks;

impl PhysicalOptimizerRule for Walks {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|node| {
            let Some(mut walk) = node.downcast_ref::<WindowAggExec>().and_then(WalkExec::instead_of) else {
                return Ok(Transformed::no(node));
            };
            if let Some(scan) = by_table(&walk) {
                walk = walk.over(over(&walk.input, scan)?, Feed::Sealed);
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

/// The rule that finalizes operator inputs after DataFusion's rules have run. It exposes the hidden inputs of streaming
/// window operators, and lets ASOF and WINDOW joins take over the sorts below them.
#[derive(Debug)]
pub(super) struct Feeds;

impl PhysicalOptimizerRule for Feeds {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|node| {
            if let Some(join) = node.downcast_ref::<NearestExec>() {
                return Ok(Transformed::yes(Arc::new(join.sorting()) as _));
            }
            Ok(match node.downcast_ref::<WalkExec>().filter(|walk| walk.feed == Feed::Sealed) {
                Some(walk) => Transformed::yes(Arc::new(walk.over(Arc::clone(&walk.input), Feed::ByTable)) as _),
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

/// Returns a scan that yields the window partitions of `walk` one after another, each in time order, if its input
/// allows that.
fn by_table(walk: &WalkExec) -> Option<VgroupScanExec> {
    let by = walk.window().order_by().first().filter(|by| !by.options.descending)?;
    let time = origin(&walk.input, &by.expr).filter(|time| time.output == Output::Column(ColumnId::KEY))?;
    let keys = walk.window().partition_by().iter().map(|key| Some(origin(&walk.input, key)?.output));
    let keys = keys.collect::<Option<Vec<_>>>()?;
    let fixed = keys.iter().all(|key| matches!(key, Output::TableName | Output::Tag(_)));
    time.scan.changed(|rows| rows.order = Order::SeriesTime).filter(|_| fixed && keys.contains(&Output::TableName))
}
