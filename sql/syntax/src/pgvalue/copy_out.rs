//! Encodes rows for COPY TO as text, CSV or binary data, exactly as PostgreSQL does.

use std::sync::Arc;

use arrow::array::RecordBatch;
use bytes::{BufMut, BytesMut};
use model::Result;

use super::{BatchEncoder, RowEncoder, ValueSettings};
use crate::pgtype::PgType;

/// The first bytes of binary COPY data, with no flags and no header extension.
const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";

/// Encodes rows as COPY TO data. Each encoded row can be sent as the body of a CopyData message.
pub struct CopyEncoder {
    names: Vec<String>,
    format: CopyFormat,
    rows: RowEncoder,
    /// For each column, whether CSV output always quotes it.
    quoted: Vec<bool>,
    /// The value being written, before it is escaped.
    value: BytesMut,
}

impl CopyEncoder {
    /// Creates an encoder for the given columns, each with its name and type.
    #[must_use]
    pub fn new(columns: &[(String, PgType)], format: CopyFormat, settings: Arc<ValueSettings>) -> Self {
        let binary = format == CopyFormat::Binary;
        let forced = |name: &String| match &format {
            CopyFormat::Csv { force_quote: Some(ForceQuote::All), .. } => true,
            CopyFormat::Csv { force_quote: Some(ForceQuote::Columns(names)), .. } => names.contains(name),
            _ => false,
        };
        Self {
            names: columns.iter().map(|(name, _)| name.clone()).collect(),
            quoted: columns.iter().map(|(name, _)| forced(name)).collect(),
            rows: RowEncoder::new(columns.iter().map(|(_, pg_type)| (*pg_type, binary)).collect(), settings),
            format,
            value: BytesMut::new(),
        }
    }

    /// Returns whether the data is binary, which CopyOutResponse must announce.
    #[must_use]
    pub fn is_binary(&self) -> bool {
        self.format == CopyFormat::Binary
    }

    /// Appends the data that precedes the first row, if any: the binary signature, or the column names if HEADER was
    /// given.
    pub fn put_header(&self, out: &mut BytesMut) {
        match &self.format {
            CopyFormat::Binary => out.put_slice(SIGNATURE),
            CopyFormat::Text { header: true, delimiter, .. } => {
                for (nth, name) in self.names.iter().enumerate() {
                    if nth > 0 {
                        out.put_u8(*delimiter);
                    }
                    put_escaped(out, name.as_bytes(), *delimiter);
                }
                out.put_u8(b'\n');
            }
            CopyFormat::Csv { header: true, delimiter, quote, escape, null, .. } => {
                for (nth, name) in self.names.iter().enumerate() {
                    if nth > 0 {
                        out.put_u8(*delimiter);
                    }
                    let alone = self.names.len() == 1;
                    put_csv(out, name.as_bytes(), *delimiter, *quote, *escape, null, false, alone);
                }
                out.put_u8(b'\n');
            }
            _ => {}
        }
    }

    /// Appends the data that follows the last row, if any.
    pub fn put_trailer(&self, out: &mut BytesMut) {
        if self.is_binary() {
            out.put_i16(-1);
        }
    }

    /// Prepares one batch for [`CopyEncoder::put_row`].
    ///
    /// # Errors
    ///
    /// The same as for [`RowEncoder::prepare_batch`].
    pub fn prepare_batch(&self, batch: &RecordBatch) -> Result<BatchEncoder> {
        self.rows.prepare_batch(batch)
    }

    /// Appends the data of one row.
    ///
    /// # Errors
    ///
    /// The same as for [`BatchEncoder::put_data_row`].
    pub fn put_row(&mut self, batch: &BatchEncoder, row: usize, out: &mut BytesMut) -> Result<()> {
        let (delimiter, null) = match &self.format {
            CopyFormat::Binary => return batch.put_data_row(row, out),
            CopyFormat::Text { delimiter, null, .. } | CopyFormat::Csv { delimiter, null, .. } => (*delimiter, null),
        };
        for (nth, column) in batch.columns().iter().enumerate() {
            if nth > 0 {
                out.put_u8(delimiter);
            }
            if column.is_null(row) {
                out.put_slice(null.as_bytes());
                continue;
            }
            self.value.clear();
            column.put(row, &mut self.value)?;
            match &self.format {
                CopyFormat::Csv { quote, escape, .. } => {
                    let alone = self.names.len() == 1;
                    put_csv(out, &self.value, delimiter, *quote, *escape, null, self.quoted[nth], alone);
                }
                _ => put_escaped(out, &self.value, delimiter),
            }
        }
        out.put_u8(b'\n');
        Ok(())
    }
}

/// Appends a value in text format, escaping control characters, backslashes and the delimiter.
fn put_escaped(out: &mut BytesMut, text: &[u8], delimiter: u8) {
    let mut start = 0;
    for (at, &byte) in text.iter().enumerate() {
        let escaped = match byte {
            8 => b'b',
            12 => b'f',
            b'\n' => b'n',
            b'\r' => b'r',
            b'\t' => b't',
            11 => b'v',
            b'\\' => b'\\',
            other if other == delimiter => other,
            _ => continue,
        };
        out.put_slice(&text[start..at]);
        out.put_slice(&[b'\\', escaped]);
        start = at + 1;
    }
    out.put_slice(&text[start..]);
}

/// Appends a CSV value, with quotes if it needs them. `alone` says that the row has only one column. The value `\.` is
/// then quoted, because on a line of its own it marks the end of the COPY data.
#[allow(clippy::too_many_arguments, reason = "each is an option of the format")]
fn put_csv(
    out: &mut BytesMut,
    text: &[u8],
    delimiter: u8,
    quote: u8,
    escape: u8,
    null: &str,
    force: bool,
    alone: bool,
) {
    let special = |byte: &u8| *byte == delimiter || *byte == quote || matches!(byte, b'\n' | b'\r');
    let must = force || text == null.as_bytes() || text.iter().any(special) || (alone && text == b"\\.");
    if !must {
        return out.put_slice(text);
    }
    out.put_u8(quote);
    for &byte in text {
        if byte == quote || byte == escape {
            out.put_u8(escape);
        }
        out.put_u8(byte);
    }
    out.put_u8(quote);
}

/// The format of COPY data, with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyFormat {
    /// PostgreSQL's text format.
    Text {
        /// The column delimiter. The default is a tab.
        delimiter: u8,
        /// The text that represents NULL. The default is `\N`.
        null: String,
        /// Whether the first line holds the column names.
        header: bool,
    },
    /// CSV.
    Csv {
        /// The column delimiter. The default is a comma.
        delimiter: u8,
        /// The text that represents NULL. The default is an empty string.
        null: String,
        /// Whether the first line holds the column names.
        header: bool,
        /// The quote character. The default is `"`.
        quote: u8,
        /// The escape character. The default is the quote character.
        escape: u8,
        /// The columns that are always quoted on output, if any.
        force_quote: Option<ForceQuote>,
    },
    /// PostgreSQL's binary format.
    Binary,
}

/// The columns selected by the `FORCE_QUOTE` option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForceQuote {
    /// All columns, written as `*`.
    All,
    /// The columns with these names.
    Columns(Vec<String>),
}
