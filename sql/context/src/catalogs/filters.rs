//! The values to which a query limits the columns of a system table. They let the scan skip rows that cannot match.

use datafusion::common::ScalarValue;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};

use super::rows::Cell;

/// Columns, each with texts or integers of which it must have one. The query still checks every row.
#[derive(Clone, Debug, Default)]
pub(crate) struct EqualityFilters(Vec<(String, Vec<Cell>)>);

impl EqualityFilters {
    /// Collects what the conditions of a scan say about single columns.
    pub(super) fn from_exprs<'a>(conditions: impl IntoIterator<Item = &'a Expr>) -> Self {
        let mut filters = Self::default();
        for (column, values) in conditions.into_iter().filter_map(list_values) {
            filters.add(column, &values);
        }
        filters
    }

    /// Limits a column to `values`, if they are texts or integers.
    pub(super) fn add(&mut self, column: &str, values: &[ScalarValue]) {
        let to_cell = |value: &ScalarValue| match value {
            ScalarValue::Int16(Some(number)) => Some(Cell::from(*number)),
            ScalarValue::Int32(Some(number)) => Some(Cell::from(*number)),
            ScalarValue::Int64(Some(number)) => Some(Cell::from(*number)),
            _ => Some(Cell::from(value.try_as_str()??)),
        };
        let cells: Option<Vec<Cell>> = values.iter().map(to_cell).collect();
        self.0.extend(cells.map(|cells| (column.to_owned(), cells)));
    }

    /// Returns each limited column with its values.
    pub(super) fn list(&self) -> &[(String, Vec<Cell>)] {
        &self.0
    }

    /// Returns whether a row whose `column` is `value` can satisfy the conditions.
    pub(super) fn allows(&self, column: &str, value: impl Into<Cell>) -> bool {
        let value = value.into();
        self.0.iter().all(|(name, cells)| name != column || cells.contains(&value))
    }

    /// Returns the text that `column` must have, if a condition specifies one.
    pub(super) fn value(&self, column: &str) -> Option<&str> {
        self.0.iter().find_map(|(name, cells)| match cells.as_slice() {
            [Cell::Text(text)] if name == column => Some(text.as_str()),
            _ => None,
        })
    }
}

/// Returns a column, and values of which it has one wherever `condition` holds.
fn list_values(condition: &Expr) -> Option<(&str, Vec<ScalarValue>)> {
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
            let (column, value) = if left.try_as_col().is_some() { (left, right) } else { (right, left) };
            Some((column.try_as_col()?.name.as_str(), vec![value.as_literal()?.clone()]))
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            let (column, first) = list_values(left)?;
            let (other, second) = list_values(right)?;
            (column == other).then(|| (column, [first, second].concat()))
        }
        Expr::InList(list) if !list.negated => {
            let values: Option<Vec<ScalarValue>> = list.list.iter().map(|item| item.as_literal().cloned()).collect();
            Some((list.expr.try_as_col()?.name.as_str(), values?))
        }
        // psql and pg_dump look for a name with a regular expression.
        Expr::ScalarFunction(call) if call.name() == "regexp_like" => {
            let [column, pattern] = call.args.as_slice() else { return None };
            let name = pattern.as_literal()?.try_as_str()??.strip_prefix("^(")?.strip_suffix(")$")?;
            let is_plain = name.chars().all(|letter| letter.is_alphanumeric() || "_- ".contains(letter));
            is_plain.then_some((column.try_as_col()?.name.as_str(), vec![ScalarValue::from(name)]))
        }
        _ => None,
    }
}
