//! Collects what the filters of a scan let it skip: tables, shards, times and values.

use datafusion::logical_expr::Expr;
use datafusion::scalar::ScalarValue;
use model::scan::ColumnFilter;
use model::{ColumnId, TimeRange, Value};

use super::{NARROW_TABLES_MAX, RelationTable};
use crate::exec::key_sets::{is_unique_key, mark_indexed};
use crate::exec::scan::KeyList;
use crate::tables::filter::ScanPredicate;
use crate::tables::keys::LookupKey;

/// The restrictions that the filters of a scan impose, grouped by kind.
#[derive(PartialEq)]
pub(super) struct ScanRestrictions {
    pub(super) range: TimeRange,
    pub(super) names: Option<Vec<String>>,
    pub(super) bounds: Vec<ColumnFilter>,
    pub(super) alternatives: Vec<ColumnFilter>,
    pub(super) conditions: Vec<ColumnFilter>,
    pub(super) tags: Vec<Expr>,
    pub(super) keys: Option<KeyList>,
}

impl ScanRestrictions {
    pub(super) fn is_narrow(&self) -> bool {
        self.names.as_ref().is_some_and(|names| names.len() <= NARROW_TABLES_MAX)
    }
}

impl RelationTable {
    /// Returns the range of timestamps that have not expired under KEEP. `now_us` is the current time in microseconds
    /// since the epoch.
    fn retention_range(&self, now_us: i64) -> TimeRange {
        if !self.relation.is_time_series() {
            return TimeRange::ALL;
        }
        let now_ms = now_us.div_euclid(1000) - self.plane.clock_lead_ms();
        TimeRange { min: self.catalog.retention_cutoff(&self.database, self.relation.suid, now_ms), max: i64::MAX }
    }

    /// Returns the keys by which rows can be looked up.
    pub(super) fn lookup_keys(&self) -> Vec<LookupKey<'_>> {
        if self.use_keys { LookupKey::list(&self.relation, self.precision) } else { Vec::new() }
    }

    pub(super) fn collect_restrictions(&self, filters: &[Expr], now_us: i64) -> ScanRestrictions {
        self.combine_predicates(filters, filters.iter().map(|filter| self.classify(filter)), now_us)
    }

    /// Does the same for filters that are already classified as `predicates`.
    pub(super) fn combine_predicates(
        &self,
        filters: &[Expr],
        predicates: impl IntoIterator<Item = ScanPredicate>,
        now_us: i64,
    ) -> ScanRestrictions {
        let names = self.single_table.clone().map(|name| vec![name]);
        let (bounds, alternatives, conditions, tags) = Default::default();
        let keys = self.lookup_keys().iter().find_map(|key| key.extract_keys(filters));
        let mut chosen = ScanRestrictions {
            range: self.retention_range(now_us),
            names,
            bounds,
            alternatives,
            conditions,
            tags,
            keys,
        };
        for (filter, predicate) in filters.iter().zip(predicates) {
            match predicate {
                ScanPredicate::ExactRange(range) | ScanPredicate::InexactRange(range) => {
                    chosen.range = chosen.range.intersect(range)
                }
                ScanPredicate::Names(names) => {
                    let known = chosen.names.take();
                    chosen.names = Some(match known {
                        None => names.into_iter().collect(),
                        Some(known) => known.into_iter().filter(|name| names.contains(name)).collect(),
                    });
                }
                ScanPredicate::Tags => chosen.tags.push(filter.clone()),
                ScanPredicate::ExactBounds(condition) | ScanPredicate::ImpliedBounds(condition)
                    if self.exact_filters =>
                {
                    chosen.conditions.push(condition)
                }
                ScanPredicate::ExactBounds(bounds)
                | ScanPredicate::InexactBounds(bounds)
                | ScanPredicate::ImpliedBounds(bounds) => chosen.bounds.push(bounds),
                ScanPredicate::Alternatives(filters) if self.exact_filters => chosen.alternatives = filters,
                ScanPredicate::Alternatives(_) | ScanPredicate::Unsupported => {}
            }
        }
        // A scan with listed values can rank and aggregate like any other. A lookup cannot, but is the fastest way to
        // a few rows.
        let is_listed = |id: &ColumnId| {
            chosen.conditions.iter().any(|condition| condition.column == *id && condition.list_values().is_some())
        };
        let prefers_scan =
            |(columns, _): &mut KeyList| !is_unique_key(&self.relation, columns) && columns.iter().all(is_listed);
        if self.allows_all_tests() && self.use_keys {
            chosen.keys.take_if(prefers_scan);
            if chosen.keys.is_none() && self.is_plain() {
                mark_indexed(&self.relation, &mut chosen.conditions);
            }
        }

        chosen.bounds.extend(self.extreme_times.clone());
        if self.relation.is_sharded() && chosen.names.is_none() {
            chosen.names = self.find_shard(&chosen.conditions).map(|shard| vec![self.relation.shard_series(shard)]);
        }
        chosen
    }

    /// Returns the only shard with matching rows, if the conditions give a value for each segment column.
    fn find_shard(&self, conditions: &[ColumnFilter]) -> Option<u8> {
        let find_value = |id: &ColumnId| {
            let value = match conditions
                .iter()
                .filter(|condition| condition.column == *id && condition.min == condition.max)
                .find_map(|condition| condition.min.as_ref())?
            {
                Value::Int(number) => ScalarValue::from(*number),
                Value::Text(text) => ScalarValue::from(text.as_str()),
                _ => return None,
            };
            value.to_array().ok()
        };
        let values: Vec<_> = self.relation.segments().iter().map(find_value).collect::<Option<_>>()?;
        Some(model::shard::shard_of_hash(model::chunk::hash_segments(values, 1)[0]))
    }
}
