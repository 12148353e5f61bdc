//! Measures what a stream costs ingest, how soon it shows a new row, and the work for a late row and for a long
//! history.

use std::time::{Duration, Instant};

use tests::MemorySampler;

use super::recovery::metric;
use crate::arguments::Arguments;
use crate::load::{Loader, load_in_turns};
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, MarigraphServer};
use crate::shapes::Shape;

const MEMORY_MIB: u64 = 256;
const START_S: usize = 1_451_606_400;
const ROWS_PER_DAY: usize = 720;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the mode. It panics if a result is wrong.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    measure_ingest(arguments, report).await;
    measure_rollup(arguments, report).await;
}

/// Loads two servers in turns. One has a paused stream, which records changes but computes nothing.
async fn measure_ingest(arguments: &Arguments, report: &mut Report) {
    let mut rows = Vec::new();
    for form in &arguments.forms {
        let mut servers = Vec::new();
        let mut lanes = Vec::new();
        for name in ["plain", "watched"] {
            let server = MarigraphServer::start(arguments, &arguments.database_options()).await;
            servers.push((server.connect(name, 1).await, server));
        }
        for (subject, _) in &servers {
            lanes.push(
                Loader::new(
                    subject,
                    Shape::Cpu.source(arguments.hosts),
                    *form,
                    arguments.batch_rows(*form),
                    arguments.ticks(),
                )
                .await,
            );
        }
        let create =
            "CREATE STREAM s INTO r AS SELECT _wstart, avg(usage_user) FROM cpu PARTITION BY tbname INTERVAL(1m)";
        servers[1].0.run(&format!("{create}; PAUSE STREAM s")).await;
        load_in_turns(&mut lanes).await;
        let [plain, watched] = [0, 1].map(|at| lanes[at].load.cpu_rate());
        rows.push(vec![
            form.name().to_owned(),
            format_count(plain),
            format_count(watched),
            format!("{:.3}", watched / plain),
        ]);
    }
    report.table(&["rows/CPU s", "no stream", "one stream", "ratio"], &rows);
}

async fn measure_rollup(arguments: &Arguments, report: &mut Report) {
    let server =
        MarigraphServer::start_with(arguments, &arguments.database_options(), &[format!("memory={MEMORY_MIB}MiB")])
            .await;
    let subject = server.connect("ours", 1).await;
    let devices = arguments.hosts.div_ceil(100);
    subject.run("CREATE STABLE readings (ts timestamp, v int) TAGS (device int)").await;
    let daily_rows = devices * ROWS_PER_DAY;
    for day in 0..arguments.days {
        let row = format!(
            "'d' || n % {devices}, to_timestamp({} + n / {devices} * 120), 1, n % {devices}",
            START_S + day * 86_400
        );
        let numbers = format!("generate_series(0, {daily_rows} - 1) AS g (n)");
        subject.run(&format!("INSERT INTO readings (tbname, ts, v, device) SELECT {row} FROM {numbers}")).await;
    }
    subject.flush_and_compact().await;

    let memory = MemorySampler::start(subject.pid);
    let started = Instant::now();
    let query = "SELECT tbname, time_bucket('10 minutes', ts) AS bucket, sum(v) AS total FROM readings GROUP BY 1, 2";
    subject.run(&format!("CREATE MATERIALIZED VIEW rollup WITH (continuous) AS {query}")).await;
    let seconds = started.elapsed().as_secs_f64();
    let peak_mib = memory.take_peak() >> 20;
    let source_rows = (daily_rows * arguments.days) as f64;
    assert_eq!(subject.query_number("SELECT sum(total) FROM rollup").await, source_rows);

    // A device has a row every two minutes, and so five in each window.
    let windows = wait_for_results(&server, source_rows / 5.0).await;
    subject.run(&format!("INSERT INTO d0 VALUES ({}, 1)", (START_S + arguments.days * 43_200) * 1000 + 1)).await;
    subject.run("REFRESH MATERIALIZED VIEW rollup").await;
    let recomputed = wait_for_results(&server, windows + 1.0).await - windows;
    let delays = measure_delays(&subject, arguments.instances).await;

    let figures = [
        ("rows of history", format_count(source_rows)),
        ("windows computed", format_count(windows)),
        ("seconds to fill them", format!("{seconds:.1}")),
        ("peak memory, MiB", format!("{peak_mib} of {MEMORY_MIB}")),
        ("windows computed for one late row", format_count(recomputed)),
        ("delay of a new row, median s", format!("{:.2}", delays[delays.len() / 2])),
        ("delay of a new row, longest s", format!("{:.2}", delays[delays.len() - 1])),
    ];
    report.table(&["continuous view", "result"], &figures.map(|(name, value)| vec![name.to_owned(), value]));
}

/// Waits until the server has published at least this number of computed results, and returns the number.
async fn wait_for_results(server: &MarigraphServer, least: f64) -> f64 {
    let started = Instant::now();
    loop {
        let results = metric(server, "marigraph_stream_results_total").await;
        if results >= least {
            return results;
        }
        assert!(started.elapsed() < TIMEOUT, "only {results} of {least} results");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the sorted seconds until a new row shows. Each is written just after a round, which is the worst moment.
async fn measure_delays(subject: &BenchSubject, count: usize) -> Vec<f64> {
    let mut delays = Vec::new();
    for total in 1..=count {
        let started = Instant::now();
        subject.run("INSERT INTO d0 VALUES (now, 1)").await;
        while subject.query_number("SELECT coalesce(sum(total), 0) FROM rollup WHERE bucket > now() - 1d").await
            < total as f64
        {
            assert!(started.elapsed() < TIMEOUT, "the new row does not show");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        delays.push(started.elapsed().as_secs_f64());
    }
    delays.sort_by(f64::total_cmp);
    delays
}
