//! The clock from which a leader takes the timestamps of its vgroup's log entries.
//!
//! These timestamps never decrease. One entry from a clock that is a month ahead would keep the vgroup's versions ahead
//! for a month, and would interrupt its replication link for as long. Timestamps therefore follow the same time
//! estimate that retention uses.

use std::sync::{Arc, Weak};

use model::DatabaseId;

use super::ClusterClock;
use crate::world::Clock;

/// The clock that timestamps a vgroup's log entries: the system clock, corrected when it differs too much from the
/// cluster's estimated time.
pub(crate) struct StampClock {
    system: Arc<dyn Clock>,
    clock: Weak<ClusterClock>,
    database: DatabaseId,
}

impl StampClock {
    /// Creates the clock for a vgroup of `database`.
    pub(crate) fn new(clock: &Arc<ClusterClock>, database: DatabaseId) -> Self {
        Self { system: Arc::clone(&clock.context.world.clock), clock: Arc::downgrade(clock), database }
    }
}

impl Clock for StampClock {
    fn now_ms(&self) -> i64 {
        let Some(clock) = self.clock.upgrade() else { return self.system.now_ms() };
        match clock.ahead_ms() {
            0 => self.system.now_ms(),
            _ if clock.context.catalog().recovery.archives.contains_key(&self.database) => clock.archive_time_ms(),
            ahead_ms => self.system.now_ms() - ahead_ms,
        }
    }
}
