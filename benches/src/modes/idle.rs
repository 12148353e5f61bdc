//! The CPU time of idle vgroups, the first write after a pause, and a failover after a pause.

use std::path::Path;
use std::time::{Duration, Instant};

use tests::Options;
use tokio::time::sleep;

use super::dnodes::Cluster;
use crate::arguments::Arguments;
use crate::cpu;
use crate::report::Report;
use crate::servers::BenchSubject;

/// With this many tables for each vgroup, a write to all tables almost certainly reaches every vgroup.
const TABLES_PER_VGROUP: usize = 12;

/// A write that has not succeeded after this time ends the benchmark.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Measures one dnode without replicas and three dnodes with three, for this build and for that of `--against`.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let mut rows = Vec::new();
    for replicas in [1, 3] {
        rows.push(measure(arguments, replicas, None).await);
        if let Some(binary) = &arguments.against {
            rows.push(measure(arguments, replicas, Some(binary)).await);
        }
    }
    report.line(&format!(
        "{} vgroups, with pauses of {} s. CPU is that of the busiest dnode. Each write is one \
         INSERT into all vgroups.\n",
        arguments.vgroups, arguments.seconds
    ));
    report
        .table(&["build", "replicas", "idle CPU", "first write, ms", "next write, ms", "kill -9 to write, ms"], &rows);
}

/// Measures an idle cluster with this number of replicas, and returns its row of the report table.
async fn measure(arguments: &Arguments, replicas: usize, binary: Option<&Path>) -> Vec<String> {
    let options = || Options { binary: binary.map(Path::to_owned), ..Options::default() };
    let mut cluster = Cluster::start(arguments, replicas, options).await;
    cluster.create_database(arguments, replicas, arguments.vgroups).await;
    let subject = cluster.connect().await;
    subject.run("CREATE STABLE idle (ts TIMESTAMP, v INT) TAGS (device INT)").await;
    let tables =
        (0..arguments.vgroups * TABLES_PER_VGROUP).map(|n| format!("t{n} USING idle TAGS ({n}) VALUES (now, 1)"));
    let insert = format!("INSERT INTO {}", tables.collect::<Vec<_>>().join(" "));
    time_write(&subject, &insert, Instant::now()).await;

    let pause = Duration::from_secs(arguments.seconds as u64);
    sleep(pause).await;
    let cpu_seconds = || cluster.servers.iter().map(|server| cpu::seconds(server.pid())).collect::<Vec<_>>();
    let before = cpu_seconds();
    let started = Instant::now();
    sleep(pause).await;
    let busiest = cpu_seconds().iter().zip(before).map(|(after, before)| after - before).fold(0.0, f64::max);
    let mut row = vec![
        if binary.is_some() { "the other build" } else { "this build" }.to_owned(),
        replicas.to_string(),
        format!("{:.1} %", 100.0 * busiest / started.elapsed().as_secs_f64()),
        time_write(&subject, &insert, Instant::now()).await,
        time_write(&subject, &insert, Instant::now()).await,
    ];
    if let [_, .., last] = &mut cluster.servers[..] {
        sleep(pause).await;
        let killed = Instant::now();
        last.kill();
        row.push(time_write(&subject, &insert, killed).await);
    } else {
        row.push("-".to_owned());
    }
    row
}

/// Repeats a write until it succeeds. Returns the milliseconds since `started` as a cell of the table.
async fn time_write(subject: &BenchSubject, insert: &str, started: Instant) -> String {
    while let Err(error) = subject.client().batch_execute(insert).await {
        assert!(started.elapsed() < WRITE_TIMEOUT, "the write keeps failing: {error:?}");
        sleep(RETRY_PAUSE).await;
    }
    started.elapsed().as_millis().to_string()
}
