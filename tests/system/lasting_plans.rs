//! Tests that cached plans outlast unrelated changes of the catalog, other child tables and the passing of time.

use tests::fixtures::http::metric;
use tests::fixtures::statements::run_all;
use tests::raw::{RawClient, bind, execute, parse, sync};
use tests::{Options, Server};

const SETUP: &str =
    "CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (site INT); CREATE STABLE n (ts TIMESTAMP, v DOUBLE) TAGS (site INT);
    INSERT INTO m (tbname, ts, v, site) SELECT 'm' || i, now(), i, i FROM generate_series(0, 9) AS g (i);
    INSERT INTO n0 USING n TAGS (0) VALUES (now, 0.5); CREATE TABLE k (name TEXT PRIMARY KEY, site INT);
    INSERT INTO k SELECT 'k' || i, i FROM generate_series(0, 9) AS g (i)";

/// Returns the rows or the error of a statement.
fn answer(client: &mut RawClient, sql: &str) -> String {
    summarize(&client.query(sql))
}

fn summarize(responses: &[String]) -> String {
    responses
        .iter()
        .filter_map(|line| line.strip_prefix("row ").or_else(|| line.strip_prefix("error ")?.get(..5)))
        .collect()
}

#[tokio::test]
async fn plans_outlast_unrelated_changes() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = &mut RawClient::connect(server.port, "postgres");
    run_all(client, SETUP);
    run_all(client, "PREPARE recent (int) AS SELECT v FROM m WHERE site = $1 AND ts > now() - interval '1 hour'");
    for (sql, expected) in [
        ("SELECT 1", "1"),
        ("SELECT last_row(v) FROM m#", "#"),
        ("SELECT tbname, site FROM postgres.m# WHERE ts BETWEEN now - 1d AND now()", "m#|#"),
        ("SELECT v FROM m WHERE site = # ORDER BY ts DESC LIMIT 1", "#"),
        ("SELECT site FROM k WHERE name = 'k#'", "#"),
        ("SELECT v FROM m JOIN k ON k.site = m.site WHERE name = 'k#' AND ts > now - 1h", "#"),
        ("SELECT name FROM k WHERE site = '#'", "k#"),
        ("SELECT json_agg(json_build_object('at', site)) FROM k WHERE name = 'k#'", r#"[{"at" : #}]"#),
        ("EXECUTE recent (#)", "#"),
        ("SELECT max(v) FROM m WHERE site = # GROUP BY floor(extract(epoch FROM ts) / 60), time_bucket('1h', ts)", "#"),
    ] {
        for number in (0..8).map(|number: u8| number.to_string()) {
            run_all(client, "CREATE TABLE other (id SERIAL); DROP TABLE other");
            let misses = metric(&server, "marigraph_plan_cache_misses_total");
            assert_eq!(answer(client, &sql.replace('#', &number)), expected.replace('#', &number), "{sql}");
            assert!(
                &*number < "3" || metric(&server, "marigraph_plan_cache_misses_total") == misses,
                "{sql} was planned again"
            );
        }
    }
}

#[tokio::test]
async fn plans_follow_the_changes_that_concern_them() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = &mut RawClient::connect(server.port, "postgres");
    run_all(client, SETUP);
    run_all(
        client,
        "CREATE SCHEMA s; SET search_path = s, public; CREATE VIEW w AS SELECT 1 AS v FROM m1; CREATE USER ann",
    );
    for (change, sql, expected) in [
        ("", "SELECT v FROM m1", "1"),
        ("", "SELECT v FROM n0", "0.5"),
        ("", "SELECT name FROM k WHERE site = '1'", "k1"),
        ("", "SELECT name FROM k WHERE site = ' 2 '", "k2"),
        ("", "SELECT name FROM k WHERE site = 'x'", "22P02"),
        ("DROP TABLE m2", "SELECT v FROM m2", "42P01"),
        ("CREATE TABLE s.m3 AS SELECT 7 AS v", "SELECT v FROM m3", "7"),
        ("", "SELECT m4.v FROM m4", "4"),
        ("", "SELECT m4.v FROM m5", "42P01"),
        ("", "SELECT count(*) FROM m WHERE ts <= now()", "9"),
        ("INSERT INTO m6 VALUES (now, 1)", "SELECT count(*) FROM m WHERE ts <= now()", "10"),
        ("", "SELECT count(*) FROM k", "10"),
        ("CREATE TABLE s.k (v INT)", "SELECT count(*) FROM k", "0"),
        ("", "SELECT v FROM w", "1"),
        ("CREATE OR REPLACE VIEW w AS SELECT 2 AS v FROM m1", "SELECT v FROM w", "2"),
        ("GRANT READ ON m TO ann; SET ROLE ann", "SELECT v FROM m4", "4"),
        (
            "RESET ROLE; REVOKE READ ON m FROM ann; GRANT READ ON m WITH site = 1 TO ann; SET ROLE ann",
            "SELECT v FROM m1",
            "1",
        ),
        ("", "SELECT v FROM m4", "42P01"),
    ] {
        run_all(client, change);
        (0..4).for_each(|_| assert_eq!(answer(client, sql), expected, "{change}: {sql}"));
    }
}

#[tokio::test]
async fn writes_that_are_parsed_again_follow_the_changes_that_concern_them() {
    let server = Server::start_temporary(&Options::default()).await;
    let [client, admin] = &mut [(); 2].map(|()| RawClient::connect(server.port, "postgres"));
    run_all(client, SETUP);
    run_all(client, "CREATE USER ann; GRANT ALL ON k TO ann; CREATE SCHEMA s; CREATE TABLE sites (id INT PRIMARY KEY)");
    let update = "UPDATE k SET site = $1 WHERE name = 'k1' RETURNING *";
    let insert = "INSERT INTO m2 VALUES ('2030-01-01', $1) RETURNING v / 2";
    for (own_change, other_change, sql, expected) in [
        ("", "", update, "k1|7"),
        ("", "ALTER TABLE k ADD COLUMN n INT DEFAULT 3", update, "k1|7|3"),
        (
            "",
            "ALTER TABLE k ADD CONSTRAINT f FOREIGN KEY (site) REFERENCES sites NOT VALID",
            "UPDATE k SET site = $1",
            "23503",
        ),
        ("", "ALTER TABLE k DROP CONSTRAINT f", "UPDATE k SET site = $1", ""),
        (
            "",
            "ALTER TABLE k ADD CONSTRAINT f FOREIGN KEY (n) REFERENCES sites NOT VALID",
            "UPDATE k SET n = $1",
            "23503",
        ),
        ("", "ALTER TABLE k DROP CONSTRAINT f", "UPDATE k SET n = $1", ""),
        ("SET ROLE ann", "", update, "k1|7|7"),
        ("", "REVOKE UPDATE ON k FROM ann", update, "42501"),
        ("RESET ROLE", "CREATE TABLE s.k AS SELECT 'k1' AS name, 0.5::float8 AS site, 's' AS place", update, "k1|7|7"),
        ("SET search_path = s, public", "", update, "k1|7|s"),
        ("CREATE TEMP TABLE k AS SELECT 0 AS site, 'k1' AS name", "", update, "7|k1"),
        ("DROP TABLE k", "", update, "k1|7|s"),
        ("RESET search_path", "", insert, "3"),
        ("", "DROP TABLE m2; CREATE TABLE m2 USING n TAGS (2)", insert, "3.5"),
    ] {
        run_all(client, own_change);
        run_all(admin, other_change);
        for _ in 0..4 {
            let responses =
                client.exchange(&[parse("", sql, &[]), bind("", "", &["7"]), execute("", 0), sync()].concat());
            assert_eq!(summarize(&responses), expected, "{own_change}{other_change}: {sql}");
        }
    }
}

/// Runs `sql` with the numbers below 10 for `#`, and checks that the last ones need no optimizer.
fn check_planned_once(server: &Server, client: &mut RawClient, sql: &str, expected: &str) {
    for number in (0..10).map(|number: u8| number.to_string()) {
        let runs = metric(server, "marigraph_optimizer_runs_total");
        assert_eq!(answer(client, &sql.replace('#', &number)), expected.replace('#', &number), "{sql}");
        assert!(&*number < "6" || metric(server, "marigraph_optimizer_runs_total") == runs, "{sql} was planned again");
    }
}

#[tokio::test]
async fn literals_that_vary_become_parameters() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = &mut RawClient::connect(server.port, "postgres");
    run_all(client, SETUP);
    run_all(client, "CREATE TABLE log (id UUID PRIMARY KEY DEFAULT gen_random_uuid(), n INT, day DATE)");
    for (sql, expected) in [
        ("SELECT #::int + 0, -1#", "#|-1#"),
        ("/* a page */ SELECT site + # - #, E'a' FROM k WHERE name = 'k' || '#' AND name <> 'it''s'", "#|a"),
        ("SELECT site FROM (SELECT * FROM k WHERE name = 'k#' LIMIT 1#) s", "#"),
        ("WITH s AS (SELECT name, site AS n FROM k WHERE name = 'k#') SELECT n FROM s WHERE n <= #", "#"),
        (
            "SELECT row_to_json(k), now() > '202#-01-01'::date - 9999 FROM k WHERE name = 'k#'",
            r#"{"name":"k#","site":#}|t"#,
        ),
        ("UPDATE k SET site = CASE WHEN site < 0 THEN 0 ELSE greatest(#, 0) END WHERE name = 'k#' RETURNING site", "#"),
        ("SELECT site, count(*) OVER () FROM k WHERE name IN ('k#', 'x') LIMIT 5", "#|1"),
        (
            "SELECT l.site FROM k, LATERAL (SELECT * FROM k o WHERE o.name = k.name ORDER BY site LIMIT 1) l
                WHERE k.name = 'k#'",
            "#",
        ),
        ("INSERT INTO log (n) SELECT site FROM k WHERE name = 'k#' RETURNING n", "#"),
        ("INSERT INTO log (n, day) VALUES ((SELECT site FROM k WHERE name = 'k#'), current_date) RETURNING n", "#"),
    ] {
        check_planned_once(&server, client, sql, expected);
    }
}

#[tokio::test]
async fn literals_keep_the_type_that_their_place_gives_them() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = &mut RawClient::connect(server.port, "postgres");
    run_all(client, SETUP);
    run_all(client, "CREATE VIEW padded AS SELECT name::char(4) AS name FROM k; ALTER TABLE k ADD COLUMN tags TEXT[]");
    run_all(client, "ALTER TABLE k ADD COLUMN note TEXT");
    for (sql, executions) in [
        ("SELECT count(*) FROM padded WHERE name = '#'", [("k1", "1"), ("x", "0"), ("k2 ", "1")]),
        (
            "SELECT count(*) FROM (SELECT name::char(4) FROM k) s WHERE name = '#'",
            [("k1", "1"), ("x", "0"), ("k2 ", "1")],
        ),
        (
            "SELECT site, -site FROM k WHERE name IN ('k1', 'k2') ORDER BY # LIMIT 1",
            [("1", "1|-1"), ("3", "42P10"), ("2", "2|-2")],
        ),
        (
            "SELECT pg_typeof(site + #) FROM k WHERE name = 'k1'",
            [("1", "integer"), ("2", "integer"), ("3000000000", "bigint")],
        ),
        ("SELECT # ::smallint FROM k WHERE name = 'k1'", [("1", "1"), ("2", "2"), ("-32768", "22003")]),
        ("SELECT round(site, #::int) FROM k WHERE name = 'k1'", [("1", "1.0"), ("2", "1.00"), ("3", "1.000")]),
        (
            "UPDATE k SET note = round(site, #) WHERE name = 'k1' RETURNING note",
            [("1", "1.0"), ("2", "1.00"), ("3", "1.000")],
        ),
        ("UPDATE k SET note = #::numeric WHERE name = 'k1' RETURNING note", [("1", "1"), ("2", "2"), ("3", "3")]),
        ("SELECT site / # FROM k WHERE name = 'k9'", [("2", "4"), ("3", "3"), ("0", "22012")]),
        (
            "UPDATE k SET tags = '{}'::text[] || '#' WHERE name = 'k1' RETURNING tags",
            [("{a}", "{a}"), ("{b}", "{b}"), ("{}", "{}")],
        ),
    ] {
        // The second literal shows that the place varies, and the third must not be taken for one like it.
        for (literal, expected) in [0, 0, 0, 1, 1, 2, 0, 1, 2].map(|at| executions[at]) {
            assert_eq!(answer(client, &sql.replace('#', literal)), expected, "{sql} with {literal}");
        }
    }
}

#[tokio::test]
async fn parameters_give_numerics_their_scale() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = &mut RawClient::connect(server.port, "postgres");
    run_all(client, SETUP);
    for (parameter, output, argument, expected) in [
        ("(int)", "round(site, $1)", "3", "1.000"),
        ("(int)", "$1::numeric", "3", "3"),
        ("(text)", "$1::numeric", "'1.123456789012'", "1.123456789012"),
        ("(float8)", "$1::decimal + site", "0.123456789012", "1.123456789012"),
        ("", "$1::numeric, pg_typeof($1)", "1.50", "1.50|numeric"),
    ] {
        run_all(client, &format!("DEALLOCATE ALL; PREPARE q {parameter} AS SELECT {output} FROM k WHERE name = 'k1'"));
        (0..5).for_each(|_| assert_eq!(answer(client, &format!("EXECUTE q ({argument})")), expected, "{output}"));
    }
}

#[tokio::test]
async fn shared_plans_read_the_session_that_runs_them() {
    let server = Server::start_temporary(&Options::default()).await;
    let clients = &mut [(); 2].map(|()| RawClient::connect(server.port, "postgres"));
    run_all(&mut clients[0], SETUP);
    run_all(
        &mut clients[0],
        "CREATE TABLE log (id UUID PRIMARY KEY DEFAULT gen_random_uuid(), at TIMESTAMPTZ DEFAULT now(), day DATE,
            tenant TEXT DEFAULT current_setting('app.tenant'))",
    );
    let statements = [
        "SELECT site, now() FROM k WHERE name = 'k' || current_setting('app.tenant')",
        "UPDATE k SET site = current_setting('app.tenant')::int WHERE name = 'k#' RETURNING site, now()",
        "INSERT INTO log (day) VALUES (current_date), (current_date) RETURNING tenant, at",
    ];
    for (sql, rows) in statements.into_iter().zip([1, 1, 2]) {
        for number in (0..10).map(|number: u8| number.to_string()) {
            let client = &mut clients[usize::from(number.as_bytes()[0] % 2)];
            run_all(client, &format!("BEGIN; SET LOCAL app.tenant = {number}"));
            let expected = format!("{number}|{}", answer(client, "SELECT transaction_timestamp()"));
            let runs = metric(&server, "marigraph_optimizer_runs_total");
            assert_eq!(answer(client, &sql.replace('#', &number)), expected.repeat(rows), "{sql}");
            assert!(&*number < "8" || metric(&server, "marigraph_optimizer_runs_total") == runs, "{sql}");
            run_all(client, "COMMIT");
        }
    }

    let [client, other] = clients;
    run_all(other, "SET datestyle = German; SET extra_float_digits = -12");
    let printed = "SELECT (date '2026-01-01' + site)::text, (site / 3::float8)::text FROM k WHERE name = 'k1'";
    check_planned_once(&server, client, printed, "2026-01-02|0.3333333333333333");
    check_planned_once(&server, other, printed, "02.01.2026|0.333");
    check_planned_once(&server, client, "SELECT current_setting('app.none', true) IS NULL", "t");
    assert_eq!(answer(client, "SELECT count(DISTINCT id), count(DISTINCT at) FROM log"), "20|10");
}

#[tokio::test]
async fn each_transaction_has_a_number_of_its_own() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = &mut RawClient::connect(server.port, "postgres");
    run_all(client, "CREATE TABLE log (id BIGINT); PREPARE note AS INSERT INTO log VALUES (txid_current())");
    let mut numbers = Vec::new();
    for _ in 0..5 {
        run_all(client, "BEGIN; EXECUTE note; INSERT INTO log SELECT pg_current_xact_id()");
        numbers.push(answer(client, "SELECT txid_current()").parse::<i64>().unwrap());
        assert_eq!(answer(client, "SELECT count(*) FROM log WHERE id = txid_current()"), "2");
        run_all(client, "COMMIT");
    }
    assert!(numbers.is_sorted_by(|earlier, later| earlier < later), "{numbers:?}");
}

#[tokio::test]
async fn prepared_insert_stores_the_time_of_each_transaction() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = &mut RawClient::connect(server.port, "postgres");
    run_all(client, "CREATE DATABASE d PRECISION 'us'");
    run_all(client, "CREATE TABLE d.e (ts TIMESTAMP, v INT, note TEXT) WITH (kind = 'series')");
    for (name, note) in [("key", "NULL"), ("text", "now()")] {
        client.exchange(&[parse(name, &format!("INSERT INTO d.e VALUES (now(), $1, {note})"), &[]), sync()].concat());
        for value in ["1", "2"] {
            run_all(client, "BEGIN");
            client.exchange(&[bind("", name, &[value]), execute("", 0), sync()].concat());
            let now = answer(client, "SELECT now()");
            run_all(client, "COMMIT");
            let stored = format!("SELECT v FROM d.e WHERE ts = '{now}' AND coalesce(note, '{now}') = '{now}'");
            assert_eq!(answer(client, &stored), value, "{name}");
        }
    }
}
