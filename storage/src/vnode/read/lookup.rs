//! Answers a request for which indexes have proposed only a few rows, by reading each of them directly.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::buffer::BooleanBuffer;
use model::scan::{Order, Output, RowsRequest};
use model::{ColumnId, DataType, TimeRange};

use crate::halt::Halt;
use crate::vnode::read::filter;
use crate::vnode::read::key_set::KeySet;
use crate::vnode::read::scan::{ScanInput, batch};
use crate::vnode::read::segment::{ScanColumn, ScanSpec};
use crate::vnode::read::versions::{RowVersions, StoredVersion};

/// Returns the whole result of a request, or `None` if that needs a scan. The rows must also have one of `keys`.
pub(super) fn read_few_rows(
    input: &ScanInput,
    request: &RowsRequest,
    keys: Option<&KeySet>,
) -> Result<Option<RecordBatch>, Halt> {
    let (Some(row_ids), Some(sid)) = (&input.few_rows, input.series.single()) else { return Ok(None) };
    // Only a scan fetches cold rows in large requests.
    if input.view.runs.cold_keys.overlaps(TimeRange::covering(row_ids.iter().copied()))
        || request.output.iter().any(|output| !matches!(output, Output::Column(_)))
    {
        return Ok(None);
    }

    let outputs =
        request.output.iter().filter_map(|output| if let Output::Column(id) = output { Some(*id) } else { None });
    let key_columns = keys.map_or(&[][..], |keys| &keys.columns);
    let tested = request.conditions.iter().map(|condition| condition.column);
    let ids = outputs.clone().chain(tested).chain(key_columns.iter().map(|column| column.id));
    let columns = ids.map(|id| describe_column(request, id)).collect();
    let spec = ScanSpec { columns, series: input.series.clone(), range: request.range, tombstones: input.tombstones() };
    let places: Vec<_> = row_ids.iter().filter(|id| request.range.contains(**id)).map(|id| (sid, *id)).collect();
    let versions = RowVersions::find(&input.view, &input.overlay.chunks, &places, spec)?;

    // An index only proposes, so the merged values are tested.
    let mut rows: Vec<_> = versions.list_rows().collect();
    if let Some(keys) = keys.filter(|_| !rows.is_empty()) {
        let arrays = keys.columns.iter().map(|column| versions.gather(&rows, column));
        let Some(arrays) = arrays.collect::<Result<Option<Vec<_>>, _>>()? else { return Ok(None) };
        retain_rows(&mut rows, &keys.mask(&arrays));
    }
    for condition in &request.conditions {
        if !rows.is_empty() {
            let column = describe_column(request, condition.column);
            let Some(values) = versions.gather(&rows, &column)? else { return Ok(None) };
            retain_rows(&mut rows, &filter::mask(condition, &values, column.data_type));
        }
    }

    if request.order == Order::TimeDescending {
        rows.reverse();
    }
    rows.truncate(request.limit.unwrap_or(usize::MAX));
    if rows.is_empty() {
        return Ok(Some(RecordBatch::new_empty(request.schema())));
    }
    let read_output = |id: ColumnId| match id {
        ColumnId::KEY => Ok(Some(Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row[0].place.1))) as _)),
        id => versions.gather(&rows, &describe_column(request, id)),
    };
    let columns = outputs.map(read_output).collect::<Result<Option<Vec<ArrayRef>>, Halt>>()?;
    Ok(columns.map(|columns| batch(&request.schema(), columns, rows.len())))
}

/// A column that the relation lacks is NULL in every row.
fn describe_column(request: &RowsRequest, id: ColumnId) -> ScanColumn {
    let data_type = request.relation.column_by_id(id).map_or(DataType::BigInt, |column| column.data_type);
    ScanColumn::new(id, data_type, request.precision)
}

fn retain_rows(rows: &mut Vec<&[StoredVersion]>, mask: &BooleanBuffer) {
    let mut bits = mask.iter();
    rows.retain(|_| bits.next() == Some(true));
}
