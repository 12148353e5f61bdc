//! The interface to the file system. [`LogFiles`] represents one directory of flat files.
//!
//! [`RealFiles`] uses a real directory. [`SimulatedFiles`] keeps the files in memory and can lose unsynced data, as a
//! machine does in a power failure. One contract test runs on both.
//!
//! Both guarantee the following, and nothing else is durable, whatever the order of writes:
//!
//! - A completed [`LogFile::sync`] makes the contents and the length of that file durable.
//! - A 512-byte sector is written completely or not at all.
//! - A rename is atomic.
//! - Renames, creations and removals are durable after [`LogFiles::sync_directory`].

mod handles;
mod mirrored;
mod real;
mod simulated;
mod space;

pub mod boot;

use std::fmt::Debug;
use std::io;

pub use handles::{OpenFiles, vnodes_max};
pub use mirrored::{read_mirrored, write_mirrored};
pub use real::RealFiles;
pub use simulated::SimulatedFiles;
pub use space::{DiskSpace, RetryOnDiskFull, SpaceClaim};

/// The size of a sector, which the disk writes completely or not at all.
pub const SECTOR_BYTES: usize = 512;

/// One directory of flat files.
pub trait LogFiles: Send + Sync + Debug {
    /// Returns the names of all files, sorted.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates an empty file and opens it for reading and writing. Fails with [`io::ErrorKind::AlreadyExists`] if the
    /// name is taken.
    fn create(&self, name: &str) -> io::Result<Box<dyn LogFile>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>>;

    /// Renames a file, replacing any file named `to`. Open handles remain valid.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Open handles keep working.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes creations, renames and removals durable.
    fn sync_directory(&self) -> io::Result<()>;
}

/// An open file. Offsets are in bytes from the start of the file. Concurrent calls are allowed.
pub trait LogFile: Send + Sync + Debug {
    /// Writes all of `bytes` at `offset`, growing the file where needed.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills `buffer` with the bytes at `offset`. Fails with [`io::ErrorKind::UnexpectedEof`] if the file is too short.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Makes the bytes and the length durable (`fdatasync`).
    fn sync(&self) -> io::Result<()>;

    /// Returns the length of the file in bytes.
    fn length(&self) -> io::Result<u64>;
}

/// Replaces the file `name` atomically and durably. After a crash the file has either the old or the new content, and
/// after a successful return it has the new one. Writes a temporary file, syncs it, renames it, and syncs the
/// directory.
pub fn write_durably(files: &dyn LogFiles, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = format!("{name}.tmp");
    match files.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = files.create(&temporary)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    files.rename(&temporary, name)?;
    files.sync_directory()
}

/// Appends a line with the CRC-32C of `text`, which must end with a newline. Older server versions can still parse the
/// result, because they do not read as far as that line.
#[must_use]
pub fn append_checksum(mut text: String) -> String {
    let sum = crc32c::crc32c(text.as_bytes());
    text.push_str(&format!("{CHECKSUM_PREFIX}{sum:08x}\n"));
    text
}

/// Verifies and removes the checksum line that [`append_checksum`] appended. Returns the text and whether it had a
/// checksum, or `None` if it is damaged. A text without a checksum is returned unchanged.
#[must_use]
pub fn strip_checksum(bytes: &[u8]) -> Option<(&str, bool)> {
    let text = std::str::from_utf8(bytes).ok()?;
    let at = text.trim_end_matches('\n').rfind('\n').map_or(0, |end| end + 1);
    let (lines, last) = text.split_at(at);
    match last.strip_prefix(CHECKSUM_PREFIX) {
        Some(sum) => (sum == format!("{:08x}\n", crc32c::crc32c(lines.as_bytes()))).then_some((lines, true)),
        None => Some((text, false)),
    }
}

/// The prefix of the checksum line.
const CHECKSUM_PREFIX: &str = "sum ";

/// Reads the whole content of a small file. Returns `None` if the file does not exist.
pub fn read_small(files: &dyn LogFiles, name: &str) -> io::Result<Option<Vec<u8>>> {
    let file = match files.open(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut bytes = vec![0; usize::try_from(file.length()?).map_err(io::Error::other)?];
    file.read_at(0, &mut bytes)?;
    Ok(Some(bytes))
}

#[cfg(test)]
mod contract;
