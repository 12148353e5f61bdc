//! Tests CONNECT, TEMPORARY, USAGE on schemas, CREATEROLE, VALID UNTIL and the limits of users.

use tests::fixtures::cluster::Cluster;
use tests::fixtures::statements::{log_in, run, run_each};
use tests::{Options, Server, column, sqlstate, wait_for, wait_until};
use tokio_postgres::{Client, NoTls};

async fn start(settings: &[&str], setup: &str) -> (Cluster, Client) {
    let options = settings.iter().fold(Options::default(), |options, setting| options.set(setting));
    let cluster = Cluster::start_with(1, |_| options.clone()).await;
    let root = cluster.servers[0].connect("postgres").await;
    run_each(&root, setup).await;
    (cluster, root)
}

async fn login_state(server: &Server, user: &str, database: &str) -> String {
    let config = format!("host=127.0.0.1 port={} user={user} dbname={database}", server.port);
    tokio_postgres::connect(&config, NoTls)
        .await
        .err()
        .map_or(String::new(), |error| error.code().unwrap().code().into())
}

async fn assert_denied(client: &Client, statements: &str) {
    for statement in statements.split(';') {
        assert_eq!(sqlstate(client, statement).await, "42501", "{statement}");
    }
}

#[tokio::test]
async fn revocations_close_databases_and_schemas() {
    let setup = "CREATE USER ann; CREATE DATABASE d VGROUPS 1; CREATE TABLE d.t (v int); CREATE SCHEMA s; \
        CREATE TABLE s.t (v int); CREATE VIEW window_on_s AS SELECT * FROM s.t; \
        GRANT SELECT, INSERT ON d.t, s.t, window_on_s TO ann; GRANT USAGE ON SCHEMA s TO ann; \
        CREATE STABLE d.m (ts timestamp, v int) TAGS (g int); \
        CREATE TABLE d.c USING d.m TAGS (1); GRANT SELECT ON d.m TO ann";
    let (cluster, root) = start(&[], setup).await;
    let server = &cluster.servers[0];
    let ann = log_in(server, "ann", "").await.unwrap();
    let uses = "SELECT * FROM d.t; INSERT INTO d.t VALUES (1); SELECT * FROM s.t; INSERT INTO s.t VALUES (1); \
        CREATE TEMP TABLE IF NOT EXISTS x (v int); USE d";
    for _ in 0..3 {
        run_each(&ann, &format!("{uses}; USE postgres")).await;
    }

    let revocations = "REVOKE CONNECT ON DATABASE d FROM PUBLIC; REVOKE TEMP ON DATABASE postgres FROM PUBLIC; \
        REVOKE USAGE ON SCHEMA s FROM ann";
    run_each(&root, revocations).await;
    assert_denied(&ann, &format!("{uses}; DESCRIBE d.t; SHOW CREATE TABLE d.t")).await;
    assert_eq!(login_state(server, "ann", "d").await, "42501");
    assert_eq!(column(&ann, "SELECT count(*) FROM information_schema.ins_tags").await, ["0"]);
    assert_eq!(column(&ann, "SELECT count(*) FROM window_on_s").await, ["3"]);
    assert_eq!(
        column(&ann, "SELECT has_schema_privilege('s', 'USAGE') OR has_database_privilege('d', 'CONNECT')").await,
        ["f"]
    );
    assert_eq!(column(&root, "SELECT datacl FROM pg_database WHERE datname = 'd'").await, ["{root=CTc/root,=T/root}"]);

    run_each(&root, "GRANT ALL ON DATABASE d, postgres TO ann; GRANT USAGE ON SCHEMA s TO ann").await;
    for _ in 0..3 {
        run_each(&ann, &format!("{uses}; USE postgres")).await;
    }
    run_each(&root, "REVOKE USAGE ON SCHEMA s FROM ann; REVOKE USAGE ON SCHEMA public FROM PUBLIC").await;
    assert_denied(&ann, "SELECT * FROM s.t; SELECT count(*) FROM window_on_s").await;
    for (option, state) in
        [("CONNECTION LIMIT 0", "53300"), ("CONNECTION LIMIT -1", ""), ("ALLOW_CONNECTIONS false", "55000")]
    {
        run(&root, &format!("ALTER DATABASE d {option}")).await;
        assert_eq!(
            (login_state(server, "ann", "d").await, login_state(server, "root", "d").await),
            (state.into(), "".into())
        );
    }
}

#[tokio::test]
async fn createrole_manages_only_its_own_users() {
    let setup = "CREATE TABLE t (v int); CREATE ROLE readers; GRANT SELECT ON t TO readers; CREATE USER other; \
        CREATE USER signup CREATEROLE CONNECTION LIMIT 5 IN ROLE readers";
    let (cluster, root) = start(&[], setup).await;
    let server = &cluster.servers[0];
    let signup = log_in(server, "signup", "").await.unwrap();
    run(&signup, "CREATE USER ann PASSWORD 'a long one' VALID UNTIL '2001-01-01'").await;
    assert_eq!(log_in(server, "ann", "a long one").await.err().as_deref(), Some("28P01"));
    run(&signup, "ALTER USER ann VALID UNTIL 'infinity'").await;
    let ann = log_in(server, "ann", "a long one").await.unwrap();
    assert_denied(&ann, "SELECT * FROM t; CREATE USER bob; ALTER USER ann CONNECTION LIMIT 9").await;
    run(&signup, "GRANT readers TO ann").await;
    run_each(&ann, "SELECT * FROM t; ALTER USER ann RESET ALL").await;
    assert_eq!(
        column(&root, "SELECT rolconnlimit FROM pg_roles WHERE rolname = 'ann' AND rolconfig IS NULL").await,
        ["5"]
    );
    assert_denied(
        &signup,
        "CREATE USER x SUPERUSER; CREATE USER x CREATEROLE; CREATE USER x CREATEDB; CREATE USER x IN ROLE root; \
         CREATE USER x CONNECTION LIMIT -1; ALTER USER ann SUPERUSER; ALTER USER signup CONNECTION LIMIT 9; \
         ALTER USER root PASSWORD 'a long one'; DROP USER other; GRANT pg_read_all_data TO ann; \
         GRANT other TO signup; GRANT readers TO other",
    )
    .await;
    run(&signup, "DROP USER ann").await;
    wait_until("the dropped user's session ends", async || ann.is_closed()).await;
}

#[tokio::test]
async fn user_cannot_exceed_its_limits() {
    let setup = "CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (tenant INT); CREATE TABLE other USING m TAGS (2); \
        CREATE USER ann CONNECTION LIMIT 1 MAX_TABLES 2 MAX_TEMP_MB 1; GRANT READ, WRITE ON m WITH tenant = 1 TO ann";
    let (cluster, root) = start(&["memory=256MiB"], setup).await;
    let ann = log_in(&cluster.servers[0], "ann", "").await.unwrap();
    assert_eq!(login_state(&cluster.servers[0], "ann", "postgres").await, "53300");

    run(&ann, "INSERT INTO a USING m TAGS (1) VALUES (now, 1) b USING m TAGS (1) VALUES (now, 1)").await;
    assert_eq!(sqlstate(&ann, "INSERT INTO c USING m TAGS (1) VALUES (now, 1)").await, "53400");
    assert_eq!(sqlstate(&ann, "CREATE TABLE c USING m TAGS (1)").await, "53400");
    run_each(&ann, "INSERT INTO a USING m TAGS (1) VALUES (now, 2); CREATE TABLE IF NOT EXISTS b USING m TAGS (1)")
        .await;

    let sort = "SELECT repeat(g::text, 200) FROM generate_series(1, 100000) g ORDER BY 1 OFFSET 99999";
    assert_eq!(sqlstate(&ann, sort).await, "53400");
    run(&root, sort).await;

    run(&root, "ALTER USER ann MAX_STATEMENT_MS 200").await;
    assert_eq!(sqlstate(&ann, "SET statement_timeout = 0; SELECT pg_sleep(600)").await, "57014");
    assert_eq!(column(&root, "SELECT count(*) FROM information_schema.ins_user_limits").await, ["4"]);
}

#[tokio::test]
async fn open_transactions_of_one_user_do_not_stop_another() {
    let setup = "CREATE USER ann; CREATE USER bob; CREATE TABLE t (v text); GRANT INSERT ON t TO ann, bob";
    let (cluster, root) = start(&["memory=256MiB"], setup).await;
    let fill = |rows| format!("BEGIN; INSERT INTO t SELECT repeat('x', 10000) FROM generate_series(1, {rows})");
    let mut open = Vec::new();
    loop {
        let ann = log_in(&cluster.servers[0], "ann", "").await.unwrap();
        if ann.batch_execute(&fill(30)).await.is_err() {
            break;
        }
        open.push(ann);
    }
    wait_for(&root, "SELECT count(*) FROM information_schema.ins_alerts WHERE message LIKE '%\"ann\" holds%'", 1).await;
    run(&log_in(&cluster.servers[0], "bob", "").await.unwrap(), &format!("{}; COMMIT", fill(60))).await;
}

#[tokio::test]
async fn json_log_names_the_user_of_a_slow_statement() {
    let (cluster, _root) = start(&["log_format=json"], "SELECT 1; SELECT pg_sleep(1.1)").await;
    cluster.servers[0].wait_for_log("slow statement").await;
    let line: serde_json::Value = serde_json::from_str(&cluster.search_logs("pg_sleep")[0]).unwrap();
    assert_eq!((&line["spans"][0]["user"], &line["spans"][1]["number"]), (&"root".into(), &2.into()));
}

#[tokio::test]
async fn a_waiting_consumer_stops_when_its_privilege_is_revoked() {
    let setup = "CREATE USER ann; CREATE STABLE m (ts timestamp, v int) TAGS (g int); \
        CREATE TOPIC p AS SELECT * FROM m; GRANT SELECT ON p TO ann";
    let (cluster, root) = start(&[], setup).await;
    let ann = log_in(&cluster.servers[0], "ann", "").await.unwrap();
    let revoke = async {
        wait_for(&root, "SELECT least(count(*), 1) FROM information_schema.ins_subscriptions", 1).await;
        run_each(&root, "REVOKE SELECT ON p FROM ann; INSERT INTO t USING m TAGS (1) VALUES (now(), 1)").await;
    };
    assert_eq!(tokio::join!(sqlstate(&ann, "CONSUME p GROUP 'g' WAIT '60s'"), revoke).0, "42501");
}
