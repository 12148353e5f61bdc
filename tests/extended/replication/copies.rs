//! Tests copies of a sink's data directory that start with the endpoint of their original.

use tests::fixtures::pair::{ClusterPair, wait_caught_up};
use tests::fixtures::site::copy_directory;
use tests::fixtures::statements::{run, run_each, wait_for_row};
use tests::{Options, Server, free_port, sqlstate, wait_for};
use tokio_postgres::Client;

use super::lifecycle::wait_for_note;

/// A source with the table `t`, and its sink.
struct Link {
    pair: ClusterPair,
    source: Client,
    /// The options of the sink and its copies.
    options: Options,
}

impl Link {
    async fn start() -> Self {
        let mut pair = ClusterPair::start(&Options::default()).await;
        let options = Options::default().set(&format!("endpoint=127.0.0.1:{}", free_port()));
        pair.servers[1] = Server::start(&pair.folder.path().join("sink"), &options).await;
        run(&pair.servers[0].connect("postgres").await, "CREATE DATABASE d VGROUPS 1").await;
        let source = pair.servers[0].connect("d").await;
        run_each(&source, "CREATE TABLE t (n int); INSERT INTO t VALUES (1)").await;
        pair.link(1, "d");
        wait_caught_up(&[pair.servers[1].connect("d").await]).await;
        Self { pair, source, options }
    }

    fn copy_sink(&self) -> std::path::PathBuf {
        let path = self.pair.folder.path().join("copy");
        copy_directory(&self.pair.servers[1].data, &path);
        path
    }

    fn take_snapshot(&self) -> std::path::PathBuf {
        self.pair.servers[1].signal("STOP");
        let path = self.copy_sink();
        self.pair.servers[1].signal("CONT");
        path
    }

    async fn restart_sink(&mut self) {
        self.pair.servers[1] = Server::start(&self.pair.servers[1].data, &self.options).await;
    }

    /// Replaces the row at the source, and waits until `sink` has only the new one.
    async fn assert_replicates_to(&self, sink: &Server, n: i32) {
        run_each(&self.source, &format!("DELETE FROM t WHERE n > 0; INSERT INTO t VALUES ({n})")).await;
        wait_for(&sink.connect("d").await, "SELECT string_agg(n::text, ' ') FROM t", n).await;
    }
}

#[tokio::test]
async fn copy_that_starts_second_cannot_end_or_take_the_link() {
    let mut link = Link::start().await;
    link.pair.servers[1].stop().await;
    let path = link.copy_sink();
    link.restart_sink().await;
    link.assert_replicates_to(&link.pair.servers[1], 2).await;

    let copy = Server::start(&path, &link.options).await;
    let client = copy.connect("d").await;
    wait_for_row(&client, "SHOW ALERTS", "another copy of the directory has started first").await;
    run(&client, "ALTER REPLICA a DROP DATABASE d").await;
    link.assert_replicates_to(&link.pair.servers[1], 3).await;

    run(&link.source, "CREATE DATABASE later VGROUPS 1").await;
    for database in ["d", "later"] {
        assert_eq!(sqlstate(&client, &format!("ALTER REPLICA a ADD DATABASE {database}")).await, "55006");
    }
    link.assert_replicates_to(&link.pair.servers[1], 4).await;
}

#[tokio::test]
async fn running_original_keeps_even_a_stopped_link() {
    let mut link = Link::start().await;
    link.pair.run_cli(1, "stop a");
    let path = link.take_snapshot();

    let copy = Server::start(&path, &link.options).await;
    let client = copy.connect("d").await;
    wait_for_note(&client, "stopped", "its original is running").await;
    wait_for_row(&client, "SHOW ALERTS", "its original is running").await;
    link.pair.servers[1].kill();
    run(&client, "DROP REPLICA ALL").await;

    link.restart_sink().await;
    link.pair.run_cli(1, "restart a");
    link.assert_replicates_to(&link.pair.servers[1], 3).await;
}

#[tokio::test]
async fn snapshot_that_lacks_rows_does_not_get_the_link_while_the_original_restarts() {
    let mut link = Link::start().await;
    let path = link.take_snapshot();
    // The second round confirms the first.
    for n in [2, 3] {
        link.assert_replicates_to(&link.pair.servers[1], n).await;
    }
    link.pair.servers[1].kill();

    let copy = Server::start(&path, &link.options).await;
    wait_for_row(&copy.connect("d").await, "SHOW ALERTS", "lost changes").await;
    link.restart_sink().await;
    link.assert_replicates_to(&link.pair.servers[1], 4).await;
}

#[tokio::test]
async fn copy_that_starts_first_gets_the_link() {
    let mut link = Link::start().await;
    link.pair.servers[1].stop().await;
    let copy = Server::start(&link.copy_sink(), &link.options).await;
    link.assert_replicates_to(&copy, 2).await;

    link.restart_sink().await;
    let original = link.pair.servers[1].connect("d").await;
    wait_for_row(&original, "SHOW ALERTS", "another copy of the directory has started first").await;
    link.assert_replicates_to(&copy, 3).await;
}
