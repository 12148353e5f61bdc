//! Tests a one-way link that is re-created. Either both clusters converge, or the link's status reports that they
//! differ.

use tests::{Options, column, until};

use super::partners::{COUNTS, DEVICES, METERS, NAMES, copy, insert, until_note};
use super::{STATUS, Two, agreed, level, run};

const ROWS: &str = "INSERT INTO c USING m TAGS (1) VALUES (1, 1) (2, 2) gone USING m TAGS (1) VALUES (1, 1)";
const REMOVE: &str = "ALTER REPLICA a DROP DATABASE d";
const ADD: &str = "ALTER REPLICA a ADD DATABASE d";

#[tokio::test]
async fn rows_that_the_source_deleted_while_the_link_was_removed_are_reported() {
    let two = Two::start(&Options::default()).await;
    let both = two.apart().await;
    let [source, sink] = &both;
    run(source, &format!("{METERS}; {ROWS}; {DEVICES}")).await;
    two.link(1, "d");
    level(&both[1..]).await;
    run(sink, &format!("{REMOVE}; {ADD}")).await;
    level(&both[1..]).await;
    assert_eq!(column(sink, STATUS).await, ["running"], "nothing has changed in between");

    run(sink, REMOVE).await;
    run(source, "DELETE FROM c WHERE ts < 2; DROP TABLE gone").await;
    run(sink, ADD).await;
    until_note(sink, "interrupted", "has differed from the source%gone").await;
    run(source, "INSERT INTO c VALUES (3, 3)").await;
    until(sink, "SELECT max(v) FROM c", 3).await;
    two.says(1, "verify --repair");
    assert_eq!(column(sink, STATUS).await, ["running"]);
    assert_eq!(column(sink, "SELECT v FROM m ORDER BY v").await, ["2", "3"]);

    run(sink, &format!("INSERT INTO c VALUES (4, 4); {REMOVE}; {ADD}")).await;
    until_note(sink, "interrupted", "1 only here").await;
    run(sink, "ALTER REPLICA a STOP; ALTER REPLICA a RESTART").await;
    assert_eq!(column(sink, STATUS).await, ["interrupted"]);
    run(sink, "ALTER REPLICA a ACCEPT DIFFERENCES").await;
    assert_eq!(column(sink, STATUS).await, ["running"]);
    assert_eq!(column(sink, "SELECT max(v) FROM m").await, ["4"]);
}

#[tokio::test]
async fn a_snapshot_of_a_running_source_is_noticed_when_it_lacks_only_rows() {
    let options = Options::default().dnode(tests::free_port(), None);
    let mut two = Two::start(&Options::default()).await;
    let [source, sink] = two.apart().await;
    run(&source, &format!("{METERS}; {ROWS}; CREATE TABLE devices (id INT, name TEXT); {}", insert("one"))).await;
    two.link(1, "d");
    two.servers[0].stop().await;
    let source = two.start_again(0, &options).await;
    level(std::slice::from_ref(&sink)).await;
    let (data, older) = (two.servers[0].data.clone(), two.folder.path().join("older"));
    two.servers[0].signal("STOP");
    copy(&data, &older);
    two.servers[0].signal("CONT");
    run(&source, &format!("INSERT INTO c VALUES (3, 3); {}", insert("lost"))).await;
    level(std::slice::from_ref(&sink)).await;
    two.says(1, "stop");
    two.servers[0].kill();
    std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&older, &data)).expect("it is put back");

    // The source advances past the sink's position again before the sink reconnects.
    run(&two.start_again(0, &options).await, "INSERT INTO c VALUES (4, 4)").await;
    two.says(1, "restart");
    until_note(&sink, "interrupted", "the source has lost changes: its data directory was replaced").await;
    two.servers[0].stop().await;
    let both = [two.start_again(0, &options).await, sink];
    until_note(&both[1], "interrupted", "the source has lost changes").await;

    run(&both[1], &format!("{REMOVE}; {ADD}")).await;
    until_note(&both[1], "interrupted", "deleted rows here that never reached").await;
    assert_eq!(column(&both[1], "SELECT count(*) FROM devices").await, ["2"]);
    run(&both[1], "TRUNCATE devices").await;
    until_note(&both[1], "interrupted", "has differed from the source%1 only here").await;
    two.link(0, "d");
    assert_eq!(agreed(&both, &format!("{COUNTS}; {NAMES}")).await, ["c|4", "gone|1", "one"]);
    until(&both[1], STATUS, "running").await;
}
