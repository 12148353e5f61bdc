//! Advances simulated time: step by step, for a duration, or until a condition holds. Every kind of simulation is
//! driven in this way.

use std::sync::Arc;

use super::dnode::Dnode;
use super::system;
use crate::Node;

/// The simulated milliseconds in one step. A message that is sent in one step arrives in a later one.
pub(super) const STEP_MS: u64 = 5;

/// The timeout for any operation while no fault is injected.
pub(super) const TIMEOUT_MS: u64 = 60_000;

/// A result whose error describes a violated invariant.
pub(super) type SimResult<T = ()> = Result<T, String>;

/// Runs a set of simulated dnodes.
pub(super) trait Driver: Sized {
    /// Advances the time by [`STEP_MS`], and runs all tasks that are due.
    fn step(&mut self) -> SimResult;

    /// Returns the dnode with this index, which is its number minus one.
    fn dnode(&self, at: usize) -> &Dnode;

    /// Runs the simulation for `ms` milliseconds.
    fn run_for(&mut self, ms: u64) -> SimResult {
        let end = system::now_ms() + ms;
        while system::now_ms() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Runs the simulation until a condition holds. Fails after [`TIMEOUT_MS`].
    fn run_until(&mut self, what: &str, has_come: impl Fn(&Self) -> bool) -> SimResult {
        let end = system::now_ms() + TIMEOUT_MS;
        while !has_come(self) {
            self.step()?;
            if system::now_ms() > end {
                return Err(format!("{TIMEOUT_MS} ms are not enough until {what}"));
            }
        }
        Ok(())
    }

    /// Runs `work` as a task of a dnode that is ready, and waits for its result.
    fn run_on<T, F>(&mut self, at: usize, what: &str, work: impl FnOnce(Arc<Node>) -> F) -> SimResult<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let node = self.dnode(at).node().ok_or_else(|| format!("dnode {} is not there until {what}", at + 1))?;
        let (done, mut waits) = tokio::sync::oneshot::channel();
        let work = work(node);
        self.dnode(at).spawn(async move { drop(done.send(work.await)) });
        let end = system::now_ms() + TIMEOUT_MS;
        loop {
            match waits.try_recv() {
                Ok(value) => return Ok(value),
                Err(_) if system::now_ms() > end => {
                    return Err(format!("{TIMEOUT_MS} ms are not enough until {what}"));
                }
                Err(_) => self.step()?,
            }
        }
    }
}
