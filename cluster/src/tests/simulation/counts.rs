//! Counts the events in a simulation, and checks that there were enough to be meaningful.

use std::fmt::Display;

/// The minimum simulated duration of a history.
const SIMULATED_MS_MIN: u64 = 30_000;

/// The minimum number of power losses in a history.
pub(super) const POWER_LOSSES_MIN: u64 = 4;

/// The minimum number of acknowledged writes in a history.
pub(super) const WRITES_MIN: u64 = 500;

/// The minimum number of writes for each episode of a history with several sites.
const EPISODE_WRITES_MIN: u64 = 4;

/// The event counts of one or more histories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EventCounts {
    pub(super) histories: u64,
    pub(super) simulated_ms: u64,
    pub(super) power_losses: u64,
    /// Power losses on all machines at once. These are not included in `power_losses`.
    pub(super) blackouts: u64,
    pub(super) kills: u64,
    pub(super) partitions: u64,
    pub(super) slow_links: u64,
    pub(super) moves: u64,
    pub(super) splits: u64,
    /// Faults that were injected while a vgroup was quiescent.
    pub(super) quiescent_faults: u64,
    /// Disks that lost synced data of a vnode.
    pub(super) corruptions: u64,
    /// The restores that were compared, and the gaps in archives.
    pub(super) restores: u64,
    pub(super) gaps: u64,
    /// The episodes of histories with several sites, and their events.
    pub(super) episodes: u64,
    pub(super) stops: u64,
    pub(super) wrong_clocks: u64,
    pub(super) rollbacks: u64,
    pub(super) acknowledged: u64,
    /// The committed increments of the counter in the plain table.
    pub(super) increments: u64,
    pub(super) compared_rows: u64,
}

impl EventCounts {
    fn fields_mut(&mut self) -> [(&'static str, &mut u64); 20] {
        [
            ("histories", &mut self.histories),
            ("simulated_ms", &mut self.simulated_ms),
            ("power_losses", &mut self.power_losses),
            ("blackouts", &mut self.blackouts),
            ("kills", &mut self.kills),
            ("cuts", &mut self.partitions),
            ("slow_links", &mut self.slow_links),
            ("moves", &mut self.moves),
            ("splits", &mut self.splits),
            ("quiet_faults", &mut self.quiescent_faults),
            ("rotten", &mut self.corruptions),
            ("restores", &mut self.restores),
            ("gaps", &mut self.gaps),
            ("episodes", &mut self.episodes),
            ("stops", &mut self.stops),
            ("wrong_clocks", &mut self.wrong_clocks),
            ("older_copies", &mut self.rollbacks),
            ("acknowledged", &mut self.acknowledged),
            ("increments", &mut self.increments),
            ("compared_rows", &mut self.compared_rows),
        ]
    }

    /// Adds the counts of another history.
    pub(super) fn add(&mut self, other: &Self) {
        let mut other = *other;
        for ((_, count), (_, other)) in self.fields_mut().into_iter().zip(other.fields_mut()) {
            *count += *other;
        }
    }

    /// Returns whether one history had enough events to be meaningful.
    pub(super) fn are_enough(&self) -> bool {
        if self.episodes > 0 {
            return self.acknowledged >= self.episodes * EPISODE_WRITES_MIN;
        }
        self.simulated_ms >= SIMULATED_MS_MIN
            && self.power_losses >= POWER_LOSSES_MIN
            && self.moves > 0
            && self.increments > 0
            && self.quiescent_faults > 0
            && self.acknowledged >= WRITES_MIN
    }

    /// Parses the output of `Display`.
    pub(super) fn parse(text: &str) -> Self {
        let mut counts = Self::default();
        for ((name, count), word) in counts.fields_mut().into_iter().zip(text.split(' ')) {
            let number = word.strip_prefix(name).and_then(|rest| rest.strip_prefix('='));
            *count = number.and_then(|number| number.parse().ok()).expect("counts are in one order");
        }
        counts
    }
}

impl Display for EventCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut counts = *self;
        f.write_str(&counts.fields_mut().map(|(name, number)| format!("{name}={number}")).join(" "))
    }
}
