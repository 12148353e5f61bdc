//! Lets the blocking threads of vnodes read and write cold runs, without waiting for a hanging store for long.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use archive::Archive;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use model::chunk::unit_nanos;
use model::cold::{ColdRunId, PageRange};
use model::{ColumnId, DataType, Error, Result, Suid, TimeRange, error};
use parking_lot::Mutex;
use storage::vnode::ColdStore;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::object_stores::ObjectStores;

const CONCURRENT_READS: usize = 16;
/// Half of the blocking threads. Scans wait for a permit long before, but the reads of a DELETE have none.
const WAITING_THREADS_MAX: usize = 64;
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// After a timeout, calls fail at once for this long, so that queued scans do not each wait for their own.
const FAIL_FAST_PERIOD: Duration = Duration::from_secs(2);

/// A failed read is reported for this long, unless a later one succeeds.
const FAILURE_REPORT_PERIOD: Duration = Duration::from_secs(60);

/// The [`ColdStore`] of a dnode.
pub(crate) struct BlockingStore {
    stores: Weak<ObjectStores>,
    runtime: Handle,
    read_timeout: Duration,
    waiting_threads: AtomicUsize,
    /// The last timeout of each URL.
    timeouts: Mutex<BTreeMap<String, Instant>>,
    failed_reads: Mutex<BTreeMap<String, (Instant, String)>>,
}

fn timeout_error(url: &str) -> Error {
    error!(IoError, "object store {url} is not responding")
}

fn shutdown_error() -> Error {
    error!(AdminShutdown, "the dnode is shutting down")
}

impl BlockingStore {
    pub(crate) fn new(stores: &Arc<ObjectStores>) -> Self {
        Self {
            stores: Arc::downgrade(stores),
            runtime: Handle::current(),
            read_timeout: stores.store_timeout() * 2 / 3,
            waiting_threads: AtomicUsize::new(0),
            timeouts: Mutex::default(),
            failed_reads: Mutex::default(),
        }
    }

    /// Returns why a recent read from a store has failed.
    pub(super) fn failure(&self, url: &str) -> Option<String> {
        let (time, reason) = self.failed_reads.lock().get(url).cloned()?;
        (time.elapsed() < FAILURE_REPORT_PERIOD).then_some(reason)
    }

    /// Runs requests on the runtime, and returns their results in order. Fails if none completes within `timeout`.
    fn run<T: Send + 'static>(
        &self,
        url: &str,
        (cancelled, timeout): (&AtomicBool, Duration),
        create: impl FnOnce(Archive) -> Vec<BoxFuture<'static, T>>,
    ) -> Result<Vec<T>> {
        let requests = create(self.stores.upgrade().ok_or_else(shutdown_error)?.open_store(url)?);
        if self.runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
            // A simulated dnode has no other thread that could make progress.
            return requests
                .into_iter()
                .map(|request| request.now_or_never().ok_or_else(|| timeout_error(url)))
                .collect();
        }
        if self.timeouts.lock().get(url).is_some_and(|last| last.elapsed() < FAIL_FAST_PERIOD) {
            return Err(timeout_error(url));
        }
        if self.waiting_threads.load(Ordering::Relaxed) >= WAITING_THREADS_MAX {
            return Err(error!(IoError, "too many statements are waiting for object store {url}"));
        }
        let count = requests.len();
        let (sender, receiver) = mpsc::channel();
        let responses = stream::iter(requests).buffered(CONCURRENT_READS);
        let task = self.runtime.spawn(responses.all(move |response| std::future::ready(sender.send(response).is_ok())));
        self.waiting_threads.fetch_add(1, Ordering::Relaxed);
        let results = (0..count).map(|_| self.receive(&receiver, url, cancelled, Instant::now() + timeout)).collect();
        self.waiting_threads.fetch_sub(1, Ordering::Relaxed);
        task.abort();
        results
    }

    fn receive<T>(
        &self,
        receiver: &mpsc::Receiver<T>,
        url: &str,
        cancelled: &AtomicBool,
        deadline: Instant,
    ) -> Result<T> {
        while Instant::now() < deadline {
            match receiver.recv_timeout(CANCEL_CHECK_INTERVAL) {
                _ if cancelled.load(Ordering::Acquire) => {
                    return Err(error!(QueryCanceled, "the request to {url} was canceled"));
                }
                Err(RecvTimeoutError::Timeout) => {}
                received => return received.map_err(|_| shutdown_error()),
            }
        }
        self.timeouts.lock().insert(url.to_owned(), Instant::now());
        Err(timeout_error(url))
    }
}

impl ColdStore for BlockingStore {
    fn describe_rows(&self, table: Suid, bounds: &dyn Fn(ColumnId) -> TimeRange) -> Option<String> {
        let catalog = self.stores.upgrade()?.context.catalog();
        let (database, table) = catalog.relation(table)?;
        let column = table.time_column()?;
        let times = Some(bounds(column.id)).filter(|times| !times.is_empty())?;

        let format = |value: i64| {
            if !column.data_type.is_timestamp() && column.data_type != DataType::Date {
                return value.to_string();
            }
            let nanos = i128::from(value) * i128::from(unit_nanos(column.data_type, database.options.precision));
            archive::format_time_ms(nanos.div_euclid(1_000_000) as i64)
        };
        Some(format!("\"{}\" from {} to {}", table.name, format(times.min), format(times.max)))
    }

    fn read(&self, url: &str, ranges: Vec<PageRange>, cancelled: &AtomicBool) -> Vec<Result<Vec<Bytes>>> {
        let read = |archive: Archive, range| async move { archive.read_pages(range).await }.boxed();
        let create = |archive: Archive| ranges.iter().map(|range| read(archive.clone(), *range)).collect();
        let results = self
            .run(url, (cancelled, self.read_timeout), create)
            .unwrap_or_else(|error| vec![Err(error); ranges.len()]);
        if let Some(stores) = self.stores.upgrade() {
            ranges
                .iter()
                .zip(&results)
                .for_each(|(range, result)| stores.damage.record(url, *range, result.as_ref().err()));
        }
        match results
            .iter()
            .filter_map(|result| result.as_ref().err())
            .find(|error| !archive::is_unreadable_object(error))
        {
            None => drop(self.failed_reads.lock().remove(url)),
            Some(error) if error.state() == model::SqlState::QueryCanceled => {}
            Some(error) => drop(self.failed_reads.lock().insert(url.to_owned(), (Instant::now(), error.to_string()))),
        }
        results
    }

    fn write(
        &self,
        url: &str,
        object: (ColdRunId, u32),
        pages: Vec<Bytes>,
        cancelled: &AtomicBool,
    ) -> Result<Vec<PageRange>> {
        let create = |archive: Archive| vec![async move { archive.put_pages(object, pages).await }.boxed()];
        self.run(url, (cancelled, 3 * self.read_timeout), create)?.remove(0)
    }
}
