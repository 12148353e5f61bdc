//! Tests an object store of backups through operational accidents: it is unmounted or emptied, its key is missing, an
//! older data directory is put back, and old backups are deleted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use tests::fixtures::site::{Site, assert_cli, copy_directory};
use tests::fixtures::statements::{now, query_lines, run, wait_for_row};
use tests::{Options, Server, column, free_port, sqlstate, wait_for, wait_until};
use tokio_postgres::Client;

const TRANSACTIONS: &str = "SELECT count(*) FROM information_schema.ins_transactions";
const BACKUP: &str = "BACKUP DATABASE d TO ''";

/// Writes the rows `first` to `last` to the table `d.t`.
pub(crate) async fn write_rows(client: &Client, first: u32, last: u32) {
    run(client, "CREATE TABLE IF NOT EXISTS d.t (ts TIMESTAMP, v INT) WITH (kind = 'series')").await;
    let rows =
        format!("SELECT '2024-01-01'::timestamptz + g * interval '1 s', g FROM generate_series({first}, {last}) g");
    run(client, &format!("INSERT INTO d.t {rows}")).await;
}

/// Restores `d` as `e` with these clauses, and returns its number of rows.
async fn restored_rows(client: &Client, clauses: &str) -> String {
    run(client, &format!("DROP DATABASE IF EXISTS e; RESTORE DATABASE d FROM '' AS e {clauses}")).await;
    column(client, "SELECT count(*) FROM e.t").await.remove(0)
}

async fn start_server(site: &Site, settings: &[&str]) -> (Server, Client) {
    let server = site.start("one", settings).await;
    let client = server.connect("postgres").await;
    (server, client)
}

/// Starts a server with ten rows in `d`. In `options`, `URL` stands for the object store.
async fn start_with_rows(site: &Site, settings: &[&str], options: &str) -> (Server, Client) {
    let (server, client) = start_server(site, settings).await;
    run(&client, &format!("CREATE DATABASE d VGROUPS 1 {}", options.replace("URL", &site.url()))).await;
    wait_for(&client, TRANSACTIONS, 0).await;
    write_rows(&client, 1, 10).await;
    (server, client)
}

const ARCHIVE_OPTIONS: &str = "WAL_ARCHIVE 'URL' ARCHIVE_INTERVAL 1";

async fn set_archive_again(site: &Site, client: &Client) {
    run(client, &format!("ALTER DATABASE d WAL_ARCHIVE ''; ALTER DATABASE d WAL_ARCHIVE '{}'", site.url())).await;
    wait_for_row(client, "SHOW WAL ARCHIVE", "|archiving|").await;
}

/// Returns all files under a directory.
fn list_files(folder: &Path) -> BTreeSet<PathBuf> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { list_files(&path) } else { [path].into() }).collect()
}

fn rename(site: &Site, from: &str, to: &str) {
    std::fs::rename(site.path(from), site.path(to)).expect("it is renamed");
}

#[tokio::test]
async fn an_unmounted_store_fails_across_a_restart_and_leaves_no_gap() {
    let site = Site::new();
    let (server, client) = start_with_rows(&site, &[], ARCHIVE_OPTIONS).await;
    rename(&site, "store", "share");
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|failing|").await;
    write_rows(&client, 11, 20).await;
    let during = now(&client).await;
    drop(server);
    let (_server, client) = start_server(&site, &[]).await;
    write_rows(&client, 21, 30).await;
    for sql in [BACKUP, "SHOW BACKUPS", &format!("CREATE DATABASE other WAL_ARCHIVE '{}'", site.url())] {
        assert_eq!(sqlstate(&client, sql).await, "58030", "{sql}");
    }
    wait_for_row(&client, "SHOW ALERTS", "is missing or was emptied").await;
    assert_eq!(list_files(&site.path("store")), BTreeSet::new());
    rename(&site, "share", "store");
    assert_eq!(restored_rows(&client, &format!("TO TIMESTAMP '{during}'")).await, "20");
    assert_eq!(query_lines(&client, "SHOW WAL ARCHIVE").await.len(), 1, "there is no gap");
}

#[tokio::test]
async fn remote_wal_acknowledges_no_ddl_with_unmounted_store() {
    let site = Site::new();
    let (_server, client) = start_with_rows(&site, &["leader_wait_ms=3000"], "WAL_REMOTE 'URL' LINGER 0").await;
    rename(&site, "store", "share");
    let state = sqlstate(&client, "CREATE VIEW d.v AS SELECT 1").await;
    assert!(["40003", "58030"].contains(&state.as_str()), "{state}");
    assert_eq!(list_files(&site.path("store")), BTreeSet::new());
    run(&client, &format!("ALTER DATABASE d WAL_REMOTE ''; ALTER DATABASE d WAL_REMOTE '{}'", site.url())).await;
    assert_eq!(restored_rows(&client, "").await, "10");
}

#[tokio::test]
async fn an_emptied_store_is_used_again_only_on_request() {
    let site = Site::new();
    let (server, client) = start_with_rows(&site, &[], "").await;
    run(&client, BACKUP).await;
    rename(&site, "store", "first");
    assert_eq!(sqlstate(&client, BACKUP).await, "58030");
    assert_cli(&server, "backup create -d d --new-store", 0, "were new");
    set_archive_again(&site, &client).await;
    rename(&site, "store", "second");
    write_rows(&client, 11, 20).await;
    set_archive_again(&site, &client).await;
    assert_eq!(restored_rows(&client, "").await, "20");
}

#[tokio::test]
async fn nothing_is_written_to_an_encrypted_store_without_its_key() {
    let site = Site::new();
    drop(start_with_rows(&site, &[&site.write_key()], ARCHIVE_OPTIONS).await);
    let before = list_files(&site.path("store"));
    let (server, client) = start_server(&site, &[]).await;
    write_rows(&client, 11, 20).await;
    wait_for_row(&client, "SHOW ALERTS", "backup_key_file is not set").await;
    assert_eq!(sqlstate(&client, BACKUP).await, "55000");
    assert_eq!(list_files(&site.path("store")), before);
    drop(server);
    let (server, client) = start_server(&site, &[&site.write_key()]).await;
    assert_eq!(restored_rows(&client, "").await, "20");
    assert_eq!(query_lines(&client, "SHOW WAL ARCHIVE").await.len(), 1, "there is no gap");
    drop(server);
    let (_server, client) = start_server(&site, &[]).await;
    set_archive_again(&site, &client).await;
    assert_eq!(restored_rows(&client, "").await, "20");
}

#[tokio::test]
async fn latest_backup_is_chosen_after_data_directory_rollback() {
    let site = Site::new();
    let (mut server, _) = start_with_rows(&site, &[], ARCHIVE_OPTIONS).await;
    server.stop().await;
    copy_directory(&site.path("one"), &site.path("copy"));
    let (server, client) = start_server(&site, &[]).await;
    for round in 1..4 {
        write_rows(&client, round * 100, round * 100).await;
        run(&client, &format!("ALTER DATABASE d WAL_ARCHIVE '{}'; {BACKUP}", site.url())).await;
    }
    write_rows(&client, 400, 400).await;
    assert_eq!(restored_rows(&client, "").await, "14");
    drop(server);
    rename(&site, "one", "discarded");
    rename(&site, "copy", "one");

    // The WAL archived after the copy belongs to another history, and is not replayed on top of this backup.
    let (server, client) = start_server(&site, &[]).await;
    write_rows(&client, 11, 50).await;
    assert_eq!(sqlstate(&client, BACKUP).await, "55006");
    run(&client, "ALTER CLUSTER CLAIM STORE").await;
    run(&client, BACKUP).await;
    assert_eq!(restored_rows(&client, "").await, "50");
    set_archive_again(&site, &client).await;
    assert_cli(&server, &format!("backup delete {} --keep 1", site.url()), 0, "deleted");
    write_rows(&client, 51, 60).await;
    assert_eq!(restored_rows(&client, "").await, "60");
}

#[tokio::test]
async fn dropped_database_stays_restorable_after_name_reuse() {
    let site = Site::new();
    let (server, client) = start_with_rows(&site, &[], ARCHIVE_OPTIONS).await;
    let before = now(&client).await;
    run(&client, &format!("DROP DATABASE d; CREATE DATABASE d VGROUPS 1 WAL_ARCHIVE '{}'", site.url())).await;
    wait_for(&client, TRANSACTIONS, 0).await;
    assert_cli(&server, &format!("backup delete {} --keep 1", site.url()), 0, "0.0 MB were freed");
    assert_eq!(restored_rows(&client, &format!("TO TIMESTAMP '{before}'")).await, "10");
    wait_for_row(&client, "SHOW BACKUPS", "|complete|d").await;
    assert_cli(&server, &format!("backup list {}", site.url()), 0, "d (dropped: d)");
}

#[tokio::test]
async fn backup_retained_for_one_database_retains_no_wal_of_another() {
    let site = Site::new();
    let (server, client) = start_with_rows(&site, &[], ARCHIVE_OPTIONS).await;
    run(&client, "CREATE DATABASE scratch VGROUPS 1; BACKUP CLUSTER TO ''; DROP DATABASE scratch").await;
    let cut = format!("ALTER DATABASE d WAL_ARCHIVE '{}'", site.url());
    let mut entries = BTreeSet::new();
    for first in [11, 21] {
        entries = list_files(&site.path("store/log"));
        write_rows(&client, first, first + 9).await;
        run(&client, &cut).await;
    }
    entries.retain(|path| path.to_string_lossy().contains("/entries/"));
    let between = now(&client).await;
    run(&client, &format!("{cut}; BACKUP CLUSTER TO ''")).await;
    let delete = format!("backup delete {} --keep 1", site.url());
    let ids = column(&client, "SHOW BACKUPS").await;
    assert_cli(&server, &format!("{delete} --dry-run"), 0, &format!("would delete {}\n", ids[0]));
    assert!(entries.iter().all(|path| path.exists()) && column(&client, "SHOW BACKUPS").await == ids);
    assert_cli(&server, &delete, 0, &format!("deleted {}\n", ids[0]));
    assert!(!entries.is_empty() && entries.iter().all(|path| !path.exists()), "{entries:?}");
    assert_cli(&server, &format!("backup verify {} --read", site.url()), 0, "damaged: 0");
    assert_eq!(sqlstate(&client, &format!("RESTORE DATABASE d FROM '' AS e TO TIMESTAMP '{between}'")).await, "22023");
    run(&client, "RESTORE DATABASE scratch FROM ''").await;
}

#[tokio::test]
async fn missing_archive_tail_is_reported_as_damage() {
    let site = Site::new();
    let (server, client) = start_with_rows(&site, &[], ARCHIVE_OPTIONS).await;
    run(&client, &format!("ALTER DATABASE d WAL_ARCHIVE '{}'", site.url())).await;
    let log = site.path("store/log");
    let idle = std::fs::read_dir(&log).expect("listed").flatten().next().expect("a timeline").path().join("idle");
    let _ = std::fs::remove_file(&idle);
    wait_until("the archive is idle", async || idle.exists()).await;
    drop(server);
    let server = site.start("two", &[]).await;
    let last = list_files(&log).into_iter().rfind(|path| path.to_string_lossy().contains("/cut/")).expect("a cut");
    for lose in [&|| std::fs::remove_file(&last), &|| std::fs::remove_dir_all(&log)] as [&dyn Fn() -> _; 2] {
        lose().expect("it is removed");
        assert_cli(&server, &format!("backup verify {}", site.url()), 1, "is missing");
        assert_cli(&server, "backup restore -d d", 1, "is missing");
    }
}

#[tokio::test]
async fn the_command_line_reads_a_time_without_offset_as_utc() {
    let site = Site::new();
    let (server, client) = start_with_rows(&site, &[], ARCHIVE_OPTIONS).await;
    run(&client, "SET TimeZone = 'UTC'; ALTER USER root SET timezone = 'Asia/Tokyo'").await;
    let time = now(&client).await.replace(' ', "T").replace("+00", "");
    write_rows(&client, 11, 20).await;
    assert_cli(&server, &format!("backup restore -d d --as e --time {time}"), 0, "as of");
    assert_eq!(column(&client, "SELECT count(*) FROM e.t").await, ["10"]);
}

#[tokio::test]
async fn new_child_tables_are_uploaded_incrementally() {
    let site = Site::new();
    let (_server, client) = start_with_rows(&site, &[], "").await;
    run(&client, "CREATE STABLE d.m (ts TIMESTAMP, v INT) TAGS (place VARCHAR(200))").await;
    let table = |number: u32| format!("d.c{number} USING d.m TAGS ('{number:0>200}') VALUES (1700000000000, 1) ");
    for numbers in [0..10_000, 10_000..10_004] {
        run(&client, &format!("INSERT INTO {}", numbers.map(table).collect::<String>())).await;
        run(&client, BACKUP).await;
    }
    let last = query_lines(&client, "SHOW BACKUPS").await.remove(1);
    let sizes: Vec<u64> = last.split('|').skip(4).take(2).map(|bytes| bytes.parse().expect("a number")).collect();
    assert!(sizes[1] < sizes[0] / 3, "{last}");
    run(&client, "RESTORE DATABASE d FROM '' AS e").await;
    assert_eq!(column(&client, "SELECT count(DISTINCT place) FROM e.m").await, ["10004"]);
}

#[tokio::test]
async fn non_leader_dnode_reports_missing_key() {
    let site = Site::new();
    let first = free_port();
    let options = Options::default().set(&format!("backup_dir={}", site.path("store").display()));
    let one = Server::start(&site.path("one"), &options.clone().set(&site.write_key()).dnode(first, None)).await;
    let client = one.connect("postgres").await;
    run(&client, &format!("CREATE DATABASE d VGROUPS 1 WAL_ARCHIVE '{}'", site.url())).await;
    let options = options.dnode(free_port(), Some(first));
    let mut two = Server::start(&site.path("two"), &options).await;
    wait_for_row(&client, "SHOW ALERTS", "dnode 2 cannot use an object store").await;
    two.stop().await;
    let _two = Server::start(&site.path("two"), &options.set(&site.write_key())).await;
    wait_for(
        &client,
        "SELECT count(*) FROM information_schema.ins_alerts WHERE message LIKE '%cannot use an object store%'",
        0,
    )
    .await;
}

#[tokio::test]
async fn failing_archive_reports_current_error() {
    let site = Site::new();
    let (_server, client) = start_server(&site, &[]).await;
    run(&client, &format!("CREATE DATABASE d VGROUPS 1 WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 1", site.url())).await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    std::fs::rename(site.path("store"), site.path("away")).expect("the store can be moved");
    write_rows(&client, 1, 1).await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "is missing or was emptied").await;
    std::fs::write(site.path("store"), "").expect("a file can take its place");
    wait_for_row(&client, "SHOW WAL ARCHIVE", "Not a directory").await;
}
