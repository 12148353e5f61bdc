//! Guards the cost of everyday statements with counts, which do not depend on the machine.
//!
//! `BLESS=1` rewrites `costs.golden`.

use std::fmt::Write as _;

use tests::fixtures::http::sum_metrics;
use tests::fixtures::site::Site;
use tests::fixtures::statements::run_all;
use tests::raw::{self, RawClient};
use tests::{Options, Server};

const SCHEMA: &str = "CREATE STABLE m (ts timestamp, v int) TAGS (site varchar(8));
    INSERT INTO d1 USING m TAGS ('s') VALUES ('2026-01-01', 1) d2 USING m TAGS ('t') VALUES ('2026-01-01', 2);
    CREATE TABLE p (id int PRIMARY KEY, n int); INSERT INTO p SELECT i, i FROM generate_series(1, 10) i";

/// Each statement, with a bound for the allocations of one execution. `$1` runs through the keys of `p`.
const QUERIES: [(&str, i64); 8] = [
    ("SELECT 1", 250),
    ("SELECT 'ok' UNION ALL SELECT 'too'", 300),
    ("SELECT now(), $1", 300),
    ("SELECT n FROM p WHERE id = $1", 450),
    ("SELECT ts, v FROM m WHERE site = 's' ORDER BY ts DESC LIMIT 1", 650),
    ("SELECT site, time_bucket('1 minute', ts), max(v) FROM m GROUP BY 1, 2 ORDER BY 1, 2", 2_000),
    ("SELECT b.n FROM p a JOIN p b ON b.id = a.n WHERE a.id = $1", 750),
    ("SELECT n FROM p WHERE id = $1 FOR UPDATE", 800),
];

/// These leave the number of rows unchanged. The statements of one line run in turn.
const WRITES: [(&str, i64); 6] = [
    ("INSERT INTO m (tbname, ts, v) VALUES ('d1', '2026-01-01', $1)", 450),
    ("INSERT INTO m (tbname, site, ts, v) VALUES ('d1', 's', '2026-01-01', $1)", 500),
    ("INSERT INTO d1 USING m TAGS ('s') VALUES ('2026-01-01', $1)", 500),
    ("UPDATE p SET n = n + 1 WHERE id = $1", 850),
    ("INSERT INTO p VALUES ($1, 1) ON CONFLICT (id) DO UPDATE SET n = excluded.n + $1", 1_250),
    ("DELETE FROM p WHERE id = $1; INSERT INTO p VALUES ($1, 1)", 1_400),
];

/// The heading and the metric of each count.
const COUNTS: [(&str, &str); 5] = [
    ("entries", "marigraph_wal_entries_total"),
    ("syncs", "wal_sync_seconds_count"),
    ("optimizer", "marigraph_optimizer_runs_total"),
    ("handoffs", "marigraph_query_handoffs_total"),
    ("memtable rows", "storage_memtable_examined_rows_total"),
];

/// The executions that are counted together.
const EXECUTIONS: i64 = 10;

/// The ways in which clients send a statement.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    /// As text with literals.
    Text,
    /// Prepared, with a Sync after each execution.
    Alone,
    /// Prepared, with one Sync for all.
    Batch,
    /// Like `Alone`, between BEGIN and COMMIT.
    Transaction,
}

const MODES: [Mode; 4] = [Mode::Text, Mode::Alone, Mode::Batch, Mode::Transaction];

/// A server of its own for one statement, so that no other's memory is freed during a measurement.
struct Workload {
    client: RawClient,
    sql: &'static str,
    server: Server,
    _site: Site,
}

impl Workload {
    async fn start(sql: &'static str, database_options: &str) -> Self {
        let site = Site::new();
        // The allocator's statistics are exact only without its thread caches.
        let options =
            Options::default().set("query_partitions=2").set("memory=1GiB").env("MALLOC_CONF", "tcache:false");
        let server = Server::start(&site.path("data"), &options).await;
        let mut client = RawClient::connect(server.port, "postgres");
        run_all(&mut client, &format!("CREATE DATABASE d VGROUPS 1 KEEP 36500 {database_options}; USE d; {SCHEMA}"));
        let mut workload = Self { client, sql, server, _site: site };
        for (number, statement) in sql.split(';').enumerate() {
            // Like psycopg, send small numbers as smallints.
            let types = Vec::from_iter(statement.contains("$1").then_some(21));
            workload.exchange(&[raw::parse(&number.to_string(), statement, &types), raw::sync()].concat());
        }
        workload
    }

    fn exchange(&mut self, messages: &[u8]) {
        let responses = self.client.exchange(messages);
        assert!(
            !responses.iter().any(|line| line.starts_with("error") || line == "end"),
            "{}: {responses:?}",
            self.sql
        );
    }

    /// Runs the statement [`EXECUTIONS`] times.
    fn run(&mut self, mode: Mode) {
        if mode == Mode::Transaction {
            self.exchange(&raw::query("BEGIN"));
        }
        for key in (1..=EXECUTIONS).map(|key| key.to_string()) {
            for (number, statement) in self.sql.split(';').enumerate() {
                let values = Vec::from_iter(statement.contains("$1").then_some(key.as_str()));
                let execution = [raw::bind("", &number.to_string(), &values), raw::execute("", 0)].concat();
                match mode {
                    Mode::Text => self.exchange(&raw::query(&statement.replace("$1", &key))),
                    Mode::Alone | Mode::Transaction => self.exchange(&[execution, raw::sync()].concat()),
                    Mode::Batch => self.client.send(&execution),
                }
            }
        }
        self.exchange(&if mode == Mode::Transaction { raw::query("COMMIT") } else { raw::sync() });
    }

    /// Returns the smallest increase of each metric in three runs, which leaves out cold caches and background work.
    fn count<const N: usize>(&mut self, mode: Mode, metrics: [&str; N]) -> [i64; N] {
        let mut least = [i64::MAX; N];
        for _ in 0..3 {
            let before = sum_metrics(&self.server, metrics);
            self.run(mode);
            let after = sum_metrics(&self.server, metrics);
            least = std::array::from_fn(|at| least[at].min(after[at] - before[at]));
        }
        least
    }

    /// Returns the live memory without the rows and log entries that wait for a flush.
    fn measure_live_bytes(&mut self) -> i64 {
        run_all(&mut self.client, "FLUSH DATABASE d");
        (0..5).map(|_| sum_metrics(&self.server, ["marigraph_allocated_bytes"])[0]).min().unwrap()
    }
}

#[tokio::test]
async fn counts_match_the_golden_file() {
    let headings = COUNTS.map(|(heading, _)| format!("{heading:>15}")).concat();
    let mut report = format!("{:15}{headings}\n", format!("{EXECUTIONS} executions"));
    for (sql, _) in QUERIES.into_iter().chain(WRITES) {
        let mut workload = Workload::start(sql, "WAL_LEVEL 2 WAL_FSYNC_PERIOD 0").await;
        writeln!(report, "\n{sql}").unwrap();
        for mode in MODES {
            let counts = workload.count(mode, COUNTS.map(|(_, metric)| metric)).map(|count| format!("{count:15}"));
            writeln!(report, "    {:11}{}", format!("{mode:?}"), counts.concat()).unwrap();
        }
    }
    let path = tests::root().join("tests/system/costs.golden");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, &report).unwrap();
    }
    let golden = std::fs::read_to_string(path).unwrap();
    assert_eq!(report.lines().count(), golden.lines().count());
    for (found, expected) in report.lines().zip(golden.lines()) {
        assert!(found == expected || differs_only_in_few_rows(found, expected), "expected\n{expected}\nin\n{report}");
    }
}

/// The last count, of memtable rows, varies a little between runs. It may be up to twice the recorded one.
fn differs_only_in_few_rows(found: &str, expected: &str) -> bool {
    let split = |line: &str| {
        let (others, rows) = line.rsplit_once(' ')?;
        Some((others.trim_end().to_owned(), rows.parse::<i64>().ok()?))
    };
    split(found)
        .zip(split(expected))
        .is_some_and(|(found, expected)| found.0 == expected.0 && found.1 <= 2 * expected.1)
}

/// Repeats each statement in all modes, until it keeps at most `growth_max` bytes for each execution of a round.
async fn check_memory(statements: &[(&'static str, i64)], growth_max: i64) {
    const ROUNDS_MAX: usize = 15;
    let runs = tests::scaled(100);
    for &(sql, allocations_max) in statements {
        let mut workload = Workload::start(sql, "").await;
        let [allocations] = workload.count(Mode::Alone, ["marigraph_allocations_total"]).map(|all| all / EXECUTIONS);
        assert!((1..=allocations_max).contains(&allocations), "{sql} makes {allocations} allocations");
        MODES.into_iter().for_each(|mode| workload.run(mode));
        let mut growth: Vec<i64> = Vec::new();
        while growth.last().is_none_or(|bytes| bytes.abs() > growth_max) {
            assert!(growth.len() < ROUNDS_MAX, "each execution of {sql} keeps these bytes: {growth:?}");
            let before = workload.measure_live_bytes();
            MODES.into_iter().cycle().take(runs).for_each(|mode| workload.run(mode));
            growth.push((workload.measure_live_bytes() - before) / (runs as i64 * EXECUTIONS));
        }
        println!("{sql}: {allocations} allocations, growth {growth:?}");
    }
}

#[tokio::test]
async fn a_write_that_is_parsed_in_each_transaction_is_planned_once() {
    const UPDATE: &str = "UPDATE p SET n = n + 1 WHERE id = $1 RETURNING n";
    let mut workload = Workload::start(UPDATE, "").await;
    let mut count_allocations = |parse: &[u8]| {
        let [before] = sum_metrics(&workload.server, ["marigraph_allocations_total"]);
        for _ in 0..EXECUTIONS {
            workload.exchange(&raw::query("BEGIN"));
            workload.exchange(&[parse, &raw::bind("", "", &["1"]), &raw::execute("", 0), &raw::sync()].concat());
            workload.exchange(&raw::query("COMMIT"));
        }
        (sum_metrics(&workload.server, ["marigraph_allocations_total"])[0] - before) / EXECUTIONS
    };
    let least = (0..4).map(|_| count_allocations(&raw::parse("", UPDATE, &[]))).min().unwrap();
    assert!(least < 2_000, "a transaction makes {least} allocations");
}

#[tokio::test]
async fn repeated_queries_keep_no_memory() {
    check_memory(&QUERIES, 100).await;
}

/// The retry table has a limit, which only `make soak` runs long enough to reach.
#[tokio::test]
async fn repeated_writes_keep_only_their_outcomes_for_retries() {
    check_memory(&WRITES, 600).await;
}
