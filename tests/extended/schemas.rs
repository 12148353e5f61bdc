//! Tests schemas, sequences and temporary tables through restarts, restores, a standby, a pair and several dnodes.

use std::collections::BTreeSet;

use futures::SinkExt;
use tests::fixtures::pair::ClusterPair;
use tests::fixtures::site::Site;
use tests::fixtures::statements::{now, query_lines, run_each, wait_for_row};
use tests::{Options, Server, column, sqlstate, wait_for};
use tokio_postgres::Client;

/// The schema has the name of its database, which must not confuse the two.
const OBJECTS: &str = "CREATE SCHEMA d;
    CREATE SEQUENCE d.down INCREMENT -1;
    CREATE TABLE d.t (id INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n BIGINT DEFAULT nextval('d.down'));
    ALTER SEQUENCE d.down OWNED BY d.t.n;
    CREATE VIEW d.v AS SELECT id, n FROM d.t;
    INSERT INTO d.t VALUES (DEFAULT), (DEFAULT);
    CREATE SEQUENCE reset START 1000;
    SELECT nextval('reset');
    CREATE TEMP TABLE scratch AS SELECT 1 AS k;
    CREATE TEMP VIEW scratch_view AS SELECT k FROM scratch";

/// Moves a sequence backwards, after its first value may have been replicated.
const RESET: &str = "SELECT setval('reset', 7)";

const TEMPORARY_VIEWS: &str = "SELECT count(*) FROM information_schema.ins_views
    WHERE db_name = current_database() AND view_name LIKE 'pg_temp%'";

async fn create_objects(server: &Server, options: &str) -> Client {
    run_each(&server.connect("postgres").await, &format!("CREATE DATABASE d VGROUPS 2 {options}")).await;
    let client = server.connect("d").await;
    run_each(&client, OBJECTS).await;
    client
}

async fn assert_new_values(client: &Client, table: &str) {
    assert_eq!(column(client, &format!("INSERT INTO {table} DEFAULT VALUES RETURNING id > 2 AND n < -2")).await, ["t"]);
    assert_eq!(sqlstate(client, &format!("INSERT INTO {table} VALUES (9)")).await, "428C9");
}

/// Checks the state after [`OBJECTS`] and [`RESET`], from another session.
async fn assert_objects(client: &Client) {
    assert_eq!(query_lines(client, "SELECT * FROM d.v ORDER BY id").await, ["1|-1", "2|-2"]);
    assert_new_values(client, "d.t").await;
    assert_eq!(column(client, "SELECT nextval('reset')").await, ["8"]);
    assert_eq!(sqlstate(client, "SELECT * FROM scratch").await, "42P01");
}

#[tokio::test]
async fn kill_keeps_schemas_and_sequences_but_not_temporary_tables() {
    let site = Site::new();
    let mut server = site.start("one", &[]).await;
    let client = create_objects(&server, "").await;
    run_each(&client, RESET).await;
    run_each(&client, "BEGIN; CREATE SCHEMA uncommitted; CREATE TABLE uncommitted.t (k INT)").await;
    server.kill();
    let server = site.start("one", &[]).await;
    let client = server.connect("d").await;
    assert_objects(&client).await;
    wait_for(&client, TEMPORARY_VIEWS, 0).await;
    wait_for(&client, "SELECT sum(tables) FROM information_schema.ins_vgroups WHERE db_name = 'd'", 1).await;
}

#[tokio::test]
async fn temporary_tables_end_with_their_session_only() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let first = create_objects(&server, "").await;
    let second = server.connect("d").await;
    run_each(&second, "CREATE TEMP VIEW own AS SELECT 2").await;
    let schema = column(&first, "SELECT (current_schemas(true))[1]").await.remove(0);
    assert_eq!(sqlstate(&second, &format!("SELECT * FROM {schema}.scratch")).await, "0A000");
    assert_eq!(column(&second, TEMPORARY_VIEWS).await, ["2"]);
    drop(first);
    wait_for(&second, TEMPORARY_VIEWS, 1).await;
    assert_eq!(column(&second, "SELECT * FROM own").await, ["2"]);
}

#[tokio::test]
async fn copy_and_prepared_statements_follow_the_search_path() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = create_objects(&server, "").await;
    run_each(&client, "CREATE TABLE t (n BIGINT)").await;
    let insert = client.prepare("INSERT INTO t (n) VALUES ($1)").await.expect("prepared");
    run_each(&client, "BEGIN").await;
    client.execute(&insert, &[&5_i64]).await.expect("inserted");
    run_each(&client, "SET search_path = d").await;
    client.execute(&insert, &[&6_i64]).await.expect("inserted");
    let mut sink = Box::pin(client.copy_in("COPY t (id) FROM STDIN").await.expect("started"));
    sink.send(&b"40\n"[..]).await.expect("sent");
    sink.as_mut().finish().await.expect("copied");
    run_each(&client, "COMMIT").await;
    let rows =
        query_lines(&client, "SELECT n FROM d.public.t; SELECT d.d.t.id, n FROM d.d.t WHERE id > 2 ORDER BY 1").await;
    assert_eq!(rows, ["5", "3|6", "40|-3"]);
}

#[tokio::test]
async fn backup_restores_database_and_single_table() {
    let site = Site::new();
    let source = site.start("one", &[]).await;
    let target = site.start("two", &[]).await;
    let client = create_objects(&source, "").await;
    run_each(&client, &format!("{RESET}; BACKUP DATABASE d TO ''")).await;
    run_each(&target.connect("postgres").await, "RESTORE DATABASE d FROM '' AS e").await;
    let restored = target.connect("e").await;
    assert_objects(&restored).await;
    wait_for(&restored, TEMPORARY_VIEWS, 0).await;
    run_each(&client, "DROP TABLE d.t CASCADE; RESTORE TABLE d.d.t FROM ''").await;
    assert_new_values(&client, "d.t").await;
}

#[tokio::test]
async fn restore_to_a_time_ignores_a_later_restart() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = create_objects(&server, &format!("WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 1", site.url())).await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    run_each(&client, &format!("{RESET}; BACKUP DATABASE d TO ''")).await;
    let then = now(&client).await;
    run_each(&client, &format!("TRUNCATE d.t RESTART IDENTITY; RESTORE DATABASE d FROM '' AS e TO TIMESTAMP '{then}'"))
        .await;
    assert_objects(&server.connect("e").await).await;
}

#[tokio::test]
async fn standby_follows_sequences_backwards() {
    let site = Site::new();
    let source = site.start("one", &[]).await;
    let standby = site.start("two", &[]).await;
    let client = create_objects(&source, &format!("WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 1", site.url())).await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    run_each(&standby.connect("postgres").await, "RESTORE CLUSTER FROM '' FOLLOW").await;
    let reader = standby.connect("d").await;
    wait_for(&reader, TEMPORARY_VIEWS, 1).await;
    run_each(&client, RESET).await;
    wait_for(&reader, "SELECT last_value FROM reset", 7).await;
    assert_eq!(sqlstate(&reader, "SELECT nextval('reset')").await, "25006");
    run_each(&reader, "PROMOTE STANDBY").await;
    assert_objects(&reader).await;
    wait_for(&reader, TEMPORARY_VIEWS, 0).await;
}

#[tokio::test]
async fn pair_replicates_schemas_and_hands_over_sequences() {
    let pair = ClusterPair::start(&Options::default()).await;
    let [first, second] = pair.link_both_ways(OBJECTS).await;
    run_each(&first, RESET).await;
    wait_for(&second, "SELECT last_value FROM reset", 7).await;
    assert_eq!(sqlstate(&second, "SELECT nextval('reset')").await, "25006");
    run_each(&second, "TAKE OVER").await;
    assert_objects(&second).await;
    assert_eq!(sqlstate(&first, "SELECT nextval('reset')").await, "25006");
    run_each(&first, "INSERT INTO scratch VALUES (2)").await;
    run_each(&second, "ALTER SCHEMA d RENAME TO e").await;
    wait_for_row(&first, "SHOW VIEWS", "e.v").await;
    wait_for(&first, "SELECT count(*) FROM e.v", 3).await;
    drop(first);
    wait_for(&second, TEMPORARY_VIEWS, 0).await;
    run_each(&second, "DROP SCHEMA e CASCADE").await;
    let first = pair.servers[0].connect("d").await;
    run_each(&first, "SET search_path = e, public").await;
    wait_for(&first, "SELECT current_schema()", "public").await;
}

#[tokio::test]
async fn three_dnodes_never_repeat_a_value() {
    let site = Site::new();
    let mut servers = site.start_three_dnodes().await;
    let clients =
        [create_objects(&servers[0], "REPLICA 3").await, servers[1].connect("d").await, servers[2].connect("d").await];
    let draw = async |clients: &[Client]| {
        let sql = "SELECT nextval('reset') FROM generate_series(1, 500)";
        futures::future::join_all(clients.iter().map(|client| column(client, sql))).await.concat()
    };
    let mut values = draw(&clients).await;
    servers[0].kill();
    values.extend(draw(&clients[1..]).await);
    assert_eq!(values.iter().collect::<BTreeSet<_>>().len(), 2500);
    run_each(&clients[1], RESET).await;
    wait_for(&clients[2], "SELECT last_value FROM reset", 7).await;
    assert_objects(&clients[2]).await;
}
