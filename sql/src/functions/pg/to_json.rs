//! JSON out of values of any type: `to_json`, `json_build_object` and their kin.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StringBuilder};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;
use serde_json::Value;

use super::arrays::list;
use super::scalar::Call;
use super::text::show;
use super::whole::Whole;
use crate::catalogs::relations::field;
use crate::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::json::normal;
use syntax::pgvalue::{ValueSettings, text_of};

type Settings = Arc<ValueSettings>;

/// Every function of this file.
pub(super) fn functions() -> Vec<ScalarUDF> {
    let (json, jsonb): (super::whole::Returns, super::whole::Returns) =
        (|_| typed(PgType::JSON), |_| typed(PgType::JSONB));
    vec![
        Whole::udf("json_build_object", json, |call, args, count, of| {
            rows(count, of, |row, out| object(call, args, row, out))
        }),
        Whole::udf("jsonb_build_object", jsonb, |call, args, count, of| {
            rows(count, of, |row, out| object(call, args, row, out))
        }),
        Whole::udf("json_build_array", json, |call, args, count, of| {
            rows(count, of, |row, out| items(call, args, row, out))
        }),
        Whole::udf("jsonb_build_array", jsonb, |call, args, count, of| {
            rows(count, of, |row, out| items(call, args, row, out))
        }),
        Whole::udf("to_json", one_json, converted),
        Whole::udf("row_to_json", one_json, converted),
        Whole::udf("array_to_json", one_json, converted),
        Whole::udf("to_jsonb", |of| one_json(of).and(typed(PgType::JSONB)), converted),
        Whole::udf("pg_json_list", one_json, gathered),
        Whole::udf("pg_jsonb_list", |of| one_json(of).and(typed(PgType::JSONB)), gathered),
    ]
}

fn typed(pg: PgType) -> Result<FieldRef> {
    Ok(Arc::new(field(pg.name, pg, true)))
}

fn one_json(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [_] => typed(PgType::JSON),
        _ => plan_err!("a conversion to json takes one value"),
    }
}

/// What `one` writes for each row, as json or jsonb. Without arguments there is one row.
fn rows(count: usize, of: &FieldRef, mut one: impl FnMut(usize, &mut String) -> Result<()>) -> Result<ArrayRef> {
    let mut out = StringBuilder::with_capacity(count, count * 32);
    let mut text = String::new();
    for row in 0..count {
        text.clear();
        one(row, &mut text)?;
        if PgType::of(of) == PgType::JSONB {
            out.append_value(normal(&text).map_err(to_datafusion)?);
        } else {
            out.append_value(&text);
        }
    }
    Ok(Arc::new(out.finish()))
}

/// Times are written in ISO 8601 whatever the session says.
fn settings(call: &Call<'_>) -> Result<Settings> {
    Ok(Arc::new(ValueSettings { time_zone: call.zone()?, ..ValueSettings::default() }))
}

fn object(call: &Call<'_>, args: &[ArrayRef], row: usize, out: &mut String) -> Result<()> {
    let wrong = |why: &str| Err(to_datafusion(error!(InvalidParameterValue, "{why}")));
    if !args.len().is_multiple_of(2) {
        return wrong("argument list must have even number of elements");
    }
    let settings = settings(call)?;
    out.push('{');
    for at in (0..args.len()).step_by(2) {
        let Some(key) = show(call, &args[at], &call.fields[at], row)? else {
            return wrong(&format!("argument {}: key must not be null", at + 1));
        };
        out.push_str(if at > 0 { ", " } else { "" });
        out.push_str(&Value::from(key).to_string());
        out.push_str(" : ");
        write(&args[at + 1], row, &call.fields[at + 1], &settings, out)?;
    }
    out.push('}');
    Ok(())
}

fn items(call: &Call<'_>, args: &[ArrayRef], row: usize, out: &mut String) -> Result<()> {
    let settings = settings(call)?;
    out.push('[');
    for (at, (array, field)) in args.iter().zip(call.fields).enumerate() {
        out.push_str(if at > 0 { ", " } else { "" });
        write(array, row, field, &settings, out)?;
    }
    out.push(']');
    Ok(())
}

fn converted(call: &Call<'_>, args: &[ArrayRef], count: usize, of: &FieldRef) -> Result<ArrayRef> {
    let settings = settings(call)?;
    let json = rows(count, of, |row, out| write(&args[0], row, &call.fields[0], &settings, out))?;
    null_as(&json, &args[0])
}

/// What `json_agg` gives of the list of its values.
fn gathered(call: &Call<'_>, args: &[ArrayRef], count: usize, of: &FieldRef) -> Result<ArrayRef> {
    let Some(lists) = list(&args[0])? else { return Ok(arrow::array::new_null_array(of.data_type(), count)) };
    let DataType::List(item) = lists.data_type() else { return plan_err!("json_agg gathers a list") };
    let settings = settings(call)?;
    let json = rows(count, of, |row, out| {
        out.push('[');
        let start = lists.value_offsets()[row] as usize;
        for at in 0..lists.value_length(row) as usize {
            out.push_str(match item.data_type() {
                _ if at == 0 => "",
                DataType::Struct(_) => ", \n ",
                _ => ", ",
            });
            write(lists.values(), start + at, item, &settings, out)?;
        }
        out.push(']');
        Ok(())
    })?;
    null_as(&json, &args[0])
}

/// `json`, NULL where `of` is.
fn null_as(json: &ArrayRef, of: &ArrayRef) -> Result<ArrayRef> {
    Ok(arrow::compute::nullif(json, &arrow::compute::is_null(of)?)?)
}

/// One value, `null` for NULL.
fn write(array: &ArrayRef, row: usize, field: &Field, settings: &Settings, out: &mut String) -> Result<()> {
    if array.data_type().is_null() || array.is_null(row) {
        out.push_str("null");
        return Ok(());
    }
    match array.data_type() {
        DataType::List(item) => {
            out.push('[');
            let lists = array.as_list::<i32>();
            let start = lists.value_offsets()[row] as usize;
            for at in 0..lists.value_length(row) as usize {
                out.push_str(if at > 0 { "," } else { "" });
                write(lists.values(), start + at, item, settings, out)?;
            }
            out.push(']');
            return Ok(());
        }
        DataType::Struct(fields) => {
            let parts = array.as_struct();
            out.push('{');
            for (at, (part, field)) in parts.columns().iter().zip(fields).enumerate() {
                // ROW(…) names its fields c0, c1, … here.
                let name = match field.name().strip_prefix('c').and_then(|n| n.parse::<usize>().ok()) {
                    Some(n) if n == at => format!("f{}", at + 1),
                    _ => field.name().clone(),
                };
                out.push_str(if at > 0 { "," } else { "" });
                out.push_str(&Value::from(name).to_string());
                out.push(':');
                write(part, row, field, settings, out)?;
            }
            out.push('}');
            return Ok(());
        }
        _ => {}
    }
    let pg = PgType::of(field);
    let text = text_of(array, row, pg, settings).map_err(to_datafusion)?.unwrap_or_default();
    match array.data_type() {
        _ if matches!(pg, PgType::JSON | PgType::JSONB) => out.push_str(&text),
        DataType::Boolean => out.push_str(if text == "t" { "true" } else { "false" }),
        // NaN and infinity are no numbers of JSON.
        of if of.is_numeric() && text.ends_with(|last: char| last.is_ascii_digit()) => out.push_str(&text),
        DataType::Timestamp(..) => {
            let hours_only = text.len().checked_sub(3).is_some_and(|at| matches!(text.as_bytes()[at], b'+' | b'-'));
            let minutes = if pg == PgType::TIMESTAMPTZ && hours_only { ":00" } else { "" };
            out.push_str(&Value::from(text.replacen(' ', "T", 1) + minutes).to_string());
        }
        _ => out.push_str(&Value::from(text).to_string()),
    }
    Ok(())
}
