//! Tests that rows which arrive unchecked are validated, and that an alert names the tables that fail.

use tests::fixtures::pair::ClusterPair;
use tests::fixtures::site::Site;
use tests::fixtures::statements::run_each;
use tests::{Options, column, wait_for};
use tokio_postgres::Client;

/// The row of `broken` satisfies its constraint only in the session that writes it.
const SCHEMA: &str = "CREATE SCHEMA s; CREATE SEQUENCE q;
    CREATE TABLE sound (id int PRIMARY KEY, up int REFERENCES sound);
    CREATE TABLE broken (pid int CONSTRAINT own CHECK (pid = pg_backend_pid()));
    INSERT INTO sound VALUES (1, 1);
    INSERT INTO broken SELECT pg_backend_pid()";

const ALERTS: &str = "FROM information_schema.ins_alerts WHERE name = 'constraint'";

async fn assert_alert_until_corrected(client: &Client) {
    wait_for(client, &format!("SELECT count(*) {ALERTS}"), 1).await;
    let message = column(client, &format!("SELECT message {ALERTS}")).await.remove(0);
    assert!(message.contains(".broken (check constraint \"own\"") && !message.contains("sound"), "{message}");
    assert_eq!(column(client, "DELETE FROM broken RETURNING 1").await, ["1"]);
    run_each(client, "ALTER TABLE broken VALIDATE CONSTRAINT own").await;
    wait_for(client, &format!("SELECT count(*) {ALERTS}"), 0).await;
}

#[tokio::test]
async fn restored_and_promoted_tables_are_validated() {
    let site = Site::new();
    let first = site.start("one", &[]).await;
    let second = site.start("two", &[]).await;
    let source = first.connect("postgres").await;
    let standby = second.connect("postgres").await;
    run_each(&source, &format!("CREATE DATABASE d; USE d; {SCHEMA}; BACKUP DATABASE d TO ''")).await;
    run_each(&source, "RESTORE DATABASE d FROM '' AS copy; USE copy").await;
    assert_alert_until_corrected(&source).await;
    run_each(&standby, "RESTORE CLUSTER FROM '' FOLLOW; PROMOTE STANDBY; USE d").await;
    assert_alert_until_corrected(&standby).await;
}

#[tokio::test]
async fn tables_are_validated_after_a_takeover() {
    let pair = ClusterPair::start(&Options::default()).await;
    let [_, copy] = &pair.link_both_ways(SCHEMA).await;
    run_each(copy, "TAKE OVER").await;
    assert_alert_until_corrected(copy).await;
}
