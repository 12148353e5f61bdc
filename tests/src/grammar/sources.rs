//! Generates FROM clauses: tables, subqueries with the columns of a table, and joins.

use std::fmt::Write as _;

use super::Grammar;
use super::types::{ALL, Type};

impl Grammar {
    /// Returns a table with a new alias, and that alias.
    pub(super) fn aliased_table(&mut self, table: &str) -> (String, String) {
        self.alias_count += 1;
        let name = format!("q{}", self.alias_count);
        (format!("{table} {name}"), name)
    }

    /// Returns a super table or child table, and its alias.
    pub(super) fn series(&mut self) -> (String, String) {
        let table = self.pick(&["st", "st", "st", "c1", "c2"]);
        self.aliased_table(table)
    }

    /// Returns any table, or a subquery with the same columns, and its alias.
    pub(super) fn table(&mut self) -> (String, String) {
        match self.below(10) {
            0 | 1 if self.alias_count < 3 => {
                let query = self.derived_table();
                self.aliased_table(&format!("({query})"))
            }
            0..=4 => self.series(),
            5..=7 => self.aliased_table("x"),
            _ => self.aliased_table("y"),
        }
    }

    /// Generates a query with all columns of a table, in which `k` is still unique.
    fn derived_table(&mut self) -> String {
        const OTHERS: &str = "n, f, s, b, d, z";
        let (table, name) = self.table();
        let scope = [name.clone()];
        let rows = format!("k, i, {OTHERS} FROM {table}");
        let order = self.unique_order(&name);
        match self.below(9) {
            0 => format!(
                "SELECT {rows} UNION{} SELECT k + {}, i, {OTHERS} FROM y",
                self.pick(&["", " ALL"]),
                self.alias_count * 20
            ),
            1 => format!("SELECT k, (row_number() OVER (ORDER BY {order}))::integer AS i, {OTHERS} FROM {table}"),
            2 => format!("SELECT k, {} AS i, {OTHERS} FROM {table}", self.expression(Type::Int, &scope, 1)),
            3 => format!("SELECT DISTINCT ON ({0}) {rows} ORDER BY {0}, {order}", self.column(&scope)),
            4 => format!(
                "SELECT min(k) AS k, i, sum(n) AS n, max(f) AS f, min(s) AS s, b, max(d) AS d, min(z) AS z \
                 FROM {table} GROUP BY i, b"
            ),
            _ => format!("SELECT {rows}{} ORDER BY {order}{}", self.filter(&scope, 0), self.limit()),
        }
    }

    pub(super) fn join_kind(&mut self) -> &'static str {
        self.pick(&["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"])
    }

    /// Generates a join with a key that reads two tables, which have no equality between them.
    fn join_on_two_tables(&mut self) -> (String, Vec<String>) {
        let [(first, a), (second, b), (third, c)] = [self.table(), self.table(), self.table()];
        let pair = match self.below(2) {
            0 => format!("{first} CROSS JOIN {second}"),
            _ => format!("{first} JOIN {second} ON {b}.k BETWEEN {a}.k - 2 AND {a}.k + 2"),
        };
        let kind = self.pick(&["JOIN", "JOIN", "LEFT JOIN"]);
        let operator = self.pick(&["+", "-"]);
        (format!("{pair} {kind} {third} ON {c}.b = {a}.b AND {c}.k = {a}.k {operator} {b}.k"), vec![a, b, c])
    }

    /// Generates one to three joined tables, and returns them with their aliases.
    pub(super) fn from(&mut self) -> (String, Vec<String>) {
        if self.below(20) == 0 {
            return self.join_on_two_tables();
        }
        let (mut from, name) = self.table();
        let mut names = vec![name];
        while names.len() < 3 && self.below(3) == 0 {
            let (table, name) = self.table();
            let value_type = self.pick(&ALL);
            let equal =
                format!("{} = {}", value_type.column(&names[self.below(names.len())]), value_type.column(&name));
            names.push(name.clone());
            let _ = match self.below(10) {
                0 => write!(from, " CROSS JOIN {table}"),
                1 => write!(from, " JOIN {table} ON {equal} AND {}", self.condition(&names, 1)),
                2 => write!(from, " {} {table} ON {equal} AND {}", self.join_kind(), self.condition(&names, 0)),
                3 => write!(from, " {} JOIN {table} ON {}", self.pick(&["LEFT", "RIGHT"]), self.condition(&names, 0)),
                4 => {
                    let page = format!("SELECT * FROM {table} WHERE {equal} ORDER BY k{}", self.limit());
                    write!(from, " {}JOIN LATERAL ({page}) {name} ON true", self.pick(&["", "LEFT "]))
                }
                _ => write!(from, " {} {table} ON {equal}", self.join_kind()),
            };
        }
        (from, names)
    }
}
