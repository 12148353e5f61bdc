//! Lets queries finish that need more memory than they have, by replacing operators that cannot spill.
//!
//! A sort with a LIMIT keeps that many rows in memory and cannot spill. Above a size limit it is replaced with a full
//! sort, which can spill ([`replace_large_top_k`]).
//!
//! Hash joins and merges cannot spill either. A query that runs out of memory before its first row is planned again
//! with the next [`Strategy`].

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::limit::LocalLimitExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use sql_context::memory::PARTITIONS_MIN;

use crate::exec::range_join::RangeJoinExec;

/// A sort with a LIMIT (top-k) may hold at most 1/N of the total query memory, where N is this value. A larger one is
/// replaced with a full sort, which can spill.
const LIMIT_MEMORY_DIVISOR: usize = 16;
/// The assumed size in bytes of a variable-length value.
const VALUE_BYTES: usize = 256;

/// The rule that replaces a top-k sort with a full sort and a limit if its rows may not fit in memory. It must run
/// after all rules that look for a limit in a sort.
pub(crate) fn replace_large_top_k(
    node: Arc<dyn ExecutionPlan>,
    memory_bytes: usize,
) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(sort) = node.downcast_ref::<SortExec>() else { return Ok(Transformed::no(node)) };
    match sort.fetch() {
        Some(rows) if rows.saturating_mul(row_bytes(&sort.schema())) > memory_bytes / LIMIT_MEMORY_DIVISOR => {
            let full_sort = Arc::new(sort.with_fetch(None)) as Arc<dyn ExecutionPlan>;
            Ok(Transformed::yes(Arc::new(LocalLimitExec::new(full_sort, rows))))
        }
        _ => Ok(Transformed::no(node)),
    }
}

/// Estimates the size of one row in memory.
fn row_bytes(schema: &SchemaRef) -> usize {
    let value_bytes = |data_type: &DataType| match data_type {
        DataType::Boolean => 1,
        other => other.primitive_width().unwrap_or(VALUE_BYTES),
    };
    schema.fields().iter().map(|field| value_bytes(field.data_type())).sum()
}

/// Returns whether a plan has a hash or range join that could be replaced with a sort-merge join.
pub(in crate::plan) fn has_hash_join(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let is = plan.downcast_ref::<HashJoinExec>().is_some_and(|join| !join.null_aware) || plan.is::<RangeJoinExec>();
    is || plan.children().into_iter().any(has_hash_join)
}

/// The choices by which a plan trades speed for memory.
#[derive(Clone, Copy)]
pub(in crate::plan) struct Strategy {
    /// Whether joins may use hash tables. Otherwise they are sort-merge joins where possible.
    pub hash_joins: bool,
    /// Whether the plan may have more than [`PARTITIONS_MIN`] partitions.
    pub all_partitions: bool,
}

impl Strategy {
    pub(in crate::plan) const FASTEST: Self = Self { hash_joins: true, all_partitions: true };

    /// Returns the strategy to try if `plan`, which was built with this one, runs out of memory.
    pub(in crate::plan) fn fallback(self, plan: &Arc<dyn ExecutionPlan>) -> Option<Self> {
        if self.hash_joins && has_hash_join(plan) {
            return Some(Self { hash_joins: false, ..self });
        }
        (self.all_partitions && has_many_partitions(plan)).then_some(Self { hash_joins: true, all_partitions: false })
    }
}

fn has_many_partitions(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.downcast_ref::<RepartitionExec>()
        .is_some_and(|exchange| exchange.partitioning().partition_count() > PARTITIONS_MIN)
        || plan.children().into_iter().any(has_many_partitions)
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::datatypes::{Field, Schema};
    use datafusion::physical_expr::expressions::Column;
    use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
    use datafusion::physical_plan::displayable;
    use datafusion::physical_plan::empty::EmptyExec;

    use super::*;

    #[test]
    fn top_k_is_used_only_if_rows_fit_in_memory() {
        let memory_bytes = LIMIT_MEMORY_DIVISOR * VALUE_BYTES * 10;
        let planned = |rows: usize| {
            let schema = Arc::new(Schema::new(vec![Field::new("t", DataType::Utf8, true)]));
            let order = LexOrdering::new([PhysicalSortExpr::new_default(Arc::new(Column::new("t", 0)))]);
            let sort = SortExec::new(order.expect("one column"), Arc::new(EmptyExec::new(schema)));
            let plan = replace_large_top_k(Arc::new(sort.with_fetch(Some(rows))), memory_bytes).expect("a plan").data;
            displayable(plan.as_ref()).indent(false).to_string()
        };
        assert!(planned(10).starts_with("SortExec: TopK(fetch=10)"), "{}", planned(10));
        let large = planned(11);
        assert!(large.starts_with("LocalLimitExec: fetch=11\n  SortExec: expr="), "{large}");
    }
}
