//! `sum` and `avg`. Floats are summed with Neumaier compensation, and exact sums are checked for overflow.
//!
//! The functions that are registered follow TDengine: integers sum to BIGINT or BIGINT UNSIGNED, their average is a
//! DOUBLE, and floats overflow to infinity. Each has a [variant](super::find_postgres_variant) that follows PostgreSQL.
//! Integers and numerics are handled by [`super::exact`], and sliding frames of floats by [`super::moving`]. Sums of
//! intervals are left to DataFusion.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, UInt64Array};
use arrow::datatypes::TimeUnit;
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, UInt64Type};
use datafusion::common::Result;
use datafusion::functions_aggregate::average::avg_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use model::error;
use model::float_sum::CompensatedSum;

use super::distinct::DistinctAccumulator;
use super::exact::{self, ExactTotal};
use super::runs::{LONG_RUN_ROWS, for_each_run};
use super::{SingleGroup, moving, passes_filter, take_emitted};
use crate::checked::overflow_error;
use sql_context::error::to_datafusion;

/// Returns the aggregate functions `sum` and `avg`.
pub(super) fn all(follows_postgres: bool) -> [AggregateUDF; 2] {
    let signature = || Signature::user_defined(Volatility::Immutable);
    [false, true].map(|average| AggregateUDF::from(Sum { average, follows_postgres, signature: signature() }))
}

/// The aggregate function `sum`, or `avg` if `average` is set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Sum {
    average: bool,
    /// Whether the result for integers is a numeric, and an overflow of floats is an error.
    follows_postgres: bool,
    signature: Signature,
}

impl Sum {
    fn builtin(&self) -> Arc<AggregateUDF> {
        if self.average { avg_udaf() } else { sum_udaf() }
    }

    fn has_custom_accumulator(&self, input: &DataType) -> bool {
        input.is_numeric() || self.average && matches!(input, DataType::Interval(_))
    }

    fn exact_total(&self, input: &DataType) -> Result<ExactTotal> {
        let result = self.return_type(std::slice::from_ref(input))?;
        Ok(ExactTotal { is_average: self.average, input: input.clone(), result })
    }

    const fn float_total(&self) -> FloatTotal {
        FloatTotal { is_average: self.average, checks_overflow: self.follows_postgres }
    }

    /// Creates the accumulator for a call without DISTINCT.
    fn new_accumulator(&self, input: &DataType) -> Result<Box<dyn Accumulator>> {
        Ok(match input {
            DataType::Float64 => Box::new(SingleGroup(CompensatedSums::new(self.float_total()))),
            DataType::Interval(_) => Box::new(super::interval_average::IntervalAverage::default()),
            exact => self.exact_total(exact)?.accumulator(),
        })
    }
}

impl AggregateUDFImpl for Sum {
    fn name(&self) -> &'static str {
        if self.average { "avg" } else { "sum" }
    }

    fn aliases(&self) -> &[String] {
        &[]
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, args: &[DataType]) -> Result<Vec<DataType>> {
        let [arg] = args else {
            let error = error!(UndefinedFunction, "function {} takes one argument", self.name());
            return Err(to_datafusion(error));
        };
        Ok(vec![match arg {
            DataType::Null => DataType::Float64,
            DataType::Duration(unit) if self.average => DataType::Duration(TimeUnit::Microsecond.max(*unit)),
            DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => DataType::Int64,
            unsigned if unsigned.is_unsigned_integer() => DataType::UInt64,
            DataType::Float16 | DataType::Float32 | DataType::Float64 => DataType::Float64,
            DataType::Decimal128(..) | DataType::Decimal256(..) | DataType::Interval(_) | DataType::Duration(_) => {
                arg.clone()
            }
            other => {
                let pg = syntax::pgtype::PgType::from_arrow(other).name;
                return Err(to_datafusion(error!(UndefinedFunction, "function {}({pg}) does not exist", self.name())));
            }
        }])
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        match &args[0] {
            input if input.is_decimal() || input.is_integer() && self.follows_postgres => {
                Ok(if self.average { exact::average_type(input) } else { exact::sum_type(input) })
            }
            input if self.average && input.is_integer() => Ok(DataType::Float64),
            input if self.has_custom_accumulator(input) => Ok(input.clone()),
            _ => self.builtin().inner().return_type(args),
        }
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let input = args.input_fields[0].data_type().clone();
        if !self.has_custom_accumulator(&input) {
            return self.builtin().inner().state_fields(args);
        }
        let field = |name: &str, data_type| Arc::new(Field::new(format_state_name(args.name, name), data_type, true));
        let count = field("count", DataType::UInt64);
        Ok(match input {
            DataType::Float64 => vec![field("sum", input), field("lost", DataType::Float64), count],
            DataType::Interval(_) => vec![field("sum", input), count],
            _ if self.average => vec![field("sum", exact::state_type(&input)), count],
            _ => vec![field("sum", exact::state_type(&input))],
        })
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        match args.expr_fields[0].data_type() {
            input if !self.has_custom_accumulator(input) => self.builtin().inner().accumulator(args),
            input if args.is_distinct => {
                let function = self.clone();
                let input = input.clone();
                Ok(Box::new(DistinctAccumulator::new(move || function.new_accumulator(&input))))
            }
            input => self.new_accumulator(input),
        }
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        match args.expr_fields[0].data_type() {
            input if !self.has_custom_accumulator(input) => self.builtin().inner().create_sliding_accumulator(args),
            DataType::Float64 if !args.is_distinct => Ok(moving::sum_accumulator(self.float_total())),
            _ => self.accumulator(args),
        }
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        match args.expr_fields[0].data_type() {
            input if self.has_custom_accumulator(input) => input.is_numeric() && !args.is_distinct,
            _ => self.builtin().inner().groups_accumulator_supported(args),
        }
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        match args.expr_fields[0].data_type() {
            DataType::Float64 => Ok(Box::new(CompensatedSums::new(self.float_total()))),
            input if input.is_numeric() => Ok(self.exact_total(input)?.groups_accumulator()),
            _ => self.builtin().inner().create_groups_accumulator(args),
        }
    }
}

/// The formula that computes `sum` or `avg` of floats from their sum and their count.
#[derive(Clone, Copy, Debug)]
pub(super) struct FloatTotal {
    is_average: bool,
    checks_overflow: bool,
}

impl FloatTotal {
    pub(super) fn evaluate(self, sum: CompensatedSum, count: u64) -> Result<Option<f64>> {
        if self.checks_overflow && sum.has_overflowed() {
            return Err(overflow_error());
        }
        let total = if self.is_average { sum.value() / count as f64 } else { sum.value() };
        // SQL has only one NaN.
        Ok((count > 0).then_some(if total.is_nan() { f64::NAN } else { total }))
    }
}

/// The sum and the count of the floats of each group.
#[derive(Debug)]
struct CompensatedSums {
    total: FloatTotal,
    sums: Vec<CompensatedSum>,
    counts: Vec<u64>,
}

impl CompensatedSums {
    const fn new(total: FloatTotal) -> Self {
        Self { total, sums: Vec::new(), counts: Vec::new() }
    }

    fn resize(&mut self, groups: usize) {
        self.sums.resize(groups, CompensatedSum::default());
        self.counts.resize(groups, 0);
    }
}

impl GroupsAccumulator for CompensatedSums {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.resize(total);
        let values = values[0].as_primitive::<Float64Type>();
        for_each_run(values, groups, filter, |group, run| {
            self.counts[group] += run.len() as u64;
            match run.len() {
                LONG_RUN_ROWS.. => self.sums[group].merge(CompensatedSum::of(run)),
                _ => run.iter().for_each(|value| self.sums[group].add(*value)),
            }
        });
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.resize(total);
        let sums = states[0].as_primitive::<Float64Type>();
        let lost = states[1].as_primitive::<Float64Type>();
        let counts = states[2].as_primitive::<UInt64Type>();
        for (row, group) in groups.iter().enumerate() {
            if counts.is_valid(row) && counts.value(row) > 0 {
                self.sums[*group].merge(CompensatedSum { sum: sums.value(row), compensation: lost.value(row) });
                self.counts[*group] += counts.value(row);
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let sums = take_emitted(&mut self.sums, emit);
        let counts = take_emitted(&mut self.counts, emit);
        let totals = sums.into_iter().zip(counts).map(|(sum, count)| self.total.evaluate(sum, count));
        Ok(Arc::new(totals.collect::<Result<Float64Array>>()?))
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        let sums = take_emitted(&mut self.sums, emit);
        Ok(vec![
            Arc::new(Float64Array::from_iter_values(sums.iter().map(|sum| sum.sum))),
            Arc::new(Float64Array::from_iter_values(sums.iter().map(|sum| sum.compensation))),
            Arc::new(UInt64Array::from(take_emitted(&mut self.counts, emit))),
        ])
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let values = values[0].as_primitive::<Float64Type>();
        let kept = |row: usize| values.is_valid(row) && passes_filter(filter, row);
        let rows = values.len();
        let sums: Float64Array = (0..rows).map(|row| Some(if kept(row) { values.value(row) } else { 0.0 })).collect();
        let counts: UInt64Array = (0..rows).map(|row| Some(u64::from(kept(row)))).collect();
        Ok(vec![Arc::new(sums), Arc::new(Float64Array::from(vec![0.0; rows])), Arc::new(counts)])
    }

    fn size(&self) -> usize {
        self.sums.capacity() * size_of::<CompensatedSum>() + self.counts.capacity() * size_of::<u64>()
    }
}
