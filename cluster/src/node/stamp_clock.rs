//! The clock by which a leader stamps the entries of its vgroup.
//!
//! Stamps never go back. A single entry stamped by a clock that is a month ahead would keep the vgroup's versions ahead for a month,
//! and interrupt its link to another cluster for as long. So stamps follow the time that KEEP trusts ([`super::clocks`]).

use std::sync::{Arc, Weak};

use model::DatabaseId;

use super::Node;
use crate::world::Clock;

/// The machine's clock, corrected while it is known to be wrong.
pub(super) struct StampClock {
    machine: Arc<dyn Clock>,
    node: Weak<Node>,
    database: DatabaseId,
}

impl StampClock {
    pub(super) fn new(node: &Arc<Node>, database: DatabaseId) -> Self {
        Self { machine: Arc::clone(&node.world.clock), node: Arc::downgrade(node), database }
    }

    /// Returns the milliseconds by which the machine's clock is to be set back.
    fn correction_ms(&self, node: &Node) -> i64 {
        match node.ahead_ms() {
            0 => 0,
            // A restore to a time compares stamps with the times of cuts, which are the machine's.
            _ if node.catalog().recovery.archives.contains_key(&self.database) => 0,
            ahead_ms => ahead_ms,
        }
    }
}

impl Clock for StampClock {
    fn now_ms(&self) -> i64 {
        self.machine.now_ms() - self.node.upgrade().map_or(0, |node| self.correction_ms(&node))
    }
}
