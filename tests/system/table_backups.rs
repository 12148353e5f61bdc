//! Tests BACKUP TABLE, and RESTORE TABLE from its backups.

use tests::fixtures::cold::{assert_equals_twin, count_bytes, create_history, run_on_both};
use tests::fixtures::site::{Site, assert_cli};
use tests::fixtures::statements::{query_lines, run, run_each};
use tests::sqlstate;

#[tokio::test]
async fn backup_is_incremental_and_holds_only_its_tables() {
    let site = Site::new();
    let server = site.start("first", &[]).await;
    let client = server.connect("postgres").await;
    let url = format!("{}/tables", site.url());
    create_history(&client, &site.url(), "VGROUPS 2").await;
    run_each(
        &client,
        "CREATE TABLE d.plain (id INT PRIMARY KEY, name TEXT); INSERT INTO d.plain VALUES (1, 'kept');
        CREATE TABLE d.other (ts TIMESTAMP, v TEXT) WITH (kind = 'series');
        INSERT INTO d.other SELECT timestamp '2020-01-01' + g * interval '1 second', md5(g::text) \
        FROM generate_series(1, 10000) g",
    )
    .await;
    let backup = format!("BACKUP TABLE d.m, d.plain TO '{url}'");
    let blobs = site.path("store/tables/piece");
    run(&client, &backup).await;
    let first = count_bytes(&blobs);
    assert!(first < 80_000, "{first} bytes include the other table");
    run_on_both(&client, "INSERT INTO $db.t1 VALUES ('2020-01-02 00:00:01', -1, 'late')").await;
    run(&client, &backup).await;
    let added = count_bytes(&blobs) - first;
    assert!(added < first / 3, "{added} bytes were added to {first}");
    assert_cli(&server, &format!("backup delete {url} --keep 1"), 0, "");
    assert_cli(&server, &format!("backup verify {url} --read"), 0, "missing or damaged: 0");

    run_each(&client, "DROP STABLE d.m; DROP TABLE d.plain, d.other").await;
    run_each(&client, &format!("RESTORE TABLE d.m FROM '{url}'; RESTORE TABLE d.plain FROM '{url}'")).await;
    assert_equals_twin(&client, "d").await;
    assert_eq!(query_lines(&client, "TABLE d.plain").await, ["1|kept"]);
    assert_eq!(sqlstate(&client, &format!("RESTORE TABLE d.other FROM '{url}'")).await, "42P01");
    assert_eq!(sqlstate(&client, &format!("RESTORE DATABASE d FROM '{url}' AS e")).await, "42704");
    assert_eq!(sqlstate(&client, &format!("BACKUP TABLE d.other TO '{url}'")).await, "42P01");
}

#[tokio::test]
async fn restore_takes_the_newest_backup_that_has_the_table() {
    let site = Site::new();
    let server = site.start("first", &[]).await;
    create_history(&server.connect("postgres").await, &site.url(), "VGROUPS 1").await;
    let client = server.connect("d").await;
    run_each(
        &client,
        "CREATE SCHEMA s; CREATE TABLE s.p (v INT); INSERT INTO s.p VALUES (5); BACKUP TABLE s.p, t1 TO ''; \
         DROP TABLE s.p;
        BACKUP DATABASE d TO ''; DELETE FROM t1 WHERE v > 1; DROP TABLE t2; BACKUP TABLE m TO ''; DROP TABLE t1;
        RESTORE TABLE d.s.p FROM ''; RESTORE TABLE t1 FROM ''; RESTORE TABLE t2 FROM ''",
    )
    .await;
    assert_eq!(query_lines(&client, "TABLE s.p; SELECT v FROM t1; SELECT count(*) FROM t2").await, ["5", "1", "100"]);
}

#[tokio::test]
async fn restore_refuses_a_database_in_which_the_rows_would_expire() {
    let site = Site::new();
    let server = site.start("first", &[]).await;
    let client = server.connect("postgres").await;
    let create = "CREATE DATABASE d VGROUPS 1; CREATE DATABASE short VGROUPS 1 KEEP 30d;
        CREATE TABLE d.t (ts TIMESTAMP, v INT) WITH (kind = 'series'); INSERT INTO d.t VALUES (now - 40d, 1) (now, 2)";
    run_each(&client, &format!("{create}; BACKUP TABLE d.t TO '{}'", site.url())).await;
    let restore = format!("RESTORE TABLE d.t FROM '{}' AS short.t", site.url());
    assert_eq!(sqlstate(&client, &restore).await, "22023");
    run_each(&client, &format!("ALTER DATABASE short KEEP 50d; {restore}")).await;
    assert_eq!(query_lines(&client, "SELECT count(*) FROM short.t").await, ["2"]);
}
