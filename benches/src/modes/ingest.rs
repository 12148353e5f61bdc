//! Measures ingest for each combination of form, client count and WAL policy. Each policy has its own server, and they
//! are loaded in turns. PostgreSQL follows with `synchronous_commit` off and on, which match an fsync period above 0 ms
//! and of 0 ms.

use tests::postgres::Postgres;

use super::{format_percent, format_rates};
use crate::arguments::Arguments;
use crate::data::IngestForm;
use crate::load::{LoadStats, Loader, load_in_turns};
use crate::report::Report;
use crate::servers::{BenchSubject, MarigraphServer, connect_postgres, start_postgres};

const POLICIES: [(&str, &str); 3] = [
    ("level 1", "WAL_LEVEL 1"),
    ("level 2, 3000 ms", "WAL_LEVEL 2 WAL_FSYNC_PERIOD 3000"),
    ("level 2, 0 ms", "WAL_LEVEL 2 WAL_FSYNC_PERIOD 0"),
];

/// The values of `synchronous_commit` that PostgreSQL is measured with, and their names in the report.
const COMMITS: [(&str, &str); 2] = [("PostgreSQL, off", "off"), ("PostgreSQL, on", "on")];

/// Runs the mode and prints its table.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let mut servers = Vec::new();
    for (_, wal) in POLICIES {
        servers.push(MarigraphServer::start(arguments, &format!("{wal} {}", arguments.options)).await);
    }
    let postgres = if arguments.peer { Some(start_postgres(arguments).await) } else { None };
    let mut rows = Vec::new();
    for form in &arguments.forms {
        for clients in &arguments.clients {
            let loads = measure_policies(arguments, &servers, postgres.as_ref(), *form, *clients).await;
            let mut row = vec![form.name().to_owned(), clients.to_string(), arguments.batch_rows(*form).to_string()];
            for load in &loads {
                row.extend(format_rates(load));
            }
            row.push(format_percent(loads[1].rate(), loads[0].rate()));
            row.push(format_percent(loads[1].cpu_rate(), loads[0].cpu_rate()));
            row.push(format_percent(loads[2].rate(), loads[1].rate()));
            eprintln!("{}", row.join("  "));
            rows.push(row);
        }
    }
    let mut head = vec!["form".to_owned(), "clients".to_owned(), "batch".to_owned()];
    let peers = COMMITS.iter().filter(|_| postgres.is_some()).map(|(name, _)| *name);
    for name in POLICIES.iter().map(|(name, _)| *name).chain(peers) {
        head.extend([format!("{name}, rows/s"), "rows/CPU s".to_owned()]);
    }
    head.extend(["3000 ms vs. level 1", "3000 ms vs. level 1, CPU", "0 ms vs. 3000 ms"].map(str::to_owned));
    report.table(&head.iter().map(String::as_str).collect::<Vec<_>>(), &rows);
}

/// Measures one form and client count under all WAL policies.
async fn measure_policies(
    arguments: &Arguments,
    servers: &[MarigraphServer],
    postgres: Option<&Postgres>,
    form: IngestForm,
    clients: usize,
) -> Vec<LoadStats> {
    let mut subjects: Vec<BenchSubject> = Vec::new();
    for (server, (name, wal)) in servers.iter().zip(POLICIES) {
        server.recreate_database(arguments, &format!("{wal} {}", arguments.options)).await;
        subjects.push(server.connect(name, clients).await);
    }
    let mut loads = Vec::new();
    // PostgreSQL's two configurations share a server, so they run one after the other, after ours.
    {
        let mut lanes = Vec::new();
        for subject in &subjects {
            lanes.push(create_loader(arguments, subject, form).await);
        }
        load_in_turns(&mut lanes).await;
        loads.extend(lanes.iter().map(|lane| lane.load));
    }
    if let Some(postgres) = postgres {
        for (name, commit) in COMMITS {
            // The setting applies to sessions that start afterwards.
            let admin = connect_postgres(postgres, name, 1).await;
            admin.run(&format!("ALTER ROLE root SET synchronous_commit = {commit}")).await;
            let subject = connect_postgres(postgres, name, clients).await;
            let mut lanes = [create_loader(arguments, &subject, form).await];
            load_in_turns(&mut lanes).await;
            loads.push(lanes[0].load);
        }
    }
    loads
}

async fn create_loader<'a>(arguments: &Arguments, subject: &'a BenchSubject, form: IngestForm) -> Loader<'a> {
    let source = arguments.shape.source(arguments.hosts);
    Loader::new(subject, source, form, arguments.batch_rows(form), arguments.ticks()).await
}
