//! Loads data and measures rows per second, of wall time and of the server's CPU time.
//!
//! [`load_in_turns`] loads several servers in turns, one step each, so that machine noise affects all equally.
//! Generating the data is not counted.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::SinkExt;
use futures::future::join_all;
use tokio_postgres::Client;

use crate::arguments::Arguments;
use crate::cpu;
use crate::data::{Batch, IngestForm, RowSource, Rows, STEP_ROWS, step_ticks};
use crate::servers::BenchSubject;
use crate::shapes::Shape;
use crate::wire::WireClient;

/// The rows loaded so far and the time that they took.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LoadStats {
    pub(crate) rows: usize,
    pub(crate) seconds: f64,
    /// The CPU time of the server.
    pub(crate) cpu_seconds: f64,
}

impl LoadStats {
    /// Returns rows per second of wall time.
    pub(crate) fn rate(&self) -> f64 {
        self.rows as f64 / self.seconds.max(1e-6)
    }

    /// Returns rows per second of the server's CPU time.
    pub(crate) fn cpu_rate(&self) -> f64 {
        self.rows as f64 / self.cpu_seconds.max(0.01)
    }
}

/// Loads the rows of one source into one server, step by step.
pub(crate) struct Loader<'a> {
    subject: &'a BenchSubject,
    source: Box<dyn RowSource>,
    form: IngestForm,
    /// The number of rows per statement, or between two Syncs.
    batch: usize,
    ticks: usize,
    /// The number of timestamps that remain to be loaded.
    remaining_ticks: usize,
    raw_connections: Vec<WireClient>,
    pub(crate) load: LoadStats,
    /// The duration of each batch, in milliseconds.
    pub(crate) times: Vec<f64>,
}

impl<'a> Loader<'a> {
    /// Creates the tables, but loads nothing yet. `ticks` is the total number of timestamps.
    pub(crate) async fn new(
        subject: &'a BenchSubject,
        source: Box<dyn RowSource>,
        form: IngestForm,
        batch: usize,
        ticks: usize,
    ) -> Self {
        subject.create_tables(&*source).await;
        let mut wires = Vec::new();
        if form == IngestForm::Prepared {
            for _ in &subject.connections {
                wires.push(WireClient::connect(subject.port, subject.database()).await);
            }
        }
        // Keep the steps short, but long enough for one whole statement per client.
        let rows = (batch * subject.connections.len()).clamp(STEP_ROWS / 4, STEP_ROWS);
        let step = step_ticks(&*source, rows).min(ticks.max(1));
        Self {
            subject,
            source,
            form,
            batch,
            ticks: step,
            remaining_ticks: ticks,
            raw_connections: wires,
            load: LoadStats::default(),
            times: Vec::new(),
        }
    }

    /// Loads the next step. Returns false if no rows were left.
    pub(crate) async fn step(&mut self) -> bool {
        let rows = if self.remaining_ticks > 0 {
            let ticks = self.ticks.min(self.remaining_ticks);
            self.remaining_ticks -= ticks;
            self.source.next(ticks)
        } else {
            self.source.drain_late_rows()
        };
        let some = rows.iter().any(|rows| rows.len() > 0);
        for rows in rows.into_iter().filter(|rows| rows.len() > 0) {
            self.send(rows).await;
        }
        some
    }

    async fn send(&mut self, rows: Rows) {
        let table = &self.source.tables()[rows.table];
        let subject = self.subject;
        let form = self.form;
        let sent = rows.len();
        let shares = rows.split_by_client(subject.connections.len());
        let jobs: Vec<Vec<Batch>> =
            shares.iter().map(|rows| table.encode_batches(rows, form, subject.dialect, self.batch)).collect();
        let statement = table.statement(form, subject.dialect);
        for wire in &mut self.raw_connections {
            wire.prepare(&statement).await;
        }
        let cpu = cpu::seconds(subject.pid);
        let start = Instant::now();
        if form == IngestForm::Prepared {
            let all = self.raw_connections.iter_mut().zip(jobs).map(|(wire, batches)| send_prepared(wire, batches));
            self.times.extend(join_all(all).await.concat());
        } else {
            let all = subject.connections.iter().zip(jobs).map(|(client, batches)| async {
                let mut times = Vec::with_capacity(batches.len());
                for batch in batches {
                    let start = Instant::now();
                    send_batch(client, form, &statement, batch).await;
                    times.push(start.elapsed().as_secs_f64() * 1e3);
                }
                times
            });
            self.times.extend(join_all(all).await.concat());
        }
        self.load.rows += sent;
        self.load.seconds += start.elapsed().as_secs_f64();
        self.load.cpu_seconds += cpu::seconds(subject.pid) - cpu;
    }
}

/// Loads the cpu shape into one server, in the last of the selected forms, and prepares it for queries.
pub(crate) async fn load_cpu(arguments: &Arguments, subject: &BenchSubject) {
    let form = *arguments.forms.last().expect("there is a form");
    let source = Shape::Cpu.source(arguments.hosts);
    let mut lanes = [Loader::new(subject, source, form, arguments.batch_rows(form), arguments.ticks()).await];
    load_in_turns(&mut lanes).await;
    subject.flush_and_compact().await;
}

/// Loads all lanes in turns, rotating which one goes first. Two seconds of background work after the load are counted
/// too.
pub(crate) async fn load_in_turns(lanes: &mut [Loader<'_>]) {
    let mut first = 0;
    loop {
        let mut any = false;
        for turn in 0..lanes.len() {
            let at = (first + turn) % lanes.len();
            any |= lanes[at].step().await;
        }
        first += 1;
        if !any {
            break;
        }
    }
    // Remaining background work counts as part of the load.
    let before: Vec<f64> = lanes.iter().map(|lane| cpu::seconds(lane.subject.pid)).collect();
    tokio::time::sleep(Duration::from_secs(2)).await;
    for (lane, before) in lanes.iter_mut().zip(before) {
        lane.load.cpu_seconds += cpu::seconds(lane.subject.pid) - before;
    }
}

/// Sends one batch, waits for the result, and checks that all rows were accepted.
pub(crate) async fn send_batch(client: &Client, form: IngestForm, statement: &str, batch: Batch) {
    if form == IngestForm::Insert {
        let sql = std::str::from_utf8(&batch.chunks[0]).expect("SQL is text");
        let shown: String = sql.chars().take(200).collect();
        client.batch_execute(sql).await.unwrap_or_else(|error| panic!("{shown}: {error:?}"));
    } else {
        let taken = copy(client, statement, batch.chunks).await;
        assert_eq!(taken as usize, batch.rows, "{statement}: every row arrives");
    }
}

pub(crate) async fn copy(client: &Client, sql: &str, pieces: Vec<Bytes>) -> u64 {
    let sink = client.copy_in(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    let mut sink = Box::pin(sink);
    for piece in pieces {
        sink.feed(piece).await.expect("data is taken");
    }
    sink.as_mut().finish().await.unwrap_or_else(|error| panic!("{sql}: {error:?}"))
}

/// Sends batches of prepared statements and returns the duration of each in milliseconds.
async fn send_prepared(wire: &mut WireClient, batches: Vec<Batch>) -> Vec<f64> {
    let mut times = Vec::with_capacity(batches.len());
    for batch in batches {
        let start = Instant::now();
        let completed = wire.exchange(&batch.chunks[0]).await;
        assert_eq!(completed, batch.rows, "every statement of a batch is completed");
        times.push(start.elapsed().as_secs_f64() * 1e3);
    }
    times
}
