//! Splits the bytes of a CSV file into records and fields.
//!
//! Unlike the `csv` crate, it tells `""` from an empty field, allows spaces around quotes, and reports misplaced
//! quotes.

use std::ops::Range;

use encoding_rs::{Decoder, Encoding};
use model::{Result, error};

use super::encoding::decode_block;
use super::json_lines::JsonColumns;
use super::row_edits::RowEdits;

/// The default for the maximum size of a record, which is also the limit of COPY.
pub(super) const RECORD_BYTES_MAX: usize = 64 << 20;
/// The maximum number of fields: the columns of a table, and `tbname`.
pub(super) const FIELDS_MAX: usize = 4097;
pub(super) const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
const INVALID_BYTES: &str = "the line is not valid in the file's encoding; name the encoding with --encoding";
const NUL_BYTE: &str = "the line has a NUL byte; if the file is UTF-16, name the encoding with --encoding";

/// The way in which lines are split into fields.
#[derive(Clone)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    pub(super) quote: u8,
    /// Whether any run of spaces and tabs is a separator.
    pub(super) is_aligned: bool,
    pub(super) comment: Option<char>,
    pub(super) json: Option<JsonColumns>,
}

impl Dialect {
    pub(super) const CSV: Self = Self { delimiter: b',', quote: b'"', is_aligned: false, comment: None, json: None };

    fn skip_spaces(&self, data: &[u8], at: usize) -> usize {
        let is_space =
            |byte: &&u8| if self.is_aligned { b" \t".contains(byte) } else { **byte == b' ' && self.delimiter != b' ' };
        at + data[at..].iter().take_while(is_space).count()
    }

    /// Returns the length of the unquoted field at the start of `data`.
    fn measure_field(&self, data: &[u8]) -> usize {
        let end = if self.is_aligned {
            data.iter().position(|byte| b" \t\n\r".contains(byte))
        } else {
            memchr::memchr3(self.delimiter, b'\n', b'\r', data)
        };
        end.unwrap_or(data.len())
    }
}

/// One record of a CSV file. It spans several lines if a quoted field does.
#[derive(Clone, Default)]
pub(crate) struct Record {
    /// The number of its first line, counted from 1.
    pub(crate) line: u64,
    /// The record as written, with its line ending.
    pub(crate) raw: Vec<u8>,
    /// The reason why the record is malformed. It then has no fields.
    pub(crate) fault: Option<&'static str>,
    values: String,
    /// The position of each field in `values`, and whether it was quoted.
    fields: Vec<(Range<usize>, bool)>,
}

impl Record {
    pub(super) fn insert_field(&mut self, index: usize, text: &str, is_quoted: bool) {
        self.fields.insert(index, (self.values.len()..self.values.len() + text.len(), is_quoted));
        self.values.push_str(text);
    }

    /// Keeps the first bytes of a field, which then counts as unquoted.
    pub(super) fn shorten_field(&mut self, index: usize, length: usize) {
        let start = self.fields[index].0.start;
        self.fields[index] = (start..start + length, false);
    }

    pub(crate) fn width(&self) -> usize {
        self.fields.len()
    }

    /// Returns a field without its quotes. A missing field is empty.
    pub(crate) fn field(&self, index: usize) -> &str {
        self.fields.get(index).and_then(|(range, _)| self.values.get(range.clone())).unwrap_or_default()
    }

    pub(crate) fn is_quoted(&self, index: usize) -> bool {
        self.fields.get(index).is_some_and(|(_, is_quoted)| *is_quoted)
    }

    /// Returns the fields without surrounding spaces.
    pub(super) fn trimmed_fields(&self) -> impl Iterator<Item = &str> {
        (0..self.width()).map(|index| self.field(index).trim())
    }

    /// Returns whether the record has only separators and spaces.
    pub(super) fn is_blank(&self) -> bool {
        self.fault.is_none() && self.trimmed_fields().all(str::is_empty) && !self.raw.starts_with(b"{")
    }

    /// Reads the record at the start of `data`, and returns its length without the line ending. A malformed record ends
    /// with its first line, so that a stray quote costs only that line.
    fn read(&mut self, data: &[u8], dialect: &Dialect, is_last: bool) -> Option<usize> {
        self.values.clear();
        self.fields.clear();
        let is_comment = dialect.comment.is_some_and(|mark| data.starts_with(mark.encode_utf8(&mut [0; 4]).as_bytes()));
        if is_comment || dialect.json.is_some() {
            let end = memchr::memchr2(b'\n', b'\r', data).unwrap_or(data.len());
            self.fault =
                dialect.json.as_ref().filter(|_| !is_comment).and_then(|json| json.read_line(&data[..end], self).err());
            return Some(end);
        }

        let mut values = std::mem::take(&mut self.values).into_bytes();
        let mut at = if dialect.is_aligned { dialect.skip_spaces(data, 0) } else { 0 };
        self.fault = loop {
            let start = values.len();
            let quote = dialect.skip_spaces(data, at);
            let is_quoted = data.get(quote) == Some(&dialect.quote);
            if is_quoted {
                match read_quoted(data, quote + 1, dialect.quote, &mut values) {
                    Some(end) => at = end,
                    None if is_last => break Some("a quote is not closed"),
                    None => return None,
                }
            } else {
                let end = at + dialect.measure_field(&data[at..]);
                values.extend_from_slice(&data[at..end]);
                at = end;
            }

            at = dialect.skip_spaces(data, at);
            self.fields.push((start..values.len(), is_quoted));
            // Keeps the invalid ends of two fields from forming a valid character.
            values.push(b',');
            match data.get(at) {
                None | Some(b'\n' | b'\r') => break None,
                Some(byte)
                    if *byte != dialect.delimiter && !(dialect.is_aligned && data[at - 1].is_ascii_whitespace()) =>
                {
                    break Some("a quote is not closed, or text follows the closing quote");
                }
                Some(_) if self.fields.len() == FIELDS_MAX => break Some("the line has more than 4096 columns"),
                Some(_) => at += usize::from(!dialect.is_aligned),
            }
        };

        if self.fault.is_some() {
            return Some(memchr::memchr2(b'\n', b'\r', data).unwrap_or(data.len()));
        }
        match String::from_utf8(values) {
            Ok(values) => self.values = values,
            Err(_) => self.fault = Some(INVALID_BYTES),
        }
        Some(at)
    }
}

/// Appends the quoted text that starts at `at` to `out`, and returns the position after its closing quote.
fn read_quoted(data: &[u8], mut at: usize, mark: u8, out: &mut Vec<u8>) -> Option<usize> {
    loop {
        let quote = at + memchr::memchr(mark, &data[at..])?;
        out.extend_from_slice(&data[at..quote]);
        if data.get(quote + 1) != Some(&mark) {
            return Some(quote + 1);
        }
        out.push(mark);
        at = quote + 2;
    }
}

/// Reads records from blocks of any size. Lines may end with LF, CRLF or CR.
pub(crate) struct RecordReader {
    decoder: Decoder,
    dialect: Dialect,
    pub(super) edits: RowEdits,
    /// Records that start before this line are skipped.
    first_line: u64,
    next_line: u64,
    buffer: Vec<u8>,
    /// The size that `buffer` must reach before it is parsed again, so that a long record is not rescanned many times.
    awaited_bytes: usize,
    pub(crate) record_bytes_max: usize,
    record: Record,
}

impl RecordReader {
    pub(crate) fn new(encoding: &'static Encoding, first_line: u64) -> Self {
        Self {
            decoder: encoding.new_decoder_with_bom_removal(),
            dialect: Dialect::CSV,
            edits: RowEdits::default(),
            first_line,
            next_line: 1,
            buffer: Vec::new(),
            awaited_bytes: 0,
            record_bytes_max: RECORD_BYTES_MAX,
            record: Record::default(),
        }
    }

    pub(super) fn with_dialect(self, dialect: Dialect) -> Self {
        Self { dialect, ..self }
    }

    /// Calls `visit` for each record that `block` completes. `is_last` means that the file ends with this block.
    pub(crate) fn feed(
        &mut self,
        block: &[u8],
        is_last: bool,
        mut visit: impl FnMut(&Record) -> Result<()>,
    ) -> Result<()> {
        decode_block(&mut self.decoder, block, is_last, &mut self.buffer);
        if self.buffer.len() < self.awaited_bytes && !is_last {
            return Ok(());
        }
        let mut at = 0;
        while let Some(length) = self.read_record(at, is_last) {
            at += length;
            if self.record.line >= self.first_line && self.edits.apply(&mut self.record) {
                visit(&self.record)?;
            }
        }
        self.buffer.drain(..at);
        self.awaited_bytes = (2 * self.buffer.len()).min(self.record_bytes_max);
        if self.buffer.len() > self.record_bytes_max {
            let error =
                error!(BadCopyFileFormat, "line {} is longer than {} MiB", self.next_line, self.record_bytes_max >> 20);
            return Err(error.with_hint("A quote that is not closed turns all following lines into one."));
        }
        Ok(())
    }

    /// Reads the record at offset `at` of the buffer, and returns its length. Returns `None` if it is incomplete.
    fn read_record(&mut self, at: usize, is_last: bool) -> Option<usize> {
        let data = Some(&self.buffer[at..]).filter(|data| !data.is_empty())?;
        let record = &mut self.record;
        let end = record.read(data, &self.dialect, is_last)?;
        let length = match data[end..] {
            [] | [b'\r'] if !is_last => return None,
            [] => end,
            [b'\r', b'\n', ..] => end + 2,
            _ => end + 1,
        };
        if data[..end].contains(&0) {
            record.fault = Some(NUL_BYTE);
        } else if record.fault.is_some() && str::from_utf8(&data[..end]).is_err() {
            record.fault = Some(INVALID_BYTES);
        }
        if record.fault.is_some() {
            record.fields.clear();
        }
        data[..length].clone_into(&mut record.raw);
        record.line = self.next_line;
        self.next_line += 1 + memchr::memchr_iter(b'\n', &data[..end]).count() as u64;
        Some(length)
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::UTF_8;

    use super::*;

    #[test]
    fn block_boundaries_do_not_change_records() {
        let text = "\u{feff}a, \"b\n\"\"é\" ,\r\n\"x\"y,1\r5\" disk,\"\"\n\"open\nlast";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (encoding, bytes) in [(UTF_8, text.as_bytes()), (encoding_rs::UTF_16LE, &utf16)] {
            for size in 1..=bytes.len() {
                let mut reader = RecordReader::new(encoding, 1);
                let mut seen = Vec::new();
                for block in bytes.chunks(size).chain([&[][..]]) {
                    let visit = |record: &Record| {
                        seen.push(format!("{}:{}", record.line, record.trimmed_fields().collect::<Vec<_>>().join("|")));
                        Ok(())
                    };
                    reader.feed(block, block.is_empty(), visit).unwrap();
                }
                assert_eq!(seen, ["1:a|b\n\"é|", "3:", "4:5\" disk|", "5:", "6:last"], "blocks of {size}");
            }
        }
    }

    #[test]
    fn invalid_bytes_cost_only_their_line() {
        let utf16 = b"\xfd\xff\n\0\0\xd8\n\0\0\0\n\0a\0";
        for (encoding, bytes) in [(UTF_8, &b"\xef\xbf\xbd\n\xe9\n\0\na"[..]), (encoding_rs::UTF_16LE, utf16)] {
            let mut faults = Vec::new();
            let visit = |record: &Record| {
                faults.push(record.fault);
                Ok(())
            };
            RecordReader::new(encoding, 1).feed(bytes, true, visit).unwrap();
            assert_eq!(faults, [None, Some(INVALID_BYTES), Some(NUL_BYTE), None]);
        }
    }

    #[test]
    fn unclosed_quote_does_not_buffer_the_whole_file() {
        let mut reader = RecordReader { record_bytes_max: 1 << 20, ..RecordReader::new(UTF_8, 1) };
        let text = format!("a\n\"{}", "b\n".repeat(1 << 20));
        let error = reader.feed(text.as_bytes(), false, |_| Ok(())).unwrap_err();
        assert_eq!(error.to_string(), "line 2 is longer than 1 MiB");
    }
}
