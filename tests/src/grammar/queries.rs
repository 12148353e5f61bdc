//! Generates complete queries in PostgreSQL's SQL.

use super::Grammar;
use super::types::ALL;

impl Grammar {
    pub(super) fn query(&mut self) -> String {
        match self.below(20) {
            0..=2 => self.grouped_query(),
            3 => self.set_operation(),
            4 | 5 => self.window_query(),
            6 => self.with(),
            7 | 8 => self.limited_subquery(),
            9 => self.repeated_keys(),
            10 | 11 => self.time_join(),
            12 => self.json_query(),
            13 => self.doubles(),
            14 => self.totals(),
            15 => self.tag_groups(),
            _ => self.select(),
        }
    }

    pub(super) fn direction(&mut self) -> &'static str {
        self.pick(&["", "", "", " DESC", " DESC", " NULLS FIRST", " DESC NULLS LAST"])
    }

    /// Generates sort keys under which no two rows of a table tie.
    pub(super) fn unique_order(&mut self, name: &str) -> String {
        let first = self.sometimes(2, |this| format!("{}{}, ", this.pick(&ALL).column(name), this.direction()));
        format!("{first}{name}.k{}", self.direction())
    }

    /// Generates LIMIT, OFFSET or both.
    pub(super) fn limit(&mut self) -> String {
        match self.below(5) {
            0 => format!(" OFFSET {}", self.below(4)),
            1 => format!(" LIMIT {}", self.below(6)),
            _ => format!(" LIMIT {} OFFSET {}", 1 + self.below(5), self.below(4)),
        }
    }

    /// Generates the end of the outermost query: nothing, or an ORDER BY on all its columns with an optional limit.
    pub(super) fn order_and_limit(&mut self, width: usize) -> String {
        self.sometimes(2, |this| {
            this.is_ordered = true;
            let first = this.below(2) * this.below(width);
            let keys: Vec<_> =
                (0..width).map(|at| format!("{}{}", (first + at) % width + 1, this.direction())).collect();
            format!(" ORDER BY {}{}", keys.join(", "), this.sometimes(2, Self::limit))
        })
    }

    /// Generates the outermost SELECT from its columns and the clauses from FROM to HAVING.
    pub(super) fn statement(&mut self, columns: &[String], clauses: &str) -> String {
        let distinct = self.pick(&["", "", "", "DISTINCT "]);
        format!("SELECT {distinct}{} FROM {clauses}{}", columns.join(", "), self.order_and_limit(columns.len()))
    }

    fn select(&mut self) -> String {
        let (from, names) = self.from();
        let depth = 1 + self.below(3);
        let columns = self.several(1, 3, |this| this.value(&names, depth));
        let clauses = from + &self.filter(&names, 4 - depth);
        self.statement(&columns, &clauses)
    }

    fn set_operation(&mut self) -> String {
        let types = self.several(1, 2, |grammar| grammar.pick(&ALL));
        let sides = [0, 1].map(|_| {
            let (from, names) = self.from();
            let columns = types.iter().map(|value_type| self.expression(*value_type, &names, 2)).collect::<Vec<_>>();
            format!("SELECT {} FROM {from}", columns.join(", "))
        });
        let with = self.pick(&["UNION", "UNION ALL", "INTERSECT", "EXCEPT", "EXCEPT ALL", "INTERSECT ALL"]);
        sides.join(&format!(" {with} ")) + &self.order_and_limit(types.len())
    }

    fn with(&mut self) -> String {
        let value_type = self.pick(&ALL);
        let (from, names) = self.from();
        let column = self.expression(value_type, &names, 2);
        let condition = self.condition(&names, 1);
        let (table, name) = self.table();
        let key = value_type.column(&name);
        format!(
            "WITH w AS (SELECT {column} AS c FROM {from} WHERE {condition}) \
             SELECT {name}.k, w.c FROM {table} LEFT JOIN w ON w.c = {key}"
        )
    }

    /// Generates a subquery with LIMIT below a sort, a window or an ordered aggregate, whose order often extends the
    /// subquery's.
    fn limited_subquery(&mut self) -> String {
        let (table, name) = self.table();
        let first = self.pick(&ALL).column(&name);
        let second = self.pick(&ALL).column(&name);
        let inner = self.pick(&["k", "k DESC", "a, k", "a DESC, k"]);
        let rows = format!("SELECT {name}.k, {first} AS a, {second} AS b FROM {table}");
        let page = format!("({rows} ORDER BY {inner}{}) page", self.limit());
        let order =
            format!("{}{}", self.pick(&[inner, inner, "b, k", "k DESC"]), self.pick(&["", ", b", ", a IS NULL"]));
        let limit = self.sometimes(2, Self::limit);
        self.is_ordered = true;
        match self.below(6) {
            0 => format!("SELECT k, sum(k) OVER (ORDER BY {order}) FROM {page} ORDER BY {inner}{limit}"),
            1 => format!("SELECT count(*), array_agg(k ORDER BY {order}) FROM {page}"),
            2 => format!("SELECT * FROM (SELECT * FROM {page} UNION ALL {rows}) pages ORDER BY {order}{limit}"),
            3 => format!(
                "SELECT count(*) FROM (SELECT * FROM ({rows}{}) page ORDER BY {order}{limit}) pages",
                self.limit()
            ),
            _ => format!("SELECT k, a, b FROM {page} ORDER BY {order}{limit}"),
        }
    }

    /// Generates a join of two time series on their timestamps.
    fn time_join(&mut self) -> String {
        let (left, a) = self.series();
        let (right, b) = self.series();
        let names = [a.clone(), b.clone()];
        let (on, time) = match self.below(4) {
            0 => ("USING (ts)".to_owned(), "ts".to_owned()),
            1 => (format!("ON {a}.ts = {b}.ts AND {a}.g = {b}.g"), format!("{a}.ts")),
            2 => (format!("ON {a}.ts = {b}.ts AND {}", self.series_condition(&names)), format!("{b}.ts")),
            _ => (format!("ON {a}.ts = {b}.ts"), format!("coalesce({a}.ts, {b}.ts)")),
        };
        let from = format!("{left} {} {right} {on}{}", self.join_kind(), self.series_filter(&names));
        if self.below(3) == 0 {
            let columns = [format!("date_trunc('hour', {time})"), self.aggregate(&names)];
            return self.statement(&columns, &format!("{from} GROUP BY 1"));
        }
        let columns = [time, self.column(&names), self.value(&names, 1)];
        self.statement(&columns, &from)
    }

    /// Generates conversions of numerics to doubles. Each result is returned as text with a prefix, so that the
    /// comparison does not round it.
    fn doubles(&mut self) -> String {
        let (table, name) = self.table();
        let factor = 1 + self.below(9999);
        let divisor = self.pick(&["1.0", "10.0", "100.0", "1000.0", "0.8"]);
        let numeric = format!("({name}.{} * {factor} / {divisor})", self.pick(&["k", "i", "n"]));
        let double = match self.below(5) {
            0 => format!("({numeric} + {name}.f)"),
            1 => format!("coalesce({numeric}, {name}.f)"),
            2 => format!("{numeric}::real"),
            3 => format!("{numeric}::numeric(38, 28)::float8"),
            _ => format!("{numeric}::float8"),
        };
        format!("SELECT '=' || {double}::text, ceil({numeric}::float8) FROM {table}")
    }
}
