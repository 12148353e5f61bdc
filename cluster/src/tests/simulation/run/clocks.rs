//! Clocks that go wrong: by seconds on any dnode, and by more than KEEP on one of them, while it runs or between two starts.

use model::plane::Command;
use rand::Rng;

use super::{DNODES, Simulation};
use crate::tests::simulation::ledger::DATABASE;

/// Milliseconds by which all clocks may be wrong.
const WRONG_MS: i64 = 5_000;

/// How far a clock leaps: beyond KEEP.
const LEAP_MS: i64 = 30 * 24 * 3_600_000;

/// The only dnode whose clock does: with a majority nobody could know.
const UNLUCKY: usize = 0;

impl Simulation {
    /// A dnode has another time from now on.
    pub(super) fn upset_clock(&mut self, at: usize) {
        if self.protection.as_ref().is_some_and(|of| of.true_clocks) {
            return;
        }
        let little_ms = self.chance.random_range(-WRONG_MS..WRONG_MS);
        let (at, ahead_ms) = match self.chance.random_range(0..6) {
            0..2 => (at, little_ms),
            2 => (UNLUCKY, little_ms - LEAP_MS),
            _ => (UNLUCKY, little_ms + LEAP_MS),
        };
        if at == UNLUCKY && self.chance.random_ratio(1, 3) {
            self.crash(at, false);
        }
        self.note(at, format!("has a clock that is {ahead_ms} ms ahead"));
        self.dnodes[at].misjudge(ahead_ms);
    }

    /// Somebody has deleted what KEEP has left behind: that is nothing, whatever single clocks say.
    pub(super) fn trim(&mut self) {
        let at = self.chance.random_range(0..DNODES);
        let Some(node) = self.dnodes[at].node() else { return };
        let trace = self.trace.clone();
        self.dnodes[at].spawn(async move {
            let plane = node.plane();
            let Some(database) = plane.catalog().database(DATABASE).map(|own| own.id) else { return };
            if let Err(error) = plane.admin(Command::Trim(database)).await {
                trace.note(format!("d{}", at + 1), format!("trims not everything: {error}"));
            }
        });
    }
}
