//! Bookmarks: the positions of the readers of a vnode's log, and the vnode's own positions in the logs that it replays.
//! They are part of the replicated state, so all replicas retain the same entries for a reader, and a replayed entry is
//! stored atomically with its source position.

use std::collections::BTreeMap;

use model::VgroupId;
use model::command::{Arrived, Entry, Heard, Operation, Reader};
use serde::{Deserialize, Serialize};

/// The latest position of each reader of this log, and of each source log that is replayed here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmarks {
    /// The position that each reader of this log has acknowledged.
    pub heard: BTreeMap<Reader, Heard>,
    /// The position up to which each source log has been applied here.
    pub arrived: BTreeMap<(Reader, VgroupId), Arrived>,
}

impl Bookmarks {
    /// Returns the index of the last entry that all readers have acknowledged.
    #[must_use]
    pub fn floor(&self) -> u64 {
        self.heard.values().map(|heard| heard.index).min().unwrap_or(Heard::ALL)
    }

    /// Returns whether a replayed entry is in sequence and may be applied. A standby's entries must follow without a
    /// gap, because a leader change may have lost the previous one.
    pub(super) fn admit(&self, entry: &Entry) -> bool {
        let Some(Operation::Arrived(new)) = entry.operations.last() else { return true };
        self.arrived.get(&(new.source, new.vgroup)).is_none_or(|known| match new.source {
            Reader::Standby => new.index == known.index + 1,
            _ => (new.index, new.part) > (known.index, known.part),
        })
    }

    /// Updates the bookmarks from `operation`. Other kinds of operations are ignored.
    pub fn note(&mut self, operation: &Operation) {
        match operation {
            Operation::Heard(Heard { reader, index: Heard::ALL, .. }) => drop(self.heard.remove(reader)),
            Operation::Heard(new) if self.heard.get(&new.reader).is_none_or(|known| known.index <= new.index) => {
                self.heard.insert(new.reader, *new);
            }
            Operation::Arrived(new) => drop(self.arrived.insert((new.source, new.vgroup), *new)),
            _ => {}
        }
    }
}
