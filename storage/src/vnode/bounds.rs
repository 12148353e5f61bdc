//! The bounds of the rows that a plain table has in one run or memtable batch. Row ids do not tell a row's time, so
//! these decide what a scan can skip.

use std::collections::BTreeMap;

use arrow::array::{Array, AsArray, Int64Array};
use arrow::datatypes::{DataType as Arrow, Int64Type};
use model::chunk::{HASH_SHIFT, chunk_of};
use model::write::WriteColumn;
use model::{ColumnId, DataType, TimeRange};
use serde::{Deserialize, Serialize};

use crate::block::Header;
use crate::vnode::write::memtable::as_type;

/// The ranges of the ids, times and signed integers of some row versions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RowBounds {
    pub(crate) rows: u64,
    pub(crate) ids: TimeRange,
    /// The low bits of the ids. The runs of a chunk interleave, but share no row unless these overlap.
    pub(crate) numbers: TimeRange,
    /// The range and the number of the values of each column that has any.
    columns: BTreeMap<ColumnId, (TimeRange, u64)>,
}

impl Default for RowBounds {
    fn default() -> Self {
        Self { rows: 0, ids: TimeRange::NONE, numbers: TimeRange::NONE, columns: BTreeMap::new() }
    }
}

impl RowBounds {
    /// Returns whether columns of this type have bounds.
    pub(crate) const fn supports(data_type: DataType) -> bool {
        data_type.is_timestamp()
            || matches!(
                data_type,
                DataType::Date | DataType::TinyInt | DataType::SmallInt | DataType::Int | DataType::BigInt
            )
    }

    /// Returns the bounds of written rows for each of their chunks.
    pub(crate) fn measure_chunks(ids: &[i64], columns: &[WriteColumn]) -> Vec<Self> {
        let columns: Vec<_> = columns.iter().filter_map(|column| Some((column.id, read_integers(column)?))).collect();
        let mut chunks = BTreeMap::<u32, Self>::new();
        let mut rows = 0..0;
        for ids in ids.chunk_by(|one, next| chunk_of(*one) == chunk_of(*next)) {
            let bounds = chunks.entry(chunk_of(ids[0])).or_default();
            rows = rows.end..rows.end + ids.len();
            bounds.add_ids(ids);
            for (id, values) in &columns {
                let valid = rows.clone().filter(|row| values.is_valid(*row));
                bounds.add_values(*id, TimeRange::covering(valid.clone().map(|row| values.value(row))), valid.count());
            }
        }
        chunks.into_values().collect()
    }

    pub(crate) fn add_block(&mut self, ids: &[i64], header: &Header) {
        self.add_ids(ids);
        for column in &header.columns {
            if let Some((range, count)) = column.statistics.integer_bounds() {
                self.add_values(column.id, range, count);
            }
        }
    }

    fn add_ids(&mut self, ids: &[i64]) {
        self.rows += ids.len() as u64;
        self.ids = self.ids.hull(TimeRange::covering(ids.iter().copied()));
        self.numbers = self.numbers.hull(TimeRange::covering(ids.iter().map(|id| id & ((1 << HASH_SHIFT) - 1))));
    }

    fn add_values(&mut self, column: ColumnId, range: TimeRange, count: usize) {
        let known = self.columns.entry(column).or_insert((TimeRange::NONE, 0));
        *known = (known.0.hull(range), known.1 + count as u64);
    }

    /// Returns the range of the values of a supported column.
    pub(crate) fn values(&self, column: ColumnId) -> TimeRange {
        self.columns.get(&column).map_or(TimeRange::NONE, |(range, _)| *range)
    }

    /// Returns whether every row version has a value in a column.
    pub(crate) fn is_complete(&self, column: ColumnId) -> bool {
        self.columns.get(&column).is_some_and(|(_, count)| *count == self.rows)
    }
}

/// Returns the values of a column that has bounds, with NULL for the absent cells.
pub(crate) fn read_integers(column: &WriteColumn) -> Option<Int64Array> {
    RowBounds::supports(column.data_type)
        .then(|| as_type(&column.present_values(), &Arrow::Int64).as_primitive::<Int64Type>().clone())
}
