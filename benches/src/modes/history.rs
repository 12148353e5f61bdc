//! Measures how query time grows with the days of history that are stored.

use crate::arguments::Arguments;
use crate::data::{HOUR_MS, START_MS, time_text};
use crate::queries::one;
use crate::report::Report;
use crate::servers::{Ours, Subject};

/// A device reports every ten minutes.
const ROWS_PER_DAY: i64 = 144;
/// The servers take this many turns with each query, so that a change in the machine's speed affects all of them.
const TURNS: usize = 5;

/// Returns false if a server does not count the rows that it was sent.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let options = format!("DURATION 1d {}", arguments.database());
    let (mut servers, mut is_complete) = (Vec::new(), true);
    for days in &arguments.steps {
        let server = Ours::start_with(arguments, &options, &["memory=512MiB".to_owned()]).await;
        let subject = server.subject(&format!("{days} days"), 1).await;
        load_history(&subject, arguments.hosts, *days).await;
        let sent = (arguments.hosts as i64 * days + 1) * ROWS_PER_DAY;
        is_complete &= subject.number("SELECT count(*) FROM readings").await == sent as f64;
        servers.push((server, subject));
    }
    let mut rows = Vec::new();
    for (name, sql) in list_queries() {
        let texts = vec![sql; arguments.instances + 1];
        let mut turns = vec![Vec::new(); servers.len()];
        for _ in 0..TURNS {
            for ((_, subject), times) in servers.iter().zip(&mut turns) {
                times.push(one(subject, &texts).await.median);
            }
        }
        let medians: Vec<f64> =
            turns.iter_mut().map(|times| *times.select_nth_unstable_by(TURNS / 2, f64::total_cmp).1).collect();
        let mut row = vec![name.to_owned()];
        row.extend(medians.iter().map(|median| format!("{median:.2}")));
        row.push(format!("{:.1}", medians[medians.len() - 1] / medians[0]));
        rows.push(row);
    }
    let mut head = vec!["query, median ms"];
    head.extend(servers.iter().map(|(_, subject)| subject.name.as_str()).chain(["last / first"]));
    report.table(&head, &rows);
    if !is_complete {
        report.line("- count(*) differs from the number of rows that were sent");
    }
    is_complete
}

/// Loads the devices `d1` to `dN` day by day. The device `d0` reports only on the first day.
pub(super) async fn load_history(subject: &Subject, devices: usize, days: i64) {
    let each_column = |text: fn(usize) -> String| (0..10).map(text).collect::<Vec<_>>().join(", ");
    let columns = each_column(|n| format!("v{n} INT"));
    subject.run(&format!("CREATE STABLE readings (ts TIMESTAMP, {columns}) TAGS (device INT)")).await;
    let (names, values) = (each_column(|n| format!("v{n}")), each_column(|n| format!("(n * 7 + d + {n}) % 100")));
    for day in 0..days {
        let (start, first_device) = (time_text(START_MS), day.min(1));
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
    let hour = format!("ts >= '{}' AND ts < '{}'", time_text(START_MS + HOUR_MS), time_text(START_MS + 2 * HOUR_MS));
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
