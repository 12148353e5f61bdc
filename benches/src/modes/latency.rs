//! Measures batch latency while flushes and compactions run in the background, without and with COMPACT DATABASE in a
//! loop. Also measures the write amplification of compaction.

use crate::arguments::Arguments;
use crate::data::IngestForm;
use crate::load::Loader;
use crate::modes::recovery::metric;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, MarigraphServer};
use crate::shapes::Disorder;

/// The share of rows that arrive late, so that compaction has work to do.
const LATE_FRACTION: f64 = 0.05;

/// Runs the mode and prints its table.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    // Aim for about two dozen flushes per vgroup, regardless of the amount of data.
    let per_flush = (arguments.hosts * arguments.ticks() / arguments.vgroups / 24).max(1_000);
    let settings = [format!("flush_rows={per_flush}")];
    let mut rows = Vec::new();
    for form in &arguments.forms {
        for compacts in [false, true] {
            let ours = MarigraphServer::start_with(arguments, &arguments.database_options(), &settings).await;
            let subject = ours.connect("ours", arguments.clients[0]).await;
            rows.push(measure_phase(arguments, &ours, &subject, *form, compacts).await);
        }
    }
    report.line(&format!(
        "{}, {} clients, 5 % of the rows up to an hour late, a flush of each vgroup every {} rows; {}.\n",
        arguments.shape.name(),
        arguments.clients[0],
        format_count(per_flush as f64),
        arguments.database_options()
    ));
    let head = [
        "form",
        "COMPACT",
        "batches",
        "rows each",
        "rows/s",
        "p50 ms",
        "p99 ms",
        "max ms",
        "flushes",
        "merges",
        "compactions",
        "MiB of log",
        "MiB flushed",
        "MiB merged",
        "written ×",
    ];
    report.table(&head, &rows);
    report.line("`written ×`: bytes written by flushes and compactions, per byte written by flushes.\n");
}

/// Runs one load, optionally with COMPACT DATABASE running in a loop, and returns its table row.
async fn measure_phase(
    arguments: &Arguments,
    ours: &MarigraphServer,
    subject: &BenchSubject,
    form: IngestForm,
    compacts: bool,
) -> Vec<String> {
    let source = Box::new(Disorder::new(arguments.shape.source(arguments.hosts), LATE_FRACTION));
    let mut lane = Loader::new(subject, source, form, arguments.batch_rows(form), arguments.ticks()).await;
    let admin = ours.connect("ours", 1).await;

    let loading = async { while lane.step().await {} };
    let mut compactions = 0;
    let compacting = async {
        if !compacts {
            return std::future::pending::<()>().await;
        }
        loop {
            admin.run("COMPACT DATABASE bench").await;
            compactions += 1;
            // A compaction with nothing to do returns immediately.
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        () = loading => {}
        () = compacting => {}
    }

    let mut figures = Vec::new();
    for name in ["flushes", "merges", "flushed_bytes", "merged_bytes"] {
        figures.push(metric(ours, &format!("storage_{name}_total")).await);
    }
    let [flushes, merges, flushed, merged] = figures[..] else { unreachable!("four metrics were requested") };
    let wal_bytes = metric(ours, "wal_written_bytes").await;

    let mut times = std::mem::take(&mut lane.times);
    times.sort_by(f64::total_cmp);
    let quantile_ms =
        |share: f64| times.get(((times.len() - 1) as f64 * share).round() as usize).copied().unwrap_or(f64::NAN);
    let mib = |bytes: f64| format!("{:.0}", bytes / f64::from(1 << 20));
    let mut row = vec![form.name().to_owned(), if compacts { "in a loop" } else { "no" }.to_owned()];
    row.extend([times.len().to_string(), arguments.batch_rows(form).to_string(), format_count(lane.load.rate())]);
    row.extend([0.5, 0.99, 1.0].map(|share| format!("{:.1}", quantile_ms(share))));
    row.extend([flushes, merges].map(|number| format!("{number:.0}")));
    row.push(compactions.to_string());
    row.extend([wal_bytes, flushed, merged].map(mib));
    row.push(format!("{:.2}", (flushed + merged) / flushed.max(1.0)));
    println!("{}", row.join("  "));
    row
}
