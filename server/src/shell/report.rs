//! The shell's errors and notices on stderr, and its exit codes.

use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use model::{Error, SqlState};
use unicode_width::UnicodeWidthStr;

use super::splitter::Entry;
use super::table::escape_controls;
use crate::{EXIT_CANNOT_START, EXIT_OUTCOME_UNKNOWN, stdio};

pub(crate) const EXIT_CODES: &str = "A script stops at its first error.\n\nExit codes: 0 success, 2 rejected or \
    failed, 3 outcome of the last statement unknown, 130 interrupted, 141 output closed.";
/// The code that a Unix shell reports for SIGINT.
const EXIT_INTERRUPTED: u8 = 130;
/// The code that a Unix shell reports for SIGPIPE. It is not success, because the rest of the script has not run.
const EXIT_OUTPUT_CLOSED: u8 = 141;
/// The maximum number of characters that are quoted on each side of an error's position.
const EXCERPT_CHARS: usize = 40;

/// The reason why the shell stops reading its input.
pub(super) enum Failure {
    Error(Error, Location),
    /// The user has pressed Ctrl-C.
    Interrupted,
    /// Standard output or the terminal is unusable.
    Stream(io::Error),
}

/// The place of an error in the input. Both parts may be empty.
#[derive(Default)]
pub(super) struct Location {
    /// `file:line: `.
    prefix: String,
    /// The line of the statement, and a caret below it.
    excerpt: String,
}

impl Location {
    pub(super) fn new(file: Option<&str>, line: u64) -> Self {
        Self { prefix: file.map(|file| format!("{file}:{line}: ")).unwrap_or_default(), excerpt: String::new() }
    }

    /// Locates a character of a statement. `position` starts at 1.
    fn from_position(file: Option<&str>, entry: &Entry, position: u32) -> Self {
        let offset = entry.text.char_indices().nth(position.saturating_sub(1) as usize);
        let (before, after) = entry.text.split_at(offset.map_or(entry.text.len(), |(at, _)| at));
        let breaks = (before.matches(['\n', '\r']).count() - before.matches("\r\n").count()) as u64;
        let before = before.rsplit(['\n', '\r']).next().unwrap_or_default();
        let after = after.split(['\n', '\r']).next().unwrap_or_default();
        let before = before
            .char_indices()
            .nth_back(EXCERPT_CHARS)
            .map_or_else(|| before.to_owned(), |(at, _)| format!("...{}", &before[at..]));
        let after = after
            .char_indices()
            .nth(EXCERPT_CHARS)
            .map_or_else(|| after.to_owned(), |(at, _)| format!("{}...", &after[..at]));
        let line = entry.line + breaks;
        let start = escape_controls(format!("LINE {line}: {before}"));
        Self { excerpt: format!("\n{start}{after}\n{}^", " ".repeat(start.width())), ..Self::new(file, line) }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Error(error, Location::default())
    }
}

impl From<io::Error> for Failure {
    fn from(fault: io::Error) -> Self {
        Self::Stream(io::Error::new(fault.kind(), format!("could not write the output: {fault}")))
    }
}

impl Failure {
    pub(super) fn at_line(self, file: Option<&str>, line: u64) -> Self {
        if let Self::Error(error, _) = self { Self::Error(error, Location::new(file, line)) } else { self }
    }

    /// Attributes an error to an entry, at the position that the server has reported.
    pub(super) fn at_entry(self, file: Option<&str>, entry: &Entry) -> Self {
        let Self::Error(error, _) = self else { return self };
        match error.fields().position.filter(|_| !entry.is_command()) {
            Some(position) => Self::Error(error, Location::from_position(file, entry, position)),
            None => Self::Error(error, Location::new(file, entry.line)),
        }
    }

    /// Prints the failure, and returns its exit code.
    pub(super) fn report(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Error(error, location) => {
                print_diagnostic("ERROR", error, location);
                if error.state() == SqlState::StatementCompletionUnknown {
                    EXIT_OUTCOME_UNKNOWN
                } else {
                    EXIT_CANNOT_START
                }
            }
            Self::Interrupted => EXIT_INTERRUPTED,
            Self::Stream(fault) if fault.kind() == ErrorKind::BrokenPipe => EXIT_OUTPUT_CLOSED,
            Self::Stream(fault) => {
                stdio::print_error(fault);
                EXIT_CANNOT_START
            }
        })
    }
}

/// Prints an error or a notice in psql's layout.
pub(super) fn print_diagnostic(severity: &str, error: &Error, Location { prefix, excerpt }: &Location) {
    let fields = error.fields();
    let code = if severity == "ERROR" { format!(" ({})", error.state().code()) } else { String::new() };
    let mut text = format!("{prefix}{severity}:  {}{code}{excerpt}", fields.message);
    for (label, field) in [("DETAIL", &fields.detail), ("HINT", &fields.hint), ("CONTEXT", &fields.context)] {
        text.extend(field.iter().map(|field| format!("\n{label}:  {field}")));
    }
    print_message(&text);
}

/// Prints a line to stderr. It may quote stored data, so control characters are escaped.
pub(super) fn print_message(text: &str) {
    let _ = io::stderr().write_all(escape_controls(format!("{text}\n")).as_bytes());
}
