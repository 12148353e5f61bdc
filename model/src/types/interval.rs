//! Intervals as column values: their declared fields, their stored form, and the length by which they compare.

use crate::time::DAY_NANOS;
use arrow::datatypes::IntervalMonthDayNano;
use serde::{Deserialize, Serialize};

const MONTH_NANOS: i128 = 30 * DAY_NANOS;

/// The fields of an interval type, such as `DAY TO SECOND`, as the bit mask that PostgreSQL's type modifier has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IntervalFields(pub u16);

impl IntervalFields {
    /// The fields of an interval type that names none.
    pub const ALL: Self = Self(0x7fff);

    /// The field lists that SQL allows. A name comes before the names that are a prefix of it.
    pub const NAMED: [(&str, Self); 13] = [
        ("YEAR TO MONTH", Self(0x0006)),
        ("DAY TO HOUR", Self(0x0408)),
        ("DAY TO MINUTE", Self(0x0c08)),
        ("DAY TO SECOND", Self(0x1c08)),
        ("HOUR TO MINUTE", Self(0x0c00)),
        ("HOUR TO SECOND", Self(0x1c00)),
        ("MINUTE TO SECOND", Self(0x1800)),
        ("YEAR", Self(0x0004)),
        ("MONTH", Self(0x0002)),
        ("DAY", Self(0x0008)),
        ("HOUR", Self(0x0400)),
        ("MINUTE", Self(0x0800)),
        ("SECOND", Self(0x1000)),
    ];

    /// Returns the fields as they are written in SQL, or `None` for [`Self::ALL`].
    #[must_use]
    pub fn name(self) -> Option<&'static str> {
        Self::NAMED.iter().find(|(_, fields)| *fields == self).map(|(name, _)| *name)
    }
}

/// Returns the length by which intervals compare, in which a month has 30 days and a day has 24 hours.
#[must_use]
pub fn length_nanos(interval: IntervalMonthDayNano) -> i128 {
    i128::from(interval.months) * MONTH_NANOS + i128::from(interval.days) * DAY_NANOS + i128::from(interval.nanoseconds)
}

/// Returns an interval whose length is `nanos`, which must be a result of [`length_nanos`].
#[must_use]
pub fn from_length(mut nanos: i128) -> IntervalMonthDayNano {
    let [months, days] = [MONTH_NANOS, DAY_NANOS].map(|unit| {
        let count = (nanos / unit).clamp(i32::MIN.into(), i32::MAX.into());
        nanos -= count * unit;
        count as i32
    });
    IntervalMonthDayNano::new(months, days, nanos as i64)
}

/// Packs an interval into an integer: from the highest bits down, its months, days and nanoseconds.
#[must_use]
pub fn pack(interval: IntervalMonthDayNano) -> i128 {
    i128::from(interval.months) << 96
        | i128::from(interval.days.cast_unsigned()) << 64
        | i128::from(interval.nanoseconds.cast_unsigned())
}

/// Reverses [`pack`].
#[must_use]
pub fn unpack(bits: i128) -> IntervalMonthDayNano {
    IntervalMonthDayNano::new((bits >> 96) as i32, (bits >> 64) as i32, bits as i64)
}
