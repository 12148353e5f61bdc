//! Plans and runs catalog queries that were captured from client tools, against a small catalog.

use super::fixture::{context, print, run};

const CLIENTS: &str = include_str!("testdata/clients.sql");

/// Queries of psql 15, with the results that PostgreSQL 15 returns for the same schema. A line of dashes separates each
/// query from its result.
const PSQL: &str = include_str!("testdata/psql.golden");

/// The minimum number of statements in [`CLIENTS`] that must succeed. Never lower it.
const RUN_MIN: usize = 119;

/// Substitutes the parameter values that the client would send into a statement.
fn bind_parameters(statement: &str) -> String {
    let text = statement.replace("$1::oid[]", "'{1009}'::oid[]");
    let text = text
        .replace("'jit', $1", "'jit', 'off'")
        .replace("ANY($1)", "ANY('{r,p,f}')")
        .replace("ANY($2)", "ANY('{r,p,f}')");
    text.replace("$1", "'public'").replace("$2", "'meters'").replace("$3", "'%'")
}

#[tokio::test]
async fn captured_statements_run() {
    let context = context();
    let statements: Vec<_> = CLIENTS.split(";\n").map(str::trim).filter(|statement| !statement.is_empty()).collect();
    let mut failed = Vec::new();
    for statement in &statements {
        match run(&bind_parameters(statement), &context, "UTC").await {
            Ok(rows) => {
                print(&rows, &context, "UTC");
            }
            Err(error) => failed.push(format!("{statement}\n--> {error}\n")),
        }
    }
    let ran = statements.len() - failed.len();
    println!("{}\n{ran} of {} run", failed.join("\n"), statements.len());
    assert!(ran >= RUN_MIN, "{ran} of {} run, {RUN_MIN} did before", statements.len());
}

#[tokio::test]
async fn psql_queries_match_postgres() {
    let context = context();
    let mut wrong = Vec::new();
    for pair in PSQL.split("\n====\n").filter(|pair| !pair.trim().is_empty()) {
        let (statement, expected) = pair.split_once("\n----\n").expect("a statement and its rows");
        let got = match run(statement, &context, "UTC").await {
            Ok(rows) => print(&rows, &context, "UTC"),
            Err(error) => error,
        };
        if got.trim_end() != expected.trim_end() {
            wrong.push(format!("{statement}\n--- PostgreSQL:\n{expected}\n--- here:\n{got}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}
