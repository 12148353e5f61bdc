//! Generates TDengine's queries: partitions, windows, FILL, INTERP, functions of ordered rows, and joins by time.
//!
//! Child tables have rows with equal timestamps. Anything that selects a row by its time is therefore generated only
//! where each partition is a single child table.

use super::Grammar;
use super::schema::time;

impl Grammar {
    /// Generates a condition on the time, a tag or a number, which can be pushed down to vgroups.
    pub(super) fn series_condition(&mut self, scope: &[String]) -> String {
        let name = &scope[self.below(scope.len())];
        match self.below(8) {
            0 | 1 => format!("{name}.ts {} {}", self.comparator(), time(10 * self.below(15))),
            2 => {
                format!("{name}.tbname {}", self.pick(&["= 'c1'", "IN ('c2', 'c3')", "<> 'c2'", "NOT IN ('c1', 'c9')"]))
            }
            3 => {
                format!("{name}.{}", self.pick(&["site = 'north'", "site IS NULL", "g IS NOT NULL", "i IS NULL", "b"]))
            }
            4 => format!(
                "({} {} {})",
                self.series_condition(scope),
                self.pick(&["AND", "OR", "AND NOT"]),
                self.series_condition(scope)
            ),
            _ => format!(
                "{name}.{} {} {}",
                self.pick(&["g", "i", "k", "f", "n"]),
                self.comparator(),
                self.pick(&["1", "2", "0.5", "7"])
            ),
        }
    }

    /// Generates a WHERE clause with a condition from [`Self::series_condition`], or nothing.
    pub(super) fn series_filter(&mut self, scope: &[String]) -> String {
        self.sometimes(2, |this| format!(" WHERE {}", this.series_condition(scope)))
    }

    pub(super) fn series_query(&mut self) -> String {
        let (columns, clauses, is_partitioned) =
            if self.below(10) == 0 { self.series_join() } else { self.series_select() };
        let named: Vec<_> = columns.iter().enumerate().map(|(at, column)| format!("{column} AS v{at}")).collect();
        let mut query = format!("SELECT {} FROM {clauses}", named.join(", "));
        let is_sorted = self.below(2) == 0;
        if is_sorted {
            let keys: Vec<_> = (0..columns.len()).map(|at| format!("v{at}{}", self.direction())).collect();
            query += &format!(" ORDER BY {}", keys.join(", "));
        }
        if is_partitioned {
            query += &self.sometimes(4, |this| format!(" SLIMIT {} SOFFSET {}", 1 + this.below(3), this.below(2)));
        }
        if is_sorted {
            query += &self.sometimes(2, Self::limit);
        }
        let column = format!("v{}", self.below(columns.len()));
        match self.below(10) {
            0 => format!("SELECT count(*), count({column}) FROM ({query}) w"),
            1 => format!("SELECT * FROM ({query}) w WHERE {column} IS NOT NULL{}", self.order_and_limit(columns.len())),
            2 => self.statement(&[column], &format!("({query}) w")),
            _ => {
                self.is_ordered = is_sorted;
                query
            }
        }
    }

    /// Returns the columns of a query, its clauses from FROM to HAVING, and whether it has PARTITION BY.
    fn series_select(&mut self) -> (Vec<String>, String, bool) {
        let (table, name) = self.series();
        let keys = self.pick::<&[&str]>(&[
            &[],
            &[],
            &["tbname"],
            &["tbname"],
            &["g"],
            &["site", "tbname"],
            &["b"],
            &["g", "g"],
        ]);
        let has_unique_times = keys.contains(&"tbname") || !table.starts_with("st");
        let mut filter = self.series_filter(&[name]);
        let mut aggregates = self.several(1, 3, |this| this.series_aggregate(has_unique_times));
        let mut having =
            self.sometimes(6, |this| format!(" HAVING {} IS {}NULL", aggregates[0], this.pick(&["", "NOT ", "NOT "])));
        let mut instead = |column: String| (aggregates, having) = (vec![column], String::new());
        let start = time(5 * self.below(6));
        let end = time(60 + 20 * self.below(9));
        let number = self.pick(&["i", "k", "f"]);
        let (times, window): (&[&str], _) = match self.below(if has_unique_times { 11 } else { 8 }) {
            0 | 1 => (&[], String::new()),
            2 | 3 => (&["_wstart"], self.interval()),
            4 | 5 => {
                filter = format!(" WHERE ts >= {start} AND ts < {end}{}", filter.replacen("WHERE", "AND", 1));
                let values = format!("VALUE{}", ", 1".repeat(aggregates.len()));
                let mode = self.pick(&["NULL", "NULL_F", "PREV", "NEXT", "LINEAR", "NONE", &values]);
                (&["_wstart"], format!("{} FILL({mode})", self.interval()))
            }
            6 => {
                let windows = [
                    " SESSION(ts, 15m)",
                    " STATE_WINDOW(b)",
                    " COUNT_WINDOW(3, 2)",
                    " EVENT_WINDOW START WITH i > 0 END WITH k > 5",
                ];
                (&["_wstart", "_wend"], self.pick(&windows).to_owned())
            }
            7 => {
                instead(self.pick(&[number, number, "top(k, 2)", "max(k)"]).to_owned());
                (&["ts"], String::new())
            }
            8 => {
                instead(format!("interp({number})"));
                let mode = self.pick(&["NULL", "PREV", "NEXT", "NEAR", "LINEAR"]);
                (&["_irowts"], format!(" RANGE({start}, {end}) EVERY(20m) FILL({mode})"))
            }
            _ => {
                instead(
                    self.pick(&["diff(?)", "csum(?)", "mavg(?, 2)", "derivative(?, 1m, 0)", "tail(?, 2)", "last(?)"])
                        .replace('?', number),
                );
                (&["ts"], String::new())
            }
        };
        let partition = if keys.is_empty() { String::new() } else { format!(" PARTITION BY {}", keys.join(", ")) };
        let mut columns: Vec<_> =
            times.iter().chain(keys).map(|column| (*column).to_owned()).chain(aggregates).collect();
        columns.rotate_left(self.below(2));
        (columns, format!("{table}{filter}{partition}{window}{having}"), !keys.is_empty())
    }

    fn interval(&mut self) -> String {
        format!(" INTERVAL{}", self.pick(&["(20m)", "(1h)", "(1h)", "(1h, 10m)", "(1h) SLIDING(30m)", "(1d)"]))
    }

    fn series_aggregate(&mut self, has_unique_times: bool) -> String {
        let function = match self.below(if has_unique_times { 7 } else { 4 }) {
            0 => {
                return self
                    .pick(&["count(*)", "count(*)", "count(DISTINCT i)", "max(i) - min(k)", "sum(k) / 2"])
                    .to_owned();
            }
            1..=3 => self.pick(&["count", "sum", "avg", "min", "max", "spread"]),
            _ => self.pick(&["first", "last", "last", "last_row", "twa"]),
        };
        format!("{function}({})", self.pick(&["i", "k", "f"]))
    }

    /// Generates an ASOF or WINDOW join, or windows over an outer join. Returns the same parts as
    /// [`Self::series_select`].
    fn series_join(&mut self) -> (Vec<String>, String, bool) {
        let (left, a) = self.series();
        let (right, b) = self.aliased_table("c2");
        let filter = self.series_filter(&[a.clone(), b.clone()]);
        let join = match self.below(3) {
            0 => format!(
                "ASOF JOIN {right} ON {a}.ts {} {b}.ts JLIMIT {}",
                self.pick(&["<", "<=", ">", ">="]),
                1 + self.below(2)
            ),
            1 => format!("WINDOW JOIN {right} WINDOW_OFFSET(-15m, 15m)"),
            _ => {
                let clauses =
                    format!("{left} {} {right} ON {a}.ts = {b}.ts{filter}{}", self.join_kind(), self.interval());
                return (vec!["_wstart".to_owned(), format!("sum({a}.k)"), format!("count({b}.i)")], clauses, false);
            }
        };
        (vec![format!("{a}.ts"), format!("{a}.k"), format!("{b}.k")], format!("{left} LEFT {join}{filter}"), false)
    }
}
