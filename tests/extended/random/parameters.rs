//! Tests that statements with parameters are described, answered and stored as in PostgreSQL.

use tests::raw::{self, RawClient};
use tests::{Server, grammar};

use super::comparison::{QueryResult, compare_results, normalize};
use super::report::Report;
use super::{
    SEEDS_PER_SETUP, ZONES, choose_database, load_databases, may_hit_postgres_bug, read_seeds, start_postgres,
    with_partitions,
};

/// Returns the described types of the parameters, and then the rows that the statement returns or leaves in `w`.
fn run_statement(client: &mut RawClient, sql: &str, types: &[u32], values: &[&str]) -> QueryResult {
    let messages = [
        raw::parse("", sql, types),
        raw::describe(b'S', ""),
        raw::bind("", "", values),
        raw::execute("", 0),
        raw::sync(),
    ];
    let mut responses = client.exchange(&messages.concat());
    if sql.starts_with("INSERT") || sql.starts_with("UPDATE") {
        responses.extend(client.query("SELECT * FROM w; DELETE FROM w; INSERT INTO w SELECT * FROM x"));
    }
    let mut lines = Vec::new();
    for response in responses {
        match response.split_once(' ') {
            Some(("error", error)) => return Err(error.to_owned()),
            Some(("parameters", _)) => lines.push(response),
            Some(("row", row)) => {
                lines.push(row.split('|').map(|cell| normalize(Some(cell))).collect::<Vec<_>>().join("|"))
            }
            _ => {}
        }
    }
    lines[1..].sort_unstable();
    Ok(lines)
}

/// Returns the types of the parameters in a result of [`run_statement`].
fn parse_types(result: &QueryResult) -> Vec<u32> {
    let description = result.as_ref().map_or("", |lines| &lines[0]);
    description.split(' ').filter_map(|word| word.parse().ok()).collect()
}

#[tokio::test]
async fn declared_and_untyped_parameters() {
    let server = Server::start_temporary(&with_partitions(2)).await;
    let postgres = start_postgres(super::list_ordinary_statements).await;
    // All statements share one database: that of this seed, whose rows are partly flushed.
    let seed = 2 * SEEDS_PER_SETUP;
    load_databases(&server, super::list_ordinary_statements, &(seed..seed + 1), None).await;
    let mut clients =
        [RawClient::connect(server.port, choose_database(seed)), RawClient::connect(postgres.port, "postgres")];
    for client in &mut clients {
        client.query("CREATE TABLE w (LIKE x); INSERT INTO w SELECT * FROM x");
    }
    let mut report = Report::default();
    for seed in read_seeds(300) {
        let grammar::Statement { bare_sql: mut sql, cast_sql, values } = grammar::generate_with_parameters(seed);
        if may_hit_postgres_bug(&grammar::Query { sql: sql.clone(), is_ordered: true, is_tdengine: false }) {
            continue;
        }
        let zone = format!("SET timezone = '{}'", ZONES[(seed % 3) as usize]);
        for client in &mut clients {
            client.query(&zone);
        }
        let [ours, oracle] = &mut clients;
        let expected = run_statement(oracle, &sql, &[], &values).or_else(|_| {
            sql = cast_sql;
            run_statement(oracle, &sql, &[], &values)
        });

        // The plan of a write is reused from its third run on.
        let types = if seed % 4 == 3 { parse_types(&expected) } else { Vec::new() };
        let runs = if sql.starts_with("INSERT") || sql.starts_with("UPDATE") { 4 } else { 1 };
        let check_run = |_| ("postgres", compare_results(&run_statement(ours, &sql, &types, &values), &expected));
        let verdicts = (0..runs).map(check_run).collect();
        report.record(&format!("SEED={seed} {zone};\n{sql}; -- {types:?} {values:?}"), verdicts);
    }
    report.finish();
}

#[tokio::test]
async fn padded_strings() {
    let server = Server::start_temporary(&with_partitions(2)).await;
    let postgres = tests::postgres::Postgres::start().await;
    let mut ours = RawClient::connect(server.port, "postgres");
    let mut oracle = RawClient::connect(postgres.port, "postgres");
    for client in [&mut ours, &mut oracle] {
        client.query(grammar::chars::SETUP);
    }

    let mut report = Report::default();
    for seed in read_seeds(1000) {
        let (sql, parameters) = grammar::chars::generate(seed);
        let (types, values): (Vec<_>, Vec<_>) = parameters.into_iter().unzip();
        let expected = run_statement(&mut oracle, &sql, &types, &values);
        let verdict = compare_results(&run_statement(&mut ours, &sql, &types, &values), &expected);
        report.record(&format!("SEED={seed}\n{sql}; -- {types:?} {values:?}"), vec![("postgres", verdict)]);
    }
    report.finish();
}
