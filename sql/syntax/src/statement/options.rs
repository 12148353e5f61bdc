//! What a session has set that changes how its text is read.

/// PostgreSQL's way by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ParserOptions {
    /// `double_quotes = 'string'`: `"x"` is a string wherever one may stand.
    pub double_quotes_are_strings: bool,
    /// `backslashes = 'escape'`.
    pub backslash_escapes: bool,
    /// `column_names = 'written'`.
    pub written_names: bool,
}

impl ParserOptions {
    /// Whether `text` may have escapes. Only the lexer undoes them: whoever reads strings as bytes leaves such a text to it.
    #[must_use]
    pub fn finds_escapes(self, text: &str) -> bool {
        self.backslash_escapes && memchr::memchr(b'\\', text.as_bytes()).is_some()
    }

    /// Whether a backslash is an escape between two of these.
    pub(crate) fn escapes_within(self, quote: u8) -> bool {
        self.backslash_escapes && (quote == b'\'' || (quote == b'"' && self.double_quotes_are_strings))
    }
}
