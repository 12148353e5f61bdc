//! Parses CSV as PostgreSQL does. Quoted fields may contain delimiters and line feeds. An unquoted field that equals
//! the NULL string is NULL.

use model::{Result, error};

use super::{CopyRows, Framing, LineEnd};

/// More fields than any table has columns.
const HEADER_FIELDS_MAX: usize = 1 << 16;

/// The options of the CSV format.
pub(super) struct CsvOptions<'a> {
    pub(super) delimiter: u8,
    pub(super) null: &'a [u8],
    pub(super) header: bool,
    pub(super) quote: u8,
    pub(super) escape: u8,
}

/// Parses the complete records in `data`. If `is_last` is true, the final record need not have a line ending. Returns
/// the number of bytes used.
pub(super) fn parse_rows(
    rows: &mut CopyRows,
    framing: &mut Framing,
    options: &CsvOptions<'_>,
    data: &[u8],
    is_last: bool,
) -> Result<usize> {
    let detect_line_end = || LineEnd::detect(data, is_last, |line_end| record_end(data, options, line_end).0);
    let Some(line_end) = framing.line_end.or_else(detect_line_end) else { return Ok(0) };
    framing.line_end = Some(line_end);

    let mut at = 0;
    let mut scratch = Vec::new();
    let has_fast_numbers = line_end == LineEnd::LineFeed && rows.allows_fast_numbers(options.delimiter, options.null);
    while at < data.len() {
        // A record without quotes can take a faster path, unless it is the header.
        let (end, in_quotes) = match unquoted_record_end(&data[at..], options) {
            Some(end) if has_fast_numbers && (framing.started || !options.header) => {
                if let Some(text) = rows.plain_line(&data[at..=at + end]) {
                    rows.line += 1;
                    parse_unquoted_row(rows, options, text).or_else(|error| rows.skip_row(error))?;
                    at += end + 1;
                    continue;
                }
                (Some(end), false)
            }
            _ => record_end(&data[at..], options, line_end),
        };

        let (record, next) = match end {
            Some(end) => (&data[at..at + end], at + end + 1),
            None if is_last => (&data[at..], data.len()),
            None => break,
        };

        rows.line += 1 + memchr::memchr_iter(b'\n', record).count() as u64;
        let record = record.strip_suffix(b"\r").unwrap_or(record);
        if end.is_none() && in_quotes {
            return Err(rows.add_line_context(error!(BadCopyFileFormat, "unterminated CSV quoted field"), record));
        }
        if line_end == LineEnd::CarriageReturn && record_end(record, options, LineEnd::LineFeed).0.is_some() {
            let error = error!(BadCopyFileFormat, "unquoted newline found in data");
            return Err(rows.add_line_context(error.with_hint("Use quoted CSV field to represent newline."), record));
        }
        at = next;

        if options.header && !framing.started {
            rows.check_utf8(record)?;
            rows.check_header(split_fields(options, record).iter().map(Vec::as_slice))?;
            framing.started = true;
            continue;
        }
        if record == b"\\." {
            framing.ended = true;
            return Ok(data.len());
        }
        parse_row(rows, options, record, &mut scratch).or_else(|error| rows.skip_row(error))?;
    }
    Ok(at)
}

/// Returns the position of the line feed that ends the first record, if that record has no quotes.
fn unquoted_record_end(data: &[u8], options: &CsvOptions<'_>) -> Option<usize> {
    let end = memchr::memchr(b'\n', data)?;
    memchr::memchr2(options.quote, options.escape, &data[..end]).is_none().then_some(end)
}

/// Parses a record without quotes, including its line feed. Short numbers are parsed directly into their columns.
fn parse_unquoted_row(rows: &mut CopyRows, options: &CsvOptions<'_>, text: &str) -> Result<()> {
    let record = &text[..text.len() - 1];
    rows.begin_row();
    let mut at = 0;
    let mut count = 0;
    loop {
        let rest = &text.as_bytes()[at..];
        let end = match rows.parse_number(count, rest, options.delimiter) {
            Some(length) => length,
            None => {
                let end = memchr::memchr(options.delimiter, rest).unwrap_or(rest.len() - 1);
                let value = Some(&text[at..at + end]).filter(|value| value.as_bytes() != options.null);
                rows.put_text(count, value, record.as_bytes())?;
                end
            }
        };
        count += 1;
        at += end + 1;
        if at >= text.len() {
            return rows.end_row(count, record.as_bytes());
        }
    }
}

/// Returns the offset of the first line ending outside quotes, which ends the first record. If there is none, the flag
/// tells whether `data` ends inside a quoted field.
fn record_end(data: &[u8], options: &CsvOptions<'_>, line_end: LineEnd) -> (Option<usize>, bool) {
    let line_end = line_end as u8;
    let mut in_quotes = false;
    let mut from = 0;
    while let Some(found) =
        data.get(from..).and_then(|rest| memchr::memchr3(line_end, options.quote, options.escape, rest))
    {
        let at = from + found;
        from = at + 1;
        let byte = data[at];
        if in_quotes && byte == options.escape && options.escape != options.quote {
            // The escape character applies only to a quote or to itself. Before any other byte it is literal.
            let is_escape = data.get(at + 1).is_some_and(|next| *next == options.quote || *next == options.escape);
            from += usize::from(is_escape);
        } else if byte == options.quote {
            in_quotes = !in_quotes;
        } else if byte == line_end && !in_quotes {
            return (Some(at), false);
        }
    }
    (None, in_quotes)
}

fn parse_row(rows: &mut CopyRows, options: &CsvOptions<'_>, record: &[u8], scratch: &mut Vec<u8>) -> Result<()> {
    rows.begin_row();
    let mut at = 0;
    let mut count = 0;
    loop {
        let end = memchr::memchr2(options.delimiter, options.quote, &record[at..]).map(|found| at + found);
        let is_unquoted = end.is_none_or(|end| record[end] == options.delimiter);
        let next = if is_unquoted {
            let field = &record[at..end.unwrap_or(record.len())];
            let value = if field == options.null { None } else { Some(field) };
            rows.put_field(count, value, record)?;
            end
        } else {
            scratch.clear();
            let next = read_quoted_field(options, record, at, scratch);
            rows.put_field(count, Some(scratch), record)?;
            next
        };
        count += 1;
        match next {
            Some(end) => at = end + 1,
            None => return rows.end_row(count, record),
        }
    }
}

/// Returns the fields of a record, without their quotes and escapes.
fn split_fields(options: &CsvOptions<'_>, record: &[u8]) -> Vec<Vec<u8>> {
    let mut fields = Vec::new();
    let mut start = Some(0);
    while let Some(at) = start.filter(|_| fields.len() < HEADER_FIELDS_MAX) {
        let mut field = Vec::new();
        start = read_quoted_field(options, record, at, &mut field).map(|end| end + 1);
        fields.push(field);
    }
    fields
}

/// Appends the field at offset `at` to `out`, without its quotes and escapes. Returns the offset of the delimiter after
/// it, or `None` for the record's last field.
fn read_quoted_field(options: &CsvOptions<'_>, record: &[u8], mut at: usize, out: &mut Vec<u8>) -> Option<usize> {
    let mut in_quotes = false;
    while let Some(byte) = record.get(at).copied() {
        let next = record.get(at + 1).copied();
        at += 1;
        if !in_quotes {
            if byte == options.delimiter {
                return Some(at - 1);
            }
            if byte == options.quote {
                in_quotes = true;
            } else {
                out.push(byte);
            }
            continue;
        }
        let is_escape =
            byte == options.escape && next.is_some_and(|next| next == options.quote || next == options.escape);
        if is_escape {
            out.extend(next);
            at += 1;
        } else if byte == options.quote {
            in_quotes = false;
        } else {
            out.push(byte);
        }
    }
    None
}
