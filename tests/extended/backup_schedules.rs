//! Tests that a backup schedule makes backups and deletes old ones, whichever dnode is the leader, and reports its
//! failures.

use tests::fixtures::http::metric;
use tests::fixtures::site::Site;
use tests::fixtures::statements::{query_lines, run_each, wait_for_row};
use tests::{column, eventually, sqlstate, wait_for};
use tokio_postgres::Client;

/// Waits until the object store has exactly `kept` backups of `d`, all newer than the current ones.
async fn wait_for_rotation(client: &Client, kept: usize) {
    let before = column(client, "SHOW BACKUPS").await;
    let is_new = |row: &String| row.contains("complete") && !before.iter().any(|id| row.contains(id));
    eventually(async || {
        let mut backups = query_lines(client, "SHOW BACKUPS").await;
        backups.retain(|row| row.contains("|d|"));
        if backups.len() == kept && backups.iter().all(is_new) {
            return Ok(());
        }
        Err(format!("{backups:#?}: {:?}", query_lines(client, "SHOW BACKUP SCHEDULES").await))
    })
    .await;
}

#[tokio::test]
async fn schedule_survives_restart_and_reports_failures() {
    let site = Site::new();
    let mut server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    run_each(
        &client,
        "CREATE DATABASE d VGROUPS 1; CREATE TABLE d.t (v INT); INSERT INTO d.t VALUES (7); CREATE USER u",
    )
    .await;
    run_each(&client, "BACKUP DATABASE postgres TO ''; BACKUP DATABASE postgres TO ''").await;
    let create = "CREATE BACKUP SCHEDULE";
    run_each(&client, &format!("{create} often FOR DATABASE d TO '' EVERY 2s WITH (KEEP_BACKUPS = 1)")).await;
    run_each(&client, &format!("{create} IF NOT EXISTS often FOR CLUSTER TO '' EVERY 1d AT '2026-01-01 02:00'")).await;
    for (rest, expected) in [
        ("often FOR CLUSTER TO '' EVERY 1d", "42710"),
        ("s FOR CLUSTER TO '' EVERY 1d WITH (KEEP_DAYS = 7)", "22023"),
        ("s FOR DATABASE nosuch TO '' EVERY 1d", "3D000"),
        ("s FOR CLUSTER TO 'somewhere' EVERY 1d", "0A000"),
        ("s FOR CLUSTER TO '' EVERY 5", "22023"),
        ("s FOR CLUSTER TO '' EVERY 0s", "22023"),
        ("s FOR CLUSTER TO '' EVERY 1d WITH (KEEP_BACKUPS = 0)", "22023"),
    ] {
        assert_eq!(sqlstate(&client, &format!("{create} {rest}")).await, expected, "{rest}");
    }
    for sql in ["DROP BACKUP SCHEDULE often", "SHOW BACKUP SCHEDULES"] {
        assert_eq!(sqlstate(&server.connect("d user=u").await, sql).await, "42501", "{sql}");
    }
    wait_for_row(&client, "SHOW BACKUPS", "|d|").await;
    server.stop().await;
    let server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    wait_for_rotation(&client, 1).await;
    let others = query_lines(&client, "SHOW BACKUPS").await.iter().filter(|row| row.contains("|postgres|")).count();
    assert_eq!(others, 2, "retention leaves other databases alone");

    run_each(&client, "DROP DATABASE d").await;
    wait_for_row(&client, "SHOW BACKUP SCHEDULES", "|failing|").await;
    wait_for_row(&client, "SHOW ALERTS", "backup schedule \"often\" is failing: database \"d\" does not exist").await;
    assert_eq!(metric(&server, "marigraph_backup_schedules_failing"), 1.0);
    run_each(&client, "RESTORE DATABASE d FROM ''").await;
    assert_eq!(column(&client, "SELECT v FROM d.t").await, ["7"]);
    wait_for_row(&client, "SHOW BACKUP SCHEDULES", "|waiting|").await;

    std::fs::rename(site.path("store"), site.path("away")).expect("the store can be moved");
    std::fs::write(site.path("store"), "").expect("a file can take its place");
    wait_for_row(&client, "SHOW BACKUP SCHEDULES", "|failing|").await;
    run_each(&client, "DROP BACKUP SCHEDULE often; DROP BACKUP SCHEDULE IF EXISTS often").await;
    assert_eq!(sqlstate(&client, "DROP BACKUP SCHEDULE often").await, "42704");
    assert_eq!(metric(&server, "marigraph_backup_schedules_failing"), 0.0);
}

#[tokio::test]
async fn new_leader_continues_schedule() {
    let site = Site::new();
    let mut servers = site.start_three_dnodes().await;
    let client = servers[0].connect("postgres").await;
    run_each(&client, "CREATE DATABASE d VGROUPS 1 REPLICA 3").await;
    run_each(&client, "CREATE BACKUP SCHEDULE s FOR DATABASE d TO '' EVERY 3s WITH (KEEP_BACKUPS = 2)").await;
    wait_for_row(&client, "SHOW BACKUPS", "complete").await;
    let leaders = "FROM information_schema.ins_mnodes WHERE role = 'leader'";
    let leader: usize = column(&client, &format!("SELECT id {leaders}")).await[0].parse().expect("a number");
    servers.remove(leader - 1).stop().await;
    let client = servers[0].connect("postgres").await;
    wait_for(&client, &format!("SELECT count(*) {leaders} AND id <> {leader}"), 1).await;
    wait_for_rotation(&client, 2).await;
}
