//! Tests the remote WAL. When a server is lost, a new one recovers everything that it acknowledged. A server that
//! cannot reach the object store, or has been fenced by another, acknowledges nothing.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tests::{Options, Server, column, sqlstate, until};
use tokio_postgres::Client;

use crate::backup::{Site, command, damage, fill, filled, lines, run, shows, state};

const DATABASES: &str = "SELECT datname FROM pg_database WHERE length(datname) < 9 ORDER BY 1";
const VALUES: &str = "SELECT v FROM d.t ORDER BY 1";

fn insert(value: u32) -> String {
    format!("INSERT INTO d.t VALUES (now + {value}s, {value})")
}

impl Site {
    fn recover_from(&self) -> String {
        format!("recover_from={}", self.url())
    }

    /// Starts a server with one row in a database that has a remote WAL.
    async fn owner(&self, settings: &[&str]) -> (Server, Client) {
        let server = self.start("one", settings).await;
        let client = server.connect("postgres").await;
        run(&client, &format!("CREATE DATABASE d VGROUPS 1 WAL_REMOTE '{}' LINGER 0", self.url())).await;
        run(&client, &format!("CREATE TABLE d.t (ts TIMESTAMP, v INT); {}", insert(1))).await;
        (server, client)
    }

    /// Asserts that a server fails to start, and that its log contains `says`.
    async fn refused(&self, name: &str, settings: &[&str], says: &str) {
        let options = Options::default().set(&format!("backup_dir={}", self.path("store").display()));
        let mut server = Server::spawn(&self.path(name), &settings.iter().fold(options, |all, one| all.set(one)));
        assert_eq!(server.wait(Duration::from_secs(60)).await.code(), Some(2), "{}", server.log());
        let said = async {
            while !server.log().contains(says) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        assert!(tokio::time::timeout(Duration::from_secs(10), said).await.is_ok(), "{says}: {}", server.log());
    }

    /// Recovers a new server from the remote WAL and returns its rows.
    async fn recovered(&self, name: &str) -> Vec<String> {
        let server = self.start(name, &[&self.recover_from()]).await;
        column(&server.connect("d").await, VALUES).await
    }
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("it runs").success());
}

#[tokio::test]
async fn all_that_was_acknowledged_comes_back_twice() {
    let site = Site::new();
    let (key, from, url) = (site.key(), site.recover_from(), site.url());
    let mut server = site.start("one", &[&key]).await;
    let client = filled(&server).await;
    run(&client, &format!("ALTER DATABASE d WAL_REMOTE '{url}' LINGER 7")).await;
    for name in ["dropped", "ended"] {
        run(&client, &format!("CREATE DATABASE {name} VGROUPS 1 WAL_REMOTE '{url}' LINGER 0")).await;
    }
    run(&client, "DROP DATABASE dropped; ALTER DATABASE ended WAL_REMOTE ''").await;
    fill(&client, 600).await;
    run(&client, "DELETE FROM m1; CREATE USER u; CREATE VIEW last AS SELECT 1").await;
    let saved = state(&client).await;
    server.kill();

    site.refused("two", &[&from], "is encrypted with key").await;
    let mut server = site.start("two", &[&key, &from]).await;
    let client = server.connect("d").await;
    assert_eq!(state(&client).await, saved);
    assert_eq!(column(&client, DATABASES).await, ["d", "postgres"]);
    assert_eq!(column(&client, "SELECT * FROM last").await, ["1"]);
    shows(&client, "SHOW CREATE DATABASE d", &format!("WAL_REMOTE '{url}' LINGER 7")).await;
    shows(&client, "SHOW WAL ARCHIVE", "|remote|").await;
    let vgroup = column(&client, "SHOW VGROUPS").await.remove(0);
    run(&client, &format!("SPLIT VGROUP {vgroup}")).await;
    fill(&client, 900).await;
    until(&client, "SELECT count(*) FROM information_schema.ins_vgroups WHERE db_name = 'd'", 4).await;
    run(&client, "DELETE FROM m2; ALTER USER u SET timezone = 'Asia/Tokyo'").await;
    let saved = state(&client).await;
    server.kill();

    let server = site.start("three", &[&key, &from]).await;
    let client = server.connect("d").await;
    assert_eq!(state(&client).await, saved);
    assert_eq!(column(&client, "SELECT rolconfig FROM pg_roles WHERE rolname = 'u'").await, ["{timezone=Asia/Tokyo}"]);
}

#[tokio::test]
async fn the_old_owner_acknowledges_nothing_however_it_comes_back() {
    let site = Site::new();
    let from = site.recover_from();
    let (mut old, stale) = site.owner(&[]).await;
    old.signal("STOP");
    let mut heir = site.start("two", &[&from]).await;
    run(&heir.connect("d").await, &insert(2)).await;
    old.signal("CONT");
    let first = sqlstate(&stale, &insert(3)).await;
    assert!(["40003", "55006"].contains(&first.as_str()), "{first}");
    assert_eq!(sqlstate(&stale, &insert(4)).await, "55006");
    shows(&stale, "SHOW ALERTS", "has taken over the remote WAL").await;

    // With its own data, the old owner starts normally and ignores `recover_from`. It stays fenced, even on a new
    // timeline.
    old.kill();
    let old = site.start("one", &[&from]).await;
    let stale = old.connect("postgres").await;
    assert_eq!(sqlstate(&stale, &insert(5)).await, "55006");
    assert_eq!(sqlstate(&stale, "CREATE VIEW d.w AS SELECT 1").await, "55006");
    assert_eq!(sqlstate(&stale, "DROP DATABASE d").await, "55000");
    assert_eq!(sqlstate(&stale, &format!("CREATE DATABASE e WAL_REMOTE '{}'", site.url())).await, "55006");

    heir.kill();
    let mut heir = site.start("two", &[&from]).await;
    run(&heir.connect("d").await, &insert(6)).await;
    heir.kill();
    assert_eq!(site.recovered("three").await, ["1", "2", "6"]);
}

#[tokio::test]
async fn nothing_is_acknowledged_while_the_store_is_away() {
    let site = Site::new();
    let (mut server, client) = site.owner(&["leader_wait_ms=3000"]).await;
    let (store, aside) = (site.path("store"), site.path("aside"));
    let leave = || std::fs::rename(&store, &aside).and_then(|()| std::fs::write(&store, "no folder")).expect("gone");
    let come_back = || std::fs::remove_file(&store).and_then(|()| std::fs::rename(&aside, &store)).expect("back");
    leave();
    let first = sqlstate(&client, &insert(2)).await;
    assert!(["40003", "58030"].contains(&first.as_str()), "{first}");
    assert_eq!(sqlstate(&client, &insert(3)).await, "58030");
    // Each of these may be a retry of a statement that failed with 40003.
    let repeated = [
        "CREATE TABLE IF NOT EXISTS d.t (ts TIMESTAMP, v INT)",
        "DROP TABLE IF EXISTS d.gone",
        "DROP VIEW IF EXISTS d.gone",
        "DELETE FROM d.t WHERE v = 9",
        "UPDATE d.t SET v = 8 WHERE v = 9",
    ];
    for sql in repeated.into_iter().chain(["DROP TABLE d.t"]) {
        assert_eq!(sqlstate(&client, sql).await, "58030", "{sql}");
    }
    shows(&client, "SHOW ALERTS", "the remote WAL of \"d\" is failing").await;
    shows(&client, "SHOW WAL ARCHIVE", "|failing|").await;
    come_back();
    run(&client, &insert(4)).await;
    let here = column(&client, VALUES).await;
    assert!(!here.contains(&"3".to_owned()), "what is refused changes nothing");
    server.kill();

    let server = site.start("two", &[&site.recover_from()]).await;
    let client = server.connect("d").await;
    assert_eq!(column(&client, VALUES).await, here);
    leave();
    run(&client, "ALTER DATABASE d WAL_REMOTE ''").await;
    run(&client, &insert(5)).await;
}

#[tokio::test]
async fn a_recovery_that_was_cut_off_serves_nothing_and_goes_on() {
    let site = Site::new();
    let from = site.recover_from();
    drop(site.owner(&[]).await);
    let (pieces, sound) = (site.path("store/piece"), site.path("sound"));
    copy(&pieces, &sound);
    damage(&pieces);
    site.refused("two", &[&from], "is damaged").await;
    site.refused("three", &[&from], "is damaged").await;
    std::fs::remove_dir_all(&pieces).and_then(|()| std::fs::rename(&sound, &pieces)).expect("mended");

    // The data directory remembers the unfinished recovery.
    let server = site.start("three", &[]).await;
    run(&server.connect("d").await, &insert(2)).await;
    site.refused("two", &[&from], "has taken over").await;
    run(&server.connect("d").await, &insert(3)).await;
    assert_eq!(site.recovered("four").await, ["1", "2", "3"]);
}

#[tokio::test]
async fn old_bases_can_go_and_an_old_copy_of_the_disk_begins_no_new_one() {
    let site = Site::new();
    let (mut server, _) = site.owner(&[]).await;
    server.stop().await;
    copy(&site.path("one"), &site.path("copy"));
    let mut server = site.start("one", &["remote_base_interval=1"]).await;
    let client = server.connect("d").await;
    let mut last = 1;
    let complete = async || lines(&client, "SHOW BACKUPS").await.iter().filter(|of| of.contains("|complete|")).count();
    while complete().await < 3 {
        last += 1;
        assert!(last < 1_000, "there is no new base");
        run(&client, &insert(last)).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    server.stop().await;
    let mut server = site.start("one", &[]).await;
    let client = server.connect("d").await;
    until(&client, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
    command(&server, &format!("backup delete {} --keep 1", site.url()), 0, "deleted");
    run(&client, &insert(last + 1)).await;
    command(&server, &format!("backup verify {} --read", site.url()), 0, "damaged: 0");
    server.kill();

    let copy = site.start("copy", &[]).await;
    let stale = copy.connect("d").await;
    shows(&stale, "SHOW WAL ARCHIVE", "an older copy").await;
    assert_eq!(sqlstate(&stale, &insert(0)).await, "55006");
    assert_eq!(site.recovered("two").await.len(), last as usize + 1);
}

#[tokio::test]
async fn what_cannot_be_promised_is_refused() {
    let site = Site::new();
    let (from, url) = (site.recover_from(), site.url());
    site.refused("one", &[&from], "has no remote WAL").await;
    let (_server, client) = site.owner(&[]).await;
    site.refused("two", &[&from, &format!("first_ep=127.0.0.1:{}", tests::free_port())], "used with first_ep").await;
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
    shows(&client, "SHOW CREATE DATABASE d", &format!("WAL_REMOTE '{url}' LINGER 9")).await;
}
