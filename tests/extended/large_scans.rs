//! Compares scans with PostgreSQL 15, on a table that is large enough to be read in parallel and grouped by
//! dictionaries.

use tests::fixtures::statements::run_all;
use tests::postgres::Postgres;
use tests::raw::RawClient;
use tests::{Options, Server};

const LOAD: &str = "CREATE TABLE sales (id INT, region TEXT, product VARCHAR(12), units INT, price FLOAT8);
    INSERT INTO sales SELECT i, repeat('r', nullif(i % 5, 4)::int), 'p' || i % (i / 100 + 1), nullif(i % 97, 0), i % 8
      FROM generate_series(1, 210000) AS g (i) ORDER BY i";
const CHANGES: &str = "ALTER TABLE sales ADD COLUMN note TEXT;
    UPDATE sales SET region = 'moved', note = 'n' WHERE id BETWEEN 8000 AND 8400;
    DELETE FROM sales WHERE id BETWEEN 100000 AND 100500;
    INSERT INTO sales VALUES (300000, 'new', NULL, 1, 'NaN', '')";
const GROUPINGS: [&str; 5] = [
    "SELECT region, count(*), count(units), sum(units), max(price), sum(price) FROM sales GROUP BY 1 ORDER BY 1",
    "SELECT product, region, min(units), count(region) FROM sales WHERE price > 6 GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT region, sum(price) FROM sales WHERE units > 1000 GROUP BY 1",
    "SELECT note, count(*) FROM sales GROUP BY 1 ORDER BY 1",
    "SELECT DISTINCT region FROM sales ORDER BY 1",
];
const SCANS: [&str; 3] = [
    "SELECT count(*), sum(id), min(price) FROM sales WHERE units < 50",
    "SELECT count(*), sum(id + units) FROM sales WHERE product > 'p1'",
    "SELECT id FROM sales WHERE region = 'new'",
];

fn query_rows(client: &mut RawClient, sql: &str) -> Vec<String> {
    client.query(sql).into_iter().filter(|line| !line.starts_with("columns")).collect()
}

#[tokio::test]
async fn parallel_scans_and_text_groups_match_postgres() {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    let [ours, theirs] = &mut [server.port, postgres.port].map(|port| RawClient::connect(port, "postgres"));
    run_all(ours, &format!("{LOAD}; FLUSH DATABASE postgres; {CHANGES}"));
    run_all(theirs, &format!("{LOAD}; {CHANGES}"));
    for sql in GROUPINGS {
        let plan = ours.query(&format!("EXPLAIN {sql}")).concat();
        assert!(plan.contains("VgroupAggregateExec: sales,"), "{plan}");
    }
    for sql in GROUPINGS.into_iter().chain(SCANS) {
        assert_eq!(query_rows(ours, sql), query_rows(theirs, sql), "{sql}");
    }

    // More cursors stay open than may read ahead. Each keeps its snapshot and the order of the rows.
    let writer = &mut RawClient::connect(server.port, "postgres");
    let sql = "SELECT id FROM sales WHERE units = 3";
    for (client, order) in [(&mut *ours, ""), (&mut *theirs, "ORDER BY id")] {
        run_all(client, "BEGIN");
        for cursor in 0..3 {
            run_all(client, &format!("DECLARE c{cursor} CURSOR FOR {sql} {order}; FETCH 1 FROM c{cursor}"));
        }
    }
    run_all(writer, "DELETE FROM sales WHERE id > 209000; FLUSH DATABASE postgres");
    for fetch in ["FETCH ALL FROM c2", "FETCH ALL FROM c0"] {
        assert_eq!(query_rows(ours, fetch), query_rows(theirs, fetch));
    }
}

#[tokio::test]
async fn alternatives_on_one_column_narrow_the_scan() {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    let [ours, theirs] = &mut [server.port, postgres.port].map(|port| RawClient::connect(port, "postgres"));
    let load = "CREATE TABLE t (ts TIMESTAMP, id INT, name TEXT, price NUMERIC(9, 2)) WITH (kind = 'series');
        INSERT INTO t SELECT to_timestamp(2000000000 + i), i, 'n' || nullif(i % 50, 7), i / 4.0
          FROM generate_series(1, 20000) AS g (i)";
    run_all(ours, &format!("{load}; FLUSH DATABASE postgres"));
    run_all(theirs, &load.replace("WITH (kind = 'series')", ""));
    for (condition, is_narrowed) in [
        ("id IN (9000, 5)", true),
        ("name IN ('n3', 'n21')", true),
        ("price BETWEEN 30 AND 40 OR price < 2 OR price = 7.25", true),
        ("(id > 5 AND name = 'n9' AND id < 500) OR id = 600", true),
        ("ts IN ('2033-05-18 04:00', '2033-05-18 05:00')", true),
        ("(ts > '2033-05-18 08:00' AND name = 'n1') OR ts = '2033-05-18 07:00'", true),
        ("id < 5 OR id > 19000", false),
        ("id = 5 OR name = 'n6'", false),
        ("name = 'n6' OR name IS NULL", false),
        ("ts = '2033-05-18 04:00' OR id = 5", false),
    ] {
        let sql = format!("SELECT count(*), sum(id) FROM t WHERE {condition}");
        assert_eq!(query_rows(ours, &sql), query_rows(theirs, &sql), "{sql}");
        let plan = ours.query(&format!("EXPLAIN {sql}")).concat();
        assert_eq!([" in [", " one of [", "range=[2"].iter().any(|text| plan.contains(text)), is_narrowed, "{plan}");
    }
}
