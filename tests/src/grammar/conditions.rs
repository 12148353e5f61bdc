//! Generates conditions: comparisons of values and rows, three-valued logic, and subqueries.

use super::types::{ALL, Type};
use super::{Grammar, TABLES_MAX};

impl Grammar {
    /// Generates a WHERE clause, or nothing.
    pub(super) fn filter(&mut self, scope: &[String], depth: usize) -> String {
        self.sometimes(2, |this| format!(" WHERE {}", this.condition(scope, depth)))
    }

    /// Generates a condition that may be true, false or NULL.
    pub(super) fn condition(&mut self, scope: &[String], depth: usize) -> String {
        if depth == 0 {
            return self.comparison(scope, 0);
        }
        let next = depth - 1;
        match self.below(10) {
            0 => format!("({} AND {})", self.condition(scope, next), self.condition(scope, next)),
            1 => format!("({} OR {})", self.condition(scope, next), self.condition(scope, next)),
            2 => format!("(NOT {})", self.condition(scope, next)),
            3 => {
                let test = self.pick(&["IS NULL", "IS NOT NULL"]);
                let value_type = self.pick(&ALL);
                format!("({} {test})", self.expression(value_type, scope, next))
            }
            4 => {
                let test = self.pick(&["IS TRUE", "IS NOT TRUE", "IS FALSE", "IS UNKNOWN"]);
                format!("({} {test})", self.condition(scope, next))
            }
            5 => self.row_comparison(scope),
            6 | 7 if self.alias_count < TABLES_MAX => self.membership(scope, next),
            8 => format!(
                "({} LIKE {})",
                self.expression(Type::Text, scope, next),
                self.pick(&["'%b%'", "'_'", "'a%'", "NULL"])
            ),
            _ => self.comparison(scope, next),
        }
    }

    fn comparison(&mut self, scope: &[String], depth: usize) -> String {
        let value_type = self.pick(&ALL);
        let a = self.expression(value_type, scope, depth);
        let b = self.expression(value_type, scope, depth);
        match self.below(9) {
            0 => format!("({a} IS DISTINCT FROM {b})"),
            1 => format!("({a} IS NOT DISTINCT FROM {b})"),
            2 => format!("({a} BETWEEN {b} AND {})", self.expression(value_type, scope, depth)),
            3 => format!("({a} IN ({b}, {}))", self.expression(value_type, scope, depth)),
            4 => format!("({a} NOT IN ({b}, {}))", self.leaf(value_type, scope)),
            _ => format!("({a} {} {b})", self.comparator()),
        }
    }

    pub(super) fn comparator(&mut self) -> &'static str {
        self.pick(&["=", "<>", "<", "<=", ">", ">="])
    }

    /// Generates a comparison of row values.
    fn row_comparison(&mut self, scope: &[String]) -> String {
        let types = self.several(2, 3, |grammar| grammar.pick(&ALL));
        let mut row = || {
            let cells = types.iter().map(|value_type| self.expression(*value_type, scope, 0)).collect::<Vec<_>>();
            format!("({})", cells.join(", "))
        };
        let a = row();
        let b = row();
        let c = row();
        match self.below(4) {
            0 => format!("({a} IN ({b}, {c}))"),
            1 => format!("({a} IS DISTINCT FROM {b})"),
            _ => format!("({a} {} {b})", self.comparator()),
        }
    }

    /// Generates an IN, ANY, ALL or EXISTS test on a subquery that may return any number of rows.
    fn membership(&mut self, scope: &[String], depth: usize) -> String {
        let value_type = self.pick(&ALL);
        let value = self.expression(value_type, scope, depth);
        let (table, name) = self.table();
        let inner = std::slice::from_ref(&name);
        let column = value_type.column(&name);
        let mut condition = self.condition(inner, depth);
        if let Some(outer) = scope.last().filter(|_| self.below(3) == 0).cloned() {
            let key = self.pick(&ALL);
            condition = format!("{} = {} AND {condition}", key.column(&name), key.column(&outer));
        }
        let rows = format!("(SELECT {column} FROM {table} WHERE {condition})");
        match self.below(6) {
            0 => format!("({value} IN {rows})"),
            1 => format!("({value} NOT IN {rows})"),
            2 => format!("({value} {} ANY {rows})", self.comparator()),
            3 => format!("({value} {} ALL {rows})", self.comparator()),
            4 => format!("(NOT EXISTS {rows})"),
            _ => format!("(EXISTS {rows})"),
        }
    }
}
