//! Converts the CSV rows of COPY to Parquet. A value that its Parquet type cannot hold exactly is an error.

use std::sync::Arc;

use arrow::array::{ArrayRef, BinaryArray, Int64Array, RecordBatch, StringArray, StringBuilder};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType as Arrow, Field, Schema, SchemaRef, TimeUnit};
use model::{DataType, Error, Precision, Result, error};
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::WriterProperties;
use tokio_postgres::Column;
use tokio_postgres::types::Type;

use super::TimeZone;
use crate::import::{Destination, RecordReader};

/// The amount of text that is converted at once.
const BATCH_BYTES: usize = 1 << 20;
/// The memory at which a row group ends.
const ROW_GROUP_BYTES: usize = 64 << 20;

/// Writes one Parquet file.
pub(super) struct ParquetFormatter {
    schema: SchemaRef,
    reader: RecordReader,
    columns: Vec<StringBuilder>,
    batch_bytes: usize,
    writer: ArrowWriter<Vec<u8>>,
}

/// Types without an exact counterpart, such as an unbounded `numeric`, stay text.
fn choose_type(column: &Column, stored: Option<(DataType, Precision)>) -> Arrow {
    let is_nano = stored == Some((DataType::Timestamp, Precision::Nano))
        || stored == Some((DataType::TimestampTz(None), Precision::Nano));
    let unit = if is_nano { TimeUnit::Nanosecond } else { TimeUnit::Microsecond };
    let modifier = column.type_modifier() - 4;
    match (column.type_().clone(), stored) {
        (_, Some((DataType::UBigInt, _))) => Arrow::UInt64,
        (Type::NUMERIC, _) if (1..=38).contains(&(modifier >> 16)) && modifier & 0xffff <= modifier >> 16 => {
            Arrow::Decimal128((modifier >> 16) as u8, modifier as i8)
        }
        (Type::BOOL, _) => Arrow::Boolean,
        (Type::INT2, _) => Arrow::Int16,
        (Type::INT4, _) => Arrow::Int32,
        (Type::INT8, _) => Arrow::Int64,
        (Type::FLOAT4, _) => Arrow::Float32,
        (Type::FLOAT8, _) => Arrow::Float64,
        (Type::DATE, _) => Arrow::Date32,
        (Type::TIMESTAMP, _) => Arrow::Timestamp(unit, None),
        (Type::TIMESTAMPTZ, _) => Arrow::Timestamp(unit, Some("UTC".into())),
        (Type::BYTEA, _) => Arrow::Binary,
        _ => Arrow::Utf8,
    }
}

impl ParquetFormatter {
    pub(super) fn new(columns: &[Column], table: Option<&Destination>) -> Result<Self> {
        let stored = |at: usize| Some((table?.columns[at].data_type, table?.limits?.precision));
        let fields = columns
            .iter()
            .enumerate()
            .map(|(at, column)| Field::new(column.name(), choose_type(column, stored(at)), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let properties = WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default())).build();
        Ok(Self {
            writer: ArrowWriter::try_new(Vec::new(), Arc::clone(&schema), Some(properties)).map_err(Error::internal)?,
            reader: RecordReader::new(encoding_rs::UTF_8, 1),
            columns: columns.iter().map(|_| StringBuilder::new()).collect(),
            batch_bytes: 0,
            schema,
        })
    }

    /// Adds a row, and appends any finished part of the file to `out`.
    pub(super) fn append_row(&mut self, row: &[u8], out: &mut Vec<u8>) -> Result<()> {
        self.reader.feed(row, false, |record| {
            for (at, column) in self.columns.iter_mut().enumerate() {
                column.append_option(Some(record.field(at)).filter(|text| !text.is_empty() || record.is_quoted(at)));
            }
            record
                .fault
                .map_or(Ok(()), |fault| Err(error!(FeatureNotSupported, "cannot convert a row to Parquet: {fault}")))
        })?;
        self.batch_bytes += row.len();
        if self.batch_bytes >= BATCH_BYTES {
            self.write_batch()?;
            out.append(self.writer.inner_mut());
        }
        Ok(())
    }

    fn write_batch(&mut self) -> Result<()> {
        let convert = |(texts, field): (&mut StringBuilder, &Arc<Field>)| {
            convert_column(&texts.finish(), field.data_type()).map_err(|fault| {
                error!(FeatureNotSupported, "Parquet cannot hold a value of column \"{}\": {fault}", field.name())
                    .with_hint("Cast the column to text in a --query, or export CSV.")
            })
        };
        let columns = self.columns.iter_mut().zip(self.schema.fields()).map(convert).collect::<Result<_>>()?;
        self.batch_bytes = 0;
        self.writer
            .write(&RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(Error::internal)?)
            .map_err(Error::internal)?;
        if self.writer.memory_size() >= ROW_GROUP_BYTES { self.writer.flush().map_err(Error::internal) } else { Ok(()) }
    }

    /// Returns the rest of the file.
    pub(super) fn finish(mut self) -> Result<Vec<u8>> {
        self.write_batch()?;
        self.writer.into_inner().map_err(Error::internal)
    }
}

fn convert_column(texts: &StringArray, data_type: &Arrow) -> Result<ArrayRef, String> {
    let values: ArrayRef = match data_type {
        Arrow::Timestamp(unit, _) => Arc::new(parse_all::<_, Int64Array>(texts, |text| parse_ticks(text, *unit))?),
        Arrow::Binary => Arc::new(parse_all::<_, BinaryArray>(texts, parse_bytes)?),
        _ => Arc::new(texts.clone()),
    };
    cast_with_options(&values, data_type, &CastOptions { safe: false, ..CastOptions::default() })
        .map_err(|fault| fault.to_string())
}

fn parse_all<T, A: FromIterator<Option<T>>>(
    texts: &StringArray,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<A, String> {
    texts.iter().map(|text| text.map(|text| parse(text).ok_or_else(|| text.to_owned())).transpose()).collect()
}

fn parse_ticks(text: &str, unit: TimeUnit) -> Option<i64> {
    let time = super::parse_time(text).ok().filter(|_| !text.ends_with("infinity"))?;
    let nanos = i128::from(time.epoch_seconds(TimeZone::UTC)) * 1_000_000_000 + i128::from(time.nanos);
    let tick = if unit == TimeUnit::Nanosecond { 1 } else { 1000 };
    i64::try_from(nanos / tick).ok().filter(|_| nanos % tick == 0)
}

fn parse_bytes(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.strip_prefix("\\x")?).ok()
}
