//! Stores one value per group: its minimum or maximum, or the value in its oldest or newest row. Numbers are stored
//! unboxed, because there may be a hundred thousand groups.

use arrow::array::ArrayRef;
use arrow::buffer::{BooleanBuffer, NullBuffer};
use model::{DataType, Precision, Value};

use crate::codec::Number;
use crate::vnode::read::cells::ColumnView;
use crate::vnode::read::selection;
use crate::vnode::values::{array_of, float, int};

/// The current result of a min, max, first or last aggregate for each group. A group without a result holds `None` or
/// NULL.
pub(super) enum GroupValues {
    /// Integers that fit in an `i64`, timestamps and dates.
    Longs(Vec<Option<i64>>),
    /// The values of a FLOAT or DOUBLE column.
    Doubles(Vec<Option<f64>>),
    /// The values of a column whose type fits neither `i64` nor `f64`, such as text or BIGINT UNSIGNED.
    Values(Vec<Value>),
}

impl GroupValues {
    /// Creates empty storage for values of `data_type`.
    pub(super) fn new(data_type: DataType) -> Self {
        if data_type.is_float() {
            Self::Doubles(Vec::new())
        } else if <i64 as Number>::supports(data_type) {
            Self::Longs(Vec::new())
        } else {
            Self::Values(Vec::new())
        }
    }

    /// Sets the number of groups. New groups have no value.
    pub(super) fn resize(&mut self, groups: usize) {
        match self {
            Self::Longs(longs) => longs.resize(groups, None),
            Self::Doubles(doubles) => doubles.resize(groups, None),
            Self::Values(values) => values.resize(groups, Value::Null),
        }
    }

    /// Replaces the value of a group with the cell in `row`.
    pub(super) fn put(&mut self, group: usize, cells: ColumnView<'_>, row: usize, data_type: DataType) {
        match (self, cells) {
            (Self::Longs(kept), ColumnView::Longs(longs, _)) => kept[group] = cells.is_valid(row).then(|| longs[row]),
            (Self::Doubles(kept), ColumnView::Doubles(doubles, _)) => {
                kept[group] = cells.is_valid(row).then(|| doubles[row])
            }
            (kept, _) => kept.put_value(group, &cells.value(row, data_type)),
        }
    }

    /// Replaces the value of a group with `value`, which must have the column's type.
    pub(super) fn put_value(&mut self, group: usize, value: &Value) {
        match self {
            Self::Longs(longs) => longs[group] = int(value),
            Self::Doubles(doubles) => doubles[group] = float(value),
            Self::Values(values) => values[group] = value.clone(),
        }
    }

    /// Updates the minimum of a group with a number of the column's type, or its maximum if `max` is true.
    pub(super) fn update_extreme(&mut self, group: usize, value: &Value, max: bool) {
        match (self, value) {
            (Self::Longs(longs), _) => {
                int(value).into_iter().for_each(|long| update_extreme(&mut longs[group], long, max))
            }
            (Self::Doubles(kept), _) => {
                float(value).into_iter().for_each(|found| update_extreme(&mut kept[group], found, max))
            }
            (Self::Values(values), Value::UInt(found)) => {
                let better = match &values[group] {
                    Value::UInt(known) => (*known < *found) == max && known != found,
                    _ => true,
                };
                if better {
                    values[group] = Value::UInt(*found);
                }
            }
            (Self::Values(_), _) => {}
        }
    }

    /// Returns all values as an array of the column's type, and clears the storage.
    pub(super) fn finish(&mut self, data_type: DataType, precision: Precision) -> ArrayRef {
        fn parts<T: Copy + Default>(kept: &mut Vec<Option<T>>) -> (Vec<T>, Option<NullBuffer>) {
            let kept = std::mem::take(kept);
            let valid = kept.iter().any(Option::is_none).then(|| kept.iter().map(Option::is_some).collect());
            (kept.into_iter().map(Option::unwrap_or_default).collect(), valid.map(|valid: BooleanBuffer| valid.into()))
        }
        match self {
            Self::Longs(longs) => {
                let (longs, nulls) = parts(longs);
                selection::integer_array(longs, nulls, data_type.arrow(precision))
            }
            Self::Doubles(doubles) => {
                let (doubles, nulls) = parts(doubles);
                selection::float_array(doubles, nulls, data_type.arrow(precision))
            }
            Self::Values(values) => array_of(data_type, precision, std::mem::take(values).iter()),
        }
    }
}

/// Numbers with a minimum and a maximum operation, in which NaN is greater than every other value.
pub(super) trait MinMax: Copy {
    fn least(self, other: Self) -> Self;
    fn greatest(self, other: Self) -> Self;
}

impl MinMax for i64 {
    fn least(self, other: Self) -> Self {
        self.min(other)
    }
    fn greatest(self, other: Self) -> Self {
        self.max(other)
    }
}

impl MinMax for f64 {
    fn least(self, other: Self) -> Self {
        self.min(other)
    }
    fn greatest(self, other: Self) -> Self {
        if self.is_nan() || other.is_nan() { Self::NAN } else { self.max(other) }
    }
}

/// Updates `best` to the minimum of itself and `found`, or to the maximum if `max` is true.
#[inline]
pub(super) fn update_extreme<T: MinMax>(best: &mut Option<T>, found: T, max: bool) {
    *best = Some(match *best {
        Some(known) if max => known.greatest(found),
        Some(known) => known.least(found),
        None => found,
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nan_is_greater_than_every_number() {
        let mut best = Some(1.0);
        update_extreme(&mut best, f64::NAN, false);
        assert_eq!(best, Some(1.0));
        update_extreme(&mut best, f64::NAN, true);
        assert!(best.is_some_and(f64::is_nan));
        update_extreme(&mut best, 2.0, true);
        assert!(best.is_some_and(f64::is_nan));
        update_extreme(&mut best, 2.0, false);
        assert_eq!(best, Some(2.0));
    }

    #[test]
    fn large_unsigned_values_compare_correctly() {
        let mut kept = GroupValues::new(DataType::UBigInt);
        kept.resize(2);
        for (value, max) in [(5, true), (u64::MAX, true), (7, true)] {
            kept.update_extreme(0, &Value::UInt(value), max);
        }
        for value in [5, u64::MAX, 3, 4] {
            kept.update_extreme(1, &Value::UInt(value), false);
        }
        let GroupValues::Values(values) = kept else { panic!("they do not fit into longs") };
        assert_eq!(values, [Value::UInt(u64::MAX), Value::UInt(3)]);
    }
}
