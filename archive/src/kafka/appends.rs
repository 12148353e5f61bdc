//! Notices from the offsets of this process's records that a topic has lost its end.

use parking_lot::Mutex;

/// The records that this process has appended to a topic.
#[derive(Default)]
pub(super) struct Appends(Mutex<AppendState>);

/// The state of [`Appends`] at one moment.
#[derive(Clone, Copy, Default)]
pub(super) struct AppendState {
    /// The offset after the last record.
    end: i64,
    /// Whether the topic has assigned an offset twice. Its end no longer shows that loss.
    has_reused_offset: bool,
}

impl Appends {
    /// Returns the present state. Take it before the request whose answer is compared with it.
    pub(super) fn state(&self) -> AppendState {
        *self.0.lock()
    }

    /// Records the offset after a new record. Returns `false` if the topic has lost earlier ones.
    pub(super) fn record(&self, before: AppendState, end: i64) -> bool {
        let mut state = self.0.lock();
        state.end = state.end.max(end);
        state.has_reused_offset |= end <= before.end;
        !state.has_reused_offset
    }
}

impl AppendState {
    /// Returns whether a topic that ends at `end` has lost some of the records.
    pub(super) const fn is_truncated_at(self, end: i64) -> bool {
        self.has_reused_offset || end < self.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_records_do_not_hide_a_lost_end() {
        let appends = Appends::default();
        let before = appends.state();
        assert!(appends.record(before, 2) && appends.record(before, 1), "concurrent answers arrive in any order");
        assert!(appends.state().is_truncated_at(1) && !appends.state().is_truncated_at(2));

        assert!(!appends.record(appends.state(), 2));
        assert!(appends.state().is_truncated_at(3));
    }
}
