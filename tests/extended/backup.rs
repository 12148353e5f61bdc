//! Tests backup and restore. Databases are backed up during writes and restored exactly: next to the original, in
//! another cluster, to a point in time, or on a standby. Corruption in the object store is reported, and the rest can
//! still be restored.

use tests::fixtures::sample::{create_filled_database, dump_database, insert_rows};
use tests::fixtures::site::{Site, assert_cli, copy_directory, corrupt_largest_file};
use tests::fixtures::statements::{now, query_lines, run, wait_for_row};
use tests::{column, root, sqlstate, wait_for, wait_until};
use tokio_postgres::Client;

const TRANSACTION_COUNT: &str = "SELECT count(*) FROM information_schema.ins_transactions";

#[tokio::test]
async fn restored_database_matches_backup() {
    let site = Site::new();
    let server = site.start("one", &[&site.write_key(), "backup_age_max=1"]).await;
    let client = create_filled_database(&server).await;
    let saved = dump_database(&client).await;
    assert!(saved.len() > 4_000, "{}", saved.len());
    wait_for_row(&client, "SHOW ALERTS", "database \"d\" has had no backup").await;
    assert_cli(&server, "backup create -d d", 0, "were new");
    run(&client, "DELETE FROM m; DROP TABLE normal; CREATE USER u PASSWORD 'secret-1'").await;
    assert_cli(&server, "backup restore -d d --as D\"2 --keep-days 40000", 0, "as of");
    let beside = server.connect("D\"2").await;
    assert_eq!(dump_database(&beside).await, saved);
    assert_eq!(column(&client, "SELECT count(*) FROM m").await, ["0"], "the old one is as it was");
    insert_rows(&beside, 600).await;
    assert_eq!(
        column(&beside, "SELECT count(*) FROM plain WHERE id > 1000").await,
        ["500"],
        "no number is given twice"
    );
    let later = dump_database(&beside).await;
    run(&client, "BACKUP CLUSTER TO ''").await;
    let first = column(&client, "SHOW BACKUPS").await.remove(0);
    assert_cli(&server, &format!("backup verify {}", site.url()), 2, "is encrypted with key");
    drop(server);

    let server = site.start("two", &[&site.write_key()]).await;
    let client = server.connect("postgres").await;
    run(&client, &format!("RESTORE DATABASE d FROM '' WITH (BACKUP = '{first}', KEEP = 40000d, REPLICA = 1)")).await;
    assert_eq!(dump_database(&server.connect("d").await).await, saved);
    assert_eq!(sqlstate(&client, "RESTORE CLUSTER FROM ''").await, "42P04", "d is there");
    run(&client, "DROP DATABASE d; RESTORE CLUSTER FROM ''").await;
    assert_eq!(column(&client, "SHOW USERS").await, ["root", "u"]);
    drop(server);
    let server = site.start("two", &[]).await;
    let beside = server.connect("D\"2").await;
    assert_eq!(dump_database(&beside).await, later, "after kill -9");
    run(&beside, "COMPACT DATABASE \"D\"\"2\"").await;
    assert_eq!(dump_database(&beside).await, later, "after merges");
    assert_eq!(sqlstate(&beside, "RESTORE DATABASE d FROM '' AS e").await, "55000", "without the key");
}

#[tokio::test]
async fn failed_backup_or_restore_is_reported_and_cleaned_up() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = create_filled_database(&server).await;
    run(&client, "BACKUP DATABASE d TO ''; CREATE USER u CREATEDB").await;
    for (sql, expected) in [
        ("BACKUP DATABASE nosuch TO ''", "3D000"),
        (&format!("BACKUP DATABASE d TO '{}-other'", site.url()), "42501"),
        ("BACKUP DATABASE d TO 'somewhere'", "0A000"),
        ("CREATE DATABASE e WAL_ARCHIVE 'somewhere'", "0A000"),
        ("CREATE DATABASE e ARCHIVE_INTERVAL 5", "22023"),
        ("RESTORE DATABASE e FROM ''", "42704"),
        ("RESTORE DATABASE d FROM ''", "42P04"),
        ("RESTORE DATABASE d FROM '' AS e TO TIMESTAMP '2001-01-01'", "42704"),
        ("RESTORE DATABASE d FROM '' AS e TO TIMESTAMP '2201-01-01'", "22023"),
        ("RESTORE DATABASE d FROM '' AS e WITH (DAMAGED = 'keep')", "22023"),
        ("RESTORE DATABASE d FROM '' AS e WITH (REPLICA = 3)", "53400"),
        ("RESTORE DATABASE d FROM '' FOLLOW", "22023"),
        ("RESTORE CLUSTER FROM '' FOLLOW", "55000"),
        ("PROMOTE STANDBY", "55000"),
    ] {
        assert_eq!(sqlstate(&client, sql).await, expected, "{sql}");
    }
    let other = server.connect("d user=u").await;
    for sql in [
        "BACKUP CLUSTER TO ''",
        "RESTORE CLUSTER FROM ''",
        "SHOW BACKUPS",
        "SHOW WAL ARCHIVE",
        "PROMOTE STANDBY",
        "CREATE DATABASE e WAL_ARCHIVE 'x'",
    ] {
        assert_eq!(sqlstate(&other, sql).await, "42501", "{sql}");
    }
    corrupt_largest_file(&site.path("store/piece"));
    assert_cli(&server, &format!("backup list {}", site.url()), 0, "  d\n");
    assert_cli(&server, &format!("backup verify --read {}", site.url()), 1, "is damaged: ");
    assert_cli(&server, "backup restore -d d --as e", 1, "The damage affects ");
    wait_until("the files of the failed restore are removed", async || {
        let entries = std::fs::read_dir(site.path("one/vnode")).expect("listed");
        entries.filter(|entry| !format!("{entry:?}").contains("incoming")).count() <= 4
    })
    .await;
    assert_cli(&server, "backup restore -d d --as e --skip-damaged", 0, "skipped damaged data");
    let whole = dump_database(&client).await.len();
    let rest = dump_database(&server.connect("e").await).await.len();
    assert!(whole / 3 < rest && rest < whole, "{rest} of {whole}");
    assert_cli(&server, "backup create -d d --full", 0, "were new");
    assert_cli(&server, &format!("backup delete --keep 1 {}", site.url()), 0, "deleted ");
    assert_cli(&server, &format!("backup verify --read {}", site.url()), 0, "damaged: 0");
}

#[tokio::test]
async fn skipping_damaged_rows_also_skips_their_updates() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    run(&server.connect("postgres").await, "CREATE DATABASE d VGROUPS 1").await;
    let client = server.connect("d").await;
    for sql in [
        "CREATE TABLE p (id INT PRIMARY KEY, t TEXT, v INT)",
        "INSERT INTO p SELECT g, md5(g::text), 0 FROM generate_series(1, 2000) g",
        "FLUSH DATABASE d",
        "INSERT INTO p VALUES (2001, 'late', 0)",
        "UPDATE p SET v = 1 WHERE id IN (7, 2001)",
        "BACKUP DATABASE d TO ''",
    ] {
        run(&client, sql).await;
    }
    corrupt_largest_file(&site.path("store/piece"));
    run(&client, "RESTORE DATABASE d FROM '' AS e WITH (DAMAGED = 'skip')").await;
    assert_eq!(query_lines(&client, "SELECT * FROM e.p").await, ["2001|late|1"]);
}

#[tokio::test]
async fn backup_can_be_monitored_and_killed_and_survives_restart() {
    let site = Site::new();
    let server = site.start("one", &["backup_bytes_per_second=1"]).await;
    let client = create_filled_database(&server).await;
    let begin = |other: Client| tokio::spawn(async move { other.batch_execute("BACKUP CLUSTER TO ''").await });
    let first = begin(server.connect("d").await);
    wait_for(
        &client,
        &format!("{TRANSACTION_COUNT} WHERE oper = 'backup' AND bytes_done > 0 AND bytes_done < bytes"),
        1,
    )
    .await;
    insert_rows(&client, 600).await;
    run(&client, &format!("KILL TRANSACTION {}", column(&client, "SHOW TRANSACTIONS").await[0])).await;
    assert_eq!(first.await.expect("it ends").expect_err("killed").code().map(|code| code.code()), Some("57014"));
    let saved = dump_database(&client).await;
    let _second = begin(server.connect("d").await);
    wait_for(&client, TRANSACTION_COUNT, 1).await;
    drop(server);
    let server = site.start("one", &[]).await;
    let client = server.connect("d").await;
    wait_for_row(&client, "SHOW BACKUPS", "|complete").await;
    run(&client, "RESTORE DATABASE d FROM '' AS e").await;
    assert_eq!(dump_database(&server.connect("e").await).await, saved);
}

#[tokio::test]
async fn standby_follows_rejects_writes_and_can_be_promoted() {
    let site = Site::new();
    let first = site.start("one", &[&site.write_key()]).await;
    let second = site.start("two", &[&site.write_key()]).await;
    let client = create_filled_database(&first).await;
    run(&client, "ALTER DATABASE d SET my.early = 1").await;
    site.enable_archive(&client).await;
    run(&client, &format!("CREATE DATABASE short VGROUPS 1 WAL_ARCHIVE '{}'", site.url())).await;
    wait_for(&client, TRANSACTION_COUNT, 0).await;
    assert_cli(&second, "backup restore --follow", 0, "database \"d\" as of");
    let standby = second.connect("d").await;
    let flags = "SELECT pg_is_in_recovery(), current_setting('in_hot_standby'), \
        current_setting('default_transaction_read_only')";
    assert_eq!(query_lines(&standby, flags).await, ["t|on|on"]);
    for sql in
        ["INSERT INTO normal VALUES (now, 1)", "SET transaction_read_only = off; DROP TABLE normal", "SPLIT VGROUP 3"]
    {
        assert_eq!(sqlstate(&standby, sql).await, "25006", "{sql}");
    }
    run(&client, "DROP DATABASE short; CREATE USER u; SPLIT VGROUP 3").await;
    wait_for(&standby, "SELECT count(*) FROM information_schema.ins_vgroups WHERE db_name <> 'postgres'", 4).await;
    wait_for(&standby, "SELECT vgroups FROM information_schema.ins_databases WHERE name = 'd'", 4).await;
    insert_rows(&client, 600).await;
    run(&client, "ALTER TABLE normal ADD COLUMN w INT; DROP TABLE m1; CREATE TABLE last AS SELECT 1 AS one").await;
    run(&client, "ALTER USER u SET dialect = tdengine; ALTER TABLE normal TTL 9; ALTER TABLE m2 TTL 8").await;
    let expected = dump_database(&client).await;
    run(&client, "ALTER DATABASE d WAL_ARCHIVE ''").await;
    drop(first);
    assert_cli(&second, "standby promote", 0, "database \"d\" as of");
    assert_eq!(query_lines(&standby, flags).await, ["f|off|off"]);
    assert_eq!(dump_database(&standby).await, expected);
    assert_eq!(column(&standby, "SHOW USERS").await, ["root", "u"]);
    assert_eq!(
        column(&standby, "SELECT ttl FROM information_schema.ins_tables WHERE ttl > 0 ORDER BY 1").await,
        ["8", "9"]
    );
    assert_eq!(
        column(&standby, "SELECT setconfig FROM pg_db_role_setting ORDER BY setrole, setdatabase").await,
        ["{my.early=1}", "{dialect=tdengine}"]
    );
    insert_rows(&standby, 900).await;
    run(&standby, "CREATE TABLE new AS SELECT one + 1 AS two FROM last").await;
    assert_eq!(column(&standby, "SELECT * FROM new").await, ["2"]);
}

#[tokio::test]
async fn store_outage_fails_no_write_and_at_worst_leaves_gap() {
    let site = Site::new();
    let server = site.start("one", &["archive_log_bytes=1"]).await;
    let client = create_filled_database(&server).await;
    site.enable_archive(&client).await;
    // Replace the object store's directory by a file.
    drop(server);
    std::fs::rename(site.path("store"), site.path("away"))
        .and_then(|()| std::fs::write(site.path("store"), ""))
        .expect("moved");
    let server = site.start("one", &["archive_log_bytes=1"]).await;
    let client = server.connect("d").await;
    insert_rows(&client, 600).await;
    let lost = now(&client).await;
    wait_for_row(&client, "SHOW ALERTS", "the WAL archive of \"d\" is failing").await;
    assert_eq!(sqlstate(&client, "DROP DATABASE d").await, "55000");
    wait_until("the WAL reaches its retention limit", async || {
        run(&client, "FLUSH DATABASE d").await;
        server.log().contains("WAL retention limit reached")
    })
    .await;
    drop(server);
    std::fs::remove_file(site.path("store"))
        .and_then(|()| std::fs::rename(site.path("away"), site.path("store")))
        .expect("moved");
    let server = site.start("one", &[]).await;
    let client = server.connect("d").await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "was purged before it was archived").await;
    wait_for_row(&client, "SHOW WAL ARCHIVE", "|archiving|").await;
    assert_eq!(sqlstate(&client, &format!("RESTORE DATABASE d FROM '' AS e TO TIMESTAMP '{lost}'")).await, "22023");
    insert_rows(&client, 900).await;
    run(&client, "RESTORE DATABASE d FROM '' AS e").await;
    assert_eq!(dump_database(&server.connect("e").await).await, dump_database(&client).await);
    corrupt_largest_file(&site.path("store/log"));
    assert_cli(&server, "backup restore -d d --as f", 1, "The damage affects the writes to vgroup");
    assert_cli(&server, "backup restore -d d --as f --skip-damaged", 0, "object store: the writes to vgroup");
}

#[tokio::test]
async fn cloned_cluster_is_fenced_from_archive() {
    let site = Site::new();
    let endpoint = site.share_endpoint();
    let mut server = site.start("one", &[&endpoint]).await;
    site.enable_archive(&create_filled_database(&server).await).await;
    server.stop().await;
    copy_directory(&site.path("one"), &site.path("copy"));
    let server = site.start("one", &[&endpoint]).await;
    let client = server.connect("d").await;
    run(&client, "DELETE FROM m1").await;
    run(&client, "RESTORE DATABASE d FROM '' AS e").await;
    let copy = site.start("copy", &[&endpoint]).await;
    let other = copy.connect("d").await;
    run(&other, "DELETE FROM m2").await;
    wait_for_row(&other, "SHOW WAL ARCHIVE", "a copy of this cluster").await;
    run(&client, "RESTORE DATABASE d FROM '' AS f").await;
    assert_eq!(dump_database(&server.connect("f").await).await, dump_database(&client).await);
}

/// Restores a checked-in object store of format 1. Manifests and archive segments contain serialized catalog types, so
/// any change to those types must keep this store readable.
#[tokio::test]
async fn format_1_store_is_restored() {
    let site = Site::new();
    crate::released::unpack(&root().join("tests/data/store-1.tar.zst"), &site.path(""));
    let server = site.start("one", &[&site.write_key()]).await;
    run(&server.connect("postgres").await, "RESTORE CLUSTER FROM ''").await;
    let client = server.connect("d").await;
    assert_eq!(
        query_lines(&client, "SELECT tbname, k, v, w FROM m ORDER BY 1; TABLE names").await,
        ["a|1|1|NULL", "b|2|2|3", "1|x"]
    );
    assert_eq!(column(&client, "SHOW USERS").await, ["root", "u"]);
}
