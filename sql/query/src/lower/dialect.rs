//! Implements `functions = 'tdengine'`, which gives TDengine's semantics to the functions and operators that PostgreSQL
//! also has.
//!
//! `pg_catalog.name(…)` and `::` keep PostgreSQL's semantics, because the catalog queries of drivers rely on them.

use std::ops::ControlFlow;

use sqlparser::ast::{
    BinaryOperator, CastKind, DataType, ExactNumberInfo, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArgumentList, FunctionArguments, Ident, Query, Select, SelectItem, TimezoneInfo, TrimWhereField,
    UnaryOperator, Value,
};

use super::calls::{cast_to_timestamptz, parse_literal};
use super::expressions::function_name;
use sql_functions::cast_markers::AS_TIME;
use syntax::build::{self, call, take};
use syntax::functions;
use syntax::visit::{VisitMut, VisitorMut, visit_selects_mut};

/// Expands `last(a, b)` in a select list into `last(a), last(b)`, and likewise `first`, `last_row` and `cols`. Must run
/// before the output columns are named.
pub(super) fn expand_multi_column_calls(query: &mut Query) {
    let _: ControlFlow<()> = visit_selects_mut(query, |select| {
        let items = std::mem::take(&mut select.projection).into_iter();
        select.projection = items.flat_map(|item| split_call_by_column(&item).unwrap_or_else(|| vec![item])).collect();
        ControlFlow::Continue(())
    });
}

fn split_call_by_column(item: &SelectItem) -> Option<Vec<SelectItem>> {
    let SelectItem::UnnamedExpr(Expr::Function(function)) = item else { return None };
    let name =
        function_name(function).filter(|name| matches!(name.as_str(), "first" | "last" | "last_row" | "cols"))?;
    let FunctionArguments::List(list) = &function.args else { return None };
    if list.args.len() < 2 || list.duplicate_treatment.is_some() || !list.clauses.is_empty() {
        return None;
    }
    let (selection, columns) = list.args.split_at(usize::from(name == "cols"));
    let split = |column: &FunctionArg| {
        let args = selection.iter().chain([column]).cloned().collect();
        let args = FunctionArguments::List(FunctionArgumentList { args, ..list.clone() });
        let call = Expr::Function(Function { args, ..function.clone() });
        match column {
            _ if super::expand::is_expanded(&call) => SelectItem::UnnamedExpr(call),
            _ if name != "cols" => build::aliased_item(call, format!("{name}({column})")),
            FunctionArg::Unnamed(FunctionArgExpr::Expr(
                column @ (Expr::Identifier(_) | Expr::CompoundIdentifier(_)),
            )) => build::aliased_item(call, super::naming::default_column_name(column)),
            _ => build::aliased_item(call, column.to_string()),
        }
    };
    Some(columns.iter().map(split).collect())
}

/// Rewrites the functions, operators, casts and conditions of a query so that they behave as in TDengine.
pub(super) fn rewrite(query: &mut Query) {
    /// A visitor that applies TDengine's semantics to each expression.
    struct Meanings;
    impl VisitorMut for Meanings {
        type Break = ();

        fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
            select.selection.iter_mut().chain(&mut select.having).for_each(as_condition);
            ControlFlow::Continue(())
        }

        fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            super::json::bind_arrows_first(expr);
            ControlFlow::Continue(())
        }

        fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            if let Some(new) = rewrite_expr(expr) {
                *expr = new;
            }
            ControlFlow::Continue(())
        }
    }
    let _ = query.visit(&mut Meanings);
}

/// Allows a number to be used as a condition, by rewriting `x` to `x AND true`. DataFusion rejects `WHERE x` for a
/// numeric `x`, whereas the operands of AND get converted to boolean.
pub(super) fn as_condition(expr: &mut Expr) {
    use BinaryOperator::{BitwiseAnd, BitwiseOr, Divide, Minus, Modulo, Multiply, Plus};
    match expr {
        _ if *expr == build::boolean(true) => {}
        Expr::Nested(inner) => as_condition(inner),
        Expr::Identifier(_)
        | Expr::CompoundIdentifier(_)
        | Expr::Value(_)
        | Expr::Function(_)
        | Expr::Case { .. }
        | Expr::Cast { .. }
        | Expr::UnaryOp { op: UnaryOperator::Minus | UnaryOperator::Plus, .. }
        | Expr::BinaryOp { op: Plus | Minus | Multiply | Divide | Modulo | BitwiseAnd | BitwiseOr, .. } => {
            *expr = Expr::Nested(Box::new(build::binary(take(expr), BinaryOperator::And, build::boolean(true))));
        }
        _ => {}
    }
}

/// Applies TDengine's semantics to an expression whose subexpressions are already rewritten. Either modifies it in
/// place or returns a replacement.
fn rewrite_expr(expr: &mut Expr) -> Option<Expr> {
    match expr {
        Expr::Function(function) if function.name.0.len() == 1 => return rewrite_call(function),
        Expr::BinaryOp { op: BinaryOperator::Divide | BinaryOperator::Modulo, right, .. } => {
            **right = null_if_zero(take(right))
        }
        // `30 * 86400 * 1000` would overflow an integer.
        Expr::BinaryOp { .. } => {
            return fold_integers(expr).filter(|value| i32::try_from(*value).is_err()).map(build::number);
        }
        Expr::UnaryOp { op: UnaryOperator::Not, expr }
        | Expr::IsTrue(expr)
        | Expr::IsFalse(expr)
        | Expr::IsNotTrue(expr)
        | Expr::IsNotFalse(expr) => as_condition(expr),
        Expr::Substring { .. } => return call_substring("__substr", expr),
        Expr::Trim { expr, trim_where, trim_what: Some(part), .. } => {
            // The two flags tell whether to trim the start and the end. Each is set unless only the other end was
            // named.
            let trims_ends = [TrimWhereField::Trailing, TrimWhereField::Leading]
                .map(|other| build::boolean(*trim_where != Some(other)));
            return Some(call("__trim", [[take(expr), take(part)], trims_ends].concat()));
        }
        Expr::Cast {
            kind: CastKind::Cast,
            expr,
            data_type: DataType::Timestamp(None, zone @ TimezoneInfo::None),
            ..
        } => {
            *zone = TimezoneInfo::Tz;
            if !build::is_placeholder(expr) && build::as_string_literal(expr).is_none() {
                **expr = call(AS_TIME, vec![take(expr)]);
            }
        }
        Expr::Cast { kind: CastKind::Cast, expr, data_type, .. } if !build::is_placeholder(expr) => {
            **expr = make_castable(take(expr), data_type);
            if *data_type == DataType::Float(ExactNumberInfo::None) {
                *data_type = DataType::Real;
            }
        }
        _ => {}
    }
    None
}

/// Evaluates sums, differences and products of integer literals.
fn fold_integers(expr: &Expr) -> Option<i64> {
    match expr {
        Expr::Nested(inner) => fold_integers(inner),
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => fold_integers(expr)?.checked_neg(),
        Expr::BinaryOp { left, op, right } => {
            let operation = match op {
                BinaryOperator::Plus => i64::checked_add,
                BinaryOperator::Minus => i64::checked_sub,
                BinaryOperator::Multiply => i64::checked_mul,
                _ => return None,
            };
            let right = fold_integers(right)?;
            operation(fold_integers(left)?, right)
        }
        _ => parse_literal(expr),
    }
}

/// Rewrites a SUBSTRING expression as `function(text, start[, length])`. Returns `None` if it has no start, and for the
/// regular expression form `SUBSTRING(text FROM 'pattern')`.
pub(super) fn call_substring(function: &str, substring: &mut Expr) -> Option<Expr> {
    let Expr::Substring { expr, substring_from: Some(from), substring_for, .. } = substring else { return None };
    build::as_string_literal(from).is_none().then(|| {
        let numbers = std::iter::once(from).chain(substring_for).map(|number| truncate(take(number)));
        call(function, std::iter::once(take(expr)).chain(numbers).collect())
    })
}

/// Wraps the count or offset argument of a string function so that its fraction is cut off. The argument may come from
/// a division, which yields a double in TDengine.
fn truncate(number: Expr) -> Expr {
    if build::is_placeholder(&number) || fold_integers(&number).is_some() {
        number
    } else {
        make_castable(number, &DataType::BigInt(None))
    }
}

/// Applies TDengine's semantics to a function call. Either renames the function in place or returns a replacement.
fn rewrite_call(function: &mut Function) -> Option<Expr> {
    let name = function_name(function)?;
    if matches!(name.as_str(), "repeat" | "substring_index") {
        let mut args: Vec<Expr> = build::arguments(function)?.into_iter().cloned().collect();
        let count = truncate(args.pop()?);
        return Some(call(&name, [args, vec![count]].concat()));
    }

    let definition = functions::Function::lookup(if name == "power" { "pow" } else { &name })?;
    let args = || {
        let args = build::arguments(function).filter(|args| definition.accepts_arity(args.len()))?;
        Some(args.into_iter().cloned().collect::<Vec<_>>())
    };

    // Some functions only need another name. The others return their replacement at once.
    let new_name = match definition.name {
        "stddev" => "stddev_pop",
        "variance" => "var_pop",
        "length" => "octet_length",
        "log" | "ln" => return Some(call("__log", args()?)),
        "char" => return Some(call("char", args()?.into_iter().map(truncate).collect())),
        "sqrt" | "asin" | "acos" | "pow" | "exp" => return Some(call(&format!("__{}", definition.name), args()?)),
        "mod" => {
            let [left, right] = args()?.try_into().ok()?;
            return Some(call("mod", vec![left, null_if_zero(right)]));
        }
        "concat" | "concat_ws" => {
            let mut texts = args()?.into_iter().map(|arg| build::cast(arg, DataType::Text));
            let separator = if definition.name == "concat" { build::text("") } else { texts.next()? };
            let texts = call("__complete", vec![call("make_array", texts.collect())]);
            return Some(call("array_to_string", vec![texts, separator]));
        }
        "to_unixtimestamp" => {
            let text =
                args().filter(|args| args.get(1).is_none_or(|as_time| *as_time == build::number(0)))?.swap_remove(0);
            return Some(Expr::Nested(Box::new(build::binary(
                cast_to_timestamptz(text),
                BinaryOperator::Minus,
                cast_to_timestamptz(build::text("epoch")),
            ))));
        }
        _ => return None,
    };

    function.name = vec![Ident::new(new_name)].into();
    None
}

/// Wraps a divisor so that zero becomes NULL.
fn null_if_zero(expr: Expr) -> Expr {
    let never_zero = |digits: &str| digits.parse::<f64>().is_ok_and(|number| number != 0.0);
    match &expr {
        Expr::Value(value) if !matches!(&value.value, Value::Number(digits, _) if !never_zero(digits)) => expr,
        _ => call("nullif", vec![expr, build::number(0)]),
    }
}

/// Wraps a value so that casting it to the numeric or boolean type `to` cannot fail.
fn make_castable(value: Expr, to: &DataType) -> Expr {
    let (least, greatest): (i64, i64) = match to {
        DataType::TinyInt(_) => (i8::MIN.into(), i8::MAX.into()),
        DataType::SmallInt(_) => (i16::MIN.into(), i16::MAX.into()),
        DataType::Int(_) | DataType::Integer(_) => (i32::MIN.into(), i32::MAX.into()),
        DataType::BigInt(_) => (i64::MIN, i64::MAX),
        DataType::TinyIntUnsigned(_) => (0, u8::MAX.into()),
        DataType::SmallIntUnsigned(_) => (0, u16::MAX.into()),
        DataType::IntUnsigned(_) | DataType::IntegerUnsigned(_) => (0, u32::MAX.into()),
        DataType::Float(_) | DataType::Double(_) => return call("__double", vec![value]),
        DataType::Bool if build::as_string_literal(&value).is_none() => {
            return build::binary(call("__double", vec![value]), BinaryOperator::NotEq, build::number(0));
        }
        _ => return value,
    };
    call("__wrapped", vec![value, build::number(least), build::number(greatest)])
}
