//! Tests that a clean shutdown and DROP DATABASE first archive every acknowledged row, or report that they could not.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tests::fixtures::cluster::wait_until_settled;
use tests::fixtures::site::Site;
use tests::fixtures::statements::{query_lines, run, wait_for_row};
use tests::{Options, Server, column, free_port, sqlstate, wait_for, wait_until};
use tokio::task::JoinHandle;
use tokio_postgres::Client;

pub(crate) const TABLE: &str = "CREATE STABLE d.m (ts TIMESTAMP, v BIGINT) TAGS (n INT)";

/// Clients that each insert rows into their own child table of `d.m` until their first error.
#[derive(Default)]
pub(crate) struct Writers {
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
    started: u64,
    running: Vec<JoinHandle<()>>,
}

impl Writers {
    /// Starts `count` more writers on a server, and waits until each has written.
    pub(crate) async fn start(&mut self, server: &Server, count: usize) {
        for _ in 0..count {
            self.started += 1;
            let client = server.connect("postgres").await;
            let all = Arc::clone(&self.acknowledged);
            let n = self.started;
            let first = n * 1_000_000;
            self.running.push(tokio::spawn(async move {
                for value in first.. {
                    let insert =
                        format!("INSERT INTO d.t{n} USING d.m TAGS ({n}) VALUES (now + {}s, {value})", value - first);
                    if client.batch_execute(&insert).await.is_err() {
                        return;
                    }
                    all.lock().expect("no writer panics").insert(value.to_string());
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }));
            wait_until("a writer writes", async || self.rows().contains(&(first + 2).to_string())).await;
        }
    }

    fn rows(&self) -> BTreeSet<String> {
        self.acknowledged.lock().expect("no writer panics").clone()
    }

    /// Waits until more rows are acknowledged.
    async fn wait_for_progress(&self) {
        let before = self.rows().len();
        wait_until("writers go on", async || self.rows().len() > before + 10).await;
    }

    /// Waits for all writers to finish, and asserts that `table` has every acknowledged row.
    pub(crate) async fn assert_all_in(&mut self, client: &Client, table: &str) {
        for writer in self.running.drain(..) {
            writer.await.expect("a writer ends");
        }
        let found: BTreeSet<String> = column(client, &format!("SELECT v FROM {table}")).await.into_iter().collect();
        let lost: Vec<String> = self.rows().difference(&found).cloned().collect();
        assert!(lost.is_empty(), "{} acknowledged rows are lost: {lost:?}", lost.len());
    }
}

/// Starts three dnodes and creates `d` with these options. Its archive interval is so long that no segment is written
/// on schedule.
async fn start_three_dnodes(site: &Site, options: &str) -> (Vec<Server>, Vec<Options>) {
    let ports = [free_port(), free_port(), free_port()];
    let mut servers = Vec::new();
    let shared = Options::default().set(&format!("backup_dir={}", site.path("store").display()));
    let all: Vec<_> = (0..3).map(|at| shared.clone().dnode(ports[at], (at > 0).then_some(ports[0]))).collect();
    for (at, dnode_options) in all.iter().enumerate() {
        servers.push(Server::start(&site.path(&at.to_string()), dnode_options).await);
    }
    let client = servers[0].connect("postgres").await;
    wait_until_settled(&servers).await;
    run(&client, &format!("CREATE DATABASE d {options} WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 3600; {TABLE}", site.url()))
        .await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    (servers, all)
}

async fn restore_elsewhere(site: &Site, writers: &mut Writers) {
    let server = site.start("new", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, "RESTORE DATABASE d FROM '' WITH (REPLICA = 1)").await;
    writers.assert_all_in(&client, "d.m").await;
}

#[tokio::test]
async fn dnodes_that_stop_together_archive_every_row() {
    let site = Site::new();
    let mut writers = Writers::default();
    let (mut servers, _) = start_three_dnodes(&site, "VGROUPS 2 REPLICA 3").await;
    for server in &servers {
        writers.start(server, 2).await;
    }
    servers.iter().for_each(|server| server.signal("TERM"));
    for server in &mut servers {
        assert!(server.wait().await.success());
    }
    restore_elsewhere(&site, &mut writers).await;
}

/// Stops three dnodes one after another during writes. Each vgroup has one replica, so no regular archive segment can
/// be written once the first dnode has stopped. Once the second has stopped, the mnode group has no leader.
#[tokio::test]
async fn sequential_shutdown_archives_writes_to_remaining_dnodes() {
    let site = Site::new();
    let mut writers = Writers::default();
    let (mut servers, options) = start_three_dnodes(&site, "VGROUPS 3 REPLICA 1").await;
    writers.start(&servers[2], 12).await;
    servers[0].stop().await;
    run(&servers[2].connect("postgres").await, "ALTER DATABASE d COMMENT 'late'").await;
    servers[1].stop().await;
    writers.wait_for_progress().await;
    servers[2].stop().await;
    restore_elsewhere(&site, &mut writers).await;
    let restored = site.start("new", &[]).await;
    wait_for_row(&restored.connect("d").await, "SHOW CREATE DATABASE d", "COMMENT 'late'").await;
    drop(restored);

    // The cluster recognizes the three final segments as its own.
    let _others = [1, 2].map(|at| Server::spawn(&servers[at].data, &options[at]));
    let first = Server::start(&servers[0].data, &options[0]).await;
    let client = first.connect("postgres").await;
    run(&client, "ALTER DATABASE d ARCHIVE_INTERVAL 1").await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    run(&client, "DROP DATABASE d; RESTORE DATABASE d FROM ''").await;
    writers.assert_all_in(&client, "d.m").await;
}

#[tokio::test]
async fn shutdown_during_store_outage_is_reported_and_restart_catches_up() {
    let site = Site::new();
    let mut server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, &format!("CREATE DATABASE d VGROUPS 1 WAL_ARCHIVE '{}'; {TABLE}", site.url())).await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    let store = site.path("store");
    let aside = site.path("aside");
    std::fs::rename(&store, &aside).and_then(|()| std::fs::write(&store, "no folder")).expect("moved");
    assert_eq!(sqlstate(&client, "DROP DATABASE d").await, "55000");
    run(&client, "INSERT INTO d.t USING d.m TAGS (1) VALUES (now, 7)").await;
    assert!(server.stop().await.success());
    wait_until("the log tells", async || server.log().contains("may lack acknowledged writes")).await;

    std::fs::remove_file(&store).and_then(|()| std::fs::rename(&aside, &store)).expect("moved back");
    let server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, "RESTORE DATABASE d FROM '' AS e").await;
    assert_eq!(column(&client, "SELECT v FROM e.m").await, ["7"]);
}

#[tokio::test]
async fn drop_during_writes_on_all_dnodes_archives_every_row() {
    let site = Site::new();
    let mut writers = Writers::default();
    let (servers, _) = start_three_dnodes(&site, "VGROUPS 3 REPLICA 1").await;
    for server in &servers {
        writers.start(server, 2).await;
    }
    let client = servers[1].connect("postgres").await;
    run(&client, "DROP DATABASE d; RESTORE DATABASE d FROM '' AS e").await;
    writers.assert_all_in(&client, "e.m").await;
}

#[tokio::test]
async fn drop_with_remote_wal_during_writes_loses_no_row() {
    let site = Site::new();
    let mut writers = Writers::default();
    let server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, &format!("CREATE DATABASE d VGROUPS 1 WAL_REMOTE '{}' LINGER 100; {TABLE}", site.url())).await;
    writers.start(&server, 6).await;
    run(&client, "DROP DATABASE d; RESTORE DATABASE d FROM '' AS e").await;
    writers.assert_all_in(&client, "e.m").await;
}

#[tokio::test]
async fn lost_base_backup_blocks_drop_and_is_replaced() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, &format!("CREATE DATABASE d VGROUPS 1 WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 1; {TABLE}", site.url()))
        .await;
    run(&client, "INSERT INTO d.t USING d.m TAGS (1) VALUES (now, 7)").await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
    std::fs::remove_dir_all(site.path("store/backup")).expect("removed");
    let at_once = query_lines(&client, "SHOW WAL ARCHIVE").await;
    assert!(at_once.iter().any(|row| row.contains("|failing|") || row.contains("|gap|")), "{at_once:?}");
    wait_for_row(&client, "SHOW WAL ARCHIVE", "no longer has a base backup").await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;

    std::fs::remove_dir_all(site.path("store/piece")).expect("removed");
    assert_eq!(sqlstate(&client, "DROP DATABASE d").await, "55000");
    run(&client, "INSERT INTO d.t VALUES (now + 1s, 8)").await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    run(&client, "DROP DATABASE d; RESTORE DATABASE d FROM ''").await;
    assert_eq!(column(&client, "SELECT v FROM d.m ORDER BY 1").await, ["7", "8"]);
}
