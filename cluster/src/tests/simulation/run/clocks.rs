//! Injects clock faults: a skew of seconds on any dnode, and of more than KEEP on one dnode, either while it runs or
//! across a restart.

use model::plane::Command;
use rand::RngExt;

use super::{DNODES, Simulation};
use crate::tests::simulation::ledger::DATABASE;

/// The maximum skew of any clock, in milliseconds.
const SKEW_MS_MAX: i64 = 5_000;

/// The size of a large clock jump, which exceeds KEEP.
const JUMP_MS: i64 = 30 * 24 * 3_600_000;

/// The only dnode whose clock jumps. If a majority jumped, the cluster could not detect it.
const JUMPING_DNODE: usize = 0;

impl Simulation {
    /// Changes the clock of a dnode.
    pub(super) fn skew_clock(&mut self, at: usize) {
        if self.recovery.as_ref().is_some_and(|recovery| recovery.correct_clocks) {
            return;
        }
        let little_ms = self.rng.random_range(-SKEW_MS_MAX..SKEW_MS_MAX);
        let (at, ahead_ms) = match self.rng.random_range(0..6) {
            0..2 => (at, little_ms),
            2 => (JUMPING_DNODE, little_ms - JUMP_MS),
            _ => (JUMPING_DNODE, little_ms + JUMP_MS),
        };
        if at == JUMPING_DNODE && self.rng.random_ratio(1, 3) {
            self.crash(at, false);
        }
        self.note(at, format!("has a clock that is {ahead_ms} ms ahead"));
        self.dnodes[at].set_clock_skew(ahead_ms);
    }

    /// Runs TRIM DATABASE on a random dnode. It must delete nothing, even if one clock is wrong.
    pub(super) fn trim(&mut self) {
        let at = self.rng.random_range(0..DNODES);
        let Some(node) = self.dnodes[at].node() else { return };
        let trace = self.trace.clone();
        self.dnodes[at].spawn(async move {
            let plane = node.plane();
            let Some(database) = plane.catalog().database(DATABASE).map(|database| database.id) else { return };
            if let Err(error) = plane.admin(Command::Trim(database)).await {
                trace.note(format!("d{}", at + 1), format!("trims not everything: {error}"));
            }
        });
    }
}
