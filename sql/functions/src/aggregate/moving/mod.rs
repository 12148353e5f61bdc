//! Aggregates over sliding window frames. As in PostgreSQL, each result depends only on the rows in its frame.
//!
//! Subtracting a value that leaves the frame would not undo its effect: a large number has already absorbed the digits
//! of small ones, and infinity or NaN has absorbed everything. [`FrameQueue`] therefore never subtracts. It keeps the
//! frame in two stacks. With each value, the front stack stores the aggregate of that value and of all newer values in
//! the stack. A value moves from the back stack to the front stack only once, so the amortized cost of a step does not
//! depend on the frame's length.
//!
//! Start reading at [`FrameQueue`].

mod bits;
mod exact_variance;
mod regression;
mod variance;

use std::fmt::Debug;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::datatypes::{DataType, FieldRef, Float64Type};
use datafusion::common::{Result, ScalarValue, internal_err, plan_err};
use datafusion::functions_aggregate::stddev::{stddev_pop_udaf, stddev_udaf};
use datafusion::functions_aggregate::variance::{var_pop_udaf, var_samp_udaf};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, Signature, Volatility};
use model::float_sum::CompensatedSum;

use super::distinct::DistinctAccumulator;
use super::sum::FloatTotal;
use crate::checked::overflow_error;
use crate::floats;
use exact_variance::{ExactVariances, needs_exact_sums};
use syntax::pgvalue::numeric::NumericShape;

/// Returns DataFusion's statistical and bitwise aggregates, wrapped to use this module's sliding frames.
pub(super) fn all() -> Vec<AggregateUDF> {
    list_variances(false).into_iter().chain(regression::all()).chain(bits::all()).collect()
}

/// Returns the standard deviations and the variances.
pub(super) fn list_variances(follows_postgres: bool) -> [AggregateUDF; 4] {
    let define = |builtin: Arc<AggregateUDF>, sample, root| {
        let signature = Signature::user_defined(Volatility::Immutable);
        let formula = VarianceFormula { sample, root, checks_overflow: follows_postgres };
        AggregateUDF::from(VarianceFunction { builtin, signature, formula, follows_postgres })
    };
    [
        define(stddev_udaf(), true, true),
        define(stddev_pop_udaf(), false, true),
        define(var_samp_udaf(), true, false),
        define(var_pop_udaf(), false, false),
    ]
}

/// Returns an accumulator for the sum or the average of doubles over a sliding frame.
pub(super) fn sum_accumulator(total: FloatTotal) -> Box<dyn Accumulator> {
    SlidingAccumulator::boxed(move |queue: &FrameQueue<CountedSum>| {
        let CountedSum { sum, count } = queue.aggregate();
        Ok(total.evaluate(sum, count)?.into())
    })
}

/// A partial aggregate of some values, which can be merged with another one.
trait PartialAggregate: Copy + Default + Debug + Send + Sync + 'static {
    type Value: Copy + Default + Debug + Send + Sync;

    /// Reads the aggregate's argument columns `args`, and calls `each` with the input value of each row. Skips rows in
    /// which any argument is NULL.
    fn read(args: &[ArrayRef], each: impl FnMut(Self::Value)) -> Result<()>;
    fn add(&mut self, value: Self::Value);
    fn merge(&mut self, other: Self);
}

/// A sum and the number of its terms.
#[derive(Clone, Copy, Debug, Default)]
struct CountedSum {
    sum: CompensatedSum,
    count: u64,
}

impl PartialAggregate for CountedSum {
    type Value = f64;

    fn read(args: &[ArrayRef], each: impl FnMut(f64)) -> Result<()> {
        for_each_double(args, each)
    }

    fn add(&mut self, value: f64) {
        self.merge(Self { sum: CompensatedSum { sum: value, compensation: 0.0 }, count: 1 });
    }

    fn merge(&mut self, other: Self) {
        if self.count == 0 {
            *self = other;
            return;
        }
        self.sum.merge(other.sum);
        self.count += other.count;
    }
}

/// The running state of Welford's variance algorithm.
#[derive(Clone, Copy, Debug, Default)]
struct VarianceState {
    count: u64,
    mean: f64,
    /// Sum of the squares of the distances from the mean. An overflow makes it infinite, and leaves the mean finite.
    squares: f64,
}

impl VarianceState {
    /// Moves the mean by `share` of its distance from `target`, unless that distance overflows. Returns the distance.
    fn move_mean(&mut self, target: f64, share: impl Fn(f64) -> f64) -> f64 {
        let delta = target - self.mean;
        if delta.is_finite() || !target.is_finite() {
            self.mean += share(delta);
        }
        delta
    }
}

impl PartialAggregate for VarianceState {
    type Value = f64;

    fn read(args: &[ArrayRef], each: impl FnMut(f64)) -> Result<()> {
        for_each_double(args, each)
    }

    fn add(&mut self, value: f64) {
        self.count += 1;
        let count = self.count as f64;
        let delta = self.move_mean(value, |delta| delta / count);
        self.squares += delta * (value - self.mean);
    }

    fn merge(&mut self, other: Self) {
        if self.count == 0 || other.count == 0 {
            *self = if self.count == 0 { other } else { *self };
            return;
        }
        let count = self.count + other.count;
        let share = other.count as f64 / count as f64;
        let delta = self.move_mean(other.mean, |delta| delta * share);
        self.squares += other.squares + delta * delta * (self.count as f64 * share);
        self.count = count;
    }
}

/// The values of a sliding frame and their partial aggregates, stored as a queue made of two stacks.
#[derive(Debug, Default)]
struct FrameQueue<P: PartialAggregate> {
    /// The stack of the frame's older values, with the oldest on top. Each value is stored with the aggregate of itself
    /// and all values below it, so the top entry has the aggregate of the whole stack.
    front: Vec<(P::Value, P)>,
    back: Vec<P::Value>,
    back_aggregate: P,
}

impl<P: PartialAggregate> FrameQueue<P> {
    fn push(&mut self, value: P::Value) {
        self.back.push(value);
        self.back_aggregate.add(value);
    }

    fn pop(&mut self) {
        if self.front.is_empty() {
            let mut part = P::default();
            while let Some(value) = self.back.pop() {
                part.add(value);
                self.front.push((value, part));
            }
            self.back_aggregate = P::default();
        }
        self.front.pop();
    }

    fn aggregate(&self) -> P {
        let mut whole = self.front.last().map(|(_, part)| *part).unwrap_or_default();
        whole.merge(self.back_aggregate);
        whole
    }

    /// Returns the aggregate of the frame. A short frame is summed in row order, so it rounds exactly as the same rows
    /// do under GROUP BY.
    fn aggregate_in_order(&self) -> P {
        const ROWS_MAX: usize = 64;
        if self.front.len() + self.back.len() > ROWS_MAX {
            return self.aggregate();
        }
        let mut whole = P::default();
        self.front.iter().rev().map(|(value, _)| value).chain(&self.back).for_each(|value| whole.add(*value));
        whole
    }
}

/// The moving average of the last `size` values.
pub(crate) struct MovingAverage {
    queue: FrameQueue<CountedSum>,
    size: usize,
}

impl MovingAverage {
    /// Creates a moving average over `size` values.
    pub(crate) fn new(size: usize) -> Self {
        Self { queue: FrameQueue::default(), size }
    }

    /// Adds a value and returns the current average, or `None` until `size` values have been added.
    pub(crate) fn push(&mut self, value: f64) -> Option<f64> {
        self.queue.push(value);
        if self.queue.front.len() + self.queue.back.len() < self.size {
            return None;
        }
        let sum = self.queue.aggregate().sum.value();
        self.queue.pop();
        Some(sum / self.size as f64)
    }
}

/// An accumulator for an aggregate over a sliding window frame. `queue` holds the values that are in the frame, and
/// `result` computes the SQL result from them.
struct SlidingAccumulator<P: PartialAggregate, F> {
    queue: FrameQueue<P>,
    result: F,
}

impl<P: PartialAggregate, F: Fn(&FrameQueue<P>) -> Result<ScalarValue> + Send + Sync + 'static>
    SlidingAccumulator<P, F>
{
    fn boxed(result: F) -> Box<dyn Accumulator> {
        Box::new(Self { queue: FrameQueue::default(), result })
    }
}

impl<P: PartialAggregate, F> Debug for SlidingAccumulator<P, F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.queue.fmt(f)
    }
}

/// Calls `each` with every value that is not NULL.
fn for_each_double(values: &[ArrayRef], mut each: impl FnMut(f64)) -> Result<()> {
    let values = floats::cast_nearest(&values[0], &DataType::Float64)?;
    values.as_primitive::<Float64Type>().iter().flatten().for_each(&mut each);
    Ok(())
}

impl<P: PartialAggregate, F: Fn(&FrameQueue<P>) -> Result<ScalarValue> + Send + Sync + 'static> Accumulator
    for SlidingAccumulator<P, F>
{
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        P::read(values, |value| self.queue.push(value))
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        // The rows that leave the frame are always the oldest ones.
        P::read(values, |_| self.queue.pop())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        (self.result)(&self.queue)
    }

    fn size(&self) -> usize {
        size_of_val(self)
            + self.queue.front.capacity() * size_of::<(P::Value, P)>()
            + self.queue.back.capacity() * size_of::<P::Value>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a sliding window accumulator has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a sliding window accumulator cannot merge partial states")
    }
}

/// A wrapper around one of DataFusion's standard deviation or variance functions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct VarianceFunction {
    builtin: Arc<AggregateUDF>,
    signature: Signature,
    formula: VarianceFormula,
    /// Whether the result for integers and numerics is a numeric.
    follows_postgres: bool,
}

impl VarianceFunction {
    fn new_accumulator(&self, input: &DataType) -> Result<Box<dyn Accumulator>> {
        if needs_exact_sums(input) {
            return Ok(Box::new(self.new_exact_accumulator(input, 1)?));
        }
        Ok(Box::new(super::SingleGroup(variance::Variances::new(self.formula))))
    }

    fn new_exact_accumulator(&self, input: &DataType, groups: usize) -> Result<ExactVariances> {
        Ok(ExactVariances::new(self.formula, input, self.return_type(std::slice::from_ref(input))?, groups))
    }
}

impl AggregateUDFImpl for VarianceFunction {
    fn name(&self) -> &str {
        self.builtin.name()
    }

    fn aliases(&self) -> &[String] {
        self.builtin.aliases()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, args: &[DataType]) -> Result<Vec<DataType>> {
        match args {
            [exact] if needs_exact_sums(exact) => Ok(args.to_vec()),
            [small] if small.is_integer() && self.follows_postgres => Ok(vec![DataType::Int64]),
            [number] if number.is_numeric() || number.is_null() => Ok(vec![DataType::Float64]),
            _ => plan_err!("{} takes one number", self.name()),
        }
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        Ok(match NumericShape::from_arrow(&args[0]).filter(|_| self.follows_postgres) {
            Some(input) => input.product(input).quotient(NumericShape::fixed(1, 0)).arrow(),
            None => DataType::Float64,
        })
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        if needs_exact_sums(args.input_fields[0].data_type()) {
            return Ok(exact_variance::list_state_fields(args.name));
        }
        self.builtin.inner().state_fields(args)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let input = args.expr_fields[0].data_type();
        if !args.is_distinct {
            return self.new_accumulator(input);
        }
        let (function, input) = (self.clone(), input.clone());
        Ok(Box::new(DistinctAccumulator::new(move || function.new_accumulator(&input))))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.is_distinct || needs_exact_sums(args.expr_fields[0].data_type()) {
            return self.accumulator(args);
        }
        let conclusion = self.formula;
        Ok(SlidingAccumulator::boxed(move |queue: &FrameQueue<VarianceState>| {
            Ok(conclusion.evaluate(queue.aggregate())?.into())
        }))
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.builtin.inner().groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        match args.expr_fields[0].data_type() {
            exact if needs_exact_sums(exact) => Ok(Box::new(self.new_exact_accumulator(exact, 0)?)),
            _ => Ok(Box::new(variance::Variances::new(self.formula))),
        }
    }
}

/// The formula that computes a standard deviation or variance from the accumulated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct VarianceFormula {
    /// Whether to compute the sample statistic instead of the population statistic.
    sample: bool,
    /// Whether to compute the standard deviation instead of the variance.
    root: bool,
    /// Whether an overflow of floats is an error.
    checks_overflow: bool,
}

impl VarianceFormula {
    fn evaluate(self, state: VarianceState) -> Result<Option<f64>> {
        if self.checks_overflow && state.mean.is_finite() && state.squares.is_infinite() {
            return Err(overflow_error());
        }
        let divisor = state.count.saturating_sub(u64::from(self.sample));
        // The result is NaN even for a single infinite value, whose distance from the mean DataFusion treats as 0.
        let variance = if state.mean.is_finite() { state.squares / divisor as f64 } else { f64::NAN };
        Ok((divisor > 0).then(|| if self.root { variance.sqrt() } else { variance }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_aggregate_matches_its_contents() {
        let values: Vec<f64> = (0..200).map(|n| f64::from(n * 7919 % 1009) - 500.0).collect();
        let mut queue = FrameQueue::<VarianceState>::default();
        let mut sums = FrameQueue::<CountedSum>::default();
        for end in 1..=values.len() {
            queue.push(values[end - 1]);
            sums.push(values[end - 1]);
            let start = end.saturating_sub(1 + end % 13);
            while queue.aggregate().count > (end - start) as u64 {
                queue.pop();
                sums.pop();
            }
            let frame = &values[end - queue.aggregate().count as usize..end];
            let mean = frame.iter().sum::<f64>() / frame.len() as f64;
            let squares: f64 = frame.iter().map(|value| (value - mean).powi(2)).sum();
            let whole = queue.aggregate();
            assert!((whole.mean - mean).abs() < 1e-9, "{whole:?}");
            assert!((whole.squares - squares).abs() <= 1e-9 * squares.max(1.0), "{whole:?}");
            assert_eq!(sums.aggregate().sum.value(), frame.iter().sum::<f64>());
            assert_eq!(sums.aggregate().count, frame.len() as u64);
        }
    }

    #[test]
    fn removed_values_do_not_affect_result() {
        let mut queue = FrameQueue::<CountedSum>::default();
        for value in [f64::NAN, 1e300, f64::INFINITY, 1.0, 2.0] {
            queue.push(value);
        }
        (0..3).for_each(|_| queue.pop());
        assert_eq!(queue.aggregate().sum.value(), 3.0);
        (0..2).for_each(|_| queue.pop());
        assert_eq!(queue.aggregate().count, 0);
    }
}
