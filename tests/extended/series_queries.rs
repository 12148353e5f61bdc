//! Tests row windows, streaming window functions such as DIFF, INTERP and joins by time on random rows, against
//! equivalent plain SQL in PostgreSQL 15.

use tests::postgres::Postgres;
use tests::{Options, Server, cells, column};
use tokio_postgres::Client;

/// The child tables, with their sites and row counts. The first has more rows than fit in one batch.
const TABLES: [(&str, &str, u64); 5] =
    [("t0", "'a'", 9000), ("t1", "'b'", 2500), ("t2", "'b'", 300), ("t3", "NULL", 40), ("t4", "'c'", 1)];
/// The time span of the rows in milliseconds, starting at 2024-01-01.
const SPAN_MS: u64 = 900_000;

/// Connections to Marigraph and PostgreSQL, both loaded with the same rows.
struct ServerPair {
    ours: Client,
    theirs: Client,
    _servers: (Server, Postgres, tempfile::TempDir),
}

impl ServerPair {
    /// Starts and loads both servers. All rows of `m` have distinct timestamps. `n` has some of these timestamps, with
    /// other sites.
    async fn start() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let server = Server::start(folder.path(), &Options::default()).await;
        let postgres = Postgres::start().await;
        let ours = server.connect("postgres").await;
        let theirs = postgres.connect().await;
        let create = "CREATE DATABASE d KEEP 36500 VGROUPS 3; USE d; \
            CREATE STABLE m (ts TIMESTAMP, v INT, s INT) TAGS (site VARCHAR(4))";
        ours.batch_execute(create).await.expect("a table");
        let create = "SET jit = off; CREATE TABLE m (tbname text, site text, ts timestamptz UNIQUE, v int, s int); \
                      CREATE INDEX ON m (site, ts); CREATE INDEX ON m (tbname, ts)";
        theirs.batch_execute(create).await.expect("a table");
        let mut seed = 20_u64;
        let mut random = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % below
        };
        let mut script = "SET TIME ZONE 'UTC';".to_owned();
        for (at, (table, site, rows)) in (0..).zip(TABLES) {
            let step = SPAN_MS / rows / 10;
            let values: Vec<String> = (0..rows)
                .map(|row| {
                    let ms = (row * step + random(step)) * 10 + at;
                    let [v, s] = [100, 2]
                        .map(|below| if random(5) == 0 { "NULL".to_owned() } else { random(below).to_string() });
                    format!(
                        "('{table}', {site}, '2024-01-01 00:{:02}:{:02}.{:03}', {v}, {s})",
                        ms / 60_000,
                        ms / 1000 % 60,
                        ms % 1000
                    )
                })
                .collect();
            script += &format!("INSERT INTO m (tbname, site, ts, v, s) VALUES {};", values.join(", "));
        }
        script += "CREATE TABLE n AS SELECT CASE WHEN v > 0 THEN ts END AS ts, CASE s WHEN 0 THEN 'a' WHEN 1 THEN 'b' \
            END AS site FROM m WHERE v < 9";
        for (client, then) in [(&ours, "FLUSH DATABASE d"), (&theirs, "ANALYZE")] {
            for sql in script.split(';').chain([then]) {
                client.batch_execute(sql).await.expect("rows");
            }
        }
        Self { ours, theirs, _servers: (server, postgres, folder) }
    }

    async fn assert_same_rows(&self, ours: &str, theirs: &str) {
        let got = fetch_rows(&self.ours, ours).await;
        let wanted = fetch_rows(&self.theirs, theirs).await;
        assert!(!wanted.is_empty(), "{theirs}");
        assert_eq!(got.iter().zip(&wanted).find(|(got, wanted)| got != wanted), None, "{ours}");
        assert_eq!(got.len(), wanted.len(), "{ours}");
    }
}

/// Returns a query's rows, sorted, with numbers rounded to five decimals.
async fn fetch_rows(client: &Client, sql: &str) -> Vec<Vec<String>> {
    let messages = client.simple_query(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    let shown =
        |cell: &str| cell.parse::<f64>().map_or_else(|_| cell.to_owned(), |number| format!("{:.5}", number + 1e-9));
    let mut rows: Vec<Vec<String>> =
        cells(&messages).map(|row| row.iter().map(|cell| shown(cell.unwrap_or("NULL"))).collect()).collect();
    rows.sort();
    rows
}

/// The partitionings to test, as (key, clause): by table, by a tag that requires sorting, and none.
const PARTITIONS: [(&str, &str); 3] = [("tbname", "PARTITION BY tbname"), ("site", "PARTITION BY site"), ("0 + 0", "")];

#[tokio::test]
async fn row_windows_and_streaming_functions_match_postgres() {
    let both = ServerPair::start().await;
    for (key, partition) in PARTITIONS {
        let w = format!("WINDOW w AS (PARTITION BY {key} ORDER BY ts)");
        let last_state = "max((extract(epoch FROM ts) * 2000)::bigint + s) OVER (w ROWS BETWEEN UNBOUNDED PRECEDING \
            AND 1 PRECEDING) % 2";
        for (clause, begins) in [
            ("SESSION(ts, 150a)", "ts - lag(ts) OVER w > '150 ms'"),
            ("COUNT_WINDOW(7)", "row_number() OVER w % 7 = 1"),
            ("STATE_WINDOW(s) EXTEND(1)", &format!("s <> {last_state}")),
        ] {
            let ours = format!(
                "SELECT {key}, _wstart, count(*), sum(v) FROM m \
                 WHERE v % 9 > 0 {partition} {clause} HAVING count(s) > 0"
            );
            let theirs = format!(
                "SELECT {key}, min(ts), count(*), sum(v) FROM (SELECT *, count(*) FILTER (WHERE b) OVER w AS n \
                 FROM (SELECT *, {begins} AS b FROM m WHERE v % 9 > 0 {w}) x {w}) y GROUP BY 1, n HAVING count(s) > 0"
            );
            both.assert_same_rows(&ours, &theirs).await;
        }
        let ours =
            format!("SELECT _wstart, _wend, count(*) FROM m {partition} EVENT_WINDOW START WITH v > 80 END WITH s = 1");
        let theirs = format!(
            "SELECT min(ts), max(ts), count(*) FROM (SELECT *, bool_or(v > 80) OVER (PARTITION BY {key}, n ORDER BY \
             ts) AS open FROM (SELECT *, sum(coalesce(s, 0)) OVER w - coalesce(s, 0) AS n FROM m {w}) x) y WHERE open \
             GROUP BY {key}, n HAVING max(s) = 1"
        );
        both.assert_same_rows(&ours, &theirs).await;
        let ours = format!("SELECT ts, diff(v, 2), csum(v), mavg(v, 3), derivative(v, 1s, 0) FROM m {partition}");
        let theirs = format!(
            "SELECT ts, v - lag(v) OVER w, sum(v) OVER w, (v + lag(v) OVER w + lag(v, 2) OVER w) / 3.0, \
             (v - lag(v) OVER w) / extract(epoch FROM ts - lag(ts) OVER w) FROM m WHERE v IS NOT NULL {w}"
        );
        both.assert_same_rows(&ours, &theirs).await;
    }
    let plan =
        column(&both.ours, "EXPLAIN SELECT sum(d) FROM (SELECT diff(v) d FROM m WHERE v % 2 = 0 PARTITION BY tbname)")
            .await
            .join("\n");
    let (_, below) = plan.split_once("WalkExec: diff, table by table").unwrap_or_else(|| panic!("{plan}"));
    assert!(!below.contains("Repartition") && !below.contains("Sort"), "{plan}");
}

#[tokio::test]
async fn interp_matches_equivalent_subqueries() {
    let both = ServerPair::start().await;
    let range = "'2024-01-01 00:02:00', '2024-01-01 00:15:30'";
    for (pushed, skips) in [("on", 0), ("on", 1), ("off", 0)] {
        both.ours.batch_execute(&format!("SET push_aggregates = {pushed}")).await.expect("a setting");
        let sample = |side| {
            format!(
                "LEFT JOIN LATERAL (SELECT * FROM m WHERE tbname = t AND ({skips} = 0 OR v >= 0) AND ts {side} LIMIT 1)"
            )
        };
        let before = sample("<= p ORDER BY ts DESC");
        let next = sample(">= p ORDER BY ts");
        let line = "trunc(a.v + (b.v - a.v) * extract(epoch FROM p - a.ts) / greatest(extract(epoch \
            FROM b.ts - a.ts), 0.001))";
        for (fill, value, found) in [
            ("PREV", "a.v", "a.ts <= p"),
            ("NEXT", "b.v", "b.ts >= p"),
            ("NEAR", "CASE WHEN b.ts IS NULL OR p - a.ts <= b.ts - p THEN a.v ELSE b.v END", "a.ts <= p OR b.ts >= p"),
            ("LINEAR", line, "a.ts <= b.ts"),
            ("NONE", "a.v", "a.ts = p"),
        ] {
            let ours = format!(
                "SELECT tbname, _irowts, _isfilled, interp(v, {skips}) \
                 FROM m PARTITION BY tbname RANGE({range}) EVERY(7s) FILL({fill})"
            );
            let theirs = format!(
                "SELECT t, p, a.ts IS DISTINCT FROM p, {value} FROM (SELECT DISTINCT tbname t FROM m) x CROSS JOIN \
                 generate_series({range}::timestamptz, '7 s') p {before} a ON true {next} b ON true WHERE {found}"
            );
            both.assert_same_rows(&ours, &theirs).await;
        }
    }
}

#[tokio::test]
async fn time_joins_match_equivalent_subqueries() {
    let both = ServerPair::start().await;
    let around = "b.ts BETWEEN a.ts - interval '300 ms' AND a.ts + interval '200 ms'";
    let minute = "a.ts BETWEEN '2024-01-01 00:07' AND '2024-01-01 00:08'";
    for (kept, keys, condition) in [
        ("n", "a.site = b.site", "true"),
        ("n", "b.s = 1", "b.v > 50"),
        ("m", "a.tbname = b.tbname", minute),
        ("m", "a.s = b.s AND b.site = a.site", minute),
        ("m", "a.site = b.site", "true"),
    ] {
        for (kind, more, search) in [
            ("ASOF", "", "b.ts <= a.ts ORDER BY b.ts DESC LIMIT 1"),
            ("ASOF", "AND a.ts > b.ts", "b.ts < a.ts ORDER BY b.ts DESC LIMIT 1"),
            ("ASOF", "AND a.ts > b.ts JLIMIT 3", "b.ts < a.ts ORDER BY b.ts DESC LIMIT 3"),
            ("ASOF", "AND b.ts > a.ts JLIMIT 2", "b.ts > a.ts ORDER BY b.ts LIMIT 2"),
            ("ASOF", "AND a.ts <= b.ts TOLERANCE 200a", &format!("b.ts >= a.ts AND {around} ORDER BY b.ts LIMIT 1")),
            ("WINDOW", "WINDOW_OFFSET(-300a, 200a)", around),
            ("WINDOW", "WINDOW_OFFSET(-300a, 200a) JLIMIT 2", &format!("{around} ORDER BY b.ts LIMIT 2")),
        ] {
            let select = |from: String| format!("SELECT a.ts, b.ts, b.v FROM {from} WHERE {condition}");
            let theirs =
                select(format!("{kept} a LEFT JOIN LATERAL (SELECT * FROM m b WHERE {keys} AND {search}) b ON true"));
            both.assert_same_rows(&select(format!("{kept} a LEFT {kind} JOIN m b ON {keys} {more}")), &theirs).await;
            if kept == "n" {
                both.assert_same_rows(&select(format!("m b RIGHT {kind} JOIN n a ON {keys} {more}")), &theirs).await;
            }
        }
    }
    let ours = "SELECT a.ts, count(b.*), sum(b.v) FROM t3 a LEFT WINDOW JOIN m b WINDOW_OFFSET(-13m, 0s)";
    let theirs = "SELECT a.ts, count(*), sum(b.v) FROM m a JOIN m b ON a.ts - b.ts BETWEEN '0' AND '13 min' \
        WHERE a.tbname = 't3' GROUP BY 1";
    both.assert_same_rows(ours, theirs).await;
    // Two child tables need no sort, and the second is read only in the time range that the condition requires.
    let plan =
        column(&both.ours, &format!("EXPLAIN SELECT * FROM t1 a ASOF JOIN t0 b WHERE {minute}")).await.join("\n");
    assert!(
        plan.contains("NearestExec")
            && !plan.to_lowercase().contains("sort")
            && plan.matches("range=[17040676").count() == 2,
        "{plan}"
    );
}
