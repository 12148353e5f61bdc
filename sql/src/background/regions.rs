//! Groups the changes of a round into regions, each of which takes one query.

use std::collections::BTreeSet;

use model::schema::Relation;
use model::watch::TableChange;
use model::{ColumnId, DataType, Precision, TimeRange, Value};
use sqlparser::ast::{BinaryOperator, Expr};

use crate::commands::streams::grid::Grid;
use crate::commands::streams::shape::QueryShape;
use syntax::build;

/// The most values of the key that one query lists.
const LISTED_KEYS_MAX: usize = 500;

/// A grouping key that is the same for all rows of a table. It tells which results a changed table can affect.
pub(crate) struct TableKey {
    /// The source's tag, or `None` for `tbname`.
    pub(crate) tag: Option<ColumnId>,
    pub(crate) source_name: String,
    pub(crate) target_name: String,
    pub(crate) target_tag: ColumnId,
}

impl TableKey {
    /// Chooses `tbname` if the query groups by it, and otherwise a tag with texts or integers.
    pub(crate) fn choose(shape: &QueryShape, source: &Relation, target: &Relation) -> Option<Self> {
        let keys = shape.tags.iter().zip(&target.tags).filter_map(|(at, stored)| {
            let name = shape.source_column(*at)?;
            let tag = if name == "tbname" { None } else { Some(source.tag(&name)?) };
            let types = [tag.map_or(DataType::Text, |tag| tag.data_type), stored.data_type];
            let is_integer = |data_type: DataType| data_type.is_integer() && data_type != DataType::UBigInt;
            let is_listable = types.into_iter().all(DataType::is_plain_text) || types.into_iter().all(is_integer);
            is_listable.then(|| Self {
                tag: tag.map(|tag| tag.id),
                source_name: name,
                target_name: stored.name.clone(),
                target_tag: stored.id,
            })
        });
        keys.min_by_key(|key| key.tag.is_some())
    }

    /// Returns the key of a changed table, or `None` if all tables have changed.
    fn value_of(&self, change: &TableChange) -> Option<KeyValue> {
        let name = change.name.as_ref()?;
        let Some(tag) = self.tag else { return Some(KeyValue::Text(name.clone())) };
        KeyValue::from_tags(&change.tags, tag)
    }
}

/// A value of a [`TableKey`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyValue {
    Null,
    Integer(i64),
    Text(String),
}

impl KeyValue {
    pub(crate) fn new(value: &Value) -> Option<Self> {
        match value {
            Value::Null => Some(Self::Null),
            Value::Text(text) => Some(Self::Text(text.clone())),
            Value::Int(number) => Some(Self::Integer(*number)),
            Value::UInt(number) => i64::try_from(*number).ok().map(Self::Integer),
            _ => None,
        }
    }

    pub(crate) fn from_tags(tags: &[(ColumnId, Value)], tag: ColumnId) -> Option<Self> {
        tags.iter().find(|(id, _)| *id == tag).map_or(Some(Self::Null), |(_, value)| Self::new(value))
    }

    pub(crate) fn to_literal(&self) -> Option<Expr> {
        match self {
            Self::Null => None,
            Self::Integer(number) => Some(build::number(*number)),
            Self::Text(text) => Some(build::text(text)),
        }
    }
}

/// The results that are computed and compared together.
#[derive(Clone)]
pub(crate) struct Region {
    /// The starts of the windows.
    pub(crate) starts: TimeRange,
    /// The times of the source's rows, if they do not follow from `starts`.
    pub(crate) rows: Option<TimeRange>,
    /// The start of a window that is still open, and so has no result.
    pub(crate) open_start: Option<i64>,
    /// The values of the [`TableKey`], or `None` for all.
    keys: Option<BTreeSet<KeyValue>>,
    /// The inclusive lower and the exclusive upper bound of the key. They are set if one window has too many results.
    key_bounds: [Option<KeyValue>; 2],
    /// The hashes of the target's children. Dividing them is the last resort, because each part runs the whole query.
    pub(crate) hashes: model::replication::pair::HashRange,
}

impl Region {
    /// Returns the region with these windows of one key, or of all.
    pub(crate) fn new(starts: TimeRange, key: Option<KeyValue>) -> Self {
        Self {
            starts,
            rows: None,
            open_start: None,
            keys: key.map(|key| [key].into()),
            key_bounds: [None, None],
            hashes: model::replication::pair::HashRange::ALL,
        }
    }

    /// Returns the key, if the region lists exactly one.
    pub(crate) fn only_key(&self) -> Option<&KeyValue> {
        self.keys.as_ref().filter(|keys| keys.len() == 1)?.first()
    }

    /// Splits off one key, which is not NULL.
    pub(crate) fn split_around(&self, key: KeyValue) -> Vec<Self> {
        let next = match &key {
            KeyValue::Integer(number) => KeyValue::Integer(number.saturating_add(1)),
            KeyValue::Text(text) => KeyValue::Text(format!("{text}\u{1}")),
            KeyValue::Null => KeyValue::Null,
        };
        let mut parts = self.split_at_keys(vec![key.clone(), next]);
        parts[1].keys = Some([key].into());
        parts
    }

    /// Returns a condition that selects the region's keys, and the rows within `times`.
    pub(crate) fn condition(
        &self,
        (table, precision): (&Relation, Precision),
        times: TimeRange,
        key: Option<&str>,
    ) -> Option<Expr> {
        let bounds = [(BinaryOperator::GtEq, times.min, i64::MIN), (BinaryOperator::LtEq, times.max, i64::MAX)];
        let bounds = bounds.into_iter().filter(|(_, tick, open)| tick != open);
        let bounds = bounds.map(|(operator, tick, _)| {
            build::binary(build::column(&table.columns[0].name), operator, build::time(tick, precision))
        });
        let listed = self.keys.as_ref().zip(key).and_then(|(keys, name)| {
            let literals = keys.iter().filter_map(KeyValue::to_literal);
            let (list, column): (Vec<_>, _) = (literals.collect(), Box::new(build::column(name)));
            let is_null = keys.contains(&KeyValue::Null).then(|| Expr::IsNull(column.clone()));
            let is_listed = (!list.is_empty()).then_some(Expr::InList { expr: column, list, negated: false });
            build::any_of(is_null.into_iter().chain(is_listed).collect())
        });
        let key_bounds = [BinaryOperator::GtEq, BinaryOperator::Lt].into_iter().zip(&self.key_bounds).filter_map(
            |(operator, bound)| Some(build::binary(build::column(key?), operator, bound.as_ref()?.to_literal()?)),
        );
        build::all_of(bounds.chain(listed).chain(key_bounds).collect())
    }

    /// Splits the region before each of `borders`, which are ascending keys inside it. There must be at least one.
    pub(crate) fn split_at_keys(&self, borders: Vec<KeyValue>) -> Vec<Self> {
        let [min, end] = self.key_bounds.clone();
        let has_null =
            min.is_none() && end.is_none() && self.keys.as_ref().is_none_or(|keys| keys.contains(&KeyValue::Null));
        let bounds: Vec<_> = std::iter::once(min).chain(borders.into_iter().map(Some)).chain([end]).collect();
        let ranges =
            bounds.array_windows().map(|key_bounds: &[_; 2]| Self { key_bounds: key_bounds.clone(), ..self.clone() });
        ranges.chain(has_null.then(|| Self { keys: Some([KeyValue::Null].into()), ..self.clone() })).collect()
    }

    /// Halves a region with too many results, some of which start within `seen`.
    pub(crate) fn split(self, seen: TimeRange) -> Option<[Self; 2]> {
        let mut first = self.clone();
        let mut second = self;
        if seen.min < seen.max {
            first.starts.max = seen.min.midpoint(seen.max - 1);
            second.starts.min = first.starts.max + 1;
        } else if !seen.is_empty() && first.hashes.last - first.hashes.first > u32::MAX >> 8 {
            first.hashes.last = first.hashes.first.midpoint(first.hashes.last);
            second.hashes.first = first.hashes.last + 1;
        } else {
            return None;
        }
        Some([first, second])
    }
}

/// Covers the changes with regions. Only ranges of similar length are merged, so that one table with months of changes
/// does not make all others compute those months.
pub(crate) fn plan_regions(
    changes: &[TableChange],
    grid: &Grid,
    key: Option<&TableKey>,
    source_tables: u64,
) -> Vec<Region> {
    // The size class of a range is the logarithm of its number of windows. Changes to all tables have none.
    let mut ranges = Vec::new();
    for change in changes {
        let value = key.and_then(|key| key.value_of(change));
        for starts in change.ranges.iter().map(|range| grid.affected_starts(*range)) {
            let windows = starts.max.abs_diff(starts.min) / grid.extent.step.unsigned_abs();
            ranges.push((value.as_ref().map(|_| windows.max(1).ilog(4)), starts, value.clone()));
        }
    }
    ranges.sort_by_key(|(size, starts, _)| (*size, starts.min));

    // Merge the ranges of one class that overlap or are adjacent.
    let mut merged: Vec<Region> = Vec::new();
    let mut last_size = None;
    for (size, starts, value) in ranges {
        match merged.last_mut() {
            Some(last) if size == last_size && starts.min.saturating_sub(last.starts.max) <= grid.extent.step => {
                last.starts = last.starts.hull(starts);
                last.keys.iter_mut().zip(value).for_each(|(keys, value)| _ = keys.insert(value));
            }
            _ => merged.push(Region::new(starts, value)),
        }
        last_size = size;
    }

    // A vnode lists a limited number of tables, and records the changes of further ones for all.
    let for_all: Vec<TimeRange> =
        merged.iter().filter(|region| region.keys.is_none()).map(|region| region.starts).collect();
    merged.retain(|region| {
        region.keys.is_none() || !for_all.iter().any(|starts| starts.intersect(region.starts) == region.starts)
    });

    // A long list of keys is divided, unless it covers so many tables that the query may as well read all.
    let mut regions = Vec::new();
    for mut region in merged {
        let keys: Vec<KeyValue> = region.keys.take().into_iter().flatten().collect();
        if keys.is_empty() || (keys.len() > LISTED_KEYS_MAX && keys.len() as u64 * 4 > source_tables) {
            regions.push(region);
        } else {
            regions.extend(
                keys.chunks(LISTED_KEYS_MAX)
                    .map(|keys| Region { keys: Some(keys.iter().cloned().collect()), ..region.clone() }),
            );
        }
    }
    regions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(changes: &[(&str, i64, i64)]) -> Vec<Region> {
        let change = |(name, min, max): &(&str, i64, i64)| TableChange {
            name: Some((*name).to_owned()).filter(|name| name != "*"),
            tags: Vec::new(),
            ranges: vec![TimeRange { min: *min, max: *max }],
        };
        let key =
            TableKey { tag: None, source_name: String::new(), target_name: String::new(), target_tag: ColumnId(1) };
        plan_regions(
            &changes.iter().map(change).collect::<Vec<_>>(),
            &Grid::of_rows(model::Precision::Milli),
            Some(&key),
            100,
        )
    }

    #[test]
    fn a_long_change_of_one_table_does_not_widen_the_others() {
        let regions = plan(&[("late", 0, 1 << 30), ("a", 5, 9), ("b", 7, 12)]);
        let found: Vec<_> =
            regions.iter().map(|region| (region.starts.max, region.keys.as_ref().map(BTreeSet::len))).collect();
        assert_eq!(found, [(12, Some(2)), (1 << 30, Some(1))]);
    }

    #[test]
    fn a_change_of_all_tables_covers_those_of_single_tables() {
        let regions = plan(&[("a", 5, 9), ("*", 5, 9), ("b", 50, 54)]);
        let found: Vec<_> = regions.iter().map(|region| (region.starts.max, region.keys.is_some())).collect();
        assert_eq!(found, [(9, false), (54, true)]);
    }

    #[test]
    fn a_region_is_split_by_time_and_then_by_table() {
        let [early, late] = plan(&[("a", -100, 100)]).remove(0).split(TimeRange { min: -2, max: -1 }).unwrap();
        assert_eq!([early.starts, late.starts], [TimeRange { min: -100, max: -2 }, TimeRange { min: -1, max: 100 }]);
        let [low, high] = early.split(TimeRange { min: -2, max: -2 }).unwrap();
        assert_eq!((low.hashes.first, low.hashes.last + 1, high.hashes.last), (0, high.hashes.first, u32::MAX));
        assert!(late.split(TimeRange::NONE).is_none());
    }
}
