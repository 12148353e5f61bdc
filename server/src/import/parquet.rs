//! Reads a Parquet file as the CSV that COPY would write, so that it gets the same checks as any other import.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType as Arrow, FieldRef, Int64Type, Schema, TimeUnit};
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use model::quote::double_quote;
use model::{DataType, Result, error};
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use parquet::basic::{Compression, LogicalType, Type};
use parquet::errors::ParquetError;
use parquet::file::metadata::RowGroupMetaData;

use super::options::StatedColumn;
use super::partitions::Partition;

/// The size of the rows that are decoded at a time.
const BATCH_BYTES: i64 = 4 << 20;

/// The text of a Parquet file: a header, and a line for each row. A column of an unsupported type is empty.
pub(crate) struct ParquetText {
    pub(super) columns: Vec<StatedColumn>,
    pub(super) is_empty: bool,
    /// The number of the file's own columns.
    width: usize,
    batches: ParquetRecordBatchReader,
    /// The indexes of the INT96 columns, and their values in microseconds. Nanoseconds wrap around after the year 2262.
    wide_times: Option<(Vec<usize>, ParquetRecordBatchReader)>,
    /// The values of the partitions, and the line ending.
    line_end: String,
    unread: Cursor<String>,
}

impl ParquetText {
    pub(crate) fn open(file: File, partitions: &[Partition]) -> Result<Self> {
        let invalid = |fault| error!(BadCopyFileFormat, "the file is not Parquet, or is incomplete: {fault}");
        let footer = ArrowReaderMetadata::load(&file, ArrowReaderOptions::new()).map_err(invalid)?;
        let mut chunks = footer.metadata().row_groups().iter().flat_map(|group| group.columns());
        if chunks.any(|chunk| matches!(chunk.compression(), Compression::BROTLI(_) | Compression::LZO)) {
            return Err(error!(FeatureNotSupported, "Parquet files with Brotli or LZO compression cannot be imported")
                .with_hint("Write the file with Snappy, zstd, LZ4 or gzip."));
        }

        let mut columns = Vec::new();
        let mut names = Vec::new();
        let mut line_end = String::new();
        for (field, stored) in footer.schema().fields().iter().zip(footer.parquet_schema().root_schema().get_fields()) {
            let is_uuid = stored.get_basic_info().logical_type_ref() == Some(&LogicalType::Uuid);
            let data_type = if is_uuid { Some(DataType::Uuid) } else { convert_type(field.data_type()) };
            columns.push(StatedColumn {
                data_type: data_type.ok_or_else(|| field.data_type().to_string()),
                is_partition: false,
            });
            names.push(double_quote(field.name()));
        }
        let readable: Vec<usize> = (0..columns.len()).filter(|at| columns[*at].data_type.is_ok()).collect();

        // A partition that is not a column of the file becomes one, with the same value at the end of every line.
        for Partition { name, value, data_type } in partitions {
            if let Some(at) = footer.schema().fields().iter().position(|field| field.name() == name) {
                columns[at].is_partition = true;
            } else {
                columns.push(StatedColumn { data_type: Ok(*data_type), is_partition: true });
                names.push(double_quote(name));
                line_end += &format!(",{}", value.as_deref().map(double_quote).unwrap_or_default());
            }
        }

        Ok(Self {
            columns,
            is_empty: footer.metadata().file_metadata().num_rows() == 0,
            wide_times: open_wide_times(&file, &footer, &readable).map_err(invalid)?,
            width: footer.schema().fields().len(),
            batches: open_columns(file, footer, &readable).map_err(invalid)?,
            line_end: line_end + "\n",
            unread: Cursor::new(names.join(",") + "\n"),
        })
    }

    fn format_batch(&mut self, batch: &RecordBatch) -> io::Result<String> {
        let mut readable = format_columns(batch)?.into_iter();
        let mut columns: Vec<_> = self.columns[..self.width]
            .iter()
            .map(|column| column.data_type.is_ok().then(|| readable.next())?)
            .collect();
        if let Some((indexes, reader)) = &mut self.wide_times
            && let Some(batch) = reader.next()
        {
            for (at, micros) in indexes.iter().zip(format_columns(&batch.map_err(io::Error::other)?)?) {
                columns[*at] = columns[*at].as_ref().map(|nanos| replace_wrapped_times(nanos, &micros));
            }
        }
        let mut text = String::new();
        for row in 0..batch.num_rows() {
            for (column, stated) in columns.iter().zip(&self.columns) {
                match (
                    column.as_ref().filter(|array| array.is_valid(row)).map(|array| array.value(row)),
                    &stated.data_type,
                ) {
                    (None, _) => {}
                    (Some(hex), Ok(DataType::Uuid)) => {
                        text += &[2..10, 10..14, 14..18, 18..22, 22..34]
                            .map(|part| hex.get(part).unwrap_or_default())
                            .join("-")
                    }
                    (Some(value), Ok(DataType::Text)) => text += &double_quote(value),
                    (Some(value), _) => text += value,
                }
                text.push(',');
            }
            text.pop();
            text += &self.line_end;
        }
        Ok(text)
    }
}

impl Read for ParquetText {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.position() == self.unread.get_ref().len() as u64
            && let Some(batch) = self.batches.next()
        {
            self.unread = Cursor::new(self.format_batch(&batch.map_err(io::Error::other)?)?);
        }
        self.unread.read(buffer)
    }
}

fn open_columns(
    file: File,
    footer: ArrowReaderMetadata,
    columns: &[usize],
) -> Result<ParquetRecordBatchReader, ParquetError> {
    let mask = ProjectionMask::roots(footer.parquet_schema(), columns.iter().copied());
    let rows = footer.metadata().row_groups().iter().map(choose_batch_rows).min().unwrap_or(1);
    ParquetRecordBatchReaderBuilder::new_with_metadata(file, footer).with_projection(mask).with_batch_size(rows).build()
}

/// Batches with texts are short in any case, because the footer may not tell how often a long value repeats.
fn choose_batch_rows(group: &RowGroupMetaData) -> usize {
    let mut bytes = 1_i64;
    let mut rows_max = 1024;
    for chunk in group.columns() {
        let values = chunk.unencoded_byte_array_data_bytes().unwrap_or(chunk.uncompressed_size());
        bytes = bytes.saturating_add(values.max(chunk.num_values().saturating_mul(8)).max(0));
        if chunk.column_type() == Type::BYTE_ARRAY {
            rows_max = 32;
        }
    }
    (BATCH_BYTES.saturating_mul(group.num_rows().max(1)) / bytes).clamp(1, rows_max) as usize
}

fn open_wide_times(
    file: &File,
    footer: &ArrowReaderMetadata,
    readable: &[usize],
) -> Result<Option<(Vec<usize>, ParquetRecordBatchReader)>, ParquetError> {
    let stored = footer.parquet_schema();
    let leaves = (0..stored.num_columns()).filter(|leaf| stored.column(*leaf).physical_type() == Type::INT96);
    let columns: Vec<_> =
        leaves.map(|leaf| stored.get_column_root_idx(leaf)).filter(|at| readable.contains(at)).collect();
    if columns.is_empty() {
        return Ok(None);
    }
    let mut fields = footer.schema().fields().to_vec();
    columns.iter().for_each(|at| fields[*at] = with_microseconds(&fields[*at]));
    let options = ArrowReaderOptions::new().with_schema(Arc::new(Schema::new(fields)));
    let footer = ArrowReaderMetadata::try_new(Arc::clone(footer.metadata()), options)?;
    open_columns(file.try_clone()?, footer, &columns).map(|reader| Some((columns, reader)))
}

fn with_microseconds(field: &FieldRef) -> FieldRef {
    Arc::new(field.as_ref().clone().with_data_type(match field.data_type() {
        Arrow::List(element) | Arrow::LargeList(element) | Arrow::FixedSizeList(element, _) => {
            Arrow::List(with_microseconds(element))
        }
        Arrow::Timestamp(_, zone) => Arrow::Timestamp(TimeUnit::Microsecond, zone.clone()),
        _ => Arrow::Timestamp(TimeUnit::Microsecond, None),
    }))
}

/// Keeps the nanoseconds of each time, or list of times, whose dates are right.
fn replace_wrapped_times(nanos: &StringArray, micros: &StringArray) -> StringArray {
    fn list_dates(times: Option<&str>) -> impl Iterator<Item = &str> {
        times.unwrap_or_default().split(',').filter_map(|time| time.split('T').next())
    }
    nanos
        .iter()
        .zip(micros)
        .map(|(nanos, micros)| if list_dates(nanos).eq(list_dates(micros)) { nanos } else { micros })
        .collect()
}

fn format_columns(batch: &RecordBatch) -> io::Result<Vec<StringArray>> {
    let format = |(column, field): (_, &FieldRef)| {
        format_column(column)
            .map_err(|fault| io::Error::other(format!("column \"{}\" has an unsupported value: {fault}", field.name())))
    };
    batch.columns().iter().zip(batch.schema_ref().fields()).map(format).collect()
}

/// Intervals are missing, because the library drops their months.
fn convert_type(data_type: &Arrow) -> Option<DataType> {
    Some(match data_type {
        Arrow::Boolean => DataType::Bool,
        Arrow::Int8 | Arrow::UInt8 | Arrow::Int16 => DataType::SmallInt,
        Arrow::UInt16 | Arrow::Int32 => DataType::Int,
        Arrow::UInt32 | Arrow::Int64 => DataType::BigInt,
        Arrow::UInt64 => DataType::UBigInt,
        Arrow::Float16 | Arrow::Float32 => DataType::Float,
        Arrow::Float64 => DataType::Double,
        Arrow::Decimal32(digits, scale) | Arrow::Decimal64(digits, scale) | Arrow::Decimal128(digits, scale) => {
            DataType::Decimal(*digits, *scale)
        }
        Arrow::Timestamp(..) => DataType::Timestamp,
        Arrow::Date32 | Arrow::Date64 => DataType::Date,
        Arrow::Time32(_) | Arrow::Time64(_) => DataType::Time(None),
        Arrow::Binary | Arrow::LargeBinary | Arrow::BinaryView | Arrow::FixedSizeBinary(_) => DataType::BYTEA,
        Arrow::Null | Arrow::Utf8 | Arrow::LargeUtf8 | Arrow::Utf8View | Arrow::Duration(_) | Arrow::Decimal256(..) => {
            DataType::Text
        }
        Arrow::Dictionary(_, values) => convert_type(values)?,
        Arrow::List(element) | Arrow::LargeList(element) | Arrow::FixedSizeList(element, _)
            if !element.data_type().is_nested() =>
        {
            convert_type(element.data_type()).and(Some(DataType::Text))?
        }
        _ => return None,
    })
}

/// Returns the values in PostgreSQL's notation.
fn format_column(column: &ArrayRef) -> Result<StringArray, ArrowError> {
    let column = match column.data_type() {
        Arrow::Dictionary(_, values) => return format_column(&cast(column, values)?),
        Arrow::List(element) | Arrow::FixedSizeList(element, _) => {
            return format_column(&cast(column, &Arrow::LargeList(Arc::clone(element)))?);
        }
        Arrow::LargeList(_) => {
            return column.as_list::<i64>().iter().map(|list| list.as_ref().map(format_array).transpose()).collect();
        }
        Arrow::Timestamp(unit, Some(_)) => cast(column, &Arrow::Timestamp(*unit, Some("+00:00".into())))?,
        _ => Arc::clone(column),
    };
    let prefix = if convert_type(column.data_type()) == Some(DataType::BYTEA) { "\\x" } else { "" };
    let formatter = ArrayFormatter::try_new(&column, &FormatOptions::new())?;
    let nulls = column.logical_nulls();
    // DuckDB stores infinity as the largest number.
    let infinity = if *column.data_type() == Arrow::Date32 { i32::MAX.into() } else { i64::MAX };
    let ticks = matches!(column.data_type(), Arrow::Date32 | Arrow::Timestamp(..))
        .then(|| cast(&column, &Arrow::Int64))
        .transpose()?;
    let format = |row| match ticks.as_ref().map(|ticks| ticks.as_primitive::<Int64Type>().value(row)) {
        Some(ticks) if ticks == infinity => Ok("infinity".to_owned()),
        Some(ticks) if ticks == -infinity => Ok("-infinity".to_owned()),
        _ => formatter.value(row).try_to_string().map(|text| prefix.to_owned() + &text),
    };
    (0..column.len())
        .map(|row| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)).then(|| format(row)).transpose())
        .collect()
}

fn format_array(elements: &ArrayRef) -> Result<String, ArrowError> {
    let quote = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let elements: Vec<String> =
        format_column(elements)?.iter().map(|text| text.map_or("NULL".to_owned(), quote)).collect();
    Ok(format!("{{{}}}", elements.join(",")))
}
