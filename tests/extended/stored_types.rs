//! Tests that the rollups, views, checks and indexes of 1.2.0 go on working, although their expressions have other
//! types now. `tests/data/released/a13666be/types.sql` has the objects.

use tests::fixtures::statements::{query_lines, run, run_each, wait_for_row};
use tests::{Options, Server, root, sqlstate};

async fn open_directory() -> (tempfile::TempDir, Server) {
    let folder = tempfile::tempdir().unwrap();
    crate::released::unpack(&root().join("tests/data/released/a13666be/types.tar.zst"), folder.path());
    let server = Server::start(folder.path(), &Options::default()).await;
    (folder, server)
}

#[tokio::test]
async fn stored_totals_are_read_as_numerics_and_refreshed() {
    let (_folder, server) = open_directory().await;
    let client = server.connect("postgres").await;
    for table in ["copied", "whole", "days"] {
        let totals = query_lines(&client, &format!("SELECT total / n, mean, pg_typeof(total) FROM {table}")).await;
        assert_eq!(totals, ["2.5000000000000000|1.5|numeric"], "{table}");
    }
    // A dump takes its types from the catalogs.
    let types = "SELECT atttypid::regtype FROM pg_attribute WHERE attrelid = 'copied'::regclass AND attnum > 0";
    assert_eq!(query_lines(&client, &format!("{types} ORDER BY attnum")).await, ["numeric", "bigint", "numeric"]);

    let writes =
        "INSERT INTO counts VALUES ('2026-01-01 03:00Z', 7, 6); INSERT INTO m1 VALUES ('2026-01-01 03:00Z', 7);
        REFRESH MATERIALIZED VIEW whole; CALL refresh_continuous_aggregate('days', NULL, NULL); REFRESH STREAM daily";
    run_each(&client, writes).await;
    let totals = "SELECT total, mean FROM whole UNION ALL SELECT total, mean FROM days";
    assert_eq!(query_lines(&client, totals).await, ["12|3", "12|3"]);
    assert_eq!(query_lines(&client, "SELECT total, mean, bits FROM daily, bits").await, ["12|4|12"]);

    // A numeric cannot be NaN.
    assert_eq!(sqlstate(&client, "SELECT mean FROM marked").await, "22003");
    run(&client, "ALTER TABLE marked ALTER mean TYPE float8").await;
    assert_eq!(query_lines(&client, "SELECT mean FROM marked ORDER BY 1").await, ["1.5", "NaN"]);
}

#[tokio::test]
async fn constraints_that_json_nulls_now_violate_raise_an_alert() {
    let (_folder, server) = open_directory().await;
    let client = server.connect("postgres").await;
    let named = "SELECT message ~ 'postgres.docs', message ~ 'postgres.keys', message ~ 'postgres.tagged' \
        FROM information_schema.ins_alerts WHERE name = 'constraint'";
    wait_for_row(&client, named, "t|t|f").await;

    // The indexes find the old rows by their new values, and a generated column keeps its stored one.
    assert_eq!(query_lines(&client, "SELECT id FROM keys WHERE j->'k' = 'null' ORDER BY 1").await, ["1", "2"]);
    assert_eq!(query_lines(&client, "SELECT id, k IS NULL FROM tagged WHERE j->'k' = 'null'").await, ["1|t"]);
    assert_eq!(sqlstate(&client, r#"INSERT INTO keys VALUES (4, '{"k": null}')"#).await, "23505");

    let corrections = "UPDATE docs SET j = j - 'k'; DELETE FROM keys WHERE id = 2;
        ALTER TABLE docs VALIDATE CONSTRAINT docs_j_check; ALTER TABLE keys VALIDATE CONSTRAINT keys_pkey";
    run_each(&client, corrections).await;
    wait_for_row(&client, "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'constraint'", "0").await;
}
