//! Derives from WHERE the keys of a plain table, or the tag values of a super table, that a scan can look up.
//!
//! The keys only narrow the scan. The predicates are still evaluated, so a list may have more keys than necessary.

use datafusion::arrow::array::Array;
use datafusion::arrow::datatypes::DataType as Arrow;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};
use model::scan::TagFilter;
use model::schema::{Column, Relation};
use model::{ColumnId, DataType, Precision, Value};

use super::filter::{as_boolean_test, bind_sample_values, column_under_cast};
use crate::exec::key_sets::{KEYS_MAX, TAG_VALUES_MAX, list_index_keys, to_column_value};
use crate::exec::scan::KeyList;
use sql_functions::pg::arrays::any::in_set_values;

/// The maximum length of a value in a lookup, in bytes. It bounds the size of the request.
const VALUE_BYTES_MAX: usize = 1024;

/// The value that each column of a key must have, or `None` if it may have any.
type KeyPattern = Vec<Option<Value>>;

/// Columns by which rows of a plain table can be looked up.
pub struct LookupKey<'a> {
    columns: Vec<&'a Column>,
    precision: Precision,
}

impl<'a> LookupKey<'a> {
    /// Returns `None` if `relation` lacks one of the columns.
    pub fn new(relation: &'a Relation, columns: &[ColumnId], precision: Precision) -> Option<Self> {
        Some(Self { columns: columns.iter().map(|id| relation.column_by_id(*id)).collect::<Option<_>>()?, precision })
    }

    /// Returns the keys of a plain table, the most selective first.
    pub(super) fn list(relation: &'a Relation, precision: Precision) -> Vec<Self> {
        list_index_keys(relation).iter().filter_map(|columns| Self::new(relation, columns, precision)).collect()
    }

    /// Returns whether `filter` limits a key column to a list of literals or parameters.
    pub(super) fn is_restricted_by(&self, filter: &Expr) -> bool {
        bind_sample_values(filter).is_some_and(|filter| self.patterns(&filter).is_some())
    }

    /// Returns the keys that a row can have if it satisfies all `filters`, or `None` if they cannot be listed.
    pub(super) fn extract_keys(&self, filters: &[Expr]) -> Option<KeyList> {
        let patterns = filters.iter().filter_map(|filter| self.patterns(filter)).reduce(intersect)?;
        let keys = patterns.into_iter().map(|pattern| pattern.into_iter().collect::<Option<Vec<_>>>());
        Some((self.columns.iter().map(|column| column.id).collect(), keys.collect::<Option<_>>()?))
    }

    /// Converts one value per key column to a key. Returns `None` if a value cannot be looked up.
    pub fn convert_key(&self, values: &[ScalarValue]) -> Option<Vec<Value>> {
        (0..self.columns.len()).map(|position| self.convert_value(position, values.get(position)?)).collect()
    }

    fn convert_value(&self, position: usize, value: &ScalarValue) -> Option<Value> {
        // A lookup compares the bytes of arrays, and equal elements of these types can have different bytes.
        if let DataType::Array(element) = self.columns[position].data_type
            && matches!(
                element.data_type(),
                DataType::Float | DataType::Double | DataType::Decimal(..) | DataType::Interval(..) | DataType::Jsonb
            )
        {
            return None;
        }
        to_column_value(value, self.columns[position], self.precision).filter(|value| match value {
            Value::Text(text) => text.len() <= VALUE_BYTES_MAX,
            Value::Bytes(bytes) => bytes.len() <= VALUE_BYTES_MAX,
            _ => true,
        })
    }

    /// Returns patterns such that every row that satisfies `filter` matches one, or `None` if any key is possible.
    fn patterns(&self, filter: &Expr) -> Option<Vec<KeyPattern>> {
        let literal = |expr: &Expr| expr.as_literal().cloned();
        match filter {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
                self.patterns(left).into_iter().chain(self.patterns(right)).reduce(intersect)
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
                let mut patterns = self.patterns(left)?;
                patterns.extend(self.patterns(right)?);
                (patterns.len() <= KEYS_MAX).then_some(patterns)
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
                let (operand, value) = if left.as_literal().is_some() { (right, left) } else { (left, right) };
                self.column_patterns(self.position(operand)?, std::iter::once(literal(value)))
            }
            Expr::InList(InList { expr, list, negated: false }) => {
                self.column_patterns(self.position(expr)?, list.iter().map(literal))
            }
            Expr::ScalarFunction(call) => {
                let (operand, list) = in_set_values(call)?;
                let values = (0..list.len()).map(|index| ScalarValue::try_from_array(list, index).ok());
                self.column_patterns(self.position(operand)?, values)
            }
            _ => {
                let (name, value) = as_boolean_test(filter)?;
                let position = self.columns.iter().position(|column| column.name == name)?;
                self.column_patterns(position, std::iter::once(Some(ScalarValue::from(value))))
            }
        }
    }

    /// Returns the position in the key of the column that `operand` reads, possibly through a lossless cast.
    fn position(&self, operand: &Expr) -> Option<usize> {
        let name = match operand {
            // The value is then an integer, which `convert_value` accepts only for an integer column.
            Expr::Cast(cast) if *cast.field.data_type() == Arrow::Int64 => column_under_cast(&cast.expr, None),
            _ => column_under_cast(operand, Some(self.precision.nanos_per_tick())),
        }?;
        self.columns.iter().position(|column| column.name == name)
    }

    /// Returns a pattern for each value of one column, except NULL. Returns `None` if a value is unknown.
    fn column_patterns(
        &self,
        position: usize,
        values: impl ExactSizeIterator<Item = Option<ScalarValue>>,
    ) -> Option<Vec<KeyPattern>> {
        if values.len() > KEYS_MAX {
            return None;
        }
        let to_pattern = |value: Option<ScalarValue>| {
            let mut pattern = vec![None; self.columns.len()];
            pattern[position] = Some(self.convert_value(position, &value?)?);
            Some(pattern)
        };
        values.filter(|value| !value.as_ref().is_some_and(ScalarValue::is_null)).map(to_pattern).collect()
    }
}

/// Returns a filter for each of `tags` that `predicate` limits to a short list of values.
pub(super) fn extract_tag_filters(predicate: &Expr, tags: &[&Column], precision: Precision) -> Vec<TagFilter> {
    let extract_filter = |tag: &&Column| {
        let patterns = LookupKey { columns: vec![tag], precision }.patterns(predicate)?;
        let values: Vec<Value> = patterns.into_iter().flatten().collect::<Option<_>>()?;
        (values.len() <= TAG_VALUES_MAX).then_some(TagFilter { tag: tag.id, values })
    };
    tags.iter().filter_map(extract_filter).collect()
}

/// Returns patterns that cover the keys that match both lists. If there would be too many, returns the shorter list.
fn intersect(left: Vec<KeyPattern>, right: Vec<KeyPattern>) -> Vec<KeyPattern> {
    if left.len() * right.len() > KEYS_MAX {
        return std::cmp::min_by_key(left, right, Vec::len);
    }
    let combine = |left: &KeyPattern, right: &KeyPattern| -> Option<KeyPattern> {
        let values = left.iter().zip(right).map(|pair| match pair {
            (Some(left), Some(right)) if left != right => None,
            (left, right) => Some(left.as_ref().or(right.as_ref()).cloned()),
        });
        values.collect()
    };
    left.iter().flat_map(|left| right.iter().filter_map(move |right| combine(left, right))).collect()
}
