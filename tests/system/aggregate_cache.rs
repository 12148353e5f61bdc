//! Tests the cache of windows through SQL. The vnode's random histories cover the changes of rows in depth.

use tests::fixtures::site::Site;
use tests::fixtures::statements::{query_lines, run, run_each};
use tokio_postgres::Client;

const SETUP: &str = "CREATE DATABASE d VGROUPS 1 KEEP 36500; USE d;
    CREATE STABLE m (ts timestamp, v int, f float) TAGS (site text);
    INSERT INTO m (tbname, site, ts, v, f) SELECT 'd' || i % 4, 's' || i % 2, to_timestamp(1767225600 + i), i, i % 7
        FROM generate_series(0, 49999) i;
    FLUSH DATABASE d; CREATE USER even; CREATE USER odd;
    GRANT SELECT ON m WITH site = 's0' TO even; GRANT SELECT ON m WITH site = 's1' TO odd";

const PANELS: [&str; 2] = [
    "SELECT date_trunc('hour', ts), count(*), sum(v) FILTER (WHERE f > 2.5) FROM m GROUP BY 1 ORDER BY 1",
    "SELECT site, count(*), sum(v) FROM m WHERE f <> 3 GROUP BY 1 ORDER BY 1",
];

async fn has_hits(client: &Client, sql: &str) -> bool {
    query_lines(client, &format!("EXPLAIN ANALYZE {sql}")).await.concat().contains("cache_hits=")
}

#[tokio::test]
async fn each_tenant_gets_its_uncached_result() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let client = server.connect("postgres").await;
    run_each(&client, SETUP).await;
    for change in [
        "",
        "INSERT INTO d1 VALUES ('2026-01-01 02:00:00.5', 7, 5)",
        "ALTER TABLE d1 SET TAG site = 's0'; ALTER TABLE d2 SET TAG site = 's1'",
        "BEGIN; INSERT INTO d2 VALUES ('2026-01-01 03:00:00.5', 9, 5)",
        "ROLLBACK",
        "ALTER STABLE m DROP COLUMN v; ALTER STABLE m ADD COLUMN v int",
        "DROP TABLE d3",
    ] {
        run_each(&client, change).await;
        for (role, panel) in ["even", "odd", "NONE"].into_iter().flat_map(|role| PANELS.map(|panel| (role, panel))) {
            run(&client, &format!("SET ROLE {role}; SET aggregate_cache = off")).await;
            let expected = query_lines(&client, panel).await;
            assert!(!change.is_empty() || !has_hits(&client, panel).await);
            run(&client, "RESET aggregate_cache").await;
            for _ in 0..2 {
                assert_eq!(query_lines(&client, panel).await, expected, "{role} after {change}");
            }
            assert!(!change.is_empty() || has_hits(&client, panel).await, "{role}: {panel}");
        }
    }
}
