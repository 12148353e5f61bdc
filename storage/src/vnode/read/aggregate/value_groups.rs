//! Subdivides the groups of series and time windows by the values of columns, one column after the other. A value
//! is hashed once for each entry of a block's dictionary, not for each row.

use std::hash::BuildHasher;
use std::sync::Arc;

use arrow::array::{ArrayBuilder, ArrayRef, AsArray, BinaryBuilder, Int64Array, StringArray, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::datatypes::DataType as Arrow;
use hashbrown::HashTable;
use model::Value;
use model::fast_hash::{FastHashState, FastMap};

use crate::codec::CodedTexts;
use crate::halt::Halt;
use crate::vnode::read::aggregate::groups::GroupSpan;
use crate::vnode::values;
use crate::vnode::write::memtable::as_type;

/// The values of the key columns in some rows.
pub(crate) enum RowKeys<'a> {
    /// All rows have these values.
    Constant(&'a [&'a Value]),
    Each(&'a [CodedTexts]),
}

/// The groups after the division by one column.
#[derive(Default)]
struct KeyColumn {
    values: BinaryBuilder,
    /// The position of each text in `values`. Without the texts themselves, the table stays in the CPU's cache.
    positions: HashTable<u32>,
    hasher: FastHashState,
    null_position: Option<u32>,
    longest_value: usize,
    /// For each group, the group that it was divided from and the position of its value.
    groups: Vec<(u32, u32)>,
    /// The first group of each value. It is often the only one, and is found without hashing.
    first_groups: Vec<u32>,
    /// The positions in `groups` of all other groups.
    other_groups: FastMap<(u32, u32), u32>,
}

/// The result of the latest lookup of a dictionary entry.
#[derive(Clone, Copy)]
struct EntryLookup {
    parent: u32,
    value: u32,
    group: u32,
}

impl KeyColumn {
    /// Replaces the group of each row with its subgroup.
    fn subdivide(&mut self, texts: &CodedTexts, rows: &[u32], groups: &mut [u32]) {
        let mut lookups: Vec<Option<EntryLookup>> = vec![None; texts.count_entries()];
        for (row, group) in rows.iter().zip(groups) {
            let code = texts.code(*row as usize);
            let parent = *group;
            *group = match lookups[code] {
                Some(lookup) if lookup.parent == parent => lookup.group,
                earlier => {
                    let value = earlier.map_or_else(|| self.intern_value(texts.entry(code)), |lookup| lookup.value);
                    let group = self.intern_group(parent, value);
                    lookups[code] = Some(EntryLookup { parent, value, group });
                    group
                }
            };
        }
    }

    /// Does the same for rows that all have `value`.
    fn subdivide_by_constant(&mut self, value: &Value, groups: &mut [u32]) {
        let number = if let Value::Bool(flag) = value { Some(i64::from(*flag)) } else { values::int(value) }
            .map(i64::to_le_bytes);
        let value = self.intern_value(if let Value::Text(text) = value {
            Some(text.as_bytes())
        } else {
            number.as_ref().map(|bytes| &bytes[..])
        });
        for equal in groups.chunk_by_mut(|one, next| one == next) {
            equal.fill(self.intern_group(equal[0], value));
        }
    }

    fn intern_value(&mut self, text: Option<&[u8]>) -> u32 {
        let next = self.values.len() as u32;
        let position = match text {
            None => *self.null_position.get_or_insert(next),
            Some(text) => {
                let offsets = self.values.offsets_slice();
                let bytes = self.values.values_slice();
                let read = |at: &u32| &bytes[offsets[*at as usize] as usize..offsets[*at as usize + 1] as usize];
                let hash = |text: &[u8]| self.hasher.hash_one(text);
                *self.positions.entry(hash(text), |at| read(at) == text, |at| hash(read(at))).or_insert(next).get()
            }
        };
        if position == next {
            self.longest_value = self.longest_value.max(text.map_or(0, <[u8]>::len));
            self.values.append_option(text);
        }
        position
    }

    fn intern_group(&mut self, parent: u32, value: u32) -> u32 {
        let next = self.groups.len() as u32;
        let group = match self.first_groups.get(value as usize) {
            Some(&first) if self.groups[first as usize].0 == parent => first,
            Some(_) => *self.other_groups.entry((parent, value)).or_insert(next),
            None => {
                self.first_groups.push(next);
                next
            }
        };
        if group == next {
            self.groups.push((parent, value));
        }
        group
    }
}

/// The groups of an aggregation with key columns.
pub(super) struct ValueGroups {
    keys: Vec<KeyColumn>,
    /// A counter for each group, for sorting. All are zero between batches.
    counters: Vec<u32>,
}

impl ValueGroups {
    pub(super) fn new(keys: usize) -> Self {
        Self { keys: (0..keys).map(|_| KeyColumn::default()).collect(), counters: Vec::new() }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.keys.len());
    }

    /// Replaces the group of each row with its subgroup. Constant keys need no `rows`.
    pub(super) fn subdivide(&mut self, keys: &RowKeys<'_>, rows: &[u32], groups: &mut [u32]) {
        match keys {
            _ if groups.is_empty() => {}
            RowKeys::Constant(values) => {
                self.keys.iter_mut().zip(*values).for_each(|(key, value)| key.subdivide_by_constant(value, groups))
            }
            RowKeys::Each(texts) => {
                self.keys.iter_mut().zip(*texts).for_each(|(key, texts)| key.subdivide(texts, rows, groups))
            }
        }
    }

    /// Returns `spans` with the subgroups for constant keys.
    pub(super) fn relabel(&mut self, spans: &[GroupSpan], keys: &[&Value]) -> Vec<GroupSpan> {
        let mut groups: Vec<u32> = spans.iter().map(|span| span.group).collect();
        self.subdivide(&RowKeys::Constant(keys), &[], &mut groups);
        spans.iter().zip(groups).map(|(span, group)| GroupSpan { group, ..*span }).collect()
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
        let mut rows = Vec::new();
        let mut groups = Vec::new();
        for span in spans {
            match mask.map(|mask| mask.slice(span.start as usize, span.rows().len())) {
                Some(mask) => rows.extend(mask.set_indices().map(|row| span.start + row as u32)),
                None => rows.extend(span.start..span.end),
            }
            groups.resize(rows.len(), span.group);
        }
        self.subdivide(&RowKeys::Each(texts), &rows, &mut groups);
        self.sort_by_group(&rows, &groups)
    }

    /// A counting sort that visits only the groups that occur.
    fn sort_by_group(&mut self, rows: &[u32], groups: &[u32]) -> (UInt32Array, Vec<GroupSpan>) {
        self.counters.resize(self.len(), 0);
        let counters = &mut self.counters[..];
        let mut spans = Vec::new();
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

    /// Removes all groups. Returns the group of series and window that each was divided from, and the bytes of each
    /// key.
    pub(super) fn emit(&mut self) -> (Vec<u32>, Vec<ArrayRef>) {
        let (mut groups, mut columns): (Vec<u32>, Vec<ArrayRef>) = ((0..self.len() as u32).collect(), Vec::new());
        for key in self.keys.iter_mut().rev() {
            let mut key = std::mem::take(key);
            let (parents, values): (Vec<u32>, Vec<u32>) =
                groups.iter().map(|group| key.groups[*group as usize]).unzip();

            columns.insert(
                0,
                take(&key.values.finish(), &UInt32Array::from(values), None).expect("each group has a value"),
            );
            groups = parents;
        }
        (groups, columns)
    }
}

/// Converts the bytes that [`ValueGroups::emit`] returns for a key to its type.
pub(super) fn decode_key(bytes: &ArrayRef, arrow_type: &Arrow) -> Result<ArrayRef, Halt> {
    let bytes = bytes.as_binary::<i32>();
    if *arrow_type == Arrow::Utf8 {
        let texts = StringArray::try_from_binary(bytes.clone())
            .map_err(|_| Halt::corrupt("a stored text is not valid UTF-8"))?;
        return Ok(Arc::new(texts));
    }
    let numbers: Int64Array = bytes.iter().map(|value| Some(i64::from_le_bytes(*value?.first_chunk()?))).collect();
    Ok(as_type(&(Arc::new(numbers) as ArrayRef), arrow_type))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn each_text_appears_once_in_a_batch() {
        let mut groups = ValueGroups::new(1);
        // Each character is the text of one row, and a hyphen is NULL.
        let mut group = |rows: &str| -> String {
            let texts: StringArray = rows.chars().map(|text| (text != '-').then(|| text.to_string())).collect();
            let span = GroupSpan { group: 0, start: 0, end: rows.len() as u32 };
            groups.regroup(&[span], None, &[CodedTexts::from_array(&texts)]);
            decode_key(&groups.emit().1[0], &Arrow::Utf8)
                .unwrap()
                .as_string::<i32>()
                .iter()
                .map(|text| text.unwrap_or("-"))
                .collect()
        };
        assert_eq!(group("ab-ab-"), "ab-");
        assert_eq!(group("abca"), "abc");
        assert_eq!(group("aa------"), "a-");
        assert_eq!(group("aa"), "a");
    }
}
