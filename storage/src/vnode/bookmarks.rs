//! Where others stand in a vnode's log, and where it stands in theirs. It is part of the state, so all replicas keep the same
//! entries for a reader, and no crash parts a foreign entry from its position.

use std::collections::BTreeMap;

use model::VgroupId;
use model::command::{Arrived, Entry, Heard, Operation, Reader};
use serde::{Deserialize, Serialize};

/// The last word of each reader and each source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmarks {
    /// Who reads this log.
    pub heard: BTreeMap<Reader, Heard>,
    /// Whose logs are brought here.
    pub arrived: BTreeMap<(Reader, VgroupId), Arrived>,
}

impl Bookmarks {
    /// The last entry that all readers have.
    #[must_use]
    pub fn floor(&self) -> u64 {
        self.heard.values().map(|heard| heard.index).min().unwrap_or(Heard::ALL)
    }

    /// Whether it is an entry's turn. A standby's must follow without a hole: a change of leaders may have lost the one before.
    pub(super) fn admit(&self, entry: &Entry) -> bool {
        let Some(Operation::Arrived(new)) = entry.operations.last() else { return true };
        self.arrived.get(&(new.source, new.vgroup)).is_none_or(|known| match new.source {
            Reader::Standby => new.index == known.index + 1,
            _ => (new.index, new.part) > (known.index, known.part),
        })
    }

    /// Takes up what an operation says, if it is a bookmark.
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
