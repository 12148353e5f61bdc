//! The on-disk format of a log segment.
//!
//! ```text
//! | segment header, twice in one sector | opening | batch | batch | … | old contents of the file |
//! opening = | Batch record that lists all groups | a State record per group |
//! batch   = | Batch record | records of any groups |           written with one write
//! record  = | header, 56 bytes | payload | zeros to a multiple of 8 |
//! ```
//!
//! All numbers are little-endian. Both checksums of a record are seeded with the segment's sequence number and a random
//! salt. Therefore neither the old contents of a reused file nor a copy of a log inside a payload can be mistaken for a
//! record.
//!
//! A segment is created only after everything before it is synced, and its header records where its predecessor ended.
//! Only the last segment can therefore have an unsynced tail. Each `Batch` record states how far the segment was synced
//! when the batch was written.

use crc32c::{crc32c, crc32c_append};
use model::VgroupId;

use super::types::{Position, RECORD_PAYLOAD_BYTES_MAX};
use crate::files::SECTOR_BYTES;
use crate::halt::Halt;

/// The format version that is written. Older versions can be read, and newer ones are rejected.
pub(crate) const FORMAT: u32 = 1;
/// The size of a segment header in bytes.
pub(crate) const SEGMENT_HEADER_BYTES: usize = SECTOR_BYTES;
/// The size of a record header in bytes.
pub(crate) const RECORD_HEADER_BYTES: usize = 56;
/// The offset of the kind byte in a record header. That byte is never 0.
pub(crate) const KIND_OFFSET: usize = 12;
/// The maximum number of Raft groups listed in the record that starts a write batch. Recovery uses the list to tell
/// which groups a damaged batch affects. A batch with more groups has no list, which means that any group may be
/// affected.
pub(crate) const BATCH_GROUPS_MAX: usize = 1024;

const MAGIC: [u8; 8] = *b"marilog\n";
/// The byte offset of the backup copy of the segment header. The header is stored twice because the whole log is
/// unusable without it. Segments from release 0.1.0 have zeros here.
const HEADER_COPY_OFFSET: usize = SEGMENT_HEADER_BYTES / 2;
/// The placeholder id that pads the list of Raft groups in a `Batch` record to its reserved length.
const NO_GROUP: u32 = u32::MAX;

/// The header at the start of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) sequence: u64,
    pub(crate) salt: u32,
    /// The offset at which the previous segment ended, or 0 for the first segment.
    pub(crate) previous_end: u64,
    /// The offset at which the opening (the leading records with the state of every group) ends and the batches start.
    pub(crate) opening_end: u64,
    /// The number of Raft groups that have a `State` record at the start of this segment.
    pub(crate) groups: u32,
}

impl SegmentHeader {
    /// Returns the seed for the checksums of this segment's records.
    pub(crate) fn seed(&self) -> u32 {
        crc32c_append(self.salt, &self.sequence.to_le_bytes())
    }

    /// Encodes the header as one sector that contains two copies of it.
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.salt.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.previous_end.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.opening_end.to_le_bytes());
        bytes[40..44].copy_from_slice(&self.groups.to_le_bytes());
        let crc = crc32c(&bytes[..44]);
        bytes[44..48].copy_from_slice(&crc.to_le_bytes());
        bytes.copy_within(..HEADER_COPY_OFFSET, HEADER_COPY_OFFSET);
        bytes
    }

    /// Decodes the header from the first sector of the segment file `name`, falling back to its second copy.
    pub(crate) fn decode(name: &str, bytes: &[u8]) -> Result<Self, Halt> {
        if bytes.len() < SEGMENT_HEADER_BYTES {
            return Err(Halt::corrupt(format!("invalid header in WAL segment {name}")));
        }
        Self::decode_one(name, bytes)
            .or_else(|halt| Self::decode_one(name, &bytes[HEADER_COPY_OFFSET..]).map_err(|_| halt))
    }

    fn decode_one(name: &str, bytes: &[u8]) -> Result<Self, Halt> {
        let damaged = || Halt::corrupt(format!("invalid header in WAL segment {name}"));
        if bytes[..8] != MAGIC {
            return Err(damaged());
        }
        let format = u32_at(bytes, 8);
        if format > FORMAT {
            return Err(Halt::newer(format!("log segment {name}"), format, FORMAT));
        }
        let header = Self {
            salt: u32_at(bytes, 12),
            sequence: u64_at(bytes, 16),
            previous_end: u64_at(bytes, 24),
            opening_end: u64_at(bytes, 32),
            groups: u32_at(bytes, 40),
        };
        if u32_at(bytes, 44) != crc32c(&bytes[..44]) || segment_name(header.sequence) != name {
            return Err(damaged());
        }
        Ok(header)
    }
}

/// Returns the file name of a segment.
pub(crate) fn segment_name(sequence: u64) -> String {
    format!("{sequence:016x}.wal")
}

/// Returns the sequence number in a segment's file name, or `None` if `name` is not a segment.
pub(crate) fn segment_sequence(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

/// The type of a log record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RecordKind {
    /// Starts a batch; see [`BatchRecord`].
    Batch = 1,
    /// A Raft group's vote and purge position, repeated at the start of every segment so that older segments can be
    /// reused; see [`StateRecord`].
    State = 2,
    /// A Raft log entry. The record header holds its log position, and in `tag` a kind byte. The WAL interprets neither
    /// that byte nor the payload.
    Entry = 3,
    /// Saves a group's Raft vote, which is the record's payload.
    Vote = 4,
    /// Removes a group's entries up to and including the log position in the record header.
    Purge = 5,
    /// Removes a group's entries after the log index in the record header, or all its entries if the header's `tag` is
    /// 1.
    Truncate = 6,
    /// Deletes the whole log of a Raft group, including its vote.
    Drop = 7,
}

impl RecordKind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Batch,
            2 => Self::State,
            3 => Self::Entry,
            4 => Self::Vote,
            5 => Self::Purge,
            6 => Self::Truncate,
            7 => Self::Drop,
            _ => return None,
        })
    }

    /// Returns the name that `marigraph inspect` prints for this kind.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Batch => "batch",
            Self::State => "state",
            Self::Entry => "entry",
            Self::Vote => "vote",
            Self::Purge => "purge",
            Self::Truncate => "truncate",
            Self::Drop => "drop",
        }
    }
}

/// The header of a log record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) kind: RecordKind,
    pub(crate) tag: u8,
    pub(crate) group: VgroupId,
    /// Numbers the records of one Raft group consecutively, so that recovery can detect a missing one. Numbers are not
    /// reused if a group is dropped and recreated. A `State` record takes no new number and repeats the last one.
    pub(crate) serial: u64,
    /// Whether this is the first record of the group since it was created or recreated.
    pub(crate) first: bool,
    pub(crate) position: Position,
    /// The size of the payload in bytes.
    pub(crate) length: usize,
    payload_crc: u32,
}

const ZERO_POSITION: Position = Position { term: 0, node: 0, index: 0 };

impl RecordHeader {
    /// Creates a header with a zero position and tag.
    pub(crate) fn new(kind: RecordKind, group: VgroupId, serial: u64) -> Self {
        Self { kind, tag: 0, group, serial, first: false, position: ZERO_POSITION, length: 0, payload_crc: 0 }
    }

    /// Sets the log position.
    pub(crate) fn with_position(mut self, position: Position) -> Self {
        self.position = position;
        self
    }

    /// Sets the header's `tag` byte, whose meaning depends on the [`RecordKind`].
    pub(crate) fn with_tag(mut self, tag: u8) -> Self {
        self.tag = tag;
        self
    }

    /// Sets whether this is the first record of its group.
    pub(crate) fn with_first(mut self, first: bool) -> Self {
        self.first = first;
        self
    }

    /// Decodes the header at the start of `bytes`. Returns `None` if it is incomplete or invalid.
    pub(crate) fn decode(seed: u32, bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..RECORD_HEADER_BYTES)?;
        // Do the cheap checks first, because a search for the next record calls this at every eighth byte.
        let kind = RecordKind::from_byte(bytes[KIND_OFFSET])?;
        let length = u32_at(bytes, 8) as usize;
        if bytes[14] > 1 || bytes[15] != 0 || bytes[20..24] != [0; 4] || length > payload_bytes_max() {
            return None;
        }
        if u32_at(bytes, 0) != crc32c_append(seed, &bytes[4..]) {
            return None;
        }
        let position = Position { index: u64_at(bytes, 32), term: u64_at(bytes, 40), node: u64_at(bytes, 48) };
        Some(Self {
            kind,
            tag: bytes[13],
            group: VgroupId(u32_at(bytes, 16)),
            serial: u64_at(bytes, 24),
            first: bytes[14] == 1,
            position,
            length,
            payload_crc: u32_at(bytes, 4),
        })
    }

    /// Returns whether `payload` matches the length and checksum in this header.
    pub(crate) fn matches(&self, seed: u32, payload: &[u8]) -> bool {
        payload.len() == self.length && crc32c_append(seed, payload) == self.payload_crc
    }

    /// Returns the size of the whole record, including header and padding.
    pub(crate) fn record_bytes(&self) -> usize {
        record_bytes(self.length)
    }
}

/// Returns the largest payload length that a valid record header may state. It is slightly above the limit for callers'
/// payloads, because a `State` record adds its own fields to a caller's vote.
const fn payload_bytes_max() -> usize {
    RECORD_PAYLOAD_BYTES_MAX + 4096
}

/// Returns the size of a record with a payload of `length` bytes, including header and padding.
pub(crate) const fn record_bytes(length: usize) -> usize {
    (RECORD_HEADER_BYTES + length).next_multiple_of(8)
}

/// Appends a record to `buffer`.
pub(crate) fn put_record(buffer: &mut Vec<u8>, seed: u32, header: RecordHeader, payload: &[u8]) {
    let start = buffer.len();
    let length = u32::try_from(payload.len()).expect("payloads are bounded");
    buffer.extend_from_slice(&[0; RECORD_HEADER_BYTES]);
    let bytes = &mut buffer[start..];
    bytes[4..8].copy_from_slice(&crc32c_append(seed, payload).to_le_bytes());
    bytes[8..12].copy_from_slice(&length.to_le_bytes());
    bytes[KIND_OFFSET] = header.kind as u8;
    bytes[13] = header.tag;
    bytes[14] = u8::from(header.first);
    bytes[16..20].copy_from_slice(&header.group.0.to_le_bytes());
    bytes[24..32].copy_from_slice(&header.serial.to_le_bytes());
    bytes[32..40].copy_from_slice(&header.position.index.to_le_bytes());
    bytes[40..48].copy_from_slice(&header.position.term.to_le_bytes());
    bytes[48..56].copy_from_slice(&header.position.node.to_le_bytes());
    let crc = crc32c_append(seed, &bytes[4..]);
    bytes[..4].copy_from_slice(&crc.to_le_bytes());
    buffer.extend_from_slice(payload);
    buffer.resize(start + record_bytes(payload.len()), 0);
}

/// The record that starts each batch of records written together, including the group states at the start of a segment.
/// It tells recovery how far the segment was synced, and which Raft groups the batch affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BatchRecord {
    /// The offset up to which the segment was synced before this batch was written.
    pub(crate) synced: u64,
    /// The size of the batch in bytes, including this record.
    pub(crate) bytes: u64,
    /// The groups that have records in the batch, or `None` if there are too many to list.
    pub(crate) groups: Option<Vec<VgroupId>>,
}

impl BatchRecord {
    /// Returns the size of a `Batch` record with slots for `groups` groups.
    pub(crate) fn record_bytes(groups: usize) -> usize {
        record_bytes(16 + 4 * groups)
    }

    /// Encodes the record with space for exactly `room` group ids, so that it fills the bytes reserved for it. `seed`
    /// is the segment's checksum seed.
    pub(crate) fn encode(&self, seed: u32, room: usize) -> Vec<u8> {
        let mut payload = Vec::with_capacity(16 + 4 * room);
        payload.extend_from_slice(&self.synced.to_le_bytes());
        payload.extend_from_slice(&self.bytes.to_le_bytes());
        let named = self.groups.as_ref().filter(|groups| groups.len() <= room);
        for slot in 0..room {
            let group = named.and_then(|groups| groups.get(slot)).map_or(NO_GROUP, |group| group.0);
            payload.extend_from_slice(&group.to_le_bytes());
        }
        let mut buffer = Vec::new();
        let header = RecordHeader::new(RecordKind::Batch, VgroupId(NO_GROUP), 0).with_tag(u8::from(named.is_none()));
        put_record(&mut buffer, seed, header, &payload);
        buffer
    }

    /// Decodes a `Batch` record. Returns `None` if the payload is too short.
    pub(crate) fn decode(header: &RecordHeader, payload: &[u8]) -> Option<Self> {
        if payload.len() < 16 {
            return None;
        }
        let groups =
            payload[16..].as_chunks::<4>().0.iter().map(|group| u32_at(group, 0)).filter(|group| *group != NO_GROUP);
        let groups = (header.tag == 0).then(|| groups.map(VgroupId).collect());
        Some(Self { synced: u64_at(payload, 0), bytes: u64_at(payload, 8), groups })
    }
}

/// A Raft group's log state apart from its entries. It is repeated at the start of every segment, so that it survives
/// when older segments are reused.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct StateRecord {
    pub(crate) vote: Option<Vec<u8>>,
    pub(crate) purged: Option<Position>,
    /// The location of the damage, if the group's log was found damaged.
    pub(crate) damaged: Option<String>,
}

impl StateRecord {
    /// Encodes the payload of a `State` record.
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a group state is always serializable")
    }

    /// Decodes the payload of a `State` record. Returns `None` if it is invalid.
    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        postcard::from_bytes(payload).ok()
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
