//! Tests that the queries of dashboards get their fast plans, and that compiled expressions agree with planned ones.

use tests::fixtures::site::Site;
use tests::fixtures::statements::{query_lines, run};
use tests::grammar::dashboards;
use tests::raw::{self, RawClient};

/// Each line has a query, a text in its plan, and the most rows that the vgroups may return from `fleet` or `flat`.
const PLANS: &str = "\
SELECT * FROM fleet ORDER BY w DESC, ts, tbname LIMIT 5 => top 5 by w => 50
SELECT * FROM flat ORDER BY ts DESC, tbname LIMIT 5 => top 5 by ts => 50
SELECT * FROM fleet WHERE level LIKE '%1' ORDER BY ts DESC, tbname LIMIT 5 => top 5 by ts => 600
SELECT region, ts::date, avg(w), sum(rated) FROM fleet JOIN owners USING (device) GROUP BY 1, 2 => VgroupAggregate => 50
SELECT count(*), sum(n) FROM fleet JOIN owners USING (device) WHERE rated = 15 => VgroupAggregate => 1
SELECT sum(n) FROM fleet WHERE extract(hour FROM ts) > 4 AND extract(day FROM ts) < 6 => VgroupAggregate => 50
SELECT * FROM flat WHERE device = 'd1' ORDER BY ts DESC LIMIT 1 => top 1 by ts => 10
SELECT avg(w) FROM flat WHERE device = 'd1' => VgroupAggregate => 1
SELECT avg(w) FROM fleet WHERE level IN ('l0', 'l1') AND n <> 7 AND x IS NULL => VgroupAggregate => 4
SELECT avg(w) FILTER (WHERE level = 'l1'), sum(CASE WHEN n > 9 THEN 1 ELSE 0 END) FROM fleet => VgroupAggregate => 4
SELECT count(DISTINCT device), avg(w) FROM fleet => VgroupAggregate => 6
SELECT sum(10 / site * n) FROM fleet JOIN owners USING (device) WHERE rated = 0 => HashJoin => 2400
SELECT device, ts::date, sum(w * 2) FROM fleet GROUP BY 1, 2 => RunAggregate => 2400
SELECT device, round(corr(w, n) * 100) FROM fleet GROUP BY 1 => RunAggregate => 2400
SELECT ts::date, tbname, sum(n) FROM fleet GROUP BY 1, 2 ORDER BY 1, 2 => GroupSortExec => 50
SELECT count(*) FROM fleet WHERE n > 95 OR w < -9 => any of 2 filters => 2000
SELECT sum(w * 2) FROM fleet => not aggregated because of sum( => 2400
SELECT lag(n) OVER (PARTITION BY device ORDER BY ts) FROM fleet => table by table => 2400
SELECT lag(n) IGNORE NULLS OVER (PARTITION BY device ORDER BY ts) FROM fleet => TableOrderExec => 2400
SELECT lag(n) OVER (PARTITION BY site ORDER BY ts, tbname) FROM fleet => SortExec => 2400";

#[tokio::test]
async fn plans_read_no_more_than_they_need() {
    let site = Site::new();
    let server = site.start("data", &["query_partitions=2"]).await;
    run(&server.connect("postgres").await, "CREATE DATABASE d KEEP 36500").await;
    let client = server.connect("d").await;
    let plain = server.connect("d").await;
    for sql in dashboards::list_statements(false).join(&"FLUSH DATABASE d".to_owned()) {
        run(&client, &sql).await;
    }
    run(&plain, "SET optimizer = off").await;
    for line in PLANS.lines() {
        let [sql, text, rows_max] = line.split(" => ").collect::<Vec<_>>()[..] else { panic!("{line}") };
        let plan = query_lines(&client, &format!("EXPLAIN ANALYZE {sql}")).await.join("\n");
        let rows = plan.split_once("Exec: fl").and_then(|(_, leaf)| leaf.split_once("rows=")).map(|(_, rest)| rest);
        let rows: usize = rows.and_then(|rest| rest.split([',', ' ', ']', ')']).next()?.parse().ok()).expect(&plan);
        assert!(plan.contains(text) && rows <= rows_max.parse().unwrap(), "{line}\n{plan}");
        let mut results = [query_lines(&client, sql).await, query_lines(&plain, sql).await];
        results.iter_mut().for_each(|rows| rows.sort());
        assert_eq!(results[0], results[1], "{sql}");
    }
}

/// Each line has the type of a column, the type of `$2`, an expression, and values.
const INSERTS: &str = "\
timestamp|text|$2::timestamptz|'2026-03-29 02:30';'2026-01-01 00:00:00.123456789+01';'1767225600000000000';'x';NULL
timestamp|timestamptz|$2 + interval '1 day'|'2026-03-28 12:00';'2026-01-01 00:00:00.123456789';'infinity'
timestamp|timestamp|$2 AT TIME ZONE 'Asia/Tokyo'|'2026-03-28 12:00'
timestamp|float8|to_timestamp($2)|1767225600.25;-1;1e300
timestamp|bigint|to_timestamp($2 / 1000.0)|1767225600123;7
timestamp|bigint|$2::timestamp|1767225600123456789;7
timestamp|bigint|$2 * 1000000|1767225600123;7
bool|int|now() - $2 * interval '1 hour' < current_timestamp|1;0;-1
int|int|100 / $2 + 2147483600|7;0;1;-3;NULL
bigint|bigint|$2 * $2|100000;-100000;4000000000
int|float8|coalesce($2, 3)::int|2.5;NULL;'NaN'
float8|text|nullif($2, '')::float8|'1.5';'';'x'
float8|text|coalesce($2, 1.5) + 1|'2';NULL
int|text|greatest($2, 9)|'10'
float8|numeric|$2 / 3|1.50;100
text|text|$2::numeric|'1.50'
text|int|$2 / 4.0|10;1;3
text|float8|round($2::numeric, 2)|1.005;2.5
text|int|concat('h', -$2)|4;NULL
varchar(3)|text|upper($2)|'ab';'abcd'
text|text|$2::jsonb ->> 'a'|'{\"a\": 1.0}';'{'
text|timestamptz|$2::date::text|'2026-03-28 23:30Z'";

#[tokio::test]
async fn compiled_inserts_agree_with_planned_ones() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    run(&server.connect("postgres").await, "CREATE DATABASE d PRECISION 'ns' KEEP 36500").await;
    let mut differences = Vec::new();
    for line in tests::sample(INSERTS.lines(), 0) {
        let [column, parameter, expr, values] = line.split('|').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let mut outcomes = [Vec::new(), Vec::new()];
        for (is_cached, outcomes) in [true, false].into_iter().zip(&mut outcomes) {
            let client = server.connect("d").await;
            let insert = format!("(bigint, {parameter}) AS INSERT INTO t VALUES ($1, {expr})");
            run(&client, &format!("SET plan_cache = {is_cached}; DROP TABLE IF EXISTS t")).await;
            run(&client, &format!("CREATE TABLE t (ts timestamp, v {column}) WITH (kind = 'series')")).await;
            run(&client, &format!("PREPARE a {insert}; PREPARE b {insert} RETURNING *, v IS NULL")).await;
            run(&client, &format!("PREPARE c {insert} RETURNING v, ts")).await;
            for (round, settings) in
                ["TIME ZONE 'UTC'", "TIME ZONE 'Europe/Berlin'", "DateStyle = German"].into_iter().enumerate()
            {
                run(&client, &format!("SET {settings}")).await;
                for (key, (value, name)) in (round * 100..)
                    .zip(values.split(';').cycle().take(6).flat_map(|value| [(value, 'a'), (value, 'b'), (value, 'c')]))
                {
                    outcomes.push(match client.simple_query(&format!("EXECUTE {name} ({key}, {value})")).await {
                        Ok(messages) => format!("{messages:?}"),
                        Err(error) => format!("{:?}", error.code()),
                    });
                }
            }
            outcomes.extend(query_lines(&client, "SELECT * FROM t").await);
        }
        let difference = outcomes[0].iter().zip(&outcomes[1]).rfind(|(cached, planned)| cached != planned);
        differences.extend(difference.map(|pair| format!("{line}: {pair:?}")));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test]
async fn repeated_statements_see_the_present() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    run(&server.connect("postgres").await, "CREATE DATABASE d").await;
    let client = server.connect("d").await;
    run(&client, "CREATE STABLE m (ts timestamp, v int, w int) TAGS (host text)").await;
    run(&client, "CREATE TABLE p (id serial, at timestamptz DEFAULT current_timestamp, r float8 DEFAULT random())")
        .await;
    run(&client, "PREPARE newest (int) AS SELECT w FROM m WHERE host = 'h' || $1 ORDER BY ts DESC LIMIT 1").await;
    for n in 1..7 {
        let expected = [n.to_string()];
        run(&client, &format!("INSERT INTO h{n} USING m TAGS ('h{n}') VALUES ('2026-01-01', 0, {n})")).await;
        assert_eq!(query_lines(&client, &format!("EXECUTE newest ({n})")).await, expected);
        assert_eq!(query_lines(&client, "INSERT INTO p DEFAULT VALUES RETURNING id").await, expected);
        assert_eq!(query_lines(&client, "INSERT INTO h1 (ts, v) VALUES ('2026-01-01', 9) RETURNING w").await, ["1"]);
    }
    assert_eq!(query_lines(&client, "SELECT count(DISTINCT at), count(DISTINCT r) FROM p").await, ["6|6"]);
}

#[tokio::test]
async fn batches_return_the_same_as_planned_statements() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    run(&server.connect("postgres").await, "CREATE DATABASE d KEEP 36500").await;
    let inserts = [
        "s (ts, v, t) VALUES (to_timestamp($1::int), $1::int, nullif($1::int, 3)::text) RETURNING t, ts, v",
        "s (ts, v) VALUES (to_timestamp($1::int), 0) RETURNING t",
        "s (ts, v) VALUES ('2026-01-01', $1::int), ('2026-01-01', 0) RETURNING v",
        "p (v) VALUES ($1::int), (-$1::int) RETURNING *",
    ];
    let [cached, planned] = [true, false].map(|is_cached| {
        let mut client = RawClient::connect(server.port, "d");
        client.query(&format!("SET plan_cache = {is_cached}; DROP TABLE IF EXISTS s, p"));
        client.query("CREATE TABLE s (ts timestamp, v int, t text) WITH (kind = 'series')");
        client.query("CREATE TABLE p (id serial, v int UNIQUE, t text)");
        let mut responses = Vec::new();
        // The second batch fails at its third value.
        for values in [["1", "2", "3", "4", "5"], ["6", "7", "6", "8", "9"], ["10", "11", "12", "13", "14"]] {
            let mut batch = Vec::new();
            for insert in inserts {
                batch.push(raw::parse("", &format!("INSERT INTO {insert}"), &[]));
                batch.extend(values.iter().flat_map(|value| [raw::bind("", "", &[value]), raw::execute("", 0)]));
            }
            // A batch that fails has used more numbers of the sequence.
            client.query(&format!("SELECT setval('p_id_seq', {} * 100)", values[0]));
            let has_duplicate = values[0] == values[2];
            let lines = client.exchange(&[batch.concat(), raw::sync()].concat()).into_iter();
            responses
                .extend(lines.filter(|line| !(has_duplicate && line.starts_with("row") && line.ends_with("|NULL"))));
        }
        [responses, client.query("SELECT * FROM s; SELECT * FROM p")].concat().join("\n")
    });
    assert_eq!(cached, planned);
    assert_eq!((cached.matches("INSERT 0").count(), cached.matches("23505").count()), (57, 1), "{cached}");
}
