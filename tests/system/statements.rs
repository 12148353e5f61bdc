//! Thousands of statements of a seeded grammar over plain tables: what is answered is PostgreSQL 15's answer.
//!
//! `STATEMENTS=20000 SEED=7` asks for others than `make test` does; what differs is printed, and what is refused is counted.

use std::collections::BTreeMap;

use tests::grammar::{Grammar, TABLES};
use tests::postgres::Postgres;
use tests::{Options, Server};
use tokio_postgres::{Client, SimpleQueryMessage};

const ZONES: [&str; 3] = ["UTC", "Asia/Kolkata", "America/New_York"];

/// Rows in an order of their own, or the SQLSTATE and the message.
async fn answer(client: &Client, sql: &str) -> Result<Vec<Vec<String>>, (String, String)> {
    let messages = client.simple_query(sql).await.map_err(|error| {
        let error = error.as_db_error().expect("the server goes on");
        (error.code().code().to_owned(), error.message().to_owned())
    })?;
    let rows = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some((0..row.len()).map(|at| shown(row.get(at))).collect()),
        _ => None,
    });
    let mut rows = rows.collect::<Vec<_>>();
    rows.sort_unstable();
    Ok(rows)
}

/// Numbers to ten digits: how many are printed beyond is each server's own.
fn shown(cell: Option<&str>) -> String {
    let Some(cell) = cell else { return "NULL".to_owned() };
    match cell.parse::<f64>() {
        Ok(number) if number.is_finite() => format!("{:.9e}", number + 0.0),
        _ => format!("'{cell}'"),
    }
}

fn asked(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).map_or(otherwise, |value| value.parse().expect("a number"))
}

#[tokio::test]
async fn what_is_answered_is_postgresqls_answer() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(folder.path(), &Options::default()).await;
    let postgres = Postgres::start().await;
    server.connect("postgres").await.batch_execute("CREATE DATABASE plain PRECISION 'us'").await.expect("a database");
    let (ours, theirs) = (server.connect("plain").await, postgres.connect().await);
    for client in [&ours, &theirs] {
        client.batch_execute(TABLES).await.expect("tables");
        client.batch_execute("SET statement_timeout = '20s'").await.expect("set");
    }
    // It takes tables without statistics for large, and would spend most of this test compiling.
    theirs.batch_execute("SET jit = off").await.expect("set");
    let (seed, statements) = (asked("SEED", 0), asked("STATEMENTS", 500));
    let mut grammar = Grammar::new(seed);
    let (mut answered, mut refused, mut wrong) = (0_u64, BTreeMap::<_, (u64, String)>::new(), Vec::new());
    for at in 0..statements {
        if at % 100 == 0 {
            let zone = ZONES[usize::try_from(at / 100 % 3).expect("one of three")];
            for client in [&ours, &theirs] {
                client.batch_execute(&format!("SET timezone = '{zone}'")).await.expect("set");
            }
        }
        let sql = grammar.query();
        let Ok(right) = answer(&theirs, &sql).await else { continue };
        match answer(&ours, &sql).await {
            Ok(rows) if rows == right => answered += 1,
            Ok(rows) => wrong.push(format!("{sql};\n  ours   {rows:?}\n  theirs {right:?}")),
            Err((state, message)) if state == "XX000" => wrong.push(format!("{sql};\n  {message}")),
            Err(why) => refused.entry(why).or_insert((0, sql)).0 += 1,
        }
    }
    let refusals = refused.values().map(|(times, _)| times).sum::<u64>();
    let told = format!("seed {seed}: {answered} right, {} wrong, {refusals} refused", wrong.len());
    println!("{told}: {refused:#?}");
    assert!(wrong.is_empty(), "{told}\n{}", wrong.join("\n"));
    assert!(refusals * 10 <= answered, "{told}: {refused:#?}");
}
