//! Generates queries from the rules in `stored.txt`, and runs each as a subquery, a view, a materialized view or a
//! table. The schema has a composite key, a hypertable, an enum and functions.

use super::{Grammar, Query};

/// Returns the statements of a seed. Only the query that reads the stored result returns rows.
#[must_use]
pub fn generate(seed: u64) -> Query {
    let mut grammar = Grammar::new(seed);
    let rules = include_str!("stored.txt");
    let kind = grammar.pick(&["total", "rounded", "level", "any", "any"]);
    let query = grammar.expand_rule(rules, kind);
    let name = format!("stored_{seed}");
    let read = format!("SELECT k, {} FROM", grammar.expand_rule(rules, &format!("{kind}_reader")));
    let store = |object: &str, refresh: &str| {
        let create = format!("CREATE {object} {name} AS {query}; SET timezone = 'Asia/Tokyo'; SET datestyle = DMY");
        format!("{create}; {refresh}BEGIN; COMMIT; {read} {name}; DROP {object} {name}")
    };
    let statements = match grammar.below(6) {
        0 => store("VIEW", ""),
        1 => store("TABLE", ""),
        2 => store(
            "MATERIALIZED VIEW",
            &format!("SET dialect = tdengine3; REFRESH MATERIALIZED VIEW {name}; SET dialect = postgresql; "),
        ),
        3 => format!("WITH {name} AS ({query}) {read} {name}"),
        _ => format!("{read} ({query}) {name}"),
    };
    let zone = grammar.pick(&["UTC", "America/New_York"]);
    Query {
        sql: format!("SET timezone = '{zone}'; SET datestyle = MDY; {statements}"),
        is_ordered: false,
        is_tdengine: false,
    }
}

/// Returns the statements that create the objects, and those that fill the tables.
#[must_use]
pub fn list_statements(is_postgres: bool) -> [Vec<String>; 2] {
    let plain = |name| format!("CREATE TABLE {name} (tbname text, site text, ts timestamptz, seq int, v bigint)");
    let mut create = vec![
        "CREATE TYPE severity AS ENUM ('info', 'warning', 'error')".to_owned(),
        "CREATE FUNCTION half(x bigint) RETURNS bigint LANGUAGE sql IMMUTABLE RETURN x / 2".to_owned(),
        "CREATE FUNCTION grade(x bigint) RETURNS severity LANGUAGE sql IMMUTABLE
         RETURN (CASE WHEN x > 8 THEN 'error' WHEN x > 4 THEN 'warning' ELSE 'info' END)::severity"
            .to_owned(),
        plain("history"),
    ];
    create.extend(match is_postgres {
        true => vec![plain("events")],
        false => vec![
            "CREATE STABLE events (ts timestamp, seq int COMPOSITE KEY, v bigint) TAGS (site text)".to_owned(),
            "SELECT create_hypertable('history', 'ts')".to_owned(),
        ],
    });
    let fill = |name| {
        format!(
            "INSERT INTO {name} (tbname, site, ts, seq, v)
             SELECT 'e' || d, 's' || d % 2, timestamptz '2025-01-01 02:00Z' + i / 3 * interval '17 hours', i % 3,
                    (i * i + d * 5) % 13
             FROM generate_series(0, 2) a (d), generate_series(0, 13) b (i)"
        )
    };
    [create, ["events", "history"].map(fill).into()]
}
