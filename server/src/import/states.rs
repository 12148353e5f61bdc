//! Finds the columns that hold a changing state, such as the quality of a reading. As a tag, such a column would turn a
//! corrected row into a second one.
//!
//! Values alone cannot tell a state from the names of devices that report in turn, so the column's name must fit too.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use super::profile::ColumnProfile;
use super::records::Record;

const STATE_WORDS: [&str; 12] = [
    "quality",
    "qualifier",
    "qc",
    "status",
    "state",
    "flag",
    "flags",
    "validity",
    "condition",
    "mode",
    "remark",
    "estimated",
];
const ROWS_MAX: usize = 1 << 20;

/// The evidence about the columns that are named like a state. All values are hashes.
#[derive(Default)]
pub(super) struct StateColumns {
    candidates: Vec<usize>,
    /// The value of each candidate in the first row of each series.
    first_values: HashMap<(usize, u64), u64>,
    changing: HashSet<usize>,
    /// The column `state`, as long as its values are codes such as TX.
    region: Option<usize>,
    /// The series and the time of each row.
    keys: HashSet<(u64, u64)>,
    /// Whether two rows can be told apart only by the candidates.
    are_needed: bool,
}

impl StateColumns {
    pub(super) fn new(names: &[String]) -> Self {
        let candidates = (0..names.len()).filter(|at| names[*at].split('_').any(|word| STATE_WORDS.contains(&word)));
        Self {
            candidates: candidates.collect(),
            region: names.iter().position(|name| name == "state"),
            ..Self::default()
        }
    }

    pub(super) fn add_record(&mut self, record: &Record, columns: &[ColumnProfile]) {
        if self.candidates.is_empty() || self.keys.len().max(self.first_values.len()) >= ROWS_MAX {
            return;
        }
        let hash = |is_included: &dyn Fn(usize) -> bool| {
            let mut hasher = DefaultHasher::new();
            (0..columns.len()).filter(|at| is_included(*at)).for_each(|at| record.field(at).hash(&mut hasher));
            hasher.finish()
        };
        let is_time = |at: usize| {
            columns[at].times_of_day > 0 || (columns[at].times > 0 && (columns[at].numbers == 0 || at == 0))
        };
        let series = hash(&|at| {
            !is_time(at)
                && !self.candidates.contains(&at)
                && (columns[at].numbers == 0 || columns[at].is_identifier || columns[at].has_numeric_code)
        });
        self.are_needed |= !self.keys.insert((series, hash(&is_time)));
        for &index in &self.candidates {
            let value = hash(&|at| at == index);
            let is_region =
                self.region == Some(index) && matches!(record.field(index).as_bytes(), [b'A'..=b'Z', b'A'..=b'Z']);
            self.region.take_if(|region| *region == index && !is_region);
            if *self.first_values.entry((index, series)).or_insert(value) != value {
                self.changing.insert(index);
            }
        }
    }

    pub(super) fn contains(&self, index: usize) -> bool {
        !self.are_needed && self.region != Some(index) && self.changing.contains(&index)
    }
}
