//! Describes a query to the client: the names, types and source tables of its result columns, and the number of its
//! parameters.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Fields};
use datafusion::common::ExprSchema as _;
use datafusion::logical_expr::{self, LogicalPlan};
use model::{Error, Result, error};
use sqlparser::ast::{Expr, Query, Value};

use crate::tables::layout::{ATTNUM, TABLE_OID};
use sql_context::error::strip_name_suffix;
use syntax::pgtype::{OutputColumn, PG_TYPMOD, PgType};
use syntax::visit::{Visit, Visitor};

/// Returns the descriptions of the result columns for the given Arrow fields.
#[must_use]
pub(super) fn describe_columns(fields: &Fields) -> Arc<[OutputColumn]> {
    fields.iter().map(|field| describe_column(field)).collect()
}

/// Returns the descriptions of a plan's result columns.
pub(super) fn describe_plan(plan: &LogicalPlan) -> Arc<[OutputColumn]> {
    let describe = |(at, field): (usize, &Arc<Field>)| {
        let column = describe_column(field);
        let is_names = column.pg_type.element == PgType::TEXT.oid && collected_type(plan, at) == Some(PgType::NAME);
        OutputColumn { pg_type: PgType::NAME.array_type().filter(|_| is_names).unwrap_or(column.pg_type), ..column }
    };
    plan.schema().fields().iter().enumerate().map(describe).collect()
}

/// Returns the type of the argument if the output column `at` is an `array_agg`, whose own field does not record it.
fn collected_type(plan: &LogicalPlan, at: usize) -> Option<PgType> {
    let input = plan.inputs().pop()?;
    let expr = match plan {
        LogicalPlan::Projection(node) => node.expr.get(at)?,
        LogicalPlan::Aggregate(node) => node.aggr_expr.get(at.checked_sub(node.group_expr_len().ok()?)?)?,
        LogicalPlan::Sort(_) | LogicalPlan::Limit(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {
            return collected_type(input, at);
        }
        _ => return None,
    };
    match expr.clone().unalias_nested().data {
        logical_expr::Expr::Column(column) => collected_type(input, input.schema().maybe_index_of_column(&column)?),
        logical_expr::Expr::AggregateFunction(call) if call.func.name() == "array_agg" => {
            PgType::from_metadata(input.schema().field_from_column(call.params.args.first()?.try_as_col()?).ok()?)
        }
        _ => None,
    }
}

fn describe_column(field: &Field) -> OutputColumn {
    let declared = PgType::from_metadata(field).unwrap_or_else(|| PgType::from_field(field));
    if !matches_declared_type(declared, field.data_type()) {
        // A cast keeps the metadata of its operand, which no longer applies.
        let pg_type = PgType::from_arrow(field.data_type());
        let name = strip_name_suffix(field.name()).to_owned();
        return OutputColumn { name, pg_type, typmod: -1, table_oid: 0, attnum: 0 };
    }
    let number = |key: &str| field.metadata().get(key).and_then(|text| text.parse::<i64>().ok());
    OutputColumn {
        name: strip_name_suffix(field.name()).to_owned(),
        pg_type: declared,
        typmod: number(PG_TYPMOD).and_then(|n| i32::try_from(n).ok()).unwrap_or(-1),
        table_oid: number(TABLE_OID).and_then(|n| u32::try_from(n).ok()).unwrap_or(0),
        attnum: number(ATTNUM).and_then(|n| i16::try_from(n).ok()).unwrap_or(0),
    }
}

/// Returns whether values of an Arrow type can have the PostgreSQL type that the field's metadata declares.
fn matches_declared_type(declared: PgType, data_type: &DataType) -> bool {
    let text = matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View);
    let decimal = matches!(data_type, DataType::Decimal128(..) | DataType::Decimal256(..));
    PgType::from_arrow(data_type) == declared
        || declared.arrow() == *data_type
        || (text && declared.arrow() == DataType::Utf8)
        || (decimal && declared == PgType::NUMERIC)
}

/// Returns the highest `n` of any parameter `$n` in a query, or 0 if there are no parameters.
///
/// # Errors
///
/// 42P02 for `$0` and for named parameters.
pub(super) fn highest_parameter(query: &Query) -> Result<usize> {
    /// A visitor that finds the highest parameter number.
    struct Highest(usize);
    impl Visitor for Highest {
        type Break = Error;
        fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Error> {
            if let Expr::Value(value) = expr
                && let Value::Placeholder(name) = &value.value
            {
                match name.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok()).filter(|n| *n > 0) {
                    Some(n) => self.0 = self.0.max(n),
                    None => return ControlFlow::Break(error!(UndefinedParameter, "there is no parameter {name}")),
                }
            }
            ControlFlow::Continue(())
        }
    }
    let mut highest = Highest(0);
    match query.visit(&mut highest) {
        ControlFlow::Continue(()) => Ok(highest.0),
        ControlFlow::Break(error) => Err(error),
    }
}
