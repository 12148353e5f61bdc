//! Reads a Parquet file as the CSV that COPY would write, so that it gets the same checks as any other import.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType as Arrow, Field};
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use model::quote::double_quote;
use model::{DataType, Result, error};
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder};
use parquet::basic::{Compression, LogicalType};

/// The text of a Parquet file: a header, and a line for each row.
pub(crate) struct ParquetText {
    /// The types to propose for the columns.
    pub(super) types: Vec<DataType>,
    batches: ParquetRecordBatchReader,
    unread: Cursor<String>,
}

impl ParquetText {
    pub(crate) fn open(file: File) -> Result<Self> {
        let invalid = |fault| error!(BadCopyFileFormat, "the file is not Parquet, or is incomplete: {fault}");
        let builder = ParquetRecordBatchReaderBuilder::try_new(file).map_err(invalid)?;
        let mut chunks = builder.metadata().row_groups().iter().flat_map(|group| group.columns());
        if chunks.any(|chunk| matches!(chunk.compression(), Compression::BROTLI(_) | Compression::LZO)) {
            return Err(error!(FeatureNotSupported, "Parquet files with Brotli or LZO compression cannot be imported")
                .with_hint("Write the file with Snappy, zstd, LZ4 or gzip."));
        }
        let (mut types, mut names) = (Vec::new(), Vec::new());
        for (field, stored) in builder.schema().fields().iter().zip(builder.parquet_schema().root_schema().get_fields())
        {
            let is_uuid = stored.get_basic_info().logical_type_ref() == Some(&LogicalType::Uuid);
            types.push(if is_uuid {
                DataType::Uuid
            } else {
                convert_type(field.data_type()).ok_or_else(|| unsupported_type(field))?
            });
            names.push(double_quote(field.name()));
        }
        Ok(Self { types, batches: builder.build().map_err(invalid)?, unread: Cursor::new(names.join(",") + "\n") })
    }

    fn format_batch(&self, batch: &RecordBatch) -> Result<String, String> {
        let format = |(column, field): (_, &Arc<Field>)| {
            format_column(column)
                .map_err(|fault| format!("column \"{}\" has an unsupported value: {fault}", field.name()))
        };
        let columns =
            batch.columns().iter().zip(batch.schema_ref().fields()).map(format).collect::<Result<Vec<_>, _>>()?;
        let mut text = String::new();
        for row in 0..batch.num_rows() {
            for (column, data_type) in columns.iter().zip(&self.types) {
                match data_type {
                    _ if column.is_null(row) => {}
                    DataType::Uuid => text.push_str(column.value(row).trim_start_matches("\\x")),
                    DataType::Text => text.push_str(&double_quote(column.value(row))),
                    _ => text.push_str(column.value(row)),
                }
                text.push(',');
            }
            text.pop();
            text.push('\n');
        }
        Ok(text)
    }
}

impl Read for ParquetText {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.position() == self.unread.get_ref().len() as u64
            && let Some(batch) = self.batches.next()
        {
            self.unread = Cursor::new(self.format_batch(&batch.map_err(io::Error::other)?).map_err(io::Error::other)?);
        }
        self.unread.read(buffer)
    }
}

fn unsupported_type(field: &Field) -> model::Error {
    error!(
        FeatureNotSupported,
        "column \"{}\" has the type {}, which cannot be imported",
        field.name(),
        field.data_type()
    )
    .with_hint("Write it as text or JSON, or as separate columns.")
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
        Arrow::List(element) | Arrow::LargeList(element) if !element.data_type().is_nested() => {
            convert_type(element.data_type()).and(Some(DataType::Text))?
        }
        _ => return None,
    })
}

/// Returns the values in PostgreSQL's notation.
fn format_column(column: &ArrayRef) -> Result<StringArray, ArrowError> {
    let column = match column.data_type() {
        Arrow::Dictionary(_, values) => return format_column(&cast(column, values)?),
        Arrow::List(element) => return format_column(&cast(column, &Arrow::LargeList(Arc::clone(element)))?),
        Arrow::LargeList(_) => {
            return column.as_list::<i64>().iter().map(|list| list.as_ref().map(format_array).transpose()).collect();
        }
        Arrow::Timestamp(unit, Some(_)) => cast(column, &Arrow::Timestamp(*unit, Some("+00:00".into())))?,
        _ => Arc::clone(column),
    };
    let prefix = if convert_type(column.data_type()) == Some(DataType::BYTEA) { "\\x" } else { "" };
    let (formatter, nulls) = (ArrayFormatter::try_new(&column, &FormatOptions::new())?, column.logical_nulls());
    let format = |row| formatter.value(row).try_to_string().map(|text| prefix.to_owned() + &text);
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
