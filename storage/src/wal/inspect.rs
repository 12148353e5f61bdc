//! Implements `marigraph inspect wal PATH`, which prints a log without modifying it.

use std::io::{self, Write};
use std::path::Path;

use super::format::{
    BatchRecord, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader, StateRecord, segment_name,
    segment_sequence,
};
use super::queue::RUN_SHIFT;
use super::scan::{Scan, ScanItem, find_synced_and_valid_ends};
use crate::files::{LogFiles, RealFiles};
use crate::halt::Halt;

/// Prints every record of the log in the directory `path`, or of the single segment file `path`. Returns whether damage
/// was found. A torn tail and free segment files do not count as damage.
///
/// # Errors
///
/// If a file cannot be read or the output cannot be written. Damage is printed and is not an error.
pub fn inspect(path: &Path, out: &mut dyn Write) -> io::Result<bool> {
    if path.is_dir() {
        return inspect_files(&RealFiles::existing(path), out);
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let files = RealFiles::existing(parent);
    if name.ends_with(".free") {
        print_free_file(&files, name, out)?;
        return Ok(false);
    }
    // The end of a segment is recorded in the header of the next one.
    let next = segment_sequence(name).and_then(|sequence| read_header(&files, &segment_name(sequence + 1)).ok());
    print_segment(&files, name, next.map(|next| next.previous_end), out)
}

/// Prints every record of the log in `files`. Returns whether damage was found.
///
/// # Errors
///
/// The same as for [`inspect`].
pub fn inspect_files(files: &dyn LogFiles, out: &mut dyn Write) -> io::Result<bool> {
    let file_names = files.list()?;
    let names: Vec<&String> = file_names.iter().filter(|name| segment_sequence(name).is_some()).collect();
    let mut damaged = false;
    for (place, name) in names.iter().enumerate() {
        let end = names.get(place + 1).and_then(|next| read_header(files, next).ok()).map(|next| next.previous_end);
        damaged |= print_segment(files, name, end, out)?;
    }
    for name in file_names.iter().filter(|name| name.ends_with(".free")) {
        print_free_file(files, name, out)?;
    }
    Ok(damaged)
}

/// Prints the name and size of a segment file that is waiting to be reused. Its old records are not printed.
fn print_free_file(files: &dyn LogFiles, name: &str, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "free {name}: {} bytes, kept for reuse", files.open(name)?.length()?)
}

fn read_header(files: &dyn LogFiles, name: &str) -> Result<SegmentHeader, Halt> {
    let disk = || Halt::disk_at(format!("read {name}"));
    let file = files.open(name).map_err(disk())?;
    let length = usize::try_from(file.length().map_err(disk())?).unwrap_or(usize::MAX);
    let mut bytes = vec![0; SEGMENT_HEADER_BYTES.min(length)];
    file.read_at(0, &mut bytes).map_err(disk())?;
    SegmentHeader::decode(name, &bytes)
}

/// Prints a segment, and returns whether damage was found.
fn print_segment(files: &dyn LogFiles, name: &str, end: Option<u64>, out: &mut dyn Write) -> io::Result<bool> {
    let header = match read_header(files, name) {
        Ok(header) => header,
        Err(halt @ Halt::Corrupt { .. }) => {
            writeln!(out, "segment {name}: {halt}")?;
            return Ok(true);
        }
        Err(Halt::Disk { error, .. }) => return Err(io::Error::new(error.kind(), error.to_string())),
        Err(halt) => return Err(io::Error::other(halt)),
    };

    let mut is_damaged = false;
    let file = files.open(name)?;
    let mut bytes = vec![0; usize::try_from(file.length()?).map_err(io::Error::other)?];
    file.read_at(0, &mut bytes)?;
    let synced = end.unwrap_or_else(|| find_synced_and_valid_ends(&bytes, header.seed(), header.opening_end).0);
    writeln!(
        out,
        "segment {name}: {} bytes, {} synced up to {synced}, previous segment ends at {}",
        bytes.len(),
        end.map_or("open,".to_owned(), |end| format!("ends at {end},")),
        header.previous_end
    )?;

    // Invalid bytes count as damage only in the synced part. Beyond it, they are a torn tail or unused space.
    for item in Scan::new(&bytes, header.seed(), end) {
        match item {
            ScanItem::Record { offset, header, payload } => {
                let is_state_damaged = || StateRecord::decode(payload).is_none_or(|state| state.damaged.is_some());
                is_damaged |= header.kind == RecordKind::State && is_state_damaged();
                writeln!(out, "  {offset:>8} {}", format_record(&header, payload))?;
            }
            ScanItem::Invalid { range, header: Some(header) } => {
                is_damaged |= range.start < synced;
                let verdict = classify_invalid_bytes(range.start, synced);
                writeln!(out, "  {:>8} {verdict}, was {}", range.start, format_record(&header, &[]))?;
            }
            ScanItem::Invalid { range, header: None } if range.start >= synced && range.end == bytes.len() as u64 => {
                writeln!(out, "  {:>8} free", range.start)?;
            }
            ScanItem::Invalid { range, header: None } => {
                is_damaged |= range.start < synced;
                writeln!(
                    out,
                    "  {:>8} {}, up to {}",
                    range.start,
                    classify_invalid_bytes(range.start, synced),
                    range.end
                )?;
            }
        }
    }
    Ok(is_damaged)
}

fn classify_invalid_bytes(offset: u64, synced: u64) -> &'static str {
    if offset < synced { "DAMAGED" } else { "torn" }
}

/// Formats a record as one line.
fn format_record(header: &RecordHeader, payload: &[u8]) -> String {
    let first = if header.first { "first " } else { "" };
    let serial = header.serial & ((1 << RUN_SHIFT) - 1);
    let start = format!("{first}{} {} #{serial}", header.kind.name(), header.group);
    match header.kind {
        RecordKind::Batch => match BatchRecord::decode(header, payload) {
            Some(batch) => format!("batch of {} bytes, previously synced up to {}", batch.bytes, batch.synced),
            None => "batch".to_owned(),
        },
        RecordKind::State => {
            let state = StateRecord::decode(payload).unwrap_or_default();
            let vote = state.vote.map_or("no vote".to_owned(), |vote| format!("vote of {} bytes", vote.len()));
            let purged = state.purged.map_or(String::new(), |purged| format!(", purged {purged}"));
            let damaged = state.damaged.map_or(String::new(), |place| format!(", DAMAGED: {place}"));
            format!("{start} {vote}{purged}{damaged}")
        }
        RecordKind::Entry => format!("{start} {} kind {} of {} bytes", header.position, header.tag, header.length),
        RecordKind::Vote => format!("{start} of {} bytes", header.length),
        RecordKind::Purge => format!("{start} up to {}", header.position),
        RecordKind::Truncate if header.tag == 1 => format!("{start} everything"),
        RecordKind::Truncate => format!("{start} after {}", header.position.index),
        RecordKind::Drop => start,
    }
}
