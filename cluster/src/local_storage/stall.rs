//! Detects a disk that takes seconds for a write to the WAL, or neither completes nor fails it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use model::{Error, error};

use super::LocalStorage;
use crate::context::DnodeState;

/// The number of checks that must find the same write pending. Unlike a clock, they stop with a suspended process.
const CHECKS: u32 = 20;
/// The disk is slow if so many of the last [`CHECKS`] checks have found the same write pending as the check before.
const SLOW_CHECKS: u32 = 5;

impl LocalStorage {
    /// Marks the dnode as stalled while one write or sync has lasted for `disk_stall_ms`, until shutdown.
    pub(crate) async fn watch_for_stalls(self: Arc<Self>) {
        let interval = Duration::from_millis(self.context.settings.disk_stall_ms) / CHECKS;
        let mut pending = None;
        // A bit for each of the last checks, which is set if it found no progress. The newest is the lowest.
        let mut history = 0_u32;
        while !interval.is_zero() && self.context.sleep_unless_stopping(interval).await {
            // A write to a full disk waits on purpose, and clients must be able to free space.
            let now = self.wal.pending_round().filter(|_| !self.space.is_full());
            history = ((history << 1) | u32::from(now.is_some() && now == pending)) & ((1 << CHECKS) - 1);
            pending = now;
            self.context.has_slow_disk.store(history.count_ones() >= SLOW_CHECKS, Ordering::Release);
            match (self.context.stalled.swap(history.count_ones() == CHECKS, Ordering::AcqRel), self.stall_error()) {
                (false, Some(error)) => tracing::error!("{error}"),
                (true, None) => tracing::warn!("the disk completes writes again"),
                _ => {}
            }
        }
    }

    /// Returns a 57P03 error while the disk is stalled.
    pub(crate) fn stall_error(&self) -> Option<Error> {
        let dnode = self.context.dnode().0;
        let limit_ms = self.context.settings.disk_stall_ms;
        (self.context.state() == DnodeState::Stalled).then(|| {
            error!(CannotConnectNow, "the disk of dnode {dnode} has not completed a write for over {limit_ms} ms")
                .with_hint("Connect to another dnode")
        })
    }
}
