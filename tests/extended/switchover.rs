//! Tests that the cluster's archive setting covers every database, that a standby reports when it cannot follow, and
//! that a planned switchover loses nothing.

use tests::fixtures::http::http_get;
use tests::fixtures::site::{Site, assert_cli};
use tests::fixtures::statements::{notices, query_lines, run, wait_for_row};
use tests::{Server, column, sqlstate, wait_for, wait_until};
use tokio_postgres::Client;

use crate::final_segments::{TABLE, Writers};

const ROW: &str = "INSERT INTO d.t USING d.m TAGS (1) VALUES";

fn metric(server: &Server, series: &str) -> Option<f64> {
    let (_, page) = http_get(server, "/metrics").expect("the server answers");
    page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}

/// Returns `name|url` of each database that SHOW WAL ARCHIVE lists, with the site's URL left out.
async fn list_archives(site: &Site, client: &Client) -> Vec<String> {
    let rows = query_lines(client, "SHOW WAL ARCHIVE").await;
    rows.iter().map(|row| row.split('|').take(2).collect::<Vec<_>>().join("|").replace(&site.url(), "")).collect()
}

/// Sets up a standby as the manual describes.
async fn start_standby(site: &Site, name: &str) -> (Server, Client) {
    let server = site.start(name, &[&site.write_key()]).await;
    let client = server.connect("postgres").await;
    run(&client, &format!("ALTER CLUSTER WAL_ARCHIVE '{0}'; RESTORE CLUSTER FROM '{0}' FOLLOW", site.url())).await;
    (server, client)
}

/// Follows the steps of docs/recovery.md, "Planned switchover".
#[tokio::test]
async fn switchover_and_switchback_lose_no_row() {
    let site = Site::new();
    let mut writers = Writers::default();
    let mut primary = site.start("a", &[&site.write_key()]).await;
    let client = primary.connect("postgres").await;
    run(&client, &format!("ALTER CLUSTER WAL_ARCHIVE '{}'; CREATE DATABASE d VGROUPS 2; {TABLE}", site.url())).await;
    for (round, name) in ["b", "a-again"].into_iter().enumerate() {
        let (next, client) = start_standby(&site, name).await;
        writers.start(&primary, 2).await;
        wait_for_row(&client, "SHOW WAL ARCHIVE", "|following|").await;
        let late = format!(
            "CREATE DATABASE late{round} VGROUPS 1; CREATE VIEW late{round}.v AS SELECT 1; CREATE USER u{round}"
        );
        run(&primary.connect("postgres").await, &late).await;
        assert!(primary.stop().await.success());
        assert!(!primary.log().contains("may lack acknowledged writes"), "{}", primary.log());
        // A backup of the standby itself is not mistaken for a cluster that has continued the databases.
        run(&client, "BACKUP DATABASE d TO ''").await;
        let said = notices(&next, "PROMOTE STANDBY");
        assert!(!said.contains("unprotected") && !said.contains("may lack"), "{said}");
        writers.assert_all_in(&client, "d.m").await;
        wait_for(&client, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
        primary = next;
    }
    let client = primary.connect("postgres").await;
    assert_eq!(column(&client, "SELECT * FROM late0.v UNION ALL SELECT * FROM late1.v").await, ["1", "1"]);
    assert_eq!(column(&client, "SHOW USERS").await, ["root", "u0", "u1"]);
    assert_eq!(list_archives(&site, &client).await, ["d|", "late0|", "late1|", "*|"]);
}

#[tokio::test]
async fn the_cluster_archive_covers_every_database_and_its_absence_is_reported() {
    let site = Site::new();
    let server = site.start("one", &["background_ms=200"]).await;
    let url = site.url();
    let client = server.connect("postgres").await;
    run(&client, &format!("CREATE DATABASE d VGROUPS 1; CREATE DATABASE own VGROUPS 1 WAL_ARCHIVE '{url}/own'")).await;
    wait_for_row(&client, "SHOW ALERTS", "database \"d\" is not archived").await;
    assert_eq!(metric(&server, "marigraph_databases_unarchived "), Some(1.0));
    run(&client, "BACKUP DATABASE d TO ''; CREATE USER u CREATEDB").await;
    assert!(notices(&server, "RESTORE DATABASE d FROM '' AS e").contains("database \"e\" is unprotected"));
    assert_eq!(sqlstate(&client, "ALTER CLUSTER ARCHIVE_INTERVAL 5").await, "22023");
    assert_eq!(sqlstate(&client, "ALTER CLUSTER WAL_ARCHIVE 'nowhere'").await, "0A000");
    let user = server.connect("postgres user=u").await;
    assert_eq!(sqlstate(&user, "ALTER CLUSTER WAL_ARCHIVE ''").await, "42501");

    let said = notices(&server, &format!("ALTER CLUSTER WAL_ARCHIVE '{url}' ARCHIVE_INTERVAL 2"));
    assert!(said.contains("database \"own\" keeps its own archive"), "{said}");
    run(&user, "CREATE DATABASE new VGROUPS 1").await;
    assert!(!notices(&server, "RESTORE DATABASE d FROM '' AS f").contains("unprotected"));
    run(&client, &format!("CREATE DATABASE remote VGROUPS 1 WAL_REMOTE '{url}/remote'")).await;
    run(
        &client,
        "CREATE DATABASE scratch VGROUPS 1 WAL_ARCHIVE ''; CREATE TABLE t (ts TIMESTAMP, v INT) WITH (kind = 'series')",
    )
    .await;
    let all = ["d|", "e|", "f|", "new|", "own|/own", "postgres|", "remote|/remote", "*|"];
    assert_eq!(list_archives(&site, &client).await, all);
    wait_for_row(&client, "SHOW CREATE DATABASE new", "ARCHIVE_INTERVAL 2").await;
    wait_for_row(&client, "SHOW ALERTS", "database \"scratch\" is not archived").await;
    wait_for_row(&client, "SHOW BACKUPS", "|postgres|").await;
    assert!(
        query_lines(&client, "SHOW BACKUPS")
            .await
            .iter()
            .all(|row| !row.contains("scratch") && !row.contains("remote"))
    );

    run(&client, "ALTER DATABASE remote WAL_REMOTE ''").await;
    assert!(list_archives(&site, &client).await.contains(&"remote|".to_owned()));
    run(&client, "ALTER CLUSTER WAL_ARCHIVE ''; CREATE DATABASE after VGROUPS 1").await;
    assert_eq!(list_archives(&site, &client).await, ["own|/own"]);
}

#[tokio::test]
async fn standby_follows_new_owner_of_remote_wal() {
    let site = Site::new();
    let key = site.write_key();
    let url = site.url();
    let mut owner = site.start("one", &[&key]).await;
    let create =
        format!("CREATE DATABASE d VGROUPS 1 WAL_REMOTE '{url}'; CREATE DATABASE e VGROUPS 1 WAL_ARCHIVE '{url}'");
    run(&owner.connect("postgres").await, &format!("{create}; {TABLE}; {ROW} (now, 1)")).await;
    let (server, client) = start_standby(&site, "standby").await;
    owner.kill();
    let heir = site.start("two", &[&key, &format!("recover_from={url}")]).await;
    let writer = heir.connect("postgres").await;
    run(&writer, &format!("{ROW} (now, 2)")).await;

    wait_for_row(&client, "SHOW WAL ARCHIVE", "has no backup of database \"e\"").await;
    assert_eq!(metric(&server, "marigraph_standby_stuck "), Some(1.0));
    assert_eq!(sqlstate(&client, "PROMOTE STANDBY").await, "55000");
    run(&writer, &format!("RESTORE DATABASE e FROM ''; ALTER DATABASE e WAL_ARCHIVE '{url}'; {ROW} (now, 3)")).await;
    run(&client, "PROMOTE STANDBY").await;
    assert_eq!(column(&client, "SELECT v FROM d.m ORDER BY 1").await, ["1", "2", "3"]);
}

#[tokio::test]
async fn standby_reports_lag_and_stall_reason() {
    let site = Site::new();
    let key = site.write_key();
    let url = site.url();
    let source = site.start("one", &[&key]).await;
    let writer = source.connect("postgres").await;
    run(&writer, &format!("CREATE DATABASE d VGROUPS 1 WAL_ARCHIVE '{url}' ARCHIVE_INTERVAL 1; {TABLE}")).await;
    wait_for_row(&writer, "SHOW WAL ARCHIVE", "|archiving|").await;
    let server = site.start("two", &[&key, "background_ms=200"]).await;
    let client = server.connect("postgres").await;
    run(&client, "RESTORE CLUSTER FROM '' FOLLOW").await;
    assert_eq!(sqlstate(&client, "CREATE USER u").await, "25006");
    run(&client, "ALTER USER root SYSINFO 1").await;
    // The lag keeps dropping back while the source is idle, not only when an archive segment arrives.
    let lag = || metric(&server, "marigraph_standby_lag_seconds{database=\"d\"}").expect("it is exported");
    for _ in 0..4 {
        let last = std::cell::Cell::new(lag());
        wait_until("the lag falls", async || last.replace(lag()) > last.get()).await;
    }
    assert_eq!(metric(&server, "marigraph_standby_stuck "), Some(0.0));

    run(&writer, &format!("{ROW} (now, 1)")).await;
    run(&writer, "ALTER DATABASE d WAL_ARCHIVE ''").await;
    wait_for_row(&client, "SHOW ALERTS", "the source ended the archive of database \"d\"").await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|failing|").await;
    assert_eq!(column(&client, "SELECT v FROM d.m").await, ["1"]);

    // Another cluster continues the database in the same object store.
    let other = site.start("three", &[&key]).await;
    run(&other.connect("postgres").await, &format!("RESTORE CLUSTER FROM ''; {ROW} (now, 2); BACKUP CLUSTER TO ''"))
        .await;
    assert_cli(&server, "standby promote", 2, "because it backed up database \"d\"");
    let said = notices(&server, "PROMOTE STANDBY FORCE");
    assert!(said.contains("may lack writes") && said.contains("database \"d\" is unprotected"), "{said}");
}

#[tokio::test]
async fn remote_wal_failure_shows_in_metric() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, &format!("CREATE DATABASE d VGROUPS 1 WAL_REMOTE '{}'; {TABLE}", site.url())).await;
    let failing = || metric(&server, "marigraph_archive_failing{database=\"d\"}");
    assert_eq!(failing(), Some(0.0));
    std::fs::rename(site.path("store"), site.path("aside"))
        .and_then(|()| std::fs::write(site.path("store"), ""))
        .expect("moved");
    wait_until("the metric tells", async || failing() == Some(1.0)).await;
}

#[tokio::test]
async fn standby_and_source_report_status_during_store_outage() {
    let site = Site::new();
    let source = site.start("one", &[&site.write_key()]).await;
    let url = site.url();
    let writer = source.connect("postgres").await;
    run(&writer, &format!("CREATE DATABASE d VGROUPS 1 WAL_ARCHIVE '{url}' ARCHIVE_INTERVAL 1; {TABLE}")).await;
    wait_for_row(&writer, "SHOW WAL ARCHIVE", "|archiving|").await;
    run(&writer, "BACKUP CLUSTER TO ''").await;
    let newest = query_lines(&writer, "SHOW BACKUPS").await.pop().expect("there is a backup");
    let [_, _, made, log_until, ..] = newest.split('|').collect::<Vec<_>>()[..] else { panic!("{newest}") };
    assert!(log_until.starts_with("20"), "the empty database postgres needs no log: {newest}");
    assert_cli(
        &source,
        &format!("backup delete {url} --keep 1 --key-file {}", site.path("key").display()),
        0,
        "deleted",
    );

    let server = site.start("two", &[&site.write_key()]).await;
    let client = server.connect("postgres").await;
    run(&client, "RESTORE CLUSTER FROM '' FOLLOW").await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|following|").await;
    assert!(!notices(&server, &format!("ALTER CLUSTER WAL_ARCHIVE '{url}'")).contains("its own prefix"));

    std::fs::rename(site.path("store"), site.path("away")).expect("the store can be moved");
    run(&writer, &format!("{ROW} (now, 1)")).await;
    wait_for_row(&writer, "SHOW WAL ARCHIVE", &format!("|failing|{made}|")).await;
    assert_cli(&server, "standby promote", 2, "is missing or empty");
    assert!(notices(&server, "PROMOTE STANDBY FORCE").contains("no backup schedule"));
}
