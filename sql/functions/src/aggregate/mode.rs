//! `mode(x)`, which returns the most frequent non-NULL value. Ties go to the smallest value, so the result is
//! deterministic.

use crate::pg::casts::type_label::TypeLabel;
use crate::pg::keyed_values::build_keys;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility};

/// Returns the aggregate function `mode`.
pub(super) fn function() -> AggregateUDF {
    AggregateUDF::from(Mode(Signature::any(1, Volatility::Immutable)))
}

/// The aggregate function `mode(x)`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Mode(Signature);

impl AggregateUDFImpl for Mode {
    fn name(&self) -> &'static str {
        "mode"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        Ok(args[0].clone())
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let list = |name, element_type| {
            Arc::new(Field::new(format_state_name(args.name, name), DataType::new_list(element_type, true), true))
        };
        Ok(vec![list("values", args.return_type().clone()), list("counts", DataType::Int64)])
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let label = TypeLabel::from_field(&args.expr_fields[0]);
        Ok(Box::new(ModeAccumulator { label, data_type: args.return_type().clone(), counts: HashMap::new(), bytes: 0 }))
    }
}

/// The accumulator of `mode`, which counts the occurrences of each value.
#[derive(Debug)]
struct ModeAccumulator {
    data_type: DataType,
    label: Option<TypeLabel>,
    counts: HashMap<ScalarValue, i64>,
    /// The heap memory owned by the values in bytes, excluding their slots in the map.
    bytes: usize,
}

impl ModeAccumulator {
    /// Returns a key that compares as `value` does in SQL.
    fn build_key(&self, value: &ScalarValue) -> Result<ScalarValue> {
        match (&self.label, value.try_as_str().flatten()) {
            (Some(TypeLabel::Enum(enum_type)), Some(text)) => {
                Ok(ScalarValue::UInt64(enum_type.position(text).ok().map(|position| position as u64)))
            }
            (label, _)
                if label.is_some()
                    || value.data_type().is_nested()
                    || matches!(value, ScalarValue::IntervalMonthDayNano(_)) =>
            {
                ScalarValue::try_from_array(&build_keys(&value.to_array()?, label.as_ref())?, 0)
            }
            // Adding zero turns -0 into 0.
            _ if let ScalarValue::Float64(Some(number)) = value => Ok(ScalarValue::from(number + 0.0)),
            _ if let ScalarValue::Float32(Some(number)) = value => Ok(ScalarValue::from(number + 0.0)),
            _ => Ok(value.clone()),
        }
    }

    fn add(&mut self, values: &ArrayRef, counts: impl Iterator<Item = i64>) -> Result<()> {
        for (row, count) in (0..values.len()).zip(counts).filter(|(row, _)| values.is_valid(*row)) {
            let entry = self.counts.entry(ScalarValue::try_from_array(values, row)?.compacted());
            *entry.or_insert_with_key(|value| {
                self.bytes += value.size() - size_of_val(value);
                0
            }) += count;
        }
        Ok(())
    }
}

impl Accumulator for ModeAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0], std::iter::repeat(1))
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let lists = |at: usize| states[at].as_list::<i32>().iter().flatten();
        for (values, counts) in lists(0).zip(lists(1)) {
            self.add(&values, counts.as_primitive::<Int64Type>().values().iter().copied())?;
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let (values, counts): (Vec<_>, Vec<_>) =
            self.counts.drain().map(|(value, count)| (value, count.into())).unzip();
        let list = |cells: &[ScalarValue], element_type| {
            ScalarValue::List(ScalarValue::new_list_nullable(cells, element_type))
        };
        Ok(vec![list(&values, &self.data_type), list(&counts, &DataType::Int64)])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        // Values that differ only in their form, such as a CHAR(n) with and without padding, count together.
        let mut totals: HashMap<ScalarValue, (i64, &ScalarValue)> = HashMap::new();
        for (value, count) in &self.counts {
            let (total, shown) = totals.entry(self.build_key(value)?).or_insert((0, value));
            *total += count;
            if value < *shown {
                *shown = value;
            }
        }
        let best = totals.iter().max_by(|(key, (times, _)), (other, (others, _))| {
            times.cmp(others).then_with(|| other.partial_cmp(key).unwrap_or(Ordering::Equal))
        });
        best.map_or_else(|| ScalarValue::try_from(&self.data_type), |(_, (_, value))| Ok((*value).clone()))
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.bytes + self.counts.capacity() * size_of::<(ScalarValue, i64)>()
    }
}
