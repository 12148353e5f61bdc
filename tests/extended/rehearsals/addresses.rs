//! Dnodes whose addresses lead to each other, and connections that break during a scan.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};

use tests::fixtures::cluster::Cluster;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// Stands for the host name of a dnode: new connections go to `target`, and old ones stay where they are.
#[derive(Default)]
struct Route {
    target: AtomicU16,
    /// Breaks the next connection that carries a large response.
    breaks_scan: AtomicBool,
}

impl Route {
    async fn serve(self: Arc<Self>, listener: TcpListener) {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(Arc::clone(&self).forward(client));
        }
    }

    async fn forward(self: Arc<Self>, mut client: TcpStream) -> std::io::Result<()> {
        let mut server = TcpStream::connect(("127.0.0.1", self.target.load(Relaxed))).await?;
        client.set_nodelay(true).and(server.set_nodelay(true))?;
        let (mut requests, mut to_client) = client.split();
        let (mut responses, mut to_server) = server.split();
        let respond = async {
            let mut buffer = vec![0; 1 << 14];
            let mut passed = 0;
            while let count @ 1.. = responses.read(&mut buffer).await? {
                passed += if self.breaks_scan.load(Relaxed) { count } else { 0 };
                if passed > 1_500_000 && self.breaks_scan.swap(false, Relaxed) {
                    break;
                }
                to_client.write_all(&buffer[..count]).await?;
            }
            Ok(())
        };
        tokio::select! {
            ended = tokio::io::copy(&mut requests, &mut to_server) => ended.map(drop),
            ended = respond => ended,
        }
    }
}

/// Starts dnodes that know each other only by their routes. Also returns the ports on which they listen.
async fn start_routed(dnodes: usize) -> (Cluster, Vec<Arc<Route>>, Vec<u16>) {
    let mut routes = Vec::new();
    let mut ports = Vec::new();
    let mut endpoints = Vec::new();
    for _ in 0..dnodes {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = tests::free_port();
        let route = Arc::new(Route { target: port.into(), ..Route::default() });
        endpoints.push(format!("endpoint={}", listener.local_addr().unwrap()));
        tokio::spawn(Arc::clone(&route).serve(listener));
        routes.push(route);
        ports.push(port);
    }
    let cluster = Cluster::start_with(dnodes, |at| Options::default().set(&endpoints[at]).dnode(ports[at], None)).await;
    (cluster, routes, ports)
}

#[tokio::test(flavor = "multi_thread")]
async fn dnodes_exchange_addresses_under_load() {
    const READY: &str = "SELECT count(*) FROM information_schema.ins_dnodes WHERE status = 'ready'";
    let (mut cluster, routes, mut ports) = start_routed(3).await;
    run_each(
        &cluster.servers[0].connect("postgres").await,
        "CREATE DATABASE d REPLICA 3 VGROUPS 2; CREATE TABLE d.t (v int)",
    )
    .await;
    let mut values = 0..;
    let mut acknowledged = Vec::new();
    for (staying, pair) in [(0, [1, 2]), (1, [0, 2])] {
        let writer = cluster.servers[staying].connect("d").await;
        let observer = cluster.servers[staying].connect("d").await;
        let is_done = Cell::new(false);
        let write = async {
            for value in values.by_ref() {
                if writer.batch_execute(&format!("INSERT INTO t VALUES ({value})")).await.is_ok() {
                    acknowledged.push(value.to_string());
                    if is_done.get() {
                        break;
                    }
                }
            }
        };
        let exchange = async {
            wait_for(&observer, "SELECT count(*) > 9 FROM t", "t").await;
            ports.swap(pair[0], pair[1]);
            pair.iter().for_each(|at| cluster.servers[*at].kill());
            // The first to return answers under both names.
            for (at, ready) in pair.into_iter().zip(2..) {
                routes[at].target.store(ports[at], Relaxed);
                cluster.options[at].rpc_port = Some(ports[at]);
                cluster.servers[at] = cluster.start_dnode(at).await;
                wait_for(&observer, READY, ready).await;
            }
            is_done.set(true);
        };
        tokio::join!(write, exchange);
    }
    for server in &cluster.servers {
        let stored = column(&server.connect("d").await, "TABLE t").await;
        assert_eq!(acknowledged.iter().find(|value| !stored.contains(value)), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_scan_is_repeated() {
    let (cluster, routes, _) = start_routed(2).await;
    let client = cluster.servers[0].connect("postgres").await;
    run_each(
        &client,
        "CREATE DATABASE d VGROUPS 1; CREATE TABLE d.p AS \
         SELECT k, 0 AS v, repeat(md5(k::text), 30) AS note FROM generate_series(1, 5000) k",
    )
    .await;
    let leader: usize = column(&client, "SELECT dnode_id FROM information_schema.ins_vnodes WHERE db_name = 'd'").await
        [0]
    .parse()
    .unwrap();
    let route = &routes[leader - 1];
    let client = cluster.servers[leader % 2].connect("d").await;
    for statement in [
        "UPDATE p SET v = v + 1 $",
        "BEGIN; UPDATE p SET v = v + 1 $; COMMIT",
        "INSERT INTO p SELECT 0, v, '' FROM p $",
        "SELECT sum(v) FROM p $",
    ] {
        route.breaks_scan.store(true, Relaxed);
        run_each(&client, &statement.replace('$', "WHERE length(note) + k = 961")).await;
        assert!(!route.breaks_scan.load(Relaxed), "{statement} was not interrupted");
    }
    assert_eq!(query_lines(&client, "SELECT count(*), sum(v) FROM p").await, ["5001|4"]);
}
