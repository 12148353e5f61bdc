//! Measures a year of rows on one dnode with 2 GiB: the load, a restart after kill -9, the TSBS queries compared with
//! DuckDB, a backup and a restore.

use std::cell::Cell;
use std::ops::Range;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tests::MemorySampler;

use super::format_rates;
use crate::arguments::Arguments;
use crate::data::{Batch, Dialect, IngestForm};
use crate::load::{LoadStats, send_batch};
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, MarigraphServer};
use crate::shapes::{RotatingDay, Shape, TICKS_PER_DAY};
use crate::suites::{DataExtent, SuiteQuery, suite_queries};
use crate::{cpu, embedded, queries};

/// The load rate is reported for this many equal parts of the rows.
const LOAD_PARTS: usize = 10;
const COPY_ROWS: usize = 40_000;
/// A query that block statistics cannot answer. It must return the same number after the restore.
const CHECKSUM: &str = "SELECT sum(usage_user) FROM cpu WHERE usage_system < 50";

/// Runs the mode. Returns false if rows are lost or results differ.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let store = tempfile::tempdir().expect("a temporary folder can be made");
    let settings = ["memory=2GiB".to_owned(), format!("backup_dir={}", store.path().display())];
    let mut ours = MarigraphServer::start_with(arguments, &arguments.database_options(), &settings).await;
    let subject = ours.connect("ours", arguments.clients[0]).await;
    let mut phases = Phases::default();
    let rows = phases.measure("load", &subject, load_rows(arguments, &subject, report)).await as f64;

    ours.server.kill();
    let killed = Instant::now();
    ours.restart().await;
    let subject = ours.connect("ours", 1).await;
    let mut is_complete = subject.query_number("SELECT count(*) FROM cpu").await == rows;
    report.line(&format!("All rows were counted {:.1} s after kill -9.\n", killed.elapsed().as_secs_f64()));
    subject.run("FLUSH DATABASE bench").await;

    let checksum = phases.measure("scan of all rows", &subject, subject.query_number(CHECKSUM)).await;
    let mut lines = phases.measure("queries", &subject, run_queries(arguments, &subject)).await;
    report.line(&format!("{} rows, {:.2} bytes each.\n", format_count(rows), ours.data_bytes() as f64 / rows));
    phases.measure("backup", &subject, subject.run("BACKUP DATABASE bench TO ''")).await;
    phases.measure("second backup", &subject, subject.run("BACKUP DATABASE bench TO ''")).await;
    subject.run("DROP DATABASE bench").await;
    phases.measure("restore", &subject, subject.run("RESTORE DATABASE bench FROM ''")).await;
    is_complete &= subject.query_number("SELECT count(*) FROM cpu").await == rows;
    is_complete &= subject.query_number(CHECKSUM).await == checksum;
    report.table(&["phase", "s", "CPU s", "peak memory, MiB"], &phases.rows);
    report.line(if is_complete { "No row was lost.\n" } else { "- rows were lost in the restart or the restore\n" });

    // DuckDB gets the disk and the cores to itself.
    drop((ours, store));
    let mut peers = Vec::new();
    if arguments.embedded && add_duckdb(&mut lines, arguments, report).await {
        peers.push("DuckDB".to_owned());
    }
    queries::print(report, &lines, &peers) && is_complete
}

/// The time and the peak memory of each phase, as rows of a table.
#[derive(Default)]
struct Phases {
    rows: Vec<Vec<String>>,
}

impl Phases {
    async fn measure<T>(&mut self, name: &str, subject: &BenchSubject, work: impl Future<Output = T>) -> T {
        let memory = MemorySampler::start(subject.pid);
        let start = Instant::now();
        let cpu_before = cpu::seconds(subject.pid);
        let result = work.await;
        let row = vec![
            name.to_owned(),
            format!("{:.1}", start.elapsed().as_secs_f64()),
            format!("{:.1}", cpu::seconds(subject.pid) - cpu_before),
            (memory.take_peak() >> 20).to_string(),
        ];
        eprintln!("{}", row.join("  "));
        self.rows.push(row);
        result
    }
}

/// Loads all rows and returns their number. The reported rates include the time to generate the rows.
async fn load_rows(arguments: &Arguments, subject: &BenchSubject, report: &mut Report) -> usize {
    let source = RotatingDay::new(arguments.hosts);
    let ticks = arguments.days * TICKS_PER_DAY;
    subject.create_tables(&source.hosts).await;
    let batch_ticks = arguments.batch.unwrap_or(COPY_ROWS).div_ceil(arguments.hosts);
    let mut table = Vec::new();
    for part in 0..LOAD_PARTS {
        let first = ticks * part / LOAD_PARTS;
        let end = ticks * (part + 1) / LOAD_PARTS;
        let start = Instant::now();
        let cpu_before = cpu::seconds(subject.pid);
        let slowest = copy_ticks(&source, first..end, batch_ticks, subject).await;
        let load = LoadStats {
            rows: (end - first) * arguments.hosts,
            seconds: start.elapsed().as_secs_f64(),
            cpu_seconds: cpu::seconds(subject.pid) - cpu_before,
        };
        let row = [
            &[format_count((end * arguments.hosts) as f64)][..],
            &format_rates(&load),
            &[slowest.as_millis().to_string()],
        ]
        .concat();
        eprintln!("{}", row.join("  "));
        table.push(row);
    }
    report.table(&["rows loaded", "rows/s", "rows/CPU s", "slowest COPY, ms"], &table);
    ticks * arguments.hosts
}

/// Sends each batch on the next free connection. Returns the time of the slowest one.
async fn copy_ticks(source: &RotatingDay, ticks: Range<usize>, batch_ticks: usize, subject: &BenchSubject) -> Duration {
    let table = source.table();
    let next = Cell::new(ticks.start);
    let statement = table.statement(IngestForm::CopyBinary, Dialect::Marigraph);
    let clients = subject.connections.iter().map(|client| async {
        let mut slowest = Duration::ZERO;
        while next.get() < ticks.end {
            let ticks = next.get()..ticks.end.min(next.get() + batch_ticks);
            next.set(ticks.end);
            let batch = Batch {
                rows: ticks.len() * table.series.len(),
                chunks: table.encode_binary(source.generate_rows(ticks)),
            };
            let start = Instant::now();
            send_batch(client, IngestForm::CopyBinary, &statement, batch).await;
            slowest = slowest.max(start.elapsed());
        }
        slowest
    });
    join_all(clients).await.into_iter().max().unwrap_or_default()
}

const fn extent(arguments: &Arguments) -> DataExtent {
    DataExtent { series: arguments.hosts, hours: arguments.days as i64 * 24 }
}

/// Returns how many instances of a query to run. DuckDB reads most of the table for two of the queries, so these two
/// are timed only once.
fn count_instances(question: &SuiteQuery, arguments: &Arguments) -> usize {
    if matches!(question.name, "lastpoint" | "groupby-orderby-limit") { 1 } else { arguments.instances }
}

async fn run_queries(arguments: &Arguments, subject: &BenchSubject) -> Vec<queries::QueryComparison> {
    let mut lines = Vec::new();
    for question in suite_queries(Shape::Cpu) {
        let instances = count_instances(&question, arguments);
        lines.extend(queries::run(&[question], subject, None, instances, extent(arguments)).await);
    }
    lines
}

/// Adds DuckDB's times and answers for the same rows, with all cores. Returns false if it is not installed.
async fn add_duckdb(lines: &mut [queries::QueryComparison], arguments: &Arguments, report: &mut Report) -> bool {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let load = RotatingDay::new(arguments.hosts).export_to_duckdb(arguments.days, &folder.path().join("day.csv"));
    let statements = load.expect("the rows can be written");
    let texts = suite_queries(Shape::Cpu).into_iter().filter_map(|question| {
        let instances = count_instances(&question, arguments) + 1;
        Some((question.name, question.instances(instances, extent(arguments), Dialect::DuckDb)?))
    });
    let rows = arguments.hosts * arguments.days * TICKS_PER_DAY;
    let Some(mut runs) = embedded::time_engine("DuckDB", false, &statements, rows, texts, report).await else {
        return false;
    };
    lines.iter_mut().for_each(|line| line.peers.push(runs.remove(line.name)));
    true
}
