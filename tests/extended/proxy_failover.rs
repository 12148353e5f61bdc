//! Tests `marigraph proxy` in front of an active-active pair, a cluster and a standby, while a server is killed.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use tests::fixtures::cluster::{host_list, start_three_dnodes};
use tests::fixtures::site::Site;
use tests::fixtures::statements::run;
use tests::postgres::jdbc_jar;
use tests::{Options, Server, column, root, sqlstate, wait_for};

use crate::proxy::wait_for_reachable;

/// A driver process that writes and reads on one connection until it has been served by the second site for a while. It
/// prints `started` once the first site has acknowledged some rows, and finally the values of all acknowledged rows.
struct Driver {
    process: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Driver {
    fn start(command: &mut Command) -> Self {
        let command = command.current_dir(root().join("tests/extended")).stdout(Stdio::piped());
        let mut process = command.spawn().expect("the driver can be run");
        let lines = BufReader::new(process.stdout.take().expect("it is piped")).lines();
        Self { process, lines }
    }

    fn read_line(&mut self) -> String {
        self.lines.next().expect("the driver has not failed").expect("it prints text")
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test]
async fn drivers_keep_connections_and_rows_when_primary_is_killed() {
    let folder = tempfile::tempdir().expect("a directory");
    let options = Options::default();
    let data = ["a", "b"].map(|name| folder.path().join(name));
    let mut servers: [Server; 2] =
        tokio::join!(Server::start(&data[0], &options), Server::start(&data[1], &options)).into();
    let hosts = [host_list(&servers[..1]), host_list(&servers[1..])];
    let admins = [servers[0].connect("postgres").await, servers[1].connect("postgres").await];
    for (admin, site) in admins.iter().zip(["primary", "secondary"]) {
        run(admin, &format!("CREATE TABLE site AS SELECT '{site}' AS name")).await;
    }
    run(&admins[0], "CREATE DATABASE d VGROUPS 2 KEEP 36500").await;
    for table in ["psycopg", "pgjdbc"] {
        run(&admins[0], &format!("CREATE TABLE d.{table} (ts TIMESTAMP, v INT) WITH (kind = 'series')")).await;
    }
    run(&admins[1], &format!("CREATE REPLICA r FROM '{}' DATABASE d WITH (MODE = 'sync')", hosts[0])).await;
    run(&admins[0], &format!("CREATE REPLICA r FROM '{}' DATABASE d", hosts[1])).await;
    for admin in &admins {
        wait_for(admin, "SELECT bool_and(coalesce(diff, 1) = 0) FROM information_schema.ins_replica_vgroups", "t")
            .await;
    }
    let proxy =
        Server::start_proxy(&["--primary", &hosts[0], "--secondary", &hosts[1], "--reconnect-interval-ms", "100"])
            .await;
    let port = proxy.port.to_string();
    let mut drivers = [
        (
            "psycopg",
            Driver::start(Command::new(root().join("target/venv/bin/python3")).args(["proxy_client.py", &port])),
        ),
        ("pgjdbc", Driver::start(Command::new("java").args(["-cp", &jdbc_jar(), "ProxyClient.java", &port]))),
    ];
    for (name, driver) in &mut drivers {
        assert_eq!(driver.read_line(), "started", "{name}");
    }
    servers[0].kill();
    for (name, driver) in &mut drivers {
        let acknowledged = driver.read_line();
        assert!(driver.process.wait().expect("it ends").success(), "{name}");
        let found = column(&admins[1], &format!("SELECT v FROM d.{name}")).await;
        let lost: Vec<&str> =
            acknowledged.split(' ').filter(|value| !found.iter().any(|stored| stored == value)).collect();
        assert!(lost.is_empty(), "{name} lost {lost:?}");
    }
}

#[tokio::test]
async fn a_session_moves_to_another_dnode_and_leaves_a_cluster_without_a_majority() {
    let folder = tempfile::tempdir().expect("a directory");
    let mut dnodes = start_three_dnodes(folder.path()).await;
    let other = [Server::start(&folder.path().join("other"), &Options::default()).await];
    for sql in ["CREATE DATABASE d VGROUPS 1", "CREATE TABLE d.t (ts TIMESTAMP, v INT) WITH (kind = 'series')"] {
        run(&other[0].connect("postgres").await, sql).await;
    }
    let sites = ["--primary", &host_list(&dnodes), "--secondary", &host_list(&other)];
    let proxy = Server::start_proxy(&[&sites[..], &["--reconnect-interval-ms", "100"]].concat()).await;
    let client = proxy.connect("postgres").await;
    for sql in [
        "CREATE DATABASE d VGROUPS 1 REPLICA 3",
        "USE d",
        "CREATE TABLE t (ts TIMESTAMP, v INT) WITH (kind = 'series')",
    ] {
        run(&client, sql).await;
    }
    run(&client, "INSERT INTO t VALUES (now, 1)").await;
    let insert = client.prepare("INSERT INTO t VALUES (now, $1)").await.expect("prepared");
    dnodes[0].kill();
    assert_eq!(column(&client, "SELECT v FROM t").await, ["1"]);
    client.execute(&insert, &[&2]).await.expect("written");
    assert_eq!(column(&dnodes[2].connect("d").await, "SELECT v FROM t ORDER BY v").await, ["1", "2"]);

    // The session's dnode still responds to probes, but can no longer serve queries.
    dnodes[2].kill();
    wait_for(&client, "SELECT count(*) FROM t", 0).await;
}

#[tokio::test]
async fn a_standby_serves_reads_and_takes_writes_once_the_operator_has_promoted_it() {
    let site = Site::new();
    let servers = [site.start("one", &[&site.write_key()]).await, site.start("two", &[&site.write_key()]).await];
    let first = servers[0].connect("postgres").await;
    let standby = servers[1].connect("postgres").await;
    run(&first, &format!("CREATE DATABASE d VGROUPS 1 WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 1", site.url())).await;
    run(&first, "CREATE TABLE d.t AS SELECT 1 AS v").await;
    wait_for(&first, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
    run(&standby, &format!("RESTORE CLUSTER FROM '{}' FOLLOW", site.url())).await;
    let tables = "SELECT count(*) FROM information_schema.ins_tables WHERE db_name = 'd'";
    wait_for(&standby, tables, 1).await;
    wait_for(&standby, "SELECT count(*) FROM d.t", 1).await;
    let primary = host_list(&servers[..1]);
    let secondary = host_list(&servers[1..]);
    let timing = ["--reconnect-interval-ms", "50", "--server-timeout-ms", "2000"];
    let proxy = Server::start_proxy(&[&["--primary", &primary, "--secondary", &secondary], &timing[..]].concat()).await;
    let client = proxy.connect("d").await;
    let on_standby = "SELECT pg_is_in_recovery() FROM t LIMIT 1";

    // Sessions return from a standby as soon as the primary does.
    servers[0].signal("STOP");
    assert_eq!(column(&client, on_standby).await, ["t"]);
    servers[0].signal("CONT");
    wait_for(&client, on_standby, "f").await;

    servers[0].signal("STOP");
    assert_eq!(column(&client, on_standby).await, ["t"]);
    assert_eq!(sqlstate(&client, "INSERT INTO t VALUES (2)").await, "25006");
    run(&standby, "PROMOTE STANDBY").await;
    // They stay with a promoted standby, even if the old primary returns before their next statement.
    servers[0].signal("CONT");
    wait_for_reachable(&proxy, 2).await;
    run(&client, "INSERT INTO t VALUES (3)").await;
    run(&proxy.connect("d").await, "INSERT INTO t VALUES (4)").await;
    assert_eq!(column(&standby, "SELECT v FROM d.t ORDER BY v").await, ["1", "3", "4"]);
}

#[tokio::test]
async fn secondary_error_reaches_client_while_primary_is_down() {
    let site = Site::new();
    let secondary = site.start("two", &[]).await;
    let primary = format!("127.0.0.1:{}", tests::free_port());
    let secondary_host = host_list(std::slice::from_ref(&secondary));
    let proxy =
        Server::start_proxy(&["--primary", &primary, "--secondary", &secondary_host, "--reconnect-interval-ms", "50"])
            .await;
    let error = proxy.try_connect("nosuch").await.expect_err("there is no such database");
    assert_eq!(error.code().map(|code| code.code()), Some("3D000"), "{error:?}");
}
