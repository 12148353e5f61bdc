//! Tests cold storage on single servers: changes of cold rows, a failing store, restores and garbage collection.

use tests::fixtures::cold::{
    STATUS, assert_equals_twin, count_bytes, create_history, read_history, release_history, run_on_both,
};
use tests::fixtures::http::metric;
use tests::fixtures::site::{Site, assert_cli, corrupt_largest_file};
use tests::fixtures::statements::{notices, query_lines, run, run_each, wait_for_row};
use tests::{Server, sqlstate, wait_for, wait_until};
use tokio_postgres::Client;

/// Starts a server with an empty cache, which deletes garbage without a delay.
async fn start(site: &Site, name: &str) -> (Server, Client) {
    let _ = std::fs::remove_dir_all(site.path(name).join("cold-cache"));
    let server = site.start(name, &["cold_delete_delay=0"]).await;
    let client = server.connect("postgres").await;
    (server, client)
}

async fn start_with_history() -> (Site, Server, Client) {
    let site = Site::new();
    let (server, client) = start(&site, "first").await;
    create_history(&client, &site.url(), "VGROUPS 1").await;
    (site, server, client)
}

#[tokio::test]
async fn cold_rows_change_like_local_ones_and_can_be_recalled() {
    let (site, mut server, client) = start_with_history().await;
    for change in [
        "INSERT INTO $db.t1 VALUES ('2020-01-02 00:00:01', -1, 'late'); \
         INSERT INTO $db.t0 (ts, v) VALUES ('2020-01-01', -2)",
        "UPDATE $db.m SET v = NULL WHERE v > 590; DELETE FROM $db.m \
         WHERE ts BETWEEN '2020-01-02 12:00' AND '2020-01-04'",
        "DROP TABLE $db.t2; ALTER STABLE $db.m DROP COLUMN note; ALTER STABLE $db.m ADD COLUMN note INT",
    ] {
        run_on_both(&client, change).await;
        assert_equals_twin(&client, "d").await;
        run_each(&client, "OFFLOAD DATABASE d; TRIM DATABASE d").await;
        assert_equals_twin(&client, "d").await;
    }
    server.kill();
    let (server, client) = start(&site, "first").await;
    assert_equals_twin(&client, "d").await;
    let requests = metric(&server, "marigraph_cold_read_requests_total");
    assert_equals_twin(&client, "d").await;
    assert!(requests > 0.0 && metric(&server, "marigraph_cold_read_requests_total") == requests);

    run(&client, "ALTER DATABASE d COLD_STORAGE ''").await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_cold_storage", 0).await;
    assert_eq!(count_bytes(&site.path("store/cold")), 0);
    assert_equals_twin(&client, "d").await;
}

#[tokio::test]
async fn absent_or_damaged_store_fails_only_reads_of_cold_rows() {
    let (site, mut server, _) = start_with_history().await;
    server.kill();
    std::fs::rename(site.path("store"), site.path("away")).unwrap();
    let (mut server, client) = start(&site, "first").await;
    run(&client, "INSERT INTO d.t1 VALUES (now, 7, 'new') ('2020-01-01 00:00:01', 8, 'late')").await;
    assert_eq!(query_lines(&client, "SELECT v FROM d.m WHERE ts > now - 1d").await, ["7"]);
    for statement in ["SELECT * FROM d.m", "SELECT count(*) FROM d.t1", "OFFLOAD DATABASE d"] {
        assert_eq!(sqlstate(&client, statement).await, "58030", "{statement}");
    }
    wait_for_row(&client, STATUS, "failing").await;

    server.kill();
    let _ = std::fs::remove_dir_all(site.path("store"));
    std::fs::rename(site.path("away"), site.path("store")).unwrap();
    let (mut server, client) = start(&site, "first").await;
    assert_eq!(query_lines(&client, "SELECT * FROM d.m").await.len(), 602);
    server.kill();
    corrupt_largest_file(&site.path("store/cold/run"));
    let (_server, client) = start(&site, "first").await;
    assert_eq!(sqlstate(&client, "SELECT * FROM d.m").await, "XX001");
    wait_for_row(&client, "SHOW ALERTS", "the cold storage of \"d\" is failing").await;
}

#[tokio::test]
async fn objects_stay_while_a_backup_or_a_restored_copy_needs_them() {
    let (site, server, client) = start_with_history().await;
    let url = site.url();
    let runs = site.path("store/cold/run");
    let bytes = count_bytes(&runs);
    assert!(notices(&server, &format!("BACKUP DATABASE d TO '{url}'")).contains("no second copy"));
    release_history(&client, "d").await;
    assert_cli(&server, &format!("backup verify {url} --read"), 0, "missing or damaged: 0");

    let (_second, other) = start(&site, "second").await;
    run(&other, &format!("RESTORE DATABASE d FROM '{url}'")).await;
    assert_eq!(query_lines(&other, STATUS).await, ["idle|f|t"]);
    run(&client, &format!("BACKUP DATABASE d TO '{url}'")).await;
    assert_cli(&server, &format!("backup delete {url} --keep 1"), 0, "");
    run(&client, "TRIM DATABASE d").await;
    assert_eq!(count_bytes(&runs), bytes);
    assert_eq!(read_history(&other, "d").await, read_history(&client, "twin").await);

    run(&other, "DROP DATABASE d").await;
    wait_until("the objects are deleted", async || count_bytes(&runs) == 0).await;
}

#[tokio::test]
async fn backup_in_another_store_is_a_whole_copy() {
    let (site, _server, client) = start_with_history().await;
    let url = format!("{}/other", site.url());
    run_each(&client, &format!("BACKUP DATABASE d TO '{url}'; DROP DATABASE d")).await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_cold_storage", 0).await;
    run(&client, &format!("RESTORE DATABASE d FROM '{url}' WITH (COLD = 'download')")).await;
    run_each(&client, &format!("DROP TABLE d.t1; RESTORE TABLE d.t1 FROM '{url}'")).await;
    std::fs::remove_dir_all(site.path("store/other")).unwrap();
    assert_eq!(query_lines(&client, STATUS).await, [""; 0]);
    assert_equals_twin(&client, "d").await;
}

#[tokio::test]
async fn copied_data_directory_deletes_nothing_of_the_original() {
    let (site, mut server, client) = start_with_history().await;
    run(&client, "TRIM DATABASE d").await;
    server.stop().await;
    let copied = std::process::Command::new("cp").arg("-r").args([site.path("first"), site.path("copy")]).status();
    assert!(copied.unwrap().success());
    let (copy, client) = start(&site, "copy").await;
    release_history(&client, "d").await;
    copy.wait_for_log("the data directory was copied").await;

    let (mut server, client) = start(&site, "first").await;
    assert_equals_twin(&client, "d").await;
    server.kill();
    assert_cli(&copy, &format!("backup release {}", site.url()), 0, "in use");
}

#[tokio::test]
async fn only_superusers_configure_it_and_bad_options_change_nothing() {
    let site = Site::new();
    let (_server, client) = start(&site, "first").await;
    for (options, state) in [("COLD_AFTER 1d", "22023"), ("COLD_STORAGE 'ftp://x'", "0A000")] {
        assert_eq!(sqlstate(&client, &format!("CREATE DATABASE d {options}")).await, state, "{options}");
    }
    run_each(&client, "CREATE USER owner CREATEDB; SET ROLE owner; CREATE DATABASE d VGROUPS 1").await;
    let enable = format!("ALTER DATABASE d COLD_STORAGE '{}' SS_KEEPLOCAL 2d", site.url());
    assert_eq!(sqlstate(&client, &enable).await, "42501");
    run(&client, "RESET ROLE").await;
    assert_eq!(sqlstate(&client, "OFFLOAD DATABASE d").await, "55000");
    run_each(&client, &format!("{enable}; SSMIGRATE DATABASE d")).await;
    wait_for_row(&client, "SHOW COLD STORAGE", "|2880|idle|").await;
}
