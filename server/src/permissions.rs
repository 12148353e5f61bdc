//! Keeps other users of the machine out of the data directory, as PostgreSQL does.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::Mode;

/// The permission bits of the group and of other users.
const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// Creates the data directory if needed, removes all access of other users from it and its contents, and sets the umask
/// so that new files are private too. Returns the directory's mode. Must be called before any thread starts.
pub(crate) fn secure_data_dir(directory: &Path) -> io::Result<u32> {
    if let Some(parent) = directory.parent() {
        std::fs::create_dir_all(parent)?;
    }
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    std::fs::create_dir_all(directory)?;
    let before = file_mode(directory)?;
    let result = restrict_access(directory);
    let name = directory.display();
    match result {
        Err(fault) => {
            tracing::warn!(%fault, "could not restrict the permissions of {name}, so other users may be able to \
                read it")
        }
        Ok(()) if before & GROUP_AND_OTHER_BITS != 0 => {
            tracing::warn!("{name} was accessible to other users; restricted its permissions to the owner")
        }
        Ok(()) => {}
    }
    file_mode(directory)
}

fn file_mode(path: &Path) -> io::Result<u32> {
    Ok(std::fs::metadata(path)?.permissions().mode() & 0o777)
}

/// Removes the access of other users from a file, or recursively from a directory. Symbolic links are followed, because
/// the log may be on another disk. Continues after an error, and returns the first one.
fn restrict_access(path: &Path) -> io::Result<()> {
    let mut result = Ok(());
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            result = result.and(restrict_access(&entry?.path()));
        }
    }
    let mode = file_mode(path)?;
    if mode & GROUP_AND_OTHER_BITS != 0 {
        result = result.and(std::fs::set_permissions(path, PermissionsExt::from_mode(mode & !GROUP_AND_OTHER_BITS)));
    }
    result
}
