//! Functions that expand JSON into rows. Each returns one column as a list, which `sql_query::compat` unnests.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, ListBuilder, StringBuilder};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;

use super::{array_elements, format_value, object_field, object_fields, wrong_json_type};
use crate::pg::batch_function::BatchFunction;
use crate::pg::scalar::{Cell, RowFunction, int, text};
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

/// The maximum number of array dimensions, as in PostgreSQL.
const DIMENSIONS_MAX: usize = 6;

/// Returns the functions that expand JSON into rows and columns.
pub(super) fn functions() -> Vec<ScalarUDF> {
    let columns = [
        RowFunction::new("pg_json_column", "tt", PgType::TEXT, |_, args| {
            Ok(record_field(args)?.map_or(Cell::Null, Cell::from))
        }),
        RowFunction::new("pg_json_column_text", "tt?i", PgType::TEXT, |_, args| {
            let Some(value) = record_field(args)?.and_then(|value| format_value(value, true)) else {
                return Ok(Cell::Null);
            };
            // Trailing spaces do not count toward the limit.
            if let Some(length) = args.get(2).map(int).transpose()?
                && value.trim_end_matches(' ').chars().count() as i64 > length
            {
                let name = text(&args[1])?;
                let error = error!(StringDataRightTruncation, "value of \"{name}\" is longer than {length} characters");
                return Err(to_datafusion(error));
            }
            Ok(value.into())
        }),
        RowFunction::new("pg_json_column_array", "ttb", PgType::TEXT, |_, args| {
            Ok(match record_field(args)? {
                Some(value) if value.starts_with('[') => array_literal(value, args[2] == Cell::Bool(true), 0).into(),
                other => other.and_then(|value| format_value(value, true)).map_or(Cell::Null, Cell::Text),
            })
        }),
    ];

    let lists = [
        BatchFunction::udf("pg_json_elements", json_list, |_, args, _, _| split_documents(&args[0], elements, false)),
        BatchFunction::udf("pg_json_elements_text", text_list, |_, args, _, _| {
            split_documents(&args[0], elements, true)
        }),
        BatchFunction::udf("pg_json_keys", text_list, |_, args, _, _| {
            split_documents(&args[0], |document| Ok(entries(document)?.0), true)
        }),
        BatchFunction::udf("pg_json_values", json_list, |_, args, _, _| {
            split_documents(&args[0], |document| Ok(entries(document)?.1), false)
        }),
        BatchFunction::udf("pg_json_values_text", text_list, |_, args, _, _| {
            split_documents(&args[0], |document| Ok(entries(document)?.1), true)
        }),
    ];

    columns.into_iter().map(RowFunction::udf).chain(lists).collect()
}

fn list_type(fields: &[FieldRef], element: PgType) -> Result<FieldRef> {
    let ([_], Some(array)) = (fields, element.array_type()) else { return plan_err!("expected one json argument") };
    Ok(Arc::new(field("items", array, true)))
}

fn text_list(fields: &[FieldRef]) -> Result<FieldRef> {
    list_type(fields, PgType::TEXT)
}

fn json_list(fields: &[FieldRef]) -> Result<FieldRef> {
    let is_jsonb = fields.first().is_some_and(|field| PgType::from_field(field) == PgType::JSONB);
    list_type(fields, if is_jsonb { PgType::JSONB } else { PgType::JSON })
}

fn elements(json: &str) -> Result<Vec<&str>> {
    array_elements(json).ok_or_else(|| wrong_json_type("extract elements from", json))
}

/// Returns the keys and the values of an object.
fn entries(json: &str) -> Result<(Vec<&str>, Vec<&str>)> {
    Ok(object_fields(json).ok_or_else(|| wrong_json_type("extract fields from", json))?.unzip())
}

/// Splits each JSON document with `parts`, which yields its array elements, object keys or object values, and returns
/// one list per document. With `as_text`, strings lose their quotes. A NULL document yields an empty list, and
/// therefore no rows.
fn split_documents(documents: &ArrayRef, parts: fn(&str) -> Result<Vec<&str>>, as_text: bool) -> Result<ArrayRef> {
    let mut lists = ListBuilder::new(StringBuilder::new());
    for document in cast(documents, &DataType::Utf8)?.as_string::<i32>() {
        let parts = document.map(parts).transpose()?.unwrap_or_default();
        lists.append_value(parts.into_iter().map(|part| format_value(part, as_text)));
    }
    Ok(Arc::new(lists.finish()))
}

/// Looks up the key `args[1]` in the JSON object `args[0]`, to fill one column of a function such as `json_to_record`.
/// Returns `None` if the key is missing or its value is null.
fn record_field(args: &[Cell]) -> Result<Option<&str>> {
    let json = text(&args[0])?;
    if object_fields(json).is_none() {
        return Err(wrong_json_type("build a record from", json));
    }
    Ok(object_field(json, text(&args[1])?).filter(|value| *value != "null"))
}

/// Converts a JSON array to an SQL array literal.
fn array_literal(json: &str, as_text: bool, depth: usize) -> String {
    if let Some(members) = array_elements(json).filter(|_| depth <= DIMENSIONS_MAX) {
        let members: Vec<_> = members.into_iter().map(|member| array_literal(member, as_text, depth + 1)).collect();
        return format!("{{{}}}", members.join(","));
    }
    match format_value(json, as_text).filter(|_| json != "null") {
        Some(value) => format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"")),
        None => "NULL".to_owned(),
    }
}
