//! Tests conflicts that must neither stop a link for good nor lose rows.

use tests::fixtures::pair::{ClusterPair, converged_rows, wait_caught_up};
use tests::fixtures::statements::{run, run_each, wait_for_row};
use tests::{Options, sqlstate, wait_for};

#[tokio::test]
async fn a_collected_field_with_two_types_becomes_two_columns() {
    let pair = ClusterPair::start(&Options::default()).await;
    let both = pair.link_both_ways("CREATE STABLE cpu (_ts TIMESTAMP, idle DOUBLE) TAGS (host VARCHAR(8))").await;
    pair.run_on_both("stop");
    for (client, (kind, value)) in both.iter().zip([("BIGINT", "1"), ("DOUBLE", "1.5")]) {
        run(client, &format!("ALTER STABLE cpu ADD COLUMN load {kind}")).await;
        run(client, &format!("INSERT INTO t_{kind} USING cpu TAGS ('a') VALUES (now, 0, {value})")).await;
    }
    pair.run_on_both("restart");
    assert_eq!(converged_rows(&both, "SELECT sum(load), sum(load_bigint) FROM cpu").await, ["1.5|1"]);
}

#[tokio::test]
async fn a_diverged_table_that_is_referenced_can_be_replaced() {
    let pair = ClusterPair::start(&Options::default()).await;
    let both = pair
        .link_both_ways("CREATE TABLE site (id int PRIMARY KEY); CREATE TABLE pump (site int REFERENCES site)")
        .await;
    run_each(&both[0], "INSERT INTO site VALUES (1); INSERT INTO pump VALUES (1)").await;
    wait_caught_up(&both).await;
    pair.run_on_both("stop");
    run(&both[0], "INSERT INTO site VALUES (2)").await;
    run(&both[1], "TAKE OVER FORCE").await;
    pair.run_on_both("restart");
    wait_for_row(&both[0], "SHOW REPLICAS", "never reached").await;
    run(&both[0], "TRUNCATE site").await;
    wait_for(&both[0], "SELECT count(*) FROM pump JOIN site ON id = site", 1).await;
}

#[tokio::test]
async fn a_takeover_spares_a_table_whose_commit_has_not_arrived() {
    let pair = ClusterPair::start(&Options::default()).await;
    let both = pair.link_both_ways("").await;
    run_each(&both[0], "BEGIN; CREATE TABLE q AS SELECT 1 AS v").await;
    wait_caught_up(&both).await;
    pair.run_on_both("stop");
    run(&both[0], "COMMIT").await;
    assert!(pair.run_cli(1, "takeover --force").contains("changed owner: 0"));
    pair.run_on_both("restart");
    wait_for(&both[1], "SELECT count(*) FROM pg_tables WHERE tablename = 'q'", 1).await;
    assert_eq!(converged_rows(&both, "SELECT v FROM q").await, ["1"]);
}

#[tokio::test]
async fn definitions_that_a_synchronous_sink_lacks_are_not_acknowledged() {
    let pair = ClusterPair::start(&Options::default().set("leader_wait_ms=3000")).await;
    let both = pair.create_unlinked().await;
    run(&both[0], "CREATE SEQUENCE s").await;
    pair.link(1, "--mode sync d");
    pair.run_cli(1, "stop");
    assert_eq!(sqlstate(&both[0], "CREATE VIEW v AS SELECT 1").await, "40003");
    assert_eq!(sqlstate(&both[0], "SELECT nextval('s')").await, "57P03");
}
