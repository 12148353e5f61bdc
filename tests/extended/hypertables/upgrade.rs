//! Tests the hypertables and continuous aggregates of 1.2.0, in a directory, a backup and a dump.
//! `tests/data/released/a13666be/aggregates.sql` has their history.

use std::process::Command;

use tempfile::TempDir;
use tests::fixtures::statements::{query_lines, run, run_each, wait_for_row};
use tests::postgres::find_program;
use tests::{Options, Server, column, root};

use crate::released::unpack;

/// Starts a server on the released directory, or on an empty one that can read the released backup.
async fn start(directory: &str) -> (TempDir, Server) {
    let folder = tempfile::tempdir().unwrap();
    unpack(&root().join("tests/data/released/a13666be/aggregates.tar.zst"), folder.path());
    let options = Options::default().set(&format!("backup_dir={}/store", folder.path().display()));
    let server = Server::start(&folder.path().join(directory), &options).await;
    (folder, server)
}

async fn check_results_stay(server: &Server) {
    let client = server.connect("d").await;
    assert_eq!(column(&client, "SELECT relkind FROM pg_class WHERE relname = 'cut_days'").await, ["v"]);
    let changes = "INSERT INTO cut VALUES (NULL, 1), ('2026-03-01 05:00Z', 1), ('2026-03-04 05:00Z', 1);
        CALL refresh_continuous_aggregate('cut_days', NULL, NULL);
        CALL refresh_continuous_aggregate('whole_days', NULL, NULL);
        INSERT INTO whole VALUES ('2026-03-02 05:00Z', 1), ('2026-03-03 05:00Z', 1);
        CALL refresh_continuous_aggregate('whole_days', NULL, NULL)";
    run_each(&client, changes).await;
    assert_eq!(column(&client, "SELECT count FROM cut_days ORDER BY day").await, ["24", "24", "24", "25", "24", "2"]);
    assert_eq!(column(&client, "SELECT count FROM whole_days ORDER BY day").await, ["24", "24", "25", "24", "24"]);
    assert!(query_lines(&client, "SHOW CREATE TABLE cut").await[0].contains("DROP NOT NULL"));
}

#[tokio::test]
async fn directory_keeps_its_results_and_lists_its_policies() {
    let (_folder, server) = start("data").await;
    check_results_stay(&server).await;
    let client = server.connect("postgres").await;
    let name = r#""d"."public"."expiring""#;
    let remedy = format!("SELECT set_chunk_time_interval('{name}', interval '1 day')");
    let alert = format!("{name} now keeps rows up to 7 days longer. This shortens that: {remedy}");
    wait_for_row(&client, "SHOW ALERTS", &alert).await;
    run(&client, &remedy).await;
    wait_for_row(&client, "SHOW ALERTS", "up to 1 day longer").await;
}

#[tokio::test]
async fn backup_keeps_its_results() {
    let (_folder, server) = start("empty").await;
    run(&server.connect("postgres").await, "RESTORE DATABASE d FROM ''").await;
    check_results_stay(&server).await;
}

#[tokio::test]
async fn dump_keeps_its_results() {
    let (folder, server) = start("empty").await;
    run(&server.connect("postgres").await, "CREATE DATABASE d").await;
    // The second load drops the objects of the first.
    for _ in 0..2 {
        let mut psql = Command::new(find_program("psql"));
        psql.args(["-X", "-v", "ON_ERROR_STOP=1", "-f"]).arg(folder.path().join("dump.sql"));
        let output = psql.arg(format!("host=127.0.0.1 port={} user=root dbname=d", server.port)).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    check_results_stay(&server).await;
}
