//! Converts values to and from the formats of PostgreSQL clients. Arrow arrays are encoded as text or binary exactly as
//! PostgreSQL 15 does, parameters are decoded to DataFusion scalars, and rows are encoded as COPY data.
//!
//! The module uses no sockets, catalogs or clocks. Start reading at [`RowEncoder`] for results and at [`decode`] for
//! parameters.

mod abbreviations;
pub mod calendar;
mod copy_out;
mod datetime_fields;
mod decode;
mod decode_time;
mod encode;
mod fast;
pub mod inet;
mod interval;
pub mod json;
mod list;
mod number;
pub mod numeric;
pub mod range;
mod record;
mod settings;
mod small_ints;
#[cfg(test)]
mod tests;
mod ticks;
mod time;
pub mod tzdata;
mod zone;
mod zone_rule;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, StringArray};
use bytes::{BufMut, BytesMut};
use datafusion_common::ScalarValue;
use model::{Error, Result};

pub use copy_out::{CopyEncoder, CopyFormat, ForceQuote};
pub use datetime_fields::{DateTimeFields, has_month_name};
pub use decode::decode;
pub use decode::parse_bytea;
pub use decode_time::parse_infinity;
pub use encode::{scalar_type_name, type_name};
pub use interval::{IntervalQualifier, IntervalSum, truncate_interval};
pub use settings::canonical_encoding;
pub use settings::{DateOrder, DateStyle, IntervalStyle, OidNames, ValueSettings, parse_date_style};
pub use ticks::{instant_nanos, nullable_instant_nanos, timestamp_scalar, unit_nanos};
pub use zone::{TimeZone, ZoneOffset};
pub use zone_rule::ZoneRule;

use crate::pgtype::PgType;
use encode::{ColumnEncoder, ColumnFormat};
use small_ints::SmallIntColumns;

/// Encodes the rows of one query result. The encoding of each column is chosen once per batch, not for every value.
pub struct RowEncoder {
    columns: Vec<ColumnFormat>,
}

/// An encoder for the rows of one batch, created by [`RowEncoder::prepare_batch`].
pub struct BatchEncoder {
    columns: Vec<ColumnEncoder>,
    /// The columns in the order in which the fast path writes a row. Adjacent columns of small integers form one entry,
    /// so that they are written in one step.
    groups: Vec<ColumnGroup>,
    /// An upper bound on the size of a DataRow message in this batch, in bytes. `None` if some column has no bound, or
    /// if rows may be too long for the fast path.
    max_row_bytes: Option<usize>,
}

/// One or more adjacent columns whose values are written together.
enum ColumnGroup {
    /// A single column, by its index.
    Single(usize),
    Small(SmallIntColumns),
}

/// The maximum size in bytes of a row that is assembled in a preallocated buffer. A batch whose rows may be longer is
/// encoded one value at a time, which is slower.
const FAST_ROW_BYTES_MAX: usize = 16 << 10;
/// The size of a DataRow header in bytes: the message type, the length and the number of columns.
const ROW_HEADER_BYTES: usize = 7;

impl RowEncoder {
    /// Creates an encoder for the given columns. Each has its PostgreSQL type and a flag that selects the binary
    /// format.
    #[must_use]
    pub fn new(columns: Vec<(PgType, bool)>, settings: Arc<ValueSettings>) -> Self {
        let target = |(pg_type, binary)| ColumnFormat { pg_type, binary, settings: Arc::clone(&settings) };
        Self { columns: columns.into_iter().map(target).collect() }
    }

    /// Prepares a batch for encoding. It must have the columns that the encoder was created for.
    ///
    /// # Errors
    ///
    /// `InternalError` if the number of columns differs, or if a column cannot be encoded as its PostgreSQL type.
    pub fn prepare_batch(&self, batch: &RecordBatch) -> Result<BatchEncoder> {
        if batch.num_columns() != self.columns.len() {
            return Err(Error::internal(format!(
                "result batch has {} columns, but its row description has {}",
                batch.num_columns(),
                self.columns.len()
            )));
        }
        let pairs = batch.columns().iter().zip(&self.columns);
        let columns = pairs.map(|(array, target)| encode::column_encoder(array, target)).collect::<Result<Vec<_>>>()?;
        let cell_bytes = columns.iter().map(ColumnEncoder::max_bytes).sum::<Option<usize>>();
        let pieces = if cell_bytes.is_some() { group_columns(&columns) } else { Vec::new() };
        Ok(BatchEncoder {
            columns,
            groups: pieces,
            max_row_bytes: cell_bytes
                .map(|cell_bytes| cell_bytes + ROW_HEADER_BYTES)
                .filter(|row_bytes| *row_bytes <= FAST_ROW_BYTES_MAX),
        })
    }
}

/// Groups the columns in order, combining adjacent columns of small integers.
fn group_columns(columns: &[ColumnEncoder]) -> Vec<ColumnGroup> {
    let mut pieces = Vec::with_capacity(columns.len());
    let mut at = 0;
    while at < columns.len() {
        let small = SmallIntColumns::from_leading(&columns[at..]);
        at += small.as_ref().map_or(1, SmallIntColumns::width);
        pieces.push(small.map_or(ColumnGroup::Single(at - 1), ColumnGroup::Small));
    }
    pieces
}

impl BatchEncoder {
    /// Appends the body of a DataRow message: the number of columns, then each value preceded by its length.
    ///
    /// # Errors
    ///
    /// `NumericValueOutOfRange` or `DatetimeFieldOverflow` if a value does not fit its PostgreSQL type.
    pub fn put_data_row(&self, row: usize, out: &mut BytesMut) -> Result<()> {
        out.put_u16(self.columns.len() as u16);
        for column in &self.columns {
            column.put_sized(row, out)?;
        }
        Ok(())
    }

    /// Appends complete DataRow messages for `rows`, in order, until `out` holds `enough` bytes. Returns the number of
    /// rows written, which is at least one unless `rows` is empty.
    ///
    /// # Errors
    ///
    /// The same as for [`BatchEncoder::put_data_row`]. `out` then ends with the previous row.
    pub fn put_data_rows(&self, rows: Range<usize>, enough: usize, out: &mut BytesMut) -> Result<usize> {
        let mut room =
            vec![0; self.max_row_bytes.map_or(0, |row_bytes| (row_bytes * rows.len()).min(2 * FAST_ROW_BYTES_MAX))];
        let mut next = rows.start;
        while next < rows.end && (next == rows.start || out.len() < enough) {
            let many = self.put_short_rows(next..rows.end, &mut room, out);
            next += many;
            if many == 0 {
                self.put_long_row(next, out)?;
                next += 1;
            }
        }
        Ok(next - rows.start)
    }

    /// Appends a DataRow message one value at a time. On an error, `out` is left unchanged.
    fn put_long_row(&self, row: usize, out: &mut BytesMut) -> Result<()> {
        let at = out.len();
        out.put_slice(&[b'D', 0, 0, 0, 0]);
        if let Err(error) = self.put_data_row(row, out) {
            out.truncate(at);
            return Err(error);
        }
        let length = (out.len() - at - 1) as u32;
        out[at + 1..at + 5].copy_from_slice(&length.to_be_bytes());
        Ok(())
    }

    /// Assembles as many DataRow messages as fit in the scratch buffer `room`, and appends them. Stops at a row with a
    /// value that the fast path cannot write. Returns the number of rows written.
    fn put_short_rows(&self, rows: Range<usize>, room: &mut [u8], out: &mut BytesMut) -> usize {
        let Some(row_bytes) = self.max_row_bytes else { return 0 };
        let mut at = 0;
        let mut next = rows.start;
        'rows: while next < rows.end && room.len() - at >= row_bytes {
            let mut end = at + ROW_HEADER_BYTES;
            for piece in &self.groups {
                let written = match piece {
                    ColumnGroup::Single(at) => self.columns[*at].write(next, &mut room[end..]),
                    ColumnGroup::Small(columns) => columns.write(next, &mut room[end..]),
                };
                let Some(length) = written else { break 'rows };
                end += length;
            }
            let head = &mut room[at..at + ROW_HEADER_BYTES];
            head[0] = b'D';
            head[1..5].copy_from_slice(&((end - at - 1) as u32).to_be_bytes());
            head[5..].copy_from_slice(&(self.columns.len() as u16).to_be_bytes());
            (at, next) = (end, next + 1);
        }
        out.extend_from_slice(&room[..at]);
        next - rows.start
    }

    /// Returns the column encoders, for message formats other than DataRow.
    fn columns(&self) -> &[ColumnEncoder] {
        &self.columns
    }
}

/// Returns the text of one value as a client would receive it, or `None` for NULL. Casts to text use this function.
///
/// # Errors
///
/// `InternalError` if the array cannot be encoded as `pg_type`.
pub fn value_text(
    array: &ArrayRef,
    row: usize,
    pg_type: PgType,
    settings: &Arc<ValueSettings>,
) -> Result<Option<String>> {
    Ok(column_text(&array.slice(row, 1), pg_type, settings)?.iter().flatten().next().map(str::to_owned))
}

/// Returns the text of each value in `array` as a client would receive it.
///
/// # Errors
///
/// The same as for [`value_text`].
pub fn column_text(array: &ArrayRef, pg_type: PgType, settings: &Arc<ValueSettings>) -> Result<StringArray> {
    let target = ColumnFormat { pg_type, binary: false, settings: Arc::clone(settings) };
    let column = encode::column_encoder(array, &target)?;
    let text = |row| {
        let mut out = BytesMut::new();
        column.put(row, &mut out)?;
        String::from_utf8(out.into()).map_err(Error::internal)
    };
    (0..array.len()).map(|row| (!column.is_null(row)).then(|| text(row)).transpose()).collect()
}

/// Returns the text of a scalar as a client would receive it, or `None` for NULL.
///
/// # Errors
///
/// The same as for [`value_text`].
pub fn scalar_text(value: &ScalarValue, settings: &Arc<ValueSettings>) -> Result<Option<String>> {
    let array = value.to_array().map_err(Error::internal)?;
    value_text(&array, 0, PgType::from_arrow(array.data_type()), settings)
}
