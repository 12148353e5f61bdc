//! Generates short scripts from the rules in `scripts.txt`: expressions of the clock, edge values in columns, quoted
//! names, and casts of typed parameters.

use super::Grammar;

/// The statements that create and fill the tables that the scripts read. Scripts write to `target`.
pub const TABLES: &str = r#"
    CREATE TABLE source (id int, seen timestamp, at timestamptz, due date, valid_to date, name text, "Name" text,
                         "two words" text, tags text);
    INSERT INTO source VALUES
        (1, '2026-03-08 06:30', '2026-03-08 07:30Z', '2026-03-08', 'infinity', 'a', 'b', 'c', 'd'),
        (2, '2026-11-01 01:30', '2026-11-01 05:30Z', '9999-12-31', '2026-11-01', 'Name', 'name', 'tags', 'id'),
        (3, NULL, '2200-01-01 00:00Z', '1900-01-01', '-infinity', NULL, 'x', NULL, 'y'),
        (4, '2200-06-01 12:00', NULL, NULL, NULL, 'z', NULL, 'w', NULL);
    CREATE TABLE target (id int PRIMARY KEY, small smallint, i int, big bigint, seen timestamp, at timestamptz,
                         due date, note text)"#;

/// Returns the statements of a seed. One that reads the clock returns `now()` in its first column.
#[must_use]
pub fn generate(seed: u64) -> Vec<String> {
    let rules = include_str!("scripts.txt");
    let mut grammar = Grammar::new(seed);
    let script = grammar.expand_rule(rules, "script");

    // A script names one column and one edge value several times.
    let assignment = grammar.expand_rule(rules, "assignment");
    let (column, value) = assignment.split_once(" = ").expect("an assignment has an equals sign");
    script.replace("@column", column).replace("@value", value).split("; ").map(str::to_owned).collect()
}
