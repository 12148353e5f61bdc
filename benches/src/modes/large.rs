//! Measures whether a large vnode keeps its writers waiting, and what it costs to delete millions of single rows.

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};
use tests::{MemorySampler, Options};
use tokio::time::{sleep, sleep_until};

use super::dnodes::Cluster;
use crate::arguments::Arguments;
use crate::load::copy;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, DATABASE};

const DEVICES: usize = 100;
/// The number of random doubles in a reading. They do not compress.
const VALUES: usize = 16;
const ROWS_PER_GIB: f64 = (1 << 30) as f64 / (VALUES * size_of::<f64>()) as f64;
const BATCH_ROWS: usize = 20_000;
const MIB: f64 = (1 << 20) as f64;

/// The name of a figure, and its value.
type Figure = (String, String);

/// Runs the mode. It panics if a statement fails, a row is lost, or a deleted row remains.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    for &replicas in &arguments.replicas {
        let (rate, mut figures) = measure_compact(arguments, replicas).await;
        figures.push(measure_growth(arguments, replicas, rate).await);
        figures.extend(measure_halving(arguments, replicas).await);
        figures.extend(measure_delete_sizes(arguments, replicas).await);
        let rows: Vec<Vec<String>> = figures.into_iter().map(|(name, value)| vec![name, value]).collect();
        report.table(&[&format!("REPLICA {replicas}"), "result"], &rows);
    }
}

fn record(name: impl Into<String>, value: f64) -> Figure {
    let figure = (name.into(), if value < 100.0 { format!("{value:.2}") } else { format_count(value) });
    println!("{}: {}", figure.0, figure.1);
    figure
}

/// One vgroup with the super table `readings`.
struct Readings {
    subject: BenchSubject,
    cluster: Cluster,
    /// The number of written rows, including those that were deleted since.
    rows: Cell<usize>,
    deleted_rows: Cell<usize>,
}

impl Readings {
    async fn start(arguments: &Arguments, replicas: usize, memory: &str) -> Self {
        let cluster = Cluster::start(arguments, replicas, || Options::default().set(&format!("memory={memory}"))).await;
        cluster.create_database(arguments, replicas, 1).await;
        let subject = cluster.connect().await;
        let columns: Vec<String> = (0..VALUES).map(|value| format!("v{value} DOUBLE")).collect();
        subject.run(&format!("CREATE STABLE readings (ts TIMESTAMP, {}) TAGS (device INT)", columns.join(", "))).await;
        for device in 0..DEVICES {
            subject.run(&format!("CREATE TABLE d{device} USING readings TAGS ({device})")).await;
        }
        Self { subject, cluster, rows: Cell::new(0), deleted_rows: Cell::new(0) }
    }

    /// Encodes the next rows for a binary COPY. Each device reports every 10 ms, so all rows are in one bucket.
    fn encode_batch(&self) -> Bytes {
        let mut random = self.rows.get() as u64;
        let ticks = self.rows.get() / DEVICES..(self.rows.get() + BATCH_ROWS) / DEVICES;
        let mut data = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0".to_vec();
        for name in (0..DEVICES).map(|device| format!("d{device}")) {
            for tick in ticks.clone() {
                data.put_i16(2 + VALUES as i16);
                data.put_i32(name.len() as i32);
                data.put_slice(name.as_bytes());
                data.put_i32(8);
                data.put_i64(tick as i64 * 10_000);
                for _ in 0..VALUES {
                    data.put_i32(8);
                    data.put_f64(
                        tests::grammar::random_below(&mut random, 1 << 53) as f64 / (1_u64 << 52) as f64 - 1.0,
                    );
                }
            }
        }
        data.put_i16(-1);
        data.into()
    }

    /// Writes at most `rate` rows a second until `is_done`. Returns the time of the slowest write.
    async fn write_until(&self, rate: f64, is_done: impl Fn() -> bool) -> Duration {
        let columns: Vec<String> = (0..VALUES).map(|value| format!("v{value}")).collect();
        let statement = format!("COPY readings (tbname, ts, {}) FROM STDIN (FORMAT binary)", columns.join(", "));
        let mut longest = Duration::ZERO;
        let mut due = Instant::now();
        while !is_done() {
            let batch = self.encode_batch();
            sleep_until(due.into()).await;
            let started = Instant::now();
            copy(self.subject.client(), &statement, vec![batch]).await;
            longest = longest.max(started.elapsed());
            self.rows.set(self.rows.get() + BATCH_ROWS);
            // A writer that has fallen behind makes up for one second at most.
            due = due.max(started - Duration::from_secs(1)) + Duration::from_secs_f64(BATCH_ROWS as f64 / rate);
        }
        longest
    }

    async fn load(&self, rows: f64) {
        self.write_until(f64::INFINITY, || self.rows.get() as f64 >= rows).await;
    }

    async fn check_count(&self) {
        let count = self.subject.query_number("SELECT count(*) FROM readings").await as usize;
        assert_eq!(count, self.rows.get() - self.deleted_rows.get());
    }

    /// Deletes the rows whose value in `column` is among the lowest `share`. Returns their number and the seconds.
    async fn delete(&self, column: &str, share: f64) -> (f64, f64) {
        let statement = format!("DELETE FROM readings WHERE {column} < {}", 2.0 * share - 1.0);
        let started = Instant::now();
        let deleted = self.subject.client().execute(&statement, &[]).await.unwrap_or_else(|error| panic!("{error:?}"));
        let seconds = started.elapsed().as_secs_f64();
        self.deleted_rows.set(self.deleted_rows.get() + deleted as usize);
        self.check_count().await;
        (deleted as f64, seconds)
    }

    /// Returns the bytes that each dnode has written, to files and to sockets.
    fn count_written_bytes(&self) -> Vec<u64> {
        let read_counter = |pid: u32| {
            let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
            counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok())
        };
        self.cluster.servers.iter().map(|server| read_counter(server.pid()).expect("the server runs")).collect()
    }

    /// Returns the most MiB that one dnode writes until `work` ends.
    async fn measure_writes(&self, work: impl Future<Output = ()>) -> f64 {
        let before = self.count_written_bytes();
        work.await;
        let written = self.count_written_bytes().into_iter().zip(before).map(|(after, before)| after - before);
        written.max().unwrap_or(0) as f64 / MIB
    }

    /// Flushes, and waits until no dnode compacts any more.
    async fn settle(&self) {
        self.subject.run(&format!("FLUSH DATABASE {DATABASE}")).await;
        while self.measure_writes(sleep(Duration::from_secs(3))).await > 0.5 {}
    }
}

/// Loads 2 GiB at full speed, and compacts them while writes go on at two thirds of that. Returns that lower rate.
async fn measure_compact(arguments: &Arguments, replicas: usize) -> (f64, Vec<Figure>) {
    let readings = Readings::start(arguments, replicas, "512MiB").await;
    let size = 2.0 * arguments.scale;
    let started = Instant::now();
    readings.load(size * ROWS_PER_GIB).await;
    // A rate is sustained only if compaction keeps up with it.
    readings.settle().await;
    let full_rate = readings.rows.get() as f64 / started.elapsed().as_secs_f64();
    let rate = full_rate * 2.0 / 3.0;

    let admin = readings.cluster.connect().await;
    let is_done = Cell::new(false);
    let compact = async {
        let started = Instant::now();
        admin.run(&format!("COMPACT DATABASE {DATABASE}")).await;
        is_done.set(true);
        started.elapsed()
    };
    let (duration, longest) = tokio::join!(compact, readings.write_until(rate, || is_done.get()));
    readings.check_count().await;
    let figures = vec![
        record("rows a second at full speed, including their compaction", full_rate),
        record(format!("COMPACT of {size} GiB at two thirds of that, with 512 MiB, s"), duration.as_secs_f64()),
        record("the longest write meanwhile, s", longest.as_secs_f64()),
    ];
    (rate, figures)
}

async fn measure_growth(arguments: &Arguments, replicas: usize, rate: f64) -> Figure {
    let readings = Readings::start(arguments, replicas, "2GiB").await;
    let size = 10.0 * arguments.scale;
    let longest = readings.write_until(rate, || readings.rows.get() as f64 >= size * ROWS_PER_GIB).await;
    readings.check_count().await;
    record(format!("the longest write at that rate, up to {size} GiB, s"), longest.as_secs_f64())
}

/// Deletes every other one of 20 million rows, a million in each statement.
async fn measure_halving(arguments: &Arguments, replicas: usize) -> [Figure; 2] {
    const SLICE_ROWS: usize = 2_000_000;
    let Readings { subject, cluster, .. } = Readings::start(arguments, replicas, "512MiB").await;
    let format_time = |row: &dyn std::fmt::Display| format!("timestamp '2020-01-01' + {row} * interval '1 ms'");
    let slices = || (0..10).map(|slice| (slice * SLICE_ROWS, (slice + 1) * SLICE_ROWS - 1));
    subject.run("CREATE TABLE numbers (ts TIMESTAMP, v INT) TAGS (device INT)").await;
    subject.run("CREATE TABLE n0 USING numbers TAGS (0)").await;
    for (first, last) in slices() {
        subject
            .run(&format!("INSERT INTO n0 SELECT {}, g % 2 FROM generate_series({first}, {last}) g", format_time(&"g")))
            .await;
    }
    subject.run(&format!("FLUSH DATABASE {DATABASE}")).await;

    let samplers: Vec<_> = cluster.servers.iter().map(|server| MemorySampler::start(server.pid())).collect();
    let started = Instant::now();
    for (first, last) in slices() {
        subject
            .run(&format!(
                "DELETE FROM n0 WHERE v = 1 AND ts BETWEEN {} AND {}",
                format_time(&first),
                format_time(&last)
            ))
            .await;
    }
    let seconds = started.elapsed().as_secs_f64();
    assert_eq!(subject.query_number("SELECT count(*) + sum(v) FROM n0").await as usize, 5 * SLICE_ROWS);
    let peak = samplers.iter().map(MemorySampler::take_peak).max().unwrap_or(0);
    [
        record("DELETE of every other one of 20 million rows, with 512 MiB, s", seconds),
        record("peak memory meanwhile, MiB", peak as f64 / MIB),
    ]
}

async fn measure_delete_sizes(arguments: &Arguments, replicas: usize) -> Vec<Figure> {
    let readings = Readings::start(arguments, replicas, "2GiB").await;
    readings.load(4e6).await;
    readings.settle().await;
    let delete_few = async {
        readings.delete("v0", 2_000.0 / 4e6).await;
        sleep(Duration::from_secs(60)).await;
    };
    let mut figures = vec![record(
        "written in the minute after 2,000 of 4 million rows are deleted, MiB",
        readings.measure_writes(delete_few).await,
    )];

    readings.load(11e6).await;
    readings.settle().await;
    for (column, rows) in [("v1", 250_000.0), ("v2", 4e6)] {
        let (deleted, seconds) =
            readings.delete(column, rows / (readings.rows.get() - readings.deleted_rows.get()) as f64).await;
        let name = format!("DELETE of {} of 11 million rows", format_count(rows));
        figures.push(record(format!("{name}, s"), seconds));
        figures.push(record(format!("{name}, µs a row"), seconds * 1e6 / deleted));
    }
    figures
}
