//! Hands the values of adjacent rows of one group to an accumulator as a slice.

use arrow::array::{Array, BooleanArray, Float64Array};
use arrow::buffer::NullBuffer;

/// The length from which a run is summed in several lanes. Shorter ones are added in order, as in PostgreSQL.
pub(super) const LONG_RUN_ROWS: usize = 16;

/// Calls `add` with a group and some of its values, leaving out NULLs and the rows that fail `filter`.
pub(super) fn for_each_run(
    values: &Float64Array,
    groups: &[usize],
    filter: Option<&BooleanArray>,
    mut add: impl FnMut(usize, &[f64]),
) {
    let passed = filter.and_then(|filter| NullBuffer::union(Some(&filter.values().clone().into()), filter.nulls()));
    let valid = NullBuffer::union(values.nulls(), passed.as_ref());
    let mut selected = Vec::new();
    let mut start = 0;
    let valid = valid.filter(|valid| valid.null_count() > 0);
    while let Some(&group) = groups.get(start) {
        let run = &values.values()[start..][..count_leading(&groups[start..])];
        match &valid {
            None => add(group, run),
            Some(valid) if run.len() < LONG_RUN_ROWS => {
                (0..run.len()).filter(|row| valid.is_valid(start + row)).for_each(|row| add(group, &run[row..=row]))
            }
            Some(valid) => {
                selected.clear();
                let stretches = arrow::util::bit_iterator::BitSliceIterator::new(
                    valid.validity(),
                    valid.offset() + start,
                    run.len(),
                );
                stretches.for_each(|(from, to)| selected.extend_from_slice(&run[from..to]));
                add(group, &selected);
            }
        }
        start += run.len();
    }
}

/// Returns the length of the first run, or 1 if that is short. Rows in random order then cost no mispredicted branch.
#[inline]
fn count_leading(groups: &[usize]) -> usize {
    const CHUNK: usize = 8;
    let is_same = |chunk: &&[usize; CHUNK]| chunk.iter().fold(0, |bits, group| bits | (group ^ groups[0])) == 0;
    match groups.as_chunks::<CHUNK>().0.iter().take_while(is_same).count() * CHUNK {
        0 => 1,
        whole => whole + groups[whole..].iter().take_while(|group| **group == groups[0]).count(),
    }
}
