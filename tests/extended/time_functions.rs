//! Tests that functions of time give the same results for each window as for each row, and that they narrow scans.

use tests::fixtures::site::Site;
use tests::fixtures::statements::{query_lines, run};
use tokio_postgres::Client;

const ZONES: [&str; 6] = [
    "UTC",
    "Europe/Berlin",
    "Asia/Kathmandu",
    "Australia/Lord_Howe",
    "America/Havana",
    "AAA3BBB2:20,M3.5.0/0:10,M10.5.0",
];
/// The days before the clocks of these zones change, and before 1970.
const DAYS: &str = "('1969-12-31'), ('1985-12-31'), ('2025-03-08'), ('2025-03-29'), ('2025-04-05'), ('2025-10-04'), \
    ('2025-10-25'), ('2025-11-01')";
const RECENT: &str = "ts BETWEEN '2025-01-01' AND '2026-01-01'";

const KEYS: [&str; 25] = [
    "floor(extract(epoch FROM ts) / 1800) * 1800",
    "to_timestamp(floor((extract(epoch FROM ts) + 600) / 60 / 60))",
    "extract(epoch FROM ts)::bigint / 3600",
    "(extract(epoch FROM ts) / 3600)::int",
    "floor(extract(epoch FROM ts))::bigint / 7200",
    "date_trunc('hour', ts)",
    "date_trunc('day', ts)",
    "date_trunc('month', ts)",
    "date_trunc('day', ts, 'America/Havana')",
    "date_trunc('week', ts + interval '1 day') - interval '1 day'",
    "date_trunc('hour', ts AT TIME ZONE 'Asia/Kathmandu' AT TIME ZONE 'Australia/Lord_Howe')",
    "(ts - interval '90 minutes')::date",
    "ts::date",
    "time_bucket('50 minutes', ts)",
    "time_bucket('1 month', ts)",
    "time_bucket('1 day', ts, interval '20 minutes')",
    "time_bucket('2 hours', ts, 'Europe/Berlin')",
    "time_bucket('1 day', ts, 'Asia/Kathmandu', '2001-01-01 06:00', '1 hour')",
    "date_bin('7 hours', ts, '2001-01-01 00:10')",
    "extract(isodow FROM ts) * 100 + extract(hour FROM ts)",
    "extract(timezone FROM ts)",
    "to_char(ts, 'YYYY-MM-DD AM TZ')",
    "upper(site)",
    "tbname || ts::date",
    "CASE WHEN extract(hour FROM ts) < 6 THEN site END",
];

/// These would round a finer time.
const MILLISECOND_KEYS: [&str; 2] = ["floor(date_part('epoch', ts) / 2700)", "date_trunc('day', ts::timestamp)"];

const CONDITIONS: [&str; 7] = [
    "extract(hour FROM ts) BETWEEN 2 AND 3 OR site = 'a'",
    "ts::date = '2025-10-26' AND v > 9",
    "date_trunc('month', ts) = '2025-03-01'",
    "date_trunc('day', ts AT TIME ZONE 'Pacific/Apia') <= '2025-03-30'",
    "extract(epoch FROM ts) BETWEEN 1743296400 AND 1743300000",
    "extract(epoch FROM ts)::bigint = 0",
    "extract(year FROM ts) = 1986",
];

async fn assert_optimizer_agrees([optimized, plain]: &[Client; 2], sql: &str, zone: &str) {
    let (found, expected) = tokio::join!(query_lines(optimized, sql), query_lines(plain, sql));
    let difference = found.iter().zip(&expected).find(|(found, expected)| found != expected);
    assert_eq!((difference, found.len()), (None, expected.len()), "{zone}: {sql}");
}

async fn check_precision(precision: &str, per_second: i64, zones: &[&str]) {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    run(&server.connect("postgres").await, &format!("CREATE DATABASE d KEEP 25000 PRECISION '{precision}'")).await;
    let both = [server.connect("d").await, server.connect("d").await];
    run(&both[1], "SET optimizer = off; CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (site VARCHAR(1))").await;
    let starts =
        query_lines(&both[0], &format!("SELECT extract(epoch FROM d::date)::bigint FROM (VALUES {DAYS}) t (d)")).await;
    for (table, tag, before) in [("a", "'a'", 0), ("b", "'A'", 1), ("c", "NULL", per_second / 2 + 1)] {
        let seconds = starts.iter().flat_map(|start| (48..128).map(|n| start.parse::<i64>().unwrap() + n * 900));
        // A number cannot stand for a time in 1970, so the times are written as text.
        let format_time = |second: i64| {
            let time =
                chrono::DateTime::from_timestamp_nanos((second * per_second - before) * (1_000_000_000 / per_second));
            time.to_rfc3339()
        };
        let rows: Vec<_> = seconds.zip(0..).map(|(second, v)| format!("('{}', {v})", format_time(second))).collect();
        let insert = format!("INSERT INTO {table} USING m TAGS ({tag}) VALUES {}", rows.join(" "));
        run(&both[0], &format!("FLUSH DATABASE d; {insert}")).await;
    }
    run(&both[0], "UPDATE a SET v = NULL WHERE v % 7 = 0; DELETE FROM b WHERE v % 11 = 0").await;
    for zone in zones {
        for client in &both {
            run(client, &format!("SET TIME ZONE '{zone}'")).await;
        }
        let keys = KEYS.into_iter().chain(MILLISECOND_KEYS.into_iter().filter(|_| precision == "ms"));
        // Each precision gets another sample.
        for key in tests::sample(keys, per_second.ilog10() as usize) {
            let query = format!("SELECT {key}, count(*), sum(v), max(ts) FROM m WHERE {RECENT} GROUP BY 1 ORDER BY 1");
            let plan = query_lines(&both[0], &format!("EXPLAIN {query}")).await.join("\n");
            assert!(plan.contains("VgroupAggregateExec"), "{zone}: {query}\n{plan}");
            // The cached plan must not serve the older times.
            for _ in 0..3 {
                run(&both[0], &query).await;
            }
            assert_optimizer_agrees(&both, &query, zone).await;
            assert_optimizer_agrees(&both, &query.replace("2025-01-01", "1969-01-01"), zone).await;
            assert_optimizer_agrees(
                &both,
                &format!("SELECT k, avg(v) FROM (SELECT {key} k, v FROM a) s GROUP BY k ORDER BY k DESC LIMIT 3"),
                zone,
            )
            .await;
        }
        for condition in CONDITIONS {
            assert_optimizer_agrees(&both, &format!("SELECT count(*), sum(v) FROM m WHERE {condition}"), zone).await;
            let newest = format!(
                "SELECT time_bucket('1 hour', ts), tbname, last(v) FROM m WHERE {condition} GROUP BY 1, 2 \
                 ORDER BY 1 DESC, 2 LIMIT 4"
            );
            assert_optimizer_agrees(&both, &newest, zone).await;
        }
    }
    for condition in &CONDITIONS[1..] {
        let plan = query_lines(&both[0], &format!("EXPLAIN SELECT * FROM m WHERE {condition}")).await.concat();
        assert!(plan.contains("range=[") && !plan.contains("∞]"), "{plan}");
    }
}

#[tokio::test]
async fn milliseconds() {
    check_precision("ms", 1000, &Vec::from_iter(tests::sample(ZONES, 1))).await;
}

#[tokio::test]
async fn finer_precisions() {
    check_precision("us", 1_000_000, &ZONES[..1]).await;
    check_precision("ns", 1_000_000_000, &ZONES[1..2]).await;
}
