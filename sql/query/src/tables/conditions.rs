//! Translates predicates on one column into conditions that the vgroups evaluate exactly.
//!
//! DataFusion keeps simplifying a predicate after a scan has accepted it. So with each form, those that it can become
//! must be accepted too, such as the OR for an IN list.

use datafusion::arrow::datatypes::DataType as Arrow;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};
use model::aggregate::supports_exact_filter;
use model::scan::{ColumnFilter, ValueTest};
use model::schema::{Column, Relation};
use model::{ColumnId, DataType, Precision, Value};

use super::filter::as_boolean_test;
use crate::exec::key_sets::{COMPARED_VALUES_MAX, KEYS_MAX, find_list_limit, to_column_value};
use sql_functions::pg::arrays::any::in_set_values;

/// The table that predicates refer to.
#[derive(Clone, Copy)]
pub(crate) struct ConditionBuilder<'a> {
    pub(crate) relation: &'a Relation,
    pub(crate) precision: Precision,
    /// Whether other tests than ranges of numbers and times may be used.
    pub(crate) allows_all_tests: bool,
}

impl<'a> ConditionBuilder<'a> {
    /// Returns a condition that selects the same rows as `filter`.
    pub(crate) fn translate(self, filter: &Expr) -> Option<ColumnFilter> {
        let condition = match filter {
            Expr::IsNotNull(operand) => ColumnFilter::between(self.find_operand(operand)?.id, None, None),
            Expr::IsNull(operand) => ColumnFilter::new(self.find_operand(operand)?.id, ValueTest::Null),
            Expr::Between(Between { expr, negated: false, low, high }) => {
                intersect(self.compare(expr, Operator::GtEq, low)?, self.compare(expr, Operator::LtEq, high)?)?
            }
            Expr::InList(InList { expr, list, negated: true }) if list.len() <= COMPARED_VALUES_MAX => {
                let mut items = list.iter().map(|item| self.compare(expr, Operator::NotEq, item));
                let first = items.next()??;
                items.try_fold(first, |intersection, next| intersect(intersection, next?))?
            }
            Expr::InList(InList { expr, list, negated: false }) if list.len() <= KEYS_MAX => {
                self.unite(list.iter().map(|item| self.compare(expr, Operator::Eq, item)))?
            }
            Expr::ScalarFunction(call) => {
                let (operand, list) = in_set_values(call).filter(|(_, list)| list.len() <= KEYS_MAX)?;
                let read_item = |index| Some(Expr::Literal(ScalarValue::try_from_array(list, index).ok()?, None));
                self.unite((0..list.len()).map(|index| self.compare(operand, Operator::Eq, &read_item(index)?)))?
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
                intersect(self.translate(left)?, self.translate(right)?)?
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
                self.unite([left, right].into_iter().map(|operand| self.translate(operand)))?
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                self.compare(left, *op, right).or_else(|| self.compare(right, op.swap()?, left)).or_else(|| {
                    decimal_comparison_bounds(filter, |name| {
                        self.find_column(name).filter(|column| column.data_type.is_integer())
                    })
                })?
            }
            _ => {
                let (name, value) = match filter {
                    Expr::IsTrue(operand) => as_boolean_test(operand),
                    Expr::IsFalse(operand) => as_boolean_test(operand).map(|(name, value)| (name, !value)),
                    _ => as_boolean_test(filter),
                }?;
                ColumnFilter::equal_to(self.find_column(name)?.id, &Value::Bool(value))
            }
        };

        (self.allows_all_tests || condition.test == ValueTest::Range).then_some(condition)
    }

    /// Combines lists of the allowed values of one column.
    fn unite(self, mut lists: impl Iterator<Item = Option<ColumnFilter>>) -> Option<ColumnFilter> {
        let first = lists.next()??;
        let mut values = first.list_values()?.to_vec();
        for list in lists {
            values.extend_from_slice(list.filter(|list| list.column == first.column)?.list_values()?);
        }

        // The verdict must not depend on whether parameters happen to be equal.
        let limit = find_list_limit(self.relation.column_by_id(first.column)?.data_type);
        let limit = if self.allows_all_tests { limit } else { 1 };
        (values.len() <= limit.max(1)).then(|| ColumnFilter::one_of(first.column, values))
    }

    fn find_column(self, name: &str) -> Option<&'a Column> {
        let is_supported = |data_type: DataType| {
            supports_exact_filter(data_type)
                || data_type.is_timestamp()
                || self.allows_all_tests
                    && (data_type.is_plain_text()
                        || matches!(data_type, DataType::Bool | DataType::Date | DataType::Uuid | DataType::Inet))
        };
        self.relation.column(name).filter(|column| column.id != ColumnId::KEY && is_supported(column.data_type))
    }

    /// Looks through the lossless cast of a FLOAT to a double.
    fn find_operand(self, operand: &Expr) -> Option<&'a Column> {
        match operand {
            Expr::Column(column) => self.find_column(&column.name),
            Expr::Cast(cast) if *cast.field.data_type() == Arrow::Float64 => {
                self.find_operand(&cast.expr).filter(|column| column.data_type.is_float())
            }
            _ => None,
        }
    }

    fn compare(self, operand: &Expr, op: Operator, literal: &Expr) -> Option<ColumnFilter> {
        let column = self.find_operand(operand)?;
        let value = match literal.as_literal()? {
            // Rounding the bound to a FLOAT would change the result.
            ScalarValue::Float64(Some(bound)) if column.data_type.is_float() && !bound.is_nan() => Value::Float(*bound),
            other => to_column_value(other, column, self.precision)?,
        };
        match (op, value) {
            (Operator::Eq, value) => Some(ColumnFilter::equal_to(column.id, &value)),
            (_, Value::Bool(_)) => None,
            (Operator::NotEq, value) => Some(ColumnFilter::new(column.id, ValueTest::NoneOf(vec![value]))),
            (_, Value::Text(_)) if !self.relation.has_ordered_index(column.id) => None,
            (op, value) => inclusive_bounds(op, value).map(|(min, max)| ColumnFilter::between(column.id, min, max)),
        }
    }
}

/// Combines a lower with an upper bound, or two lists of excluded values.
fn intersect(left: ColumnFilter, right: ColumnFilter) -> Option<ColumnFilter> {
    match (left.test, right.test) {
        _ if left.column != right.column => None,
        (ValueTest::NoneOf(some), ValueTest::NoneOf(more)) if some.len() + more.len() <= COMPARED_VALUES_MAX => {
            Some(ColumnFilter::new(left.column, ValueTest::NoneOf([some, more].concat())))
        }
        (ValueTest::Range, ValueTest::Range) => {
            Some(ColumnFilter::between(left.column, Some(left.min.xor(right.min)?), Some(left.max.xor(right.max)?)))
        }
        _ => None,
    }
}

/// Converts the comparison of an integer column with a decimal, such as `i > 90.0` or `i <= 4.5`, to exact bounds.
/// `find_column` looks up the column.
fn decimal_comparison_bounds<'a>(
    filter: &Expr,
    find_column: impl Fn(&str) -> Option<&'a Column>,
) -> Option<ColumnFilter> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    let (cast, op, value) = match (left.as_ref(), right.as_ref()) {
        (Expr::Cast(cast), Expr::Literal(value, _)) => (cast, *op, value),
        (Expr::Literal(value, _), Expr::Cast(cast)) => (cast, op.swap()?, value),
        _ => return None,
    };

    // An integer has at most 20 digits, so a cast to such a type is lossless and never fails.
    let is_wide = |digits: u8, scale: i8| scale >= 0 && i16::from(digits) - i16::from(scale) >= 20;
    let is_lossless = match cast.field.data_type() {
        Arrow::Decimal128(digits, scale) | Arrow::Decimal256(digits, scale) => is_wide(*digits, *scale),
        _ => false,
    };
    let Expr::Column(name) = cast.expr.as_ref() else { return None };
    let column = find_column(&name.name).filter(|_| is_lossless)?;

    // Round the decimal to integers. A strict comparison becomes an inclusive bound on the next integer.
    let (unscaled, scale) = match value {
        ScalarValue::Decimal128(Some(value), _, scale) => (*value, *scale),
        ScalarValue::Decimal256(Some(value), _, scale) => (value.to_i128()?, *scale),
        _ => return None,
    };
    let unit = 10_i128.checked_pow(u32::try_from(scale).ok()?)?;
    let floor = unscaled.div_euclid(unit);
    let is_whole = unscaled.rem_euclid(unit) == 0;
    let ceil = if is_whole { floor } else { floor + 1 };
    let (min, max) = match op {
        Operator::Eq if is_whole => (Some(floor), Some(floor)),
        Operator::Gt => (Some(floor + 1), None),
        Operator::GtEq => (Some(ceil), None),
        Operator::Lt => (None, Some(ceil - 1)),
        Operator::LtEq => (None, Some(floor)),
        _ => return None,
    };

    let is_unsigned = column.data_type.arrow(Precision::Milli).is_unsigned_integer();
    let to_value = |bound: Option<i128>| match bound {
        None => Some(None),
        Some(bound) if is_unsigned => u64::try_from(bound).ok().map(|bound| Some(Value::UInt(bound))),
        Some(bound) => i64::try_from(bound).ok().map(|bound| Some(Value::Int(bound))),
    };
    Some(ColumnFilter::between(column.id, to_value(min)?, to_value(max)?))
}

/// Returns the inclusive bounds of the numbers `n` for which `n op value` holds: for integers, `n > 5` has the
/// minimum 6. Returns `None` unless `op` is `=`, `<`, `<=`, `>` or `>=`, and for `<` or `>` with an infinity.
///
/// An impossible comparison such as `n > i64::MAX` yields empty bounds rather than `None`, so that an integer
/// comparison can be pushed down whatever its value.
fn inclusive_bounds(op: Operator, value: Value) -> Option<(Option<Value>, Option<Value>)> {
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

/// Returns the next larger value if `up` is set, and the next smaller one otherwise. Returns `None` if there is none.
fn adjacent_value(value: Value, up: bool) -> Option<Value> {
    Some(match value {
        Value::Int(value) => Value::Int(if up { value.checked_add(1)? } else { value.checked_sub(1)? }),
        Value::UInt(value) => Value::UInt(if up { value.checked_add(1)? } else { value.checked_sub(1)? }),
        Value::Float(value) if value.is_finite() => Value::Float(if up { value.next_up() } else { value.next_down() }),
        Value::Text(text) if up => Value::Text(text + "\0"),
        _ => return None,
    })
}
