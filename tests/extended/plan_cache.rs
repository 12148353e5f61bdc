//! Tests the plan cache, for prepared statements and for texts that differ only in their literals. Whatever happens
//! between two runs, a statement must return the same as in a session that plans every statement from scratch.

use tests::raw::{RawClient, bind, describe, execute, parse, sync};
use tests::{Options, Server, column, start_connected, wait_until};

/// The settings that make every query go through the full planner.
const FULL_PLANNING: &str = "SET plan_cache = off; SET direct_plans = off";

/// Queries with placeholders for literals: `{a}` and `{z}` are times, `{n}` is a table name, `{s}` a tag value and
/// `{k}` a number.
const QUERIES: [&str; 41] = [
    "SELECT _wstart, max(i), min(f) FROM m WHERE tbname = '{n}' AND ts >= '{a}' AND ts < '{z}' INTERVAL(1m) ORDER BY 1",
    "SELECT date_trunc('minute', ts) t, max(i) FROM m WHERE site = '{s}' AND ts >= '{a}' AND ts < '{z}' GROUP BY t \
     ORDER BY t",
    "SELECT floor(extract(epoch FROM ts) / 60), time_bucket('1 hour', ts), count(*) FROM m \
     WHERE ts BETWEEN '{a}' AND '{z}' GROUP BY 1, 2 ORDER BY 1",
    "SELECT date_trunc('day', ts) t, count(*) FROM m WHERE ts BETWEEN '{a}' AND '{z}' GROUP BY 1 ORDER BY 1",
    "SELECT tbname, count(*), sum(i), avg(f) FROM m WHERE tbname IN ('{n}', 'm2') AND ts > '{a}' GROUP BY tbname \
     ORDER BY 1",
    "SELECT * FROM m WHERE ts >= '{a}' AND '{z}' > ts ORDER BY ts, tbname",
    "SELECT ts, i, t FROM m WHERE t = '{s}' AND ts < '{z}' ORDER BY ts DESC LIMIT 5",
    "SELECT ts, f FROM m WHERE ts <= '{z}' ORDER BY ts DESC LIMIT 3",
    "SELECT count(*) FROM m WHERE site IN ('{s}', 'west') AND i > 3",
    "SELECT '{s}' AS said, count(*) FROM m WHERE site = '{s}'",
    "SELECT count(*) FROM m WHERE ts = '{a}'",
    "SELECT ts, i FROM m1 WHERE ts >= '{a}' ORDER BY ts",
    "SELECT last_row(*) FROM m WHERE ts < '{z}' GROUP BY tbname ORDER BY 1, 2",
    "SELECT _wstart, count(*) FROM m WHERE ts >= '{a}' AND ts < '{z}' INTERVAL(1h) FILL(VALUE, 0)",
    "SELECT count(*) FROM m WHERE ts >= '{a}' AND (site = '{s}' OR tbname = '{n}')",
    "SELECT count(*) FROM m WHERE ts < now() AND site = '{s}'",
    "SELECT count(*) FROM m WHERE ts < 'now' AND site <> '{s}'",
    "SELECT site, kind, count(*) FROM m WHERE ts >= '{a}'  GROUP BY site, kind ORDER BY 1, 2 ; ",
    "SELECT id, v FROM p WHERE v = '{s}' ORDER BY id",
    "SELECT to_char(ts, 'HH24:MI'), i FROM m WHERE ts >= '{a}' AND ts < '{z}' AND tbname = '{n}' ORDER BY ts",
    "SELECT a.i FROM m a JOIN p ON p.v = a.t WHERE a.ts >= '{a}' ORDER BY 1",
    "SELECT i / 2, ts FROM m WHERE ts >= '{a}' AND tbname = '{n}' ORDER BY ts",
    "SELECT count(*) FROM view_of_m WHERE ts >= '{a}' AND site = '{s}'",
    "SELECT current_setting('TimeZone'), count(*) FROM m WHERE ts >= '{a}'",
    "SELECT count(*), max(i) FROM m WHERE i > {k} AND ts >= '{a}'",
    "SELECT i, ts FROM m WHERE {k} >= i AND i BETWEEN 2 AND {k} AND kind = {k} ORDER BY ts, i LIMIT 4",
    "SELECT id, v, {k} + 1 FROM p WHERE id = {k}",
    "SELECT id FROM p WHERE id IN (1, {k}) AND id > -{k} AND id < {k}e1 ORDER BY 1",
    "SELECT tbname, sum(i) FROM m WHERE i < {k} GROUP BY tbname HAVING count(*) > {k} ORDER BY 1 LIMIT 2",
    "SELECT ts, i FROM m WHERE i >= {k} ORDER BY ts, i LIMIT {k}",
    "SELECT ts, i FROM m WHERE i < {k} ORDER BY ts, i LIMIT 3 OFFSET {k}",
    "SELECT count(*) FROM m WHERE ts >= '{a}' AND ts < '{a}'::timestamptz + interval '{k} minutes'",
    "SELECT _wstart, count(*) FROM m WHERE ts >= '{a}' AND kind = {k} INTERVAL(2m) ORDER BY 1",
    "SELECT tbname, max(i) FROM m WHERE kind IN ({k}, 1, 4) AND site IN ('{s}', 'south') GROUP BY tbname ORDER BY 1",
    "SELECT count(*), min(i) FROM m WHERE i > -{k} AND i <> {k} AND i = ANY(ARRAY[1, {k}])",
    "SELECT count(*), max(f) FROM m WHERE f > {k} AND {k} <= 9 AND i BETWEEN -1 AND {k}",
    "SELECT count(*) FROM m WHERE i > {k} OR i IS NULL OR i = NULL",
    "SELECT max(ts), current_database() FROM m WHERE ts >= '{a}' AND ts < '{z}'",
    "SELECT ts, i FROM m WHERE i > -{k} AND ts >= '{a}' ORDER BY ts, i LIMIT {k} OFFSET 2",
    "SELECT count(*), min(f) FROM m WHERE f >= -{k}.25 AND f < {k}.5 AND i > {k}-3 AND i < 40 -{k} AND -{k} <= i",
    "SELECT _wstart, count(*) FROM m WHERE i <> -0 AND f <> -0.0 AND f < {k}.75 INTERVAL(1m) ORDER BY 1 DESC LIMIT {k}",
];

/// Sets of literals: two times, a table name, a tag value and a number. The later sets have invalid times, or values
/// that no row can have.
const LITERALS: [[&str; 5]; 9] = [
    ["2024-01-01 00:00:00", "2024-01-01 00:05:00", "m1", "north", "3"],
    ["2024-01-01 00:02:30", "2024-01-01 00:09:00+00", "m2", "south", "2"],
    ["2024-01-01T00:01:00Z", "2024-01-02", "m3", "north", "1"],
    ["2023-12-31 20:00:00-05", "2024-01-01 00:30:00.0005", "nosuch", "nowhere", "2147483647"],
    ["2024-01-01 00:00:00", "2024-01-01 01:00:00", "m4", "west", "2147483648"],
    ["2024-02-30", "2024-01-01 00:05:00", "m1", "it is", "9223372036854775807"],
    ["yesterday", "tomorrow", "m1", "", "9223372036854775808"],
    ["2024-01-01 00:09:00", "2024-01-01 00:01:00", "m5", "\u{e9}t\u{e9}", "007"],
    ["2024-01-01 00:00:00", "2024-01-01 00:05:00", "it''s", "o''clock", "0"],
];

/// Prepared statements: name, parameter types and text.
const PREPARED: [(&str, &[u32], &str); 9] = [
    ("window", &[], "SELECT _wstart, max(i) FROM m WHERE tbname = $1 AND ts >= $2 AND ts < $3 INTERVAL(1m) ORDER BY 1"),
    ("tag", &[25, 1184, 1184], "SELECT count(*), sum(i) FROM m WHERE site = $1 AND ts >= $2 AND ts < $3"),
    ("child", &[], "SELECT ts, i FROM m1 WHERE $1 <> '' AND ts >= $2 AND ts < $3 ORDER BY ts"),
    ("output", &[25, 1184, 1184], "SELECT $1, count(*) FROM m WHERE ts >= $2 AND ts < $3"),
    ("star", &[25, 1184, 1184], "SELECT * FROM m WHERE tbname = $1 AND ts BETWEEN $2 AND $3 ORDER BY ts"),
    ("clock", &[25, 1184, 1184], "SELECT count(*), now() > $2, $1 FROM m WHERE ts < $3"),
    (
        "sites",
        &[25, 1184, 1184],
        "SELECT ts, i FROM m WHERE site IN ($1, 'west') AND ts >= $2 AND ts < $3 ORDER BY 1, 2",
    ),
    ("text", &[25, 1184, 1184], "SELECT ts, t FROM m WHERE t = $1 AND ts >= $2 AND ts < $3 ORDER BY ts"),
    (
        "casts",
        &[25, 1184, 1184],
        "SELECT _wstart, max(i) FROM m WHERE site = $1::text AND ts >= $2::timestamptz AND ts < $3::timestamptz \
         INTERVAL(1m) ORDER BY 1",
    ),
];

const BIND_VALUES: [[&str; 3]; 4] = [
    ["m1", "2024-01-01 00:00:00", "2024-01-01 00:05:00"],
    ["north", "2024-01-01 00:01:00.001", "2024-01-01 00:09:00"],
    ["m2", "2023-01-01", "2025-01-01"],
    ["m4", "2024-01-01 00:05:00", "2024-01-01 00:00:00"],
];

const NUMERIC_STATEMENT: (&str, &[u32], &str) =
    ("number", &[20], "SELECT count(*), max(i), min(i) FROM m WHERE i > $1 AND ts > '2024-01-01'");

/// The values for the numeric parameter. Predicates on most numbers are pushed down to vgroups, but not on the extreme
/// ones.
const NUMBERS: [&str; 6] = ["3", "0", "9223372036854775807", "-9223372036854775808", "2147483647", "7"];

fn fill_literals(query: &str, [a, z, n, s, k]: [&str; 5]) -> String {
    query.replace("{a}", a).replace("{z}", z).replace("{n}", n).replace("{s}", s).replace("{k}", k)
}

/// Returns the events that happen between rounds of queries. Each has a name, the SQL that a third session runs, and
/// the SQL that the sessions with and without the plan cache run.
fn history() -> Vec<(&'static str, &'static str, &'static str)> {
    vec![
        ("as it was made", "", ""),
        ("more rows", "INSERT INTO m1 VALUES ('2024-01-01 00:03:03', 77, 7.5, 'north')", ""),
        (
            "a new child",
            "CREATE TABLE m4 USING m TAGS ('west', 9); INSERT INTO m4 VALUES ('2024-01-01 00:00:30', 5, 5, 'x')",
            "",
        ),
        (
            "a child of the same name with another tag",
            "DROP TABLE m2; CREATE TABLE m2 USING m TAGS ('north', 4); \
             INSERT INTO m2 VALUES ('2024-01-01 00:02:00', 1, 1, 'y')",
            "",
        ),
        ("a tag that changed", "ALTER TABLE m3 SET TAG site = 'south'", ""),
        ("deletes", "DELETE FROM m WHERE ts < '2024-01-01 00:01:00'", ""),
        ("flushed", "FLUSH DATABASE plans", ""),
        ("a zone", "", "SET TIME ZONE 'America/New_York'"),
        ("no push-down", "", "SET push_aggregates = off"),
        ("division", "", "SET push_aggregates = on; SET division = 'double'"),
        (
            "a new column",
            "ALTER TABLE m ADD COLUMN extra INT; INSERT INTO m1 (ts, extra) VALUES ('2024-01-01 00:04:00', 8)",
            "RESET ALL",
        ),
        ("a column that is gone", "ALTER TABLE m DROP COLUMN f", ""),
        (
            "a column of the same name again",
            "ALTER TABLE m ADD COLUMN f BIGINT; INSERT INTO m1 (ts, f) VALUES ('2024-01-01 00:04:01', 8)",
            "",
        ),
        (
            "a child of another table",
            "DROP TABLE m1; CREATE STABLE o (ts TIMESTAMP, i DOUBLE) TAGS (k INT); CREATE TABLE m1 USING o TAGS (1); \
             INSERT INTO m1 VALUES ('2024-01-01 00:00:07', 0.5)",
            "",
        ),
        ("another view", "CREATE OR REPLACE VIEW view_of_m AS SELECT ts, 'north' AS site FROM m WHERE i > 5", ""),
        (
            "other types",
            "DROP VIEW view_of_m; DROP STABLE m; \
             CREATE STABLE m (ts TIMESTAMP, i BIGINT, f VARCHAR(5), t INT) TAGS (kind INT, site VARCHAR(20)); \
             CREATE TABLE m5 USING m TAGS (1, 'north'); CREATE VIEW view_of_m AS SELECT ts, site FROM m; \
             INSERT INTO m5 VALUES ('2024-01-01 00:01:01', 9, 'f', 3)",
            "",
        ),
        (
            "a table without tags",
            "DROP VIEW view_of_m; DROP STABLE m; \
             CREATE TABLE m (ts TIMESTAMP, i INT, f INT, t VARCHAR(9), site VARCHAR(9), kind INT) \
             WITH (kind = 'series'); CREATE VIEW view_of_m AS SELECT ts, site FROM m; \
             INSERT INTO m VALUES ('2024-01-01 00:01:01', 9, 1, 'north', 'north', 2)",
            "",
        ),
        ("another database", "", "USE others"),
        (
            "what a transaction holds",
            "",
            "BEGIN; INSERT INTO c1 VALUES ('2024-01-01 00:01:09', 4, 4.5, 'north'); DELETE FROM c2",
        ),
        ("behind it", "", "ROLLBACK"),
        ("nothing", "DROP VIEW others.view_of_m; DROP STABLE others.m", ""),
    ]
}

const SCHEMA: &str = "CREATE STABLE m (ts TIMESTAMP, i INT, f DOUBLE, t VARCHAR(10)) TAGS (site VARCHAR(10), kind INT);
    CREATE TABLE p (id INT PRIMARY KEY, v VARCHAR(10));
    INSERT INTO p VALUES (1, 'north'), (2, 'south'), (3, 'north');
    CREATE VIEW view_of_m AS SELECT ts, site FROM m;";

fn insert_sql(child: &str, tags: &str) -> String {
    let row = |n: u32| format!("('2024-01-01 00:{:02}:{:02}', {n}, {}.5, 'north')", n / 4, n % 4 * 15, n * 3 % 7);
    let rows: String = (0..40).map(row).collect();
    format!("INSERT INTO {child} USING m TAGS ({tags}) VALUES {rows};")
}

/// Runs one round of queries and returns each result. A round uses a third of the literal sets, and each query half of
/// those. The next three rounds cover the rest.
fn run_round(raw: &mut RawClient, number: usize, again: usize) -> Vec<String> {
    let mut answers = Vec::new();
    for (at, text) in tests::sample(QUERIES.into_iter().enumerate(), number) {
        let literals = LITERALS.into_iter().skip(number % 3).step_by(3).enumerate();
        for (_, literals) in literals.filter(|(turn, _)| again > 1 || (at + turn + number / 3).is_multiple_of(2)) {
            let sql = fill_literals(text, literals);
            for _ in 0..again {
                answers.push(format!("{sql}: {}", raw.query(&sql).join(" | ")));
            }
        }
    }
    answers
}

/// Returns the statements to prepare. The last one has a numeric parameter.
fn prepared_statements() -> impl Iterator<Item = (&'static str, &'static [u32], &'static str)> {
    PREPARED.into_iter().chain([NUMERIC_STATEMENT])
}

fn prepare(raw: &mut RawClient) {
    for (name, types, text) in prepared_statements() {
        raw.exchange(&[parse(name, text, types), sync()].concat());
    }
}

/// Executes the prepared statements with half of their values and returns the results. A statement whose result columns
/// have changed is prepared again.
fn run_prepared(raw: &mut RawClient, round: usize) -> Vec<String> {
    let mut answers = Vec::new();
    for (name, types, text) in prepared_statements() {
        let values: Vec<&[&str]> = match name {
            "number" => NUMBERS.iter().map(std::slice::from_ref).collect(),
            _ => BIND_VALUES.iter().map(|values| &values[..]).collect(),
        };
        for values in values.into_iter().skip(round % 2).step_by(2) {
            let run = || [bind("", name, values), execute("", 0), sync()].concat();
            let mut answer = raw.exchange(&run());
            if answer.iter().any(|line| line.contains("0A000")) {
                raw.query(&format!("DEALLOCATE \"{name}\""));
                raw.exchange(&[parse(name, text, types), describe(b'S', name), sync()].concat());
                answer = raw.exchange(&run());
            }
            answers.push(format!("{name} {values:?}: {}", answer.join(" | ")));
        }
    }
    answers
}

/// Runs the statements of [`prepared_statements`] in two other ways: with a new Parse each time, and with SQL's
/// EXECUTE.
fn run_unnamed(raw: &mut RawClient, round: usize) -> Vec<String> {
    let mut answers = Vec::new();
    for (name, types, text) in tests::sample(PREPARED, round) {
        for values in BIND_VALUES.iter().skip(round % 2).step_by(2) {
            let run = [parse("", text, types), bind("", "", values), describe(b'P', ""), execute("", 0), sync()];
            answers.push(format!("unnamed {name} {values:?}: {}", raw.exchange(&run.concat()).join(" | ")));
            let [one, from, to] = values;
            let sql = format!("EXECUTE \"by {name}\"('{one}', '{from}', '{to}')");
            answers.push(format!("{sql}: {}", raw.query(&sql).join(" | ")));
        }
    }
    for number in NUMBERS.into_iter().skip(round % 2).step_by(2) {
        let sql = format!("EXECUTE \"by number\"({number})");
        answers.push(format!("{sql}: {}", raw.query(&sql).join(" | ")));
    }
    answers
}

/// Prepares the statements that [`run_unnamed`] runs with EXECUTE.
fn prepare_by_sql(raw: &mut RawClient) {
    for (name, types, text) in prepared_statements() {
        let types: Vec<&str> = types
            .iter()
            .map(|oid| match oid {
                20 => "bigint",
                25 => "text",
                _ => "timestamptz",
            })
            .collect();
        let list = if types.is_empty() { String::new() } else { format!("({})", types.join(", ")) };
        raw.query(&format!("PREPARE \"by {name}\"{list} AS {text}"));
    }
}

fn cache_hits(server_port: u16) -> u64 {
    use std::io::{Read, Write};
    let mut http = std::net::TcpStream::connect(("127.0.0.1", server_port)).expect("HTTP is served");
    http.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("it reads");
    let mut page = String::new();
    http.read_to_string(&mut page).expect("it answers");
    let line = page.lines().find(|line| line.starts_with("marigraph_plan_cache_hits_total"));
    line.and_then(|line| line.split(' ').next_back()?.parse().ok()).expect("it counts")
}

/// Creates two databases with tables of the same names.
fn create_databases(port: u16) {
    let mut admin = RawClient::connect(port, "postgres");
    for database in ["plans", "others"] {
        let made = admin.query(&format!("CREATE DATABASE {database} KEEP 36500 VGROUPS 2"));
        assert!(made.iter().all(|line| !line.starts_with("error")), "{made:?}");
        let children = if database == "plans" { ["m1", "m2", "m3"] } else { ["c1", "c2", "m3"] };
        let mut owner = RawClient::connect(port, database);
        owner.query(SCHEMA);
        for (child, tags) in children.iter().zip(["'north', 1", "'south', 2", "'north', 3"]) {
            owner.query(&insert_sql(child, tags));
        }
    }
}

fn compare_sessions(server: &Server) {
    let port = server.port;
    let http = server.http_port;
    create_databases(port);
    let mut other = RawClient::connect(port, "plans");
    let mut warm = RawClient::connect(port, "plans");
    let mut plain = RawClient::connect(port, "plans");
    plain.query(FULL_PLANNING);
    prepare(&mut warm);
    prepare_by_sql(&mut warm);
    prepare_by_sql(&mut plain);
    (0..5).for_each(|number| drop(run_round(&mut warm, number, 2)));
    (0..2).for_each(|number| drop(run_prepared(&mut warm, number)));
    (0..6).for_each(|number| drop(run_unnamed(&mut warm, number)));
    let mut wrong = Vec::new();
    for (number, (what, theirs, ours)) in history().into_iter().enumerate() {
        for raw in
            [&mut other, &mut warm, &mut plain].into_iter().zip([theirs, ours, ours]).filter(|(_, sql)| !sql.is_empty())
        {
            let (raw, sql) = raw;
            let done = raw.query(sql);
            assert!(done.iter().all(|line| !line.starts_with("error")), "{what}: {done:?}");
        }
        if ours == "RESET ALL" {
            plain.query(FULL_PLANNING);
        }
        let in_block = ours.starts_with("BEGIN");
        // Run only valid queries here, because an error would abort the transaction under test.
        if in_block {
            for text in [
                "SELECT count(*), sum(i) FROM m WHERE ts >= '2024-01-01'",
                "SELECT count(*) FROM m WHERE site = 'south'",
            ] {
                let ours = warm.query(text);
                let theirs = plain.query(text);
                if ours != theirs {
                    wrong.push(format!("{what}: {text}: {ours:?} is not {theirs:?}"));
                }
            }
            continue;
        }
        let before = cache_hits(http);
        let answers = |raw: &mut RawClient| [run_round(raw, number, 1), run_unnamed(raw, number)].concat();
        for (ours, theirs) in answers(&mut warm).into_iter().zip(answers(&mut plain)) {
            if ours != theirs {
                wrong.push(format!("{what}:\n  {ours}\n  {theirs}"));
            }
        }
        let ours = run_prepared(&mut warm, number);
        let mut fresh = RawClient::connect(port, "plans");
        fresh.query(FULL_PLANNING);
        replay_settings(&mut fresh, what);
        prepare(&mut fresh);
        for (ours, theirs) in ours.into_iter().zip(run_prepared(&mut fresh, number)) {
            // A statement that can no longer be prepared must fail when it is run.
            let refused = theirs.contains("error 26000");
            if refused && !ours.contains("error") || !refused && ours != theirs {
                wrong.push(format!("{what}:\n  {ours}\n  {theirs}"));
            }
        }
        assert!(cache_hits(http) > before || what == "nothing", "no plan was used again: {what}");
    }
    assert!(wrong.is_empty(), "{} differ\n{}", wrong.len(), wrong.join("\n"));
}

/// Replays the settings that the compared sessions have changed up to the event `until`.
fn replay_settings(fresh: &mut RawClient, until: &str) {
    for (what, _, ours) in history() {
        let in_block = ours.starts_with("BEGIN") || ours.starts_with("ROLLBACK");
        if !ours.is_empty() && !in_block {
            fresh.query(ours);
        }
        if what == until {
            break;
        }
    }
    fresh.query(FULL_PLANNING);
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_plans_match_fresh_plans() {
    let server = Server::start_temporary(&Options::default()).await;
    tokio::task::spawn_blocking(move || compare_sessions(&server)).await.expect("it runs");
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_plans_respect_retention() {
    let (server, admin) = start_connected().await;
    admin.batch_execute("CREATE DATABASE short KEEP 1d DURATION 1h").await.expect("a database");
    let client = server.connect("short").await;
    let made = "CREATE STABLE m (ts TIMESTAMP, i INT) TAGS (k INT); CREATE TABLE c USING m TAGS (1)";
    client.batch_execute(made).await.expect("a table");
    // Insert a row that is about to fall behind the retention cutoff.
    client.batch_execute("INSERT INTO c VALUES (now - 1d + 5s, 1)").await.expect("a row");
    let count = async || column(&client, "SELECT count(*) FROM m WHERE ts > '2000-01-01'").await;
    for _ in 0..4 {
        assert_eq!(count().await, ["1"]);
    }
    wait_until("KEEP hides the row", async || count().await == ["0"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_keep_their_positions() {
    let (_server, client) = start_connected().await;
    client.batch_execute("CREATE STABLE m (ts TIMESTAMP, i INT) TAGS (site VARCHAR(10))").await.expect("a table");
    let texts = |time: &str| {
        [
            format!("SELECT count(*) FROM m WHERE ts >= '{time}'"),
            format!("  SELECT i FROM m WHERE site = 'é' AND ts >= '{time}' AND ts < '2024-01-01'"),
            format!("SELECT i FROM m WHERE ts BETWEEN '2024-01-01' AND '{time}' ORDER BY i"),
        ]
    };
    for _ in 0..4 {
        for text in texts("2024-01-01") {
            client.simple_query(&text).await.expect("it is right");
        }
    }
    for time in ["2024-02-30", "2024-01-01 25:00", "x", "", "999999-01-01", "2024-01-01 00:00 Nowhere/City"] {
        for text in texts(time) {
            let mut errors = Vec::new();
            for setting in ["on", "off"] {
                client.batch_execute(&format!("SET plan_cache = {setting}")).await.expect("a setting");
                let error = client.simple_query(&text).await.map(|_| ()).expect_err(&text);
                let error = error.as_db_error().expect("the server says it");
                let code = error.code().code().to_owned();
                let place = error.position().cloned();
                errors.push((code, error.message().to_owned(), place));
            }
            assert_eq!(errors[0], errors[1], "{text}");
        }
    }
}

/// The plan cache also serves statements that differ in numbers, that send Parse each time, or that run through
/// EXECUTE.
#[tokio::test(flavor = "multi_thread")]
async fn repeated_statements_with_other_literals_hit_cache() {
    let server = Server::start_temporary(&Options::default()).await;
    tokio::task::spawn_blocking(move || {
        let mut raw = RawClient::connect(server.port, "postgres");
        raw.query("CREATE DATABASE again KEEP 36500 VGROUPS 2");
        let mut raw = RawClient::connect(server.port, "again");
        raw.query(SCHEMA);
        for (child, tags) in ["m1", "m2", "m3"].iter().zip(["'north', 1", "'south', 2", "'north', 3"]) {
            raw.query(&insert_sql(child, tags));
        }
        raw.query("PREPARE p(text, int) AS SELECT count(*) FROM m WHERE site = $1 AND i > $2");
        let unnamed = |n: usize| {
            let text = "SELECT count(*), max(i) FROM m WHERE kind = $1 AND i > $2";
            let number = n.to_string();
            let run = [parse("", text, &[23, 23]), bind("", "", &[&number, &number]), execute("", 0), sync()];
            run.concat()
        };
        let texts: [&dyn Fn(usize) -> Vec<u8>; 10] = [
            &|n| tests::raw::query(&format!("SELECT count(*), max(i) FROM m WHERE i > {n}")),
            &|n| tests::raw::query(&format!("SELECT sum(i) FROM m WHERE f >= {n} AND i BETWEEN 1 AND {n}")),
            &|n| tests::raw::query(&format!("SELECT ts, i FROM m WHERE kind = {n} ORDER BY ts LIMIT 3")),
            &|n| tests::raw::query(&format!("SELECT count(*) FROM m WHERE site IN ('s{n}', 'north')")),
            &|n| tests::raw::query(&format!("SELECT count(*) FROM m WHERE i > -{n} AND f < {n}.5")),
            &|n| tests::raw::query(&format!("SELECT ts, i FROM m ORDER BY ts DESC, i LIMIT {n}")),
            &|n| tests::raw::query(&format!("SELECT ts, i FROM m WHERE kind = 1 LIMIT 3 OFFSET {n}")),
            &|n| tests::raw::query(&format!("SELECT _wstart, sum(i) FROM m INTERVAL(1m) ORDER BY 1 LIMIT {n}")),
            &unnamed,
            &|n| tests::raw::query(&format!("EXECUTE p('north', {n})")),
        ];
        for (at, text) in texts.iter().enumerate() {
            (0..4).for_each(|n| drop(raw.exchange(&text(n))));
            let before = cache_hits(server.http_port);
            for n in 4..14 {
                let answer = raw.exchange(&text(n));
                assert!(answer.iter().all(|line| !line.starts_with("error")), "{answer:?}");
            }
            assert_eq!(cache_hits(server.http_port) - before, 10, "statement {at}");
        }
    })
    .await
    .expect("it runs");
}
