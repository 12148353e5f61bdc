//! Finds the time windows within which an expression of a row's time is constant, so that it can be evaluated once
//! for each window.
//!
//! A *step function*, such as `date_trunc` or `floor`, has borders in its argument. They are traced through shifts and
//! conversions to the row's time. Any other function inherits the borders of its arguments. Too many borders cost only
//! time, but a missing one gives a wrong result.

mod epoch;

use std::sync::Arc;

use arrow::array::new_null_array;
use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use datafusion::physical_expr::expressions::{CastExpr, Column, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use model::types::interval::length_nanos;
use model::{Precision, TimeRange};
use syntax::pgvalue::TimeZone;
use syntax::pgvalue::calendar::Unit;

use super::borders::{Borders, LocalSteps, ONE};
use super::datetime_ops::DAY_NS;
use super::{SECOND_NS, buckets, extract, parse_zones, per_second};
use crate::pg::casts::convert::is_conversion;
use crate::pg::format::pattern;
use crate::pg::scalar::{self, Call};

type Expr = Arc<dyn PhysicalExpr>;

/// Clock changes are considered at least from 2020 on, so that a cached plan serves all recent ranges.
const RECENT_MS: i64 = 1_577_836_800_000;
const YEAR_S: i64 = 365 * 86_400;
/// These limits keep a shifted time within a year of the row's.
const SHIFTS_MAX: usize = 8;
const SHIFT_NS_MAX: i64 = 7 * DAY_NS;

/// The analysis of the expressions over one scan.
pub struct TimeSteps<'a> {
    schema: &'a Schema,
    /// The index of the column with the row's time.
    time: Option<usize>,
    precision: Precision,
    scanned: TimeRange,
    /// The times for which the results so far hold. It includes the scanned ones.
    pub valid: TimeRange,
}

impl<'a> TimeSteps<'a> {
    /// Starts an analysis. All columns other than `time` count as constant.
    #[must_use]
    pub const fn new(schema: &'a Schema, time: Option<usize>, precision: Precision, scanned: TimeRange) -> Self {
        Self { schema, time, precision, scanned, valid: TimeRange::ALL }
    }

    /// Adds the borders of an expression to `found`. Returns `false` if it can change anywhere.
    pub fn collect_borders(&mut self, expr: &Expr, found: &mut Vec<Borders>) -> bool {
        if let Some(borders) = self.trace_time_step(expr).or_else(|| self.trace_numeric_step(expr)) {
            found.push(borders);
            return true;
        }
        match &expr.children()[..] {
            [] => expr.is::<Literal>() || (expr.is::<Column>() && !self.is_time(expr)),
            children => !expr.is_volatile_node() && children.iter().all(|child| self.collect_borders(child, found)),
        }
    }

    /// Returns whether an expression is the start of the row's window.
    pub fn is_window_start(&mut self, expr: &Expr, borders: Borders) -> bool {
        self.find_local_steps(expr).is_some_and(|(time, steps)| {
            // Below a day, `date_trunc` only subtracts less than its unit.
            let ignores_changes =
                as_call(expr).is_some_and(|call| call.name() == "date_trunc") && borders.step < DAY_NS.into();
            steps.returns_start
                && self.is_time(time)
                && steps.borders.step == borders.step
                && (ignores_changes || self.examine_zone(steps.zone).1.is_none())
        })
    }

    fn is_time(&self, expr: &Expr) -> bool {
        expr.downcast_ref::<Column>().is_some_and(|column| Some(column.index()) == self.time)
    }

    /// Returns the ticks per second of a timestamp, and whether it is an instant rather than a local time.
    fn timestamp_type(&self, expr: &Expr) -> Option<(i64, bool)> {
        match expr.data_type(self.schema).ok()? {
            DataType::Timestamp(unit, zone) if zone.as_deref().is_none_or(|zone| zone == "UTC") => {
                Some((per_second(unit), zone.is_some()))
            }
            _ => None,
        }
    }

    /// Returns the zone in which a function reads its argument `time`.
    fn zone_of(&self, call: &ScalarFunctionExpr, time: &Expr) -> Option<TimeZone> {
        if self.timestamp_type(time)?.1 { scalar::zone(call.config_options()).ok() } else { Some(TimeZone::UTC) }
    }

    /// Returns the argument and the borders of a step function of timestamps.
    fn find_local_steps<'e>(&self, expr: &'e Expr) -> Option<(&'e Expr, LocalSteps)> {
        let every = |nanos: i64, zone, returns_start| {
            Some(LocalSteps { borders: Borders::every(nanos.into())?, zone, returns_start })
        };

        if let Some(time) = cast_operand(expr)
            && expr.data_type(self.schema).ok()? == DataType::Date32
        {
            return Some((time, every(DAY_NS, TimeZone::UTC, false)?));
        }

        let call = as_call(expr)?;
        Some(match (call.name(), call.args()) {
            ("date_trunc", [unit, time, zone @ ..]) => {
                let zone = zone.first().map_or_else(|| self.zone_of(call, time), as_zone)?;
                // Days and longer units can change only at midnight. For a longer unit, the result is not always the
                // last midnight.
                match Unit::parse(as_text(unit)?)? {
                    Unit::Nanos(length) => (time, every(length, zone, true)?),
                    unit => (time, every(DAY_NS, zone, unit == Unit::DAY)?),
                }
            }
            ("pg_extract" | "date_part", [field, time]) => {
                (time, every(extract::find_resolution(as_text(field)?)?, self.zone_of(call, time)?, false)?)
            }
            ("to_char", [time, format]) => {
                let resolution = pattern::find_resolution(as_text(format)?)? * SECOND_NS;
                (time, every(resolution, self.zone_of(call, time)?, false)?)
            }
            (name @ ("date_bin" | "time_bucket"), [width, time, rest @ ..]) => {
                // All arguments but the time must be constants. A NULL of the time's type takes its place.
                let constants = [width].into_iter().chain(rest).map(|arg| as_literal(arg)?.to_array().ok());
                let mut args = constants.collect::<Option<Vec<_>>>()?;
                let options = call.config_options();
                args.insert(1, new_null_array(&time.data_type(self.schema).ok()?, 1));
                let bucket_call = Call { session: scalar::session(options), options, fields: &[] };
                (time, buckets::find_steps(&bucket_call, name, &args)?)
            }
            _ => return None,
        })
    }

    fn trace_time_step(&mut self, expr: &Expr) -> Option<Borders> {
        let (time, LocalSteps { borders, zone, .. }) = self.find_local_steps(expr)?;
        let (east, changes) = self.examine_zone(zone);
        self.trace_time(time, add_changes(borders.shift(-east), changes)?)
    }

    /// Converts borders of the timestamp `expr` to borders of the row's time.
    fn trace_time(&mut self, mut expr: &Expr, mut borders: Borders) -> Option<Borders> {
        for _ in 0..SHIFTS_MAX {
            if self.is_time(expr) {
                return Some(borders);
            }
            let (per_second, is_instant) = self.timestamp_type(expr)?;
            (expr, borders) = match cast_operand(expr) {
                Some(operand) => (operand, borders),
                None => self.undo_shift(as_call(expr)?, borders, is_instant)?,
            };
            self.timestamp_type(expr).filter(|(inner, _)| *inner <= per_second)?;
        }
        None
    }

    /// Converts borders of a shifted time to those of the function's argument.
    fn undo_shift<'e>(
        &mut self,
        call: &'e ScalarFunctionExpr,
        borders: Borders,
        is_instant: bool,
    ) -> Option<(&'e Expr, Borders)> {
        match (call.name(), call.args()) {
            ("timezone", [zone, time]) => {
                let (east, changes) = self.examine_zone(as_zone(zone)?);
                Some((
                    time,
                    if is_instant {
                        add_changes(borders, changes)?.shift(east)
                    } else {
                        add_changes(borders.shift(-east), changes)?
                    },
                ))
            }
            (name @ ("time_add" | "time_subtract"), [time, interval]) => {
                let ScalarValue::IntervalMonthDayNano(Some(by)) = *as_literal(interval)? else { return None };
                let length = length_nanos(by);
                let is_short = |nanos: i128| nanos.abs() <= SHIFT_NS_MAX.into();
                (by.months == 0 && length % ONE == 0 && is_short(length) && is_short(by.nanoseconds.into()))
                    .then_some(())?;
                let changes = self.examine_zone(self.zone_of(call, time)?).1.filter(|_| by.days != 0);
                Some((time, add_changes(borders.shift(if name == "time_add" { -length } else { length }), changes)?))
            }
            _ => None,
        }
    }

    /// Returns one of a zone's offsets, and the borders that cover its others.
    fn examine_zone(&mut self, zone: TimeZone) -> (i128, Option<Borders>) {
        let since = self.scanned.min.min(self.precision.ms_to_ticks(RECENT_MS));
        if zone != TimeZone::UTC {
            self.valid.min = self.valid.min.max(since);
        }
        let since_s = self.precision.ticks_to_ms(since) / 1000 - YEAR_S;
        (i128::from(zone.offset_at(since_s)) * ONE, Borders::of_clock_changes(zone, since_s))
    }
}

/// Gives up if odd offsets, as zones had long ago, would cut the windows into seconds.
fn add_changes(borders: Borders, changes: Option<Borders>) -> Option<Borders> {
    Some(changes.map_or(borders, |changes| borders.union(changes)))
        .filter(|combined| combined.step >= borders.step.min(60 * ONE))
}

fn as_call(expr: &Expr) -> Option<&ScalarFunctionExpr> {
    expr.downcast_ref()
}

fn as_literal(expr: &Expr) -> Option<&ScalarValue> {
    expr.downcast_ref().map(Literal::value)
}

fn as_text(expr: &Expr) -> Option<&str> {
    as_literal(expr)?.try_as_str()?
}

fn as_zone(expr: &Expr) -> Option<TimeZone> {
    parse_zones(&as_literal(expr)?.to_array().ok()?).ok()?.pop()?
}

fn cast_operand(expr: &Expr) -> Option<&Expr> {
    expr.downcast_ref()
        .map(CastExpr::expr)
        .or_else(|| as_call(expr).filter(|call| is_conversion(call.fun()))?.args().first())
}
