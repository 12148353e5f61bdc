//! The step that aggregates rows, with one of DataFusion's accumulators for each group and function.

use std::collections::HashMap;

use arrow::array::{ArrayRef, UInt32Array, new_empty_array};
use arrow::compute::take_arrays;
use datafusion::common::ScalarValue;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;

use super::join::encode_keys;
use super::{Attempt, Demand, Execution, Rows, Step, sort_rows};
use crate::plan::compiled::CompiledExpressions;

pub(super) struct Grouping {
    pub(super) input: Step,
    pub(super) keys: CompiledExpressions,
    pub(super) calls: Vec<AggregateCall>,
}

pub(super) struct AggregateCall {
    pub(super) function: AggregateFunctionExpr,
    /// The arguments, followed by the keys of the call's ORDER BY.
    pub(super) inputs: CompiledExpressions,
    pub(super) filter: Option<CompiledExpressions>,
}

impl Grouping {
    pub(super) async fn run(&self, execution: &Execution<'_>, demand: Demand<'_>) -> Attempt<Rows> {
        let rows = self.input.run(execution, demand).await?;
        let keys = execution.evaluate(&self.keys, &rows)?;
        let groups = if keys.is_empty() { vec![(0..rows.count as u32).collect()] } else { divide_rows(&keys)? };

        let first_rows: UInt32Array = groups.iter().filter_map(|group| group.first().copied()).collect();
        let mut columns = take_arrays(&keys, &first_rows, None)?;
        for call in &self.calls {
            columns.push(call.evaluate(execution, &rows, &groups)?);
        }
        Ok(Rows { columns, count: groups.len() })
    }
}

/// Returns the positions of the rows of each group.
fn divide_rows(keys: &[ArrayRef]) -> Attempt<Vec<Vec<u32>>> {
    let keys = encode_keys(keys)?;
    let mut numbers = HashMap::new();
    let mut groups: Vec<Vec<u32>> = Vec::new();
    for (row, key) in (0..).zip(keys.iter()) {
        let number = *numbers.entry(key).or_insert(groups.len());
        groups.resize_with(numbers.len(), Vec::new);
        groups[number].push(row);
    }
    Ok(groups)
}

impl AggregateCall {
    /// Returns the result of each group.
    fn evaluate(&self, execution: &Execution<'_>, rows: &Rows, groups: &[Vec<u32>]) -> Attempt<ArrayRef> {
        if groups.is_empty() {
            return Ok(new_empty_array(self.function.field().data_type()));
        }
        let inputs = execution.evaluate(&self.inputs, rows)?;
        let mask = self.filter.as_ref().map(|filter| execution.test(filter, rows)).transpose()?;
        let passed: Option<Vec<bool>> = mask.map(|mask| mask.iter().map(|holds| holds == Some(true)).collect());
        let order: Vec<_> = self.function.order_bys().iter().map(|key| key.options).collect();
        let arguments = self.function.expressions().len();

        let aggregate = |group: &Vec<u32>| -> Attempt<ScalarValue> {
            let passes = |row: &u32| passed.as_ref().is_none_or(|passed| passed[*row as usize]);
            let members: UInt32Array = group.iter().copied().filter(passes).collect();
            let mut accumulator = self.function.create_accumulator()?;
            if !members.is_empty() {
                // A function that ignores the order takes no keys.
                let mut values = take_arrays(&inputs[..arguments + order.len()], &members, None)?;
                if !order.is_empty() {
                    values = take_arrays(&values, &sort_rows(values[arguments..].to_vec(), &order, None)?, None)?;
                }
                accumulator.update_batch(&values)?;
            }
            Ok(accumulator.evaluate()?)
        };
        Ok(ScalarValue::iter_to_array(groups.iter().map(aggregate).collect::<Attempt<Vec<_>>>()?)?)
    }
}
