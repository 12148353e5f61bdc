//! Generates the queries of dashboards, from the rules in `dashboards.txt`. Their tables have several blocks for each
//! series, with ties, NULL, NaN, overwritten and deleted rows, clock changes, and times before 1970.

use super::{Grammar, Query};

const COLUMNS: &str = "n INT, x DOUBLE PRECISION, w DOUBLE PRECISION, level TEXT";

/// Returns the query of a seed.
#[must_use]
pub fn generate(seed: u64) -> Query {
    Query {
        sql: Grammar::new(seed).expand_rule(include_str!("dashboards.txt"), "query"),
        is_ordered: true,
        is_tdengine: false,
    }
}

/// Returns the statements that create and fill the tables, and those that then change some rows.
#[must_use]
pub fn list_statements(is_postgres: bool) -> [Vec<String>; 2] {
    let plain = |name| format!("CREATE TABLE {name} (tbname TEXT, device TEXT, site INT, ts TIMESTAMPTZ, {COLUMNS})");
    let fill = |name| {
        format!(
            "INSERT INTO {name} (tbname, device, site, ts, n, x, w, level)
        SELECT 'f' || d, 'd' || nullif(d, 4), nullif(d % 3, 2), start + i * interval '2 minutes' + d % 2 * i * \
        interval '1 ms',
            CASE WHEN d < 4 OR i % 9 > 0 THEN (i * 37 + d * 11 + era) % (80 + d * 4) END,
            CASE WHEN d = 1 AND i = era THEN 'NaN' WHEN d <> 2 OR i % 30 > 0 THEN ((i * 13 + era) % 41 - d * \
            8)::float8 / -4 END,
            ((i * 29 + d * 7) % 101 - 40 + era * d)::float8 / 4, 'l' || nullif((i + d) % 4, 3)
        FROM generate_series(0, 5) a (d), generate_series(0, 131) b (i), (VALUES (0, timestamptz '1969-12-31 23:55Z'),
            (1, timestamptz '2025-03-09 04:00Z'), (2, timestamptz '2025-11-02 03:30Z')) c (era, start)"
        )
    };
    let change = |name| {
        [
            format!("UPDATE {name} SET n = 1, w = -w WHERE device = 'd5' AND n > 90 AND ts > '2025-06-01'"),
            format!(
                "DELETE FROM {name} WHERE device = 'd3' AND (ts > '2025-11-02 07:40Z' OR ts < '1971-01-01' AND n > 85)"
            ),
        ]
    };
    let create = vec![
        if is_postgres {
            plain("fleet")
        } else {
            format!("CREATE STABLE fleet (ts TIMESTAMP, {COLUMNS}) TAGS (device TEXT, site INT)")
        },
        plain("flat"),
        fill("fleet"),
        fill("flat"),
        "CREATE INDEX ON flat (device, ts DESC)".to_owned(),
        "CREATE INDEX ON flat (n)".to_owned(),
        "CREATE TABLE owners (device TEXT, region INT, rated INT)".to_owned(),
        "INSERT INTO owners SELECT 'd' || nullif(n % 4 * 2 + 1, n + 3), nullif(n % 3, n - 3), nullif(n, 4) * 15 \
         FROM generate_series(0, 6) g (n)"
            .to_owned(),
    ];
    [create, ["fleet", "flat"].map(change).concat()]
}

/// Returns a query for the tables of [`list_hypertable_statements`], either of which can take the place of `fleet`.
#[must_use]
pub fn generate_for_hypertables(seed: u64) -> Query {
    let query = generate(seed);
    if seed.is_multiple_of(2) { Query { sql: query.sql.replace("fleet", "flat"), ..query } } else { query }
}

/// Like [`list_statements`], but both tables are hypertables, and `fleet` is sharded.
#[must_use]
pub fn list_hypertable_statements(is_postgres: bool) -> [Vec<String>; 2] {
    let [mut create, change] = list_statements(true);
    if !is_postgres {
        create[0] += " WITH (tsdb.hypertable, tsdb.segmentby = 'device', placement = 'sharded')";
        create[1] += " WITH (tsdb.hypertable, tsdb.segmentby = 'site, tbname')";
        create.extend(["fleet", "flat"].map(|name| format!("SELECT add_tiering_policy('{name}', interval '1 day')")));
    }
    [create, change]
}
