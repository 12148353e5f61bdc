//! Restored objects beside the live ones.

use super::*;

#[tokio::test]
async fn restored_aggregate_has_no_refresh_policy() {
    let site = Site::new();
    let host = Host::start(&site, "one", &[]).await;
    host.run(
        "CREATE TABLE h (time timestamptz NOT NULL) WITH (tsdb.hypertable); \
         INSERT INTO h VALUES (now() - interval '3 days');
         CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous) AS \
         SELECT time_bucket('1 day', time) AS day, count(*) FROM h GROUP BY 1;
         SELECT add_continuous_aggregate_policy('daily', interval '30 days', interval '1 hour', interval '1 hour');
         BACKUP CLUSTER TO '$/store'; DELETE FROM h; RESTORE TABLE daily FROM '$/store' AS rescued",
    )
    .await;
    assert_eq!(host.fail("SELECT remove_continuous_aggregate_policy('rescued')").await, "42704");
    assert_eq!(column(&host.client, "SELECT count(*) FROM rescued").await, ["1"]);
}

#[tokio::test]
async fn materialized_view_reads_its_own_database() {
    let site = Site::new();
    let host = Host::production(&site, "USE d; CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n FROM d.t").await;
    host.run(&format!("{BACKUP}; RESTORE DATABASE d FROM '$/store' AS e")).await;
    host.insert(2).await;
    for step in ["USE e", "ALTER DATABASE e RENAME TO f"] {
        host.run(&format!("{step}; REFRESH MATERIALIZED VIEW total")).await;
        assert_eq!(column(&host.client, "TABLE total").await, ["1"]);
    }
}

#[tokio::test]
async fn table_brings_the_functions_of_its_checks() {
    let site = Site::new();
    let host = Host::start(&site, "one", &[]).await;
    host.run(
        "CREATE FUNCTION lowest() RETURNS int LANGUAGE sql RETURN 0;
         CREATE FUNCTION unused() RETURNS int LANGUAGE sql RETURN 0;
         CREATE FUNCTION is_valid(v int) RETURNS bool LANGUAGE sql RETURN v >= lowest();
         CREATE TABLE p (v int CHECK (is_valid(v))); BACKUP TABLE p TO '$/store';
         CREATE DATABASE e; RESTORE TABLE p FROM '$/store' AS e.p; USE e; INSERT INTO p VALUES (1)",
    )
    .await;
    assert_eq!([host.fail("INSERT INTO p VALUES (-1)").await, host.fail("SELECT unused()").await], ["23514", "42883"]);
}
