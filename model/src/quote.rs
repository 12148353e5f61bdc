//! Quotes names and strings for SQL text.
//!
//! A session can read double quotes as a string, and a backslash as an escape. [`quote_literal`] and
//! [`quote_with_backticks`] mean the same in every session, so use them for statements that a user's session runs.

fn enclose(text: &str, quote: &str) -> String {
    format!("{quote}{}{quote}", text.replace(quote, &quote.repeat(2)))
}

/// Quotes a string as `'…'`, or as `E'…'` if it has a backslash.
#[must_use]
pub fn quote_literal(text: &str) -> String {
    if text.contains('\\') { format!("E{}", enclose(&text.replace('\\', "\\\\"), "'")) } else { enclose(text, "'") }
}

/// Quotes a string as `'…'`, for text that is parsed with the standard rules.
#[must_use]
pub fn quote_standard_literal(text: &str) -> String {
    enclose(text, "'")
}

/// Quotes a name, or a field of CSV, as `"…"`.
#[must_use]
pub fn double_quote(text: &str) -> String {
    enclose(text, "\"")
}

/// Quotes a name as `` `…` ``, which PostgreSQL itself cannot read.
#[must_use]
pub fn quote_with_backticks(name: &str) -> String {
    enclose(name, "`")
}

/// Puts a name in double quotes if its characters need them. It does not recognize keywords.
#[must_use]
pub fn quote_name(name: &str) -> String {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_')
        && name.starts_with(|first: char| !first.is_ascii_digit());
    if is_plain { name.to_owned() } else { double_quote(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_escapes_its_own_delimiter() {
        let text = r#"a'"`\"#;
        assert_eq!(quote_literal(text), r#"E'a''"`\\'"#);
        assert_eq!(quote_standard_literal(text), r#"'a''"`\'"#);
        assert_eq!(double_quote(text), r#""a'""`\""#);
        assert_eq!(quote_with_backticks(text), r#"`a'"``\`"#);
        assert_eq!(["a_1", "1a", "A", ""].map(quote_name), ["a_1", "\"1a\"", "\"A\"", "\"\""]);
    }
}
