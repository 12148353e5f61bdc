//! Splits lines into statements and backslash commands, by the server's lexical rules. Earlier lines are never scanned
//! again, so the time is linear even for a string or a comment of many lines.

use syntax::parser::scan::is_space;
use syntax::parser::split::skip_element;
use syntax::statement::ParserOptions;

/// A statement without its semicolon, or a command with its backslash.
#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) text: String,
    /// The number of the line on which the text starts.
    pub(super) line: u64,
}

impl Entry {
    pub(super) fn is_command(&self) -> bool {
        self.text.starts_with('\\')
    }
}

/// An element that continues on the next line.
enum OpenElement {
    /// A string or a name, with its opening delimiter, such as `'`, `E'` or `$tag$`.
    Quote(String),
    /// A block comment, with its depth of nesting.
    Comment(usize),
}

/// The current line, and the unfinished statement before it.
#[derive(Default)]
pub(super) struct Splitter {
    line: String,
    line_number: u64,
    /// The offset of the part of `line` that has not been scanned.
    at: usize,
    has_escaped_double_quote: bool,
    /// White space and comments before a statement are not part of it.
    statement: Entry,
    open: Option<OpenElement>,
}

impl Splitter {
    /// Supplies a line with its line break, after [`Splitter::next_entry`] has returned `None`.
    pub(super) fn push_line(&mut self, line: String, number: u64) {
        self.has_escaped_double_quote = line.contains("\\\"");
        (self.line, self.line_number, self.at) = (line, number, 0);
    }

    /// Returns the next entry that ends on the current line. Each statement may change `options` for the next one.
    pub(super) fn next_entry(&mut self, options: ParserOptions) -> Option<Entry> {
        while self.at < self.line.len() {
            let start = self.at;
            if self.is_idle() {
                self.statement.line = self.line_number;
            }

            let is_blank = match (self.open.take(), &self.line.as_bytes()[start..]) {
                (Some(OpenElement::Quote(delimiter)), _) => {
                    self.continue_quote(delimiter, options);
                    false
                }
                (Some(OpenElement::Comment(depth)), _) => {
                    self.skip_comment(depth);
                    true
                }
                (None, [b'/', b'*', ..]) => {
                    self.skip_comment(0);
                    true
                }
                (None, [b';', ..]) if self.statement.text.is_empty() => {
                    self.at += 1;
                    true
                }
                (None, [b';', ..]) => {
                    self.at += 1;
                    return Some(std::mem::take(&mut self.statement));
                }
                // A backslash command takes the rest of the line, and leaves an unfinished statement as it is.
                (None, [b'\\', ..]) => {
                    self.at = self.line.trim_end().len();
                    return Some(Entry { text: self.line[start..self.at].to_owned(), line: self.line_number });
                }
                (None, rest) => {
                    // An element that does not end on this line is a string or a quoted name.
                    self.at += skip_element(rest, 0, options).unwrap_or_else(|| {
                        self.open = Some(OpenElement::Quote(opening_delimiter(&self.line[start..]).to_owned()));
                        rest.len()
                    });
                    is_space(rest[0]) || rest.starts_with(b"--")
                }
            };

            if !(is_blank && self.statement.text.is_empty()) {
                self.statement.text.push_str(&self.line[start..self.at]);
            }
        }
        None
    }

    /// Scans a new line as if the open string started there.
    fn continue_quote(&mut self, delimiter: String, options: ParserOptions) {
        match skip_element(format!("{delimiter}{}", self.line).as_bytes(), 0, options) {
            Some(end) => self.at = end - delimiter.len(),
            None => (self.at, self.open) = (self.line.len(), Some(OpenElement::Quote(delimiter))),
        }
    }

    fn skip_comment(&mut self, mut depth: usize) {
        while self.at < self.line.len() {
            (self.at, depth) = match self.line.as_bytes()[self.at..] {
                [b'/', b'*', ..] => (self.at + 2, depth + 1),
                [b'*', b'/', ..] => (self.at + 2, depth - 1),
                _ => (self.at + 1, depth),
            };
            if depth == 0 {
                return;
            }
        }
        self.open = Some(OpenElement::Comment(depth));
    }

    /// Returns a last statement that has no semicolon. The server reports an unterminated string or comment.
    pub(super) fn finish(mut self) -> Option<Entry> {
        if self.statement.text.is_empty() {
            self.statement.text = self.open.map(|_| "/*".to_owned())?;
        }
        self.statement.text.truncate(self.statement.text.trim_end().len());
        Some(self.statement)
    }

    /// Returns the unfinished statement and the rest of the line.
    pub(super) fn into_rest(self) -> String {
        self.statement.text + &self.line[self.at..]
    }

    /// Returns whether no statement or comment is unfinished.
    pub(super) fn is_idle(&self) -> bool {
        self.statement.text.is_empty() && self.open.is_none()
    }

    /// Returns the size of the unfinished statement.
    pub(super) fn pending_bytes(&self) -> usize {
        self.statement.text.len()
    }

    /// Returns whether the current line has text that has not been scanned.
    fn has_rest(&self) -> bool {
        !self.line[self.at..].trim_start().is_empty()
    }

    /// Returns whether the setting `double_quotes` may affect how the rest of the line is split.
    pub(super) fn depends_on_double_quotes(&self) -> bool {
        self.has_escaped_double_quote && self.has_rest()
    }

    /// Returns the character with which psql's prompt shows this state.
    pub(super) fn prompt_mark(&self) -> char {
        match &self.open {
            Some(OpenElement::Quote(delimiter)) => delimiter.chars().last().unwrap_or('\''),
            Some(OpenElement::Comment(_)) => '*',
            None if self.is_idle() => '=',
            None => '-',
        }
    }
}

fn opening_delimiter(quoted: &str) -> &str {
    match quoted.as_bytes()[0] {
        b'$' => &quoted[..quoted[1..].find('$').map_or(1, |end| end + 2)],
        b'e' | b'E' => &quoted[..2],
        _ => &quoted[..1],
    }
}

#[cfg(test)]
mod tests {
    use rand::seq::IndexedRandom;
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    fn split_lines(script: &str, options: ParserOptions) -> Vec<Entry> {
        let mut splitter = Splitter::default();
        let mut entries = Vec::new();
        for (line, number) in script.split_inclusive('\n').zip(1..) {
            splitter.push_line(line.to_owned(), number);
            entries.extend(std::iter::from_fn(|| splitter.next_entry(options)));
        }
        entries.into_iter().chain(splitter.finish()).collect()
    }

    #[test]
    fn random_scripts_are_split_as_the_server_splits_them() {
        let parts: Vec<_> = ";|;|\n|\n| |'|\"|`|E|é|1|$$|$a$|$|--|/*|*/|*|/|'\\|\"\\".split('|').collect();
        let mut random = StdRng::seed_from_u64(1);
        let mut compared = 0;
        for round in 0..20_000 {
            let options = ParserOptions {
                backslash_escapes: round % 2 == 0,
                double_quotes_are_strings: round % 3 == 0,
                written_names: false,
            };
            let script: String = (0..14).map(|_| *parts.choose(&mut random).unwrap()).collect();
            let entries = split_lines(&script, options);
            if entries.iter().all(|entry| !entry.is_command() && entry.text != "/*") {
                let expected = syntax::parser::split::split(&script, options);
                assert!(
                    entries.iter().map(|entry| entry.text.trim_end()).eq(expected.iter().map(|part| part.text)),
                    "{script:?}"
                );
                compared += 1;
            }
        }
        assert!(compared > 10_000, "{compared}");
    }

    #[test]
    fn entries_have_their_first_line_and_commands_may_interrupt_statements() {
        let entries = split_lines("/* a\n*/ one\n\\d t\r\n'\n\\q';; -- b\n\n/* c\n", ParserOptions::default());
        let entries: Vec<_> = entries.iter().map(|entry| (entry.line, entry.text.as_str())).collect();
        assert_eq!(entries, [(3, "\\d t"), (2, "one\n\r\n'\n\\q'"), (7, "/*")]);
    }

    /// With quadratic time, this would take hours.
    #[test]
    fn long_elements_and_long_lines_are_scanned_once() {
        for (start, repeated, count) in [("'", "'';\n", 1), ("", "/*;\n", 1), ("$$", "$;\n", 1), ("", "a;", 200_000)] {
            let script = start.to_owned() + &repeated.repeat(200_000);
            assert_eq!(split_lines(&script, ParserOptions::default()).len(), count);
        }
    }
}
