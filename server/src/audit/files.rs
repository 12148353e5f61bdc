//! The files of the audit log. `audit.jsonl` is the current one, and `audit.9.jsonl` is the oldest.

use std::fs::File;
use std::io::{ErrorKind, Result, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

const FILES_MAX: usize = 10;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// A directory of rotating files.
pub(super) struct AuditFiles {
    pub(super) directory: PathBuf,
}

impl AuditFiles {
    fn path(&self, age: usize) -> PathBuf {
        self.directory.join(if age == 0 { "audit.jsonl".to_owned() } else { format!("audit.{age}.jsonl") })
    }

    /// Opens the current file. It is not kept open, so that an operator can move or delete it.
    fn open(&self) -> Result<File> {
        std::fs::create_dir_all(&self.directory)?;
        File::options().read(true).append(true).create(true).open(self.path(0))
    }

    /// Appends whole lines and syncs them. After a failure, the file is cut back to its previous length.
    pub(super) fn append(&self, lines: &str) -> Result<()> {
        let mut file = self.open()?;
        let mut length = file.metadata()?.len();
        if length + lines.len() as u64 > FILE_BYTES_MAX {
            self.rotate()?;
            (file, length) = (self.open()?, 0);
        }
        let mut last = *b"\n";
        match length.checked_sub(1) {
            Some(offset) => file.read_exact_at(&mut last, offset)?,
            None => self.directory.ancestors().take(2).try_for_each(|directory| File::open(directory)?.sync_all())?,
        }
        // A crash may have left an incomplete line.
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        file.write_all(lines.as_bytes()).and_then(|()| file.sync_data()).inspect_err(|_| {
            // If this fails too, the next append ends the incomplete line.
            let _ = file.set_len(length);
        })
    }

    /// Renames each file to the next older name, which replaces the oldest file.
    fn rotate(&self) -> Result<()> {
        (1..FILES_MAX).rev().try_for_each(|age| match std::fs::rename(self.path(age - 1), self.path(age)) {
            Err(fault) if fault.kind() == ErrorKind::NotFound => Ok(()),
            renamed => renamed,
        })
    }
}

/// Returns the records at the end of the current file, the newest first.
pub(crate) fn read_latest(data_dir: &std::path::Path) -> std::io::Result<serde_json::Value> {
    use std::io::{Read, Seek, SeekFrom};
    const TAIL_BYTES: u64 = 128 << 10;
    let mut file = std::fs::File::open(data_dir.join("audit/audit.jsonl"))?;
    let mut tail = Vec::new();
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    // The first and the last line may be incomplete.
    Ok(tail
        .rsplit(|byte| *byte == b'\n')
        .filter_map(|line| serde_json::from_slice::<serde_json::Value>(line).ok())
        .collect())
}
