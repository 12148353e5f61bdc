//! The signatures of the functions whose arguments need more than DataFusion's rules.
//!
//! They type quoted literals and parameters, and say which arguments give a result its type. That matters for the types
//! that are held as text, such as `jsonb`.

use std::collections::HashMap;
use std::sync::LazyLock;

use sql_functions::pg::{AS_NULLABLE, values_marker};
use sqlparser::ast::{DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Value};
use syntax::build::{self, as_string_literal};
use syntax::pgtype::PgType;

use self::Parameter::{Any, Array, Element, Fixed, Text};

/// What a function expects of one argument.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parameter {
    Any,
    /// Anything but a number, a boolean or a time.
    Text,
    Fixed(PgType),
    /// A value of the type that all such arguments share, like `anyelement`.
    Element,
    /// An array of that type.
    Array,
}

const BOOL: Parameter = Fixed(PgType::BOOL);
const BYTEA: Parameter = Fixed(PgType::BYTEA);
const FLOAT: Parameter = Fixed(PgType::FLOAT8);
const INT: Parameter = Fixed(PgType::INT4);
const BIGINT: Parameter = Fixed(PgType::INT8);
const JSONB: Parameter = Fixed(PgType::JSONB);
const INSTANT: Parameter = Fixed(PgType::TIMESTAMPTZ);
const LOCAL_TIME: Parameter = Fixed(PgType::TIMESTAMP);
const TEXTS: Parameter =
    Fixed(PgType { oid: PgType::TEXT.array, name: "_text", len: -1, array: 0, element: PgType::TEXT.oid });

/// The signature of one or more functions.
pub(crate) struct Signature {
    /// The names, separated by spaces.
    names: &'static str,
    /// The last one stands for all further arguments.
    parameters: &'static [Parameter],
    /// Whether the result has the type of [`Element`] or [`Array`].
    has_shared_result: bool,
}

const fn takes(names: &'static str, parameters: &'static [Parameter]) -> Signature {
    Signature { names, parameters, has_shared_result: false }
}

const fn passes_type(names: &'static str, parameters: &'static [Parameter]) -> Signature {
    Signature { names, parameters, has_shared_result: true }
}

/// Of several signatures with one name, the shorter comes first.
const SIGNATURES: &[Signature] = &[
    // Text
    takes(
        "upper lower initcap reverse ascii length char_length character_length octet_length bit_length",
        &[Text, Any],
    ),
    takes("btrim ltrim rtrim trim replace translate starts_with strpos", &[Text, Any]),
    takes("left right repeat lpad rpad", &[Text, INT, Any]),
    takes("split_part", &[Text, Any, INT]),
    takes("substr substring", &[Any, INT]),
    takes("overlay", &[Any, Any, INT]),
    takes("pg_like_any", &[Any, TEXTS, Any]),
    takes("encode sha224 sha256 sha384 sha512 convert_from", &[BYTEA, Any]),
    takes("get_byte get_bit", &[BYTEA, INT]),
    // Numbers
    takes("abs sign ceil ceiling floor sqrt cbrt exp ln log10 degrees radians power pow pg_sleep", &[FLOAT]),
    takes(sql_functions::pg::ROUNDING_POWER, &[FLOAT]),
    takes("sin cos tan cot asin acos atan atan2 sinh cosh tanh asinh acosh atanh", &[FLOAT]),
    takes("sind cosd tand cotd asind acosd atand atan2d", &[FLOAT]),
    takes("log percentile_cont percentile_disc", &[FLOAT, Any]),
    takes("round trunc to_timestamp", &[FLOAT]),
    takes("round trunc", &[Fixed(PgType::NUMERIC), INT]),
    takes("width_bucket", &[FLOAT, FLOAT, FLOAT, INT]),
    takes("chr ntile pg_cancel_backend pg_terminate_backend", &[INT, Any]),
    takes("gcd lcm factorial", &[BIGINT]),
    // Times
    takes("to_timestamp", &[Any, Any]),
    takes("make_date", &[INT]),
    takes("make_time", &[INT, INT, FLOAT]),
    takes("make_timestamp make_timestamptz", &[INT, INT, INT, INT, INT, FLOAT, Any]),
    takes("make_interval", &[INT, INT, INT, INT, INT, INT, FLOAT]),
    takes("date_bin", &[Fixed(PgType::INTERVAL), INSTANT]),
    takes("date_trunc date_part timezone time_bucket", &[Any, INSTANT, Any]),
    takes("timetruncate", &[INSTANT, Any]),
    takes("age pg_time_between __overlaps", &[Element]),
    takes("tstzrange tsrange daterange", &[Any]),
    takes("tstzrange", &[INSTANT, INSTANT, Any]),
    takes("tsrange", &[LOCAL_TIME, LOCAL_TIME, Any]),
    takes("daterange", &[Fixed(PgType::DATE), Fixed(PgType::DATE), Any]),
    // JSON
    takes("jsonb_strip_nulls jsonb_pretty jsonb_typeof jsonb_array_length", &[JSONB]),
    takes("json_strip_nulls json_typeof json_array_length", &[Fixed(PgType::JSON)]),
    takes("jsonb_set jsonb_insert", &[JSONB, TEXTS, JSONB, BOOL]),
    takes("pg_json_path_text pg_json_has_any pg_json_has_all pg_jsonb_without_path", &[Any, TEXTS]),
    passes_type("pg_json_path", &[Element, TEXTS]),
    // Arrays
    passes_type("make_array", &[Element]),
    passes_type("array_concat", &[Array]),
    passes_type("array_append pg_array_remove array_remove_all array_replace_all", &[Array, Element]),
    passes_type("pg_keyed_array_remove pg_keyed_array_replace", &[Array, Element]),
    passes_type("array_prepend", &[Element, Array]),
    takes("array_position array_positions", &[Array, Element, INT]),
    takes("array_length array_lower array_upper", &[Any, INT]),
    passes_type("pg_array pg_only pg_subscript pg_slice pg_flatten pg_distinct_elements array_element", &[Array, Any]),
    passes_type("pg_percentile_disc", &[Array, Any]),
    // Choices among values
    passes_type("coalesce nvl ifnull nullif greatest least", &[Element]),
    passes_type("lag lead pg_lag pg_lead", &[Element, INT, Element]),
    passes_type("nth_value", &[Element, INT]),
    passes_type("__json_get __json_non_null", &[Element, Any]),
    passes_type(AS_NULLABLE, &[Element]),
    // Others
    takes("bool_and bool_or every", &[BOOL]),
    takes("current_setting", &[Any, BOOL]),
    takes("set_config", &[Any, Any, BOOL]),
    takes("setval", &[Any, BIGINT, BOOL]),
];

impl Signature {
    /// Returns the signature for a call with `count` arguments.
    pub(crate) fn find(function: &str, count: usize) -> Option<&'static Self> {
        static BY_NAME: LazyLock<HashMap<&str, Vec<&Signature>>> = LazyLock::new(|| {
            let mut by_name: HashMap<_, Vec<_>> = HashMap::new();
            for signature in SIGNATURES {
                signature.names.split(' ').for_each(|name| by_name.entry(name).or_default().push(signature));
            }
            by_name
        });
        let overloads = BY_NAME.get(function)?;
        overloads.iter().find(|signature| count <= signature.parameters.len()).or(overloads.last()).copied()
    }

    /// Pairs each argument with its parameter.
    pub(crate) fn bind<T>(&self, arguments: impl IntoIterator<Item = T>) -> impl Iterator<Item = (Parameter, T)> {
        let repeated = self.parameters.last().into_iter().cycle();
        self.parameters.iter().chain(repeated).copied().zip(arguments)
    }

    /// Returns the arguments whose type, or the type of whose elements, the result has.
    pub(crate) fn select_result_arguments<T>(&self, arguments: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        let gives_type = |parameter| self.has_shared_result && matches!(parameter, Element | Array);
        self.bind(arguments).filter_map(move |(parameter, argument)| gives_type(parameter).then_some(argument))
    }
}

/// Returns the arguments of a call that give the result its type, such as all those of `coalesce`.
#[must_use]
pub fn list_result_arguments(call: &Function) -> Vec<&Expr> {
    let arguments = build::arguments(call).unwrap_or_default();
    let signature = super::system_name(&call.name).and_then(|name| Signature::find(&name, arguments.len()));
    signature.map(|signature| signature.select_result_arguments(arguments).collect()).unwrap_or_default()
}

/// Gives the quoted arguments of a call the types of their parameters, as in `left(name, '2')`.
pub(super) fn type_literals(expr: &mut Expr) {
    match expr {
        Expr::Function(call) => _ = type_arguments(call),
        // For `substring`, a string is a pattern.
        Expr::Substring { substring_from, substring_for, shorthand: true, .. } => {
            substring_from.iter_mut().chain(substring_for).for_each(|count| unquote_number(count, PgType::INT4))
        }
        Expr::Ceil { expr: number, .. } | Expr::Floor { expr: number, .. } => unquote_number(number, PgType::FLOAT8),
        _ => {}
    }
}

fn type_arguments(call: &mut Function) -> Option<()> {
    let FunctionArguments::List(list) = &mut call.args else { return None };
    let is_string = |argument: &FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => as_string_literal(value).is_some(),
        _ => false,
    };
    let name = list.args.iter().any(is_string).then(|| super::system_name(&call.name))??;
    let has_typed_argument = !list.args.iter().all(is_string);

    for (parameter, argument) in Signature::find(&name, list.args.len())?.bind(&mut list.args) {
        let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = argument else { continue };
        match parameter {
            Fixed(pg_type) => unquote_number(value, pg_type),
            // DataFusion would look for a common type of text and the other arguments.
            Element if has_typed_argument && is_extreme(&name) && as_string_literal(value).is_some() => {
                *value = build::call(values_marker::NAME, vec![build::take(value), build::number(0)]);
            }
            _ => {}
        }
    }
    Some(())
}

/// Returns whether a function is one whose strings [`type_literals`] hides from DataFusion.
pub(crate) fn is_extreme(function: &str) -> bool {
    matches!(function, "greatest" | "least")
}

/// Replaces a string that holds a number of this type with that number.
fn unquote_number(value: &mut Expr, pg_type: PgType) {
    let Some(text) = as_string_literal(value).map(str::trim) else { return };
    *value = match pg_type {
        PgType::INT4 | PgType::INT8 if let Ok(number) = text.parse() => build::number(number),
        PgType::FLOAT8 if text.parse::<f64>().is_ok() => build::cast(value.clone(), DataType::DoublePrecision),
        PgType::NUMERIC if text.parse().is_ok_and(f64::is_finite) => Expr::value(Value::Number(text.to_owned(), false)),
        _ => return,
    };
}
