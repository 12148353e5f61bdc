//! Reads InfluxDB's line protocol, with TDengine's additional types: `cpu,host=a load=0.5,cores=8i 1700000000`.

use std::borrow::Cow;

use memchr::{memchr, memchr2};
use model::{DataType, Result, Value, error, fail};

use super::{Field, Point, PointSource, Position, SERIES_BYTES_MAX, Series, quote_input};

/// The maximum length of a line in bytes.
pub const LINE_BYTES_MAX: usize = 1 << 20;
/// The number of bytes that are searched for the end of a string before it counts as unclosed.
const LOOKAHEAD_BYTES: usize = 4 << 20;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A piece of line protocol, which may end in the middle of a line.
#[derive(Debug)]
pub struct LineBatch {
    /// The text.
    pub data: Vec<u8>,
    /// Whether the input ends with this piece, so that its last line needs no newline.
    pub is_last: bool,
    /// The unit of the timestamps, in nanoseconds.
    pub unit_ns: i64,
}

/// Stands for the unit of `precision=auto`.
const GUESSED_UNIT: i64 = 0;

/// Returns the largest unit in which a time is within five billion seconds of 1970, as InfluxDB 3 does.
fn guess_unit(ticks: i64) -> i64 {
    match ticks.unsigned_abs() / 5_000_000_000 {
        0 => 1_000_000_000,
        1..1000 => 1_000_000,
        1000..1_000_000 => 1000,
        _ => 1,
    }
}

/// Returns the nanoseconds in the unit that the parameter `precision` names.
///
/// # Errors
///
/// `InvalidParameterValue` for an unknown unit.
pub fn parse_precision(name: &str) -> Result<i64> {
    Ok(match name {
        "" | "n" | "ns" | "nanosecond" => 1,
        "u" | "us" | "µ" | "microsecond" => 1_000,
        "ms" | "millisecond" => 1_000_000,
        "auto" => GUESSED_UNIT,
        "s" | "second" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => fail!(InvalidParameterValue, "precision must be ns, us, ms, s, m or h, not {}", quote_input(name)),
    })
}

impl PointSource for LineBatch {
    fn read_point<'a>(&'a self, position: &mut Position, point: &mut Point<'a>) -> Option<Result<()>> {
        loop {
            let rest = self.data.get(position.offset..).filter(|rest| !rest.is_empty())?;
            if position.skipping.is_some() {
                skip_line(rest, position);
                continue;
            }
            point.number = position.number + 1;
            let end = match scan_line(rest, self.is_last).or(self.is_last.then_some(rest.len())) {
                None if rest.len() <= memchr(b'"', rest).map_or(LINE_BYTES_MAX, |_| LOOKAHEAD_BYTES) => return None,
                None => end_unclosed_line(rest),
                end => end,
            };
            let Some(end) = end else {
                position.skipping = Some(SkipState::Text);
                return Some(Err(long_line_error()));
            };
            let mut line = &rest[..end];
            position.number += 1 + memchr::memchr_iter(b'\n', line).count() as u64;
            position.offset += rest.len().min(end + 1);
            if line.len() > LINE_BYTES_MAX {
                return Some(Err(long_line_error()));
            }
            line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line).trim_ascii();
            if line.first().is_some_and(|first| *first != b'#') {
                return Some(parse_line(line, self.unit_ns, point));
            }
        }
    }

    fn decode_series<'a>(&self, key: &'a [u8]) -> Result<Series<'a>> {
        let key = std::str::from_utf8(key).map_err(model::Error::internal)?;
        let (measurement, mut rest) = split_unescaped(key, b',');
        let mut tags = Vec::new();
        while let Some(text) = rest {
            let tag;
            (tag, rest) = split_unescaped(text, b',');
            let (name, Some(value)) = split_unescaped(tag, b'=') else {
                fail!(SyntaxError, "tag {} has no value", quote_input(tag));
            };
            // The sender has most likely ended a value with a backslash, which has swallowed the separator after it.
            let joined = value.split_once("\\,").or_else(|| value.split_once("\\ "));
            if joined.is_some_and(|(_, rest)| find_unescaped(rest.as_bytes(), b'=').is_some()) {
                fail!(SyntaxError, "tag {} has an unescaped =: a value cannot end with a backslash", quote_input(tag));
            }
            tags.push((unescape(name, ", ="), unescape(value, ", =")));
        }
        Ok(Series { measurement: unescape(measurement, ", ="), tags })
    }

    fn bytes(&self) -> usize {
        self.data.len()
    }
}

/// Returns the index of the newline that ends the first line of `bytes`. A newline in a string does not end a line.
#[must_use]
pub fn find_line_end(bytes: &[u8]) -> Option<usize> {
    scan_line(bytes, false).or_else(|| end_unclosed_line(bytes).filter(|_| bytes.len() > LOOKAHEAD_BYTES))
}

fn long_line_error() -> model::Error {
    error!(ProgramLimitExceeded, "the line is longer than {LINE_BYTES_MAX} bytes")
}

/// Returns the end of a line whose string is still open after all of `bytes`, if only its closing quote is missing.
/// That is assumed if mostly points follow.
fn end_unclosed_line(bytes: &[u8]) -> Option<usize> {
    let end = scan_line(bytes, true).filter(|end| *end <= LINE_BYTES_MAX)?;
    let mut point = Point::default();
    let lines =
        bytes[end..].split(|byte| *byte == b'\n').filter(|line| parse_line(line.trim_ascii(), 1, &mut point).is_ok());
    (2 * lines.map(<[u8]>::len).sum::<usize>() > bytes.len()).then_some(end)
}

/// The place within a line that is being skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SkipState {
    Text,
    ValueStart,
    String,
    Escape,
}

/// Advances to the end of a line that is too long, or to the end of `rest`.
fn skip_line(rest: &[u8], position: &mut Position) {
    for byte in rest {
        position.skipping = match (position.skipping, byte) {
            (None, _) => return,
            (Some(SkipState::String), b'\\') => Some(SkipState::Escape),
            (Some(SkipState::String), b'"') => Some(SkipState::Text),
            (Some(SkipState::String | SkipState::Escape), _) | (Some(SkipState::ValueStart), b'"') => {
                Some(SkipState::String)
            }
            (_, b'\n') => None,
            (_, b'=') | (Some(SkipState::ValueStart), b'L' | b'l') => Some(SkipState::ValueStart),
            _ => Some(SkipState::Text),
        };
        position.offset += 1;
        position.number += u64::from(*byte == b'\n');
    }
}

/// Implements [`find_line_end`]. `is_final` means that no further bytes can close an open string.
///
/// A string that is not closed properly ends at its first newline, so that it does not swallow the next lines.
fn scan_line(bytes: &[u8], is_final: bool) -> Option<usize> {
    let find_newline = |from: usize| memchr(b'\n', &bytes[from..]).map(|at| from + at);
    let first = memchr2(b'\n', b'"', bytes)?;
    if bytes[first] == b'\n' {
        return Some(first);
    }
    let start = bytes.len() - bytes.trim_ascii_start().len();
    let newline = find_newline(first)?;
    // Quotes have no meaning in a comment, a measurement or a tag.
    let Some(key_bytes) = find_unescaped(&bytes[start..newline], b' ').filter(|_| bytes[start] != b'#') else {
        return Some(newline);
    };
    let mut at = start + key_bytes;
    loop {
        at += match bytes.get(at..)? {
            [] => return None,
            [b'\n', ..] => return Some(at),
            [b'\\', next, ..] if !matches!(next, b'\n' | b'\\') => 2,
            [b'=', b'"', text @ ..] | [b'=', b'L' | b'l', b'"', text @ ..] => {
                match find_unescaped(text, b'"').map(|quote| &text[quote + 1..]) {
                    Some(after @ ([] | [b',' | b' ' | b'\r' | b'\n', ..])) => bytes.len() - after.len() - at,
                    None if !is_final => return None,
                    _ => return find_newline(at),
                }
            }
            _ => 1,
        };
    }
}

/// Finds a separator or a closing quote. As in InfluxDB, a backslash escapes another one only in a string.
fn find_unescaped(bytes: &[u8], needle: u8) -> Option<usize> {
    let mut at = 0;
    loop {
        at += memchr2(needle, b'\\', bytes.get(at..)?)?;
        if bytes[at] == needle {
            return Some(at);
        }
        at += 1 + usize::from(needle == b'"' || bytes.get(at + 1) != Some(&b'\\'));
    }
}

/// Returns the text before the first unescaped `separator`, and the text after it if there is one.
fn split_unescaped(text: &str, separator: u8) -> (&str, Option<&str>) {
    find_unescaped(text.as_bytes(), separator).map_or((text, None), |at| (&text[..at], Some(&text[at + 1..])))
}

/// Removes the backslashes that precede one of the `special` characters. Others stand for themselves.
fn unescape<'a>(text: &'a str, special: &str) -> Cow<'a, str> {
    if !text.contains('\\') {
        return Cow::Borrowed(text);
    }
    let mut characters = text.chars().peekable();
    let unescaped = std::iter::from_fn(|| {
        let character = characters.next()?;
        characters.next_if(|next| character == '\\' && special.contains(*next)).or(Some(character))
    });
    Cow::Owned(unescaped.collect())
}

fn parse_line<'a>(line: &'a [u8], unit_ns: i64, point: &mut Point<'a>) -> Result<()> {
    if memchr(0, line).is_some() {
        fail!(CharacterNotInRepertoire, "the line contains a NUL byte: it may be UTF-16 or compressed, not UTF-8");
    }
    let line = std::str::from_utf8(line).map_err(|_| error!(CharacterNotInRepertoire, "invalid UTF-8"))?;
    let (key, Some(rest)) = split_unescaped(line, b' ') else {
        fail!(SyntaxError, "missing fields after {}", quote_input(line));
    };
    if key.len() > SERIES_BYTES_MAX {
        fail!(ProgramLimitExceeded, "the measurement and its tags exceed {SERIES_BYTES_MAX} bytes");
    }
    point.series_key = key.as_bytes();
    point.fields.clear();
    let mut rest = parse_field(rest.trim_ascii_start(), &mut point.fields)?;
    while let Some(next) = rest.strip_prefix(',') {
        if point.fields.len() >= model::schema::COLUMNS_MAX {
            fail!(TooManyColumns, "a line can have at most {} fields", model::schema::COLUMNS_MAX);
        }
        rest = parse_field(next, &mut point.fields)?;
    }
    let time = Some(rest.trim_ascii_start()).filter(|time| !time.is_empty());
    let ticks = time
        .map(|time| time.parse::<i64>().map_err(|_| error!(SyntaxError, "invalid timestamp {}", quote_input(time))));
    point.time_ns = ticks
        .transpose()?
        .map(|ticks| i128::from(ticks) * i128::from(if unit_ns == GUESSED_UNIT { guess_unit(ticks) } else { unit_ns }));
    Ok(())
}

/// Appends the field at the start of `text` to `fields`, and returns the text after it.
fn parse_field<'a>(text: &'a str, fields: &mut Vec<Field<'a>>) -> Result<&'a str> {
    let mut at = 0;
    let mut has_escapes = false;
    loop {
        match text.as_bytes().get(at) {
            Some(b'=') => break,
            Some(b'\\') if text.as_bytes().get(at + 1) != Some(&b'\\') => (at, has_escapes) = (at + 2, true),
            Some(b',' | b' ') | None => fail!(SyntaxError, "expected field=value at {}", quote_input(text)),
            Some(_) => at += 1,
        }
    }
    let name = if has_escapes { unescape(&text[..at], ", =") } else { Cow::Borrowed(&text[..at]) };
    let text = &text[at + 1..];
    let ((data_type, value), rest) = match text.as_bytes() {
        [b'"', string @ ..] | [b'L' | b'l', b'"', string @ ..] => {
            match split_unescaped(&text[text.len() - string.len()..], b'"') {
                (string, Some(rest)) if rest.is_empty() || rest.starts_with([',', ' ']) => {
                    ((DataType::Text, Value::Text(unescape(string, "\"\\").into_owned())), rest)
                }
                _ => fail!(SyntaxError, "field {} has unbalanced quotes", quote_input(&name)),
            }
        }
        bytes => {
            let (word, rest) =
                text.split_at(bytes.iter().position(|byte| matches!(byte, b',' | b' ')).unwrap_or(text.len()));
            let invalid =
                || error!(SyntaxError, "field {} has the invalid value {}", quote_input(&name), quote_input(word));
            (parse_value(word).ok_or_else(invalid)?, rest)
        }
    };
    fields.push(Field { name, data_type, value });
    Ok(rest)
}

/// Parses a number with its type suffix, or a boolean. Returns `None` if it is malformed or out of range.
fn parse_value(word: &str) -> Option<(DataType, Value)> {
    if word.starts_with(|first: char| first.is_ascii_alphabetic()) {
        return match word {
            "t" | "T" | "true" | "True" | "TRUE" => Some((DataType::Bool, Value::Bool(true))),
            "f" | "F" | "false" | "False" | "FALSE" => Some((DataType::Bool, Value::Bool(false))),
            _ => None,
        };
    }
    let (digits, suffix) =
        word.split_at(word.bytes().position(|byte| matches!(byte, b'i' | b'u' | b'f')).unwrap_or(word.len()));
    let finite = |value: f64| value.is_finite().then_some(Value::Float(value));
    Some(match suffix {
        "" | "f64" => (DataType::Double, finite(fast_float2::parse(digits).ok()?)?),
        "i" | "i64" => (DataType::BigInt, Value::Int(digits.parse().ok()?)),
        "u" | "u64" => (DataType::UBigInt, Value::UInt(digits.parse().ok()?)),
        "f32" => (DataType::Float, finite(fast_float2::parse::<f32, _>(digits).ok()?.into())?),
        "i8" => (DataType::TinyInt, Value::Int(digits.parse::<i8>().ok()?.into())),
        "i16" => (DataType::SmallInt, Value::Int(digits.parse::<i16>().ok()?.into())),
        "i32" => (DataType::Int, Value::Int(digits.parse::<i32>().ok()?.into())),
        "u8" => (DataType::UTinyInt, Value::UInt(digits.parse::<u8>().ok()?.into())),
        "u16" => (DataType::USmallInt, Value::UInt(digits.parse::<u16>().ok()?.into())),
        "u32" => (DataType::UInt, Value::UInt(digits.parse::<u32>().ok()?.into())),
        _ => return None,
    })
}
