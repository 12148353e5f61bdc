//! The session settings that affect how SQL text is parsed.

/// The session settings that affect parsing. The defaults follow PostgreSQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ParserOptions {
    /// Set by `double_quotes = 'string'`: `"x"` is a string wherever a string is allowed.
    pub double_quotes_are_strings: bool,
    /// Set by `backslashes = 'escape'`: a backslash in a string starts an escape sequence.
    pub backslash_escapes: bool,
    /// Set by `column_names = 'written'`: a result column without an alias is named after its text.
    pub written_names: bool,
}

impl ParserOptions {
    /// Returns whether `text` may contain backslash escapes. Only the lexer resolves them, so code that reads strings
    /// from raw bytes must leave such text to the lexer.
    #[must_use]
    pub fn may_have_escapes(self, text: &str) -> bool {
        self.backslash_escapes && memchr::memchr(b'\\', text.as_bytes()).is_some()
    }

    /// Returns whether a backslash is an escape character in text enclosed by `quote`.
    pub(crate) fn escapes_within(self, quote: u8) -> bool {
        self.backslash_escapes && (quote == b'\'' || (quote == b'"' && self.double_quotes_are_strings))
    }
}
