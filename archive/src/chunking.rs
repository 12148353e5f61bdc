//! Splits files into the byte ranges that are stored as blobs.

use std::io::{self, BufRead};
use std::ops::Range;

use crate::BLOB_BYTES;

/// The minimum and maximum size of a blob when a file is split by content-defined chunking. Most have about 100 KiB.
const CHUNK_BYTES: Range<u64> = 32 << 10..512 << 10;

/// A blob ends where this many leading bits of the rolling hash are zero.
const BOUNDARY_BITS: u32 = 16;

/// A strategy for splitting a file into blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chunking {
    /// Blobs of [`BLOB_BYTES`], for a file that never changes.
    Fixed,
    /// Small blobs whose boundaries depend on the preceding 64 bytes, for a file that changes a little between backups.
    /// An insertion then changes only one blob instead of all later ones.
    ContentDefined,
}

impl Chunking {
    /// Splits a file of `length` bytes into byte ranges, one for each blob to upload. Does blocking I/O, and may read
    /// the whole file.
    pub(crate) fn split(self, file: impl BufRead, length: u64) -> io::Result<Vec<Range<u64>>> {
        let mut starts = match self {
            Self::Fixed => (0..length).step_by(BLOB_BYTES).collect(),
            Self::ContentDefined => find_starts(file)?,
        };
        starts.push(length);
        Ok(starts.windows(2).map(|pair| pair[0]..pair[1]).filter(|range| !range.is_empty()).collect())
    }
}

/// Finds the offsets at which blobs start, using the gear hash of FastCDC.
fn find_starts(mut file: impl BufRead) -> io::Result<Vec<u64>> {
    let gear: [u64; 256] = std::array::from_fn(|byte| splitmix64(byte as u64));
    let mut starts = vec![0];
    let mut start = 0;
    let mut offset = 0;
    let mut hash = 0_u64;
    loop {
        let buffer = file.fill_buf()?;
        let length = buffer.len();
        if length == 0 {
            return Ok(starts);
        }
        for &byte in buffer {
            hash = (hash << 1).wrapping_add(gear[byte as usize]);
            offset += 1;
            let is_boundary = hash >> (u64::BITS - BOUNDARY_BITS) == 0 && offset - start >= CHUNK_BYTES.start;
            if is_boundary || offset - start == CHUNK_BYTES.end {
                start = offset;
                starts.push(start);
            }
        }
        file.consume(length);
    }
}

/// A fixed pseudo-random function. Changing it would move all content-defined boundaries, so the next backup would
/// upload those files again.
const fn splitmix64(seed: u64) -> u64 {
    let mixed = (seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
