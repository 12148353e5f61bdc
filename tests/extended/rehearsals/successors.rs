//! Promotions, takeovers and restores, rehearsed and real.

use super::*;

#[tokio::test]
async fn rehearsed_promotion_is_not_followed_until_it_claims_the_store() {
    let site = Site::new();
    let production = Host::production(&site, ARCHIVE).await;
    let rehearsal = Host::standby(&site, "rehearsal", &["promotion_fences=0"]).await;
    rehearsal.run("PROMOTE STANDBY").await;
    rehearsal.insert(9).await;
    production.insert(2).await;
    Host::standby(&site, "standby", &[]).await.await_values("1 2").await;
    rehearsal.await_alert(CLAIM).await;
    production.run("BACKUP CLUSTER TO '$/backups'").await;
    assert_eq!(rehearsal.fail("BACKUP CLUSTER TO '$/backups'").await, "55006");
    rehearsal.run(&format!("{CLAIM}; {BACKUP}")).await;
    production.await_alert("|fenced|").await;
    assert_restored(&site, "store", "1 9").await;
}

#[tokio::test]
async fn takeover_of_a_copied_store_leaves_the_other_stores_alone() {
    let site = Site::new();
    let protection = format!(
        "CREATE BACKUP SCHEDULE s FOR CLUSTER TO '$/backups' EVERY 1d; {REMOTE} COLD_STORAGE '$/store' COLD_AFTER 0; \
         OFFLOAD DATABASE d"
    );
    let production = Host::production(&site, &protection).await;
    wait_until("the schedule is saved", async || {
        list_files(&site.path("store/policies")).iter().any(|name| !name.contains("unfinished"))
    })
    .await;
    production.stop().await;
    copy_folder(&site, "store", "mirror");
    let production = Host::start(&site, "production", &[]).await;
    let rehearsal = Host::start(&site, "rehearsal", &["recover_from=$/mirror"]).await;
    rehearsal.insert(9).await;
    production.insert(2).await;
    production.run("OFFLOAD DATABASE d; BACKUP CLUSTER TO '$/backups'").await;
    wait_for_row(&rehearsal.client, "SHOW BACKUP SCHEDULES", "it is a rehearsal").await;
    rehearsal.stop().await;
    Host::start(&site, "again", &["recover_from=$/mirror"]).await.await_alert("it is a rehearsal").await;
    assert_restored(&site, "backups", "1 2").await;
}

#[tokio::test]
async fn takeover_follows_a_promotion() {
    let site = Site::new();
    Host::production(&site, REMOTE).await.server.kill();
    let standby = Host::standby(&site, "standby", &[]).await;
    standby.run("PROMOTE STANDBY").await;
    let mut refused = Server::spawn(&site.path("heir"), &configure(&site, &["recover_from=$/store"]));
    assert!(!refused.wait().await.success() && refused.log().contains("a promoted standby"));
    standby.run(REMOTE).await;
    standby.insert(2).await;
    Host::start(&site, "heir", &["recover_from=$/store"]).await.await_values("1 2").await;
}

#[tokio::test]
async fn fenced_primary_completes_no_backup() {
    let site = Site::new();
    Host::production(&site, ARCHIVE).await.stop().await;
    let mut slow = Host::start(&site, "production", &["backup_bytes_per_second=1"]).await;
    let observer = slow.server.connect("d").await;
    tokio::select! {
        () = slow.run("BACKUP CLUSTER TO '$/store' WITH (FULL)") => panic!("the backup is not slow"),
        () = wait_for(&observer, "SELECT count(*) FROM information_schema.ins_transactions", 1) => {}
    }
    slow.server.kill();
    let standby = Host::standby(&site, "standby", &[]).await;
    standby.run("PROMOTE STANDBY").await;
    standby.insert(2).await;
    standby.run(BACKUP).await;
    Host::start(&site, "production", &[]).await.await_transactions().await;
    assert_restored(&site, "store", "1 2").await;
}

#[tokio::test]
async fn restore_asks_which_of_two_running_clusters_is_meant() {
    let site = Site::new();
    Host::production(&site, ARCHIVE).await.stop().await;
    Host::start(&site, "test", &[])
        .await
        .run(&format!("RESTORE CLUSTER FROM '$/store'; DELETE FROM d.t; {BACKUP}"))
        .await;
    let production = Host::start(&site, "production", &[]).await;
    assert_eq!(Host::start(&site, "new", &[]).await.fail("RESTORE CLUSTER FROM '$/store'").await, "55000");
    production.run(BACKUP).await;
    assert_restored(&site, "store", "1").await;
}

#[tokio::test]
async fn second_standby_notices_a_promotion() {
    let site = Site::new();
    let _production = Host::production(&site, ARCHIVE).await;
    let second = Host::standby(&site, "second", &[]).await;
    Host::start(&site, "first", &[]).await.run("RESTORE CLUSTER FROM '$/store' FOLLOW; PROMOTE STANDBY").await;
    assert_eq!(second.fail("PROMOTE STANDBY").await, "55000");
}
