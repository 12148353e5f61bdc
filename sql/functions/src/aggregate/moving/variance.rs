//! The variances of groups. Their partial states are DataFusion's: the count, the mean and the sum of squares.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, Float64Array, UInt64Array};
use arrow::datatypes::{Float64Type, UInt64Type};
use datafusion::common::Result;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};

use super::{PartialAggregate, VarianceFormula, VarianceState};
use crate::aggregate::runs::{LONG_RUN_ROWS, for_each_run};
use crate::to_numbers;

#[derive(Debug)]
pub(super) struct Variances {
    formula: VarianceFormula,
    states: Vec<VarianceState>,
}

impl Variances {
    pub(super) const fn new(formula: VarianceFormula) -> Self {
        Self { formula, states: Vec::new() }
    }
}

/// Summarizes values in two passes, which need no division for each. Equal values give exactly zero.
/// Returns `None` if the mean is not finite, which may or may not be an overflow.
fn summarize(values: &[f64]) -> Option<VarianceState> {
    let mean = values[0] + sum_terms(values, |value| value - values[0]) / values.len() as f64;
    mean.is_finite().then(|| VarianceState {
        count: values.len() as u64,
        mean,
        squares: sum_terms(values, |value| (value - mean) * (value - mean)),
    })
}

fn sum_terms(values: &[f64], term: impl Fn(f64) -> f64) -> f64 {
    let (chunks, rest) = values.as_chunks::<8>();
    let lanes = chunks.iter().fold([0.0; 8], |sums, chunk| std::array::from_fn(|lane| sums[lane] + term(chunk[lane])));
    lanes.into_iter().chain(rest.iter().copied().map(term)).sum()
}

impl GroupsAccumulator for Variances {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.states.resize(total, VarianceState::default());
        for_each_run(&to_numbers(&values[0])?, groups, filter, |group, run| match run.len() {
            LONG_RUN_ROWS.. if let Some(summary) = summarize(run) => self.states[group].merge(summary),
            _ => run.iter().for_each(|value| self.states[group].add(*value)),
        });
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.states.resize(total, VarianceState::default());
        let counts = states[0].as_primitive::<UInt64Type>();
        let [means, squares] = [1, 2].map(|at| states[at].as_primitive::<Float64Type>());
        for (row, group) in groups.iter().enumerate() {
            self.states[*group].merge(VarianceState {
                count: counts.value(row),
                mean: means.value(row),
                squares: squares.value(row),
            });
        }
        Ok(())
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let results = emit.take_needed(&mut self.states).into_iter().map(|state| self.formula.evaluate(state));
        Ok(syntax::literal::normalize_nan(Arc::new(results.collect::<Result<Float64Array>>()?)))
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        let states = emit.take_needed(&mut self.states);
        Ok(vec![
            Arc::new(UInt64Array::from_iter_values(states.iter().map(|state| state.count))),
            Arc::new(Float64Array::from_iter_values(states.iter().map(|state| state.mean))),
            Arc::new(Float64Array::from_iter_values(states.iter().map(|state| state.squares))),
        ])
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let mut singles = Self::new(self.formula);
        let rows = values[0].len();
        singles.update_batch(values, &Vec::from_iter(0..rows), filter, rows)?;
        singles.state(EmitTo::All)
    }

    fn size(&self) -> usize {
        self.states.capacity() * size_of::<VarianceState>()
    }
}
