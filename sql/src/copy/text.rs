//! Parses PostgreSQL's text COPY format: one line per row, a delimiter between values, and backslash escapes.

use model::{Result, error};

use super::{CopyRows, Framing, LineEnd};

/// The options of the text format.
pub(super) struct TextOptions<'a> {
    pub(super) delimiter: u8,
    pub(super) null: &'a [u8],
    pub(super) header: bool,
}

/// Parses the complete lines in `data`. If `is_last` is true, the final line need not have a line ending. Returns the
/// number of bytes used.
pub(super) fn parse_rows(
    rows: &mut CopyRows,
    framing: &mut Framing,
    options: &TextOptions<'_>,
    data: &[u8],
    is_last: bool,
) -> Result<usize> {
    let detect_line_end = || LineEnd::detect(data, is_last, |line_end| end_of_line(data, line_end));
    let Some(line_end) = framing.line_end.or_else(detect_line_end) else { return Ok(0) };
    framing.line_end = Some(line_end);

    let mut at = 0;
    let mut scratch = Vec::new();
    let has_fast_numbers = line_end == LineEnd::LineFeed && rows.allows_fast_numbers(options.delimiter, options.null);
    while at < data.len() {
        let (line, next) = match end_of_line(&data[at..], line_end) {
            Some(end) => (&data[at..at + end], at + end + 1),
            None if is_last => (&data[at..], data.len()),
            None => break,
        };
        at = next;

        let line = line.strip_suffix(b"\r").unwrap_or(line);
        rows.line += 1;
        if line_end == LineEnd::CarriageReturn && end_of_line(line, LineEnd::LineFeed).is_some() {
            let error = error!(BadCopyFileFormat, "literal newline found in data");
            return Err(rows.add_line_context(error.with_hint("Use \"\\n\" to represent newline."), line));
        }

        if options.header && !framing.started {
            rows.check_utf8(line)?;
            rows.check_header(line.split(|byte| *byte == options.delimiter))?;
            framing.started = true;
            continue;
        }
        if line == b"\\." {
            framing.ended = true;
            return Ok(data.len());
        }
        parse_row(rows, options, line, has_fast_numbers, &mut scratch).or_else(|error| rows.skip_row(error))?;
    }
    Ok(at)
}

/// Returns the position of the first line ending that is not escaped by a backslash.
fn end_of_line(data: &[u8], line_end: LineEnd) -> Option<usize> {
    let line_end = line_end as u8;
    let mut from = 0;
    loop {
        let at = from + memchr::memchr2(line_end, b'\\', data.get(from..)?)?;
        if data[at] == line_end {
            return Some(at);
        }
        from = at + 2;
    }
}

/// Parses one line, given without its line ending, into a row. `has_fast_numbers` enables the fast path for numeric
/// fields.
fn parse_row(
    rows: &mut CopyRows,
    options: &TextOptions<'_>,
    line: &[u8],
    has_fast_numbers: bool,
    scratch: &mut Vec<u8>,
) -> Result<()> {
    rows.begin_row();
    let is_plain = memchr::memchr(b'\\', line).is_none();
    let mut from = 0;
    let mut count = 0;
    loop {
        if let Some(length) =
            has_fast_numbers.then(|| rows.parse_number(count, &line[from..], options.delimiter)).flatten()
        {
            count += 1;
            // A delimiter follows. The last number of a line never matches here, because `line` has no line ending.
            from += length + 1;
            continue;
        }

        let end = if is_plain {
            memchr::memchr(options.delimiter, &line[from..]).map(|at| from + at)
        } else {
            field_end(line, from, options.delimiter)
        };

        let field = &line[from..end.unwrap_or(line.len())];
        if field == options.null {
            rows.put_field(count, None, line)?;
        } else if is_plain || memchr::memchr(b'\\', field).is_none() {
            rows.put_field(count, Some(field), line)?;
        } else {
            scratch.clear();
            unescape(field, scratch).map_err(|error| rows.add_line_context(error, line))?;
            rows.put_field(count, Some(scratch), line)?;
        }

        count += 1;
        match end {
            Some(end) => from = end + 1,
            None => return rows.end_row(count, line),
        }
    }
}

fn field_end(line: &[u8], mut from: usize, delimiter: u8) -> Option<usize> {
    loop {
        let at = from + memchr::memchr2(delimiter, b'\\', line.get(from..)?)?;
        if line[at] == delimiter {
            return Some(at);
        }
        from = at + 2;
    }
}

/// Appends `field` to `out` with its backslash escapes decoded.
fn unescape(field: &[u8], out: &mut Vec<u8>) -> Result<()> {
    let mut at = 0;
    while at < field.len() {
        if field[at] != b'\\' {
            out.push(field[at]);
            at += 1;
            continue;
        }
        let Some(letter) = field.get(at + 1) else {
            // A backslash at the end of the data stands for itself.
            out.push(b'\\');
            break;
        };

        at += 2;
        let count_digits = |from: usize, count_max: usize, radix: u32| {
            field[from..].iter().take(count_max).take_while(|byte| (**byte as char).is_digit(radix)).count()
        };
        let read_number = |from: usize, count: usize, radix: u32| {
            field[from..from + count].iter().fold(0, |n, byte| n * radix + (*byte as char).to_digit(radix).unwrap_or(0))
        };

        // An octal escape has up to three digits, and a hexadecimal one up to two.
        let byte = match letter {
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 11,
            b'0'..=b'7' => {
                let count = count_digits(at - 1, 3, 8);
                let byte = read_number(at - 1, count, 8) as u8;
                at += count - 1;
                byte
            }
            b'x' if count_digits(at, 2, 16) > 0 => {
                let count = count_digits(at, 2, 16);
                let byte = read_number(at, count, 16) as u8;
                at += count;
                byte
            }
            other => *other,
        };

        if byte == 0 {
            return Err(syntax::charset::invalid_byte(0));
        }
        out.push(byte);
    }
    Ok(())
}
