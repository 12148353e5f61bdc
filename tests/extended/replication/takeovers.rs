//! Tests forced takeovers. Changes to plain tables that the old primary never sent are neither undone nor applied
//! silently.

use tests::fixtures::pair::{ClusterPair, converged_rows};
use tests::fixtures::statements::{query_lines, run, wait_for_row};
use tests::{Options, column, sqlstate, wait_for};

use super::STATUS;
use super::lifecycle::{DEVICES, METERS, NAMES, insert_sql, wait_for_names, wait_for_note};

#[tokio::test]
async fn deletes_missed_by_takeover_are_reported_for_all_tables() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.link_both_ways(&format!("{DEVICES}; CREATE TABLE sites AS SELECT 1 AS v")).await;
    two.run_on_both("stop");
    run(&both[0], "DELETE FROM devices WHERE id = 2; TRUNCATE sites").await;
    run(&both[1], "TAKE OVER FORCE").await;
    two.run_on_both("restart");
    wait_for_note(&both[0], "interrupted", "\"devices\", \"sites\" has inserted or deleted rows here").await;
    assert_eq!(column(&both[0], NAMES).await, ["one"]);
    let behind = "SELECT count(diff) + count(lag_seconds) FROM information_schema.ins_replica_vgroups";
    assert_eq!(column(&both[0], behind).await, ["0"], "neither is known");

    // The operator repeats one delete on the new owner, and discards the other.
    run(&both[1], "DELETE FROM devices WHERE id = 2").await;
    wait_for_note(&both[0], "interrupted", "plain table \"sites\"").await;
    run(&both[0], "TRUNCATE sites").await;
    for client in &both {
        wait_for(client, STATUS, "running").await;
    }
    assert_eq!(converged_rows(&both, &format!("{NAMES}; SELECT v FROM sites")).await, ["one", "1"]);
}

#[tokio::test]
async fn drop_missed_by_takeover_keeps_rows_of_survivor() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.link_both_ways(&format!("{METERS}; {DEVICES}")).await;
    two.run_on_both("stop");
    run(&both[0], &format!("DROP TABLE devices; {DEVICES}; {}", insert_sql("anew"))).await;
    run(&both[1], &format!("TAKE OVER FORCE; {}", insert_sql("at b"))).await;
    two.run_on_both("restart");
    wait_for_note(&both[1], "interrupted", "the source has dropped this plain table").await;
    run(&both[1], &insert_sql("later")).await;
    run(&both[1], "CREATE TABLE saved AS SELECT name FROM devices; DROP TABLE devices").await;
    for client in &both {
        wait_for(client, "SELECT count(*) FROM information_schema.tables WHERE table_name IN ('saved', 'devices')", 2)
            .await;
        wait_for(client, STATUS, "running").await;
    }
    assert_eq!(converged_rows(&both, NAMES).await, ["one", "two", "anew"]);
    assert_eq!(converged_rows(&both, "SELECT name FROM saved ORDER BY 1").await, ["at b", "later", "one", "two"]);
}

#[tokio::test]
async fn survivor_keeps_table_created_on_both_sites() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.link_both_ways(METERS).await;
    two.run_on_both("stop");
    run(&both[0], &format!("{DEVICES}; CREATE TABLE sites (v INT)")).await;
    run(&both[1], &format!("CREATE TABLE sites (v INT); TAKE OVER FORCE; {DEVICES}; {}", insert_sql("at b"))).await;
    two.run_on_both("restart");
    wait_for_names(&both[0], "one two at b").await;
    run(&both[1], &format!("{}; INSERT INTO sites VALUES (1)", insert_sql("later"))).await;
    wait_for(&both[0], "SELECT count(*) FROM sites", 1).await;
    assert_eq!(sqlstate(&both[0], &insert_sql("refused")).await, "25006");
}

#[tokio::test]
async fn a_forced_takeover_releases_a_write_that_waits_for_the_lost_site() {
    let mut two = ClusterPair::start(&Options::default().set("leader_wait_ms=30000")).await;
    let [_, writer] = two.link_both_ways(&format!("{METERS}; CREATE TABLE c USING m TAGS (1)")).await;
    two.run_cli(0, "update b --mode sync");
    two.servers[0].kill();
    let operator = two.servers[1].connect("d").await;
    let take_over = async {
        wait_for(&operator, "SELECT count(*) FROM m", 1).await;
        run(&operator, "TAKE OVER FORCE").await;
    };
    tokio::join!(run(&writer, "INSERT INTO c USING m TAGS (1) VALUES (1::timestamp, 1)"), take_over);
}

#[tokio::test]
async fn archived_ddl_includes_replicated_statements() {
    let two = ClusterPair::start(&Options::default()).await;
    let rows = "INSERT INTO c USING m TAGS (1) VALUES (1::timestamp, 1) e USING m TAGS (1) VALUES (1::timestamp, 1)";
    let both = two.link_both_ways(&format!("{METERS}; {rows}")).await;
    let store = two.folder.path().join("backups");
    run(&both[1], &format!("ALTER DATABASE d WAL_ARCHIVE 'file://{}'", store.display())).await;
    wait_for_row(&both[1], "SHOW WAL ARCHIVE", "|archiving|").await;
    run(&both[0], "DROP TABLE c").await;
    run(&both[0], "TRUNCATE e").await;
    wait_for(&both[1], "SELECT count(*) FROM m", 0).await;
    let listed = query_lines(&both[1], "SHOW ARCHIVED DDL").await;
    for (table, statement) in [("c", "|DROP TABLE c|"), ("e", "|TRUNCATE e|")] {
        let row = listed.iter().find(|row| row.contains(statement)).unwrap_or_else(|| panic!("{listed:?}"));
        let then = row.split('|').nth(1).expect("restore_to");
        run(&both[1], &format!("RESTORE TABLE {table} FROM '' AS {table}_saved TO TIMESTAMP '{then}'")).await;
        assert_eq!(column(&both[1], &format!("SELECT count(*) FROM {table}_saved")).await, ["1"]);
    }
}
