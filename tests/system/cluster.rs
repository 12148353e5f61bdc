//! Tests clusters of several processes. Acknowledged rows survive the crash or hang of any dnode, and any dnode can
//! serve any statement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tests::fixtures::cluster::Cluster;
use tests::fixtures::statements::run;
use tests::{Options, column, eventually, free_port, sqlstate, wait_for, wait_until};
use tokio::task::JoinHandle;
use tokio_postgres::{Client, NoTls};

/// Rows in one INSERT.
const BATCH: u64 = 20;
/// First timestamp, in milliseconds.
const START_MS: u64 = 1_700_000_000_000;

/// A writer's progress.
#[derive(Default)]
struct WriterProgress {
    /// Rows acknowledged.
    rows: AtomicU64,
    /// Longest time between two acknowledgements, in milliseconds.
    stall_ms: AtomicU64,
}

/// Writes rows 0, 1, 2, … into table `w{writer}` through the server at `port`, retrying each batch until it is
/// acknowledged. Retrying a batch with an unknown outcome is safe, because each row has its own key.
fn spawn_writer(port: Arc<AtomicU64>, writer: usize, stop: Arc<AtomicBool>) -> (Arc<WriterProgress>, JoinHandle<()>) {
    let written = Arc::new(WriterProgress::default());
    let told = written.clone();
    let task = tokio::spawn(async move {
        let mut client: Option<Client> = None;
        let mut last = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            let Some(open) = &client else {
                let config = format!("host=127.0.0.1 port={} user=root dbname=demo", port.load(Ordering::Relaxed));
                match tokio_postgres::connect(&config, NoTls).await {
                    Ok((opened, connection)) => {
                        tokio::spawn(connection);
                        client = Some(opened);
                    }
                    Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                }
                continue;
            };
            let first = told.rows.load(Ordering::Relaxed);
            let rows: Vec<String> = (first..first + BATCH).map(|n| format!("({}, {n})", START_MS + n)).collect();
            let insert = format!("INSERT INTO w{writer} USING writers TAGS ({writer}) VALUES {}", rows.join(" "));
            match open.batch_execute(&insert).await {
                Ok(()) => {
                    told.rows.store(first + BATCH, Ordering::Relaxed);
                    let stall = u64::try_from(last.elapsed().as_millis()).unwrap_or(u64::MAX);
                    told.stall_ms.fetch_max(stall, Ordering::Relaxed);
                    last = Instant::now();
                }
                // The server has died, is stopping, has no quorum, or does not know the outcome. Retry the same rows.
                Err(error) => {
                    let state = error.code().map(|code| code.code().to_owned());
                    let expected = state.as_deref().is_none_or(|code| matches!(code, "57P01" | "57P03" | "40003"));
                    assert!(expected, "writer {writer}: {error:?}");
                    if state.is_none() {
                        client = None;
                    }
                }
            }
        }
    });
    (written, task)
}

/// The stop flag, the port that each writer uses, and the writers.
type Writers = (Arc<AtomicBool>, Vec<Arc<AtomicU64>>, Vec<(Arc<WriterProgress>, JoinHandle<()>)>);

/// Starts one writer for each of three dnodes, writing into the database `demo`.
async fn spawn_writers(cluster: &Cluster, client: &Client) -> Writers {
    let super_table = "CREATE STABLE demo.writers (ts TIMESTAMP, serial BIGINT) TAGS (writer INT)";
    client.batch_execute(super_table).await.expect("created");
    let stop = Arc::new(AtomicBool::new(false));
    let ports: Vec<Arc<AtomicU64>> =
        cluster.servers.iter().map(|server| Arc::new(AtomicU64::new(u64::from(server.port)))).collect();
    let writers: Vec<_> = (0..3).map(|at| spawn_writer(ports[at].clone(), at, stop.clone())).collect();
    (stop, ports, writers)
}

/// Waits until five more batches of each of these writers are acknowledged.
async fn wait_for_progress(writers: &[(Arc<WriterProgress>, JoinHandle<()>)], indexes: &[usize], when: &str) {
    for &index in indexes {
        let rows = || writers[index].0.rows.load(Ordering::Relaxed);
        let target = rows() + 5 * BATCH;
        wait_until(&format!("writer {index} makes progress {when}"), async || rows() >= target).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_rows_survive_each_dnode_dying_and_hanging() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.servers[0].connect("postgres").await;
    client.batch_execute("CREATE DATABASE demo REPLICA 3 VGROUPS 2").await.expect("created");
    let (stop, ports, writers) = spawn_writers(&cluster, &client).await;
    for (away, port) in ports.iter().enumerate() {
        let others = [(away + 1) % 3, (away + 2) % 3];
        cluster.servers[away].kill();
        wait_for_progress(&writers, &others, &format!("while dnode {} is dead", away + 1)).await;
        let server = cluster.start_dnode(away).await;
        port.store(u64::from(server.port), Ordering::Relaxed);
        cluster.servers[away] = server;
        let ready = cluster.servers[others[0]].connect("postgres").await;
        wait_for(&ready, "SELECT count(*) FROM information_schema.ins_dnodes WHERE status = 'ready'", 3).await;
        cluster.servers[away].signal("STOP");
        wait_for_progress(&writers, &others, &format!("while dnode {} hangs", away + 1)).await;
        cluster.servers[away].signal("CONT");
        wait_for(&ready, "SELECT count(*) FROM information_schema.ins_dnodes WHERE status = 'ready'", 3).await;
    }
    stop.store(true, Ordering::Relaxed);
    let mut acknowledged = Vec::new();
    for (written, task) in writers {
        task.await.expect("a writer ends");
        acknowledged.push((written.rows.load(Ordering::Relaxed), written.stall_ms.load(Ordering::Relaxed)));
    }
    println!("acknowledged rows and longest stall in ms of each writer: {acknowledged:?}");

    for server in &cluster.servers {
        let client = server.connect("demo").await;
        for (writer, (rows, _)) in acknowledged.iter().enumerate() {
            // The last batch may have been stored without an acknowledgement.
            let found: u64 =
                column(&client, &format!("SELECT count(*) FROM w{writer}")).await[0].parse().expect("a count");
            assert!((*rows..=rows + BATCH).contains(&found), "writer {writer}: {found} rows, {rows} acknowledged");
            let holes = format!("SELECT count(*) FROM w{writer} WHERE serial <> CAST(ts AS BIGINT) - {START_MS}");
            let distinct = format!("SELECT count(DISTINCT serial) = max(serial) + 1 FROM w{writer}");
            assert_eq!(
                (column(&client, &holes).await, column(&client, &distinct).await),
                (vec!["0".into()], vec!["t".into()])
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_dnode_serves_any_statement() {
    let cluster = Cluster::start(2).await;
    let one = cluster.servers[0].connect("postgres").await;
    let other = cluster.servers[1].connect("postgres").await;
    let refused = one.batch_execute("CREATE DATABASE d REPLICA 3").await.expect_err("two dnodes");
    assert!(refused.as_db_error().expect("said").message().contains("more dnodes are needed"), "{refused:?}");
    other.batch_execute("CREATE DATABASE d VGROUPS 4 REPLICA 1").await.expect("created");
    let one = cluster.servers[0].connect("d").await;
    let other = cluster.servers[1].connect("d").await;
    other.batch_execute("CREATE STABLE s (ts TIMESTAMP, v DOUBLE) TAGS (g INT)").await.expect("created");
    for at in 0..20 {
        let client = if at % 2 == 0 { &one } else { &other };
        let insert = format!("INSERT INTO t{at} USING s TAGS ({at}) VALUES (now, {at}.5) (now + 1s, NULL)");
        client.batch_execute(&insert).await.expect("written");
    }
    let spread = "SELECT count(DISTINCT dnode_id) FROM information_schema.ins_vnodes WHERE db_name = 'd'";
    let sum = "SELECT count(*) || ' ' || sum(v) || ' ' || count(DISTINCT tbname) FROM s WHERE g >= 0";
    let top = "SELECT tbname || ' ' || last(v) FROM s GROUP BY tbname ORDER BY last(v) DESC LIMIT 1";
    for client in [&one, &other] {
        assert_eq!(column(client, spread).await, ["2"], "both carry vgroups");
        assert_eq!(column(client, sum).await, ["40 200 20"]);
        assert_eq!(column(client, top).await, ["t19 19.5"]);
        // A transaction's buffered rows are sent along with its scans.
        client.batch_execute("BEGIN; INSERT INTO t0 VALUES (now + 1h, 1000)").await.expect("held");
        assert_eq!(column(client, "SELECT sum(v) FROM s").await, ["1200"]);
        client.batch_execute("ROLLBACK").await.expect("undone");
    }
    // Neither dnode allocates a number that the other has allocated.
    run(&other, "CREATE TABLE numbered (id SERIAL, v INT)").await;
    for at in 0..50 {
        let client = if at % 2 == 0 { &one } else { &other };
        client.batch_execute(&format!("INSERT INTO numbered (v) VALUES ({at}), ({at})")).await.expect("numbered");
    }
    let numbers = "SELECT count(*) || ' ' || count(DISTINCT id) || ' ' || min(id) FROM numbered";
    assert_eq!(column(&one, numbers).await, ["100 100 1"]);
    assert_eq!(sqlstate(&other, "CREATE MNODE ON DNODE 9").await, "42704");
    assert_eq!(sqlstate(&other, "CREATE DNODE 'no where'").await, "22023");
    // A dnode that is registered but never joins is listed, and hosts no vnodes.
    other.batch_execute("CREATE DNODE '127.0.0.1:1'").await.expect("authorised");
    let states = "SELECT status || ' ' || vnodes FROM information_schema.ins_dnodes WHERE id = 3";
    assert_eq!(column(&one, states).await, ["offline 0"]);
    assert_eq!(sqlstate(&one, "CREATE DATABASE e REPLICA 3").await, "53400");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_dnode_lists_and_kills_statements_and_sessions() {
    let cluster = Cluster::start(2).await;
    let one = cluster.servers[0].connect("postgres").await;
    let other = cluster.servers[1].connect("postgres").await;
    let long = "SELECT count(*) FROM generate_series(1, 1000000000) a, generate_series(1, 1000000) b";
    let victim = Arc::new(cluster.servers[1].connect("postgres").await);
    let running = victim.clone();
    let running = tokio::spawn(async move { sqlstate(&running, long).await });
    let shown = format!("SELECT kill_id FROM performance_schema.perf_queries WHERE sql = '{long}'");
    let query = eventually(async || match column(&one, &shown).await.as_slice() {
        [id] => Ok(id.clone()),
        ids => Err(format!("{shown} gives {ids:?}")),
    })
    .await;
    assert!(query.starts_with("2:"), "{query}");
    one.batch_execute("CREATE USER guest PASS 'Guest_2026'").await.expect("created");
    one.batch_execute(&format!("KILL QUERY '{query}'")).await.expect("ended");
    assert_eq!(running.await.expect("answered"), "57014");
    assert_eq!(sqlstate(&one, &format!("KILL QUERY '{query}'")).await, "42704", "it has ended");

    // The session continues until it is killed too.
    assert_eq!(column(&victim, "SELECT 1").await, ["1"]);
    let backend = &column(&victim, "SELECT pg_backend_pid()").await[0];
    let shown = format!("SELECT conn_id FROM performance_schema.perf_connections WHERE pid = {backend}");
    let id = &column(&one, &shown).await[0];
    one.batch_execute(&format!("KILL CONNECTION {id}")).await.expect("ended");
    wait_for(&other, &format!("SELECT count(*) FROM performance_schema.perf_connections WHERE pid = {backend}"), 0)
        .await;
    assert!(victim.simple_query("SELECT 1").await.is_err(), "the session is over");
}

/// Counts the running cluster transactions.
const TRANSACTION_COUNT: &str = "SELECT count(*) FROM information_schema.ins_transactions";

/// Splits a vgroup of `demo`, and checks that concurrent queries never fail and never see fewer rows.
async fn split_under_queries(cluster: &Cluster, client: &Client) {
    let vgroups = "SELECT vgroup_id FROM information_schema.ins_vgroups WHERE db_name = 'demo' ORDER BY 1";
    let before = column(client, vgroups).await;
    let reader = cluster.servers[0].connect("demo").await;
    let prepared = reader.prepare("SELECT count(*) FROM writers WHERE serial >= $1").await.expect("prepared");
    client.batch_execute(&format!("SPLIT VGROUP {}", before[0])).await.expect("begun");
    let mut known = 0;
    let mut reads = 0;
    while reads < 10 || column(client, TRANSACTION_COUNT).await != ["0"] {
        let told: i64 = column(&reader, "SELECT count(*) FROM writers").await[0].parse().expect("a count");
        let asked: i64 = reader.query_one(&prepared, &[&0_i64]).await.expect("it never fails").get(0);
        assert!(known <= told && told <= asked, "{known}, {told}, {asked} rows");
        (known, reads) = (asked, reads + 1);
    }
    let after = column(client, vgroups).await;
    assert_eq!(after.len(), before.len() + 1);
    assert!(!after.contains(&before[0]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_move_while_rows_are_written_and_a_source_dies() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.servers[1].connect("postgres").await;
    client.batch_execute("CREATE DATABASE demo VGROUPS 3 REPLICA 1").await.expect("created");
    let (stop, ports, writers) = spawn_writers(&cluster, &client).await;
    let stalls = || writers.iter().map(|(written, _)| written.stall_ms.swap(0, Ordering::Relaxed)).max();

    wait_for_progress(&writers, &[0, 1, 2], "at the start").await;
    let start = Instant::now();
    client.batch_execute("ALTER DATABASE demo REPLICA 3").await.expect("begun");
    wait_for(&client, TRANSACTION_COUNT, 0).await;
    println!("REPLICA 1 to 3: {:?}, longest stall {:?} ms", start.elapsed(), stalls());

    split_under_queries(&cluster, &client).await;
    println!("SPLIT VGROUP: longest stall {:?} ms", stalls());

    // A fourth dnode joins and receives its replicas, while one of the source dnodes crashes.
    let port = free_port();
    let first = cluster.options[0].rpc_port.expect("a dnode");
    cluster.options.push(Options::default().dnode(port, Some(first)));
    let server = cluster.start_dnode(3).await;
    cluster.servers.push(server);
    let moving = Instant::now();
    let carried = "SELECT count(*) FROM information_schema.ins_dnodes WHERE id = 4 AND vnodes >= 2";
    wait_until("the rebalance has started", async || {
        column(&client, TRANSACTION_COUNT).await != ["0"] || column(&client, carried).await == ["1"]
    })
    .await;
    cluster.servers[2].kill();
    let server = cluster.start_dnode(2).await;
    ports[2].store(u64::from(server.port), Ordering::Relaxed);
    cluster.servers[2] = server;
    wait_for(&client, carried, 1).await;
    wait_for(&client, TRANSACTION_COUNT, 0).await;
    println!(
        "a fourth dnode was given its part and a source killed: {:?}, longest stall {:?} ms",
        moving.elapsed(),
        stalls()
    );

    // The founding dnode is dropped, and its writer continues on another.
    ports[0].store(u64::from(cluster.servers[3].port), Ordering::Relaxed);
    let start = Instant::now();
    client.batch_execute("DROP DNODE 1").await.expect("begun");
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_dnodes", 3).await;
    wait_for(&client, TRANSACTION_COUNT, 0).await;
    println!("DROP DNODE: {:?}, longest stall {:?} ms", start.elapsed(), stalls());
    let ended = cluster.servers[0].wait().await;
    assert_eq!(ended.code(), Some(2), "{}", cluster.servers[0].log());
    wait_for_progress(&writers, &[0, 1, 2], "without the first dnode").await;
    stop.store(true, Ordering::Relaxed);
    let mut acknowledged = Vec::new();
    for (written, task) in writers {
        task.await.expect("a writer ends");
        acknowledged.push(written.rows.load(Ordering::Relaxed));
    }
    println!("acknowledged rows of each writer: {acknowledged:?}");
    for server in &cluster.servers[1..] {
        let client = server.connect("demo").await;
        for (writer, rows) in acknowledged.iter().enumerate() {
            let found: u64 =
                column(&client, &format!("SELECT count(*) FROM w{writer}")).await[0].parse().expect("a count");
            assert!((*rows..=rows + BATCH).contains(&found), "writer {writer}: {found} rows, {rows} acknowledged");
            let distinct = format!("SELECT count(DISTINCT serial) = max(serial) + 1 FROM w{writer}");
            assert_eq!(column(&client, &distinct).await, ["t"], "writer {writer}");
        }
    }
}
