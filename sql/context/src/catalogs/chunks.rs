//! Lists the chunks that users see: the chunk intervals that have rows.
//!
//! Storage has chunks of its own, which can hold rows of several intervals, such as chunk 0. Only those are read.

use std::collections::BTreeMap;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use futures::TryStreamExt;
use model::chunk::{ChunkSummary, LAST_CHUNK, chunk_ids, micros_to_units};
use model::scan::{ColumnFilter, Order, RowsRequest, ScanRequest};
use model::schema::Column;
use model::write::Overlay;
use model::{ColumnId, DataPlane, Error, Result, Suid, TimeRange, VgroupId};

use crate::plain_table::PlainTable;

/// The schema in the names of chunks.
pub const CHUNK_SCHEMA: &str = "_timescaledb_internal";

/// Stands for the uncommitted rows, whose ids follow those of the last chunk.
const UNCOMMITTED: ChunkSummary = ChunkSummary {
    number: LAST_CHUNK + 1,
    values: TimeRange::ALL,
    is_complete: false,
    rows: 0,
    bytes: 0,
    is_cold: false,
    is_flushed: false,
};

/// The rows of one chunk interval in one vgroup.
pub struct Chunk {
    /// The name, without the schema.
    pub name: String,
    /// Whether all rows have left the memtable.
    pub is_flushed: bool,
    /// The number of intervals since 1970, or since 0.
    pub(super) number: i64,
    pub(super) vgroup: VgroupId,
    pub(super) rows: u64,
    pub(super) bytes: u64,
    pub(super) is_cold: bool,
}

/// Returns the chunks in which each vgroup stores a table, with the bounds of the column `time`.
pub async fn fetch_stored_chunks(
    plane: &dyn DataPlane,
    table: &PlainTable,
    time: ColumnId,
) -> Result<Vec<(VgroupId, ChunkSummary)>> {
    let mut chunks = Vec::new();
    for vgroup in table.list_vgroups(plane) {
        let batches: Vec<_> =
            plane.scan(vgroup, ScanRequest::Chunks(table.relation.suid, time)).await?.try_collect().await?;
        chunks.extend(ChunkSummary::decode(&batches).into_iter().map(|chunk| (vgroup, chunk)));
    }
    Ok(chunks)
}

/// Returns the table of a chunk and its plain name, given its name with or without the schema.
#[must_use]
pub fn parse_chunk_name(text: &str) -> Option<(Suid, String)> {
    let mut parts = super::names::parse_ident(text)?;
    let name = parts.pop().filter(|_| parts.is_empty() || parts == [CHUNK_SCHEMA])?;
    Some((Suid(name.strip_prefix("_hyper_")?.split('_').next()?.parse().ok()?), name))
}

/// Lists the chunks of one hypertable or continuous aggregate.
pub struct ChunkLister<'a> {
    plane: &'a dyn DataPlane,
    table: &'a PlainTable,
    time: &'a Column,
    /// The chunk interval in the unit of the time column. Without one, all rows are in one chunk.
    width: Option<i64>,
    overlay: Overlay,
}

impl<'a> ChunkLister<'a> {
    /// Returns `None` if the table has no time column. `overlay` has the changes of the transaction.
    #[must_use]
    pub fn new(plane: &'a dyn DataPlane, table: &'a PlainTable, overlay: Overlay) -> Option<Self> {
        let time = table.relation.time_column()?;
        let width = table.relation.chunk_interval().map(|interval| match time.data_type.is_integer() {
            true => interval,
            false => micros_to_units(interval, time.data_type, table.precision()),
        });
        Some(Self { plane, table, time, width, overlay })
    }

    /// Returns the chunks that have rows within `times`, the oldest first.
    pub async fn list(&self, times: TimeRange) -> Result<Vec<Chunk>> {
        let mut stored_chunks = fetch_stored_chunks(self.plane, self.table, self.time.id).await?;
        if !self.overlay.is_empty() {
            stored_chunks.extend(self.table.list_vgroups(self.plane).into_iter().map(|vgroup| (vgroup, UNCOMMITTED)));
        }
        stored_chunks.retain(|(_, stored)| !stored.values.intersect(times).is_empty());

        let mut chunks = BTreeMap::new();
        for (vgroup, stored) in stored_chunks {
            let counts = self.count_rows(vgroup, stored, times).await?;
            // The intervals share the size by their numbers of rows.
            let mut rows_left = counts.values().sum::<u64>();
            let mut bytes_left = stored.bytes;
            for (number, rows) in counts {
                let bytes = (u128::from(bytes_left) * u128::from(rows) / u128::from(rows_left.max(1))) as u64;
                (rows_left, bytes_left) = (rows_left - rows, bytes_left - bytes);
                let chunk = chunks.entry((number, vgroup)).or_insert_with(|| self.new_chunk(number, vgroup));
                chunk.rows += rows;
                chunk.bytes += bytes;
                chunk.is_cold |= stored.is_cold;
                chunk.is_flushed &= stored.is_flushed;
            }
        }
        Ok(chunks.into_values().collect())
    }

    /// Finds a chunk by its name without the schema.
    pub async fn find(&self, name: &str) -> Result<Option<Chunk>> {
        let number = name.rsplit('_').nth(1).and_then(|number| number.replace('m', "-").parse::<i64>().ok());
        let times = number.zip(self.width).map_or(TimeRange::ALL, |(number, width)| {
            let min = number.saturating_mul(width);
            TimeRange { min, max: min.saturating_add(width - 1) }
        });
        Ok(self.list(times).await?.into_iter().find(|chunk| chunk.name == name))
    }

    fn new_chunk(&self, number: i64, vgroup: VgroupId) -> Chunk {
        let relation = &self.table.relation;
        let shard = if relation.is_sharded() { format!("_{vgroup}") } else { String::new() };
        let name = format!("_hyper_{}{shard}_{number}_chunk", relation.suid.0).replace('-', "m");
        Chunk { name, is_flushed: true, number, vgroup, rows: 0, bytes: 0, is_cold: false }
    }

    fn find_number(&self, time: i64) -> i64 {
        self.width.map_or(0, |width| time.div_euclid(width))
    }

    /// Returns the number of rows that a stored chunk has in each interval.
    async fn count_rows(&self, vgroup: VgroupId, stored: ChunkSummary, times: TimeRange) -> Result<BTreeMap<i64, u64>> {
        let values = stored.values.intersect(times);
        let [first, last] = [values.min, values.max].map(|time| self.find_number(time));
        if stored.is_cold {
            // The object store may be down, or have lost the chunk that is to be dropped.
            let numbers: Vec<_> = (first..=last).take(stored.rows as usize).collect();
            return Ok(numbers.iter().map(|number| (*number, stored.rows / numbers.len() as u64)).collect());
        }

        let request = self.table.request_rows(&[self.time.id], self.overlay.clone());
        let mut request = RowsRequest { range: chunk_ids(stored.number), ..request };
        let is_signed = !self.time.data_type.arrow(self.table.precision()).is_unsigned_integer();
        request.conditions.extend(is_signed.then(|| ColumnFilter::within(self.time.id, values)));
        // The summary counts deleted rows too, so one row must show that the chunk is not empty.
        let is_one_interval = is_signed && first == last && values == stored.values;
        if is_one_interval {
            (request.order, request.limit) = (Order::TimeAscending, Some(1));
        }

        let mut counts = BTreeMap::new();
        let mut batches = self.plane.scan(vgroup, ScanRequest::Rows(request)).await?;
        while let Some(batch) = batches.try_next().await? {
            if is_one_interval && batch.num_rows() > 0 {
                return Ok(BTreeMap::from([(first, stored.rows)]));
            }
            let column = cast(batch.column(0), &DataType::Int64).map_err(Error::internal)?;
            for time in column.as_primitive::<Int64Type>().iter().flatten().filter(|time| times.contains(*time)) {
                *counts.entry(self.find_number(time)).or_default() += 1;
            }
        }
        Ok(counts)
    }
}
