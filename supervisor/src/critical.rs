//! Work after whose panic the process must not go on.
//!
//! The process aborts, because a clean shutdown would write the damaged state to disk. The next start replays the
//! write-ahead log, as after any crash.

use std::sync::atomic::{AtomicBool, Ordering};

static ABORTS: AtomicBool = AtomicBool::new(false);

/// Makes a panic in critical work abort this process. Until then it unwinds, so that a unit test fails alone.
pub fn abort_on_critical_panics() {
    ABORTS.store(true, Ordering::Relaxed);
}

/// A guard that aborts the process if a panic drops it. Create it after taking the locks of the protected state, so
/// that no other thread sees that state first.
#[must_use]
pub struct CriticalSection(&'static str);

impl CriticalSection {
    /// Starts a critical section of the task `name`.
    pub fn enter(name: &'static str) -> Self {
        let section = Self(name);
        crate::inject_panic(name);
        section
    }
}

impl Drop for CriticalSection {
    fn drop(&mut self) {
        if std::thread::panicking() && ABORTS.load(Ordering::Relaxed) {
            tracing::error!(
                "the background task \"{}\" has panicked, so the server exits and must be restarted",
                self.0
            );
            std::process::abort();
        }
    }
}

/// Runs `task`, and aborts the process if it panics.
pub fn run_critical<F: Future>(name: &'static str, task: F) -> impl Future<Output = F::Output> {
    let mut task = Box::pin(task);
    std::future::poll_fn(move |context| {
        let _critical = CriticalSection::enter(name);
        task.as_mut().poll(context)
    })
}
