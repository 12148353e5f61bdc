//! Cancels, times out and disconnects writes at random moments, and checks each answer against the rows.

use std::time::{Duration, Instant};

use tests::fixtures::cluster::Cluster;
use tests::fixtures::statements::{run, run_each};
use tests::grammar::random_below;
use tests::raw::{self, RawClient};
use tests::{Options, Server, column, scaled, sqlstate, wait_for, wait_timeout, wait_until};

const TABLES: &str = "CREATE STABLE m (ts TIMESTAMP, n INT) TAGS (k INT); CREATE TABLE c USING m TAGS (0); \
    CREATE STABLE wide (ts TIMESTAMP, n INT) TAGS (k INT); \
    CREATE TABLE inserted (n int); CREATE TABLE returned (id serial, n int); CREATE TABLE copied (n int); \
    CREATE TABLE committed (n int); CREATE TABLE scripted (n int); CREATE TABLE deleted (n int); \
    CREATE TABLE updated AS SELECT 0 AS n FROM generate_series(1, 10); \
    CREATE TABLE upserted (id int PRIMARY KEY, n int); CREATE TABLE merged (id int PRIMARY KEY, n int); \
    CREATE TABLE h (time timestamptz NOT NULL, n int) WITH (tsdb.hypertable); CREATE VIEW w AS SELECT 0 AS n";

/// A kind of write. In its texts, `#` is the number of the round.
struct Write {
    /// What another session runs before.
    setup: &'static str,
    statements: &'static [&'static str],
    /// Counts the changed rows.
    probe: &'static str,
    rows: usize,
}

const fn write(statements: &'static [&'static str], probe: &'static str, rows: usize) -> Write {
    Write { setup: "", statements, probe, rows }
}

const WRITES: [Write; 14] = [
    write(&["INSERT INTO inserted VALUES (#)"], "count(*) FROM inserted WHERE n = #", 1),
    write(&["INSERT INTO returned (n) VALUES (#), (#) RETURNING id"], "count(*) FROM returned WHERE n = #", 2),
    write(&["INSERT INTO c VALUES (now, #)"], "count(*) FROM c WHERE n = #", 1),
    write(
        &["INSERT INTO wide (tbname, ts, n, k) SELECT 't' || g, now(), #, g FROM generate_series(1, 8) g"],
        "count(*) FROM wide WHERE n = #",
        8,
    ),
    write(&["INSERT INTO h VALUES (now(), #), (now() - interval '30 days', #)"], "count(*) FROM h WHERE n = #", 2),
    write(&["COPY copied FROM STDIN"], "count(*) FROM copied WHERE n = #", 1),
    write(
        &["BEGIN", "INSERT INTO committed VALUES (#)", "INSERT INTO committed VALUES (#)", "COMMIT"],
        "count(*) FROM committed WHERE n = #",
        2,
    ),
    write(&["DO $$ BEGIN INSERT INTO scripted VALUES (#); END $$"], "count(*) FROM scripted WHERE n = #", 1),
    write(&["UPDATE updated SET n = #"], "count(*) FROM updated WHERE n = #", 10),
    write(
        &["INSERT INTO upserted VALUES (1, #), (2, #) ON CONFLICT (id) DO UPDATE SET n = excluded.n"],
        "count(*) FROM upserted WHERE n = #",
        2,
    ),
    write(
        &["MERGE INTO merged USING (SELECT 1 AS id) s ON merged.id = s.id \
           WHEN MATCHED THEN UPDATE SET n = # WHEN NOT MATCHED THEN INSERT VALUES (1, #)"],
        "count(*) FROM merged WHERE n = #",
        1,
    ),
    Write {
        setup: "INSERT INTO deleted VALUES (#), (#)",
        ..write(&["DELETE FROM deleted WHERE n = #"], "2 - count(*) FROM deleted WHERE n = #", 2)
    },
    write(&["CREATE OR REPLACE VIEW w AS SELECT # AS n"], "count(*) FROM w WHERE n = #", 1),
    Write {
        setup: "DROP TABLE IF EXISTS created",
        ..write(&["CREATE TABLE created AS SELECT # AS n"], "count(*) FROM pg_tables WHERE tablename = 'created'", 1)
    },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Interruption {
    Timeout,
    Cancel,
    Terminate,
    Disconnect,
}

/// Runs a query that must succeed, and returns its first value, if it has one.
fn query_value(client: &mut RawClient, sql: &str) -> String {
    let responses = client.query(sql);
    assert!(responses.iter().all(|line| !line.starts_with("error")), "{sql}: {responses:?}");
    responses.iter().find_map(|line| line.strip_prefix("row ")).unwrap_or_default().to_owned()
}

impl Write {
    fn encode(&self, round: &str, is_extended: bool) -> Vec<u8> {
        let statements = self.statements.iter().map(|statement| statement.replace('#', round));
        if self.statements[0].starts_with("COPY") {
            [raw::query(self.statements[0]), raw::message(b'd', round.as_bytes()), raw::message(b'c', &[])].concat()
        } else if is_extended {
            statements.map(|statement| raw::statement(&statement)).chain([raw::sync()]).collect::<Vec<_>>().concat()
        } else {
            raw::query(&statements.collect::<Vec<_>>().join("; "))
        }
    }

    /// Interrupts this write in each of `rounds`, and returns in how many it was applied.
    fn check(&self, port: u16, rounds: usize, mut seed: u64) -> usize {
        use Interruption::{Cancel, Disconnect, Terminate, Timeout};
        let mut observer = RawClient::connect(port, "d");
        let mut typical_delay = Duration::from_millis(10);
        let mut applied = 0;

        for round in (1..=rounds).map(|round| round.to_string()) {
            query_value(&mut observer, &self.setup.replace('#', &round));
            let interruption = [Timeout, Cancel, Terminate, Disconnect][random_below(&mut seed, 4)];
            let delay = typical_delay.mul_f64(0.5 + random_below(&mut seed, 100) as f64 / 100.0);
            let messages = self.encode(&round, random_below(&mut seed, 2) == 0);
            let responses = send_and_interrupt(port, &mut observer, &messages, interruption, delay);

            let probe = format!("SELECT {}", self.probe.replace('#', &round));
            let rows: usize = query_value(&mut observer, &probe).parse().unwrap();
            let case = format!("{:?}, {interruption:?} in round {round}: {rows} rows, {responses:?}", self.statements);
            assert!(rows == 0 || rows == self.rows, "{case}");
            let error = responses.iter().find(|line| line.starts_with("error") || line.starts_with("fatal"));
            let completions = responses.iter().filter(|line| line.starts_with("complete")).count();
            match error.map(|line| &line[6..11]) {
                _ if interruption == Disconnect => {}
                Some("40003") => {}
                _ if completions == self.statements.len() => assert_eq!(rows, self.rows, "{case}"),
                // The server may close the socket before the client has read its last message.
                None if interruption == Terminate => {}
                Some("57014" | "57P01") => assert_eq!(rows, 0, "{case}"),
                _ => panic!("{case}"),
            }

            // This keeps the interruptions close to the point of no return, however fast the machine is.
            typical_delay = typical_delay.mul_f64(if rows == 0 { 1.5 } else { 0.67 }).max(Duration::from_micros(50));
            applied += usize::from(rows > 0);
        }
        applied
    }
}

/// Sends `messages` in a new session, and interrupts them after `delay`. Returns the responses once it has ended.
#[expect(clippy::disallowed_methods, reason = "the raw clients run on threads that may block")]
fn send_and_interrupt(
    port: u16,
    observer: &mut RawClient,
    messages: &[u8],
    interruption: Interruption,
    delay: Duration,
) -> Vec<String> {
    let mut client = RawClient::connect(port, "d");
    let pid = query_value(&mut client, "SELECT pg_backend_pid()");
    if interruption == Interruption::Timeout {
        query_value(&mut client, &format!("SET statement_timeout = {}", delay.as_millis().max(1)));
    }
    client.send(messages);
    std::thread::sleep(delay);
    match interruption {
        Interruption::Cancel => _ = query_value(observer, &format!("SELECT pg_cancel_backend({pid})")),
        Interruption::Terminate => _ = query_value(observer, &format!("SELECT pg_terminate_backend({pid})")),
        Interruption::Timeout | Interruption::Disconnect => {}
    }
    let responses = if interruption == Interruption::Disconnect { Vec::new() } else { client.read_until_ready() };
    drop(client);

    let deadline = Instant::now() + wait_timeout();
    while query_value(observer, &format!("SELECT pg_cancel_backend({pid})")) == "t" {
        assert!(Instant::now() < deadline, "session {pid} does not end");
    }
    responses
}

/// Interrupts all kinds of writes at once, each through one of the dnodes.
async fn interrupt_all_writes(servers: &[Server]) {
    run(&servers[0].connect("postgres").await, &format!("CREATE DATABASE d VGROUPS 3 REPLICA {}", servers.len())).await;
    run_each(&servers[0].connect("d").await, TABLES).await;
    let rounds = scaled(150);
    let checks = WRITES.into_iter().enumerate().map(|(number, write)| {
        let port = servers[number % servers.len()].port;
        tokio::task::spawn_blocking(move || write.check(port, rounds, number as u64))
    });
    let applied: usize = futures::future::try_join_all(checks).await.unwrap().into_iter().sum();
    println!("{applied} of {} interrupted writes were applied", rounds * WRITES.len());
    assert!((1..rounds * WRITES.len()).contains(&applied), "both outcomes must occur");
}

#[tokio::test]
async fn answers_match_the_rows_on_one_dnode() {
    interrupt_all_writes(&[Server::start_temporary(&Options::default()).await]).await;
}

#[tokio::test]
async fn answers_match_the_rows_on_three_dnodes() {
    interrupt_all_writes(&Cluster::start(3).await.servers).await;
}

#[tokio::test]
async fn bulk_statement_finishes_once_its_first_group_is_written() {
    const ROWS: usize = 100_000;
    let server = Server::start_temporary(&Options::default().set("memory=256MiB")).await;
    let observer = server.connect("postgres").await;
    run(&observer, "CREATE TABLE big (n int, s text)").await;
    for (number, leaves) in [(1, false), (2, true)] {
        let count = format!("SELECT count(*) FROM big WHERE n = {number}");
        let mut client = RawClient::connect(server.port, "postgres");
        let pid = query_value(&mut client, "SELECT pg_backend_pid()");
        let rows = format!("SELECT {number}, repeat('x', 200) || g FROM generate_series(1, {ROWS}) g");
        client.send(&raw::query(&format!("INSERT INTO big {rows}")));
        wait_until("the first group is written", async || column(&observer, &count).await != ["0"]).await;
        if !leaves {
            run(&observer, &format!("SELECT pg_cancel_backend({pid})")).await;
            assert_eq!(client.read_until_ready()[0], format!("complete INSERT 0 {ROWS}"));
        }
        drop(client);
        wait_for(&observer, &count, ROWS).await;
    }
}

#[tokio::test]
async fn preparations_do_not_keep_a_statement_from_stopping() {
    let (_server, client) = tests::start_connected().await;
    run_each(&client, "CREATE TABLE t (id serial, n int); INSERT INTO t (n) VALUES (1); SET statement_timeout = '2s'")
        .await;
    for statement in [
        "INSERT INTO t (n) SELECT g FROM generate_series(1, 2000000000) g",
        "BEGIN; CREATE TABLE hidden (n int); SELECT pg_sleep(60)",
        "DO $$ BEGIN CREATE USER guest; PERFORM pg_sleep(60); END $$",
    ] {
        assert_eq!(sqlstate(&client, statement).await, "57014", "{statement}");
        run(&client, "ROLLBACK").await;
    }
    assert_eq!(column(&client, "SELECT count(*) FROM t").await, ["1"]);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn vanished_clients_lose_their_locks_and_idle_ones_keep_them() {
    let (server, observer) = tests::start_connected().await;
    let proxy = Server::start_proxy(&["--primary", &format!("127.0.0.1:{}", server.port)]).await;
    let proxy_observer = server.connect("postgres").await;
    tokio::join!(lose_vanished_clients(&server, observer, 0), lose_vanished_clients(&proxy, proxy_observer, 1));
}

/// Lets clients of `entry` take locks in a table of their own, and some of them vanish.
#[cfg(target_os = "linux")]
async fn lose_vanished_clients(entry: &Server, observer: tokio_postgres::Client, number: u32) {
    let table = format!("t{number}");
    run(&observer, &format!("CREATE TABLE {table} AS SELECT id, 0 AS n FROM generate_series(1, 5) id")).await;
    let [mut idle, mut slow, quiet, mut busy, mut flooded] = [1, 2, 3, 4, 5].map(|id| {
        let mut client = RawClient::connect(entry.port, "postgres");
        query_value(&mut client, &format!("BEGIN; UPDATE {table} SET n = 1 WHERE id = {id}"));
        client
    });
    let mut advisory = RawClient::connect(entry.port, "postgres");
    query_value(&mut advisory, &format!("SELECT pg_advisory_lock({number})"));
    advisory.vanish();
    // This result is larger than the buffers of the sockets.
    let large_query = raw::query("SELECT repeat('x', 10000) FROM generate_series(1, 2000)");
    slow.send(&large_query);
    quiet.vanish();
    flooded.vanish();
    flooded.send(&large_query);
    // This one never acknowledges its response.
    busy.vanish();
    busy.send(&raw::query("SELECT 1"));

    run_each(&observer, &format!("SET lock_timeout = '90s'; UPDATE {table} SET n = 2 WHERE id > 2")).await;
    run(&observer, &format!("SELECT pg_advisory_lock({number})")).await;
    query_value(&mut idle, "COMMIT");
    slow.read_until_ready();
    query_value(&mut slow, "COMMIT");
    assert_eq!(column(&observer, &format!("SELECT n FROM {table} ORDER BY id")).await, ["1", "1", "2", "2", "2"]);
}
