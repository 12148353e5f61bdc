//! Tests a one-way link that is re-created. Either both clusters converge, or the link's status reports that they
//! differ.

use tests::fixtures::pair::{ClusterPair, converged_rows, wait_caught_up};
use tests::fixtures::site::copy_directory;
use tests::fixtures::statements::run;
use tests::{Options, column, wait_for};

use super::STATUS;
use super::lifecycle::{COUNTS, DEVICES, METERS, NAMES, insert_sql, wait_for_note};

const ROWS: &str = "INSERT INTO c USING m TAGS (1) VALUES (1::timestamp, 1) (2::timestamp, 2) \
    gone USING m TAGS (1) VALUES (1::timestamp, 1)";
const REMOVE: &str = "ALTER REPLICA a DROP DATABASE d";
const ADD: &str = "ALTER REPLICA a ADD DATABASE d";

#[tokio::test]
async fn source_deletes_while_unlinked_are_reported() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.create_unlinked().await;
    let [source, sink] = &both;
    run(source, &format!("{METERS}; {ROWS}; {DEVICES}")).await;
    two.link(1, "d");
    wait_caught_up(&both[1..]).await;
    run(sink, &format!("{REMOVE}; {ADD}")).await;
    wait_caught_up(&both[1..]).await;
    assert_eq!(column(sink, STATUS).await, ["running"], "nothing has changed in between");

    run(sink, REMOVE).await;
    run(source, "DELETE FROM c WHERE ts < 2::timestamptz; DROP TABLE gone").await;
    run(sink, ADD).await;
    wait_for_note(sink, "interrupted", "has differed from the source%gone").await;
    run(source, "INSERT INTO c VALUES (3::timestamp, 3)").await;
    wait_for(sink, "SELECT max(v) FROM c", 3).await;
    two.run_cli(1, "verify --repair");
    assert_eq!(column(sink, STATUS).await, ["running"]);
    assert_eq!(column(sink, "SELECT v FROM m ORDER BY v").await, ["2", "3"]);

    run(sink, &format!("INSERT INTO c VALUES (4::timestamp, 4); {REMOVE}; {ADD}")).await;
    wait_for_note(sink, "interrupted", "1 only here").await;
    run(sink, "ALTER REPLICA a STOP; ALTER REPLICA a RESTART").await;
    assert_eq!(column(sink, STATUS).await, ["interrupted"]);
    run(sink, "ALTER REPLICA a ACCEPT DIFFERENCES").await;
    assert_eq!(column(sink, STATUS).await, ["running"]);
    assert_eq!(column(sink, "SELECT max(v) FROM m").await, ["4"]);
}

#[tokio::test]
async fn source_rollback_that_loses_only_rows_is_detected() {
    check_source_rollback(false).await;
}

#[tokio::test]
async fn source_rollback_is_detected_after_another_restart() {
    check_source_rollback(true).await;
}

async fn check_source_rollback(restarts_again: bool) {
    let options = Options::default().dnode(tests::free_port(), None);
    let mut two = ClusterPair::start(&Options::default()).await;
    let [source, sink] = two.create_unlinked().await;
    run(&source, &format!("{METERS}; {ROWS}; CREATE TABLE devices (id INT, name TEXT); {}", insert_sql("one"))).await;
    two.link(1, "d");
    two.servers[0].stop().await;
    let source = two.restart(0, &options).await;
    wait_caught_up(std::slice::from_ref(&sink)).await;
    let data = two.servers[0].data.clone();
    let older = two.folder.path().join("older");
    two.servers[0].signal("STOP");
    copy_directory(&data, &older);
    two.servers[0].signal("CONT");
    run(&source, &format!("INSERT INTO c VALUES (3::timestamp, 3); {}", insert_sql("lost"))).await;
    wait_caught_up(std::slice::from_ref(&sink)).await;
    two.run_cli(1, "stop");
    two.servers[0].kill();
    std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&older, &data)).expect("it is put back");

    // The source advances past the sink's position again before the sink reconnects.
    run(&two.restart(0, &options).await, "INSERT INTO c VALUES (4::timestamp, 4)").await;
    if restarts_again {
        two.servers[0].stop().await;
        two.restart(0, &options).await;
    }
    two.run_cli(1, "restart");
    wait_for_note(&sink, "interrupted", "the source has lost changes: its data directory was replaced").await;
    two.servers[0].stop().await;
    let both = [two.restart(0, &options).await, sink];
    wait_for_note(&both[1], "interrupted", "the source has lost changes").await;

    run(&both[1], &format!("{REMOVE}; {ADD}")).await;
    wait_for_note(&both[1], "interrupted", "deleted rows here that never reached").await;
    assert_eq!(column(&both[1], "SELECT count(*) FROM devices").await, ["2"]);
    run(&both[1], "TRUNCATE devices").await;
    wait_for_note(&both[1], "interrupted", "has differed from the source%1 only here").await;
    two.link(0, "d");
    assert_eq!(converged_rows(&both, &format!("{COUNTS}; {NAMES}")).await, ["c|4", "gone|1", "one"]);
    wait_for(&both[1], STATUS, "running").await;
}
