//! Chooses the time column by which windows and functions such as FIRST and DIFF order the rows of a FROM clause.

use sql_functions::row_key::ROW_KEY;
use sqlparser::ast::Expr;

use super::columns_in;
use crate::lower::scope::{ColumnRole, FromItem, Scope};
use syntax::build;

impl Scope {
    /// Returns the expression for the time of each row of FROM, normally the first table's timestamp key column.
    ///
    /// Tables that an outer join can fill with NULLs are skipped. If no key remains, as in a FULL join, returns the
    /// COALESCE of all tables' timestamp keys.
    pub(crate) fn key(&self) -> Option<Expr> {
        let kept = self.items.iter().filter(|item| !item.nullable).find_map(|item| self.key_of(item));
        // Nest the calls as FULL JOIN … USING does for its merged column, so that the two expressions are equal.
        let either = |left, right| build::call("coalesce", vec![left, right]);
        kept.or_else(|| self.items.iter().filter_map(|item| self.key_of(item)).reduce(either))
    }

    fn key_of(&self, item: &FromItem) -> Option<Expr> {
        Some(self.reference(item, &item.key()?.name))
    }

    /// Returns the column that orders the rows with equal values of `time`, if that is part of a composite key.
    pub(crate) fn second_key(&self, time: &Expr) -> Option<Expr> {
        let (item, _) = self.resolve(time).filter(|(_, column)| column.role == ColumnRole::Key)?;
        let column = item.columns.iter().find(|column| column.role == ColumnRole::SecondKey)?;
        Some(self.reference(item, &column.name))
    }

    /// Returns `time`, followed by its second key if it has one.
    pub(crate) fn key_columns(&self, time: &Expr) -> Vec<Expr> {
        [time.clone()].into_iter().chain(self.second_key(time)).collect()
    }

    /// Returns one value that orders rows like [`Self::key_columns`], for aggregates such as `first`.
    pub(crate) fn row_key(&self, time: &Expr) -> Expr {
        self.second_key(time).map_or_else(|| time.clone(), |second| build::call(ROW_KEY, vec![time.clone(), second]))
    }

    /// Returns whether `expr` can serve as the timestamp key of the rows. The key on the nullable side of an outer join
    /// cannot, unless it is the only key.
    pub(crate) fn is_key(&self, expr: &Expr) -> bool {
        let merged = match expr {
            Expr::Identifier(name) => self.merged_column(&build::fold_ident(name), expr).ok().flatten(),
            _ => None,
        };
        let expr = merged.as_ref().unwrap_or(expr);
        let is_only_key = || self.items.iter().filter_map(FromItem::key).count() == 1;
        match self.resolve(expr) {
            Some((item, column)) => column.role == ColumnRole::Key && (!item.nullable || is_only_key()),
            None => self.key().as_ref() == Some(expr),
        }
    }

    /// Returns the column of type timestamp in FROM, if there is exactly one. Rows are ordered by it when FROM does not
    /// include a table's primary timestamp column.
    pub(crate) fn only_time_column(&self) -> Option<Expr> {
        let columns = self.items.iter().flat_map(|item| item.columns.iter().map(move |column| (item, column)));
        let mut times: Vec<_> = columns.filter(|(_, column)| column.is_time).collect();
        if times.len() > 1 {
            times.retain(|(_, column)| column.in_star);
        }
        let [(item, column)] = times.as_slice() else { return None };
        Some(self.reference(item, &column.name))
    }

    /// Returns the timestamp key column of the table that the function arguments `values` read. Returns `None` unless
    /// they read exactly one table.
    ///
    /// If an outer join can make the key NULL, the function must ignore those rows. The key is then returned only if
    /// `skips_nulls` is set and all `values` are plain columns.
    pub(crate) fn source_table_key(&self, values: &[Expr], skips_nulls: bool) -> Option<Expr> {
        let columns: Vec<Expr> = values.iter().flat_map(columns_in).collect();
        let mut items = columns.iter().filter_map(|column| Some(self.resolve(column)?.0));
        let item = items.next().filter(|first| items.all(|other| other.qualifier == first.qualifier))?;
        let is_null_with_key = skips_nulls && values.iter().all(|value| self.resolve(value).is_some());
        self.key_of(item).filter(|_| !item.nullable || is_null_with_key)
    }
}
