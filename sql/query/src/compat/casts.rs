//! Rewrites casts that DataFusion cannot plan.
//!
//! These are casts to types that it lacks (`name`, `"char"`, `oid`, `regclass` and the other OID aliases,
//! and arrays of them), and casts to types with a length or precision, such as `varchar(n)` and `timestamp(n)`.

use sqlparser::ast::{ArrayElemTypeDef, CharacterLength, DataType, ExactNumberInfo, Expr, Ident, TimezoneInfo};

use super::system_name;
use syntax::build::{arguments, as_string_literal, call, cast, is_placeholder, take};

/// Returns a function call to replace the cast `inner::data_type`, such as `pg_regclass(x)` for `x::regclass`. Returns
/// `None` if the cast should stay. In that case, `data_type` may have been changed in place to a type that DataFusion
/// knows.
pub(super) fn rewrite(inner: &mut Expr, data_type: &mut DataType) -> Option<Expr> {
    if let DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) = data_type {
        return rewrite_array_cast(inner, element);
    }

    rewrite_bit_cast(inner, data_type);
    if let Some((precision, scale)) = numeric_modifiers(data_type) {
        let modifier = [precision, scale].into_iter().flatten().map(syntax::build::number);
        return Some(call("pg_numeric", std::iter::once(take(inner)).chain(modifier).collect()));
    }

    if text_cast_function(data_type) == Some(("pg_bpchar", None)) {
        return Some(call("pg_bpchar", vec![take(inner)]));
    }
    if type_name(data_type).as_deref() == Some("varchar") || text_cast_function(data_type) == Some(("pg_varchar", None))
    {
        *data_type = DataType::Varchar(None);
        // Keep the cast, because it determines the type of the parameter.
        if is_placeholder(inner) {
            return None;
        }
    }
    if let Some((function, length)) = text_cast_function(data_type) {
        let value = if is_placeholder(inner) { cast(take(inner), DataType::Text) } else { take(inner) };
        let length = length.map(|length| syntax::build::number(i64::try_from(length).unwrap_or(i64::MAX)));
        return Some(call(function, std::iter::once(value).chain(length).collect()));
    }

    if let Some(digits) = take_time_precision(data_type) {
        let mut value = cast(take(inner), data_type.clone());
        super::exprs::rewrite(&mut value);
        return Some(call("pg_precision", vec![value, digits]));
    }

    let name = type_name(data_type)?;
    let function = match name.as_str() {
        "regclass" => "pg_regclass",
        "regtype" => "pg_regtype",
        "regproc" | "regprocedure" | "regoper" | "regoperator" => "pg_regproc",
        "regnamespace" => "pg_regnamespace",
        "regrole" => "pg_regrole",
        "int2vector" => "pg_int2vector",
        "oidvector" => "pg_oidvector",
        "oid" | "xid" | "cid" => return rewrite_oid_cast(inner, data_type),
        "char" => "pg_char",
        "name" => {
            *inner = rewrite_text_cast(inner, data_type).unwrap_or_else(|| take(inner));
            *data_type = name_type();
            return None;
        }
        "text" | "cstring" | "unknown" => {
            return rewrite_text_cast(inner, data_type);
        }
        _ => {
            *data_type = builtin_type(&name)?;
            return rewrite(inner, data_type);
        }
    };
    Some(call(function, vec![take(inner)]))
}

/// Returns the one spelling of the type `name` that the planner gets.
pub(crate) fn name_type() -> DataType {
    DataType::Custom(vec![Ident::new("name")].into(), Vec::new())
}

/// Rewrites `bpchar(x)` and `char 'ab'` as casts to `bpchar`. Unlike a cast to `char`, they do not cut the value off.
pub(super) fn spell_out_char_cast(expr: &mut Expr) {
    let value = match expr {
        Expr::TypedString(typed) if matches!(typed.data_type, DataType::Char(None) | DataType::Character(None)) => {
            Expr::Value(typed.value.clone())
        }
        Expr::Function(function)
            if system_name(&function.name).as_deref() == Some("bpchar")
                && let Some([value]) = arguments(function).as_deref() =>
        {
            (*value).clone()
        }
        _ => return,
    };
    *expr = cast(value, DataType::Custom(vec![Ident::new("bpchar")].into(), Vec::new()));
}

/// Rewrites `CAST(x AS type ARRAY)` as a cast to `type[]`.
pub(super) fn spell_out_array_cast(expr: &mut Expr) {
    if let Expr::Cast { data_type, array, .. } = expr
        && std::mem::take(array)
    {
        *data_type = DataType::Array(ArrayElemTypeDef::SquareBracket(Box::new(data_type.clone()), None));
    }
}

/// Turns a cast to `bpchar` without a length into a cast to text, which it is without `postgres_chars`.
pub(super) fn read_bpchar_as_text(expr: &mut Expr) {
    if let Expr::Cast { data_type, .. } = expr
        && text_cast_function(data_type) == Some(("pg_bpchar", None))
    {
        *data_type = DataType::Text;
    }
}

/// Rewrites the first cast of `x::bit(n)::integer`, `::bigint` and `::text`. Bit strings exist only between two casts.
fn rewrite_bit_cast(inner: &mut Expr, target: &DataType) {
    if let Expr::Nested(inner) = inner {
        return rewrite_bit_cast(inner, target);
    }
    let Expr::Cast { expr, data_type: DataType::Bit(length), .. } = inner else { return };
    let integer_bits = match target {
        DataType::Int(_) | DataType::Integer(_) | DataType::Int4(_) => Some(32),
        DataType::BigInt(_) | DataType::Int8(_) => Some(64),
        DataType::Text => None,
        _ => return,
    };
    *inner =
        call("pg_bit", vec![take(expr), syntax::build::number(length.unwrap_or(1).try_into().unwrap_or(i64::MAX))]);
    if let Some(bits) = integer_bits {
        *inner = call("pg_bit_integer", vec![take(inner), syntax::build::number(bits)]);
    }
}

/// Returns the precision and scale if the type is `numeric` or one of its aliases.
fn numeric_modifiers(data_type: &DataType) -> Option<(Option<i64>, Option<i64>)> {
    let (DataType::Numeric(info) | DataType::Decimal(info) | DataType::Dec(info)) = data_type else { return None };
    let whole = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    Some(match *info {
        ExactNumberInfo::None => (None, None),
        ExactNumberInfo::Precision(precision) => (Some(whole(precision)), None),
        ExactNumberInfo::PrecisionAndScale(precision, scale) => (Some(whole(precision)), Some(scale)),
    })
}

/// Removes the precision from `timestamp(n)`, `timestamptz(n)` or `time(n)` and returns it.
fn take_time_precision(data_type: &mut DataType) -> Option<Expr> {
    let (DataType::Timestamp(digits, _) | DataType::Time(digits, _)) = data_type else { return None };
    digits.take().map(|digits| syntax::build::number(i64::try_from(digits).unwrap_or(i64::MAX)))
}

/// Returns the normalized name of a cast's target type, such as `oid` for `pg_catalog.OID`. Handles text, varchar,
/// regclass and the types that the parser treats as custom. Returns `None` for other types, and for a type with a
/// length such as `varchar(10)`.
fn type_name(data_type: &DataType) -> Option<String> {
    match data_type {
        DataType::Regclass => Some("regclass".into()),
        DataType::Text | DataType::String(None) => Some("text".into()),
        DataType::Varchar(None) | DataType::CharacterVarying(None) => Some("varchar".into()),
        DataType::Custom(name, modifiers) if modifiers.is_empty() => system_name(name),
        _ => None,
    }
}

/// Returns the SQL type for one of PostgreSQL's internal type names, such as `int4`.
fn builtin_type(name: &str) -> Option<DataType> {
    Some(match name {
        "int2" | "smallint" => DataType::SmallInt(None),
        "int4" | "int" | "integer" => DataType::Int(None),
        "int8" | "bigint" => DataType::BigInt(None),
        "float4" | "real" => DataType::Real,
        "float8" => DataType::DoublePrecision,
        "bool" | "boolean" => DataType::Boolean,
        "json" => DataType::JSON,
        "jsonb" => DataType::JSONB,
        "uuid" => DataType::Uuid,
        "date" => DataType::Date,
        "timestamptz" => DataType::Timestamp(None, TimezoneInfo::Tz),
        "bytea" => DataType::Bytea,
        _ => return None,
    })
}

fn rewrite_oid_cast(inner: &mut Expr, data_type: &mut DataType) -> Option<Expr> {
    if is_placeholder(inner) {
        *data_type = DataType::BigInt(None);
        return None;
    }
    Some(call("pg_oid", vec![take(inner)]))
}

/// Rewrites `x::text` into `pg_text(x)`, which formats values as PostgreSQL does. Returns `None` to keep a plain cast
/// in two cases: a string literal needs no formatting, and a parameter such as `$1` gets its type from the cast.
fn rewrite_text_cast(inner: &mut Expr, data_type: &mut DataType) -> Option<Expr> {
    if is_placeholder(inner) || as_string_literal(inner).is_some() {
        *data_type = DataType::Text;
        return None;
    }
    Some(call("pg_text", vec![take(inner)]))
}

/// Returns the name of the function that casts to `data_type`, and the type's length limit: `("pg_varchar", Some(10))`
/// for `varchar(10)`. Covers varchar, char, json, jsonb, uuid and inet, which are stored as text. Returns `None` for
/// other types.
pub fn text_cast_function(data_type: &DataType) -> Option<(&'static str, Option<u64>)> {
    let length = |declared: &Option<CharacterLength>| match declared {
        Some(CharacterLength::IntegerLength { length, .. }) => Some(*length),
        _ => None,
    };
    Some(match data_type {
        DataType::Varchar(limit)
        | DataType::CharacterVarying(limit)
        | DataType::CharVarying(limit)
        | DataType::Nvarchar(limit) => ("pg_varchar", length(limit)),
        DataType::Char(limit) | DataType::Character(limit) => ("pg_bpchar", length(limit).or(Some(1))),
        DataType::Custom(name, length) if system_name(name).as_deref() == Some("bpchar") => {
            ("pg_bpchar", length.first().map(|length| length.parse()).transpose().ok()?)
        }
        // TDengine's names for text types.
        DataType::Binary(length) => ("pg_varchar", *length),
        DataType::Custom(name, length) if system_name(name).as_deref() == Some("nchar") => {
            ("pg_varchar", length.first().map(|length| length.parse()).transpose().ok()?)
        }
        DataType::JSON => ("pg_json", None),
        DataType::JSONB => ("pg_jsonb", None),
        DataType::Uuid => ("pg_uuid", None),
        DataType::Custom(name, _) if system_name(name).as_deref() == Some("inet") => ("pg_inet", None),
        _ => return None,
    })
}

fn rewrite_array_cast(inner: &mut Expr, element: &mut Box<DataType>) -> Option<Expr> {
    if let Some((function @ ("pg_json" | "pg_jsonb" | "pg_uuid" | "pg_inet"), _)) = text_cast_function(element) {
        return Some(call(&format!("{function}_array"), vec![take(inner)]));
    }
    let name = type_name(element)?;
    match name.as_str() {
        _ if is_oid_alias(element) => Some(call("pg_names", vec![take(inner), syntax::build::text(&name)])),
        // An array that is given as a literal or a parameter stays text, and is parsed where it is used. Strings keep
        // their cast, which decides how they are compared with a CHAR(n).
        _ if is_placeholder(inner) && !matches!(name.as_str(), "text" | "varchar" | "bpchar") => Some(take(inner)),
        "text" | "varchar" if as_string_literal(inner).is_none() && !is_placeholder(inner) => {
            Some(call(&format!("pg_{name}_array"), vec![take(inner)]))
        }
        _ => {
            **element = match name.as_str() {
                "bpchar" => return None,
                "varchar" => DataType::Varchar(None),
                "name" => name_type(),
                "text" | "char" => DataType::Text,
                "oid" | "xid" => DataType::BigInt(None),
                other => builtin_type(other)?,
            };
            None
        }
    }
}

/// Returns whether an array of this element type displays object names instead of OIDs.
pub(super) fn is_oid_alias(element: &DataType) -> bool {
    matches!(type_name(element).as_deref(), Some("regtype" | "regclass" | "regproc"))
}
