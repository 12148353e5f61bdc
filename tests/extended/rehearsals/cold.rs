//! Cold stores that are damaged, lost or moved.

use tests::fixtures::cold::{STATUS, assert_equals_twin, create_history, run_on_both};
use tests::fixtures::site::{assert_cli, corrupt_largest_file};

use super::*;

async fn start_offloaded(site: &Site, settings: &[&str]) -> Host {
    let host = Host::start(site, "production", settings).await;
    create_history(&host.client, &site.url(), "VGROUPS 1").await;
    host
}

#[tokio::test]
async fn whole_standby_stays_whole_after_a_split() {
    let site = Site::new();
    let production = Host::production(&site, ARCHIVE).await;
    let standby = Host::standby(&site, "standby", &[]).await;
    let vgroup = column(&production.client, "SELECT vgroup_id FROM information_schema.ins_vgroups WHERE db_name = 'd'")
        .await
        .remove(0);
    production
        .run(&format!(
            "ALTER DATABASE d COLD_STORAGE '$/store' COLD_AFTER 0; OFFLOAD DATABASE d; {BACKUP}; SPLIT VGROUP {vgroup}"
        ))
        .await;
    production.await_transactions().await;
    production.insert(2).await;
    wait_for(&standby.client, "SELECT count(*) FROM information_schema.ins_vgroups WHERE db_name = 'd'", 2).await;
    standby.await_values("1 2").await;
    assert_eq!(query_lines(&standby.client, STATUS).await, [""; 0]);
}

#[tokio::test]
async fn whole_standby_stays_whole_after_a_rename() {
    let site = Site::new();
    let production = Host::production(&site, ARCHIVE).await;
    let standby = Host::standby(&site, "standby", &[]).await;
    production
        .run("ALTER DATABASE d COLD_STORAGE '$/store' COLD_AFTER 0; OFFLOAD DATABASE d; ALTER DATABASE d RENAME TO e")
        .await;
    wait_until("the standby has the new name", async || {
        standby.client.batch_execute("SELECT v FROM e.t").await.is_ok()
    })
    .await;
    assert_eq!(query_lines(&standby.client, STATUS).await, [""; 0]);
}

#[tokio::test]
async fn lost_object_stops_neither_writes_nor_backups() {
    let site = Site::new();
    let host = start_offloaded(&site, &[]).await;
    host.run(&format!("{REMOTE}; BACKUP CLUSTER TO '$/earlier'")).await;
    std::fs::remove_file(&list_files(&site.path("store/cold/run"))[1]).unwrap();
    host.stop().await;
    let _ = std::fs::remove_dir_all(site.path("production/cold-cache"));
    let host = Host::start(&site, "production", &[]).await;
    // This runs the hourly audit.
    assert_eq!(host.fail("DROP DATABASE d").await, "55000");
    run_on_both(&host.client, "INSERT INTO $db.t0 VALUES ('2021-01-01', 0, '')").await;
    assert!(host.read_notices("BACKUP CLUSTER TO '$/backups'").contains("lacks 120 rows"));
    assert!(host.read_notices("SHOW BACKUPS FROM '$/backups'").contains("partial"));
    assert!(!host.read_notices("BACKUP CLUSTER TO '$/earlier'").contains("lacks"));
    host.await_alert("|partial|").await;
    assert_eq!(host.fail("RESTORE DATABASE d FROM '$/backups' AS e").await, "XX001");
    host.run("RESTORE DATABASE twin FROM '$/backups' AS e").await;
    for database in ["d", "twin"] {
        let delete = format!("DELETE FROM {database}.m WHERE ts < '2020-02-01'");
        assert_eq!(host.client.execute(&delete, &[]).await.unwrap(), 600);
    }
    assert_equals_twin(&host.client, "d").await;
    host.await_transactions().await;
    host.run("OFFLOAD DATABASE d").await;
    wait_until("the alert ends", async || !host.read_notices("SHOW ALERTS").contains("partial")).await;
}

#[tokio::test]
async fn partial_backups_replace_only_each_other() {
    let site = Site::new();
    let host = Host::production(
        &site,
        "BACKUP DATABASE d TO '$/backups'; ALTER DATABASE d COLD_STORAGE '$/store' COLD_AFTER 0; OFFLOAD DATABASE d",
    )
    .await;
    std::fs::remove_dir_all(site.path("store/cold/run")).unwrap();
    host.run(&"BACKUP DATABASE d TO '$/backups';".repeat(2)).await;
    let mut backups = list_files(&site.path("backups/backup"));
    assert_cli(&host.server, &format!("backup delete {}/backups --keep 1", host.url), 0, "deleted");
    backups.remove(1);
    assert_eq!(list_files(&site.path("backups/backup")), backups);
}

#[tokio::test]
async fn restore_skips_a_flipped_bit() {
    let site = Site::new();
    let host = start_offloaded(&site, &[]).await;
    host.run("BACKUP DATABASE d TO '$/backups'").await;
    corrupt_largest_file(&site.path("backups/cold/run"));
    for (name, option) in [("e", ""), ("f", ", COLD = 'download'")] {
        host.run(&format!("RESTORE DATABASE d FROM '$/backups' AS {name} WITH (DAMAGED = 'skip'{option})")).await;
        assert_eq!(column(&host.client, &format!("SELECT count(DISTINCT v) FROM {name}.m")).await, ["480"]);
    }
}

#[tokio::test]
async fn database_follows_its_objects_to_another_url() {
    let site = Site::new();
    start_offloaded(&site, &[]).await.stop().await;
    std::fs::rename(site.path("store"), site.path("moved")).unwrap();
    let objects = list_files(&site.path("moved/cold/run"));
    let host = Host::start(&site, "production", &["cold_delete_delay=0"]).await;
    host.await_alert("cannot collect garbage").await;
    host.run("ALTER DATABASE d COLD_STORAGE '$/moved'; OFFLOAD DATABASE d; TRIM DATABASE d").await;
    assert_equals_twin(&host.client, "d").await;
    assert_eq!(query_lines(&host.client, STATUS).await, ["idle|f|t"]);
    assert_eq!(list_files(&site.path("moved/cold/run")), objects);
}

#[tokio::test]
async fn objects_without_a_root_are_kept() {
    let site = Site::new();
    let host = start_offloaded(&site, &["cold_delete_delay=0"]).await;
    host.run("ALTER DATABASE twin COLD_STORAGE '$/store'; OFFLOAD DATABASE twin; TRIM DATABASE twin").await;
    let objects = list_files(&site.path("store/cold/run"));
    std::fs::remove_dir_all(site.path("store/cold/root")).unwrap();
    host.run("TRIM DATABASE d").await;
    assert_eq!(list_files(&site.path("store/cold/run")), objects);
}

#[tokio::test]
async fn root_with_an_old_key_is_forgotten() {
    let site = Site::new();
    let key = site.write_key();
    let host = start_offloaded(&site, &[&key]).await;
    host.run("ALTER DATABASE d COLD_STORAGE ''").await;
    host.stop().await;
    std::fs::write(site.path("key"), [8; 32]).unwrap();
    let host = Host::start(&site, "production", &[&key]).await;
    host.run("ALTER DATABASE d COLD_STORAGE '$/new'; OFFLOAD DATABASE d; TRIM DATABASE d").await;
    assert_eq!(query_lines(&host.client, STATUS).await, ["idle|f|t"]);
}

#[tokio::test]
async fn backup_with_a_flipped_bit_replaces_no_whole_one() {
    let site = Site::new();
    let offload =
        format!("{BACKUP}; ALTER DATABASE d COLD_STORAGE '$/store' COLD_AFTER 0; OFFLOAD DATABASE d; {BACKUP}");
    Host::production(&site, &offload).await.stop().await;
    corrupt_largest_file(&site.path("store/cold/run"));
    let _ = std::fs::remove_dir_all(site.path("production/cold-cache"));
    let host = Host::start(&site, "production", &[]).await;
    assert_cli(&host.server, &format!("backup delete {} --keep 1", site.url()), 1, "Nothing was deleted");
    assert_eq!(host.fail(VALUES).await, "XX001");
    assert!(host.read_notices(BACKUP).contains("lacks 1 rows"));
}

#[tokio::test]
async fn takeover_goes_on_with_a_lost_run() {
    let site = Site::new();
    start_offloaded(&site, &[]).await.run(REMOTE).await;
    std::fs::remove_file(&list_files(&site.path("store/cold/run"))[1]).unwrap();
    let heir = Host::start(&site, "heir", &["recover_from=$/store"]).await;
    heir.run("INSERT INTO d.t0 VALUES (now, 0, '')").await;
    assert_eq!(heir.fail("TABLE d.m").await, "XX001");
}
