//! Compares seeded joins with PostgreSQL 15, on tables that are large enough to be reordered and filtered in their
//! scans.

use tests::fixtures::statements::run_all;
use tests::postgres::Postgres;
use tests::raw::RawClient;
use tests::{Options, Server};

use crate::uncommitted_rows::Random;

/// The name and the size of each table. All have the same columns.
const TABLES: [(&str, usize); 3] = [("large", 6000), ("medium", 500), ("tiny", 12)];
const JOINS: [&str; 8] = ["JOIN", "JOIN", "JOIN", "JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"];
/// In these texts, `@` stands for a table, and `#` for an earlier alias.
const SOURCES: [&str; 8] = [
    "@",
    "@",
    "@",
    "@",
    "(SELECT * FROM @ ORDER BY id DESC LIMIT 300)",
    "(SELECT ref AS id, max(id) AS ref, min(name) AS name, round(avg(price), 2) AS price, max(day) AS day FROM @ \
     GROUP BY 1)",
    "(SELECT id, row_number() OVER (ORDER BY id DESC) AS ref, name, price, day FROM @)",
    "(SELECT * FROM @ WHERE id > 12 UNION ALL SELECT * FROM tiny)",
];
const CONDITIONS: [&str; 16] = [
    "true",
    "#.name = 'n3'",
    "#.name IN ('n1', 'n2', 'n5', 'n6')",
    "#.name > 'n4'",
    "#.price < 7",
    "#.price BETWEEN 2.505 AND 9.5",
    "#.day < date '2024-01-05' + interval '3 days'",
    "#.day >= timestamp '2024-01-20 12:00'",
    "#.ref IS NULL",
    "(#.id < t0.ref OR t0.name = 'n1')",
    "#.ref IN (SELECT ref FROM @ WHERE name = 'n2')",
    "#.ref NOT IN (SELECT ref FROM @ WHERE id < 10)",
    "NOT EXISTS (SELECT 1 FROM @ s WHERE s.id = #.ref AND s.name <> #.name)",
    "EXISTS (SELECT 1 FROM tiny s WHERE s.ref IS NOT DISTINCT FROM #.ref)",
    "#.price < (SELECT avg(price) FROM @ s WHERE s.ref = #.ref)",
    "#.id > (SELECT count(*) FROM @ s, tiny u WHERE s.id = u.ref AND s.ref = #.ref)",
];
/// Joins in which NULL has a partner, or decides the result.
const NULL_QUERIES: [&str; 5] = [
    "SELECT count(*) FROM (SELECT ref FROM large INTERSECT SELECT ref FROM tiny) s",
    "SELECT count(*) FROM (SELECT ref FROM tiny EXCEPT SELECT ref FROM large) s",
    "SELECT count(*) FROM tiny t JOIN large l ON t.ref IS NOT DISTINCT FROM l.ref",
    "SELECT count(*) FROM tiny WHERE id NOT IN (SELECT ref FROM large WHERE ref > 20 OR ref IS NULL)",
    "SELECT count(*) FROM tiny t JOIN (SELECT ref FROM medium m FULL \
     JOIN large USING (ref)) s ON t.id = coalesce(s.ref, 1)",
];

fn generate_query(random: &mut Random) -> String {
    let mut pick = |texts: &[&str], aliases: u64| {
        let text = texts[random.below(texts.len() as u64) as usize];
        let table = TABLES[random.below(3) as usize].0;
        text.replace('@', table).replace('#', &format!("t{}", random.below(aliases)))
    };
    let mut from = format!("{} t0", pick(&SOURCES, 1));
    for next in 1..4 {
        let key = pick(&["#.ref", "#.id", "#.ref + 1"], next);
        from += &format!(" {} {} t{next} ON t{next}.id = {key}", pick(&JOINS, 1), pick(&SOURCES, 1));
    }
    let outputs = "count(*), sum(t0.id), sum(t1.ref), max(t2.name), sum(t3.price * (1 - t0.price) * t1.price)::float8";
    format!("SELECT {outputs} FROM {from} WHERE {} AND {}", pick(&CONDITIONS, 4), pick(&CONDITIONS, 4))
}

fn load_tables(client: &mut RawClient) {
    for (name, rows) in TABLES {
        let script = format!(
            "CREATE TABLE {name} (id INT PRIMARY KEY, ref INT, name TEXT, price NUMERIC(15,2), day DATE);
             INSERT INTO {name} SELECT i, CASE WHEN i % 11 > 0 THEN i * 7 % ({rows} / 2) END, 'n' || nullif(i % 9, 0),
               nullif(i % 53, 0) * 0.25, date '2024-01-01' + (i % 31)::int FROM generate_series(1, {rows}) AS g (i);
             CREATE INDEX ON {name} (ref)"
        );
        run_all(client, &script);
    }
}

#[tokio::test]
async fn reordered_joins_match_postgres() {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    let mut clients = [server.port, postgres.port].map(|port| RawClient::connect(port, "postgres"));
    for (client, finish) in clients.iter_mut().zip(["FLUSH DATABASE postgres", "ANALYZE; SET jit = off"]) {
        load_tables(client);
        run_all(client, &format!("{finish}; UPDATE large SET name = 'n3', ref = 5 WHERE id > 5990"));
    }
    let count = std::env::var("STATEMENTS").map_or(tests::scaled(200), |count| count.parse().expect("a number"));
    let mut random = Random(7);
    let seeded = (0..count).map(|_| generate_query(&mut random));
    let mut differences = Vec::new();
    for sql in NULL_QUERIES.map(str::to_owned).into_iter().chain(seeded) {
        let [found, expected] =
            clients.each_mut().map(|client| client.query(&sql).into_iter().find(|line| !line.starts_with("columns")));
        differences.extend((found != expected).then(|| format!("{sql}\n  {found:?} instead of {expected:?}")));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test]
async fn small_tables_are_joined_first_and_no_cross_join_remains() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = &mut RawClient::connect(server.port, "postgres");
    load_tables(client);
    let query =
        "EXPLAIN SELECT l.name FROM large l, medium m, tiny t WHERE l.ref = m.id AND m.ref = t.id AND t.name = 'n1'";
    let plan = client.query(query);
    let last_join = plan.iter().find(|line| line.contains("HashJoinExec")).expect("a join");
    assert!(last_join.contains("on=[(id@0, ref@0)]"), "{plan:#?}");
    assert_eq!(
        plan.iter()
            .filter(|line| line.contains("HashJoinExec") || line.contains("ScanExec"))
            .position(|line| line.contains("ScanExec")),
        Some(2),
        "{plan:#?}"
    );
    let plan = client.query(&format!(
        "{query} AND l.id = (SELECT min(a.id) FROM large a, tiny b WHERE a.ref = b.id AND a.day = l.day)"
    ));
    assert!(plan.concat().contains("HashJoinExec") && !plan.concat().contains("CrossJoinExec"), "{plan:#?}");
}
