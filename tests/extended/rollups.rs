//! Tests that rollups, which are often the only copy of their data, survive restores, renames, grants and bad values.

use tests::fixtures::import::ImportFixture;
use tests::fixtures::pair::{ClusterPair, converged_rows, wait_caught_up};
use tests::fixtures::statements::{check_script, run, run_each, wait_for_row};
use tests::{Options, ensure, wait_for};

/// One row a day for 100 days in each of two tables.
const SOURCE: &str = "ALTER DATABASE d KEEP 3650
    CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (site VARCHAR(16))
    INSERT INTO m (tbname, site, ts, v) SELECT s, s, now() - n * interval '1 day', n \
        FROM generate_series(1, 100) n, (VALUES ('a'), ('b')) sites (s)";
const DAYS: &str = "CREATE MATERIALIZED VIEW days WITH (continuous) AS \
    SELECT site, time_bucket('1 day', ts) AS t, sum(v) AS s FROM m GROUP BY site, t";
const DISCARD_ROWS: &str = "ALTER MATERIALIZED VIEW days SET (since = today() - 7d)
    DELETE FROM m WHERE ts < today() - 9d";
const IS_WHOLE: &str = "REFRESH MATERIALIZED VIEW days; SELECT count(*), sum(s) FROM days => 200|10100";

/// Runs each line in a session of its own. After `=>` comes the last row, or a severity and a part of its message.
#[track_caller]
fn check(fixture: &ImportFixture, scripts: &[&str]) {
    check_script(&scripts.join("\n"), |sql, expected| {
        let expected = expected.first().copied().unwrap_or_default();
        fixture.write("line.sql", sql);
        let printed = fixture.run("sql -f line.sql");
        let matches = match expected.split_once(": ") {
            Some((severity, part)) => printed.lines().any(|line| line.contains(severity) && line.contains(part)),
            None => expected.is_empty() || printed.lines().last() == Some(expected),
        };
        ensure(matches && printed.contains("ERROR") == expected.starts_with("ERROR"), || printed)
    });
}

async fn start(scripts: &[&str]) -> ImportFixture {
    let fixture = ImportFixture::start().await;
    check(&fixture, &[&[SOURCE], scripts].concat());
    fixture
}

#[tokio::test]
async fn final_windows_survive_a_dump_and_a_table_restore() {
    let fixture = start(&[DAYS, DISCARD_ROWS]).await;
    fixture.run(&format!("pg_dump -h 127.0.0.1 -p {} -U root d > dump.sql", fixture.server.port));
    let restore = "BACKUP DATABASE d TO ''
        DROP STABLE m CASCADE => WARNING: destroys its final results
        RESTORE TABLE d.m FROM ''; RESTORE TABLE d._mv_days FROM ''";
    // Without the stored border, this row would make the windows after it seem computable.
    let late_row = "INSERT INTO a VALUES (now - 200d, 1)";
    check(&fixture, &[restore, late_row, DAYS, IS_WHOLE]);
    check(&fixture, &["DROP STABLE m CASCADE\n\\i dump.sql", late_row, DAYS, IS_WHOLE]);
}

#[tokio::test]
async fn a_dump_has_the_border_that_retention_has_set() {
    let fixture = start(&[DAYS, "ALTER STABLE m KEEP 30d"]).await;
    fixture.run(&format!("pg_dump -h 127.0.0.1 -p {} -U root d > dump.sql", fixture.server.port));
    let backfill = "ALTER STABLE m KEEP 3000d; INSERT INTO a VALUES (now - 200d, 1)";
    check(&fixture, &["DROP STABLE m CASCADE\n\\i dump.sql", backfill, DAYS, IS_WHOLE]);
    check(
        &fixture,
        &["PAUSE STREAM days; INSERT INTO a VALUES (now - 9d, 1)
        ALTER STREAM days SET (since = today() - 7d) => WARNING: pending changes"],
    );
}

#[tokio::test]
async fn the_shown_statement_adopts_a_restored_table_in_the_same_zone() {
    let local =
        format!("SET TIME ZONE 'Asia/Tokyo'; {}", DAYS.replace("time_bucket('1 day', ts)", "date_trunc('day', m.ts)"));
    let fixture = start(&[&local, DISCARD_ROWS, "ALTER STABLE m RENAME TO m2; BACKUP DATABASE d TO ''"]).await;
    let shown = fixture.query("SELECT sql FROM information_schema.ins_streams").await.concat();
    check(
        &fixture,
        &[
            &format!(
                "DROP MATERIALIZED VIEW days; RESTORE TABLE _mv_days FROM ''
        {shown} => ERROR: start at other times
        SET TIME ZONE 'Asia/Tokyo'; {shown}"
            ),
            IS_WHOLE,
        ],
    );
}

#[tokio::test]
async fn either_site_can_make_windows_final() {
    let pair = ClusterPair::start(&Options::default()).await;
    let both = pair.link_both_ways("SELECT 1").await;
    run_each(&both[0], &[SOURCE, DAYS].join(";").replace('\n', ";")).await;
    wait_caught_up(&both).await;
    run_each(&both[1], &DISCARD_ROWS.replace('\n', ";")).await;
    wait_caught_up(&both).await;
    run(&both[0], "REFRESH STREAM days").await;
    assert_eq!(converged_rows(&both, "SELECT count(*), sum(s) FROM days").await, ["200|10100"]);
}

#[tokio::test]
async fn an_adopted_table_keeps_its_history_and_is_filled_by_name() {
    start(&["CREATE STABLE ex (ts TIMESTAMP, lo INT, hi INT) TAGS (site VARCHAR(16))
        INSERT INTO old USING ex TAGS ('a') VALUES (today() - 400d, 0, 1000)
        CREATE STREAM s INTO ex (ts, hi, lo) AS SELECT _wstart, max(v), -min(v) FROM m PARTITION BY site INTERVAL(1d)
        ALTER STREAM s RENAME TO t; RECALCULATE STREAM t; REFRESH STREAM t
        SELECT max(lo), max(hi), min(lo) < -90 FROM ex => 0|1000|t
        ALTER STREAM t SET (since = NULL) FORCE => WARNING: erases those
        REFRESH STREAM t; SELECT count(*), max(hi) FROM ex => 200|100"])
    .await;
}

#[tokio::test]
async fn a_view_can_be_changed_without_losing_final_windows() {
    let replace = DAYS.replace("CREATE", "CREATE OR REPLACE").replace("AS s", "AS s, max(v) AS hi");
    let other_width = replace.replace("1 day", "2 days") + " => ERROR: windows";
    start(&[
        DAYS,
        DISCARD_ROWS,
        &replace,
        IS_WHOLE,
        &other_width,
        "SELECT count(hi) BETWEEN 12 AND 14 FROM days => t
        ALTER MATERIALIZED VIEW days RENAME TO daily
        DELETE FROM _mv_days => ERROR: writes it
        UPDATE _mv_days SET s = 0 => ERROR: writes it
        INSERT INTO _mv_days (tbname, site, t, s) VALUES ('x', 'x', today(), 1) => ERROR: writes it
        INSERT INTO _mv_days (tbname, site, t, s) VALUES ('x', 'x', today() - 300d, 1000)
        INSERT INTO _mv_days (tbname, site, t, s) VALUES ('y', 'x', today() - 300d, 1) => ERROR: already has a result
        UPDATE _mv_days SET s = 2000 WHERE site = 'x'
        DELETE FROM _mv_days WHERE site = 'b' AND t < today() - 20d
        REFRESH MATERIALIZED VIEW daily; SELECT count(*), max(s) FROM daily WHERE s > 50 => 51|2000
        ALTER MATERIALIZED VIEW daily SET (since = now() + 1h) => WARNING: has not ended
        DROP MATERIALIZED VIEW daily => WARNING: destroys its final results",
    ])
    .await;
}

#[tokio::test]
async fn a_final_group_never_gets_two_results() {
    let insert = |table: &str, site: &str| {
        format!("INSERT INTO _mv_days (tbname, site, t, s) VALUES ('{table}', '{site}', '2026-01-01', 1000)")
    };
    let both = format!("BEGIN; {}; {}; COMMIT => ERROR: already has a result", insert("p", "x"), insert("q", "x"));
    let two_batches = "INSERT INTO _mv_days (tbname, site, t, s) SELECT 'r', 'y', today() - 300d, 1000 \
        UNION ALL SELECT 's', 'y', today() - 300d, 1000 => ERROR: already has a result";
    let fixture = start(&[DAYS, DISCARD_ROWS, &both, two_batches]).await;
    let first = fixture.server.connect("d").await;
    let second = fixture.server.connect("d").await;
    run(&first, &format!("BEGIN; {}", insert("u", "z"))).await;
    let rival = insert("v", "z");
    run(&second, "SET lock_timeout = 200").await;
    let find_error = async || second.simple_query(&rival).await.unwrap_err().code().unwrap().code().to_owned();
    assert_eq!(find_error().await, "55P03");
    run(&first, "COMMIT").await;
    run(&second, "RESET lock_timeout").await;
    assert_eq!(find_error().await, "23505");
    check(&fixture, &["SELECT count(*), min(site) FROM days WHERE s = 1000 => 1|z"]);
}

#[tokio::test]
async fn nothing_takes_the_place_of_a_result() {
    let stream = "CREATE STREAM s FILL_HISTORY 1 INTO t SUBTABLE(concat('p_', tbname)) AS \
        SELECT _wstart AS ts, sum(v) AS v FROM m PARTITION BY tbname INTERVAL(1d)";
    let fixture = start(&[
        stream,
        "REFRESH STREAM s; ALTER STREAM s SET (since = today() - 7d); BACKUP DATABASE d TO ''
        RESTORE TABLE d.p_a FROM '' AS d.old => ERROR: a stream writes it
        INSERT INTO p_c USING t TAGS ('a') VALUES (today() - 300d, 5) => ERROR: must have the tag 'c'",
    ])
    .await;
    let client = fixture.server.connect("d").await;
    for (before, meanwhile) in [("", "ALTER STREAM s SET (since = NULL) FORCE"), ("DROP STREAM s", stream)] {
        check(&fixture, &[before]);
        run(&client, "BEGIN; UPDATE t SET v = 999 WHERE ts = today() - 50d").await;
        check(&fixture, &[meanwhile]);
        assert_eq!(client.simple_query("COMMIT").await.unwrap_err().code().unwrap().code(), "40001");
    }
    let take_name = "DROP STREAM s; INSERT INTO p_c USING t TAGS ('a') VALUES (today() - 300d, 5)";
    let need_name =
        "INSERT INTO c USING m TAGS ('c') VALUES (now - 2d, 1); REFRESH STREAM s => ERROR: must have the tag";
    check(&fixture, &[take_name, stream, need_name]);
}

#[tokio::test]
async fn views_follow_renames_and_keep_their_meaning() {
    let in_schema = DAYS.replace("days", "rep.days");
    let of_child = DAYS.replace("days", "one").replace("FROM m", "FROM a");
    start(&[
        "CREATE SCHEMA rep",
        &in_schema,
        &of_child,
        DAYS,
        "ALTER SCHEMA rep RENAME TO rep2; REFRESH MATERIALIZED VIEW rep2.days
        DROP SCHEMA rep2 CASCADE; SELECT count(*) FROM information_schema.ins_streams => 2
        DROP TABLE a => ERROR: depend
        ALTER STABLE m RENAME TO m2; ALTER STABLE m2 ADD TAG t INT; RECALCULATE STREAM days",
        IS_WHOLE,
    ])
    .await;
}

#[tokio::test]
async fn a_view_in_another_database_moves_to_the_restored_source() {
    let view = format!("CREATE DATABASE roll; USE roll; {}", DAYS.replace("FROM m", "FROM d.m"));
    start(&[
        &view,
        &format!(
            "BACKUP DATABASE d TO ''; DELETE FROM b; REFRESH MATERIALIZED VIEW roll.days
        RESTORE DATABASE d FROM '' AS good
        USE roll; ALTER DATABASE d RENAME TO broken; ALTER DATABASE good RENAME TO d => NOTICE: SET SOURCE
        USE roll; {IS_WHOLE}
        USE roll; ALTER STREAM days SET SOURCE broken.m; REFRESH STREAM days; SELECT count(*) FROM days => 100"
        ),
    ])
    .await;
}

#[tokio::test]
async fn a_bad_value_holds_back_only_itself() {
    let fixture = start(&[
        &DAYS.replace("sum(v)", "sum(v * v / v)"),
        "CREATE TOPIC ratios AS SELECT 7 / v FROM m; CONSUME ratios GROUP g
        INSERT INTO a VALUES (now - 200d, 0) (now - 201d, 7) b VALUES (now - 200d, 7)
        REFRESH MATERIALIZED VIEW days => ERROR: division by zero
        SELECT count(*) FROM days => 202",
    ])
    .await;
    let printed = fixture.run("for n in 1 2 3; do sql -c 'CONSUME ratios GROUP g'; done");
    assert!(printed.contains("rows set aside: 1"), "{printed}");
    assert_eq!(printed.lines().filter(|line| line.ends_with("|1")).count(), 2, "{printed}");
    let client = fixture.server.connect("d").await;
    wait_for_row(&client, "SHOW ALERTS", "days").await;
    run(&client, "UPDATE a SET v = 1 WHERE v = 0").await;
    wait_for(&client, "SELECT count(*) FROM days", 203).await;
    check(&fixture, &["REFRESH MATERIALIZED VIEW days"]);
}

const USERS: &str = "CREATE USER etl PASSWORD 'Secret-123'; CREATE USER guest PASSWORD 'Secret-123'; \
    GRANT ALL ON d.* TO etl";

#[tokio::test]
async fn a_condition_neither_erases_results_nor_hides_rows_silently() {
    let fixture = start(&[
        USERS,
        &format!("SET ROLE etl; {DAYS}"),
        "GRANT pg_read_all_data TO guest
        GRANT SELECT ON m WITH site = 'a' TO PUBLIC => WARNING: etl
        SET ROLE guest; SELECT count(*) FROM m => 200
        UPDATE m SET v = v; REFRESH MATERIALIZED VIEW days => ERROR: condition
        REVOKE SELECT ON m FROM PUBLIC",
        IS_WHOLE,
        "GRANT SELECT ON m WITH site = 'a' TO etl
        RECALCULATE STREAM days; REFRESH STREAM days; SELECT count(*) FROM _mv_days => 100",
    ])
    .await;
    let dump =
        format!("PGPASSWORD=Secret-123 pg_dump -h 127.0.0.1 -p {} -U etl -t m -f dump.sql d", fixture.server.port);
    fixture.assert_prints(&format!("! {dump}"), "row-level security");
    check(
        &fixture,
        &["REASSIGN OWNED BY etl TO root => WARNING: days
        UPDATE m SET v = v; REFRESH STREAM days => ERROR: condition
        SELECT count(*) FROM days => 100"],
    );
}

#[tokio::test]
async fn tenants_get_their_part_of_views_and_topics() {
    let fixture = start(&[
        USERS,
        DAYS,
        "GRANT SELECT ON days WITH site = 'a' TO guest
        SET ROLE guest; SELECT count(*), max(site) FROM days => 100|a
        REVOKE SELECT ON days FROM guest; SET ROLE guest; SELECT * FROM days => ERROR: denied
        CREATE TOPIC feed AS SELECT site FROM m WHERE v = 1; CONSUME feed GROUP pager
        GRANT SUBSCRIBE ON feed WITH site = 'b' TO guest
        SET ROLE etl; CONSUME feed GROUP pager => ERROR: pager
        SET ROLE guest; CONSUME feed GROUP pager => ERROR: pager",
    ])
    .await;
    let consume = "for n in 1 2 3; do sql -c 'SET ROLE guest' -c 'CONSUME feed GROUP own FROM EARLIEST'; done";
    assert_eq!(fixture.run(&format!("{consume} | cut -d'|' -f2")), "b");
    check(
        &fixture,
        &["SET ROLE guest; DROP CONSUMER GROUP FORCE own ON feed
        ALTER TOPIC feed OWNER TO etl; REASSIGN OWNED BY etl TO root; DROP OWNED BY etl; DROP USER etl
        CONSUME feed GROUP pager"],
    );
}

#[tokio::test]
async fn the_same_view_at_both_sites_keeps_final_windows() {
    let pair = ClusterPair::start(&Options::default()).await;
    let both = pair.link_both_ways("SELECT 1").await;
    run_each(&both[0], &[SOURCE, DAYS, DISCARD_ROWS].join(";").replace('\n', ";")).await;
    wait_caught_up(&both).await;
    wait_for_row(&both[1], "SHOW STREAMS", "standby").await;
    run_each(&both[1], &format!("{DAYS}; RECALCULATE STREAM days; REFRESH STREAM days")).await;
    assert_eq!(converged_rows(&both, "SELECT count(*), sum(s) FROM days").await, ["200|10100"]);
    run(&both[0], &DAYS.replace("CREATE", "CREATE OR REPLACE").replace("AS s", "AS s, max(v) AS hi")).await;
    run(&both[0], "ALTER MATERIALIZED VIEW days RENAME TO daily").await;
    wait_for_row(&both[1], "SHOW STREAMS", "daily").await;
    pair.run_on_both("stop");
    run(&both[1], "INSERT INTO a VALUES (now, 500)").await;
    wait_for(&both[1], "SELECT count(*) FROM daily WHERE hi = 500", 1).await;
}
