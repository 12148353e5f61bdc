//! Translates OTLP's JSON encoding to Protocol Buffers, so that one reader serves both.

use base64::prelude::{BASE64_STANDARD, Engine};
use model::{Result, error};
use serde_json::Value;

use super::protobuf::{Field, encode_message};

pub(super) const JSON: &str = "application/json";

/// The type of a field. All numbers become varints, which the reader accepts for every numeric type.
#[derive(Clone, Copy)]
enum Kind {
    Message,
    Text,
    Bytes,
    Integer,
    ZigZag,
    Double,
}

/// Returns an upper estimate of the memory that [`translate`] needs. Each object allocates a node of a tree.
pub(super) fn estimate_memory(body: &[u8]) -> usize {
    body.iter()
        .map(|byte| match byte {
            b'{' => 640,
            b'[' | b',' => 96,
            _ => 4,
        })
        .sum()
}

/// Turns numbers into strings, because `serde_json` may change the last bit of a double.
fn quote_numbers(body: &[u8]) -> Vec<u8> {
    let (mut quoted, mut is_in_string, mut is_escaped, mut was_number) = (Vec::new(), false, false, false);
    for &byte in body {
        let is_number = !is_in_string && (matches!(byte, b'0'..=b'9' | b'-') || was_number && b".eE+".contains(&byte));
        quoted.extend((is_number != was_number).then_some(b'"').into_iter().chain([byte]));
        is_in_string ^= byte == b'"' && !is_escaped;
        (is_escaped, was_number) = (byte == b'\\' && !is_escaped, is_number);
    }
    quoted
}

pub(super) fn translate(body: &[u8]) -> Result<Vec<u8>> {
    let request = serde_json::from_slice(&quote_numbers(body))
        .map_err(|fault| error!(InvalidTextRepresentation, "the body is not valid JSON: {fault}"))?;
    encode_object(&request, ["", "request"])
}

/// Encodes the value of the last field in `path`. Unknown fields are ignored, as OTLP requires.
fn encode_object(object: &Value, path: [&str; 2]) -> Result<Vec<u8>> {
    let invalid = |name: &str| error!(InvalidTextRepresentation, "the value of {name} has the wrong type");
    let mut encoded = Vec::new();
    for (name, values) in object.as_object().ok_or_else(|| invalid(path[1]))? {
        if name.contains('_') {
            return Err(error!(InvalidTextRepresentation, "the names of fields must be in lowerCamelCase"));
        }
        let Some((number, kind)) = find_field(path, name) else { continue };
        for value in values
            .as_array()
            .map_or(std::slice::from_ref(values), Vec::as_slice)
            .iter()
            .filter(|value| !value.is_null())
        {
            let with_bytes = |bytes: &[u8]| encode_message(&[(number, Field::Bytes(bytes))]);
            let field = match kind {
                Kind::Message => Some(with_bytes(&encode_object(value, [path[1], name])?)),
                Kind::Text => value.as_str().map(|text| with_bytes(text.as_bytes())),
                Kind::Bytes => {
                    value.as_str().and_then(|text| BASE64_STANDARD.decode(text).ok()).map(|bytes| with_bytes(&bytes))
                }
                _ => read_number(value, kind).map(|bits| encode_message(&[(number, Field::Number(bits))])),
            };
            encoded.extend(field.ok_or_else(|| invalid(name))?);
        }
    }
    Ok(encoded)
}

fn read_number(value: &Value, kind: Kind) -> Option<u64> {
    let text = value.as_str().unwrap_or_default();
    match kind {
        Kind::Double => text.parse().ok().map(f64::to_bits),
        Kind::ZigZag => text.parse::<i32>().ok().map(|number| (number << 1 ^ number >> 31).cast_unsigned().into()),
        _ => value.as_bool().map(u64::from).or(text.parse().ok()).or(text.parse().ok().map(i64::cast_unsigned)),
    }
}

/// Returns the number and the type of a field, given the two fields that enclose it.
fn find_field([outer, parent]: [&str; 2], name: &str) -> Option<(u64, Kind)> {
    use Kind::{Bytes, Double, Integer, Message, Text, ZigZag};
    Some(match (outer, parent, name) {
        (_, "quantileValues", "value") => (2, Double),
        (_, "positive" | "negative", "bucketCounts") => (2, Integer),
        (_, "resource", "attributes") | ("exponentialHistogram", _, "attributes") => (1, Message),
        (_, "scope", "attributes") => (3, Message),
        ("histogram", _, "attributes") => (9, Message),
        ("histogram" | "exponentialHistogram", _, "flags") => (10, Integer),
        (_, "dataPoints", "sum") => (5, Double),
        (.., "resourceMetrics" | "resource" | "scope" | "dataPoints" | "values") => (1, Message),
        (.., "scopeMetrics" | "metrics" | "value") => (2, Message),
        (.., "gauge" | "arrayValue") => (5, Message),
        (.., "kvlistValue" | "quantileValues") => (6, Message),
        (.., "sum" | "attributes") => (7, Message),
        (.., "positive") => (8, Message),
        (.., "histogram" | "negative") => (9, Message),
        (.., "exponentialHistogram") => (10, Message),
        (.., "summary") => (11, Message),
        (.., "name" | "key" | "stringValue") => (1, Text),
        (.., "version") => (2, Text),
        (.., "unit") => (3, Text),
        (.., "bytesValue") => (7, Bytes),
        (.., "aggregationTemporality" | "boolValue") => (2, Integer),
        (.., "isMonotonic" | "timeUnixNano" | "intValue") => (3, Integer),
        (.., "count") => (4, Integer),
        (.., "asInt" | "bucketCounts") => (6, Integer),
        (.., "zeroCount") => (7, Integer),
        (.., "flags") => (8, Integer),
        (.., "offset") => (1, ZigZag),
        (.., "scale") => (6, ZigZag),
        (.., "quantile") => (1, Double),
        (.., "asDouble" | "doubleValue") => (4, Double),
        (.., "explicitBounds") => (7, Double),
        (.., "zeroThreshold") => (14, Double),
        _ => return None,
    })
}
