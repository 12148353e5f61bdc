//! Copies the rows that a merge has selected into Arrow arrays.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StringArray, UInt32Array, new_null_array};
use arrow::buffer::{BooleanBuffer, Buffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::DataType as Arrow;

use crate::vnode::read::merge::{Item, MergedRows};
use crate::vnode::read::segment::{Cells, ScanColumn, Segment};
use crate::vnode::write::memtable::{as_type, if_any_set};

/// The minimum average length of consecutive row ranges for which a merge's output is copied range by range. Below it,
/// rows are copied one by one.
const SPAN_ROWS_MIN: usize = if cfg!(test) { 2 } else { 16 };

impl MergedRows {
    /// Calls `visit` for the merged rows in output order, passing an input batch (segment) and a range of rows in it.
    /// For a row with several versions, only the newest is passed.
    fn for_each_span(&self, mut visit: impl FnMut(&Segment, Range<usize>)) {
        for item in &self.items {
            match *item {
                Item::Span { segment, start, len } => {
                    visit(&self.segments[segment as usize], start as usize..(start + len) as usize);
                }
                Item::Merged { start, .. } => {
                    let (segment, row) = self.merged[start as usize];
                    visit(&self.segments[segment as usize], row as usize..row as usize + 1);
                }
            }
        }
    }

    /// Returns the series id of each row.
    pub(crate) fn sids(&self) -> Vec<u32> {
        let mut sids = Vec::with_capacity(self.rows);
        self.for_each_span(|segment, rows| sids.extend_from_slice(&segment.sids[rows]));
        sids
    }

    /// Returns the key of each row.
    pub(crate) fn keys(&self) -> Vec<i64> {
        let mut keys = Vec::with_capacity(self.rows);
        self.for_each_span(|segment, rows| keys.extend_from_slice(&segment.keys[rows]));
        keys
    }

    /// Returns the newest version of each row.
    pub(crate) fn versions(&self) -> Vec<u64> {
        let mut versions = Vec::with_capacity(self.rows);
        self.for_each_span(|segment, rows| versions.extend(rows.map(|row| segment.versions.get(row))));
        versions
    }

    /// Builds one output column for the merged rows. `at` is its index in the scan's column list, and `scan_column`
    /// gives its type. Cells that were never written are null in the values and set in the `absent` bitmap.
    pub(crate) fn column(&self, at: usize, scan_column: &ScanColumn) -> Cells {
        if let [Item::Span { segment, start, len }] = self.items[..] {
            let segment = &self.segments[segment as usize];
            let start = start as usize;
            let len = len as usize;
            match &segment.columns[at] {
                None => return all_absent(scan_column, len),
                Some(cells) if segment.is_in_row_order() => {
                    let absent = cells.absent.as_ref().and_then(|absent| if_any_set(absent.slice(start, len)));
                    return Cells { values: as_type(&cells.values.slice(start, len), &scan_column.arrow), absent };
                }
                Some(_) => {}
            }
        }
        let columns: Vec<Option<&Cells>> = self.segments.iter().map(|segment| segment.columns[at].as_ref()).collect();
        if self.rows == 0 || columns.iter().all(Option::is_none) {
            return all_absent(scan_column, self.rows);
        }
        if let Some(parts) = self.column_slices(at, scan_column) {
            let parts: Vec<&dyn Array> = parts.iter().map(|part| &**part).collect();
            let values = arrow::compute::concat(&parts).expect("all segments have the requested type");
            return Cells { values, absent: None };
        }
        if self.segments.iter().all(|segment| segment.complete) {
            let arrays: Vec<&dyn Array> = columns.iter().flatten().map(|cells| &*cells.values).collect();
            let indices = self.complete_cells.get_or_init(|| self.cell_positions(&columns));
            return Cells { values: interleave_as(&arrays, indices, &scan_column.arrow), absent: None };
        }
        let stored_type = columns.iter().flatten().next().map_or(&scan_column.arrow, |cells| cells.values.data_type());
        let nowhere = new_null_array(stored_type, 1);
        let mut arrays: Vec<&dyn Array> =
            columns.iter().map(|cells| cells.map_or(&*nowhere, |cells| &*cells.values)).collect();
        arrays.push(&*nowhere);
        let indices = self.cell_positions(&columns);
        let values = interleave_as(&arrays, &indices, &scan_column.arrow);
        let absent: BooleanBuffer = indices.iter().map(|(array, _)| *array == self.segments.len()).collect();
        Cells { values, absent: if_any_set(absent) }
    }

    /// Builds the values of a column so that they do not keep the whole array of a memtable chunk in memory.
    pub(crate) fn detached_column(&self, at: usize, scan_column: &ScanColumn) -> ArrayRef {
        let values = self.column(at, scan_column).values;
        if self.items.len() != 1 || !self.segments.iter().any(|segment| segment.shares_cells) {
            return values;
        }
        // A single array would not be copied.
        arrow::compute::concat(&[&*values, &*values.slice(0, 0)]).expect("both parts have one type")
    }

    /// Returns the scan's column number `at` as slices of the merge's input arrays, ready to be concatenated. Returns
    /// `None` if it must be copied row by row instead, for example because the slices would be very short or some cell
    /// was never written.
    fn column_slices(&self, at: usize, scan_column: &ScanColumn) -> Option<Vec<ArrayRef>> {
        if self.items.len() * SPAN_ROWS_MIN > self.rows {
            return None;
        }
        let part = |item: &Item| {
            let values = match *item {
                Item::Span { segment, start, len } => {
                    let segment = &self.segments[segment as usize];
                    let cells = segment.columns[at].as_ref().filter(|cells| cells.absent.is_none())?;
                    if segment.is_in_row_order() {
                        cells.values.slice(start as usize, len as usize)
                    } else {
                        let positions = (start..start + len).map(|row| segment.cell(row as usize) as u32);
                        arrow::compute::take(&cells.values, &UInt32Array::from_iter_values(positions), None).ok()?
                    }
                }
                Item::Merged { start, len } => {
                    let mut versions = self.merged[start as usize..(start + len) as usize].iter();
                    versions.find_map(|(segment, row)| {
                        let segment = &self.segments[*segment as usize];
                        let cells = segment.columns[at].as_ref()?;
                        let cell = segment.cell(*row as usize);
                        cells
                            .absent
                            .as_ref()
                            .is_none_or(|absent| !absent.value(cell))
                            .then(|| cells.values.slice(cell, 1))
                    })?
                }
            };
            Some(as_type(&values, &scan_column.arrow))
        };
        self.items.iter().map(part).collect()
    }

    /// Locates the values of one column. Returns an (input segment index, array index) pair for each merged row.
    /// `columns[i]` is that column in segment `i`. An unwritten cell gets the segment index `self.segments.len()`.
    fn cell_positions(&self, columns: &[Option<&Cells>]) -> Vec<(usize, usize)> {
        let find = |segment: u32, row: usize| {
            let cells = columns[segment as usize]?;
            let cell = self.segments[segment as usize].cell(row);
            let absent = cells.absent.as_ref().is_some_and(|absent| absent.value(cell));
            (!absent).then_some((segment as usize, cell))
        };
        let nowhere = (self.segments.len(), 0);
        let mut indices = Vec::with_capacity(self.rows);
        for item in &self.items {
            match *item {
                Item::Span { segment, start, len } => {
                    let rows = start as usize..(start + len) as usize;
                    indices.extend(rows.map(|row| find(segment, row).unwrap_or(nowhere)));
                }
                Item::Merged { start, len } => {
                    let versions = &self.merged[start as usize..(start + len) as usize];
                    let cell = versions.iter().find_map(|(segment, row)| find(*segment, *row as usize));
                    indices.push(cell.unwrap_or(nowhere));
                }
            }
        }
        indices
    }
}

/// Gathers the cells at the given (array, position) pairs, and converts them to `arrow_type`. The arrays may be
/// integers of different widths.
pub(super) fn interleave_as(arrays: &[&dyn Array], indices: &[(usize, usize)], arrow_type: &Arrow) -> ArrayRef {
    let is_like_first = |array: &&dyn Array| array.data_type() == arrays[0].data_type();
    if arrays.iter().all(is_like_first) {
        return as_type(&arrow::compute::interleave(arrays, indices).expect("the arrays have one type"), arrow_type);
    }
    // The cells of the first type and those of the other types are gathered separately, and then put back in order.
    let mut sources = [Vec::new(), Vec::new()];
    let mut cells = [Vec::new(), Vec::new()];
    let mut places = Vec::with_capacity(arrays.len());
    for array in arrays {
        let part = usize::from(is_like_first(array));
        places.push((part, sources[part].len()));
        sources[part].push(*array);
    }
    let mut order = Vec::with_capacity(indices.len());
    for (array, cell) in indices {
        let (part, source) = places[*array];
        order.push((part, cells[part].len()));
        cells[part].push((source, *cell));
    }
    let parts = [0, 1].map(|part| interleave_as(&sources[part], &cells[part], arrow_type));
    interleave_as(&[&*parts[0], &*parts[1]], &order, arrow_type)
}

fn all_absent(scan_column: &ScanColumn, rows: usize) -> Cells {
    Cells { values: new_null_array(&scan_column.arrow, rows), absent: Some(BooleanBuffer::new_set(rows)) }
}

/// Builds a column whose value depends only on the row's series, such as a tag. `sids` has each row's series id.
/// `values` is called once, without consecutive duplicates (`[7, 9]` for `[7, 7, 9]`), and its results are repeated to
/// match the rows.
pub(crate) fn per_series<E>(sids: &[u32], values: impl FnOnce(&[u32]) -> Result<ArrayRef, E>) -> Result<ArrayRef, E> {
    let runs = split_runs(sids);
    let runs = || runs.iter().copied();
    let distinct: Vec<u32> = runs().map(|run| run[0]).collect();
    let values = values(&distinct)?;
    if distinct.len() == sids.len() {
        return Ok(values);
    }
    if *values.data_type() == Arrow::Utf8
        && let Some(repeated) = repeat_texts(values.as_string(), runs().map(<[u32]>::len), sids.len())
    {
        return Ok(Arc::new(repeated));
    }
    let mut indices: Vec<u32> = Vec::with_capacity(sids.len());
    for (at, run) in runs().enumerate() {
        indices.extend(std::iter::repeat_n(at as u32, run.len()));
    }
    let indices = UInt32Array::from(indices);
    Ok(arrow::compute::take(&values, &indices, None).expect("every index refers to a distinct sid"))
}

/// Splits series ids into runs of equal ones, comparing whole vectors where it can.
fn split_runs(mut sids: &[u32]) -> Vec<&[u32]> {
    const CHUNK: usize = 16;
    let mut runs = Vec::new();
    while let Some(&first) = sids.first() {
        let whole = sids
            .as_chunks::<CHUNK>()
            .0
            .iter()
            .take_while(|chunk| chunk.iter().fold(0, |bits, sid| bits | (sid ^ first)) == 0)
            .count()
            * CHUNK;
        runs.extend(sids.split_off(..whole + sids[whole..].iter().take_while(|sid| **sid == first).count()));
    }
    runs
}

/// Repeats each text as often as its count says, giving `rows` values in total. Returns `None` if a text is NULL, or
/// the result is too large for one array.
fn repeat_texts(texts: &StringArray, counts: impl Iterator<Item = usize> + Clone, rows: usize) -> Option<StringArray> {
    if texts.null_count() > 0 {
        return None;
    }
    let length = |(text, count): (Option<&str>, usize)| text.map_or(0, str::len) * count;
    let bytes: usize = texts.iter().zip(counts.clone()).map(length).sum();
    i32::try_from(bytes).ok()?;
    let mut all = Vec::with_capacity(bytes);
    let mut offsets = Vec::with_capacity(rows + 1);
    offsets.push(0_i32);
    for (text, count) in texts.iter().zip(counts) {
        let text = text.unwrap_or("").as_bytes();
        let start = all.len();
        let end = start + text.len() * count;
        offsets.extend((1..count as i32 + 1).map(|times| start as i32 + text.len() as i32 * times));
        all.extend_from_slice(if count > 0 { text } else { &[] });
        // Fill by copying the bytes written so far, doubling the length each time.
        while all.len() < end {
            all.extend_from_within(start..start + (all.len() - start).min(end - all.len()));
        }
    }
    StringArray::try_new(OffsetBuffer::new(ScalarBuffer::from(offsets)), Buffer::from_vec(all), None).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn per_series(sids: &[u32], values: impl FnOnce(&[u32]) -> ArrayRef) -> ArrayRef {
        super::per_series(sids, |distinct| Ok::<_, ()>(values(distinct))).unwrap()
    }

    #[test]
    fn integers_of_different_widths_are_interleaved() {
        use arrow::array::{Int8Array, Int16Array, Int64Array};
        let tiny = Int8Array::from(vec![Some(-1), None]);
        let small = Int16Array::from(vec![300, 301]);
        let arrays: [&dyn Array; 4] = [&tiny, &Int64Array::from(vec![1 << 40]), &small, &Int8Array::from(vec![7])];
        let found = interleave_as(&arrays, &[(2, 1), (3, 0), (1, 0), (0, 1), (0, 0)], &Arrow::Int64);
        assert_eq!(found.as_primitive(), &Int64Array::from(vec![Some(301), Some(7), Some(1 << 40), None, Some(-1)]));
        assert_eq!(interleave_as(&arrays, &[(2, 0)], &Arrow::Int64).as_primitive(), &Int64Array::from(vec![300]));
    }

    #[test]
    fn texts_are_repeated() {
        let to_array = |texts: &[Option<&str>]| -> ArrayRef { Arc::new(StringArray::from(texts.to_vec())) };
        let sids = [4, 4, 4, 7, 9, 9];
        let repeated = per_series(&sids, |distinct| {
            assert_eq!(distinct, [4, 7, 9]);
            to_array(&[Some("a"), Some(""), Some("ccc")])
        });
        assert_eq!(&repeated, &to_array(&[Some("a"), Some("a"), Some("a"), Some(""), Some("ccc"), Some("ccc")]));
        let nulls = per_series(&sids, |_| to_array(&[Some("a"), None, Some("b")]));
        assert_eq!(&nulls, &to_array(&[Some("a"), Some("a"), Some("a"), None, Some("b"), Some("b")]));
        assert_eq!(per_series(&[], |_| to_array(&[])).len(), 0);
    }
}
