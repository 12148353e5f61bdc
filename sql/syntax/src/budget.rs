//! Bounds the work of parsing and planning a statement, and ends it when nobody waits for the result.
//!
//! Every walk over a tree calls [`spend`] for each node. If the thread's [`Budget`] is used up, that call unwinds the
//! stack up to [`Budget::run`]. An error could not do that: most walks return none, and many passes take an error to
//! mean that a rewrite does not apply. Code that spends must therefore leave no shared state half changed.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::{OnceLock, Weak};
use std::task::Poll;

use model::{Error, error};

/// Returns the bytes that the calling thread has allocated, less those that it has freed.
pub type MemoryMeter = fn() -> i64;

static MEMORY_METER: OnceLock<MemoryMeter> = OnceLock::new();

thread_local! {
    static CURRENT: Cell<Option<Budget>> = const { Cell::new(None) };
}

/// Lets budgets see the memory that copies of trees take. Without a meter, they only count nodes.
pub fn install_memory_meter(meter: MemoryMeter) {
    MEMORY_METER.get_or_init(|| meter);
}

fn read_memory_meter() -> i64 {
    MEMORY_METER.get().map_or(0, |meter| meter())
}

/// The reason why work under a [`Budget`] was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overrun {
    /// It has visited too many nodes.
    Nodes,
    /// Its trees have grown too large.
    Memory,
    /// Nobody waits for it any more.
    Cancelled,
}

impl From<Overrun> for Error {
    fn from(overrun: Overrun) -> Self {
        let excess = match overrun {
            Overrun::Nodes => "too many steps",
            Overrun::Memory => "too much memory",
            Overrun::Cancelled => {
                return error!(QueryCanceled, "planning was canceled because its statement has ended");
            }
        };
        error!(StatementTooComplex, "statement is too complex: planning it takes {excess}")
            .with_hint("Store the result of a part of the query with CREATE TABLE … AS, and query that table.")
    }
}

/// The work that is left for a statement.
#[derive(Debug)]
pub struct Budget {
    nodes: u64,
    /// The bytes that are left. While the budget is current, it is the highest reading of the meter that is allowed.
    bytes: i64,
    /// Expires when the caller stops waiting.
    caller: Option<Weak<()>>,
}

impl Budget {
    /// Creates a budget for visiting `nodes` nodes, and for holding `bytes` more memory than now.
    #[must_use]
    pub fn new(nodes: u64, bytes: usize) -> Self {
        Self { nodes, bytes: i64::try_from(bytes).unwrap_or(i64::MAX).min(i64::MAX / 2), caller: None }
    }

    /// Makes the budget end when the last strong reference to `caller` is dropped.
    #[must_use]
    pub fn while_alive(self, caller: Weak<()>) -> Self {
        Self { caller: Some(caller), ..self }
    }

    /// Runs `work`, and charges this budget with all that it spends.
    ///
    /// # Errors
    ///
    /// If `work` was stopped.
    pub fn run<T>(&mut self, work: impl FnOnce() -> T) -> Result<T, Overrun> {
        let bytes = self.bytes + read_memory_meter();
        let outer = CURRENT.replace(Some(Self { nodes: self.nodes, bytes, caller: self.caller.take() }));
        let outcome = catch_unwind(AssertUnwindSafe(work));
        if let Some(rest) = CURRENT.replace(outer) {
            *self = Self { bytes: rest.bytes - read_memory_meter(), ..rest };
        }
        outcome.map_err(|cause| *cause.downcast().unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Like [`Self::run`], but for work that waits.
    ///
    /// # Errors
    ///
    /// If `work` was stopped.
    pub async fn run_async<T>(mut self, work: impl Future<Output = T>) -> Result<T, Overrun> {
        let mut work = pin!(work);
        std::future::poll_fn(|context| match self.run(|| work.as_mut().poll(context)) {
            Ok(progress) => progress.map(Ok),
            Err(overrun) => Poll::Ready(Err(overrun)),
        })
        .await
    }

    fn charge(&mut self, nodes: u64) -> Result<(), Overrun> {
        self.nodes = self.nodes.checked_sub(nodes).ok_or(Overrun::Nodes)?;
        if self.caller.as_ref().is_some_and(|caller| caller.strong_count() == 0) {
            return Err(Overrun::Cancelled);
        }
        if read_memory_meter() > self.bytes { Err(Overrun::Memory) } else { Ok(()) }
    }
}

/// Charges the visit of `nodes` nodes to the budget of this thread, if it has one. Does not return if that is used up.
pub fn spend(nodes: u64) {
    let outcome = CURRENT.with(|current| {
        let mut budget = current.take();
        let outcome = budget.as_mut().map(|budget| budget.charge(nodes));
        current.set(budget);
        outcome
    });
    if let Some(Err(overrun)) = outcome
        && !std::thread::panicking()
    {
        // Unlike a panic, this is not logged.
        resume_unwind(Box::new(overrun));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn work_ends_with_its_budget_or_its_caller() {
        let mut budget = Budget::new(10, usize::MAX);
        assert_eq!(budget.run(|| spend(6)), Ok(()));
        assert_eq!(budget.run(|| spend(6)), Err(Overrun::Nodes));
        spend(u64::MAX);

        let caller = Arc::new(());
        let mut budget = Budget::new(10, usize::MAX).while_alive(Arc::downgrade(&caller));
        assert_eq!(budget.run(|| spend(1)), Ok(()));
        drop(caller);
        assert_eq!(budget.run(|| spend(1)), Err(Overrun::Cancelled));
    }
}
