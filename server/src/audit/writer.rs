//! The thread that writes the audit log. It sums repeated records, and syncs the others in batches.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime};

use model::SqlState;
use tokio::sync::oneshot;

use super::Losses;
use super::files::AuditFiles;
use super::record::Record;

const SYNC_INTERVAL: Duration = Duration::from_secs(1);
const SUM_INTERVAL: Duration = Duration::from_secs(60);
/// The size at which a batch is written before its time.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The number of different records at which the sums are written before their time.
const SUMS_MAX: usize = 1024;

/// The treatment of a record by the writer.
pub(super) enum Delivery {
    /// The record gets its own line.
    Single,
    /// The first record of a minute gets its own line, and its repetitions share another.
    Summed,
    /// The record is synced at once and then confirmed. If that fails, the sender is dropped.
    Confirmed(oneshot::Sender<()>),
}

/// A message to the writer.
pub(super) enum Request {
    Append(SystemTime, Box<Record>, Delivery),
    /// Write everything, confirm it and stop.
    Close(oneshot::Sender<()>),
}

/// Lines that are written and synced together.
#[derive(Default)]
struct Batch {
    lines: String,
    /// The sum of the lines' counts.
    records: u64,
    waiters: Vec<oneshot::Sender<()>>,
}

impl Batch {
    fn push(&mut self, record: &Record, time: SystemTime, count: u64) {
        self.lines.push_str(&record.format_line(time, count));
        self.records += count;
    }
}

/// The state of the writer thread.
pub(super) struct Writer {
    files: AuditFiles,
    losses: Arc<Losses>,
    batch: Batch,
    /// The time of the last repetition and the number of repetitions, for each summed record of this minute.
    sums: HashMap<Record, (SystemTime, u64)>,
}

impl Writer {
    pub(super) fn new(directory: PathBuf, losses: Arc<Losses>) -> Self {
        Self { files: AuditFiles { directory }, losses, batch: Batch::default(), sums: HashMap::new() }
    }

    /// Handles requests until the log is closed.
    pub(super) fn run(mut self, requests: &Receiver<Request>) {
        let mut synced = Instant::now();
        let mut summed = Instant::now();
        loop {
            // A statement that waits shares its sync only with the records that are already queued.
            let delay = if self.batch.waiters.is_empty() { SYNC_INTERVAL } else { Duration::ZERO };
            let request = requests.recv_timeout(delay.saturating_sub(synced.elapsed()));
            let is_due = request.is_err() || synced.elapsed() >= SYNC_INTERVAL;
            match request {
                Ok(Request::Append(time, record, delivery)) => self.add_record(time, *record, delivery),
                Ok(Request::Close(waiter)) => {
                    self.batch.waiters.push(waiter);
                    break;
                }
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {}
            }
            if summed.elapsed() >= SUM_INTERVAL || self.sums.len() >= SUMS_MAX {
                self.finish_sums();
                summed = Instant::now();
            }
            if is_due || self.batch.lines.len() >= BATCH_BYTES_MAX {
                self.write_batch();
                synced = Instant::now();
            }
        }
        self.finish_sums();
        self.write_batch();
    }

    fn add_record(&mut self, time: SystemTime, record: Record, delivery: Delivery) {
        match delivery {
            Delivery::Single => {}
            Delivery::Confirmed(waiter) => self.batch.waiters.push(waiter),
            Delivery::Summed => {
                let sum = self.sums.entry(Record { pid: None, ..record.clone() });
                let (_, repetitions) = sum.and_modify(|sum| *sum = (time, sum.1 + 1)).or_insert((time, 0));
                if *repetitions > 0 {
                    return;
                }
            }
        }
        self.batch.push(&record, time, 1);
    }

    fn finish_sums(&mut self) {
        for (record, (time, repetitions)) in self.sums.drain().filter(|(_, (_, repetitions))| *repetitions > 0) {
            self.batch.push(&record, time, repetitions);
        }
    }

    /// Writes the batch, preceded by the number of records that were lost since the last one.
    fn write_batch(&mut self) {
        let Batch { mut lines, records, waiters } = std::mem::take(&mut self.batch);
        let lost = self.losses.count.load(Ordering::Relaxed);
        if lost > 0 {
            let gap = Record::new("RECORDS LOST", Some(SqlState::IoError.code()));
            lines.insert_str(0, &gap.format_line(SystemTime::now(), lost));
        }
        if !lines.is_empty()
            && let Err(fault) = self.files.append(&lines)
        {
            self.losses.add(records, format_args!("cannot write to {}: {fault}", self.files.directory.display()));
            return;
        }
        self.losses.count.fetch_sub(lost, Ordering::Relaxed);
        for waiter in waiters {
            // The statement may have been cancelled.
            let _ = waiter.send(());
        }
    }
}
