//! Parses PostgreSQL's binary COPY format: a signature, rows of length-prefixed values, and a trailer.

use model::{Result, error};

use super::{CopyRows, Framing};
use syntax::literal::Literal;

const SIGNATURE: &[u8; 11] = b"PGCOPY\n\xff\r\n\0";

/// The bits of the header's flags field that signal an incompatible format. Data with any of them set is rejected.
/// PostgreSQL defines only one, for the obsolete row oids.
const CRITICAL_FLAGS: u32 = 0xffff_0000;

/// The maximum length of the header extension.
const EXTENSION_BYTES_MAX: usize = 1 << 20;

/// Parses the complete rows in `data`. Returns the number of bytes used.
pub(super) fn parse_rows(rows: &mut CopyRows, framing: &mut Framing, data: &[u8]) -> Result<usize> {
    let mut at = 0;
    if !framing.started {
        match parse_header(data)? {
            Some(length) => at = length,
            None => return Ok(0),
        }
        framing.started = true;
    }

    let mut numbers = TrailingNumbers::new(rows);
    while at < data.len() {
        if framing.ended {
            return Err(format_error(rows, "received copy data after EOF marker"));
        }

        // A row starts with its number of fields, and the trailer is a count of -1.
        let Some(count) = read_bytes(data, at) else { break };
        let count = i16::from_be_bytes(count);
        if count == -1 {
            framing.ended = true;
            at += 2;
            continue;
        }

        let columns = rows.target.slots.len();
        if usize::try_from(count) != Ok(columns) {
            rows.line += 1;
            return Err(format_error(rows, &format!("row field count is {count}, expected {columns}")));
        }

        // If the trailing numbers are all present, only the fields before them are parsed now.
        let leading_columns = columns - numbers.widths.len();
        let (end, field_count) = match row_end(data, at + 2, leading_columns) {
            Ok(Some(start)) if numbers.all_present_at(data, start) => (Ok(Some(start)), leading_columns),
            _ => (row_end(data, at + 2, columns), columns),
        };
        match end {
            Ok(Some(end)) => {
                rows.line += 1;
                if field_count == columns {
                    // Each column is filled in the order of the rows, so the numbers of earlier rows come first.
                    numbers.copy_into(rows, data);
                }
                parse_row(rows, &data[at + 2..end], field_count)?;
                at = end;
                if field_count < columns {
                    numbers.starts.push(end);
                    at += numbers.bytes;
                }
            }
            Ok(None) => break,
            Err(length) => {
                rows.line += 1;
                return Err(format_error(rows, &format!("invalid field size {length}")));
            }
        }
    }

    numbers.copy_into(rows, data);
    Ok(at)
}

/// A fast path for the fixed-width numeric columns at the end of each binary row. Most rows have no NULL in these
/// columns, so their offsets are recorded while a chunk is scanned, and the values are then copied column by column.
struct TrailingNumbers {
    /// The width of each column's values, in bytes.
    widths: Vec<usize>,
    /// The total size of the trailing numeric columns in one row, including the length prefixes.
    bytes: usize,
    /// For each row still to be decoded, the byte offset in the COPY data at which its trailing numeric columns start.
    starts: Vec<usize>,
}

impl TrailingNumbers {
    fn new(rows: &CopyRows) -> Self {
        let slots = rows.target.slots.iter().rev();
        let mut widths: Vec<usize> = slots.map_while(|slot| rows.stage.binary_width(&rows.target, *slot)).collect();
        widths.reverse();
        let bytes = widths.iter().map(|width| 4 + width).sum();
        Self { widths, bytes, starts: Vec::new() }
    }

    /// Returns whether the bytes at `start` hold a non-null value for each of the trailing numeric columns.
    fn all_present_at(&self, data: &[u8], start: usize) -> bool {
        let Some(mut rest) = data.get(start..start + self.bytes).filter(|rest| !rest.is_empty()) else { return false };
        self.widths.iter().all(|width| {
            let length = read_bytes(rest, 0).map(u32::from_be_bytes);
            rest = &rest[4 + width..];
            length == Some(*width as u32)
        })
    }

    fn copy_into(&mut self, rows: &mut CopyRows, data: &[u8]) {
        let first = rows.target.slots.len() - self.widths.len();
        let mut offset = 4;
        for (slot, width) in rows.target.slots[first..].iter().zip(&self.widths) {
            rows.stage.put_binary_column(&rows.target, *slot, data, &self.starts, offset);
            offset += 4 + width;
        }
        self.starts.clear();
    }
}

fn format_error(rows: &CopyRows, message: &str) -> model::Error {
    rows.add_line_context(error!(BadCopyFileFormat, "{message}"), b"")
}

fn read_bytes<const N: usize>(data: &[u8], at: usize) -> Option<[u8; N]> {
    data.get(at..at + N)?.try_into().ok()
}

/// Validates the header and returns its length, or `None` if it is incomplete.
fn parse_header(data: &[u8]) -> Result<Option<usize>> {
    let compared = data.len().min(SIGNATURE.len());
    if data[..compared] != SIGNATURE[..compared] {
        return Err(error!(BadCopyFileFormat, "COPY file signature not recognized"));
    }
    let (Some(flags), Some(extension)) = (read_bytes(data, 11), read_bytes(data, 15)) else { return Ok(None) };
    if u32::from_be_bytes(flags) & CRITICAL_FLAGS != 0 {
        return Err(error!(BadCopyFileFormat, "unrecognized critical flags in COPY file header"));
    }
    let extension = u32::from_be_bytes(extension) as usize;
    if extension > EXTENSION_BYTES_MAX {
        return Err(error!(BadCopyFileFormat, "invalid COPY file header (wrong length)"));
    }
    Ok(Some(19 + extension).filter(|length| *length <= data.len()))
}

/// Returns the offset after the `columns` values that start at `at`, or `None` if they are incomplete. If a length
/// prefix is invalid, returns that length as the error.
fn row_end(data: &[u8], mut at: usize, columns: usize) -> std::result::Result<Option<usize>, i32> {
    for _ in 0..columns {
        let Some(length) = read_bytes(data, at).map(i32::from_be_bytes) else { return Ok(None) };
        at += 4;
        if length >= 0 {
            at += length as usize;
        } else if length != -1 {
            return Err(length);
        }
    }
    Ok((at <= data.len()).then_some(at))
}

/// Parses the first `columns` values of one binary row into `rows`. Any remaining columns are filled in later, in bulk,
/// by [`TrailingNumbers`].
fn parse_row(rows: &mut CopyRows, data: &[u8], columns: usize) -> Result<()> {
    rows.begin_row();
    let mut at = 0;
    for column in 0..columns {
        let length = read_bytes(data, at).map_or(-1, i32::from_be_bytes);
        at += 4;
        let slot = rows.target.slots[column];
        let put = if length < 0 {
            rows.stage.put(&rows.target, slot, Literal::Null)
        } else {
            let bytes = &data[at..at + length as usize];
            at += bytes.len();
            rows.stage.put_binary(&rows.target, slot, bytes)
        };
        put.map_err(|error| {
            let column = rows.column_name(column);
            error.with_context(format!("COPY {}, line {}, column {column}", rows.name, rows.line))
        })?;
    }
    rows.end_row(rows.target.slots.len(), b"")
}
