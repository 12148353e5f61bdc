//! Aligns rows in columns, as psql does. A large result is printed in batches, so that memory stays bounded.

use std::io::{self, Write};

use unicode_width::UnicodeWidthStr;

/// The memory for rows that are measured before they are printed.
const BATCH_BYTES: usize = 4 << 20;
/// The maximum width to which values are padded. A wider value is printed in full, but does not widen the other rows.
const WIDTH_MAX: usize = 1000;
const TAB_WIDTH: usize = 8;

/// A column of a result.
pub(super) struct Column {
    pub(super) name: String,
    pub(super) is_numeric: bool,
    /// Whether the values come from a binary cursor.
    pub(super) is_binary: bool,
}

/// A result that is being printed.
pub(super) struct AlignedTable {
    header: Option<Vec<String>>,
    is_numeric: Vec<bool>,
    widths: Vec<usize>,
    /// Whether the header is due: at the start, and after a column has become wider.
    needs_header: bool,
    rows: Vec<Vec<String>>,
    bytes: usize,
}

impl AlignedTable {
    pub(super) fn new(columns: &[Column], has_header: bool) -> Self {
        let names: Vec<_> = columns.iter().map(|column| escape_controls(column.name.clone())).collect();
        Self {
            widths: names.iter().map(|name| if has_header { measure_cell(name) } else { 0 }).collect(),
            header: has_header.then_some(names),
            is_numeric: columns.iter().map(|column| column.is_numeric).collect(),
            needs_header: true,
            rows: Vec::new(),
            bytes: 0,
        }
    }

    pub(super) fn push_row(&mut self, values: impl Iterator<Item = String>, out: &mut dyn Write) -> io::Result<()> {
        let row: Vec<_> = values.map(escape_controls).collect();
        for (cell, width) in row.iter().zip(&mut self.widths) {
            let needed = measure_cell(cell);
            if needed > *width {
                (*width, self.needs_header) = (needed, true);
            }
            self.bytes += size_of::<String>() + cell.len();
        }
        self.bytes += size_of_val(&row);
        self.rows.push(row);
        if self.bytes >= BATCH_BYTES { self.write_batch(out) } else { Ok(()) }
    }

    /// Prints the rows that have been collected.
    pub(super) fn write_batch(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if std::mem::take(&mut self.needs_header)
            && let Some(header) = &self.header
        {
            self.write_row(header, true, out)?;
            let rules: Vec<_> = self.widths.iter().map(|width| "-".repeat(width + 2)).collect();
            writeln!(out, "{}", rules.join("+"))?;
        }
        self.bytes = 0;
        std::mem::take(&mut self.rows).iter().try_for_each(|row| self.write_row(row, false, out))
    }

    /// Prints a row. A `+` marks a value that continues on the next line.
    fn write_row(&self, row: &[String], is_header: bool, out: &mut dyn Write) -> io::Result<()> {
        let mut cells: Vec<_> = row.iter().map(|cell| cell.split('\n').peekable()).collect();
        while cells.iter_mut().any(|lines| lines.peek().is_some()) {
            for (at, lines) in cells.iter_mut().enumerate() {
                let line = lines.next();
                let text = line.unwrap_or_default();
                let padding = self.widths[at].saturating_sub(measure_line(text));
                let left = match line {
                    Some(_) if is_header => padding / 2,
                    Some(_) if self.is_numeric[at] => padding,
                    _ => 0,
                };
                let (right, mark) = match lines.peek() {
                    Some(_) => (padding - left, "+"),
                    None if is_header || at + 1 < row.len() => (padding - left, " "),
                    None => (0, ""),
                };
                let separator = if at == 0 { "" } else { "|" };
                write!(out, "{separator} {}{text}{}{mark}", " ".repeat(left), " ".repeat(right))?;
            }
            writeln!(out)?;
        }
        Ok(())
    }
}

/// Prints a row with one line for each column, like psql's expanded display.
pub(super) fn write_record(
    number: u64,
    columns: &[Column],
    values: impl Iterator<Item = String>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let names: Vec<_> = columns.iter().map(|column| escape_controls(column.name.clone())).collect();
    let width = names.iter().map(|name| measure_cell(name)).max().unwrap_or(0);
    writeln!(out, "-[ RECORD {number} ]")?;
    for (name, value) in names.iter().zip(values) {
        let value = escape_controls(value).replace('\n', &format!("+\n{:width$} | ", ""));
        writeln!(out, "{name}{} | {value}", " ".repeat(width - measure_cell(name)))?;
    }
    Ok(())
}

fn measure_line(line: &str) -> usize {
    if line.is_ascii() { line.len() } else { line.width() }
}

fn measure_cell(cell: &str) -> usize {
    cell.split('\n').map(measure_line).max().unwrap_or(0).min(WIDTH_MAX)
}

/// Expands tabs, and makes other control characters visible so that they cannot act on a terminal. Keeps line feeds.
pub(super) fn escape_controls(text: String) -> String {
    if !text.contains(char::is_control) {
        return text;
    }
    let mut escaped = String::with_capacity(text.len());
    let mut tab_stop = 0;
    for character in text.chars() {
        match character {
            '\n' => escaped.push('\n'),
            '\t' => escaped += &" ".repeat(TAB_WIDTH - measure_line(&escaped[tab_stop..]) % TAB_WIDTH),
            '\r' => escaped += r"\r",
            _ if character.is_ascii_control() => escaped += &format!(r"\x{:02X}", u32::from(character)),
            _ if character.is_control() => escaped += &format!(r"\u{:04X}", u32::from(character)),
            _ => escaped.push(character),
        }
        if matches!(character, '\n' | '\t') {
            tab_stop = escaped.len();
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_batch_is_printed_and_the_header_is_repeated_for_wider_columns() {
        let columns = ["a", "b"].map(|name| Column { name: name.to_owned(), is_numeric: false, is_binary: false });
        let mut table = AlignedTable::new(&columns, true);
        let mut out = Vec::new();
        table.push_row(["1".to_owned(), "x".repeat(BATCH_BYTES)].into_iter(), &mut out).unwrap();
        assert!((BATCH_BYTES..BATCH_BYTES + 3 * WIDTH_MAX).contains(&out.len()));
        for (value, start) in [("2", " 2 | y\n"), ("333", "  a  | ")] {
            out.clear();
            table.push_row([value, "y"].map(str::to_owned).into_iter(), &mut out).unwrap();
            table.write_batch(&mut out).unwrap();
            assert!(out.starts_with(start.as_bytes()));
        }
    }
}
