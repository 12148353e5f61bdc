//! Operators and functions that take JSON apart and put it together: `||`, `-`, `@>`, `jsonb_set`, `jsonb_array_elements`.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, ListArray, StringBuilder};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;

use super::arrays::parse_array;
use super::json::{members, shown};
use super::scalar::{Cell, Scalar, bool, text};
use super::whole::Whole;
use crate::catalogs::relations::field;
use crate::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::json::Json;

/// `jsonb || jsonb`, `jsonb - …`, `jsonb @> jsonb`, in this order: what the planner puts in the place of operators.
pub(crate) fn operators() -> &'static [Arc<ScalarUDF>; 3] {
    static OPERATORS: LazyLock<[Arc<ScalarUDF>; 3]> = LazyLock::new(|| {
        let all = [
            Scalar::new("pg_jsonb_concat", "tt", PgType::JSONB, |_, args| {
                Ok(joined(read(&args[0])?, read(&args[1])?).to_string().into())
            }),
            Scalar::new("pg_jsonb_without", "ta", PgType::JSONB, |call, args| {
                let given = text(&args[1])?;
                let keys = match call.fields.get(1).map(|of| of.data_type()) {
                    Some(DataType::List(_)) => parse_array(given)?.into_iter().flatten().collect(),
                    _ => vec![given.to_owned()],
                };
                let numbered = call.fields.get(1).is_some_and(|of| of.data_type().is_integer());
                let mut json = read(&args[0])?;
                for key in keys {
                    json = without(json, &key, numbered)?;
                }
                Ok(json.to_string().into())
            }),
            Scalar::new("pg_jsonb_contains", "tt", PgType::BOOL, |_, args| {
                Ok(contains(&read(&args[0])?, &read(&args[1])?, true).into())
            }),
        ];
        all.map(|function| Arc::new(function.udf()))
    });
    &OPERATORS
}

/// Every function of this file.
pub(super) fn functions() -> Vec<ScalarUDF> {
    let scalars = vec![
        Scalar::new("pg_json_has_any", "ta", PgType::BOOL, |_, args| {
            let (json, keys) = (read(&args[0])?, parse_array(text(&args[1])?)?);
            Ok(keys.iter().flatten().any(|key| has(&json, key)).into())
        }),
        Scalar::new("pg_json_has_all", "ta", PgType::BOOL, |_, args| {
            let (json, keys) = (read(&args[0])?, parse_array(text(&args[1])?)?);
            Ok(keys.iter().flatten().all(|key| has(&json, key)).into())
        }),
        Scalar::new("pg_jsonb_without_path", "ta", PgType::JSONB, |_, args| {
            let path = parse_array(text(&args[1])?)?;
            Ok(changed(read(&args[0])?, &path, None, false)?.to_string().into())
        }),
        Scalar::new("jsonb_set", "tat?b", PgType::JSONB, |_, args| {
            let path = parse_array(text(&args[1])?)?;
            let new = read(&args[2])?;
            Ok(changed(read(&args[0])?, &path, Some(&new), args.get(3).is_none_or(bool))?.to_string().into())
        }),
        Scalar::new("jsonb_typeof", "t", PgType::TEXT, |_, args| Ok(read(&args[0])?.kind().into()))
            .named(&["json_typeof"]),
        Scalar::new("jsonb_array_length", "t", PgType::INT4, |_, args| match read(&args[0])? {
            Json::List(items) => Ok(Cell::Int(items.len() as i64)),
            other => Err(to_datafusion(error!(
                InvalidParameterValue,
                "cannot get array length of a json value of type {}",
                other.kind()
            ))),
        })
        .named(&["json_array_length"]),
        Scalar::new("jsonb_strip_nulls", "t", PgType::JSONB, |_, args| {
            Ok(stripped(read(&args[0])?).to_string().into())
        }),
    ];
    let lists = vec![
        Whole::udf(
            "pg_json_elements",
            |of| lists_of(of, PgType::JSON),
            |_, args, count, of| elements(args, count, of, false),
        ),
        Whole::udf(
            "pg_jsonb_elements",
            |of| lists_of(of, PgType::JSONB),
            |_, args, count, of| elements(args, count, of, false),
        ),
        Whole::udf(
            "pg_json_elements_text",
            |of| lists_of(of, PgType::TEXT),
            |_, args, count, of| elements(args, count, of, true),
        ),
        Whole::udf(
            "pg_json_keys",
            |of| lists_of(of, PgType::TEXT),
            |_, args, count, of| {
                all(args, count, of, |text| match Json::read(text).map_err(to_datafusion)? {
                    Json::Object(fields) => Ok(fields.into_iter().map(|(name, _)| Some(name)).collect()),
                    other => refuse("call json_object_keys on", &other),
                })
            },
        ),
    ];
    let operators = operators().iter().map(|of| of.as_ref().clone());
    scalars.into_iter().map(Scalar::udf).chain(lists).chain(operators).collect()
}

fn read(cell: &Cell) -> Result<Json> {
    Json::read(text(cell)?).map_err(to_datafusion)
}

fn refuse<T>(what: &str, json: &Json) -> Result<T> {
    Err(to_datafusion(error!(InvalidParameterValue, "cannot {what} a json value of type {}", json.kind())))
}

fn joined(left: Json, right: Json) -> Json {
    let items = |json: Json| match json {
        Json::List(items) => items,
        other => vec![other],
    };
    match (left, right) {
        (Json::Object(left), Json::Object(right)) => Json::object(left.into_iter().chain(right).collect()),
        (left, right) => Json::List(items(left).into_iter().chain(items(right)).collect()),
    }
}

/// The place of an item; from the end below zero.
fn place(at: i64, length: usize) -> Option<usize> {
    let at = if at < 0 { at.checked_add(i64::try_from(length).ok()?)? } else { at };
    usize::try_from(at).ok().filter(|at| *at < length)
}

fn without(json: Json, key: &str, numbered: bool) -> Result<Json> {
    match json {
        Json::Object(_) if numbered => {
            Err(to_datafusion(error!(InvalidParameterValue, "cannot delete from object using integer index")))
        }
        Json::Object(fields) => Ok(Json::Object(fields.into_iter().filter(|(name, _)| name != key).collect())),
        Json::List(mut items) if numbered => {
            if let Some(at) = key.parse().ok().and_then(|at| place(at, items.len())) {
                items.remove(at);
            }
            Ok(Json::List(items))
        }
        Json::List(items) => {
            Ok(Json::List(items.into_iter().filter(|item| !matches!(item, Json::Text(own) if own == key)).collect()))
        }
        other => refuse("delete from", &other),
    }
}

/// Whether all of `part` is in `whole`. An array may contain a single value, at the top only.
fn contains(whole: &Json, part: &Json, top: bool) -> bool {
    match (whole, part) {
        (Json::Object(whole), Json::Object(part)) => part
            .iter()
            .all(|(name, value)| whole.iter().any(|(own, inner)| own == name && contains(inner, value, false))),
        (Json::List(whole), Json::List(part)) => {
            part.iter().all(|value| whole.iter().any(|own| contains(own, value, false)))
        }
        (Json::List(whole), value) if top && !matches!(value, Json::Object(_)) => whole.contains(value),
        (Json::Number(whole), Json::Number(part)) => bare(whole) == bare(part),
        (whole, part) => whole == part,
    }
}

/// A number without zeros at its end.
fn bare(number: &str) -> &str {
    if number.contains('.') { number.trim_end_matches('0').trim_end_matches('.') } else { number }
}

fn has(json: &Json, key: &str) -> bool {
    match json {
        Json::Object(fields) => fields.iter().any(|(name, _)| name == key),
        Json::List(items) => items.iter().any(|item| matches!(item, Json::Text(own) if own == key)),
        Json::Text(own) => own == key,
        _ => false,
    }
}

/// `json` with what is at a path replaced, or taken out without `new`; `create` where nothing is yet.
fn changed(json: Json, path: &[Option<String>], new: Option<&Json>, create: bool) -> Result<Json> {
    let [key, rest @ ..] = path else { return Ok(json) };
    let Some(key) = key else { return Err(to_datafusion(error!(NullValueNotAllowed, "path element is null"))) };
    let last = rest.is_empty();
    match json {
        Json::Object(mut fields) => {
            let Some(at) = fields.iter().position(|(name, _)| name == key) else {
                fields.extend(new.filter(|_| last && create).map(|new| (key.clone(), new.clone())));
                return Ok(Json::object(fields));
            };
            match new {
                None if last => drop(fields.remove(at)),
                Some(new) if last => fields[at].1 = new.clone(),
                _ => fields[at].1 = changed(std::mem::replace(&mut fields[at].1, Json::Null), rest, new, create)?,
            }
            Ok(Json::Object(fields))
        }
        Json::List(mut items) => {
            let Ok(number) = key.parse::<i64>() else {
                return Err(to_datafusion(error!(
                    InvalidTextRepresentation,
                    "path element is not an integer: \"{key}\""
                )));
            };
            match (place(number, items.len()), new) {
                (Some(at), None) if last => drop(items.remove(at)),
                (Some(at), Some(new)) if last => items[at] = new.clone(),
                (Some(at), _) => items[at] = changed(std::mem::replace(&mut items[at], Json::Null), rest, new, create)?,
                (None, Some(new)) if last && create => {
                    items.insert(if number < 0 { 0 } else { items.len() }, new.clone())
                }
                _ => {}
            }
            Ok(Json::List(items))
        }
        other if new.is_none() || !last => Ok(other),
        _ => Err(to_datafusion(error!(InvalidParameterValue, "cannot set path in scalar"))),
    }
}

fn stripped(json: Json) -> Json {
    match json {
        Json::Object(fields) => {
            let kept = fields.into_iter().filter(|(_, value)| *value != Json::Null);
            Json::Object(kept.map(|(name, value)| (name, stripped(value))).collect())
        }
        Json::List(items) => Json::List(items.into_iter().map(stripped).collect()),
        other => other,
    }
}

fn lists_of(fields: &[FieldRef], pg: PgType) -> Result<FieldRef> {
    let [_] = fields else { return plan_err!("a json value is taken apart by itself") };
    let item = Arc::new(field("item", pg, true));
    Ok(Arc::new(Field::new("items", DataType::List(item), true)))
}

/// The members of arrays as they were written; those of jsonb are in its form.
fn elements(args: &[ArrayRef], count: usize, of: &FieldRef, as_text: bool) -> Result<ArrayRef> {
    let jsonb = matches!(of.data_type(), DataType::List(item) if PgType::of(item) == PgType::JSONB);
    all(args, count, of, |text| match (Json::read(text).map_err(to_datafusion)?, members(text)) {
        (Json::List(items), _) if jsonb => Ok(items.iter().map(|item| Some(item.to_string())).collect()),
        (_, Some(items)) => Ok(items.into_iter().map(|item| shown(item, as_text)).collect()),
        (other, None) => refuse("extract elements from", &other),
    })
}

/// Lists of what each value is taken apart into; empty ones for NULL, which gives no rows.
fn all(
    args: &[ArrayRef],
    count: usize,
    of: &FieldRef,
    one: impl Fn(&str) -> Result<Vec<Option<String>>>,
) -> Result<ArrayRef> {
    let DataType::List(item) = of.data_type() else { return plan_err!("a json value is taken apart into a list") };
    let texts = cast(&args[0], &DataType::Utf8)?;
    let texts = texts.as_string::<i32>();
    let (mut parts, mut lengths) = (StringBuilder::new(), Vec::with_capacity(count));
    for row in 0..count {
        let own = if texts.is_valid(row) { one(texts.value(row))? } else { Vec::new() };
        lengths.push(own.len());
        own.into_iter().for_each(|part| parts.append_option(part));
    }
    let offsets = OffsetBuffer::from_lengths(lengths);
    Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, Arc::new(parts.finish()), None)?))
}
