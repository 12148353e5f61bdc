//! Copies of a data directory.

use super::*;

/// Copies production's directory, and starts production first.
async fn start_copy(site: &Site, production: Host) -> [Host; 2] {
    production.stop().await;
    copy_folder(site, "production", "copy");
    [Host::start(site, "production", &[]).await, Host::start(site, "copy", &[]).await]
}

#[tokio::test]
async fn copy_neither_archives_nor_backs_up_nor_drops() {
    let site = Site::new();
    let [production, copy] = start_copy(&site, Host::production(&site, ARCHIVE).await).await;
    let standby = Host::standby(&site, "standby", &[]).await;
    copy.insert(9).await;
    assert_eq!(copy.fail("DROP DATABASE d").await, "55000");
    copy.await_alert(CLAIM).await;
    copy.run("ALTER CLUSTER WAL_ARCHIVE ''; BACKUP CLUSTER TO '$/own'").await;
    for statement in [BACKUP, ARCHIVE, "BACKUP CLUSTER TO '$/store' WITH (NEW_STORE)"] {
        assert_eq!(copy.fail(statement).await, "55006", "{statement}");
    }
    copy.run("DROP DATABASE d; RESTORE DATABASE d FROM '$/store'").await;
    copy.stop().await;
    production.insert(2).await;
    standby.await_values("1 2").await;
    assert_restored(&site, "store", "1 2").await;
}

#[tokio::test]
async fn copy_runs_no_schedule() {
    let site = Site::new();
    let schedule = "CREATE BACKUP SCHEDULE s FOR CLUSTER TO '$/store' EVERY 2s WITH (KEEP_BACKUPS = 1)";
    let [production, copy] = start_copy(&site, Host::production(&site, schedule).await).await;
    production.run("DROP BACKUP SCHEDULE s").await;
    production.insert(2).await;
    let backup = BACKUP.replace('$', &production.url);
    wait_until("the last deletion has ended", async || production.client.batch_execute(&backup).await.is_ok()).await;
    wait_for_row(&copy.client, "SHOW BACKUP SCHEDULES", "does not own").await;
    assert_restored(&site, "store", "1 2").await;
}

#[tokio::test]
async fn copy_leaves_the_remote_wal_alone() {
    let site = Site::new();
    let [production, copy] = start_copy(&site, Host::production(&site, REMOTE).await).await;
    assert_eq!(copy.fail("DELETE FROM d.t").await, "55006");
    copy.run("ALTER DATABASE d WAL_REMOTE ''; DELETE FROM d.t").await;
    production.insert(2).await;
    Host::start(&site, "heir", &["recover_from=$/store"]).await.await_values("1 2").await;
}

#[tokio::test]
async fn copy_of_a_running_server_defers_to_it() {
    let site = Site::new();
    let production = Host::production(&site, REMOTE).await;
    production.server.signal("STOP");
    copy_folder(&site, "production", "copy");
    production.server.signal("CONT");
    Host::start(&site, "copy", &[]).await.await_alert(CLAIM).await;
    production.insert(2).await;
}

#[tokio::test]
async fn running_server_keeps_the_store_of_its_manual_backups() {
    let site = Site::new();
    let production = Host::production(&site, BACKUP).await;
    production.server.signal("STOP");
    copy_folder(&site, "production", "copy");
    let read_marker = || std::fs::read(&list_files(&site.path("store/cluster"))[0]).unwrap_or_default();
    let copied_marker = read_marker();
    production.server.signal("CONT");
    wait_until("production has renewed its token", async || read_marker() != copied_marker).await;

    let copy = Host::start(&site, "copy", &[]).await;
    copy.await_alert(CLAIM).await;
    assert_eq!(copy.fail(BACKUP).await, "55006");
    production.run(BACKUP).await;
}

#[tokio::test]
async fn production_claims_its_store_from_a_copy_that_started_first() {
    let site = Site::new();
    Host::production(&site, ARCHIVE).await.stop().await;
    copy_folder(&site, "production", "copy");
    let copy = Host::start(&site, "copy", &[]).await;
    let standby = Host::standby(&site, "standby", &[]).await;
    copy.insert(9).await;
    standby.await_values("1 9").await;
    let production = Host::start(&site, "production", &[]).await;
    production.insert(2).await;
    production.await_alert(CLAIM).await;
    assert_eq!(production.fail(&format!("{CLAIM} '$/typo'")).await, "42704");
    assert!(production.read_notices(CLAIM).contains("the other copy has archived writes"));
    copy.await_alert(CLAIM).await;
    standby.await_alert("keeps its copy").await;
    standby.await_values("1 9").await;
    assert_restored(&site, "store", "1 2").await;
}

#[tokio::test]
async fn a_new_address_needs_a_claim() {
    let site = Site::new();
    let options = configure(&site, &[&format!("endpoint=127.0.0.1:{}", tests::free_port())]);
    Host::start_with(&site, "production", &options).await.fill(REMOTE).await.stop().await;
    copy_folder(&site, "production", "copy");
    Host::start(&site, "copy", &[]).await.await_alert("it has a new address").await;
    Host::start_with(&site, "production", &options).await.insert(2).await;
    let moved = Host::start(&site, "production", &[]).await;
    assert_eq!(moved.fail("DELETE FROM d.t").await, "55006");
    moved.run(&format!("{CLAIM} '$/store'")).await;
    moved.insert(3).await;
    assert_restored(&site, "store", "1 2 3").await;
}

#[tokio::test]
async fn standby_loads_no_older_backup() {
    let site = Site::new();
    let production = Host::production(&site, BACKUP).await;
    production.insert(2).await;
    production.run(BACKUP).await;
    let standby = Host::standby(&site, "standby", &[]).await;
    std::fs::remove_file(list_files(&site.path("store/backup")).pop().unwrap()).unwrap();
    standby.await_alert("only older backups").await;
    standby.await_values("1 2").await;
}
