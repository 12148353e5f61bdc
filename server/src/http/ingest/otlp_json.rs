//! Translates OTLP's JSON encoding to Protocol Buffers, so that one reader serves both.

use std::{fmt, io};

use base64::prelude::{BASE64_STANDARD, Engine};
use model::{Result, error};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};

use super::protobuf::{push_field_start, push_varint};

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

/// The size of the varint that is left free for the length of a message. It holds 256 MiB.
const LENGTH_BYTES: usize = 4;

/// Returns an upper bound for the result of [`translate`]. Only short objects and the numbers of arrays grow.
pub(super) fn estimate_memory(body: &[u8]) -> usize {
    let mut bytes = body.len();
    let mut is_in_array = false;
    for byte in body {
        match byte {
            b'{' => bytes += LENGTH_BYTES - 1,
            b'[' | b':' => is_in_array = *byte == b'[',
            b',' if is_in_array => bytes += 9,
            _ => {}
        }
    }
    bytes
}

/// Turns numbers into strings, because `serde_json` may change the last bit of a double.
#[derive(Default)]
struct NumberQuoter<'a> {
    unread: &'a [u8],
    is_in_string: bool,
    is_escaped: bool,
    is_in_number: bool,
}

impl io::Read for NumberQuoter<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (Some((&byte, rest)), Some(out)) = (self.unread.split_first(), buffer.first_mut()) else { return Ok(0) };
        let is_number =
            !self.is_in_string && (matches!(byte, b'0'..=b'9' | b'-') || self.is_in_number && b".eE+".contains(&byte));
        if std::mem::replace(&mut self.is_in_number, is_number) == is_number {
            self.is_in_string ^= byte == b'"' && !self.is_escaped;
            (*out, self.unread, self.is_escaped) = (byte, rest, byte == b'\\' && !self.is_escaped);
        } else {
            *out = b'"';
        }
        Ok(1)
    }
}

pub(super) fn translate(body: &[u8]) -> Result<Vec<u8>> {
    let mut json = serde_json::Deserializer::from_reader(NumberQuoter { unread: body, ..NumberQuoter::default() });
    let mut out = Vec::new();
    let request = FieldEncoder { out: &mut out, path: ["", "request"], number: 0, kind: Kind::Message };
    json.deserialize_map(request).and_then(|()| json.end()).map_err(|fault| {
        let format = if fault.is_data() { "OTLP" } else { "JSON" };
        let cause = fault.to_string();
        error!(InvalidTextRepresentation, "the body is not valid {format}: {cause:.200}")
    })?;
    // The request is not a field of another message.
    out.drain(..=LENGTH_BYTES);
    Ok(out)
}

/// Encodes the value of the last field in `path` while it is parsed. Unknown fields are ignored, as OTLP requires.
struct FieldEncoder<'a> {
    out: &'a mut Vec<u8>,
    path: [&'a str; 2],
    number: u64,
    kind: Kind,
}

impl FieldEncoder<'_> {
    fn push_scalar(&mut self, text: &str) -> Option<()> {
        let bits = match self.kind {
            Kind::Message => return None,
            Kind::Text | Kind::Bytes => {
                let bytes = if matches!(self.kind, Kind::Text) {
                    text.as_bytes()
                } else {
                    &BASE64_STANDARD.decode(text).ok()?
                };
                push_field_start(self.out, self.number, bytes.len());
                self.out.extend_from_slice(bytes);
                return Some(());
            }
            Kind::Double => text.parse().ok().map(f64::to_bits)?,
            Kind::ZigZag => text.parse::<i32>().ok().map(|number| (number << 1 ^ number >> 31).cast_unsigned())?.into(),
            Kind::Integer => text.parse().or_else(|_| text.parse().map(i64::cast_unsigned)).ok()?,
        };
        push_varint(self.out, self.number << 3);
        push_varint(self.out, bits);
        Some(())
    }
}

impl<'de> DeserializeSeed<'de> for FieldEncoder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldEncoder<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "a value for {}", self.path[1])
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: Error>(self, flag: bool) -> Result<(), E> {
        match self.kind {
            Kind::Integer => self.visit_str(if flag { "1" } else { "0" }),
            _ => Err(E::invalid_type(Unexpected::Bool(flag), &self)),
        }
    }

    fn visit_str<E: Error>(mut self, text: &str) -> Result<(), E> {
        self.push_scalar(text).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(FieldEncoder { out: self.out, ..self })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let Kind::Message = self.kind else { return Err(Error::invalid_type(Unexpected::Map, &self)) };
        push_varint(self.out, self.number << 3 | 2);
        self.out.extend([0x80; LENGTH_BYTES - 1].into_iter().chain([0]));
        let start = self.out.len();
        while let Some(name) = members.next_key::<String>()? {
            match find_field(self.path, &name) {
                Some((number, kind)) => members.next_value_seed(FieldEncoder {
                    out: self.out,
                    path: [self.path[1], &name],
                    number,
                    kind,
                })?,
                None if name.contains('_') => {
                    return Err(Error::custom("the names of fields must be in lowerCamelCase"));
                }
                None => _ = members.next_value::<IgnoredAny>()?,
            }
        }
        let length = self.out.len() - start;
        for (at, byte) in self.out[start - LENGTH_BYTES..start].iter_mut().enumerate() {
            *byte |= (length >> (7 * at)) as u8 & 0x7f;
        }
        Ok(())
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
