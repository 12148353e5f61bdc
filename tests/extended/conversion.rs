//! Tests the conversion of what 1.2.0 has stored with `defaults = 1`, in a directory, a restore and a standby.
//! `tests/data/released/a13666be/open.sql` has its objects.

use tempfile::TempDir;
use tests::fixtures::http::send_request;
use tests::fixtures::statements::{log_in, query_lines, run, run_each, wait_for_row};
use tests::{Options, Server, column, root, sqlstate, wait_for, wait_until};
use tokio_postgres::Client;

use crate::released::unpack;

const OPTIONS: &str = "SELECT name, wal_level, wal_fsync_period, split_part(keep, ',', 1) \
    FROM information_schema.ins_databases WHERE name IN ('chosen', 'newer', 'old') ORDER BY 1";
const CONVERTED_OPTIONS: [&str; 3] = ["chosen|1|0|576000m", "newer|2|0|5256000m", "old|2|0|52560000m"];

/// Starts a server on the released directory, or on an empty one that can read the released backup.
async fn start(directory: &str) -> (TempDir, Server) {
    let folder = tempfile::tempdir().unwrap();
    unpack(&root().join("tests/data/released/a13666be/open.tar.zst"), folder.path());
    let server = restart(&folder, directory).await;
    (folder, server)
}

async fn restart(folder: &TempDir, directory: &str) -> Server {
    let options = Options::default().set(&format!("backup_dir={}/store", folder.path().display()));
    Server::start(&folder.path().join(directory), &options).await
}

async fn enter_old(server: &Server, user: &str) -> Client {
    let config = format!("host=127.0.0.1 port={} user={user} password={user}-secret dbname=old", server.port);
    let (client, connection) = tokio_postgres::connect(&config, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Checks what must hold even before the conversion.
async fn check_reads(server: &Server) {
    let anything = enter_old(server, "anything").await;
    assert_eq!(column(&anything, "SELECT id FROM billing.invoices").await, ["7"]);
    assert_eq!(column(&anything, "SELECT n FROM rounded").await, ["4"]);
    let week = "SELECT pg_typeof(week) FROM weeks WHERE id = 1";
    assert_eq!(column(&anything, week).await, ["timestamp with time zone"]);

    let clerk = enter_old(server, "clerk").await;
    assert_eq!(query_lines(&clerk, "SELECT i.id, j.id FROM invoices i, jobs j").await, ["7|1"]);
    assert_eq!(sqlstate(&clerk, "SELECT * FROM rounded").await, "42501");
}

async fn check_converted(server: &Server) {
    let root = server.connect("old").await;
    wait_for_row(&root, "SHOW ALERTS", r#"ALTER DATABASE "old" WAL_LEVEL 1 KEEP 3650"#).await;
    wait_for_row(&root, "SHOW ALERTS", r#"REVOKE ALL ON *.* FROM "anything""#).await;
    assert_eq!(query_lines(&root, OPTIONS).await, CONVERTED_OPTIONS);
    let comment = "SELECT shobj_description(oid, 'pg_database') IS NULL FROM pg_database WHERE datname = 'waiting'";
    assert_eq!(column(&root, comment).await, ["t"]);
    check_reads(server).await;

    // Stored SQL runs on, but new text gets the rules of 2.0.
    run(&root, "REFRESH MATERIALIZED VIEW sets").await;
    assert_eq!(column(&root, "SELECT tag FROM sets ORDER BY 1").await, ["1", "2"]);
    run(&root, "INSERT INTO m1 VALUES ('2026-06-03 10:30:00+00', 2.6)").await;
    wait_for(&root, "SELECT total FROM doubled_sums", "8").await;
    assert_eq!(sqlstate(&root, "CREATE VIEW again AS SELECT twice(size) FROM jobs").await, "42883");
    run(&root, "CREATE VIEW new_weeks AS SELECT time_bucket('1 week', day) AS week FROM jobs").await;
    assert_eq!(column(&root, "SELECT pg_typeof(week) FROM new_weeks").await, ["date"]);

    // A view stays old when ALTER TABLE rewrites it, and its `*` keeps its columns.
    run_each(&root, "ALTER TABLE jobs RENAME day TO due; ALTER TABLE jobs ADD COLUMN secret int").await;
    assert_eq!(column(&root, "SELECT pg_typeof(week) FROM weeks").await, ["timestamp with time zone"]);
    assert_eq!(sqlstate(&root, "SELECT secret FROM everything").await, "42703");

    // pg_dump reads the state of a sequence in this way.
    assert_eq!(query_lines(&root, "SELECT last_value, is_called FROM jobs_id_seq").await, ["1|t"]);
    assert_eq!(column(&root, "INSERT INTO jobs DEFAULT VALUES RETURNING id").await, ["2"]);

    // A collector goes on in its tables.
    let line = "cpu.load,host=a.example host=2.5 1780480860000000000";
    assert_eq!(send_request(server, "POST", "/write?db=old&table_name_key=host", line).unwrap().0, 204);
    assert_eq!(query_lines(&root, "SELECT tbname, count(*) FROM cpu_load GROUP BY 1").await, ["a_example|2"]);

    // Privileges are strict for a new user, and those of the conversion can be taken back.
    run_each(&root, "CREATE USER newcomer PASSWORD 'newcomer-secret'; REVOKE ALL ON *.* FROM anything").await;
    for user in ["newcomer", "anything"] {
        assert_eq!(sqlstate(&enter_old(server, user).await, "SELECT * FROM jobs").await, "42501");
    }
}

#[tokio::test]
async fn directory_is_converted_once() {
    let (folder, mut server) = start("data").await;
    check_converted(&server).await;
    run(&server.connect("postgres").await, "ALTER DATABASE old WAL_LEVEL 1 WAL_FSYNC_PERIOD 3000 KEEP 3650").await;
    run(&server.connect("postgres").await, "ALTER DATABASE old RESET ALL").await;
    let alerts = async || query_lines(&server.connect("postgres").await, "SHOW ALERTS").await.concat();
    wait_until("the alert omits what was undone", async || !alerts().await.contains(r#"DATABASE "old""#)).await;
    server.kill();

    let server = restart(&folder, "data").await;
    assert_eq!(query_lines(&server.connect("postgres").await, OPTIONS).await[2], "old|1|3000|5256000m");
    assert_eq!(sqlstate(&enter_old(&server, "anything").await, "SELECT * FROM jobs").await, "42501");
}

#[tokio::test]
async fn restored_cluster_is_converted() {
    let (_folder, server) = start("empty").await;
    let root = server.connect("postgres").await;
    run(&root, "CREATE USER bystander PASSWORD 'bystander-secret'").await;
    run(&root, "RESTORE CLUSTER FROM ''").await;
    check_converted(&server).await;
    let bystander = log_in(&server, "bystander", "bystander-secret").await.unwrap();
    assert_eq!(sqlstate(&bystander, "SELECT * FROM old.jobs").await, "42501");
}

#[tokio::test]
async fn restore_keeps_the_retention_that_it_names() {
    let (_folder, server) = start("empty").await;
    let root = server.connect("postgres").await;
    run(&root, "RESTORE DATABASE old FROM '' WITH (KEEP = 3650d)").await;
    assert_eq!(query_lines(&root, OPTIONS).await, ["old|2|0|5256000m"]);
}

#[tokio::test]
async fn restored_tables_keep_their_serials_and_collectors() {
    let (_folder, server) = start("empty").await;
    let root = server.connect("postgres").await;
    let restores = "CREATE DATABASE old; RESTORE TABLE old.jobs FROM ''; RESTORE TABLE old.cpu_load FROM ''; USE old";
    run_each(&root, restores).await;
    assert_eq!(column(&root, "INSERT INTO jobs DEFAULT VALUES RETURNING id").await, ["2"]);
    let line = "cpu.load,host=a.example host=2.5 1780480860000000000";
    assert_eq!(send_request(&server, "POST", "/write?db=old&table_name_key=host", line).unwrap().0, 204);
    assert_eq!(query_lines(&root, "SELECT tbname, count(*) FROM cpu_load GROUP BY 1").await, ["a_example|2"]);
}

#[tokio::test]
async fn restored_table_stays_old_under_another_name() {
    let (_folder, server) = start("empty").await;
    let root = server.connect("postgres").await;
    run_each(&root, "CREATE DATABASE old; RESTORE TABLE old.cpu_load FROM '' AS old.load; USE old").await;
    let line = "load,host=a.example host=2.5 1780480860000000000";
    assert_eq!(send_request(&server, "POST", "/write?db=old&table_name_key=host", line).unwrap().0, 204);
    assert_eq!(query_lines(&root, "SELECT tbname, count(*) FROM load GROUP BY 1").await, ["a_example|2"]);

    // The backup has milliseconds, and the new database microseconds.
    let times = ["2026-06-03 10:00:00+00", "2026-06-03 10:01:00+00"];
    assert_eq!(column(&root, "SELECT _ts FROM load ORDER BY 1").await, times);
}

#[tokio::test]
async fn standby_is_converted_at_its_promotion() {
    let (_folder, server) = start("empty").await;
    let root = server.connect("postgres").await;
    run(&root, "RESTORE CLUSTER FROM '' FOLLOW").await;
    check_reads(&server).await;
    run(&root, "PROMOTE STANDBY").await;
    check_converted(&server).await;
}
