//! Tests the memory budget of the process. A statement that needs more than its share spills or fails with 53200, and
//! the session and the server continue.

use std::io::Cursor;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::{SinkExt, StreamExt};
use tests::fixtures::http::metric;
use tests::{MemorySampler, Options, Server, cells, column, wait_until};
use tokio_postgres::Client;

/// The server's `memory` setting.
const BUDGET: u64 = 256 << 20;
/// The number of rows, each over a kilobyte. That is twice the query memory and seven times the staging memory.
const ROWS: u64 = 100_000;
pub(crate) const PAD: usize = 1_100;
/// First timestamp, in milliseconds.
pub(crate) const START_MS: u64 = 1_700_000_000_000;

pub(crate) fn splitmix64(seed: u64) -> u64 {
    let mut x = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Returns the text of row `n`, which is unique and in no particular order.
fn row_text(n: u64) -> String {
    let word = format!("{:016x}", splitmix64(n));
    word.repeat(PAD.div_ceil(16))
}

/// Returns the COPY lines for these rows.
fn copy_lines(rows: std::ops::Range<u64>) -> Vec<u8> {
    let mut data = Vec::new();
    for n in rows {
        data.extend(format!("t{}\t{}\t{n}\t{}\t{}\n", n % 20, START_MS + n, row_text(n), n % 20).bytes());
    }
    data
}

/// Sends rows by COPY, and returns the server's row count or its error.
pub(crate) async fn copy_in(
    client: &Client,
    table: &str,
    rows: std::ops::Range<u64>,
) -> Result<u64, tokio_postgres::Error> {
    let sink =
        client.copy_in::<_, Cursor<Vec<u8>>>(&format!("COPY {table} (tbname, ts, v, pad, id) FROM STDIN")).await?;
    let mut sink = std::pin::pin!(sink);
    let mut at = rows.start;
    while at < rows.end {
        let next = (at + 500).min(rows.end);
        sink.send(Cursor::new(copy_lines(at..next))).await?;
        at = next;
    }
    sink.finish().await
}

/// Runs a query that must return the single value `answer`. If `may_fail` is true, it may run out of memory instead.
async fn check_query(client: &Client, sql: &str, answer: &str, may_fail: bool) -> &'static str {
    match client.simple_query(sql).await {
        Ok(messages) => {
            assert_eq!(cells(&messages).find_map(|row| row[0]), Some(answer), "{sql}");
            "answered"
        }
        Err(error) => {
            assert!(may_fail, "{sql}: {error:?}");
            assert_out_of_memory(&error, sql)
        }
    }
}

/// Asserts that `error` is an out-of-memory error with a detail and a hint.
pub(crate) fn assert_out_of_memory(error: &tokio_postgres::Error, what: &str) -> &'static str {
    let db = error.as_db_error().unwrap_or_else(|| panic!("{what}: {error:?}"));
    assert_eq!(db.code().code(), "53200", "{what}: {error:?}");
    assert!(db.detail().is_some() && db.hint().is_some_and(|hint| hint.contains("memory")), "{db:?}");
    println!("{what}: {}", db.detail().unwrap_or_default());
    "53200"
}

/// Counts the files under a directory.
pub(crate) fn count_files(folder: &Path) -> usize {
    let Ok(entries) = std::fs::read_dir(folder) else { return 0 };
    entries.flatten().map(|entry| if entry.path().is_dir() { count_files(&entry.path()) } else { 1 }).sum()
}

pub(crate) async fn create_schema(server: &Server) -> Client {
    let admin = server.connect("postgres").await;
    admin.batch_execute("CREATE DATABASE m KEEP 36500 VGROUPS 2").await.expect("a database");
    let client = server.connect("m").await;
    let create = "CREATE STABLE s (ts TIMESTAMP, v BIGINT, pad VARCHAR(2000)) TAGS (id INT)";
    client.batch_execute(create).await.expect("a super table");
    client
}

/// Sorts all rows by their text and checks the order.
async fn check_sort(client: &Client) -> &'static str {
    let mut order: Vec<u64> = (0..ROWS).collect();
    order.sort_unstable_by_key(|n| format!("{:016x}", splitmix64(*n)));
    match client.simple_query("SELECT v FROM s ORDER BY pad").await {
        Ok(rows) => {
            let values = cells(&rows).filter_map(|row| row[0]?.parse::<u64>().ok());
            assert!(values.eq(order), "rows come sorted");
            "answered"
        }
        Err(error) => assert_out_of_memory(&error, "the sort"),
    }
}

/// Returns the resident memory that is allowed for a budget.
pub(crate) fn rss_limit(budget: u64) -> u64 {
    budget / 5 * 6
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_statements_spill_or_fail_and_server_survives() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let options = Options::default().set(&format!("memory={BUDGET}"));
    let mut server = Server::start(folder.path(), &options).await;
    let client = create_schema(&server).await;
    let watch = MemorySampler::start(server.pid());
    let limit = rss_limit(BUDGET);
    let mut over = Vec::new();
    let mut began = Instant::now();
    let mut said = |what: &str, how: &str| {
        let peak = watch.take_peak();
        println!("{what}: {how} in {:.1} s, peak {} MiB", began.elapsed().as_secs_f64(), peak >> 20);
        if peak > limit {
            over.push(format!("{what}: {} MiB", peak >> 20));
        }
        began = Instant::now();
    };
    said("start", "ready");
    assert_eq!(copy_in(&client, "s", 0..ROWS).await.expect("COPY takes any number of rows"), ROWS);
    said("copy in", "written");
    let count = ROWS.to_string();
    assert_eq!(metric(&server, "marigraph_temp_files"), 0.0);
    let memtables = metric(&server, "marigraph_memory_bytes{part=\"memtables\"}");
    assert!(memtables < 1.25 * metric(&server, "marigraph_memory_limit_bytes{part=\"memtables\"}"), "{memtables}");
    client.batch_execute("CREATE TABLE c AS SELECT v, pad FROM s").await.expect("CREATE TABLE AS");
    said("create table as", "written");
    client.batch_execute("UPDATE c SET v = v + 1").await.expect("UPDATE");
    said("update", "written");
    let sums = column(&client, "SELECT sum(v) - count(*) FROM c").await;
    assert_eq!(sums, [(ROWS * (ROWS - 1) / 2).to_string()]);
    let rows = client.copy_out("COPY s TO STDOUT").await.expect("COPY TO");
    let bytes: usize = rows.map(|piece| piece.expect("data").len()).fold(0, |sum, len| async move { sum + len }).await;
    assert!(bytes as u64 > ROWS * PAD as u64, "{bytes}");
    said("copy out", "read");
    said("sort", check_sort(&client).await);
    for (what, sql, answer, may_fail) in [
        ("group by", "SELECT sum(c) FROM (SELECT pad, count(*) AS c FROM s GROUP BY pad) q", &count, true),
        ("distinct", "SELECT count(*) FROM (SELECT DISTINCT pad FROM s) q", &count, true),
        ("hash join", "SELECT count(*) FROM s a JOIN s b ON a.pad = b.pad AND a.v = b.v", &count, true),
        ("array_agg", "SELECT array_length(array_agg(pad), 1) FROM s", &count, true),
        ("string_agg", "SELECT length(string_agg(pad, ',')) FROM s", &(ROWS * 1105 - 1).to_string(), true),
        ("count distinct", "SELECT count(DISTINCT pad) FROM s", &count, true),
        (
            "window",
            "SELECT count(*) FROM (SELECT pad, sum(v) OVER () AS x FROM s) q WHERE length(pad) < x",
            &count,
            true,
        ),
    ] {
        let how = check_query(&client, sql, answer, may_fail).await;
        said(what, how);
        assert_eq!(column(&client, "SELECT count(*) FROM s").await, [count.as_str()], "the session goes on");
    }
    assert_eq!((metric(&server, "marigraph_temp_files"), count_files(&folder.path().join("temp"))), (0.0, 0));
    assert!(over.is_empty(), "more than {} MiB: {over:?}", limit >> 20);
    let pages = std::fs::read_to_string(format!("/proc/{}/smaps_rollup", server.pid())).expect("the kernel tells");
    let huge = pages.lines().find(|line| line.starts_with("AnonHugePages:")).expect("it counts huge pages");
    let kib = huge.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).expect("a number");
    assert!(kib <= 16 << 10, "more than what a process has before it asks for small pages: {huge}");
    drop(client);
    assert_eq!(server.stop().await.code(), Some(0), "{}", server.log());
}

#[tokio::test]
async fn aborted_copy_leaves_no_rows_or_files() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let options = Options::default().set("memory=128MiB");
    let mut server = Server::start(folder.path(), &options).await;
    let client = create_schema(&server).await;
    let temp = folder.path().join("temp");
    // An invalid line after many valid ones discards all rows.
    let sink = client.copy_in::<_, Cursor<Vec<u8>>>("COPY s (tbname, ts, v, pad, id) FROM STDIN").await.expect("COPY");
    let mut sink = std::pin::pin!(sink);
    for start in (0..20_000).step_by(1000) {
        sink.send(Cursor::new(copy_lines(start..start + 1000))).await.expect("data");
    }
    assert!(metric(&server, "marigraph_temp_bytes") > 10e6, "rows are in a file");
    assert!(metric(&server, "marigraph_memory_bytes{part=\"staging\"}") < 6.5e6);
    assert!(count_files(&temp) > 0);
    sink.send(Cursor::new(b"t0\tnonsense\t1\tx\t0\n".to_vec())).await.expect("data");
    let error = sink.finish().await.expect_err("a bad line");
    let db = error.as_db_error().unwrap_or_else(|| panic!("{error:?}"));
    assert!(db.where_().is_some_and(|place| place.contains("line 20001")), "{db:?}");
    assert_eq!((count_files(&temp), metric(&server, "marigraph_temp_bytes")), (0, 0.0));
    assert_eq!(column(&client, "SELECT count(*) FROM s").await, ["0"]);
    // A client disconnects in the middle of a COPY.
    let other = server.connect("m").await;
    {
        let sink =
            other.copy_in::<_, Cursor<Vec<u8>>>("COPY s (tbname, ts, v, pad, id) FROM STDIN").await.expect("COPY");
        let mut sink = std::pin::pin!(sink);
        for start in (0..20_000).step_by(1000) {
            sink.send(Cursor::new(copy_lines(start..start + 1000))).await.expect("data");
        }
    }
    drop(other);
    wait_until("the files of the disconnected client are removed", async || count_files(&temp) == 0).await;
    // The server is killed in the middle of a COPY.
    let sink = client.copy_in::<_, Cursor<Vec<u8>>>("COPY s (tbname, ts, v, pad, id) FROM STDIN").await.expect("COPY");
    let mut sink = std::pin::pin!(sink);
    for start in (0..20_000).step_by(1000) {
        sink.send(Cursor::new(copy_lines(start..start + 1000))).await.expect("data");
    }
    wait_until("the COPY spills", async || count_files(&temp) > 0).await;
    server.kill();
    assert!(count_files(&temp) > 0, "a killed process leaves its files");
    let server = Server::start(folder.path(), &options).await;
    assert_eq!(count_files(&temp), 0, "and the next one removes them");
    let client = server.connect("m").await;
    assert_eq!(column(&client, "SELECT count(*) FROM s").await, ["0"]);
    assert_eq!(copy_in(&client, "s", 0..20_000).await.expect("COPY"), 20_000);
    assert_eq!(column(&client, "SELECT count(*) FROM s").await, ["20000"]);
}

#[tokio::test]
async fn writers_wait_for_memtables_and_lose_nothing() {
    let server = Server::start_temporary(&Options::default().set("memory=128MiB")).await;
    create_schema(&server).await;
    let mut most = 0.0_f64;
    let mut writers = Vec::new();
    for writer in 0..4_u64 {
        let client = server.connect("m").await;
        writers.push(tokio::spawn(async move {
            for part in 0..6_u64 {
                let start = (writer * 6 + part) * 2500;
                copy_in(&client, "s", start..start + 2500).await.expect("COPY");
            }
        }));
    }
    while !writers.iter().all(tokio::task::JoinHandle::is_finished) {
        most = most.max(metric(&server, "marigraph_memory_bytes{part=\"memtables\"}"));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for writer in writers {
        writer.await.expect("a writer does not fail");
    }
    let limit = metric(&server, "marigraph_memory_limit_bytes{part=\"memtables\"}");
    assert!(most > 0.0 && most <= 1.25 * limit, "{most} of {limit}");
    let client = server.connect("m").await;
    assert_eq!(column(&client, "SELECT count(*), sum(v) FROM s").await, ["60000"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tags_beyond_the_budget_raise_an_alert() {
    const ALERTS: &str = "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'memory'";
    let server = Server::start_temporary(&Options::default().set("memory=128MiB").set("series_bytes=4GiB")).await;
    let client = create_schema(&server).await;
    client.batch_execute("CREATE STABLE wide (ts TIMESTAMP, v INT) TAGS (label VARCHAR(16000))").await.expect("made");
    assert_eq!(column(&client, ALERTS).await, ["0"]);
    for first in (0..11_000).step_by(100) {
        let insert = format!(
            "INSERT INTO wide (tbname, ts, v, label) SELECT 'w' || n, now(), 1, n || repeat('x', 15000) \
             FROM generate_series({first}, {first} + 99) AS g (n)"
        );
        client.batch_execute(&insert).await.expect("written");
    }
    tests::wait_for(&client, &format!("{ALERTS} AND message LIKE '%budget is 128 MiB%'"), 1).await;
    let admin = server.connect("postgres").await;
    admin.batch_execute("DROP DATABASE m").await.expect("dropped");
    tests::wait_for(&admin, ALERTS, 0).await;
}
