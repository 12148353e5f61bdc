//! Encodes rows as COPY data, INSERT text, extended protocol messages or line protocol.

use std::fmt::Write;

use ::tests::raw;
use bytes::{BufMut, Bytes};

use super::{Cell, ColumnType, Dialect, Rows, Table};

/// Microseconds from the Unix epoch to PostgreSQL's, 2000-01-01.
const POSTGRES_EPOCH_US: i64 = 946_684_800_000_000;
/// The size of one COPY data message.
const COPY_MESSAGE_BYTES: usize = 64 << 10;

/// The form in which rows are sent to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IngestForm {
    CopyBinary,
    CopyCsv,
    Insert,
    /// Bind and Execute of a prepared single-row INSERT, repeated many times before each Sync.
    Prepared,
}

impl IngestForm {
    pub(crate) const ALL: [Self; 4] = [Self::Insert, Self::Prepared, Self::CopyCsv, Self::CopyBinary];

    /// Returns the form's name in reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::CopyBinary => "COPY binary",
            Self::CopyCsv => "COPY csv",
            Self::Insert => "INSERT of many rows",
            Self::Prepared => "prepared INSERT, batched",
        }
    }

    /// Returns the default number of rows per statement, or between two Syncs.
    pub(crate) const fn batch_rows(self) -> usize {
        match self {
            Self::CopyBinary | Self::CopyCsv => 10_000,
            Self::Insert | Self::Prepared => 1_000,
        }
    }
}

/// The rows that are sent before waiting for a response.
pub(crate) struct Batch {
    pub(crate) rows: usize,
    /// COPY data split into messages, the text of an INSERT, or extended protocol messages.
    pub(crate) chunks: Vec<Bytes>,
}

impl Table {
    /// Returns the COPY or prepared INSERT statement for batches of this form. It is empty for [`IngestForm::Insert`],
    /// whose batches are complete statements.
    pub(crate) fn statement(&self, form: IngestForm, dialect: Dialect) -> String {
        let name = self.name;
        let list = self.column_list(dialect);
        match form {
            IngestForm::CopyBinary => format!("COPY {name} ({list}) FROM STDIN (FORMAT binary)"),
            IngestForm::CopyCsv => format!("COPY {name} ({list}) FROM STDIN (FORMAT csv)"),
            IngestForm::Insert => String::new(),
            IngestForm::Prepared => {
                let marks = (1..=self.columns.len() + 2).map(|n| format!("${n}")).collect::<Vec<_>>().join(", ");
                format!("INSERT INTO {name} ({list}) VALUES ({marks})")
            }
        }
    }

    /// Encodes rows as batches of at most `size` rows.
    pub(crate) fn encode_batches(&self, rows: &Rows, form: IngestForm, dialect: Dialect, size: usize) -> Vec<Batch> {
        let names: Vec<String> = (0..self.series.len()).map(|series| self.series_name(series, dialect)).collect();
        let firsts = (0..rows.len()).step_by(size);
        let encode_batch = |first: usize| {
            let range = first..rows.len().min(first + size);
            let some =
                range.clone().map(|at| rows.row(at)).map(|(series, ms, cells)| (names[series].as_str(), ms, cells));
            let pieces = match form {
                IngestForm::CopyBinary => self.encode_binary(some),
                IngestForm::CopyCsv => split_into_messages(&encode_csv(some)),
                IngestForm::Insert => vec![Bytes::from(self.encode_insert(some, dialect))],
                IngestForm::Prepared => vec![encode_prepared(some)],
            };
            Batch { rows: range.len(), chunks: pieces }
        };
        firsts.map(encode_batch).collect()
    }

    /// Returns the messages of a binary COPY of (series name, time, values).
    pub(crate) fn encode_binary<'a>(&self, rows: impl Iterator<Item = (&'a str, i64, &'a [Cell])>) -> Vec<Bytes> {
        // A message ends with the row that fills it.
        let start_piece = || Vec::with_capacity(COPY_MESSAGE_BYTES + COPY_MESSAGE_BYTES / 16);
        let mut pieces = Vec::new();
        let mut out = start_piece();
        out.put_slice(b"PGCOPY\n\xff\r\n\0");
        out.put_i32(0);
        out.put_i32(0);
        for (name, ms, cells) in rows {
            out.put_i16(cells.len() as i16 + 2);
            out.put_i32(name.len() as i32);
            out.put_slice(name.as_bytes());
            out.put_i32(8);
            out.put_i64(ms * 1_000 - POSTGRES_EPOCH_US);
            for (cell, (_, kind)) in cells.iter().zip(&self.columns) {
                put_binary(&mut out, *cell, *kind);
            }
            if out.len() >= COPY_MESSAGE_BYTES {
                pieces.push(std::mem::replace(&mut out, start_piece()).into());
            }
        }
        out.put_i16(-1);
        pieces.push(out.into());
        pieces
    }

    /// Returns one INSERT statement for the rows.
    pub(crate) fn encode_insert<'a>(
        &self,
        rows: impl Iterator<Item = (&'a str, i64, &'a [Cell])>,
        dialect: Dialect,
    ) -> String {
        let mut out = format!("INSERT INTO {} ({}) VALUES ", self.name, self.column_list(dialect));
        for (n, (name, ms, cells)) in rows.enumerate() {
            let comma = if n > 0 { "," } else { "" };
            let _ = write!(out, "{comma}('{name}','{}'", format_time(ms));
            for cell in cells {
                let _ = match cell {
                    Cell::Null => write!(out, ",NULL"),
                    Cell::Integer(value) => write!(out, ",{value}"),
                    Cell::Number(value) => write!(out, ",{value}"),
                };
            }
            out.push(')');
        }
        out
    }
}

fn put_binary(out: &mut Vec<u8>, cell: Cell, kind: ColumnType) {
    let (integer, number) = match cell {
        Cell::Null => {
            out.put_i32(-1);
            return;
        }
        Cell::Integer(value) => (value, value as f64),
        Cell::Number(value) => (value as i64, value),
    };
    out.put_i32(if matches!(kind, ColumnType::Bigint | ColumnType::Double) { 8 } else { 4 });
    match kind {
        ColumnType::Bigint | ColumnType::Text => out.put_i64(integer),
        ColumnType::Int => out.put_i32(integer as i32),
        ColumnType::Double => out.put_f64(number),
        ColumnType::Float => out.put_f32(number as f32),
    }
}

/// Encodes rows as `name,ts,values…` lines, for COPY and for other engines.
pub(crate) fn encode_csv<'a>(rows: impl Iterator<Item = (&'a str, i64, &'a [Cell])>) -> Bytes {
    let mut out = String::with_capacity(1 << 20);
    for (name, ms, cells) in rows {
        let _ = write!(out, "{name},{}", format_time(ms));
        for cell in cells {
            let _ = match cell {
                Cell::Null => write!(out, ","),
                Cell::Integer(value) => write!(out, ",{value}"),
                Cell::Number(value) => write!(out, ",{value}"),
            };
        }
        out.push('\n');
    }
    Bytes::from(out)
}

/// Encodes Bind and Execute for each row, followed by Sync. The unnamed statement must have been parsed already.
fn encode_prepared<'a>(rows: impl Iterator<Item = (&'a str, i64, &'a [Cell])>) -> Bytes {
    let mut out = Vec::with_capacity(1 << 18);
    let execute = raw::execute("", 0);
    for (name, ms, cells) in rows {
        put_bind(&mut out, name, ms, cells);
        out.extend_from_slice(&execute);
    }
    out.extend(raw::sync());
    Bytes::from(out)
}

/// Appends a Bind message for the unnamed statement, with all parameters as text.
fn put_bind(out: &mut Vec<u8>, name: &str, ms: i64, cells: &[Cell]) {
    let mut body = vec![0, 0, 0, 0];
    body.extend((cells.len() as u16 + 2).to_be_bytes());
    let mut put = |text: Option<&str>| {
        body.extend(text.map_or(-1, |text| text.len() as i32).to_be_bytes());
        body.extend(text.unwrap_or_default().as_bytes());
    };
    put(Some(name));
    put(Some(&format_time(ms)));
    for cell in cells {
        match cell {
            Cell::Null => put(None),
            Cell::Integer(value) => put(Some(&value.to_string())),
            Cell::Number(value) => put(Some(&value.to_string())),
        }
    }
    body.extend([0, 0]);
    out.extend(raw::message(b'B', &body));
}

/// Encodes rows in InfluxDB's line protocol, with times in milliseconds. A row without values gets no line.
pub(crate) fn line_protocol(table: &Table, rows: &Rows) -> Bytes {
    let heads: Vec<String> = (0..table.series.len()).map(|series| line_prefix(table, series)).collect();
    let mut out = String::with_capacity(rows.len() * 350);
    for (series, ms, cells) in rows.iter() {
        let values = cells.iter().zip(&table.columns).filter(|(cell, _)| **cell != Cell::Null);
        let mut sign = ' ';
        let start = out.len();
        out.push_str(&heads[series]);
        for (cell, (name, _)) in values {
            let _ = match cell {
                Cell::Integer(value) => write!(out, "{sign}{name}={value}i"),
                Cell::Number(value) => write!(out, "{sign}{name}={value}"),
                Cell::Null => Ok(()),
            };
            sign = ',';
        }
        if sign == ' ' {
            out.truncate(start);
        } else {
            let _ = writeln!(out, " {ms}");
        }
    }
    Bytes::from(out)
}

/// Returns the `measurement,tag=value,…` prefix of a series. The key appears as a tag exactly once.
fn line_prefix(table: &Table, series: usize) -> String {
    let series = &table.series[series];
    let mut head = format!("{},{}={}", table.name, table.key, series.name);
    for ((tag, _), value) in table.tags.iter().zip(&series.tags).filter(|((tag, _), _)| *tag != table.key) {
        let _ = write!(head, ",{tag}={value}");
    }
    head
}

fn split_into_messages(data: &Bytes) -> Vec<Bytes> {
    (0..data.len())
        .step_by(COPY_MESSAGE_BYTES)
        .map(|at| data.slice(at..data.len().min(at + COPY_MESSAGE_BYTES)))
        .collect()
}

/// Formats a time as `2016-01-01 00:00:00+00`, with milliseconds if they are not zero.
pub(crate) fn format_time(ms: i64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(ms).expect("the time is in range");
    format!("{}+00", time.naive_utc())
}

/// Writes rows as CSV, using the peers' series names.
pub(crate) fn write_csv(table: &Table, rows: &Rows, out: &mut impl std::io::Write) -> std::io::Result<()> {
    let named = rows.iter().map(|(series, ms, cells)| (table.series[series].name.as_str(), ms, cells));
    out.write_all(&encode_csv(named))
}

#[cfg(test)]
mod tests {
    use super::super::{RowSource, START_MS};
    use super::*;
    use crate::shapes::{Meters, Trucks};

    #[test]
    fn times_use_postgres_format() {
        assert_eq!(format_time(START_MS), "2016-01-01 00:00:00+00");
        assert_eq!(format_time(START_MS + 86_400_000 + 3_661_005), "2016-01-02 01:01:01.005+00");
        assert_eq!(format_time(START_MS + 365 * 86_400_000), "2016-12-31 00:00:00+00");
    }

    #[test]
    fn a_row_has_the_same_values_in_every_form() {
        let mut meters = Meters::new(2);
        let rows = meters.next(1).remove(0);
        let table = &meters.tables()[0];
        let (_, _, cells) = rows.row(1);
        let [Cell::Number(current), Cell::Integer(voltage), Cell::Number(phase)] = *cells else { panic!("{cells:?}") };
        let only =
            |form| table.encode_batches(&rows.pick(&[1]), form, Dialect::Marigraph, 10).remove(0).chunks.remove(0);
        assert_eq!(only(IngestForm::CopyCsv), format!("d1,2016-01-01 00:00:00+00,{current},{voltage},{phase}\n"));
        let insert = format!(
            "INSERT INTO meters (tbname, ts, current, voltage, phase) VALUES \
             ('d1','2016-01-01 00:00:00+00',{current},{voltage},{phase})"
        );
        assert_eq!(only(IngestForm::Insert), insert);
        let binary = only(IngestForm::CopyBinary);
        let row = [&[0, 5, 0, 0, 0, 2][..], b"d1", &[0, 0, 0, 8]].concat();
        assert_eq!(binary[19..19 + row.len()], row);
        assert!(binary.ends_with(&[&(phase as f32).to_be_bytes()[..], &[0xff, 0xff]].concat()));
        assert_eq!(&only(IngestForm::Prepared)[..1], b"B");
        let location = &table.series[1].tags;
        let line = format!(
            "meters,name=d1,groupid={},location={} current={current},voltage={voltage}i,phase={phase} {START_MS}\n",
            location[0], location[1]
        );
        assert_eq!(line_protocol(table, &rows.pick(&[1])), line);
    }

    #[test]
    fn null_is_omitted_in_line_protocol_and_empty_in_csv() {
        let trucks = Trucks::new(1);
        let table = &trucks.tables()[1];
        let mut rows = Rows::new(1, 3);
        rows.push(0, START_MS, &[Cell::Null, Cell::Number(12.0), Cell::Null]);
        rows.push(0, START_MS, &[Cell::Null, Cell::Null, Cell::Null]);
        let lines = String::from_utf8(line_protocol(table, &rows).to_vec()).expect("lines are text");
        assert_eq!(lines.lines().count(), 1);
        assert!(lines.ends_with(&format!(" current_load=12 {START_MS}\n")), "{lines}");
        let csv = table.encode_batches(&rows, IngestForm::CopyCsv, Dialect::Postgres, 1).remove(0).chunks.remove(0);
        assert_eq!(csv, "truck_0,2016-01-01 00:00:00+00,,12,\n");
    }
}
