//! Classifies the conjuncts of WHERE by how a vgroup can evaluate them: as ranges of the timestamp key, bounds on
//! columns, or predicates on tags and table names.
//!
//! DataFusion passes the conjuncts one at a time.
//!
//! Start reading at `classify`.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{Array, AsArray};
use datafusion::arrow::datatypes::DataType as Arrow;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::utils::split_binary;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};
use model::aggregate::supports_exact_filter;
use model::scan::ColumnFilter;
use model::schema::{Relation, RelationKind};
use model::{ColumnId, Precision, TimeRange, Value};

use super::conditions::ConditionBuilder;
use super::text_bounds::find_text_bounds;
use crate::exec::key_sets::to_column_value;
use crate::exec::time_bounds::{EMPTY_RANGE, comparison_to_range};
use crate::tree::Tree;
use sql_functions::pg::arrays::any::{in_set_bounds, in_set_values};
use syntax::pgvalue::unit_nanos;

/// The most operands of an OR that a vgroup evaluates. Each takes a pass over a column.
const ALTERNATIVES_MAX: usize = 8;

/// The way in which a scan can use one conjunct of WHERE.
#[derive(Debug, Clone, PartialEq)]
pub enum ScanPredicate {
    /// The predicate selects exactly the rows whose timestamp is in this range.
    ExactRange(TimeRange),
    /// Only rows whose timestamp is in this range can satisfy the predicate, but each must still be checked.
    InexactRange(TimeRange),
    /// The predicate selects exactly the tables with these names. The set is empty if no row can satisfy it.
    Names(BTreeSet<String>),
    /// The predicate selects exactly the rows that satisfy this condition.
    ExactBounds(ColumnFilter),
    /// The predicate depends only on tags and the table name, so it selects whole tables.
    Tags,
    /// Only rows within these bounds can satisfy the predicate, but not all of them do.
    InexactBounds(ColumnFilter),
    /// The same for a range of a timestamp column, which the vgroups can apply to each row.
    ImpliedBounds(ColumnFilter),
    /// Only rows within one of these bounds can satisfy the predicate.
    Alternatives(Vec<ColumnFilter>),
    /// The scan cannot use the predicate.
    Unsupported,
}

/// Determines how a scan can use `filter`.
///
/// If the filter has typed parameters, the result holds for most of their values. The caller must classify the filter
/// again after binding the actual values.
#[must_use]
pub(crate) fn classify(filter: &Expr, conditions: ConditionBuilder<'_>) -> ScanPredicate {
    let ConditionBuilder { relation, precision, .. } = conditions;
    if has_parameter(filter) {
        return bind_sample_values(filter).map_or(ScanPredicate::Unsupported, |filter| classify(&filter, conditions));
    }

    // DataFusion offers the conjuncts again after simplifying them. A predicate that the scan has already accepted,
    // such as `g <> NULL`, may have become a constant NULL by then.
    if is_never_true(filter) {
        return ScanPredicate::Names(BTreeSet::new());
    }
    if filter.is_volatile() || has_runtime_value(filter) {
        return ScanPredicate::Unsupported;
    }

    // The remaining cases are tried in order of preference. The first column of a time series is its key.
    if relation.is_time_series() {
        if let Some(range) = key_range(filter, &relation.columns[0].name, precision) {
            return ScanPredicate::ExactRange(range);
        }
        if let Some(names) = extract_table_names(filter) {
            return ScanPredicate::Names(names);
        }
        if let Some(range) = covering_range(filter, &relation.columns[0].name, precision) {
            return ScanPredicate::InexactRange(range);
        }
    }

    let columns = std::cell::LazyCell::new(|| filter.column_refs());
    let is_tag = |name: &str| name == "tbname" || relation.tag(name).is_some();
    if relation.kind == RelationKind::Super && !columns.is_empty() && columns.iter().all(|c| is_tag(&c.name)) {
        return ScanPredicate::Tags;
    }
    if let Some(condition) = conditions.translate(filter) {
        return ScanPredicate::ExactBounds(condition);
    }

    // The predicate cannot be translated exactly, but it may still imply bounds that let the scan skip rows.
    for time in relation.columns.iter().filter(|column| column.id != ColumnId::KEY && column.data_type.is_timestamp()) {
        if columns.iter().any(|used| used.name == time.name)
            && let Some(range) = covering_range(filter, &time.name, time.data_type.precision(precision))
        {
            return ScanPredicate::ImpliedBounds(ColumnFilter::within(time.id, range));
        }
    }
    if let Some(bounds) = find_text_bounds(filter, conditions).or_else(|| inexact_bounds(filter, relation, precision)) {
        return ScanPredicate::InexactBounds(bounds);
    }
    list_alternatives(filter, conditions).map_or(ScanPredicate::Unsupported, ScanPredicate::Alternatives)
}

/// Returns bounds for each operand of an OR, if all have some.
fn list_alternatives(filter: &Expr, conditions: ConditionBuilder<'_>) -> Option<Vec<ColumnFilter>> {
    let ConditionBuilder { relation, precision, .. } = conditions;
    let find_bounds = |operand: &Expr| {
        let bounds = conditions.translate(operand).or_else(|| inexact_bounds(operand, relation, precision))?;
        let column = relation.column_by_id(bounds.column).filter(|column| column.id != ColumnId::KEY)?;
        (supports_exact_filter(column.data_type) || column.data_type.is_plain_text()).then_some(bounds)
    };
    let operands = split_binary(filter, Operator::Or);
    (2..=ALTERNATIVES_MAX).contains(&operands.len()).then(|| operands.into_iter().map(find_bounds).collect())?
}

/// Returns whether a predicate is constant FALSE or NULL.
fn is_never_true(filter: &Expr) -> bool {
    match filter {
        Expr::Literal(value, _) => value.is_null() || *value == ScalarValue::from(false),
        Expr::Alias(alias) => is_never_true(&alias.expr),
        _ => false,
    }
}

/// Returns whether an expression contains a parameter.
#[must_use]
pub fn has_parameter(expr: &Expr) -> bool {
    expr.exists(|expr| Ok(matches!(expr, Expr::Placeholder(_)))).unwrap_or(true)
}

/// Replaces each parameter with a sample value of its type. This lets [`classify`] decide how a scan can use the filter
/// before the real values are known. Returns `None` if a parameter's type has no representative sample.
pub(super) fn bind_sample_values(filter: &Expr) -> Option<Expr> {
    let sampled = filter.clone().transform_up(|expr| {
        let Expr::Placeholder(parameter) = &expr else { return Ok(Transformed::no(expr)) };
        let sample = match parameter.field.as_ref().map(|field| field.data_type()) {
            Some(Arrow::Timestamp(unit, Some(zone))) => syntax::pgvalue::timestamp_scalar(*unit, 0, Arc::clone(zone)),
            Some(Arrow::Utf8) => ScalarValue::from("x"),
            Some(Arrow::Date32) => ScalarValue::Date32(Some(0)),
            Some(Arrow::Boolean) => ScalarValue::from(true),
            Some(number) if number.is_integer() || number.is_floating() => ScalarValue::new_one(number)?,
            _ => return datafusion::common::plan_err!("cannot push down a filter with a parameter of this type"),
        };
        Ok(Transformed::yes(Expr::Literal(sample, None)))
    });
    sampled.ok().map(|sampled| sampled.data)
}

/// Returns whether a predicate has a subquery, a parameter or an outer reference, which cannot be evaluated before the
/// scan.
fn has_runtime_value(filter: &Expr) -> bool {
    let is_unknown = |expr: &Expr| matches!(expr, Expr::OuterReferenceColumn(..) | Expr::Placeholder(_));
    crate::tree::has_subquery(filter) || filter.exists(|expr| Ok(is_unknown(expr))).unwrap_or(true)
}

/// Returns the column name if `expr` is a column. If `tick` gives the column's time unit in nanoseconds, `expr` may
/// also be a cast of the column to a timestamp type that is at least as precise.
pub(super) fn column_under_cast(expr: &Expr, tick: Option<i64>) -> Option<&str> {
    match expr {
        Expr::Column(column) => Some(&column.name),
        Expr::Cast(cast) => match (cast.field.data_type(), tick) {
            (Arrow::Timestamp(unit, Some(_)), Some(length)) if unit_nanos(*unit) <= length => {
                column_under_cast(&cast.expr, tick)
            }
            _ => None,
        },
        _ => None,
    }
}

/// Splits a comparison into its column, operator and literal, normalized so that the column is on the left.
fn split_comparison(filter: &Expr, tick: Option<i64>) -> Option<(&str, Operator, &ScalarValue)> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    if let (Some(name), Expr::Literal(value, _)) = (column_under_cast(left, tick), right.as_ref()) {
        return Some((name, *op, value));
    }
    if let (Expr::Literal(value, _), Some(name)) = (left.as_ref(), column_under_cast(right, tick)) {
        return Some((name, op.swap()?, value));
    }
    None
}

/// Converts `filter` to a range of the timestamp column named `key`. Returns `None` unless the filter is exactly
/// equivalent to such a range.
#[must_use]
pub fn key_range(filter: &Expr, key: &str, precision: Precision) -> Option<TimeRange> {
    if is_never_true(filter) {
        return Some(EMPTY_RANGE);
    }
    if let Expr::Between(Between { expr, negated: false, low, high }) = filter {
        let (Expr::Literal(low, _), Expr::Literal(high, _)) = (low.as_ref(), high.as_ref()) else { return None };
        let of_key = column_under_cast(expr, Some(precision.nanos_per_tick())) == Some(key);
        let low = of_key.then(|| comparison_to_range(Operator::GtEq, low, precision.nanos_per_tick())).flatten()?;
        return Some(low.intersect(comparison_to_range(Operator::LtEq, high, precision.nanos_per_tick())?));
    }
    if let Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) = filter {
        return Some(key_range(left, key, precision)?.intersect(key_range(right, key, precision)?));
    }
    let (name, op, value) = split_comparison(filter, Some(precision.nanos_per_tick()))?;
    (name == key).then(|| comparison_to_range(op, value, precision.nanos_per_tick())).flatten()
}

/// Returns a range of the timestamp column named `key` that covers all rows that can satisfy `filter`.
fn covering_range(filter: &Expr, key: &str, precision: Precision) -> Option<TimeRange> {
    let range_of = |operand: &Expr| covering_range(operand, key, precision);
    match filter {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => Some(range_of(right)?.hull(range_of(left)?)),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
            range_of(left).into_iter().chain(range_of(right)).reduce(TimeRange::intersect)
        }
        _ => key_range(filter, key, precision)
            .or_else(|| in_list_range(filter, key, precision))
            .or_else(|| super::derived_times::find_range(filter, key, precision)),
    }
}

/// Returns the range from the smallest to the largest value in `key IN (…)`.
fn in_list_range(filter: &Expr, key: &str, precision: Precision) -> Option<TimeRange> {
    let (expr, least, greatest) = in_list_extremes(filter)?;
    let tick = precision.nanos_per_tick();
    let of_key = column_under_cast(expr, Some(tick)) == Some(key);
    let low = of_key.then(|| comparison_to_range(Operator::GtEq, least, tick)).flatten()?;
    Some(low.intersect(comparison_to_range(Operator::LtEq, greatest, tick)?))
}

/// Returns the operand of `x IN (…)`, with the smallest and the largest literal of the list.
fn in_list_extremes(filter: &Expr) -> Option<(&Expr, &ScalarValue, &ScalarValue)> {
    match filter {
        Expr::ScalarFunction(call) => in_set_bounds(call),
        Expr::InList(InList { expr, list, negated: false }) => {
            let (mut least, mut greatest): (Option<&ScalarValue>, Option<&ScalarValue>) = (None, None);
            for item in list {
                let Expr::Literal(value, _) = item else { return None };
                if value.is_null() {
                    continue;
                }
                if least.map_or(Some(Ordering::Less), |least| value.partial_cmp(least))? == Ordering::Less {
                    least = Some(value);
                }
                if greatest.map_or(Some(Ordering::Greater), |greatest| value.partial_cmp(greatest))?
                    == Ordering::Greater
                {
                    greatest = Some(value);
                }
            }
            Some((expr, least?, greatest?))
        }
        _ => None,
    }
}

/// Returns the table names in `tbname = 'x'`, `tbname IN ('x', 'y')`, or an OR of these.
fn extract_table_names(filter: &Expr) -> Option<BTreeSet<String>> {
    match filter {
        Expr::InList(InList { expr, list, negated: false }) => {
            let text = |item: &Expr| match item {
                Expr::Literal(value, _) => text_of(value),
                _ => None,
            };
            let named = column_under_cast(expr, None) == Some("tbname");
            named.then(|| list.iter().map(text).collect()).flatten()
        }
        Expr::ScalarFunction(call) => {
            let (expr, list) = in_set_values(call)?;
            let named = column_under_cast(expr, None) == Some("tbname") && list.null_count() == 0;
            named
                .then(|| list.as_string_opt::<i32>())
                .flatten()
                .map(|list| list.iter().flatten().map(str::to_owned).collect())
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            let mut both = extract_table_names(left)?;
            both.extend(extract_table_names(right)?);
            Some(both)
        }
        _ => {
            let (name, op, value) = split_comparison(filter, None)?;
            (name == "tbname" && op == Operator::Eq)
                .then(|| text_of(value).map(|name| BTreeSet::from([name])))
                .flatten()
        }
    }
}

fn text_of(value: &ScalarValue) -> Option<String> {
    value.try_as_str().flatten().map(str::to_owned)
}

/// Returns the boolean column of the predicate `flag` or `NOT flag`, and the value that it requires.
pub(super) fn as_boolean_test(filter: &Expr) -> Option<(&str, bool)> {
    match filter {
        Expr::Column(column) => Some((&column.name, true)),
        Expr::Not(inner) => as_boolean_test(inner).map(|(name, yes)| (name, !yes)),
        _ => None,
    }
}

/// Returns bounds on one column that cover all rows that can satisfy `filter`. OR is common here, because DataFusion
/// expands short IN lists.
fn inexact_bounds(filter: &Expr, relation: &Relation, precision: Precision) -> Option<ColumnFilter> {
    let bounds_of =
        |operand: &Expr| inexact_bounds(operand, relation, precision).filter(|bounds| bounds.column != ColumnId::KEY);
    match filter {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            let right = bounds_of(right)?;
            let left = bounds_of(left).filter(|left| left.column == right.column)?;
            let min = left.min.zip(right.min).map(|(left, right)| if left < right { left } else { right });
            let max = left.max.zip(right.max).map(|(left, right)| if left > right { left } else { right });
            (min.is_some() || max.is_some()).then_some(ColumnFilter::between(left.column, min, max))
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => match (bounds_of(left), bounds_of(right)) {
            (Some(left), Some(right)) if left.column == right.column => {
                Some(ColumnFilter::between(left.column, left.min.or(right.min), left.max.or(right.max)))
            }
            (left, right) => left.or(right),
        },
        _ => comparison_bounds(filter, relation, precision),
    }
}

/// Returns the bounds of a comparison, BETWEEN, IN list or boolean column.
fn comparison_bounds(filter: &Expr, relation: &Relation, precision: Precision) -> Option<ColumnFilter> {
    if let Expr::Between(Between { expr, negated: false, low, high }) = filter {
        let column = relation.column(column_under_cast(expr, None)?)?;
        let (Expr::Literal(low, _), Expr::Literal(high, _)) = (low.as_ref(), high.as_ref()) else { return None };
        let min = to_column_value(low, column, precision);
        let max = to_column_value(high, column, precision);
        return (min.is_some() || max.is_some()).then_some(ColumnFilter::between(column.id, min, max));
    }
    if let Some((name, yes)) = as_boolean_test(filter) {
        let column = relation.column(name)?;
        let value = Some(Value::Bool(yes));
        return Some(ColumnFilter::between(column.id, value.clone(), value));
    }
    if let Some((expr, least, greatest)) = in_list_extremes(filter) {
        let column = relation.column(column_under_cast(expr, None)?)?;
        let min = to_column_value(least, column, precision)?;
        let max = to_column_value(greatest, column, precision)?;
        return Some(ColumnFilter::between(column.id, Some(min), Some(max)));
    }
    let (name, op, value) = split_comparison(filter, None)?;
    let column = relation.column(name)?;
    let value = to_column_value(value, column, precision)?;
    let (min, max) = match op {
        Operator::Eq => (Some(value.clone()), Some(value)),
        Operator::Gt | Operator::GtEq => (Some(value), None),
        Operator::Lt | Operator::LtEq => (None, Some(value)),
        _ => return None,
    };
    Some(ColumnFilter::between(column.id, min, max))
}

/// Removes the table qualifiers from all column references in `expr`.
///
/// # Errors
///
/// Never fails.
pub fn without_qualifiers(expr: Expr) -> datafusion::common::Result<Expr> {
    let bare = expr.transform_up(|expr| {
        Ok(match expr {
            Expr::Column(column) => {
                Transformed::yes(Expr::Column(datafusion::common::Column::new_unqualified(column.name)))
            }
            other => Transformed::no(other),
        })
    })?;
    Ok(bare.data)
}
