//! Conditions on one column, which vgroups evaluate.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{ColumnId, TimeRange, Value};

/// The most values of a list that EXPLAIN shows.
const SHOWN_VALUES_MAX: usize = 16;

/// A condition on one column. NULL fails it, unless its test says otherwise.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "EncodedFilter", into = "EncodedFilter")]
pub struct ColumnFilter {
    /// The filtered column.
    pub column: ColumnId,
    /// The inclusive lower bound of a range.
    pub min: Option<Value>,
    /// The inclusive upper bound of a range.
    pub max: Option<Value>,
    /// The kind of condition.
    pub test: ValueTest,
}

/// The kind of comparison in a [`ColumnFilter`]. The inexact filters of a request allow only
/// `Range`, `Extreme` and `FoldedRange`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ValueTest {
    /// `min <= value <= max`.
    Range,
    /// A range of one value. Such conditions together give a key, which the vgroup may look up in an index.
    Indexed,
    /// `value IN (…)`.
    OneOf(ValueSet),
    /// `value NOT IN (…)`.
    NoneOf(Vec<Value>),
    /// `value IS NULL`.
    Null,
    /// NULL, or a time in none of these ranges.
    Outside(Vec<TimeRange>),
    /// NULL, or the greatest or least time among the rows that satisfy the conditions and agree in some columns. It is
    /// only an inexact filter.
    Extreme {
        /// Whether the greatest time is wanted.
        is_greatest: bool,
        /// The columns that form the groups. Their types pass [`crate::aggregate::supports_grouping`].
        keys: Vec<ColumnId>,
    },
    /// Like `Indexed` for several values.
    IndexedOneOf(ValueSet),
    /// A text that is in the range once its letters are lowercase, or that is not ASCII. It is only an inexact filter,
    /// for an index on `lower` or `upper`.
    FoldedRange,
}

/// Values of one type, in ascending order and without repetitions.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<Value>")]
pub struct ValueSet(Arc<[Value]>);

impl From<Vec<Value>> for ValueSet {
    fn from(mut values: Vec<Value>) -> Self {
        values.sort_by(|left, right| left.partial_cmp(right).unwrap_or(std::cmp::Ordering::Equal));
        values.dedup();
        Self(values.into())
    }
}

impl std::ops::Deref for ValueSet {
    type Target = [Value];

    fn deref(&self) -> &[Value] {
        &self.0
    }
}

impl fmt::Debug for ValueSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl ColumnFilter {
    /// Returns a filter without bounds.
    #[must_use]
    pub const fn new(column: ColumnId, test: ValueTest) -> Self {
        Self { column, min: None, max: None, test }
    }

    /// Returns a filter for an inclusive range.
    #[must_use]
    pub const fn between(column: ColumnId, min: Option<Value>, max: Option<Value>) -> Self {
        Self { column, min, max, test: ValueTest::Range }
    }

    /// Returns a filter for a range of signed integers or times.
    #[must_use]
    pub const fn within(column: ColumnId, range: TimeRange) -> Self {
        Self::between(column, Some(Value::Int(range.min)), Some(Value::Int(range.max)))
    }

    /// Returns the range of a filter whose bounds or values are signed integers or times.
    #[must_use]
    pub fn integer_range(&self) -> Option<TimeRange> {
        match (&self.min, &self.max) {
            (Some(Value::Int(min)), Some(Value::Int(max))) => Some(TimeRange { min: *min, max: *max }),
            (Some(Value::Int(min)), None) => Some(TimeRange { min: *min, max: i64::MAX }),
            (None, Some(Value::Int(max))) => Some(TimeRange { min: i64::MIN, max: *max }),
            _ => match self.list_values()? {
                [Value::Int(min), .., Value::Int(max)] => Some(TimeRange { min: *min, max: *max }),
                _ => None,
            },
        }
    }

    /// Returns whether NULL passes.
    #[must_use]
    pub const fn accepts_null(&self) -> bool {
        matches!(self.test, ValueTest::Null | ValueTest::Outside(_) | ValueTest::Extreme { .. })
    }

    /// Returns a filter for a list of values.
    #[must_use]
    pub fn one_of(column: ColumnId, values: Vec<Value>) -> Self {
        let values = ValueSet::from(values);
        match &*values {
            [value] => Self::equal_to(column, value),
            _ => Self::new(column, ValueTest::OneOf(values)),
        }
    }

    /// Returns the values that pass, in ascending order, if the filter lists them.
    #[must_use]
    pub fn list_values(&self) -> Option<&[Value]> {
        match &self.test {
            ValueTest::OneOf(values) | ValueTest::IndexedOneOf(values) => Some(values),
            ValueTest::Range | ValueTest::Indexed if self.min == self.max => {
                self.min.as_ref().map(std::slice::from_ref)
            }
            _ => None,
        }
    }

    /// Returns whether the vgroup may look the filter's values up in an index.
    #[must_use]
    pub const fn is_indexed(&self) -> bool {
        matches!(self.test, ValueTest::Indexed | ValueTest::IndexedOneOf(_))
    }

    /// Returns a filter for the range of one value.
    #[must_use]
    pub fn equal_to(column: ColumnId, value: &Value) -> Self {
        Self::between(column, Some(value.clone()), Some(value.clone()))
    }
}

/// Writes the condition without its column.
impl fmt::Display for ColumnFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.test {
            ValueTest::Range | ValueTest::Indexed => write!(f, "in [{:?}, {:?}]", self.min, self.max),
            ValueTest::OneOf(values) | ValueTest::IndexedOneOf(values) => match values.len() {
                ..=SHOWN_VALUES_MAX => write!(f, "is one of {values:?}"),
                count => write!(f, "is one of {count} values"),
            },
            ValueTest::FoldedRange => write!(f, "in [{:?}, {:?}] in any case", self.min, self.max),
            ValueTest::NoneOf(values) => write!(f, "is none of {values:?}"),
            ValueTest::Null => write!(f, "is null"),
            ValueTest::Outside(ranges) => write!(f, "is outside {ranges:?}"),
            ValueTest::Extreme { is_greatest, keys } => {
                write!(f, "is {} of each {keys:?}", if *is_greatest { "newest" } else { "oldest" })
            }
        }
    }
}

#[derive(Serialize, Deserialize)]
struct EncodedFilter(ColumnId, EncodedMinimum, Option<Value>);

/// The first two variants are encoded like the `Option` that 1.0.0 has in this place.
#[derive(Serialize, Deserialize)]
enum EncodedMinimum {
    None,
    Some(Value),
    WithTest(Option<Value>, ValueTest),
}

impl From<ColumnFilter> for EncodedFilter {
    fn from(ColumnFilter { column, min, max, test }: ColumnFilter) -> Self {
        match test {
            ValueTest::Range => Self(column, min.map_or(EncodedMinimum::None, EncodedMinimum::Some), max),
            test => Self(column, EncodedMinimum::WithTest(min, test), max),
        }
    }
}

impl From<EncodedFilter> for ColumnFilter {
    fn from(EncodedFilter(column, min, max): EncodedFilter) -> Self {
        match min {
            EncodedMinimum::None => Self::between(column, None, max),
            EncodedMinimum::Some(min) => Self::between(column, Some(min), max),
            EncodedMinimum::WithTest(min, test) => Self { column, min, max, test },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aggregate::AggregateOptions;

    fn encode(value: impl Serialize) -> Vec<u8> {
        postcard::to_vec(&value).unwrap()
    }

    #[test]
    fn requests_without_new_parts_keep_the_encoding_of_1_0() {
        for min in [None, Some(Value::Int(3))] {
            let column = ColumnId(2);
            let max = Some(Value::Int(9));
            assert_eq!(encode((column, &min, &max)), encode(ColumnFilter::between(column, min, max)));
        }
        for last_cache in [false, true] {
            assert_eq!(encode(last_cache), encode(AggregateOptions::with_last_cache(last_cache)));
        }
    }
}
