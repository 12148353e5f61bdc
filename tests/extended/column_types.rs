//! Tests PostgreSQL's column types with a real driver, and on their way through storage, backups and a pair.

use std::process::Command;

use tests::fixtures::pair::{ClusterPair, converged_rows};
use tests::fixtures::statements::{query_lines, run};
use tests::postgres::Postgres;
use tests::{Options, Server, column, root};

const SCHEMA: &str = "CREATE TABLE t (id uuid PRIMARY KEY, n int, a time, i interval, l timestamp, z timestamptz,
    s text[], v varchar(3))";
const INSERT: &str = "INSERT INTO t SELECT md5(g::text)::uuid, g, time '00:00' + g * interval '1.000001 s',
    nullif(g % 7, 0) * interval '1 mon -1 day 0.000001 s', timestamp '2026-01-01' + g * interval '0.000001 s', now(),
    CASE WHEN g % 5 > 0 THEN ARRAY[g::text, NULL] END, 'äöü' FROM generate_series(1, 3000) g";
const UPDATE: &str = "UPDATE t SET i = -i, s = '{}', a = NULL WHERE n % 3 = 0";
const ROWS: &str = "SELECT * FROM t ORDER BY id";

#[tokio::test]
async fn values_survive_a_crash_compaction_and_restore() {
    let folder = tempfile::tempdir().expect("a directory");
    let data = folder.path().join("data");
    let store = format!("{}/store", folder.path().display());
    let options = Options::default().set(&format!("backup_dir={store}"));
    let mut server = Server::start(&data, &options).await;
    run(&server.connect("postgres").await, "CREATE DATABASE d VGROUPS 1").await;
    let client = server.connect("d").await;
    for statement in [SCHEMA, INSERT, UPDATE] {
        run(&client, statement).await;
    }
    let expected = query_lines(&client, ROWS).await;
    server.kill();
    let server = Server::start(&data, &options).await;
    let client = server.connect("d").await;
    let lookup = "SELECT n FROM t WHERE id = 'C4CA4238A0B923820DCC509A6F75849B'::uuid";
    for statement in
        ["", "FLUSH DATABASE d", "UPDATE t SET i = i, s = s WHERE n < 99", "FLUSH DATABASE d", "COMPACT DATABASE d"]
    {
        run(&client, statement).await;
        assert_eq!(query_lines(&client, ROWS).await, expected, "{statement}");
        assert_eq!(column(&client, lookup).await, ["1"]);
    }
    assert!(column(&client, &format!("EXPLAIN {lookup}")).await.concat().contains("keys=1"));
    run(&client, "BACKUP DATABASE d TO ''").await;
    run(&client, "RESTORE DATABASE d FROM '' AS e").await;
    assert_eq!(query_lines(&server.connect("e").await, ROWS).await, expected);
}

#[tokio::test]
async fn values_reach_the_partner_cluster() {
    let pair = ClusterPair::start(&Options::default()).await;
    let clients = pair.link_both_ways(&format!("{SCHEMA}; {INSERT}")).await;
    run(&clients[0], UPDATE).await;
    assert_eq!(converged_rows(&clients, ROWS).await.len(), 3000);
    pair.run_cli(1, "verify");
}

#[tokio::test]
async fn parameters_and_copy_round_trip_as_in_postgres() {
    let data = tempfile::tempdir().expect("a directory");
    let options = Options::default();
    let (server, postgres) = tokio::join!(Server::start(data.path(), &options), Postgres::start());
    for connection in [format!("port={} user=root", postgres.port), format!("port={} user=root", server.port)] {
        let mut command = Command::new(root().join("target/venv/bin/python3"));
        let output =
            command.arg(root().join("tests/extended/column_types.py")).arg(&connection).output().expect("Python runs");
        assert!(output.status.success(), "{connection}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

#[tokio::test]
async fn clients_receive_padding_also_in_the_dialect() {
    let fixture = tests::fixtures::import::ImportFixture::start().await;
    fixture.query("CREATE TABLE c (a char(3)); INSERT INTO c VALUES ('é')").await;
    assert_eq!(fixture.query("SELECT * FROM c").await, ["é  "]);
    assert_eq!(fixture.query("SET dialect = tdengine; SELECT * FROM c").await, ["é  "]);
}
