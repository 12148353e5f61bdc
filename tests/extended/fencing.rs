//! Tests that a replaced server stops serving.

use tests::fixtures::http::http_get;
use tests::fixtures::site::Site;
use tests::fixtures::statements::{run, run_each, wait_for_row};
use tests::{Server, column, sqlstate};

const SETUP: &str = "CREATE DATABASE d VGROUPS 1; CREATE TABLE d.t (ts TIMESTAMP, v INT) WITH (kind = 'series')";
const INSERT: &str = "INSERT INTO d.t VALUES (now, 1)";

async fn assert_replaced(old: &Server, new: &Server) {
    let client = old.connect("d").await;
    assert_eq!(http_get(old, "/health").expect("an answer").0, 503);
    assert_eq!(column(&client, "SHOW transaction_read_only").await, ["on"]);
    assert_eq!(sqlstate(&client, INSERT).await, "55006");
    let [old, new] = [old, new].map(|server| format!("127.0.0.1:{}", server.port));
    let proxy = Server::start_proxy(&["--primary", &old, "--secondary", &new, "--reconnect-retry-count=0"]).await;
    run(&proxy.connect("d").await, INSERT).await;
}

#[tokio::test]
async fn a_promotion_fences_the_old_primary_unless_it_is_rehearsed() {
    let site = Site::new();
    let mut old = site.start("old", &[]).await;
    let client = old.connect("postgres").await;
    run_each(&client, SETUP).await;
    site.enable_archive(&client).await;
    let promote = "RESTORE CLUSTER FROM '' FOLLOW; PROMOTE STANDBY";
    let rehearsal = site.start("rehearsal", &["promotion_fences=0"]).await;
    run_each(&rehearsal.connect("postgres").await, promote).await;
    assert!(!site.path("store/promoted").exists());
    let new = site.start("new", &[]).await;
    run_each(&new.connect("postgres").await, promote).await;
    wait_for_row(&client, "SHOW ALERTS", "|fenced|").await;

    old.kill();
    std::fs::rename(site.path("store"), site.path("unmounted")).expect("the store is there");
    let old = site.start("old", &[]).await;
    assert_replaced(&old, &new).await;
    run_each(&old.connect("d").await, &format!("ALTER DATABASE d WAL_ARCHIVE ''; {INSERT}")).await;
}

#[tokio::test]
async fn a_server_that_has_lost_its_remote_wal_starts_fenced() {
    let site = Site::new();
    let mut old = site.start("old", &[]).await;
    run_each(&old.connect("postgres").await, &format!("{SETUP}; ALTER DATABASE d WAL_REMOTE '{}'", site.url())).await;
    old.kill();
    let new = site.start("new", &[&format!("recover_from={}", site.url())]).await;
    assert_replaced(&site.start("old", &[]).await, &new).await;
}
