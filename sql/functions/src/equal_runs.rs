//! Finds the runs of equal values in a column, such as the tags and table names that a scan repeats.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::compute::partition;
use datafusion::common::Result;

/// Adds the first row of each run of equal values to `starts`.
///
/// # Errors
///
/// If the values cannot be compared.
pub fn add_changes(values: &ArrayRef, starts: &mut Vec<u32>) -> Result<()> {
    let Some(texts) = values.as_string_opt::<i32>().filter(|texts| texts.null_count() == 0) else {
        starts.extend(partition(std::slice::from_ref(values))?.ranges().iter().map(|rows| rows.start as u32));
        return Ok(());
    };
    let mut row = 1;
    let mut step = 1;
    while row < texts.len() {
        let end = texts.len().min(row + step);
        if repeat_previous_text(texts, row..end) {
            (row, step) = (end, step * 2);
        } else if step > 1 {
            step = step.div_ceil(8);
        } else {
            starts.push(row as u32);
            row += 1;
        }
    }
    Ok(())
}

/// Returns whether all `rows` equal the row before them. Their bytes are then the same when shifted by one text.
fn repeat_previous_text(texts: &StringArray, rows: Range<usize>) -> bool {
    let offsets = &texts.value_offsets()[rows.start..=rows.end];
    let length = texts.value_length(rows.start - 1);
    let bytes = |shift: i32| &texts.value_data()[(offsets[0] - shift) as usize..(offsets[rows.len()] - shift) as usize];
    bytes(0) == bytes(length)
        && offsets.iter().zip(&offsets[1..]).fold(true, |are_equal, (start, end)| are_equal & (end - start == length))
}
