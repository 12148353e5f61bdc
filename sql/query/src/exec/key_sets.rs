//! Lists of values as conditions of a scan, and the choice of an index for them.

use datafusion::arrow::datatypes::DataType as Arrow;
use datafusion::common::ScalarValue;
use model::aggregate::{supports_exact_filter, supports_grouping};
use model::scan::{ColumnFilter, ValueTest};
use model::schema::{Column, Relation};
use model::{ColumnId, DataType, Precision, Value};

/// The most keys in a lookup, and the most values in a list that a vgroup searches.
pub(crate) const KEYS_MAX: usize = 1024;
/// The most values in a list that a vgroup compares with a column one by one.
pub(crate) const COMPARED_VALUES_MAX: usize = 16;
/// The most values in a lookup by tag. With more, every table is tested.
pub(crate) const TAG_VALUES_MAX: usize = 128;

/// Returns the most values that a condition on a column of this type may list.
pub(crate) fn find_list_limit(data_type: DataType) -> usize {
    if supports_grouping(data_type) || data_type.is_timestamp() {
        KEYS_MAX
    } else if supports_exact_filter(data_type) {
        COMPARED_VALUES_MAX
    } else {
        0
    }
}

/// Returns the keys of a plain table, the most selective first: unique indexes, other indexes and foreign keys, and
/// then the first column of each.
pub(crate) fn list_index_keys(relation: &Relation) -> Vec<Vec<ColumnId>> {
    if relation.is_time_series() {
        return Vec::new();
    }
    let mut indexes = relation.all_indexes();
    indexes.sort_by_key(|index| !index.unique);
    let foreign = relation.foreign_keys().map(|key| key.columns.clone());
    let mut keys: Vec<Vec<ColumnId>> = indexes.iter().filter_map(|index| index.columns()).chain(foreign).collect();

    let prefixes: Vec<_> = keys.iter().filter(|columns| columns.len() > 1).map(|columns| vec![columns[0]]).collect();
    keys.extend(prefixes);
    keys
}

/// Returns whether no two rows of a plain table agree in `columns`.
pub(crate) fn is_unique_key(relation: &Relation, columns: &[ColumnId]) -> bool {
    columns == relation.primary_key
        || relation.indexes().any(|index| index.unique && index.columns().as_deref() == Some(columns))
}

/// Marks the conditions that list the keys of the best index. The vgroup then decides whether that index helps.
pub(crate) fn mark_indexed(relation: &Relation, conditions: &mut [ColumnFilter]) {
    let count_values = |at: &usize| conditions[*at].list_values().map_or(usize::MAX, <[Value]>::len);
    let find_list = |id: &ColumnId| {
        let lists = (0..conditions.len()).filter(|at| conditions[*at].column == *id);
        lists.min_by_key(count_values)
    };
    let find_lists = |columns: &Vec<ColumnId>| {
        let lists: Vec<usize> = columns.iter().map(find_list).collect::<Option<_>>()?;
        let keys = lists.iter().map(count_values).fold(1, usize::saturating_mul);
        // The blocks of several devices are found faster by their statistics.
        let are_devices = columns.iter().all(|id| relation.segments().contains(id));
        let keys_max = if are_devices { 1 } else { KEYS_MAX };
        (!lists.is_empty() && keys <= keys_max).then_some(lists)
    };

    let mut keys = list_index_keys(relation);
    keys.push(relation.segments().to_vec());
    let Some(chosen) = keys.iter().find_map(find_lists) else { return };
    for (at, condition) in conditions.iter_mut().enumerate() {
        condition.test = match (std::mem::replace(&mut condition.test, ValueTest::Range), chosen.contains(&at)) {
            (ValueTest::Range, true) => ValueTest::Indexed,
            (ValueTest::OneOf(values), true) => ValueTest::IndexedOneOf(values),
            (ValueTest::Indexed, false) => ValueTest::Range,
            (ValueTest::IndexedOneOf(values), false) => ValueTest::OneOf(values),
            (test, _) => test,
        };
    }
}

/// Converts a literal to the column's type. Returns `None` if that would change its value.
pub(crate) fn to_column_value(value: &ScalarValue, column: &Column, precision: Precision) -> Option<Value> {
    let arrow = column.data_type.arrow(precision);
    if value.is_null() || (value.data_type() != arrow && !same_kind(&value.data_type(), &arrow)) {
        return None;
    }
    let mut exact = value.clone();
    if value.data_type() != arrow {
        exact = value.cast_to(&arrow).ok()?;
        exact.cast_to(&value.data_type()).ok().filter(|back| back == value)?;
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
