//! Replaces a vnode's directory with a received checkpoint, in a way that survives a crash.

use std::fs;
use std::path::Path;

use crate::halt::Halt;

fn disk_error<'a>(doing: &'a str, path: &'a Path) -> impl Fn(std::io::Error) -> Halt + 'a {
    move |error| Halt::disk(format!("{doing} {}", path.display()), error)
}

/// Syncs a directory and everything in it.
fn sync_all(path: &Path) -> Result<(), Halt> {
    for entry in fs::read_dir(path).map_err(disk_error("list", path))? {
        let entry = entry.map_err(disk_error("list", path))?.path();
        if entry.is_dir() {
            sync_all(&entry)?;
        } else {
            fs::File::open(&entry).and_then(|file| file.sync_all()).map_err(disk_error("sync", &entry))?;
        }
    }
    sync_dir(path)
}

fn sync_dir(path: &Path) -> Result<(), Halt> {
    fs::File::open(path).and_then(|dir| dir.sync_all()).map_err(disk_error("sync", path))
}

/// The extension of a vnode's old directory while a snapshot replaces it. After a crash, that directory may be the only
/// copy.
pub const REPLACED: &str = "replaced";

/// Returns the path to which the directory `to` is moved before it is replaced.
fn replaced_path(to: &Path) -> std::path::PathBuf {
    let mut name = to.file_name().unwrap_or_default().to_os_string();
    name.push(".");
    name.push(REPLACED);
    to.with_file_name(name)
}

/// Returns whether `dir` holds a vnode, including one that was moved away by an interrupted
/// [`crate::vnode::Vnode::install`].
#[must_use]
pub fn exists(dir: &Path) -> bool {
    dir.exists() || replaced_path(dir).exists()
}

/// Moves the directory `from` to `to`. A crash leaves the old directory, the new one, or the old one under a temporary
/// name; see [`recover`].
pub(crate) fn install_files(from: &Path, to: &Path) -> Result<(), Halt> {
    sync_all(from)?;
    let old = replaced_path(to);
    if old.exists() {
        fs::remove_dir_all(&old).map_err(disk_error("remove", &old))?;
    }
    if to.exists() {
        fs::rename(to, &old).map_err(disk_error("move", to))?;
    }
    fs::rename(from, to).map_err(disk_error("move", from))?;
    if let Some(parent) = to.parent() {
        sync_dir(parent)?;
    }
    if let Some(parent) = from.parent() {
        sync_dir(parent)?;
    }
    if old.exists() {
        fs::remove_dir_all(&old).map_err(disk_error("remove", &old))?;
    }
    Ok(())
}

/// Cleans up after a crash during [`install_files`]. Restores the old directory, unless the new one is already in
/// place.
pub(crate) fn recover(dir: &Path) -> Result<(), Halt> {
    let old = replaced_path(dir);
    if !old.exists() {
        return Ok(());
    }
    if dir.exists() {
        fs::remove_dir_all(&old).map_err(disk_error("remove", &old))
    } else {
        fs::rename(&old, dir).map_err(disk_error("move", &old))
    }
}
