//! Timestamps as rows store them: signed ticks since the Unix epoch, in UTC and in the database's precision.

use arrow::datatypes::TimeUnit;
use serde::{Deserialize, Serialize};

/// The length of a day in milliseconds.
pub const DAY_MS: i64 = 86_400_000;
/// The length of a day in seconds.
pub const DAY_SECONDS: i64 = 86_400;
/// The length of a day in nanoseconds.
pub const DAY_NANOS: i128 = 86_400_000_000_000;

/// The unit in which a database stores timestamps: its `PRECISION` option. One such unit is called a *tick*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Precision {
    /// Milliseconds: `PRECISION 'ms'`.
    #[default]
    Milli,
    /// Microseconds: `PRECISION 'us'`.
    Micro,
    /// Nanoseconds: `PRECISION 'ns'`.
    Nano,
    /// Microseconds, but a number in SQL counts milliseconds: `PRECISION 'mixed'`. The catalog has it from
    /// [`RELEASE_2_0`](crate::feature_level::RELEASE_2_0) on, and vnodes get its [stored unit](Self::stored_unit).
    Mixed,
}

impl Precision {
    /// Returns the precision with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Milli, Self::Micro, Self::Nano, Self::Mixed].into_iter().find(|precision| precision.name() == name)
    }

    /// Returns the unit of a tick.
    #[must_use]
    pub const fn stored_unit(self) -> Self {
        if matches!(self, Self::Mixed) { Self::Micro } else { self }
    }

    /// Returns the unit of a number that stands for a time or a duration in SQL.
    #[must_use]
    pub const fn number_unit(self) -> Self {
        if matches!(self, Self::Mixed) { Self::Milli } else { self }
    }

    /// Returns the ticks in one [`Self::number_unit`].
    #[must_use]
    pub const fn ticks_per_number(self) -> i64 {
        if matches!(self, Self::Mixed) { 1000 } else { 1 }
    }

    /// Returns the factor for ticks that move from a database of this precision into one of `target`. It is `None` if
    /// a time or the meaning of a number would change.
    #[must_use]
    pub fn find_factor(self, target: Self) -> Option<i64> {
        (self == target || self == target.number_unit()).then(|| target.ticks_per_second() / self.ticks_per_second())
    }

    /// Returns the number of timestamp units (ticks) in one second, such as 1,000 for millisecond precision.
    #[must_use]
    pub const fn ticks_per_second(self) -> i64 {
        match self {
            Self::Milli => 1_000,
            Self::Micro | Self::Mixed => 1_000_000,
            Self::Nano => 1_000_000_000,
        }
    }

    /// Returns the number of nanoseconds in one timestamp unit (tick), such as 1,000 for microsecond precision.
    #[must_use]
    pub const fn nanos_per_tick(self) -> i64 {
        1_000_000_000 / self.ticks_per_second()
    }

    /// Converts milliseconds to ticks, saturating at the ends of the range.
    #[must_use]
    pub const fn ms_to_ticks(self, ms: i64) -> i64 {
        ms.saturating_mul(self.ticks_per_second() / 1000)
    }

    /// Converts ticks to milliseconds, rounding down.
    #[must_use]
    pub const fn ticks_to_ms(self, ticks: i64) -> i64 {
        ticks.div_euclid(self.ticks_per_second() / 1000)
    }

    /// Returns the precision as it is written in SQL: `ms`, `us`, `ns` or `mixed`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Milli => "ms",
            Self::Micro => "us",
            Self::Nano => "ns",
            Self::Mixed => "mixed",
        }
    }

    /// Returns the Arrow time unit for this precision.
    #[must_use]
    pub const fn unit(self) -> TimeUnit {
        match self {
            Self::Milli => TimeUnit::Millisecond,
            Self::Micro | Self::Mixed => TimeUnit::Microsecond,
            Self::Nano => TimeUnit::Nanosecond,
        }
    }

    /// Returns the largest timestamp that a row may have, in this precision. As in TDengine, it is 2970-01-01 for
    /// milliseconds and microseconds, and 2262-01-01 for nanoseconds.
    #[must_use]
    pub const fn max_ticks(self) -> i64 {
        match self {
            Self::Milli => 31_556_995_200_000,
            Self::Micro | Self::Mixed => 31_556_995_200_000_000,
            Self::Nano => 9_214_646_400_000_000_000,
        }
    }
}

/// An inclusive range of timestamps, in the database's precision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimeRange {
    /// The first timestamp in the range.
    pub min: i64,
    /// The last timestamp in the range, inclusive.
    pub max: i64,
}

impl TimeRange {
    /// The range that contains every timestamp.
    pub const ALL: Self = Self { min: i64::MIN, max: i64::MAX };

    /// The empty range. Extending it by another range with [`TimeRange::hull`] gives exactly that other range.
    pub const NONE: Self = Self { min: i64::MAX, max: i64::MIN };

    /// Returns the smallest range that contains all of these timestamps.
    #[must_use]
    pub fn covering(ticks: impl IntoIterator<Item = i64>) -> Self {
        ticks.into_iter().fold(Self::NONE, |range, tick| range.hull(Self { min: tick, max: tick }))
    }

    /// Returns whether the range contains no timestamp.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.min > self.max
    }

    /// Returns whether the range contains the timestamp `tick`.
    #[must_use]
    pub const fn contains(self, tick: i64) -> bool {
        self.min <= tick && tick <= self.max
    }

    /// Returns the intersection of two ranges.
    #[must_use]
    pub fn intersect(self, other: Self) -> Self {
        Self { min: self.min.max(other.min), max: self.max.min(other.max) }
    }

    /// Returns the smallest range that contains both ranges.
    #[must_use]
    pub fn hull(self, other: Self) -> Self {
        Self { min: self.min.min(other.min), max: self.max.max(other.max) }
    }

    /// Returns the range in ticks that are `factor` times finer, saturating at the ends.
    #[must_use]
    pub const fn scale(self, factor: i64) -> Self {
        Self { min: self.min.saturating_mul(factor), max: self.max.saturating_mul(factor) }
    }

    /// Returns whether the two ranges have a timestamp in common.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        !self.intersect(other).is_empty()
    }
}
