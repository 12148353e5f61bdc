//! Rewrites `generate_series` in FROM and in select lists. The call becomes an unnested list, and its arguments get the
//! types that PostgreSQL would give them.

use sqlparser::ast::{
    DataType, ExactNumberInfo, Expr, FunctionArg, FunctionArgExpr, Ident, ObjectName, Select, SelectItem, TableAlias,
    TableAliasColumnDef, TableFactor, TimezoneInfo, Value,
};

use sql_functions::pg::TIMESTAMP_SERIES;
use syntax::build::{arguments, as_string_literal, call, cast, is_placeholder};

/// Returns `unnest(pg_series(…))`, which replaces `generate_series` in a select list.
pub(super) fn unnest_series(args: Vec<Expr>) -> Expr {
    call("unnest", vec![call("pg_series", cast_arguments(args))])
}

/// Rewrites `generate_series(…) [WITH ORDINALITY] AS alias` in FROM into a lateral subquery.
pub(super) fn rewrite_table_call(args: Vec<Expr>, ordinality: bool, alias: Option<TableAlias>) -> TableFactor {
    let alias = alias.unwrap_or_else(|| TableAlias {
        explicit: true,
        name: Ident::new("generate_series"),
        columns: Vec::new(),
        at: None,
    });
    let mut names = vec![alias.name.clone()];
    names.extend(ordinality.then(|| Ident::new("ordinality")));
    for (name, given) in names.iter_mut().zip(&alias.columns) {
        *name = given.name.clone();
    }
    let narrow = args.iter().all(|arg| integer_literal(arg).is_some_and(|n| i32::try_from(n).is_ok()));
    let plain = !ordinality && (2..=3).contains(&args.len()) && args.iter().all(|arg| integer_literal(arg).is_some());
    let mut select = syntax::build::empty_select();
    // A series with literal arguments is streamed rather than collected in a list, so it may be of any length.
    let times = literal_times(&args).filter(|_| !ordinality);
    let columns = if times.is_some() || plain && args.get(2).is_none_or(|step| integer_literal(step) != Some(0)) {
        let narrow = narrow && times.is_none();
        let relation = match times {
            Some(times) => {
                table_function_call(TIMESTAMP_SERIES, times.into_iter().map(|of| syntax::build::text(&of)).collect())
            }
            None => table_function_call("generate_series", args),
        };
        select.from = vec![sqlparser::ast::TableWithJoins { relation, joins: Vec::new() }];
        let value = Expr::Identifier(Ident::new("generate_series"));
        vec![if narrow { cast(value, DataType::Int(None)) } else { value }]
    } else {
        let list = call("pg_series", cast_arguments(args));
        let ordinals = ordinality
            .then(|| cast(call("unnest", vec![call("pg_subscripts", vec![list.clone()])]), DataType::BigInt(None)));
        std::iter::once(call("unnest", vec![list])).chain(ordinals).collect()
    };
    let named = |(expr, alias): (Expr, &Ident)| SelectItem::ExprWithAlias { expr, alias: alias.clone() };
    select.projection = columns.into_iter().zip(&names).map(named).collect();
    let column = |name: &Ident| TableAliasColumnDef { name: name.clone(), data_type: None };
    let given = alias.columns.iter().skip(names.len()).cloned();
    let columns = names.iter().map(column).chain(given).collect();
    TableFactor::Derived {
        lateral: true,
        subquery: Box::new(syntax::build::query(select)),
        alias: Some(TableAlias { columns, ..alias }),
        sample: None,
    }
}

/// Returns the type, start, end and step of a timestamp series if all its arguments are literals.
fn literal_times(args: &[Expr]) -> Option<[String; 4]> {
    let (mut zoned, mut naive) = (false, false);
    let [first, last, step] = args else { return None };
    let mut bound = |arg: &Expr| {
        let (given, of) = match arg {
            Expr::Cast { expr, data_type, .. } => (as_string_literal(expr)?, Some(data_type)),
            Expr::TypedString(typed) => match &typed.value.value {
                Value::SingleQuotedString(given) => (given.as_str(), Some(&typed.data_type)),
                _ => return None,
            },
            other => (as_string_literal(other)?, None),
        };
        match of {
            None => {}
            Some(DataType::Timestamp(None, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone)) => naive = true,
            Some(DataType::Timestamp(None, _) | DataType::Date) => zoned = true,
            Some(_) => return None,
        }
        // Words such as `now` have a different value on each execution.
        let word = given.trim().to_ascii_lowercase();
        let lasting = !word.starts_with(|c: char| c.is_ascii_alphabetic()) || word.starts_with("inf");
        lasting.then(|| given.to_owned())
    };
    let (first, last) = (bound(first)?, bound(last)?);
    let step = match step {
        Expr::Interval(of) if of.leading_field.is_none() => as_string_literal(&of.value)?,
        Expr::Cast { expr, data_type: DataType::Interval { .. }, .. } => as_string_literal(expr)?,
        other if zoned || naive => as_string_literal(other)?,
        _ => return None,
    };
    let kind = if naive && !zoned { "timestamp" } else { "timestamptz" };
    Some([kind.to_owned(), first, last, step.to_owned()])
}

/// Rewrites `SELECT generate_series(…)` with literal arguments and no FROM clause into
/// `SELECT … FROM generate_series(…)`. That form streams the values instead of building one list in memory.
pub(super) fn move_into_from(select: &mut Select) {
    let [SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }] = select.projection.as_mut_slice()
    else {
        return;
    };
    let Expr::Function(function) = &*expr else { return };
    if !select.from.is_empty()
        || function.over.is_some()
        || super::system_name(&function.name).as_deref() != Some("generate_series")
    {
        return;
    }
    let Some(args) = arguments(function).map(|args| args.into_iter().cloned().collect::<Vec<_>>()) else { return };
    if literal_times(&args).is_some() || args.iter().all(|arg| integer_literal(arg).is_some()) {
        select.from =
            vec![sqlparser::ast::TableWithJoins { relation: rewrite_table_call(args, false, None), joins: Vec::new() }];
        *expr = Expr::Identifier(Ident::new("generate_series"));
    }
}

/// Builds a call of a streaming table function: DataFusion's `generate_series`, which takes integers, or
/// [`TIMESTAMP_SERIES`].
fn table_function_call(function: &str, args: Vec<Expr>) -> TableFactor {
    let args = args.into_iter().map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg))).collect();
    TableFactor::Function {
        lateral: false,
        name: ObjectName::from(vec![Ident::new(function)]),
        args,
        with_ordinality: false,
        alias: Some(TableAlias {
            explicit: true,
            name: Ident::new("generate_series"),
            columns: vec![TableAliasColumnDef { name: Ident::new("generate_series"), data_type: None }],
            at: None,
        }),
    }
}

/// Returns the value of an integer literal.
fn integer_literal(expr: &Expr) -> Option<i64> {
    match expr {
        Expr::Nested(inner) => integer_literal(inner),
        Expr::UnaryOp { op: sqlparser::ast::UnaryOperator::Minus, expr } => integer_literal(expr)?.checked_neg(),
        Expr::Value(value) => match &value.value {
            Value::Number(digits, _) => digits.parse().ok(),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the number of digits after the decimal point of a number literal.
fn literal_scale(expr: &Expr) -> Option<usize> {
    match expr {
        Expr::Nested(inner) => literal_scale(inner),
        Expr::UnaryOp { op: sqlparser::ast::UnaryOperator::Minus, expr } => literal_scale(expr),
        Expr::Value(value) => match &value.value {
            Value::Number(digits, _) if digits.bytes().all(|b| b.is_ascii_digit() || b == b'.') => {
                Some(digits.split_once('.')?.1.len()).filter(|scale| *scale <= 18)
            }
            _ => None,
        },
        _ => None,
    }
}

/// Returns the type of an argument if it is evident from the syntax.
fn syntactic_type(expr: &Expr) -> Option<DataType> {
    match expr {
        Expr::Nested(inner) => syntactic_type(inner),
        Expr::Cast { data_type, .. } => Some(data_type.clone()),
        Expr::TypedString(typed) => Some(typed.data_type.clone()),
        Expr::Interval(_) => Some(DataType::Interval { fields: None, precision: None }),
        Expr::Function(function) => {
            let name = super::system_name(&function.name)?;
            let zoned = matches!(name.as_str(), "now" | "pg_timestamptz" | "date_trunc" | "today" | "to_timestamp");
            zoned.then(timestamptz)
        }
        _ => None,
    }
}

fn timestamptz() -> DataType {
    DataType::Timestamp(None, TimezoneInfo::WithTimeZone)
}

/// Casts literal and parameter arguments to the types that PostgreSQL would infer for them.
fn cast_arguments(args: Vec<Expr>) -> Vec<Expr> {
    let bounds: Vec<DataType> = args.iter().take(2).filter_map(syntactic_type).collect();
    let step = args.get(2).and_then(syntactic_type);
    let of_time = |of: &DataType| matches!(of, DataType::Timestamp(..) | DataType::Date);
    let times = bounds.iter().any(of_time) || matches!(step, Some(DataType::Interval { .. }));
    let fits = |arg: &Expr| is_placeholder(arg) || integer_literal(arg).is_some_and(|n| i32::try_from(n).is_ok());
    let narrow = args.iter().all(fits) && !args.iter().all(is_placeholder);
    let one = |(at, arg): (usize, Expr)| {
        if times {
            let bound = bounds.iter().find(|of| matches!(of, DataType::Timestamp(..))).cloned();
            let of = if at < 2 {
                bound.unwrap_or_else(timestamptz)
            } else {
                DataType::Interval { fields: None, precision: None }
            };
            return if is_placeholder(&arg) { cast(arg, of) } else { arg };
        }
        match literal_scale(&arg) {
            Some(scale) => cast(arg, DataType::Numeric(ExactNumberInfo::PrecisionAndScale(38, scale as i64))),
            None if narrow => cast(arg, DataType::Int(None)),
            None if is_placeholder(&arg) => cast(arg, DataType::BigInt(None)),
            None => arg,
        }
    };
    args.into_iter().enumerate().map(one).collect()
}
