//! Measures what chunks are for: size, retention, independence from history, and the queries of TimescaleDB's users.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use crate::arguments::Arguments;
use crate::cpu;
use crate::data::{Dialect, STEP_ROWS, Table, step_ticks, write_csv};
use crate::report::Report;
use crate::same_text::{self, Workload};
use crate::servers::{BenchSubject, DATABASE, MarigraphServer};
use crate::shapes::Shape;
use crate::suites::{DataExtent, dashboards, suite_queries};

/// Statements on the newest day.
const STATEMENTS: [(&str, &str); 4] = [
    ("recent query", "SELECT device, avg(v) FROM r WHERE ts >= '2026-01-01 23:00' GROUP BY 1"),
    ("hours of a day", "SELECT time_bucket('1 hour', ts), avg(v) FROM r WHERE ts >= '2026-01-01' GROUP BY 1"),
    ("one-hour refresh", "CALL refresh_continuous_aggregate('hours', '2026-01-01 22:00', '2026-01-01 23:00')"),
    ("upsert", "INSERT INTO r VALUES ('2026-01-01', 0, 1) ON CONFLICT (device, ts) DO UPDATE SET v = excluded.v"),
];

/// Runs the mode. Returns false if one of our queries failed, or if answers differ.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let server = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let subject = server.connect("ours", 1).await;
    let rows = [measure_storage(&subject, arguments).await, measure_history(&subject, arguments).await].concat();
    report.table(&["CPU ms, unless named", "first", "second", "first / second"], &rows);
    measure_flush(&subject, arguments.hosts, report).await;
    drop(server);

    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let extent = DataExtent { series: arguments.hosts, hours: arguments.hours };
    let queries = suite_queries(Shape::Iot).into_iter().filter_map(|query| {
        let sql = query.instances(1, extent, Dialect::Postgres)?.remove(0);
        // PostgreSQL lacks time_bucket, and DuckDB lacks date_bin and integer division with a slash.
        let spelled = sql.replace("date_bin(", "time_bucket(interval ").replace(", '2016-01-01 00:00:00+00')", ")");
        Some((query.name.to_owned(), if arguments.peer { sql } else { spelled.replace("/ 6 ", "/ 6.0 ") }))
    });
    let workload = Workload {
        folder: folder.path(),
        rows: write_iot_tables(folder.path(), arguments).expect("the tables can be written"),
        define_tables: define_iot_tables,
        hypertables: None,
        duckdb_sorts: &[],
        list_indexes: |_| &["CREATE INDEX ON readings (name, ts DESC)", "CREATE INDEX ON diagnostics (name, ts DESC)"],
        queries: queries.collect(),
        zone: "UTC",
        is_ordered: false,
        uses_cpu_time: true,
        clickhouse_spellings: &[],
    };
    same_text::run(&workload, arguments, report).await
}

fn format_row(name: &str, first: f64, second: f64) -> Vec<String> {
    std::iter::once(name.to_owned())
        .chain([first, second, first / second].map(|figure| format!("{figure:.2}")))
        .collect()
}

/// Returns the CPU milliseconds of `work` and of the flush and the compaction that follow it. The clock ticks every 10.
async fn measure_once(subject: &BenchSubject, work: impl Future<Output = ()>) -> f64 {
    let before = cpu::seconds(subject.pid);
    work.await;
    subject.flush_and_compact().await;
    ((cpu::seconds(subject.pid) - before) * 1e3).max(10.0)
}

async fn measure_storage(subject: &BenchSubject, arguments: &Arguments) -> Vec<Vec<String>> {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    dashboards::write_tables(folder.path(), arguments.rows).expect("the tables can be written");
    let load = async |create: &str| {
        subject.run("DROP TABLE IF EXISTS readings").await;
        subject.run(create).await;
        let cpu_ms = measure_once(subject, same_text::copy_table(subject, folder.path(), "readings")).await;
        (cpu_ms, subject.query_number("SELECT pg_table_size('readings')").await / arguments.rows as f64)
    };
    let series = load(&dashboards::define_tables(Dialect::Marigraph)[0].1).await;
    let create = &dashboards::define_hypertables()[0].1;
    let chunks = load(&create.replace("WITH (", "WITH (tsdb.chunk_interval = '1 day', ")).await;
    let drop_before = async |time: &str| {
        measure_once(subject, subject.run(&format!("SELECT drop_chunks('readings', timestamptz '{time}')"))).await
    };
    vec![
        format_row("bytes per row: super table, hypertable", series.1, chunks.1),
        format_row("COPY: super table, hypertable", series.0, chunks.0),
        format_row("three chunks: COPY, drop_chunks", chunks.0 * 3.0 / 7.0, drop_before("2026-03-29").await),
    ]
}

async fn measure_history(subject: &BenchSubject, arguments: &Arguments) -> Vec<Vec<String>> {
    let table = "CREATE TABLE r (ts timestamptz, device int, v float8, PRIMARY KEY (device, ts))
        WITH (tsdb.hypertable, tsdb.segmentby = 'device', tsdb.chunk_interval = '1 day');
        CREATE MATERIALIZED VIEW hours WITH (tsdb.continuous) AS
        SELECT time_bucket('1 hour', ts), device, avg(v) FROM r GROUP BY 1, 2 WITH NO DATA";
    subject.run(table).await;
    let measure =
        async |sql: &str| cpu::measure_ms(subject.pid, arguments.instances, async || subject.run(sql).await).await;
    let steps = arguments.rows.div_ceil(1000);
    let mut times = Vec::new();
    for days in [0..1, 1..10] {
        for day in days {
            let time = format!("to_timestamp(1767225600 + 86400 * (i / 100 / {steps}::float8 - {day}))");
            subject
                .run(&format!("INSERT INTO r SELECT {time}, i % 100, i % 997 FROM generate_series(0, {steps}00 - 1) i"))
                .await;
        }
        subject.flush_and_compact().await;
        for (_, sql) in STATEMENTS {
            times.push(measure(sql).await);
        }
    }
    let (short, long) = times.split_at(STATEMENTS.len());
    let compare = |at: usize| format_row(&format!("{}: ten days, one day", STATEMENTS[at].0), long[at], short[at]);
    subject.flush_and_compact().await;
    subject.run("UPDATE r SET v = -1 WHERE ts = '2026-01-01' AND device % 20 = 0").await;
    let corrected = format_row("hours of a day: five corrected rows, none", measure(STATEMENTS[1].1).await, long[1]);
    (0..STATEMENTS.len()).map(compare).chain([corrected]).collect()
}

async fn measure_flush(subject: &BenchSubject, tables: usize, report: &mut Report) {
    for table in 0..tables {
        subject.run(&format!("CREATE TABLE t{table} (ts timestamptz) WITH (tsdb.hypertable)")).await;
        subject.run(&format!("INSERT INTO t{table} SELECT '2026-01-01' FROM generate_series(1, 4096)")).await;
    }
    subject.flush_and_compact().await;
    for table in 0..tables {
        subject.run(&format!("INSERT INTO t{table} VALUES ('2026-01-01')")).await;
    }
    let started = std::time::Instant::now();
    subject.run(&format!("FLUSH DATABASE {DATABASE}")).await;
    report.line(&format!("A flush of {tables} hypertables took {:.2?}.\n", started.elapsed()));
}

fn define_iot_tables(dialect: Dialect) -> Vec<(&'static str, String)> {
    let source = Shape::Iot.source(1);
    let options = if dialect == Dialect::Marigraph { "WITH (tsdb.hypertable, tsdb.segmentby = 'name')" } else { "" };
    let define = |table: &Table| {
        let columns = Table::definitions(&table.columns, Dialect::Postgres);
        (table.name, format!("CREATE TABLE {} (name text, ts timestamptz NOT NULL, {columns}) {options}", table.name))
    };
    let tags = Table::definitions(&source.tables()[0].tags, Dialect::Postgres);
    source
        .tables()
        .iter()
        .map(define)
        .chain([("tags", format!("CREATE TABLE tags ({tags}, PRIMARY KEY (name))"))])
        .collect()
}

/// Writes the files of a [`Workload`], and returns the number of rows.
fn write_iot_tables(folder: &Path, arguments: &Arguments) -> std::io::Result<usize> {
    let mut source = Shape::Iot.source(arguments.hosts);
    let tags = source.tables()[0].series.iter().map(|truck| truck.tags.join("|") + "\n");
    std::fs::write(folder.join("tags"), String::from_iter(tags))?;
    let step = step_ticks(&*source, STEP_ROWS);
    let mut count = 0;
    for _ in 0..arguments.ticks() / step {
        for rows in source.next(step) {
            let table = &source.tables()[rows.table];
            let mut text = Vec::new();
            write_csv(table, &rows, &mut text)?;
            text.iter_mut().filter(|byte| **byte == b',').for_each(|byte| *byte = b'|');
            File::options().create(true).append(true).open(folder.join(table.name))?.write_all(&text)?;
            count += rows.len();
        }
    }
    Ok(count)
}
