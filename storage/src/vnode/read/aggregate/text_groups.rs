//! Subdivides the groups of series and time windows by the values of text columns, one column after the other. A value
//! is hashed once for each entry of a block's dictionary, not for each row.

use std::sync::Arc;

use arrow::array::{ArrayRef, BinaryArray, StringArray, UInt32Array};
use arrow::buffer::BooleanBuffer;
use indexmap::IndexSet;
use model::fast_hash::FastHashState;

use crate::codec::CodedTexts;
use crate::halt::Halt;
use crate::vnode::read::aggregate::groups::GroupSpan;

/// Stands for NULL among the positions in [`TextKey::values`].
const NULL_VALUE: u32 = u32::MAX;

/// The groups after the division by one column.
#[derive(Default)]
struct TextKey {
    values: IndexSet<Box<[u8]>, FastHashState>,
    longest_value: usize,
    /// For each group, the group that it was divided from and the position of its value.
    groups: IndexSet<(u32, u32), FastHashState>,
}

/// The result of the latest lookup of a dictionary entry.
#[derive(Clone, Copy)]
struct EntryLookup {
    parent: u32,
    value: u32,
    group: u32,
}

impl TextKey {
    /// Replaces the group of each row with its subgroup.
    fn subdivide(&mut self, texts: &CodedTexts, rows: &[u32], groups: &mut [u32]) {
        let mut lookups: Vec<Option<EntryLookup>> = vec![None; texts.count_entries()];
        for (row, group) in rows.iter().zip(groups) {
            let (code, parent) = (texts.code(*row as usize), *group);
            *group = match lookups[code] {
                Some(lookup) if lookup.parent == parent => lookup.group,
                earlier => {
                    let value = earlier.map_or_else(|| self.intern_value(texts.entry(code)), |lookup| lookup.value);
                    let group = self.groups.insert_full((parent, value)).0 as u32;
                    lookups[code] = Some(EntryLookup { parent, value, group });
                    group
                }
            };
        }
    }

    fn intern_value(&mut self, text: Option<&[u8]>) -> u32 {
        let Some(text) = text else { return NULL_VALUE };
        self.longest_value = self.longest_value.max(text.len());
        self.values.get_index_of(text).unwrap_or_else(|| self.values.insert_full(text.into()).0) as u32
    }
}

/// The groups of an aggregation with text keys.
pub(super) struct TextGroups {
    keys: Vec<TextKey>,
    /// A counter for each group, for sorting. All are zero between batches.
    counters: Vec<u32>,
}

impl TextGroups {
    /// Returns `None` if there are no text keys.
    pub(super) fn new(keys: usize) -> Option<Self> {
        (keys > 0).then(|| Self { keys: (0..keys).map(|_| TextKey::default()).collect(), counters: Vec::new() })
    }

    pub(super) fn len(&self) -> usize {
        self.keys.last().map_or(0, |key| key.groups.len())
    }

    /// Returns an upper bound for the size of the keys of all groups.
    pub(super) fn estimate_bytes(&self) -> usize {
        self.len() * self.keys.iter().map(|key| key.longest_value).sum::<usize>()
    }

    /// Assigns the rows of `spans` that are in `mask` to their subgroups. `texts` has the values of each key. Returns
    /// the rows sorted by subgroup, and the span of each subgroup in that order.
    pub(super) fn regroup(
        &mut self,
        spans: &[GroupSpan],
        mask: Option<&BooleanBuffer>,
        texts: &[CodedTexts],
    ) -> (UInt32Array, Vec<GroupSpan>) {
        let (mut rows, mut groups) = (Vec::new(), Vec::new());
        for span in spans {
            match mask.map(|mask| mask.slice(span.start as usize, span.rows().len())) {
                Some(mask) => rows.extend(mask.set_indices().map(|row| span.start + row as u32)),
                None => rows.extend(span.start..span.end),
            }
            groups.resize(rows.len(), span.group);
        }
        self.keys.iter_mut().zip(texts).for_each(|(key, texts)| key.subdivide(texts, &rows, &mut groups));
        self.sort_by_group(&rows, &groups)
    }

    /// A counting sort that visits only the groups that occur.
    fn sort_by_group(&mut self, rows: &[u32], groups: &[u32]) -> (UInt32Array, Vec<GroupSpan>) {
        self.counters.resize(self.len(), 0);
        let (counters, mut spans) = (&mut self.counters[..], Vec::new());
        for &group in groups {
            if counters[group as usize] == 0 {
                spans.push(GroupSpan { group, start: 0, end: 0 });
            }
            counters[group as usize] += 1;
        }
        let mut end = 0;
        for span in &mut spans {
            span.start = end;
            end += std::mem::replace(&mut counters[span.group as usize], span.start);
            span.end = end;
        }
        let mut sorted = vec![0; rows.len()];
        for (row, group) in rows.iter().zip(groups) {
            let position = &mut counters[*group as usize];
            sorted[*position as usize] = *row;
            *position += 1;
        }
        spans.iter().for_each(|span| counters[span.group as usize] = 0);
        (sorted.into(), spans)
    }

    /// Removes all groups. Returns the group of series and window that each was divided from, and a column for each key.
    pub(super) fn emit(&mut self) -> Result<(Vec<u32>, Vec<ArrayRef>), Halt> {
        let (mut groups, mut columns): (Vec<u32>, Vec<ArrayRef>) = ((0..self.len() as u32).collect(), Vec::new());
        for key in self.keys.iter_mut().rev().map(std::mem::take) {
            let (parents, values): (Vec<u32>, Vec<u32>) =
                groups.iter().map(|group| key.groups[*group as usize]).unzip();
            let bytes: BinaryArray = values.iter().map(|value| key.values.get_index(*value as usize)).collect();
            let texts =
                StringArray::try_from_binary(bytes).map_err(|_| Halt::corrupt("a stored text is not valid UTF-8"))?;
            columns.insert(0, Arc::new(texts));
            groups = parents;
        }
        Ok((groups, columns))
    }
}
