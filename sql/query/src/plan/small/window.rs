//! The step that evaluates DataFusion's window functions, for each partition in turn.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, new_empty_array};
use arrow::compute::{SortOptions, concat, partition, take_arrays};
use arrow::datatypes::SchemaRef;
use datafusion::physical_plan::WindowExpr;

use super::{Attempt, Demand, Execution, Rows, Step, sort_rows};
use crate::plan::compiled::CompiledExpressions;

/// Calls that have the same PARTITION BY and ORDER BY.
pub(super) struct Window {
    pub(super) input: Step,
    pub(super) input_schema: SchemaRef,
    /// The keys of PARTITION BY, followed by those of ORDER BY.
    pub(super) keys: CompiledExpressions,
    pub(super) options: Vec<SortOptions>,
    pub(super) calls: Vec<Arc<dyn WindowExpr>>,
}

impl Window {
    pub(super) async fn run(&self, execution: &Execution<'_>) -> Attempt<Rows> {
        let mut rows = self.input.run(execution, Demand::default()).await?;
        let mut partitions = Vec::from_iter((rows.count > 0).then_some(0..rows.count));
        if !self.options.is_empty() && rows.count > 1 {
            let keys = execution.evaluate(&self.keys, &rows)?;
            let order = sort_rows(keys.clone(), &self.options, None)?;
            rows = rows.take(&order)?;
            if let partition_keys @ [_, ..] = &keys[..self.calls[0].partition_by().len()] {
                partitions = partition(&take_arrays(partition_keys, &order, None)?)?.ranges();
            }
        }

        let options = RecordBatchOptions::new().with_row_count(Some(rows.count));
        let batch = RecordBatch::try_new_with_options(Arc::clone(&self.input_schema), rows.columns.clone(), &options)?;
        for call in &self.calls {
            let evaluate = |range: &std::ops::Range<usize>| call.evaluate(&batch.slice(range.start, range.len()));
            let parts: Vec<ArrayRef> = partitions.iter().map(evaluate).collect::<Result<_, _>>()?;
            rows.columns.push(match parts.is_empty() {
                true => new_empty_array(call.field()?.data_type()),
                false => concat(&Vec::from_iter(parts.iter().map(|part| &**part)))?,
            });
        }
        Ok(rows)
    }
}
