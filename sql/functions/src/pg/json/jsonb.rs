//! Operators and functions that search and modify jsonb: `||`, `-`, `@>`, `?`, `jsonb_set`, `jsonb_insert`.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::{error, fail};

use crate::pg::arrays::parse_array;
use crate::pg::scalar::{Cell, RowFunction, bool, text};
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::check_cancelled;
use syntax::pgtype::PgType;
use syntax::pgvalue::json::Json;

/// Returns the functions that the planner substitutes for `jsonb || jsonb`, `jsonb - …` and `jsonb @> jsonb`, in that
/// order.
pub fn operators() -> &'static [Arc<ScalarUDF>; 3] {
    static OPERATORS: LazyLock<[Arc<ScalarUDF>; 3]> = LazyLock::new(|| {
        let functions = [
            RowFunction::new("pg_jsonb_concat", "tt", PgType::JSONB, |_, args| {
                Ok(concatenate(parse_jsonb(&args[0])?, parse_jsonb(&args[1])?).to_string().into())
            })
            .aliased_as(&["jsonb_concat"]),
            RowFunction::new("pg_jsonb_without", "ta", PgType::JSONB, |call, args| {
                let given = text(&args[1])?;
                let keys = match call.fields.get(1).map(|argument| argument.data_type()) {
                    Some(DataType::List(_)) => parse_array(given)?.into_iter().flatten().collect(),
                    _ => vec![given.to_owned()],
                };
                let numbered = call.fields.get(1).is_some_and(|argument| argument.data_type().is_integer());
                let mut json = parse_jsonb(&args[0])?;
                for key in keys {
                    check_cancelled()?;
                    json = remove_key(json, &key, numbered)?;
                }
                Ok(json.to_string().into())
            })
            .aliased_as(&["jsonb_delete"]),
            RowFunction::new("pg_jsonb_contains", "tt", PgType::BOOL, |_, args| {
                Ok(contains(&parse_jsonb(&args[0])?, &parse_jsonb(&args[1])?, true).into())
            })
            .aliased_as(&["jsonb_contains"]),
        ];
        functions.map(|function| Arc::new(function.udf()))
    });
    &OPERATORS
}

/// Returns the function `pg_jsonb_scalar(value, kind, type)`, used in a cast from jsonb to `type`. It yields the value
/// as text, and fails unless the value's JSON type is `kind`.
pub fn jsonb_scalar() -> &'static Arc<ScalarUDF> {
    static SCALAR: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let function = RowFunction::new("pg_jsonb_scalar", "ttt", PgType::TEXT, |_, args| {
            let json = parse_jsonb(&args[0])?;
            let to = text(&args[2])?;
            let kind = if let Json::Number(_) = json { "numeric" } else { json.type_name() };
            if kind != text(&args[1])? {
                return Err(to_datafusion(error!(InvalidParameterValue, "cannot cast jsonb {kind} to type {to}")));
            }
            Ok(json.to_string().into())
        });
        Arc::new(function.udf())
    });
    &SCALAR
}

/// Returns the jsonb functions, including those that implement operators.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let scalars = vec![
        RowFunction::new("pg_json_has_any", "ta", PgType::BOOL, |_, args| {
            let (json, keys) = (parse_jsonb(&args[0])?, parse_array(text(&args[1])?)?);
            Ok(keys.iter().flatten().any(|key| has_key(&json, key)).into())
        })
        .aliased_as(&["jsonb_exists_any"]),
        RowFunction::new("pg_json_has_all", "ta", PgType::BOOL, |_, args| {
            let (json, keys) = (parse_jsonb(&args[0])?, parse_array(text(&args[1])?)?);
            Ok(keys.iter().flatten().all(|key| has_key(&json, key)).into())
        })
        .aliased_as(&["jsonb_exists_all"]),
        RowFunction::new("__json_has", "tt", PgType::BOOL, |_, args| {
            Ok(has_key(&parse_jsonb(&args[0])?, text(&args[1])?).into())
        })
        .aliased_as(&["jsonb_exists"]),
        RowFunction::new("jsonb_contained", "tt", PgType::BOOL, |_, args| {
            Ok(contains(&parse_jsonb(&args[1])?, &parse_jsonb(&args[0])?, true).into())
        }),
        RowFunction::new("pg_jsonb_without_path", "ta", PgType::JSONB, |_, args| edit_document(args, Edit::Delete))
            .aliased_as(&["jsonb_delete_path"]),
        RowFunction::new("jsonb_set", "tat?b", PgType::JSONB, |_, args| set(args, parse_jsonb(&args[2])?)),
        RowFunction::new("jsonb_set_lax", "tat?bt", PgType::JSONB, |_, args| set_lax(args)).non_strict(),
        RowFunction::new("jsonb_insert", "tat?b", PgType::JSONB, |_, args| {
            edit_document(args, Edit::Insert { value: parse_jsonb(&args[2])?, after: args.get(3).is_some_and(bool) })
        }),
        RowFunction::new("jsonb_typeof", "t", PgType::TEXT, |_, args| Ok(parse_jsonb(&args[0])?.type_name().into()))
            .aliased_as(&["json_typeof"]),
        RowFunction::new("jsonb_array_length", "t", PgType::INT4, |_, args| match parse_jsonb(&args[0])? {
            Json::List(items) => Ok(Cell::Int(items.len() as i64)),
            other => Err(to_datafusion(error!(
                InvalidParameterValue,
                "cannot get array length of a json value of type {}",
                other.type_name()
            ))),
        })
        .aliased_as(&["json_array_length"]),
    ];

    let operators = operators().iter().map(|operator| operator.as_ref().clone());
    scalars.into_iter().map(RowFunction::udf).chain(operators).collect()
}

fn parse_jsonb(cell: &Cell) -> Result<Json> {
    Json::parse(text(cell)?).map_err(to_datafusion)
}

fn wrong_json_type<T>(what: &str, json: &Json) -> Result<T> {
    Err(to_datafusion(error!(InvalidParameterValue, "cannot {what} a json value of type {}", json.type_name())))
}

fn concatenate(left: Json, right: Json) -> Json {
    let items = |json: Json| match json {
        Json::List(items) => items,
        other => vec![other],
    };
    match (left, right) {
        (Json::Object(left), Json::Object(right)) => Json::object(left.into_iter().chain(right).collect()),
        (left, right) => Json::List(items(left).into_iter().chain(items(right)).collect()),
    }
}

/// Converts a JSON array subscript to a 0-based index into `length` elements. A negative subscript counts from the end.
/// Returns `None` if it is out of range.
fn resolve_index(at: i64, length: usize) -> Option<usize> {
    let at = if at < 0 { at.checked_add(i64::try_from(length).ok()?)? } else { at };
    usize::try_from(at).ok().filter(|at| *at < length)
}

fn remove_key(json: Json, key: &str, numbered: bool) -> Result<Json> {
    match json {
        Json::Object(_) if numbered => {
            Err(to_datafusion(error!(InvalidParameterValue, "cannot delete from object using integer index")))
        }
        Json::Object(fields) => Ok(Json::Object(fields.into_iter().filter(|(name, _)| name != key).collect())),
        Json::List(mut items) if numbered => {
            if let Some(at) = key.parse().ok().and_then(|at| resolve_index(at, items.len())) {
                items.remove(at);
            }
            Ok(Json::List(items))
        }
        Json::List(items) => {
            Ok(Json::List(items.into_iter().filter(|item| !matches!(item, Json::Text(text) if text == key)).collect()))
        }
        other => wrong_json_type("delete from", &other),
    }
}

/// Implements jsonb containment, `whole @> part`. `top` is true for the outermost call, the only level at which an
/// array can match a scalar, as in `'[1, 2]' @> '1'`.
fn contains(whole: &Json, part: &Json, top: bool) -> bool {
    match (whole, part) {
        // The search takes quadratic time. Nobody sees the result of a statement that has ended.
        _ if check_cancelled().is_err() => false,
        (Json::Object(whole), Json::Object(part)) => part
            .iter()
            .all(|(name, value)| whole.iter().any(|(key, inner)| key == name && contains(inner, value, false))),
        (Json::List(whole), Json::List(part)) => {
            part.iter().all(|value| whole.iter().any(|item| contains(item, value, false)))
        }
        (Json::List(whole), value) if top && !matches!(value, Json::Object(_)) => {
            whole.iter().any(|item| contains(item, value, false))
        }
        (Json::Number(whole), Json::Number(part)) => trim_zeros(whole) == trim_zeros(part),
        (whole, part) => whole == part,
    }
}

/// Returns a number without trailing zeros in its fraction.
fn trim_zeros(number: &str) -> &str {
    if number.contains('.') { number.trim_end_matches('0').trim_end_matches('.') } else { number }
}

fn has_key(json: &Json, key: &str) -> bool {
    match json {
        Json::Object(fields) => fields.iter().any(|(name, _)| name == key),
        Json::List(items) => items.iter().any(|item| matches!(item, Json::Text(text) if text == key)),
        Json::Text(text) => text == key,
        _ => false,
    }
}

/// A change to the value that a path selects in a jsonb document, as made by `#-`, `jsonb_set` and `jsonb_insert`.
enum Edit {
    Delete,
    Set { value: Json, create: bool },
    Insert { value: Json, after: bool },
}

fn set(args: &[Cell], value: Json) -> Result<Cell> {
    edit_document(args, Edit::Set { value, create: args.get(3).is_none_or(bool) })
}

/// Implements `jsonb_set_lax`. It is like `jsonb_set`, with a fifth argument that specifies how to treat a new value of
/// NULL.
fn set_lax(args: &[Cell]) -> Result<Cell> {
    if [0, 1, 3].into_iter().any(|at| args.get(at) == Some(&Cell::Null)) {
        return Ok(Cell::Null);
    }
    match args.get(4).map_or(Some("use_json_null"), |treatment| text(treatment).ok()) {
        Some(_) if args[2] != Cell::Null => set(args, parse_jsonb(&args[2])?),
        Some("use_json_null") => set(args, Json::Null),
        Some("delete_key") => edit_document(args, Edit::Delete),
        Some("return_target") => Ok(parse_jsonb(&args[0])?.to_string().into()),
        Some("raise_exception") => Err(to_datafusion(error!(NullValueNotAllowed, "JSON value must not be null"))),
        _ => Err(to_datafusion(error!(
            InvalidParameterValue,
            "null_value_treatment must be delete_key, return_target, use_json_null or raise_exception"
        ))),
    }
}

/// Applies `edit` to the document in the first argument, at the path in the second argument.
fn edit_document(args: &[Cell], edit: Edit) -> Result<Cell> {
    let mut json = parse_jsonb(&args[0])?;
    if !matches!(json, Json::List(_) | Json::Object(_)) {
        return wrong_json_type("change a path in", &json);
    }
    edit_path(&mut json, &parse_array(text(&args[1])?)?, edit).map_err(to_datafusion)?;
    Ok(json.to_string().into())
}

/// Applies `edit` at the end of `path`. If the path does not exist, the document is left unchanged.
fn edit_path(json: &mut Json, path: &[Option<String>], edit: Edit) -> model::Result<()> {
    let [key, rest @ ..] = path else { return Ok(()) };
    let Some(key) = key else { fail!(NullValueNotAllowed, "path element is null") };
    match json {
        Json::Object(fields) => match (fields.iter().position(|(name, _)| name == key), edit) {
            (Some(at), edit) if !rest.is_empty() => edit_path(&mut fields[at].1, rest, edit)?,
            (Some(at), Edit::Delete) => drop(fields.remove(at)),
            (Some(at), Edit::Set { value, .. }) => fields[at].1 = value,
            (Some(_), Edit::Insert { .. }) => fail!(InvalidParameterValue, "cannot replace existing key \"{key}\""),
            (None, Edit::Set { value, create: true } | Edit::Insert { value, .. }) if rest.is_empty() => {
                fields.push((key.clone(), value));
                *json = Json::object(std::mem::take(fields));
            }
            (None, _) => {}
        },
        Json::List(items) => {
            let Ok(index) = key.parse::<i32>() else {
                fail!(InvalidTextRepresentation, "path element is not an integer: \"{key}\"")
            };
            match (resolve_index(index.into(), items.len()), edit) {
                (Some(at), edit) if !rest.is_empty() => edit_path(&mut items[at], rest, edit)?,
                (Some(at), Edit::Delete) => drop(items.remove(at)),
                (Some(at), Edit::Set { value, .. }) => items[at] = value,
                (Some(at), Edit::Insert { value, after }) => items.insert(at + usize::from(after), value),
                (None, Edit::Set { value, create: true } | Edit::Insert { value, .. }) if rest.is_empty() => {
                    items.insert(if index < 0 { 0 } else { items.len() }, value);
                }
                (None, _) => {}
            }
        }
        _ => {}
    }
    Ok(())
}
