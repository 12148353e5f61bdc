//! The public types of the write-ahead log: positions, records, settings and recovery results.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use model::VgroupId;
pub use model::command::Position;

use crate::halt::Halt;

/// The maximum payload of one record. A Raft entry is at most 8 MiB, and the rest is headroom for its envelope.
pub const RECORD_PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// The entries and segment files that must be kept to retain a Raft group's log after a given index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The number of entries. Each takes about 100 bytes of memory.
    pub entries: u64,
    /// The number of full segment files that the retained entries keep from being reused. A segment counts even if it
    /// mostly holds records of other groups.
    pub segments: u64,
    /// The size in bytes of the segments that cannot be reused.
    pub bytes: u64,
}

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The position of the entry in the log.
    pub position: Position,
    /// A tag defined by the caller. The log stores it without interpreting it.
    pub kind: u8,
    /// The caller's data, at most [`RECORD_PAYLOAD_BYTES_MAX`] bytes. It is cached in memory for a while, so it should
    /// not be a slice of a much larger buffer.
    pub payload: Bytes,
}

/// A Raft group's saved vote, and the positions of its last log entry and its last purged entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The last saved vote.
    pub vote: Option<Bytes>,
    /// The last entry, or `purged` if there is none.
    pub last: Option<Position>,
    /// The last purged entry. All earlier entries are purged too.
    pub purged: Option<Position>,
}

impl GroupState {
    /// Returns an error text if this log lacks entries that the stored state needs, and otherwise `None`. `applied` is
    /// the last entry that the state includes.
    ///
    /// A crash cannot cause such a gap. It means that the state or the log has lost data, or is an old copy.
    #[must_use]
    pub fn describe_gap(&self, applied: Option<Position>) -> Option<String> {
        let has = applied.map_or("no entries".to_owned(), |applied| format!("entries up to {applied}"));
        match self.purged {
            Some(purged) if applied.is_none_or(|applied| applied.index < purged.index) => {
                Some(format!("the stored state has {has}, but the log entries up to {purged} are not kept any more"))
            }
            // A group votes before it has entries, so an empty state means that the log was lost.
            None if applied.is_some() && *self == Self::default() => {
                Some(format!("the stored state has {has}, but its log is missing"))
            }
            _ => None,
        }
    }
}

/// A completion callback, which the writer calls exactly once: with success when the operation may be acknowledged, or
/// with the error that prevents this. It must not block.
pub type Completion = Box<dyn FnOnce(Result<(), Halt>) + Send>;

/// The disk and memory settings of the write-ahead log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalSettings {
    /// The size of a segment file in bytes. A larger file is created if a single record needs it.
    pub segment_bytes: u64,
    /// The maximum number of free segment files that are kept for reuse. Additional ones are removed.
    pub pool_segments_max: usize,
    /// The maximum payload bytes queued for the writer, across all groups. An append beyond this limit waits.
    pub queue_bytes_max: usize,
    /// The maximum payload bytes that stay cached after they were written, across all groups. The newest ones are kept.
    pub cache_bytes_max: usize,
    /// The maximum size of one write to the disk, unless a single record is larger.
    pub batch_bytes_max: usize,
    /// Whether the machine has stayed up since the log was written. If so, only the last unsynced write can be torn.
    pub same_boot: bool,
    /// The size up to which the caller writes an unsynced append itself while the writer thread is idle.
    pub inline_bytes_max: u32,
}

impl Default for WalSettings {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            pool_segments_max: 8,
            queue_bytes_max: 64 << 20,
            cache_bytes_max: 64 << 20,
            batch_bytes_max: 8 << 20,
            same_boot: false,
            inline_bytes_max: 16 << 10,
        }
    }
}

impl WalSettings {
    /// Returns settings that use about `memory` bytes, half for the queue and half for the cache. The queue always has
    /// space for the largest record.
    #[must_use]
    pub fn for_memory(memory: u64) -> Self {
        let half = usize::try_from(memory / 2).unwrap_or(usize::MAX);
        Self { queue_bytes_max: half.max(RECORD_PAYLOAD_BYTES_MAX), cache_bytes_max: half, ..Self::default() }
    }
}

/// The result of recovering the log on startup.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    /// The result for every group that was found.
    pub groups: BTreeMap<VgroupId, GroupRecovery>,
    /// The number of records read, across all groups.
    pub records: u64,
    /// The number of bytes read, across all segments.
    pub bytes: u64,
    /// The segment file and byte range of the torn, unsynced tail that was discarded, if there was one. This is normal
    /// after a power failure.
    pub torn: Option<(String, Range<u64>)>,
    /// The file locations of damage that cannot be attributed to one Raft group. Such damage is in the WAL's own
    /// bookkeeping records, or may cover records of any group. Each group that may have lost a record is also reported
    /// as damaged in `groups`.
    pub unattributed_damage: Vec<String>,
}

/// The result of recovering one group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupRecovery {
    /// All synced records are intact.
    Ok {
        /// The last entry, or the last purged one if there are no entries.
        last: Option<Position>,
    },
    /// Synced data is damaged. The group cannot be opened, but it can be dropped and rebuilt from its peers.
    Damaged {
        /// The location of the damage, for the error message.
        place: String,
    },
}
