//! Makes each merge of sorted partitions use their full sort order.
//!
//! DataFusion may merge partitions that are sorted by (a, b) on a alone, if nothing at that point requires more. It
//! still treats the result as sorted by (a, b), so a later sort by (a, b) is removed and rows come out of order.
//! Merging on the full order makes that assumption true.
//!
//! Start reading at [`extend_merge_order`].
//!
//! Without this module, the SQL case `query/over` fails at:
//!
//! ```sql
//! SELECT a, b, c, n, r FROM (SELECT *, dense_rank() OVER (ORDER BY a) AS r FROM (SELECT a, b, c, count(*) OVER
//! (PARTITION BY a, b ORDER BY c) AS n FROM (SELECT g % 2 AS a, g % 50 AS b, g AS c FROM generate_series(1, 2000)
//! g) t) s) u WHERE r < 2 ORDER BY a, b, c OFFSET 500 LIMIT 4
//! ```

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_expr::LexOrdering;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;

/// The rule that extends each sort-preserving merge to the full order of its input. It must run last, so that no other
/// rule adds a merge after it.
pub(crate) fn extend_merge_order(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(merge) = node.downcast_ref::<SortPreservingMergeExec>() else { return Ok(Transformed::no(node)) };
    let Some(whole) = find_full_order(merge) else { return Ok(Transformed::no(node)) };
    let merge = SortPreservingMergeExec::new(whole, Arc::clone(merge.input())).with_fetch(merge.fetch());
    Ok(Transformed::yes(Arc::new(merge)))
}

/// Returns the longest sort order of the input that extends the keys of `merge`. For example, a merge on `a` may have
/// input sorted by `(a, b)`. Constant keys are ignored, and columns known to equal each other count as one.
fn find_full_order(merge: &SortPreservingMergeExec) -> Option<LexOrdering> {
    let mut input = merge.input().properties().eq_properties.clone();
    input.clear_per_partition_constants();
    let merge_keys = input.normalize_sort_exprs(merge.expr().iter().cloned());
    let merge_keys: Vec<_> = merge_keys.iter().flat_map(|order| order.iter()).collect();
    let orders = input.normalized_oeq_class();
    let begins =
        |order: &&LexOrdering| order.len() > merge_keys.len() && order.iter().zip(&merge_keys).all(|(a, b)| a == *b);
    orders.iter().filter(begins).max_by_key(|order| order.len()).cloned()
}
