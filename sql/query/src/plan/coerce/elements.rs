//! Makes arrays and records compare by the values of their elements: `{0}` equals `{-0}`, `{1 day}` equals
//! `{24 hours}`, and `{NULL}` is greater than both.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::logical_expr::{Between, BinaryExpr, Case, Expr, LogicalPlan, Operator, Projection, lit};

use super::Coercer;
use super::bytea::{any_operand, compares_operands};
use super::operators::{binary, call};
use crate::tree::Tree;
use sql_functions::pg::nested_order::{COMPARE, GREATER};
use sql_functions::pg::{NORMALIZE_FLOAT, float_normalizer};

/// The functions that compare elements. DataFusion evaluates `x < ALL(array)` with the last two.
const COMPARING_FUNCTIONS: [&str; 6] =
    ["array_position", "array_positions", "array_has_all", "array_has_any", "array_min", "array_max"];

/// Returns whether a type is an array or a record whose equal elements can differ in their bits.
pub(super) fn needs_normal_form(data_type: &DataType) -> bool {
    let varies = |element: &FieldRef| match element.data_type() {
        DataType::Float32 | DataType::Float64 | DataType::Interval(_) => true,
        other => needs_normal_form(other),
    };
    match data_type {
        DataType::List(item) => varies(item),
        DataType::Struct(fields) => fields.iter().any(varies),
        _ => false,
    }
}

/// Returns whether equal values of a type can differ in their bits. Floats are left to [`super::zeros`].
fn has_forms(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_)) || needs_normal_form(data_type)
}

/// Rewrites an inequality, a BETWEEN or a `greatest` of arrays or records, so that a NULL inside them counts as the
/// greatest value.
pub(super) fn order_nulls_last(coercer: &Coercer<'_>, expr: Expr) -> Expr {
    use Operator::{Gt, GtEq, Lt, LtEq};
    let is_nested = |operand: &Expr| coercer.arrow_type(operand).is_some_and(|data_type| data_type.is_nested());
    let compare = |left, op, right| binary(call(&COMPARE, vec![left, right]), op, lit(0_i8));
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Lt | LtEq | Gt | GtEq), right })
            if is_nested(&left) && is_nested(&right) =>
        {
            compare(*left, op, *right)
        }
        Expr::Between(Between { expr, negated, low, high })
            if is_nested(&expr) && is_nested(&low) && is_nested(&high) =>
        {
            let both = compare(*expr.clone(), GtEq, *low).and(compare(*expr, LtEq, *high));
            if negated { !both } else { both }
        }
        Expr::ScalarFunction(greatest) if greatest.name() == "greatest" && greatest.args.iter().all(is_nested) => {
            greatest.args.into_iter().reduce(|left, right| call(&GREATER, vec![left, right])).unwrap_or_default()
        }
        other => other,
    }
}

/// Wraps a value in the function that makes equal values identical, unless that has been done.
pub(super) fn to_normal_form(value: Expr) -> Expr {
    match &value {
        Expr::ScalarFunction(normalized) if normalized.name() == NORMALIZE_FLOAT => value,
        _ => call(float_normalizer(), vec![value.unalias()]),
    }
}

impl Coercer<'_> {
    /// Returns whether `expr` is an array or a record with floats or intervals.
    pub(super) fn needs_normal_form(&self, expr: &Expr) -> bool {
        self.arrow_type(expr).as_ref().is_some_and(needs_normal_form)
    }

    /// Normalizes the coerced operands of an expression that compares arrays or their elements.
    pub(super) fn compare_elements(&self, mut expr: Expr) -> Result<Expr> {
        let needs_form = |value: &Expr| self.arrow_type(value).is_some_and(|data_type| has_forms(&data_type));
        match &mut expr {
            Expr::ScalarFunction(call) if COMPARING_FUNCTIONS.contains(&call.name()) => {}
            Expr::InSubquery(test) if needs_form(&test.expr) => {
                let rows = Arc::clone(&test.subquery.subquery);
                let keys = rows.schema().columns().into_iter().map(Expr::Column).map(to_normal_form).collect();
                test.subquery.subquery = Arc::new(LogicalPlan::Projection(Projection::try_new(keys, rows)?));
                *test.expr = to_normal_form(std::mem::take(&mut test.expr));
                return Ok(expr);
            }
            Expr::Case(Case { expr: Some(subject), when_then_expr, .. }) if needs_form(subject) => {
                for compared in when_then_expr.iter_mut().map(|(when, _)| when).chain([subject]) {
                    **compared = to_normal_form(std::mem::take(compared));
                }
                return Ok(expr);
            }
            other if compares_operands(other) => {}
            _ => return Ok(expr),
        }
        if !any_operand(&expr, |operand| self.arrow_type(operand).is_some_and(|given| given.is_nested()))? {
            return Ok(expr);
        }
        if !any_operand(&expr, |operand| self.needs_normal_form(operand))? {
            return self.compare_jsonb(expr);
        }
        expr.map_children(|operand| Ok(Transformed::yes(to_normal_form(operand)))).data()
    }
}
