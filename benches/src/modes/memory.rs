//! Measures the process's peak memory while queries work on many times that amount of data, with a small memory budget
//! and with twice as much.

use std::time::Instant;

use tests::MemorySampler;

use super::format_percent;
use crate::arguments::Arguments;
use crate::load::load_cpu;
use crate::report::Report;
use crate::servers::MarigraphServer;

/// The `memory` settings of the servers, in MiB.
const BUDGETS: [u64; 2] = [256, 512];
/// The factor by which the process may exceed its memory setting.
const OVERSHOOT_FACTOR_MAX: f64 = 1.2;

/// Runs the mode. Returns false if a server exceeded its memory limit.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let mut rows = Vec::new();
    let mut is_within_budget = true;
    for budget in BUDGETS {
        let ours =
            MarigraphServer::start_with(arguments, &arguments.database_options(), &[format!("memory={budget}MiB")])
                .await;
        let subject = ours.connect("ours", arguments.clients[0]).await;
        let sampler = MemorySampler::start(subject.pid);
        let mut record_step = |step: &str, seconds: f64, peak: u64| {
            let peak = peak as f64 / f64::from(1 << 20);
            is_within_budget &= peak <= OVERSHOOT_FACTOR_MAX * budget as f64;
            let row = [budget.to_string(), step.to_owned(), format!("{seconds:.1}"), format!("{peak:.0}")];
            rows.push([row.as_slice(), &[format_percent(peak, budget as f64)]].concat());
            println!("{}", rows[rows.len() - 1].join("  "));
        };

        let started = Instant::now();
        load_cpu(arguments, &subject).await;
        record_step("load, including row generation", started.elapsed().as_secs_f64(), sampler.take_peak());

        // With this offset, the sort must order all rows, but returns only one.
        let last = subject.query_number("SELECT count(*) FROM cpu").await - 1.0;
        for (step, sql) in [
            ("sort of all columns", format!("SELECT * FROM cpu ORDER BY usage_user, usage_idle, ts \
                OFFSET {last} LIMIT 1")),
            (
                "DISTINCT of five columns",
                "SELECT count(*) FROM (SELECT DISTINCT ts, usage_user, usage_system, usage_idle, usage_nice FROM cpu) q"
                    .to_owned(),
            ),
            (
                "join with itself",
                "SELECT count(*) FROM cpu a JOIN cpu b ON a.usage_user = b.usage_system AND a.ts = b.ts AND \
                 a.usage_idle = b.usage_nice"
                    .to_owned(),
            ),
        ] {
            let started = Instant::now();
            subject.run(&sql).await;
            record_step(step, started.elapsed().as_secs_f64(), sampler.take_peak());
        }
    }

    report.line(&format!("{} series, {} h; {}.\n", arguments.hosts, arguments.hours, arguments.database_options()));
    report.table(&["memory, MiB", "what", "s", "peak memory, MiB", "share of the budget"], &rows);
    is_within_budget
}
