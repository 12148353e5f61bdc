//! `min` and `max`. They are DataFusion's, except for two cases that it gets wrong. In groups of floats, a NaN makes it
//! forget all earlier values, and an infinity can become the largest finite number. And it knows no sort keys, such as
//! the length of an interval or the position of an enum's label.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, Float64Array, new_empty_array};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::DataType;
use arrow::row::{OwnedRow, RowConverter, SortField};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_aggregate::min_max::{max_udaf, min_udaf};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, ReversedUDAF, Signature,
};

use super::runs::for_each_run;
use crate::pg::casts::type_label::TypeLabel;
use crate::pg::keyed_values::build_sort_keys;
use crate::to_numbers;

pub(super) fn all() -> [AggregateUDF; 2] {
    [min_udaf(), max_udaf()].map(|builtin| AggregateUDF::from(Extreme(builtin)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Extreme(Arc<AggregateUDF>);

impl AggregateUDFImpl for Extreme {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, args: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(args)
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        self.0.return_type(args)
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn is_descending(&self) -> Option<bool> {
        self.0.is_descending()
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        KeyedExtreme::create(&args, self.name() == "max", false)?.map_or_else(|| self.0.accumulator(args), Ok)
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        KeyedExtreme::create(&args, self.name() == "max", true)?
            .map_or_else(|| self.0.create_sliding_accumulator(args), Ok)
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.0.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        match args.return_type().clone() {
            result if result.is_floating() => {
                Ok(Box::new(FloatExtremes { is_max: self.name() == "max", result, best: Vec::new() }))
            }
            _ => self.0.create_groups_accumulator(args),
        }
    }
}

/// The least or greatest float of each group. NaN is greater than every number.
struct FloatExtremes {
    is_max: bool,
    result: DataType,
    best: Vec<Option<f64>>,
}

impl GroupsAccumulator for FloatExtremes {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.best.resize(total, None);
        let is_less = |left: f64, right: f64| left < right || right.is_nan();
        for_each_run(&to_numbers(&values[0])?, groups, filter, |group, run| {
            let values = self.best[group].into_iter().chain(run.iter().copied());
            self.best[group] = match self.is_max {
                true => values.reduce(|best, value| if is_less(best, value) { value } else { best }),
                false => values.reduce(|best, value| if is_less(value, best) { value } else { best }),
            };
        });
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.update_batch(states, groups, None, total)
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        Ok(cast(&Float64Array::from(emit.take_needed(&mut self.best)), &self.result)?)
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.evaluate(emit)?])
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let Some(filter) = filter else { return Ok(values.to_vec()) };
        let fails: BooleanArray = filter.iter().map(|passes| Some(passes != Some(true))).collect();
        Ok(vec![arrow::compute::nullif(&values[0], &fails)?])
    }

    fn size(&self) -> usize {
        self.best.capacity() * size_of::<Option<f64>>()
    }
}

/// The least or greatest value by its sort key. Of equal ones, it is the last.
#[derive(Debug)]
struct KeyedExtreme {
    data_type: DataType,
    label: Option<TypeLabel>,
    converter: RowConverter,
    /// How the result compares with the values that it beats.
    winning_order: Ordering,
    /// Whether rows also leave the frame.
    is_sliding: bool,
    /// The values that no later one equals or beats. The first is the result.
    candidates: VecDeque<Candidate>,
    /// The numbers of the rows in the frame.
    rows: Range<usize>,
}

#[derive(Debug)]
struct Candidate {
    row: usize,
    key: OwnedRow,
    value: ScalarValue,
}

impl KeyedExtreme {
    /// Returns `None` if DataFusion orders the argument's type correctly.
    fn create(args: &AccumulatorArgs, is_max: bool, is_sliding: bool) -> Result<Option<Box<dyn Accumulator>>> {
        let data_type = args.return_type().clone();
        let label = args.expr_fields.first().and_then(|field| TypeLabel::from_field(field));
        let label = label.filter(|label| label.needs_key() || label.find_ordered().is_some());
        if label.is_none() && !data_type.is_nested() && !matches!(data_type, DataType::Interval(_)) {
            return Ok(None);
        }

        let key_type = build_sort_keys(&new_empty_array(&data_type), label.as_ref())?.data_type().clone();
        let nulls_last = SortOptions { descending: false, nulls_first: false };
        Ok(Some(Box::new(Self {
            data_type,
            label,
            converter: RowConverter::new(vec![SortField::new_with_options(key_type, nulls_last)])?,
            winning_order: if is_max { Ordering::Greater } else { Ordering::Less },
            is_sliding,
            candidates: VecDeque::new(),
            rows: 0..0,
        })))
    }
}

impl Accumulator for KeyedExtreme {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let values = &values[0];
        let keys = self.converter.convert_columns(&[build_sort_keys(values, self.label.as_ref())?])?;
        for (at, key) in keys.iter().enumerate().filter(|(at, _)| values.is_valid(*at)) {
            let better = self.candidates.partition_point(|earlier| earlier.key.row().cmp(&key) == self.winning_order);
            self.candidates.truncate(better);
            if self.is_sliding || better == 0 {
                let value = ScalarValue::try_from_array(values, at)?.compacted();
                self.candidates.push_back(Candidate { row: self.rows.end + at, key: key.owned(), value });
            }
        }
        self.rows.end += values.len();
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.rows.start += values[0].len();
        self.candidates.drain(..self.candidates.partition_point(|candidate| candidate.row < self.rows.start));
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        self.is_sliding
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        match self.candidates.front() {
            Some(best) => Ok(best.value.clone()),
            None => ScalarValue::try_from(&self.data_type),
        }
    }

    fn size(&self) -> usize {
        let measure = |candidate: &Candidate| candidate.key.as_ref().len() + candidate.value.size();
        size_of_val(self) + self.converter.size() + self.candidates.iter().map(measure).sum::<usize>()
    }
}
