//! Tests the remote WAL. When a server is lost, a new one recovers everything that it acknowledged. A server that
//! cannot reach the object store, or has been fenced by another, acknowledges nothing.

use std::process::Command;
use std::time::Duration;

use tests::fixtures::sample::{create_filled_database, dump_database, insert_rows};
use tests::fixtures::site::{Site, assert_cli, copy_directory, corrupt_largest_file};
use tests::fixtures::statements::{query_lines, run, wait_for_row};
use tests::{Options, Server, column, sqlstate, wait_for};
use tokio_postgres::Client;

const DATABASES: &str = "SELECT datname FROM pg_database WHERE length(datname) < 9 ORDER BY 1";
const VALUES: &str = "SELECT v FROM d.t ORDER BY 1";

fn insert_sql(value: u32) -> String {
    format!("INSERT INTO d.t VALUES (now + {value}s, {value})")
}

fn recover_from(site: &Site) -> String {
    format!("recover_from={}", site.url())
}

/// Starts a server with one row in a database that has a remote WAL.
async fn start_owner(site: &Site, settings: &[&str]) -> (Server, Client) {
    let server = site.start("one", settings).await;
    let client = server.connect("postgres").await;
    run(&client, &format!("CREATE DATABASE d VGROUPS 1 WAL_REMOTE '{}' LINGER 0", site.url())).await;
    run(&client, &format!("CREATE TABLE d.t (ts TIMESTAMP, v INT) WITH (kind = 'series'); {}", insert_sql(1))).await;
    (server, client)
}

/// Asserts that a server fails to start, and that its log contains `says`.
async fn assert_start_fails(site: &Site, name: &str, settings: &[&str], says: &str) {
    let options = Options::default().set(&format!("backup_dir={}", site.path("store").display()));
    let mut server = Server::spawn(&site.path(name), &settings.iter().fold(options, |all, one| all.set(one)));
    assert_eq!(server.wait().await.code(), Some(2), "{}", server.log());
    server.wait_for_log(says).await;
}

/// Recovers a new server from the remote WAL and returns its rows.
async fn recover_rows(site: &Site, name: &str) -> Vec<String> {
    let server = site.start(name, &[&recover_from(site)]).await;
    column(&server.connect("d").await, VALUES).await
}

#[tokio::test]
async fn acknowledged_writes_survive_two_recoveries() {
    let site = Site::new();
    let key = site.write_key();
    let from = recover_from(&site);
    let url = site.url();
    let mut server = site.start("one", &[&key]).await;
    let client = create_filled_database(&server).await;
    run(&client, &format!("ALTER DATABASE d WAL_REMOTE '{url}' LINGER 7")).await;
    for name in ["dropped", "ended"] {
        run(&client, &format!("CREATE DATABASE {name} VGROUPS 1 WAL_REMOTE '{url}' LINGER 0")).await;
    }
    run(&client, "DROP DATABASE dropped; ALTER DATABASE ended WAL_REMOTE ''").await;
    insert_rows(&client, 600).await;
    run(&client, "DELETE FROM m1; CREATE USER u; CREATE VIEW last AS SELECT 1").await;
    let saved = dump_database(&client).await;
    server.kill();

    assert_start_fails(&site, "two", &[&from], "is encrypted with key").await;
    let mut server = site.start("two", &[&key, &from]).await;
    let client = server.connect("d").await;
    assert_eq!(dump_database(&client).await, saved);
    assert_eq!(column(&client, DATABASES).await, ["d", "postgres"]);
    assert_eq!(column(&client, "SELECT * FROM last").await, ["1"]);
    wait_for_row(&client, "SHOW CREATE DATABASE d", &format!("WAL_REMOTE '{url}' LINGER 7")).await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|remote|").await;
    let vgroup = column(&client, "SHOW VGROUPS").await.remove(0);
    run(&client, &format!("SPLIT VGROUP {vgroup}")).await;
    insert_rows(&client, 900).await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_vgroups WHERE db_name = 'd'", 4).await;
    run(&client, "DELETE FROM m2; ALTER USER u SET timezone = 'Asia/Tokyo'").await;
    let saved = dump_database(&client).await;
    server.kill();

    let server = site.start("three", &[&key, &from]).await;
    let client = server.connect("d").await;
    assert_eq!(dump_database(&client).await, saved);
    assert_eq!(column(&client, "SELECT rolconfig FROM pg_roles WHERE rolname = 'u'").await, ["{timezone=Asia/Tokyo}"]);
}

#[tokio::test]
async fn fenced_owner_never_acknowledges_writes() {
    let site = Site::new();
    let from = recover_from(&site);
    let (mut old, stale) = start_owner(&site, &[]).await;
    old.signal("STOP");
    let mut heir = site.start("two", &[&from]).await;
    run(&heir.connect("d").await, &insert_sql(2)).await;
    old.signal("CONT");
    let first = sqlstate(&stale, &insert_sql(3)).await;
    assert!(["40003", "55006"].contains(&first.as_str()), "{first}");
    assert_eq!(sqlstate(&stale, &insert_sql(4)).await, "55006");
    wait_for_row(&stale, "SHOW ALERTS", "has taken over the remote WAL").await;

    // With its own data, the old owner starts normally and ignores `recover_from`. It stays fenced, even on a new
    // timeline.
    old.kill();
    let old = site.start("one", &[&from]).await;
    let stale = old.connect("postgres").await;
    assert_eq!(sqlstate(&stale, &insert_sql(5)).await, "55006");
    assert_eq!(sqlstate(&stale, "CREATE VIEW d.w AS SELECT 1").await, "55006");
    assert_eq!(sqlstate(&stale, "DROP DATABASE d").await, "55006");
    assert_eq!(sqlstate(&stale, &format!("CREATE DATABASE e WAL_REMOTE '{}'", site.url())).await, "55006");

    heir.kill();
    let mut heir = site.start("two", &[&from]).await;
    run(&heir.connect("d").await, &insert_sql(6)).await;
    heir.kill();
    assert_eq!(recover_rows(&site, "three").await, ["1", "2", "6"]);
}

#[tokio::test]
async fn the_loser_of_two_concurrent_drops_waits_for_the_store() {
    let site = Site::new();
    let (server, one) = start_owner(&site, &["leader_wait_ms=3000"]).await;
    run(&one, "CREATE STABLE d.m (ts TIMESTAMP, v INT) TAGS (k INT)").await;
    run(&one, "CREATE TABLE d.child USING d.m TAGS (1)").await;
    let other = server.connect("d").await;
    std::fs::rename(site.path("store"), site.path("aside")).expect("the store is moved");
    std::fs::write(site.path("store"), "no folder").expect("a file takes its place");

    let statement = "DROP TABLE IF EXISTS d.child";
    let (first, second) = tokio::join!(sqlstate(&one, statement), sqlstate(&other, statement));
    for state in [first, second] {
        assert!(["40003", "58030"].contains(&state.as_str()), "{state}");
    }
}

#[tokio::test]
async fn nothing_is_acknowledged_during_store_outage() {
    let site = Site::new();
    let (mut server, client) = start_owner(&site, &["leader_wait_ms=3000"]).await;
    let store = site.path("store");
    let aside = site.path("aside");
    let leave = || std::fs::rename(&store, &aside).and_then(|()| std::fs::write(&store, "no folder")).expect("gone");
    let come_back = || std::fs::remove_file(&store).and_then(|()| std::fs::rename(&aside, &store)).expect("back");
    leave();
    let first = sqlstate(&client, &insert_sql(2)).await;
    assert!(["40003", "58030"].contains(&first.as_str()), "{first}");
    assert_eq!(sqlstate(&client, &insert_sql(3)).await, "58030");
    // Each of these may be a retry of a statement that failed with 40003.
    let repeated = [
        "CREATE TABLE IF NOT EXISTS d.t (ts TIMESTAMP, v INT) WITH (kind = 'series')",
        "DROP TABLE IF EXISTS d.gone",
        "DROP VIEW IF EXISTS d.gone",
        "DELETE FROM d.t WHERE v = 9",
        "UPDATE d.t SET v = 8 WHERE v = 9",
    ];
    for sql in repeated.into_iter().chain(["DROP TABLE d.t"]) {
        assert_eq!(sqlstate(&client, sql).await, "58030", "{sql}");
    }
    wait_for_row(&client, "SHOW ALERTS", "the remote WAL of \"d\" is failing").await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|failing|").await;
    come_back();
    run(&client, &insert_sql(4)).await;
    let here = column(&client, VALUES).await;
    assert!(!here.contains(&"3".to_owned()), "what is refused changes nothing");
    server.kill();

    let server = site.start("two", &[&recover_from(&site)]).await;
    let client = server.connect("d").await;
    assert_eq!(column(&client, VALUES).await, here);
    leave();
    run(&client, "ALTER DATABASE d WAL_REMOTE ''").await;
    run(&client, &insert_sql(5)).await;
}

#[tokio::test]
async fn interrupted_recovery_serves_nothing_and_resumes() {
    let site = Site::new();
    let from = recover_from(&site);
    drop(start_owner(&site, &[]).await);
    let pieces = site.path("store/piece");
    let sound = site.path("sound");
    copy_directory(&pieces, &sound);
    corrupt_largest_file(&pieces);
    assert_start_fails(&site, "two", &[&from], "is damaged").await;
    assert_start_fails(&site, "three", &[&from], "is damaged").await;
    std::fs::remove_dir_all(&pieces).and_then(|()| std::fs::rename(&sound, &pieces)).expect("mended");

    // The data directory remembers the unfinished recovery.
    let server = site.start("three", &[]).await;
    run(&server.connect("d").await, &insert_sql(2)).await;
    assert_start_fails(&site, "two", &[&from], "has taken over").await;
    run(&server.connect("d").await, &insert_sql(3)).await;
    assert_eq!(recover_rows(&site, "four").await, ["1", "2", "3"]);
}

#[tokio::test]
async fn old_base_backups_are_deletable_and_stale_disk_starts_no_new_one() {
    let site = Site::new();
    let endpoint = site.share_endpoint();
    let (mut server, _) = start_owner(&site, &[&endpoint]).await;
    server.stop().await;
    copy_directory(&site.path("one"), &site.path("copy"));
    let mut server = site.start("one", &[&endpoint, "remote_base_interval=1"]).await;
    let client = server.connect("d").await;
    let mut last = 1;
    let complete =
        async || query_lines(&client, "SHOW BACKUPS").await.iter().filter(|line| line.contains("|complete|")).count();
    while complete().await < 3 {
        last += 1;
        assert!(last < 1_000, "there is no new base");
        run(&client, &insert_sql(last)).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    server.stop().await;
    let mut server = site.start("one", &[&endpoint]).await;
    let client = server.connect("d").await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
    assert_cli(&server, &format!("backup delete {} --keep 1", site.url()), 0, "deleted");
    run(&client, &insert_sql(last + 1)).await;
    assert_cli(&server, &format!("backup verify {} --read", site.url()), 0, "damaged: 0");
    server.kill();

    let copy = site.start("copy", &[&endpoint]).await;
    let stale = copy.connect("d").await;
    wait_for_row(&stale, "SHOW WAL ARCHIVE", "an older copy").await;
    assert_eq!(sqlstate(&stale, &insert_sql(0)).await, "55006");
    assert_eq!(recover_rows(&site, "two").await.len(), last as usize + 1);
}

#[tokio::test]
async fn unsupported_configurations_are_rejected() {
    let site = Site::new();
    let from = recover_from(&site);
    let url = site.url();
    assert_start_fails(&site, "one", &[&from], "has no remote WAL").await;
    let (_server, client) = start_owner(&site, &[]).await;
    assert_start_fails(
        &site,
        "two",
        &[&from, &format!("first_ep=127.0.0.1:{}", tests::free_port())],
        "used with first_ep",
    )
    .await;
    for (sql, state) in [
        (format!("CREATE DATABASE e REPLICA 3 WAL_REMOTE '{url}'"), "0A000"),
        ("CREATE DATABASE e WAL_REMOTE 'file:///elsewhere'".to_owned(), "42501"),
        ("CREATE DATABASE e LINGER 5".to_owned(), "22023"),
        ("ALTER DATABASE d LINGER 10001".to_owned(), "22023"),
        ("ALTER DATABASE d REPLICA 3".to_owned(), "0A000"),
        ("ALTER DATABASE d WAL_ARCHIVE ''".to_owned(), "0A000"),
        (format!("ALTER DATABASE d WAL_REMOTE '{url}/other'"), "55000"),
    ] {
        assert_eq!(sqlstate(&client, &sql).await, state, "{sql}");
    }
    assert_eq!(column(&client, DATABASES).await, ["d", "postgres"]);
    run(&client, "ALTER DATABASE d LINGER 9").await;
    wait_for_row(&client, "SHOW CREATE DATABASE d", &format!("WAL_REMOTE '{url}' LINGER 9")).await;
}

#[tokio::test]
async fn successor_resumes_schedules_and_the_cluster_archive() {
    let site = Site::new();
    let (mut server, client) = start_owner(&site, &[]).await;
    run(&client, &format!("ALTER CLUSTER WAL_ARCHIVE '{}'", site.url())).await;
    run(&client, "CREATE BACKUP SCHEDULE hourly FOR DATABASE d TO '' EVERY 1h WITH (KEEP_BACKUPS = 2)").await;
    let mut search = Command::new("grep");
    // The object is named by 16 digits. Its temporary file does not count.
    search.args(["-rqs", "--include=????????????????", "hourly"]).arg(site.path("store/policies"));
    tests::wait_until("the schedule is saved", async || search.status().unwrap().success()).await;
    server.kill();

    let successor = site.start("two", &[&recover_from(&site)]).await;
    let client = successor.connect("d").await;
    assert_eq!(column(&client, "SHOW BACKUP SCHEDULES").await, ["hourly"]);
    run(&client, "CREATE DATABASE later VGROUPS 1").await;
    let metrics = tests::fixtures::http::http_get(&successor, "/metrics").unwrap().1;
    assert!(metrics.contains("marigraph_archive_failing{database=\"later\"}"), "{metrics}");
}
