//! Tests replication between two clusters: rows, deletes, tags, schema and users, the errors of invalid links, and the
//! guarantees of `sync` mode.

mod conflicts;
mod copies;
mod lifecycle;
mod restarts;
mod takeovers;

use std::process::Command;

use tests::fixtures::pair::{ClusterPair, converged_rows, wait_caught_up};
use tests::fixtures::sample::{DUMP_QUERIES, create_filled_database};
use tests::fixtures::statements::{query_lines, run};
use tests::{Options, Server, column, sqlstate, wait_for};
use tokio_postgres::Client;

const STATUS: &str =
    "SELECT status FROM information_schema.ins_replicas WHERE db_name = 'd' AND status <> 'subscribed'";

/// Runs statements on alternating sides, each in a later millisecond than the one before.
async fn run_alternating(both: &[Client; 2], statements: &[&str]) {
    for (at, sql) in statements.iter().enumerate() {
        run(&both[at % 2], sql).await;
        tokio::time::sleep(std::time::Duration::from_millis(3)).await;
    }
}

async fn wait_for_columns(both: &[Client; 2], table: &str, wanted: &str) {
    let names = "string_agg(column_name || coalesce(character_maximum_length::text, ''), ' ' ORDER BY column_name)";
    for client in both {
        wait_for(
            client,
            &format!("SELECT {names} FROM information_schema.columns WHERE table_name = '{table}'"),
            wanted,
        )
        .await;
    }
}

#[tokio::test]
async fn new_sink_receives_existing_and_new_data() {
    let two = ClusterPair::start(&Options::default()).await;
    let source = create_filled_database(&two.servers[0]).await;
    assert_eq!(
        two.link(1, "--users --new-database-checking-interval 1"),
        format!("replica a replicates d, postgres from {}\n", two.host(0))
    );
    let sink = [two.servers[1].connect("d").await];
    let all = DUMP_QUERIES.join(";");
    wait_caught_up(&sink).await;
    assert_eq!(query_lines(&sink[0], &all).await, query_lines(&source, &all).await);

    let changes = "UPDATE plain SET name = 'y' WHERE id < 9; DELETE FROM plain WHERE id = 20; \
        INSERT INTO plain (name) VALUES ('z');
        DELETE FROM m WHERE i = 400; DROP TABLE m1; ALTER TABLE m2 SET TAG kind = NULL; \
        INSERT INTO m1 USING m TAGS ('new', 1) (ts, i) VALUES (now, 1)";
    run(&source, changes).await;
    wait_caught_up(&sink).await;
    assert_eq!(query_lines(&sink[0], &all).await, query_lines(&source, &all).await);
    assert_eq!(sqlstate(&sink[0], "INSERT INTO plain (name) VALUES ('here')").await, "25006");
    for client in [&source, &sink[0]] {
        assert_eq!(sqlstate(client, "DROP DATABASE d").await, "55006");
    }

    run(
        &source,
        "CREATE USER ann PASS 'Secret-123'; CREATE USER bob PASS 'Secret-456'; CREATE DATABASE later PRECISION 'us'",
    )
    .await;
    let users = "SELECT string_agg(name || enable, ' ' ORDER BY name) FROM information_schema.ins_users";
    wait_for(&sink[0], users, "ann1 bob1 root1").await;
    run(&source, "DROP USER bob; ALTER USER ann ENABLE 0").await;
    wait_for(&sink[0], users, "ann0 root1").await;
    wait_for(&sink[0], "SELECT count(*) FROM information_schema.ins_replicas WHERE db_name = 'later'", 1).await;
    let row = format!("| a       | 2    | {} | {} | d        | running |      | async |", two.host(0), two.host(1));
    let status = two.run_cli(1, "status a");
    assert!(status.contains(&row) && status.contains("| replica | task | source "), "{status}");
    assert!(two.run_cli(1, "diff a d").lines().skip(3).take(3).all(|line| line.contains("| 0    | 0  ")));

    // Only a stopped link can be removed. Its plain tables then become writable on this cluster.
    assert_eq!(two.try_cli(1, "remove a").0, 2);
    two.run_cli(1, "stop a d");
    assert_eq!(column(&sink[0], STATUS).await, ["stopped"]);
    assert!(two.run_cli(1, "remove").contains("database \"later\" is not stopped, so it stays"));
    run(&sink[0], "INSERT INTO plain (name) VALUES ('here')").await;
    let count = "SELECT count(*) || ' ' || count(DISTINCT id) FROM plain";
    assert_eq!(
        (column(&source, count).await, column(&sink[0], count).await),
        (vec!["900 900".to_owned()], vec!["901 901".to_owned()])
    );
    two.run_cli(1, "remove a --force");
    for client in [&source, &sink[0]] {
        assert_eq!(query_lines(client, "SHOW REPLICAS; DROP DATABASE d").await, [""; 0]);
    }
}

#[tokio::test]
async fn last_writer_wins_after_disconnection() {
    let two = ClusterPair::start(&Options::default()).await;
    let schema = "CREATE STABLE m (ts TIMESTAMP, a INT, b INT, t VARCHAR(5), old INT) TAGS (x INT, y INT);
        INSERT INTO one USING m TAGS (1, 1) (ts, a) VALUES (1::timestamp, 0) (2::timestamp, 0) (3::timestamp, 0) \
        gone USING m TAGS (0, 0) (ts, a) \
        VALUES (1::timestamp, 0);
        CREATE TABLE n (ts TIMESTAMP, v INT) WITH (kind = 'series'); CREATE VIEW w AS SELECT 1 AS v";
    let both = two.link_both_ways(schema).await;
    two.run_on_both("stop");
    let statements = [
        "INSERT INTO one (ts, a) VALUES (1::timestamp, 10); ALTER TABLE one SET TAG x = 10; \
         CREATE TABLE twice USING m TAGS (1, 1)",
        "INSERT INTO one (ts, a, t) VALUES (1::timestamp, 15, 'b'); ALTER TABLE one SET TAG y = 15; \
         CREATE TABLE twice USING m TAGS (2, NULL)",
        "INSERT INTO one (ts, b) VALUES (1::timestamp, 20) (2::timestamp, 20); DROP TABLE gone; DROP TABLE n; \
         ALTER STABLE m DROP COLUMN old",
        "DELETE FROM m WHERE ts >= 2::timestamptz; INSERT INTO gone (ts, a) VALUES (5::timestamp, 5); \
         INSERT INTO n VALUES (1::timestamp, 1); \
         ALTER STABLE m ADD COLUMN q INT",
        "INSERT INTO one (ts, b) VALUES (3::timestamp, 30); ALTER STABLE m ADD COLUMN p INT; \
         ALTER STABLE m ADD COLUMN q INT; \
         COMPACT DATABASE d",
        "INSERT INTO twice (ts, q, old) VALUES (1::timestamp, 7, 7); ALTER STABLE m MODIFY COLUMN t VARCHAR(9); \
         CREATE OR REPLACE VIEW w AS SELECT 2 AS v",
        "INSERT INTO twice (ts, p) VALUES (1::timestamp, 8); \
         CREATE TABLE n (ts TIMESTAMP, again INT) WITH (kind = 'series'); \
         INSERT INTO n VALUES (2::timestamp, 2)",
    ];
    run_alternating(&both, &statements).await;
    two.run_on_both("restart");
    wait_for_columns(&both, "m", "a b p q t9 ts x y").await;
    wait_for_columns(&both, "n", "again ts").await;
    let rows = converged_rows(
        &both,
        "SELECT tbname, ts::bigint, a, b, t, p, q, x, y FROM m ORDER BY 1, 2; SELECT again FROM n",
    )
    .await;
    assert_eq!(
        rows,
        [
            "one|1|15|20|b|NULL|NULL|10|15",
            "one|3|NULL|30|NULL|NULL|NULL|10|15",
            "twice|1|NULL|NULL|NULL|8|7|2|NULL",
            "2"
        ]
    );
    wait_for(&both[0], "SELECT count(*) FROM information_schema.views WHERE view_definition LIKE '%2 AS v%'", 1).await;

    // Nothing echoes back: not a row, not a name that was changed twice, and not a short-lived table.
    let taken = "SELECT sum(rows) FROM (SELECT DISTINCT sink_vgroup_id, rows_taken AS rows \
        FROM information_schema.ins_replica_vgroups)";
    let before = column(&both[0], taken).await;
    run(
        &both[0],
        "ALTER STABLE m RENAME TAG x x2; INSERT INTO one (ts, a) VALUES (9::timestamp, 9); \
         CREATE TABLE brief (ts TIMESTAMP, v INT) WITH (kind = 'series')",
    )
    .await;
    wait_for_columns(&both, "brief", "ts v").await;
    run(&both[0], "ALTER STABLE m RENAME TAG x2 x3").await;
    run(&both[1], "DROP TABLE brief").await;
    wait_for_columns(&both, "brief", "NULL").await;
    wait_for_columns(&both, "m", "a b p q t9 ts x3 y").await;
    assert_eq!(converged_rows(&both, "SELECT a, x3 FROM one WHERE ts = 9::timestamptz").await, ["9|10"]);
    assert_eq!(column(&both[0], taken).await, before);
}

// The next five tests cover features that TDengine's active-active mode lacks.

const COUNT: &str = "SELECT count(*) FROM m";

async fn start_with_table() -> (ClusterPair, [Client; 2]) {
    let two = ClusterPair::start(&Options::default()).await;
    let both =
        two.link_both_ways("CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (x INT); CREATE TABLE t USING m TAGS (1)").await;
    (two, both)
}

#[tokio::test]
async fn wal_archive_includes_rows_of_both_sides() {
    let (two, both) = start_with_table().await;
    let url = format!("file://{}/backups/log", two.folder.path().display());
    run(&both[1], &format!("ALTER DATABASE d WAL_ARCHIVE '{url}' ARCHIVE_INTERVAL 1")).await;
    run_alternating(&both, &["INSERT INTO t VALUES (1::timestamp, 7)", "INSERT INTO t VALUES (2::timestamp, 8)"]).await;
    wait_caught_up(&both).await;
    run(&both[1], &format!("ALTER DATABASE d WAL_ARCHIVE ''; RESTORE DATABASE d FROM '{url}' AS e")).await;
    assert_eq!(column(&both[1], "SELECT v FROM e.m ORDER BY ts; DROP DATABASE e").await, ["7", "8"]);
}

#[tokio::test]
async fn pair_supports_bound_parameters() {
    let (_two, both) = start_with_table().await;
    both[0].execute("INSERT INTO t VALUES (1::timestamp, $1)", &[&7_i32]).await.expect("bound");
    assert_eq!(converged_rows(&both, "SELECT v FROM t").await, ["7"]);
}

#[tokio::test]
async fn pair_supports_use_statement() {
    let (two, both) = start_with_table().await;
    run(&two.servers[0].connect("postgres").await, "USE d; INSERT INTO t VALUES (1::timestamp, 8)").await;
    assert_eq!(converged_rows(&both, "SELECT v FROM t").await, ["8"]);
}

#[tokio::test]
async fn pair_tolerates_splits_and_different_options_users_and_vgroups() {
    let (_two, both) = start_with_table().await;
    run(&both[1], "ALTER DATABASE d CACHEMODEL 'both' WAL_LEVEL 2; CREATE USER local PASS 'Secret-123'").await;
    for (at, client) in both.iter().enumerate() {
        let rows = format!(
            "INSERT INTO m (tbname, x, ts, v) SELECT 'c' || g % 50, g % 50, (g + {at}000)::timestamp, g \
             FROM generate_series(1, 500) g"
        );
        let vgroup = column(client, "SHOW VGROUPS").await.remove(0);
        run(client, &format!("{rows}; SPLIT VGROUP {vgroup}; {rows}")).await;
        wait_for(client, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
    }
    run(&both[0], "DELETE FROM m WHERE ts < 101::timestamptz").await;
    assert_eq!(converged_rows(&both, COUNT).await, ["900"]);
}

#[tokio::test]
async fn client_fails_over_with_host_list() {
    let (mut two, both) = start_with_table().await;
    two.servers[0].kill();
    let hosts = format!("postgresql://root@{},{}/d", two.host(0), two.host(1));
    let psql = Command::new("psql")
        .args(["-XAtq", &hosts, "-c", "INSERT INTO t VALUES (5002::timestamp, 9)", "-c", COUNT])
        .output();
    assert_eq!(String::from_utf8_lossy(&psql.expect("psql runs").stdout), "1\n");
    wait_for(&both[1], STATUS, "interrupted").await;
    wait_for(&both[1], "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'replica'", 1).await;

    // The source returns at another address, and both clusters converge.
    two.servers[0] = Server::start(&two.folder.path().join("a"), &Options::default()).await;
    two.run_cli(1, &format!("update a -f {}", two.host(0)));
    let [_, second] = both;
    let both = [two.servers[0].connect("d").await, second];
    assert_eq!(converged_rows(&both, COUNT).await, ["1"]);
    wait_for(&both[1], STATUS, "running").await;
}

#[tokio::test]
async fn sync_mode_has_acknowledged_writes_on_both_sides() {
    let two = ClusterPair::start(&Options::default().set("leader_wait_ms=4000")).await;
    let both = two.link_both_ways("CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (x INT)").await;
    let insert = |row: u32| format!("INSERT INTO t{} USING m TAGS (1) VALUES ({row}::timestamp, {row})", row % 4);
    two.run_cli(1, "update a --mode sync");
    for row in 1..=20 {
        run(&both[0], &insert(row)).await;
        assert_eq!(column(&both[1], "SELECT count(*) FROM m").await, [row.to_string()]);
    }
    two.run_cli(1, "stop a");
    // One connection stays, over which the sink claims its link.
    wait_for(&both[0], "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'marigraph replica'", 1).await;
    assert_eq!(sqlstate(&both[0], &insert(21)).await, "40003");
    // A new child table waits for the sink too, before its rows are written.
    let refused = both[0].batch_execute("INSERT INTO new USING m TAGS (1) VALUES (now, 1)").await.unwrap_err();
    assert!(refused.as_db_error().unwrap().message().starts_with("the rows were not written"), "{refused:?}");
    assert_eq!(column(&both[0], "SELECT count(*) FROM m WHERE tbname = 'new'").await, ["0"]);
    two.run_cli(1, "update a --mode sync --or-async");
    run(&both[0], &insert(22)).await;
    let alerts = "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'subscriber'";
    wait_for(&both[0], alerts, 1).await;
    two.run_cli(1, "restart a");
    wait_for(&both[0], alerts, 0).await;
    assert_eq!(converged_rows(&both, "SELECT count(*) FROM m").await, ["22"]);

    // A source that has dropped its subscriber no longer waits for it, and the subscriber reports that.
    two.run_cli(1, "update a --mode sync");
    run(&both[0], &format!("DROP SUBSCRIBER OF DATABASE d; {}", insert(23))).await;
    wait_for(
        &both[1],
        "SELECT count(*) FROM information_schema.ins_replicas WHERE note LIKE '%does not know this subscriber%'",
        1,
    )
    .await;
    run(&both[1], "ALTER REPLICA a DROP DATABASE d; ALTER REPLICA a ADD DATABASE d").await;
    assert_eq!(converged_rows(&both, "SELECT count(*) FROM m").await, ["23"]);
}

#[tokio::test]
async fn incompatible_databases_are_rejected_or_reported() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.link_both_ways("CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (x INT)").await;
    let source = two.host(0);
    let sink = &both[1];
    let there = "CREATE DATABASE fine; CREATE DATABASE ticks; CREATE DATABASE types; \
        CREATE TABLE types.t (ts TIMESTAMP, v INT) WITH (kind = 'series');
        CREATE DATABASE plain; CREATE TABLE plain.t (v INT); CREATE USER ann PASS 'Secret-123'";
    let here = "CREATE DATABASE ticks PRECISION 'ns'; CREATE DATABASE types;
         CREATE TABLE types.t (ts TIMESTAMP, v DOUBLE) WITH (kind = 'series');
        CREATE DATABASE plain; CREATE TABLE plain.t (v INT); INSERT INTO plain.t VALUES (1)";
    run_alternating(&both, &[there, here]).await;
    for (rest, state) in [
        (format!("b FROM '{source}' DATABASE fine, ticks"), "42804"),
        (format!("b FROM '{source}' DATABASE fine, types"), "42804"),
        (format!("b FROM '{source}' DATABASE fine, plain"), "42804"),
        (format!("b FROM '{source}' DATABASE fine, nothing"), "3D000"),
        (format!("b FROM '{source}' DATABASE d"), "42710"),
        (format!("a FROM '{source}' DATABASE fine"), "42710"),
        (format!("b FROM 'postgresql://ann:Secret-123@{source}' DATABASE fine"), "42501"),
        (format!("b FROM '{}'", two.host(1)), "22023"),
        (format!("b FROM '127.0.0.1:{}'", tests::free_port()), "57P03"),
        ("b FROM 'no:address:at all'".to_owned(), "22023"),
        (format!("b FROM '{source}' WITH (MODE = 'fast')"), "22023"),
    ] {
        assert_eq!(sqlstate(sink, &format!("CREATE REPLICA {rest}")).await, state, "{rest}");
    }
    assert_eq!(column(sink, "SELECT count(*) FROM information_schema.ins_databases WHERE name = 'fine'").await, ["0"]);
    assert_eq!(sqlstate(sink, "ALTER REPLICA b STOP").await, "42704");
    assert_eq!(sqlstate(sink, "ALTER REPLICA a STOP DATABASE fine").await, "42704");
    assert_eq!(sqlstate(sink, &format!("ALTER REPLICA a SET (SOURCE = '{}')", two.host(1))).await, "55000");
    let garbage = sink.query("SUBSCRIBE $1", &[&&b"\x01\xff\xff"[..]]).await.expect_err("no question");
    assert_eq!(garbage.code().map(|code| code.code()), Some("0A000"));

    // A schema conflict that arises later interrupts the link, and no change is skipped.
    two.run_on_both("stop");
    let statements = [
        "ALTER STABLE m ADD COLUMN w INT; INSERT INTO t USING m TAGS (1) VALUES (1::timestamp, 2, 3)",
        "ALTER STABLE m ADD COLUMN w BOOL",
    ];
    run_alternating(&both, &statements).await;
    two.run_on_both("restart");
    wait_for(
        sink,
        "SELECT count(*) FROM information_schema.ins_replicas \
         WHERE note LIKE '%\"w\" has type INT on the source and BOOL on this%'",
        1,
    )
    .await;
    run(sink, "ALTER STABLE m DROP COLUMN w").await;
    assert_eq!(converged_rows(&both, "SELECT v, w FROM m").await, ["2|3"]);
    wait_for(sink, STATUS, "running").await;
}
