//! DESCRIBE: the columns and tags of a table or a view, as TDengine prints them.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int32Array, RecordBatch, StringArray};
use arrow::datatypes::{Field, Schema};
use model::schema::{Column, Relation, Table};
use model::{DataType, Error, Result};

use syntax::pgtype::OutputColumn;

/// Returns the result of DESCRIBE: one row of `field, type, length, note, encode, compress, level` for each column and
/// tag. A child table shows the tags of its super table.
///
/// # Errors
///
/// Internal errors only.
pub fn describe(table: &Table) -> Result<RecordBatch> {
    let relation = match table {
        Table::Relation(relation) => relation,
        Table::Child(child) => &child.parent,
    };
    let columns = relation.columns.iter().map(|column| (column, column_note(relation, column)));
    let columns_and_tags: Vec<_> = columns.chain(relation.tags.iter().map(|tag| (tag, "TAG"))).collect();
    let text = |value_of: &dyn Fn(&Column) -> Option<String>| {
        Arc::new(columns_and_tags.iter().map(|(column, _)| value_of(column)).collect::<StringArray>()) as ArrayRef
    };
    let lengths = columns_and_tags.iter().map(|(column, _)| i32::try_from(column.data_type.length()).ok());
    let notes: StringArray = columns_and_tags.iter().map(|(_, note)| Some(*note)).collect();
    let series = relation.is_time_series();
    let or = |given: &Option<String>, column: &Column, default: fn(DataType) -> &'static str| {
        let is_tag = relation.tags.iter().any(|tag| tag.id == column.id);
        given.clone().or_else(|| (series && !is_tag).then(|| default(column.data_type).to_owned()))
    };
    let arrays = vec![
        text(&|column| Some(column.name.clone())),
        text(&|column| Some(column.data_type.name().to_owned())),
        Arc::new(lengths.collect::<Int32Array>()) as ArrayRef,
        Arc::new(notes) as ArrayRef,
        text(&|column| or(&column.compression.encode, column, default_encode)),
        text(&|column| or(&column.compression.compress, column, |_| "lz4")),
        text(&|column| or(&column.compression.level, column, |_| "medium")),
    ];
    name_columns(arrays)
}

/// Returns the result of DESCRIBE for a query: one row of `field, type, length, note` for each output column. Types
/// that cannot be stored in a table are shown with their PostgreSQL names.
pub fn describe_outputs(columns: &[(&OutputColumn, Option<DataType>)], note: &str) -> Result<RecordBatch> {
    let types =
        columns.iter().map(|(column, data_type)| data_type.map_or(column.pg_type.name, DataType::name).to_uppercase());
    let lengths = columns.iter().map(|(_, data_type)| i32::try_from(data_type.map_or(0, DataType::length)).ok());
    name_columns(vec![
        Arc::new(StringArray::from_iter_values(columns.iter().map(|(column, _)| &column.name))),
        Arc::new(StringArray::from_iter_values(types)),
        Arc::new(lengths.collect::<Int32Array>()),
        Arc::new(StringArray::from(vec![note; columns.len()])),
    ])
}

fn name_columns(arrays: Vec<ArrayRef>) -> Result<RecordBatch> {
    let names = ["field", "type", "length", "note", "encode", "compress", "level"];
    let fields = names.iter().zip(&arrays).map(|(name, array)| Field::new(*name, array.data_type().clone(), true));
    RecordBatch::try_new(Arc::new(Schema::new(fields.collect::<Vec<_>>())), arrays).map_err(Error::internal)
}

fn column_note(relation: &Relation, column: &Column) -> &'static str {
    match column.id {
        model::ColumnId::SECOND_KEY => "COMPOSITE KEY",
        id if relation.primary_key.contains(&id) => "PRIMARY KEY",
        _ => "",
    }
}

/// Returns the encoding that TDengine shows for a column without an ENCODE clause.
fn default_encode(data_type: DataType) -> &'static str {
    match data_type {
        DataType::Timestamp | DataType::BigInt | DataType::UBigInt => "delta-i",
        DataType::Bool => "bit-packing",
        DataType::Float | DataType::Double => "delta-d",
        data_type if data_type.is_text() => "disabled",
        DataType::Varbinary(_) | DataType::Geometry(_) | DataType::Decimal(..) => "disabled",
        _ => "simple8b",
    }
}
