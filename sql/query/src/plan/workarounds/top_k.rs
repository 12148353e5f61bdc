//! Prevents a top-k sort from dropping rows of one partition because of rows in another.
//!
//! The partitions of such a sort share a threshold: the worst key that is still needed. But DataFusion omits sort keys
//! that are constant within each partition, like the label in `SELECT 'a', v … UNION ALL SELECT 'b', v … ORDER BY 1, 2
//! LIMIT 9`. The remaining keys are not comparable across partitions.
//!
//! Without this module, the SQL case `query/planner_sorts_and_joins` fails at:
//!
//! ```sql
//! SELECT 2, v - 10 FROM (VALUES (1), (2), (3)) u(v) UNION ALL SELECT 1, v FROM t ORDER BY 1, 2 LIMIT 2
//! ```

use std::sync::Arc;

use crate::tree::Tree;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_expr::AcrossPartitions;
use datafusion::physical_plan::limit::LocalLimitExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};

type Plan = Arc<dyn ExecutionPlan>;

/// The rule that keeps a parallel top-k sort from losing rows. DataFusion drops a sort key that is constant within each
/// partition, even if its value differs between partitions. This rule runs afterwards and repairs such sorts.
pub(crate) fn correct_input_sorts(parent: Plan) -> Result<Transformed<Plan>> {
    Arc::clone(&parent).map_children(|child| Ok(correct_sort(child, &parent)))
}

/// Repairs `node` if it is a top-k sort that may have lost a key; see [`correct_input_sorts`]. If `parent` merges the
/// sorted partitions, the sort takes over the keys of that merge. Otherwise each partition is sorted in full and then
/// limited.
fn correct_sort(node: Plan, parent: &Plan) -> Transformed<Plan> {
    let Some((sort, limit)) = node.downcast_ref::<SortExec>().and_then(|sort| Some((sort, sort.fetch()?))) else {
        return Transformed::no(node);
    };
    let constants = sort.input().equivalence_properties().constants();
    let partitions_differ =
        constants.iter().any(|constant| constant.across_partitions == AcrossPartitions::Heterogeneous);
    if !partitions_differ || node.output_partitioning().partition_count() == 1 {
        return Transformed::no(node);
    }
    let sort_by = |keys| SortExec::new(keys, Arc::clone(sort.input())).with_preserve_partitioning(true);
    let merge = parent.downcast_ref::<SortPreservingMergeExec>();
    Transformed::yes(match merge.filter(|merge| sort.expr().iter().all(|key| merge.expr().contains(key))) {
        Some(merge) => Arc::new(sort_by(merge.expr().clone()).with_fetch(Some(limit))),
        None => Arc::new(LocalLimitExec::new(Arc::new(sort_by(sort.expr().clone())), limit)),
    })
}
