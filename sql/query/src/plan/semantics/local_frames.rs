//! RANGE frames whose offsets count days or months in the session's time zone. DataFusion would count them in UTC.

use std::ops::Range;

use arrow::array::{Array, Int64Array};
use arrow::datatypes::{DataType, IntervalMonthDayNano};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::{ExprSchemable, WindowFrameBound};

use sql_functions::pg::time::datetime_ops::add_interval;
use syntax::pgvalue::{TimeZone, unit_nanos};

/// The offsets of a frame over timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LocalFrame {
    /// The distances from a row's time to the start and the end of its frame, if they have offsets.
    offsets: [Option<IntervalMonthDayNano>; 2],
    zone: TimeZone,
    ticks_per_second: i64,
    is_ascending: bool,
}

impl LocalFrame {
    /// Returns the frame of an analyzed window, if it depends on `zone`.
    pub(super) fn new(window: &WindowFunctionParams, schema: &DFSchema, zone: TimeZone) -> Option<Self> {
        let key = window.order_by.first()?;
        let frame = &window.window_frame;
        let DataType::Timestamp(unit, Some(_)) = key.expr.get_type(schema).ok()? else { return None };
        let offsets = [&frame.start_bound, &frame.end_bound].map(|bound| {
            let (WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset)) = bound else {
                return None;
            };
            let ScalarValue::IntervalMonthDayNano(Some(length)) = *offset else { return None };
            Some(if matches!(bound, WindowFrameBound::Following(_)) == key.asc { length } else { -length })
        });
        let is_local = |offset: &IntervalMonthDayNano| offset.months != 0 || offset.days != 0 && changes_clocks(zone);
        (zone != TimeZone::UTC && offsets.iter().flatten().any(is_local)).then_some(Self {
            offsets,
            zone,
            ticks_per_second: 1_000_000_000 / unit_nanos(unit),
            is_ascending: key.asc,
        })
    }

    /// Corrects `frame`, which was computed in UTC for `row` of the sorted `times`. As in PostgreSQL, its bounds only
    /// advance from those of the `previous` row.
    pub(super) fn correct(
        &self,
        times: &Int64Array,
        row: usize,
        frame: &Range<usize>,
        previous: &Range<usize>,
    ) -> Result<Range<usize>> {
        let advance = |side: usize, in_utc: usize, from: usize| -> Result<usize> {
            let Some(offset) = self.offsets[side].filter(|_| times.is_valid(row)) else { return Ok(in_utc) };
            let bound = add_interval(times.value(row), offset, self.zone, self.ticks_per_second)?;
            let is_passed = |at: &usize| match times.value(*at) {
                _ if times.is_null(*at) => *at < row,
                time if time == bound => side == 1,
                time => (time < bound) == self.is_ascending,
            };
            Ok(from + (from..times.len()).take_while(is_passed).count())
        };
        Ok(advance(0, frame.start, previous.start)?..advance(1, frame.end, previous.end)?)
    }
}

/// Returns whether the offset of a zone differs between any two months from 1970 to 2050.
fn changes_clocks(zone: TimeZone) -> bool {
    (0..1000).any(|month| zone.offset_at(month * 30 * 86_400) != zone.offset_at(0))
}
