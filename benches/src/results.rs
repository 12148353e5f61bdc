//! Query results, and their value-by-value comparison between engines.
//!
//! Timestamps are compared without a zone, since all are in UTC. Numbers may differ in their last digits, because
//! engines sum in different orders.

use tokio_postgres::SimpleQueryMessage;

/// The largest allowed difference between two numbers, relative to the larger one.
const TOLERANCE: f64 = 1e-9;

/// The rows of a query result. Each row is text with tabs between the values, and `NULL` for NULL.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct QueryResult {
    rows: Vec<String>,
}

impl QueryResult {
    /// Collects the rows of a simple query's response.
    pub(crate) fn from_messages(messages: &[SimpleQueryMessage]) -> Self {
        let mut rows = Vec::new();
        for message in messages {
            if let SimpleQueryMessage::Row(row) = message {
                let values: Vec<String> =
                    (0..row.len()).map(|at| normalize_value(row.get(at).unwrap_or("NULL"))).collect();
                rows.push(values.join("\t"));
            }
        }
        Self { rows }
    }

    /// Builds a result from rows of text values.
    pub(crate) fn from_rows<'a>(rows: impl Iterator<Item = Vec<Option<&'a str>>>) -> Self {
        let line = |row: Vec<Option<&str>>| {
            row.iter().map(|value| normalize_value(value.unwrap_or("NULL"))).collect::<Vec<_>>()
        };
        Self { rows: rows.map(|row| line(row).join("\t")).collect() }
    }

    /// Builds a result from an engine's tab-separated output lines.
    pub(crate) fn from_lines<'a>(lines: impl Iterator<Item = &'a str>) -> Self {
        let rows = lines.map(|line| line.split('\t').map(normalize_value).collect::<Vec<_>>().join("\t"));
        Self { rows: rows.collect() }
    }

    /// Returns the number of rows.
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Describes the first difference, or returns `None` if the results are equal. Unless `ordered` is true, the rows
    /// are sorted first.
    pub(crate) fn difference(&self, other: &Self, ordered: bool) -> Option<String> {
        if self.len() != other.len() {
            return Some(format!("{} rows versus {}", self.len(), other.len()));
        }
        let rows = self.comparable_rows(ordered);
        let others = other.comparable_rows(ordered);
        rows.into_iter().zip(others).find(|(a, b)| !same_row(a, b)).map(|(a, b)| format!("({a}) versus ({b})"))
    }

    fn comparable_rows(&self, ordered: bool) -> Vec<&String> {
        let mut rows: Vec<&String> = self.rows.iter().collect();
        if !ordered {
            rows.sort_by_cached_key(|row| sort_key(row));
        }
        rows
    }
}

/// Returns a sort key that first ignores fractional numbers, which engines may print differently.
fn sort_key(row: &str) -> (String, String) {
    let exact = row.split('\t').filter(|value| value.parse::<f64>().is_err() || value.parse::<i64>().is_ok());
    (exact.collect::<Vec<_>>().join("\t"), row.to_owned())
}

fn same_row(a: &str, b: &str) -> bool {
    let mut others = b.split('\t');
    let same = a.split('\t').all(|value| others.next().is_some_and(|other| same_value(value, other)));
    same && others.next().is_none()
}

fn same_value(a: &str, b: &str) -> bool {
    if a == b {
        return true;
    }
    match (a.parse::<f64>(), b.parse::<f64>()) {
        (Ok(a), Ok(b)) => (a - b).abs() <= TOLERANCE * a.abs().max(b.abs()).max(1e-3),
        _ => false,
    }
}

/// Normalizes a value to a form that is the same for all engines.
fn normalize_value(value: &str) -> String {
    let in_utc = chrono::DateTime::parse_from_str(value, "%F %T%.f%#z").map(|time| time.naive_utc());
    let time =
        in_utc.or_else(|_| chrono::NaiveDateTime::parse_from_str(value, "%F %T%.f")).map(|time| time.to_string());
    match time.as_deref().unwrap_or(value) {
        "true" | "True" => "t".to_owned(),
        "false" | "False" => "f".to_owned(),
        "\\N" | "None" | "NaT" | "nan" => "NULL".to_owned(),
        other => other.to_owned(),
    }
}

/// Returns whether a query specifies the order of its result.
pub(crate) fn is_ordered(sql: &str) -> bool {
    sql.rsplit(')').next().is_some_and(|end| end.contains("ORDER BY"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(rows: &[&str]) -> QueryResult {
        QueryResult::from_lines(rows.iter().copied())
    }

    #[test]
    fn comparison_ignores_rounding_zones_and_unspecified_order() {
        let ours = answer(&["2016-01-01 00:00:00+00\t1.3333333333333333\ta", "2016-01-01 01:00:00+00\t2\tNULL"]);
        let theirs = answer(&["2016-01-01 01:00:00\t2.0000000000\t\\N", "2016-01-01 00:00:00.000\t1.33333333333\ta"]);
        assert_eq!(ours.difference(&theirs, false), None);
        assert!(ours.difference(&theirs, true).is_some(), "an order that was asked for counts");
    }

    #[test]
    fn other_differences_are_reported() {
        let one = answer(&["host_1\t5"]);
        for other in [&["host_1\t6"][..], &["host_2\t5"], &["host_1\t5", "host_1\t5"], &["host_1"], &["host_1\tNULL"]] {
            assert!(one.difference(&answer(other), false).is_some(), "{other:?}");
        }
    }

    #[test]
    fn only_outermost_order_by_counts_as_ordered() {
        assert!(is_ordered("SELECT max(a) FROM t GROUP BY 1 ORDER BY 1"));
        assert!(!is_ordered("SELECT * FROM (SELECT a FROM t ORDER BY 1)"));
    }
}
