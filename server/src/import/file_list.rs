//! The list of an export's files. It is written last, so that an import notices an unfinished export or a partial copy.
//! After a heading with the number of files, each line has the size of a file in bytes, a space and its name.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use model::{Error, Result, error};

use super::source::file_error;
use super::{MANIFEST_PREFIX, format_count};

/// The name of the list in the directory of an export.
pub(crate) const FILE_LIST: &str = "files.txt";

const UNCHECKED_HINT: &str =
    "To import the files as they are, name them instead of the directory, with --exact for CSV.";

fn format_heading(files: usize) -> String {
    format!("{MANIFEST_PREFIX} of {}", format_count(files as u64, "file"))
}

/// Returns the list of the files with these names in `directory`.
pub(crate) fn format_file_list(directory: &Path, names: &[String]) -> Result<String> {
    let format_line = |name: &String| {
        let path = directory.join(name);
        let bytes = path.metadata().map_err(|fault| file_error("read", &path, &fault))?.len();
        Ok(format!("{bytes} {name}\n"))
    };
    Ok(format!("{}\n{}", format_heading(names.len()), names.iter().map(format_line).collect::<Result<String>>()?))
}

/// Fails unless the export in `directory` has all its files with their original sizes, and `found` has no others.
pub(super) fn check_export(directory: &Path, found: &[PathBuf]) -> Result<()> {
    let listed = check_file_sizes(directory)?;
    if let Some(path) = listed.keys().find(|path| !path.exists()) {
        return Err(missing_file_error(path));
    }
    match found.iter().find(|path| !listed.contains_key(*path)) {
        Some(path) => Err(error!(ObjectNotInPrerequisiteState, "{} is not part of the export", path.display())
            .with_hint(format!("Move it to another directory. {UNCHECKED_HINT}"))),
        None => Ok(()),
    }
}

/// Returns the listed files with their sizes. Fails if one of them exists with another size.
pub(crate) fn check_file_sizes(directory: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let listed = read_file_list(directory)?;
    for (path, expected) in &listed {
        match path.metadata().map(|file| file.len()) {
            Ok(bytes) if bytes != *expected => {
                return Err(error!(
                    ObjectNotInPrerequisiteState,
                    "{} has {bytes} bytes instead of {expected}",
                    path.display()
                )
                .with_hint(format!("Delete that file and repeat the export. {UNCHECKED_HINT}")));
            }
            Err(fault) if fault.kind() != ErrorKind::NotFound => return Err(file_error("read", path, &fault)),
            _ => {}
        }
    }
    Ok(listed)
}

fn read_file_list(directory: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let path = directory.join(FILE_LIST);
    let text = match std::fs::read_to_string(&path) {
        Err(fault) if fault.kind() == ErrorKind::NotFound => return Err(missing_file_error(&path)),
        read => read.map_err(|fault| file_error("read", &path, &fault))?,
    };
    let parse_line = |line: &str| {
        let (bytes, name) = line.split_once(' ')?;
        Some((directory.join(name), bytes.parse().ok()?))
    };
    let listed: Option<BTreeMap<PathBuf, u64>> = text.lines().skip(1).map(parse_line).collect();
    listed.filter(|listed| text.lines().next() == Some(format_heading(listed.len()).as_str())).ok_or_else(|| {
        error!(ObjectNotInPrerequisiteState, "{} is damaged", path.display())
            .with_hint(format!("Export to a new directory. {UNCHECKED_HINT}"))
    })
}

fn missing_file_error(path: &Path) -> Error {
    error!(ObjectNotInPrerequisiteState, "the export is incomplete: {} is missing", path.display()).with_hint(format!(
        "If the export was interrupted, repeat it. If this directory is a copy, copy all of it again, because other \
         files may be truncated. {UNCHECKED_HINT}"
    ))
}
