//! Tests that a write which fails has changed nothing, or else says what it has changed.

use tests::fixtures::cluster::Cluster;
use tests::fixtures::statements::{query_lines, run, run_each};
use tests::raw::{self, RawClient};
use tests::{Options, Server, column, sqlstate, start_connected};
use tokio_postgres::Client;

/// The rows that no failing statement may change.
const STATE: &str = "SELECT n, (SELECT count(*) FROM document), (SELECT sum(length(body)) FROM document), \
    (SELECT count(*) FROM link), (SELECT count(*) FROM e.m), to_regclass('made') FROM account";

async fn create_tables(client: &Client) {
    let tables = "CREATE TABLE account (n int); INSERT INTO account VALUES (0);
        CREATE TABLE document (k int PRIMARY KEY, body text, note text); INSERT INTO document VALUES (0, 'a');
        CREATE TABLE link (k int REFERENCES document);
        CREATE DATABASE e VGROUPS 4 REPLICA 1; CREATE STABLE e.m (ts TIMESTAMP, v VARCHAR(1000)) TAGS (g INT)";
    run_each(client, tables).await;
    for child in 1..=8 {
        run(client, &format!("CREATE TABLE e.c{child} USING e.m TAGS ({child})")).await;
    }
}

/// Runs statements one by one until one fails, and returns its SQLSTATE and detail.
async fn run_until_error(client: &Client, statements: &str) -> (String, String) {
    for sql in statements.split(';') {
        if let Err(error) = client.batch_execute(sql).await {
            let error = error.as_db_error().expect("the server answers");
            run(client, "ROLLBACK").await;
            return (error.code().code().to_owned(), error.detail().unwrap_or_default().to_owned());
        }
    }
    panic!("no error: {statements}");
}

async fn assert_no_effect(client: &Client, statements: &str, expected: &str) {
    let before = query_lines(client, STATE).await;
    let (state, detail) = run_until_error(client, statements).await;
    assert_eq!(query_lines(client, STATE).await, before, "{statements}");
    assert!(state == expected && !detail.contains("applied"), "{statements}: {state} {detail}");
}

#[tokio::test]
async fn too_large_a_row_changes_nothing() {
    let server = Server::start_temporary(&Options::default().set("memory=2GiB")).await;
    let client = server.connect("postgres").await;
    create_tables(&client).await;
    for statements in [
        "INSERT INTO document VALUES (1, 'a'), (2, LARGE), (3, 'c')",
        "INSERT INTO document VALUES (1, 'a', 'b'), (2, HALF, HALF)",
        "INSERT INTO document SELECT g, CASE g WHEN 2 THEN LARGE ELSE 'a' END FROM generate_series(1, 3) g",
        "INSERT INTO document VALUES (1, 'a'), (0, LARGE) ON CONFLICT (k) DO UPDATE SET body = excluded.body",
        "BEGIN; UPDATE account SET n = 1; INSERT INTO document VALUES (1, LARGE); INSERT INTO link VALUES (1); COMMIT",
        "BEGIN; UPDATE account SET n = 1; UPDATE document SET body = LARGE; COMMIT",
        "BEGIN; UPDATE account SET n = 1; INSERT INTO document VALUES (1, HALF);
            UPDATE document SET note = HALF WHERE k = 1; COMMIT",
        "BEGIN; CREATE TABLE made (k int); INSERT INTO document VALUES (1, LARGE); COMMIT",
        "CREATE TABLE made AS SELECT LARGE AS body",
    ] {
        let statements = statements.replace("LARGE", "repeat('x', 17000000)").replace("HALF", "repeat('x', 8500000)");
        assert_no_effect(&client, &statements, "54001").await;
    }

    let data = format!("1\ta\n2\t{}\n3\tc\n", "x".repeat(17_000_000));
    let mut copy = raw::query("COPY document (k, body) FROM STDIN");
    data.as_bytes().chunks(1 << 16).for_each(|chunk| copy.extend(raw::message(b'd', chunk)));
    copy.extend(raw::message(b'c', b""));
    let responses = RawClient::connect(server.port, "postgres").exchange(&copy);
    assert!(responses[1].starts_with("error 54"), "{responses:?}");
    assert_eq!(column(&client, "SELECT count(*) FROM document").await, ["1"]);

    // A row just below the limit fits in a log entry.
    run(&client, "INSERT INTO document VALUES (1, repeat('x', 16 * 1024 * 1024 - 4096 - 3 * 64))").await;
}

#[tokio::test]
async fn unusable_child_table_changes_nothing() {
    let server = Server::start_temporary(&Options::default().set("memory=256MiB")).await;
    let client = server.connect("postgres").await;
    create_tables(&client).await;
    run_each(&client, "CREATE STABLE e.o (ts TIMESTAMP, v INT) TAGS (g INT); CREATE TABLE e.c9 USING e.o TAGS (9)")
        .await;
    let insert = "INSERT INTO e.m (tbname, ts, v)";
    for statements in [
        format!("{insert} SELECT 'c' || g, now(), 'a' FROM generate_series(1, 9) g"),
        // These rows are written in groups.
        format!("{insert} SELECT 'c' || (1 + g / 2500), now(), repeat('x', 1000) FROM generate_series(1, 20000) g"),
        format!("BEGIN; UPDATE account SET n = 1; {insert} VALUES ('c9', now(), 'a'); COMMIT"),
        format!("BEGIN; CREATE TABLE made (k int); {insert} VALUES ('c9', now(), 'a'); COMMIT"),
    ] {
        assert_no_effect(&client, &statements, "42P07").await;
    }
    run_each(&client, "BEGIN; UPDATE account SET n = 1; INSERT INTO e.c1 VALUES (now, 'a')").await;
    run(&server.connect("postgres").await, "DROP TABLE e.c1").await;
    let (state, detail) = run_until_error(&client, "COMMIT").await;
    assert!(state == "42P01" && !detail.contains("applied"), "{state} {detail}");
    assert_eq!(column(&client, "SELECT n FROM account").await, ["0"]);
}

#[tokio::test]
async fn error_after_a_step_of_ddl_says_so() {
    let (_server, client) = start_connected().await;
    run(&client, "CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (g INT)").await;
    let (state, detail) = run_until_error(&client, "ALTER TABLE m ADD COLUMN w INT, ADD COLUMN v INT").await;
    assert!(state == "42701" && detail.contains("stay applied"), "{state} {detail}");
    assert_eq!(run_until_error(&client, "ALTER TABLE m ADD COLUMN w INT").await, (state, String::new()));

    // This statement removes its table again.
    let (_, detail) = run_until_error(&client, "CREATE MATERIALIZED VIEW v AS SELECT 1 / count(*) AS n FROM m").await;
    assert_eq!(detail, "");
    assert_eq!(sqlstate(&client, "SELECT * FROM v").await, "42P01");
}

#[tokio::test]
async fn error_tells_of_changes_that_are_not_rolled_back() {
    let (_server, client) = start_connected().await;
    run_each(&client, "CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (g INT); CREATE TABLE p (k int PRIMARY KEY)").await;
    for (message, leaves_changes) in [
        ("INSERT INTO c USING m TAGS (1) VALUES (now, 1); SELECT 1 / 0", true),
        ("INSERT INTO c USING m TAGS (1) VALUES (now, 1); SELECT 1 / 0", false),
        ("ALTER TABLE c SET TAG g = 2; SELECT 1 / 0", true),
        ("BEGIN; CREATE USER u; INSERT INTO p VALUES (1), (1); COMMIT", true),
        ("BEGIN; INSERT INTO p VALUES (1); COMMIT AND CHAIN; SELECT 1 / 0", false),
        ("CREATE TABLE q AS SELECT 1 AS k; ALTER TABLE p ADD COLUMN v int DEFAULT 1; SELECT 1 / 0", false),
    ] {
        let error = client.batch_execute(message).await.unwrap_err();
        let detail = error.as_db_error().unwrap().detail().unwrap_or_default();
        assert_eq!(detail.contains("are not rolled back"), leaves_changes, "{message}: {detail}");
        run(&client, "ROLLBACK").await;
    }

    run(&client, "ALTER TABLE c SET TAG g = 3; SELECT 1").await;
    assert_eq!(run_until_error(&client, "SELECT 1 / 0").await.1, "");
}

#[tokio::test]
async fn commit_that_loses_a_leader_halfway_is_not_to_be_retried() {
    let mut cluster = Cluster::start_with(3, |_| Options::default().set("leader_wait_ms=2000")).await;
    let admin = cluster.servers[0].connect("postgres").await;
    run_each(&admin, "CREATE TABLE account (n int); INSERT INTO account VALUES (0)").await;
    run_each(
        &admin,
        "CREATE DATABASE e VGROUPS 1 REPLICA 1; CREATE TABLE e.m (ts TIMESTAMP, v INT) WITH (kind = 'series')",
    )
    .await;
    let owner = column(&admin, "SELECT dnode_id FROM information_schema.ins_vnodes WHERE db_name = 'e'").await;
    let owner = owner[0].parse::<usize>().unwrap() - 1;

    // The locks on the first table may move, so its transaction starts when the dnode is gone.
    cluster.servers[owner].kill();
    let client = cluster.servers[(owner + 1) % 3].connect("postgres").await;
    let is_ready = async || client.batch_execute("UPDATE account SET n = 0").await.is_ok();
    tests::wait_until("the plain table has a leader", is_ready).await;
    let statements = "BEGIN; UPDATE account SET n = n + 1; INSERT INTO e.m VALUES (now, 1); COMMIT";
    let (state, detail) = run_until_error(&client, statements).await;
    assert!(state == "40003" && detail.contains("including 1 rows"), "{state} {detail}");
    assert_eq!(column(&client, "SELECT n FROM account").await, ["1"]);
}
