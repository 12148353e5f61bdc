//! Lets a dnode name a moment on another's monotonic clock, so that a request can expire although no clocks agree.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::peers::ProcessTime;

/// This process's monotonic clock, and the last reading of each peer's.
pub(crate) struct ProcessClocks {
    start_ms: i64,
    started: Instant,
    /// The readings by endpoint, each with the time of its arrival.
    readings: Mutex<BTreeMap<String, (ProcessTime, Instant)>>,
}

impl ProcessClocks {
    /// Starts the clock of the process that has started at the wall clock time `start_ms`.
    pub(crate) fn new(start_ms: i64) -> Self {
        Self { start_ms, started: Instant::now(), readings: Mutex::default() }
    }

    pub(crate) fn now(&self) -> ProcessTime {
        ProcessTime { start_ms: self.start_ms, elapsed: self.started.elapsed() }
    }

    pub(crate) fn record_reading(&self, endpoint: &str, reading: ProcessTime) {
        self.readings.lock().insert(endpoint.to_owned(), (reading, Instant::now()));
    }

    /// Returns a time that the peer's clock reaches no later than `delay` from now, because its reading was taken
    /// before it arrived. Returns `None` if the peer has not reported its clock.
    pub(crate) fn predict(&self, endpoint: &str, delay: Duration) -> Option<ProcessTime> {
        let (reading, arrival) = *self.readings.lock().get(endpoint)?;
        Some(ProcessTime { elapsed: reading.elapsed + arrival.elapsed() + delay, ..reading })
    }

    /// Converts a peer's prediction of this clock. One that was meant for an earlier process counts as past, because
    /// its sender relies on a limit that this process cannot know.
    pub(crate) fn to_instant(&self, time: ProcessTime) -> Instant {
        self.started.checked_add(time.elapsed).filter(|_| time.start_ms == self.start_ms).unwrap_or(self.started)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_for_an_earlier_process_has_passed() {
        let sender = ProcessClocks::new(0);
        let leader = ProcessClocks::new(1);
        sender.record_reading("leader", leader.now());
        let expiry = sender.predict("leader", Duration::from_secs(3600)).unwrap();
        assert!(leader.to_instant(expiry) > Instant::now());

        let restarted = ProcessClocks::new(2);
        assert!(restarted.to_instant(expiry) <= Instant::now());
    }
}
