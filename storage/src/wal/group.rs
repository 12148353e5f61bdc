//! The in-memory state of one group's log: the location of every entry, and how far the log is written and synced.
//!
//! Callers modify this state and queue the change for the writer while holding the group's lock, so the writer sees a
//! group's changes in order. The writer then reports back the locations of entries and its progress.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use model::VgroupId;
use parking_lot::Mutex;

use super::types::{GroupState, Position, Record};
use crate::halt::Halt;

/// One group's log, shared by its handles and the writer.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: VgroupId,
    pub(crate) core: Mutex<GroupCore>,
}

/// The in-memory state of a group's log, including queued changes.
#[derive(Debug, Default)]
pub(crate) struct GroupCore {
    /// The serial number of this group's last WAL record, queued or written. The next record gets this number plus one,
    /// even if it is the group's first.
    serial: u64,
    /// Whether the group has ever had a record.
    pub(crate) used: bool,
    pub(crate) vote: Option<Bytes>,
    pub(crate) purged: Option<Position>,
    /// The entries in index order, without gaps.
    pub(crate) slots: VecDeque<Slot>,
    /// The index after the last written entry.
    written_end: u64,
    /// The index after the last synced entry.
    synced_end: u64,
    /// The error that makes the group unusable, if there is one.
    pub(crate) halted: Option<Halt>,
}

/// The in-memory metadata of one log entry.
#[derive(Clone, Debug)]
pub(crate) struct Slot {
    pub(crate) serial: u64,
    pub(crate) position: Position,
    pub(crate) kind: u8,
    pub(crate) length: u32,
    /// The entry's payload while it is cached in memory, or `None` if it must be read from disk. It is never evicted
    /// before the entry has been written.
    pub(crate) payload: Option<Bytes>,
    /// The location on disk, once the entry is written.
    pub(crate) location: Option<RecordLocation>,
}

/// The location of a record: its segment and its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordLocation {
    pub(crate) sequence: u64,
    pub(crate) offset: u64,
}

impl GroupCore {
    /// Creates an empty group whose first record gets the serial number after `serial`.
    pub(crate) fn new(serial: u64) -> Self {
        Self { serial, ..Self::default() }
    }

    /// Creates the state of a recovered group. All entries in `slots` count as written and synced.
    pub(crate) fn recovered(serial: u64, vote: Option<Bytes>, purged: Option<Position>, slots: VecDeque<Slot>) -> Self {
        let end = slots.back().map_or(0, |slot| slot.position.index + 1);
        Self { serial, used: true, vote, purged, slots, written_end: end, synced_end: end, halted: None }
    }

    /// Allocates the serial number of the next record.
    pub(crate) fn next_serial(&mut self) -> u64 {
        self.used = true;
        self.serial += 1;
        self.serial
    }

    /// Returns the vote and the bounds of the log.
    pub(crate) fn state(&self) -> GroupState {
        GroupState { vote: self.vote.clone(), last: self.last(), purged: self.purged }
    }

    /// Returns the position of the last entry, or of the last purged one if there are no entries.
    pub(crate) fn last(&self) -> Option<Position> {
        self.slots.back().map(|slot| slot.position).or(self.purged)
    }

    /// Appends `records` and returns the serial number of the first. The others get consecutive numbers.
    ///
    /// # Panics
    ///
    /// If the records do not directly follow the existing entries.
    pub(crate) fn append(&mut self, records: &[Record]) -> u64 {
        let mut expected = self.last().map(|last| last.index + 1);
        for record in records {
            let index = record.position.index;
            assert_eq!(index, expected.unwrap_or(index), "log entries must have consecutive indices");
            expected = Some(index + 1);
        }
        let first = self.serial + 1;
        for record in records {
            let serial = self.next_serial();
            self.slots.push_back(Slot {
                serial,
                position: record.position,
                kind: record.kind,
                length: u32::try_from(record.payload.len()).expect("the caller has checked the payload"),
                payload: Some(record.payload.clone()),
                location: None,
            });
        }
        first
    }

    /// Removes the entries after `index`, or all entries for `None`.
    pub(crate) fn truncate_after(&mut self, index: Option<u64>) {
        let end = index.map_or(0, |index| index + 1);
        while self.slots.back().is_some_and(|slot| slot.position.index >= end) {
            self.slots.pop_back();
        }
        self.written_end = self.written_end.min(end);
        self.synced_end = self.synced_end.min(end);
    }

    /// Removes the entries up to and including `position`.
    pub(crate) fn purge(&mut self, position: Position) {
        if self.purged.is_some_and(|purged| purged.index >= position.index) {
            return;
        }
        while self.slots.front().is_some_and(|slot| slot.position.index <= position.index) {
            self.slots.pop_front();
        }
        self.purged = Some(position);
    }

    /// Returns the first entry after `index`.
    pub(crate) fn slot_after(&self, index: u64) -> Option<&Slot> {
        self.slots.get(self.slots.partition_point(|slot| slot.position.index <= index))
    }

    /// Returns the position of the entry at `index`, if that entry exists or is the last purged one.
    pub(crate) fn position_at(&self, index: u64) -> Option<Position> {
        self.position_before(index.saturating_add(1)).filter(|position| position.index == index)
    }

    /// Returns the entry at log index `index` if its record has the serial number `serial`. `None` means that the entry
    /// was removed, or replaced after a truncation.
    fn slot_mut(&mut self, index: u64, serial: u64) -> Option<&mut Slot> {
        let first = self.slots.front()?.position.index;
        let at = usize::try_from(index.checked_sub(first)?).ok()?;
        self.slots.get_mut(at).filter(|slot| slot.serial == serial)
    }

    /// Records where the writer has written an entry. Returns false if the entry was removed meanwhile.
    pub(crate) fn mark_written(&mut self, index: u64, serial: u64, place: RecordLocation) -> bool {
        let Some(slot) = self.slot_mut(index, serial) else { return false };
        slot.location = Some(place);
        self.written_end = index + 1;
        true
    }

    /// Marks all written entries as synced.
    pub(crate) fn mark_synced(&mut self) {
        self.synced_end = self.written_end;
    }

    /// Evicts the payload of a written entry from memory.
    pub(crate) fn evict_payload(&mut self, index: u64, serial: u64) {
        if let Some(slot) = self.slot_mut(index, serial)
            && slot.location.is_some()
        {
            slot.payload = None;
        }
    }

    /// Returns the position of the last entry written to the file, synced or not. If no such entry is retained, returns
    /// the last purged position.
    pub(crate) fn written(&self) -> Option<Position> {
        self.position_before(self.written_end)
    }

    /// Returns the position of the last entry that is synced to disk. If no such entry is retained, returns the last
    /// purged position.
    pub(crate) fn synced(&self) -> Option<Position> {
        self.position_before(self.synced_end)
    }

    /// Returns the position of the entry at log index `end - 1`. If the log does not hold that entry, returns the last
    /// purged position.
    fn position_before(&self, end: u64) -> Option<Position> {
        let index = end.checked_sub(1);
        let found = index.and_then(|index| {
            let first = self.slots.front()?.position.index;
            self.slots.get(usize::try_from(index.checked_sub(first)?).ok()?)
        });
        found.map(|slot| slot.position).or(self.purged)
    }

    /// Returns the existing entries in `range`, up to `bytes_max` of payload but at least one.
    pub(crate) fn slots_in(&self, range: &Range<u64>, bytes_max: usize) -> Vec<Slot> {
        let Some(first) = self.slots.front().map(|slot| slot.position.index) else { return Vec::new() };
        let start = usize::try_from(range.start.saturating_sub(first)).unwrap_or(usize::MAX).min(self.slots.len());
        let end = usize::try_from(range.end.saturating_sub(first)).unwrap_or(usize::MAX).min(self.slots.len());
        let mut bytes = 0_usize;
        let mut found = Vec::new();
        for slot in self.slots.range(start..end.max(start)) {
            bytes = bytes.saturating_add(slot.length as usize);
            if !found.is_empty() && bytes > bytes_max {
                break;
            }
            found.push(slot.clone());
        }
        found
    }
}
