//! Tests that scripts with the clock, edge values, quoted names and typed parameters give PostgreSQL's answers.

use tests::Server;
use tests::fixtures::statements::run_each;
use tests::grammar::{Query, scripts};
use tests::postgres::Postgres;

use super::comparison::{QueryResult, compare_results, fetch_result};
use super::report::Report;
use super::{ZONES, read_seeds, with_partitions};

/// Plans are reused from the third run on.
const RUNS: usize = 4;

/// Replaces the clock in `sql` with the time in the first column of our answer.
fn replace_clock(sql: &str, answer: &QueryResult) -> String {
    let first_row = answer.as_ref().ok().and_then(|rows| rows.first());
    let Some((time, _)) = first_row.and_then(|row| row.split_once('|')) else { return sql.to_owned() };
    sql.replace("current_date", "now()::date")
        .replace("localtimestamp", "now()::timestamp")
        .replace("now()", &format!("({time}::timestamptz)"))
}

#[tokio::test]
async fn scripts() {
    let server = Server::start_temporary(&with_partitions(2)).await;
    let postgres = Postgres::start().await;
    let ours = server.connect("postgres").await;
    let oracle = postgres.connect().await;
    tokio::join!(run_each(&ours, scripts::TABLES), run_each(&oracle, scripts::TABLES));

    let mut report = Report::default();
    for seed in read_seeds(1000) {
        let zone = ZONES[(seed % 3) as usize];
        let setup = format!("SET timezone = '{zone}'; DELETE FROM target; INSERT INTO target (id) VALUES (1)");
        tokio::join!(run_each(&ours, &setup), run_each(&oracle, &setup));

        let script = scripts::generate(seed);
        let mut verdicts = Vec::new();
        for sql in &script {
            let is_repeated = ["UPDATE", "INSERT", "EXECUTE"].iter().any(|verb| sql.starts_with(verb));
            for _ in 0..if is_repeated { RUNS } else { 1 } {
                let query = Query { sql: sql.clone(), is_ordered: false, is_tdengine: false };
                let answer = fetch_result(&ours, &query).await;
                let expected = fetch_result(&oracle, &Query { sql: replace_clock(sql, &answer), ..query }).await;
                verdicts.push(("postgres", compare_results(&answer, &expected)));
            }
        }
        report.record(&format!("SEED={seed} {setup};\n{};", script.join(";\n")), verdicts);
    }
    report.finish();
}
