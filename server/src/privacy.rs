//! Keeps other users of the machine out of the data directory, as PostgreSQL does.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::Mode;

/// The permission bits of the group and of other users.
const OTHERS: u32 = 0o077;

/// Creates the data directory if needed, removes all access of other users from it and its contents, and sets the umask
/// so that new files are private too. Returns the directory's mode. Must be called before any thread starts.
pub(crate) fn guard(directory: &Path) -> io::Result<u32> {
    if let Some(parent) = directory.parent() {
        std::fs::create_dir_all(parent)?;
    }
    rustix::process::umask(Mode::from_raw_mode(OTHERS));
    std::fs::create_dir_all(directory)?;
    let before = mode_of(directory)?;
    let (done, name) = (shut(directory), directory.display());
    match done {
        Err(fault) => {
            tracing::warn!(%fault, "could not restrict the permissions of {name}, so other users may be able to read it")
        }
        Ok(()) if before & OTHERS != 0 => {
            tracing::warn!("{name} was accessible to other users; restricted its permissions to the owner")
        }
        Ok(()) => {}
    }
    mode_of(directory)
}

fn mode_of(path: &Path) -> io::Result<u32> {
    Ok(std::fs::metadata(path)?.permissions().mode() & 0o777)
}

/// Removes the access of other users from a file, or recursively from a directory. Symbolic links are followed, because
/// the log may be on another disk. Continues after an error, and returns the first one.
fn shut(path: &Path) -> io::Result<()> {
    let mut done = Ok(());
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            done = done.and(shut(&entry?.path()));
        }
    }
    let mode = mode_of(path)?;
    if mode & OTHERS != 0 {
        done = done.and(std::fs::set_permissions(path, PermissionsExt::from_mode(mode & !OTHERS)));
    }
    done
}
