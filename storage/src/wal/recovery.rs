//! Recovers the log from its segments on startup. Start reading at [`recover`].
//!
//! The segments are replayed in order. Invalid bytes beyond the part that is known to be synced are a torn tail. The
//! log ends there, even if valid records follow, unless the machine has stayed up the whole time.
//!
//! Any other invalid bytes are damage, which is attributed to groups. A record with a readable header identifies its
//! group. Other losses show up as gaps in the serial numbers of a group's records. A group counts as damaged if it may
//! have lost a record and no later record proves otherwise.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use model::VgroupId;

use super::format::{
    BatchRecord, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader, StateRecord, segment_name,
    segment_sequence,
};
use super::group::{GroupCore, RecordLocation, Slot};
use super::group_state::WriterGroupState;
use super::scan::{Scan, ScanItem, find_synced_and_valid_ends};
use super::segment::Segment;
use super::types::{GroupRecovery, Recovery};
use crate::files::{LogFile, LogFiles};
use crate::halt::Halt;

/// The segments and group states that recovery has rebuilt.
pub(crate) struct RecoveredLog {
    pub(crate) recovery: Recovery,
    pub(crate) segments: BTreeMap<u64, Arc<Segment>>,
    pub(crate) groups: BTreeMap<VgroupId, (GroupCore, WriterGroupState)>,
    /// The sequence number and end offset of the last segment, or zeros if there is none.
    pub(crate) last: (u64, u64),
}

/// The state of one group during replay.
#[derive(Default)]
struct GroupReplay {
    /// The serial number of the last record seen.
    serial: u64,
    state: StateRecord,
    slots: VecDeque<Slot>,
    /// The oldest segment that refers to the group.
    oldest: u64,
    /// The file and offsets of damaged bytes that may have held a record of this group. It is cleared if the serial
    /// number of the group's next record shows that none is missing.
    possible_loss: Option<String>,
    /// Whether recovery has found a record of this Raft group. If not, its id only appeared in the group list of a
    /// damaged write batch.
    has_records: bool,
}

impl GroupReplay {
    fn mark_damaged(&mut self, place: impl FnOnce() -> String) {
        self.possible_loss = None;
        self.state.damaged.get_or_insert_with(place);
    }

    /// Checks the serial number `found` of a valid record against `expected`. A match proves that no record was lost,
    /// and a mismatch marks the group as damaged.
    fn check_serial(&mut self, expected: Option<u64>, found: u64, place: impl FnOnce() -> String) {
        if expected == Some(found) {
            self.possible_loss = None;
        } else {
            let lost = self.possible_loss.take();
            self.mark_damaged(|| lost.unwrap_or_else(place));
        }
        self.serial = found;
    }

    fn apply(&mut self, header: &RecordHeader, payload: &[u8], place: RecordLocation) -> Result<(), &'static str> {
        match header.kind {
            RecordKind::Entry => {
                let last = self.slots.back().map(|slot| slot.position.index);
                let purged = self.state.purged.map(|purged| purged.index);
                if last.is_some_and(|last| header.position.index != last + 1)
                    || last.is_none() && purged.is_some_and(|purged| header.position.index <= purged)
                {
                    return Err("an entry's index does not follow the previous entry");
                }
                self.slots.push_back(Slot {
                    serial: header.serial,
                    position: header.position,
                    kind: header.tag,
                    length: u32::try_from(payload.len()).map_err(|_| "an entry is too large")?,
                    payload: None,
                    location: Some(place),
                });
            }
            RecordKind::Vote => self.state.vote = Some(payload.to_vec()),
            RecordKind::Purge => {
                if self.state.purged.is_none_or(|purged| purged.index < header.position.index) {
                    self.state.purged = Some(header.position);
                }
                while self.slots.front().is_some_and(|slot| slot.position.index <= header.position.index) {
                    self.slots.pop_front();
                }
            }
            RecordKind::Truncate => {
                let end = if header.tag == 1 { 0 } else { header.position.index + 1 };
                while self.slots.back().is_some_and(|slot| slot.position.index >= end) {
                    self.slots.pop_back();
                }
            }
            RecordKind::Batch | RecordKind::State | RecordKind::Drop => {}
        }
        Ok(())
    }

    /// Builds the group's final state after the last segment was replayed.
    fn finish(mut self) -> (GroupCore, WriterGroupState) {
        if let Some(place) = self.possible_loss.take() {
            self.mark_damaged(|| place);
        }
        if let (Some(purged), Some(first)) = (self.state.purged, self.slots.front())
            && first.position.index != purged.index + 1
        {
            let purged = purged.index;
            let first = first.position.index;
            self.mark_damaged(|| format!("entries between {purged} and {first} are missing"));
        }
        let mut carried = WriterGroupState { serial: self.serial, state: self.state, ..WriterGroupState::default() };
        for slot in &self.slots {
            carried.record_entry(slot.location.map_or(0, |place| place.sequence), slot.position.index);
        }
        if carried.state.damaged.is_some() {
            carried.pinned = Some(self.oldest);
        }
        let vote = carried.state.vote.clone().map(Bytes::from);
        let mut core = GroupCore::recovered(self.serial, vote, carried.state.purged, self.slots);
        core.halted = carried.state.damaged.clone().map(Halt::corrupt);
        (core, carried)
    }
}

/// The segment that is being replayed.
struct SegmentReplay<'a> {
    name: &'a str,
    header: SegmentHeader,
    /// Whether this is the oldest segment on disk. Only there may a group appear without its earlier records, because
    /// these were in segments that have been recycled.
    oldest: bool,
    /// The offset up to which the segment is known to have been written completely. Invalid bytes before it are
    /// corruption; after it, they are an interrupted write and end the log.
    intact_end: u64,
    /// The number of Raft groups identified so far from the records at the start of the segment. If it stays below the
    /// count in the segment header, damage has hidden a group.
    opened: u32,
    /// The byte range of the write batch being replayed, and the Raft groups that have records in it. Damage in that
    /// range is attributed to these groups. `None` if the range or the groups are unknown.
    batch: Option<(Range<u64>, Vec<VgroupId>)>,
}

/// The state of a replay across all segments.
#[derive(Default)]
struct Replay {
    groups: BTreeMap<VgroupId, GroupReplay>,
    recovery: Recovery,
}

impl Replay {
    /// Replays one segment, and returns the offset at which it ends, excluding any torn tail.
    fn replay_segment(&mut self, current: &mut SegmentReplay<'_>, bytes: &[u8], end: Option<u64>) -> u64 {
        let mut valid_end = SEGMENT_HEADER_BYTES as u64;
        let mut scan = Scan::new(bytes, current.header.seed(), end);
        while let Some(found) = scan.next() {
            match found {
                ScanItem::Record { offset, header, payload } => {
                    self.recovery.records += 1;
                    valid_end = offset + header.record_bytes() as u64;
                    self.replay_record(current, offset, &header, payload);
                }
                ScanItem::Invalid { range, header } if range.start >= current.intact_end => {
                    let more = header.is_some() || scan.next().is_some();
                    if end.is_none() && more {
                        self.recovery.torn = Some((current.name.to_owned(), range.start..bytes.len() as u64));
                    }
                    return range.start;
                }
                ScanItem::Invalid { range, header } => {
                    self.handle_invalid_bytes(current, &range, header.as_ref());
                    if range.end > current.intact_end {
                        return current.intact_end;
                    }
                    valid_end = range.end;
                }
            }
        }
        valid_end
    }

    fn replay_record(&mut self, current: &mut SegmentReplay<'_>, offset: u64, header: &RecordHeader, payload: &[u8]) {
        let place = || format!("{} at {offset}", current.name);
        let sequence = current.header.sequence;

        match header.kind {
            RecordKind::Batch => {
                let batch = BatchRecord::decode(header, payload);
                // The batch record of the opening lists all groups, so none of them can go unnoticed.
                if offset < current.header.opening_end {
                    current.opened = current.header.groups;
                }
                current.batch =
                    batch.and_then(|batch| batch.groups.map(|groups| (offset..offset + batch.bytes, groups)));
                return;
            }
            RecordKind::State => {
                let Some(state) = StateRecord::decode(payload) else {
                    return self.handle_damaged_payload(current, header, &place());
                };
                current.opened += 1;

                // A group that is already known must continue where the previous segment ended. An unknown one starts
                // from this state, which is valid only in the oldest segment.
                if let Some(group) = self.groups.get_mut(&header.group).filter(|group| group.has_records) {
                    group.check_serial(Some(group.serial), header.serial, || {
                        format!("records are missing before {}", place())
                    });
                    if let Some(damaged) = state.damaged {
                        group.mark_damaged(|| damaged);
                    }
                } else {
                    let serial = header.serial;
                    let group = self.groups.entry(header.group).or_default();
                    *group =
                        GroupReplay { serial, state, oldest: sequence, has_records: true, ..GroupReplay::default() };
                    if !current.oldest {
                        group.mark_damaged(|| format!("records are missing before {}", place()));
                    }
                }
                return;
            }
            _ => {}
        }

        // Every other record takes the next serial number of its group, so a gap reveals a lost record.
        let is_known = self.groups.get(&header.group).is_some_and(|group| group.has_records);
        let group = self
            .groups
            .entry(header.group)
            .or_insert_with(|| GroupReplay { oldest: sequence, ..GroupReplay::default() });
        let expected = match (is_known, header.first) {
            (false, true) => Some(header.serial),
            (true, false) => Some(group.serial + 1),
            // Either the group's first record is missing, or the drop of its predecessor is.
            (false, false) | (true, true) => None,
        };
        group.has_records = true;
        group.check_serial(expected, header.serial, || format!("records are missing before {}", place()));

        if header.kind == RecordKind::Drop {
            self.groups.remove(&header.group);
        } else if let Err(problem) = group.apply(header, payload, RecordLocation { sequence, offset }) {
            group.mark_damaged(|| format!("{}: {problem}", place()));
        }
    }

    /// Handles a record whose header is valid but whose payload is damaged.
    fn handle_damaged_payload(&mut self, current: &mut SegmentReplay<'_>, header: &RecordHeader, place: &str) {
        current.opened += u32::from(header.kind == RecordKind::State);
        match header.kind {
            RecordKind::Batch => self.recovery.unattributed_damage.push(place.to_owned()),
            // Nothing is lost if the same state is known from the earlier segments.
            RecordKind::State if self.groups.get(&header.group).is_some_and(|group| group.serial == header.serial) => {
                self.recovery.unattributed_damage.push(place.to_owned());
            }
            _ => {
                let group = self.groups.entry(header.group).or_default();
                if group.oldest == 0 {
                    group.oldest = current.header.sequence;
                }
                group.has_records = true;
                group.serial = header.serial;
                group.mark_damaged(|| place.to_owned());
            }
        }
    }

    /// Handles corrupt bytes in the completely written part of a segment. If the record's `header` is readable, it
    /// names the affected Raft group. Otherwise every group that could have had a record there is marked as possibly
    /// damaged.
    fn handle_invalid_bytes(
        &mut self,
        current: &mut SegmentReplay<'_>,
        range: &Range<u64>,
        header: Option<&RecordHeader>,
    ) {
        let place = format!("{} at {}..{}", current.name, range.start, range.end);
        if let Some(header) = header {
            if header.kind == RecordKind::Batch {
                current.batch = None;
            }
            return self.handle_damaged_payload(current, header, &place);
        }
        let batch = current.batch.take();
        let named = batch.as_ref().is_some_and(|(bytes, _)| bytes.start <= range.start && range.end <= bytes.end);
        let mut doubted = batch.as_ref().map_or_else(Vec::new, |(_, groups)| groups.clone());
        if named {
            current.batch = batch;
        } else {
            // The damage extends beyond the batch, or the batch lists no groups, so any group may be affected.
            doubted.extend(self.groups.keys());
            self.recovery.unattributed_damage.push(place.clone());
        }
        for id in doubted {
            let group = self.groups.entry(id).or_default();
            if group.oldest == 0 {
                group.oldest = current.header.sequence;
            }
            group.possible_loss.get_or_insert_with(|| place.clone());
        }
    }
}

/// Rebuilds the log of every Raft group from the segment files, and syncs the valid part of the last one. `same_boot`
/// is true if the machine has not rebooted since the log was written, so that unsynced writes cannot have been lost.
pub(crate) fn recover(files: &dyn LogFiles, same_boot: bool) -> Result<RecoveredLog, Halt> {
    let mut opened_segments = open_segments(files)?;
    let mut replay = Replay::default();
    let mut segments = BTreeMap::new();
    let mut last = (0, 0);

    // The end of a segment is recorded in the header of the next one, so that of the newest is unknown.
    let ends: Vec<Option<u64>> =
        opened_segments.iter().skip(1).map(|(header, ..)| Some(header.previous_end)).chain([None]).collect();
    for (index, ((header, file, length), end)) in opened_segments.drain(..).zip(ends).enumerate() {
        let name = segment_name(header.sequence);
        let mut bytes =
            vec![0; usize::try_from(length).map_err(|_| Halt::corrupt(format!("segment {name} is too large")))?];
        file.read_at(0, &mut bytes).map_err(Halt::disk_at(format!("read {name}")))?;

        // Older segments were synced to their end. In the newest, unsynced records are sure to be intact only if the
        // machine has stayed up.
        let seed = header.seed();
        let (synced, written) =
            end.map_or_else(|| find_synced_and_valid_ends(&bytes, seed, header.opening_end), |end| (end, end));
        let intact_end = if same_boot { written } else { synced };

        let mut current = SegmentReplay { name: &name, header, oldest: index == 0, intact_end, opened: 0, batch: None };
        let valid_end = replay.replay_segment(&mut current, &bytes, end);
        // The opening of the oldest segment may be the only trace of a group, so the damage cannot be attributed.
        if index == 0 && current.opened < header.groups {
            return Err(Halt::corrupt(format!("group states at the start of segment {name} are unreadable")));
        }

        if end.is_none() {
            persist_tail(&*file, &name, &bytes, synced, valid_end)?;
        }
        replay.recovery.bytes += valid_end;
        last = (header.sequence, end.unwrap_or(valid_end));
        segments.insert(header.sequence, Arc::new(Segment { sequence: header.sequence, seed, file, length }));
    }

    let mut recovery = replay.recovery;
    let groups: BTreeMap<_, _> = replay.groups.into_iter().map(|(id, group)| (id, group.finish())).collect();
    for (id, (core, group_state)) in &groups {
        let status = match &group_state.state.damaged {
            None => GroupRecovery::Ok { last: core.last() },
            Some(place) => GroupRecovery::Damaged { place: place.clone() },
        };
        recovery.groups.insert(*id, status);
    }
    Ok(RecoveredLog { recovery, segments, groups, last })
}

type OpenSegment = (SegmentHeader, Box<dyn LogFile>, u64);

/// Opens all segments, oldest first. Fails if a header is damaged or a segment in between is missing.
fn open_segments(files: &dyn LogFiles) -> Result<Vec<OpenSegment>, Halt> {
    let mut open: Vec<OpenSegment> = Vec::new();
    for name in files.list().map_err(Halt::disk_at("list the log directory"))? {
        let Some(sequence) = segment_sequence(&name) else { continue };
        let disk = || Halt::disk_at(format!("open {name}"));
        let file = files.open(&name).map_err(disk())?;
        let length = file.length().map_err(disk())?;
        let mut first = vec![0; SEGMENT_HEADER_BYTES.min(usize::try_from(length).unwrap_or(usize::MAX))];
        file.read_at(0, &mut first).map_err(disk())?;
        let header = SegmentHeader::decode(&name, &first)?;
        if let Some((before, ..)) = open.last()
            && before.sequence + 1 != sequence
        {
            return Err(Halt::corrupt(format!("segment {} is missing", segment_name(before.sequence + 1))));
        }
        open.push((header, file, length));
    }
    Ok(open)
}

/// Makes the recovered tail durable. The tail is rewritten first, because after a failed sync the page cache may show
/// bytes that the kernel will no longer write.
fn persist_tail(file: &dyn LogFile, name: &str, bytes: &[u8], synced: u64, end: u64) -> Result<(), Halt> {
    let disk = || Halt::disk_at(format!("sync the recovered tail of {name}"));
    if synced < end {
        let range = usize::try_from(synced).unwrap_or(0)..usize::try_from(end).unwrap_or(bytes.len());
        file.write_at(synced, &bytes[range]).map_err(disk())?;
    }
    file.sync().map_err(disk())
}
