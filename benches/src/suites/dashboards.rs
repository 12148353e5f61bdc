//! A week of readings and logs from a fleet of devices. Values have decimals and gaps, and times have jitter.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use tests::grammar::random_below;

use crate::data::Dialect;

const DEVICES: usize = 100;
/// 2026-03-26, three days before Europe's clocks change.
const START_MS: usize = 1_774_483_200_000;
const WEEK_MS: usize = 7 * 86_400_000;
const READINGS_PER_LOG_LINE: usize = 10;
const EVENTS: [(&str, &str); 4] = [
    ("info", "uploaded a batch"),
    ("info", "renewed its lease"),
    ("warning", "retried a request"),
    ("error", "hit a timeout"),
];

/// The indexes that a user of PostgreSQL would create.
pub(crate) const INDEXES: [&str; 3] =
    ["CREATE INDEX ON readings (ts)", "CREATE INDEX ON readings (device, ts)", "CREATE INDEX ON logs (ts)"];

/// The statements that give DuckDB's rows the order of a super table.
pub(crate) const DUCKDB_SORTS: [&str; 2] = [
    "CREATE OR REPLACE TABLE readings AS FROM readings ORDER BY device, ts",
    "CREATE OR REPLACE TABLE logs AS FROM logs ORDER BY device, ts",
];

/// PostgreSQL's spellings that ClickHouse lacks, with its own.
pub(crate) const CLICKHOUSE_SPELLINGS: [(&str, &str); 5] = [
    ("T12:00:00Z'", "T12:00:00Z'::DateTime64(3)"),
    ("percentile_cont", "quantileExactInclusive"),
    (" WITHIN GROUP (ORDER BY ", "("),
    ("stddev(", "stddevSamp("),
    ("::numeric", "::Nullable(Decimal(18, 6))"),
];

/// Returns the name and the CREATE statement of each table.
pub(crate) fn define_tables(dialect: Dialect) -> Vec<(&'static str, String)> {
    let series = |name, columns: &str| match dialect {
        Dialect::ClickHouse => {
            let columns = columns.replacen("float8", "Nullable(double)", 1).replace("float8", "double");
            let labels = "LowCardinality(String)";
            (
                name,
                format!(
                    "CREATE TABLE {name} (tbname {labels}, ts DateTime64(3), {columns}, device {labels}) \
                     ORDER BY (device, ts)"
                ),
            )
        }
        Dialect::Marigraph => (name, format!("CREATE STABLE {name} (ts timestamp, {columns}) TAGS (device text)")),
        _ => (name, format!("CREATE TABLE {name} (tbname text, ts timestamptz, {columns}, device text)")),
    };
    vec![
        series("readings", "temperature float8, power float8, battery int"),
        series("logs", "level text, message text"),
        ("devices", "CREATE TABLE devices (device text PRIMARY KEY, region text, rated double precision)".to_owned()),
    ]
}

/// Returns the tables that a user of TimescaleDB would create.
pub(crate) fn define_hypertables() -> Vec<(&'static str, String)> {
    let mut tables = define_tables(Dialect::Postgres);
    for (name, create) in &mut tables[..2] {
        *create +=
            &format!(" WITH (tsdb.hypertable, tsdb.segmentby = 'device'); CREATE INDEX ON {name} (device, ts DESC)");
    }
    tables
}

/// Writes each table to a file of its name in `folder`, with about `rows` readings. Returns the number of all rows.
pub(crate) fn write_tables(folder: &Path, rows: usize) -> std::io::Result<usize> {
    let create = |name| File::create(folder.join(name)).map(BufWriter::new);
    let mut readings = create("readings")?;
    let mut logs = create("logs")?;
    let mut devices = create("devices")?;
    let steps = rows.div_ceil(DEVICES);
    let mut state = 1;
    let mut below = |bound| random_below(&mut state, bound);
    for (step, device) in (0..steps).flat_map(|step| (0..DEVICES).map(move |device| (step, device))) {
        let time_ms = START_MS + step * WEEK_MS / steps + below(WEEK_MS / steps / 10 + 1);
        let time = chrono::DateTime::from_timestamp_millis(time_ms as i64).unwrap_or_default().to_rfc3339();
        let temperature =
            if below(100) < 3 { String::new() } else { format!("{}.{}", device % 20 + below(15), below(10)) };
        writeln!(
            readings,
            "r{device}|{time}|{temperature}|{}.{:03}|{}|d{device}",
            below(900),
            below(1000),
            100 - step * device / steps
        )?;
        if step % READINGS_PER_LOG_LINE == 0 {
            let (level, event) = EVENTS[below(EVENTS.len())];
            writeln!(logs, "l{device}|{time}|{level}|{event} after {} ms|d{device}", below(5000))?;
        }
    }
    (0..DEVICES).try_for_each(|device| writeln!(devices, "d{device}|region{}|{}", device % 7, 500 + device))?;
    [readings, logs, devices].iter_mut().try_for_each(Write::flush)?;
    Ok(DEVICES * (steps + steps.div_ceil(READINGS_PER_LOG_LINE) + 1))
}

/// Returns the name and the text of each query, with Grafana's macros expanded.
pub(crate) fn list_queries() -> Vec<(String, String)> {
    let queries = include_str!("dashboards.sql")
        .replace("$__timeGroup", "floor(extract(epoch from ts)/300)*300")
        .replace("$__timeFilter", "ts BETWEEN '2026-03-28T12:00:00Z' AND '2026-03-29T12:00:00Z'");
    let named = queries.split("-- ").filter_map(|query| query.split_once('\n'));
    named.map(|(name, text)| (name.to_owned(), text.trim().replace('\n', " "))).collect()
}
