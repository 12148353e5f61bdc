//! The tables that random queries read: the plain tables `x` and `y`, and the super table `st` with its children.
//!
//! All have a column of each type, with NULLs and equal values, and a unique `k`.

use std::fmt::Write as _;

const COLUMNS: &str =
    "k integer, i integer, n numeric(10,2), f double precision, s text, b boolean, d date, z timestamptz";

/// The values of the columns after `k`. The first seven rows are those of `x`, the others those of `y`.
const ROWS: [&str; 11] = [
    "1, 1.25, 0.5, 'a', true, '2024-03-10', '2024-03-10 06:30:00+00'",
    "2, -2.75, NULL, 'b', false, '2024-02-29', '2024-11-03 05:30:00+00'",
    "NULL, 10.00, 1000, NULL, NULL, '2023-12-31', NULL",
    "2, NULL, -0.25, 'Ab c', true, NULL, '2024-11-03 06:30:00+00'",
    "7, 0.50, 0.5, '', NULL, '2024-03-10', '2024-03-10 07:30:00+00'",
    "NULL, NULL, NULL, NULL, NULL, NULL, NULL",
    "-1, 1.25, 7, 'b', false, '2024-03-31', '2023-12-31 18:30:00+00'",
    "1, 0.50, 0.5, 'a', false, '2024-03-10', '2024-03-10 06:30:00+00'",
    "3, 1.25, 1000, NULL, true, '2024-02-28', NULL",
    "NULL, -2.75, NULL, 'c', NULL, NULL, '2024-11-03 05:30:00+00'",
    "1, NULL, 7, '2', true, '2023-12-31', '2024-07-01 12:00:00+00'",
];

/// The name, tags and row times of each child table. Times are in minutes after 06:00 UTC, and New York's clocks change
/// at 07:00.
const CHILDREN: [(&str, &str, &[usize]); 4] = [
    ("c1", "1, 'north'", &[0, 10, 20, 70, 130, 140]),
    ("c2", "1, 'south'", &[10, 25, 70, 200]),
    ("c3", "2, NULL", &[5, 10, 140]),
    ("c4", "NULL, 'north'", &[60]),
];

/// Returns the timestamp literal for `minutes` after the first row.
pub(super) fn time(minutes: usize) -> String {
    format!("'2024-03-10 {:02}:{:02}:00+00'", 6 + minutes / 60, minutes % 60)
}

/// Returns the statements that create the tables in Marigraph.
#[must_use]
pub fn marigraph_tables() -> String {
    let mut sql =
        format!("{} CREATE STABLE st (ts timestamp, {COLUMNS}) TAGS (g integer, site varchar(8));", plain_tables());
    for (name, tags, _) in CHILDREN {
        let _ = write!(sql, "CREATE TABLE {name} USING st TAGS ({tags});");
    }
    sql
}

/// Returns the statements that create the tables in PostgreSQL, where child tables inherit from `st` and have their
/// tags as defaults.
#[must_use]
pub fn postgres_tables() -> String {
    let mut sql =
        format!("{} CREATE TABLE st (ts timestamptz, {COLUMNS}, g integer, site text, tbname text);", plain_tables());
    for (name, tags, _) in CHILDREN {
        let tags = tags.replace(',', ", site text DEFAULT");
        let _ =
            write!(sql, "CREATE TABLE {name} (g integer DEFAULT {tags}, tbname text DEFAULT '{name}') INHERITS (st);");
    }
    sql
}

fn plain_tables() -> String {
    format!("CREATE TABLE x ({COLUMNS}); CREATE TABLE y ({COLUMNS});")
}

/// Returns one INSERT for each row.
#[must_use]
pub fn inserts() -> Vec<String> {
    let plain = ROWS
        .iter()
        .enumerate()
        .map(|(at, row)| format!("INSERT INTO {} VALUES ({}, {row})", ["x", "y"][at / 7], at % 7 + 1));
    let times = CHILDREN.iter().flat_map(|(name, _, times)| times.iter().map(move |minutes| (name, time(*minutes))));
    let series = times.enumerate().map(|(at, (name, time))| {
        format!("INSERT INTO {name} VALUES ({time}, {}, {})", at * 5 % 14 + 1, ROWS[at % ROWS.len()])
    });
    plain.chain(series).collect()
}
