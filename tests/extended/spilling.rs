//! Tests queries over many times their share of memory. They either spill and return the right result, or fail with
//! 53200 and a hint. The process stays within a bound of its budget and leaves no temporary files.
//!
//! The bound applies to `RssAnon`, the memory that is not backed by a file. The code of a debug binary takes hundreds
//! of MiB, but is file-backed.

use std::io::Cursor;
use std::time::Instant;

use futures::TryStreamExt;
use tests::fixtures::http::metric;
use tests::{MemorySampler, Options, Server, cells, column, ensure, eventually, wait_until};
use tokio_postgres::Client;

use crate::memory::{PAD, START_MS, assert_out_of_memory, copy_in, count_files, create_schema, rss_limit, splitmix64};

/// The number of rows, each over a kilobyte. That is six times the query memory, of which sorts get half.
const ROWS: u64 = 130_000;
/// The memory limit of all queries.
const QUERY_MEMORY_BYTES: u64 = 24 << 20;

/// The expected outcome of a query.
#[derive(Clone, Copy, PartialEq)]
enum ExpectedOutcome {
    /// The query spills and succeeds.
    Spills,
    /// The query cannot spill, and fails.
    Fails,
    /// Either outcome is allowed: the query sorts both of its sides at once, which may leave too little for a merge.
    Either,
}

/// Returns the first column of all rows, or the error.
async fn try_column(client: &Client, sql: &str) -> Result<Vec<String>, tokio_postgres::Error> {
    let rows = client.simple_query(sql).await?;
    Ok(cells(&rows).map(|row| row[0].unwrap_or("").to_owned()).collect())
}

/// Returns the values of column `v` in the order that sorting by column `pad` must produce.
fn expected_order() -> Vec<u64> {
    let mut order: Vec<u64> = (0..ROWS).collect();
    order.sort_unstable_by_key(|n| format!("{:016x}", splitmix64(*n)));
    order
}

/// Waits until a server's queries have released all their memory and temporary files.
async fn wait_for_cleanup(server: &Server, what: &str) {
    let temp = server.data.join("temp");
    eventually(async || {
        let left = count_files(&temp);
        let held = metric(server, "marigraph_memory_bytes{part=\"queries\"}");
        ensure(left == 0 && held == 0.0, || format!("{what} leaves {left} files and {held} bytes behind"))
    })
    .await;
}

const JOIN: &str = "SELECT count(*) FROM s a JOIN s b ON a.pad = b.pad AND a.v = b.v";
/// An ASOF join that matches each row with the previous row of its table. There are twenty tables.
const ASOF_JOIN: &str =
    "SELECT count(b.pad) FROM s a ASOF JOIN s b ON a.id = b.id AND a.ts > b.ts WHERE a.v = b.v + 20";

/// A WITH query that is computed once for two readers.
const SHARED: &str = "WITH w AS MATERIALIZED (SELECT pad FROM s)
    SELECT count(pad) FROM (SELECT pad FROM w UNION ALL SELECT pad FROM w) q";

const SPILL_METRIC: &str = "marigraph_spilled_bytes_total";

async fn load_rows(server: &Server) -> Client {
    let client = create_schema(server).await;
    for start in (0..ROWS).step_by(65_000) {
        copy_in(&client, "s", start..start + 65_000).await.expect("COPY takes any number of rows");
    }
    client
}

#[tokio::test]
async fn wide_rows_restart_subqueries_from_their_beginning() {
    let server = Server::start_temporary(&Options::default().set("memory=1GiB")).await;
    let client = server.connect("postgres").await;
    let table = "CREATE TABLE w AS SELECT g AS id, repeat(md5(g::text), CASE WHEN g > 40000 THEN 300 ELSE 1 END) AS doc
                 FROM generate_series(1, 42000) g";
    client.batch_execute(table).await.expect("the table is created");

    let volatile = "WITH x AS (SELECT id, gen_random_uuid() FROM w ORDER BY length(doc), id LIMIT 5) SELECT id FROM x";
    assert_eq!(column(&client, volatile).await, ["1", "2", "3", "4", "5"]);
    let guarded = "SELECT CASE WHEN g = 0 THEN (SELECT 100 / id FROM w ORDER BY length(doc), id LIMIT 1) END
                   FROM generate_series(0, 0) g";
    assert_eq!(column(&client, guarded).await, ["100"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_larger_than_memory_spill() {
    use ExpectedOutcome::{Either, Fails, Spills};
    const BUDGET: u64 = 384 << 20;
    let options =
        Options::default().set(&format!("memory={BUDGET}")).set(&format!("query_memory_bytes={QUERY_MEMORY_BYTES}"));
    let mut server = Server::start_temporary(&options).await;
    let watch = MemorySampler::start(server.pid());
    let client = load_rows(&server).await;
    let order = expected_order();
    let numbers = |some: &[u64]| some.iter().map(u64::to_string).collect::<Vec<_>>();
    let count = vec![ROWS.to_string()];
    let few = order.len() - 100;
    let mut over = Vec::new();
    let mut said = |what: &str, how: &str, began: Instant| {
        let peak = watch.take_peak();
        println!("{what}: {how} in {:.1} s, peak {} MiB", began.elapsed().as_secs_f64(), peak >> 20);
        if peak > rss_limit(BUDGET) {
            over.push(format!("{what}: {} MiB", peak >> 20));
        }
    };
    said("load", "written", Instant::now());
    let rows_numbered = "SELECT sum(n) FROM (SELECT row_number() OVER (PARTITION BY id ORDER BY pad) AS n FROM s) q";
    let numbered = vec![(20 * (ROWS / 20) * (ROWS / 20 + 1) / 2).to_string()];
    for (what, sql, answer, end) in [
        ("sort", "SELECT v FROM s ORDER BY pad".to_owned(), numbers(&order), Spills),
        ("limit", format!("SELECT v FROM s ORDER BY pad LIMIT {few}"), numbers(&order[..few]), Spills),
        ("group", "SELECT sum(c) FROM (SELECT pad, count(*) c FROM s GROUP BY pad) q".into(), count.clone(), Spills),
        ("distinct", "SELECT count(*) FROM (SELECT DISTINCT pad FROM s) q".into(), count.clone(), Spills),
        ("join", JOIN.into(), count.clone(), Either),
        ("nearest", ASOF_JOIN.into(), vec![(ROWS - 20).to_string()], Spills),
        ("window", rows_numbered.into(), numbered, Spills),
        ("shared", SHARED.into(), vec![(2 * ROWS).to_string()], Spills),
        ("whole window", "SELECT pad, sum(v) OVER () FROM s".into(), Vec::new(), Fails),
        ("string_agg", "SELECT length(string_agg(pad, ',')) FROM s".into(), Vec::new(), Fails),
    ] {
        let began = Instant::now();
        let before = metric(&server, SPILL_METRIC);
        let ended = try_column(&client, &sql).await;
        let spilled = metric(&server, SPILL_METRIC) - before;
        match ended {
            Ok(rows) => {
                assert!(end != Fails, "{what} was answered");
                assert!(rows == answer, "{what}: {} rows, {:?}…", rows.len(), rows.first());
                said(what, &format!("{} MiB spilled", spilled as u64 >> 20), began);
                assert!(spilled > 0.0, "{what} spills");
            }
            Err(error) => {
                assert!(end != Spills, "{what}: {error:?}");
                said(what, assert_out_of_memory(&error, what), began);
            }
        }
        wait_for_cleanup(&server, what).await;
    }
    let began = Instant::now();
    let copied = client.copy_out("COPY (SELECT v FROM s ORDER BY pad) TO STDOUT").await.expect("COPY TO");
    match copied.try_collect::<Vec<_>>().await {
        Ok(pieces) => {
            let lines = String::from_utf8(pieces.concat()).expect("it is text");
            assert!(lines.lines().eq(numbers(&order).iter().map(String::as_str)), "COPY TO comes sorted");
            said("copy out", "sorted", began);
        }
        Err(error) => said("copy out", assert_out_of_memory(&error, "copy out"), began),
    }
    wait_for_cleanup(&server, "copy out").await;
    assert!(over.is_empty(), "more than {} MiB: {over:?}", rss_limit(BUDGET) >> 20);
    drop(client);
    assert_eq!(server.stop().await.code(), Some(0), "{}", server.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_spill_leaves_no_files() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let options = Options::default().set("memory=192MiB").set(&format!("query_memory_bytes={QUERY_MEMORY_BYTES}"));
    let mut server = Server::start(folder.path(), &options).await;
    let client = load_rows(&server).await;
    let temp = folder.path().join("temp");
    let spilling = async || wait_until("the query spills", async || count_files(&temp) > 0).await;
    let token = client.cancel_token();
    let cancel = async {
        spilling().await;
        token.cancel_query(tokio_postgres::NoTls).await.expect("a cancel request can be sent");
    };
    let query = try_column(&client, "SELECT v FROM s ORDER BY pad");
    let (ended, ()) = tokio::join!(query, cancel);
    let error = ended.expect_err("it was cancelled");
    assert_eq!(error.code().map(tokio_postgres::error::SqlState::code), Some("57014"), "{error:?}");
    wait_for_cleanup(&server, "a cancelled query").await;
    let other = server.connect("m").await;
    let query =
        tokio::spawn(async move { try_column(&other, "SELECT DISTINCT pad FROM s").await.map(|rows| rows.len()) });
    spilling().await;
    server.kill();
    assert!(query.await.expect("the task lives").is_err());
    let server = Server::start(folder.path(), &options).await;
    assert_eq!(count_files(&temp), 0, "a new process removes what a killed one has left");
    let client = server.connect("m").await;
    assert_eq!(column(&client, "SELECT count(*) FROM s").await, [ROWS.to_string()]);
}

/// Runs writers and queries concurrently, with each query larger than its share of memory.
async fn run_mixed_load(budget: u64) {
    const PARTS: u64 = 12;
    let part = 2_500;
    let server = Server::start_temporary(&Options::default().set(&format!("memory={budget}"))).await;
    let client = create_schema(&server).await;
    let first = 60_000;
    copy_in(&client, "s", 0..first).await.expect("COPY");
    let watch = MemorySampler::start(server.pid());
    let mut writers = Vec::new();
    for writer in 0..2_u64 {
        let client = server.connect("m").await;
        writers.push(tokio::spawn(async move {
            for n in 0..PARTS {
                let start = first + (writer * PARTS + n) * part;
                assert_eq!(copy_in(&client, "s", start..start + part).await.expect("a writer does not fail"), part);
            }
        }));
    }
    let mut readers = Vec::new();
    let within = format!("ts < {}", START_MS + first);
    for (what, sql, answer) in [
        ("distinct", format!("SELECT count(*) FROM (SELECT DISTINCT pad FROM s WHERE {within}) q"), first),
        ("group", format!("SELECT sum(c) FROM (SELECT pad, count(*) c FROM s WHERE {within} GROUP BY pad) q"), first),
        (
            "sort",
            format!("SELECT length(pad) FROM s WHERE {within} ORDER BY pad DESC LIMIT 1 OFFSET {}", first - 1),
            PAD_LENGTH,
        ),
        ("join", format!("SELECT count(*) FROM s a JOIN s b ON a.pad = b.pad WHERE a.{within} AND b.{within}"), first),
    ] {
        let client = server.connect("m").await;
        readers.push(tokio::spawn(async move {
            let mut ends = Vec::new();
            for _ in 0..2 {
                ends.push(match try_column(&client, &sql).await {
                    Ok(rows) => {
                        assert_eq!(rows, [answer.to_string()], "{what}");
                        "answered"
                    }
                    Err(error) => assert_out_of_memory(&error, what),
                });
            }
            (what, ends)
        }));
    }
    for reader in readers {
        println!("{} MiB: {:?}", budget >> 20, reader.await.expect("a reader does not panic"));
    }
    for writer in writers {
        writer.await.expect("a writer does not fail");
    }
    let peak = watch.take_peak();
    println!("{} MiB: peak {} MiB", budget >> 20, peak >> 20);
    assert!(peak <= rss_limit(budget), "{} MiB of {}", peak >> 20, budget >> 20);
    wait_for_cleanup(&server, "a crowd").await;
    assert_eq!(column(&client, "SELECT count(*) FROM s").await, [(first + 2 * PARTS * part).to_string()]);
}

/// The length of each row's text, in bytes.
const PAD_LENGTH: u64 = PAD.div_ceil(16) as u64 * 16;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn process_memory_stays_bounded() {
    for budget in [256, 1024] {
        run_mixed_load(budget << 20).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_large_result_does_not_block_other_queries() {
    let server = Server::start_temporary(&Options::default().set("memory=384MiB")).await;
    let client = load_rows(&server).await;
    client.batch_execute("BEGIN; DECLARE c CURSOR FOR SELECT v, pad FROM s ORDER BY pad").await.expect("a cursor");
    let order = expected_order();
    assert_eq!(try_column(&client, "FETCH 1 FROM c").await.expect("a row"), [order[0].to_string()]);
    // The cursor has sorted all rows and waits for its client. Another query can still run, or time out.
    let other = server.connect("m").await;
    other.batch_execute("SET statement_timeout = '50ms'").await.expect("a setting");
    let error = try_column(&other, "SELECT v FROM s ORDER BY pad").await.expect_err("its time is up");
    assert_eq!(error.code().map(tokio_postgres::error::SqlState::code), Some("57014"), "{error:?}");
    other.batch_execute("SET statement_timeout = 0").await.expect("a setting");
    let distinct = "SELECT count(*) FROM (SELECT DISTINCT pad FROM s) q";
    assert_eq!(try_column(&other, distinct).await.expect("it runs"), [ROWS.to_string()]);
    assert_eq!(try_column(&client, "FETCH 1 FROM c").await.expect("a row"), [order[1].to_string()]);
    client.batch_execute("COMMIT").await.expect("the end");
    wait_for_cleanup(&server, "a cursor").await;
}

#[tokio::test]
async fn message_exceeding_memory_is_rejected_and_session_continues() {
    let server = Server::start_temporary(&Options::default().set("memory=128MiB")).await;
    let client = server.connect("postgres").await;
    let watch = MemorySampler::start(server.pid());
    for _ in 0..3 {
        let text = format!("SELECT length('{}')", "x".repeat(40 << 20));
        let error = client.simple_query(&text).await.expect_err("it is larger than what statements may have");
        assert_out_of_memory(&error, "a message of 40 MiB");
        assert_eq!(column(&client, "SELECT 1").await, ["1"], "the session goes on");
    }
    let text = format!("SELECT length('{}')", "x".repeat(2 << 20));
    assert_eq!(column(&client, &text).await, [(2 << 20).to_string()]);
    // Send the COPY data in a single message.
    client
        .batch_execute("CREATE TABLE c (ts TIMESTAMP, v VARCHAR(100)) WITH (kind = 'series')")
        .await
        .expect("a table");
    let sink = client.copy_in::<_, Cursor<Vec<u8>>>("COPY c FROM STDIN").await.expect("COPY");
    let mut sink = std::pin::pin!(sink);
    let piece = Cursor::new(vec![b'x'; 40 << 20]);
    let sent = futures::SinkExt::send(&mut sink, piece).await;
    let error = match sent {
        Ok(()) => sink.finish().await.expect_err("too large"),
        Err(error) => error,
    };
    assert_out_of_memory(&error, "a piece of COPY data");
    assert_eq!(column(&client, "SELECT count(*) FROM c").await, ["0"]);
    assert!(watch.take_peak() <= rss_limit(128 << 20), "{} MiB", watch.take_peak() >> 20);
}
