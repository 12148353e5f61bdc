//! Two dnodes and an arbitrator, each a process of its own: what a client sees when they fail.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use tests::{Options, Server, column, free_port, until};

/// Longest time that anything here may take.
const LONGEST: Duration = Duration::from_secs(60);

/// What the vnodes of the database are when either of them can take over.
const IN_SYNC: &str =
    "SELECT string_agg(status, ' ' ORDER BY status) FROM information_schema.ins_vnodes WHERE db_name = 'd'";

struct Trio {
    dnodes: Vec<Server>,
    options: Vec<Options>,
    arbitrator: Server,
    port: u16,
    data: tempfile::TempDir,
    /// Rows that were acknowledged.
    rows: usize,
}

impl Trio {
    async fn start() -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let (port, first) = (free_port(), free_port());
        let named = Options::default().set(&format!("arbitrator=127.0.0.1:{port}")).set("leader_wait_ms=3000");
        let options = vec![named.clone().dnode(first, None), named.dnode(free_port(), Some(first))];
        // It need not be the last, nor know the others.
        let arbitrator = Server::arbitrator(&data.path().join("arbitrator"), port);
        let mut trio = Self { dnodes: Vec::new(), options, arbitrator, port, data, rows: 0 };
        for at in 0..2 {
            let server = trio.run(at).await;
            trio.dnodes.push(server);
        }
        let client = trio.dnodes[0].connect("postgres").await;
        let ready =
            "SELECT string_agg(role, ' ' ORDER BY role) FROM information_schema.ins_dnodes WHERE status = 'ready'";
        until(&client, ready, "any any arb").await;
        let voting = "SELECT count(*) FROM information_schema.ins_mnodes WHERE role IN ('leader', 'follower')";
        until(&client, voting, "3").await;
        let create = "CREATE DATABASE d REPLICA 2 VGROUPS 1; CREATE TABLE d.t (ts TIMESTAMP, n INT)";
        client.batch_execute(create).await.expect("created");
        trio
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.data.path().join(name)
    }

    async fn run(&self, at: usize) -> Server {
        Server::start(&self.directory(&at.to_string()), &self.options[at]).await
    }

    /// Inserts one row through a dnode until it is acknowledged; how long that took.
    async fn insert(&mut self, at: usize) -> Duration {
        let (client, begin) = (self.dnodes[at].connect("d").await, Instant::now());
        let insert = format!("INSERT INTO t VALUES ({}, {})", 1_700_000_000_000 + self.rows, self.rows);
        while let Err(error) = client.batch_execute(&insert).await {
            let state = error.code().map(|code| code.code().to_owned());
            assert!(matches!(state.as_deref(), Some("57P03" | "40003")), "{error:?}");
            assert!(begin.elapsed() < LONGEST, "{error:?}");
        }
        self.rows += 1;
        begin.elapsed()
    }

    /// All acknowledged rows are there.
    async fn whole(&self, at: usize) {
        let client = self.dnodes[at].connect("d").await;
        assert_eq!(column(&client, "SELECT count(*) FROM t").await, [self.rows.to_string()]);
    }

    async fn in_sync(&self, at: usize) {
        until(&self.dnodes[at].connect("d").await, IN_SYNC, "arb follower leader").await;
    }

    /// Which dnode leads the database's vgroup.
    async fn leader(&self) -> usize {
        let client = self.dnodes[0].connect("d").await;
        let leads = "SELECT dnode_id FROM information_schema.ins_vnodes WHERE db_name = 'd' AND status = 'leader'";
        let dnode = column(&client, leads).await;
        // The arbitrator may have joined before the second dnode.
        usize::from(dnode != ["1"])
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_replicas_and_an_arbitrator_outlive_each_of_them() {
    let mut trio = Trio::start().await;
    trio.insert(0).await;
    trio.in_sync(0).await;

    trio.arbitrator.kill();
    println!("the arbitrator fails: the next INSERT took {:?}", trio.insert(0).await);
    trio.arbitrator = Server::arbitrator(&trio.directory("arbitrator"), trio.port);
    trio.in_sync(1).await;

    let leader = trio.leader().await;
    for (who, what) in [(1 - leader, "the vnode that follows"), (leader, "the vnode that leads")] {
        let other = 1 - who;
        trio.dnodes[who].kill();
        println!("{what} fails after sync: the next INSERT took {:?}", trio.insert(other).await);
        trio.whole(other).await;
        let (client, pair) = (trio.dnodes[other].connect("d").await, "FROM information_schema.ins_arbgroups");
        until(&client, &format!("SELECT count(assigned_dnode) - sum(is_sync) {pair}"), 1).await;
        trio.dnodes[who] = trio.run(who).await;
        trio.in_sync(other).await;
        trio.whole(who).await;
        until(&client, &format!("SELECT sum(is_sync) - count(assigned_dnode) {pair}"), 1).await;
    }

    // Both fail, and the first that returns has everything.
    trio.dnodes[0].kill();
    trio.dnodes[1].kill();
    trio.dnodes[1] = trio.run(1).await;
    println!("both fail after sync and one returns: the next INSERT took {:?}", trio.insert(1).await);
    trio.whole(1).await;
    trio.dnodes[0] = trio.run(0).await;
    trio.in_sync(1).await;

    // One fails, a row is written, and the one that has it fails before the first has got it: that one waits.
    trio.dnodes[0].kill();
    trio.insert(1).await;
    trio.dnodes[1].kill();
    trio.dnodes[0] = trio.run(0).await;
    let client = trio.dnodes[0].connect("d").await;
    let asked = Instant::now();
    let refused = client.simple_query("SELECT count(*) FROM t").await.expect_err("a row is missing");
    assert_eq!(refused.code().expect("said").code(), "57P03", "{refused:?}");
    let message = refused.as_db_error().expect("said").message();
    println!("the vnode with newer rows fails before sync: after {:?} \"{message}\"", asked.elapsed());
    assert!(message.contains("does not answer"), "{refused:?}");
    trio.dnodes[1] = trio.run(1).await;
    println!("it returns: the next INSERT took {:?}", trio.insert(0).await);
    trio.whole(0).await;
    trio.whole(1).await;

    // Without what it has voted an arbitrator is refused, and says why.
    trio.arbitrator.kill();
    std::fs::remove_dir_all(trio.directory("arbitrator")).expect("wiped");
    trio.arbitrator = Server::arbitrator(&trio.directory("arbitrator"), trio.port);
    assert_eq!(trio.arbitrator.wait(LONGEST).await.code(), Some(2));
    // Its last words may come after its end.
    let begin = Instant::now();
    while !trio.arbitrator.log().contains("with other data") {
        assert!(begin.elapsed() < LONGEST, "{}", trio.arbitrator.log());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    trio.insert(1).await;
}
