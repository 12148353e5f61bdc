//! Admission control for queries: how much memory each may reserve, and how many large ones may run at once.
//!
//! DataFusion's operators reserve memory from a pool. When a request is denied, sorts and aggregates spill, and other
//! operators fail with 53200. Here each query has its own pool. A query starts out small. If it needs more than the
//! fraction given by [`SMALL_QUERY_DIVISOR`], it becomes large and needs one of a few slots. Every slot has the same
//! fixed quota, so that no query depends on what others have reserved.
//!
//! A query that finds no free slot releases all its memory, waits and restarts (`sql_query::plan::runtime::execution`).
//! Small queries therefore never wait for large ones. Start reading at [`QueryPool::try_grow`].

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// A query counts as small while it uses at most the total query memory divided by this number. Beyond that, it needs
/// one of the few slots for large queries.
const SMALL_QUERY_DIVISOR: usize = 16;
/// All small queries together may use the total query memory divided by this number. The rest is split evenly among the
/// slots for large queries.
const SMALL_TOTAL_DIVISOR: usize = 4;
/// The maximum number of slots, which are the permits to run a query that needs much memory.
const SLOTS_MAX: usize = 2;
/// The total query memory divided by this size is the number of large queries that may run at once. That number is at
/// least 1 and at most [`SLOTS_MAX`].
const SLOT_BYTES: usize = 96 << 20;
/// The fewest bytes with which a spilling operator, such as a sort, can work: one scanned batch and a copy of it.
const GRANT_BYTES_MIN: usize = 4 << 20;
/// A query's memory limit divided by this number is its budget for passing batches between threads. The budget does not
/// depend on how much its other operators hold.
const CHANNEL_DIVISOR: usize = 4;

/// Tracks the memory of all queries, and limits how many memory-intensive ones run at once. Each of those needs one of
/// a few permits, called slots.
#[derive(Debug)]
pub struct Admission {
    size: usize,
    /// The most bytes that one large query may reserve.
    quota: usize,
    slots: Arc<Semaphore>,
    slot_count: usize,
    /// Bytes reserved by all queries.
    reserved: AtomicUsize,
    /// Bytes reserved by all small queries, which use too little memory to need a permit for large queries.
    small_reserved: AtomicUsize,
    waiting: AtomicUsize,
    /// The number of memory requests that have been denied.
    rejections: AtomicU64,
}

/// Holds a query's slot (its permit to use much memory), its batch size and whether it has ended. These are kept when
/// the query restarts to wait for memory or to use smaller batches.
#[derive(Debug, Default)]
pub struct QuerySlot {
    permit: Mutex<Option<OwnedSemaphorePermit>>,
    /// Whether the query has ended, so that its rows are no longer needed.
    ended: AtomicBool,
    /// The rows per batch after the query has restarted because its batches took too much memory. 0 means the default
    /// size.
    batch_rows: AtomicUsize,
    /// Whether the query continues without a permit for large queries if none is free, instead of restarting to wait
    /// for one.
    non_blocking: bool,
    released: Notify,
}

impl QuerySlot {
    /// Creates the state for a query that must not be run twice. It never waits for a permit for large queries, because
    /// waiting involves a restart.
    pub fn non_blocking() -> Self {
        Self { non_blocking: true, ..Self::default() }
    }

    /// Gives back the query's permit to use much memory, so that another large query can start before this one ends.
    pub fn release(&self) {
        self.permit.lock().take();
        self.released.notify_one();
    }

    /// Waits until [`Self::release`] has been called.
    pub async fn wait_for_release(&self) {
        self.released.notified().await;
    }

    /// Signals to the query's running work that its results are no longer needed.
    pub fn mark_ended(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }

    /// Returns the rows per batch if the query has restarted with smaller batches to save memory, or `None` for the
    /// default size.
    pub fn batch_rows(&self) -> Option<usize> {
        Some(self.batch_rows.load(Ordering::Relaxed)).filter(|rows| *rows > 0)
    }
}

impl Admission {
    /// Creates the admission control for `size` bytes of query memory.
    pub(crate) fn new(size: usize) -> Arc<Self> {
        let slots_all = (size / SLOT_BYTES).clamp(1, SLOTS_MAX);
        Arc::new(Self {
            size,
            quota: (size - size / SMALL_TOTAL_DIVISOR) / slots_all,
            slots: Arc::new(Semaphore::new(slots_all)),
            slot_count: slots_all,
            reserved: AtomicUsize::new(0),
            small_reserved: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
            rejections: AtomicU64::new(0),
        })
    }

    /// Creates the pool for a new query.
    #[cfg(feature = "testing")]
    pub fn pool(self: &Arc<Self>) -> Arc<dyn MemoryPool> {
        Arc::new(QueryPool::new(self, &Arc::default()))
    }

    /// Returns the most bytes that a query may reserve before it needs a permit for large queries.
    pub fn small_quota(&self) -> usize {
        self.size / SMALL_QUERY_DIVISOR
    }

    /// Returns the most bytes that one large query may reserve.
    pub fn quota(&self) -> usize {
        self.quota
    }

    /// Returns the bytes that all queries have reserved.
    pub(crate) fn reserved(&self) -> usize {
        self.reserved.load(Ordering::Relaxed)
    }

    /// Returns the number of memory requests that have been denied so far.
    pub(crate) fn rejections(&self) -> u64 {
        self.rejections.load(Ordering::Relaxed)
    }

    /// Returns how many queries hold a permit to use much memory, and how many are waiting for one.
    pub fn large_query_counts(&self) -> (usize, usize) {
        (self.slot_count - self.slots.available_permits().min(self.slot_count), self.waiting.load(Ordering::Relaxed))
    }

    /// Waits for a permit to run a large query, and stores it in `slot`. Waiting queries are served in arrival order.
    pub async fn acquire_slot(&self, slot: &QuerySlot) {
        /// Decrements the count of waiting queries on drop, even if the query is cancelled.
        struct Waiting<'a>(&'a AtomicUsize);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        // The semaphore is never closed.
        let permit = Arc::clone(&self.slots).acquire_owned().await.ok();
        *slot.permit.lock() = permit;
    }

    /// Reserves `bytes` from the memory of all queries. Returns false if there is not enough.
    fn try_reserve(&self, bytes: usize) -> bool {
        let more = |held: usize| held.checked_add(bytes).filter(|total_bytes| *total_bytes <= self.size);
        self.reserved.try_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }
}

/// The memory pool of one query.
#[derive(Debug)]
pub struct QueryPool {
    admission: Arc<Admission>,
    slot: Arc<QuerySlot>,
    state: Mutex<PoolState>,
    /// Notified when the query has to stop and restart.
    stopped: Notify,
    /// Each task that an operator has spawned holds a receiver.
    pub(super) tasks: tokio::sync::watch::Sender<()>,
}

/// The reservations and admission state of one query.
#[derive(Debug)]
struct PoolState {
    status: AdmissionState,
    /// Whether the query has returned a row.
    has_output: bool,
    /// Whether the query was stopped because it needed much memory while all permits for large queries were taken.
    needs_slot: bool,
    bytes: usize,
    /// Bytes reserved by operators that can spill.
    spillable: usize,
    spillers: usize,
    merges: usize,
    /// Bytes reserved for passing batches between the query's threads.
    channel_bytes: usize,
}

/// The admission state of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AdmissionState {
    /// The query is within the memory limit for small queries. It has returned no rows, so it can still be restarted.
    Small,
    /// Like [`Self::Small`], but the query cannot be restarted, typically because it has already returned rows.
    Streaming,
    /// The query may reserve memory up to the full per-query limit.
    Large,
    /// The query must release all its memory and restart, either with smaller batches or once a permit for large
    /// queries is free.
    Stopped,
}

impl AdmissionState {
    fn is_small(self) -> bool {
        matches!(self, Self::Small | Self::Streaming)
    }
}

/// Returns whether `consumer` is a repartition operator, which only passes rows between threads. It normally holds a
/// batch or two, and spills to disk if it is denied more memory.
fn is_channel(consumer: &MemoryConsumer) -> bool {
    consumer.name().starts_with("RepartitionExec")
}

/// Returns whether `consumer` merges the spilled files of a sort. The more memory such a merge is granted, the more
/// files it reads at once.
fn is_merge(consumer: &MemoryConsumer) -> bool {
    consumer.name().starts_with("ExternalSorterMerge")
}

impl QueryPool {
    /// Creates the memory pool for one attempt to run a query. If `slot` already holds a permit for large queries, the
    /// full per-query limit applies from the start.
    pub fn new(admission: &Arc<Admission>, slot: &Arc<QuerySlot>) -> Self {
        let standing = match *slot.permit.lock() {
            Some(_) => AdmissionState::Large,
            None if slot.non_blocking => AdmissionState::Streaming,
            None => AdmissionState::Small,
        };
        Self::with_state(admission, slot, standing)
    }

    /// Creates a pool for work that cannot wait or restart, such as planning. It may reserve free memory up to the
    /// per-query limit, without a permit for large queries.
    pub(crate) fn without_slot(admission: &Arc<Admission>) -> Self {
        Self::with_state(admission, &Arc::default(), AdmissionState::Large)
    }

    fn with_state(admission: &Arc<Admission>, slot: &Arc<QuerySlot>, standing: AdmissionState) -> Self {
        let has_output = standing == AdmissionState::Streaming || slot.non_blocking;
        let waits = false;
        let held = PoolState {
            status: standing,
            has_output,
            needs_slot: waits,
            bytes: 0,
            spillable: 0,
            spillers: 0,
            merges: 0,
            channel_bytes: 0,
        };
        Self {
            admission: Arc::clone(admission),
            slot: Arc::clone(slot),
            state: Mutex::new(held),
            stopped: Notify::new(),
            tasks: Default::default(),
        }
    }

    /// Waits until the query has to restart, either to queue for more memory or to use smaller batches. The caller
    /// should then drop the running query and start it again.
    pub async fn wait_for_restart(&self) {
        self.stopped.notified().await;
    }

    /// Records that the query is about to return rows, after which it cannot be restarted. Returns false if a restart
    /// is already pending, in which case the rows must not be sent.
    pub fn begin_output(&self) -> bool {
        let mut held = self.state.lock();
        if held.status == AdmissionState::Small {
            held.status = AdmissionState::Streaming;
        }
        held.has_output = true;
        held.status != AdmissionState::Stopped
    }

    /// Makes the query restart with `batch_rows` rows per batch. Returns false if it can no longer restart.
    pub fn request_restart(&self, batch_rows: usize) -> bool {
        let mut held = self.state.lock();
        if held.has_output {
            return false;
        }
        if held.status != AdmissionState::Stopped {
            if held.status.is_small() {
                self.admission.small_reserved.fetch_sub(held.bytes, Ordering::Relaxed);
            }
            held.status = AdmissionState::Stopped;
            self.slot.batch_rows.store(batch_rows, Ordering::Relaxed);
            self.stopped.notify_one();
        }
        true
    }

    /// Returns a future that waits until all tasks of this run have ended. It does not keep the pool alive.
    pub fn until_tasks_end(&self) -> impl Future<Output = ()> + use<> {
        let tasks = self.tasks.clone();
        async move { tasks.closed().await }
    }

    /// Makes a query restart once, if the failpoint `query.restart` returns the name of this moment.
    pub fn restart_for_test(&self, _moment: &str, _batch_rows: usize) {
        fail::fail_point!("query.restart", self.batch_rows().is_none(), |chosen: Option<String>| {
            if chosen.as_deref() == Some(_moment) {
                self.request_restart(_batch_rows);
            }
        });
    }

    /// Returns the rows per batch if the query has restarted with smaller batches to save memory, or `None` for the
    /// default size.
    pub(crate) fn batch_rows(&self) -> Option<usize> {
        self.slot.batch_rows()
    }

    /// Returns whether the query was stopped because all permits for large queries were taken. It must get one before
    /// it restarts.
    pub fn needs_slot(&self) -> bool {
        self.state.lock().needs_slot
    }

    /// Returns whether the query has ended, so that its rows are no longer needed.
    pub(crate) fn is_ended(&self) -> bool {
        self.slot.ended.load(Ordering::Relaxed)
    }

    /// Returns the most bytes that the query may reserve, once it is admitted as a large query.
    pub(crate) fn quota(&self) -> usize {
        self.admission.quota
    }

    /// Returns whether reserving `more` bytes stays within both memory limits for small queries: that of one query, and
    /// that of all together.
    fn stays_small(&self, held: &PoolState, more: usize) -> bool {
        let small_bytes = self.admission.small_reserved.load(Ordering::Relaxed);
        held.bytes.saturating_add(more) <= self.admission.small_quota()
            && small_bytes.saturating_add(more) <= self.admission.size / SMALL_TOTAL_DIVISOR
    }

    /// Turns a small query into a large one, which needs a permit. If no permit is free, stops the query so that it
    /// waits for one and restarts. A query that cannot restart continues without a permit.
    fn promote(&self, held: &mut PoolState) {
        self.admission.small_reserved.fetch_sub(held.bytes, Ordering::Relaxed);
        let free = Arc::clone(&self.admission.slots).try_acquire_owned().ok();
        if free.is_none() && held.status == AdmissionState::Small {
            (held.status, held.needs_slot) = (AdmissionState::Stopped, true);
            self.stopped.notify_one();
            return;
        }
        // A query that cannot wait continues without a slot, using whatever memory is left.
        held.status = AdmissionState::Large;
        *self.slot.permit.lock() = free;
    }

    fn reject_request(&self, reservation: &MemoryReservation, additional: usize, held: &PoolState) -> DataFusionError {
        self.admission.rejections.fetch_add(1, Ordering::Relaxed);
        DataFusionError::ResourcesExhausted(format!(
            "{} requested {} more and holds {}; its query uses {} of {}, and all queries use {} of {}",
            reservation.consumer().name(),
            format_mib(additional),
            format_mib(reservation.size()),
            format_mib(held.bytes),
            format_mib(self.admission.quota),
            format_mib(self.admission.reserved()),
            format_mib(self.admission.size)
        ))
    }
}

impl PoolState {
    /// Returns whether an operator that holds `size` bytes may reserve `more`. `quota` is the query's memory limit.
    ///
    /// Operators that can spill get equal shares of 40% of `quota`. An operator may exceed its share to hold one batch,
    /// as long as 25% of `quota` stays free. The shares are low because a sort of text needs the same amount again to
    /// merge its files.
    ///
    /// Those merges get equal shares of 50% of `quota`. A merge may exceed its share as long as 50% stays free.
    fn fits(&self, consumer: &MemoryConsumer, size: usize, more: usize, quota: usize) -> bool {
        let total_bytes = self.bytes.saturating_add(more);
        let consumer_bytes = size.saturating_add(more);
        if is_channel(consumer) {
            return self.channel_bytes.saturating_add(more) <= quota / CHANNEL_DIVISOR;
        }
        if is_merge(consumer) && consumer_bytes > quota / 2 / self.merges.max(1) {
            return total_bytes <= quota / 2;
        }
        if !consumer.can_spill() {
            return total_bytes <= quota;
        }
        let fixed = self.bytes - self.spillable;
        let share = (quota / 5 * 2).min(quota.saturating_sub(fixed)) / self.spillers.max(1);
        let least = (quota / (2 * self.spillers).max(12)).max(GRANT_BYTES_MIN).min(quota / 3);
        consumer_bytes <= share || (consumer_bytes <= least && total_bytes <= quota / 4 * 3)
    }

    fn update_consumers(&mut self, consumer: &MemoryConsumer, change: impl Fn(&mut usize)) {
        if is_merge(consumer) {
            change(&mut self.merges);
        } else if consumer.can_spill() && !is_channel(consumer) {
            change(&mut self.spillers);
        }
    }

    fn update_bytes(&mut self, consumer: &MemoryConsumer, change: impl Fn(&mut usize)) {
        change(&mut self.bytes);
        if consumer.can_spill() {
            change(&mut self.spillable);
        }
        if is_channel(consumer) {
            change(&mut self.channel_bytes);
        }
    }
}

impl fmt::Display for QueryPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "query({} of {})", format_mib(self.reserved()), format_mib(self.admission.quota))
    }
}

impl MemoryPool for QueryPool {
    fn name(&self) -> &str {
        "query"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.state.lock().update_consumers(consumer, |who| *who += 1);
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.state.lock().update_consumers(consumer, |who| *who -= 1);
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        let mut held = self.state.lock();
        self.admission.reserved.fetch_add(additional, Ordering::Relaxed);
        if held.status.is_small() {
            self.admission.small_reserved.fetch_add(additional, Ordering::Relaxed);
        }
        held.update_bytes(reservation.consumer(), |bytes| *bytes += additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        let mut held = self.state.lock();
        self.admission.reserved.fetch_sub(shrink, Ordering::Relaxed);
        if held.status.is_small() {
            self.admission.small_reserved.fetch_sub(shrink, Ordering::Relaxed);
        }
        held.update_bytes(reservation.consumer(), |bytes| *bytes -= shrink);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if additional == 0 {
            return Ok(());
        }
        let consumer = reservation.consumer();
        let mut held = self.state.lock();
        if held.status.is_small() && !self.stays_small(&held, additional) {
            self.promote(&mut held);
        }
        fail::fail_point!("query.spill_early", consumer.can_spill() && reservation.size() > 0, |_| {
            Err(self.reject_request(reservation, additional, &held))
        });
        let fits = held.status != AdmissionState::Stopped
            && held.fits(consumer, reservation.size(), additional, self.admission.quota)
            && self.admission.try_reserve(additional);
        if !fits {
            return Err(self.reject_request(reservation, additional, &held));
        }
        if held.status.is_small() {
            self.admission.small_reserved.fetch_add(additional, Ordering::Relaxed);
        }
        held.update_bytes(consumer, |bytes| *bytes += additional);
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.state.lock().bytes
    }

    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::Finite(self.admission.quota)
    }
}

fn format_mib(bytes: usize) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a query's pool and a function that registers consumers with it.
    fn query(admission: &Arc<Admission>) -> (Arc<QueryPool>, impl Fn(&str, bool) -> MemoryReservation) {
        let pool = Arc::new(QueryPool::new(admission, &Arc::default()));
        let registered = Arc::clone(&pool) as Arc<dyn MemoryPool>;
        (pool, move |name: &str, spills| MemoryConsumer::new(name).with_can_spill(spills).register(&registered))
    }

    #[test]
    fn spillable_operators_leave_memory_for_unspillable_ones() {
        // One slot, with 1,200 bytes.
        let admission = Admission::new(1600);
        let (_, register) = query(&admission);
        let channel = register("RepartitionExec[0]", true);
        channel.try_grow(300).expect("what channels may have");
        channel.try_grow(1).expect_err("and no more");
        let a = register("a", true);
        let b = register("b", true);
        a.try_grow(400).expect("more than its share, while there is enough");
        a.try_grow(1).expect_err("and no more");
        b.try_grow(200).expect("what leaves a quarter");
        b.try_grow(41).expect_err("and no more");
        let merge = register("a merge", false);
        merge.try_grow(300).expect("what they have left");
        let error = merge.try_grow(1).expect_err("and no more").to_string();
        assert!(error.contains("a merge requested 0.0 MiB more and holds"), "{error}");
        drop((channel, b, merge));
        a.try_grow(80).expect("alone it has two fifths");
        a.try_grow(1).expect_err("and no more");
    }

    #[test]
    fn merges_leave_memory_for_running_sorts() {
        let admission = Admission::new(1600);
        let (_, register) = query(&admission);
        let merges: Vec<_> = (0..4).map(|n| register(&format!("ExternalSorterMerge[{n}]"), false)).collect();
        merges[0].try_grow(600).expect("half of it is free");
        merges[0].try_grow(1).expect_err("and no more");
        merges[1].try_grow(150).expect("an even part of the half");
        merges[1].try_grow(1).expect_err("and no more");
        register("ExternalSorter[2]", true).try_grow(400).expect("a sort finds room");
    }

    #[tokio::test]
    async fn a_large_query_waits_for_a_slot_and_small_ones_do_not() {
        let admission = Admission::new(1600);
        let (first, register) = query(&admission);
        let sort = register("a sort", false);
        sort.try_grow(1000).expect("the slot is free");
        assert!(first.begin_output() && admission.large_query_counts() == (1, 0));
        let (second, register) = query(&admission);
        let join = register("a join", false);
        join.try_grow(100).expect("a small query needs no slot");
        join.try_grow(1).expect_err("a large one does");
        second.wait_for_restart().await;
        assert!(!second.begin_output(), "nobody has seen a row of it");
        join.shrink(50);
        join.try_grow(1).expect_err("it has to start over");
        let slot = Arc::new(QuerySlot::default());
        let waiting = admission.acquire_slot(&slot);
        tokio::select! {
            biased;
            () = waiting => panic!("there is a slot"),
            () = std::future::ready(()) => {}
        }
        drop((join, second));
        let waits = async {
            admission.acquire_slot(&slot).await;
            admission.large_query_counts()
        };
        let ends = async {
            assert_eq!(admission.large_query_counts(), (1, 1));
            sort.free();
            first.slot.release();
        };
        assert_eq!(tokio::join!(waits, ends).0, (1, 0));
        let again = Arc::new(QueryPool::new(&admission, &slot));
        let join = MemoryConsumer::new("a join").register(&(Arc::clone(&again) as _));
        join.try_grow(1200).expect("all that a slot has");
        assert!(again.begin_output());
    }

    #[test]
    fn non_waiting_consumer_uses_free_memory() {
        let admission = Admission::new(1600);
        let (_first, register) = query(&admission);
        let sort = register("a sort", false);
        sort.try_grow(1200).expect("the slot is free");
        let (streaming, register) = query(&admission);
        assert!(streaming.begin_output());
        let rows = register("a union", false);
        rows.try_grow(400).expect("what is left");
        rows.try_grow(1).expect_err("and no more");
        drop((sort, rows));
        assert_eq!(admission.reserved(), 0);
    }

    #[test]
    fn small_queries_share_a_total_limit() {
        let admission = Admission::new(1600);
        let small = |bytes: usize| {
            let rows = (query(&admission).1)("rows", false);
            rows.try_grow(bytes).expect("there is room");
            rows
        };
        let few: Vec<_> = (0..4).map(|_| small(100)).collect();
        assert_eq!((admission.reserved(), admission.large_query_counts()), (400, (0, 0)));
        let more = small(1);
        assert_eq!((admission.reserved(), admission.large_query_counts()), (401, (1, 0)));
        drop((few, more));
        assert_eq!(
            (admission.reserved(), admission.small_reserved.load(Ordering::Relaxed), admission.large_query_counts()),
            (0, 0, (0, 0))
        );
    }
}
