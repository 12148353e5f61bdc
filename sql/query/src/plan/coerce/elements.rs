//! Makes arrays and records compare by the values of their elements: `{0}` equals `{-0}`, `{1 day}` equals
//! `{24 hours}`, and `{NULL}` is greater than both.

use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::{Between, BinaryExpr, Case, Expr, Operator, lit};

use super::Coercer;
use super::keys::to_normal_form;
use super::operands::{any_operand, compares_operands, map_compared};
use super::operators::{binary, call};
use sql_functions::pg::nested_order::COMPARE;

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

/// Rewrites an inequality or a BETWEEN of arrays or records, so that a NULL inside them is the greatest value.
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
        other => other,
    }
}

impl Coercer<'_> {
    /// Normalizes the coerced operands of an expression that compares arrays or their elements.
    pub(super) fn compare_elements(&self, expr: Expr) -> Result<Expr> {
        let has_type =
            |value: &Expr, is_wanted: fn(&DataType) -> bool| self.arrow_type(value).as_ref().is_some_and(is_wanted);
        let has_forms = |given: &DataType| matches!(given, DataType::Interval(_)) || needs_normal_form(given);
        match &expr {
            Expr::ScalarFunction(call) if COMPARING_FUNCTIONS.contains(&call.name()) => {}
            Expr::InSubquery(test) if has_type(&test.expr, has_forms) => return map_compared(expr, to_normal_form),
            // Unlike a join, a CASE tells 0 from -0.
            Expr::Case(Case { expr: Some(subject), .. })
                if has_type(subject, has_forms) || has_type(subject, DataType::is_floating) =>
            {
                return map_compared(expr, to_normal_form);
            }
            other if compares_operands(other) => {}
            _ => return Ok(expr),
        }
        if !any_operand(&expr, |operand| has_type(operand, DataType::is_nested)) {
            return Ok(expr);
        }
        if !any_operand(&expr, |operand| has_type(operand, needs_normal_form)) {
            return self.compare_jsonb(expr);
        }
        map_compared(expr, to_normal_form)
    }
}
