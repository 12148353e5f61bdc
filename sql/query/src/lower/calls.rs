//! Lowers calls of TDengine's aggregate and scalar functions ([`syntax::functions`]) to calls of functions that the
//! planner has.
//!
//! Functions that return several rows are handled in [`super::row_functions`], and INTERP in [`super::window::interp`].

use std::ops::RangeInclusive;

use model::{Result, error};
use sqlparser::ast::{
    BinaryOperator, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments,
    Query, TimezoneInfo, Value,
};

use super::expressions::{at_expr, function_name, plain_args, require_time_column, with_args};
use super::group::{companion_aggregate, contains_aggregate};
use super::scope::Scope;
use super::window::columns_in;
use syntax::build;
use syntax::functions::{self, FunctionKind};
use syntax::parser::markers::Unit;
use syntax::visit::{break_on, visit_expressions_mut};

/// Returns the expression that replaces the function call `expr`, or `None` if the call needs no rewrite.
pub(super) fn lower_tdengine_call(function: &Function, name: &str, expr: &Expr, scope: &Scope) -> Result<Option<Expr>> {
    let Some(args) = plain_args(function) else { return Ok(None) };

    // These forms are recognized by their shape, before the table of functions is consulted.
    match (name, args.as_slice(), function.within_group.as_slice()) {
        ("match" | "nmatch", &[left, right], _) => {
            let op = if name == "match" { BinaryOperator::PGRegexMatch } else { BinaryOperator::PGRegexNotMatch };
            return Ok(Some(Expr::Nested(Box::new(build::binary(left.clone(), op, right.clone())))));
        }
        ("mode", [], [by]) if by.options.asc != Some(false) => {
            return Ok(Some(with_args(function, name, vec![by.expr.clone()])));
        }
        ("mode" | "rank" | "dense_rank" | "percent_rank" | "cume_dist", _, [_, ..]) => {
            return Err(at_expr(error!(FeatureNotSupported, "this use of {name} WITHIN GROUP is not supported"), expr));
        }
        ("__length", &[text], _) => return Ok(Some(super::results::stored_byte_length(text, scope))),
        // These calls already have their time argument.
        ("first" | "last" | "__first_row" | "last_row" | "twa", &[value, time], _)
            if scope.second_key(time).is_some() =>
        {
            return Ok(Some(with_args(function, name, vec![value.clone(), scope.row_key(time)])));
        }
        ("first" | "last" | "__first_row" | "last_row" | "twa", [_, _], _) => return Ok(None),
        _ => {}
    }

    let Some(definition) =
        functions::Function::lookup(name).filter(|known| known.kind != FunctionKind::DialectDependent)
    else {
        return Ok(None);
    };

    let args: Vec<Expr> = args.into_iter().cloned().collect();
    let error = match definition.kind {
        _ if !definition.accepts_arity(args.len()) => {
            error!(UndefinedFunction, "wrong number of arguments for function {name}")
                .with_hint(format!("Call it as {name}({}).", definition.arguments))
        }
        FunctionKind::Unsupported => {
            error!(FeatureNotSupported, "function {name} is not supported").with_hint(definition.about)
        }
        // Check this first, because lowering copies the argument at every level of nesting.
        FunctionKind::Aggregate if name != "cols" && function.over.is_none() && contains_aggregate(&args[0]) => {
            error!(GroupingError, "aggregate function calls cannot be nested")
        }
        _ if name == "cols" && super::expand::is_expanded(expr) => {
            error!(SyntaxError, "cols with several columns or an alias must be a top-level item of the select list")
                .with_hint("Write each alias after its column: cols(max(v), ts AS peak_time, f).")
        }
        _ if name == "histogram" => {
            error!(
                FeatureNotSupported,
                "histogram must be a top-level item of the select list, and can appear only once"
            )
        }
        _ if name == "percentile" && args.len() > 11 => {
            error!(InvalidParameterValue, "percentile accepts at most 10 percentiles")
        }
        FunctionKind::Aggregate => return lower_aggregate(function, name, &args, expr, scope),
        FunctionKind::Scalar => return Ok(lower_scalar(name, &args, scope)),
        _ if function.filter.is_none() && function.over.is_none() => return Ok(None),
        _ => error!(FeatureNotSupported, "function {name} does not support FILTER or OVER")
            .with_hint("use WHERE and PARTITION BY instead"),
    };
    Err(at_expr(error, expr))
}

/// Rewrites a call of one of TDengine's aggregates in terms of functions that the planner has: for example, `first(v)`
/// becomes `first(v, ts)`. Returns `None` if the call needs no rewrite.
///
/// The rewritten `irate` gets an extra timestamp argument, whose type tells it the database's time precision.
fn lower_aggregate(function: &Function, name: &str, args: &[Expr], expr: &Expr, scope: &Scope) -> Result<Option<Expr>> {
    let call = |name: &str, args| with_args(function, name, args);
    let call_on_value = |name| call(name, vec![args[0].clone()]);
    let time = || {
        let source_time = super::join::asof_join::window_side_time(&args[0], scope)
            .or_else(|| scope.source_table_key(&args[..1], matches!(name, "first" | "last")));
        match source_time.map_or_else(|| require_time_column(scope, expr), Ok) {
            // The order of constants does not matter, so no time column is needed.
            Err(_) if name == "leastsquares" && columns_in(&args[0]).is_empty() => {
                Ok(cast_to_timestamptz(build::text("epoch")))
            }
            time => time,
        }
    };
    let call_by_time = |name| time().map(|key| call(name, vec![args[0].clone(), scope.row_key(&key)]));
    let cast_value = |to| build::cast(args[0].clone(), to);

    Ok(Some(match name {
        "first" | "last" | "last_row" | "twa" => call_by_time(name)?,
        "spread" => build::call("__spread", vec![call_on_value("max"), call_on_value("min")]),
        "elapsed" => {
            let unit = args.get(1).cloned().unwrap_or_else(|| build::number(0));
            build::call("__elapsed", vec![call_on_value("min"), call_on_value("max"), unit])
        }
        "std" => call_on_value("stddev_pop"),
        "rate" | "increase" | "histogram_quantile" => {
            super::window::counters::lower_call(function, name, args, scope).map_err(|error| at_expr(error, expr))?
        }
        "irate" => {
            let errors =
                call("__irate_points", vec![build::call("__rounding_error", args.to_vec()), scope.row_key(&time()?)]);
            build::call("__irate", vec![call_by_time("__irate_points")?, errors, call("__at_last", vec![time()?; 3])])
        }
        "leastsquares" => {
            build::call("__leastsquares", [&[call_by_time("__leastsquares_points")?], &args[1..]].concat())
        }
        "hyperloglog" => build::cast(call("approx_distinct", vec![cast_value(DataType::Text)]), DataType::BigInt(None)),
        "apercentile" => {
            check_apercentile_algorithm(args.get(2))?;
            call("approx_percentile_cont", vec![cast_value(DataType::DoublePrecision), percent_to_fraction(&args[1])?])
        }
        "percentile" => {
            let percentile_at = |percent| {
                Ok(build::call(
                    "pg_percentile_cont",
                    vec![call_on_value("array_agg"), percent_to_fraction(percent)?, build::boolean(false)],
                ))
            };
            match &args[1..] {
                [percent] => percentile_at(percent)?,
                several => build::call("__percentiles", several.iter().map(percentile_at).collect::<Result<_>>()?),
            }
        }
        "group_concat" => {
            let mut joined = call("string_agg", vec![build::call("pg_text", vec![args[0].clone()]), args[1].clone()]);
            if let Expr::Function(Function { args: FunctionArguments::List(list), over, .. }) = &mut joined
                && let FunctionArguments::List(written) = &function.args
            {
                let time = scope.key().filter(|_| over.is_none());
                let by_time =
                    time.map(|key| FunctionArgumentClause::OrderBy(vec![build::ordered(scope.row_key(&key), true)]));
                list.clauses.extend(written.clauses.first().cloned().or(by_time));
            }
            joined
        }
        "cols" => companion_aggregate(&args[0], &args[1], scope).ok_or_else(|| {
            let functions = "MAX, MIN, FIRST, LAST or LAST_ROW over a time series";
            at_expr(error!(InvalidParameterValue, "first argument of cols must be {functions}"), expr)
        })?,
        _ => return Ok(None),
    }))
}

/// Rejects an unknown algorithm in the optional third argument of `apercentile`.
fn check_apercentile_algorithm(algorithm: Option<&Expr>) -> Result<()> {
    let known = |name: &str| ["default", "t-digest"].iter().any(|known| name.eq_ignore_ascii_case(known));
    if let Some(other) = algorithm.filter(|algorithm| !build::as_string_literal(algorithm).is_some_and(known)) {
        return Err(at_expr(
            error!(InvalidParameterValue, "algorithm of apercentile must be 'default' or 't-digest'"),
            other,
        ));
    }
    Ok(())
}

fn lower_scalar(name: &str, args: &[Expr], scope: &Scope) -> Option<Expr> {
    Some(match (name, args) {
        ("today", _) => build::call("timetruncate", vec![build::call("now", Vec::new()), build::text("1d")]),
        ("if", [condition, result, otherwise]) => build::case(condition.clone(), result.clone(), otherwise.clone()),
        ("char", _) => build::call("__char", args.to_vec()),
        ("rand", [seed]) => build::call("__rand", [seed.clone()].into_iter().chain(scope.key()).collect()),
        ("to_unixtimestamp", [text, as_time]) if *as_time == build::number(1) => cast_to_timestamptz(text.clone()),
        _ => return None,
    })
}

/// Casts an expression to `timestamptz`.
pub(super) fn cast_to_timestamptz(value: Expr) -> Expr {
    build::cast(value, DataType::Timestamp(None, TimezoneInfo::Tz))
}

/// Parses `expr` as a `T` if it is a number literal.
pub(super) fn parse_literal<T: std::str::FromStr>(expr: &Expr) -> Option<T> {
    let Expr::Value(value) = expr else { return None };
    let Value::Number(digits, _) = &value.value else { return None };
    digits.parse().ok()
}

/// Returns the value of an integer literal. Fails with 22023 unless `expr` is one within `range`; the message refers to
/// it as `what`.
pub(super) fn integer_in_range(expr: &Expr, range: RangeInclusive<i64>, what: &str) -> Result<i64> {
    parse_literal(expr).filter(|number| range.contains(number)).ok_or_else(|| {
        at_expr(
            error!(InvalidParameterValue, "{what} must be an integer from {} to {}", range.start(), range.end()),
            expr,
        )
    })
}

fn percent_to_fraction(percent: &Expr) -> Result<Expr> {
    match parse_literal::<f64>(percent).filter(|percent| *percent <= 100.0) {
        Some(percent) => Ok(build::cast(build::text(&(percent / 100.0).to_string()), DataType::DoublePrecision)),
        None => Err(at_expr(error!(InvalidParameterValue, "percentile must be a number from 0 to 100"), percent)),
    }
}

/// Replaces time unit arguments, such as `1s` in `elapsed(ts, 1s)` or `1h` in `timetruncate(ts, 1h)`, with number or
/// string literals. This must run before other rewrites interpret them as intervals.
pub(super) fn lower_unit_arguments(query: &mut Query) -> Result<()> {
    let lower = |expr: &mut Expr| {
        let Expr::Function(function) = expr else { return None };
        let known = functions::Function::lookup(&function_name(function)?)?;
        let FunctionArguments::List(list) = &mut function.args else { return None };
        let FunctionArg::Unnamed(FunctionArgExpr::Expr(unit)) = list.args.get_mut(known.unit_argument()?)? else {
            return None;
        };
        unit_argument(unit, known.kind != FunctionKind::Scalar).map(|spelled| *unit = spelled).err()
    };
    visit_expressions_mut(query, |expr| break_on(lower(expr))).break_value().map_or(Ok(()), Err)
}

/// Converts a time unit argument such as `1s` to a string literal or, with `in_nanos`, to a number of nanoseconds. The
/// literal 0, which means the database's precision (ms, us or ns), is left unchanged.
fn unit_argument(unit: &Expr, in_nanos: bool) -> Result<Expr> {
    let text = match unit {
        Expr::Value(value) => match &value.value {
            Value::SingleQuotedString(text) => Some(text),
            _ => None,
        },
        _ => None,
    };
    let duration = syntax::parser::markers::as_duration(unit)
        .or_else(|| syntax::parser::markers::Duration::parse(text?).filter(|duration| duration.unit != Unit::Tick));
    match duration {
        Some(duration) if in_nanos => {
            let nanos = duration.unit.nanos().and_then(|nanos| nanos.checked_mul(duration.count));
            let nanos = nanos.filter(|nanos| *nanos > 0).ok_or_else(|| {
                at_expr(
                    error!(InvalidParameterValue, "time unit {duration} does not have a fixed, positive length"),
                    unit,
                )
            })?;
            Ok(build::number(nanos))
        }
        Some(duration) => Ok(build::text(&duration.to_string())),
        None if in_nanos && !is_zero(unit) => {
            Err(at_expr(error!(InvalidParameterValue, "time unit must be a duration such as 1s"), unit))
        }
        None => Ok(unit.clone()),
    }
}

/// Returns whether the unit is the literal 0, which in TDengine means the precision of the database.
fn is_zero(unit: &Expr) -> bool {
    matches!(unit, Expr::Value(value) if matches!(&value.value, Value::Number(digits, _) if digits == "0"))
}
