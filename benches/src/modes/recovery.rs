//! Measures crash recovery. Loads data without flushing, kills the server with kill -9, and times the WAL replay until
//! the server accepts connections and has counted all rows.

use std::time::Instant;

use crate::arguments::Arguments;
use crate::cpu;
use crate::http::HttpClient;
use crate::load::Loader;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, MarigraphServer};

/// Settings under which the server flushes only if the WAL grows too long.
const SETTINGS: [&str; 3] = ["memtable_bytes=2147483648", "flush_rows=1000000000000", "flush_interval_ms=86400000"];

/// Runs the mode and prints its table.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let settings = SETTINGS.map(str::to_owned);
    let options = format!("{} BUFFER 16384", arguments.database_options());
    let mut rows = Vec::new();
    for form in &arguments.forms {
        let mut ours = MarigraphServer::start_with(arguments, &options, &settings).await;
        let subject = ours.connect("ours", arguments.clients[0]).await;
        let source = arguments.shape.source(arguments.hosts);
        let tables: Vec<&str> = source.tables().iter().map(|table| table.name).collect();
        let mut lane = Loader::new(&subject, source, *form, arguments.batch_rows(*form), arguments.ticks()).await;
        while lane.step().await {}
        let loaded = lane.load.rows;
        let before = count_rows(&subject, &tables).await;
        let wal_bytes = metric(&ours, "wal_written_bytes").await;
        let flushes = metric(&ours, "storage_flushes_total").await;
        drop(lane);
        drop(subject);

        ours.server.kill();
        let start = Instant::now();
        ours.restart().await;
        let ready = start.elapsed().as_secs_f64();
        let subject = ours.connect("ours", 1).await;
        let after = count_rows(&subject, &tables).await;
        let answered = start.elapsed().as_secs_f64();
        let cpu_seconds = cpu::seconds(ours.server.pid());
        assert_eq!((before, after), (loaded, loaded), "every row that was acknowledged is there after kill -9");

        let gib = wal_bytes / f64::from(1 << 30);
        rows.push(vec![
            form.name().to_owned(),
            format_count(loaded as f64),
            format!("{gib:.3}"),
            format!("{flushes:.0}"),
            format!("{ready:.2}"),
            format!("{answered:.2}"),
            format!("{cpu_seconds:.2}"),
            format!("{:.1}", answered / gib),
            format_count(loaded as f64 / answered),
        ]);
    }

    report.line("If part of the WAL was flushed before the kill, only the rest is replayed.\n");
    let head = [
        "form",
        "rows",
        "GiB of log",
        "flushes before",
        "s until it takes connections",
        "s until all rows are counted",
        "CPU s",
        "s per GiB",
        "rows/s",
    ];
    report.table(&head, &rows);
}

async fn count_rows(subject: &BenchSubject, tables: &[&str]) -> usize {
    let mut all = 0;
    for table in tables {
        all += subject.query_number(&format!("SELECT count(*) FROM {table}")).await as usize;
    }
    all
}

/// Returns a metric from /metrics, summed over its labels, or 0 if it is absent.
pub(crate) async fn metric(ours: &MarigraphServer, name: &str) -> f64 {
    let http = HttpClient::new(ours.server.http_port);
    let body = http.request("GET", "/metrics", b"").await.expect("the server serves /metrics");
    let text = String::from_utf8_lossy(&body).into_owned();
    let parse_value = |line: &str| {
        let (head, value) = line.rsplit_once(' ')?;
        (head.split('{').next() == Some(name)).then(|| value.parse::<f64>().ok())?
    };
    text.lines().filter_map(parse_value).fold(0.0, |sum, value| sum + value)
}
