//! Holds a block's decoded columns while its rows are aggregated or filtered. Numbers are kept in buffers that the next
//! block reuses, and other types in Arrow arrays.
//!
//! Start reading at [`Cells::read`] and [`Column`].

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{DataType as Arrow, Float32Type, Float64Type, Int64Type};
use model::scan::ColumnFilter;
use model::{DataType, Value};

use crate::Corrupt;
use crate::block::{ColumnMeta, Header};
use crate::codec::{Number, Numbers};
use crate::vnode::read::filter;
use crate::vnode::read::segment::WantedColumn;
use crate::vnode::values::value_at;
use crate::vnode::write::memtable::as_type;

/// A reusable buffer with the most recently decoded cells of one column.
#[derive(Default)]
pub(crate) struct Cells {
    kind: Kind,
    longs: Numbers<i64>,
    singles: Numbers<f32>,
    doubles: Numbers<f64>,
}

/// Indicates where a [`Cells`] buffer currently holds its values.
#[derive(Default)]
enum Kind {
    /// All cells are NULL.
    #[default]
    Nothing,
    Longs,
    Singles,
    Doubles,
    Array(ArrayRef),
}

/// A borrowed view of the cells of one column. The number in a cell without a value is arbitrary.
#[derive(Clone, Copy)]
pub(crate) enum Column<'a> {
    /// All cells are NULL.
    Nothing,
    /// Integers that fit in an `i64`, timestamps or dates, with their validity bitmap (`None` if all are valid).
    Longs(&'a [i64], Option<&'a BooleanBuffer>),
    Singles(&'a [f32], Option<&'a BooleanBuffer>),
    Doubles(&'a [f64], Option<&'a BooleanBuffer>),
    Array(&'a ArrayRef),
}

impl Cells {
    /// Marks all cells as NULL, for a block that lacks the column.
    pub(crate) fn clear(&mut self) {
        self.kind = Kind::Nothing;
    }

    /// Decodes `rows` of a stored column from the bytes of its chunk.
    pub(crate) fn read(
        &mut self,
        header: &Header,
        column: &ColumnMeta,
        wanted: &WantedColumn,
        chunk: &[u8],
        rows: Range<usize>,
    ) -> Result<(), Corrupt> {
        let (stored, now) = (column.data_type, wanted.data_type);
        // The column may have been altered to a wider integer type since the block was written.
        if <i64 as Number>::holds(now) && (stored == now || <i64 as Number>::holds(stored) && now.is_whole()) {
            header.decode_numbers(column, chunk, rows, &mut self.longs)?;
            self.kind = Kind::Longs;
        } else if stored == now && <f32 as Number>::holds(now) {
            header.decode_numbers(column, chunk, rows, &mut self.singles)?;
            self.kind = Kind::Singles;
        } else if stored == now && <f64 as Number>::holds(now) {
            header.decode_numbers(column, chunk, rows, &mut self.doubles)?;
            self.kind = Kind::Doubles;
        } else {
            let (values, _) = header.decode_column(column, chunk, rows)?;
            self.kind = Kind::Array(as_type(&values, &wanted.arrow));
        }
        Ok(())
    }

    /// Returns a view of the decoded cells.
    pub(crate) fn column(&self) -> Column<'_> {
        match &self.kind {
            Kind::Nothing => Column::Nothing,
            Kind::Longs => Column::Longs(self.longs.values(), self.longs.valid()),
            Kind::Singles => Column::Singles(self.singles.values(), self.singles.valid()),
            Kind::Doubles => Column::Doubles(self.doubles.values(), self.doubles.valid()),
            Kind::Array(array) => Column::of(array),
        }
    }
}

/// Widens integers, timestamps and dates to `Int64`, so that [`Column::of`] treats them as numbers. Other arrays are
/// returned unchanged.
pub(crate) fn wide(values: &ArrayRef, data_type: DataType) -> ArrayRef {
    if <i64 as Number>::holds(data_type) { as_type(values, &Arrow::Int64) } else { Arc::clone(values) }
}

impl<'a> Column<'a> {
    /// Returns a view of an array. `Int64` and float arrays are exposed as slices of numbers.
    pub(crate) fn of(array: &'a ArrayRef) -> Self {
        let valid = array.nulls().filter(|nulls| nulls.null_count() > 0).map(NullBuffer::inner);
        match array.data_type() {
            Arrow::Int64 => Self::Longs(array.as_primitive::<Int64Type>().values(), valid),
            Arrow::Float32 => Self::Singles(array.as_primitive::<Float32Type>().values(), valid),
            Arrow::Float64 => Self::Doubles(array.as_primitive::<Float64Type>().values(), valid),
            _ => Self::Array(array),
        }
    }

    /// Returns the validity bitmap, or `None` if all cells have a value. It also returns `None` for
    /// [`Column::Nothing`], which the caller must handle separately.
    pub(crate) fn valid(self) -> Option<&'a BooleanBuffer> {
        match self {
            Self::Nothing => None,
            Self::Longs(_, valid) | Self::Singles(_, valid) | Self::Doubles(_, valid) => valid,
            Self::Array(array) => array.nulls().filter(|nulls| nulls.null_count() > 0).map(|nulls| nulls.inner()),
        }
    }

    /// Returns whether the cell in `row` has a value.
    pub(crate) fn has(self, row: usize) -> bool {
        !matches!(self, Self::Nothing) && self.valid().is_none_or(|valid| valid.value(row))
    }

    /// Returns a bitmap of the cells that satisfy a condition, or `None` if the whole column is NULL.
    pub(crate) fn mask(self, condition: &ColumnFilter, data_type: DataType) -> Option<BooleanBuffer> {
        let found = match self {
            Self::Nothing => return None,
            Self::Longs(longs, _) => filter::longs(condition, longs),
            Self::Singles(singles, _) => filter::floats(condition, singles),
            Self::Doubles(doubles, _) => filter::floats(condition, doubles),
            Self::Array(array) => return Some(filter::mask(condition, array, data_type)),
        };
        Some(match self.valid() {
            Some(valid) => &found & valid,
            None => found,
        })
    }

    /// Returns the cell in `row` as a value of `data_type`.
    pub(crate) fn value(self, row: usize, data_type: DataType) -> Value {
        if !self.has(row) {
            return Value::Null;
        }
        match self {
            Self::Nothing => Value::Null,
            Self::Longs(longs, _) => whole(longs[row], data_type),
            Self::Singles(singles, _) => Value::Float(f64::from(singles[row])),
            Self::Doubles(doubles, _) => Value::Float(doubles[row]),
            Self::Array(array) => value_at(array, row, data_type),
        }
    }
}

/// Converts a decoded integer to a signed or unsigned value, as `data_type` requires.
pub(crate) fn whole(value: i64, data_type: DataType) -> Value {
    match data_type {
        DataType::UTinyInt | DataType::USmallInt | DataType::UInt => Value::UInt(value as u64),
        _ => Value::Int(value),
    }
}
