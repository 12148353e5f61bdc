//! Holds a block's decoded columns while its rows are aggregated or filtered. Numbers are kept in buffers that the next
//! block reuses, and other types in Arrow arrays.
//!
//! Start reading at [`CellBuffer::read`] and [`ColumnView`].

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float32Array, Float64Array, Int64Array, UInt32Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{DataType as Arrow, Float32Type, Float64Type, Int64Type};
use model::scan::ColumnFilter;
use model::{DataType, Value};

use crate::Corrupt;
use crate::block::{ColumnMeta, Header};
use crate::codec::{CodedTexts, Number, NumberBuffer};
use crate::vnode::read::filter;
use crate::vnode::read::segment::ScanColumn;
use crate::vnode::values::value_at;
use crate::vnode::write::memtable::as_type;

/// A reusable buffer with the most recently decoded cells of one column.
#[derive(Default)]
pub(crate) struct CellBuffer {
    kind: Kind,
    longs: NumberBuffer<i64>,
    singles: NumberBuffer<f32>,
    doubles: NumberBuffer<f64>,
}

/// The location of the current values of a [`CellBuffer`]: in one of its numeric buffers, or in an Arrow array.
#[derive(Default)]
enum Kind {
    /// All cells are NULL.
    #[default]
    AllNull,
    Longs,
    Singles,
    Doubles,
    Array(ArrayRef),
}

/// A borrowed view of the decoded values of one column. In the numeric slices, the elements for NULL cells hold
/// arbitrary numbers.
#[derive(Clone, Copy)]
pub(crate) enum ColumnView<'a> {
    /// All cells are NULL.
    AllNull,
    /// Integers that fit in an `i64`, timestamps or dates, with their validity bitmap (`None` if all are valid).
    Longs(&'a [i64], Option<&'a BooleanBuffer>),
    Singles(&'a [f32], Option<&'a BooleanBuffer>),
    Doubles(&'a [f64], Option<&'a BooleanBuffer>),
    Array(&'a ArrayRef),
}

impl CellBuffer {
    /// Marks all cells as NULL, for a block that lacks the column.
    pub(crate) fn clear(&mut self) {
        self.kind = Kind::AllNull;
    }

    /// Decodes `rows` of a stored column from the bytes of its chunk.
    pub(crate) fn read(
        &mut self,
        header: &Header,
        column: &ColumnMeta,
        scan_column: &ScanColumn,
        chunk: &[u8],
        rows: Range<usize>,
    ) -> Result<(), Corrupt> {
        let stored = column.data_type;
        let now = scan_column.data_type;
        // The column may have been altered to a wider integer type since the block was written.
        if <i64 as Number>::supports(now) && (stored == now || <i64 as Number>::supports(stored) && now.is_integer()) {
            header.decode_numbers(column, chunk, rows, &mut self.longs)?;
            self.kind = Kind::Longs;
        } else if stored == now && <f32 as Number>::supports(now) {
            header.decode_numbers(column, chunk, rows, &mut self.singles)?;
            self.kind = Kind::Singles;
        } else if stored == now && <f64 as Number>::supports(now) {
            header.decode_numbers(column, chunk, rows, &mut self.doubles)?;
            self.kind = Kind::Doubles;
        } else {
            let (values, _) = header.decode_column(column, chunk, rows)?;
            self.kind = Kind::Array(as_type(&values, &scan_column.arrow));
        }
        Ok(())
    }

    /// Returns a view of the decoded cells.
    pub(crate) fn column(&self) -> ColumnView<'_> {
        match &self.kind {
            Kind::AllNull => ColumnView::AllNull,
            Kind::Longs => ColumnView::Longs(self.longs.values(), self.longs.valid()),
            Kind::Singles => ColumnView::Singles(self.singles.values(), self.singles.valid()),
            Kind::Doubles => ColumnView::Doubles(self.doubles.values(), self.doubles.valid()),
            Kind::Array(array) => ColumnView::from_array(array),
        }
    }
}

/// Widens integers, timestamps and dates to `Int64`, so that [`ColumnView::from_array`] treats them as numbers. Other
/// arrays are returned unchanged.
pub(crate) fn widen_to_i64(values: &ArrayRef, data_type: DataType) -> ArrayRef {
    if <i64 as Number>::supports(data_type) { as_type(values, &Arrow::Int64) } else { Arc::clone(values) }
}

impl<'a> ColumnView<'a> {
    /// Returns a view of an array. `Int64` and float arrays are exposed as slices of numbers.
    pub(crate) fn from_array(array: &'a ArrayRef) -> Self {
        let valid = array.nulls().filter(|nulls| nulls.null_count() > 0).map(NullBuffer::inner);
        match array.data_type() {
            Arrow::Int64 => Self::Longs(array.as_primitive::<Int64Type>().values(), valid),
            Arrow::Float32 => Self::Singles(array.as_primitive::<Float32Type>().values(), valid),
            Arrow::Float64 => Self::Doubles(array.as_primitive::<Float64Type>().values(), valid),
            _ => Self::Array(array),
        }
    }

    /// Returns the validity bitmap, or `None` if all cells have a value. It also returns `None` for
    /// [`ColumnView::AllNull`], which the caller must handle separately.
    pub(crate) fn valid(self) -> Option<&'a BooleanBuffer> {
        match self {
            Self::AllNull => None,
            Self::Longs(_, valid) | Self::Singles(_, valid) | Self::Doubles(_, valid) => valid,
            Self::Array(array) => array.nulls().filter(|nulls| nulls.null_count() > 0).map(|nulls| nulls.inner()),
        }
    }

    /// Replaces the validity bitmap of numbers. It does not apply to an [`ColumnView::Array`].
    pub(crate) fn with_valid(self, valid: &'a BooleanBuffer) -> Self {
        match self {
            Self::Longs(values, _) => Self::Longs(values, Some(valid)),
            Self::Singles(values, _) => Self::Singles(values, Some(valid)),
            Self::Doubles(values, _) => Self::Doubles(values, Some(valid)),
            Self::AllNull | Self::Array(_) => self,
        }
    }

    /// Copies the cells of `rows` into an array. Returns `None` if the whole column is NULL.
    pub(crate) fn gather(self, rows: &UInt32Array) -> Option<ArrayRef> {
        let positions = || rows.values().iter().map(|row| *row as usize);
        let nulls = self.valid().map(|valid| positions().map(|row| valid.value(row)).collect());
        Some(match self {
            Self::AllNull => return None,
            Self::Longs(values, _) => {
                Arc::new(Int64Array::new(positions().map(move |row| values[row]).collect(), nulls))
            }
            Self::Singles(values, _) => {
                Arc::new(Float32Array::new(positions().map(move |row| values[row]).collect(), nulls))
            }
            Self::Doubles(values, _) => {
                Arc::new(Float64Array::new(positions().map(move |row| values[row]).collect(), nulls))
            }
            Self::Array(array) => arrow::compute::take(array, rows, None).expect("the rows are in the array"),
        })
    }

    /// Returns `rows` cells as entries of a dictionary. The column must pass [`model::aggregate::supports_grouping`].
    pub(crate) fn encode(self, rows: usize) -> CodedTexts {
        match self {
            Self::Longs(values, valid) => CodedTexts::from_integers(values, valid),
            Self::Array(array) if let Some(texts) = array.as_string_opt() => CodedTexts::from_array(texts),
            Self::Array(array) => ColumnView::from_array(&as_type(array, &Arrow::Int64)).encode(rows),
            _ => CodedTexts::from_integers(&vec![0; rows], Some(&BooleanBuffer::new_unset(rows))),
        }
    }

    /// Returns the integer or time in `row`, or `None` for NULL.
    #[inline]
    pub(crate) fn integer(self, row: usize) -> Option<i64> {
        let Self::Longs(values, valid) = self else { return None };
        valid.is_none_or(|valid| valid.value(row)).then(|| values[row])
    }

    /// Returns whether the cell in `row` has a value.
    pub(crate) fn is_valid(self, row: usize) -> bool {
        !matches!(self, Self::AllNull) && self.valid().is_none_or(|valid| valid.value(row))
    }

    /// Returns a bitmap of those of the `rows` cells that satisfy a condition.
    pub(crate) fn mask(self, condition: &ColumnFilter, rows: usize, data_type: DataType) -> BooleanBuffer {
        match self {
            Self::AllNull if condition.accepts_null() => BooleanBuffer::new_set(rows),
            Self::AllNull => BooleanBuffer::new_unset(rows),
            Self::Longs(longs, valid) if let Some(values) = filter::as_long_list(condition) => {
                filter::mask_listed_integers(values, longs, valid)
            }
            Self::Longs(longs, valid) => {
                filter::apply_test(condition, rows, valid, |range| filter::mask_signed(range, longs))
            }
            Self::Singles(singles, valid) => {
                filter::apply_test(condition, rows, valid, |range| filter::mask_floats(range, singles))
            }
            Self::Doubles(doubles, valid) => {
                filter::apply_test(condition, rows, valid, |range| filter::mask_floats(range, doubles))
            }
            Self::Array(array) => filter::mask(condition, array, data_type),
        }
    }

    /// Returns the cell in `row` as a value of `data_type`.
    pub(crate) fn value(self, row: usize, data_type: DataType) -> Value {
        if !self.is_valid(row) {
            return Value::Null;
        }
        match self {
            Self::AllNull => Value::Null,
            Self::Longs(longs, _) => integer_value(longs[row], data_type),
            Self::Singles(singles, _) => Value::Float(f64::from(singles[row])),
            Self::Doubles(doubles, _) => Value::Float(doubles[row]),
            Self::Array(array) => value_at(array, row, data_type),
        }
    }
}

/// Converts a decoded integer to a signed or unsigned value, as `data_type` requires.
pub(crate) fn integer_value(value: i64, data_type: DataType) -> Value {
    match data_type {
        DataType::UTinyInt | DataType::USmallInt | DataType::UInt => Value::UInt(value as u64),
        _ => Value::Int(value),
    }
}
