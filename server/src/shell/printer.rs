//! Prints the replies to a statement: rows as an aligned table or as CSV, COPY data, and command tags.

use std::io::{self, Write};

use model::quote::double_quote;
use syntax::charset::Charset;
use syntax::pgtype::PgType;

use super::args::OutputOptions;
use super::table::{AlignedTable, Column};
use crate::client::message::{FieldReader, Message, reply};
use crate::import::format_count;

/// The types that are aligned to the right.
const NUMERIC_TYPES: [PgType; 7] =
    [PgType::INT2, PgType::INT4, PgType::INT8, PgType::FLOAT4, PgType::FLOAT8, PgType::NUMERIC, PgType::OID];

/// Prints the result of one statement.
pub(super) struct ResultPrinter<'a> {
    out: &'a mut dyn Write,
    options: &'a OutputOptions,
    columns: Vec<Column>,
    table: Option<AlignedTable>,
    rows: u64,
    shows_tag: bool,
}

/// Formats the replies to a query as an aligned table.
pub(crate) fn format_result(replies: &[Message]) -> io::Result<String> {
    let mut out = Vec::new();
    let options = OutputOptions::default();
    let mut printer = ResultPrinter::new(&mut out, &options);
    replies.iter().try_for_each(|message| printer.print(message, Charset::Utf8))?;
    Ok(String::from_utf8_lossy(&out).into_owned())
}

impl<'a> ResultPrinter<'a> {
    pub(super) fn new(out: &'a mut dyn Write, options: &'a OutputOptions) -> Self {
        Self { out, options, columns: Vec::new(), table: None, rows: 0, shows_tag: !options.quiet && !options.csv }
    }

    /// Prints a message if it is part of the result.
    pub(super) fn print(&mut self, message: &Message, charset: Charset) -> io::Result<()> {
        let malformed = || io::Error::other("the server sent a malformed message");
        let mut fields = message.fields(charset);
        match message.kind() {
            reply::ROW_DESCRIPTION => self.begin_rows(fields.list(read_column).ok_or_else(malformed)?)?,
            reply::DATA_ROW => self.print_row(read_row(&mut fields, &self.columns).ok_or_else(malformed)?)?,
            reply::COPY_OUT => self.shows_tag = false,
            reply::COPY_DATA => self.out.write_all(message.body())?,
            reply::COMMAND_COMPLETE => self.complete(&fields.string().ok_or_else(malformed)?)?,
            _ => {}
        }
        Ok(())
    }

    fn begin_rows(&mut self, columns: Vec<Column>) -> io::Result<()> {
        if !self.options.csv {
            self.table = Some(AlignedTable::new(&columns, !self.options.tuples_only));
        } else if !self.options.tuples_only {
            self.print_row(columns.iter().map(|column| Some(column.name.clone())).collect())?;
        }
        (self.columns, self.rows) = (columns, 0);
        Ok(())
    }

    fn print_row(&mut self, values: Vec<Option<String>>) -> io::Result<()> {
        self.rows += 1;
        let values = values.into_iter();
        let null = &self.options.null;
        match &mut self.table {
            Some(_) if self.options.expanded => {
                let values = values.map(|value| value.or_else(|| null.clone()).unwrap_or_default());
                super::table::write_record(self.rows, &self.columns, values, self.out)
            }
            Some(table) => {
                table.push_row(values.map(|value| value.or_else(|| null.clone()).unwrap_or_default()), self.out)
            }
            None => writeln!(self.out, "{}", values.map(format_csv_field).collect::<Vec<_>>().join(",")),
        }
    }

    fn complete(&mut self, tag: &str) -> io::Result<()> {
        if let Some(mut table) = self.table.take() {
            if !self.options.expanded {
                table.write_batch(self.out)?;
            }
            if !self.options.tuples_only {
                writeln!(self.out, "({})\n", format_count(self.rows, "row"))?;
            }
            self.shows_tag &= ["INSERT", "UPDATE", "DELETE", "MERGE"].iter().any(|verb| tag.starts_with(verb));
        }
        if self.shows_tag { writeln!(self.out, "{tag}") } else { Ok(()) }
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn read_column(fields: &mut FieldReader<'_>) -> Option<Column> {
    let name = fields.string()?;
    let _table = fields.int32()?;
    let _attribute = fields.int16()?;
    let oid = fields.int32()? as u32;
    let _length = fields.int16()?;
    let _modifier = fields.int32()?;
    Some(Column {
        name,
        is_numeric: NUMERIC_TYPES.iter().any(|numeric| numeric.oid == oid),
        is_binary: fields.int16()? == 1,
    })
}

/// Reads the values of a row. Those that are not text are shown like `bytea`.
fn read_row(fields: &mut FieldReader<'_>, columns: &[Column]) -> Option<Vec<Option<String>>> {
    let values = fields.list(FieldReader::value).filter(|values| values.len() == columns.len())?;
    let to_hex = |value: &[u8]| format!(r"\x{}", hex::encode(value));
    let texts = values.into_iter().zip(columns).map(|(value, column)| {
        value.map(|value| fields.decode(value).filter(|_| !column.is_binary).unwrap_or_else(|| to_hex(value)))
    });
    Some(texts.collect())
}

/// Quotes a value so that COPY reads it back unchanged.
fn format_csv_field(value: Option<String>) -> String {
    match value {
        Some(text) if text.is_empty() || text == r"\." || text.contains([',', '"', '\n', '\r']) => double_quote(&text),
        value => value.unwrap_or_default(),
    }
}
