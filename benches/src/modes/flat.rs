//! Checks that the cost of a query does not depend on data outside its range. The same queries about the first hour run
//! in turns on servers that store increasing amounts of later data.

use crate::arguments::Arguments;
use crate::data::{HOUR_MS, START_MS, format_time};
use crate::load::Loader;
use crate::queries::{QueryTiming, run_in_turns};
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, MarigraphServer};

/// Returns queries on the middle of the hour that starts at `from`, with fixed hosts. A query on the whole hour would
/// be answered from block statistics if that hour were all the data.
fn list_queries(from: i64) -> Vec<(String, String)> {
    let edge = HOUR_MS / 12;
    let when = format!("ts >= '{}' AND ts < '{}'", format_time(from + edge), format_time(from + HOUR_MS - edge));
    let eight = (0..8).map(|host| format!("'host_{}'", host * 7)).collect::<Vec<_>>().join(", ");
    [
        (
            "one host, minutes",
            format!("SELECT _wstart, max(usage_user) FROM cpu WHERE tbname = 'host_7' AND {when} INTERVAL(1m)"),
        ),
        (
            "eight hosts, five gauges, minutes",
            format!(
                "SELECT _wstart, max(usage_user), max(usage_system), max(usage_idle), max(usage_nice), \
                 max(usage_iowait) FROM cpu WHERE tbname IN ({eight}) AND {when} INTERVAL(1m)"
            ),
        ),
        (
            "all hosts, averages",
            format!("SELECT tbname, avg(usage_user), avg(usage_idle) FROM cpu WHERE {when} GROUP BY tbname"),
        ),
        (
            "all hosts, rows above 90",
            format!("SELECT tbname, ts, usage_user FROM cpu WHERE usage_user > 90 AND {when}"),
        ),
    ]
    .map(|(name, sql)| (name.to_owned(), sql))
    .to_vec()
}

/// The number of turns that each server takes. A machine's speed can change by half from one minute to the next.
const TURNS: usize = 10;

/// Runs the mode. Returns false if results for the first hour depend on the amount of later data.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let form = *arguments.forms.last().expect("there is a form");
    let mut steps = arguments.steps.clone();
    steps.sort_unstable();
    let (mut servers, mut subjects) = (Vec::new(), Vec::new());
    for hours in &steps {
        let ours = MarigraphServer::start(arguments, &arguments.database_options()).await;
        subjects.push(ours.connect(&format!("{hours} h"), arguments.clients[0]).await);
        servers.push(ours);
    }
    let mut rows = 0;
    for ((hours, subject), ours) in steps.iter().zip(&subjects).zip(&servers) {
        let source = crate::shapes::Shape::Cpu.source(arguments.hosts);
        let mut lane = Loader::new(subject, source, form, arguments.batch_rows(form), *hours as usize * 360).await;
        while lane.step().await {}
        subject.run("FLUSH DATABASE bench").await;
        rows = lane.load.rows;
        println!("{rows} rows loaded, {:.1} bytes each", ours.data_bytes() as f64 / rows as f64);
    }
    let mut columns = time_queries(&subjects, arguments.instances).await;
    let most = &subjects[subjects.len() - 1..];
    most[0].flush_and_compact().await;
    columns.extend(time_queries(most, arguments.instances).await);
    let alike = print(report, arguments, &steps, &columns);
    report.line(&format!("{} rows at most, loaded with {}.\n", format_count(rows as f64), form.name()));
    alike
}

/// Runs each query `instances` times per turn, after a warm-up. Returns the median turn for each server and query.
async fn time_queries(subjects: &[BenchSubject], instances: usize) -> Vec<Vec<QueryTiming>> {
    let mut columns: Vec<Vec<QueryTiming>> = subjects.iter().map(|_| Vec::new()).collect();
    for (_, sql) in list_queries(START_MS) {
        for (column, run) in columns.iter_mut().zip(run_in_turns(subjects, &sql, instances, TURNS).await) {
            column.push(run);
        }
    }
    columns
}

fn print(report: &mut Report, arguments: &Arguments, steps: &[i64], columns: &[Vec<QueryTiming>]) -> bool {
    let names: Vec<String> = list_queries(START_MS).into_iter().map(|(name, _)| name).collect();
    let mut head = vec!["50 minutes of the first hour, median ms (min)".to_owned()];
    head.extend(steps.iter().map(|hours| format!("{hours} h")));
    head.extend(["compacted".to_owned(), "growth".to_owned()]);
    let mut rows = Vec::new();
    let mut alike = true;
    for (n, name) in names.iter().enumerate() {
        let mut row = vec![name.clone()];
        row.extend(columns.iter().map(|runs| format!("{:.2} ({:.2})", runs[n].median, runs[n].min)));
        let last = &columns[steps.len() - 1][n];
        row.push(format!("{:+.0} %", 100.0 * (last.median / columns[0][n].median - 1.0)));
        alike &= columns.iter().all(|runs| runs[n].first.difference(&columns[0][n].first, false).is_none());
        rows.push(row);
    }
    report.line(&format!(
        "{} hosts; {TURNS} turns of {} times each, the median of their medians; growth from the first column to the last before compaction.\n",
        arguments.hosts,
        arguments.instances
    ));
    report.table(&head.iter().map(String::as_str).collect::<Vec<_>>(), &rows);
    if !alike {
        report.line("- results for the first hour differ between servers with different amounts of later data");
    }
    alike
}
