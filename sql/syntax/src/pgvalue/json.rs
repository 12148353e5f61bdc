//! Normalizes JSON to the form of `jsonb`. Object keys are sorted by length and then by bytes, duplicate keys are
//! removed, and one space follows each `:` and `,`. Equal values then have equal text, except for trailing zeros in a
//! fraction.

use std::fmt;

use model::{Result, error, fail};

use crate::expansion::ExpansionBudget;

/// The maximum nesting depth of a JSON value.
const DEPTH_MAX: usize = 1000;

/// A JSON value in the normalized form of `jsonb`.
#[derive(Clone, Debug, PartialEq)]
pub enum Json {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number as decimal digits, without an exponent.
    Number(String),
    /// A string, unescaped and without its quotes.
    Text(String),
    /// An array.
    List(Vec<Json>),
    /// An object, with its fields in normalized order and without duplicate keys.
    Object(Vec<(String, Json)>),
}

/// Returns `text` in the normalized form in which `jsonb` prints it.
///
/// # Errors
///
/// The same as for [`Json::parse`].
pub fn normalize(text: &str) -> Result<String> {
    Json::parse(text).map(|json| json.to_string())
}

impl Json {
    /// Parses and normalizes JSON text.
    ///
    /// # Errors
    ///
    /// 22P02 if the text is not JSON, 22P05 if it contains the character U+0000, and 54001 if it is nested too deeply.
    pub fn parse(text: &str) -> Result<Self> {
        super::decode::validate_json(text)?;
        let mut rest = text;
        parse_value(&mut rest, 0, &mut ExpansionBudget::for_value(text.len()))
    }

    /// Builds an object from fields in any order. If a key occurs more than once, the last value wins.
    pub fn object(mut fields: Vec<(String, Self)>) -> Self {
        fields.reverse();
        fields.sort_by(|(a, _), (b, _)| a.len().cmp(&b.len()).then_with(|| a.as_bytes().cmp(b.as_bytes())));
        fields.dedup_by(|(next, _), (first, _)| next == first);
        Self::Object(fields)
    }

    /// Returns the name of the value's type, as `jsonb_typeof` does.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Number(_) => "number",
            Self::Text(_) => "string",
            Self::List(_) => "array",
            Self::Object(_) => "object",
        }
    }
}

/// Parses the value at the start of `rest`, which has already been validated as JSON.
fn parse_value(rest: &mut &str, depth: usize, budget: &mut ExpansionBudget) -> Result<Json> {
    if depth > DEPTH_MAX {
        fail!(StatementTooComplex, "json value is nested more than {DEPTH_MAX} levels deep");
    }

    *rest = rest.trim_start();
    let invalid = || error!(InvalidTextRepresentation, "invalid input syntax for type json");
    match rest.bytes().next().ok_or_else(invalid)? {
        b'"' => parse_string(rest).map(Json::Text),
        b'[' => {
            let mut items = Vec::new();
            *rest = rest[1..].trim_start();
            while !rest.starts_with(']') {
                items.push(parse_value(rest, depth + 1, budget)?);
                skip_separator(rest);
            }
            *rest = &rest[1..];
            Ok(Json::List(items))
        }
        b'{' => {
            let mut fields = Vec::new();
            *rest = rest[1..].trim_start();
            while !rest.starts_with('}') {
                let name = parse_string(rest)?;
                *rest = rest.trim_start().strip_prefix(':').ok_or_else(invalid)?;
                fields.push((name, parse_value(rest, depth + 1, budget)?));
                skip_separator(rest);
            }
            *rest = &rest[1..];
            Ok(Json::object(fields))
        }
        _ => {
            let end = rest.find(|c: char| matches!(c, ',' | ']' | '}') || c.is_whitespace()).unwrap_or(rest.len());
            let (word, after) = rest.split_at(end);
            *rest = after;
            Ok(match word {
                "null" => Json::Null,
                "true" => Json::Bool(true),
                "false" => Json::Bool(false),
                number => {
                    let digits = normalize_number(number)?;
                    // An exponent is written out as zeros, so a short text can become a very long one.
                    budget.charge(digits.len().saturating_sub(number.len()), "the zeros of a JSON value's numbers")?;
                    Json::Number(digits)
                }
            })
        }
    }
}

fn skip_separator(rest: &mut &str) {
    let after = rest.trim_start();
    *rest = after.strip_prefix(',').unwrap_or(after).trim_start();
}

fn parse_string(rest: &mut &str) -> Result<String> {
    let broken = || error!(InvalidTextRepresentation, "invalid input syntax for type json");
    let mut end = 1;
    let bytes = rest.as_bytes();
    while *bytes.get(end).ok_or_else(broken)? != b'"' {
        end += if bytes[end] == b'\\' { 2 } else { 1 };
    }
    let (quoted, after) = rest.split_at(end + 1);
    *rest = after;
    let text: String = serde_json::from_str(quoted).map_err(|_| broken())?;
    if text.contains('\0') {
        let error = error!(UntranslatableCharacter, "unsupported Unicode escape sequence");
        return Err(error.with_detail("\\u0000 cannot be converted to text."));
    }
    Ok(text)
}

/// Formats a JSON number as a numeric would print it: `1.5e2` becomes `150`, and `-0` becomes `0`.
fn normalize_number(number: &str) -> Result<String> {
    /// The largest exponent accepted in a JSON number. It bounds the zeros added when the number is written out in
    /// full.
    const ADDED_MAX: i64 = 100_000;
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (sign, bare) = mantissa.strip_prefix('-').map_or(("", mantissa), |bare| ("-", bare));
    let (whole, fraction) = bare.split_once('.').unwrap_or((bare, ""));
    let outside = || error!(NumericValueOutOfRange, "value overflows numeric format");
    let exponent: i64 =
        exponent.parse().ok().filter(|exponent: &i64| exponent.abs() <= ADDED_MAX).ok_or_else(outside)?;
    let digits = format!("{whole}{fraction}");
    let point = whole.len() as i64 + exponent;
    let scale = (fraction.len() as i64 - exponent).max(0) as usize;
    let digits = match usize::try_from(point) {
        Ok(point) => format!("{digits}{}", "0".repeat(point.saturating_sub(digits.len()))),
        Err(_) => format!("{}{digits}", "0".repeat(point.unsigned_abs() as usize)),
    };
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let whole = whole.trim_start_matches('0');
    let sign = if digits.bytes().all(|digit| digit == b'0') { "" } else { sign };
    let point = if fraction.is_empty() { "" } else { "." };
    Ok(format!("{sign}{}{point}{fraction}", if whole.is_empty() { "0" } else { whole }))
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |text: &str| serde_json::Value::from(text);
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Number(digits) => f.write_str(digits),
            Self::Text(text) => write!(f, "{}", quoted(text)),
            Self::List(items) => {
                for (at, item) in items.iter().enumerate() {
                    write!(f, "{}{item}", if at == 0 { "[" } else { ", " })?;
                }
                f.write_str(if items.is_empty() { "[]" } else { "]" })
            }
            Self::Object(fields) => {
                for (at, (name, value)) in fields.iter().enumerate() {
                    write!(f, "{}{}: {value}", if at == 0 { "{" } else { ", " }, quoted(name))?;
                }
                f.write_str(if fields.is_empty() { "{}" } else { "}" })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_print_as_in_postgres() {
        for (given, printed) in [
            (
                r#" {"b":2,"a":1,"b":3, "cc":{"z":null,"y":[1,2.50,1e3]}} "#,
                r#"{"a": 1, "b": 3, "cc": {"y": [1, 2.50, 1000], "z": null}}"#,
            ),
            (r#""\u0041\n\/""#, r#""A\n/""#),
            ("-0", "0"),
            ("-0.0", "0.0"),
            ("1.5e1", "15"),
            ("1.25e1", "12.5"),
            ("-12E-4", "-0.0012"),
            ("12345678901234567890.1230", "12345678901234567890.1230"),
            ("[ ]", "[]"),
            ("{ }", "{}"),
        ] {
            assert_eq!(normalize(given).expect("it is json"), printed);
        }
        assert!(normalize("\"\\u0000\"").is_err());
        assert!(normalize("1e999999999").is_err());
        assert!(normalize(&"[".repeat(100_000)).is_err());
        assert!(normalize(&format!("{}{}", "[".repeat(2000), "]".repeat(2000))).is_err());
    }
}
