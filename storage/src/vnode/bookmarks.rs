//! Bookmarks: the positions of the readers of a vnode's log, and the vnode's own positions in the logs that it replays.
//! They are part of the replicated state, so all replicas retain the same entries for a reader, and a replayed entry is
//! stored atomically with its source position.

use std::collections::BTreeMap;

use model::VgroupId;
use model::command::{Entry, LogConsumer, Operation, ReaderAck, SourcePosition};
use serde::{Deserialize, Serialize};

/// Records how far each consumer (such as a WAL archive) has read this vnode's log, and how far this vnode has replayed
/// the logs of others (for example as a standby).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmarks {
    /// The position that each reader of this log has acknowledged.
    pub acks: BTreeMap<LogConsumer, ReaderAck>,
    /// For each other vgroup's log whose entries are copied into this vnode, the position of the last entry that was
    /// applied here.
    pub sources: BTreeMap<(LogConsumer, VgroupId), SourcePosition>,
}

impl Bookmarks {
    /// Returns the index of the last entry that all readers have acknowledged.
    #[must_use]
    pub fn min_acked_index(&self) -> u64 {
        self.acks.values().map(|heard| heard.index).min().unwrap_or(ReaderAck::ALL)
    }

    /// Returns whether `entry` arrives in order. Only entries copied from another log are checked: each must come after
    /// the last entry applied from that log. A standby also rejects gaps, because a leader change can lose an entry.
    pub(super) fn is_in_sequence(&self, entry: &Entry) -> bool {
        let Some(Operation::SourcePosition(new)) = entry.operations.last() else { return true };
        self.sources.get(&(new.source, new.vgroup)).is_none_or(|known| match new.source {
            LogConsumer::Standby => new.index == known.index + 1,
            _ => (new.index, new.part) > (known.index, known.part),
        })
    }

    /// Stores the log position that a `ReaderAck` or `SourcePosition` operation reports. Other operations are ignored.
    pub fn update(&mut self, operation: &Operation) {
        match operation {
            Operation::ReaderAck(ReaderAck { reader, index: ReaderAck::ALL, .. }) => drop(self.acks.remove(reader)),
            Operation::ReaderAck(new) if self.acks.get(&new.reader).is_none_or(|known| known.index <= new.index) => {
                self.acks.insert(new.reader, *new);
            }
            Operation::SourcePosition(new) => drop(self.sources.insert((new.source, new.vgroup), *new)),
            _ => {}
        }
    }
}
