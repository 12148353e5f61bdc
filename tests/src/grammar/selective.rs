//! Generates joins and subqueries that need few rows of their tables, from the rules in `selective.txt`.
//!
//! The tables are large enough for their joins to be reordered. Some rows are updated after the first half is flushed.

use super::{Grammar, Query};

const TABLES: &str = "
    CREATE TABLE devices (id int PRIMARY KEY, device text, label text, site int, low float8);
    CREATE TABLE events (id int PRIMARY KEY, device text, began timestamptz, ended timestamptz);
    CREATE TABLE readings (ts timestamptz NOT NULL, device text, seq int, temp float8, energy int);
    CREATE TABLE customers (id int PRIMARY KEY, email text UNIQUE);
    CREATE TABLE orders (id int PRIMARY KEY, customer int, placed timestamptz, status text, total int);
    CREATE INDEX ON orders (customer);
    CREATE INDEX ON orders (total);
    CREATE TABLE parcels (id int PRIMARY KEY, code text COLLATE \"C\" NOT NULL,
                          email text COLLATE \"C\", weight float8);
    CREATE INDEX ON parcels (code);
    CREATE INDEX ON parcels (email);
    CREATE INDEX ON parcels (lower(email));
    CREATE INDEX ON parcels (weight)";
const OUR_TABLES: &str = "
    SELECT create_hypertable('readings', 'ts', chunk_time_interval => interval '3 days');
    ALTER TABLE readings SET (timescaledb.compress, timescaledb.compress_segmentby = 'device');
    CREATE STABLE meters (ts timestamp, seq int, temp float8, energy int) TAGS (device varchar(8))";
const POSTGRES_TABLES: &str = "
    CREATE TABLE meters (ts timestamptz, seq int, temp float8, energy int, device text, tbname text);
    CREATE INDEX ON readings (device, ts);
    CREATE INDEX ON meters (device, ts)";

/// Some devices have no readings or share them, and some events have no end or end before they begin.
const SMALL_TABLES: &str = "
    INSERT INTO devices
    SELECT n, 'dev' || nullif(n % 22, 5), 'Pump ' || n, nullif(n % 7, 3), nullif(n, 4) * 3
    FROM generate_series(0, 25) g (n);
    INSERT INTO events
    SELECT n, 'dev' || nullif(n % 23, 8), timestamptz '2026-01-01Z' + n * 37 % 200 * interval '1 hour',
           timestamptz '2026-01-01Z' + (n * 37 % 200 + nullif(n % 6, 4) - 1) * interval '1 hour'
    FROM generate_series(0, 59) g (n);
    INSERT INTO customers SELECT n, 'user' || n || '@example.com' FROM generate_series(1, 2500) g (n)";

const UPDATES: &str = "
    UPDATE orders SET status = 'open', total = total + 9000 WHERE id % 150 = 0;
    UPDATE orders SET status = NULL, customer = 3 WHERE id % 410 = 0;
    UPDATE parcels SET code = 'P-0' || id, email = upper(email), weight = -weight WHERE id % 700 = 0;
    DELETE FROM parcels WHERE code < 'P-004' AND id % 3 = 0;
    UPDATE readings SET temp = temp + 50, energy = NULL WHERE seq % 101 = 0;
    UPDATE readings SET ts = ts + interval '6 days 1 second' WHERE seq % 1499 = 0";

/// Returns the statements that create and fill the tables, in two halves.
#[must_use]
pub fn list_statements(is_postgres: bool) -> [Vec<String>; 2] {
    let fill = |first: usize, last: usize| {
        let numbers = format!("FROM generate_series({first}, {last}) g (n)");
        let columns = "tbname, ts, device, seq, temp, energy";
        let reading = "timestamptz '2026-01-01Z' + n / 20 * interval '20 min', 'dev' || nullif(n % 20, 19), n,
            nullif(n * 7919 % 1009, 3) / 10.0::float8, nullif(n % 31, 30)";
        vec![
            format!("INSERT INTO readings SELECT {reading} {numbers}"),
            format!("INSERT INTO meters ({columns}) SELECT 'm' || n % 20, {reading} {numbers}"),
            format!(
                "INSERT INTO orders SELECT n, nullif(n * 7919 % 2600, 7),
                 timestamptz '2026-01-01Z' + n / 3 * interval '3 min',
                 CASE WHEN n % 9 = 0 THEN 'open' ELSE 'paid' END, nullif(n * 104729 % 9973, 5) {numbers}"
            ),
            format!(
                "INSERT INTO parcels SELECT 3 * n + copy, 'P-' || substr(md5((n + copy / 2)::text), 1, 5),
                 CASE WHEN n % 997 = 0 THEN '€' ELSE 'User' END || nullif(n * 7919 % 9973, 5) || '@Example.com',
                 nullif((3 * n + copy) * 7919 % 30011, 7) / 8.0::float8 {numbers}, generate_series(0, 2) c (copy)"
            ),
        ]
    };

    let tables = [TABLES, if is_postgres { POSTGRES_TABLES } else { OUR_TABLES }, SMALL_TABLES].map(str::to_owned);
    [[tables.into(), fill(0, 9999)].concat(), [fill(10_000, 11_999), vec![UPDATES.to_owned()]].concat()]
}

/// Returns the query of a seed.
#[must_use]
pub fn generate(seed: u64) -> Query {
    let sql = Grammar::new(seed).expand_rule(include_str!("selective.txt"), "query");
    Query { sql, is_ordered: false, is_tdengine: false }
}
