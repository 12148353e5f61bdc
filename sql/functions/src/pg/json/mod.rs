//! Access to JSON fields. `sql_query::lower` rewrites `->`, `->>`, CONTAINS and comparisons with them into these
//! functions.
//!
//! | function | result |
//! |---|---|
//! | `__json_get(json, key)` | the value as JSON, or SQL NULL if it is missing |
//! | `__json_non_null(json)` | the value, or SQL NULL for a JSON null |
//! | `__json_text(json, key)`, `__json_operand` | the value as text; a string loses its quotes |
//! | `__json_string`, `__json_number`, `__json_bool` | the value if it has that JSON type, otherwise NULL |
//! | `pg_json_path(json, path)`, `pg_json_path_text` | the result of `#>` and `#>>` |
//!
//! A JSON result is a substring of the input, so it keeps its original formatting.

pub(crate) mod jsonb;
mod ordering;
mod reformat;
mod rows;
pub(crate) mod to_json;

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, StringBuilder};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{DataFusionError, Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;

use super::arrays::parse_array;
use super::batch_function::BatchFunction;
use super::scalar::{Call, Cell, RowFunction, text};
pub use ordering::encode_key;
pub use ordering::ordering_key;
pub(super) use ordering::ordering_keys;
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

/// Returns the JSON access functions, including those of the submodules.
pub(super) fn functions() -> Vec<ScalarUDF> {
    let scalars = vec![
        RowFunction::new("__json_non_null", "t", PgType::JSON, |_, args| {
            Ok(if text(&args[0])? == "null" { Cell::Null } else { args[0].clone() })
        }),
        RowFunction::new("__json_text", "ta", PgType::TEXT, extract_text),
        RowFunction::new("__json_operand", "ta", PgType::TEXT, extract_text),
        RowFunction::new("__json_string", "ta", PgType::TEXT, |call, args| {
            extract(call, args, |value| serde_json::from_str(value).ok().map(Cell::Text))
        }),
        RowFunction::new("__json_number", "ta", PgType::FLOAT8, |call, args| {
            extract(call, args, |value| value.parse().ok().map(Cell::Float))
        }),
        RowFunction::new("__json_bool", "ta", PgType::BOOL, |call, args| {
            extract(call, args, |value| value.parse().ok().map(Cell::Bool))
        }),
    ];
    let paths = vec![
        BatchFunction::udf(
            "pg_json_path",
            |fields| operator_result_field(fields, "#>", None),
            |_, args, count, _| extract_path(args, count, false),
        ),
        BatchFunction::udf(
            "pg_json_path_text",
            |fields| operator_result_field(fields, "#>>", Some(PgType::TEXT)),
            |_, args, count, _| extract_path(args, count, true),
        ),
    ];
    let others = rows::functions().into_iter().chain(reformat::functions()).chain([ordering::distinct_elements()]);
    scalars
        .into_iter()
        .map(RowFunction::udf)
        .chain([json_field().as_ref().clone()])
        .chain(paths)
        .chain(others)
        .collect()
}

/// Returns the function `__json_get(json, key)`, which extracts an object field or array element like `json -> key`.
pub fn json_field() -> &'static Arc<ScalarUDF> {
    static FIELD: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let field = RowFunction::new("__json_get", "ta", PgType::JSON, |call, args| {
            extract(call, args, |value| Some(value.into()))
        });
        Arc::new(field.udf())
    });
    &FIELD
}

fn operator_result_field(fields: &[FieldRef], operator: &str, returns: Option<PgType>) -> Result<FieldRef> {
    let [left, _] = fields else { return plan_err!("operator {operator} requires two operands") };
    let pg = if PgType::from_field(left) == PgType::JSONB { PgType::JSONB } else { PgType::JSON };
    Ok(Arc::new(field("?column?", returns.unwrap_or(pg), true)))
}

/// Follows one step of a path: returns the object field named `key`, or the array element whose index is `key`.
pub(super) fn follow_step<'a>(json: &'a str, key: &str) -> Option<&'a str> {
    let json = json.trim_start();
    if json.starts_with('[') { array_element(json, key.trim().parse().ok()?) } else { object_field(json, key) }
}

/// Looks up an array element (for a numeric key) or an object field (for a text key), and passes it to `convert`.
fn extract(call: &Call<'_>, args: &[Cell], convert: impl Fn(&str) -> Option<Cell>) -> Result<Cell> {
    let json = text(&args[0])?;
    let key = text(&args[1])?;
    let is_index = call.fields[1].data_type().is_numeric();
    let is_jsonb_scalar = || !json.starts_with(['[', '{']) && PgType::from_field(&call.fields[0]) == PgType::JSONB;
    let found = match is_index.then(|| key.parse()) {
        // PostgreSQL stores a jsonb scalar as an array of one element, and an index finds that.
        Some(Ok(0 | -1)) if is_jsonb_scalar() => Some(json),
        Some(index) => index.ok().and_then(|index| array_element(json, index)),
        None => object_field(json, key),
    };
    Ok(found.and_then(convert).unwrap_or(Cell::Null))
}

fn extract_text(call: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    extract(call, args, |value| format_value(value, true).map(Cell::Text))
}

/// Returns the error (22023) for an action that does not apply to this type of JSON value.
fn wrong_json_type(action: &str, json: &str) -> DataFusionError {
    let kind = match json.trim_start().bytes().next() {
        Some(b'{') => "an object",
        Some(b'[') => "an array",
        _ => "a scalar",
    };
    to_datafusion(error!(InvalidParameterValue, "cannot {action} {kind}"))
}

fn extract_path(args: &[ArrayRef], count: usize, as_text: bool) -> Result<ArrayRef> {
    let texts = cast(&args[0], &DataType::Utf8)?;
    let texts = texts.as_string::<i32>();
    let mut out = StringBuilder::with_capacity(count, count * 16);
    for row in 0..count {
        if texts.is_null(row) || args[1].is_null(row) {
            out.append_null();
            continue;
        }
        let mut found = Some(texts.value(row).trim());
        for next in path_steps(&args[1], row)? {
            found = found.zip(next).and_then(|(json, key)| follow_step(json, &key));
        }
        out.append_option(found.and_then(|found| format_value(found, as_text)));
    }
    Ok(Arc::new(out.finish()))
}

/// Returns the keys and array indexes of the JSON path in row `row`, as in `json #> '{a,0}'`. The path is an SQL array
/// or the text of an array literal.
fn path_steps(array: &ArrayRef, row: usize) -> Result<Vec<Option<String>>> {
    if let DataType::List(_) = array.data_type() {
        let steps = cast(&array.as_list::<i32>().value(row), &DataType::Utf8)?;
        return Ok(steps.as_string::<i32>().iter().map(|step| step.map(str::to_owned)).collect());
    }
    parse_array(cast(array, &DataType::Utf8)?.as_string::<i32>().value(row))
}

/// Returns a JSON value unchanged, or with `as_text` as SQL text: a string loses its quotes, and null becomes `None`.
fn format_value(json: &str, as_text: bool) -> Option<String> {
    let json = json.trim();
    match json.as_bytes().first() {
        Some(b'"') if as_text => serde_json::from_str(json).ok(),
        Some(b'n') if as_text => None,
        _ => Some(json.to_owned()),
    }
}

/// Returns the offset just past the value that starts at `at`. The text was validated when it was converted to JSON.
fn skip_value(text: &[u8], mut at: usize) -> usize {
    let mut depth = 0_usize;
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => at = string_end(text, at),
            b'{' | b'[' => {
                depth += 1;
                at += 1;
            }
            b'}' | b']' if depth == 0 => return at,
            b'}' | b']' => {
                depth -= 1;
                at += 1;
            }
            b',' if depth == 0 => return at,
            _ => at += 1,
        }
    }
    at
}

/// Returns the offset just past the string whose opening quote is at `at`.
fn string_end(text: &[u8], at: usize) -> usize {
    let mut at = at + 1;
    while let Some(byte) = text.get(at) {
        match byte {
            b'\\' => at += 2,
            b'"' => return at + 1,
            _ => at += 1,
        }
    }
    text.len()
}

fn skip_whitespace(text: &[u8], mut at: usize) -> usize {
    while text.get(at).is_some_and(u8::is_ascii_whitespace) {
        at += 1;
    }
    at
}

/// Returns the value of `key` in an object. If the key occurs more than once, the last value wins, as in PostgreSQL.
fn object_field<'a>(json: &'a str, key: &str) -> Option<&'a str> {
    let is_key = |quoted: &str| match quoted.contains('\\') {
        true => format_value(quoted, true).as_deref() == Some(key),
        false => quoted.get(1..quoted.len() - 1) == Some(key),
    };
    object_fields(json)?.filter(|(name, _)| is_key(name)).last().map(|(_, value)| value)
}

/// Returns the quoted keys and the values of an object in their original form, or `None` if `json` is not an object.
fn object_fields(json: &str) -> Option<impl Iterator<Item = (&str, &str)>> {
    let mut rest = json.trim_start().strip_prefix('{')?;
    Some(std::iter::from_fn(move || {
        rest = Some(rest.trim_start()).filter(|rest| rest.starts_with('"'))?;
        let (key, after) = rest.split_at_checked(string_end(rest.as_bytes(), 0))?;
        let after = after.trim_start().strip_prefix(':')?;
        let (value, after) = after.split_at_checked(skip_value(after.as_bytes(), 0))?;
        rest = after.strip_prefix(',').unwrap_or(after);
        Some((key, value.trim()))
    }))
}

/// Returns the array element at a 0-based index. A negative index counts from the end.
fn array_element(json: &str, index: i64) -> Option<&str> {
    let members = array_elements(json)?;
    let count = i64::try_from(members.len()).ok()?;
    let at = if index < 0 { count.checked_add(index)? } else { index };
    members.get(usize::try_from(at).ok()?).copied()
}

/// Returns the elements of an array in their original form, or `None` if `json` is not an array.
fn array_elements(json: &str) -> Option<Vec<&str>> {
    let text = json.as_bytes();
    let mut at = skip_whitespace(text, 0);
    if text.get(at) != Some(&b'[') {
        return None;
    }
    at += 1;
    let mut members = Vec::new();
    if text.get(skip_whitespace(text, at)) == Some(&b']') {
        return Some(members);
    }
    while at < text.len() {
        let end = skip_value(text, at);
        members.push(json.get(at..end)?.trim());
        if text.get(end) != Some(&b',') {
            break;
        }
        at = end + 1;
    }
    Some(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracted_values_keep_their_formatting() {
        let json = r#"{"a": {"b" : [1, "x,]}", null]}, "c":"q\"uo", "a2":1, "a2": 2}"#;
        assert_eq!(object_field(json, "a").map(str::trim), Some(r#"{"b" : [1, "x,]}", null]}"#));
        assert_eq!(object_field(json, "a2").map(str::trim), Some("2"));
        assert_eq!(object_field(json, "none"), None);
        let list = object_field(object_field(json, "a").unwrap(), "b").unwrap();
        assert_eq!(array_element(list, 1).and_then(|value| format_value(value, true)).as_deref(), Some("x,]}"));
        assert_eq!(array_element(list, -1).and_then(|value| format_value(value, true)), None);
        assert_eq!(array_element(list, -1).and_then(|value| format_value(value, false)).as_deref(), Some("null"));
        assert_eq!(array_element(list, 3), None);
        assert_eq!(array_element("[]", 0), None);
        assert_eq!(object_field(json, "c").and_then(|value| format_value(value, true)).as_deref(), Some("q\"uo"));
    }

    #[test]
    fn malformed_json_does_not_panic() {
        for text in ["", "{", "{\"a", "{\"a\":", "[", "[1", "[1,", "{\"a\":\"\\"] {
            let _ = (object_field(text, "a"), array_element(text, 0), array_element(text, -1));
        }
    }
}
