//! Tests what a client sees when the members of a cluster of two dnodes and an arbitrator fail. Each is a separate
//! process.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use tests::fixtures::statements::run;
use tests::{Options, Server, column, eventually, free_port, wait_for};

/// Returns the roles of the database's vnodes, which show whether either of them can take over.
const IN_SYNC: &str =
    "SELECT string_agg(status, ' ' ORDER BY status) FROM information_schema.ins_vnodes WHERE db_name = 'd'";

/// A cluster of two dnodes and an arbitrator.
struct ArbitratedCluster {
    dnodes: Vec<Server>,
    options: Vec<Options>,
    arbitrator: Server,
    port: u16,
    data: tempfile::TempDir,
    /// The number of acknowledged rows.
    rows: usize,
}

impl ArbitratedCluster {
    async fn start() -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let port = free_port();
        let first = free_port();
        let named = Options::default().set(&format!("arbitrator=127.0.0.1:{port}")).set("leader_wait_ms=3000");
        let named = named.set(&format!("backup_dir={}", data.path().join("backups").display()));
        let options = vec![named.clone().dnode(first, None), named.dnode(free_port(), Some(first))];
        // The arbitrator need not start last, and needs no addresses of the others.
        let arbitrator = Server::spawn_arbitrator(&data.path().join("arbitrator"), port);
        let mut trio = Self { dnodes: Vec::new(), options, arbitrator, port, data, rows: 0 };
        for at in 0..2 {
            let server = trio.start_dnode(at).await;
            trio.dnodes.push(server);
        }
        let client = trio.dnodes[0].connect("postgres").await;
        let ready =
            "SELECT string_agg(role, ' ' ORDER BY role) FROM information_schema.ins_dnodes WHERE status = 'ready'";
        wait_for(&client, ready, "any any arb").await;
        let voting = "SELECT count(*) FROM information_schema.ins_mnodes WHERE role IN ('leader', 'follower')";
        wait_for(&client, voting, "3").await;
        let create =
            "CREATE DATABASE d REPLICA 2 VGROUPS 1; CREATE TABLE d.t (ts TIMESTAMP, n INT) WITH (kind = 'series')";
        client.batch_execute(create).await.expect("created");
        trio
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.data.path().join(name)
    }

    async fn start_dnode(&self, at: usize) -> Server {
        Server::start(&self.directory(&at.to_string()), &self.options[at]).await
    }

    /// Inserts one row through a dnode, retrying until it is acknowledged. Returns how long that took.
    async fn insert(&mut self, at: usize) -> Duration {
        let client = self.dnodes[at].connect("d").await;
        let begin = Instant::now();
        let insert = format!("INSERT INTO t VALUES ({}, {})", 1_700_000_000_000 + self.rows, self.rows);
        eventually(async || {
            let Err(error) = client.batch_execute(&insert).await else { return Ok(()) };
            assert!(matches!(error.code().map(|code| code.code()), Some("57P03" | "40003")), "{error:?}");
            Err(format!("{error:?}"))
        })
        .await;
        self.rows += 1;
        begin.elapsed()
    }

    /// Asserts that all acknowledged rows are visible through a dnode.
    async fn assert_all_rows(&self, at: usize) {
        let client = self.dnodes[at].connect("d").await;
        assert_eq!(column(&client, "SELECT count(*) FROM t").await, [self.rows.to_string()]);
    }

    async fn wait_for_sync(&self, at: usize) {
        wait_for(&self.dnodes[at].connect("d").await, IN_SYNC, "arb follower leader").await;
    }

    /// Returns the index of the dnode that leads the database's vgroup.
    async fn leader(&self) -> usize {
        let client = self.dnodes[0].connect("d").await;
        let leads = "SELECT dnode_id FROM information_schema.ins_vnodes WHERE db_name = 'd' AND status = 'leader'";
        let dnode = column(&client, leads).await;
        // The arbitrator may have joined before the second dnode.
        usize::from(dnode != ["1"])
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_replicas_with_arbitrator_survive_any_single_failure() {
    let mut trio = ArbitratedCluster::start().await;
    trio.insert(0).await;
    trio.wait_for_sync(0).await;

    trio.arbitrator.kill();
    println!("the arbitrator fails: the next INSERT took {:?}", trio.insert(0).await);
    trio.arbitrator = Server::spawn_arbitrator(&trio.directory("arbitrator"), trio.port);
    trio.wait_for_sync(1).await;

    let leader = trio.leader().await;
    for (who, what) in [(1 - leader, "the vnode that follows"), (leader, "the vnode that leads")] {
        let other = 1 - who;
        trio.dnodes[who].kill();
        println!("{what} fails after sync: the next INSERT took {:?}", trio.insert(other).await);
        trio.assert_all_rows(other).await;
        let client = trio.dnodes[other].connect("d").await;
        let pair = "FROM information_schema.ins_arbgroups";
        wait_for(&client, &format!("SELECT count(assigned_dnode) - sum(is_sync) {pair}"), 1).await;
        trio.dnodes[who] = trio.start_dnode(who).await;
        trio.wait_for_sync(other).await;
        trio.assert_all_rows(who).await;
        wait_for(&client, &format!("SELECT sum(is_sync) - count(assigned_dnode) {pair}"), 1).await;
    }

    // Both dnodes fail. The first one to return has all rows.
    trio.dnodes[0].kill();
    trio.dnodes[1].kill();
    trio.dnodes[1] = trio.start_dnode(1).await;
    println!("both fail after sync and one returns: the next INSERT took {:?}", trio.insert(1).await);
    trio.assert_all_rows(1).await;
    trio.dnodes[0] = trio.start_dnode(0).await;
    trio.wait_for_sync(1).await;

    // One dnode fails and a row is written. The other fails before the first has caught up, so the first must wait for
    // it.
    trio.dnodes[0].kill();
    trio.insert(1).await;
    trio.dnodes[1].kill();
    trio.dnodes[0] = trio.start_dnode(0).await;
    let client = trio.dnodes[0].connect("d").await;
    let asked = Instant::now();
    let refused = client.simple_query("SELECT count(*) FROM t").await.expect_err("a row is missing");
    assert_eq!(refused.code().expect("said").code(), "57P03", "{refused:?}");
    let message = refused.as_db_error().expect("said").message();
    println!("the vnode with newer rows fails before sync: after {:?} \"{message}\"", asked.elapsed());
    assert!(message.contains("is unreachable"), "{refused:?}");
    trio.dnodes[1] = trio.start_dnode(1).await;
    println!("it returns: the next INSERT took {:?}", trio.insert(0).await);
    trio.assert_all_rows(0).await;
    trio.assert_all_rows(1).await;

    // An arbitrator that has lost its votes is refused, and logs the reason.
    trio.arbitrator.kill();
    std::fs::remove_dir_all(trio.directory("arbitrator")).expect("wiped");
    trio.arbitrator = Server::spawn_arbitrator(&trio.directory("arbitrator"), trio.port);
    assert_eq!(trio.arbitrator.wait().await.code(), Some(2));
    // Its last log lines may arrive after it has exited.
    trio.arbitrator.wait_for_log("with a different data directory").await;
    trio.insert(1).await;
}

#[tokio::test]
async fn backups_run_after_the_arbitrator_has_led_the_mnodes() {
    let mut trio = ArbitratedCluster::start().await;
    let client = trio.dnodes[0].connect("d").await;
    let dnodes = column(&client, "SELECT id FROM information_schema.ins_dnodes WHERE role = 'any' ORDER BY id").await;
    // The second statement would leave the only mnode on the arbitrator.
    for dnode in dnodes.iter().rev() {
        run(&client, &format!("DROP MNODE ON DNODE {dnode}")).await;
    }
    run(&client, "BACKUP DATABASE d TO ''").await;

    let leader = "SELECT d.role FROM information_schema.ins_mnodes m JOIN information_schema.ins_dnodes d USING (id) \
        WHERE m.role = 'leader'";
    wait_for(&client, leader, "any").await;
    let free = "SELECT id FROM information_schema.ins_dnodes \
        EXCEPT SELECT id FROM information_schema.ins_mnodes WHERE status <> 'exempt'";
    run(&client, &format!("CREATE MNODE ON DNODE {}", column(&client, free).await[0])).await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_mnodes WHERE role = 'follower'", 2).await;

    // Only the arbitrator has the newest change, so it wins the next election.
    trio.dnodes[1].kill();
    run(&client, "CREATE USER u").await;
    trio.dnodes[0].kill();
    trio.dnodes[1] = trio.start_dnode(1).await;
    trio.dnodes[0] = trio.start_dnode(0).await;
    trio.wait_for_sync(0).await;
    let client = trio.dnodes[0].connect("d").await;
    wait_for(&client, leader, "any").await;
    run(&client, "BACKUP DATABASE d TO ''").await;
}
