//! Runs the engines that are embedded in a Python process, DuckDB and ClickHouse (chdb), on the same rows.
//!
//! `peers.py` loads a file, runs the queries, prints their times and writes their results to files. An engine that is
//! not installed is skipped, with a note in the report.

use std::collections::HashMap;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::arguments::Arguments;
use crate::data::{Dialect, STEP_ROWS, step_ticks, write_csv};
use crate::queries::{QueryComparison, QueryTiming};
use crate::report::{Report, format_count};
use crate::results::QueryResult;
use crate::shapes::GAUGES;
use crate::suites::{DataExtent, SuiteQuery};

/// The name of DuckDB when its rows are sorted by device and time. Otherwise they are in the order of their arrival.
pub(crate) const SORTED_DUCKDB: &str = "DuckDB sorted";

/// Adds each embedded engine's timings to `lines`. Returns the names of the engines that ran.
pub(crate) async fn run(
    lines: &mut [QueryComparison],
    questions: &[SuiteQuery],
    arguments: &Arguments,
    report: &mut Report,
) -> Vec<String> {
    let extent = DataExtent { series: arguments.hosts, hours: arguments.hours };
    let texts = |dialect| {
        let list_instances = |question: &SuiteQuery| {
            Some((question.name, question.instances(arguments.instances + 1, extent, dialect)?))
        };
        questions.iter().filter_map(list_instances).collect()
    };
    let mut ran = Vec::new();
    for (name, mut done) in time_queries(texts, crate::cpu::count_cores(), arguments, report).await {
        for line in &mut *lines {
            line.peers.push(done.remove(line.name));
        }
        ran.push(name.to_owned());
    }
    ran
}

/// Times the queries that `texts` returns for each engine's dialect, keyed by query name. The first instance of each
/// query is a warm-up. Engines that are not installed are skipped.
pub(crate) async fn time_queries<'a>(
    texts: impl Fn(Dialect) -> Vec<(&'a str, Vec<String>)>,
    threads: usize,
    arguments: &Arguments,
    report: &mut Report,
) -> Vec<(&'static str, HashMap<String, QueryTiming>)> {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let data = folder.path().join("data.csv");
    let rows = export_rows(&data, arguments).expect("the data can be written");
    let mut ran = Vec::new();
    for (name, dialect, statements) in list_cpu_loads(&data, threads) {
        let texts = texts(dialect);
        if !texts.is_empty()
            && let Some(done) = time_engine(name, false, &statements, rows, texts.into_iter(), report).await
        {
            ran.push((name, done));
        }
    }
    ran
}

/// Returns each engine with the statements that load the cpu shape from a CSV file.
fn list_cpu_loads(data: &Path, threads: usize) -> [(&'static str, Dialect, Vec<String>); 3] {
    let file = quote_path(data);
    let gauges = GAUGES.map(|gauge| format!("{gauge} BIGINT")).join(", ");
    let duckdb = |order: &str| {
        vec![
            format!("SET threads = {threads}"),
            format!("CREATE TABLE cpu (hostname VARCHAR, ts TIMESTAMP, {gauges})"),
            format!("INSERT INTO cpu SELECT * FROM read_csv({file}, header = false) {order}"),
            "CHECKPOINT".to_owned(),
        ]
    };
    let clickhouse = vec![
        format!("SET max_threads = {threads}"),
        format!(
            "CREATE TABLE cpu (hostname LowCardinality(String), ts DateTime('UTC'), {gauges}) \
             ENGINE = MergeTree ORDER BY (hostname, ts)"
        ),
        format!("INSERT INTO cpu SELECT * FROM file({file}, 'CSV')"),
        "OPTIMIZE TABLE cpu FINAL".to_owned(),
    ];
    [
        ("DuckDB", Dialect::DuckDb, duckdb("")),
        (SORTED_DUCKDB, Dialect::DuckDb, duckdb("ORDER BY 1, 2")),
        ("ClickHouse", Dialect::ClickHouse, clickhouse),
    ]
}

/// Returns a path as a string literal.
pub(crate) fn quote_path(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', "''"))
}

/// Runs `statements` in DuckDB and returns its results for all query instances, or `None` if DuckDB is not installed.
pub(crate) async fn duckdb_results<'a>(
    statements: &[String],
    texts: impl Iterator<Item = (&'a str, Vec<String>)>,
    report: &mut Report,
) -> Option<HashMap<(String, usize), QueryResult>> {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let script = folder.path().join("statements.sql");
    let list = folder.path().join("queries.tsv");
    std::fs::write(&script, statements.join("\n")).expect("statements can be written");
    let texts: Vec<(&str, Vec<String>)> = texts.collect();
    write_queries(&list, texts.iter().map(|(name, texts)| (*name, texts.clone()))).expect("queries can be written");
    run_peers_script("DuckDB", &[&script, &list, folder.path()], report).await?;
    let mut answers = HashMap::new();
    for (name, texts) in texts {
        for instance in 0..texts.len() {
            answers.insert((name.to_owned(), instance), read_result(folder.path(), "DuckDB", name, instance));
        }
    }
    Some(answers)
}

/// Times queries on an engine after `statements` have loaded `rows` rows. Returns `None` if it is not installed.
pub(crate) async fn time_engine<'a>(
    engine: &str,
    uses_cpu_time: bool,
    statements: &[String],
    rows: usize,
    texts: impl Iterator<Item = (&'a str, Vec<String>)>,
    report: &mut Report,
) -> Option<HashMap<String, QueryTiming>> {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let script = folder.path().join(if uses_cpu_time { "rows.cpu" } else { "rows.load" });
    let list = folder.path().join("queries.tsv");
    std::fs::write(&script, statements.join("\n")).expect("statements can be written");
    write_queries(&list, texts).expect("queries can be written");
    run_engine(engine, &[&script, &list, folder.path()], rows, report).await
}

fn export_rows(data: &Path, arguments: &Arguments) -> std::io::Result<usize> {
    let mut out = BufWriter::new(std::fs::File::create(data)?);
    let mut source = arguments.shape.source(arguments.hosts);
    let step = step_ticks(&*source, STEP_ROWS);
    let mut rows = 0;
    for _ in 0..arguments.ticks() / step {
        for some in source.next(step) {
            rows += some.len();
            write_csv(&source.tables()[some.table], &some, &mut out)?;
        }
    }
    out.flush()?;
    Ok(rows)
}

fn write_queries<'a>(list: &Path, texts: impl Iterator<Item = (&'a str, Vec<String>)>) -> std::io::Result<()> {
    let mut out = BufWriter::new(std::fs::File::create(list)?);
    for (name, instances) in texts {
        for sql in instances {
            writeln!(out, "{name}\t{sql}")?;
        }
    }
    out.flush()
}

/// A child process that is killed on drop.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs `peers.py` and returns its output. On failure, reports the reason and returns `None`.
async fn run_peers_script(name: &str, given: &[&Path], report: &mut Report) -> Option<String> {
    match run_to_exit(name, given).await {
        Ok((true, said, _)) => Some(said),
        Ok((false, _, complaint)) => {
            let why = complaint.trim().lines().last().unwrap_or("no error output").to_owned();
            report
                .line(&format!("{name} did not run ({why}): `pip install duckdb chdb numpy pytz` into target/venv.\n"));
            None
        }
        Err(fault) => {
            report.line(&format!("{name} did not run: python3: {fault}.\n"));
            None
        }
    }
}

/// Runs `peers.py` to completion, and returns whether it succeeded, its stdout and its stderr.
///
/// Polls for the exit so that a signal can interrupt it. Its temporary files go into our directory, which is deleted on
/// exit.
async fn run_to_exit(name: &str, given: &[&Path]) -> std::io::Result<(bool, String, String)> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers.py");
    let ours = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/venv/bin/python3");
    let python = if ours.exists() { ours } else { PathBuf::from("python3") };
    let folder = given.last().copied().unwrap_or(Path::new("."));
    let said = folder.join("said");
    let complaint = folder.join("complaint");
    let mut command = Command::new(python);
    command.arg(script).arg(name).args(given).env("TMPDIR", folder).stdin(Stdio::null());
    command.stdout(std::fs::File::create(&said)?).stderr(std::fs::File::create(&complaint)?);
    let mut running = ChildGuard(command.spawn()?);
    let status = loop {
        match running.0.try_wait()? {
            Some(status) => break status,
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    let text = |file| Ok::<_, std::io::Error>(String::from_utf8_lossy(&std::fs::read(file)?).into_owned());
    Ok((status.success(), text(said)?, text(complaint)?))
}

async fn run_engine(
    name: &str,
    given: &[&Path],
    rows: usize,
    report: &mut Report,
) -> Option<HashMap<String, QueryTiming>> {
    let text = run_peers_script(name, given, report).await?;
    let mut runs = HashMap::new();
    for line in text.lines() {
        let fields: Vec<&str> = line.split('\t').collect();
        let number = |text: &str| text.parse::<f64>().unwrap_or(f64::NAN);
        if let ["load", seconds, cpu, bytes] = fields[..] {
            report.line(&format!(
                "{name} loaded {} rows/s, {} rows/CPU s, {:.1} bytes/row.\n",
                format_count(rows as f64 / number(seconds)),
                format_count(rows as f64 / number(cpu)),
                number(bytes) / rows as f64
            ));
        } else if let [query, times, rows, sum] = fields[..] {
            let first = read_result(given[2], name, query, 0);
            let times = times.split(',').map(number).collect();
            runs.insert(query.to_owned(), QueryTiming::new(times, rows.parse().unwrap_or(0), number(sum), first));
        }
    }
    Some(runs)
}

/// Reads a query result that `peers.py` wrote to a file.
fn read_result(folder: &Path, engine: &str, query: &str, instance: usize) -> QueryResult {
    let file = folder.join(format!("{engine}.{query}.{instance}"));
    let text = std::fs::read_to_string(&file).unwrap_or_else(|fault| panic!("{}: {fault}", file.display()));
    QueryResult::from_lines(text.lines())
}
