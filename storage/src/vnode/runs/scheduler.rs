//! The background threads that flush and compact the vnodes of a dnode. Compactions have their own low-priority
//! threads, so that they never occupy the thread of a flush.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::thread::{JoinHandle, ThreadId};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::vnode::runs::rate_limit::Load;
use crate::vnode::runs::throttle::{POLL_INTERVAL, Requester};

/// The dnode counts as idle after this long without a flush.
const IDLE: Duration = Duration::from_secs(5);

/// The time for which a call of [`Scheduler::hurry`] has an effect.
const HURRY: Duration = Duration::from_secs(2);

/// The background work of a vnode, as the scheduler sees it.
pub(crate) trait BackgroundWork: Send + Sync {
    /// Flushes if that is due. The implementation reports its own failures.
    fn flush_due(&self);

    /// Runs one compaction that is due and reads at most `bytes_max`, and returns its size. The caller has a permit.
    /// The implementation reports its own failures, and asks again if there may be more to do.
    fn compact_due(&self, requester: &Requester, bytes_max: u64) -> Option<u64>;
}

/// Runs the background work of all vnodes on a bounded number of threads. Each vnode is in each queue at most once.
pub(crate) struct Scheduler {
    shared: Arc<SchedulerState>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// The state that the scheduler shares with its threads.
#[derive(Default)]
struct SchedulerState {
    queue: Mutex<Queue>,
    flush: Condvar,
    merge: Condvar,
    slot: Condvar,
}

/// The queued requests, and the counts of running flushes and compactions.
#[derive(Default)]
struct Queue {
    flushes: VecDeque<Weak<dyn BackgroundWork>>,
    merges: VecDeque<CompactionRequest>,
    /// The number of running flushes.
    flushing: usize,
    flushed: Option<Instant>,
    hurried: Option<Instant>,
    /// The threads that wait for a permit, in the order in which they get one.
    waiting: VecDeque<ThreadId>,
    /// The number of permits in use, on any thread.
    merging: usize,
    /// The maximum number of concurrent compactions.
    merging_max: usize,
    active: bool,
    stopped: bool,
}

/// A vnode that may have compactions that are due.
struct CompactionRequest {
    work: Weak<dyn BackgroundWork>,
    /// None of them is known to be this small, so a lender need not ask again.
    refused_bytes: u64,
}

/// A permit to run one compaction. Dropping it releases the permit.
pub(crate) struct CompactionPermit<'a>(&'a SchedulerState);

impl Drop for CompactionPermit<'_> {
    fn drop(&mut self) {
        self.0.queue.lock().merging -= 1;
        self.0.slot.notify_all();
    }
}

impl SchedulerState {
    fn acquire_permit(&self, gives_up: impl Fn() -> bool) -> Option<CompactionPermit<'_>> {
        let thread = std::thread::current().id();
        self.queue.lock().waiting.push_back(thread);
        // Call `gives_up` without the lock, because it may need the lock itself.
        let mut permit = None;
        while permit.is_none() && !gives_up() {
            let mut queue = self.queue.lock();
            if queue.merging < queue.merging_max && queue.waiting.front() == Some(&thread) {
                queue.merging += 1;
                permit = Some(CompactionPermit(self));
            } else {
                self.slot.wait_for(&mut queue, POLL_INTERVAL);
            }
        }
        self.queue.lock().waiting.retain(|other| *other != thread);
        self.slot.notify_all();
        permit
    }
}

impl Scheduler {
    /// Starts the flush and compaction threads. With no flush threads, no threads are started and requests are ignored.
    pub(crate) fn start(flushers: usize, mergers: usize) -> Self {
        let shared = Arc::new(SchedulerState::default());
        let mut threads = Vec::new();
        let mut spawn = |name: String, run: fn(&SchedulerState)| {
            let shared = Arc::clone(&shared);
            let work = move || {
                let _critical = supervisor::CriticalSection::enter("storage worker");
                run(&shared);
            };
            match std::thread::Builder::new().name(name).spawn(work) {
                Ok(thread) => threads.push(thread),
                Err(error) => tracing::error!(%error, "could not start flush or compaction thread: running without it"),
            }
        };
        let mergers = if flushers == 0 { 0 } else { mergers.max(1) };
        (0..flushers).for_each(|number| spawn(format!("vnode-flush-{number}"), run_flush_worker));
        (0..mergers).for_each(|number| spawn(format!("vnode-merge-{number}"), run_compaction_worker));
        {
            let mut queue = shared.queue.lock();
            queue.active = !threads.is_empty();
            queue.merging_max = mergers.max(1);
        }
        Self { shared, threads: Mutex::new(threads) }
    }

    /// Returns whether background threads are running and serving requests.
    pub(crate) fn is_active(&self) -> bool {
        let queue = self.shared.queue.lock();
        queue.active && !queue.stopped
    }

    /// Returns whether the scheduler was stopped, so that running work should end.
    pub(crate) fn is_stopped(&self) -> bool {
        self.shared.queue.lock().stopped
    }

    /// Waits for a compaction permit, since only a limited number may run at once. Returns `None` if `gives_up` returns
    /// true first.
    pub(crate) fn acquire_permit(&self, gives_up: impl Fn() -> bool) -> Option<CompactionPermit<'_>> {
        self.shared.acquire_permit(gives_up)
    }

    /// Runs one requested compaction of at most `bytes_max` on this thread, with the permit of `lender`. Returns its
    /// size, or `None` if there is no such compaction.
    pub(crate) fn lend_permit(&self, lender: &Requester, bytes_max: u64) -> Option<u64> {
        loop {
            // The request moves to the end, so that all vnodes get a turn.
            let work = {
                let merges = &mut self.shared.queue.lock().merges;
                let request = merges.remove(merges.iter().position(|request| request.refused_bytes < bytes_max)?)?;
                merges.push_back(CompactionRequest { work: Weak::clone(&request.work), refused_bytes: bytes_max });
                request.work
            };
            if let Some(bytes) = work.upgrade().and_then(|work| work.compact_due(lender, bytes_max)) {
                return Some(bytes);
            }
        }
    }

    /// Lifts the rate limit of all compactions for a moment.
    pub(crate) fn hurry(&self) {
        self.shared.queue.lock().hurried = Some(Instant::now());
    }

    /// Returns the activity of the dnode as a whole.
    pub(crate) fn load(&self) -> Load {
        let queue = self.shared.queue.lock();
        let flushing = queue.flushing > 0 || !queue.flushes.is_empty();
        Load {
            flushing,
            idle: !flushing && queue.flushed.is_none_or(|flushed| flushed.elapsed() > IDLE),
            is_urgent: queue.hurried.is_some_and(|hurried| hurried.elapsed() < HURRY),
            run_limit_percent: 0,
        }
    }

    /// Registers a running flush, in the background or not, until the returned guard is dropped.
    pub(crate) fn track_flush(&self) -> FlushGuard<'_> {
        self.shared.queue.lock().flushing += 1;
        FlushGuard(&self.shared)
    }

    /// Queues a background flush, unless one is already queued for this vnode.
    pub(crate) fn request_flush(&self, work: Weak<dyn BackgroundWork>) {
        let mut queue = self.shared.queue.lock();
        if queue.active && !queue.stopped && !queue.flushes.iter().any(|other| other.ptr_eq(&work)) {
            queue.flushes.push_back(work);
            self.shared.flush.notify_one();
        }
    }

    /// Queues background compaction, unless it is already queued for this vnode.
    pub(crate) fn request_compaction(&self, work: Weak<dyn BackgroundWork>) {
        let mut queue = self.shared.queue.lock();
        if let Some(request) = queue.merges.iter_mut().find(|request| request.work.ptr_eq(&work)) {
            request.refused_bytes = 0;
        } else if queue.active && !queue.stopped {
            queue.merges.push_back(CompactionRequest { work, refused_bytes: 0 });
            self.shared.merge.notify_one();
        }
    }

    /// Stops and joins the threads. A running flush completes, and a running compaction is aborted.
    pub(crate) fn stop(&self) {
        {
            let mut queue = self.shared.queue.lock();
            queue.stopped = true;
            queue.flushes.clear();
            queue.merges.clear();
        }
        self.shared.flush.notify_all();
        self.shared.merge.notify_all();
        let this = std::thread::current().id();
        for thread in self.threads.lock().drain(..) {
            // The last reference may be dropped on a worker thread, which cannot join itself.
            if thread.thread().id() != this && thread.join().is_err() {
                tracing::error!("a background flush or compaction thread panicked");
            }
        }
    }
}

/// A guard that counts a flush as running until it is dropped.
pub(crate) struct FlushGuard<'a>(&'a SchedulerState);

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.flushing -= 1;
        queue.flushed = Some(Instant::now());
    }
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        self.stop();
    }
}

fn run_flush_worker(shared: &SchedulerState) {
    while let Some(work) = next_work(shared, &shared.flush, |queue| queue.flushes.pop_front()) {
        if let Some(work) = work.upgrade() {
            work.flush_due();
        }
    }
}

fn run_compaction_worker(shared: &SchedulerState) {
    priority::lower();
    while next_work(shared, &shared.merge, |queue| queue.merges.front().map(|_| ())).is_some() {
        // The request stays queued until there is a permit, so that the holder of that permit can serve it.
        let Some(_permit) = shared.acquire_permit(|| shared.queue.lock().stopped) else { return };
        let request = shared.queue.lock().merges.pop_front();
        if let Some(work) = request.and_then(|request| request.work.upgrade()) {
            work.compact_due(&Requester::Scheduler, u64::MAX);
        }
    }
}

/// Waits for the next queued work. Returns `None` once the scheduler is stopped.
fn next_work<T>(shared: &SchedulerState, wake: &Condvar, take: impl Fn(&mut Queue) -> Option<T>) -> Option<T> {
    let mut queue = shared.queue.lock();
    loop {
        if queue.stopped {
            return None;
        }
        match take(&mut queue) {
            Some(work) => return Some(work),
            None => wake.wait(&mut queue),
        }
    }
}

/// Thread priorities, which the standard library does not support.
mod priority {
    /// Lowers the priority of the calling thread, so that other threads run first when the processor is busy.
    #[cfg(target_os = "linux")]
    #[expect(unsafe_code, reason = "a system call that takes three numbers")]
    pub(crate) fn lower() {
        const PRIO_PROCESS: i32 = 0;
        const NICE: i32 = 10;
        unsafe extern "C" {
            safe fn setpriority(which: i32, who: u32, nice: i32) -> i32;
        }
        // On Linux the priority applies to a single thread, and 0 means the calling thread.
        if setpriority(PRIO_PROCESS, 0, NICE) != 0 {
            tracing::debug!("could not lower the priority of a compaction thread");
        }
    }

    /// Does nothing, because thread priorities are supported only on Linux.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn lower() {}
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn compaction_permits_are_limited_and_waits_can_be_cancelled() {
        let scheduler = Scheduler::start(1, 2);
        let first = scheduler.acquire_permit(|| scheduler.is_stopped()).expect("free");
        let _second = scheduler.acquire_permit(|| scheduler.is_stopped()).expect("free");
        let asked = AtomicUsize::new(0);
        // The cancellation check may itself use the scheduler.
        let third = scheduler.acquire_permit(|| scheduler.is_stopped() || asked.fetch_add(1, Ordering::Relaxed) > 1);
        assert!(third.is_none());
        let waits = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                let look = || {
                    waits.store(true, Ordering::Release);
                    scheduler.is_stopped()
                };
                scheduler.acquire_permit(look).is_some()
            });
            while !waits.load(Ordering::Acquire) {
                std::thread::yield_now();
            }
            drop(first);
            assert!(waiter.join().expect("no panic"));
        });
        scheduler.stop();
        assert!(scheduler.acquire_permit(|| scheduler.is_stopped()).is_none());
    }
}
