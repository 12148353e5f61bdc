//! Writes to stdout and stderr without panicking. `println!` and `eprintln!` panic if the reader has gone or the disk
//! is full, and that must not stop the process.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use crate::EXIT_CANNOT_START;

/// Prints the output of a command, and returns its exit code. A closed pipe counts as success, but any other write
/// error is a failure.
pub(crate) fn print_output(text: &str) -> ExitCode {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(fault) if fault.kind() != ErrorKind::BrokenPipe => {
            print_error(format_args!("could not write the output: {fault}"));
            ExitCode::from(EXIT_CANNOT_START)
        }
        _ => ExitCode::SUCCESS,
    }
}

/// Prints a status line to stdout, ignoring write errors.
pub(crate) fn print_status(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Prints an error message to stderr. Write errors are ignored, because there is nowhere else to report them.
pub(crate) fn print_error(what: impl Display) {
    let _ = writeln!(io::stderr(), "marigraph: {what}");
}
