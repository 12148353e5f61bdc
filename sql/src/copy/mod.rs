//! Parses the data of COPY FROM into typed columns, which are collected in a [`StagingBuffer`].

mod binary;
mod conversion;
mod csv;
mod framing;
mod hints;
mod input;
mod skipped_rows;
#[cfg(test)]
mod tests;
mod text;
mod time_format;

use model::schema::{RelationKind, Table};
use model::{Result, error};

use crate::staging::{StagedRows, StagingBuffer};
use conversion::Conversions;
use framing::{Framing, LineEnd};
pub use input::CopyIn;
pub(crate) use input::{CopyTarget, LinesCopy};
pub(crate) use skipped_rows::SkippedRows;
use syntax::insert::ResolvedTable;
use syntax::insert::stage::{RowStage, RowTarget, Slot};
use syntax::literal::{Literal, LiteralContext};
use syntax::pgvalue::CopyFormat;
use syntax::statement::{ColumnName, CopyInputOptions, TableName};
pub use time_format::{TimeFormat, write_iso_time};

/// The maximum length of a line. Anything longer is almost certainly malformed data.
const LINE_BYTES_MAX: usize = 64 << 20;
/// An estimate of a record's size in bytes. To complete a record that spans two input chunks, the parser copies at
/// least this much of the second chunk at a time.
const RECORD_BYTES: usize = 1 << 10;
/// The number of input bytes to parse between two checks of memory use.
const CHUNK_BYTES: usize = 1 << 20;

/// A COPY into a table. Feed it bytes in chunks of any size, and then finish it.
///
/// Rows are collected in columns, and spill to a temporary file when there are many. An error fails the whole
/// COPY: drop this value then, and nothing is written.
pub(crate) struct TableCopy {
    rows: CopyRows,
    staged: StagingBuffer,
    format: CopyFormat,
    /// The number of lines to skip at the start of the data.
    skip: u64,
    /// The start of a record that was cut off at the end of the last input chunk.
    buffer: Vec<u8>,
    framing: Framing,
}

/// The destination of a COPY's rows, and the context needed for error messages.
struct CopyRows {
    /// The table name to use in error messages.
    name: String,
    stage: RowStage,
    target: RowTarget,
    /// The number of lines read so far, or of rows for binary data.
    line: u64,
    /// The byte that separates the values of a line.
    delimiter: u8,
    conversions: Option<Conversions>,
    /// The invalid rows so far, or `None` if such a row fails the COPY.
    skipped: Option<SkippedRows>,
}

impl TableCopy {
    /// Starts a COPY into `table`. `columns` lists the input columns in order, or is `None` for all of them (for a
    /// super table: `tbname`, the columns and the tags). `name` is the table name for error messages. Rows are
    /// collected in `staged`.
    ///
    /// # Errors
    ///
    /// 42703 for an unknown column, 42701 for a duplicate column, 42809 for a super table without `tbname`.
    pub(crate) fn new(
        name: &str,
        table: &ResolvedTable,
        columns: Option<&[ColumnName]>,
        format: CopyFormat,
        options: &CopyInputOptions,
        literal_context: LiteralContext,
        staged: StagingBuffer,
    ) -> Result<Self> {
        let mut stage = RowStage::new(literal_context);
        stage.needs_tags = true;
        let named = TableName { qualifier: Vec::new(), name: name.to_owned(), position: 0 };
        let columns = list_columns(table, columns, options.names_from_tags)?;
        let target = stage.add_target(&named, table, None, columns.as_deref())?;
        let delimiter = match &format {
            CopyFormat::Text { delimiter, .. } | CopyFormat::Csv { delimiter, .. } => *delimiter,
            CopyFormat::Binary => 0,
        };
        let conversions = Conversions::new(options)?;
        let skipped = SkippedRows::new(options);
        let mut rows = CopyRows { name: name.to_owned(), stage, target, line: 0, delimiter, conversions, skipped };
        if options.names_from_tags {
            rows.remove_name_slot()?;
        }
        Ok(Self { rows, staged, format, skip: options.skip, buffer: Vec::new(), framing: Framing::default() })
    }

    /// Returns the number of columns in the data.
    fn columns(&self) -> usize {
        self.rows.target.slots.len()
    }

    /// Returns whether the data omits a column that has a default, so that defaults must be filled in afterwards.
    pub(crate) fn needs_defaults(&self) -> bool {
        let relation = self.rows.stage.relation(&self.rows.target);
        let lacks = |at: usize| !self.rows.target.slots.contains(&Slot::Column(at));
        relation.generated_columns().count() > 0
            || relation.columns.iter().enumerate().any(|(at, column)| column.default.is_some() && lacks(at))
    }

    /// Returns whether the data is in binary format.
    fn is_binary(&self) -> bool {
        self.format == CopyFormat::Binary
    }

    /// Parses the next chunk of data.
    ///
    /// # Errors
    ///
    /// An error for an invalid line, with the line number in its context; the whole COPY must then be discarded. 54000
    /// for a line that is too long, and any error from a temporary file.
    async fn feed(&mut self, data: &[u8]) -> Result<()> {
        for piece in data.chunks(CHUNK_BYTES) {
            self.parse_chunk(piece)?;
            if self.staged.must_push(self.buffer.len() + self.rows.stage.bytes()) {
                self.flush_rows().await?;
            }
        }
        Ok(())
    }

    fn parse_chunk(&mut self, data: &[u8]) -> Result<()> {
        let completed = self.complete_record(data)?;
        if self.buffer.is_empty() {
            let rest = &data[completed..];
            let used = self.parse_records(rest, false)?;
            self.buffer.extend_from_slice(&rest[used..]);
        }

        if self.buffer.len() > LINE_BYTES_MAX {
            return Err(error!(StatementTooComplex, "a line of COPY data has more than {LINE_BYTES_MAX} bytes")
                .with_hint("An unterminated quote turns all following lines into one line")
                .with_context(format!("COPY {}, line {}", self.rows.name, self.rows.line + 1)));
        }
        Ok(())
    }

    /// Completes the record that started in the previous chunk, copying as little of `data` as possible. Returns the
    /// number of bytes used. If all were used, the record may still be incomplete.
    ///
    /// The buffer doubles at each step, so that a long record is not rescanned many times.
    fn complete_record(&mut self, data: &[u8]) -> Result<usize> {
        let mut taken = 0;
        while !self.buffer.is_empty() && taken < data.len() {
            let before = self.buffer.len();
            let more = data.len().min(taken + before.max(RECORD_BYTES));
            let mut buffer = std::mem::take(&mut self.buffer);
            buffer.extend_from_slice(&data[taken..more]);
            let used = self.parse_records(&buffer, false)?;
            if used >= before {
                return Ok(taken + used - before);
            }
            buffer.drain(..used);
            self.buffer = buffer;
            taken = more;
        }
        Ok(taken)
    }

    async fn flush_rows(&mut self) -> Result<()> {
        for batch in self.rows.stage.take() {
            self.staged.push(batch).await?;
        }
        Ok(())
    }

    /// Parses the remaining input after the last chunk and returns all rows, and the notices about skipped ones.
    ///
    /// # Errors
    ///
    /// As [`Self::feed`], for the last line.
    pub(crate) async fn finish(mut self) -> Result<(StagedRows, Vec<String>)> {
        let buffer = std::mem::take(&mut self.buffer);
        let used = self.parse_records(&buffer, true)?;
        if used < buffer.len() || (self.is_binary() && !self.framing.started) {
            return Err(error!(BadCopyFileFormat, "unexpected EOF in COPY data").with_context(format!(
                "COPY {}, line {}",
                self.rows.name,
                self.rows.line + 1
            )));
        }
        self.flush_rows().await?;
        Ok((self.staged.finish().await?, self.rows.skipped.map(SkippedRows::into_notices).unwrap_or_default()))
    }

    /// Parses the complete records in `data`, and also the remainder if `last` is true. Returns the number of bytes
    /// used.
    fn parse_records(&mut self, data: &[u8], last: bool) -> Result<usize> {
        let mut at = 0;
        while self.rows.line < self.skip {
            // Quotes have no meaning in skipped lines.
            let rest = &data[at..];
            let find = |line_end: LineEnd| memchr::memchr(line_end as u8, rest);
            self.framing.line_end = self.framing.line_end.or_else(|| LineEnd::detect(rest, last, find));
            let Some(end) = self.framing.line_end.and_then(find) else { return Ok(if last { data.len() } else { at }) };
            at += end + 1;
            self.rows.line += 1;
        }
        Ok(at + self.parse_rows(&data[at..], last)?)
    }

    /// Like [`Self::parse_records`], for data that follows the lines of SKIP.
    fn parse_rows(&mut self, data: &[u8], last: bool) -> Result<usize> {
        if self.framing.ended && self.format != CopyFormat::Binary {
            // PostgreSQL ignores everything after `\.`.
            return Ok(data.len());
        }
        match &self.format {
            CopyFormat::Binary => binary::parse_rows(&mut self.rows, &mut self.framing, data),
            CopyFormat::Text { delimiter, null, header } => {
                let options = text::TextOptions { delimiter: *delimiter, null: null.as_bytes(), header: *header };
                text::parse_rows(&mut self.rows, &mut self.framing, &options, data, last)
            }
            CopyFormat::Csv { delimiter, null, header, quote, escape, .. } => {
                let options = csv::CsvOptions {
                    delimiter: *delimiter,
                    null: null.as_bytes(),
                    header: *header,
                    quote: *quote,
                    escape: *escape,
                };
                csv::parse_rows(&mut self.rows, &mut self.framing, &options, data, last)
            }
        }
    }
}

/// Returns the columns to stage, or `None` for all columns of a table without tags. With `names_from_tags`, the last
/// one is `tbname`, which the data lacks.
fn list_columns(
    table: &ResolvedTable,
    given: Option<&[ColumnName]>,
    names_from_tags: bool,
) -> Result<Option<Vec<ColumnName>>> {
    let relation = match &table.table {
        Table::Relation(relation) if relation.kind == RelationKind::Super => relation,
        _ if names_from_tags => return Err(error!(WrongObjectType, "COPY TABLE_NAMES 'tags' requires a super table")),
        _ => return Ok(given.map(<[_]>::to_vec)),
    };
    let named = |name: &str| ColumnName { name: name.to_owned(), position: 0 };
    let list_all = || relation.columns.iter().chain(&relation.tags).map(|column| named(&column.name)).collect();
    let mut columns: Vec<ColumnName> = given.map_or_else(list_all, <[_]>::to_vec);
    if names_from_tags {
        if columns.iter().any(|column| column.name == "tbname") {
            return Err(error!(InvalidParameterValue, "COPY TABLE_NAMES 'tags' cannot be used with the column tbname"));
        }
        columns.push(named("tbname"));
    } else if given.is_none() {
        columns.insert(0, named("tbname"));
    }
    Ok(Some(columns))
}

impl CopyRows {
    fn begin_row(&mut self) {
        self.stage.begin_row(&self.target);
    }

    /// Returns whether the fast number parser [`Self::parse_number`] can be used. Returns false if the delimiter or the
    /// NULL string could be mistaken for part of a number, and with a decimal comma.
    fn allows_fast_numbers(&self, delimiter: u8, null: &[u8]) -> bool {
        let numeric = |byte: &u8| byte.is_ascii_digit() || matches!(byte, b'-' | b'+' | b'.' | b'e' | b'E');
        let decimal_comma = self.conversions.as_ref().is_some_and(|conversions| conversions.decimal_comma);
        !decimal_comma && !numeric(&delimiter) && !null.first().is_some_and(numeric)
    }

    /// Returns `line` as text, including its line feed, if it qualifies for the fast path: it is valid UTF-8, is not
    /// the end marker `\.` and does not end with a carriage return.
    fn plain_line<'a>(&self, line: &'a [u8]) -> Option<&'a str> {
        let plain = line != b"\\.\n" && !line.ends_with(b"\r\n");
        std::str::from_utf8(line).ok().filter(|_| plain)
    }

    /// Fast path for a field that consists only of a short number. Stores the number at the start of `rest` as field
    /// `at` of the current row, and returns its length in bytes. Returns `None` for any other field.
    fn parse_number(&mut self, at: usize, rest: &[u8], delimiter: u8) -> Option<usize> {
        let slot = self.target.slots.get(at).copied().filter(|slot| *slot != Slot::Key)?;
        match rest.first() {
            Some(b'0'..=b'9' | b'-') => self.stage.put_number(&self.target, slot, rest, [delimiter, b'\n']),
            _ => None,
        }
    }

    /// Stores `value` as field `at` of the current row, counting from 0. `None` is NULL. `line` is the input line,
    /// which is quoted in the error if it has too many fields.
    fn put_field(&mut self, at: usize, value: Option<&[u8]>, line: &[u8]) -> Result<()> {
        match value.map(std::str::from_utf8).transpose() {
            Ok(value) => self.put_text(at, value, line),
            Err(_) if at >= self.target.slots.len() => self.put_text(at, None, line),
            Err(_) => self.check_utf8(value.unwrap_or_default()),
        }
    }

    /// Rejects bytes that are not UTF-8, with a hint about the file's encoding.
    ///
    /// A header line must be checked even though it is skipped. For a UTF-16 file, it is the only line that some
    /// clients send.
    fn check_utf8(&self, bytes: &[u8]) -> Result<()> {
        let Err(fault) = std::str::from_utf8(bytes) else { return Ok(()) };
        let byte = bytes[fault.valid_up_to()];
        let hint = match byte {
            0xfe | 0xff => "The file seems to be UTF-16: save it as UTF-8.",
            _ => "Specify the encoding of the file: COPY … WITH (ENCODING 'WIN1252').",
        };
        Err(self.add_line_context(syntax::charset::invalid_byte(byte).with_hint(hint), b""))
    }

    /// Like [`Self::put_field`], for a value that is known to be valid UTF-8.
    fn put_text(&mut self, at: usize, value: Option<&str>, line: &[u8]) -> Result<()> {
        let Some(slot) = self.target.slots.get(at).copied() else {
            let error = self.add_line_context(error!(BadCopyFileFormat, "extra data after last expected column"), line);
            return Err(self.add_line_hint(error, line));
        };
        self.put_literal(at, slot, value.map_or(Literal::Null, Literal::Text), value)
            .map_err(|error| self.add_line_hint(self.add_value_hint(error, slot, value.unwrap_or_default()), line))
    }

    fn put_literal(&mut self, at: usize, slot: Slot, literal: Literal<'_>, shown: Option<&str>) -> Result<()> {
        let stored = match literal {
            Literal::Text(text) if self.conversions.is_some() => self.put_converted(slot, text),
            _ => self.stage.put(&self.target, slot, literal),
        };
        stored.map_err(|error| {
            let column = self.column_name(at);
            let value = match shown {
                Some(text) => format!("\"{}\"", syntax::parser::excerpt(text)),
                None => "null input".to_owned(),
            };
            let error = error.with_context(format!("COPY {}, line {}, column {column}: {value}", self.name, self.line));
            self.add_delimiter_hint(error, at, shown.unwrap_or_default())
        })
    }

    /// Completes the current row, for which the input `line` had `fields` values. Fails if that is fewer than COPY
    /// expects.
    fn end_row(&mut self, fields: usize, line: &[u8]) -> Result<()> {
        if fields < self.target.slots.len() {
            let column = self.column_name(fields);
            let error = self.add_line_context(error!(BadCopyFileFormat, "missing data for column \"{column}\""), line);
            return Err(self.add_line_hint(self.add_delimiter_hint(error, 0, &String::from_utf8_lossy(line)), line));
        }
        self.stage.end_row(&self.target).map_err(|error| self.add_line_context(error, line))
    }

    fn column_name(&self, at: usize) -> String {
        let slot = self.target.slots.get(at).copied();
        slot.and_then(|slot| self.stage.column(&self.target, slot)).map_or("tbname", |column| &column.name).to_owned()
    }

    fn add_line_context(&self, error: model::Error, line: &[u8]) -> model::Error {
        let shown = syntax::parser::excerpt(&String::from_utf8_lossy(line));
        let text = if line.is_empty() { String::new() } else { format!(": \"{shown}\"") };
        error.with_context(format!("COPY {}, line {}{text}", self.name, self.line))
    }
}
