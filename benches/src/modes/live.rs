//! Measures queries in the states of a running server: with unflushed and late rows, and while rows arrive.

use crate::arguments::Arguments;
use crate::cpu;
use crate::report::Report;
use crate::servers::{BenchSubject, DATABASE, MarigraphServer};

pub(super) const START_SECONDS: usize = 1_767_225_600;
const PANEL_SECONDS: usize = 90 * 86_400;
const PANEL_DEVICES: usize = 100;

pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    super::metrics::run(arguments, report).await;
    let server = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let subject = server.connect("ours", 1).await;
    report
        .table(&["the latest rows", "CPU ms", "flushed in order", "ratio"], &measure_latest(&subject, arguments).await);
    report.table(&["90 days", "refresh, CPU ms", "first run", "ratio"], &measure_refresh(&subject, arguments).await);
}

pub(super) fn format_ratio(name: &str, ours: f64, peer: f64) -> Vec<String> {
    [name.to_owned()].into_iter().chain([ours, peer, peer / ours].map(|figure| format!("{figure:.2}"))).collect()
}

async fn measure_latest(subject: &BenchSubject, arguments: &Arguments) -> Vec<Vec<String>> {
    let devices = arguments.hosts.div_ceil(5);
    let flush = format!("FLUSH DATABASE {DATABASE}");
    let list = |item: fn(usize) -> String| (0..10).map(item).collect::<Vec<_>>().join(", ");
    let names = list(|at| format!("v{at}"));
    let values = list(|at| format!("(s * d + {at}) % 100"));
    subject
        .run(&format!("CREATE STABLE hosts (ts timestamp, {}) TAGS (device int)", list(|at| format!("v{at} int"))))
        .await;

    let insert = async |steps: std::ops::Range<usize>| {
        for step in steps {
            subject
                .run(&format!(
                    "INSERT INTO hosts (tbname, device, ts, {names}) SELECT 'h' || d, d, \
                     to_timestamp({START_SECONDS} + s * 10), {values} FROM generate_series(1, {devices}) AS g (d), \
                     (SELECT {step} AS s) AS step"
                ))
                .await;
        }
    };
    let measure = async || {
        cpu::measure_ms(subject.pid, arguments.instances, async || {
            subject.run("SELECT last_row(*) FROM hosts PARTITION BY tbname").await
        })
        .await
    };

    insert(0..200).await;
    subject.flush_and_compact().await;
    let flushed = measure().await;
    insert(200..260).await;
    let unflushed = measure().await;

    // Write steps out of order and one step again, so that the runs overlap.
    for steps in [261..262, 260..261] {
        insert(steps).await;
        subject.run(&flush).await;
    }
    insert(100..101).await;
    insert(262..400).await;
    subject.run(&flush).await;

    vec![
        format_ratio("60 unflushed rows each", unflushed, flushed),
        format_ratio("late rows", measure().await, flushed),
    ]
}

async fn measure_refresh(subject: &BenchSubject, arguments: &Arguments) -> Vec<Vec<String>> {
    let interval = (PANEL_SECONDS * PANEL_DEVICES / arguments.rows).max(1);
    let mut now = START_SECONDS + PANEL_SECONDS;
    let mut rows = Vec::new();
    subject.run("CREATE STABLE fleet (ts timestamp, v double) TAGS (site int)").await;
    for device in 0..PANEL_DEVICES {
        subject.run(&format!("CREATE TABLE f{device} USING fleet TAGS ({})", device % 5)).await;
        subject
            .run(&format!(
                "INSERT INTO f{device} SELECT to_timestamp(s), floor(random() * 1000) / 10 FROM \
                 generate_series({START_SECONDS}, {now}, {interval}) AS g (s)"
            ))
            .await;
    }
    subject.flush_and_compact().await;
    subject.run("SET aggregate_cache = on").await;

    for (name, keys) in [("all devices", "1"), ("by a tag", "1, site")] {
        let panel = |now: usize, window: usize| {
            format!(
                "SELECT floor(extract(epoch from ts) / {window}) * {window}, avg(v) FROM fleet \
             WHERE ts BETWEEN to_timestamp({}) AND to_timestamp({now}) GROUP BY {keys} ORDER BY 1",
                now - PANEL_SECONDS
            )
        };

        // Each length of a window has its own states.
        let mut window = 7200;
        let first = cpu::measure_ms(subject.pid, arguments.instances, async || {
            window += 1;
            subject.run(&panel(now, window)).await;
        })
        .await;

        let refresh = cpu::measure_ms(subject.pid, arguments.instances, async || {
            now += interval;
            let values: String =
                (0..PANEL_DEVICES).map(|device| format!(" f{device} VALUES ({now}000, 1.5)")).collect();
            subject.run(&format!("INSERT INTO{values}")).await;
            subject.run(&panel(now, 7200)).await;
        })
        .await;
        rows.push(format_ratio(name, refresh, first));
    }
    rows
}
