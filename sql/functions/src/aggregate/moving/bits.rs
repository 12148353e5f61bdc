//! `bit_and`, `bit_or`, `bit_xor`, `bool_and` and `bool_or` over a sliding frame. All other uses are delegated to
//! DataFusion.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, FieldRef, Int64Type, UInt64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_aggregate::bit_and_or_xor::{bit_and_udaf, bit_or_udaf, bit_xor_udaf};
use datafusion::functions_aggregate::bool_and_or::{bool_and_udaf, bool_or_udaf};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, ReversedUDAF, Signature,
};

use super::{FrameQueue, PartialAggregate, SlidingAccumulator};
use crate::to_numbers;

/// Returns the bitwise and boolean aggregates, with support for sliding frames.
pub(super) fn all() -> [AggregateUDF; 5] {
    [bit_and_udaf(), bit_or_udaf(), bit_xor_udaf(), bool_and_udaf(), bool_or_udaf()]
        .map(|stock| AggregateUDF::from(BitAggregate(stock)))
}

/// The AND, OR and XOR of a set of integers, or `None` if the set is empty.
#[derive(Clone, Copy, Debug, Default)]
struct Bits(Option<[i64; 3]>);

impl PartialAggregate for Bits {
    type Value = i64;

    fn read(args: &[ArrayRef], each: impl FnMut(i64)) -> Result<()> {
        let integers = match args[0].data_type() {
            DataType::UInt64 => to_numbers::<UInt64Type>(&args[0])?.unary(u64::cast_signed),
            _ => to_numbers::<Int64Type>(&args[0])?,
        };
        integers.iter().flatten().for_each(each);
        Ok(())
    }

    fn add(&mut self, value: i64) {
        self.merge(Self(Some([value; 3])));
    }

    fn merge(&mut self, other: Self) {
        let both = self.0.zip(other.0).map(|(a, b)| [a[0] & b[0], a[1] | b[1], a[2] ^ b[2]]);
        self.0 = both.or(self.0).or(other.0);
    }
}

/// A wrapper that adds sliding frames to one of DataFusion's bitwise or boolean aggregates.
#[derive(Debug, PartialEq, Eq, Hash)]
struct BitAggregate(Arc<AggregateUDF>);

impl AggregateUDFImpl for BitAggregate {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        self.0.return_type(args)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.0.state_fields(args)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        self.0.accumulator(args)
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.is_distinct {
            return self.0.create_sliding_accumulator(args);
        }
        let at = ["_and", "_or"].iter().position(|operator| self.name().ends_with(operator)).unwrap_or(2);
        let result_type = args.return_type().clone();
        let result = move |queue: &FrameQueue<Bits>| match queue.aggregate().0 {
            None => ScalarValue::try_from(&result_type),
            Some(bits) if result_type == DataType::UInt64 => Ok(bits[at].cast_unsigned().into()),
            Some(bits) => ScalarValue::from(bits[at]).cast_to(&result_type),
        };
        Ok(SlidingAccumulator::boxed(result))
    }

    /// Returns whether DataFusion's `GroupsAccumulator` can compute this call. It is not used for a DISTINCT aggregate,
    /// because it would not remove duplicates, nor for an untyped NULL argument.
    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        !args.is_distinct && !args.return_type().is_null()
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        self.0.create_groups_accumulator(args)
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }
}
