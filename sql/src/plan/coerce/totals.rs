//! `sum` of bigints and `avg` of integers are numerics in PostgreSQL, and a bigint and a double here. Where that would change a value,
//! they act as numerics: a sum divides without truncating, and an average rounds halves away from zero.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Expr, Operator};

use super::operators::operator_of;
use super::origins::{Place, aggregate};
use super::{cast_to, narrow};
use crate::functions::chain;
use crate::functions::pg::MAYBE;

/// Rewrites the divisions, roundings and casts of such values in an expression.
pub(super) fn rewrite(expr: Expr, place: Place<'_>) -> Result<Transformed<Expr>> {
    let has_type = |expr: &Expr, of: DataType| {
        is_numeric(expr, place) && place.field(expr).is_some_and(|field| *field.data_type() == of)
    };
    let round = |average| datafusion::functions::math::round().call(vec![average]);
    expr.transform_up(|mut expr| {
        let operands: Vec<&mut Expr> = match &mut expr {
            Expr::BinaryExpr(binary) if binary.op == Operator::Divide => vec![&mut binary.left, &mut binary.right],
            Expr::ScalarFunction(call) if divides(call) => call.args.iter_mut().collect(),
            Expr::ScalarFunction(call) if call.name() == "round" => {
                return Ok(match call.args.as_mut_slice() {
                    [average] if has_type(average, DataType::Float64) => {
                        Transformed::yes(round(std::mem::take(average)))
                    }
                    _ => Transformed::no(expr),
                });
            }
            Expr::Cast(cast) if cast.field.data_type().is_integer() && has_type(&cast.expr, DataType::Float64) => {
                *cast.expr = round(std::mem::take(&mut *cast.expr));
                return Ok(Transformed::yes(expr));
            }
            _ => Vec::new(),
        };
        let mut is_changed = false;
        for sum in operands.into_iter().filter(|operand| has_type(operand, DataType::Int64)) {
            *sum = cast_to(std::mem::take(sum), DataType::Decimal128(19, 0));
            is_changed = true;
        }
        Ok(Transformed::new_transformed(expr, is_changed))
    })
}

fn divides(call: &ScalarFunction) -> bool {
    match chain::steps_of(call) {
        Some(steps) => steps.iter().any(|step| operator_of(step) == Some(Operator::Divide)),
        None => operator_of(&call.func) == Some(Operator::Divide),
    }
}

/// Whether PostgreSQL has a numeric here because of such an aggregate.
fn is_numeric(expr: &Expr, place: Place<'_>) -> bool {
    let type_of = |expr: &Expr| place.field(&narrow(expr.clone())).map(|field| field.data_type().clone());
    // A float among the operands makes the result one.
    let any_of = |operands: Vec<&Expr>| {
        let (numerics, others): (Vec<_>, Vec<_>) = operands.into_iter().partition(|of| is_numeric(of, place));
        let is_float = |of: &&Expr| of.as_literal().is_none() && type_of(of).is_none_or(|of| of.is_floating());
        !numerics.is_empty() && !others.iter().any(is_float)
    };
    match (expr, aggregate(expr)) {
        (_, Some(("sum", [value]))) if type_of(value) == Some(DataType::Int64) => true,
        (_, Some(("avg", [value]))) if type_of(value).is_some_and(|of| of.is_integer()) => true,
        (_, Some(("sum" | "avg" | "min" | "max" | "lag" | "lead", [value, ..]))) => is_numeric(value, place),
        (Expr::Column(column), _) => place.origin(column).is_some_and(|(expr, place)| is_numeric(expr, place)),
        (Expr::ScalarSubquery(query), _) => {
            place.output(&query.subquery, 0).is_some_and(|(expr, place)| is_numeric(expr, place))
        }
        (Expr::Alias(alias), _) => is_numeric(&alias.expr, place),
        (Expr::Negative(value), _) => is_numeric(value, place),
        (Expr::BinaryExpr(of), _) if of.op.is_numerical_operators() => any_of(vec![&of.left, &of.right]),
        (Expr::Case(case), _) => {
            any_of(case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr).map(AsRef::as_ref).collect())
        }
        (Expr::ScalarFunction(call), _) => {
            let passes_on =
                matches!(call.name(), "coalesce" | "nullif" | "abs" | "greatest" | "least" | "pg_signed" | MAYBE);
            (passes_on || operator_of(&call.func).is_some() || chain::steps_of(call).is_some())
                && any_of(call.args.iter().collect())
        }
        _ => false,
    }
}
