//! Tests resource exhaustion: a full disk, and the limit on open files.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::fixtures::cluster::Cluster;
use tests::fixtures::statements::{run, run_each, wait_for_row};
use tests::raw::RawClient;
use tests::{Options, Server, column, eventually, free_port, sqlstate, wait_for, wait_timeout, wait_until};

/// A small tmpfs file system, which is unmounted on drop.
struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    /// Mounts the file system.
    fn mount(path: &Path, megabytes: u32) -> Self {
        std::fs::create_dir_all(path).expect("a folder can be made");
        let size = format!("size={megabytes}m");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(path).output();
        let mounted = mounted.expect("mount can be run");
        assert!(mounted.status.success(), "this test needs root, to mount a file system: {mounted:?}");
        Self { path: path.to_owned() }
    }

    /// Fills the file system until only `kilobytes` are free. Returns the filler file, which a repeated call extends.
    fn fill(&self, kilobytes: u64) -> PathBuf {
        let ballast = self.path.join(format!("ballast-{kilobytes}"));
        let free = Command::new("df").args(["--output=avail", "-k"]).arg(&self.path).output().expect("df can be run");
        let text = String::from_utf8_lossy(&free.stdout).into_owned();
        let free: u64 = text.lines().last().and_then(|line| line.trim().parse().ok()).expect("a number of kilobytes");
        let file = std::fs::File::options().create(true).append(true).open(&ballast).expect("a file can be made");
        let bytes = free.saturating_sub(kilobytes) << 10;
        let mut rest = bytes;
        let zeros = vec![0; 1 << 20];
        while rest > 0 {
            let now = rest.min(zeros.len() as u64) as usize;
            match std::io::Write::write_all(&mut &file, &zeros[..now]) {
                // The server has used some of the space since it was measured.
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => break,
                written => written.expect("the filler file can be written"),
            }
            rest -= now as u64;
        }
        ballast
    }
}

/// Returns pseudo-random text that compresses poorly.
fn incompressible_text(seed: u64) -> String {
    let mut state = seed ^ 0x9e37_79b9_7f4a_7c15;
    let mut word = || {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    };
    (0..240).map(|_| format!("{:016x}", word())).collect()
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.path).status();
    }
}

fn assert_collectors_must_retry(server: &Server) {
    let url = format!("http://127.0.0.1:{}/write?db=full", server.http_port);
    let response = Command::new("curl").args(["-si", "-u", "root:", "-d", "n v=1i", &url]).output().expect("curl runs");
    let response = String::from_utf8_lossy(&response.stdout);
    assert!(["HTTP/1.1 503", "retry-after", "53100"].iter().all(|part| response.contains(part)), "{response}");
}

#[tokio::test]
async fn a_full_disk_is_reported_and_loses_nothing() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let disk = SmallDisk::mount(&folder.path().join("disk"), 400);
    let data = disk.path.join("data");
    let options = Options::default().set("flush_rows=1000");
    let mut server = Server::start(&data, &options).await;
    server.connect("postgres").await.batch_execute("CREATE DATABASE full VGROUPS 1").await.expect("a database");
    let client = server.connect("full").await;
    for table in ["o", "k", "n"] {
        let create = format!("CREATE TABLE {table} (ts TIMESTAMP, v BIGINT, pad VARCHAR(4000)) WITH (kind = 'series')");
        client.batch_execute(&create).await.expect("a table");
    }
    let time = |n: u64| 1_700_000_000_000 + n / 4000 * 30 * 86_400_000 + n;
    let insert = |table: &str, from: u64| {
        let rows = (from..from + 100).map(|n| format!("({}, {n}, '{}')", time(n), incompressible_text(n)));
        format!("INSERT INTO {table} VALUES {}", rows.collect::<Vec<_>>().join(" "))
    };
    // Three runs, each with 7 MiB to drop and 7 to keep. The 12 MiB reserve is enough to rewrite one of them, but not
    // two.
    for from in (8000..20_000).step_by(100) {
        for table in ["o", "k"] {
            client.batch_execute(&insert(table, from)).await.expect("there is room");
        }
    }
    client.batch_execute("COMPACT DATABASE full").await.expect("there is room");
    let disk_alerts = "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'disk'";
    assert_eq!(column(&client, disk_alerts).await, ["0"]);
    let ballast = disk.fill(20 << 10);
    wait_for(&client, disk_alerts, "1").await;
    let began = Instant::now();
    let mut acknowledged = 0;
    let error = loop {
        assert!(began.elapsed() < wait_timeout(), "the disk is not full after {acknowledged} rows");
        match client.batch_execute(&insert("n", acknowledged)).await {
            Ok(()) => acknowledged += 100,
            Err(error) => break error,
        }
    };
    let error = error.as_db_error().expect("the server says it");
    assert_eq!(error.code().code(), "53100", "{error:?}");
    assert!(acknowledged > 0 && error.hint().is_some_and(|hint| hint.contains("DROP")), "{error:?}");
    assert_collectors_must_retry(&server);
    let rows = [acknowledged.to_string()];
    assert_eq!(column(&client, "SELECT count(*) FROM n").await, rows, "reads go on");
    std::fs::remove_file(ballast).expect("there is room again");
    wait_until("the disk reserve is restored", async || data.join("reserve").exists()).await;
    // While the server is down, other programs use up the last free byte.
    drop(client);
    server.kill();
    let _all = disk.fill(0);
    let server = Server::start(&data, &options).await;
    let client = server.connect("full").await;
    assert_eq!(column(&client, "SELECT count(*) FROM n").await, rows, "reads go on");
    assert_eq!(sqlstate(&client, &insert("n", acknowledged)).await, "53100");
    client.batch_execute("DROP TABLE o").await.expect("that makes room");
    // Compaction frees that space.
    let next = insert("n", acknowledged);
    eventually(async || client.batch_execute(&next).await.map_err(|error| format!("{error:?}"))).await;
    let found = column(&client, "SELECT v FROM n ORDER BY ts").await;
    assert!((0..acknowledged + 100).map(|v| v.to_string()).eq(found), "the rows are those that were sent");
    assert_eq!(column(&client, "SELECT count(*) FROM k").await, ["12000"]);
}

#[tokio::test]
async fn drop_frees_a_disk_that_incompressible_rows_have_filled() {
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&folder.path().join("disk"), 400);
    let server = Server::start(&disk.path.join("data"), &Options::default().set("memory=2GiB")).await;
    let client = server.connect("postgres").await;
    run_each(&client, "CREATE TABLE old (body bytea); CREATE TABLE kept (body bytea)").await;
    let insert = async |table: &str, seed: u64| {
        let mut body = vec![0_u8; 256 << 10];
        StdRng::seed_from_u64(seed).fill(&mut body[..]);
        client.execute(&format!("INSERT INTO {table} VALUES ($1)"), &[&body]).await
    };
    for seed in 0..320 {
        insert("old", seed).await.expect("there is room");
    }
    run(&client, "COMPACT DATABASE postgres").await;
    disk.fill(60 << 10);

    let mut rows = 0;
    while insert("kept", 1000 + rows).await.is_ok() {
        rows += 1;
    }
    run(&client, "DROP TABLE old").await;
    eventually(async || insert("kept", 0).await.map_err(|error| format!("{error:?}"))).await;
    assert_eq!(column(&client, "SELECT count(*) FROM kept").await, [(rows + 1).to_string()]);
}

#[tokio::test]
async fn split_on_full_disk_loses_nothing_and_can_be_retried() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let disk = SmallDisk::mount(&folder.path().join("disk"), 400);
    let server = Server::start(&disk.path.join("data"), &Options::default().set("leader_wait_ms=1000")).await;
    server.connect("postgres").await.batch_execute("CREATE DATABASE full VGROUPS 1").await.expect("a database");
    let client = server.connect("full").await;
    client.batch_execute("CREATE STABLE s (ts TIMESTAMP, v INT) TAGS (g INT)").await.expect("a table");
    for table in 0..20 {
        let rows: String = (0..100).map(|n| format!("(now + {n}s, {n})")).collect();
        client.batch_execute(&format!("INSERT INTO t{table} USING s TAGS (0) VALUES {rows}")).await.expect("written");
    }
    client.batch_execute("FLUSH DATABASE full").await.expect("flushed");
    let vgroups = "SELECT vgroup_id FROM information_schema.ins_vgroups WHERE db_name = 'full'";
    let split = format!("SPLIT VGROUP {}", column(&client, vgroups).await[0]);
    // The server deletes its reserve file when it sees the full disk, which would leave enough room for the split.
    disk.fill(0);
    server.wait_for_log("the disk is full").await;
    let ballast = disk.fill(0);
    client.batch_execute(&split).await.expect("the log has room for what is to be done");
    server.wait_for_log("aborting a vgroup split").await;
    std::fs::remove_file(ballast).expect("there is room again");
    wait_until("writes resume", async || client.batch_execute("INSERT INTO t0 VALUES (now + 1h, 1)").await.is_ok())
        .await;
    assert_eq!(column(&client, "SELECT count(*) FROM s WHERE ts < now + 30m").await, ["2000"]);
    client.batch_execute(&split).await.expect("there is room now");
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_vgroups WHERE db_name = 'full'", 2).await;
    assert_eq!(column(&client, "SELECT count(*) FROM s WHERE ts < now + 30m").await, ["2000"]);
}

#[tokio::test]
async fn full_disk_delays_backup_and_rejects_restore() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let [disk, store] = ["disk", "store"].map(|name| SmallDisk::mount(&folder.path().join(name), 200));
    let options = Options::default().set(&format!("backup_dir={}", store.path.join("backups").display()));
    let server = Server::start(&disk.path.join("data"), &options).await;
    let client = server.connect("postgres").await;
    let rows: String = (0..5000).map(|n| format!("(now + {n}s, '{}')", incompressible_text(n))).collect();
    let create =
        "CREATE DATABASE d VGROUPS 1; CREATE TABLE d.t (ts TIMESTAMP, pad VARCHAR(4000)) WITH (kind = 'series')";
    for sql in [create, &format!("INSERT INTO d.t VALUES {rows}"), "FLUSH DATABASE d"] {
        client.batch_execute(sql).await.expect("there is room");
    }
    // The rows take 9 MiB.
    let ballast = store.fill(1 << 10);
    let make_room = async {
        server.wait_for_log("No space left").await;
        std::fs::remove_file(ballast).expect("there is room again");
    };
    tokio::join!(client.batch_execute("BACKUP DATABASE d TO ''"), make_room).0.expect("it goes on");
    let ballast = disk.fill(7 << 10);
    let restore = "RESTORE DATABASE d FROM '' AS e";
    assert_eq!(sqlstate(&client, restore).await, "53100");
    std::fs::remove_file(ballast).expect("there is room again");
    client.batch_execute(restore).await.expect("nothing of the first try is in its way");
    assert_eq!(column(&client, "SELECT count(*) FROM d.t a JOIN e.t b USING (ts, pad)").await, ["5000"]);
}

#[tokio::test]
async fn copy_that_does_not_fit_is_refused_until_there_is_room() {
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&folder.path().join("disk"), 200);
    let port = free_port();
    let options = Options::default().set("balance=0");
    let first = Server::start(&folder.path().join("first"), &options.clone().dnode(port, None)).await;
    let client = first.connect("postgres").await;
    let rows: String = (0..5000).map(|n| format!("(now + {n}s, '{}')", incompressible_text(n))).collect();
    run(&client, "CREATE DATABASE d VGROUPS 1 REPLICA 1").await;
    run(&client, "CREATE TABLE d.t (ts TIMESTAMP, pad VARCHAR(4000)) WITH (kind = 'series')").await;
    run_each(&client, &format!("INSERT INTO d.t VALUES {rows}; FLUSH DATABASE d")).await;
    let second = Server::start(&disk.path.join("data"), &options.dnode(free_port(), Some(port))).await;
    run_each(&client, "CREATE DATABASE e VGROUPS 1 REPLICA 1; CREATE TABLE e.t (n int)").await;
    let hosts = "SELECT string_agg(db_name || dnode_id, ' ' ORDER BY db_name) FROM information_schema.ins_vnodes";
    wait_for(&client, hosts, "d1 e2 postgres1").await;

    // The rows take 9 MiB, and the disk counts as full with 3 MiB left.
    let ballast = disk.fill(11 << 10);
    let vgroup = column(&client, "SELECT vgroup_id FROM information_schema.ins_vgroups WHERE db_name = 'd'").await;
    run(&client, &format!("REDISTRIBUTE VGROUP {} DNODE 2", vgroup[0])).await;
    wait_for_row(&client, "SHOW ALERTS", "MiB for the incoming files").await;
    assert!(!disk.path.join(format!("data/vnode/{}.incoming", vgroup[0])).exists());
    run(&client, "INSERT INTO e.t VALUES (1)").await;
    assert!(!second.log().contains("the disk is full"), "{}", second.log());

    std::fs::remove_file(ballast).unwrap();
    wait_for(&client, hosts, "d2 e2 postgres1").await;
    assert_eq!(column(&client, "SELECT count(*) FROM d.t").await, ["5000"]);
}

#[tokio::test]
async fn a_database_whose_vnodes_do_not_open_is_reported_as_created() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(folder.path(), &Options::default()).await;
    let client = server.connect("postgres").await;
    let next = column(&client, "SELECT max(vgroup_id) + 1 FROM information_schema.ins_vgroups").await.remove(0);
    std::fs::write(folder.path().join("vnode").join(next), "a file in place of the directory").expect("written");
    let answers = RawClient::connect(server.port, "postgres").query("CREATE DATABASE d VGROUPS 1");
    assert!(answers.iter().any(|answer| answer.contains("was created, but is not ready yet")), "{answers:?}");
    assert!(answers.contains(&"complete CREATE DATABASE".to_owned()), "{answers:?}");
    assert_eq!(sqlstate(&client, "CREATE DATABASE d").await, "42P04");
}

#[tokio::test]
async fn open_file_limit_is_raised_at_startup() {
    let server = Server::start_temporary(&Options::default()).await;
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", server.pid())).expect("the kernel tells");
    let line = limits.lines().find(|line| line.starts_with("Max open files")).expect("it has this limit");
    let words: Vec<&str> = line.split_whitespace().collect();
    assert_eq!(words[3], words[4], "the limit is as high as it may be: {line}");
}

/// Makes a server run with a limit of open files, through a script in `folder`.
pub(crate) fn limit_open_files(options: Options, folder: &Path, limit: u32) -> Options {
    let script = folder.join(format!("limit-{limit}"));
    let text = format!("#!/bin/sh\nulimit -n {limit}\nexec '{}' \"$@\"\n", tests::binary().display());
    std::fs::write(&script, text).unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    Options { binary: Some(script), ..options }
}

#[tokio::test]
async fn vnodes_with_many_runs_stay_within_the_open_file_limit() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let options = |limit| limit_open_files(Options::default(), folder.path(), limit);
    let mut server = Server::start(&data, &options(256)).await;
    let client = server.connect("postgres").await;
    run(&client, "CREATE DATABASE d VGROUPS 15 DURATION 1d KEEP 36500d").await;
    run(&client, "CREATE STABLE d.m (ts TIMESTAMP, v INT) TAGS (g INT)").await;
    let rows: String = (1..=12).map(|day| format!("('2026-01-{day:02} 12:00', {day})")).collect();
    let tables: String = (0..100).map(|table| format!(" d.t{table} USING d.m TAGS (1) VALUES {rows}")).collect();
    run_each(&client, &format!("INSERT INTO {tables}; FLUSH DATABASE d")).await;
    let total = "SELECT count(DISTINCT (tbname || ' ' || v)) FROM d.m";
    assert_eq!(column(&client, total).await, ["1200"]);
    assert_eq!(sqlstate(&client, "CREATE DATABASE e VGROUPS 1").await, "53400");

    server.kill();
    let mut server = Server::start(&data, &options(256)).await;
    let client = server.connect("postgres").await;
    assert_eq!(column(&client, total).await, ["1200"]);
    let alerts = "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'files'";
    assert_eq!(column(&client, alerts).await, ["0"]);
    let mut sessions = Vec::new();
    while let Ok(session) = server.try_connect("postgres").await {
        sessions.push(session);
    }
    wait_for(&client, alerts, 1).await;
    assert_eq!(column(&client, total).await, ["1200"]);

    // With half the limit, some vnodes stay closed so that clients can log in.
    server.kill();
    let server = Server::start(&data, &options(128)).await;
    let client = server.connect("postgres").await;
    wait_for(&client, alerts, 1).await;
    run_each(&client, "DROP DATABASE d; CREATE TABLE t (n int); INSERT INTO t VALUES (1)").await;
    wait_for(&client, alerts, 0).await;
}

#[tokio::test]
async fn no_dnode_gets_more_vnodes_than_its_open_file_limit_allows() {
    let folder = tempfile::tempdir().unwrap();
    let options = |at| match at {
        0 => Options::default().set("support_vnodes=1"),
        _ => limit_open_files(Options::default(), folder.path(), 256),
    };
    let mut cluster = Cluster::start_with(2, options).await;
    let client = cluster.servers[0].connect("postgres").await;
    assert_eq!(sqlstate(&client, "CREATE DATABASE d VGROUPS 17 REPLICA 1").await, "53400");

    cluster.servers[1].kill();
    cluster.options[1] = limit_open_files(cluster.options[1].clone(), folder.path(), 512);
    cluster.servers[1] = cluster.start_dnode(1).await;
    wait_for(&client, "SELECT support_vnodes FROM information_schema.ins_dnodes WHERE id = 2", 32).await;
}
