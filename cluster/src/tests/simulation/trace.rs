//! The trace of a simulation: readable lines, and a checksum that also covers events without a line.

use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;

use super::system;

/// The trace of one simulation. Clones share the same trace.
#[derive(Clone, Default)]
pub(super) struct Trace(Arc<Mutex<TraceState>>);

/// The contents of a [`Trace`].
#[derive(Default)]
struct TraceState {
    lines: Vec<String>,
    checksum: u32,
}

impl Trace {
    /// Adds a line that describes an event of `who`.
    pub(super) fn note(&self, who: impl Display, what: impl Display) {
        let now = system::now_ms();
        let line = format!("{:>3}.{:03}  {who:<8} {what}", now / 1000, now % 1000);
        tracing::info!(target: "simulation", "{who} {what}");
        self.add_to_checksum(line.as_bytes());
        self.0.lock().lines.push(line);
    }

    /// Adds an event to the checksum without adding a line.
    pub(super) fn add_to_checksum(&self, what: &[u8]) {
        let mut written = self.0.lock();
        let sum = crc32c::crc32c_append(written.checksum, &system::now_ms().to_le_bytes());
        written.checksum = crc32c::crc32c_append(sum, what);
    }

    /// Returns the checksum, which is equal for two simulations with the same events at the same times.
    pub(super) fn checksum(&self) -> u32 {
        self.0.lock().checksum
    }

    /// Returns all lines.
    pub(super) fn text(&self) -> String {
        self.0.lock().lines.join("\n")
    }
}
