//! Writes a result in the JSON format of TDengine's REST interface.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{
    DataType, TimeUnit, TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType,
    TimestampSecondType,
};
use chrono::SecondsFormat;
use model::Result;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::pgvalue::TimeZone;

use crate::http::response::{ResponseWriter, TextRows};

/// The length that is reported for text without a declared one: TDengine's maximum.
const UNLIMITED_LENGTH: i32 = 65_517;

/// The options of a request that shape its rows.
#[derive(Clone, Copy)]
pub(super) struct RowFormat {
    pub(super) zone: TimeZone,
    /// Whether a row is an object with the names of its columns, rather than an array.
    pub(super) as_objects: bool,
}

impl RowFormat {
    /// Writes a whole result, and returns the number of its rows.
    pub(super) async fn send_rows(self, mut result: TextRows, output: &mut ResponseWriter) -> Result<u64> {
        let columns = result.rows.columns.clone();
        let described = columns
            .iter()
            .zip(result.rows.schema.fields())
            .map(|(column, field)| describe_column(column, field.data_type()));
        output.put(r#"{"code":0,"column_meta":"#);
        output.put_json(&described.collect::<Vec<_>>());
        output.put(r#","data":["#);
        let mut sent = 0;
        let (open, close) = if self.as_objects { ("{", "}") } else { ("[", "]") };
        while let Some((slice, texts)) = result.read_slice().await? {
            for row in 0..slice.num_rows() {
                output.put(if sent == 0 { "" } else { "," });
                output.put(open);
                for (index, (column, text)) in columns.iter().zip(&texts).enumerate() {
                    output.put(if index == 0 { "" } else { "," });
                    if self.as_objects {
                        output.put_json(&column.name);
                        output.put(":");
                    }
                    match text.is_valid(row) {
                        true if column.has_literal_scale => output.put(text.value(row)),
                        true => self.put_value(column.pg_type, (slice.column(index), row), text.value(row), output),
                        false => output.put("null"),
                    }
                }
                output.put(close);
                sent += 1;
                output.flush_if_full().await?;
            }
        }
        output.put(&format!(r#"],"rows":{sent}}}"#));
        Ok(sent)
    }

    /// Writes a value that is not NULL, given also in PostgreSQL's text format.
    fn put_value(self, pg_type: PgType, (values, row): (&ArrayRef, usize), text: &str, output: &mut ResponseWriter) {
        match values.data_type() {
            DataType::Timestamp(unit, _) if !text.ends_with("infinity") => {
                output.put_json(&self.format_time(values, row, *unit).as_deref().unwrap_or(text))
            }
            DataType::Boolean => output.put_json(&values.as_boolean().value(row)),
            // JSON has neither NaN nor Infinity.
            float if float.is_floating() => output.put(if text.ends_with(char::is_numeric) { text } else { "null" }),
            integer if integer.is_integer() && !pg_type.name.starts_with("reg") => output.put(text),
            _ if pg_type == PgType::BYTEA => output.put_json(&text.trim_start_matches("\\x")),
            _ if is_json(pg_type) && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok() => output.put(text),
            _ => output.put_json(&text),
        }
    }

    fn format_time(self, values: &ArrayRef, row: usize, unit: TimeUnit) -> Option<String> {
        let (time, digits) = match unit {
            TimeUnit::Second => {
                (values.as_primitive::<TimestampSecondType>().value_as_datetime(row), SecondsFormat::Millis)
            }
            TimeUnit::Millisecond => {
                (values.as_primitive::<TimestampMillisecondType>().value_as_datetime(row), SecondsFormat::Millis)
            }
            TimeUnit::Microsecond => {
                (values.as_primitive::<TimestampMicrosecondType>().value_as_datetime(row), SecondsFormat::Micros)
            }
            TimeUnit::Nanosecond => {
                (values.as_primitive::<TimestampNanosecondType>().value_as_datetime(row), SecondsFormat::Nanos)
            }
        };
        let mut time = time?.and_utc();
        if let DataType::Timestamp(_, None) = values.data_type() {
            time = chrono::DateTime::from_timestamp(
                self.zone.local_to_epoch(time.timestamp()),
                time.timestamp_subsec_nanos(),
            )?;
        }
        Some(time.with_timezone(&self.zone).to_rfc3339_opts(digits, true))
    }
}

fn is_json(pg_type: PgType) -> bool {
    pg_type == PgType::JSON || pg_type == PgType::JSONB
}

/// Returns the name of a column, and the name and the length of its type in TDengine.
fn describe_column<'a>(column: &'a OutputColumn, data_type: &DataType) -> (&'a str, String, i32) {
    // The modifier of a length counts a header of four bytes.
    let declared = if column.typmod > 4 && column.pg_type.len < 0 { column.typmod - 4 } else { UNLIMITED_LENGTH };
    let (name, length) = match data_type {
        _ if column.pg_type.name.starts_with("reg") => ("VARCHAR", declared),
        _ if column.has_literal_scale => ("DOUBLE", 8),
        DataType::Timestamp(..) => ("TIMESTAMP", 8),
        DataType::Boolean => ("BOOL", 1),
        DataType::Int8 => ("TINYINT", 1),
        DataType::Int16 => ("SMALLINT", 2),
        DataType::Int32 => ("INT", 4),
        DataType::Int64 => ("BIGINT", 8),
        DataType::UInt8 => ("TINYINT UNSIGNED", 1),
        DataType::UInt16 => ("SMALLINT UNSIGNED", 2),
        DataType::UInt32 => ("INT UNSIGNED", 4),
        DataType::UInt64 => ("BIGINT UNSIGNED", 8),
        DataType::Float32 => ("FLOAT", 4),
        DataType::Float64 => ("DOUBLE", 8),
        DataType::Decimal128(digits, scale) => {
            return (&column.name, format!("DECIMAL({digits},{scale})"), if *digits <= 18 { 8 } else { 16 });
        }
        _ if column.pg_type == PgType::BYTEA => ("VARBINARY", declared),
        _ if is_json(column.pg_type) => ("JSON", 4095),
        _ => ("VARCHAR", declared),
    };
    (&column.name, name.to_owned(), length)
}
