//! Measures the same number of rows over few and over many series, using TDengine's meters. There is one server for
//! each series count, and they are loaded in turns. Creating the child tables is timed separately.

mod text_tags;

use std::time::Instant;

use super::{format_percent, format_rates};
use crate::arguments::Arguments;
use crate::load::{Loader, load_in_turns};
use crate::report::{Report, format_count};
use crate::servers::{MarigraphServer, Peer};
use crate::shapes::Shape;

/// Runs the mode and prints its tables. The first needs something to compare, and the second has no peer.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    if arguments.series.len() > 1 || arguments.against.is_some() {
        measure_ingest(arguments, report).await;
    }
    if arguments.against.is_none() {
        text_tags::run(arguments, report).await;
    }
}

async fn measure_ingest(arguments: &Arguments, report: &mut Report) {
    let form = *arguments.forms.last().expect("there is a form");
    let clients = arguments.clients[0];
    let mut servers = Vec::new();
    let mut subjects = Vec::new();
    for series in &arguments.series {
        let server = MarigraphServer::start(arguments, &arguments.database_options()).await;
        subjects.push(server.connect(&format_count(*series as f64), clients).await);
        servers.push(server);
    }
    let mut counts = arguments.series.clone();
    if arguments.against.is_some()
        && let Some(Peer::Build(other)) = Peer::start(arguments, &arguments.database_options()).await
    {
        subjects.push(other.connect("the last on the other build", clients).await);
        servers.push(other);
        counts.extend(arguments.series.last());
    }

    // Creating a loader creates its tables, which is timed apart from the rows.
    let mut lanes = Vec::new();
    let mut creation_rates = Vec::new();
    for (subject, series) in subjects.iter().zip(&counts) {
        let start = Instant::now();
        let source = Shape::Meters.source(*series);
        let ticks = (arguments.rows / series).max(1);
        lanes.push(Loader::new(subject, source, form, arguments.batch_rows(form), ticks).await);
        creation_rates.push(*series as f64 / start.elapsed().as_secs_f64());
        eprintln!("{} series created", subject.name);
    }
    load_in_turns(&mut lanes).await;

    // The other loads are reported relative to the first.
    let base_rate = lanes[0].load.rate();
    let base_cpu = lanes[0].load.cpu_rate();
    let mut rows = Vec::new();
    for (((lane, subject), server), creation_rate) in lanes.iter().zip(&subjects).zip(&servers).zip(creation_rates) {
        let load = lane.load;
        let memory = server.server.resident_bytes() >> 20;
        let start = Instant::now();
        subject.flush_and_compact().await;
        let compaction_seconds = start.elapsed().as_secs_f64();
        let counted = subject.query_number("SELECT count(*) FROM meters").await;
        assert_eq!(counted as usize, load.rows, "{} series: every row is there", subject.name);
        let mut row = vec![subject.name.clone(), format_count(creation_rate), format_count(load.rows as f64)];
        row.extend(format_rates(&load));
        row.extend([format_percent(load.rate(), base_rate), format_percent(load.cpu_rate(), base_cpu)]);
        row.extend([memory.to_string(), format!("{compaction_seconds:.1}")]);
        row.push(format!("{:.1}", server.data_bytes() as f64 / load.rows.max(1) as f64));
        rows.push(row);
    }

    report.line(&format!("{}, {clients} clients, {} rows at a time.\n", form.name(), arguments.batch_rows(form)));
    let head = [
        "series",
        "tables created/s",
        "rows",
        "rows/s",
        "rows/CPU s",
        "rate vs. first",
        "CPU rate vs. first",
        "MiB of memory",
        "s of flush and compaction",
        "bytes/row",
    ];
    report.table(&head, &rows);
}
