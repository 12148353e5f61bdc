//! Tests machine-generated statements: long lists, long chains and deeply nested queries. They either run or fail
//! immediately with a limit error, and planning one does not block other clients.

use std::time::Duration;

use tests::fixtures::statements::run;
use tests::{MemorySampler, Options, Server, cells, column, sqlstate, start_connected};
use tokio_postgres::Client;

async fn start_server() -> (Server, Client) {
    let (server, client) = start_connected().await;
    run(&client, "CREATE TABLE t (id int PRIMARY KEY, v text, n int); INSERT INTO t VALUES (1, 'a', 2), (7, 'b', 3)")
        .await;
    (server, client)
}

fn join_items(count: usize, between: &str, each: impl Fn(usize) -> String) -> String {
    (0..count).map(each).collect::<Vec<_>>().join(between)
}

fn nest(count: usize, before: &str, text: &str, after: &str) -> String {
    format!("{}{text}{}", before.repeat(count), after.repeat(count))
}

/// A generator of a statement of a given size.
type StatementGenerator = fn(usize) -> String;

#[tokio::test]
async fn long_or_deep_statements_run_or_report_limit() {
    let (_server, client) = start_server().await;
    let shapes: [(&str, StatementGenerator, usize, usize); 16] = [
        (
            "300",
            |n| {
                format!(
                    "WITH c0 AS (SELECT 1 a), {} SELECT * FROM c{}",
                    join_items(n - 1, ", ", |i| format!("c{} AS (SELECT a + 1 a FROM c{i})", i + 1)),
                    n - 1
                )
            },
            300,
            2000,
        ),
        ("400", |n| format!("SELECT {} FROM t WHERE id = 1", join_items(n, "+", |_| "id::float8".into())), 400, 1000),
        (
            "499",
            |n| format!("SELECT max(a) FROM ({}) x", join_items(n, " UNION ALL ", |i| format!("SELECT {i} a"))),
            500,
            4100,
        ),
        ("1", |n| join_items(n, " INTERSECT ", |_| "SELECT 1".into()), 250, 4100),
        (
            "2",
            |n| format!("SELECT count(*) FROM t WHERE {}", join_items(n, " OR ", |i| format!("id = {i}"))),
            2000,
            20_100,
        ),
        (
            "1",
            |n| format!("SELECT count(*) FROM t WHERE {}", join_items(n, " AND ", |i| format!("id <> {}", i + 2))),
            500,
            20_100,
        ),
        ("1600", |n| format!("SELECT {} FROM t WHERE id = 1", join_items(n, "+", |_| "n".into())), 800, 1000),
        ("800", |n| format!("SELECT length({}) FROM t WHERE id = 1", join_items(n, "||", |_| "v".into())), 800, 1000),
        ("1", |n| format!("SELECT {}", nest(n, "(SELECT ", "1", ")")), 40, 200),
        (
            "7",
            |n| format!("SELECT max(id) FROM t WHERE {}", nest(n, "id IN (SELECT id FROM t WHERE ", "id = 7", ")")),
            10,
            200,
        ),
        ("1", |n| nest(n, "SELECT * FROM (", "SELECT 1 a", ") x"), 100, 200),
        ("f", |n| format!("SELECT {}", nest(n, "NOT ", "true", "")), 801, 1000),
        ("1", |n| format!("SELECT 1{}", nest(n, "::int", "", "")), 200, 1000),
        ("1", |n| format!("SELECT {}", nest(n, "CASE WHEN true THEN ", "1", " END")), 100, 200),
        ("1", |n| format!("SELECT {}", nest(n, "abs(", "1", ")")), 100, 200),
        ("1", |n| format!("SELECT {}", join_items(n, ", ", |_| "1".into())), 500, 40_000),
    ];
    for (answer, shape, runs, refused) in shapes {
        let sql = shape(runs);
        let shown: String = sql.chars().take(60).collect();
        let rows = client.simple_query(&sql).await.unwrap_or_else(|error| panic!("{shown}: {error:?}"));
        assert_eq!(cells(&rows).find_map(|row| row[0]), Some(answer), "{shown}");
        assert!(sqlstate(&client, &shape(refused)).await.starts_with("54"), "{shown}");
    }
}

#[tokio::test]
async fn nested_operands_are_not_multiplied() {
    const LEVELS: usize = 24;
    let (_server, client) = start_server().await;
    run(&client, "SET statement_timeout = '1min'").await;
    // The text before and after each level, the innermost operand, and the results for the two rows.
    let shapes = [
        ("coalesce(nullif(", ", 2), 5)", "n", ["5", "3"]),
        ("coalesce(nullif(n, 2), ", " + 1, 0)", "id", ["25", "3"]),
        ("coalesce(", ", n = 2)", "nullif(id = 1, false)", ["true", "false"]),
        ("nullif(", ", interval '2 days')", "n * interval '1 day'", ["NULL", "3 days"]),
        ("(", " BETWEEN 1 AND 2)::int", "n", ["1", "0"]),
        ("(", " NOT BETWEEN 0.5 AND 2.5)::int", "n", ["1", "0"]),
        ("((", " * interval '1 day') IN ('1 day', '2 days'))::int", "n", ["1", "0"]),
        ("CASE WHEN id > 1 THEN abs(", ") ELSE 0 END", "n", ["0", "3"]),
        ("CASE WHEN ", " THEN id = 1 ELSE n = 0 END", "n > 1", ["true", "false"]),
        ("((", ", n) > (true, 2))", "id = 7", ["false", "true"]),
        ("(((", ")::int::char(3), n) > ('1 ', 2))", "id = 7", ["false", "true"]),
        ("((", ", n) IN ((true, 2), (false, 0)))", "id = 1", ["true", "false"]),
        ("(", " >= ALL (ARRAY[id = 1, true]))", "id = 1", ["true", "false"]),
        ("(", " IN (1, 2))::int", "n", ["1", "0"]),
        ("(", " < ANY (string_to_array(n::text, ',')::int[]))::int", "id + 1", ["1", "1"]),
        ("(ROW(", ", NULL) IS NULL)", "n", ["false", "false"]),
        ("char_length(", "::text)", "n", ["1", "1"]),
        ("(floor(", ") = 1)::int::float8", "id::float8", ["1", "0"]),
    ];
    for (before, after, operand, results) in shapes {
        let sql =
            format!("SELECT coalesce(({})::text, 'NULL') FROM t ORDER BY id", nest(LEVELS, before, operand, after));
        assert_eq!(column(&client, &sql).await, results, "{before}…{after}");
    }

    for (step, result) in [("CASE WHEN x > 2 THEN x - 1 ELSE x END", "2"), ("CASE WHEN id > 1 THEN abs(x) END", "7")] {
        let steps = join_items(LEVELS, ", ", |i| format!("c{} AS (SELECT id, {step} AS x FROM c{i})", i + 1));
        let sql = format!("WITH c0 AS (SELECT id, id AS x FROM t), {steps} SELECT x FROM c{LEVELS} WHERE x > 1");
        assert_eq!(column(&client, &sql).await, [result], "{step}");
    }
}

#[tokio::test]
async fn lists_are_refused_by_their_length() {
    let (_server, client) = start_server().await;
    // Each statement also has another error, which a parser that read the whole list would report.
    for (start, item, count) in [
        ("SELECT", "c#", 40_000),
        ("SELECT 1 FROM t ORDER BY", "c#", 40_000),
        ("SELECT greatest(", "#", 40_000),
        ("INSERT INTO t (", "c#", 40_000),
        ("UPDATE t SET", "c# = 1", 40_000),
        ("CREATE TABLE wide (", "c# int", 5000),
    ] {
        let sql = format!("{start} {}, ,", join_items(count, ", ", |i| item.replace('#', &i.to_string())));
        assert_eq!(sqlstate(&client, &sql).await, "54011", "{start}");
    }
    let members = join_items(40_000, ", ", |i| (i + 2).to_string());
    assert_eq!(column(&client, &format!("SELECT id FROM t WHERE id IN ({members})")).await, ["7"]);
}

#[tokio::test]
async fn planning_fails_before_it_takes_all_memory() {
    let server = Server::start_temporary(&Options::default().set("memory=512MiB")).await;
    let client = server.connect("postgres").await;
    let steps = join_items(11, ", ", |i| format!("c{} AS (SELECT * FROM c{i} UNION ALL SELECT * FROM c{i})", i + 1));
    let sql = format!("WITH c0 AS (SELECT '{}' AS a), {steps} SELECT count(a) FROM c11", "x".repeat(500_000));
    let memory = MemorySampler::start(server.pid());
    assert_eq!(sqlstate(&client, &sql).await, "54001");
    let peak = memory.take_peak();
    assert!(peak < 512 << 20, "{peak} bytes");
}

/// Returns a statement that takes minutes to plan.
fn slow_to_plan_query() -> String {
    let tables = join_items(1000, ", ", |i| format!("t a{i}"));
    let conditions = join_items(999, " AND ", |i| format!("a{i}.id = a{}.n", i + 1));
    format!("SELECT count(*) FROM {tables} WHERE {conditions}")
}

#[tokio::test]
async fn slow_planning_blocks_no_client_and_stops_in_time() {
    let (server, client) = start_server().await;
    let planned = async |server: &Server| {
        let client = server.connect("postgres").await;
        client.batch_execute("SET statement_timeout = '2s'").await.expect("a setting");
        sqlstate(&client, &slow_to_plan_query()).await
    };
    // Use more clients than there are threads that serve clients.
    let clients = 8 * std::thread::available_parallelism().map_or(2, usize::from);
    let all = futures::future::join_all((0..clients).map(|_| planned(&server)));
    let others = async {
        for _ in 0..20 {
            assert_eq!(column(&client, "SELECT 1").await, ["1"]);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let (states, ()) = tokio::time::timeout(Duration::from_secs(30), async { tokio::join!(all, others) })
        .await
        .expect("statements end at their time-out");
    assert!(states.iter().all(|state| state == "57014"), "{states:?}");
}

#[tokio::test]
async fn one_message_can_hold_thousands_of_statements() {
    let (_server, client) = start_server().await;
    let rows = client.simple_query(&"SELECT 1;".repeat(500)).await.expect("they run");
    assert_eq!(
        rows.iter().filter(|message| matches!(message, tokio_postgres::SimpleQueryMessage::Row(_))).count(),
        500
    );
    // An error reports its position in the whole message.
    let sql = format!("{}SELECT nosuch", "SELECT 1;".repeat(200));
    let error = client.simple_query(&sql).await.map(|_| ()).expect_err("there is no such column");
    let position = error.as_db_error().and_then(|error| error.position().cloned());
    assert_eq!(position, Some(tokio_postgres::error::ErrorPosition::Original(200 * 9 + 8)));
}
