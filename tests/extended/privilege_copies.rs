//! Tests that a restore, a standby, a recovered server and the partner of a pair refuse what the first cluster refused,
//! and tests the roles for backups and replication.

use tests::fixtures::pair::ClusterPair;
use tests::fixtures::site::Site;
use tests::fixtures::statements::{notices, now, run};
use tests::{Options, Server, cells, column, ensure, eventually, sqlstate, wait_for};
use tokio_postgres::NoTls;

const DENIED: &str = "42501";
const METERS: &str = "SELECT sum(v) FROM d.m";
const SECRET: &str = "SELECT v FROM d.secret";
const VIEW: &str = "SELECT * FROM d.total";
const USERS: &str = "CREATE USER tenant; CREATE USER viewer; CREATE USER idle; CREATE USER broad; CREATE ROLE readers";

/// The dropped column makes the ids of the tags differ from those in a new table.
const SETUP: &str = "CREATE STABLE m (ts TIMESTAMP, gone INT, v INT) TAGS (site VARCHAR(8), other VARCHAR(8));
    ALTER STABLE m DROP COLUMN gone;
    INSERT INTO m1 USING m TAGS ('a', 'b') VALUES (now, 1) m2 USING m TAGS ('b', 'a') VALUES (now, 2);
    CREATE TABLE secret (v INT); INSERT INTO secret VALUES (7);
    CREATE VIEW total AS SELECT sum(v) AS v FROM m;
    GRANT READ ON d.m WITH site = 'a' TO tenant; ALTER VIEW total OWNER TO tenant; GRANT SELECT ON total TO viewer;
    GRANT SELECT ON secret TO readers; GRANT readers TO viewer; GRANT ALL ON *.* TO broad";

/// The user, the statement and its answer after [`SETUP`].
const ANSWERS: [(&str, &str, &str); 8] = [
    ("tenant", METERS, "1"),
    ("tenant", SECRET, DENIED),
    ("viewer", VIEW, "1"),
    ("viewer", SECRET, "7"),
    ("viewer", METERS, DENIED),
    ("viewer", "DROP VIEW d.total", DENIED),
    ("idle", METERS, DENIED),
    ("broad", METERS, "3"),
];

/// Runs a statement as `user`, and returns its first value or its SQLSTATE.
async fn answer(server: &Server, user: &str, sql: &str) -> String {
    let config = format!("host=127.0.0.1 port={} user={user} dbname=postgres", server.port);
    let messages = async {
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
        tokio::spawn(connection);
        client.simple_query(sql).await
    };
    match messages.await {
        Ok(messages) => cells(&messages).find_map(|row| row[0]).unwrap_or_default().to_owned(),
        Err(error) => error.code().expect("a SQLSTATE").code().to_owned(),
    }
}

async fn wait_for_answer(server: &Server, user: &str, sql: &str, wanted: &str) {
    eventually(async || {
        let found = answer(server, user, sql).await;
        ensure(found == wanted, || format!("{user}: {sql} gives {found}, not {wanted}"))
    })
    .await;
}

async fn assert_answers(server: &Server, database: &str) {
    for (user, sql, wanted) in ANSWERS {
        assert_eq!(answer(server, user, &sql.replace(" d.", &format!(" {database}."))).await, wanted, "{user}: {sql}");
    }
}

/// Runs statements as `root` in the database `d`, each in its own transaction.
async fn run_each(server: &Server, script: &str) {
    let client = server.connect("d").await;
    for sql in script.split(';') {
        run(&client, sql).await;
    }
}

async fn set_up(server: &Server, options: &str) {
    run(&server.connect("postgres").await, &format!("CREATE DATABASE d VGROUPS 1 {options}")).await;
    run_each(server, &format!("{USERS}; {SETUP}")).await;
}

#[tokio::test]
async fn restored_databases_and_tables_keep_their_grants() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    set_up(&server, &format!("WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 600", site.url())).await;
    run_each(&server, "CREATE TABLE late (v INT)").await;
    let then = now(&server.connect("d").await).await;
    run_each(
        &server,
        &format!("GRANT SELECT ON m, late TO idle; RESTORE DATABASE d FROM '' AS e TO TIMESTAMP '{then}'"),
    )
    .await;
    assert_answers(&server, "e").await;
    assert_eq!(answer(&server, "idle", "TABLE e.late").await, DENIED);
    let restores = "RESTORE DATABASE d FROM '' AS f WITH (PRIVILEGES = 'skip'); RESTORE TABLE m FROM '' AS kept;
        RESTORE TABLE m FROM '' AS bare WITH (PRIVILEGES = 'skip')";
    run_each(&server, restores).await;
    for (table, wanted) in [("f.m", DENIED), ("d.kept", "1"), ("d.bare", DENIED)] {
        assert_eq!(answer(&server, "tenant", &METERS.replace("d.m", table)).await, wanted, "{table}");
    }

    let other = site.start("two", &[]).await;
    notices(&other, "CREATE USER viewer");
    let said = notices(&other, "RESTORE CLUSTER FROM ''");
    assert!(said.contains("do not exist here") && said.contains("tenant"), "{said}");
    assert_eq!(answer(&other, "viewer", VIEW).await, DENIED, "the view has lost its owner");
    run_each(&other, "CREATE USER tenant").await;
    assert_eq!(answer(&other, "tenant", SECRET).await, DENIED);
}

#[tokio::test]
async fn a_restored_cluster_keeps_memberships_and_cluster_wide_grants() {
    let site = Site::new();
    let (one, two, three) = tokio::join!(site.start("one", &[]), site.start("two", &[]), site.start("three", &[]));
    set_up(&one, "").await;
    run_each(&one, "BACKUP CLUSTER TO '' WITH (USERS = 'plain')").await;
    notices(&two, "RESTORE CLUSTER FROM ''");
    assert_answers(&two, "d").await;
    run_each(&one, "REVOKE ALL ON *.* FROM broad; BACKUP CLUSTER TO '' WITH (USERS = 'plain')").await;
    notices(&three, "RESTORE CLUSTER FROM ''");
    assert_eq!(answer(&three, "broad", METERS).await, DENIED);
}

#[tokio::test]
async fn a_standby_follows_grants_with_or_without_the_accounts() {
    for is_encrypted in [true, false] {
        let site = Site::new();
        let key = site.write_key();
        let settings = Vec::from_iter(is_encrypted.then_some(key.as_str()));
        let (one, two) = tokio::join!(site.start("one", &settings), site.start("two", &settings));
        set_up(&one, &format!("WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 1", site.url())).await;
        run_each(&one, "GRANT SELECT ON secret TO tenant; GRANT pg_read_all_data TO idle").await;
        notices(&two, "RESTORE CLUSTER FROM '' FOLLOW");
        if !is_encrypted {
            run_each(&two, USERS).await;
        }
        assert_eq!([answer(&two, "tenant", SECRET).await, answer(&two, "idle", SECRET).await], ["7", "7"]);
        assert_eq!(answer(&two, "root", "GRANT SELECT ON d.m TO idle").await, "25006");
        run_each(&one, "REVOKE SELECT ON secret FROM tenant; REVOKE pg_read_all_data FROM idle").await;
        notices(&two, "PROMOTE STANDBY");
        assert_answers(&two, "d").await;
    }
}

#[tokio::test]
async fn an_acknowledged_revoke_survives_the_loss_of_the_server() {
    let site = Site::new();
    let key = site.write_key();
    let mut one = site.start("one", &[&key]).await;
    set_up(&one, &format!("WAL_REMOTE '{}' LINGER 0", site.url())).await;
    run_each(&one, "GRANT SELECT ON m TO idle; UPDATE secret SET v = 7; REVOKE SELECT ON m FROM idle").await;
    one.kill();
    assert_answers(&site.start("two", &[&key, &format!("recover_from={}", site.url())]).await, "d").await;
}

#[tokio::test]
async fn a_pair_with_users_agrees_on_privileges() {
    let pair = ClusterPair::start(&Options::default()).await;
    let [one, two] = &pair.servers;
    set_up(one, "").await;
    notices(two, "CREATE DATABASE d VGROUPS 1");
    run_each(two, "CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (site VARCHAR(8), other VARCHAR(8))").await;
    pair.link(1, "d --both --users");
    wait_for_answer(two, "broad", METERS, "3").await;
    wait_for_answer(two, "broad", SECRET, "7").await;
    assert_answers(two, "d").await;

    pair.run_on_both("stop");
    run_each(one, "REVOKE SELECT ON secret FROM readers; GRANT SELECT ON m TO idle").await;
    run_each(two, "GRANT SELECT ON secret TO idle; GRANT READ ON d.m WITH site = 'b' TO idle").await;
    run_each(two, "CREATE OR REPLACE VIEW total AS SELECT sum(v) * 10 AS v FROM m").await;
    pair.run_on_both("restart");
    for server in [one, two] {
        for (user, sql, wanted) in
            [("viewer", SECRET, DENIED), ("idle", SECRET, "7"), ("idle", METERS, "2"), ("viewer", VIEW, "10")]
        {
            wait_for_answer(server, user, sql, wanted).await;
        }
    }

    pair.run_on_both("stop");
    run_each(one, "DROP USER idle; CREATE USER idle; REVOKE ALL ON *.* FROM broad").await;
    pair.run_on_both("restart");
    for server in [two, one] {
        wait_for_answer(server, "broad", SECRET, DENIED).await;
        assert_eq!(answer(server, "idle", SECRET).await, DENIED);
    }
}

#[tokio::test]
async fn the_replication_role_copies_data_but_no_users() {
    let pair = ClusterPair::start(&Options::default()).await;
    let [one, two] = &pair.servers;
    set_up(one, "").await;
    run_each(one, "GRANT marigraph_replication TO idle; CREATE VIEW shown AS SELECT v FROM secret").await;
    let sink = two.connect("postgres").await;
    let create = |user| format!("CREATE REPLICA r FROM 'postgresql://{user}@127.0.0.1:{}' DATABASE d", one.port);
    assert_eq!(sqlstate(&sink, &create("broad")).await, DENIED);
    assert_eq!(sqlstate(&sink, &format!("{} WITH (REVERSE = '127.0.0.1:{}')", create("idle"), two.port)).await, DENIED);
    run(&sink, &create("idle")).await;
    wait_for_answer(two, "root", METERS, "3").await;

    run_each(two, "CREATE USER guest; GRANT SELECT ON total, shown TO guest").await;
    assert_eq!(answer(two, "guest", VIEW).await, DENIED, "the view of an ordinary user does not read as root");
    run_each(one, "CREATE OR REPLACE VIEW shown AS SELECT -v AS v FROM secret").await;
    wait_for_answer(two, "guest", "SELECT * FROM d.shown", "-7").await;

    run(&sink, "ALTER REPLICA r SET (USERS)").await;
    wait_for(&sink, "SELECT count(*) FROM information_schema.ins_replicas WHERE note LIKE '%replicate users%'", 1)
        .await;
    assert_eq!(column(&sink, "SELECT usename FROM pg_user ORDER BY 1").await, ["guest", "root"]);
}

#[tokio::test]
async fn the_backup_role_uses_only_the_listed_stores() {
    let site = Site::new();
    let url = format!("{}/nightly", site.url());
    let server = site.start("one", &[&format!("backup_urls={url}")]).await;
    set_up(&server, "").await;
    run_each(&server, "GRANT marigraph_backup TO idle").await;
    let backup = format!("BACKUP DATABASE d TO '{url}/d'");
    assert_eq!([answer(&server, "broad", &backup).await, answer(&server, "idle", &backup).await], [DENIED, ""]);
    for sql in [&format!("SHOW BACKUPS FROM '{url}/d'"), "SHOW WAL ARCHIVE"] {
        assert_eq!(answer(&server, "idle", sql).await, answer(&server, "root", sql).await);
    }
    for sql in [
        format!("{backup} WITH (USERS = 'plain')"),
        format!("BACKUP CLUSTER TO '{url}2'"),
        format!("BACKUP CLUSTER TO '{url}/../x'"),
        format!("RESTORE DATABASE d FROM '{url}/d' AS e"),
        "SHOW BACKUPS".to_owned(),
    ] {
        assert_eq!(answer(&server, "idle", &sql).await, DENIED, "{sql}");
    }
}

#[tokio::test]
async fn a_restore_does_not_widen_access() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    set_up(&server, "").await;
    let script = "REVOKE ALL ON *.* FROM broad; GRANT tenant TO broad; GRANT READ ON d.* TO broad;
        ALTER DEFAULT PRIVILEGES GRANT READ ON TABLES TO idle; BACKUP DATABASE d TO '';
        REVOKE tenant FROM broad; DROP TABLE secret; RESTORE TABLE secret FROM ''";
    run_each(&server, script).await;
    assert_eq!(answer(&server, "idle", SECRET).await, DENIED);
    notices(&server, "RESTORE DATABASE d FROM '' AS e");
    assert_eq!(answer(&server, "broad", "SELECT sum(v) FROM e.m").await, "1");
}
