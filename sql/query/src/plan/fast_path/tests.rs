//! Tests which queries take the fast path. [`Fixture::rows`] checks that their results match those of the full planner,
//! both for these queries and for all queries in the planner's scripts.

use datafusion::physical_plan::displayable;

use crate::plan::tests::{Fixture, parse};

async fn plan(f: &Fixture, sql: &str) -> Option<String> {
    let query = parse(sql).expect("the SQL is right");
    let direct = f.planner.plan_fast_path(&query, &f.context).await.expect("the vgroups answer")?;
    Some(displayable(direct.plan.as_ref()).indent(true).to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn common_queries_take_the_fast_path() {
    let f = Fixture::new();
    let lists = [
        "*",
        "ts, v",
        "v",
        "n AS number, v, ts, tbname",
        "n, n, location",
        "count(*)",
        "max(v), max(n), min(n), count(n)",
        "sum(n), sum(v), avg(n), avg(v)",
        "last(v), first(n), last(n) AS l, last(v)",
        "count(ts), last(ts), min(ts)",
    ];
    let conditions = [
        "",
        "WHERE tbname = 'd1'",
        "WHERE tbname IN ('d1', 'd2') AND ts >= '2024-01-01 00:00:02' AND (ts < '2024-01-01 00:00:36' AND v > 1)",
        "WHERE location = 'north' AND ts BETWEEN '2024-01-01' AND '2024-01-02' AND 40 >= n",
        "WHERE grp >= 2 AND ts <= now() - 1h",
        "WHERE tbname = 'nobody'",
        "WHERE ts < '2020-01-01'",
    ];
    let ends = ["", "ORDER BY ts", "ORDER BY ts DESC LIMIT 3", "ORDER BY ts LIMIT 2 OFFSET 1", "LIMIT 100"];
    let windows =
        ["INTERVAL(10s)", "INTERVAL(1d) ORDER BY 1 DESC", "INTERVAL(5s) LIMIT 2", "INTERVAL(1h) ORDER BY _wstart"];
    for (at, list) in lists.iter().enumerate() {
        for condition in conditions {
            let rows = at < 5;
            let ends = if rows { &ends[..] } else { &[ends[0], ends[4]][..] };
            let mut queries: Vec<String> =
                ends.iter().map(|end| format!("SELECT {list} FROM meters {condition} {end}")).collect();
            if !rows {
                queries.extend(windows.map(|end| format!("SELECT _wstart, {list} FROM meters {condition} {end}")));
            }
            for sql in queries {
                assert!(plan(&f, &sql).await.is_some(), "{sql}");
                f.rows(&sql, Vec::new()).await.expect(&sql);
            }
        }
    }
    for sql in [
        "SELECT * FROM d1",
        "SELECT v FROM alone ORDER BY ts DESC",
        "SELECT * FROM people p WHERE p.id > 1 LIMIT 1",
        "SELECT _wstart, max(v) FROM meters WHERE ts BETWEEN '2024-01-01' AND '2024-03-01' INTERVAL(1n)",
    ] {
        assert!(plan(&f, sql).await.is_some(), "{sql}");
        f.rows(sql, Vec::new()).await.expect(sql);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_queries_use_the_full_planner() {
    let f = Fixture::new();
    for sql in [
        "SELECT v + 1 FROM meters",
        "SELECT DISTINCT v FROM meters",
        "SELECT ts, max(v) FROM meters",
        "SELECT max(v) FROM meters ORDER BY ts",
        "SELECT v FROM meters ORDER BY v",
        "SELECT v FROM meters ORDER BY ts, n",
        "SELECT v AS ts FROM meters ORDER BY ts",
        "SELECT v FROM meters ORDER BY ts NULLS FIRST",
        "SELECT v FROM meters LIMIT 0",
        "SELECT v FROM meters WHERE v <> 1",
        "SELECT v FROM meters WHERE n > 1.5",
        "SELECT v FROM meters WHERE v > 1 OR n > 1",
        "SELECT v FROM meters, people",
        "SELECT v FROM nothing",
        "SELECT nothing FROM meters",
        "SELECT max(v) FROM meters GROUP BY tbname",
        "SELECT max(v) FILTER (WHERE n > 1) FROM meters",
        "SELECT count(DISTINCT v) FROM meters",
        "SELECT _wstart, max(v) FROM meters INTERVAL(10s) SLIDING(5s)",
        "SELECT _wstart, max(v) FROM meters PARTITION BY tbname INTERVAL(10s)",
        "SELECT _wstart, max(v) FROM meters WHERE ts >= '2024-01-01' INTERVAL(10s) FILL(NULL)",
        "SELECT _wstart, n, max(v) FROM meters INTERVAL(10s)",
        "SELECT date_trunc('minute', ts) FROM meters",
        "SELECT date_trunc('minute', ts) AS v, max(n) FROM meters GROUP BY v",
        "SELECT date_trunc('minute', ts), date_trunc('hour', ts), max(n) FROM meters GROUP BY 1",
        "SELECT date_trunc('minute', ts), max(n) FROM meters GROUP BY 1 ORDER BY ts",
        "SELECT date_trunc('nothing', ts), max(n) FROM meters GROUP BY 1",
        "SELECT max(location) FROM meters",
        // Calendar months cannot be listed without a bounded time range.
        "SELECT _wstart, max(v) FROM meters INTERVAL(1n)",
        "SELECT date_trunc('month', ts), max(v) FROM meters GROUP BY 1",
        "SELECT last(name) FROM people",
        "SELECT relname FROM pg_class",
        "SELECT user FROM meters",
    ] {
        let query = parse(sql).expect("the SQL is right");
        let direct = f.planner.plan_fast_path(&query, &f.context).await.expect("the vgroups answer");
        assert!(direct.is_none(), "{sql}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fast_path_pushes_work_down_to_vgroups() {
    let f = Fixture::new();
    let newest = plan(&f, "SELECT v FROM meters WHERE tbname = 'd1' ORDER BY ts DESC LIMIT 2").await.expect("direct");
    assert!(newest.contains("by time descending, limit=2") && !newest.contains("SortExec"), "{newest}");
    let windows =
        "SELECT _wstart, max(v) FROM meters WHERE tbname = 'd1' AND v > 1 INTERVAL(10s) ORDER BY 1 DESC LIMIT 3";
    let windows = plan(&f, windows).await.expect("direct");
    assert!(windows.contains("ShortExec: finish") && windows.contains("newest=3"), "{windows}");
    assert!(windows.contains("states=[max(v)], windows=10000, v in ["), "{windows}");
}
