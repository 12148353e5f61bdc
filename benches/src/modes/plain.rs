//! Measures time range queries on a plain table that was filled in time order. Compares them with a time series of the
//! same rows, and with PostgreSQL using an index.

use crate::arguments::Arguments;
use crate::queries::{QueryTiming, time_query};
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, MarigraphServer, connect_postgres, start_postgres};

/// The first timestamp. There is one row per second after it.
const FIRST: &str = "2016-01-01 00:00:00+00";

/// The queried ranges: a name and a length in seconds.
const RANGES: [(&str, usize); 4] = [("a minute", 60), ("an hour", 3_600), ("a day", 86_400), ("a week", 604_800)];

/// Runs the mode. Returns false if the tables return different results.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let ours = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let subject = ours.connect("ours", 1).await;
    fill_table(&subject, "series", "ts TIMESTAMP, host INT, usage DOUBLE", arguments.rows).await;
    fill_table(&subject, "plain", "ts TIMESTAMPTZ, host INT, usage DOUBLE PRECISION", arguments.rows).await;
    subject.flush_and_compact().await;
    let mut columns =
        vec![time_ranges(&subject, "series", arguments).await, time_ranges(&subject, "plain", arguments).await];
    let mut head = vec!["range, median ms (min)", "series", "plain table", "plain / series"];
    if arguments.peer {
        let postgres = start_postgres(arguments).await;
        let theirs = connect_postgres(&postgres, "PostgreSQL 15", 1).await;
        fill_table(&theirs, "plain", "ts TIMESTAMPTZ, host INT, usage DOUBLE PRECISION", arguments.rows).await;
        theirs.run("CREATE INDEX ON plain (ts)").await;
        theirs.flush_and_compact().await;
        columns.push(time_ranges(&theirs, "plain", arguments).await);
        head.push("PostgreSQL 15, with an index");
    }
    let mut rows = Vec::new();
    let mut alike = true;
    for (n, (name, _)) in RANGES.iter().enumerate() {
        let shown = |run: &QueryTiming| format!("{:.2} ({:.2})", run.median, run.min);
        let runs = columns.iter().map(|column| &column[n]).collect::<Vec<_>>();
        let mut row = vec![(*name).to_owned(), shown(runs[0]), shown(runs[1])];
        row.push(format!("{:.2}", runs[1].median / runs[0].median));
        row.extend(runs[2..].iter().map(|run| shown(run)));
        rows.push(row);
        alike &= runs.iter().all(|run| run.first.difference(&runs[0].first, false).is_none());
    }
    report.line(&format!(
        "{} rows, one a second; count, average and maximum of each range.\n",
        format_count(arguments.rows as f64)
    ));
    report.table(&head, &rows);
    if !alike {
        report.line("- the tables return different results");
    }
    alike
}

async fn fill_table(subject: &BenchSubject, table: &str, columns: &str, rows: usize) {
    subject.run(&format!("CREATE TABLE {table} ({columns})")).await;
    subject
        .run(&format!(
            "INSERT INTO {table} SELECT timestamptz '{FIRST}' + n * interval '1 second', n % 100, n % 997 * 0.125 \
             FROM generate_series(0, {}) AS s(n)",
            rows - 1
        ))
        .await;
}

/// Times every range length, with each instance at a different offset.
async fn time_ranges(subject: &BenchSubject, table: &str, arguments: &Arguments) -> Vec<QueryTiming> {
    let mut runs = Vec::new();
    for (_, seconds) in RANGES {
        let places = arguments.rows.saturating_sub(seconds).max(1);
        let text = |instance: usize| {
            // A prime step, so that ranges do not start on block boundaries.
            let from = (instance + 1) * 7_368_787 % places;
            let moment = |second: usize| format!("timestamptz '{FIRST}' + interval '{second} seconds'");
            format!(
                "SELECT count(*), avg(usage), max(usage) FROM {table} WHERE ts >= {} AND ts < {}",
                moment(from),
                moment(from + seconds)
            )
        };
        runs.push(time_query(subject, &(0..=arguments.instances).map(text).collect::<Vec<_>>()).await);
    }
    runs
}
