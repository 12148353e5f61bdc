//! Loads one data shape in each form and then runs its queries, compared with PostgreSQL and the other peers on the
//! same data.

use super::format_rates;
use crate::arguments::Arguments;
use crate::data::IngestForm;
use crate::load::{LoadStats, Loader, load_in_turns};
use crate::report::Report;
use crate::servers::{BenchSubject, MarigraphServer, Peer};
use crate::shapes::Shape;
use crate::suites::{DataExtent, suite_queries};
use crate::{embedded, line_protocol_peers, queries};

/// The number of rows per COPY. It covers all rows of a step, as when loading a file.
const COPY_ROWS: usize = 1_000_000;

/// Runs the mode. Returns false if the engines return different results.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let ours = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let peer = Peer::start(arguments, &arguments.database_options()).await;
    let clients = arguments.clients[0];
    let subject = ours.connect("ours", clients).await;
    let theirs = match &peer {
        Some(peer) => Some(peer.connect(clients).await),
        None => None,
    };
    report.line(&format!(
        "{}: {} series, {} h, {clients} clients, {}\n",
        arguments.shape.name(),
        arguments.hosts,
        arguments.hours,
        arguments.database_options()
    ));

    let rows = load_forms(arguments, report, &ours, &subject, peer.as_ref().zip(theirs.as_ref())).await;
    subject.flush_and_compact().await;
    report_sizes(report, &ours, peer.as_ref().zip(theirs.as_ref()), rows).await;

    let extent = DataExtent { series: arguments.hosts, hours: arguments.hours };
    let questions = suite_queries(arguments.shape);
    let mut answers = queries::run(&questions, &subject, theirs.as_ref(), arguments.instances, extent).await;
    let mut names: Vec<String> = theirs.iter().map(|theirs| theirs.name.clone()).collect();
    if arguments.embedded && matches!(arguments.shape, Shape::Cpu) {
        names.extend(embedded::run(&mut answers, &questions, arguments, report).await);
    } else if arguments.embedded {
        report.line(
            "DuckDB and ClickHouse are measured only with the cpu shape: the other shapes have no queries for them.\n",
        );
    }
    if arguments.debian {
        names.extend(line_protocol_peers::run(&mut answers, &questions, arguments, report).await);
    }

    let are_equal = answers.is_empty() || queries::print(report, &answers, &names);
    if arguments.against.is_some() {
        queries::report_regressions(report, &answers);
    }
    if arguments.wait {
        println!("port {}, pid {}: press Ctrl-C to end", ours.server.port, ours.server.pid());
        let _ = tokio::signal::ctrl_c().await;
    }
    are_equal
}

/// Loads the shape in each form, into a fresh database each time, and keeps the last one. Returns its number of rows.
async fn load_forms(
    arguments: &Arguments,
    report: &mut Report,
    ours: &MarigraphServer,
    subject: &BenchSubject,
    theirs: Option<(&Peer, &BenchSubject)>,
) -> usize {
    let mut rows = Vec::new();
    let mut loaded = 0;
    let forms = IngestForm::ALL.into_iter().filter(|form| arguments.forms.contains(form));
    for (n, form) in forms.enumerate() {
        if n > 0 {
            ours.recreate_database(arguments, &arguments.database_options()).await;
            if let Some((peer, _)) = theirs {
                peer.recreate_database(arguments, &arguments.database_options()).await;
            }
        }
        let our_load = load(arguments, subject, form).await;
        loaded = our_load.rows;
        let mut row = vec![form.name().to_owned()];
        row.extend(format_rates(&our_load));
        if let Some((_, theirs)) = theirs {
            let peer = load(arguments, theirs, form).await;
            row.extend(format_rates(&peer));
            row.push(format!("{:.1}", our_load.cpu_rate() / peer.cpu_rate()));
        }
        rows.push(row);
    }
    let mut head = ["load, rows", "ours /s", "ours /CPU s"].map(str::to_owned).to_vec();
    if let Some((_, theirs)) = theirs {
        head.extend(theirs.column_headings());
    }
    report.table(&head.iter().map(String::as_str).collect::<Vec<_>>(), &rows);
    loaded
}

/// Loads the shape in one form.
pub(super) async fn load(arguments: &Arguments, subject: &BenchSubject, form: IngestForm) -> LoadStats {
    let batch = match form {
        IngestForm::CopyBinary | IngestForm::CopyCsv => arguments.batch.unwrap_or(COPY_ROWS),
        IngestForm::Insert | IngestForm::Prepared => arguments.batch_rows(form),
    };
    let source = arguments.shape.source(arguments.hosts);
    let mut lanes = [Loader::new(subject, source, form, batch, arguments.ticks()).await];
    load_in_turns(&mut lanes).await;
    lanes[0].load
}

async fn report_sizes(
    report: &mut Report,
    ours: &MarigraphServer,
    theirs: Option<(&Peer, &BenchSubject)>,
    rows: usize,
) {
    let per_row = |bytes: f64| bytes / rows.max(1) as f64;
    let mut text = format!(
        "{rows} rows; ours {:.1} bytes per row after compaction, {} MiB of memory",
        per_row(ours.data_bytes() as f64),
        ours.server.resident_bytes() >> 20
    );
    match theirs {
        Some((Peer::Postgres(_), theirs)) => {
            let bytes = per_row(postgres_bytes(theirs).await);
            text.push_str(&format!("; PostgreSQL {bytes:.1} bytes per row with its indexes"));
        }
        Some((Peer::Build(other), theirs)) => {
            theirs.flush_and_compact().await;
            text.push_str(&format!("; {} {:.1} bytes per row", theirs.name, per_row(other.data_bytes() as f64)));
        }
        None => {}
    }
    report.line(&format!("{text}.\n"));
}

/// Returns the size of all PostgreSQL tables with their indexes, in bytes.
pub(crate) async fn postgres_bytes(theirs: &BenchSubject) -> f64 {
    theirs.query_number("SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables").await
}
