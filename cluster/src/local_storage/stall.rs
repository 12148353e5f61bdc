//! Detects a disk that neither completes nor fails a write to the WAL.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use model::{Error, error};

use super::LocalStorage;
use crate::context::DnodeState;

/// The number of checks that must find the same write pending. Unlike a clock, they stop with a suspended process.
const CHECKS: u32 = 20;

impl LocalStorage {
    /// Marks the dnode as stalled while one write or sync has lasted for `disk_stall_ms`, until shutdown.
    pub(crate) async fn watch_for_stalls(self: Arc<Self>) {
        let interval = Duration::from_millis(self.context.settings.disk_stall_ms) / CHECKS;
        let mut pending = None;
        let mut checks = 0_u32;
        while !interval.is_zero() && self.context.sleep_unless_stopping(interval).await {
            // A write to a full disk waits on purpose, and clients must be able to free space.
            let now = self.wal.pending_round().filter(|_| !self.space.is_full());
            checks = if now.is_some() && now == pending { checks.saturating_add(1) } else { 0 };
            pending = now;
            match (self.context.stalled.swap(checks >= CHECKS, Ordering::AcqRel), self.stall_error()) {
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
