//! Restarts tasks after a panic, and remembers the panics for an alert.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tracing::Instrument;

/// The pause after a panic, which keeps a task that always panics from filling the log.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// The time for which a panic is reported. It is longer than the delays of the usual alert rules.
const ALERT_DURATION: Duration = Duration::from_secs(3600);

/// The time of the last panic of each task in this process.
static PANICS: Mutex<BTreeMap<&str, Instant>> = Mutex::new(BTreeMap::new());

/// Runs `task`, and returns whether it ended without a panic. After a panic, it returns when the task may restart.
pub(crate) async fn run_once(name: &'static str, mut task: BoxFuture<'_, ()>) -> bool {
    let task = std::future::poll_fn(move |context| {
        crate::inject_panic(name);
        task.as_mut().poll(context)
    });
    if AssertUnwindSafe(task).catch_unwind().await.is_ok() {
        return true;
    }
    PANICS.lock().insert(name, Instant::now());
    tracing::error!("the background task \"{name}\" has panicked, and restarts in {RESTART_DELAY:?}");
    tokio::time::sleep(RESTART_DELAY).await;
    false
}

/// Runs the task that `start` creates until it returns, and starts it again after each panic.
pub async fn keep_running<F: Future<Output = ()> + Send>(name: &'static str, mut start: impl FnMut() -> F) {
    while !run_once(name, Box::pin(start())).instrument(tracing::warn_span!("task", name)).await {}
}

/// Returns the text of an alert if tasks have panicked lately. It omits their messages, which can quote users' values.
pub fn describe_recent_panics() -> Option<String> {
    describe_panics(&PANICS.lock(), Instant::now())
}

fn describe_panics(panics: &BTreeMap<&str, Instant>, now: Instant) -> Option<String> {
    let recent = panics.iter().filter(|(_, time)| now.duration_since(**time) < ALERT_DURATION);
    let names = recent.map(|(name, _)| format!("\"{name}\"")).collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| {
        format!("background tasks were restarted after a panic: {names}. Report this bug with the server's log")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alert_ends_some_time_after_the_last_panic() {
        let now = Instant::now();
        let panics = BTreeMap::from([("stream", now)]);
        assert!(describe_panics(&panics, now + ALERT_DURATION / 2).unwrap().contains("\"stream\""));
        assert_eq!(describe_panics(&panics, now + ALERT_DURATION), None);
    }
}
