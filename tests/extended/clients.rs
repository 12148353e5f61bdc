//! Tests the Python driver psycopg.

use std::process::Command;

use tests::fixtures::statements::run;
use tests::{Options, Server, root};

#[tokio::test]
async fn typical_psycopg_usage_works() {
    let server = Server::start_temporary(&Options::default()).await;
    run(&server.connect("postgres").await, "CREATE DATABASE driven").await;
    let script = root().join("tests/extended/psycopg_client.py");
    let python = root().join("target/venv/bin/python3");
    assert!(python.exists(), "{} is not there: `scripts/setup test` makes it", python.display());
    let output = Command::new(python).arg(script).arg(server.port.to_string()).output().expect("Python can be run");
    let said = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}\n{}", server.log());
}
