//! Generates queries with groups, aggregates and window functions.

use super::Grammar;
use super::types::Type;

impl Grammar {
    /// Generates an aggregate call. `distinct` is `DISTINCT ` or empty.
    fn aggregate_call(&mut self, scope: &[String], distinct: &str) -> String {
        let (function, value_type) = match self.below(8) {
            0 => return "count(*)".to_owned(),
            1 => (self.pick(&["bool_and", "bool_or"]), Type::Bool),
            2 | 3 => (self.pick(&["sum", "sum", "avg"]), self.pick(&[Type::Int, Type::Numeric])),
            _ => {
                let value_type =
                    self.pick(&[Type::Int, Type::Numeric, Type::Double, Type::Date, Type::Timestamptz, Type::Text]);
                (self.pick(&["count", "min", "max"]), value_type)
            }
        };
        let depth = self.below(2);
        let argument = self.expression(value_type, scope, depth);
        let filter = self.sometimes(6, |this| format!(" FILTER (WHERE {})", this.condition(scope, 0)));
        format!("{function}({distinct}{argument}){filter}")
    }

    pub(super) fn aggregate(&mut self, scope: &[String]) -> String {
        let distinct = self.pick(&["", "", "", "DISTINCT "]);
        self.aggregate_call(scope, distinct)
    }

    /// Generates a HAVING clause, or nothing. Some of its conditions use no column of the groups.
    fn having(&mut self, scope: &[String], keys: &[String]) -> String {
        self.sometimes(3, |this| match (this.below(6), keys.first()) {
            (0, _) => format!(" HAVING random() {} 2", this.pick(&["<", ">"])),
            (1, _) => format!(" HAVING {}", this.condition(&[], 1)),
            (2, Some(key)) => format!(" HAVING {key} IS {}NULL", this.pick(&["", "NOT "])),
            (3, _) => format!(" HAVING {} IS NOT NULL", this.aggregate(scope)),
            _ => format!(" HAVING count(*) {} {}", this.comparator(), this.below(4)),
        })
    }

    /// Generates the GROUP BY and HAVING clauses.
    fn grouping(&mut self, scope: &[String], keys: &[String]) -> String {
        let list = keys.join(", ");
        let group_by = match (self.below(12), keys.first()) {
            (_, None) => String::new(),
            (0, _) => format!(" GROUP BY ROLLUP ({list})"),
            (1, _) => format!(" GROUP BY CUBE ({list})"),
            (2, Some(first)) => format!(" GROUP BY GROUPING SETS (({list}), ({first}), ())"),
            (3, Some(first)) => format!(" GROUP BY {first}, ROLLUP ({list})"),
            (4, _) => format!(" GROUP BY {list}, 1"),
            _ => format!(" GROUP BY {list}"),
        };
        group_by + &self.having(scope, keys)
    }

    pub(super) fn grouped_query(&mut self) -> String {
        let (from, names) = self.from();
        let mut columns = self.several(0, 2, |this| this.column(&names));
        let clauses = from + &self.filter(&names, 1) + &self.grouping(&names, &columns);
        match (self.below(10), columns.first()) {
            (0, Some(key)) => columns.push(format!("grouping({key})")),
            (1, _) => columns.push("sum(count(*)) OVER (ORDER BY count(*))".to_owned()),
            (2, _) => columns.push(format!("(SELECT max({}.i))", names[0])),
            (3, _) => columns.push(format!("array_agg({}.k ORDER BY {})", names[0], self.unique_order(&names[0]))),
            _ => {}
        }
        columns.extend(self.several(1, 3, |this| this.aggregate(&names)));
        self.statement(&columns, &clauses)
    }

    /// Generates a query with repeated group keys, with or without an aggregate.
    pub(super) fn repeated_keys(&mut self) -> String {
        let (table, name) = self.table();
        let scope = [name];
        let choices = [self.column(&scope), self.column(&scope)];
        let mut columns = self.several(2, 3, |this| choices[this.below(2)].clone());
        let clauses = table + &self.grouping(&scope, &columns);
        columns.extend(self.several(0, 1, |this| this.aggregate(&scope)));
        self.statement(&columns, &clauses)
    }

    /// Generates groups and window partitions by tags and times, which can be pushed down to vgroups.
    pub(super) fn tag_groups(&mut self) -> String {
        let (table, name) = self.series();
        let scope = [name];
        let mut columns =
            self.several(0, 2, |this| this.pick(&["g", "site", "tbname", "date_trunc('hour', ts)"]).to_owned());
        let mut clauses = table + &self.series_filter(&scope);
        let call =
            self.pick(&["count(*)", "count(g)", "sum(g)", "max(site)", "sum(i)", "avg(f)", "min(ts)", "sum(f::int)"]);
        if self.below(3) == 0 {
            columns.push(format!("{call} OVER ({})", self.pick(&["", "PARTITION BY g", "ORDER BY site"])));
        } else {
            clauses += &self.grouping(&scope, &columns);
            columns.push(call.to_owned());
        }
        self.statement(&columns, &clauses)
    }

    pub(super) fn window_query(&mut self) -> String {
        let (table, name) = self.table();
        let scope = [name];
        let mut columns = self.several(0, 2, |this| this.column(&scope));
        columns.extend(self.several(1, 2, |this| this.window_call(&scope)));
        let clauses = table + &self.filter(&scope, 0);
        self.statement(&columns, &clauses)
    }

    fn window_call(&mut self, scope: &[String; 1]) -> String {
        let keys = self.several(1, 2, |this| this.column(scope)).join(", ");
        let partition = self.sometimes(2, |_| format!("PARTITION BY {keys} "));
        let unique = self.unique_order(&scope[0]);
        let tied = self.column(scope) + self.direction();
        let start = self.pick(&["UNBOUNDED PRECEDING", "2 PRECEDING", "CURRENT ROW"]);
        let frame =
            format!("BETWEEN {start} AND {}", self.pick(&["CURRENT ROW", "1 FOLLOWING", "UNBOUNDED FOLLOWING"]));
        let (call, order) = match self.below(8) {
            0 => (self.pick(&["row_number()", "ntile(3)"]).to_owned(), unique),
            1 => (self.pick(&["rank()", "dense_rank()", "cume_dist()"]).to_owned(), tied),
            2 => (format!("{}({}, {})", self.pick(&["lag", "lead"]), self.value(scope, 1), self.below(3)), unique),
            3 => (
                format!("{}_value({})", self.pick(&["first", "last"]), self.value(scope, 1)),
                format!("{unique} ROWS {frame}"),
            ),
            4 => (self.aggregate_call(scope, ""), format!("{unique} ROWS {frame}")),
            5 => (
                self.aggregate_call(scope, ""),
                format!("{}.i{} {} {frame}", scope[0], self.direction(), self.pick(&["RANGE", "GROUPS"])),
            ),
            6 => (self.aggregate_call(scope, ""), tied),
            _ => return format!("{} OVER ({partition})", self.aggregate_call(scope, "")),
        };
        format!("{call} OVER ({partition}ORDER BY {order})")
    }

    /// Generates a sum or average of integers that passes through other queries before it is divided, rounded or cast.
    pub(super) fn totals(&mut self) -> String {
        let (table, name) = self.table();
        let call = self.pick(&["sum(i)", "sum(k::bigint)", "sum(i::bigint)", "avg(k)", "avg(i::bigint)"]);
        let key = self.column(&[name]);
        let mut query = match self.below(3) {
            0 => format!("SELECT {call} OVER (PARTITION BY {key}) AS t FROM {table}"),
            _ => format!("SELECT {call} AS t FROM {table} GROUP BY {key}"),
        };
        for _ in 0..self.below(3) {
            query = match self.below(6) {
                0 => format!("SELECT DISTINCT t FROM ({query}) v"),
                1 => format!("SELECT 3 AS t UNION ALL ({query})"),
                2 => format!("SELECT t FROM ({query}) v GROUP BY t"),
                3 => format!("SELECT (SELECT max(t) FROM ({query}) v) AS t"),
                _ => {
                    let value = self.pick(&[
                        "coalesce(t, 0)",
                        "t + 1",
                        "-t",
                        "abs(t)",
                        "first_value(t) OVER (ORDER BY t)",
                        "(SELECT t)",
                    ]);
                    format!("SELECT {value} AS t FROM ({query}) v")
                }
            };
        }
        let value =
            self.pick(&["t / 2", "7 / nullif(t, 0)", "round(t)", "t::integer", "t::numeric(10, 1)", "round(t / 4, 1)"]);
        format!("WITH w AS ({query}) SELECT {value} FROM w")
    }
}
