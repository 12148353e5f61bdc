//! Runs the same SQL text on our server, PostgreSQL and DuckDB, and compares the answers.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::SinkExt;

use crate::arguments::Arguments;
use crate::cpu::{self, count_cores};
use crate::data::Dialect;
use crate::embedded::{self, SORTED_DUCKDB, quote_path};
use crate::queries::QueryTiming;
use crate::report::Report;
use crate::results::QueryResult;
use crate::servers::{BenchSubject, MarigraphServer, Peer};

/// A query that takes longer counts as failed.
const TIME_LIMIT: Duration = Duration::from_secs(20);
/// One run for the CPU time of a server repeats its query for at least this long.
const CPU_RUN: Duration = Duration::from_millis(50);
/// The size of the messages of a COPY.
const MESSAGE_BYTES: usize = 1 << 16;

/// The name and the CREATE statement of each table.
pub(crate) type Tables = Vec<(&'static str, String)>;

/// The name of an engine, and its timing of each query that succeeded.
type EngineTimings = (String, Vec<Option<QueryTiming>>);

/// Tables and queries for all engines.
pub(crate) struct Workload<'a> {
    /// Has a file for each table, with `|` between the values and nothing for NULL.
    pub(crate) folder: &'a Path,
    pub(crate) rows: usize,
    pub(crate) define_tables: fn(Dialect) -> Tables,
    /// The same tables as hypertables. Our server then runs a second time with these.
    pub(crate) hypertables: Option<Tables>,
    /// The statements that sort DuckDB's tables by device and time. It then runs a second time after these.
    pub(crate) duckdb_sorts: &'static [&'static str],
    /// Returns the indexes that a server gets after the load.
    pub(crate) list_indexes: fn(Dialect) -> &'static [&'static str],
    /// The name and the text of each query.
    pub(crate) queries: Vec<(String, String)>,
    /// The time zone of the sessions.
    pub(crate) zone: &'a str,
    /// Whether each query determines the order of all its rows.
    pub(crate) is_ordered: bool,
    /// Whether to report CPU time instead of elapsed time.
    pub(crate) uses_cpu_time: bool,
    /// The parts of the queries that ClickHouse spells differently. Without any, it does not run.
    pub(crate) clickhouse_spellings: &'static [(&'static str, &'static str)],
}

/// Returns false if one of our queries failed, or if answers differ.
pub(crate) async fn run(workload: &Workload<'_>, arguments: &Arguments, report: &mut Report) -> bool {
    let options = arguments.database_options();
    let mut engines = Vec::new();
    let own_tables =
        [("ours", Some((workload.define_tables)(Dialect::Marigraph))), ("hypertables", workload.hypertables.clone())];
    for (name, tables) in own_tables {
        let Some(tables) = tables else { continue };
        let server = MarigraphServer::start(arguments, &options).await;
        engines.push(measure_server(&server.connect(name, 1).await, tables, workload, arguments, report).await);
    }
    for peer in Peer::start_all(arguments, &options).await {
        let subject = peer.connect(1).await;
        let tables = (workload.define_tables)(subject.dialect);
        engines.push(measure_server(&subject, tables, workload, arguments, report).await);
    }
    if arguments.embedded {
        engines.extend(measure_duckdb("DuckDB", &[], workload, arguments, report).await);
    }
    if arguments.embedded && !workload.duckdb_sorts.is_empty() {
        engines.extend(measure_duckdb(SORTED_DUCKDB, workload.duckdb_sorts, workload, arguments, report).await);
    }
    let agree = compare_answers(workload, &engines, report);
    if arguments.embedded && !workload.clickhouse_spellings.is_empty() {
        engines.extend(measure_clickhouse(workload, arguments, report).await);
    }
    report_times(workload, &engines, report);
    agree
}

/// Loads a table from its file in [`Workload::folder`].
pub(crate) async fn copy_table(subject: &BenchSubject, folder: &Path, name: &str) {
    let copy = subject.client().copy_in(&format!("COPY {name} FROM STDIN (DELIMITER '|', NULL '')")).await;
    let mut copy = std::pin::pin!(copy.expect("the COPY starts"));
    for message in std::fs::read(folder.join(name)).expect("the table was written").chunks(MESSAGE_BYTES) {
        copy.send(Bytes::copy_from_slice(message)).await.expect("the rows are sent");
    }
    copy.finish().await.expect("the rows are stored");
}

async fn load_tables(subject: &BenchSubject, tables: Tables, workload: &Workload<'_>) {
    for (name, create) in tables {
        subject.run(&create).await;
        copy_table(subject, workload.folder, name).await;
    }
    for index in (workload.list_indexes)(subject.dialect) {
        subject.run(index).await;
    }
    subject.flush_and_compact().await;
}

async fn measure_server(
    subject: &BenchSubject,
    tables: Tables,
    workload: &Workload<'_>,
    arguments: &Arguments,
    report: &mut Report,
) -> EngineTimings {
    load_tables(subject, tables, workload).await;
    subject
        .run(&format!("SET statement_timeout = {}; SET TimeZone = '{}'", TIME_LIMIT.as_millis(), workload.zone))
        .await;
    let mut timings = Vec::new();
    for (name, sql) in &workload.queries {
        let timing = match workload.uses_cpu_time {
            true => measure_cpu_time(subject, sql, arguments.instances).await,
            false => time_query(subject, sql, arguments.instances).await,
        };
        let describe =
            |error: tokio_postgres::Error| error.as_db_error().map_or(error.to_string(), ToString::to_string);
        timings.push(
            timing.map_err(|error| report.line(&format!("{}, {name}: {}\n", subject.name, describe(error)))).ok(),
        );
    }
    (subject.name.clone(), timings)
}

/// Runs a query once for its answer, and then `runs` times for its time.
async fn time_query(subject: &BenchSubject, sql: &str, runs: usize) -> Result<QueryTiming, tokio_postgres::Error> {
    let answer = QueryResult::from_messages(&subject.client().simple_query(sql).await?);
    let mut times = Vec::new();
    for _ in 0..runs {
        let started = Instant::now();
        subject.client().simple_query(sql).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    Ok(QueryTiming::new(times, answer.len(), 0.0, answer))
}

/// Runs a query once for its answer, and then returns the server's mean CPU time.
async fn measure_cpu_time(
    subject: &BenchSubject,
    sql: &str,
    runs: usize,
) -> Result<QueryTiming, tokio_postgres::Error> {
    let answer = QueryResult::from_messages(&subject.client().simple_query(sql).await?);
    let before = cpu::seconds(subject.pid);
    let started = Instant::now();
    let mut count = 0;
    while started.elapsed() < CPU_RUN * runs as u32 {
        subject.client().simple_query(sql).await?;
        count += 1;
    }
    Ok(QueryTiming::new(vec![(cpu::seconds(subject.pid) - before) * 1e3 / f64::from(count)], answer.len(), 0.0, answer))
}

async fn measure_duckdb(
    engine: &str,
    sorts: &[&str],
    workload: &Workload<'_>,
    arguments: &Arguments,
    report: &mut Report,
) -> Option<EngineTimings> {
    let mut statements = vec![format!("SET threads = {}; SET TimeZone = '{}'", count_cores(), workload.zone)];
    for (name, create) in (workload.define_tables)(Dialect::DuckDb) {
        let file = quote_path(&workload.folder.join(name));
        // In UTC, the type without a zone gives the same answers faster.
        let create = if workload.zone == "UTC" { create.replace("timestamptz", "timestamp") } else { create };
        statements.extend([create, format!("COPY {name} FROM {file} (FORMAT csv, DELIMITER '|', HEADER false)")]);
    }
    statements.extend(sorts.iter().chain(&["CHECKPOINT"]).map(|sql| (*sql).to_owned()));
    measure_embedded(
        engine,
        &statements,
        &[("ts AT TIME ZONE", "ts::timestamptz AT TIME ZONE")],
        workload,
        arguments,
        report,
    )
    .await
}

async fn measure_clickhouse(
    workload: &Workload<'_>,
    arguments: &Arguments,
    report: &mut Report,
) -> Option<EngineTimings> {
    let mut statements = vec![format!(
        "SET max_threads = {}, session_timezone = '{}', format_csv_delimiter = '|', \
         date_time_input_format = 'best_effort'",
        count_cores(),
        workload.zone
    )];
    for (name, create) in (workload.define_tables)(Dialect::ClickHouse) {
        let file = quote_path(&workload.folder.join(name));
        statements.extend([
            create,
            format!("INSERT INTO {name} SELECT * FROM file({file}, 'CSV')"),
            format!("OPTIMIZE TABLE {name} FINAL"),
        ]);
    }
    measure_embedded("ClickHouse", &statements, workload.clickhouse_spellings, workload, arguments, report).await
}

async fn measure_embedded(
    engine: &str,
    statements: &[String],
    spellings: &[(&str, &str)],
    workload: &Workload<'_>,
    arguments: &Arguments,
    report: &mut Report,
) -> Option<EngineTimings> {
    let respell = |sql: &String| spellings.iter().fold(sql.clone(), |sql, (ours, theirs)| sql.replace(ours, theirs));
    let texts = workload.queries.iter().map(|(name, sql)| (name.as_str(), vec![respell(sql); arguments.instances + 1]));
    let mut timings =
        embedded::time_engine(engine, workload.uses_cpu_time, statements, workload.rows, texts, report).await?;
    Some((engine.to_owned(), workload.queries.iter().map(|(name, _)| timings.remove(name)).collect()))
}

fn report_times(workload: &Workload<'_>, engines: &[EngineTimings], report: &mut Report) {
    let medians = |timings: &[Option<QueryTiming>]| -> Vec<_> {
        timings.iter().map(|timing| Some(timing.as_ref()?.median)).collect()
    };
    let mut columns: Vec<_> = engines.iter().map(|(name, timings)| (format!("{name}, ms"), medians(timings))).collect();
    for (name, timings) in &engines[1..] {
        let ratios = medians(timings).into_iter().zip(&columns[0].1).map(|(theirs, ours)| Some(theirs? / (*ours)?));
        columns.push((format!("{name} / ours"), ratios.collect()));
    }
    let names = workload.queries.iter().map(|(name, _)| name.clone()).chain(["geometric mean".to_owned()]);
    let mut rows: Vec<_> = names.map(|name| vec![name]).collect();
    for (_, figures) in &columns {
        let known = figures.iter().flatten();
        let mean = (known.clone().map(|figure| figure.ln()).sum::<f64>() / known.count() as f64).exp();
        for (row, figure) in rows.iter_mut().zip(figures.iter().chain([&Some(mean)])) {
            row.push(figure.map_or("failed".to_owned(), |figure| format!("{figure:.2}")));
        }
    }
    let head: Vec<&str> = std::iter::once("query").chain(columns.iter().map(|(name, _)| name.as_str())).collect();
    report.table(&head, &rows);
}

fn compare_answers(workload: &Workload<'_>, engines: &[EngineTimings], report: &mut Report) -> bool {
    let ours = &engines[0].1;
    let mut agree = ours.iter().all(Option::is_some);
    for (name, timings) in &engines[1..] {
        for ((query, _), pair) in workload.queries.iter().zip(ours.iter().zip(timings)) {
            if let (Some(ours), Some(theirs)) = pair
                && let Some(difference) = ours.first.difference(&theirs.first, workload.is_ordered)
            {
                report.line(&format!("{query} differs from {name}: {difference}\n"));
                agree = false;
            }
        }
    }
    if agree && engines.len() > 1 {
        report.line("All engines gave the same answers.\n");
    }
    agree
}
