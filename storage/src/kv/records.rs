//! Checks whether RocksDB's logs (the write-ahead log for metadata, and the MANIFEST) can be read to their end.
//!
//! RocksDB ignores an unreadable tail and then removes the file, because a crash during a write leaves such a tail. But
//! one flipped bit can make a synced record look the same. A caller that must not lose synced records therefore runs
//! this check before opening RocksDB.
//!
//! ```text
//! log    = block of 32 KiB …
//! block  = record … | fewer than 7 zeros, if no header fits
//! record = masked CRC-32C of the rest u32 | length u16 | kind u8 (1 whole, 2 first, 3 middle, 4 last part) | bytes
//! ```

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crc32c::{crc32c, crc32c_append};

const BLOCK_BYTES: u64 = 32 << 10;
const HEADER_BYTES: usize = 7;

/// Returns the first log of the RocksDB in `db` that has an incomplete or damaged record. Returns `None` if there is no
/// such log, or no RocksDB. Fails with `InvalidData` if RocksDB must not read a log.
pub(super) fn find_torn_log(db: &Path) -> io::Result<Option<PathBuf>> {
    let manifest = match std::fs::read_to_string(db.join("CURRENT")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        // If CURRENT is unreadable, RocksDB reports that when it is opened.
        read => read.unwrap_or_default().trim_end().to_owned(),
    };
    let mut logs = Vec::new();
    for entry in std::fs::read_dir(db)? {
        let path = entry?.path();
        let is_manifest = path.file_name().is_some_and(|name| name == manifest.as_str());
        if is_manifest || path.extension().is_some_and(|extension| extension == "log") {
            logs.push(path);
        }
    }
    logs.sort();
    for log in logs {
        if !is_intact(&log)? {
            return Ok(Some(log));
        }
    }
    Ok(None)
}

fn is_intact(log: &Path) -> io::Result<bool> {
    let mut file = File::open(log)?;
    let mut block = Vec::new();
    let mut continues = false;
    loop {
        block.clear();
        let read = (&mut file).take(BLOCK_BYTES).read_to_end(&mut block)?;
        let is_last = (read as u64) < BLOCK_BYTES;
        match verify_block(&block, &mut continues)? {
            Some([]) => {}
            Some(rest) if !is_last && rest.iter().all(|byte| *byte == 0) => {}
            _ => return Ok(false),
        }
        if is_last {
            return Ok(!continues);
        }
    }
}

/// Verifies the records of a block, and returns the trailing bytes that are too few for another record. Returns `None`
/// if a record is incomplete or damaged. Sets `continues` to whether the last record has further parts.
fn verify_block<'a>(mut block: &'a [u8], continues: &mut bool) -> io::Result<Option<&'a [u8]>> {
    while let Some((header, behind)) = block.split_first_chunk::<HEADER_BYTES>() {
        let [a, b, c, d, low, high, kind] = *header;
        // These kinds belong to recycled logs. If another log has one, RocksDB reads that record again forever.
        if matches!(kind, 5..=8 | 11 | 131) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("a record has the kind {kind}")));
        }
        let Some((bytes, next)) = behind.split_at_checked(usize::from(u16::from_le_bytes([low, high]))) else {
            return Ok(None);
        };
        let checksum = crc32c_append(crc32c(&[kind]), bytes);
        if u32::from_le_bytes([a, b, c, d]) != checksum.rotate_right(15).wrapping_add(0xa282_ead8) {
            return Ok(None);
        }
        match kind {
            1 | 4 => *continues = false,
            2 | 3 => *continues = true,
            _ => {}
        }
        block = next;
    }
    Ok(Some(block))
}
