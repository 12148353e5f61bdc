//! Tests locks between sessions on three dnodes, also through a split and a failover.

use futures::future::join_all;
use tests::fixtures::cluster::Cluster;
use tests::fixtures::statements::run;
use tests::postgres::find_program;
use tests::{Options, Server, column, sqlstate, wait_for};
use tokio_postgres::Client;

const SCHEMA: &str = "
    CREATE TABLE parent (id int PRIMARY KEY, n int);
    CREATE TABLE child (parent int REFERENCES parent);
    INSERT INTO parent VALUES (1, 0), (2, 0), (3, 0)";

/// Selects the vgroup that has the plain tables.
const HOME: &str = "FROM information_schema.ins_vnodes WHERE db_name = 'shop' AND status = 'leader'";

/// Starts three dnodes with a session on each. The leader of the tables comes last in both lists.
async fn start() -> (Cluster, [Client; 3]) {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.servers[0].connect("postgres").await;
    for sql in ["CREATE DATABASE shop REPLICA 3 VGROUPS 1", "USE shop", SCHEMA] {
        run(&client, sql).await;
    }
    let leader: usize = column(&client, &format!("SELECT dnode_id {HOME}")).await[0].parse().expect("an id");
    cluster.servers.swap(leader - 1, 2);
    let clients = join_all(cluster.servers.iter().map(|server| server.connect("shop"))).await;
    (cluster, clients.try_into().expect("three sessions"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_conflicting_statements_wait() {
    let (_cluster, [holder, other, _]) = start().await;
    run(&other, "SET lock_timeout = 20").await;
    run(&other, "INSERT INTO child VALUES (3); CREATE VIEW parents AS SELECT * FROM parent").await;
    let update = "UPDATE parent SET id = id, n = 1 WHERE id = 1";
    let reference = "INSERT INTO child VALUES (1)";
    let share = "SELECT * FROM parent WHERE id = 1 FOR SHARE";
    let delete = "DELETE FROM parent WHERE id = 1";
    for (held, blocked, free) in [
        (update, update, "UPDATE parent SET n = 1 WHERE id = 2"),
        (update, "SELECT * FROM parent FOR UPDATE NOWAIT", reference),
        (update, "ALTER TABLE parent ADD CHECK (n < 1)", "SELECT * FROM parent"),
        (share, update, share),
        ("SELECT * FROM parent ORDER BY id LIMIT 1 FOR UPDATE", share, "UPDATE parent SET n = 1 WHERE id = 2"),
        (update, share, "SELECT 1 / (id - 1) FROM (SELECT id FROM parent LIMIT 2 FOR UPDATE SKIP LOCKED) free"),
        (
            delete,
            "INSERT INTO parent VALUES (1) ON CONFLICT DO NOTHING",
            "INSERT INTO parent VALUES (2) ON CONFLICT DO NOTHING",
        ),
        ("DELETE FROM child WHERE parent = 3", "DELETE FROM parent WHERE id = 3", delete),
        ("LOCK parents", update, "SELECT * FROM parents"),
        ("SELECT 1 FROM pg_advisory_xact_lock(8)", "SELECT count(*) FROM (SELECT pg_advisory_lock(8)) l", update),
        ("WITH l AS (SELECT pg_advisory_xact_lock(9)) SELECT id FROM parent, l", "SELECT pg_advisory_lock(9)", update),
        (reference, delete, reference),
        (delete, reference, "INSERT INTO child VALUES (2)"),
        ("INSERT INTO parent VALUES (4)", "INSERT INTO parent VALUES (4)", "INSERT INTO parent VALUES (5)"),
        ("LOCK parent IN SHARE MODE", "INSERT INTO parent VALUES (4)", "LOCK parent IN SHARE MODE"),
        ("SELECT pg_advisory_xact_lock(7)", "SELECT pg_advisory_lock_shared(7)", "SELECT pg_advisory_xact_lock(0, 7)"),
        (&format!("{share}; SAVEPOINT s; {update}; ROLLBACK TO s"), update, share),
    ] {
        run(&holder, &format!("BEGIN; {held}")).await;
        run(&other, &format!("BEGIN; {free}; ROLLBACK")).await;
        assert_eq!(sqlstate(&other, blocked).await, "55P03", "{blocked} after {held}");
        run(&holder, "ROLLBACK").await;
    }
    run(&other, "RESET lock_timeout; BEGIN; UPDATE parent SET n = 1 WHERE id = 2").await;
    run(&holder, &format!("BEGIN; {update}")).await;
    let outcomes = join_all([&holder, &other].map(|client| client.batch_execute("UPDATE parent SET n = 2"))).await;
    let errors: Vec<_> = outcomes.iter().filter_map(|outcome| Some(outcome.as_ref().err()?.code()?.code())).collect();
    assert_eq!(errors, ["40P01"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_dnodes_lose_no_update_and_repeat_no_key_or_job() {
    const ROUNDS: usize = 15;
    let (_cluster, clients) = start().await;
    run(&clients[0], &format!("CREATE TABLE jobs AS SELECT g AS id FROM generate_series(1, {}) g", 3 * ROUNDS)).await;
    let work = clients.iter().map(async |client| {
        let mut jobs = Vec::new();
        for round in 0..ROUNDS {
            run(client, "BEGIN; UPDATE parent SET n = n + 1 WHERE id = 1; COMMIT").await;
            let read = column(client, "BEGIN; SELECT n FROM parent WHERE id = 2 FOR UPDATE").await.remove(0);
            run(client, &format!("UPDATE parent SET n = {read} + 1 WHERE id = 2; COMMIT")).await;
            run(
                client,
                &format!("INSERT INTO parent VALUES (10 + {round}, 1) ON CONFLICT (id) DO UPDATE SET n = parent.n + 1"),
            )
            .await;
            jobs.extend(column(client, "BEGIN; SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED").await);
            run(client, &format!("DELETE FROM jobs WHERE id = {}; COMMIT", jobs[round])).await;
        }
        jobs
    });
    let jobs: std::collections::HashSet<_> = join_all(work).await.concat().into_iter().collect();
    assert_eq!(jobs.len(), 3 * ROUNDS);
    assert_eq!(column(&clients[0], "SELECT n FROM parent WHERE id < 3").await, vec![(3 * ROUNDS).to_string(); 2]);
    assert_eq!(column(&clients[0], "SELECT n FROM parent WHERE id >= 10").await, ["3"; ROUNDS]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_transactions_survive_a_failover_and_a_split() {
    for splits in [false, true] {
        let (mut cluster, [holder, other, _]) = start().await;
        run(&holder, "SELECT pg_advisory_lock(1)").await;
        run(
            &holder,
            "BEGIN; UPDATE parent SET n = 5 WHERE id = 1; INSERT INTO parent VALUES (4, 1); \
             INSERT INTO child VALUES (4)",
        )
        .await;
        if splits {
            run(&other, &format!("SPLIT VGROUP {}", column(&other, &format!("SELECT vgroup_id {HOME}")).await[0]))
                .await;
            wait_for(&other, "SELECT count(*) FROM information_schema.ins_vgroups WHERE db_name = 'shop'", 2).await;
        } else {
            cluster.servers[2].kill();
        }
        run(&holder, "COMMIT; SELECT pg_advisory_lock(2)").await;
        assert_eq!(column(&other, "SELECT sum(n) FROM parent").await, ["6"]);
        assert_eq!(column(&other, "SELECT pg_try_advisory_lock(1)").await, ["f"]);
        drop(holder);
        wait_for(&other, "SELECT pg_try_advisory_lock(1)", "t").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_dnode_loses_its_locks_and_cannot_commit() {
    let (cluster, [_, _, other]) = start().await;
    let mut frozen = Vec::new();
    let conflicts = [
        ("UPDATE parent SET n = n + 1 WHERE id = 1", "UPDATE parent SET n = n + 1 WHERE id = 1", "40001"),
        ("INSERT INTO parent VALUES (4)", "INSERT INTO parent VALUES (4)", "23505"),
        ("INSERT INTO child VALUES (2)", "DELETE FROM parent WHERE id = 2", "23503"),
    ];
    for held in conflicts.iter().map(|conflict| conflict.0).chain(["SELECT pg_advisory_lock(1)"]) {
        frozen.push(cluster.servers[0].connect("shop").await);
        run(&frozen[frozen.len() - 1], &format!("BEGIN; {held}")).await;
    }
    cluster.servers[0].signal("STOP");
    for taken in conflicts.iter().map(|conflict| conflict.1).chain(["SELECT pg_advisory_lock(1)"]) {
        run(&other, taken).await;
    }
    cluster.servers[0].signal("CONT");
    for (client, (held, _, state)) in frozen.iter().zip(conflicts) {
        assert_eq!(sqlstate(client, "COMMIT").await, state, "{held}");
    }
    frozen[3].batch_execute("SELECT pg_advisory_lock(2)").await.expect_err("the first lock is lost");
    frozen[3].batch_execute("ROLLBACK").await.expect_err("the session has ended");
    assert_eq!(column(&other, "SELECT id * 10 + coalesce(n, 0) FROM parent ORDER BY 1").await, ["11", "30", "40"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pgbench_balances_agree_after_the_leader_is_killed() {
    let (mut cluster, [client, ..]) = start().await;
    let pgbench = |server: &Server, arguments: &str| {
        let mut command = std::process::Command::new(find_program("pgbench"));
        command.args(format!("-h 127.0.0.1 -U root -p {} {arguments} shop", server.port).split(' '));
        tokio::task::spawn_blocking(move || command.output().expect("pgbench is installed"))
    };
    let loaded = pgbench(&cluster.servers[0], "-iq").await.expect("it ends");
    assert!(loaded.status.success(), "{loaded:?}");
    let runs = cluster
        .servers
        .iter()
        .zip([3, 3, 2])
        .map(|(server, clients)| pgbench(server, &format!("-n -t 20 -c {clients} --max-tries 9")));
    let runs: Vec<_> = runs.collect();
    wait_for(&client, "SELECT count(*) > 20 FROM pgbench_history", "t").await;
    cluster.servers[2].kill();
    for output in join_all(runs).await.into_iter().take(2) {
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    }
    let sums = "SELECT sum(abalance) FROM pgbench_accounts UNION SELECT sum(tbalance) FROM pgbench_tellers
        UNION SELECT sum(bbalance) FROM pgbench_branches UNION SELECT sum(delta) FROM pgbench_history";
    assert_eq!(column(&client, sums).await.len(), 1);
    assert_eq!(column(&client, "SELECT count(*) >= 120 FROM pgbench_history").await, ["t"]);
}

#[tokio::test]
async fn the_proxy_ends_a_session_whose_advisory_locks_are_lost() {
    let (mut cluster, _) = start().await;
    let hosts: Vec<_> = cluster.servers.iter().map(|server| format!("127.0.0.1:{}", server.port)).collect();
    let proxy = Server::start_proxy(&["--primary", &hosts[0], "--secondary", &hosts[1]]).await;
    let locking = proxy.connect("shop").await;
    let plain = proxy.connect("shop").await;
    run(&locking, "SELECT pg_advisory_lock(1)").await;
    cluster.servers[0].kill();
    run(&plain, "SELECT 1").await;
    assert_eq!(sqlstate(&locking, "SELECT 1").await, "08006");
}

/// Returns the server's CPU time for each of 300 or more runs of `update`, which the clients share.
async fn measure_update(server: &Server, clients: &[Client], update: &str) -> std::time::Duration {
    let rounds = 300_usize.div_ceil(clients.len());
    let before = server.cpu_time();
    join_all(clients.iter().map(async |client| {
        for _ in 0..rounds {
            run(client, update).await;
        }
    }))
    .await;
    (server.cpu_time() - before) / (rounds * clients.len()) as u32
}

#[tokio::test]
async fn an_update_of_a_hot_row_costs_about_the_same_with_many_waiters() {
    let (server, observer) = tests::start_connected().await;
    run(&observer, SCHEMA).await;
    let clients = join_all((0..300).map(|_| server.connect("postgres"))).await;
    let update = "UPDATE parent SET n = n + 1 WHERE id = 1";
    let few = measure_update(&server, &clients[..6], update).await;
    let many = measure_update(&server, &clients, update).await;
    assert!(many < 4 * few, "{few:?} with few clients, and {many:?} with many");
    assert_eq!(column(&observer, "SELECT n FROM parent WHERE id = 1").await, ["600"]);
}

#[tokio::test]
async fn an_alert_names_the_holder_of_a_lock() {
    let server = Server::start_temporary(&Options::default()).await;
    let holder = server.connect("postgres").await;
    let waiter = server.connect("postgres").await;
    let pid = column(&holder, "SELECT pg_backend_pid(), pg_advisory_lock(1)").await.remove(0);
    let watch = async {
        let alerts = "SELECT count(*) FROM information_schema.ins_alerts";
        wait_for(&holder, &format!("{alerts} WHERE message LIKE '%pid {pid} holds'"), 1).await;
        run(&holder, "DISCARD ALL").await;
    };
    tokio::join!(run(&waiter, "SELECT pg_advisory_lock(1)"), watch);
}
