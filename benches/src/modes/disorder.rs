//! Measures the cost of late rows: 0, 5 or 30 percent of the rows arrive at random, up to an hour late. There is one
//! server for each share, and they are loaded in turns. The CPU time of a final flush and compaction is counted too.

use super::format_rates;
use crate::arguments::Arguments;
use crate::cpu;
use crate::load::{Loader, load_in_turns};
use crate::report::Report;
use crate::servers::MarigraphServer;
use crate::shapes::Disorder;

/// Runs the mode and prints its table.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let form = *arguments.forms.last().expect("there is a form");
    let clients = arguments.clients[0];
    let mut servers = Vec::new();
    let mut subjects = Vec::new();
    for late in &arguments.late {
        let server = MarigraphServer::start(arguments, &arguments.database_options()).await;
        subjects.push(server.connect(&format!("{late} %"), clients).await);
        servers.push(server);
    }

    let mut lanes = Vec::new();
    for (subject, late) in subjects.iter().zip(&arguments.late) {
        let source = Box::new(Disorder::new(arguments.shape.source(arguments.hosts), *late as f64 / 100.0));
        lanes.push(Loader::new(subject, source, form, arguments.batch_rows(form), arguments.ticks()).await);
    }
    load_in_turns(&mut lanes).await;

    // The ratios compare each load with the first.
    let mut rows: Vec<Vec<String>> = Vec::new();
    let mut baseline = None;
    for ((lane, subject), server) in lanes.iter().zip(&subjects).zip(&servers) {
        let load = lane.load;
        let cpu_before = cpu::seconds(subject.pid);
        subject.flush_and_compact().await;
        let compaction_cpu = cpu::seconds(subject.pid) - cpu_before;
        let total_cpu = load.cpu_seconds + compaction_cpu;
        let (base_seconds, base_cpu, base_total_cpu) =
            *baseline.get_or_insert((load.seconds, load.cpu_seconds, total_cpu));
        let mut row = vec![subject.name.clone()];
        row.extend(format_rates(&load));
        row.push(format!("{compaction_cpu:.1}"));
        row.extend(
            [load.seconds / base_seconds, load.cpu_seconds / base_cpu, total_cpu / base_total_cpu]
                .map(|ratio| format!("{ratio:.2}")),
        );
        row.push(format!("{:.1}", server.data_bytes() as f64 / load.rows.max(1) as f64));
        rows.push(row);
    }

    let per_batch = arguments.batch_rows(form);
    report.line(&format!("{}, {clients} clients, {per_batch} rows at a time.\n", form.name()));
    let head = [
        "late",
        "rows/s",
        "rows/CPU s",
        "CPU s of flush and compaction",
        "time ×",
        "CPU ×",
        "CPU with compaction ×",
        "bytes/row",
    ];
    report.table(&head, &rows);
}
