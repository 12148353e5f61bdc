//! The errors for violated constraints. They have PostgreSQL's form, because ORMs parse them.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::ScalarValue;
use model::error::Subject;
use model::schema::Column;
use model::schema::property::IndexKey;
use model::{Error, error};

use super::keys::{KeyConstraint, KeySet};
use sql_context::catalogs::names::quote_ident;
use sql_context::plain_table::{PlainTable, row_values};
use syntax::literal::to_query_array;
use syntax::pgvalue::scalar_text;

/// The most characters of one value that an error shows.
const VALUE_CHARS_MAX: usize = 256;

pub(super) fn check_violation(table: &PlainTable, name: &str, rows: &RecordBatch, row: usize) -> Error {
    let values: Vec<_> = row_values(rows).iter().flat_map(|array| ScalarValue::try_from_array(array, row)).collect();
    let values = format_values(table, &values, table.relation.columns.iter().map(Some));
    error!(CheckViolation, "new row for relation \"{}\" violates check constraint \"{name}\"", table_name(table))
        .with_detail(format!("Failing row contains ({values})."))
        .with_subject(subject(table, name))
}

pub(super) fn duplicate_key(unique: &KeyConstraint, keys: &KeySet) -> Error {
    error!(UniqueViolation, "duplicate key value violates unique constraint \"{}\"", unique.index.name)
        .with_detail(format!("{} already exists.", format_key(unique, keys)))
        .with_subject(subject(&unique.table, &unique.index.name))
}

/// Returns the error, without a detail, for a new row that violates its foreign key.
pub(super) fn invalid_reference(foreign: &KeyConstraint) -> Error {
    let table = table_name(&foreign.table);
    let name = &foreign.index.name;
    error!(ForeignKeyViolation, "insert or update on table \"{table}\" violates foreign key constraint \"{name}\"")
        .with_subject(subject(&foreign.table, name))
}

pub(super) fn missing_parent(foreign: &KeyConstraint, parent: &KeyConstraint, keys: &KeySet) -> Error {
    let detail = format!("{} is not present in table \"{}\".", format_key(foreign, keys), table_name(&parent.table));
    invalid_reference(foreign).with_detail(detail)
}

pub(super) fn remaining_child(foreign: &KeyConstraint, parent: &KeyConstraint, keys: &KeySet) -> Error {
    let table = table_name(&parent.table);
    let child = table_name(&foreign.table);
    let name = &foreign.index.name;
    error!(
        ForeignKeyViolation,
        "update or delete on table \"{table}\" violates foreign key constraint \"{name}\" on table \"{child}\""
    )
    .with_detail(format!("{} is still referenced from table \"{child}\".", format_key(parent, keys)))
    .with_subject(subject(&foreign.table, name))
}

fn table_name(table: &PlainTable) -> &str {
    model::schema::namespace::split_name(&table.relation.name).1
}

fn subject(table: &PlainTable, constraint: &str) -> Subject {
    Subject { table: Some(table.relation.name.clone()), constraint: Some(constraint.to_owned()), ..Subject::default() }
}

/// Formats one of `keys` as `Key (id)=(1)`. The values are left out if none were kept.
fn format_key(constraint: &KeyConstraint, keys: &KeySet) -> String {
    let name = |key: &IndexKey| match key {
        IndexKey::Column(id) => Some(quote_ident(&constraint.table.relation.column_by_id(*id)?.name).to_string()),
        IndexKey::Expression(text) => Some(text.clone()),
    };
    let names: Vec<String> = constraint.index.keys.iter().filter_map(name).collect();
    let columns = constraint.index.keys.iter().map(|key| match key {
        IndexKey::Column(id) => constraint.table.relation.column_by_id(*id),
        IndexKey::Expression(_) => None,
    });
    let values =
        keys.values.values().next().map(|key| format!("=({})", format_values(&constraint.table, key, columns)));
    format!("Key ({}){}", names.join(", "), values.unwrap_or_default())
}

/// Formats values, of which those with a column are in its stored form.
fn format_values<'a>(
    table: &PlainTable,
    values: &[ScalarValue],
    columns: impl Iterator<Item = Option<&'a Column>>,
) -> String {
    let decode = |value: &ScalarValue, column: Option<&Column>| {
        let decoded = to_query_array(&value.to_array().ok()?, &column?.data_type.query_arrow(table.precision()));
        ScalarValue::try_from_array(&decoded.ok()?, 0).ok()
    };
    let format = |(value, column)| {
        let decoded = decode(value, column);
        let value = decoded.as_ref().unwrap_or(value);
        let text = scalar_text(value, &Arc::default()).ok().flatten().unwrap_or_else(|| "null".to_owned());
        text.char_indices().nth(VALUE_CHARS_MAX).map(|(end, _)| format!("{}...", &text[..end])).unwrap_or(text)
    };
    values.iter().zip(columns).map(format).collect::<Vec<_>>().join(", ")
}
