//! What callers of the log see: positions, records, settings, and what a start found.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use model::VgroupId;
pub use model::command::Position;

use crate::halt::Halt;

/// The largest payload of one record. A Raft entry is at most 8 MiB; the rest is room for what wraps it.
pub const RECORD_PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// What it costs to keep the end of a group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Each takes about 100 bytes of memory.
    pub entries: u64,
    /// Full segments that cannot be reused, whatever else is in them.
    pub segments: u64,
    /// Their size.
    pub bytes: u64,
}

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Where it stands.
    pub position: Position,
    /// The caller's own tag; the log only keeps it.
    pub kind: u8,
    /// The caller's bytes: at most [`RECORD_PAYLOAD_BYTES_MAX`]. Kept in memory for a while, so it should not be a
    /// slice of something much larger.
    pub payload: Bytes,
}

/// What a group's log holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The vote last saved.
    pub vote: Option<Bytes>,
    /// The last entry, or `purged` if there is none.
    pub last: Option<Position>,
    /// The last entry that was purged; with it all before.
    pub purged: Option<Position>,
}

impl GroupState {
    /// What is missing between a state that has applied entries up to `applied` and this log. A crash leaves nothing missing: then one
    /// of them has lost something, or is an old copy.
    #[must_use]
    pub fn gap(&self, applied: Option<Position>) -> Option<String> {
        let has = applied.map_or("no entry".to_owned(), |applied| format!("entries up to {applied}"));
        match self.purged {
            Some(purged) if applied.is_none_or(|applied| applied.index < purged.index) => {
                Some(format!("it has {has}, and the log up to {purged} is not kept"))
            }
            // A group votes before it has an entry.
            None if applied.is_some() && *self == Self::default() => Some(format!("it has {has}, and the log is gone")),
            _ => None,
        }
    }
}

/// Called exactly once, from the writer: when what it was given with may be acknowledged, or with why it never will.
/// Must not block.
pub type Done = Box<dyn FnOnce(Result<(), Halt>) + Send>;

/// How the log uses its disk and its memory. Plain data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalSettings {
    /// Bytes of a segment file. A larger one is made where a single record needs it.
    pub segment_bytes: u64,
    /// Free segment files that are kept for reuse; further ones are removed.
    pub pool_segments_max: usize,
    /// Bytes of payload waiting for the writer, of all groups. An append beyond it waits for room.
    pub queue_bytes_max: usize,
    /// Bytes of payload that stay in memory after they were written, of all groups: the newest ones.
    pub cache_bytes_max: usize,
    /// Bytes that one write to the disk takes at most, unless a single record is larger.
    pub batch_bytes_max: usize,
    /// The machine has not gone down since the log was written: of what was not synced only the last write can be torn.
    pub same_boot: bool,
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
        }
    }
}

impl WalSettings {
    /// With about so many bytes of memory, half for what waits and half for what stays. Never too few for one record.
    #[must_use]
    pub fn within(memory: u64) -> Self {
        let half = usize::try_from(memory / 2).unwrap_or(usize::MAX);
        Self { queue_bytes_max: half.max(RECORD_PAYLOAD_BYTES_MAX), cache_bytes_max: half, ..Self::default() }
    }
}

/// What a start found.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    /// Every group of which something was found.
    pub groups: BTreeMap<VgroupId, GroupRecovery>,
    /// Records that were read, of all groups.
    pub records: u64,
    /// Bytes that were read, of all segments.
    pub bytes: u64,
    /// The unsynced tail that was cut off because it is torn, if there was one: segment file and bytes in it.
    /// Normal after a power loss.
    pub torn: Option<(String, Range<u64>)>,
    /// Damage of which no group can be named: of a mark of the log's own, or of so much that any group may have lost
    /// something. Groups that cannot be shown to have lost nothing are damaged then.
    pub elsewhere: Vec<String>,
}

/// What a start found of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupRecovery {
    /// Everything that was synced is there.
    Ok {
        /// The last entry, or the purged one.
        last: Option<Position>,
    },
    /// Something that was synced is not what was written. The group cannot be opened; it can be dropped, and rebuilt
    /// from its peers.
    Damaged {
        /// Where, for the operator.
        place: String,
    },
}
