//! Times queries that need few rows next to PostgreSQL with its natural indexes, and compares the answers.

use tests::fixtures::selective::{Dataset, SelectiveQuery};
use tests::raw;

use crate::arguments::Arguments;
use crate::cpu::measure_ms;
use crate::data::Dialect;
use crate::report::Report;
use crate::results::QueryResult;
use crate::servers::{BenchSubject, DATABASE, MarigraphServer, connect_postgres, start_postgres};
use crate::wire::WireClient;

const DEVICES: usize = 500;
/// The time that is added to both sides of a ratio, because no client sees less.
const NETWORK_MS: f64 = 1.0;
/// The executions between two Sync messages.
const BATCH_ROWS: usize = 250;
/// The name, the columns and the statement of each kind of batch.
const BATCHES: [(&str, &str, &str); 2] = [
    (
        "upserts",
        "key int PRIMARY KEY, value float8",
        "INSERT INTO batched VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET value = excluded.value",
    ),
    (
        "INSERTs with a SERIAL key",
        "id serial PRIMARY KEY, key int, value float8",
        "INSERT INTO batched (key, value) VALUES ($1, $2) RETURNING id",
    ),
];

/// Runs the mode. Returns false if answers differ.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) -> bool {
    let dataset = Dataset { devices: DEVICES, minutes: arguments.rows / DEVICES };
    let servers = [MarigraphServer::start(arguments, "").await, MarigraphServer::start(arguments, "").await];
    let postgres = start_postgres(arguments).await;
    let ours = load(servers[0].connect("Marigraph", 1).await, dataset).await;
    let short =
        load(servers[1].connect("a tenth", 1).await, Dataset { minutes: dataset.minutes / 10, ..dataset }).await;
    let peer = load(connect_postgres(&postgres, "PostgreSQL", 1).await, dataset).await;

    let mut rows = Vec::new();
    let mut ratios = Vec::new();
    let mut are_equal = true;
    for query in dataset.list_queries() {
        if let Some(difference) = fetch(&ours, &query).await.difference(&fetch(&peer, &query).await, true) {
            report.line(&format!("{}: {difference}", query.name));
            are_equal = false;
        }
        let ours_ms = measure(&ours, &query, arguments).await;
        let short_ms = measure(&short, &query, arguments).await;
        let peer_ms = measure(&peer, &query, arguments).await;

        let ratio = (peer_ms + NETWORK_MS) / (ours_ms + NETWORK_MS);
        ratios.push((query.needs_few_rows, ratio));
        let figures = [ours_ms, peer_ms, ratio, ours_ms / short_ms].map(|figure| format!("{figure:.2}"));
        rows.push([query.name].into_iter().chain(figures).collect());
    }

    report.line("CPU time. A ratio adds 1 ms to both sides. Growth is our time over that on a tenth of the history.\n");
    report.table(&["query", "Marigraph, ms", "PostgreSQL, ms", "ratio", "growth"], &rows);
    for (needs_few_rows, kind) in [(true, "that need few rows"), (false, "that need many")] {
        let ratios: Vec<f64> = ratios.iter().filter(|entry| entry.0 == needs_few_rows).map(|entry| entry.1).collect();
        let mean = (ratios.iter().map(|ratio| ratio.ln()).sum::<f64>() / ratios.len() as f64).exp();
        let worst = ratios.iter().copied().fold(f64::MAX, f64::min);
        report.line(&format!("Queries {kind}: a geometric mean of {mean:.2}, and {worst:.2} at worst."));
    }
    compare_with_compacted(&ours, dataset, arguments, report).await;
    compare_batches([&ours, &peer], arguments, report).await;
    if are_equal {
        report.line("All engines gave the same answers.");
    }
    are_equal
}

/// Reports what the updated rows cost the queries of one table, by timing them before and after a compaction.
async fn compare_with_compacted(ours: &BenchSubject, dataset: Dataset, arguments: &Arguments, report: &mut Report) {
    let mut queries = dataset.list_queries();
    queries.retain(|query| query.sql.contains(" FROM orders ") && !query.sql.contains("JOIN"));
    let mut updated_times = Vec::new();
    for query in &queries {
        updated_times.push(measure(ours, query, arguments).await);
    }

    ours.flush_and_compact().await;
    let mut rows = Vec::new();
    for (query, updated_ms) in queries.into_iter().zip(updated_times) {
        let compacted_ms = measure(ours, &query, arguments).await;
        let figures = [updated_ms, compacted_ms, updated_ms / compacted_ms].map(|figure| format!("{figure:.2}"));
        rows.push([query.name].into_iter().chain(figures).collect());
    }
    report.table(&["query", "with updated rows, ms", "compacted, ms", "factor"], &rows);
}

/// Reports the CPU time of batches of single-row INSERTs, sent as pgjdbc sends them.
async fn compare_batches(subjects: [&BenchSubject; 2], arguments: &Arguments, report: &mut Report) {
    let mut rows = Vec::new();
    for (name, table, insert) in BATCHES {
        let mut times = Vec::new();
        for subject in subjects {
            subject.run(&format!("DROP TABLE IF EXISTS batched; CREATE TABLE batched ({table})")).await;
            let mut wire = WireClient::connect(subject.port, subject.database()).await;
            wire.exchange(&[raw::parse("insert", insert, &[]), raw::sync()].concat()).await;

            // Half of the keys of a batch were in the previous one.
            let mut first_key = 0;
            let send_batch = async || {
                first_key += BATCH_ROWS / 2;
                let executions = (first_key..first_key + BATCH_ROWS).flat_map(|key| {
                    [raw::bind("", "insert", &[&key.to_string(), "1.5"]), raw::describe(b'P', ""), raw::execute("", 0)]
                });
                wire.exchange(&executions.chain([raw::sync()]).flatten().collect::<Vec<_>>()).await;
            };
            times.push(measure_ms(subject.pid, 5 * arguments.instances, send_batch).await * 1e3 / BATCH_ROWS as f64);
        }
        let figures = [times[0], times[1], times[1] / times[0]].map(|figure| format!("{figure:.2}"));
        rows.push([name.to_owned()].into_iter().chain(figures).collect());
    }
    report.table(&["batch", "Marigraph, µs a row", "PostgreSQL, µs a row", "ratio"], &rows);
}

async fn load(subject: BenchSubject, dataset: Dataset) -> BenchSubject {
    let is_postgres = subject.dialect == Dialect::Postgres;
    let flush = if is_postgres { "VACUUM ANALYZE".to_owned() } else { format!("FLUSH DATABASE {DATABASE}") };
    subject.run("SET timezone = 'UTC'").await;
    for statement in dataset.list_statements(is_postgres, &flush) {
        subject.run(&statement).await;
    }
    subject
}

async fn fetch(subject: &BenchSubject, query: &SelectiveQuery) -> QueryResult {
    let messages = subject.client().simple_query(&query.sql).await;
    QueryResult::from_messages(&messages.unwrap_or_else(|error| panic!("{}: {}: {error:?}", subject.name, query.name)))
}

/// Returns the CPU milliseconds of a query.
async fn measure(subject: &BenchSubject, query: &SelectiveQuery, arguments: &Arguments) -> f64 {
    measure_ms(subject.pid, arguments.instances, async || subject.run(&query.sql).await).await
}
