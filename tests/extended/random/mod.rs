//! Tests that random queries return the same rows as in PostgreSQL 15, and as with `optimizer = off`.
//!
//! CONTRIBUTING.md describes the variables `SEED`, `STATEMENTS`, `ORACLE`, `JOBS` and `OLD`.

mod batches;
mod comparison;
mod latest;
mod parameters;
mod report;
mod rollups;
mod scripts;
mod small_statements;
mod writes;

use std::cell::RefCell;
use std::ops::Range;
use std::path::PathBuf;

use tests::fixtures::cluster::Cluster;
use tests::fixtures::http::metric;
use tests::fixtures::site::Site;
use tests::grammar::{self, Query, dashboards, schema, selective, subqueries};
use tests::postgres::Postgres;
use tests::{Options, Server};
use tokio_postgres::Client;

use comparison::{Verdict, compare_results, fetch_result};
use report::Report;

/// Gives a time window a chunk from its third row on.
const SMALL_CHUNKS: &str = "chunks.small=return(24)";
const ZONES: [&str; 3] = ["UTC", "Asia/Kolkata", "America/New_York"];

/// The name and the options of each database, and whether it is flushed after the first and after the second half of
/// its rows.
const DATABASES: [(&str, &str, [bool; 2]); 3] = [
    ("in_memory", "VGROUPS 2", [false, false]),
    ("on_disk", "VGROUPS 3 DURATION 1h", [false, true]),
    ("mixed", "VGROUPS 1 CACHEMODEL 'both'", [true, false]),
];

/// The number of consecutive seeds that share their database and settings.
const SEEDS_PER_SETUP: u64 = 25;

/// Returns the name of the database in which a seed is checked.
fn choose_database(seed: u64) -> &'static str {
    DATABASES[(seed / SEEDS_PER_SETUP) as usize % DATABASES.len()].0
}

/// The sessions that check one query at a time.
struct Checker {
    optimized: Client,
    unoptimized: Client,
    postgres: Option<Client>,
    /// Whether a query that was checked against PostgreSQL is also checked against `optimizer = off`.
    uses_both_oracles: bool,
    /// The statements that gave our sessions their present database and settings.
    setup: String,
}

impl Checker {
    async fn configure(&mut self, seed: u64, query: &Query) {
        let round = usize::try_from(seed / SEEDS_PER_SETUP % 90).expect("a small number");
        let database = choose_database(seed);
        let zone = format!("SET timezone = '{}'", ZONES[round / 3 % 3]);
        let dialect = if query.is_tdengine && round % 2 == 1 { "tdengine3" } else { "postgresql" };
        let uses_hash_joins = round % 5 < 4;
        let setup = format!("USE {database}; {zone}; SET dialect = {dialect}; SET enable_hashjoin = {uses_hash_joins}");
        if setup == self.setup {
            return;
        }
        for client in [&self.optimized, &self.unoptimized] {
            client.batch_execute(&setup).await.expect("the settings are accepted");
        }
        if let Some(postgres) = &self.postgres {
            postgres.batch_execute(&zone).await.expect("the zone is accepted");
        }
        self.setup = setup;
    }

    /// Returns the verdict of each oracle that applies to the query.
    async fn check(&mut self, seed: u64, query: &Query) -> Vec<(&'static str, Verdict)> {
        self.configure(seed, query).await;
        let answer = fetch_result(&self.optimized, query).await;
        let mut verdicts = Vec::new();
        if let Some(postgres) = self.postgres.as_ref().filter(|_| !query.is_tdengine && !may_hit_postgres_bug(query)) {
            // PostgreSQL accepts and ignores a setting with a prefix.
            let query = &Query { sql: query.sql.replace("SET dialect", "SET ignored.dialect"), ..*query };
            verdicts.push(("postgres", compare_results(&answer, &fetch_result(postgres, query).await)));
        }
        if self.uses_both_oracles || verdicts.is_empty() {
            verdicts.push(("optimizer", compare_results(&answer, &fetch_result(&self.unoptimized, query).await)));
        }
        // Plans are cached, and reused from the third run on.
        if seed.is_multiple_of(4) {
            for _ in 0..2 {
                verdicts.push(("repetition", compare_results(&fetch_result(&self.optimized, query).await, &answer)));
            }
        }
        verdicts
    }
}

/// Returns whether the query may trigger a bug in PostgreSQL 15. It treats a column that WHERE equates with a constant
/// as constant, even above grouping sets that make it NULL. DISTINCT then merges different rows, and ORDER BY skips the
/// column.
fn may_hit_postgres_bug(query: &Query) -> bool {
    let has_any = |words: &[&str]| words.iter().any(|word| query.sql.contains(word));
    has_any(&["GROUPING SETS", "ROLLUP", "CUBE"])
        && has_any(&[" = ", " <> ", " IN "])
        && (query.is_ordered || has_any(&["SELECT DISTINCT"]))
}

async fn with_setup(client: Client, sql: &str) -> Client {
    client.batch_execute(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    client
}

/// Returns the statements that create and fill the tables, for PostgreSQL if its argument is true, in two halves.
type Dataset = fn(bool) -> [Vec<String>; 2];

/// Returns the query of a seed.
type Generator = fn(u64) -> Query;

fn list_ordinary_statements(is_postgres: bool) -> [Vec<String>; 2] {
    if is_postgres {
        return [vec![schema::postgres_tables()], schema::inserts()];
    }
    let mut halves = [0, 1].map(|half| schema::inserts().into_iter().skip(half).step_by(2).collect::<Vec<_>>());
    halves[0].insert(0, schema::marigraph_tables());
    halves
}

/// Loads the databases that `seeds` need.
///
/// With the URL of a cold store, every half goes there, except for the last one of `mixed`.
async fn load_databases(server: &Server, dataset: Dataset, seeds: &Range<u64>, cold_store: Option<&str>) {
    let mut client = server.connect("postgres").await;
    let is_needed = |name: &str| seeds.clone().any(|seed| choose_database(seed) == name);
    for (name, options, flushes) in DATABASES.into_iter().filter(|(name, ..)| is_needed(name)) {
        let mut statements = vec![
            format!("CREATE DATABASE {name} PRECISION 'us' KEEP 36500 REPLICA 1 {options}"),
            format!("USE {name}"),
        ];
        statements.extend(cold_store.map(|url| format!("ALTER DATABASE {name} COLD_STORAGE '{url}' COLD_AFTER 0")));
        for (half, is_flushed) in dataset(false).into_iter().zip(flushes) {
            statements
                .extend(half.into_iter().filter(|sql| cold_store.is_some() || !sql.contains("add_tiering_policy")));
            statements.extend(is_flushed.then(|| format!("FLUSH DATABASE {name}")));
            statements.extend(
                cold_store.filter(|_| is_flushed || name != "mixed").map(|_| format!("OFFLOAD DATABASE {name}")),
            );
        }
        for sql in statements {
            client = with_setup(client, &sql).await;
        }
    }
}

async fn start_postgres(dataset: Dataset) -> Postgres {
    let postgres = Postgres::start().await;
    let sql = format!("{}; ANALYZE; ALTER USER root SET jit = off", dataset(true).concat().join(";"));
    with_setup(postgres.connect().await, &sql).await;
    postgres
}

fn read_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Returns the seeds to check: a share of `full_count`, unless the environment asks for others.
fn read_seeds(full_count: usize) -> Range<u64> {
    let first = read_number("SEED", 0);
    let count = read_number("STATEMENTS", tests::scaled(full_count) as u64);
    println!("SEED={first} STATEMENTS={count}");
    first..first + count
}

/// Fixes the number of partitions, on which plans depend. Each partition needs its share of the memory budget.
fn with_partitions(count: usize) -> Options {
    let options = Options::default().set(&format!("query_partitions={count}"));
    if count > 2 { options.set("memory=32GiB") } else { options }
}

#[tokio::test]
async fn ordinary_queries() {
    check_queries(&with_partitions(2), read_seeds(1000), grammar::generate).await;
}

#[tokio::test]
async fn dashboard_queries() {
    let options = with_partitions(2).set("query_batch_rows=200");
    check_queries_on(dashboards::list_statements, &options, read_seeds(400), dashboards::generate).await;
}

#[tokio::test]
async fn hypertable_queries() {
    let Range { start, end } = read_seeds(400);
    let options = with_partitions(2).set("query_batch_rows=200").env("FAILPOINTS", SMALL_CHUNKS);
    check_queries_on(
        dashboards::list_hypertable_statements,
        &options,
        start..start.midpoint(end),
        dashboards::generate_for_hypertables,
    )
    .await;
    check_cold_queries(
        dashboards::list_hypertable_statements,
        start.midpoint(end)..end,
        dashboards::generate_for_hypertables,
    )
    .await;
}

#[tokio::test]
async fn stored_queries() {
    check_queries_on(grammar::stored::list_statements, &with_partitions(2), read_seeds(400), grammar::stored::generate)
        .await;
}

#[tokio::test]
async fn selective_queries() {
    let options = with_partitions(2).set("query_batch_rows=500");
    check_queries_on(selective::list_statements, &options, read_seeds(450), selective::generate).await;
}

#[tokio::test]
async fn selective_queries_in_stages() {
    let seeds = read_seeds(150);
    let options = with_partitions(2).set("query_batch_rows=500");

    // With another release as the first dnode, the cluster stays at its feature level.
    let old = std::env::var_os("OLD").map(PathBuf::from);
    let choose_options = |dnode| {
        let mut options = options.clone();
        options.binary = old.clone().filter(|_| dnode == 0);
        options
    };
    let cluster = Cluster::start_with(3, choose_options).await;
    load_databases(&cluster.servers[1], selective::list_statements, &seeds, None).await;
    for coordinator in cluster.servers[usize::from(old.is_none())..2].iter().rev() {
        let setting = "distributed_rows_min = 0";
        check_server(coordinator, setting, selective::list_statements, seeds.clone(), selective::generate).await;
    }
}

#[tokio::test]
async fn subqueries_of_every_form() {
    check_queries_on(subqueries::list_statements, &with_partitions(2), read_seeds(800), subqueries::generate).await;
}

#[tokio::test]
async fn restarts() {
    let Range { start, end } = read_seeds(600);
    let share = (end - start).div_ceil(3);
    let grammars: [(Dataset, Generator); 3] = [
        (list_ordinary_statements, grammar::generate),
        (subqueries::list_statements, subqueries::generate),
        (selective::list_statements, selective::generate),
    ];
    for (at, (dataset, generate)) in grammars.into_iter().enumerate() {
        let first = start + share * at as u64;
        let middle = first + share / 2;
        for (moment, seeds) in tests::sample([("input", first..middle), ("output", middle..first + share)], at % 2) {
            let options = with_partitions(2).env("FAILPOINTS", &format!("query.restart=return({moment})"));
            let server = check_queries_on(dataset, &options, seeds, generate).await;
            let runs = "CREATE SEQUENCE runs; CREATE TABLE one (n int); INSERT INTO one VALUES (1)";
            let client = with_setup(server.connect("postgres").await, runs).await;
            assert_eq!(tests::column(&client, "SELECT nextval('runs') FROM one").await, ["2"], "it runs twice");
        }
    }
}

#[tokio::test]
async fn edge_cases() {
    check_queries(&with_partitions(2), read_seeds(1000), grammar::generate_edge_case).await;
}

#[tokio::test]
async fn tiny_batches_and_early_spills() {
    let failpoints = "aggregate.emit_early=return;query.spill_early=10%return";
    let options = with_partitions(4).set("query_batch_rows=2").env("FAILPOINTS", failpoints);
    let generate = |seed| if seed % 4 == 0 { grammar::generate(seed) } else { grammar::generate_tag_groups(seed) };
    check_queries(&options, read_seeds(600), generate).await;
}

#[tokio::test]
async fn cold_rows_and_a_tiny_cache() {
    let Range { start, end } = read_seeds(300);
    check_cold_queries(list_ordinary_statements, start..start.midpoint(end), grammar::generate).await;
    check_cold_queries(dashboards::list_statements, start.midpoint(end)..end, dashboards::generate).await;
}

async fn check_cold_queries(dataset: Dataset, seeds: Range<u64>, generate: Generator) {
    let site = Site::new();
    // The rows would fit into the smallest cache, so a failpoint evicts them.
    let options = with_partitions(2)
        .set("cold_cache_bytes=4MiB")
        .env("FAILPOINTS", &format!("cold.evict_page=20%return;{SMALL_CHUNKS}"));
    let options = options.set(&format!("backup_dir={}", site.path("store").display()));
    let server = Server::start(&site.path("data"), &options).await;
    load_databases(&server, dataset, &seeds, Some(&site.url())).await;
    check_server(&server, "optimizer = on", dataset, seeds, generate).await;
    let requests = metric(&server, "marigraph_cold_read_requests_total");
    println!("{requests} requests went to cold storage");
    assert!(requests > 0.0);
}

#[tokio::test]
async fn many_partitions() {
    for count in [16, 64] {
        check_queries(&with_partitions(count).set("query_batch_rows=4"), read_seeds(50), grammar::generate).await;
    }
}

#[tokio::test]
async fn many_partitions_with_little_memory() {
    let options = Options::default().set("query_partitions=64").set("query_memory_bytes=36MiB");
    // Each of these queries takes as long as hundreds of the others.
    let Range { start, end } = read_seeds(1000);
    check_queries(&options, start..start + (end - start).div_ceil(500), grammar::generate_large_sort).await;
}

#[tokio::test]
async fn stages_on_three_dnodes() {
    let Range { start, end } = read_seeds(400);
    let middle = end - (end - start) / 4;
    let generate = |seed| if seed % 8 == 0 { grammar::generate_edge_case(seed) } else { grammar::generate(seed) };
    check_queries_in_stages(list_ordinary_statements, start..middle, generate).await;
    check_queries_in_stages(dashboards::list_statements, middle..end, dashboards::generate).await;
    check_queries_in_stages(dashboards::list_hypertable_statements, middle..end, dashboards::generate).await;
}

async fn check_queries_in_stages(dataset: Dataset, seeds: Range<u64>, generate: Generator) {
    let cluster = Cluster::start_with(3, |_| with_partitions(2).set("query_batch_rows=200")).await;
    let coordinator = &cluster.servers[1];
    let count = seeds.end - seeds.start;
    load_databases(coordinator, dataset, &seeds, None).await;
    check_server(coordinator, "distributed_rows_min = 0", dataset, seeds, generate).await;
    for text in ["a query runs again without stages", "panicked"] {
        assert_eq!(cluster.search_logs(text), [""; 0]);
    }
    let staged = metric(coordinator, "marigraph_distributed_queries_total");
    println!("{staged} runs of {count} queries had stages");
    assert!(staged >= count as f64 / 2.0);
}

async fn check_queries(options: &Options, seeds: Range<u64>, generate: Generator) {
    check_queries_on(list_ordinary_statements, options, seeds, generate).await;
}

async fn check_queries_on(dataset: Dataset, options: &Options, seeds: Range<u64>, generate: Generator) -> Server {
    let server = Server::start_temporary(options).await;
    load_databases(&server, dataset, &seeds, None).await;
    check_server(&server, "optimizer = on", dataset, seeds, generate).await;
    server
}

/// Checks queries on a loaded dataset, in sessions with the `tested` setting.
async fn check_server(server: &Server, tested: &str, dataset: Dataset, seeds: Range<u64>, generate: Generator) {
    let oracle = std::env::var("ORACLE").unwrap_or_default();
    assert!(["", "postgres", "optimizer"].contains(&oracle.as_str()), "ORACLE must be postgres or optimizer");
    let postgres = if oracle == "optimizer" { None } else { Some(start_postgres(dataset).await) };
    let seeds = RefCell::new(seeds);
    let report = RefCell::new(Report::default());
    let connect = async |setting: &str| {
        let settings = format!("SET statement_timeout = '60s'; SET {setting}");
        with_setup(server.connect("postgres").await, &settings).await
    };
    let jobs = (0..read_number("JOBS", 2).max(1)).map(|_| async {
        let mut checker = Checker {
            optimized: connect(tested).await,
            unoptimized: connect("optimizer = off").await,
            uses_both_oracles: oracle.is_empty(),
            postgres: futures::future::OptionFuture::from(postgres.as_ref().map(Postgres::connect)).await,
            setup: String::new(),
        };
        for seed in std::iter::from_fn(|| seeds.borrow_mut().next()) {
            let query = generate(seed);
            let verdicts = checker.check(seed, &query).await;
            report.borrow_mut().record(&format!("SEED={seed} {};\n{};", checker.setup, query.sql), verdicts);
        }
    });
    futures::future::join_all(jobs).await;
    report.borrow().finish();
    assert!(!server.log().contains("panicked"), "the server has panicked");
}
