//! Aggregate functions, including TDengine's selection functions ([`selection`]) and sums that detect overflow and
//! compensate for rounding (`sum`).

pub mod bucket_counts;
pub mod bytea_agg;
mod distinct;
pub mod distinct_intervals;
mod exact;
mod extremes;
pub mod histogram;
mod interval_average;
pub mod irreversible;
mod keyed_points;
mod mode;
pub(crate) mod moving;
mod runs;
pub mod selection;
pub(crate) mod series_points;
mod sum;
pub mod twa;

use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{ArrayRef, BooleanArray};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Accumulator, AggregateUDF, EmitTo, GroupsAccumulator};

/// Returns all aggregate functions defined here. `sum`, `avg`, `min`, `max`, the standard deviations and the
/// variances replace DataFusion's.
#[must_use]
pub fn all() -> Vec<AggregateUDF> {
    let mut functions = selection::all();
    functions.extend(sum::all(false));
    functions.extend([false, true].map(distinct_intervals::function));
    functions.extend(twa::all());
    functions.extend(extremes::all());
    functions.extend(moving::all());
    functions.extend([mode::function(), histogram::function(), bucket_counts::function(), series_points::function()]);
    functions
}

/// The variants of `sum`, `avg` and the variances that return numerics for exact numbers, and fail if floats overflow.
pub static POSTGRES_VARIANTS: LazyLock<Vec<Arc<AggregateUDF>>> =
    LazyLock::new(|| sum::all(true).into_iter().chain(moving::list_variances(true)).map(Arc::new).collect());

/// Returns the one of [`POSTGRES_VARIANTS`] that has this name.
#[must_use]
pub fn find_postgres_variant(name: &str) -> Option<Arc<AggregateUDF>> {
    POSTGRES_VARIANTS.iter().find(|function| function.name() == name).cloned()
}

/// Adapts a [`GroupsAccumulator`] to DataFusion's [`Accumulator`] interface by using a single group.
struct SingleGroup<G>(G);

impl<G: std::fmt::Debug> std::fmt::Debug for SingleGroup<G> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl<G: GroupsAccumulator + std::fmt::Debug + Sync> Accumulator for SingleGroup<G> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let groups = vec![0; values[0].len()];
        self.0.update_batch(values, &groups, None, 1)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        // If the input was empty, the group does not exist yet.
        self.ensure_group()?;
        let state = self.0.state(EmitTo::All)?;
        let groups = vec![0; state[0].len()];
        self.0.merge_batch(&state, &groups, 1)?;
        let value = self.0.evaluate(EmitTo::All)?;
        self.0.merge_batch(&state, &groups, 1)?;
        ScalarValue::try_from_array(&value, 0)
    }

    fn size(&self) -> usize {
        self.0.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.ensure_group()?;
        let state = self.0.state(EmitTo::All)?;
        state.iter().map(|array| ScalarValue::try_from_array(array, 0)).collect()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let groups = vec![0; states[0].len()];
        self.0.merge_batch(states, &groups, 1)
    }
}

impl<G: GroupsAccumulator> SingleGroup<G> {
    fn ensure_group(&mut self) -> Result<()> {
        let empty = self.0.state(EmitTo::First(0))?;
        self.0.merge_batch(&empty, &[], 1)
    }
}

/// Returns whether `row` passes the aggregate's FILTER clause.
fn passes_filter(filter: Option<&BooleanArray>, row: usize) -> bool {
    use datafusion::arrow::array::Array;
    filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row))
}

/// Removes and returns the entries of `values` that belong to the groups being emitted.
fn take_emitted<T>(values: &mut Vec<T>, emit: EmitTo) -> Vec<T> {
    emit.take_needed(values)
}
