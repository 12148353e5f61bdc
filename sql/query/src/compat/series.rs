//! Rewrites `generate_series` in FROM and in select lists. The call becomes an unnested list, and its arguments get the
//! types that PostgreSQL would give them. The planner later replaces the list of a constant series with a stream.

use sqlparser::ast::{
    DataType, ExactNumberInfo, Expr, Ident, SelectItem, TableAlias, TableAliasColumnDef, TableFactor, TimezoneInfo,
    Value,
};

use syntax::build::{as_string_literal, call, cast, is_placeholder};
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric;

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
    let list = call("pg_series", cast_arguments(args));
    let ordinals = ordinality
        .then(|| cast(call("unnest", vec![call("pg_subscripts", vec![list.clone()])]), DataType::BigInt(None)));
    let values = std::iter::once(call("unnest", vec![list])).chain(ordinals);
    let mut select = syntax::build::empty_select();
    let named = |(expr, alias): (Expr, &Ident)| SelectItem::ExprWithAlias { expr, alias: alias.clone() };
    select.projection = values.zip(&names).map(named).collect();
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
fn literal_scale(expr: &Expr) -> Option<u8> {
    match expr {
        Expr::Nested(inner) => literal_scale(inner),
        Expr::UnaryOp { op: sqlparser::ast::UnaryOperator::Minus, expr } => literal_scale(expr),
        Expr::Value(value) => match &value.value {
            Value::Number(digits, _) if digits.contains(['.', 'e', 'E']) => {
                numeric::parse(digits).map(|(_, scale)| scale).filter(|scale| *scale <= 18)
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
            zoned.then_some(DataType::Timestamp(None, TimezoneInfo::WithTimeZone))
        }
        _ => None,
    }
}

fn is_fractional(data_type: &DataType) -> bool {
    let resolved = PgType::from_name(&data_type.to_string());
    matches!(resolved, Some(PgType::NUMERIC | PgType::FLOAT4 | PgType::FLOAT8))
}

/// Casts the literals and parameters of a series of numbers to the types that PostgreSQL would infer for them. In a
/// series of times, the planner infers the types of parameters.
fn cast_arguments(args: Vec<Expr>) -> Vec<Expr> {
    let types: Vec<DataType> = args.iter().filter_map(syntactic_type).collect();
    let is_time =
        |given: &DataType| matches!(given, DataType::Timestamp(..) | DataType::Date | DataType::Interval { .. });
    let has_interval_text =
        args.get(2).and_then(as_string_literal).is_some_and(|step| step.trim().parse::<f64>().is_err());
    if types.iter().any(is_time) || has_interval_text {
        return args;
    }
    let fits = |arg: &Expr| is_placeholder(arg) || integer_literal(arg).is_some_and(|n| i32::try_from(n).is_ok());
    let narrow = args.iter().all(fits) && !args.iter().all(is_placeholder);
    let has_fraction = types.iter().any(is_fractional) || args.iter().any(|arg| literal_scale(arg).is_some());
    let parameter_type = if has_fraction { DataType::Numeric(ExactNumberInfo::None) } else { DataType::BigInt(None) };
    let cast_argument = |arg: Expr| match literal_scale(&arg) {
        Some(scale) => cast(arg, DataType::Numeric(ExactNumberInfo::PrecisionAndScale(38, scale.into()))),
        None if narrow => cast(arg, DataType::Int(None)),
        None if is_placeholder(&arg) => cast(arg, parameter_type.clone()),
        None => arg,
    };
    args.into_iter().map(cast_argument).collect()
}
