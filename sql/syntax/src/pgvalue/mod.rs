//! Values on their way to and from a PostgreSQL client: Arrow arrays to text and binary as PostgreSQL 15 prints them,
//! parameters to DataFusion's scalars, rows to COPY data.
//!
//! Pure: no sockets, no catalogs, no clock. Start reading at [`RowEncoder`] for results and [`decode`] for parameters.

mod abbreviations;
pub mod calendar;
mod copy_out;
mod decode;
mod decode_time;
mod encode;
mod fast;
mod fields;
mod interval;
pub mod json;
mod list;
mod number;
pub mod numeric;
mod record;
mod settings;
mod small;
#[cfg(test)]
mod tests;
mod ticks;
mod time;
mod zone;
mod zone_rule;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch};
use bytes::{BufMut, BytesMut};
use datafusion_common::ScalarValue;
use model::{Error, Result};

pub use copy_out::{CopyEncoder, CopyFormat, ForceQuote};
pub use decode::bytea;
pub use decode::decode;
pub use encode::{full_name, type_name};
pub use fields::{Fields, names_month};
pub use interval::{IntervalQualifier, IntervalSum, truncate_interval};
pub use settings::encoding_named;
pub use settings::{DateOrder, DateStyle, IntervalStyle, OidNames, ValueSettings, parse_date_style};
pub use ticks::{instant_nanos, nanos_of, timestamp, unit_nanos};
pub use zone::{TimeZone, ZoneOffset};
pub use zone_rule::ZoneRule;

use crate::pgtype::PgType;
use encode::{ColumnEncoder, Target};
use small::SmallColumns;

/// Writes the rows of one result: what each column is made of is decided once per batch, not per cell.
pub struct RowEncoder {
    columns: Vec<Target>,
}

/// The rows of one batch, ready to be written: made by [`RowEncoder::batch`].
pub struct BatchEncoder {
    columns: Vec<ColumnEncoder>,
    /// What a DataRow message is put together of.
    pieces: Vec<Piece>,
    /// Most bytes of a DataRow message of this batch, if every column knows it and it is not long.
    most: Option<usize>,
}

/// Cells that are written together.
enum Piece {
    /// Of one column, by its place.
    One(usize),
    Small(SmallColumns),
}

/// Longer rows are written cell by cell.
const ROW_MAX: usize = 16 << 10;
/// What a DataRow message has before its cells: kind, length, number of columns.
const ROW_HEAD: usize = 7;

impl RowEncoder {
    /// For rows of these columns: the type on the wire, and whether in binary format.
    #[must_use]
    pub fn new(columns: Vec<(PgType, bool)>, settings: Arc<ValueSettings>) -> Self {
        let target = |(pg_type, binary)| Target { pg_type, binary, settings: Arc::clone(&settings) };
        Self { columns: columns.into_iter().map(target).collect() }
    }

    /// Prepares one batch of as many columns.
    ///
    /// # Errors
    ///
    /// `InternalError` if the columns are others in number, or cannot be shown as the type on the wire.
    pub fn batch(&self, batch: &RecordBatch) -> Result<BatchEncoder> {
        if batch.num_columns() != self.columns.len() {
            return Err(Error::internal(format!(
                "a batch has {} columns, its description {}",
                batch.num_columns(),
                self.columns.len()
            )));
        }
        let pairs = batch.columns().iter().zip(&self.columns);
        let columns = pairs.map(|(array, target)| encode::column(array, target)).collect::<Result<Vec<_>>>()?;
        let most = columns.iter().map(ColumnEncoder::most).sum::<Option<usize>>();
        let pieces = if most.is_some() { pieces(&columns) } else { Vec::new() };
        Ok(BatchEncoder { columns, pieces, most: most.map(|most| most + ROW_HEAD).filter(|most| *most <= ROW_MAX) })
    }
}

/// The columns in their order, small whole numbers together.
fn pieces(columns: &[ColumnEncoder]) -> Vec<Piece> {
    let mut pieces = Vec::with_capacity(columns.len());
    let mut at = 0;
    while at < columns.len() {
        let small = SmallColumns::first_of(&columns[at..]);
        at += small.as_ref().map_or(1, SmallColumns::width);
        pieces.push(small.map_or(Piece::One(at - 1), Piece::Small));
    }
    pieces
}

impl BatchEncoder {
    /// Appends the body of a DataRow message: the number of columns, then each value with its length before it.
    ///
    /// # Errors
    ///
    /// `NumericValueOutOfRange` or `DatetimeFieldOverflow` if a value does not fit its type on the wire.
    pub fn data_row(&self, row: usize, out: &mut BytesMut) -> Result<()> {
        out.put_u16(self.columns.len() as u16);
        for column in &self.columns {
            column.put_sized(row, out)?;
        }
        Ok(())
    }

    /// Appends whole DataRow messages, kind and length in front, of the first of `rows` until `out` has `enough` bytes. How
    /// many rows that were: at least one, if there is one.
    ///
    /// # Errors
    ///
    /// As [`BatchEncoder::data_row`]; then `out` ends with the row before.
    pub fn data_rows(&self, rows: Range<usize>, enough: usize, out: &mut BytesMut) -> Result<usize> {
        let mut room = vec![0; self.most.map_or(0, |most| (most * rows.len()).min(2 * ROW_MAX))];
        let mut next = rows.start;
        while next < rows.end && (next == rows.start || out.len() < enough) {
            let many = self.short_rows(next..rows.end, &mut room, out);
            next += many;
            if many == 0 {
                self.long_row(next, out)?;
                next += 1;
            }
        }
        Ok(next - rows.start)
    }

    /// Appends a DataRow message cell by cell; nothing, if that fails.
    fn long_row(&self, row: usize, out: &mut BytesMut) -> Result<()> {
        let at = out.len();
        out.put_slice(&[b'D', 0, 0, 0, 0]);
        if let Err(error) = self.data_row(row, out) {
            out.truncate(at);
            return Err(error);
        }
        let length = (out.len() - at - 1) as u32;
        out[at + 1..at + 5].copy_from_slice(&length.to_be_bytes());
        Ok(())
    }

    /// Appends as many DataRow messages as are put together in `room`, up to a row with a cell that is not written there.
    /// How many.
    fn short_rows(&self, rows: Range<usize>, room: &mut [u8], out: &mut BytesMut) -> usize {
        let Some(most) = self.most else { return 0 };
        let (mut at, mut next) = (0, rows.start);
        'rows: while next < rows.end && room.len() - at >= most {
            let mut end = at + ROW_HEAD;
            for piece in &self.pieces {
                let written = match piece {
                    Piece::One(at) => self.columns[*at].write(next, &mut room[end..]),
                    Piece::Small(columns) => columns.write(next, &mut room[end..]),
                };
                let Some(length) = written else { break 'rows };
                end += length;
            }
            let head = &mut room[at..at + ROW_HEAD];
            head[0] = b'D';
            head[1..5].copy_from_slice(&((end - at - 1) as u32).to_be_bytes());
            head[5..].copy_from_slice(&(self.columns.len() as u16).to_be_bytes());
            (at, next) = (end, next + 1);
        }
        out.extend_from_slice(&room[..at]);
        next - rows.start
    }

    /// The columns, for other frames than DataRow.
    fn columns(&self) -> &[ColumnEncoder] {
        &self.columns
    }
}

/// The text of one value as a client would see it; None for NULL. For casts to text.
///
/// # Errors
///
/// `InternalError` if the array cannot be shown as `pg_type`.
pub fn text_of(array: &ArrayRef, row: usize, pg_type: PgType, settings: &Arc<ValueSettings>) -> Result<Option<String>> {
    let target = Target { pg_type, binary: false, settings: Arc::clone(settings) };
    let column = encode::column(&array.slice(row, 1), &target)?;
    if column.is_null(0) {
        return Ok(None);
    }
    let mut out = BytesMut::new();
    column.put(0, &mut out)?;
    String::from_utf8(out.to_vec()).map(Some).map_err(Error::internal)
}

/// The text of a scalar as a client would see it; None for NULL.
///
/// # Errors
///
/// As [`text_of`].
pub fn scalar_text(value: &ScalarValue, settings: &Arc<ValueSettings>) -> Result<Option<String>> {
    let array = value.to_array().map_err(Error::internal)?;
    text_of(&array, 0, PgType::of_arrow(array.data_type()), settings)
}
