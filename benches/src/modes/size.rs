//! Measures bytes per row after a flush and after a compaction, compared with PostgreSQL and its indexes. The WAL is
//! not counted.

use super::suite::postgres_bytes;
use crate::arguments::Arguments;
use crate::load::Loader;
use crate::modes::recovery::metric;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, MarigraphServer, connect_postgres, start_postgres};

/// Runs the mode and prints its table.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let ours = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let subject = ours.connect("ours", arguments.clients[0]).await;
    let rows = load(arguments, &subject).await;
    let per_row = |bytes: f64| format!("{:.2}", bytes / rows.max(1) as f64);

    subject.run("FLUSH DATABASE bench").await;
    let flushed = ours.data_bytes() as f64;
    let written =
        metric(&ours, "storage_flushed_bytes_total").await + metric(&ours, "storage_merged_bytes_total").await;
    let wal_bytes = metric(&ours, "wal_written_bytes").await;

    subject.run("COMPACT DATABASE bench").await;
    let compacted = ours.data_bytes() as f64;
    let rewritten =
        metric(&ours, "storage_flushed_bytes_total").await + metric(&ours, "storage_merged_bytes_total").await;

    let mut table = vec![
        vec!["log".to_owned(), per_row(wal_bytes), String::new()],
        vec!["after FLUSH".to_owned(), per_row(flushed), per_row(written)],
        vec!["after COMPACT".to_owned(), per_row(compacted), per_row(rewritten)],
    ];
    if arguments.peer {
        let postgres = start_postgres(arguments).await;
        let theirs = connect_postgres(&postgres, "PostgreSQL 15", arguments.clients[0]).await;
        load(arguments, &theirs).await;
        theirs.flush_and_compact().await;
        table.push(vec![
            "PostgreSQL with its indexes".to_owned(),
            per_row(postgres_bytes(&theirs).await),
            String::new(),
        ]);
    }

    report.line(&format!(
        "{}: {} rows of {} series.\n",
        arguments.shape.name(),
        format_count(rows as f64),
        arguments.hosts
    ));
    report.table(&["", "bytes/row", "written by flushes and merges so far, bytes/row"], &table);
    report.line(&format!(
        "Before compaction, the data is {:.2} times its compacted size.\n",
        flushed / compacted.max(1.0)
    ));
}

async fn load(arguments: &Arguments, subject: &BenchSubject) -> usize {
    let form = *arguments.forms.last().expect("there is a form");
    let source = arguments.shape.source(arguments.hosts);
    let mut lane = Loader::new(subject, source, form, arguments.batch_rows(form), arguments.ticks()).await;
    while lane.step().await {}
    lane.load.rows
}
