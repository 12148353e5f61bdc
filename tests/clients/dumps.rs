//! Tests pg_dump and pg_restore within Marigraph, and between Marigraph and PostgreSQL.

use tests::clients::{ClientDatabase, assert_same_lines, client_file};

const NANOSECONDS: &str = "PRECISION 'ns' KEEP 36500";

#[tokio::test]
async fn plain_tables_travel_in_both_directions() {
    let original = ClientDatabase::postgres().await;
    original.run_script(&client_file("schema.sql"));
    let imported = ClientDatabase::marigraph("").await;
    imported.run("pg_restore", &["-d", "app", &original.dump(&["-Fc"])]);
    let exported = ClientDatabase::postgres().await;
    exported.run("pg_restore", &["-d", "app", &imported.dump(&["-Fc"])]);

    let expected = original.run_script(&client_file("describe.sql"));
    assert_same_lines(&imported.run_script(&client_file("describe.sql")), &expected);
    assert_same_lines(&exported.run_script(&client_file("describe.sql")), &expected);
}

fn describe_time_series(database: &ClientDatabase) -> String {
    database.query(
        r#"SHOW CREATE TABLE meters; SHOW CREATE TABLE events; SHOW CREATE TABLE weather;
        SHOW CREATE TABLE "Odd 'one'"; SHOW CREATE TABLE unused;
        SELECT tbname, * FROM meters ORDER BY ts; SELECT tbname, * FROM events; SELECT tbname, * FROM weather;
        SELECT tbname, * FROM fleet ORDER BY n"#,
    )
}

#[tokio::test]
async fn time_series_are_restored_whole() {
    let original = ClientDatabase::marigraph(NANOSECONDS).await;
    original.run_script(&client_file("time_series.sql"));
    for options in [&[][..], &["--column-inserts", "--rows-per-insert=1000"]] {
        let restored = ClientDatabase::marigraph(NANOSECONDS).await;
        restored.run_script(&original.dump(options));
        assert_same_lines(&describe_time_series(&restored), &describe_time_series(&original));
        assert_eq!(restored.query("SELECT * FROM daily"), "1\n");
    }

    let coarser = ClientDatabase::marigraph("").await;
    let refused = coarser.try_run("pg_restore", &["-d", "app", &original.dump(&["-Fc", "-t", "weather"])]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("created with PRECISION 'ns'"), "{refused:?}");
    assert_eq!(coarser.query("SHOW TABLES"), "");
}

#[tokio::test]
async fn a_super_table_travels_through_postgres() {
    let database = ClientDatabase::marigraph("").await;
    database
        .query("CREATE STABLE s (ts TIMESTAMP, v INT) TAGS (g INT); INSERT INTO c USING s TAGS (1) VALUES (now, 2)");
    let postgres = ClientDatabase::postgres().await;
    postgres.run_script(&database.dump(&[]));
    assert_eq!(postgres.query("SELECT tbname, g, v FROM s"), "c|1|2\n");
    database.run_script(&postgres.dump(&["--clean"]));
    assert_eq!(database.query("SELECT g, v FROM c"), "1|2\n");
}

#[tokio::test]
async fn a_super_table_that_is_too_large_fails_the_dump() {
    let database = ClientDatabase::marigraph("").await;
    database.query(
        "CREATE STABLE s (ts TIMESTAMP, v INT) TAGS (g VARCHAR(16000)); CREATE TABLE other (ts TIMESTAMP, v INT); \
         INSERT INTO s (tbname, ts, g) SELECT 'c' || n, now(), repeat(chr(39), 16000) FROM generate_series(1, 1100) n",
    );
    let failed = database.try_run("pg_dump", &["app"]);
    assert!(!failed.status.success() && failed.stdout.is_empty());
    assert!(String::from_utf8_lossy(&failed.stderr).contains("BACKUP DATABASE"), "{failed:?}");
    assert!(database.run("pg_dump", &["--exclude-table=s"]).contains("CREATE TABLE public.other"));
}

#[tokio::test]
async fn a_restore_reports_tags_that_it_cannot_apply() {
    let database = ClientDatabase::marigraph("").await;
    database.query("CREATE STABLE s (ts TIMESTAMP, v INT) TAGS (g FLOAT); CREATE TABLE c USING s TAGS (0.1)");
    database.query("INSERT INTO c VALUES (now, 2)");
    for options in [&["--data-only"][..], &["--data-only", "--column-inserts"]] {
        let dump = database.dump(options);
        let restore = || String::from_utf8_lossy(&database.try_run("psql", &["-Xf", &dump]).stderr).into_owned();
        database.query("ALTER TABLE c SET TAG g = 55");
        assert!(restore().contains("child table \"c\" has other tags"));
        database.query("ALTER TABLE c SET TAG g = 0.1");
        assert_eq!(restore(), "");
    }
}

#[tokio::test]
async fn composite_keys_and_hypertables_are_restored() {
    let database = ClientDatabase::marigraph("").await;
    for sql in [
        "CREATE STABLE s (ts TIMESTAMP, k BIGSERIAL COMPOSITE KEY, v INT) TAGS (g INT); CREATE EXTENSION timescaledb",
        "INSERT INTO c USING s TAGS (1) (ts, v) VALUES (today(), 1) (today(), 2)",
        "CREATE TABLE h AS SELECT ts, v FROM s; SELECT create_hypertable('h', 'ts')",
        "CREATE MATERIALIZED VIEW d WITH (timescaledb.continuous) AS SELECT time_bucket('1 day', ts), sum(v) FROM h \
         GROUP BY 1",
        "SELECT add_retention_policy('h', interval '1 year'); DELETE FROM h",
    ] {
        database.query(sql);
    }
    let restored = ClientDatabase::marigraph("").await;
    restored.run_script(&database.dump(&[]));
    assert_eq!(restored.query("SELECT v, sum FROM c, d ORDER BY k"), "1|3\n2|3\n");
    restored.query("SELECT remove_retention_policy('h'); CALL refresh_continuous_aggregate('d', NULL, NULL)");
    assert_eq!(restored.query("SELECT count(*) FROM d"), "0\n");
}

#[tokio::test]
async fn the_totals_of_a_rollup_stay_numerics() {
    let database = ClientDatabase::marigraph("").await;
    let days = "CREATE MATERIALIZED VIEW days AS \
        SELECT g, _wstart AS day, sum(v) AS total, count(*) AS n, avg(v) AS mean FROM s PARTITION BY g INTERVAL(1d)";
    for sql in [
        "CREATE STABLE s (ts TIMESTAMP, v BIGINT) TAGS (g INT)",
        "INSERT INTO c USING s TAGS (1) VALUES (today(), 8) (today() + 1s, 9) (today() + 2s, 0)",
        days,
    ] {
        database.query(sql);
    }
    let restored = ClientDatabase::marigraph("").await;
    restored.run_script(&database.dump(&[]));
    for copy in [&database, &restored] {
        let totals = copy.query("SELECT g, round(total / n, 2), mean, pg_typeof(mean) FROM days");
        assert_eq!(totals, "1|5.67|5.666666666666667|numeric\n");
    }

    // The casts of the restored view do not keep another rollup from reading it.
    restored.query(days);
    restored.query("CREATE MATERIALIZED VIEW weeks AS SELECT _wstart, sum(total) AS total FROM days INTERVAL(1w)");
    assert_eq!(restored.query("SELECT total FROM weeks"), "17\n");
}

#[tokio::test]
async fn an_aggregate_is_restored_with_its_border_and_its_zone() {
    let database = ClientDatabase::marigraph("").await;
    for sql in [
        "CREATE TABLE h (t timestamptz) WITH (tsdb.hypertable, tsdb.chunk_interval = '1 day')",
        "INSERT INTO h VALUES ('2026-03-01 20:00Z'), ('2026-03-01 21:00Z'), ('2026-03-04 20:00Z')",
        "SET timezone = 'Asia/Tokyo'; CREATE MATERIALIZED VIEW d WITH (timescaledb.continuous) AS \
         SELECT time_bucket('1 day', t::date) AS day, count(*) FROM h GROUP BY 1",
        "SELECT drop_chunks('h', date '2026-03-03'); INSERT INTO h VALUES ('2026-03-01 22:00Z')",
    ] {
        database.query(sql);
    }
    // These options make pg_restore send DROP TABLE and TRUNCATE ONLY.
    database.run("pg_restore", &["--clean", "--jobs=2", "-d", "app", &database.dump(&["-Fc"])]);
    database.query("CALL refresh_continuous_aggregate('d', NULL, NULL)");
    assert_eq!(database.query("SELECT * FROM d ORDER BY 1"), "2026-03-02|2\n2026-03-05|1\n");
}
