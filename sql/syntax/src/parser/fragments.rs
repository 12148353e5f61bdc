//! Divides SQL text into literals and other fragments, for the plan cache and the statement statistics.
//!
//! This runs for every statement, so unlike [`super::lexer`] it allocates nothing and never fails. An unterminated
//! string or comment reaches to the end of the text.

use super::scan;
use crate::statement::ParserOptions;

/// The kind of a fragment of SQL text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fragment {
    /// One character of white space.
    Space,
    /// A line comment or a block comment.
    Comment,
    /// A string with its quotes, and with its `E` if it has one.
    String,
    /// A number with the letters that follow it, as in `10s`.
    Number,
    /// A parameter such as `$1`.
    Parameter,
    /// A keyword, or a name with its qualifiers.
    Name,
    /// Any other single character.
    Symbol,
}

/// Removes the first fragment from `text` and returns it. `may_be_signed` tells whether a minus before a digit is the
/// sign of a number.
pub fn take_fragment<'a>(
    text: &mut &'a str,
    options: ParserOptions,
    may_be_signed: bool,
) -> Option<(Fragment, &'a str)> {
    let bytes = text.as_bytes();
    let skip_string = if options.backslash_escapes { scan::skip_escaped } else { scan::skip_quoted };
    let (kind, end) = match bytes {
        [] => return None,
        [first, ..] if scan::is_space(*first) => (Fragment::Space, Some(1)),
        [b'-', b'-', ..] => (Fragment::Comment, Some(scan::skip_line_comment(bytes, 0))),
        [b'/', b'*', ..] => (Fragment::Comment, scan::skip_block_comment(bytes, 0)),
        [b'\'', ..] => (Fragment::String, skip_string(bytes, 0)),
        [b'"', ..] if options.double_quotes_are_strings => (Fragment::String, skip_string(bytes, 0)),
        [b'e' | b'E', b'\'', ..] => (Fragment::String, scan::skip_escaped(bytes, 1)),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => (Fragment::Number, Some(skip_word(bytes, 1))),
        [b'-', b'0'..=b'9', ..] if may_be_signed => (Fragment::Number, Some(skip_word(bytes, 1))),
        [b'$', b'0'..=b'9', ..] => (Fragment::Parameter, Some(skip_word(bytes, 1))),
        [b'$', ..] if let Some(tag) = scan::dollar_tag(bytes, 0) => {
            (Fragment::String, scan::skip_dollar_quoted(bytes, 0, tag))
        }
        _ => match skip_name(bytes) {
            Some(0) => (Fragment::Symbol, Some(1)),
            end => (Fragment::Name, end),
        },
    };
    let fragment;
    (fragment, *text) = text.split_at(end.unwrap_or(bytes.len()));
    Some((kind, fragment))
}

fn skip_word(bytes: &[u8], from: usize) -> usize {
    let is_word = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | 0x80..);
    from + bytes[from..].iter().take_while(is_word).count()
}

fn skip_name(bytes: &[u8]) -> Option<usize> {
    let mut end = skip_word(bytes, 0);
    while matches!(bytes.get(end), Some(b'"' | b'`')) {
        end = skip_word(bytes, scan::skip_quoted(bytes, end)?);
    }
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_end_where_the_lexer_ends_them() {
        let expected = [
            (Fragment::Name, "db.\"it's\".é1"),
            (Fragment::Comment, "/* a /* 'b */ c */"),
            (Fragment::String, r"E'\'é'"),
            (Fragment::Number, "-1.5s"),
            (Fragment::Symbol, ","),
            (Fragment::Parameter, "$12"),
            (Fragment::Comment, "-- 'x"),
            (Fragment::Space, "\r"),
            (Fragment::String, "$x$ ' $x$"),
            (Fragment::String, "'it''s cut"),
        ];
        let text: String = expected.iter().map(|(_, text)| *text).collect();
        let mut rest = text.as_str();
        let found: Vec<_> = std::iter::from_fn(|| take_fragment(&mut rest, ParserOptions::default(), true)).collect();
        assert_eq!(found, expected);
    }
}
