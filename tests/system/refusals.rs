//! Tests that mistakes, ignored options and misplaced values are refused, and that results name their true sources.

use tests::fixtures::http::send_request;
use tests::fixtures::statements::{log_in, query_lines, run, run_each};
use tests::{column, sqlstate, start_connected};

#[tokio::test]
async fn mistakes_and_ignored_options_are_refused() {
    crate::safeguards::check_statements(include_str!("refusals.txt")).await;
}

#[tokio::test]
async fn names_cannot_imitate_the_marks_of_copied_queries() {
    let (_server, client) = start_connected().await;
    let name = "\"a\u{1}materialized\"";
    for query in ["(WITH NAME AS (SELECT N AS n) SELECT n FROM NAME)", "SELECT n FROM (SELECT N AS n) NAME"] {
        let [first, second] = ["1", "2"].map(|number| query.replace("NAME", name).replace('N', number));
        assert_eq!(sqlstate(&client, &format!("{first} UNION ALL {second}")).await, "0A000");
    }
}

#[tokio::test]
async fn other_tags_of_a_user_without_select_are_refused() {
    let (server, client) = start_connected().await;
    let setup = "CREATE STABLE m (ts timestamp, v int) TAGS (site text, rack int);
        CREATE TABLE m1 USING m TAGS ('Porto', 1);
        CREATE USER device PASSWORD 'a long one'; GRANT INSERT ON m TO device;
        CREATE USER tenant PASSWORD 'a long one'; GRANT INSERT ON m WITH site = 'Lyon' TO tenant";
    run_each(&client, setup).await;
    let insert = |tags| format!("INSERT INTO m1 USING m TAGS ({tags}) VALUES (now, 1)");

    let device = log_in(&server, "device", "a long one").await.unwrap();
    let refusal = format!("{:?}", device.batch_execute(&insert("'Lyon', 1")).await);
    assert!(refusal.contains("23514") && !refusal.contains("Porto"), "{refusal}");
    run(&device, &insert("'Porto', 1")).await;

    // The error does not tell a tenant whether it has guessed the tags of another's table.
    let tenant = log_in(&server, "tenant", "a long one").await.unwrap();
    for guess in ["'Porto', 1", "'Porto', 2", "'Lyon', 1"] {
        assert_eq!(sqlstate(&tenant, &insert(guess)).await, "42501", "{guess}");
    }
    assert_eq!(column(&client, "SELECT count(*) FROM m").await, ["1"]);
}

#[tokio::test]
async fn lines_with_other_tags_for_a_named_child_are_rejected() {
    let (server, client) = start_connected().await;
    let write = |lines: &[(&str, u32)]| {
        let lines = lines.iter().map(|(tags, v)| format!("cpu,{tags} v={v} 179800000{v}000000000\n"));
        send_request(&server, "POST", "/write?db=postgres&table_name_key=host", &lines.collect::<String>()).unwrap()
    };
    assert_eq!(write(&[("host=a,rack=r1", 1), ("host=a,rack=r2", 2)]).0, 400);
    for (lines, status) in [
        (&[("host=a,rack=r2", 3), ("host=a,rack=r1", 4)][..], 400),
        (&[("host=a,rack=r1", 5), ("host=a,rack=r3", 6)], 400),
        (&[("tbname=a,rack=r2", 7)], 400),
        (&[("host=a", 8), ("rack=r1,host=a", 9)], 204),
    ] {
        let answer = write(lines);
        assert_eq!((answer.0, answer.1.contains("has other tags")), (status, status == 400), "{answer:?}");
    }
    let stored = query_lines(&client, "SELECT rack, v FROM cpu ORDER BY v").await;
    assert_eq!(stored, ["r1|1", "r1|4", "r1|5", "r1|8", "r1|9"]);

    // Tags that were accepted before are compared again.
    run(&client, "ALTER TABLE a SET TAG rack = 'r2'").await;
    assert_eq!(write(&[("host=a,rack=r1", 1)]).0, 400);
}

#[tokio::test]
async fn only_one_of_the_requests_that_create_a_named_child_succeeds() {
    let (server, client) = start_connected().await;
    let barrier = std::sync::Barrier::new(4);
    let send_lines = |rack: u32| {
        let write = |host: u32| {
            let line = format!("cpu,host=h{host},rack={rack} v={rack} 179800000{rack}000000000");
            barrier.wait();
            send_request(&server, "POST", "/write?db=postgres&table_name_key=host", &line).map(|answer| answer.0).ok()
        };
        (0..30).map(write).collect::<Vec<_>>()
    };
    let statuses = std::thread::scope(|scope| {
        [1, 2, 3, 4].map(|rack| scope.spawn(move || send_lines(rack))).map(|sender| sender.join().unwrap()).concat()
    });
    let count = |status| statuses.iter().filter(|found| **found == Some(status)).count();
    assert_eq!((count(204), count(400)), (30, 90));
    let stored = query_lines(&client, "SELECT count(*), count(*) FILTER (WHERE rack::int = v) FROM cpu").await;
    assert_eq!(stored, ["30|30"]);
}

#[tokio::test]
async fn columns_of_a_view_name_that_view() {
    let (_server, client) = start_connected().await;
    let setup = "CREATE TABLE readings (at timestamptz, site int, starts int, PRIMARY KEY (site, at));
        CREATE VIEW days AS SELECT date_trunc('day', at) AS day, sum(starts), site FROM readings GROUP BY 1, 3;
        CREATE VIEW sites AS SELECT site FROM days";
    run_each(&client, setup).await;
    for (query, expected) in [
        ("SELECT * FROM days", "days.1 days.2 days.3"),
        ("SELECT * FROM sites", "sites.1"),
        ("SELECT r.site, d.site, d.site + 0 FROM readings r JOIN days d ON true", "readings.2 days.3 -"),
        ("WITH w AS (SELECT site AS s FROM days ORDER BY day) SELECT * FROM (SELECT s FROM w) t", "days.3"),
        ("SELECT site FROM readings UNION ALL SELECT site FROM readings", "-"),
        ("DELETE FROM readings RETURNING starts", "readings.3"),
    ] {
        let mut sources = Vec::new();
        for described in client.prepare(query).await.unwrap().columns() {
            sources.push(match described.table_oid().zip(described.column_id()) {
                Some((oid, number)) => {
                    format!("{}.{number}", column(&client, &format!("SELECT {oid}::regclass")).await[0])
                }
                None => "-".to_owned(),
            });
        }
        assert_eq!(sources.join(" "), expected, "{query}");
    }
}
