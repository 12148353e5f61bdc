//! The types `tstzrange`, `tsrange` and `daterange`, which exist only in expressions.
//!
//! A range is a struct of two bounds, each a time and an *offset*. Bounds compare as such pairs, with a time itself at
//! offset 0. So ranges sort as in PostgreSQL, and no operator has a special case for the kind of a bound.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, Fields, Int8Type};
use bytes::{BufMut, BytesMut};
use model::{Result, error};

use super::encode::{CellWriter, ColumnFormat, column_encoder};
use crate::pgtype::{PgType, RANGE_FIELDS};

/// The offset of an inclusive bound.
pub const INCLUSIVE: i8 = 0;
/// The offsets of a lower and an upper bound that exclude their time.
pub const EXCLUSIVE: [i8; 2] = [1, -1];
/// The offsets of missing bounds, whose times are `-infinity` and `infinity`.
pub const UNBOUNDED: [i8; 2] = [-1, 1];
/// The offsets of the empty range, both of whose times are `-infinity`.
pub const EMPTY: [i8; 2] = [-2, -3];

/// Returns the fields of a range of `time_type`.
#[must_use]
pub fn range_fields(time_type: &DataType) -> Fields {
    let types = [time_type, &DataType::Int8, time_type, &DataType::Int8];
    RANGE_FIELDS.into_iter().zip(types).map(|(name, data_type)| Field::new(name, data_type.clone(), true)).collect()
}

/// A range whose times are still text.
#[derive(Default)]
pub struct RangeText {
    /// The times, unless they are missing.
    pub times: [Option<String>; 2],
    /// Whether each bound belongs to the range.
    pub is_inclusive: [bool; 2],
    /// Whether the range is `empty`.
    pub is_empty: bool,
}

impl RangeText {
    /// Parses a range such as `[2026-01-01,"2026-01-02 12:00")`.
    ///
    /// # Errors
    ///
    /// 22P02 if the text has another form.
    pub fn parse(text: &str) -> Result<Self> {
        let trimmed = text.trim();
        if trimmed.eq_ignore_ascii_case("empty") {
            return Ok(Self { is_empty: true, ..Self::default() });
        }
        let split = || trimmed.strip_prefix(['[', '('])?.strip_suffix([']', ')'])?.split_once(',');
        let malformed = || error!(InvalidTextRepresentation, "malformed range literal: \"{text}\"");
        let (lower, upper) = split().ok_or_else(malformed)?;
        let times = [lower, upper].map(|time| (!time.is_empty()).then(|| time.replace('"', "")));
        Ok(Self { times, is_inclusive: [trimmed.starts_with('['), trimmed.ends_with(']')], is_empty: false })
    }

    /// Decodes the binary format of a range of `time_type`. Returns `None` if the bytes have another form.
    pub(super) fn decode(time_type: PgType, bytes: &[u8]) -> Result<Option<Self>> {
        let Some((flags, mut rest)) = bytes.split_first() else { return Ok(None) };
        let [is_empty, includes_lower, includes_upper, lacks_lower, lacks_upper] =
            [0, 1, 2, 3, 4].map(|bit| flags >> bit & 1 == 1);
        let mut range = Self { is_inclusive: [includes_lower, includes_upper], is_empty, ..Self::default() };
        let length = i32::from(time_type.len).to_be_bytes();
        let settings = Arc::<super::ValueSettings>::default();
        for (time, is_unbounded) in range.times.iter_mut().zip([lacks_lower, lacks_upper]) {
            if is_empty || is_unbounded {
                continue;
            }
            let split = rest.strip_prefix(&length).and_then(|rest| rest.split_at_checked(time_type.len as usize));
            let Some((value, after)) = split else { return Ok(None) };
            *time = super::scalar_text(&super::decode(time_type, true, value, &settings)?, &settings)?;
            rest = after;
        }
        Ok(rest.is_empty().then_some(range))
    }

    /// Replaces each time for which `replace` returns a text.
    #[must_use]
    pub fn map_bounds(self, replace: impl Fn(&str) -> Option<String>) -> Self {
        Self { times: self.times.map(|time| time.map(|time| replace(&time).unwrap_or(time))), ..self }
    }
}

impl fmt::Display for RangeText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty {
            return f.write_str("empty");
        }
        let [lower, upper] = self.times.each_ref().map(|time| match time {
            Some(time) if time.contains(' ') => format!("\"{time}\""),
            other => other.clone().unwrap_or_default(),
        });
        let open = if self.is_inclusive[0] { '[' } else { '(' };
        let close = if self.is_inclusive[1] { ']' } else { ')' };
        write!(f, "{open}{lower},{upper}{close}")
    }
}

/// Returns the writer for a column of ranges.
pub(super) fn range_writer(array: &ArrayRef, target: &ColumnFormat) -> Result<CellWriter> {
    let columns = array.as_struct().columns();
    let time_type = columns[0].data_type();
    let binary = target.binary && target.pg_type == PgType::range_over(time_type);
    let format =
        ColumnFormat { pg_type: PgType::from_arrow(time_type), binary, settings: Arc::clone(&target.settings) };
    let times = [column_encoder(&columns[0], &format)?, column_encoder(&columns[2], &format)?];
    let offsets = [1, 3].map(|at| columns[at].as_primitive::<Int8Type>().clone());

    Ok(Box::new(move |row, out| {
        let offsets = [0, 1].map(|side| offsets[side].value(row));
        let is_empty = offsets == EMPTY;
        let is_inclusive = offsets.map(|offset| offset == INCLUSIVE);
        let is_unbounded = [0, 1].map(|side| offsets[side] == UNBOUNDED[side]);
        let mut sides = (0..2).filter(|side| !is_empty && !is_unbounded[*side]);
        if binary {
            let flags = [is_empty, is_inclusive[0], is_inclusive[1], is_unbounded[0], is_unbounded[1]];
            out.put_u8(flags.iter().enumerate().map(|(bit, is_set)| u8::from(*is_set) << bit).sum());
            return sides.try_for_each(|side| times[side].put_sized(row, out));
        }

        let mut range = RangeText { is_inclusive, is_empty, ..RangeText::default() };
        for side in sides {
            let mut text = BytesMut::new();
            times[side].put(row, &mut text)?;
            range.times[side] = Some(String::from_utf8_lossy(&text).into_owned());
        }
        out.put_slice(range.to_string().as_bytes());
        Ok(())
    }))
}
