//! Classifies the conjuncts of WHERE by how a vgroup can evaluate them: as ranges of the timestamp key, bounds on
//! columns, or predicates on tags and table names.
//!
//! DataFusion passes the conjuncts one at a time.
//!
//! Start reading at [`classify`].

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{Array, AsArray};
use datafusion::arrow::datatypes::DataType as Arrow;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::utils::split_binary;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};
use model::aggregate::supports_exact_filter;
use model::scan::ColumnFilter;
use model::schema::{Column, Relation, RelationKind};
use model::{ColumnId, DataType, Precision, TimeRange, Value};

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
    /// The predicate selects exactly the rows within these bounds on a numeric or timestamp column.
    ExactBounds(ColumnFilter),
    /// The predicate depends only on tags and the table name, so it selects whole tables.
    Tags,
    /// Only rows within these bounds can satisfy the predicate, but not all of them do.
    InexactBounds(ColumnFilter),
    /// Only rows within one of these bounds can satisfy the predicate.
    Alternatives(Vec<ColumnFilter>),
    /// The scan cannot use the predicate.
    Unsupported,
}

/// Determines how a scan of `relation` can use `filter`.
///
/// If the filter has typed parameters, the result holds for most of their values. The caller must classify the filter
/// again after binding the actual values.
#[must_use]
pub fn classify(filter: &Expr, relation: &Relation, precision: Precision) -> ScanPredicate {
    if has_parameter(filter) {
        return bind_sample_values(filter)
            .map_or(ScanPredicate::Unsupported, |filter| classify(&filter, relation, precision));
    }
    // DataFusion offers the conjuncts again after simplifying them. A predicate that the scan has already accepted,
    // such as `g <> NULL`, may have become a constant NULL by then.
    if is_never_true(filter) {
        return ScanPredicate::Names(BTreeSet::new());
    }
    if filter.is_volatile() || has_runtime_value(filter) {
        return ScanPredicate::Unsupported;
    }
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
    let columns = filter.column_refs();
    let is_tag = |name: &str| name == "tbname" || relation.tag(name).is_some();
    if relation.kind == RelationKind::Super && !columns.is_empty() && columns.iter().all(|c| is_tag(&c.name)) {
        return ScanPredicate::Tags;
    }
    if let Some(condition) = exact_bounds(filter, relation, precision) {
        return ScanPredicate::ExactBounds(condition);
    }
    if let Some(bounds) = inexact_bounds(filter, relation, precision) {
        return ScanPredicate::InexactBounds(bounds);
    }
    list_alternatives(filter, relation, precision).map_or(ScanPredicate::Unsupported, ScanPredicate::Alternatives)
}

/// Returns bounds for each operand of an OR, if all have some.
fn list_alternatives(filter: &Expr, relation: &Relation, precision: Precision) -> Option<Vec<ColumnFilter>> {
    let find_bounds = |operand: &Expr| {
        let bounds =
            exact_bounds(operand, relation, precision).or_else(|| inexact_bounds(operand, relation, precision))?;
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
    let mut unknown = false;
    let _ = filter.apply(|expr| {
        unknown |= matches!(
            expr,
            Expr::ScalarSubquery(_)
                | Expr::InSubquery(_)
                | Expr::Exists(_)
                | Expr::SetComparison(_)
                | Expr::OuterReferenceColumn(..)
                | Expr::Placeholder(_)
        );
        Ok(if unknown { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    unknown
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

/// Converts a predicate to exact bounds on a numeric or timestamp column. Supports comparisons, BETWEEN and IS NOT
/// NULL.
fn exact_bounds(filter: &Expr, relation: &Relation, precision: Precision) -> Option<ColumnFilter> {
    let exact = |name: &str| {
        let column = relation.column(name)?;
        let counts = supports_exact_filter(column.data_type) || column.data_type.is_timestamp();
        (counts && column.id != ColumnId::KEY).then_some(column)
    };
    if let Expr::IsNotNull(operand) = filter {
        return Some(ColumnFilter { column: exact(column_under_cast(operand, None)?)?.id, min: None, max: None });
    }
    if let Expr::Between(Between { expr, negated: false, low, high }) = filter {
        let column = exact(column_under_cast(expr, None)?)?;
        let (Expr::Literal(low, _), Expr::Literal(high, _)) = (low.as_ref(), high.as_ref()) else { return None };
        let (min, max) = (to_column_value(low, column, precision)?, to_column_value(high, column, precision)?);
        return Some(ColumnFilter { column: column.id, min: Some(min), max: Some(max) });
    }
    let Some((name, op, value)) = split_comparison(filter, None) else {
        return decimal_comparison_bounds(filter, exact);
    };
    let column = exact(name)?;
    let (min, max) = inclusive_bounds(op, to_column_value(value, column, precision)?)?;
    Some(ColumnFilter { column: column.id, min, max })
}

/// Converts the comparison of an integer column with a decimal, such as `i > 90.0` or `i <= 4.5`, to exact bounds.
/// `exact` looks up the column.
fn decimal_comparison_bounds<'a>(filter: &Expr, exact: impl Fn(&str) -> Option<&'a Column>) -> Option<ColumnFilter> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    let (cast, op, value) = match (left.as_ref(), right.as_ref()) {
        (Expr::Cast(cast), Expr::Literal(value, _)) => (cast, *op, value),
        (Expr::Literal(value, _), Expr::Cast(cast)) => (cast, op.swap()?, value),
        _ => return None,
    };
    // An integer has at most 20 digits, so a cast to such a type is lossless and never fails.
    let wide = |digits: u8, scale: i8| scale >= 0 && i16::from(digits) - i16::from(scale) >= 20;
    let holds_all = match cast.field.data_type() {
        Arrow::Decimal128(digits, scale) | Arrow::Decimal256(digits, scale) => wide(*digits, *scale),
        _ => false,
    };
    let Expr::Column(name) = cast.expr.as_ref() else { return None };
    let column = exact(&name.name).filter(|column| holds_all && !column.data_type.is_float())?;
    let (unscaled, scale) = match value {
        ScalarValue::Decimal128(Some(value), _, scale) => (*value, *scale),
        ScalarValue::Decimal256(Some(value), _, scale) => (value.to_i128()?, *scale),
        _ => return None,
    };
    let unit = 10_i128.checked_pow(u32::try_from(scale).ok()?)?;
    let floor = unscaled.div_euclid(unit);
    let whole = unscaled.rem_euclid(unit) == 0;
    let ceil = if whole { floor } else { floor + 1 };
    let (min, max) = match op {
        Operator::Eq if whole => (Some(floor), Some(floor)),
        Operator::Gt => (Some(floor + 1), None),
        Operator::GtEq => (Some(ceil), None),
        Operator::Lt => (None, Some(ceil - 1)),
        Operator::LtEq => (None, Some(floor)),
        _ => return None,
    };
    let unsigned = column.data_type.arrow(Precision::Milli).is_unsigned_integer();
    let value = |bound: Option<i128>| match bound {
        None => Some(None),
        Some(bound) if unsigned => u64::try_from(bound).ok().map(|bound| Some(Value::UInt(bound))),
        Some(bound) => i64::try_from(bound).ok().map(|bound| Some(Value::Int(bound))),
    };
    Some(ColumnFilter { column: column.id, min: value(min)?, max: value(max)? })
}

/// Returns the inclusive bounds of the numbers `n` for which `n op value` holds: for integers, `n > 5` has the
/// minimum 6. Returns `None` unless `op` is `=`, `<`, `<=`, `>` or `>=`, and for `<` or `>` with an infinity.
///
/// An impossible comparison such as `n > i64::MAX` yields empty bounds rather than `None`, so that an integer
/// comparison can be pushed down whatever its value.
#[must_use]
pub fn inclusive_bounds(op: Operator, value: Value) -> Option<(Option<Value>, Option<Value>)> {
    match (op, &value) {
        (Operator::Gt, Value::Int(i64::MAX)) | (Operator::Lt, Value::Int(i64::MIN)) => {
            return Some((Some(Value::Int(i64::MAX)), Some(Value::Int(i64::MIN))));
        }
        (Operator::Gt, Value::UInt(u64::MAX)) | (Operator::Lt, Value::UInt(0)) => {
            return Some((Some(Value::UInt(u64::MAX)), Some(Value::UInt(0))));
        }
        _ => {}
    }
    Some(match op {
        Operator::Eq => (Some(value.clone()), Some(value)),
        Operator::GtEq => (Some(value), None),
        Operator::LtEq => (None, Some(value)),
        Operator::Gt => (Some(adjacent_value(value, true)?), None),
        Operator::Lt => (None, Some(adjacent_value(value, false)?)),
        _ => return None,
    })
}

/// Returns the next larger number if `up` is set, and the next smaller one otherwise. Returns `None` if there is none.
fn adjacent_value(value: Value, up: bool) -> Option<Value> {
    Some(match value {
        Value::Int(value) => Value::Int(if up { value.checked_add(1)? } else { value.checked_sub(1)? }),
        Value::UInt(value) => Value::UInt(if up { value.checked_add(1)? } else { value.checked_sub(1)? }),
        Value::Float(value) if value.is_finite() => Value::Float(if up { value.next_up() } else { value.next_down() }),
        _ => return None,
    })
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
            (min.is_some() || max.is_some()).then_some(ColumnFilter { column: left.column, min, max })
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => match (bounds_of(left), bounds_of(right)) {
            (Some(left), Some(right)) if left.column == right.column => {
                Some(ColumnFilter { column: left.column, min: left.min.or(right.min), max: left.max.or(right.max) })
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
        let (min, max) = (to_column_value(low, column, precision), to_column_value(high, column, precision));
        return (min.is_some() || max.is_some()).then_some(ColumnFilter { column: column.id, min, max });
    }
    if let Some((name, yes)) = as_boolean_test(filter) {
        let (column, value) = (relation.column(name)?, Some(Value::Bool(yes)));
        return Some(ColumnFilter { column: column.id, min: value.clone(), max: value });
    }
    if let Some((expr, least, greatest)) = in_list_extremes(filter) {
        let column = relation.column(column_under_cast(expr, None)?)?;
        let (min, max) = (to_column_value(least, column, precision)?, to_column_value(greatest, column, precision)?);
        return Some(ColumnFilter { column: column.id, min: Some(min), max: Some(max) });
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
    Some(ColumnFilter { column: column.id, min, max })
}

/// Converts a literal to the column's type. Returns `None` if that would change its value.
pub(super) fn to_column_value(value: &ScalarValue, column: &Column, precision: Precision) -> Option<Value> {
    let arrow = column.data_type.arrow(precision);
    if value.is_null() || (value.data_type() != arrow && !same_kind(&value.data_type(), &arrow)) {
        return None;
    }
    let exact = value.cast_to(&arrow).ok()?;
    let back = exact.cast_to(&value.data_type()).ok()?;
    if back.partial_cmp(value) != Some(Ordering::Equal) {
        return None;
    }
    match exact {
        ScalarValue::Int8(Some(n)) => Some(Value::Int(n.into())),
        ScalarValue::Int16(Some(n)) => Some(Value::Int(n.into())),
        ScalarValue::Int32(Some(n)) => Some(Value::Int(n.into())),
        ScalarValue::Int64(Some(n)) => Some(Value::Int(n)),
        ScalarValue::UInt8(Some(n)) => Some(Value::UInt(n.into())),
        ScalarValue::UInt16(Some(n)) => Some(Value::UInt(n.into())),
        ScalarValue::UInt32(Some(n)) => Some(Value::UInt(n.into())),
        ScalarValue::UInt64(Some(n)) => Some(Value::UInt(n)),
        ScalarValue::Float32(Some(n)) if !n.is_nan() => Some(Value::Float(n.into())),
        ScalarValue::Float64(Some(n)) if !n.is_nan() => Some(Value::Float(n)),
        ScalarValue::TimestampMillisecond(Some(n), _)
        | ScalarValue::TimestampMicrosecond(Some(n), _)
        | ScalarValue::Time64Microsecond(Some(n))
        | ScalarValue::TimestampNanosecond(Some(n), _) => Some(Value::Int(n)),
        ScalarValue::IntervalMonthDayNano(Some(value)) => {
            Some(Value::Decimal(model::types::interval::length_nanos(value)))
        }
        ScalarValue::Date32(Some(days)) => Some(Value::Int(days.into())),
        ScalarValue::Boolean(Some(yes)) => Some(Value::Bool(yes)),
        ScalarValue::Decimal128(Some(unscaled), ..) => Some(Value::Decimal(unscaled)),
        ScalarValue::Binary(Some(bytes)) => Some(Value::Bytes(bytes)),
        ScalarValue::Utf8(Some(text)) if !matches!(column.data_type, DataType::Json | DataType::Jsonb) => {
            Some(Value::Text(text))
        }
        _ => None,
    }
}

fn same_kind(left: &Arrow, right: &Arrow) -> bool {
    let text = |t: &Arrow| matches!(t, Arrow::Utf8 | Arrow::Utf8View | Arrow::LargeUtf8);
    let time = |t: &Arrow| matches!(t, Arrow::Timestamp(_, Some(_)));
    let local = |t: &Arrow| matches!(t, Arrow::Timestamp(_, None));
    let decimal = |t: &Arrow| matches!(t, Arrow::Decimal128(..));
    let alike = |kind: &dyn Fn(&Arrow) -> bool| kind(left) && kind(right);
    alike(&Arrow::is_integer) || alike(&text) || alike(&time) || alike(&local) || alike(&decimal)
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
