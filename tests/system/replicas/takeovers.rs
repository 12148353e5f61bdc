//! Tests forced takeovers. Changes to plain tables that the old primary never sent are neither undone nor applied
//! silently.

use tests::{Options, column, sqlstate, until};

use super::partners::{DEVICES, METERS, NAMES, insert, until_names, until_note};
use super::{STATUS, Two, agreed, run};
use crate::backup::{lines, shows};

#[tokio::test]
async fn deletes_that_a_takeover_has_missed_are_reported_for_all_tables_at_once() {
    let two = Two::start(&Options::default()).await;
    let both = two.active(&format!("{DEVICES}; CREATE TABLE sites AS SELECT 1 AS v")).await;
    two.both("stop");
    run(&both[0], "DELETE FROM devices WHERE id = 2; TRUNCATE sites").await;
    run(&both[1], "TAKE OVER FORCE").await;
    two.both("restart");
    until_note(&both[0], "interrupted", "\"devices\", \"sites\" has inserted or deleted rows here").await;
    assert_eq!(column(&both[0], NAMES).await, ["one"]);
    let behind = "SELECT count(diff) + count(lag_seconds) FROM information_schema.ins_replica_vgroups";
    assert_eq!(column(&both[0], behind).await, ["0"], "neither is known");

    // The operator repeats one delete on the new owner, and discards the other.
    run(&both[1], "DELETE FROM devices WHERE id = 2").await;
    until_note(&both[0], "interrupted", "plain table \"sites\"").await;
    run(&both[0], "TRUNCATE sites").await;
    for client in &both {
        until(client, STATUS, "running").await;
    }
    assert_eq!(agreed(&both, &format!("{NAMES}; SELECT v FROM sites")).await, ["one", "1"]);
}

#[tokio::test]
async fn a_drop_that_a_takeover_has_missed_takes_no_rows_of_the_survivor() {
    let two = Two::start(&Options::default()).await;
    let both = two.active(&format!("{METERS}; {DEVICES}")).await;
    two.both("stop");
    run(&both[0], &format!("DROP TABLE devices; {DEVICES}; {}", insert("anew"))).await;
    run(&both[1], &format!("TAKE OVER FORCE; {}", insert("at b"))).await;
    two.both("restart");
    until_note(&both[1], "interrupted", "the source has dropped this plain table").await;
    run(&both[1], &insert("later")).await;
    run(&both[1], "CREATE TABLE saved AS SELECT name FROM devices; DROP TABLE devices").await;
    for client in &both {
        until(client, "SELECT count(*) FROM information_schema.tables WHERE table_name IN ('saved', 'devices')", 2)
            .await;
        until(client, STATUS, "running").await;
    }
    assert_eq!(agreed(&both, NAMES).await, ["one", "two", "anew"]);
    assert_eq!(agreed(&both, "SELECT name FROM saved ORDER BY 1").await, ["at b", "later", "one", "two"]);
}

#[tokio::test]
async fn a_table_that_both_sites_created_stays_the_survivors() {
    let two = Two::start(&Options::default()).await;
    let both = two.active(METERS).await;
    two.both("stop");
    run(&both[0], &format!("{DEVICES}; CREATE TABLE sites (v INT)")).await;
    run(&both[1], &format!("CREATE TABLE sites (v INT); TAKE OVER FORCE; {DEVICES}; {}", insert("at b"))).await;
    two.both("restart");
    until_names(&both[0], "one two at b").await;
    run(&both[1], &format!("{}; INSERT INTO sites VALUES (1)", insert("later"))).await;
    until(&both[0], "SELECT count(*) FROM sites", 1).await;
    assert_eq!(sqlstate(&both[0], &insert("refused")).await, "25006");
}

#[tokio::test]
async fn a_forced_takeover_releases_a_write_that_waits_for_the_lost_site() {
    let mut two = Two::start(&Options::default().set("leader_wait_ms=30000")).await;
    let [_, writer] = two.active(METERS).await;
    two.says(0, "update b --mode sync");
    two.servers[0].kill();
    let operator = two.servers[1].connect("d").await;
    let take_over = async {
        until(&operator, "SELECT count(*) FROM m", 1).await;
        run(&operator, "TAKE OVER FORCE").await;
    };
    tokio::join!(run(&writer, "INSERT INTO c USING m TAGS (1) VALUES (1, 1)"), take_over);
}

#[tokio::test]
async fn the_archived_ddl_of_a_site_lists_the_other_sites_mistakes() {
    let two = Two::start(&Options::default()).await;
    let rows = "INSERT INTO c USING m TAGS (1) VALUES (1, 1) e USING m TAGS (1) VALUES (1, 1)";
    let both = two.active(&format!("{METERS}; {rows}")).await;
    let store = two.folder.path().join("backups");
    run(&both[1], &format!("ALTER DATABASE d WAL_ARCHIVE 'file://{}'", store.display())).await;
    shows(&both[1], "SHOW WAL ARCHIVE", "|archiving|").await;
    run(&both[0], "DROP TABLE c; TRUNCATE e").await;
    until(&both[1], "SELECT count(*) FROM m", 0).await;
    let listed = lines(&both[1], "SHOW ARCHIVED DDL").await;
    for (table, statement) in [("c", "|DROP TABLE c|"), ("e", "|TRUNCATE e|")] {
        let row = listed.iter().find(|row| row.contains(statement)).unwrap_or_else(|| panic!("{listed:?}"));
        let then = row.split('|').nth(1).expect("restore_to");
        run(&both[1], &format!("RESTORE TABLE {table} FROM '' AS {table}_saved TO TIMESTAMP '{then}'")).await;
        assert_eq!(column(&both[1], &format!("SELECT count(*) FROM {table}_saved")).await, ["1"]);
    }
}
