//! `SIMILAR TO`, implemented by translating the pattern into a regular expression as PostgreSQL does.

use arrow::array::{Array, ArrayRef, AsArray, BooleanBuilder};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;
use regex::Regex;

use crate::pg::batch_function::BatchFunction;
use crate::pg::scalar::Call;
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::check_cancelled;
use syntax::pgtype::PgType;

/// Returns the function `pg_similar(text, pattern[, escape])`.
pub(crate) fn function() -> ScalarUDF {
    BatchFunction::udf("pg_similar", similar_type, similar)
}

fn similar_type(fields: &[FieldRef]) -> Result<FieldRef> {
    for argument in fields {
        if !(argument.data_type().is_string() || argument.data_type().is_null()) {
            let name = syntax::pgvalue::type_name(PgType::from_field(argument));
            let error = error!(UndefinedFunction, "operator does not exist: {name} ~ text");
            return Err(to_datafusion(error));
        }
    }
    if fields.len() < 2 {
        return plan_err!("SIMILAR TO requires a string and a pattern");
    }
    Ok(std::sync::Arc::new(field("similar", PgType::BOOL, true)))
}

fn similar(_: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let texts = args.iter().map(|arg| Ok(cast(arg, &DataType::Utf8)?)).collect::<Result<Vec<_>>>()?;
    let values = texts[0].as_string::<i32>();
    let patterns = texts[1].as_string::<i32>();
    let escapes = texts.get(2).map(|arg| arg.as_string::<i32>());
    let mut known: Option<((String, Option<String>), Regex)> = None;
    let mut out = BooleanBuilder::with_capacity(count);
    for row in 0..count {
        check_cancelled()?;
        if values.is_null(row) || patterns.is_null(row) || escapes.is_some_and(|escapes| escapes.is_null(row)) {
            out.append_null();
            continue;
        }
        let key = (patterns.value(row), escapes.map(|escapes| escapes.value(row)));
        let regex = match &known {
            Some(((pattern, escape), regex)) if pattern == key.0 && escape.as_deref() == key.1 => regex.clone(),
            _ => {
                let regex = compile_pattern(key.0, key.1)?;
                known = Some(((key.0.to_owned(), key.1.map(str::to_owned)), regex.clone()));
                regex
            }
        };
        out.append_value(super::long_search::is_match(&regex, values.value(row))?);
    }
    Ok(std::sync::Arc::new(out.finish()))
}

fn compile_pattern(pattern: &str, escape: Option<&str>) -> Result<Regex> {
    let translated = translate_pattern(pattern, escape).map_err(to_datafusion)?;
    Regex::new(&translated).map_err(|_| {
        to_datafusion(error!(
            InvalidRegularExpression,
            "invalid regular expression: SIMILAR TO pattern \"{pattern}\" is malformed"
        ))
    })
}

/// Translates a SIMILAR TO pattern like PostgreSQL's `similar_to_escape`, but into the syntax of the `regex` crate.
fn translate_pattern(pattern: &str, escape: Option<&str>) -> model::Result<String> {
    let mut escape_characters = escape.unwrap_or("\\").chars();
    let escape = escape_characters.next();
    if escape_characters.next().is_some() {
        return Err(error!(InvalidEscapeSequence, "invalid escape string")
            .with_hint("Escape string must be empty or one character."));
    }

    // The pattern must match the whole text, and its wildcards also match newlines.
    let mut out = String::from("(?s)^(?:");
    let mut is_escaped = false;
    let mut is_in_class = false;
    let mut is_class_start = false;
    let mut chars = pattern.chars().peekable();
    while let Some(c) = chars.next() {
        if is_escaped {
            is_escaped = false;
            if c == '"' && !is_in_class {
                return Err(error!(
                    InvalidUseOfEscapeCharacter,
                    "a double quote after the escape character is not supported in a SIMILAR TO pattern"
                ));
            }
            is_class_start = false;
            push_escaped(c, &mut out);
        } else if Some(c) == escape {
            is_escaped = true;
        } else if is_in_class {
            match c {
                ']' if !is_class_start => {
                    out.push(']');
                    is_in_class = false;
                }
                '[' if matches!(chars.peek(), Some(':')) => copy_posix_class(&mut chars, &mut out),
                '\\' | '[' | ']' | '&' | '~' => out.extend(['\\', c]),
                other => out.push(other),
            }
            // A bracket is also literal after the caret that negates a class.
            is_class_start = is_class_start && out.ends_with("[^");
        } else {
            match c {
                '[' => {
                    out.push('[');
                    (is_in_class, is_class_start) = (true, true);
                }
                '%' => out.push_str(".*"),
                '_' => out.push('.'),
                '(' => out.push_str("(?:"),
                '\\' | '.' | '^' | '$' => out.extend(['\\', c]),
                other => out.push(other),
            }
        }
    }

    if is_escaped {
        // PostgreSQL copies a trailing escape character into the regular expression, which makes it invalid.
        out.push('\\');
    }
    out.push_str(")$");
    Ok(out)
}

/// Appends an escaped character. A class such as `\d` keeps its meaning, as in PostgreSQL.
fn push_escaped(c: char, out: &mut String) {
    let meta = c.is_ascii_punctuation() || matches!(c, 'd' | 'D' | 's' | 'S' | 'w' | 'W' | 'n' | 'r' | 't');
    if meta {
        out.push('\\');
    }
    out.push(c);
}

/// Copies a class such as `[:alpha:]` inside a bracket expression unchanged.
fn copy_posix_class(chars: &mut std::iter::Peekable<std::str::Chars<'_>>, out: &mut String) {
    out.push('[');
    for c in chars.by_ref() {
        out.push(c);
        if c == ']' {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_postgres() {
        // The expected values come from PostgreSQL 15.
        for (text, pattern, escape, expected) in [
            ("abc", "abc", None, true),
            ("abc", "a", None, false),
            ("abc", "%(b|d)%", None, true),
            ("abc", "(b|c)%", None, false),
            ("a.c", "a.c", None, true),
            ("abc", "a.c", None, false),
            ("a\nc", "a_c", None, true),
            ("aab", "a+b", None, true),
            ("10%", "10#%", Some("#"), true),
            ("10x", "10#%", Some("#"), false),
            ("a1", "a\\d", None, true),
            ("x]", "x[]]", None, true),
            ("b", "[^a]", None, true),
            ("aaa", "a{2,3}", None, true),
            ("q7", "[[:alpha:]][0-9]", None, true),
        ] {
            let regex = compile_pattern(pattern, escape).expect("it is a pattern");
            assert_eq!(regex.is_match(text), expected, "{text} SIMILAR TO {pattern}");
        }
        assert!(compile_pattern("a", Some("##")).is_err());
        assert!(compile_pattern("a(", None).is_err());
    }
}
