//! Decides where a restore to a time stops within an archive segment, and notices when a wrong clock has made that
//! impossible.
//!
//! The timestamps of a vgroup's entries never decrease. After its clock was ahead, they stay in the future until real
//! time catches up, and do not tell when an entry was written. The times of segments can go back.
//!
//! The archive has no other clock to compare with. A clock that is always behind leaves no trace, and one that falls
//! behind by less than the time between two segments looks like the correction of a clock that was ahead.

use model::{Error, error};

use crate::{ConsistentPoint, format_time_ms};

/// The largest difference between the clocks of two dnodes that does not count as a wrong clock.
const CLOCK_TOLERANCE_MS: i64 = 1_000;

/// The time to which a restore replays a segment that ends later.
#[derive(Clone, Copy, Debug)]
pub struct ReplayTarget {
    pub(crate) time_ms: i64,
    /// The time of the segment.
    pub(crate) moment: ConsistentPoint,
    /// The time that the restore reaches without the segment.
    pub(crate) earlier_ms: i64,
}

/// The evidence that the clock went back before a segment was written, from a time that a restore is to include. That
/// segment may have been written at any later time.
#[derive(Clone, Copy, Debug)]
pub struct ClockSetback {
    /// The target of the restore.
    pub time_ms: i64,
    /// The latest time that was recorded before the clock went back.
    pub(crate) latest_ms: i64,
}

impl ClockSetback {
    /// Returns the error for a restore that may include writes after its target.
    #[must_use]
    pub fn refusal(self) -> Error {
        let time = format_time_ms(self.time_ms);
        let latest = format_time_ms(self.latest_ms);
        error!(ObjectNotInPrerequisiteState, "cannot tell which writes were made by {time}")
            .with_detail("A clock of the archived cluster went back, so later writes have earlier times.")
            .with_hint(format!("Restore to '{latest}', before it went back, or to a time after it was corrected."))
    }
}

/// The verdict of a restore on a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// The entry was written by the target time.
    Apply,
    /// The entry was written later.
    Stop,
    /// It is unknown when the entry was written.
    Refuse,
}

impl ReplayTarget {
    /// Judges an entry by its timestamp. `previous_ms` is the last timestamp of the fully replayed segments.
    #[must_use]
    pub fn judge(self, stamp_ms: i64, previous_ms: i64) -> Replay {
        let is_misdated = previous_ms > self.time_ms + CLOCK_TOLERANCE_MS || self.moment.precedes(stamp_ms);
        if stamp_ms <= self.time_ms || is_misdated && self.moment.began_ms <= self.time_ms {
            Replay::Apply
        } else if is_misdated {
            Replay::Refuse
        } else {
            Replay::Stop
        }
    }

    /// Returns the error for [`Replay::Refuse`].
    #[must_use]
    pub fn refusal(self) -> Error {
        let [time, earlier, later] = [self.time_ms, self.earlier_ms, self.moment.began_ms].map(format_time_ms);
        error!(ObjectNotInPrerequisiteState, "cannot tell which writes were made by {time}")
            .with_detail("A clock of the archived cluster was ahead, so their recorded times are wrong.")
            .with_hint(format!("The nearest times that can be restored are '{earlier}' and '{later}'."))
    }
}

impl ConsistentPoint {
    /// Returns whether this moment is earlier than `time_ms` by more than clocks normally differ.
    pub(crate) const fn precedes(self, time_ms: i64) -> bool {
        self.ended_ms + CLOCK_TOLERANCE_MS < time_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misdated_entries_are_never_left_out() {
        let moment = ConsistentPoint { began_ms: 20_000, ended_ms: 20_005 };
        for (time_ms, stamp_ms, previous_ms, expected) in [
            (15_000, 15_000, 9_000, Replay::Apply),
            (15_000, 15_001, 9_000, Replay::Stop),
            (15_000, 99_000, 9_000, Replay::Refuse),
            (15_000, 18_000, 18_000, Replay::Refuse),
            (20_000, 20_001, 9_000, Replay::Stop),
            (20_000, 99_000, 99_000, Replay::Apply),
        ] {
            let target = ReplayTarget { time_ms, moment, earlier_ms: 10_000 };
            assert_eq!(target.judge(stamp_ms, previous_ms), expected, "{time_ms} {stamp_ms} {previous_ms}");
        }
    }
}
