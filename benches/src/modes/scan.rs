//! Measures scan speed on one core: an aggregate of one column without statistics, by minutes and from statistics, and
//! one hour of one series. Our server is pinned to one core, and PostgreSQL, DuckDB and ClickHouse get one thread each.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::arguments::Arguments;
use crate::cpu;
use crate::data::{Dialect, HOUR_MS, START_MS, format_time};
use crate::embedded;
use crate::load::load_cpu;
use crate::report::{Report, format_count};
use crate::results::QueryResult;
use crate::servers::{BenchSubject, MarigraphServer, connect_postgres, start_postgres};

/// The maximum number of runs of one query.
const RUNS_MAX: usize = 20_000;

/// One scan query.
struct Scan {
    name: &'static str,
    /// Whether the query reads one hour of one series rather than all rows.
    hour: bool,
    /// The Marigraph setting that is turned off for this query, if any.
    off: Option<&'static str>,
    /// The select list, for Marigraph and for peers.
    columns: [&'static str; 2],
    /// The clauses after FROM and WHERE, for Marigraph and for peers.
    tail: [&'static str; 2],
}

const MINUTES: [&str; 2] = ["_wstart, max(usage_user)", "date_trunc('minute', ts), max(usage_user)"];
const BY_MINUTES: [&str; 2] = ["INTERVAL(1m) ORDER BY 1", "GROUP BY 1 ORDER BY 1"];

const SCANS: [Scan; 7] = [
    Scan {
        name: "sum, statistics off",
        hour: false,
        off: Some("block_statistics"),
        columns: ["sum(usage_user)"; 2],
        tail: [""; 2],
    },
    Scan {
        name: "sum with a condition",
        hour: false,
        off: Some("block_statistics"),
        columns: ["sum(usage_user)"; 2],
        tail: ["WHERE usage_system < 50"; 2],
    },
    Scan {
        name: "max, statistics off",
        hour: false,
        off: Some("block_statistics"),
        columns: ["max(usage_user)"; 2],
        tail: [""; 2],
    },
    Scan { name: "max by minutes", hour: false, off: None, columns: MINUTES, tail: BY_MINUTES },
    Scan {
        name: "count, min, max, sum",
        hour: false,
        off: None,
        columns: ["count(usage_user), min(usage_user), max(usage_user), sum(usage_user)"; 2],
        tail: [""; 2],
    },
    Scan { name: "series-hour by minutes", hour: true, off: None, columns: MINUTES, tail: BY_MINUTES },
    Scan { name: "series-hour, rows", hour: true, off: None, columns: ["ts, usage_user"; 2], tail: ["ORDER BY ts"; 2] },
];

impl Scan {
    fn sql(&self, dialect: Dialect) -> String {
        let theirs = usize::from(dialect != Dialect::Marigraph);
        let columns = self.columns[theirs];
        let tail = self.tail[theirs];
        if !self.hour {
            return format!("SELECT {columns} FROM cpu {tail}");
        }
        let time = |ms: i64| match dialect {
            Dialect::Marigraph | Dialect::Postgres => format_time(ms),
            _ => format_time(ms).trim_end_matches("+00").to_owned(),
        };
        let key = if dialect == Dialect::Marigraph { "tbname" } else { "hostname" };
        let from = time(START_MS);
        let to = time(START_MS + HOUR_MS);
        format!("SELECT {columns} FROM cpu WHERE {key} = 'host_1' AND ts >= '{from}' AND ts < '{to}' {tail}")
    }

    /// Returns the number of rows that the query covers.
    fn rows(&self, arguments: &Arguments) -> usize {
        if self.hour { 360 } else { arguments.hosts * arguments.ticks() }
    }
}

/// The timing and result of one query on one engine.
struct ScanTiming {
    /// Median, in milliseconds.
    median: f64,
    /// The server's CPU time per run in milliseconds, if it is known.
    cpu: Option<f64>,
    answer: QueryResult,
}

/// Runs the mode. Returns false if PostgreSQL returns different results.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let ours = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let subject = ours.connect("ours", 1).await;
    load_cpu(arguments, &subject).await;
    let is_pinned = pin_to_core(subject.pid);

    // Each scan has one timing for each engine, and ours is the first.
    let mut timings: Vec<Vec<Option<ScanTiming>>> = Vec::new();
    for scan in &SCANS {
        timings.push(vec![Some(time_scan(arguments, &subject, scan).await)]);
    }

    let mut names = Vec::new();
    let mut differences = Vec::new();
    if arguments.peer {
        let postgres = start_postgres(arguments).await;
        let theirs = connect_postgres(&postgres, "PostgreSQL 15", 1).await;
        load_cpu(arguments, &theirs).await;
        theirs.run("SET max_parallel_workers_per_gather = 0").await;
        for (scan, timings) in SCANS.iter().zip(&mut timings) {
            let run = time_scan(arguments, &theirs, scan).await;
            let our_timing = timings[0].as_ref().expect("Marigraph was measured first");
            differences.extend(
                our_timing
                    .answer
                    .difference(&run.answer, true)
                    .map(|difference| format!("- {}: {difference}", scan.name)),
            );
            timings.push(Some(run));
        }
        names.push("PostgreSQL 15");
    }
    if arguments.embedded {
        let texts = |dialect| SCANS.iter().map(|scan| (scan.name, vec![scan.sql(dialect); 6])).collect();
        for (name, mut engine_timings) in embedded::time_queries(texts, 1, arguments, report).await {
            names.push(name);
            for (scan, timings) in SCANS.iter().zip(&mut timings) {
                let run = engine_timings.remove(scan.name);
                timings.push(run.map(|run| ScanTiming { median: run.median, cpu: None, answer: run.first }));
            }
        }
    }

    let cores = if is_pinned { "one core" } else { "all cores, since `taskset` is not available," };
    let rows = format_count((arguments.hosts * arguments.ticks()) as f64);
    report.line(&format!("{rows} rows; our server on {cores}, peers with one thread.\n"));
    print(report, arguments, &names, &timings);
    for difference in &differences {
        report.line(difference);
    }
    differences.is_empty()
}

/// Pins a process and all its threads to one core. Returns whether that succeeded.
pub(super) fn pin_to_core(pid: u32) -> bool {
    let done = Command::new("taskset").args(["-a", "-c", "-p", "0", &pid.to_string()]).output();
    done.is_ok_and(|done| done.status.success())
}

/// Repeats a query for `--seconds`, after one warm-up run and three more that fill the plan cache.
async fn time_scan(arguments: &Arguments, subject: &BenchSubject, scan: &Scan) -> ScanTiming {
    let is_marigraph = subject.dialect == Dialect::Marigraph;
    if let Some(setting) = scan.off.filter(|_| is_marigraph) {
        subject.run(&format!("SET {setting} = off")).await;
    }
    let sql = scan.sql(subject.dialect);
    let answer = QueryResult::from_messages(&run_once(subject, &sql).await);
    for _ in 0..if is_marigraph { 3 } else { 0 } {
        run_once(subject, &sql).await;
    }
    let most = Duration::from_secs(arguments.seconds as u64);
    let started = Instant::now();
    let cpu = cpu::seconds(subject.pid);
    let mut times = Vec::new();
    while times.is_empty() || (started.elapsed() < most && times.len() < RUNS_MAX) {
        let start = Instant::now();
        run_once(subject, &sql).await;
        times.push(start.elapsed().as_secs_f64() * 1e3);
    }
    let cpu = (cpu::seconds(subject.pid) - cpu) * 1e3 / times.len() as f64;
    if let Some(setting) = scan.off.filter(|_| is_marigraph) {
        subject.run(&format!("RESET {setting}")).await;
    }
    times.sort_by(f64::total_cmp);
    ScanTiming { median: times[times.len() / 2], cpu: Some(cpu), answer }
}

async fn run_once(subject: &BenchSubject, sql: &str) -> Vec<tokio_postgres::SimpleQueryMessage> {
    subject.client().simple_query(sql).await.unwrap_or_else(|error| panic!("{}: {sql}: {error:?}", subject.name))
}

fn print(report: &mut Report, arguments: &Arguments, names: &[&str], taken: &[Vec<Option<ScanTiming>>]) {
    let mut head = ["median ms", "ours", "CPU ms of the server", "rows/s", "rows/CPU s"].map(str::to_owned).to_vec();
    for name in names {
        head.extend([(*name).to_owned(), "ratio".to_owned()]);
    }
    let mut rows = Vec::new();
    for (scan, taken) in SCANS.iter().zip(taken) {
        let our_timing = taken[0].as_ref().expect("Marigraph was measured");
        let cpu = our_timing.cpu.unwrap_or(f64::NAN);
        let rate = |ms: f64| format_count(scan.rows(arguments) as f64 * 1e3 / ms.max(1e-3));
        let mut row = vec![scan.name.to_owned(), format!("{:.3}", our_timing.median), format!("{cpu:.3}")];
        row.extend([rate(our_timing.median), rate(cpu)]);
        for peer in &taken[1..] {
            match peer {
                Some(peer) => {
                    row.extend([format!("{:.3}", peer.median), format!("{:.1}", peer.median / our_timing.median)]);
                }
                None => row.extend(["–".to_owned(), "–".to_owned()]),
            }
        }
        rows.push(row);
    }
    report.table(&head.iter().map(String::as_str).collect::<Vec<_>>(), &rows);
}
