//! Generates the manual pages and the shell completions for packages, from the definition of the command line.

use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::Shell;

use crate::EXIT_CANNOT_START;
use crate::cli::Cli;
use crate::stdio;

/// Prints the completions for a shell.
pub(crate) fn print_completions(shell: Shell) -> ExitCode {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "marigraph", &mut script);
    stdio::print_output(&String::from_utf8_lossy(&script))
}

/// Writes a manual page for each command into `folder`.
pub(crate) fn write_pages(folder: &Path) -> ExitCode {
    let written = std::fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Cli::command(), folder));
    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(fault) => {
            stdio::print_error(format_args!("cannot write manual pages to {}: {fault}", folder.display()));
            ExitCode::from(EXIT_CANNOT_START)
        }
    }
}
