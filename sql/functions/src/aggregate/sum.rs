//! `sum` and `avg`. Floats are summed with Neumaier compensation, and exact sums are checked for overflow.
//!
//! Result types follow TDengine: integers sum to BIGINT or BIGINT UNSIGNED, and floats to DOUBLE. `avg` returns a
//! DOUBLE, or a numeric for DECIMAL input ([`super::average`]). Sliding frames of floats are handled by
//! [`super::moving`]. Other sliding sums, and sums of distinct or 256-bit DECIMALs, are left to DataFusion.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, ArrowNativeTypeOp, ArrowPrimitiveType, AsArray, BooleanArray, Float64Array, PrimitiveBuilder,
    UInt64Array,
};
use datafusion::arrow::datatypes::{DataType, Decimal128Type, Field, FieldRef, Float64Type, Int64Type, UInt64Type};
use datafusion::common::{DataFusionError, Result};
use datafusion::functions_aggregate::average::avg_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use model::error;

use super::average::{self, NumericAverage, average_type};
use super::distinct::DistinctAccumulator;
use super::{SingleGroup, moving, passes_filter, take_emitted};
use sql_context::error::to_datafusion;

/// Returns the aggregate functions `sum` and `avg`.
#[must_use]
pub fn all() -> Vec<AggregateUDF> {
    let udf = |average| Sum { average, signature: Signature::user_defined(Volatility::Immutable) };
    vec![AggregateUDF::from(udf(false)), AggregateUDF::from(udf(true))]
}

/// The aggregate function `sum`, or `avg` if `average` is set.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Sum {
    average: bool,
    signature: Signature,
}

impl Sum {
    fn builtin(&self) -> Arc<AggregateUDF> {
        if self.average { avg_udaf() } else { sum_udaf() }
    }

    fn has_custom_accumulator(&self, input: &DataType) -> bool {
        matches!(input, DataType::Float64 | DataType::Int64 | DataType::UInt64)
    }

    /// Returns whether this is an average that divides an exact sum: that of numerics or of intervals.
    fn is_exact_average(&self, input: &DataType) -> bool {
        self.average && (input.is_decimal() || matches!(input, DataType::Interval(_)))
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
            DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 if self.average => DataType::Float64,
            unsigned if unsigned.is_unsigned_integer() && self.average => DataType::Float64,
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
        if self.is_exact_average(&args[0]) {
            return Ok(average_type(&args[0]));
        }
        if self.has_custom_accumulator(&args[0]) {
            Ok(args[0].clone())
        } else {
            self.builtin().inner().return_type(args)
        }
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let input = args.input_fields[0].data_type().clone();
        if args.is_distinct && (self.has_custom_accumulator(&input) || self.is_exact_average(&input)) {
            return Ok(vec![DistinctAccumulator::state_field(format_state_name(args.name, "distinct"), input)]);
        }
        if self.is_exact_average(&input) {
            return Ok(average::state_fields(|part| format_state_name(args.name, part), &input));
        }
        if !self.has_custom_accumulator(&input) {
            return self.builtin().inner().state_fields(args);
        }
        let field = |name: &str, data_type| Arc::new(Field::new(format_state_name(args.name, name), data_type, true));
        let mut fields = vec![field("sum", input.clone())];
        if input == DataType::Float64 {
            fields.push(field("lost", DataType::Float64));
            fields.push(field("count", DataType::UInt64));
        }
        Ok(fields)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let input = args.expr_fields[0].data_type();
        let ours = self.has_custom_accumulator(input) || self.is_exact_average(input);
        match (ours, args.is_distinct) {
            (true, true) => Ok(Box::new(DistinctAccumulator::new(self.average, input.clone(), new_accumulator))),
            (true, false) => new_accumulator(self.average, input),
            (false, false) if matches!(input, DataType::Decimal128(..)) => {
                Ok(Box::new(SingleGroup(CheckedSums::<Decimal128Type>::new(args.return_type()))))
            }
            (false, _) => self.builtin().inner().accumulator(args),
        }
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let input = args.expr_fields[0].data_type();
        if self.is_exact_average(input) && !args.is_distinct {
            return new_accumulator(true, input);
        }
        if *input == DataType::Float64 && !args.is_distinct {
            return Ok(moving::sum_accumulator(self.average));
        }
        self.builtin().inner().create_sliding_accumulator(args)
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        let input = args.expr_fields[0].data_type();
        if self.has_custom_accumulator(input) || (self.average && input.is_decimal()) {
            return !args.is_distinct;
        }
        !self.is_exact_average(input) && self.builtin().inner().groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(match args.expr_fields[0].data_type() {
            DataType::Float64 => Box::new(CompensatedSums { average: self.average, ..CompensatedSums::default() }),
            DataType::Int64 => Box::new(CheckedSums::<Int64Type>::new(&DataType::Int64)),
            DataType::UInt64 => Box::new(CheckedSums::<UInt64Type>::new(&DataType::UInt64)),
            input if self.average && input.is_decimal() => {
                Box::new(super::average::GroupedAverages::new(input.clone()))
            }
            DataType::Decimal128(..) => Box::new(CheckedSums::<Decimal128Type>::new(args.return_type())),
            _ => return self.builtin().inner().create_groups_accumulator(args),
        })
    }
}

/// Creates the accumulator for a sum or average without DISTINCT.
fn new_accumulator(average: bool, input: &DataType) -> Result<Box<dyn Accumulator>> {
    Ok(match input {
        DataType::Float64 => Box::new(SingleGroup(CompensatedSums { average, ..CompensatedSums::default() })),
        DataType::Int64 => Box::new(SingleGroup(CheckedSums::<Int64Type>::new(&DataType::Int64))),
        DataType::UInt64 => Box::new(SingleGroup(CheckedSums::<UInt64Type>::new(&DataType::UInt64))),
        DataType::Interval(_) => Box::new(super::interval_average::IntervalAverage::default()),
        decimal => Box::new(NumericAverage::new(decimal.clone())),
    })
}

/// Per-group sums with Neumaier compensation: the rounding error of each addition is accumulated separately.
#[derive(Debug, Default)]
struct CompensatedSums {
    average: bool,
    sums: Vec<f64>,
    compensations: Vec<f64>,
    counts: Vec<u64>,
}

impl CompensatedSums {
    fn resize(&mut self, total: usize) {
        self.sums.resize(total, 0.0);
        self.compensations.resize(total, 0.0);
        self.counts.resize(total, 0);
    }

    fn add(&mut self, group: usize, value: f64) {
        let sum = self.sums[group];
        let new = sum + value;
        if new.is_finite() {
            self.compensations[group] +=
                if sum.abs() >= value.abs() { (sum - new) + value } else { (value - new) + sum };
        }
        self.sums[group] = new;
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
        for (row, group) in groups.iter().enumerate() {
            if values.is_valid(row) && passes_filter(filter, row) {
                self.add(*group, values.value(row));
                self.counts[*group] += 1;
            }
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.resize(total);
        let (sums, lost) = (states[0].as_primitive::<Float64Type>(), states[1].as_primitive::<Float64Type>());
        let counts = states[2].as_primitive::<UInt64Type>();
        for (row, group) in groups.iter().enumerate() {
            if counts.is_valid(row) && counts.value(row) > 0 {
                self.add(*group, sums.value(row));
                self.compensations[*group] += lost.value(row);
                self.counts[*group] += counts.value(row);
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let sums = take_emitted(&mut self.sums, emit);
        let lost = take_emitted(&mut self.compensations, emit);
        let counts = take_emitted(&mut self.counts, emit);
        let average = self.average;
        let one = |((sum, lost), count): ((f64, f64), u64)| {
            let sum = if sum.is_finite() { sum + lost } else { sum };
            (count > 0).then(|| if average { sum / count as f64 } else { sum })
        };
        let values: Float64Array = sums.into_iter().zip(lost).zip(counts).map(one).collect();
        Ok(syntax::literal::normalize_nan(Arc::new(values)))
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![
            Arc::new(Float64Array::from(take_emitted(&mut self.sums, emit))),
            Arc::new(Float64Array::from(take_emitted(&mut self.compensations, emit))),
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
        (self.sums.capacity() + self.compensations.capacity() + self.counts.capacity()) * 8
    }
}

/// Per-group sums of integers or decimals that report overflow as an error.
#[derive(Debug)]
struct CheckedSums<T: ArrowPrimitiveType> {
    sums: Vec<Option<T::Native>>,
    result: DataType,
}

impl<T: ArrowPrimitiveType> CheckedSums<T> {
    fn new(result: &DataType) -> Self {
        Self { sums: Vec::new(), result: result.clone() }
    }

    fn to_array(&self, sums: impl Iterator<Item = Option<T::Native>>) -> ArrayRef {
        let mut array = PrimitiveBuilder::<T>::with_capacity(sums.size_hint().0).with_data_type(self.result.clone());
        array.extend(sums);
        Arc::new(array.finish())
    }
}

#[cold]
fn overflow_error(result: &DataType) -> DataFusionError {
    to_datafusion(match result {
        DataType::Int64 => error!(NumericValueOutOfRange, "bigint out of range"),
        DataType::UInt64 => error!(NumericValueOutOfRange, "bigint unsigned out of range"),
        _ => error!(NumericValueOutOfRange, "value overflows numeric format"),
    })
}

impl<T: ArrowPrimitiveType> GroupsAccumulator for CheckedSums<T> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.sums.resize(total, None);
        let values = values[0].as_primitive::<T>();
        for (row, (value, group)) in values.values().iter().zip(groups).enumerate() {
            if values.is_valid(row) && passes_filter(filter, row) {
                let sum = &mut self.sums[*group];
                *sum = Some(sum.unwrap_or_default().add_checked(*value).map_err(|_| overflow_error(&self.result))?);
            }
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.update_batch(states, groups, None, total)
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let sums = take_emitted(&mut self.sums, emit);
        Ok(self.to_array(sums.into_iter()))
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.evaluate(emit)?])
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let values = values[0].as_primitive::<T>().iter().enumerate();
        Ok(vec![self.to_array(values.map(|(row, value)| value.filter(|_| passes_filter(filter, row))))])
    }

    fn size(&self) -> usize {
        self.sums.capacity() * size_of::<Option<T::Native>>()
    }
}
