//! Collects the rows of system tables, with values given by column name, and converts them to Arrow.

use std::sync::Arc;

use arrow::array::{
    ArrayBuilder, ArrayRef, BooleanBuilder, Date32Builder, Float32Builder, Float64Builder, Int16Builder, Int32Builder,
    Int64Builder, IntervalMonthDayNanoBuilder, ListBuilder, RecordBatch, StringBuilder, TimestampMicrosecondBuilder,
    new_null_array,
};
use arrow::datatypes::{DataType, FieldRef, IntervalMonthDayNano, IntervalUnit};
use model::chunk::DAY_US;
use model::{Error, Result};

use super::filters::EqualityFilters;
use super::relations::SystemRelation;

/// One value of a system table.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell {
    /// NULL.
    Null,
    /// A boolean.
    Bool(bool),
    /// Any integer, oid, timestamp (microseconds since the epoch) or interval (microseconds).
    Int(i64),
    /// A float4 or float8.
    Float(f64),
    /// A value of any text type.
    Text(String),
    /// An array or vector of integers.
    Ints(Vec<i64>),
    /// An array of texts.
    Texts(Vec<String>),
}

impl From<bool> for Cell {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<&str> for Cell {
    fn from(value: &str) -> Self {
        Self::Text(value.to_owned())
    }
}

impl From<String> for Cell {
    fn from(value: String) -> Self {
        Self::Text(value)
    }
}

impl From<&String> for Cell {
    fn from(value: &String) -> Self {
        Self::Text(value.clone())
    }
}

impl From<Vec<i64>> for Cell {
    fn from(value: Vec<i64>) -> Self {
        Self::Ints(value)
    }
}

macro_rules! from_int {
    ($($int:ty)+) => { $(impl From<$int> for Cell {
        fn from(value: $int) -> Self {
            Self::Int(i64::from(value))
        }
    })+ };
}
from_int!(i64 i32 i16 u32 u16 u8 i8);

impl<T: Into<Self>> From<Option<T>> for Cell {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

/// Converts milliseconds since the epoch to a timestamp cell.
#[must_use]
pub fn timestamp_cell(ms: i64) -> Cell {
    Cell::Int(ms.saturating_mul(1000))
}

/// A builder for the rows of one system relation.
pub struct RowsBuilder {
    relation: &'static SystemRelation,
    columns: Vec<Vec<Cell>>,
    count: usize,
    filters: EqualityFilters,
}

impl RowsBuilder {
    /// Creates an empty builder for `relation`.
    #[must_use]
    pub fn new(relation: &'static SystemRelation) -> Self {
        let columns = relation.columns.iter().map(|_| Vec::new()).collect();
        Self { relation, columns, count: 0, filters: EqualityFilters::default() }
    }

    pub(super) fn with_filters(self, filters: EqualityFilters) -> Self {
        Self { filters, ..self }
    }

    /// Returns the filters of the query. Rows that they reject need not be added.
    pub(super) fn filters(&self) -> &EqualityFilters {
        &self.filters
    }

    /// Returns the relation that the rows belong to.
    #[must_use]
    pub fn relation(&self) -> &'static SystemRelation {
        self.relation
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Adds one row. Omitted columns get NULL, or the zero value of their type if they are not nullable.
    ///
    /// # Panics
    ///
    /// If a name is not a column of the relation, which is a bug in the caller.
    pub fn add<'a>(&mut self, cells: impl IntoIterator<Item = (&'a str, Cell)>) {
        for (name, cell) in cells {
            let at = self.relation.columns.iter().position(|column| column.name == name);
            let at = at.unwrap_or_else(|| panic!("{} has no column {name}", self.relation.name));
            self.columns[at].truncate(self.count);
            self.columns[at].push(cell);
        }
        self.count += 1;
        for (column, definition) in self.columns.iter_mut().zip(&self.relation.columns) {
            if column.len() < self.count {
                column.push(if definition.not_null { zero_value(&definition.pg_type.arrow()) } else { Cell::Null });
            }
        }
    }

    /// Adds a row whose cells are in column order.
    pub fn push(&mut self, cells: Vec<Cell>) {
        debug_assert_eq!(cells.len(), self.columns.len(), "{}", self.relation.name);
        for (column, cell) in self.columns.iter_mut().zip(cells) {
            column.push(cell);
        }
        self.count += 1;
    }

    /// Converts all rows into one batch.
    ///
    /// # Errors
    ///
    /// An internal error if a cell does not match its column's type.
    pub fn finish(self) -> Result<RecordBatch> {
        let fields = self.relation.arrow.fields();
        let arrays: Result<Vec<_>> =
            fields.iter().zip(&self.columns).map(|(field, cells)| build_array(field, cells)).collect();
        let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(self.count));
        RecordBatch::try_new_with_options(self.relation.arrow.clone(), arrays?, &options)
            .map_err(|error| Error::internal(format!("{}: {error}", self.relation.name)))
    }
}

fn zero_value(data_type: &DataType) -> Cell {
    match data_type {
        DataType::Boolean => Cell::Bool(false),
        DataType::Utf8 => Cell::Text(String::new()),
        DataType::Float32 | DataType::Float64 => Cell::Float(0.0),
        DataType::List(_) => Cell::Ints(Vec::new()),
        _ => Cell::Int(0),
    }
}

/// Converts `cells` into an Arrow array of the type of `field`.
pub fn build_array(field: &FieldRef, cells: &[Cell]) -> Result<ArrayRef> {
    macro_rules! build {
        ($builder:expr, $($pattern:pat => $value:expr),+) => {{
            let mut builder = $builder;
            for cell in cells {
                match cell {
                    Cell::Null => builder.append_null(),
                    $($pattern => builder.append_value($value),)+
                    other => return Err(type_mismatch(field, other)),
                }
            }
            Arc::new(builder.finish()) as ArrayRef
        }};
    }
    Ok(match field.data_type() {
        DataType::Boolean => build!(BooleanBuilder::new(), Cell::Bool(value) => *value),
        DataType::Int16 => build!(Int16Builder::new(), Cell::Int(value) => narrow_integer(field, *value)?),
        DataType::Int32 => build!(Int32Builder::new(), Cell::Int(value) => narrow_integer(field, *value)?),
        DataType::Int64 => build!(Int64Builder::new(), Cell::Int(value) => *value),
        DataType::Float32 => build!(Float32Builder::new(), Cell::Float(value) => *value as f32),
        DataType::Float64 => build!(Float64Builder::new(), Cell::Float(value) => *value),
        DataType::Utf8 => build!(StringBuilder::new(), Cell::Text(value) => value),
        DataType::Timestamp(_, _) => build!(
            TimestampMicrosecondBuilder::new().with_data_type(field.data_type().clone()),
            Cell::Int(value) => *value
        ),
        DataType::Date32 => build!(Date32Builder::new(), Cell::Int(value) => narrow_integer(field, *value)?),
        DataType::Interval(IntervalUnit::MonthDayNano) => build!(
            IntervalMonthDayNanoBuilder::new(),
            Cell::Int(micros) => IntervalMonthDayNano::new(0, (micros / DAY_US) as i32, micros % DAY_US * 1000)
        ),
        DataType::List(item) => build_list_array(field, item, cells)?,
        other if cells.iter().all(|cell| *cell == Cell::Null) => new_null_array(other, cells.len()),
        _ => return Err(type_mismatch(field, &cells[0])),
    })
}

fn build_list_array(field: &FieldRef, item: &FieldRef, cells: &[Cell]) -> Result<ArrayRef> {
    // `put` appends the items of one cell, and returns false if the cell has another type.
    fn fill<B: ArrayBuilder>(
        field: &FieldRef,
        item: &FieldRef,
        cells: &[Cell],
        builder: B,
        mut put: impl FnMut(&mut B, &Cell) -> Result<bool>,
    ) -> Result<ArrayRef> {
        let mut list = ListBuilder::new(builder).with_field(Arc::clone(item));
        for cell in cells {
            if *cell == Cell::Null {
                list.append_null();
            } else if put(list.values(), cell)? {
                list.append(true);
            } else {
                return Err(type_mismatch(field, cell));
            }
        }
        Ok(Arc::new(list.finish()))
    }

    macro_rules! ints {
        ($builder:ty) => {
            fill(field, item, cells, <$builder>::new(), |builder, cell| {
                let Cell::Ints(values) = cell else { return Ok(false) };
                for value in values {
                    builder.append_value(narrow_integer(field, *value)?);
                }
                Ok(true)
            })
        };
    }

    match item.data_type() {
        DataType::Int16 => ints!(Int16Builder),
        DataType::Int32 => ints!(Int32Builder),
        DataType::Int64 => ints!(Int64Builder),
        DataType::Utf8 => fill(field, item, cells, StringBuilder::new(), |builder, cell| {
            match cell {
                Cell::Texts(values) => values.iter().for_each(|value| builder.append_value(value)),
                Cell::Ints(values) if values.is_empty() => {}
                _ => return Ok(false),
            }
            Ok(true)
        }),
        _ if cells.iter().all(|cell| *cell == Cell::Null) => Ok(new_null_array(field.data_type(), cells.len())),
        _ => Err(type_mismatch(field, &cells[0])),
    }
}

fn narrow_integer<T: TryFrom<i64>>(field: &FieldRef, value: i64) -> Result<T> {
    T::try_from(value).map_err(|_| Error::internal(format!("{value} does not fit into system column {}", field.name())))
}

fn type_mismatch(field: &FieldRef, cell: &Cell) -> Error {
    Error::internal(format!("system column {} cannot hold {cell:?}", field.name()))
}
