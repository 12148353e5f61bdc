//! Tests that renamed and altered plain tables keep their rows and definitions through restarts, splits, restores,
//! standbys and pairs.

use tests::fixtures::pair::{ClusterPair, wait_caught_up};
use tests::fixtures::site::Site;
use tests::fixtures::statements::{notices, now, query_lines, run_each, wait_for_row};
use tests::{Options, Server, column, root, sqlstate, wait_for};
use tokio_postgres::Client;

const SCHEMA: &str = "CREATE TABLE site (id serial PRIMARY KEY, size int NOT NULL CHECK (size > 0), code text UNIQUE);
    CREATE TABLE device (id int PRIMARY KEY, site int REFERENCES site ON DELETE CASCADE);
    INSERT INTO site (size, code) VALUES (10, 'a'), (20, 'b');
    INSERT INTO device VALUES (1, 2)";

/// A migration that is left uncommitted.
const MIGRATION: &str = "BEGIN;
    ALTER TABLE site ADD kind text DEFAULT 'x' NOT NULL, ALTER size TYPE bigint USING size * 2, ALTER size DROP NOT \
    NULL;
    ALTER TABLE site RENAME size TO area;
    ALTER TABLE site RENAME TO place;
    INSERT INTO place (id, code) VALUES (100, 'c');
    CREATE UNIQUE INDEX ON place (lower(code)) WHERE area > 0;
    CREATE TABLE site WITH (placement = 'spread') AS SELECT 7 AS id";

const PLACES: [&str; 3] = ["1|20|a|x", "2|40|b|x", "100||c|x"];

/// Returns the definitions and the rows of all tables.
async fn dump(client: &Client) -> Vec<String> {
    let mut lines = Vec::new();
    for table in column(client, "SELECT tablename FROM pg_tables WHERE schemaname = 'public' ORDER BY 1").await {
        lines
            .extend(query_lines(client, &format!("SHOW CREATE TABLE {table}; SELECT * FROM {table} ORDER BY 1")).await);
    }
    lines
}

async fn assert_places(client: &Client, table: &str) {
    let query = format!("SELECT id, coalesce(area::text, ''), code, kind FROM {table} ORDER BY id");
    assert_eq!(query_lines(client, &query).await, PLACES);
}

async fn create_database(server: &Server, options: &str) -> Client {
    run_each(&server.connect("postgres").await, &format!("CREATE DATABASE d VGROUPS 3 {options}")).await;
    let client = server.connect("d").await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
    run_each(&client, SCHEMA).await;
    client
}

#[tokio::test]
async fn a_migration_is_invisible_until_commit_and_survives_a_crash_and_a_split() {
    let site = Site::new();
    let mut server = site.start("one", &[]).await;
    let mut client = create_database(&server, "").await;
    let mut expected = dump(&client).await;
    for commits in [false, true] {
        run_each(&client, MIGRATION).await;
        assert_eq!(dump(&server.connect("d").await).await, expected);
        if commits {
            expected = dump(&client).await;
            run_each(&client, "COMMIT").await;
        }
        server.kill();
        server = site.start("one", &[]).await;
        client = server.connect("d").await;
        assert_eq!(dump(&client).await, expected);
    }
    let home = column(&client, "SHOW VGROUPS").await.remove(0);
    run_each(&client, &format!("FLUSH DATABASE d; COMPACT DATABASE d; SPLIT VGROUP {home}")).await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_vgroups WHERE db_name = 'd'", 4).await;
    assert_places(&client, "place").await;
    run_each(&server.connect("postgres").await, "CREATE TABLE t (a int)").await;
    assert!(!notices(&server, "BEGIN; DROP TABLE t").contains("notice"));
    assert!(notices(&server, &format!("COMMENT ON TABLE t IS '{}'", "x".repeat(2000))).contains("too long"));
    let renamed = notices(&server, "CREATE VIEW v AS SELECT a FROM t; ALTER TABLE t RENAME a TO b; SELECT a FROM v");
    assert!(!renamed.contains("warning") && !renamed.contains("error"), "{renamed}");
}

#[tokio::test]
async fn restores_and_a_standby_have_the_migration() {
    let site = Site::new();
    let first = site.start("one", &[]).await;
    let second = site.start("two", &[]).await;
    let client = create_database(&first, &format!("WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 1", site.url())).await;
    run_each(&second.connect("postgres").await, "RESTORE CLUSTER FROM '' FOLLOW").await;
    let before = dump(&client).await;
    run_each(&client, MIGRATION).await;
    let during = now(&first.connect("d").await).await;
    run_each(&client, "COMMIT; INSERT INTO device VALUES (2, 100)").await;
    let after = dump(&client).await;
    let later = now(&client).await;
    wait_for_row(&client, "SHOW ARCHIVED DDL", "ALTER TABLE site RENAME TO place").await;
    let standby = second.connect("d").await;
    wait_for(&standby, "SELECT count(*) FROM pg_tables WHERE tablename = 'place'", 1).await;
    wait_for(&standby, "SELECT count(*) FROM device", 2).await;
    wait_for(&standby, "SELECT max(id) FROM site", 7).await;
    assert_eq!(dump(&standby).await, after);
    assert_eq!(sqlstate(&standby, "ALTER TABLE place ADD UNIQUE (area)").await, "25006");
    for (name, time, expected) in [("early", &during, before), ("late", &later, after)] {
        run_each(&client, &format!("RESTORE DATABASE d FROM '' AS {name} TO TIMESTAMP '{time}'")).await;
        assert_eq!(dump(&first.connect(name).await).await, expected, "{name}");
    }
    run_each(&client, &format!("RESTORE TABLE place FROM '' AS saved TO TIMESTAMP '{later}'")).await;
    assert_places(&client, "saved").await;
    run_each(&client, "ALTER TABLE saved DROP CONSTRAINT site_size_check, DROP CONSTRAINT site_code_key1").await;
    let restore = format!("RESTORE TABLE d.device FROM '' AS d.loose TO TIMESTAMP '{later}'");
    assert!(notices(&first, &restore).contains("skipped foreign key"));
}

#[tokio::test]
async fn a_restored_table_loses_its_retention_policy_and_missing_enums() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    run_each(
        &client,
        "CREATE DATABASE d; CREATE DATABASE other; USE d; CREATE EXTENSION timescaledb;
        CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE t (m mood, ts timestamptz NOT NULL);
        SELECT create_hypertable('t', 'ts'); INSERT INTO t VALUES ('ok', now()), ('ok', now() - interval '20 days')",
    )
    .await;
    run_each(&client, "SELECT add_retention_policy('t', INTERVAL '9 days')").await;
    wait_for(&client, "SELECT count(*) FROM t", 1).await;
    run_each(&client, "BACKUP DATABASE d TO ''").await;
    let restored = notices(&server, "RESTORE TABLE d.t FROM '' AS other.t");
    assert!(restored.contains("skipped the retention policy") && restored.contains("as text"), "{restored}");
    wait_for(&client, "SELECT count(*) FROM other.t WHERE m = 'ok'", 1).await;
}

#[tokio::test]
async fn a_copy_in_a_pair_follows_its_original() {
    let pair = ClusterPair::start(&Options::default()).await;
    let [original, copy] = &pair.link_both_ways(SCHEMA).await;
    // Concurrent ALTERs give the same columns different ids in the two clusters.
    run_each(copy, "ALTER TABLE site ADD brief int, DROP brief").await;
    for sql in
        ["ALTER TABLE site ADD UNIQUE (size)", "ALTER TABLE site DROP code", "CREATE TABLE own (a int REFERENCES site)"]
    {
        assert_eq!(sqlstate(copy, sql).await, "25006", "{sql}");
    }
    run_each(copy, "CREATE TABLE marker (a int)").await;
    wait_for(original, "SELECT count(*) FROM pg_tables WHERE tablename = 'marker'", 1).await;
    let before = dump(copy).await;
    run_each(original, MIGRATION).await;
    wait_caught_up(std::slice::from_ref(copy)).await;
    assert_eq!(dump(copy).await, before);
    run_each(original, "COMMIT").await;
    wait_for(copy, "SELECT max(id) FROM site", 7).await;
    wait_caught_up(std::slice::from_ref(copy)).await;
    assert_places(copy, "place").await;
    assert_eq!(dump(copy).await, dump(original).await);
    pair.run_on_both("verify");
    run_each(copy, "TAKE OVER; ALTER TABLE place ALTER code TYPE varchar(3), ADD UNIQUE (kind, id)").await;
    wait_for_row(original, "SHOW CREATE TABLE place", "place_kind_id_key").await;
    wait_for(original, "SELECT count(code) FROM place", 3).await;
    assert_eq!(dump(original).await, dump(copy).await);
}

#[tokio::test]
async fn a_table_of_a_release_is_renamed_and_altered_in_place() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    crate::released::unpack(&root().join("tests/data/released/7503629/clean.tar.zst"), folder.path());
    let mut server = Server::start(folder.path(), &Options::default()).await;
    let client = server.connect("postgres").await;
    wait_for(&client, "SELECT bool_and(level = cluster_level) FROM information_schema.ins_versions", "t").await;
    run_each(&client, "ALTER TABLE shop RENAME TO store").await;
    for (sql, state) in [
        ("SELECT * FROM shop", "42P01"),
        ("CREATE TABLE shop (ts TIMESTAMP, v INT) WITH (kind = 'series')", "42P07"),
        ("CREATE TABLE shelf (store int REFERENCES store)", "0A000"),
    ] {
        assert_eq!(sqlstate(&client, sql).await, state, "{sql}");
    }
    run_each(&client, "CREATE TABLE shop (LIKE store INCLUDING ALL); INSERT INTO shop SELECT * FROM store").await;
    run_each(
        &client,
        "ALTER TABLE store DROP CONSTRAINT shop_pkey, ALTER id DROP NOT NULL; UPDATE store SET id = NULL",
    )
    .await;
    server.kill();
    let server = Server::start(folder.path(), &Options::default()).await;
    let same = "SELECT count(*) > 0 AND count(*) = (SELECT count(id) FROM shop) FROM store WHERE id IS NULL";
    assert_eq!(column(&server.connect("postgres").await, same).await, ["t"]);
}

#[tokio::test]
async fn plain_tables_are_flushed_into_separate_buckets_that_do_not_expire() {
    let site = Site::new();
    let mut server = site.start("one", &[]).await;
    let client = create_database(&server, "DURATION 1d KEEP 3d").await;
    let before = dump(&client).await;
    run_each(&client, "FLUSH DATABASE d; TRIM DATABASE d; COMPACT DATABASE d").await;
    assert_eq!(dump(&client).await, before);
    let home = column(&client, "SHOW VGROUPS").await.remove(0);
    server.stop().await;
    let mut inspect = std::process::Command::new(tests::binary());
    let output = inspect.args(["inspect", "vnode"]).arg(site.path("one/vnode").join(home)).output().expect("it runs");
    let report = String::from_utf8_lossy(&output.stdout);
    assert_eq!(report.matches("of plain tables").count(), 2, "{report}");
}

#[tokio::test]
async fn concurrent_statements_wait_for_schema_changes() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let first = create_database(&server, "").await;
    let second = server.connect("d").await;
    for round in 0..10 {
        let wider = ["bigint", "int"][round % 2];
        let alter = format!("ALTER TABLE site ALTER size TYPE {wider}, ADD c{round} int NOT NULL DEFAULT 1");
        let writes = "INSERT INTO site (size) VALUES (1); UPDATE site SET size = size + 1 WHERE id = 1";
        tokio::join!(run_each(&first, &alter), run_each(&second, writes));
        let totals = format!("SELECT sum(size), sum(c{round}) FROM site");
        assert_eq!(query_lines(&first, &totals).await, [format!("{}|{}", 32 + 2 * round, 3 + round)]);
        for sql in ["CREATE TABLE IF NOT EXISTS t (a int PRIMARY KEY)", "DROP TABLE IF EXISTS t"] {
            tokio::join!(run_each(&first, sql), run_each(&second, sql));
        }
    }
}

#[tokio::test]
async fn acknowledged_ddl_holds_on_another_dnode() {
    let cluster = tests::fixtures::cluster::Cluster::start(3).await;
    let writer = cluster.servers[0].connect("postgres").await;
    let reader = cluster.servers[2].connect("postgres").await;
    for number in 0..tests::scaled(1000) {
        writer.batch_execute(&format!("CREATE OR REPLACE VIEW w AS SELECT {number} AS n")).await.unwrap();
        assert_eq!(tests::column(&reader, "SELECT n FROM w").await, [number.to_string()]);
    }
}
