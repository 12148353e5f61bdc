//! Converts the operands of ranges of times and of OVERLAPS.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::functions::core::expr_fn::get_field;
use datafusion::functions::string::{lower, upper};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::planner::RawBinaryExpr;
use datafusion::logical_expr::{Expr, Operator};
use sql_functions::pg::time::nanos::EXACT_NANOS;
use sql_functions::pg::time::ranges::{self, CONTAINS, INTERSECTS, OVERLAPS, find_range_constructor};
use sqlparser::ast::BinaryOperator;
use syntax::pgtype::{PgType, RANGE_FIELDS, bound_type};

use super::Coercer;
use super::distant_times::is_in_nanos;
use super::lists::varies_by_row;
use super::operators::undefined_operator;
use crate::compat::periods::is_range_constructor;
use crate::plan::types::ExprType;

/// Plans `@>`, `<@` or `&&`, if an operand is a range.
pub(super) fn plan_range_operator(coercer: &Coercer<'_>, raw: &RawBinaryExpr) -> Result<Option<Expr>> {
    let (Some(left_type), Some(right_type)) = (coercer.expr_type(&raw.left), coercer.expr_type(&raw.right)) else {
        return Ok(None);
    };
    let Some(constructor) =
        [&left_type, &right_type].iter().find_map(|operand_type| find_range_constructor(&operand_type.arrow))
    else {
        return Ok(None);
    };
    let [left, right] = [(&raw.left, &left_type), (&raw.right, &right_type)].map(|(operand, operand_type)| {
        if operand_type.is_unknown() || operand_type.arrow.is_string() {
            constructor.call(vec![operand.clone()])
        } else {
            operand.clone()
        }
    });
    let (function, range, other) = match raw.op {
        BinaryOperator::AtArrow => (CONTAINS, left, right),
        BinaryOperator::ArrowAt => (CONTAINS, right, left),
        _ => (INTERSECTS, left, right),
    };

    let range_type = coercer.arrow_type(&range).filter(|data_type| bound_type(data_type).is_some());
    let other_type = coercer.arrow_type(&other);
    let is_time = function == CONTAINS && matches!(other_type, Some(DataType::Timestamp(..) | DataType::Date32));
    if range_type.is_none() || !is_time && other_type != range_type {
        return Err(undefined_operator(&left_type, &raw.op.to_string(), &right_type));
    }
    let test = ranges::range_operator(function).call(vec![range.clone(), other.clone()]);
    if !is_time || other.try_as_col().is_none() || varies_by_row(&range) || range.is_volatile() {
        return Ok(Some(test));
    }
    // A scan can skip rows only by comparisons.
    let [lower, upper] = [0, 2].map(|at| get_field(range.clone(), RANGE_FIELDS[at]));
    Ok(Some(other.clone().gt_eq(lower).and(other.lt_eq(upper)).and(test)))
}

/// Converts the arguments of a function of this module. Returns `None` for other calls.
pub(super) fn coerce_period_call(coercer: &Coercer<'_>, call: &ScalarFunction) -> Result<Option<Expr>> {
    let args = match (call.name(), call.args.as_slice()) {
        (OVERLAPS, [Expr::ScalarFunction(first), ..]) if first.func == *EXACT_NANOS => return Ok(None),
        (OVERLAPS, [_, _, _, _]) => unify_periods(coercer, call.args.clone())?,
        (CONTAINS, [range, other]) => vec![range.clone(), convert_to_bound(coercer, other, range)?],
        (name, [lower, upper, brackets @ ..]) if is_range_constructor(name) => {
            let range = Expr::ScalarFunction(call.clone());
            let bounds = [convert_to_bound(coercer, lower, &range)?, convert_to_bound(coercer, upper, &range)?];
            [&bounds, brackets].concat()
        }
        (name @ ("__range_lower" | "__range_upper"), [value])
            if coercer.arrow_type(value).is_none_or(|data_type| bound_type(&data_type).is_none()) =>
        {
            let function = if name == "__range_lower" { lower() } else { upper() };
            return coercer.coerce_arguments(ScalarFunction::new_udf(function, call.args.clone())).map(Some);
        }
        _ => return Ok(None),
    };
    Ok(Some(call.func.call(args)))
}

/// Converts a time to the type of the bounds of `range`, but keeps its nanoseconds. Another range stays as it is.
fn convert_to_bound(coercer: &Coercer<'_>, time: &Expr, range: &Expr) -> Result<Expr> {
    let range_type = coercer.arrow_type(range);
    match (coercer.expr_type(time), range_type.as_ref().and_then(bound_type)) {
        (Some(from), Some(to)) if bound_type(&from.arrow).is_none() => {
            coercer.convert(time.clone(), &from, &ExprType::from_arrow(to.clone()))
        }
        _ => Ok(time.clone()),
    }
}

/// Gives the starts and ends of OVERLAPS one type. An interval in the place of an end is added to its start.
fn unify_periods(coercer: &Coercer<'_>, mut times: Vec<Expr>) -> Result<Vec<Expr>> {
    let types: Vec<_> = times.iter().map(|time| coercer.expr_type(time).unwrap_or_else(ExprType::unknown)).collect();
    let is_length = |operand_type: &ExprType| operand_type.pg == PgType::INTERVAL;
    if let Some(wrong) =
        types.iter().find(|operand_type| !operand_type.is_unknown() && !operand_type.arrow.is_temporal())
    {
        return Err(undefined_operator(wrong, "OVERLAPS", wrong));
    }

    let known = types.iter().find(|operand_type| !operand_type.is_unknown() && !is_length(operand_type)).cloned();
    let known = known.unwrap_or_else(|| ExprType::from_arrow(PgType::TIMESTAMPTZ.arrow()));
    for start in [0, 2] {
        if types[start].is_unknown() {
            times[start] = coercer.convert(std::mem::take(&mut times[start]), &types[start], &known)?;
        }
        if is_length(&types[start + 1]) {
            let length = std::mem::take(&mut times[start + 1]);
            times[start + 1] = coercer.coerce_binary(times[start].clone(), Operator::Plus, length)?;
        }
    }
    if !times.iter().any(|time| is_in_nanos(coercer, time)) {
        return coercer.unify_exprs("OVERLAPS", times);
    }

    // Nanoseconds cannot hold every time, so the times are compared as numbers.
    let has_zone = types.iter().any(|time_type| time_type.pg == PgType::TIMESTAMPTZ);
    let common = ExprType::from_arrow(if has_zone { PgType::TIMESTAMPTZ } else { PgType::TIMESTAMP }.arrow());
    let to_number = |time: Expr| {
        let time_type = coercer.expr_type(&time).unwrap_or_else(ExprType::unknown);
        Ok(EXACT_NANOS.call(vec![coercer.convert(time, &time_type, &common)?]))
    };
    times.into_iter().map(to_number).collect()
}
