//! Finds the ends of strings, identifiers and comments in raw bytes, following PostgreSQL's lexical rules.
//!
//! These functions work without tokens. They are used to split a message into statements ([`super::split`]), by the
//! lexer, and by the fast path of INSERT. Each takes the index of the element's first byte and returns the index just
//! past its last byte, or `None` if it is unterminated.

/// Returns the index just past the `'…'`, `"…"` or `` `…` `` that starts at `at`. A doubled quote does not end it.
pub fn skip_quoted(bytes: &[u8], at: usize) -> Option<usize> {
    let quote = bytes[at];
    let mut from = at + 1;
    loop {
        let end = from + memchr::memchr(quote, &bytes[from..])?;
        if bytes.get(end + 1) != Some(&quote) {
            return Some(end + 1);
        }
        from = end + 2;
    }
}

/// Returns the index just past the string that starts at `at`, in which a backslash escapes the next character.
pub fn skip_escaped(bytes: &[u8], at: usize) -> Option<usize> {
    let quote = bytes[at];
    let mut from = at + 1;
    loop {
        let end = from + memchr::memchr2(quote, b'\\', &bytes[from..])?;
        if bytes[end] == b'\\' || bytes.get(end + 1) == Some(&quote) {
            from = end + 2;
            if from > bytes.len() {
                return None;
            }
        } else {
            return Some(end + 1);
        }
    }
}

/// Returns the index just past the `/* … */` comment that starts at `at`. Comments can be nested.
pub fn skip_block_comment(bytes: &[u8], at: usize) -> Option<usize> {
    let mut depth = 1_usize;
    let mut from = at + 2;
    while depth > 0 {
        let mark = from + memchr::memchr2(b'*', b'/', bytes.get(from..)?)?;
        match (bytes[mark], bytes.get(mark + 1)) {
            (b'*', Some(b'/')) => depth -= 1,
            (b'/', Some(b'*')) => depth += 1,
            _ => {
                from = mark + 1;
                continue;
            }
        }
        from = mark + 2;
    }
    Some(from)
}

/// Returns the end of the `--` comment that starts at `at`: the index of the line break, or the end of the input.
pub fn skip_line_comment(bytes: &[u8], at: usize) -> usize {
    memchr::memchr2(b'\n', b'\r', &bytes[at..]).map_or(bytes.len(), |end| at + end)
}

/// Returns the delimiter of the dollar quote that starts at `at`, such as `$$` or `$tag$`, or `None` if no dollar quote
/// starts there.
pub fn dollar_tag(bytes: &[u8], at: usize) -> Option<&[u8]> {
    let rest = &bytes[at + 1..];
    let length = rest.iter().position(|byte| !is_word_part(*byte) || *byte == b'$')?;
    let starts = rest[0] == b'$' || is_word_start(rest[0]);
    (rest[length] == b'$' && starts).then(|| &bytes[at..at + length + 2])
}

/// Returns the index just past the dollar-quoted string that starts at `at` with the delimiter `tag`.
pub fn skip_dollar_quoted(bytes: &[u8], at: usize, tag: &[u8]) -> Option<usize> {
    let body = at + tag.len();
    memchr::memmem::find(&bytes[body..], tag).map(|end| body + end + tag.len())
}

/// Returns whether an identifier can start with `byte`.
pub const fn is_word_start(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || byte >= 0x80
}

/// Returns whether an identifier can continue with `byte`.
pub const fn is_word_part(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$' || byte >= 0x80
}

/// Returns whether `byte` is white space.
pub const fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c)
}

/// Returns the index of the first byte from `at` that is not white space or part of a comment. Returns `None` if a
/// comment is unterminated.
pub fn skip_blank(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match bytes.get(at) {
            Some(byte) if is_space(*byte) => at += 1,
            Some(b'-') if bytes.get(at + 1) == Some(&b'-') => at = skip_line_comment(bytes, at),
            Some(b'/') if bytes.get(at + 1) == Some(&b'*') => at = skip_block_comment(bytes, at)?,
            _ => return Some(at),
        }
    }
}

/// Returns the number of characters that start in `bytes`, which must be a slice of valid UTF-8.
pub fn count_chars(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| (**byte & 0xc0) != 0x80).count()
}

/// Returns 16 if `bytes` starts with an integer such as `0x1f`, 2 for one such as `0b10`, and otherwise `None`. A bare
/// `0b` is not binary: it is the duration of zero nanoseconds.
#[must_use]
pub fn radix_prefix(bytes: &[u8]) -> Option<u32> {
    match bytes {
        [b'0', b'x' | b'X', digit, ..] if digit.is_ascii_hexdigit() => Some(16),
        [b'0', b'b' | b'B', b'0' | b'1', ..] => Some(2),
        _ => None,
    }
}
