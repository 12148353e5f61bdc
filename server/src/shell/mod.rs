//! `marigraph sql`: runs statements from a terminal, from arguments, from files or from standard input.
//!
//! An [`input::Input`] yields lines, [`splitter`] turns them into statements and backslash [`command`]s, [`execution`]
//! runs one statement, and [`printer`] writes its result. Neither a script nor a result is held in memory as a whole.
//! The connection is a `RawConnection`, which reads messages itself, for command tags, types and the transaction
//! status.
//!
//! Start reading at [`session::ShellSession::run_input`].

mod args;
mod command;
mod execution;
mod input;
mod printer;
mod report;
mod script;
mod session;
mod splitter;
mod table;
mod terminal;

use std::io::IsTerminal;
use std::process::ExitCode;

use model::Error;

pub(crate) use args::ShellArgs;
use args::Source;
use input::Input;
pub(crate) use printer::format_result;
pub(crate) use report::EXIT_CODES;
use report::Failure;
use session::ShellSession;
use terminal::Terminal;

/// Runs the shell, and returns its exit code.
pub(crate) fn run(args: ShellArgs) -> ExitCode {
    let outcome = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(run_session(args)),
        Err(fault) => Err(Error::internal(fault).into()),
    };
    outcome.map_or_else(|failure| failure.report(), |()| ExitCode::SUCCESS)
}

async fn run_session(args: ShellArgs) -> Result<(), Failure> {
    if args.sources.0.is_empty() && std::io::stdin().is_terminal() {
        let mut session = ShellSession::connect(&args).await?;
        return session.run_terminal(Terminal::open(!args.no_history)?).await;
    }
    let sources = if args.sources.0.is_empty() { &[Source::StandardInput][..] } else { &args.sources.0 };
    // A misspelled file name is reported before any statement runs.
    let inputs = sources.iter().map(Input::open).collect::<Result<_, _>>()?;
    ShellSession::connect(&args).await?.run_scripts(inputs).await
}
