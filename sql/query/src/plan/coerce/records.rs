//! Matches the fields of records by position, as PostgreSQL does. DataFusion matches them by name.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::utils::base_type;
use datafusion::logical_expr::Expr;
use model::error;
use sql_context::error::to_datafusion;
use sql_functions::pg::casts::type_label::TypeLabel;
use sql_functions::pg::conversion;
use syntax::pgtype::PgType;

use super::Coercer;
use super::fields::field_of;
use super::labels::with_label;
use super::operands::{compares_operands, list_operands};
use crate::tree::Tree;

/// Gives the same field names to all records that `expr` compares, or puts into one array.
pub(super) fn match_fields(coercer: &Coercer<'_>, mut expr: Expr) -> Result<Expr> {
    match &mut expr {
        Expr::InSubquery(test) => {
            if let Some(selected) = test.subquery.subquery.schema().fields().first() {
                *test.expr = rename_fields(coercer, std::mem::take(&mut test.expr), selected.data_type())?;
            }
            return Ok(expr);
        }
        Expr::ScalarFunction(call) if combines_arguments(call.name()) => {}
        other if compares_operands(other) => {}
        _ => return Ok(expr),
    }

    let first_record =
        list_operands(&expr).into_iter().find_map(|operand| coercer.arrow_type(operand).filter(holds_records));
    let Some(model) = first_record else { return Ok(expr) };
    expr.map_children(|operand| rename_fields(coercer, operand, &model).map(Transformed::yes)).data()
}

fn combines_arguments(function: &str) -> bool {
    matches!(function, "nullif" | "pg_any") || function.trim_start_matches("pg_").starts_with("array_")
}

fn holds_records(data_type: &DataType) -> bool {
    matches!(base_type(data_type), DataType::Struct(_))
}

/// Gives the records in `value` the field names of those in `model`. Either can be a record or an array.
pub(super) fn rename_fields(coercer: &Coercer<'_>, value: Expr, model: &DataType) -> Result<Expr> {
    if !holds_records(model) {
        return Ok(value);
    }
    let Ok(field) = field_of(&value, coercer.schema) else { return Ok(value) };
    let renamed = rename_type(field.data_type(), model)?;
    if renamed == *field.data_type() {
        return Ok(value);
    }
    let converted = conversion(value, PgType::from_arrow(&renamed), renamed);
    Ok(with_label(converted, TypeLabel::from_field(&field)))
}

fn rename_type(given: &DataType, model: &DataType) -> Result<DataType> {
    let rename_field = |field: &Field, name: &str, model: &DataType| -> Result<Field> {
        Ok(field.clone().with_name(name).with_data_type(rename_type(field.data_type(), model)?))
    };
    Ok(match (given, base_type(model)) {
        (DataType::List(item), _) => DataType::List(Arc::new(rename_field(item, item.name(), model)?)),
        (DataType::Struct(fields), DataType::Struct(models)) => {
            if fields.len() != models.len() {
                let error = error!(DatatypeMismatch, "cannot compare record types with different numbers of columns");
                return Err(to_datafusion(error));
            }
            let pairs = fields.iter().zip(&models);
            let renamed = pairs.map(|(field, model)| rename_field(field, model.name(), model.data_type()));
            DataType::Struct(renamed.collect::<Result<_>>()?)
        }
        _ => given.clone(),
    })
}
