//! Measures how the time of queries and of maintenance grows with the days of history that are stored.

use std::ops::Range;
use std::time::Instant;

use tests::MemorySampler;

use crate::arguments::Arguments;
use crate::data::{HOUR_MS, START_MS, format_time};
use crate::queries::run_in_turns;
use crate::report::Report;
use crate::servers::{BenchSubject, MarigraphServer};

/// A device reports every ten minutes.
const ROWS_PER_DAY: i64 = 144;
/// The servers take this many turns with each query.
const TURNS: usize = 5;

/// Runs the mode. Returns false if a server's row count differs from the number of rows that were loaded.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let options = format!("DURATION 1d {}", arguments.database_options());
    let mut stores = Vec::new();
    let mut servers = Vec::new();
    let mut subjects = Vec::new();
    let mut samplers = Vec::new();
    for days in &arguments.steps {
        let store = tempfile::tempdir().expect("a temporary folder can be made");
        let settings = ["memory=512MiB".to_owned(), format!("backup_dir={}", store.path().display())];
        let server = MarigraphServer::start_with(arguments, &options, &settings).await;
        let subject = server.connect(&format!("{days} days"), 1).await;
        samplers.push(MemorySampler::start(subject.pid));
        load_history(&subject, arguments.hosts, *days).await;
        stores.push(store);
        servers.push(server);
        subjects.push(subject);
    }

    let mut rows = Vec::new();
    for (name, sql) in list_queries() {
        let runs = run_in_turns(&subjects, &sql, arguments.instances, TURNS).await;
        rows.push(format_row(name, runs.iter().map(|run| run.median)));
    }
    rows.push(format_row(
        "peak memory so far, MiB",
        samplers.into_iter().map(|sampler| (sampler.take_peak() >> 20) as f64),
    ));

    // The operations change the data, so they are timed after the queries.
    let mut operations = Vec::new();
    let mut is_complete = true;
    for (server, days) in servers.iter_mut().zip(&arguments.steps) {
        operations.push(time_operations(server, arguments.hosts, *days).await);
        let sent = (arguments.hosts as i64 * (days + 1) + 1) * ROWS_PER_DAY;
        is_complete &=
            server.connect("ours", 1).await.query_number("SELECT count(*) FROM readings").await == sent as f64;
    }
    for (at, (name, _)) in operations[0].iter().enumerate() {
        rows.push(format_row(name, operations.iter().map(|times| times[at].1)));
    }

    let mut head = vec!["ms"];
    head.extend(subjects.iter().map(|subject| subject.name.as_str()).chain(["last / first"]));
    report.table(&head, &rows);
    if !is_complete {
        report.line("- count(*) differs from the number of rows that were sent");
    }
    is_complete
}

fn format_row(name: &str, values: impl Iterator<Item = f64>) -> Vec<String> {
    let values: Vec<f64> = values.collect();
    let mut row = vec![name.to_owned()];
    row.extend(values.iter().map(|value| format!("{value:.2}")));
    row.push(format!("{:.1}", values[values.len() - 1] / values[0]));
    row
}

/// Runs each of an operator's routine steps once. Returns their names and milliseconds.
async fn time_operations(server: &mut MarigraphServer, devices: usize, days: i64) -> Vec<(&'static str, f64)> {
    let subject = server.connect("ours", 1).await;
    let mut times = Vec::new();
    let mut start = Instant::now();
    let mut record = |name| {
        times.push((name, start.elapsed().as_secs_f64() * 1e3));
        start = Instant::now();
    };
    subject.run("COMPACT DATABASE bench").await;
    record("compaction of all days");
    subject.run("BACKUP DATABASE bench TO ''").await;
    record("backup of all days");
    load_days(&subject, devices, days..days + 1).await;
    record("load and flush of another day");
    subject.run("COMPACT DATABASE bench").await;
    record("compaction of that day");
    subject.run("BACKUP DATABASE bench TO ''").await;
    record("backup of that day");
    server.server.kill();
    server.restart().await;
    let subject = server.connect("ours", 1).await;
    subject.query_number("SELECT last(v0) FROM d1").await;
    record("restart after kill -9");
    let vgroups = "FROM information_schema.ins_vgroups WHERE db_name = 'bench'";
    let vgroup = subject.query_number(&format!("SELECT min(vgroup_id) {vgroups}")).await;
    subject.run(&format!("SPLIT VGROUP {vgroup}")).await;
    tests::wait_for(subject.client(), &format!("SELECT count(*) {vgroups} AND vgroup_id = {vgroup}"), 0).await;
    record("split of a vgroup");
    times
}

fn list_columns(text: fn(usize) -> String) -> String {
    (0..10).map(text).collect::<Vec<_>>().join(", ")
}

/// Creates the super table `readings` and loads its first days.
pub(super) async fn load_history(subject: &BenchSubject, devices: usize, days: i64) {
    let columns = list_columns(|n| format!("v{n} INT"));
    subject.run(&format!("CREATE STABLE readings (ts TIMESTAMP, {columns}) TAGS (device INT)")).await;
    load_days(subject, devices, 0..days).await;
}

/// Loads the devices `d1` to `dN` day by day. The device `d0` reports only on the first day.
async fn load_days(subject: &BenchSubject, devices: usize, days: Range<i64>) {
    let names = list_columns(|n| format!("v{n}"));
    let values = list_columns(|n| format!("(n * 7 + d + {n}) % 100"));
    for day in days {
        let start = format_time(START_MS);
        let first_device = day.min(1);
        let insert = format!(
            "INSERT INTO readings (tbname, device, ts, {names}) SELECT name, d, ts, {values} \
             FROM (SELECT d, 'd' || d AS name FROM generate_series({first_device}, {devices}) a(d)) devices, \
             (SELECT n, timestamptz '{start}' + (n + {day} * {ROWS_PER_DAY}) * interval '10 minutes' AS ts \
             FROM generate_series(0, {}) b(n)) times",
            ROWS_PER_DAY - 1
        );
        subject.run(&insert).await;
    }
    subject.run("FLUSH DATABASE bench").await;
}

fn list_queries() -> [(&'static str, String); 8] {
    let hour =
        format!("ts >= '{}' AND ts < '{}'", format_time(START_MS + HOUR_MS), format_time(START_MS + 2 * HOUR_MS));
    [
        ("last value of a device", "SELECT last(v0) FROM d1"),
        ("last value of a silent device", "SELECT last(v0) FROM d0"),
        ("newest ten rows of a device", "SELECT * FROM d1 ORDER BY ts DESC LIMIT 10"),
        ("one hour of a device", &format!("SELECT * FROM d1 WHERE {hour}")),
        ("last row of every device", "SELECT tbname, last_row(v0) FROM readings GROUP BY tbname"),
        ("count of all rows", "SELECT count(*) FROM readings"),
        ("sum of all rows", "SELECT sum(v0) FROM readings"),
        ("sum with a condition", "SELECT sum(v0) FROM readings WHERE v1 < 50"),
    ]
    .map(|(name, sql)| (name, sql.to_owned()))
}
