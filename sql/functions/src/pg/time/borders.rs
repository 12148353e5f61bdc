//! The evenly spaced points at which a function of time may change its value.

use model::Precision;
use model::aggregate::Windows;
use num_integer::Integer;
use syntax::pgvalue::TimeZone;

use super::SECOND_NS;
use super::datetime_ops::DAY_NS;

/// One second, or the number one.
pub(super) const ONE: i128 = SECOND_NS as i128;
/// A century, so that the ticks of any precision can hold a step.
const STEP_MAX: i128 = 36_500 * DAY_NS as i128;

/// The points `offset + n * step`, in nanoseconds for times and in billionths for numbers. Each starts a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Borders {
    pub(super) step: i128,
    pub(super) offset: i128,
}

/// The local times at which a function such as `date_trunc` changes. It can also change at clock changes.
pub(super) struct LocalSteps {
    pub(super) borders: Borders,
    pub(super) zone: TimeZone,
    /// Whether it returns the last border, as long as the clock does not change.
    pub(super) returns_start: bool,
}

impl Borders {
    pub(super) fn every(step: i128) -> Option<Self> {
        (1..=STEP_MAX).contains(&step).then_some(Self { step, offset: 0 })
    }

    /// Returns borders that include each clock change from `since_s` on, and that a day or a clock change shifts onto
    /// themselves. Returns `None` if the clock never changes.
    pub(super) fn of_clock_changes(zone: TimeZone, since_s: i64) -> Option<Self> {
        let first_offset = zone.offset_at(since_s);
        let change_borders = |(instant, east): (i64, i32)| {
            Self { step: i128::from((east - first_offset).gcd(&86_400)) * ONE, offset: 0 }
                .shift(i128::from(instant) * ONE)
        };
        zone.list_changes(since_s).into_iter().map(change_borders).reduce(Self::union)
    }

    pub(super) const fn shift(self, by: i128) -> Self {
        Self { offset: (self.offset + by).rem_euclid(self.step), ..self }
    }

    /// Returns the widest borders that include both.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self { step: self.step.gcd(&other.step).gcd(&(self.offset - other.offset)), offset: 0 }.shift(self.offset)
    }

    /// Returns the same windows for a vgroup, unless they are too short to be worth it.
    #[must_use]
    pub fn to_windows(self, precision: Precision) -> Option<Windows> {
        let tick = i128::from(precision.nanos_per_tick());
        let step = (self.step / tick) as i64;
        let offset = Integer::div_ceil(&self.offset, &tick) as i64;
        (self.step % ONE == 0).then(|| Windows::Fixed { step, offset: offset % step })
    }
}
