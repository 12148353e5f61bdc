//! Generates subqueries of every form with every kind of body, from the rules in `subqueries.txt`.
//!
//! Some bodies leave a choice among rows, as a LIMIT with ties does. Their queries return only what holds for every
//! choice, such as that ten rows stay ten. `hits` has enough rows for several threads to choose differently.

use super::{Grammar, Query};

const TABLES: &str = "
    CREATE TABLE pairs (id int PRIMARY KEY, a int, b text);
    CREATE TABLE others (id int PRIMARY KEY, a int, b text, c int);
    CREATE TABLE hits (id int PRIMARY KEY, dev int, at timestamptz, x float8);
    CREATE TABLE events (at timestamptz NOT NULL, id int, dev int, x float8);
    CREATE INDEX ON hits (dev);
    CREATE VIEW sorted_others AS SELECT a, b, c, id FROM others ORDER BY c DESC, id;
    CREATE VIEW some_devices AS SELECT DISTINCT dev FROM hits LIMIT 10;
    CREATE VIEW random_devices AS SELECT dev FROM hits GROUP BY dev ORDER BY random() LIMIT 10;
    INSERT INTO pairs SELECT n, nullif(n % 5, 4), 'b' || nullif(n % 4, 3) FROM generate_series(0, 23) g (n);
    INSERT INTO others SELECT n, nullif(n * 7 % 6, 5), 'b' || nullif(n % 5, 4), n * 5 % 7
    FROM generate_series(0, 17) g (n)";
const OUR_TABLES: &str = "
    SELECT create_hypertable('events', 'at', chunk_time_interval => interval '1 day');
    ALTER TABLE events SET (timescaledb.compress, timescaledb.compress_segmentby = 'dev');
    CREATE STABLE meters (at timestamp, id int, x float8) TAGS (dev int)";
const POSTGRES_TABLES: &str = "
    CREATE TABLE meters (at timestamptz, id int, x float8, dev int, tbname text);
    CREATE INDEX ON events (dev);
    CREATE INDEX ON meters (dev)";

/// Returns the statements that create and fill the tables, in two halves. Each of 100 devices gets 200 rows.
#[must_use]
pub fn list_statements(is_postgres: bool) -> [Vec<String>; 2] {
    let fill = |first: usize, last: usize| {
        let row = "n, n % 100, timestamptz '2026-01-01Z' + n / 100 * interval '1 hour', n * 7919 % 1009 / 7::float8";
        let numbers = format!("FROM generate_series({first}, {last}) g (n)");
        vec![
            format!("INSERT INTO hits SELECT {row} {numbers}"),
            format!("INSERT INTO events (id, dev, at, x) SELECT {row} {numbers}"),
            format!("INSERT INTO meters (tbname, id, dev, at, x) SELECT 'm' || n % 100, {row} {numbers}"),
        ]
    };
    let tables = [TABLES, if is_postgres { POSTGRES_TABLES } else { OUR_TABLES }].map(str::to_owned);
    [[tables.into(), fill(0, 9999)].concat(), fill(10_000, 19_999)]
}

/// Returns the query of a seed.
#[must_use]
pub fn generate(seed: u64) -> Query {
    let sql = Grammar::new(seed).expand_rule(include_str!("subqueries.txt"), "query");
    Query { sql, is_ordered: false, is_tdengine: false }
}
