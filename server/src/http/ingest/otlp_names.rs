//! Translates the names and attributes of OpenTelemetry as Prometheus does, so that pushed and scraped metrics share
//! their tables.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use model::{Result, fail};
use serde_json::{Value, json};
use syntax::points::samples::check_series_bytes;

use super::protobuf::{Field, Message};
use super::samples::check_label_count;

/// The maximum nesting of an attribute's value.
const DEPTH_MAX: usize = 16;
const ATTRIBUTE_KEY: u64 = 1;
const ATTRIBUTE_VALUE: u64 = 2;
const LIST_ITEMS: u64 = 1;

#[rustfmt::skip]
const UNITS: [(&str, &str); 26] = [
    ("d", "days"), ("h", "hours"), ("min", "minutes"), ("s", "seconds"), ("ms", "milliseconds"),
    ("us", "microseconds"), ("ns", "nanoseconds"), ("By", "bytes"), ("KiBy", "kibibytes"), ("MiBy", "mebibytes"),
    ("GiBy", "gibibytes"), ("TiBy", "tebibytes"), ("KBy", "kilobytes"), ("MBy", "megabytes"), ("GBy", "gigabytes"),
    ("TBy", "terabytes"), ("m", "meters"), ("V", "volts"), ("A", "amperes"), ("J", "joules"), ("W", "watts"),
    ("g", "grams"), ("Cel", "celsius"), ("Hz", "hertz"), ("%", "percent"), ("1", ""),
];
/// The units after a slash.
const DIVISORS: [(&str, &str); 7] =
    [("s", "second"), ("m", "minute"), ("h", "hour"), ("d", "day"), ("w", "week"), ("mo", "month"), ("y", "year")];

/// Label values by name.
pub(super) type Labels = BTreeMap<String, String>;

/// Returns a metric's name with its unit spelled out, and with `suffix` as its last word.
pub(super) fn translate_metric(name: &str, unit: &str, suffix: Option<&str>) -> String {
    let split = |text| {
        str::split(text, |character: char| !character.is_alphanumeric() && character != ':')
            .filter(|word| !word.is_empty())
    };
    let mut words: Vec<&str> = split(name).filter(|word| Some(*word) != suffix).collect();
    let (main, divisor) = unit.split_once('/').unwrap_or((unit, ""));
    for (prefix, symbol, known) in [(None, main.trim(), &UNITS[..]), (Some("per"), divisor.trim(), &DIVISORS[..])] {
        let spelled =
            known.iter().find(|(known_symbol, _)| *known_symbol == symbol).map_or(symbol, |(_, spelled)| spelled);
        // Braces enclose an annotation, which is no unit.
        if !spelled.is_empty() && !spelled.contains('{') && !words.contains(&spelled) {
            words.extend(prefix.into_iter().chain(split(spelled)));
        }
    }
    words.extend(suffix);
    let name = words.join("_");
    if name.starts_with(char::is_numeric) { format!("_{name}") } else { name }
}

/// Reads the attributes in field `number`. The values of keys that get the same name are joined with semicolons.
pub(super) fn read_labels(message: Message<'_>, number: u64) -> Result<Labels> {
    let mut attributes = Vec::new();
    let mut bytes = 0;
    for attribute in message.list(number) {
        let attribute = attribute?;
        bytes += attribute.0.len();
        check_series_bytes(bytes)?;
        attributes.push(match read_attribute(attribute, 0)? {
            (key, Value::String(text)) => (key, text),
            (key, Value::Null) => (key, String::new()),
            (key, other) => (key, other.to_string()),
        });
        check_label_count(attributes.len())?;
    }
    attributes.sort_unstable();
    let mut labels = Labels::new();
    for (key, value) in attributes {
        let name = key.replace(|character: char| !character.is_alphanumeric(), "_");
        let joined =
            labels.entry(if name.starts_with(char::is_numeric) { format!("key_{name}") } else { name }).or_default();
        joined.extend([if joined.is_empty() { "" } else { ";" }, &value]);
    }
    Ok(labels)
}

/// Adds the labels `job` and `instance` that the attributes of a resource imply.
pub(super) fn add_target_labels(mut labels: Labels) -> Labels {
    let job = ["service_namespace", "service_name"].iter().filter_map(|name| labels.get(*name).cloned());
    let implied = [
        ("job", job.reduce(|space, name| format!("{space}/{name}"))),
        ("instance", labels.get("service_instance_id").cloned()),
    ];
    for (name, value) in implied {
        labels.entry(name.to_owned()).or_insert(value.unwrap_or_default());
    }
    labels
}

fn read_attribute(attribute: Message<'_>, depth: usize) -> Result<(String, Value)> {
    Ok((attribute.text(ATTRIBUTE_KEY)?.to_owned(), read_value(attribute.nested(ATTRIBUTE_VALUE)?, depth)?))
}

/// Reads an `AnyValue`, whose field number gives its type.
fn read_value(value: Message<'_>, depth: usize) -> Result<Value> {
    if depth > DEPTH_MAX {
        fail!(StatementTooComplex, "an attribute is nested more than {DEPTH_MAX} levels deep");
    }
    let items = |list| Message(list).list(LIST_ITEMS);
    Ok(match value.last().transpose()? {
        Some((1, Field::Bytes(text))) => json!(Message(text).to_text()?),
        Some((2, Field::Number(flag))) => json!(flag != 0),
        Some((3, Field::Number(integer))) => json!(integer.cast_signed()),
        Some((4, Field::Number(bits))) if depth == 0 => json!(f64::from_bits(bits).to_string()),
        Some((4, Field::Number(bits))) => json!(f64::from_bits(bits)),
        Some((5, Field::Bytes(array))) => {
            items(array).map(|item| read_value(item?, depth + 1)).collect::<Result<_>>()?
        }
        Some((6, Field::Bytes(map))) => {
            items(map).map(|item| read_attribute(item?, depth + 1)).collect::<Result<_>>()?
        }
        Some((7, Field::Bytes(bytes))) => json!(BASE64_STANDARD.encode(bytes)),
        _ => Value::Null,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_become_suffixes() {
        for (name, unit, suffix, expected) in [
            ("disk.total.io", "By", Some("total"), "disk_io_bytes_total"),
            ("wait_seconds", "s", None, "wait_seconds"),
            ("5xx", "{error}/s", None, "_5xx_per_second"),
            ("cpu..load", "1", Some("ratio"), "cpu_load_ratio"),
        ] {
            assert_eq!(translate_metric(name, unit, suffix), expected);
        }
    }
}
