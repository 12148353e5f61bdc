//! Detects a process that runs too rarely to serve well, but often enough to stay the leader of its groups.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::context::DnodeContext;

/// The interval at which the process checks that it runs.
const TICK: Duration = Duration::from_millis(100);
/// The delay of a tick from which it counts as a pause.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// The most that one pause counts for. A single long one is over by the time it is noticed.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time for which pauses are remembered.
const WINDOW: Duration = Duration::from_secs(10);

/// Marks the dnode as often paused while pauses have taken more than half of the last [`WINDOW`]. Never returns.
pub(crate) async fn watch_for_pauses(context: Arc<DnodeContext>) {
    let mut pauses: VecDeque<(Instant, Duration)> = VecDeque::new();
    loop {
        let due = Instant::now() + TICK;
        tokio::time::sleep_until(due).await;
        let delay = due.elapsed();
        pauses.extend((delay >= PAUSE_MIN).then(|| (Instant::now(), delay.min(PAUSE_MAX))));
        pauses.retain(|(end, _)| end.elapsed() < WINDOW);
        let paused: Duration = pauses.iter().map(|(_, length)| *length).sum();
        context.is_often_paused.store(paused > WINDOW / 2, Ordering::Release);
    }
}
