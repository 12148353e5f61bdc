//! Exact statistics of each column of a block, which allow skipping the block or aggregating it without decoding.

use std::cmp::Ordering;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::ArrowNativeType;
use model::float_sum::CompensatedSum;
use model::{DataType, TimeRange, Value, binary_types, text_types, timestamp_types};

use crate::codec::{native_values, valid_cells};

/// The maximum length of a text or binary value that is stored in statistics.
const TEXT_BYTES_MAX: usize = 32;
/// The same for a value that many rows of a block share, such as the uuid of a device.
const CONSTANT_BYTES_MAX: usize = 256;

/// The statistics of one column of a block.
///
/// They describe only the rows of this block. Before answering a query from them, the caller must check that no
/// tombstone, other run or memtable row affects these rows, and that [`Statistics::is_complete`] holds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Statistics {
    /// The number of cells that have a non-NULL value.
    pub count: u32,
    /// The number of cells that were explicitly set to NULL.
    pub nulls: u32,
    /// The number of cells that the writes in this block left out. Their values may be in an older run (sorted file).
    pub absent: u32,
    /// Whether some value is NaN. NaN is left out of `min` and `max`, not of `sum`.
    pub nan: bool,
    /// The smallest value; floats use the total order of IEEE 754. `None` if there is no value, or it is too long to
    /// store.
    pub min: Option<Value>,
    /// The largest value. It is `None` exactly when `min` is.
    pub max: Option<Value>,
    /// The sum of the values. `None` if the type has no sum (text, time, bytes), or a DECIMAL sum overflows.
    pub sum: Option<Sum>,
    /// The cell in the block's first row, or [`Value::Null`] if that is NULL or absent. `None` if the block has several
    /// series, or the value is too long to store.
    pub first: Option<Value>,
    /// The column's value in the block's last row, or [`Value::Null`] if it has none there. `None` if the block has
    /// several series, or the value is too long to store.
    pub last: Option<Value>,
}

impl Statistics {
    /// Returns the range and the number of the values, if they are signed integers or times.
    pub(crate) const fn integer_bounds(&self) -> Option<(TimeRange, usize)> {
        let (Some(Value::Int(min)), Some(Value::Int(max))) = (&self.min, &self.max) else { return None };
        Some((TimeRange { min: *min, max: *max }, self.count as usize))
    }

    /// Returns whether every row of the block wrote this column. If not, older data may supply values that these
    /// statistics do not include.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.absent == 0
    }
}

impl super::Header {
    /// Returns the value that a column has in all rows, if that is known. An absent cell counts as NULL.
    pub(crate) fn find_constant(&self, column: model::ColumnId) -> Option<&Value> {
        let Some(statistics) =
            self.column(column).map(|stored| &stored.statistics).filter(|statistics| statistics.count > 0)
        else {
            return Some(&Value::Null);
        };
        statistics
            .min
            .as_ref()
            .filter(|_| statistics.count as usize == self.rows && !statistics.nan && statistics.min == statistics.max)
    }

    /// Returns the range of a column of signed integers or times, and the number of its values.
    pub(crate) fn find_bounds(&self, column: model::ColumnId) -> (TimeRange, usize) {
        self.column(column).and_then(|stored| stored.statistics.integer_bounds()).unwrap_or((TimeRange::NONE, 0))
    }
}

/// The sum of a column's values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Sum {
    /// The exact sum of integers, of booleans (the number of true values), or of the unscaled digits of DECIMAL values.
    Int(i128),
    /// The sum of floats, added in row order.
    Float(CompensatedSum),
}

/// Computes the statistics of one column. `single` is true if all rows belong to one series.
pub(super) fn compute(
    values: &ArrayRef,
    data_type: DataType,
    absent: Option<&BooleanBuffer>,
    single: bool,
) -> Statistics {
    let valid = valid_cells(values, absent);
    let rows = values.len();
    let count = valid.as_ref().map_or(rows, BooleanBuffer::count_set_bits);
    let absent = absent.map_or(0, BooleanBuffer::count_set_bits);
    let mut statistics = Statistics {
        count: count as u32,
        nulls: (rows - count - absent) as u32,
        absent: absent as u32,
        ..Statistics::default()
    };

    let mut collector = StatisticsCollector { values, valid, single, statistics: &mut statistics };
    match data_type {
        timestamp_types!() | DataType::Time(_) => collector.add_integers(false, |v: i64| Value::Int(v), i128::from),
        DataType::Date => collector.add_integers(false, |v: i32| Value::Int(i64::from(v)), i128::from),
        DataType::TinyInt => collector.add_integers(true, |v: i8| Value::Int(i64::from(v)), i128::from),
        DataType::SmallInt => collector.add_integers(true, |v: i16| Value::Int(i64::from(v)), i128::from),
        DataType::Int => collector.add_integers(true, |v: i32| Value::Int(i64::from(v)), i128::from),
        DataType::BigInt => collector.add_integers(true, |v: i64| Value::Int(v), i128::from),
        DataType::UTinyInt => collector.add_integers(true, |v: u8| Value::UInt(u64::from(v)), i128::from),
        DataType::USmallInt => collector.add_integers(true, |v: u16| Value::UInt(u64::from(v)), i128::from),
        DataType::UInt => collector.add_integers(true, |v: u32| Value::UInt(u64::from(v)), i128::from),
        DataType::UBigInt => collector.add_integers(true, |v: u64| Value::UInt(v), i128::from),
        DataType::Decimal(..) => collector.add_integers(true, Value::Decimal, |v: i128| v),
        DataType::Float | DataType::UnsizedFloat => collector.add_floats(|v: f32| f64::from(v)),
        DataType::Double => collector.add_floats(|v: f64| v),
        // Intervals do not sort by their fields, so they have no minimum and maximum.
        DataType::Interval(..) => {}
        DataType::Bool => collector.add_bools(),
        text_types!() => {
            let texts = values.as_string::<i32>();
            collector.add_strings(|row| texts.value(row).as_bytes(), |row| Value::Text(texts.value(row).to_owned()));
        }
        binary_types!() => {
            let blobs = values.as_binary::<i32>();
            collector.add_strings(|row| blobs.value(row), |row| Value::Bytes(blobs.value(row).to_vec()));
        }
    }
    statistics
}

/// The cells of a column whose statistics are being computed.
struct StatisticsCollector<'a> {
    values: &'a ArrayRef,
    valid: Option<BooleanBuffer>,
    single: bool,
    statistics: &'a mut Statistics,
}

impl StatisticsCollector<'_> {
    /// Calls `each` with every row that has a value, in order.
    fn for_each_valid(&self, mut each: impl FnMut(usize)) {
        match &self.valid {
            None => (0..self.values.len()).for_each(each),
            Some(valid) => valid.set_indices().for_each(&mut each),
        }
    }

    /// Stores the column's first and last cell in the statistics, if the block has only one series. `value` returns the
    /// value of a row, or `None` if it is too long to store.
    fn record_first_last(&mut self, value: impl Fn(usize) -> Option<Value>) {
        let rows = self.values.len();
        if !self.single || rows == 0 {
            return;
        }
        let cell = |row: usize| match &self.valid {
            Some(valid) if !valid.value(row) => Some(Value::Null),
            _ => value(row),
        };
        self.statistics.first = cell(0);
        self.statistics.last = cell(rows - 1);
    }

    fn add_integers<T: ArrowNativeType + Ord>(
        &mut self,
        summed: bool,
        value: impl Fn(T) -> Value,
        widen: impl Fn(T) -> i128,
    ) {
        let all = native_values::<T>(self.values);
        let mut range: Option<(T, T)> = None;
        let mut sum = Some(0_i128);
        self.for_each_valid(|row| {
            let value = all[row];
            range = Some(range.map_or((value, value), |(min, max)| (min.min(value), max.max(value))));
            sum = sum.and_then(|sum| sum.checked_add(widen(value)));
        });
        self.statistics.min = range.map(|(min, _)| value(min));
        self.statistics.max = range.map(|(_, max)| value(max));
        self.statistics.sum = sum.filter(|_| summed).map(Sum::Int);
        self.record_first_last(|row| Some(value(all[row])));
    }

    fn add_floats<T: ArrowNativeType>(&mut self, widen: impl Fn(T) -> f64) {
        let all = native_values::<T>(self.values);
        let mut range: Option<(f64, f64)> = None;
        let mut sum = CompensatedSum::default();
        let mut nan = false;
        self.for_each_valid(|row| {
            let value = widen(all[row]);
            sum.add(value);
            if value.is_nan() {
                nan = true;
                return;
            }
            let (min, max) = range.unwrap_or((value, value));
            let less = |a: f64, b: f64| if a.total_cmp(&b) == Ordering::Less { a } else { b };
            let more = |a: f64, b: f64| if a.total_cmp(&b) == Ordering::Greater { a } else { b };
            range = Some((less(value, min), more(value, max)));
        });
        self.statistics.nan = nan;
        self.statistics.min = range.map(|(min, _)| Value::Float(min));
        self.statistics.max = range.map(|(_, max)| Value::Float(max));
        self.statistics.sum = Some(Sum::Float(sum));
        self.record_first_last(|row| Some(Value::Float(widen(all[row]))));
    }

    fn add_bools(&mut self) {
        let all = self.values.as_boolean().values();
        let mut trues = 0;
        self.for_each_valid(|row| trues += u32::from(all.value(row)));
        if self.statistics.count > 0 {
            self.statistics.min = Some(Value::Bool(trues == self.statistics.count));
            self.statistics.max = Some(Value::Bool(trues > 0));
        }
        self.statistics.sum = Some(Sum::Int(i128::from(trues)));
        self.record_first_last(|row| Some(Value::Bool(all.value(row))));
    }

    fn add_strings<'b>(&mut self, bytes: impl Fn(usize) -> &'b [u8], value: impl Fn(usize) -> Value) {
        let mut range: Option<(usize, usize)> = None;
        self.for_each_valid(|row| {
            let (mut min, mut max) = range.unwrap_or((row, row));
            if bytes(row) < bytes(min) {
                min = row;
            }
            if bytes(row) > bytes(max) {
                max = row;
            }
            range = Some((min, max));
        });
        let kept = |row: usize| (bytes(row).len() <= TEXT_BYTES_MAX).then(|| value(row));
        let is_constant = |min: usize, max: usize| {
            min == max && bytes(min).len() <= CONSTANT_BYTES_MAX.min(self.statistics.count as usize)
        };
        (self.statistics.min, self.statistics.max) = range
            .and_then(
                |(min, max)| {
                    if is_constant(min, max) { Some((value(min), value(max))) } else { kept(min).zip(kept(max)) }
                },
            )
            .unzip();
        self.record_first_last(kept);
    }
}
