//! Sums and averages of integers and numerics.
//!
//! Values are added in a type that is wider than the result, and only the result is checked against its range. The
//! outcome therefore does not depend on the order of the rows.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, ArrowNativeTypeOp, AsArray, BooleanArray, Float64Array, PrimitiveArray, UInt64Array,
};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{ArrowPrimitiveType, DataType, Decimal128Type, Decimal256Type, Int64Type, UInt64Type, i256};
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::{Accumulator, EmitTo, GroupsAccumulator};
use model::error;

use super::passes_filter;
use crate::pg::numeric;
use sql_context::error::to_datafusion;
use syntax::pgvalue::numeric::{NumericShape, rescale_value};

/// The average number of consecutive rows of a group from which they are added up together.
const RUN_ROWS_MIN: usize = 32;

/// The divisor of an average.
const COUNT: NumericShape = NumericShape::fixed(19, 0);

/// A call of `sum` or `avg` on bigints, unsigned bigints or numerics.
#[derive(Clone, Debug)]
pub(super) struct ExactTotal {
    pub(super) is_average: bool,
    pub(super) input: DataType,
    pub(super) result: DataType,
}

/// The digits that a sum of numerics gets beyond those of its terms.
const SUM_GROWTH: NumericShape = NumericShape::fixed(10, 0);

/// Returns the numeric type of a sum.
pub(super) fn sum_type(input: &DataType) -> DataType {
    if input.is_integer() { state_type(input) } else { shape_of(input).product(SUM_GROWTH).arrow() }
}

/// Returns the numeric type of an average, which has the scale that PostgreSQL uses.
pub(super) fn average_type(input: &DataType) -> DataType {
    shape_of(input).quotient(COUNT).arrow()
}

/// Returns the type of a partial sum.
pub(super) fn state_type(input: &DataType) -> DataType {
    match input {
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => DataType::Decimal256(76, *scale),
        _ => DataType::Decimal128(38, 0),
    }
}

fn shape_of(data_type: &DataType) -> NumericShape {
    NumericShape::from_arrow(data_type).unwrap_or(NumericShape::VARIABLE)
}

impl ExactTotal {
    /// Returns an accumulator for one group, or for a sliding frame.
    pub(super) fn accumulator(self) -> Box<dyn Accumulator> {
        match self.input.is_integer() {
            true => Box::new(Totals::<Decimal128Type>::new(self, 1)),
            false => Box::new(Totals::<Decimal256Type>::new(self, 1)),
        }
    }

    pub(super) fn groups_accumulator(self) -> Box<dyn GroupsAccumulator> {
        match self.input.is_integer() {
            true => Box::new(Totals::<Decimal128Type>::new(self, 0)),
            false => Box::new(Totals::<Decimal256Type>::new(self, 0)),
        }
    }

    #[cold]
    fn overflow(&self) -> DataFusionError {
        to_datafusion(match self.result {
            DataType::Int64 => error!(NumericValueOutOfRange, "bigint out of range"),
            DataType::UInt64 => error!(NumericValueOutOfRange, "bigint unsigned out of range"),
            _ => error!(NumericValueOutOfRange, "value overflows numeric format"),
        })
    }
}

/// A type in which values are added.
trait WideType: Sized + ArrowPrimitiveType + std::fmt::Debug {
    fn widen(values: &ArrayRef) -> Result<PrimitiveArray<Self>>;

    /// Returns the sum of a whole array, if that can be found without widening it.
    fn sum_narrow(_: &ArrayRef) -> Option<Self::Native> {
        None
    }

    /// Computes the results from the sums, which are NULL for empty groups, and the counts.
    fn finish(call: &ExactTotal, sums: &PrimitiveArray<Self>, counts: &[u64]) -> Result<ArrayRef>;
}

impl WideType for Decimal128Type {
    fn sum_narrow(values: &ArrayRef) -> Option<i128> {
        arrow::compute::sum_checked(values.as_primitive_opt::<Int64Type>()?).ok()?.map(i128::from)
    }

    fn widen(values: &ArrayRef) -> Result<PrimitiveArray<Self>> {
        Ok(match values.as_primitive_opt::<Int64Type>() {
            Some(signed) => signed.unary(i128::from),
            None => values.as_primitive::<UInt64Type>().unary(i128::from),
        })
    }

    fn finish(call: &ExactTotal, sums: &PrimitiveArray<Self>, counts: &[u64]) -> Result<ArrayRef> {
        let divide = |(sum, count): (Option<i128>, &u64)| Some(sum? as f64 / *count as f64);
        Ok(match call.result {
            DataType::Int64 => Arc::new(sums.try_unary::<_, Int64Type, _>(i64::try_from).map_err(|_| call.overflow())?),
            DataType::UInt64 => {
                Arc::new(sums.try_unary::<_, UInt64Type, _>(u64::try_from).map_err(|_| call.overflow())?)
            }
            DataType::Float64 => Arc::new(sums.iter().zip(counts).map(divide).collect::<Float64Array>()),
            _ if call.is_average => return Decimal256Type::finish(call, &sums.unary(i256::from_i128), counts),
            _ => Arc::new(sums.clone()),
        })
    }
}

impl WideType for Decimal256Type {
    fn widen(values: &ArrayRef) -> Result<PrimitiveArray<Self>> {
        numeric::to_unscaled(values)
    }

    fn finish(call: &ExactTotal, sums: &PrimitiveArray<Self>, counts: &[u64]) -> Result<ArrayRef> {
        let input = shape_of(&call.input);
        let result = shape_of(&call.result);
        let finish = |(sum, count): (Option<i256>, &u64)| match sum {
            Some(sum) if call.is_average => {
                numeric::quotient((sum, input), (i256::from_i128((*count).into()), COUNT), result).map(Some)
            }
            Some(sum) => rescale_value(sum, input.scale, result.scale).map(Some).ok_or_else(|| call.overflow()),
            None => Ok(None),
        };
        numeric::from_unscaled(sums.iter().zip(counts).map(finish).collect::<Result<_>>()?, &call.result)
    }
}

/// The sum and the count of each group. The partial state is the sum, and for an average also the count.
#[derive(Debug)]
struct Totals<W: WideType> {
    call: ExactTotal,
    sums: Vec<W::Native>,
    counts: Vec<u64>,
}

impl<W: WideType> Totals<W> {
    fn new(call: ExactTotal, groups: usize) -> Self {
        Self { call, sums: vec![W::Native::ZERO; groups], counts: vec![0; groups] }
    }

    /// Adds each value to its group. `weight` gives the number of input values that a row stands for.
    fn add(
        &mut self,
        values: &PrimitiveArray<W>,
        groups: &[usize],
        total: usize,
        weight: impl Fn(usize) -> u64,
    ) -> Result<()> {
        self.sums.resize(total, W::Native::ZERO);
        self.counts.resize(total, 0);
        for (row, (value, group)) in values.values().iter().zip(groups).enumerate() {
            if let count @ 1.. = weight(row)
                && values.is_valid(row)
            {
                self.sums[*group] = self.sums[*group].add_checked(*value).map_err(|_| self.call.overflow())?;
                self.counts[*group] += count;
            }
        }
        Ok(())
    }

    /// Adds all values to one group.
    fn add_to_group(&mut self, values: &ArrayRef, group: usize) -> Result<()> {
        let sum = match W::sum_narrow(values) {
            Some(sum) => self.sums[group].add_checked(sum),
            None => W::widen(values)?.iter().flatten().try_fold(self.sums[group], ArrowNativeTypeOp::add_checked),
        };
        self.sums[group] = sum.map_err(|_| self.call.overflow())?;
        self.counts[group] += (values.len() - values.null_count()) as u64;
        Ok(())
    }

    fn to_array(&self, sums: Vec<W::Native>, counts: &[u64]) -> PrimitiveArray<W> {
        let valid: NullBuffer = counts.iter().map(|count| *count > 0).collect();
        PrimitiveArray::new(sums.into(), Some(valid)).with_data_type(state_type(&self.call.input))
    }

    fn to_state(&self, sums: Vec<W::Native>, counts: Vec<u64>) -> Vec<ArrayRef> {
        let sums: ArrayRef = Arc::new(self.to_array(sums, &counts));
        if self.call.is_average { vec![sums, Arc::new(UInt64Array::from(counts))] } else { vec![sums] }
    }
}

impl<W: WideType> GroupsAccumulator for Totals<W> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        let runs = || groups.chunk_by(usize::eq);
        if filter.is_some() || runs().nth(groups.len() / RUN_ROWS_MIN).is_some() {
            return self.add(&W::widen(&values[0])?, groups, total, |row| passes_filter(filter, row).into());
        }
        self.sums.resize(total, W::Native::ZERO);
        self.counts.resize(total, 0);
        runs()
            .try_fold(0, |start, run| {
                self.add_to_group(&values[0].slice(start, run.len()), run[0]).map(|()| start + run.len())
            })
            .map(drop)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        let counts = states.get(1).map(AsArray::as_primitive::<UInt64Type>);
        self.add(states[0].as_primitive(), groups, total, |row| counts.map_or(1, |counts| counts.value(row)))
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let sums = emit.take_needed(&mut self.sums);
        let counts = emit.take_needed(&mut self.counts);
        W::finish(&self.call, &self.to_array(sums, &counts), &counts)
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        let sums = emit.take_needed(&mut self.sums);
        let counts = emit.take_needed(&mut self.counts);
        Ok(self.to_state(sums, counts))
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let values = W::widen(&values[0])?;
        let counts = (0..values.len()).map(|row| u64::from(values.is_valid(row) && passes_filter(filter, row)));
        Ok(self.to_state(values.values().to_vec(), counts.collect()))
    }

    fn size(&self) -> usize {
        self.sums.capacity() * size_of::<W::Native>() + self.counts.capacity() * size_of::<u64>()
    }
}

impl<W: WideType> Accumulator for Totals<W> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_to_group(&values[0], 0)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for value in W::widen(&values[0])?.iter().flatten() {
            self.sums[0] = self.sums[0].sub_checked(value).map_err(|_| self.call.overflow())?;
            self.counts[0] -= 1;
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        GroupsAccumulator::merge_batch(self, states, &vec![0; states[0].len()], 1)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let sums = self.to_array(self.sums.clone(), &self.counts);
        ScalarValue::try_from_array(&W::finish(&self.call, &sums, &self.counts)?, 0)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let state = self.to_state(self.sums.clone(), self.counts.clone());
        state.iter().map(|array| ScalarValue::try_from_array(array, 0)).collect()
    }

    fn size(&self) -> usize {
        size_of_val(self) + GroupsAccumulator::size(self)
    }
}
