//! Runs the 22 queries of TPC-H next to PostgreSQL and DuckDB, and compares the answers.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::SinkExt;

use crate::arguments::Arguments;
use crate::data::Dialect;
use crate::embedded;
use crate::queries::QueryTiming;
use crate::report::Report;
use crate::results::QueryResult;
use crate::servers::{BenchSubject, MarigraphServer, Peer};
use crate::suites::tpch;

/// A query that takes longer counts as failed.
const TIME_LIMIT: Duration = Duration::from_secs(20);
/// The size of the messages of a COPY.
const MESSAGE_BYTES: usize = 1 << 16;

/// The name of an engine, and its timing of each query that succeeded.
type EngineTimings = (String, Vec<Option<QueryTiming>>);

/// Runs the mode. Returns false if one of our queries failed, or if answers differ.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let rows = tpch::write_tables(folder.path(), arguments.scale).expect("the tables can be written");
    let (options, mut engines) = (arguments.database_options(), Vec::new());
    let server = MarigraphServer::start(arguments, &options).await;
    engines.push(measure_server(&server.connect("ours", 1).await, folder.path(), arguments, report).await);
    drop(server);
    for peer in Peer::start_all(arguments, &options).await {
        engines.push(measure_server(&peer.connect(1).await, folder.path(), arguments, report).await);
    }
    if arguments.embedded {
        engines.extend(measure_duckdb(folder.path(), rows, arguments, report).await);
    }
    report_times(&engines, report);
    compare_answers(&engines, report)
}

fn count_cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

async fn load_tables(subject: &BenchSubject, folder: &Path) {
    for (name, create) in tpch::define_tables(true) {
        subject.run(&create).await;
        let copy = subject.client().copy_in(&format!("COPY {name} FROM STDIN (DELIMITER '|')")).await;
        let mut copy = std::pin::pin!(copy.expect("the COPY starts"));
        for message in std::fs::read(folder.join(name)).expect("the table was written").chunks(MESSAGE_BYTES) {
            copy.send(Bytes::copy_from_slice(message)).await.expect("the rows are sent");
        }
        copy.finish().await.expect("the rows are stored");
    }
    for index in tpch::INDEXES {
        subject.run(index).await;
    }
    subject.flush_and_compact().await;
}

async fn measure_server(
    subject: &BenchSubject,
    folder: &Path,
    arguments: &Arguments,
    report: &mut Report,
) -> EngineTimings {
    load_tables(subject, folder).await;
    subject.run(&format!("SET statement_timeout = {}", TIME_LIMIT.as_millis())).await;
    if subject.dialect == Dialect::Postgres {
        let workers = count_cores() - 1;
        subject
            .run(&format!("SET max_parallel_workers_per_gather = {workers}; SET work_mem = '256MB'; SET jit = off"))
            .await;
    }
    let mut timings = Vec::new();
    for (name, sql) in tpch::list_queries() {
        let timing = time_query(subject, &sql, arguments.instances).await;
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
    let (answer, mut times) = (QueryResult::from_messages(&subject.client().simple_query(sql).await?), Vec::new());
    for _ in 0..runs {
        let started = Instant::now();
        subject.client().simple_query(sql).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    Ok(QueryTiming::new(times, answer.len(), 0.0, answer))
}

async fn measure_duckdb(
    folder: &Path,
    rows: usize,
    arguments: &Arguments,
    report: &mut Report,
) -> Option<EngineTimings> {
    let mut statements = vec![format!("SET threads = {}", count_cores())];
    for (name, create) in tpch::define_tables(false) {
        let file = folder.join(name).display().to_string().replace('\'', "''");
        statements.extend([create, format!("COPY {name} FROM '{file}' (FORMAT csv, DELIMITER '|', HEADER false)")]);
    }
    statements.push("CHECKPOINT".to_owned());
    let queries = tpch::list_queries();
    let texts = queries.iter().map(|(name, sql)| (name.as_str(), vec![sql.clone(); arguments.instances + 1]));
    let mut timings = embedded::time_duckdb(&statements, rows, texts, report).await?;
    Some(("DuckDB".to_owned(), queries.iter().map(|(name, _)| timings.remove(name)).collect()))
}

fn report_times(engines: &[EngineTimings], report: &mut Report) {
    let medians =
        |timings: &[Option<QueryTiming>]| -> Vec<_> { timings.iter().map(|own| Some(own.as_ref()?.median)).collect() };
    let mut columns: Vec<_> = engines.iter().map(|(name, timings)| (format!("{name}, ms"), medians(timings))).collect();
    for (name, timings) in &engines[1..] {
        let ratios = medians(timings).into_iter().zip(&columns[0].1).map(|(theirs, ours)| Some(theirs? / (*ours)?));
        columns.push((format!("{name} / ours"), ratios.collect()));
    }
    let names = tpch::list_queries().into_iter().map(|(name, _)| name).chain(["geometric mean".to_owned()]);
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

fn compare_answers(engines: &[EngineTimings], report: &mut Report) -> bool {
    let ours = &engines[0].1;
    let mut agree = ours.iter().all(Option::is_some);
    for (name, timings) in &engines[1..] {
        for (number, pair) in (1..).zip(ours.iter().zip(timings)) {
            // Rows with equal sort keys can come in any order.
            if let (Some(ours), Some(theirs)) = pair
                && let Some(difference) = ours.first.difference(&theirs.first, false)
            {
                report.line(&format!("Q{number} differs from {name}: {difference}\n"));
                agree = false;
            }
        }
    }
    if agree && engines.len() > 1 {
        report.line("All engines gave the same answers.\n");
    }
    agree
}
