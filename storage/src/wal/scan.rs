//! Iterates over the records in a segment's bytes, and resynchronises after invalid bytes.

use std::ops::Range;

use super::format::{BatchRecord, KIND_OFFSET, RECORD_HEADER_BYTES, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES};

/// One item found in a segment: a valid record, or a range of invalid bytes.
#[derive(Debug)]
pub(crate) enum ScanItem<'a> {
    /// A valid record.
    Record {
        /// The offset of the record in the segment.
        offset: u64,
        header: RecordHeader,
        payload: &'a [u8],
    },
    /// Invalid bytes, up to the next record or the end.
    Invalid {
        range: Range<u64>,
        /// The header of the damaged record, if it is still readable.
        header: Option<RecordHeader>,
    },
}

/// An iterator over the records and invalid ranges of a segment, starting after its header.
#[derive(Debug)]
pub(crate) struct Scan<'a> {
    bytes: &'a [u8],
    seed: u32,
    at: usize,
}

impl<'a> Scan<'a> {
    /// Creates a scan of the segment contents `bytes`. It stops at `end` if the end of the segment is known.
    pub(crate) fn new(bytes: &'a [u8], seed: u32, end: Option<u64>) -> Self {
        let end = end.and_then(|end| usize::try_from(end).ok()).map_or(bytes.len(), |end| end.min(bytes.len()));
        Self { bytes: &bytes[..end], seed, at: SEGMENT_HEADER_BYTES }
    }

    fn header(&self, at: usize) -> Option<RecordHeader> {
        let header = RecordHeader::decode(self.seed, &self.bytes[at..])?;
        (header.record_bytes() <= self.bytes.len() - at).then_some(header)
    }

    /// Returns the next offset that has a valid record header, or the end.
    fn resynchronise(&self) -> usize {
        let mut at = self.at + 8;
        while at + RECORD_HEADER_BYTES <= self.bytes.len() {
            // Most of the searched bytes are zeros, which the kind byte alone rules out.
            if self.bytes[at + KIND_OFFSET] != 0 && self.header(at).is_some() {
                return at;
            }
            at += 8;
        }
        self.bytes.len()
    }
}

impl<'a> Iterator for Scan<'a> {
    type Item = ScanItem<'a>;

    fn next(&mut self) -> Option<ScanItem<'a>> {
        if self.at >= self.bytes.len() {
            return None;
        }
        let start = self.at;
        let offset = start as u64;
        let Some(header) = self.header(start) else {
            self.at = self.resynchronise();
            return Some(ScanItem::Invalid { range: offset..self.at as u64, header: None });
        };
        self.at += header.record_bytes();
        let payload = &self.bytes[start + RECORD_HEADER_BYTES..][..header.length];
        if header.matches(self.seed, payload) {
            Some(ScanItem::Record { offset, header, payload })
        } else {
            Some(ScanItem::Invalid { range: offset..self.at as u64, header: Some(header) })
        }
    }
}

/// Scans the newest segment and returns two offsets: how far its `Batch` records say it was synced, and where its last
/// valid record ends. Both are at least `opening_end`, the end of the records synced when the segment was created.
pub(crate) fn find_synced_and_valid_ends(bytes: &[u8], seed: u32, opening_end: u64) -> (u64, u64) {
    let mut synced = opening_end;
    let mut written = opening_end;
    for found in Scan::new(bytes, seed, None) {
        let ScanItem::Record { offset, header, payload } = found else { continue };
        written = written.max(offset + header.record_bytes() as u64);
        if header.kind == RecordKind::Batch
            && let Some(batch) = BatchRecord::decode(&header, payload)
        {
            synced = synced.max(batch.synced);
        }
    }
    (synced, written)
}
