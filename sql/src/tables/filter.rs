//! What of a WHERE a vgroup can do itself: ranges of the key, bounds on columns, predicates on tags and names.
//!
//! Start reading at [`classify`]. DataFusion hands over conjuncts one by one.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{Array, AsArray};
use datafusion::arrow::datatypes::DataType as Arrow;
use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};
use model::aggregate::is_exact;
use model::scan::ColumnFilter;
use model::schema::{Column, Relation, RelationKind};
use model::{ColumnId, DataType, Precision, TimeRange, Value};

use crate::exec::time_bounds::{NOTHING, range_of};
use crate::functions::pg::any::{ends_of, list_of};
use syntax::pgvalue::unit_nanos;

/// What one conjunct is to a scan.
#[derive(Debug, Clone, PartialEq)]
pub enum Pushed {
    /// Exactly this range of keys.
    Range(TimeRange),
    /// Rows outside this range of keys cannot satisfy it.
    Within(TimeRange),
    /// Exactly the tables of these names: none, if no row satisfies it.
    Names(BTreeSet<String>),
    /// Exactly the rows inside these bounds; the column is one of numbers.
    Condition(ColumnFilter),
    /// Depends on tags and the table's name only: tables are chosen by it.
    Tags,
    /// Rows outside these bounds cannot satisfy it.
    Bounds(ColumnFilter),
    /// Nothing that a scan could use.
    Nothing,
}

/// What `filter` is to a scan of `relation`. With parameters whose types are known: what it is with most of their values;
/// whoever puts values in has to look whether it is that with these.
#[must_use]
pub fn classify(filter: &Expr, relation: &Relation, precision: Precision) -> Pushed {
    if has_parameter(filter) {
        return sampled(filter).map_or(Pushed::Nothing, |filter| classify(&filter, relation, precision));
    }
    // Conjuncts come once more when all of them have been made simpler: `g <> NULL`, of which a scan has said that it
    // does it, is NULL by then.
    if is_never(filter) {
        return Pushed::Names(BTreeSet::new());
    }
    if filter.is_volatile() || has_unknown(filter) {
        return Pushed::Nothing;
    }
    if relation.is_time_series() {
        if let Some(range) = key_range(filter, &relation.columns[0].name, precision) {
            return Pushed::Range(range);
        }
        if let Some(names) = names(filter) {
            return Pushed::Names(names);
        }
        let key = &relation.columns[0].name;
        if let Some(range) = listed_range(filter, key, precision).or_else(|| date_range(filter, key, precision)) {
            return Pushed::Within(range);
        }
    }
    let columns = filter.column_refs();
    let is_tag = |name: &str| name == "tbname" || relation.tag(name).is_some();
    if relation.kind == RelationKind::Super && !columns.is_empty() && columns.iter().all(|c| is_tag(&c.name)) {
        return Pushed::Tags;
    }
    if let Some(condition) = condition(filter, relation, precision) {
        return Pushed::Condition(condition);
    }
    bounds(filter, relation, precision).map_or(Pushed::Nothing, Pushed::Bounds)
}

/// Whether it is FALSE or NULL, whatever the row.
fn is_never(filter: &Expr) -> bool {
    match filter {
        Expr::Literal(value, _) => value.is_null() || *value == ScalarValue::from(false),
        Expr::Alias(alias) => is_never(&alias.expr),
        _ => false,
    }
}

/// Whether there is a parameter in it.
#[must_use]
pub fn has_parameter(expr: &Expr) -> bool {
    expr.exists(|expr| Ok(matches!(expr, Expr::Placeholder(_)))).unwrap_or(true)
}

/// The same with a value in the place of each parameter. None if there is one of a type whose values are not all alike to
/// a scan.
fn sampled(filter: &Expr) -> Option<Expr> {
    let sampled = filter.clone().transform(|expr| {
        let Expr::Placeholder(parameter) = &expr else { return Ok(Transformed::no(expr)) };
        let sample = match parameter.field.as_ref().map(|field| field.data_type()) {
            Some(Arrow::Timestamp(unit, Some(zone))) => syntax::pgvalue::timestamp(*unit, 0, Arc::clone(zone)),
            Some(Arrow::Utf8) => ScalarValue::from("x"),
            Some(Arrow::Date32) => ScalarValue::Date32(Some(0)),
            Some(Arrow::Boolean) => ScalarValue::from(true),
            Some(number) if number.is_integer() || number.is_floating() => ScalarValue::new_one(number)?,
            _ => return datafusion::common::plan_err!("a parameter that may be anything"),
        };
        Ok(Transformed::yes(Expr::Literal(sample, None)))
    });
    sampled.ok().map(|sampled| sampled.data)
}

/// Subqueries, parameters and references to an outer query cannot be evaluated before the scan.
fn has_unknown(filter: &Expr) -> bool {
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

/// The name of the column that `expr` is. With the length of a tick in nanoseconds also under a cast to a timestamp that
/// is no coarser than that.
fn column_under_cast(expr: &Expr, tick: Option<i64>) -> Option<&str> {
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

/// Column, operator (as if the column stood left) and literal of a comparison.
fn comparison(filter: &Expr, tick: Option<i64>) -> Option<(&str, Operator, &ScalarValue)> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    if let (Some(name), Expr::Literal(value, _)) = (column_under_cast(left, tick), right.as_ref()) {
        return Some((name, *op, value));
    }
    if let (Expr::Literal(value, _), Some(name)) = (left.as_ref(), column_under_cast(right, tick)) {
        return Some((name, op.swap()?, value));
    }
    None
}

/// The keys that satisfy `filter`, if it says nothing but that.
#[must_use]
pub fn key_range(filter: &Expr, key: &str, precision: Precision) -> Option<TimeRange> {
    if is_never(filter) {
        return Some(NOTHING);
    }
    if let Expr::Between(Between { expr, negated: false, low, high }) = filter {
        let (Expr::Literal(low, _), Expr::Literal(high, _)) = (low.as_ref(), high.as_ref()) else { return None };
        let of_key = column_under_cast(expr, Some(precision.nanos_per_tick())) == Some(key);
        let low = of_key.then(|| range_of(Operator::GtEq, low, precision.nanos_per_tick())).flatten()?;
        return Some(low.intersect(range_of(Operator::LtEq, high, precision.nanos_per_tick())?));
    }
    if let Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) = filter {
        return Some(key_range(left, key, precision)?.intersect(key_range(right, key, precision)?));
    }
    let (name, op, value) = comparison(filter, Some(precision.nanos_per_tick()))?;
    (name == key).then(|| range_of(op, value, precision.nanos_per_tick())).flatten()
}

/// The keys from the least to the greatest of `key IN (…)`.
fn listed_range(filter: &Expr, key: &str, precision: Precision) -> Option<TimeRange> {
    let (expr, least, greatest) = ends(filter)?;
    let tick = precision.nanos_per_tick();
    let of_key = column_under_cast(expr, Some(tick)) == Some(key);
    let low = of_key.then(|| range_of(Operator::GtEq, least, tick)).flatten()?;
    Some(low.intersect(range_of(Operator::LtEq, greatest, tick)?))
}

/// Returns the keys that can satisfy a comparison of `key::date` with a date. The range has a day to spare at each end, for any time zone.
fn date_range(filter: &Expr, key: &str, precision: Precision) -> Option<TimeRange> {
    const DAY_NANOS: i64 = 86_400_000_000_000;
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    let (date, op, day) = match (left.as_ref(), right.as_ref()) {
        (date, Expr::Literal(ScalarValue::Date32(Some(day)), _)) => (date, *op, *day),
        (Expr::Literal(ScalarValue::Date32(Some(day)), _), date) => (date, op.swap()?, *day),
        _ => return None,
    };
    let tick = precision.nanos_per_tick();
    if column_under_cast(time_under_date(date)?, Some(tick)) != Some(key) {
        return None;
    }
    let [min, max] = [-1, 2].map(|days| (i64::from(day) + days).saturating_mul(DAY_NANOS / tick));
    match op {
        Operator::Eq => Some(TimeRange { min, max }),
        Operator::Gt | Operator::GtEq => Some(TimeRange { min, ..TimeRange::ALL }),
        Operator::Lt | Operator::LtEq => Some(TimeRange { max, ..TimeRange::ALL }),
        _ => None,
    }
}

/// Returns the operand of a conversion to a date in UTC or a named time zone. A zone with digits may be several days away from UTC.
fn time_under_date(expr: &Expr) -> Option<&Expr> {
    let time = match expr {
        Expr::Cast(cast) if *cast.field.data_type() == Arrow::Date32 => &cast.expr,
        Expr::ScalarFunction(call) if call.name() == "date" => call.args.first()?,
        _ => return None,
    };
    let Expr::ScalarFunction(call) = time else { return Some(time) };
    let ("timezone", [Expr::Literal(zone, _), time]) = (call.name(), call.args.as_slice()) else { return None };
    (!text_of(zone)?.contains(char::is_numeric)).then_some(time)
}

/// The expression of `x IN (…)`, and the least and the greatest literal of the list.
fn ends(filter: &Expr) -> Option<(&Expr, &ScalarValue, &ScalarValue)> {
    match filter {
        Expr::ScalarFunction(call) => ends_of(call),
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

/// The table names in `tbname = 'x'`, `tbname IN ('x', 'y')` and ORs of them.
fn names(filter: &Expr) -> Option<BTreeSet<String>> {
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
            let (expr, list) = list_of(call)?;
            let named = column_under_cast(expr, None) == Some("tbname") && list.null_count() == 0;
            named
                .then(|| list.as_string_opt::<i32>())
                .flatten()
                .map(|list| list.iter().flatten().map(str::to_owned).collect())
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            let mut both = names(left)?;
            both.extend(names(right)?);
            Some(both)
        }
        _ => {
            let (name, op, value) = comparison(filter, None)?;
            (name == "tbname" && op == Operator::Eq)
                .then(|| text_of(value).map(|name| BTreeSet::from([name])))
                .flatten()
        }
    }
}

fn text_of(value: &ScalarValue) -> Option<String> {
    value.try_as_str().flatten().map(str::to_owned)
}

/// A comparison with a number or a time, BETWEEN two, or IS NOT NULL, as the values that satisfy it and no others.
fn condition(filter: &Expr, relation: &Relation, precision: Precision) -> Option<ColumnFilter> {
    let exact = |name: &str| {
        let column = relation.column(name)?;
        let counts = is_exact(column.data_type) || column.data_type == DataType::Timestamp;
        (counts && column.id != ColumnId::KEY).then_some(column)
    };
    if let Expr::IsNotNull(operand) = filter {
        return Some(ColumnFilter { column: exact(column_under_cast(operand, None)?)?.id, min: None, max: None });
    }
    if let Expr::Between(Between { expr, negated: false, low, high }) = filter {
        let column = exact(column_under_cast(expr, None)?)?;
        let (Expr::Literal(low, _), Expr::Literal(high, _)) = (low.as_ref(), high.as_ref()) else { return None };
        let (min, max) = (value_of(low, column, precision)?, value_of(high, column, precision)?);
        return Some(ColumnFilter { column: column.id, min: Some(min), max: Some(max) });
    }
    let Some((name, op, value)) = comparison(filter, None) else { return beside_decimal(filter, exact) };
    let column = exact(name)?;
    let (min, max) = closed(op, value_of(value, column, precision)?)?;
    Some(ColumnFilter { column: column.id, min, max })
}

/// A column of whole numbers beside a decimal, as which it is compared: `i > 90.0`, `i <= 4.5`. `exact` finds the column.
fn beside_decimal<'a>(filter: &Expr, exact: impl Fn(&str) -> Option<&'a Column>) -> Option<ColumnFilter> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    let (cast, op, value) = match (left.as_ref(), right.as_ref()) {
        (Expr::Cast(cast), Expr::Literal(value, _)) => (cast, *op, value),
        (Expr::Literal(value, _), Expr::Cast(cast)) => (cast, op.swap()?, value),
        _ => return None,
    };
    // Every whole number has at most so many digits: none is lost, and the cast never fails.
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

/// The least and the greatest number `n` for which `n op value`; bounds that nothing satisfies past the last whole number,
/// so that what a comparison is to a scan does not depend on the value. None for another operator, or past an infinity.
#[must_use]
pub fn closed(op: Operator, value: Value) -> Option<(Option<Value>, Option<Value>)> {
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
        Operator::Gt => (Some(neighbour(value, true)?), None),
        Operator::Lt => (None, Some(neighbour(value, false)?)),
        _ => return None,
    })
}

/// The next greater or the next smaller number. None past the last one.
fn neighbour(value: Value, up: bool) -> Option<Value> {
    Some(match value {
        Value::Int(value) => Value::Int(if up { value.checked_add(1)? } else { value.checked_sub(1)? }),
        Value::UInt(value) => Value::UInt(if up { value.checked_add(1)? } else { value.checked_sub(1)? }),
        Value::Float(value) if value.is_finite() => Value::Float(if up { value.next_up() } else { value.next_down() }),
        _ => return None,
    })
}

/// The column of truth values that `flag` and `NOT flag` ask for, and which value.
fn truth(filter: &Expr) -> Option<(&str, bool)> {
    match filter {
        Expr::Column(column) => Some((&column.name, true)),
        Expr::Not(inner) => truth(inner).map(|(name, yes)| (name, !yes)),
        _ => None,
    }
}

fn bounds(filter: &Expr, relation: &Relation, precision: Precision) -> Option<ColumnFilter> {
    if let Expr::Between(Between { expr, negated: false, low, high }) = filter {
        let column = relation.column(column_under_cast(expr, None)?)?;
        let (Expr::Literal(low, _), Expr::Literal(high, _)) = (low.as_ref(), high.as_ref()) else { return None };
        let (min, max) = (value_of(low, column, precision), value_of(high, column, precision));
        return (min.is_some() || max.is_some()).then_some(ColumnFilter { column: column.id, min, max });
    }
    if let Some((name, yes)) = truth(filter) {
        let (column, value) = (relation.column(name)?, Some(Value::Bool(yes)));
        return Some(ColumnFilter { column: column.id, min: value.clone(), max: value });
    }
    if let Some((expr, least, greatest)) = ends(filter) {
        let column = relation.column(column_under_cast(expr, None)?)?;
        let (min, max) = (value_of(least, column, precision)?, value_of(greatest, column, precision)?);
        return Some(ColumnFilter { column: column.id, min: Some(min), max: Some(max) });
    }
    let (name, op, value) = comparison(filter, None)?;
    let column = relation.column(name)?;
    let value = value_of(value, column, precision)?;
    let (min, max) = match op {
        Operator::Eq => (Some(value.clone()), Some(value)),
        Operator::Gt | Operator::GtEq => (Some(value), None),
        Operator::Lt | Operator::LtEq => (None, Some(value)),
        _ => return None,
    };
    Some(ColumnFilter { column: column.id, min, max })
}

/// The literal as a value of the column's own type: only where that is the same value.
fn value_of(value: &ScalarValue, column: &Column, precision: Precision) -> Option<Value> {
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
        | ScalarValue::TimestampNanosecond(Some(n), _) => Some(Value::Int(n)),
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
    let decimal = |t: &Arrow| matches!(t, Arrow::Decimal128(..));
    let alike = |kind: &dyn Fn(&Arrow) -> bool| kind(left) && kind(right);
    alike(&Arrow::is_integer) || alike(&text) || alike(&time) || alike(&decimal)
}

/// Column references without their table's name.
///
/// # Errors
///
/// Never.
pub fn without_qualifiers(expr: Expr) -> datafusion::common::Result<Expr> {
    let bare = expr.transform(|expr| {
        Ok(match expr {
            Expr::Column(column) => {
                Transformed::yes(Expr::Column(datafusion::common::Column::new_unqualified(column.name)))
            }
            other => Transformed::no(other),
        })
    })?;
    Ok(bare.data)
}
