//! Pads the `char(n)` columns of a result, which are stored without trailing spaces.

use datafusion::arrow::array::RecordBatch;
use futures::StreamExt;
use model::{Error, Result};
use sql_functions::pg::resize_elements;
use syntax::pgtype::PgType;

use super::Rows;

/// The number by which a type modifier exceeds the length.
const MODIFIER_OFFSET: i32 = 4;
/// The most spaces that are added to one batch.
const BATCH_PADDING_BYTES: usize = 1 << 20;

impl Rows {
    /// Pads the values of `char(n)` and `char(n)[]` columns to n characters.
    #[must_use]
    pub fn with_padding(self) -> Self {
        let padded = self.columns.iter().enumerate().filter(|(_, column)| {
            !column.is_unpadded && [column.pg_type.oid, column.pg_type.element].contains(&PgType::BPCHAR.oid)
        });
        let widths: Vec<(usize, usize)> =
            padded.filter_map(|(at, column)| Some((at, (column.typmod - MODIFIER_OFFSET).try_into().ok()?))).collect();
        let Some(rows) = BATCH_PADDING_BYTES.checked_div(widths.iter().map(|(_, width)| width).sum()) else {
            return self;
        };
        let parts = self.stream.flat_map(move |batch| futures::stream::iter(split_batch(batch, rows.max(1))));
        Self { stream: parts.map(move |batch| pad_batch(batch?, &widths)).boxed(), ..self }
    }
}

fn split_batch(batch: Result<RecordBatch>, rows: usize) -> Vec<Result<RecordBatch>> {
    let Ok(batch) = batch else { return vec![batch] };
    (0..batch.num_rows())
        .step_by(rows)
        .map(|start| Ok(batch.slice(start, rows.min(batch.num_rows() - start))))
        .collect()
}

fn pad_batch(batch: RecordBatch, widths: &[(usize, usize)]) -> Result<RecordBatch> {
    let (schema, mut columns, _) = batch.into_parts();
    for &(at, width) in widths {
        columns[at] = resize_elements(&columns[at], width).map_err(Error::internal)?;
    }
    RecordBatch::try_new(schema, columns).map_err(Error::internal)
}
