//! The list of an export's files. It is written last, so that an import notices an unfinished export or a partial copy.
//! Each line has the size of a file in bytes, a space and its name.

use std::io::ErrorKind;
use std::path::Path;

use model::{Result, error};

use super::source::file_error;

/// The name of the list in the directory of an export.
pub(crate) const FILE_LIST: &str = "files.txt";

const UNCHECKED_HINT: &str =
    "To import the files as they are, name them instead of the directory, with --exact for CSV.";

/// Returns the list of the files with these names in `directory`.
pub(crate) fn format_file_list(directory: &Path, names: &[String]) -> Result<String> {
    let format_line = |name: &String| {
        let path = directory.join(name);
        let bytes = path.metadata().map_err(|fault| file_error("read", &path, &fault))?.len();
        Ok(format!("{bytes} {name}\n"))
    };
    names.iter().map(format_line).collect()
}

/// Fails unless the export in `directory` has all its files, with their original sizes.
pub(super) fn check_export(directory: &Path) -> Result<()> {
    let missing = check_file_sizes(directory)?;
    missing.map_or(Ok(()), |name| {
        Err(error!(
            ObjectNotInPrerequisiteState,
            "the export in {} is incomplete: {name} is missing",
            directory.display()
        )
        .with_hint(format!("Repeat the export to complete it. {UNCHECKED_HINT}")))
    })
}

/// Fails if the size of a listed file has changed. Returns the name of the first missing file, which may be the list.
pub(crate) fn check_file_sizes(directory: &Path) -> Result<Option<String>> {
    let changed = |reason: String| {
        error!(ObjectNotInPrerequisiteState, "the export in {} was changed: {reason}", directory.display())
            .with_hint(format!("Delete that file and repeat the export. {UNCHECKED_HINT}"))
    };
    let list = match std::fs::read_to_string(directory.join(FILE_LIST)) {
        Err(fault) if fault.kind() == ErrorKind::NotFound => return Ok(Some(FILE_LIST.to_owned())),
        read => read.map_err(|fault| file_error("read", &directory.join(FILE_LIST), &fault))?,
    };
    let mut missing = None;
    for line in list.lines() {
        let (expected, name) = line.split_once(' ').ok_or_else(|| changed(format!("{FILE_LIST} is damaged")))?;
        match directory.join(name).metadata().map(|file| file.len()) {
            Ok(bytes) if expected.parse() == Ok(bytes) => {}
            Ok(bytes) => return Err(changed(format!("{name} has {bytes} bytes instead of {expected}"))),
            Err(fault) if fault.kind() == ErrorKind::NotFound => missing = missing.or(Some(name)),
            Err(fault) => return Err(file_error("read", &directory.join(name), &fault)),
        }
    }
    Ok(missing.map(str::to_owned))
}
