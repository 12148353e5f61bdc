//! The longest waits of a writer and a reader while a vgroup with three replicas and many tables is split.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tests::Options;
use tokio::time::sleep;

use super::dnodes::Cluster;
use crate::arguments::Arguments;
use crate::data::START_MS;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, DATABASE};

const TABLES_PER_INSERT: usize = 10_000;
/// The pause between two statements of a client.
const PAUSE: Duration = Duration::from_millis(10);
/// A split that has not finished after this time ends the benchmark.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the mode. It panics if a statement fails or a row is lost.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let mut rows = Vec::new();
    for tables in &arguments.series {
        rows.push(measure(arguments, *tables).await);
    }
    report.table(&["tables", "split, s", "longest write, s", "longest read, s"], &rows);
}

async fn measure(arguments: &Arguments, tables: usize) -> Vec<String> {
    let cluster = Cluster::start(arguments, 3, Options::default).await;
    cluster.create_database(arguments, 3, 1).await;
    let admin = cluster.connect().await;
    let writer = cluster.connect().await;
    let reader = cluster.connect().await;
    load_tables(&admin, tables).await;
    let is_done = Cell::new(false);
    let split = async {
        let duration = time_split(&admin).await;
        // The first statements on the new vgroups count too.
        sleep(Duration::from_secs(arguments.seconds as u64)).await;
        is_done.set(true);
        duration
    };
    let (duration, (writes, longest_write), (_, longest_read)) = tokio::join!(
        split,
        repeat_statement(&writer, &is_done, |n| format!(
            "INSERT INTO d{} VALUES ({}, 1)",
            n % tables,
            START_MS + 1 + n as i64
        )),
        repeat_statement(&reader, &is_done, |n| format!("SELECT last(v) FROM d{}", n % tables)),
    );
    assert_eq!(admin.query_number("SELECT count(*) FROM readings").await as usize, tables + writes);
    let times = [duration, longest_write, longest_read].map(|time| format!("{:.2}", time.as_secs_f64()));
    std::iter::once(format_count(tables as f64)).chain(times).collect()
}

/// Creates the child tables, each with one row at [`START_MS`].
async fn load_tables(subject: &BenchSubject, tables: usize) {
    subject.run("CREATE STABLE readings (ts TIMESTAMP, v INT) TAGS (device INT)").await;
    for first in (0..tables).step_by(TABLES_PER_INSERT) {
        let last = tables.min(first + TABLES_PER_INSERT) - 1;
        let rows =
            format!("SELECT 'd' || n, {START_MS}::timestamp, 1, n FROM generate_series({first}, {last}) AS g (n)");
        subject.run(&format!("INSERT INTO readings (tbname, ts, v, device) {rows}")).await;
    }
    subject.run(&format!("FLUSH DATABASE {DATABASE}")).await;
}

/// Splits the only vgroup, and returns the time until it is replaced.
async fn time_split(subject: &BenchSubject) -> Duration {
    let first_vgroup =
        format!("SELECT min(vgroup_id) FROM information_schema.ins_vgroups WHERE db_name = '{DATABASE}'");
    let vgroup = subject.query_number(&first_vgroup).await;
    let started = Instant::now();
    subject.run(&format!("SPLIT VGROUP {vgroup}")).await;
    while subject.query_number(&first_vgroup).await <= vgroup {
        assert!(started.elapsed() < SPLIT_TIMEOUT, "the split does not finish");
        sleep(PAUSE).await;
    }
    started.elapsed()
}

/// Runs numbered statements until `is_done` is set. Returns their count and the time of the slowest.
async fn repeat_statement(
    subject: &BenchSubject,
    is_done: &Cell<bool>,
    statement: impl Fn(usize) -> String,
) -> (usize, Duration) {
    let mut count = 0;
    let mut longest = Duration::ZERO;
    while !is_done.get() {
        let started = Instant::now();
        subject.run(&statement(count)).await;
        (count, longest) = (count + 1, longest.max(started.elapsed()));
        sleep(PAUSE).await;
    }
    (count, longest)
}
