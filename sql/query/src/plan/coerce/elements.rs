//! Makes arrays compare by the values of their elements: `{0}` equals `{-0}`, and `{1 day}` equals `{24 hours}`.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::utils::base_type;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};

use super::Coercer;
use super::bytea::{any_operand, compares_operands};
use super::operators::call;
use crate::tree::Tree;
use sql_functions::pg::{NORMALIZE_FLOAT, float_normalizer};

/// The functions that compare elements. DataFusion evaluates `x < ALL(array)` with the last two.
const COMPARING_FUNCTIONS: [&str; 6] =
    ["array_position", "array_positions", "array_has_all", "array_has_any", "array_min", "array_max"];

/// Returns whether a type is an array whose equal elements can differ in their bits.
pub(super) fn needs_normal_form(data_type: &DataType) -> bool {
    matches!(data_type, DataType::List(_))
        && matches!(base_type(data_type), DataType::Float32 | DataType::Float64 | DataType::Interval(_))
}

/// Wraps a value in the function that makes equal values identical, unless that has been done.
pub(super) fn to_normal_form(value: Expr) -> Expr {
    match &value {
        Expr::ScalarFunction(normalized) if normalized.name() == NORMALIZE_FLOAT => value,
        _ => call(float_normalizer(), vec![value.unalias()]),
    }
}

impl Coercer<'_> {
    /// Returns whether `expr` is an array of floats or intervals.
    pub(super) fn needs_normal_form(&self, expr: &Expr) -> bool {
        self.arrow_type(expr).as_ref().is_some_and(needs_normal_form)
    }

    /// Normalizes the coerced operands of an expression that compares arrays or their elements.
    pub(super) fn compare_elements(&self, mut expr: Expr) -> Result<Expr> {
        match &mut expr {
            Expr::ScalarFunction(call) if COMPARING_FUNCTIONS.contains(&call.name()) => {}
            Expr::InSubquery(test) if self.needs_normal_form(&test.expr) => {
                let rows = Arc::clone(&test.subquery.subquery);
                let keys = rows.schema().columns().into_iter().map(Expr::Column).map(to_normal_form).collect();
                test.subquery.subquery = Arc::new(LogicalPlan::Projection(Projection::try_new(keys, rows)?));
            }
            other if compares_operands(other) => {}
            _ => return Ok(expr),
        }
        if !any_operand(&expr, |operand| matches!(self.arrow_type(operand), Some(DataType::List(_))))? {
            return Ok(expr);
        }
        if !any_operand(&expr, |operand| self.needs_normal_form(operand))? {
            return self.compare_jsonb(expr);
        }
        expr.map_children(|operand| Ok(Transformed::yes(to_normal_form(operand)))).data()
    }
}
