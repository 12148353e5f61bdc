//! Checks that results stay correct when data arrives out of order. The rows are shuffled, 5 % are sent again with
//! other values, some are sent with only one column, and deletes are mixed in.
//!
//! PostgreSQL, and DuckDB if it is installed, apply the same changes with `ON CONFLICT DO UPDATE`. Every result is
//! compared value by value, in each state of our server and with each comparison setting turned off.
//!
//! [`generate_steps`] generates the changes, and [`run`] applies them to every engine.

use std::collections::HashSet;
use std::time::Instant;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tests::postgres::Postgres;

use crate::arguments::Arguments;
use crate::data::{Dialect, HOUR_MS, IngestForm, RowSource, Rows, START_MS, STEP_ROWS, Table, format_time, step_ticks};
use crate::embedded;
use crate::load::send_batch;
use crate::report::Report;
use crate::results::{QueryResult, is_ordered};
use crate::servers::{BenchSubject, MarigraphServer, connect_postgres};
use crate::shapes::Shape;
use crate::suites::{DataExtent, SuiteQuery, suite_queries};

/// The number of rows that are written at once.
const BATCH: usize = 1_000;
/// The settings that switch off an optimization, which must not change results.
const COMPARISON_SETTINGS: [&str; 8] = [
    "block_statistics",
    "distributed",
    "last_cache",
    "optimizer",
    "plan_cache",
    "push_aggregates",
    "push_conditions",
    "push_joins",
];

/// One change to the data.
enum Step {
    /// Writes rows with distinct keys, with either all columns or only the first.
    Put { rows: Rows, first_column_only: bool },
    /// Deletes a time range of one series, or of all. If `above` is set, deletes only rows whose first column exceeds
    /// it.
    Delete { table: usize, series: Option<usize>, from: i64, to: i64, above: Option<i64> },
}

/// Runs the mode. Returns false if any result differs.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let questions = suite_queries(arguments.shape);
    if questions.is_empty() {
        report.line(&format!("{} has no queries to compare.\n", arguments.shape.name()));
        return true;
    }

    let source = arguments.shape.source(arguments.hosts);
    let steps = generate_steps(arguments);
    let mut ours = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let subject = ours.connect("ours", 1).await;
    subject.create_tables(&*source).await;
    let postgres = Postgres::start().await;
    let theirs = connect_postgres(&postgres, "PostgreSQL 15", 1).await;
    theirs.create_tables(&*source).await;
    for table in source.tables() {
        theirs.run(&format!("ALTER TABLE {} ADD UNIQUE ({}, ts)", table.name, table.key)).await;
    }

    let mut duckdb = duckdb_tables(&*source);
    let mut rows = 0;
    let mut deletes = 0;
    for (n, step) in steps.iter().enumerate() {
        // Flush halfway, so that updates and deletes find some rows in runs and some in the memtable.
        if n == steps.len() / 2 {
            subject.run("FLUSH DATABASE bench").await;
        }
        apply_step(n, step, source.tables(), &subject, &theirs, &mut duckdb).await;
        match step {
            Step::Put { rows: written, .. } => rows += written.len(),
            Step::Delete { .. } => deletes += 1,
        }
    }

    theirs.run("VACUUM ANALYZE").await;
    report.line(&format!(
        "{}: {rows} rows written, {deletes} deletes; {} rows are left; {} queries × {}.\n",
        arguments.shape.name(),
        theirs.query_number(&format!("SELECT count(*) FROM {}", source.tables()[0].name)).await,
        questions.len(),
        arguments.instances
    ));

    let expected = fetch_expected(&questions, &theirs, arguments).await;
    let mut differences = compare_duckdb(arguments, &questions, &expected, &duckdb, report).await;
    let mut table = Vec::new();
    for state in STATES {
        let subject = enter_state(state, &mut ours).await;
        differences.extend(check_state(state, &expected, &subject, &mut table).await);
    }

    report.table(&["state", "settings off", "answers", "differences"], &table);
    for difference in differences.iter().take(20) {
        report.line(&format!("- {difference}"));
    }
    differences.is_empty()
}

/// The server states in which all queries are run, in order.
const STATES: [&str; 5] = ["loaded", "flushed", "compacted", "restarted", "killed and restarted"];

async fn enter_state(state: &str, ours: &mut MarigraphServer) -> BenchSubject {
    match state {
        "flushed" => ours.connect("ours", 1).await.run("FLUSH DATABASE bench").await,
        "compacted" => ours.connect("ours", 1).await.run("COMPACT DATABASE bench").await,
        "restarted" => {
            ours.server.stop().await;
            ours.restart().await;
        }
        "killed and restarted" => {
            ours.server.kill();
            ours.restart().await;
        }
        _ => {}
    }
    ours.connect("ours", 1).await
}

/// One query instance with the result that PostgreSQL returned for it.
struct ExpectedResult {
    name: &'static str,
    instance: usize,
    sql: String,
    ordered: bool,
    answer: QueryResult,
}

fn extent(arguments: &Arguments) -> DataExtent {
    DataExtent { series: arguments.hosts, hours: arguments.hours }
}

async fn fetch_expected(questions: &[SuiteQuery], theirs: &BenchSubject, arguments: &Arguments) -> Vec<ExpectedResult> {
    let mut expected = Vec::new();
    for question in questions {
        let texts = |dialect| question.instances(arguments.instances, extent(arguments), dialect);
        let pairs = texts(Dialect::Marigraph).into_iter().flatten().zip(texts(Dialect::Postgres).into_iter().flatten());
        for (instance, (sql, peer)) in pairs.enumerate() {
            let ordered = is_ordered(&sql);
            let answer = fetch_result(theirs, &peer).await;
            expected.push(ExpectedResult { name: question.name, instance, sql, ordered, answer });
        }
    }
    expected
}

async fn fetch_result(subject: &BenchSubject, sql: &str) -> QueryResult {
    let messages = subject.client().simple_query(sql).await;
    QueryResult::from_messages(&messages.unwrap_or_else(|error| panic!("{}: {sql}: {error:?}", subject.name)))
}

/// Runs all queries in one server state: with the defaults, with each comparison setting off, and with all of them off.
async fn check_state(
    state: &str,
    expected: &[ExpectedResult],
    subject: &BenchSubject,
    table: &mut Vec<Vec<String>>,
) -> Vec<String> {
    let mut sets: Vec<&[&str]> = vec![&[]];
    sets.extend(COMPARISON_SETTINGS.chunks(1));
    sets.push(&COMPARISON_SETTINGS);
    let mut differences = Vec::new();
    for set in sets {
        for setting in set {
            subject.run(&format!("SET {setting} = off")).await;
        }
        let off = set.join(", ");
        let before = differences.len();
        let start = Instant::now();
        for one in expected {
            // Run each query twice, so that cached plans and values are compared too.
            for turn in ["", ", second run"] {
                if let Some(what) = fetch_result(subject, &one.sql).await.difference(&one.answer, one.ordered) {
                    differences
                        .push(format!("{state}, off: {off}{turn}: {} {}: {what}: {}", one.name, one.instance, one.sql));
                }
            }
        }
        for setting in set {
            subject.run(&format!("RESET {setting}")).await;
        }
        let off = if off.is_empty() { "none".to_owned() } else { off };
        println!("{state}, off: {off}: {:.1} s", start.elapsed().as_secs_f64());
        let answers = (expected.len() * 2).to_string();
        table.push(vec![state.to_owned(), off, answers, (differences.len() - before).to_string()]);
    }
    differences
}

/// Generates the changes, which are the same in every run.
fn generate_steps(arguments: &Arguments) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(5);
    let mut source = arguments.shape.source(arguments.hosts);
    let mut steps: Vec<(f64, Step)> = Vec::new();
    for rows in all_rows(&mut *source, arguments.ticks()) {
        if rows.len() == 0 {
            continue;
        }
        let table = rows.table;
        // Each row is sent at a random time. 5 % are sent again later with another row's values, and 1 % with only one
        // column.
        let mut order: Vec<(f64, usize, Option<usize>)> =
            (0..rows.len()).map(|at| (random.random(), at, None)).collect();
        let again: Vec<(f64, usize, Option<usize>)> = (0..rows.len() / 20)
            .map(|_| {
                let at = random.random_range(0..rows.len());
                (random.random_range(order[at].0..1.0), at, Some(random.random_range(0..rows.len())))
            })
            .collect();
        order.extend(again);
        order.sort_by(|(a, ..), (b, ..)| a.total_cmp(b));
        add_put_steps(&rows, &order, &mut steps);
        let mut partial: Vec<usize> = (0..rows.len()).collect();
        partial.shuffle(&mut random);
        for some in partial[..rows.len() / 100].chunks(200) {
            steps.push((random.random_range(0.3..1.0), Step::Put { rows: rows.pick(some), first_column_only: true }));
        }
        for delete in generate_deletes(&mut random, arguments, table) {
            steps.push((random.random_range(0.3..1.0), delete));
        }
    }
    steps.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    steps.into_iter().map(|(_, step)| step).collect()
}

fn all_rows(source: &mut dyn RowSource, ticks: usize) -> Vec<Rows> {
    let step = step_ticks(source, STEP_ROWS);
    let mut left = ticks;
    let mut all: Vec<Rows> = Vec::new();
    let mut add = |some: Vec<Rows>| {
        for rows in some {
            match all.iter_mut().find(|known| known.table == rows.table) {
                Some(known) => rows.iter().for_each(|(series, ms, cells)| known.push(series, ms, cells)),
                None => all.push(rows),
            }
        }
    };
    while left > 0 {
        let ticks = step.min(left);
        left -= ticks;
        add(source.next(ticks));
    }
    add(source.drain_late_rows());
    all
}

/// Splits rows in this order into steps. A key occurs at most once per step, as PostgreSQL requires within one
/// statement.
fn add_put_steps(rows: &Rows, order: &[(f64, usize, Option<usize>)], steps: &mut Vec<(f64, Step)>) {
    let mut batch = rows.pick(&[]);
    let mut keys = HashSet::new();
    for (when, at, other) in order {
        let (series, ms, row_values) = rows.row(*at);
        if batch.len() == BATCH || keys.contains(&(series, ms)) {
            let full = std::mem::replace(&mut batch, rows.pick(&[]));
            steps.push((*when, Step::Put { rows: full, first_column_only: false }));
            keys.clear();
        }
        keys.insert((series, ms));
        batch.push(series, ms, other.map_or(row_values, |other| rows.row(other).2));
    }
    steps.push((1.0, Step::Put { rows: batch, first_column_only: false }));
}

/// Generates deletes: half an hour of some series, a minute of all series, one whole series, and rows selected by
/// value.
fn generate_deletes(random: &mut StdRng, arguments: &Arguments, table: usize) -> Vec<Step> {
    let end = START_MS + arguments.hours * HOUR_MS;
    let mut deletes = Vec::new();
    let mut delete = |series, length: i64, above, random: &mut StdRng| {
        let from = random.random_range(START_MS..end) / 1_000 * 1_000;
        deletes.push(Step::Delete { table, series, from, to: from + length, above });
    };
    for _ in 0..(arguments.hosts / 20).max(2) {
        delete(Some(random.random_range(0..arguments.hosts)), HOUR_MS / 2, None, random);
    }
    for _ in 0..3 {
        delete(None, HOUR_MS / 60, None, random);
        delete(None, HOUR_MS / 2, Some(95), random);
    }
    let series = Some(random.random_range(0..arguments.hosts));
    deletes.push(Step::Delete { table, series, from: START_MS, to: end, above: None });
    deletes
}

/// Applies a step to our server and to PostgreSQL, and records it for DuckDB.
async fn apply_step(
    n: usize,
    step: &Step,
    tables: &[Table],
    ours: &BenchSubject,
    theirs: &BenchSubject,
    duckdb: &mut Vec<String>,
) {
    match step {
        Step::Delete { table, series, from, to, above } => {
            let table = &tables[*table];
            let sql = |dialect: Dialect| {
                let mut conditions =
                    vec![format!("ts >= '{}'", format_time(*from)), format!("ts < '{}'", format_time(*to))];
                conditions.extend(
                    series.map(|series| format!("{} = '{}'", table.key(dialect), table.series_name(series, dialect))),
                );
                conditions.extend(above.map(|above| format!("{} > {above}", table.columns[0].0)));
                format!("DELETE FROM {} WHERE {}", table.name, conditions.join(" AND "))
            };
            ours.run(&sql(Dialect::Marigraph)).await;
            theirs.run(&sql(Dialect::Postgres)).await;
            duckdb.push(sql(Dialect::DuckDb));
        }
        Step::Put { rows, first_column_only } => {
            let table = &tables[rows.table];
            let narrow = Table {
                columns: table.columns[..if *first_column_only { 1 } else { table.columns.len() }].to_vec(),
                series: table.series.clone(),
                tags: Vec::new(),
                ..*table
            };
            write_to_marigraph(n, &narrow, rows, ours).await;
            let upsert = upsert(&narrow, rows);
            theirs.run(&upsert).await;
            duckdb.push(upsert);
        }
    }
}

/// Writes rows to our server, rotating through the forms.
async fn write_to_marigraph(n: usize, table: &Table, rows: &Rows, ours: &BenchSubject) {
    let form = [IngestForm::Insert, IngestForm::CopyCsv, IngestForm::CopyBinary][n % 3];
    let statement = table.statement(form, Dialect::Marigraph);
    let narrowed = rows.first_columns(table.columns.len());
    for batch in table.encode_batches(&narrowed, form, Dialect::Marigraph, BATCH) {
        send_batch(ours.client(), form, &statement, batch).await;
    }
}

/// Returns the upsert statement for PostgreSQL and DuckDB.
fn upsert(table: &Table, rows: &Rows) -> String {
    let narrowed = rows.first_columns(table.columns.len());
    let named = narrowed.iter().map(|(series, ms, cells)| (table.series[series].name.as_str(), ms, cells));
    let sets = table.columns.iter().map(|(name, _)| format!("{name} = excluded.{name}")).collect::<Vec<_>>().join(", ");
    let insert = table.encode_insert(named, Dialect::Postgres);
    format!("{insert} ON CONFLICT ({}, ts) DO UPDATE SET {sets}", table.key)
}

fn duckdb_tables(source: &dyn RowSource) -> Vec<String> {
    let mut statements = Vec::new();
    for table in source.tables() {
        for sql in table.schema(Dialect::DuckDb) {
            let keyed = format!(", UNIQUE ({}, ts))", table.key);
            let create = sql.starts_with(&format!("CREATE TABLE {} ", table.name));
            statements.push(if create { format!("{}{keyed}", sql.trim_end_matches(')')) } else { sql });
        }
    }
    statements
}

async fn compare_duckdb(
    arguments: &Arguments,
    asked: &[SuiteQuery],
    expected: &[ExpectedResult],
    statements: &[String],
    report: &mut Report,
) -> Vec<String> {
    if !arguments.embedded || arguments.shape != Shape::Cpu {
        return Vec::new();
    }
    let texts = asked.iter().filter_map(|question| {
        Some((question.name, question.instances(arguments.instances, extent(arguments), Dialect::DuckDb)?))
    });
    let Some(answers) = embedded::duckdb_results(statements, texts, report).await else { return Vec::new() };
    let mut differences = Vec::new();
    for one in expected {
        let theirs = &answers[&(one.name.to_owned(), one.instance)];
        if let Some(what) = theirs.difference(&one.answer, one.ordered) {
            differences.push(format!("DuckDB and PostgreSQL differ: {} {}: {what}", one.name, one.instance));
        }
    }
    report.line(&format!(
        "DuckDB returned {} results, of which {} differ from PostgreSQL's.\n",
        answers.len(),
        differences.len()
    ));
    differences
}
