//! Wall clocks that jump.

use tests::fixtures::cluster::Cluster;
use tests::fixtures::cold::{count_bytes, create_history, release_history};
use tests::fixtures::http::http_get;
use tests::fixtures::statements::now;

use super::*;

const YEAR: u64 = 365 * 86_400;
/// Listing the DDL writes a segment.
const CUT: &str = "SHOW ARCHIVED DDL";
const POLICY: &str = "CREATE TABLE h (time timestamptz NOT NULL) WITH (tsdb.hypertable); INSERT INTO h VALUES (now());
    SELECT add_retention_policy('h', interval '90 days', schedule_interval => interval '1 second')";

/// Returns the options of a server that obeys [`shift_clock`] and [`set_clock_back`].
fn with_clock(site: &Site, settings: &[&str]) -> Options {
    let source = tests::root().join("tests/extended/rehearsals/shifted_clock.c");
    let library = site.path("clock.so");
    let offset = format!("-DOFFSET_FILE={:?}", site.path("offset"));
    let lag = format!("-DLAG_FILE={:?}", site.path("lag"));
    assert!(
        Command::new("cc")
            .args(["-shared", "-fPIC", &offset, &lag, "-o"])
            .args([&library, &source])
            .status()
            .unwrap()
            .success()
    );
    configure(site, settings).env("LD_PRELOAD", library.to_str().unwrap())
}

fn shift_clock(site: &Site, seconds: u64) {
    std::fs::File::create(site.path("offset")).unwrap().set_len(seconds).unwrap();
}

fn set_clock_back(site: &Site, seconds: u64) {
    std::fs::File::create(site.path("lag")).unwrap().set_len(seconds).unwrap();
}

/// Waits until the leader of `d` has noticed a jump of the clocks.
async fn wait_for_doubt(client: &Client) {
    wait_until("TRIM is refused", async || {
        let error = client.batch_execute("TRIM DATABASE d").await.err();
        error.is_some_and(|error| error.code().is_some_and(|code| code.code() == "55000"))
    })
    .await;
}

#[tokio::test]
async fn schedule_deletes_by_age_only_with_a_proven_clock() {
    let site = Site::new();
    let options = with_clock(&site, &[]);
    let production = Host::start_with(&site, "production", &options).await.fill(BACKUP).await;
    let first = list_files(&site.path("store/backup")).remove(0);
    shift_clock(&site, YEAR);
    production.run("CREATE BACKUP SCHEDULE s FOR CLUSTER TO '$/store' EVERY 4s WITH (KEEP_DAYS = 30)").await;
    wait_for_row(&production.client, "SHOW BACKUP SCHEDULES", "|waiting|2").await;
    assert!(Path::new(&first).exists());
    production.stop().await;
    let _proven = Host::start_with(&site, "production", &options.set("clock_proven=1")).await;
    wait_until("the old backup is deleted", async || !Path::new(&first).exists()).await;
}

#[tokio::test]
async fn policy_ignores_a_jump_of_all_clocks() {
    let site = Site::new();
    // An empty endpoint gives each dnode its own.
    let options = with_clock(&site, &["endpoint="]);
    let cluster = Cluster::start_with(2, |_| options.clone()).await;
    let client = cluster.servers[0].connect("postgres").await;
    run_each(&client, POLICY).await;
    for round in 0..7 {
        run(&client, "INSERT INTO h VALUES ('2020-01-01')").await;
        wait_for(&client, "SELECT count(*) FROM h WHERE time < '2021-01-01'", 0).await;
        if round == 0 {
            shift_clock(&site, YEAR);
        }
    }
    assert_eq!(column(&client, "SELECT count(*) FROM h").await, ["1"]);
}

#[tokio::test]
async fn keep_ignores_a_jump_of_all_clocks() {
    const COUNT: &str = "SELECT count(*) FROM d.t";
    let site = Site::new();
    let options = with_clock(&site, &["endpoint="]);
    let mut cluster = Cluster::start_with(3, |_| options.clone()).await;
    let create = "CREATE DATABASE d VGROUPS 1 KEEP 30d; CREATE TABLE d.t (ts TIMESTAMP, v INT) WITH (kind = 'series');
        INSERT INTO d.t VALUES (now, 1)";
    run_each(&cluster.servers[0].connect("postgres").await, create).await;
    shift_clock(&site, YEAR);
    for is_restarted in [false, true] {
        if is_restarted {
            for server in &mut cluster.servers {
                assert!(server.stop().await.success());
            }
            cluster.servers = futures::future::join_all((0..3).map(|at| cluster.start_dnode(at))).await;
        }
        for server in &cluster.servers {
            let client = server.connect("postgres").await;
            for dnode in 1..=3 {
                wait_for_row(&client, "SHOW ALERTS", &format!("dnode {dnode} is 36")).await;
            }
            wait_for_doubt(&client).await;
            wait_for(&client, COUNT, 1).await;
        }
    }
}

/// Returns the present time of the test's own clock.
async fn format_real_time(host: &Host) -> String {
    let seconds = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs_f64();
    column(&host.client, &format!("SELECT to_timestamp({seconds})")).await.remove(0)
}

/// Restores `d` to a time, and returns its values or the hint of the refusal.
async fn restore_to(host: &Host, time: &str) -> Result<String, String> {
    let restore = format!("RESTORE DATABASE d FROM '{}/store' AS r TO TIMESTAMP '{time}'", host.url);
    if let Err(error) = host.client.simple_query(&restore).await {
        let error = error.as_db_error().unwrap();
        assert_eq!(error.code().code(), "55000", "{error:?}");
        return Err(error.hint().unwrap().to_owned());
    }
    let values = column(&host.client, &VALUES.replace("d.t", "r.t")).await.remove(0);
    host.run("DROP DATABASE r").await;
    Ok(values)
}

#[tokio::test]
async fn restore_leaves_out_no_rows_after_the_clock_was_ahead() {
    // A jump of less than a day causes no new base backup.
    for (seconds, has_segment_in_jump) in [(YEAR, false), (7200, true)] {
        let site = Site::new();
        let host = Host::start_with(&site, "production", &with_clock(&site, &[])).await.fill(ARCHIVE).await;
        host.run(&format!("ALTER DATABASE d ARCHIVE_INTERVAL 3600; {CUT}")).await;
        shift_clock(&site, seconds);
        wait_for_doubt(&host.client).await;
        host.run("INSERT INTO d.t VALUES ('2026-01-01', 2)").await;
        let during = format_real_time(&host).await;
        if has_segment_in_jump {
            host.run(CUT).await;
        }
        shift_clock(&site, 0);
        host.insert(3).await;
        host.run(CUT).await;
        host.insert(4).await;
        let after = now(&host.client).await;
        host.insert(5).await;
        host.run(CUT).await;

        let hint = restore_to(&host, &after).await.unwrap_err();
        let nearest: Vec<&str> = hint.split('\'').collect();
        assert_eq!(restore_to(&host, nearest[1]).await.unwrap(), "1 2 3");
        assert_eq!(restore_to(&host, nearest[3]).await.unwrap(), "1 2 3 4 5");
        restore_to(&host, &during).await.unwrap_err();
    }
}

#[tokio::test]
async fn restore_includes_no_later_rows_after_the_clock_was_behind() {
    let site = Site::new();
    let host = Host::start_with(&site, "production", &with_clock(&site, &[])).await.fill(ARCHIVE).await;
    host.run(&format!("ALTER DATABASE d ARCHIVE_INTERVAL 3600; {CUT}")).await;
    host.insert(2).await;
    host.run(CUT).await;
    set_clock_back(&site, 7200);
    let during = format_real_time(&host).await;
    host.insert(9).await;
    host.run(CUT).await;
    set_clock_back(&site, 0);
    host.insert(4).await;
    host.run(CUT).await;

    let hint = restore_to(&host, &during).await.unwrap_err();
    assert_eq!(restore_to(&host, hint.split('\'').nth(1).unwrap()).await.unwrap(), "1 2");
    let after = format_real_time(&host).await;
    host.insert(5).await;
    assert_eq!(restore_to(&host, &after).await.unwrap(), "1 2 4 9");
}

#[tokio::test]
async fn restore_takes_no_later_backup_for_an_earlier_one() {
    let site = Site::new();
    let host = Host::start_with(&site, "production", &with_clock(&site, &[])).await.fill(ARCHIVE).await;
    let time = format_real_time(&host).await;
    set_clock_back(&site, 7200);
    host.insert(2).await;
    host.run(BACKUP).await;

    let hint = restore_to(&host, &time).await.unwrap_err();
    let older = hint.split('\'').nth(1).unwrap();
    host.run(&format!("DROP DATABASE d; RESTORE DATABASE d FROM '$/store' WITH (BACKUP = '{older}')")).await;
    host.await_values("1").await;
}

#[tokio::test]
async fn restore_ignores_the_clock_of_one_dnode_that_is_behind() {
    let site = Site::new();
    let settings = ["endpoint="];
    let options = [with_clock(&site, &settings), configure(&site, &settings)];
    let mut cluster = Cluster::start_with(3, |at| options[at.min(1)].clone()).await;
    let server = cluster.servers.remove(2);
    let host = Host { client: server.connect("postgres").await, server, url: locate(&site) }.fill(ARCHIVE).await;
    let count_clocks = |text: &str| text.matches("marigraph_clock_ahead_seconds{").count();
    wait_until("dnode 1 has read the other clocks", async || {
        http_get(&cluster.servers[0], "/metrics").is_ok_and(|(_, text)| count_clocks(&text) == 2)
    })
    .await;
    set_clock_back(&site, 7200);
    host.await_alert("dnode 1 is").await;
    host.insert(2).await;
    let time = now(&host.client).await;
    host.insert(3).await;
    host.run(CUT).await;
    assert_eq!(restore_to(&host, &time).await.unwrap(), "1 2");
}

#[tokio::test]
async fn policy_waits_for_a_proven_clock_after_a_start() {
    let site = Site::new();
    Host::start(&site, "one", &[]).await.run(POLICY).await;
    let host = Host::start(&site, "one", &[]).await;
    host.run(&POLICY.replace(" h ", " added ").replace("'h'", "'added'")).await;
    for _ in 0..2 {
        host.run("INSERT INTO h VALUES ('2020-01-01'); INSERT INTO added VALUES ('2020-01-01')").await;
        wait_for(&host.client, "SELECT count(*) FROM added", 1).await;
    }
    assert_eq!(column(&host.client, "SELECT count(*) FROM h").await, ["3"]);
    host.stop().await;
    wait_for(&Host::start(&site, "one", &["clock_proven=1"]).await.client, "SELECT count(*) FROM h", 1).await;
}

#[tokio::test]
async fn cold_garbage_outlasts_a_jump() {
    let site = Site::new();
    let host = Host::start_with(&site, "one", &with_clock(&site, &[])).await;
    create_history(&host.client, &site.url(), "VGROUPS 1").await;
    let bytes = count_bytes(&site.path("store/cold/run"));
    release_history(&host.client, "d").await;
    shift_clock(&site, YEAR);
    host.run("CREATE BACKUP SCHEDULE s FOR CLUSTER TO '$/store' EVERY 1d WITH (KEEP_BACKUPS = 1)").await;
    wait_for_row(&host.client, "SHOW BACKUP SCHEDULES", "|waiting|2").await;
    assert_eq!(count_bytes(&site.path("store/cold/run")), bytes);
}

#[tokio::test]
async fn changes_after_a_fast_clock_reach_standby_and_takeover() {
    const USERS: &str = "SELECT string_agg(rolname, ' ') FROM pg_roles WHERE rolname IN ('former', 'hired')";
    let site = Site::new();
    let key = site.write_key();
    let production = Host::start_with(&site, "production", &with_clock(&site, &[&key])).await.fill(REMOTE).await;
    shift_clock(&site, 720);
    production.run(&format!("CREATE USER former PASS 'Password-1'; ALTER STABLE d.m KEEP 10d; {BACKUP}")).await;
    production.await_transactions().await;
    let standby = Host::standby(&site, "standby", &[&key]).await;
    shift_clock(&site, 0);
    production.run("DROP USER former; CREATE USER hired PASS 'Password-2'; ALTER STABLE d.m KEEP 1000d").await;
    production.insert(999).await;
    wait_for(&standby.client, USERS, "hired").await;
    let restored = Host::start(&site, "restored", &[&key]).await;
    restored.run("RESTORE CLUSTER FROM '$/store'").await;
    for host in [restored, Host::start(&site, "heir", &[&key, "recover_from=$/store"]).await] {
        assert_eq!(query_lines(&host.client, &format!("{USERS}; {VALUES}")).await, ["hired", "1 999"]);
    }
}
