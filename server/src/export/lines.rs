//! Converts the CSV rows of a time series to line protocol. A value that the protocol cannot express is an error.

use model::{DataType, Result, error};
use syntax::pgvalue::TimeZone;

use crate::import::{ColumnRole, Destination, Record, RecordReader, TableColumn};

/// The characters that need a backslash in names and tag values.
const SPECIAL: &[u8] = b", =";

/// Formats the rows of one table.
pub(super) struct LineFormatter<'a> {
    table: &'a Destination,
    reader: RecordReader,
}

impl<'a> LineFormatter<'a> {
    pub(super) fn new(table: &'a Destination) -> Self {
        Self { table, reader: RecordReader::new(encoding_rs::UTF_8, 1) }
    }

    /// Appends the line for one row of CSV to `out`.
    pub(super) fn append_line(&mut self, row: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let key = self.table.columns.iter().position(|column| column.role == ColumnRole::Key).unwrap_or(0);
        self.reader.feed(row, false, |record| {
            append_values(self.table, record, out).map_err(|value| {
                error!(FeatureNotSupported, "line protocol cannot express {value}, in the row at {}", record.field(key))
                    .with_hint("Export the table as CSV.")
            })?;
            let time = super::parse_time(record.field(key))?;
            let nanos = i128::from(time.epoch_seconds(TimeZone::UTC)) * 1_000_000_000 + i128::from(time.nanos);
            let nanos = i64::try_from(nanos).map_err(|_| {
                error!(FeatureNotSupported, "line protocol cannot express the time {}", record.field(key))
            })?;
            out.extend_from_slice(format!(" {nanos}\n").as_bytes());
            Ok(())
        })
    }
}

/// Appends the measurement, the tags and the fields. An error describes the value that cannot be written.
fn append_values(table: &Destination, record: &Record, out: &mut Vec<u8>) -> Result<(), String> {
    let given = |role: ColumnRole| {
        let columns = table.columns.iter().enumerate().filter(move |(_, column)| column.role == role);
        columns
            .filter(|(at, _)| record.is_quoted(*at) || !record.field(*at).is_empty())
            .map(|(at, column)| (column, record.field(at)))
    };
    if table.path.name.starts_with('#') {
        return Err("a table name that starts with #".to_owned());
    }
    append_name(&table.path.name, out)?;
    for (tag, value) in given(ColumnRole::Tbname).chain(given(ColumnRole::Tag)) {
        out.push(b',');
        append_name(&tag.sent_name, out)?;
        out.push(b'=');
        append_name(value, out).map_err(|value| format!("{value} in tag \"{}\"", tag.name))?;
    }
    let mut separator = b' ';
    for (column, value) in given(ColumnRole::Column) {
        out.push(std::mem::replace(&mut separator, b','));
        append_field(column, value, out)?;
    }
    if separator == b' ' { Err("NULL in all columns".to_owned()) } else { Ok(()) }
}

fn append_field(column: &TableColumn, value: &str, out: &mut Vec<u8>) -> Result<(), String> {
    append_name(&column.sent_name, out)?;
    let is_exact_float = || {
        let digits = if value.contains('.') { value.trim_end_matches('0').trim_end_matches('.') } else { value };
        value.parse::<f64>().is_ok_and(|float| float.to_string() == digits)
    };
    let (prefix, suffix) = match column.data_type {
        DataType::UBigInt => ("=", "u"),
        integer if integer.is_integer() => ("=", "i"),
        DataType::Bool => ("=", ""),
        DataType::Float | DataType::Double if value.parse().is_ok_and(f64::is_finite) => ("=", ""),
        DataType::Decimal(..) if is_exact_float() => ("=", ""),
        DataType::Float | DataType::Double | DataType::Decimal(..) => {
            return Err(format!("{value} in column \"{}\"", column.name));
        }
        _ => ("=\"", "\""),
    };
    out.extend_from_slice(prefix.as_bytes());
    append_escaped(value, b"\"\\", out);
    out.extend_from_slice(suffix.as_bytes());
    Ok(())
}

fn append_name(name: &str, out: &mut Vec<u8>) -> Result<(), String> {
    if name.is_empty() || name.contains('\n') || name.ends_with('\\') {
        return Err(format!("{name:?}"));
    }
    append_escaped(name, SPECIAL, out);
    Ok(())
}

fn append_escaped(text: &str, special: &[u8], out: &mut Vec<u8>) {
    for byte in text.bytes() {
        out.extend(special.contains(&byte).then_some(b'\\'));
        out.push(byte);
    }
}
