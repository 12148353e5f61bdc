//! `marigraph inspect`: prints the files of a stopped server in readable form.
//!
//! The exit code is 0 on success, 1 if something is damaged, and 2 if the files cannot be read or a server is using
//! them.

use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::cli::InspectSubcommand;
use crate::stdio;

const EXIT_DAMAGED: u8 = 1;
const EXIT_CANNOT_READ: u8 = 2;

/// Runs an `inspect` subcommand, and returns its exit code.
pub(crate) fn run(what: &InspectSubcommand) -> ExitCode {
    let (InspectSubcommand::Wal { path } | InspectSubcommand::Vnode { path } | InspectSubcommand::Run { path, .. }) =
        what;
    let out = &mut io::BufWriter::new(io::stdout().lock());
    let printed = ensure_not_running(path).and_then(|()| match what {
        InspectSubcommand::Wal { path } => storage::wal::inspect(path, out),
        InspectSubcommand::Vnode { path } => storage::vnode::inspect(path, out),
        InspectSubcommand::Run { path, bucket, run } => storage::vnode::inspect_runs(path, *bucket, *run, out),
    });
    match printed.and_then(|damaged| out.flush().map(|()| damaged)) {
        Ok(false) => ExitCode::SUCCESS,
        Ok(true) => ExitCode::from(EXIT_DAMAGED),
        // The reader closed the pipe because it has seen enough.
        Err(fault) if fault.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(fault) => {
            stdio::print_error(format_args!("{}: {fault}", path.display()));
            ExitCode::from(EXIT_CANNOT_READ)
        }
    }
}

/// Fails if a running server uses the data directory that contains `path`, because its files would change while they
/// are read.
fn ensure_not_running(path: &Path) -> io::Result<()> {
    let path = path.canonicalize()?;
    let Some(lock) = path.ancestors().map(|folder| folder.join("lock")).find(|lock| is_lock_file(lock)) else {
        return Ok(());
    };
    match File::open(&lock)?.try_lock_shared() {
        Err(TryLockError::WouldBlock) => {
            let directory = lock.parent().map(PathBuf::from).unwrap_or_default();
            let what = format!("a server is running on {}: stop it first, or inspect a copy", directory.display());
            Err(io::Error::new(io::ErrorKind::ResourceBusy, what))
        }
        Err(TryLockError::Error(fault)) => Err(fault),
        Ok(()) => Ok(()),
    }
}

/// Returns whether `path` is the lock file of a data directory, which has a `wal` directory next to it.
fn is_lock_file(path: &Path) -> bool {
    path.is_file() && path.with_file_name("wal").is_dir()
}
