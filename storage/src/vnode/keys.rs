//! The keys of the data and meta spaces. Numbers are big-endian, so that keys sort as their values do.
//!
//! ```text
//! data = bucket i32 | run u32 | kind u8 | suid u32 | sid u32 | last key i64 | [0xffff, part u32] | chunk u16
//!   kind 0 chunk, 1 block header, 2 run header, 3 series of the run (keys of the last two end after the kind)
//! meta = letter | rest
//!   F format   A counters   S series (sid)   D dropped relation (suid)   P row ids of a plain table (suid)
//!   G relation with dropped tables (suid)   K inherited runs   L bookmarks   N aliases
//!   T tombstones (suid)   R outcome (writer, seq)   W low watermark of a writer (writer)
//!   V history of a table (name)   Y active-active replication state
//!   B open upload to cold storage   C cold run (id)   U tombstones of composite keys (suid)
//!   O buckets used by chunks   Q chunks of a hypertable (suid)   M list of tombstones (id)
//! ```
//!
//! Signed numbers have their sign bit flipped. A block is keyed by its last row, so that one seek finds the first block
//! that can hold a given row.

use model::{Suid, TimeRange};

/// The bucket of plain tables that are stored under their own name, as earlier releases did. Plain tables are not keyed
/// by time, so their buckets sort before all time buckets, and retention (KEEP) never drops them.
pub(crate) const PLAIN_BUCKET: i32 = i32::MIN;

/// The number of buckets for all other plain tables. A compaction rewrites a whole bucket, and a flush writes one file
/// for each.
const TABLE_BUCKETS: i32 = 64;

/// The buckets of the chunks of hypertables, which are allotted in order.
pub(crate) const CHUNK_BUCKETS: std::ops::Range<i32> = PLAIN_BUCKET + TABLE_BUCKETS + 1..FIRST_TIME_BUCKET;

/// The earliest time bucket. It lies further back than the longest KEEP reaches.
const FIRST_TIME_BUCKET: i32 = -(1 << 30);

pub(crate) const KIND_CHUNK: u8 = 0;
pub(crate) const KIND_HEADER: u8 = 1;
pub(crate) const KIND_RUN: u8 = 2;
pub(crate) const KIND_SERIES: u8 = 3;
const KIND_VERSIONS: u8 = 4;

/// The length of the key prefix that holds bucket, run and kind.
const PREFIX_BYTES: usize = 9;

/// Precedes a part other than 0, and sorts after the chunk numbers of part 0.
const PART_MARKER: [u8; 2] = [0xff; 2];

/// Identifies a block within a run by the relation, series and key of its last row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BlockId {
    pub(crate) suid: Suid,
    pub(crate) sid: u32,
    pub(crate) key: i64,
    /// The number of earlier blocks that end with the same key, which only a composite key makes possible.
    pub(crate) part: u32,
}

impl BlockId {
    pub(crate) const MIN: Self = Self::first_of(Suid(0));
    pub(crate) const MAX: Self = Self::last_of(Suid(u32::MAX));

    /// Returns the smallest possible id of a relation's blocks.
    pub(crate) const fn first_of(suid: Suid) -> Self {
        Self { suid, sid: 0, key: i64::MIN, part: 0 }
    }

    /// Returns the largest possible id of a relation's blocks.
    pub(crate) const fn last_of(suid: Suid) -> Self {
        Self { suid, sid: u32::MAX, key: i64::MAX, part: u32::MAX }
    }

    /// Returns the smallest block id of the same relation that sorts after this one, or `None` if this is the largest
    /// possible.
    pub(crate) fn successor(self) -> Option<Self> {
        match (self.part.checked_add(1), self.key.checked_add(1)) {
            (Some(part), _) => Some(Self { part, ..self }),
            (None, Some(key)) => Some(Self { key, part: 0, ..self }),
            (None, None) => Some(Self { sid: self.sid.checked_add(1)?, ..Self::first_of(self.suid) }),
        }
    }
}

/// Returns the bucket of the plain table with this series name and sid.
pub(crate) fn plain_bucket_of(series: &str, sid: u32) -> i32 {
    let is_table_name = !series.starts_with([model::hash::HOME_PREFIX, '.']);
    if is_table_name { PLAIN_BUCKET } else { PLAIN_BUCKET + 1 + sid.cast_signed().rem_euclid(TABLE_BUCKETS) }
}

/// Returns whether a bucket holds plain tables.
pub(crate) const fn is_plain_bucket(bucket: i32) -> bool {
    bucket < FIRST_TIME_BUCKET
}

/// Returns the bucket that contains the timestamp `tick`.
pub(crate) fn bucket_of(tick: i64, duration_ticks: i64) -> i32 {
    let bucket = tick.div_euclid(duration_ticks);
    bucket.clamp(i64::from(FIRST_TIME_BUCKET), i64::from(i32::MAX)) as i32
}

/// Returns the time range that a bucket covers.
pub(crate) fn bucket_range(bucket: i32, duration_ticks: i64) -> TimeRange {
    let start = i128::from(bucket) * i128::from(duration_ticks);
    let end = start + i128::from(duration_ticks) - 1;
    let tick = |tick: i128| tick.clamp(i128::from(i64::MIN), i128::from(i64::MAX)) as i64;
    TimeRange {
        min: if bucket <= FIRST_TIME_BUCKET { i64::MIN } else { tick(start) },
        max: if is_plain_bucket(bucket) || bucket == i32::MAX { i64::MAX } else { tick(end) },
    }
}

fn encode_bucket(bucket: i32) -> [u8; 4] {
    ((bucket as u32) ^ (1 << 31)).to_be_bytes()
}

/// Returns the prefix shared by all keys of a run.
pub(crate) fn run_prefix(bucket: i32, run: u32) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    key.extend_from_slice(&encode_bucket(bucket));
    key.extend_from_slice(&run.to_be_bytes());
    key
}

/// Returns the exclusive upper bound of a run's keys.
pub(crate) fn run_end(bucket: i32, run: u32) -> Vec<u8> {
    match run.checked_add(1) {
        Some(next) => run_prefix(bucket, next),
        None => bucket.checked_add(1).map_or_else(|| vec![0xff; PREFIX_BYTES], |next| run_prefix(next, 0)),
    }
}

/// Returns the key prefix of one kind of record in a run file, such as all its block headers for `KIND_HEADER`.
pub(crate) fn kind_prefix(bucket: i32, run: u32, kind: u8) -> Vec<u8> {
    let mut key = run_prefix(bucket, run);
    key.push(kind);
    key
}

/// Returns the key of a run header.
pub(crate) fn run_key(bucket: i32, run: u32) -> Vec<u8> {
    kind_prefix(bucket, run, KIND_RUN)
}

fn block_key(bucket: i32, run: u32, kind: u8, block: BlockId) -> Vec<u8> {
    let mut key = kind_prefix(bucket, run, kind);
    key.extend_from_slice(&block.suid.0.to_be_bytes());
    key.extend_from_slice(&block.sid.to_be_bytes());
    key.extend_from_slice(&((block.key as u64) ^ (1 << 63)).to_be_bytes());
    if block.part > 0 {
        key.extend(PART_MARKER.into_iter().chain(block.part.to_be_bytes()));
    }
    key
}

/// Returns the key of a block header.
pub(crate) fn header_key(bucket: i32, run: u32, block: BlockId) -> Vec<u8> {
    block_key(bucket, run, KIND_HEADER, block)
}

/// Returns the key of one chunk of a block.
pub(crate) fn chunk_key(bucket: i32, run: u32, block: BlockId, chunk: u16) -> Vec<u8> {
    let mut key = block_key(bucket, run, KIND_CHUNK, block);
    key.extend_from_slice(&chunk.to_be_bytes());
    key
}

fn be32(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.get(..4)?.try_into().ok()?))
}

/// Returns the key of a page of a run's dictionary of versions.
pub(crate) fn versions_key(bucket: i32, run: u32, page: u64) -> Vec<u8> {
    [&kind_prefix(bucket, run, KIND_VERSIONS)[..], &page.to_be_bytes()].concat()
}

/// Extracts the bucket and the run number from a data key.
pub(crate) fn parse_run(key: &[u8]) -> Option<(i32, u32)> {
    let bucket = be32(key)? ^ (1 << 31);
    Some((bucket as i32, be32(key.get(4..)?)?))
}

/// Extracts the kind from a data key.
pub(crate) fn parse_kind(key: &[u8]) -> Option<u8> {
    key.get(PREFIX_BYTES - 1).copied()
}

/// Extracts the block id from the key of a block header or a chunk.
pub(crate) fn parse_block(key: &[u8]) -> Option<BlockId> {
    let rest = key.get(PREFIX_BYTES..)?;
    let last = u64::from_be_bytes(rest.get(8..16)?.try_into().ok()?) ^ (1 << 63);
    let part = rest[16..].strip_prefix(&PART_MARKER).map_or(Some(0), be32)?;
    Some(BlockId { suid: Suid(be32(rest)?), sid: be32(rest.get(4..)?)?, key: last as i64, part })
}

/// Builds a key of the vnode's metadata. `letter` is the record type (such as `S` for a series), and `rest` identifies
/// the record (such as the series id).
pub(crate) fn meta(letter: u8, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(letter);
    key.extend_from_slice(rest);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_as_their_parts_do() {
        let block = |sid, key| BlockId { suid: Suid(7), sid, key, part: 0 };
        let keys = [
            chunk_key(PLAIN_BUCKET, 1, block(0, 0), 0),
            chunk_key(-1, 9, block(0, 0), 0),
            chunk_key(0, 3, block(1, -5), 0),
            chunk_key(0, 3, block(1, -5), 1),
            chunk_key(0, 3, block(1, 5), 0),
            chunk_key(0, 3, block(2, -9), 0),
            header_key(0, 3, block(1, -5)),
            run_key(0, 3),
            run_end(0, 3),
            run_prefix(1, 0),
        ];
        assert!(keys.is_sorted());
        assert_eq!(parse_run(&keys[1]), Some((-1, 9)));
        assert_eq!(parse_block(&keys[6]), Some(block(1, -5)));
        assert_eq!(parse_block(&keys[5]), Some(block(2, -9)));
        assert_eq!(bucket_of(-1, 10), -1);
        assert_eq!(bucket_of(10, 10), 1);
    }
}
