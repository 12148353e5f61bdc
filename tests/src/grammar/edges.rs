//! Generates queries on extreme integers, infinite times, NULL arrays, JSON nulls and large inputs, and conditions that
//! guard an operand that can fail.

use super::{Grammar, Query};

/// Returns the query of a seed. Its correct result may be an overflow error.
#[must_use]
pub fn generate_edge_case(seed: u64) -> Query {
    let mut grammar = Grammar::new(seed);
    let sql = match grammar.below(6) {
        0 => grammar.extreme_arithmetic(),
        1 => grammar.extreme_total(),
        2 => grammar.array_query(),
        3 => grammar.infinite_time_query(),
        4 => grammar.json_null_query(),
        _ => grammar.guarded_query(),
    };
    Query { sql, is_ordered: false, is_tdengine: false }
}

/// Returns a query that sorts about 25 MB.
#[must_use]
pub fn generate_large_sort(seed: u64) -> Query {
    let mut grammar = Grammar::new(seed);
    let call = grammar.pick(&["lag(s)", "lead(s, 2)", "first_value(s)"]);
    let order = grammar.pick(&["g", "g DESC"]);
    let keys = 100 + grammar.below(400);
    let rows = format!("SELECT g, g % {keys} AS k, repeat(md5(g::text), 8) AS s FROM generate_series(1, 100000) g");
    let windows = format!("SELECT s, {call} OVER (PARTITION BY k ORDER BY {order}) AS p FROM ({rows}) q1");
    Query { sql: format!("SELECT count(*) FROM ({windows}) q2 WHERE p < s"), is_ordered: false, is_tdengine: false }
}

impl Grammar {
    /// Generates a table `e` with a unique `k`, and with columns `a` and `b` that hold some of `values`.
    fn value_table(&mut self, values: &[&str], type_name: &str, most_rows: usize) -> String {
        let mut k = 0;
        let rows = self.several(1, most_rows, |grammar| {
            k += 1;
            format!("({k}, ({})::{type_name}, ({})::{type_name})", grammar.pick(values), grammar.pick(values))
        });
        format!("(VALUES {}) e(k, a, b)", rows.join(", "))
    }

    fn extreme_integers(&mut self, most_rows: usize) -> String {
        let (type_name, max) =
            self.pick(&[("smallint", i64::from(i16::MAX)), ("integer", i32::MAX.into()), ("bigint", i64::MAX)]);
        let [max, below, negated, min] = [max, max - 1, -max, -max - 1].map(|number| number.to_string());
        self.value_table(&[&max, &below, &negated, &min, "1", "-1", "2", "NULL"], type_name, most_rows)
    }

    fn extreme_arithmetic(&mut self) -> String {
        let value =
            self.pick(&["-a", "abs(a)", "a + b", "a - b", "a * b", "a / b", "a % b", "a::integer", "a::smallint"]);
        format!("SELECT k, 'exactly ' || ({value}) FROM {}", self.extreme_integers(2))
    }

    fn extreme_total(&mut self) -> String {
        let (over, group) = self.pick(&[
            ("", ""),
            ("", "GROUP BY k % 2"),
            ("OVER (ORDER BY k)", ""),
            ("OVER (ORDER BY k ROWS 1 PRECEDING)", ""),
            ("OVER (ORDER BY k ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING EXCLUDE CURRENT ROW)", ""),
        ]);
        // An average can have other trailing zeros than in PostgreSQL.
        let totals =
            ["sum(a) $ / 2 * 2 = sum(a) $", "sum(a) $", "sum(a) $::bigint", "trim_scale(avg(a) $)", "avg(a) $::float8"];
        let total = self.pick(&totals).replace('$', over);
        format!("SELECT 'exactly ' || ({total}) FROM {} {group}", self.extreme_integers(5))
    }

    fn array_query(&mut self) -> String {
        const ARRAYS: [&str; 5] = ["NULL", "'{}'", "'{1}'", "'{1,2}'", "'{2,NULL}'"];
        let other = if self.below(2) == 0 { "b".to_owned() } else { format!("{}::int[]", self.pick(&ARRAYS)) };
        let condition = match self.below(3) {
            0 => self.pick(&["k = ANY (a)", "k <> ALL (a)", "cardinality(a) = 0", "array_ndims(a) = 1"]).to_owned(),
            _ => format!("a {} {other}", self.pick(&["@>", "<@", "&&", "="])),
        };
        let table = self.value_table(&ARRAYS, "int[]", 4);
        self.query_with_condition(&table, &condition)
    }

    fn infinite_time_query(&mut self) -> String {
        const TIMES: [&str; 5] = ["NULL", "'infinity'", "'-infinity'", "'2024-03-10 02:30'", "'2024-11-03'"];
        let type_name = self.pick(&["timestamptz", "timestamp", "date"]);
        let table = self.value_table(&TIMES, type_name, 4);
        let value = self.pick(&[
            "a::date",
            "a::timestamp",
            "a::timestamptz < b::date",
            "a + interval '1 month'",
            "greatest(a, b)",
            "isfinite(a)",
            "date_trunc('day', a)",
            "a AT TIME ZONE 'Asia/Tokyo'",
            "to_json(a)",
            "a::timestamptz <@ tstzrange(b, NULL)",
            "max(a) OVER (ORDER BY k)",
            "count(*) OVER (ORDER BY a RANGE BETWEEN interval '1 year' PRECEDING AND interval '1 day' FOLLOWING)",
        ]);
        format!("SELECT k, {value} FROM {table}")
    }

    fn json_null_query(&mut self) -> String {
        const DOCUMENTS: [&str; 6] =
            ["NULL", "'null'", "'[null]'", r#"'{"n": null}'"#, r#"'{"n": 1}'"#, r#"'{"n": {"n": null}}'"#];
        let table = self.value_table(&DOCUMENTS, "jsonb", 4);
        let part = self.pick(&["a", "(a->'n')", "(a#>'{0}')", "(a->'n'->'n')", "(a#>'{n,n}')"]);
        let test =
            self.pick(&["IS NULL", "= 'null'", "= b", "< b->'n'", "IS DISTINCT FROM b->'n'", "#>> '{}' IS NULL"]);
        self.query_with_condition(&table, &format!("{part} {test}"))
    }

    fn guarded_query(&mut self) -> String {
        let number = self.below(4);
        let (guard, operand) = match self.below(4) {
            0 => (format!("k <> {number}"), format!("8 / (k - {number}) > 1")),
            1 => (format!("k > {number}"), format!("i % (k - {number}) = 0")),
            2 => (format!("k > {number}"), format!("ln(k - {number}) > 1")),
            _ => ("s = '2'".to_owned(), format!("s::integer > {number}")),
        };
        let condition =
            if self.below(2) == 0 { format!("{guard} AND {operand}") } else { format!("NOT {guard} OR {operand}") };
        let table = self.pick(&["x", "y", "st", "c1"]);
        self.query_with_condition(table, &condition)
    }

    fn query_with_condition(&mut self, table: &str, condition: &str) -> String {
        match self.below(4) {
            0 => format!("SELECT k, {condition} FROM {table}"),
            1 => format!("SELECT count(*) FILTER (WHERE {condition}) FROM {table}"),
            2 => format!("SELECT k FROM {table} WHERE NOT ({condition})"),
            _ => format!("SELECT k FROM {table} WHERE {condition}"),
        }
    }
}
