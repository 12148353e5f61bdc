//! Statistics of pairs `(y, x)`: `covar_pop`, `covar_samp`, `corr` and `regr_*`, for groups and for moving frames.
//!
//! They use the updating formulas of Youngs and Cramer, as PostgreSQL does, so that the last digits agree.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, Float64Array};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type};
use datafusion::common::Result;
use datafusion::functions_aggregate::all_default_aggregate_functions;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature};
use model::error;

use super::{FrameQueue, PartialAggregate, SlidingAccumulator};
use crate::aggregate::{SingleGroup, passes_filter};
use crate::checked::overflow_error;
use crate::to_numbers;
use sql_context::error::to_datafusion;

/// A function that computes one statistic from the running sums. The sums must cover at least one `(y, x)` pair.
type Formula = fn(PairSums) -> Option<f64>;

const FORMULAS: [(&str, Formula); 11] = [
    ("covar_pop", |s| Some(s.products / s.count)),
    ("covar_samp", |s| (s.count > 1.0).then(|| s.products / (s.count - 1.0))),
    ("corr", |s| {
        let product = s.x.variation()? * s.y.variation()?;
        Some(s.products / if product.is_normal() { product.sqrt() } else { s.x.squares.sqrt() * s.y.squares.sqrt() })
    }),
    ("regr_avgx", |s| Some(s.x.sum / s.count)),
    ("regr_avgy", |s| Some(s.y.sum / s.count)),
    ("regr_sxx", |s| Some(s.x.squares)),
    ("regr_syy", |s| Some(s.y.squares)),
    ("regr_sxy", |s| Some(s.products)),
    ("regr_slope", |s| Some(s.products / s.x.variation()?)),
    ("regr_intercept", |s| Some((s.y.sum - s.x.sum * s.products / s.x.variation()?) / s.count)),
    ("regr_r2", |s| s.x.variation().map(|x| s.y.variation().map_or(1.0, |y| s.products * s.products / (x * y)))),
];
/// The number of state columns passed from the partial to the final aggregation step: one for each `f64` in
/// [`PairSums`].
const STATE_FIELDS: usize = 8;

/// Returns the covariance, correlation and regression aggregates that replace DataFusion's.
pub(super) fn all() -> impl Iterator<Item = AggregateUDF> {
    all_default_aggregate_functions().into_iter().filter_map(|stock| {
        let formula = FORMULAS.iter().position(|(name, _)| *name == stock.name())?;
        Some(AggregateUDF::from(PairStatistic { builtin: stock, formula }))
    })
}

/// The running sums for one variable (`x` or `y`) of a regression.
#[derive(Clone, Copy, Debug, Default)]
struct VariableSums {
    sum: f64,
    /// The sum of the squared distances from the mean. It is NaN if a value is not finite, and infinite if this sum or
    /// that of the values has overflowed.
    squares: f64,
    /// The variable's value if it is equal in all rows, and NaN otherwise. Used to report a variance of exactly zero
    /// for a constant variable, despite rounding errors.
    constant: f64,
}

impl VariableSums {
    const fn has_overflowed(self) -> bool {
        self.squares.is_infinite()
    }

    fn variation(self) -> Option<f64> {
        (self.squares != 0.0).then_some(self.squares)
    }

    /// Adds the sums of `other`, which cover further rows of the same variable.
    ///
    /// Merging moves the mean, so the sum of squares is corrected by `distance * distance * weight`. `distance` is the
    /// difference between the two means, multiplied by the number of rows in `self`.
    ///
    /// Returns the distance that was applied, which the caller needs for the covariance. It is 0 if the variable has
    /// the same value in all rows.
    fn merge(&mut self, other: Self, distance: f64, weight: f64) -> f64 {
        let distance = if self.constant == other.constant { 0.0 } else { distance };
        if self.constant != other.constant {
            self.constant = f64::NAN;
        }
        self.sum += other.sum;
        let growth = distance * distance * weight;
        self.squares += other.squares + if self.sum.is_finite() && !growth.is_nan() { growth } else { f64::INFINITY };
        distance
    }
}

/// The running sums of `(y, x)` pairs, from which all of the statistics are computed.
#[derive(Clone, Copy, Debug, Default)]
struct PairSums {
    count: f64,
    x: VariableSums,
    y: VariableSums,
    /// The sum of `(x - mean of x) * (y - mean of y)` over all pairs, which is the numerator of the covariance.
    products: f64,
}

impl PairSums {
    fn evaluate(self, formula: Formula) -> Result<Option<f64>> {
        if self.x.has_overflowed() || self.y.has_overflowed() {
            return Err(overflow_error());
        }
        let value = formula(self).filter(|_| self.count > 0.0);
        // Normalize NaN, because Arrow would sort a NaN according to its sign.
        Ok(value.map(|value| if value.is_nan() { f64::NAN } else { value }))
    }
}

impl PartialAggregate for PairSums {
    type Value = (f64, f64);

    fn read(args: &[ArrayRef], each: impl FnMut((f64, f64))) -> Result<()> {
        let ys = to_numbers::<Float64Type>(&args[0])?;
        let xs = to_numbers::<Float64Type>(&args[1])?;
        ys.iter().zip(&xs).filter_map(|(y, x)| y.zip(x)).for_each(each);
        Ok(())
    }

    fn add(&mut self, (y, x): (f64, f64)) {
        let [x, y] = [x, y].map(|value| VariableSums {
            sum: value,
            squares: if value.is_finite() { 0.0 } else { f64::NAN },
            constant: value,
        });
        self.merge(Self { count: 1.0, x, y, products: x.squares + y.squares });
    }

    fn merge(&mut self, other: Self) {
        if self.count == 0.0 {
            *self = other;
        } else if other.count > 0.0 {
            let count = self.count + other.count;
            let weight = other.count / (count * self.count);
            // The distance between the two means, times the number of earlier rows.
            let distance = |earlier: f64, added: f64| added / other.count * count - (earlier + added);
            let x = self.x.merge(other.x, distance(self.x.sum, other.x.sum), weight);
            let y = self.y.merge(other.y, distance(self.y.sum, other.y.sum), weight);
            self.products += other.products + x * y * weight;
            self.count = count;
        }
    }
}

/// The accumulator of a statistic of pairs for each group.
#[derive(Debug)]
struct PairAccumulator {
    sums: Vec<PairSums>,
    formula: Formula,
}

impl GroupsAccumulator for PairAccumulator {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        let ys = to_numbers::<Float64Type>(&values[0])?;
        let xs = to_numbers::<Float64Type>(&values[1])?;
        self.sums.resize(total, PairSums::default());
        for (row, (y, x)) in ys.iter().zip(&xs).enumerate() {
            if let Some(pair) = y.zip(x).filter(|_| passes_filter(filter, row)) {
                self.sums[groups[row]].add(pair);
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let results = emit.take_needed(&mut self.sums).into_iter().map(|sums| sums.evaluate(self.formula));
        Ok(Arc::new(results.collect::<Result<Float64Array>>()?))
    }

    fn size(&self) -> usize {
        self.sums.capacity() * size_of::<PairSums>()
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        let to_fields = |PairSums { count, products, x, y }| {
            [count, products, x.sum, x.squares, x.constant, y.sum, y.squares, y.constant]
        };
        let rows: Vec<[f64; STATE_FIELDS]> = emit.take_needed(&mut self.sums).into_iter().map(to_fields).collect();
        Ok((0..STATE_FIELDS)
            .map(|at| Arc::new(Float64Array::from_iter_values(rows.iter().map(|row| row[at]))) as ArrayRef)
            .collect())
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let mut pairs = Self { sums: Vec::new(), formula: self.formula };
        let rows = values[0].len();
        pairs.update_batch(values, &Vec::from_iter(0..rows), filter, rows)?;
        pairs.state(EmitTo::All)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.sums.resize(total, PairSums::default());
        // An outer join gives NULL states to rows without a partner.
        for (row, group) in groups.iter().enumerate().filter(|(row, _)| states[0].is_valid(*row)) {
            let field = |at: usize| states[at].as_primitive::<Float64Type>().value(row);
            let [x, y] =
                [2, 5].map(|at| VariableSums { sum: field(at), squares: field(at + 1), constant: field(at + 2) });
            self.sums[*group].merge(PairSums { count: field(0), products: field(1), x, y });
        }
        Ok(())
    }
}

/// An aggregate function that computes one statistic of `(y, x)` pairs.
#[derive(Debug, PartialEq, Eq, Hash)]
struct PairStatistic {
    /// DataFusion's function, which provides the name, aliases and signature.
    builtin: Arc<AggregateUDF>,
    /// The statistic that this function computes, as an index into [`FORMULAS`].
    formula: usize,
}

impl PairStatistic {
    fn formula(&self, args: &AccumulatorArgs) -> Result<Formula> {
        if args.is_distinct {
            return Err(to_datafusion(error!(FeatureNotSupported, "DISTINCT is not supported in {}()", self.name())));
        }
        Ok(FORMULAS[self.formula].1)
    }
}

impl AggregateUDFImpl for PairStatistic {
    fn name(&self) -> &str {
        self.builtin.name()
    }

    fn aliases(&self) -> &[String] {
        self.builtin.aliases()
    }

    fn signature(&self) -> &Signature {
        self.builtin.signature()
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        Ok((0..STATE_FIELDS)
            .map(|at| Arc::new(Field::new(format!("{}[{at}]", args.name), DataType::Float64, true)))
            .collect())
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(SingleGroup(PairAccumulator { sums: Vec::new(), formula: self.formula(&args)? })))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(PairAccumulator { sums: Vec::new(), formula: self.formula(&args)? }))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let formula = self.formula(&args)?;
        Ok(SlidingAccumulator::boxed(move |queue: &FrameQueue<PairSums>| {
            Ok(queue.aggregate_in_order().evaluate(formula)?.into())
        }))
    }
}
