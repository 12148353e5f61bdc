//! Paces a running compaction. Between two blocks it obeys the rate limit, notices that it should stop, and lends its
//! permit to smaller compactions of any vnode.
//!
//! The borrower runs on the lender's thread, and may lend in turn. So new runs are merged while a long compaction is
//! under way, yet no more threads compact than there are permits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::runs::compaction::Compaction;
use crate::vnode::runs::rate_limit::Load;
use crate::vnode::runs::reservations::StopSignal;
use crate::vnode::runs::scheduler::CompactionPermit;

/// The interval at which a waiting compaction checks whether it should stop or speed up.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A borrower reads at most this fraction of what the lender has left. A larger one waits, but only for a time that is
/// in proportion to its own size.
const BORROWER_DIVISOR: u64 = 2;

/// After a loan, the lender reads this fraction of the borrower's bytes before the next, so that it always ends.
const SHARE_DIVISOR: u64 = 4;

/// The most that a lender reads between two loans that are wanted.
const SHARE_BYTES_MAX: u64 = 32 << 20;

/// The party on whose behalf a compaction runs. It decides when the compaction stops.
#[derive(Clone)]
pub(crate) enum Requester {
    /// A caller that waits for the result, even while the dnode stops.
    Caller,
    /// A compaction thread.
    Scheduler,
    /// A COMPACT statement.
    Statement(Arc<Compaction>),
    /// A longer compaction that has lent its permit.
    Lender(Arc<Throttle>),
}

impl Requester {
    /// Fails if the compaction of `vnode` should stop.
    pub(super) fn check_running(&self, vnode: &Vnode) -> Result<(), Halt> {
        vnode.check_running()?;
        let is_stopped = match self {
            Self::Caller => false,
            Self::Scheduler => vnode.env.scheduler().is_stopped(),
            Self::Statement(compaction) => compaction.is_stopped() || vnode.env.scheduler().is_stopped(),
            Self::Lender(lender) => lender.check_running().is_err(),
        };
        if is_stopped { Err(Halt::Closed) } else { Ok(()) }
    }

    /// Waits for a permit to compact `vnode`.
    pub(super) fn acquire_permit<'a>(&self, vnode: &'a Vnode) -> Result<CompactionPermit<'a>, Halt> {
        let permit = vnode.env.scheduler().acquire_permit(|| self.check_running(vnode).is_err());
        self.check_running(vnode)?;
        permit.ok_or(Halt::Closed)
    }

    /// Returns the handle to which progress is reported.
    pub(super) fn statement(&self) -> Option<&Compaction> {
        if let Self::Statement(compaction) = self { Some(compaction) } else { None }
    }
}

/// Paces one compaction.
pub(crate) struct Throttle {
    vnode: Arc<Vnode>,
    requester: Requester,
    stop_signal: StopSignal,
    input_bytes: u64,
    read_bytes: AtomicU64,
    /// The value of `read_bytes` from which the next loan is allowed.
    next_loan: AtomicU64,
}

impl Throttle {
    pub(super) fn new(
        vnode: Arc<Vnode>,
        requester: &Requester,
        input_bytes: u64,
        stop_signal: StopSignal,
    ) -> Arc<Self> {
        Arc::new(Self {
            vnode,
            requester: requester.clone(),
            stop_signal,
            input_bytes,
            read_bytes: AtomicU64::new(0),
            next_loan: AtomicU64::new(0),
        })
    }

    fn check_running(&self) -> Result<(), Halt> {
        if self.stop_signal.is_raised() {
            return Err(Halt::Closed);
        }
        self.requester.check_running(&self.vnode)
    }

    /// Returns the bytes that the compaction has read.
    pub(super) fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// Returns once the compaction may read a block of this size.
    pub(super) fn wait_for_turn(self: &Arc<Self>, bytes: u64) -> Result<(), Halt> {
        fail::fail_point!("merge.block");
        self.lend_permit();
        self.read_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Some(compaction) = self.requester.statement() {
            compaction.record_read(bytes);
        }

        let until = Instant::now() + self.vnode.env.rate_limiter().reserve(bytes, self.measure_load(), Instant::now());
        loop {
            self.check_running()?;
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || self.measure_load().is_urgent {
                return Ok(());
            }
            std::thread::park_timeout(left.min(POLL_INTERVAL));
        }
    }

    fn lend_permit(self: &Arc<Self>) {
        let read_bytes = self.read_bytes();
        if read_bytes < self.next_loan.load(Ordering::Relaxed) {
            return;
        }
        let bytes_max = self.input_bytes.saturating_sub(read_bytes) / BORROWER_DIVISOR;
        let lender = Requester::Lender(Arc::clone(self));
        if let Some(lent_bytes) = self.vnode.env.scheduler().lend_permit(&lender, bytes_max) {
            self.next_loan.store(read_bytes + (lent_bytes / SHARE_DIVISOR).min(SHARE_BYTES_MAX), Ordering::Relaxed);
        }
    }

    fn measure_load(&self) -> Load {
        Load { run_limit_percent: self.vnode.backpressure.run_limit_percent(), ..self.vnode.env.scheduler().load() }
    }
}
