//! The clients of the soak test, and the ledger of what the cluster has acknowledged to them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use tests::fixtures::http::{send_request, sum_metrics};
use tests::fixtures::statements::{query_lines, run, run_each};
use tests::{Server, column, wait_for, wait_until};
use tokio_postgres::Client;

pub(super) const CLIENTS: [&str; 7] = ["pool", "collector", "dashboard", "transfer", "stream", "retention", "shards"];

const DEVICES: i64 = 500;
const SITES: i64 = 5;
const ACCOUNTS: usize = 50;
/// Readings arrive with this age, so KEEP hides them after five minutes.
const READING_AGE_MS: i64 = 86_400_000 - 300_000;

const SCHEMA: &str = "CREATE MATERIALIZED VIEW totals WITH (continuous) AS
        SELECT site, time_bucket('10 seconds', _ts) AS start, sum(v) AS total FROM readings GROUP BY 1, 2;
    CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint);
    CREATE TABLE samples (ts timestamptz, device int, step int, PRIMARY KEY (device, ts))
        WITH (tsdb.hypertable, tsdb.segmentby = 'device', tsdb.chunk_interval = '1 day', placement = 'sharded');
    SELECT add_tiering_policy('samples', INTERVAL '1 day');
    CREATE TABLE events (step bigint, ts timestamptz NOT NULL);
    SELECT create_hypertable('events', by_range('ts', INTERVAL '1 minute'));
    SELECT add_retention_policy('events', INTERVAL '1 hour', schedule_interval => INTERVAL '1 second')";

pub(super) struct Workload<'a> {
    servers: &'a [Server],
    end: Instant,
    /// The value that every device has reported at each time.
    readings: RefCell<BTreeMap<i64, i64>>,
    balances: RefCell<[i64; ACCOUNTS]>,
    latencies: RefCell<BTreeMap<&'static str, Vec<Duration>>>,
}

impl<'a> Workload<'a> {
    pub(super) async fn create(servers: &'a [Server], store: &str, duration: Duration) -> Self {
        let workload = Self {
            servers,
            end: Instant::now(),
            readings: RefCell::default(),
            balances: RefCell::new([0; ACCOUNTS]),
            latencies: RefCell::default(),
        };
        let client = servers[0].connect("postgres").await;
        run_each(&client, "CREATE DATABASE d REPLICA 3 VGROUPS 2 DURATION 1h KEEP 1d; USE d").await;
        run(&client, &format!("ALTER DATABASE d COLD_STORAGE '{store}/cold'")).await;
        workload.send_readings(0);
        run_each(&client, SCHEMA).await;
        run(&client, &format!("INSERT INTO accounts SELECT i - 1, 0 FROM generate_series(1, {ACCOUNTS}) i")).await;
        let schedule = format!("CREATE BACKUP SCHEDULE s FOR DATABASE d TO '{store}' EVERY 1m WITH (KEEP_BACKUPS = 2)");
        run(&client, &schedule).await;
        Self { end: Instant::now() + duration, ..workload }
    }

    pub(super) async fn run(&self) {
        tokio::join!(
            self.repeat("pool", 100, async |_, step| self.use_pooled_connection(step).await),
            self.repeat("collector", 250, async |_, step| self.send_readings(step)),
            self.repeat("dashboard", 200, async |client, step| self.check_dashboard(client, step).await),
            self.repeat("transfer", 100, async |client, step| self.transfer(client, step).await),
            self.repeat("stream", 2000, async |client, _| self.check_stream(client).await),
            self.repeat("retention", 2000, check_retention),
            self.repeat("shards", 10_000, check_shards),
        );
    }

    pub(super) fn take_latencies(&self, client: &str) -> Vec<Duration> {
        self.latencies.borrow_mut().remove(client).unwrap_or_default()
    }

    /// Runs the steps of a client until the end, in lasting sessions on each dnode in turn.
    async fn repeat(&self, name: &'static str, pause_ms: u64, run_step: impl AsyncFn(&Client, usize)) {
        let sessions = futures::future::join_all(self.servers.iter().map(|server| server.connect("d"))).await;
        for step in (1..).take_while(|step| *step == 1 || Instant::now() < self.end) {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            let start = Instant::now();
            run_step(&sessions[step % sessions.len()], step).await;
            self.latencies.borrow_mut().entry(name).or_default().push(start.elapsed());
        }
    }

    async fn use_pooled_connection(&self, step: usize) {
        let client = self.servers[step % self.servers.len()].connect("d").await;
        run(&client, &format!("SET application_name = 'worker {step}'")).await;
        for _ in 0..20 {
            assert_eq!(column(&client, "SELECT 1").await, ["1"]);
        }
        let total = client.query_one("SELECT sum(balance)::bigint FROM accounts", &[]).await.unwrap();
        assert_eq!(total.get::<_, i64>(0), 0, "a transfer is half visible");
        if step.is_multiple_of(50) {
            run(&client, "CREATE TEMP TABLE scratch AS SELECT * FROM accounts").await;
        }
        run(&client, "DISCARD ALL").await;
    }

    fn send_readings(&self, step: usize) {
        let time = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 - READING_AGE_MS;
        let value = step as i64 * 7919 % 1000;
        let lines = (0..DEVICES).map(|id| format!("readings,site=s{},id={id} v={value}i {time}\n", id % SITES));
        let server = &self.servers[step % self.servers.len()];
        let response = send_request(server, "POST", "/write?db=d&precision=ms", &String::from_iter(lines)).unwrap();
        assert_eq!(response, (204, String::new()));
        self.readings.borrow_mut().insert(time, value);
    }

    fn find_newest_reading(&self) -> (i64, i64) {
        self.readings.borrow().last_key_value().map(|(time, value)| (*time, *value)).unwrap()
    }

    /// Returns the sum of one device's readings from `start` until before `end`.
    fn sum_readings(&self, start: i64, end: i64) -> i64 {
        self.readings.borrow().range(start..end).map(|(_, value)| value).sum()
    }

    async fn check_dashboard(&self, client: &Client, step: usize) {
        let (newest, value) = self.find_newest_reading();
        let start = newest - 30_000;
        let rows = format!("readings WHERE _ts >= {start} AND _ts <= {newest}");
        let total = self.sum_readings(start, newest + 1) * DEVICES / SITES;
        let by_site = query_lines(client, &format!("SELECT site, sum(v) FROM {rows} GROUP BY 1 ORDER BY 1")).await;
        assert_eq!(by_site, Vec::from_iter((0..SITES).map(|site| format!("s{site}|{total}"))));
        let latest = format!("SELECT v FROM {rows} AND id = '{}' ORDER BY _ts DESC LIMIT 1", step as i64 % DEVICES);
        assert_eq!(column(client, &latest).await, [value.to_string()]);
    }

    async fn check_stream(&self, client: &Client) {
        let end = self.find_newest_reading().0 / 10_000 * 10_000;
        let start = end - 60_000;
        let total = format!("SELECT coalesce(sum(total), 0) FROM totals WHERE start >= {start} AND start < {end}");
        wait_for(client, &total, self.sum_readings(start, end) * DEVICES).await;
    }

    async fn transfer(&self, client: &Client, step: usize) {
        let update = "UPDATE accounts SET balance = balance + $2 WHERE id = $1 RETURNING balance";
        let upsert = "INSERT INTO accounts VALUES ($1, $2)
            ON CONFLICT (id) DO UPDATE SET balance = accounts.balance + excluded.balance RETURNING balance";
        let mut balances = *self.balances.borrow();
        let amount = step as i64 % 97;
        run(client, "BEGIN").await;
        for (sql, account, change) in [(update, step % ACCOUNTS, -amount), (upsert, step / 3 % ACCOUNTS, amount)] {
            balances[account] += change;
            let row = client.query_one(sql, &[&(account as i64), &change]).await.unwrap();
            assert_eq!(row.get::<_, i64>(0), balances[account]);
        }
        if step.is_multiple_of(10) {
            return run(client, "ROLLBACK").await;
        }
        run(client, "COMMIT").await;
        self.balances.replace(balances);
    }

    /// Checks that the schedule works, and that one more backup on top of its own restores the ledger.
    pub(super) async fn check_backup(&self, store: &str) {
        let client = self.servers[0].connect("d").await;
        wait_until("a scheduled backup exists", async || {
            !column(&client, &format!("SHOW BACKUPS FROM '{store}'")).await.is_empty()
        })
        .await;
        for server in self.servers {
            assert_eq!(sum_metrics(server, ["marigraph_backup_schedules_failing"]), [0]);
        }
        run(&client, "DROP BACKUP SCHEDULE s").await;
        wait_for(&client, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
        run_each(
            &client,
            &format!("BACKUP DATABASE d TO '{store}'; RESTORE DATABASE d FROM '{store}' AS restored; USE restored"),
        )
        .await;
        let balances = column(&client, "SELECT balance FROM accounts ORDER BY id").await;
        assert_eq!(balances, self.balances.borrow().map(|balance| balance.to_string()));
        self.check_dashboard(&client, 0).await;
    }
}

/// Checks that the policy deletes old events and no others, and that KEEP hides old readings.
async fn check_retention(client: &Client, step: usize) {
    let events = format!("SELECT {step}, now() - i * INTERVAL '1 day' FROM generate_series(0, 99) i");
    run(client, &format!("INSERT INTO events {events}")).await;
    wait_for(client, &format!("SELECT count(*) FROM events WHERE step > {step} - 10"), step.min(10)).await;
    assert_eq!(
        column(client, "SELECT count(*) FROM readings WHERE _ts < now() - INTERVAL '1441 minutes'").await,
        ["0"]
    );
}

/// Fills a chunk in each vgroup, moves it to cold storage, and drops those that are five steps older.
async fn check_shards(client: &Client, step: usize) {
    let day = format!("(date '1990-01-01' + {step})");
    let statements = format!(
        "INSERT INTO samples SELECT {day} + i * INTERVAL '1 s', i % 500, {step} FROM generate_series(1, 9000) i;
         OFFLOAD DATABASE d; SELECT drop_chunks('samples', {day} - 4)"
    );
    run_each(client, &statements).await;
    let expected = Vec::from_iter((step.max(5) - 4..=step).map(|step| format!("{step}|9000")));
    assert_eq!(query_lines(client, "SELECT step, count(*) FROM samples GROUP BY 1 ORDER BY 1").await, expected);
}
