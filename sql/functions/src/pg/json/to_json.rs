//! Functions that convert values of any type to JSON, such as `to_json` and `json_build_object`.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StringBuilder};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;
use serde_json::Value;

use crate::pg::arrays::{ArrayLiteral, element_range};
use crate::pg::batch_function::BatchFunction;
use crate::pg::casts::type_label::TypeLabel;
use crate::pg::scalar::{Call, Cell, RowFunction, text};
use sql_context::catalogs::relations::field;
use sql_context::error::{strip_name_suffix, to_datafusion};
use syntax::pgtype::PgType;
use syntax::pgvalue::json::normalize;
use syntax::pgvalue::{ValueSettings, value_text};

/// Returns the functions that build JSON.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    vec![
        BatchFunction::with_optional_arguments("json_build_object", |_| json_result_field(PgType::JSON), build_object),
        BatchFunction::with_optional_arguments(
            "jsonb_build_object",
            |_| json_result_field(PgType::JSONB),
            build_object,
        ),
        BatchFunction::with_optional_arguments("json_build_array", |_| json_result_field(PgType::JSON), build_array),
        BatchFunction::with_optional_arguments("jsonb_build_array", |_| json_result_field(PgType::JSONB), build_array),
        BatchFunction::udf("to_json", |fields| unary_result_field(fields, PgType::JSON), convert),
        BatchFunction::udf("to_jsonb", |fields| unary_result_field(fields, PgType::JSONB), convert),
        BatchFunction::udf("row_to_json", container_result_field, convert),
        BatchFunction::udf("array_to_json", container_result_field, convert),
        BatchFunction::udf("pg_json_list", |fields| unary_result_field(fields, PgType::JSON), aggregate_values),
        BatchFunction::udf("pg_jsonb_list", |fields| unary_result_field(fields, PgType::JSONB), aggregate_values),
        BatchFunction::udf("pg_json_pairs", |fields| unary_result_field(fields, PgType::JSON), aggregate_pairs),
        BatchFunction::udf("pg_jsonb_pairs", |fields| unary_result_field(fields, PgType::JSONB), aggregate_pairs),
        RowFunction::new("json_object", "a?a", PgType::JSON, |_, args| Ok(json_object(args)?.into())).udf(),
        RowFunction::new("jsonb_object", "a?a", PgType::JSONB, |_, args| {
            Ok(normalize(&json_object(args)?).map_err(to_datafusion)?.into())
        })
        .udf(),
    ]
}

fn json_result_field(pg: PgType) -> Result<FieldRef> {
    Ok(Arc::new(field(pg.name, pg, true)))
}

fn unary_result_field(fields: &[FieldRef], pg: PgType) -> Result<FieldRef> {
    if fields.len() == 1 {
        json_result_field(pg)
    } else {
        plan_err!("conversion to json requires exactly one argument")
    }
}

/// Returns the result field of `row_to_json` and `array_to_json`. Their optional second argument requests line breaks.
fn container_result_field(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [_, pretty] if *pretty.data_type() == DataType::Boolean => json_result_field(PgType::JSON),
        _ => unary_result_field(fields, PgType::JSON),
    }
}

fn invalid<T>(message: &str) -> Result<T> {
    Err(to_datafusion(error!(InvalidParameterValue, "{message}")))
}

fn null_key<T>() -> Result<T> {
    Err(to_datafusion(error!(NullValueNotAllowed, "null value not allowed for object key")))
}

/// Collects the output of `write` for each row as json or jsonb. A row with no output becomes NULL.
fn write_rows(count: usize, result: &FieldRef, write: impl Fn(usize, &mut String) -> Result<()>) -> Result<ArrayRef> {
    let mut out = StringBuilder::with_capacity(count, count * 32);
    let mut text = String::new();
    let is_jsonb = PgType::from_field(result) == PgType::JSONB;
    for row in 0..count {
        text.clear();
        write(row, &mut text)?;
        if text.is_empty() {
            out.append_null();
        } else if is_jsonb {
            out.append_value(normalize(&text).map_err(to_datafusion)?);
        } else {
            out.append_value(&text);
        }
    }
    Ok(Arc::new(out.finish()))
}

/// Writes items between an opening and a closing text, with a separator.
fn write_all<T>(
    out: &mut String,
    [open, separator, close]: [&str; 3],
    items: impl IntoIterator<Item = T>,
    write: impl Fn(T, &mut String) -> Result<()>,
) -> Result<()> {
    out.push_str(open);
    for (at, item) in items.into_iter().enumerate() {
        out.push_str(if at > 0 { separator } else { "" });
        write(item, out)?;
    }
    out.push_str(close);
    Ok(())
}

fn build_object(call: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    if !args.len().is_multiple_of(2) {
        return invalid("argument list must have even number of elements");
    }
    let args = JsonEncoder::for_arguments(call, args)?;
    write_rows(count, result, |row, out| {
        write_all(out, ["{", ", ", "}"], args.chunks(2), |pair, out| write_pair(pair, row, out))
    })
}

fn build_array(call: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    let args = JsonEncoder::for_arguments(call, args)?;
    write_rows(count, result, |row, out| write_all(out, ["[", ", ", "]"], &args, |arg, out| arg.write(row, ",", out)))
}

fn convert(call: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    let encoders = JsonEncoder::for_arguments(call, args)?;
    write_rows(count, result, |row, out| {
        if encoders.iter().any(|arg| arg.is_null(row)) {
            return Ok(());
        }
        let is_pretty = args.get(1).is_some_and(|pretty| pretty.as_boolean().value(row));
        encoders[0].write(row, if is_pretty { ",\n " } else { "," }, out)
    })
}

/// Computes the result of `json_agg`: converts the list of values collected for each group into a JSON array.
fn aggregate_values(call: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    aggregate(call, args, count, result, |values, places, out| {
        let first = places.start;
        write_all(out, ["[", ", ", "]"], places, |at, out| {
            out.push_str(if at > first && !values.children.is_empty() && !values.is_null(at) { "\n " } else { "" });
            values.write(at, ",", out)
        })
    })
}

/// Computes the result of `json_object_agg`: converts the (key, value) pairs collected for each group into a JSON
/// object.
fn aggregate_pairs(call: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    aggregate(call, args, count, result, |pairs, places, out| {
        write_all(out, ["{ ", ", ", " }"], places, |at, out| write_pair(&pairs.children, at, out))
    })
}

/// Builds one JSON value from each list in `args[0]`, for `json_agg` and `json_object_agg`. Arrow stores the elements
/// of all lists in one array. `write` receives an encoder for that array and the index range of the list to write. An
/// empty list gives NULL.
fn aggregate(
    call: &Call<'_>,
    args: &[ArrayRef],
    count: usize,
    result: &FieldRef,
    write: impl Fn(&JsonEncoder, Range<usize>, &mut String) -> Result<()>,
) -> Result<ArrayRef> {
    let encoders = JsonEncoder::for_arguments(call, args)?;
    write_rows(count, result, |row, out| match args[0].as_list_opt().map(|lists| element_range(lists, row)) {
        Some(places) if !places.is_empty() => write(&encoders[0].children[0], places, out),
        _ => Ok(()),
    })
}

fn write_pair(pair: &[JsonEncoder], row: usize, out: &mut String) -> Result<()> {
    let [key, value] = pair else { return plan_err!("a JSON object field requires a key and a value") };
    if key.is_null(row) {
        return invalid("JSON object key must not be null");
    }
    if !key.children.is_empty() || key.is_json {
        return invalid("key value must be scalar, not array, composite, or json");
    }
    let key = key.format_scalar(row)?;
    let quote = if key.starts_with('"') { "" } else { "\"" };
    out.extend([quote, &key, quote, " : "]);
    value.write(row, ",", out)
}

/// Implements `json_object`, whose keys and values are given in one array or in two.
fn json_object(args: &[Cell]) -> Result<String> {
    let parse = |arg| ArrayLiteral::parse(text(arg)?).map_err(to_datafusion);
    let arrays = args.iter().map(parse).collect::<Result<Vec<_>>>()?;
    let pairs: Vec<_> = match arrays.as_slice() {
        [both] if matches!(both.dimensions[..], [_] | [_, 2]) && both.elements.len().is_multiple_of(2) => {
            both.elements.chunks(2).map(|pair| (&pair[0], &pair[1])).collect()
        }
        [keys, values] if keys.dimensions.len() == 1 && keys.dimensions == values.dimensions => {
            keys.elements.iter().zip(&values.elements).collect()
        }
        _ => return invalid("json_object needs one value for each key"),
    };
    let mut object = String::new();
    write_all(&mut object, ["{", ", ", "}"], pairs, |(key, value), out| {
        let Some(key) = key else { return null_key() };
        out.push_str(&format!("{} : {}", Value::from(key.as_str()), Value::from(value.as_deref())));
        Ok(())
    })?;
    Ok(object)
}

/// Writes the values of one column as JSON.
struct JsonEncoder {
    values: ArrayRef,
    pg: PgType,
    is_json: bool,
    /// The JSON key, with its quotes, under which these values are written if they are a field of a composite (row)
    /// value. Empty otherwise.
    name: String,
    /// The encoders for the elements of an array, or for the fields of a row.
    children: Vec<JsonEncoder>,
    settings: Arc<ValueSettings>,
}

impl JsonEncoder {
    fn for_arguments(call: &Call<'_>, args: &[ArrayRef]) -> Result<Vec<Self>> {
        // Timestamps are written in ISO 8601 regardless of the session's DateStyle.
        let oid_names = call.session.map(|session| Arc::clone(session) as _);
        let settings = Arc::new(ValueSettings { time_zone: call.zone()?, oid_names, ..ValueSettings::default() });
        let encoder = |(values, field): (_, &FieldRef)| {
            Self::new(values, field, TypeLabel::from_field(field).as_ref(), &settings)
        };
        Ok(args.iter().zip(call.fields).map(encoder).collect())
    }

    fn new(values: &ArrayRef, field: &Field, label: Option<&TypeLabel>, settings: &Arc<ValueSettings>) -> Self {
        let part = |(at, field): (usize, &FieldRef)| {
            let name = match label {
                Some(TypeLabel::Row { is_anonymous: true, .. }) => format!("\"f{}\"", at + 1),
                _ => Value::from(strip_name_suffix(field.name())).to_string(),
            };
            Self {
                name,
                ..Self::new(values.as_struct().column(at), field, label.and_then(|label| label.field(at)), settings)
            }
        };
        let parts = match values.data_type() {
            DataType::List(item) => {
                let mut elements = Self::new(values.as_list::<i32>().values(), item, label, settings);
                elements.pg = PgType::from_oid(PgType::from_field(field).element)
                    .filter(|_| crate::pg::names_objects(field) && item.data_type().is_integer())
                    .unwrap_or(elements.pg);
                vec![elements]
            }
            DataType::Struct(fields) => fields.iter().enumerate().map(part).collect(),
            _ => Vec::new(),
        };
        let pg = PgType::from_field(field);
        let is_json = label.is_some_and(TypeLabel::is_json);
        Self {
            values: Arc::clone(values),
            pg,
            is_json,
            name: String::new(),
            children: parts,
            settings: Arc::clone(settings),
        }
    }

    fn is_null(&self, row: usize) -> bool {
        self.values.data_type().is_null() || self.values.is_null(row)
    }

    /// Writes one value. `separator` is written between the elements or fields of its outermost level.
    fn write(&self, row: usize, separator: &str, out: &mut String) -> Result<()> {
        match self.values.data_type() {
            _ if self.is_null(row) => out.push_str("null"),
            DataType::List(_) => {
                let places = element_range(self.values.as_list(), row);
                write_all(out, ["[", separator, "]"], places, |at, out| self.children[0].write(at, ",", out))?;
            }
            DataType::Struct(_) => write_all(out, ["{", separator, "}"], &self.children, |part, out| {
                out.extend([&part.name, ":"]);
                part.write(row, ",", out)
            })?,
            _ => out.push_str(&self.format_scalar(row)?),
        }
        Ok(())
    }

    fn format_scalar(&self, row: usize) -> Result<String> {
        let text = value_text(&self.values, row, self.pg, &self.settings).map_err(to_datafusion)?.unwrap_or_default();
        Ok(match self.values.data_type() {
            _ if self.is_json => text,
            DataType::Boolean => (text == "t").to_string(),
            // JSON has no numbers for NaN and infinity, so those become strings.
            data_type
                if data_type.is_numeric()
                    && !self.pg.name.starts_with("reg")
                    && text.ends_with(|last: char| last.is_ascii_digit()) =>
            {
                text
            }
            DataType::Timestamp(..) => {
                let (time, era) = text.strip_suffix(" BC").map_or((text.as_str(), ""), |time| (time, " BC"));
                let hours_only = matches!(time.as_bytes(), [.., b'+' | b'-', _, _]);
                format!("\"{}{}{era}\"", time.replacen(' ', "T", 1), if hours_only { ":00" } else { "" })
            }
            _ => Value::from(text).to_string(),
        })
    }
}
