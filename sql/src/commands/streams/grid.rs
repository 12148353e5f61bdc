//! Finds the windows that a change affects, and the rows that those windows contain. A window is known by its start.

use datafusion::common::ScalarValue;
use model::stream::WindowExtent;
use model::time::DAY_MS;
use model::{Precision, Result, TimeRange, error, fail};
use sqlparser::ast::{self, Expr, FunctionArg, FunctionArgExpr, FunctionArguments};
use syntax::parser::markers::RowWindowClause;

use super::source::refuse;
use super::zone_rules::Seam;
use super::{cast_to_time, evaluate, evaluate_time};
use crate::statement::StatementContext;
use sql_functions::grid::IntervalWindows;
use syntax::build;
use syntax::parser::markers::{Duration, Markers, Unit, WindowClauses};
use syntax::pgvalue::TimeZone;

/// The most windows that contain one row.
const OVERLAPPING_WINDOWS_MAX: i64 = 100;
/// More than daylight saving time moves a clock.
pub(super) const CLOCK_CHANGE_MS: i64 = 3 * 3_600_000;

/// The windows of a stream.
pub(crate) struct Grid {
    /// Their exact bounds. Without these, every window that is near enough to a change is computed.
    windows: Option<IntervalWindows>,
    pub(crate) extent: WindowExtent,
    /// The margin before a window's start that can hold its rows when local times repeat.
    pub(crate) slack: i64,
    /// For windows that depend on the rows, the time that must pass after a row before it can end one.
    closing_delay: Option<i64>,
}

impl Grid {
    /// Returns the grid of state, event or session windows, which can start at any row.
    pub(super) fn of_row_windows(window: &RowWindowClause, precision: Precision) -> Result<Self> {
        let delay = match window {
            RowWindowClause::Session(_, gap) => gap.ticks(precision).ok_or_else(|| refuse("this gap of SESSION"))?,
            RowWindowClause::Count(arguments) if arguments[0].to_string() != "1" => {
                return Err(refuse("a COUNT_WINDOW of several rows")
                    .with_detail("One late row would shift every later window."));
            }
            _ => 0,
        };
        Ok(Self { closing_delay: Some(delay), ..Self::of_rows(precision) })
    }

    /// Returns the grid of a query without windows, in which each row stands for itself.
    pub(crate) const fn of_rows(precision: Precision) -> Self {
        Self {
            windows: None,
            extent: WindowExtent { length: 1, step: precision.ms_to_ticks(60_000), overlap: 0 },
            slack: 0,
            closing_delay: None,
        }
    }

    /// Returns the grid of an INTERVAL clause.
    pub(super) fn of_interval(
        width: Duration,
        clauses: &WindowClauses,
        zone: TimeZone,
        precision: Precision,
    ) -> Result<Self> {
        let sliding = clauses.sliding.unwrap_or(width);
        let offset = clauses.offset.map(|offset| offset.to_string()).unwrap_or_default();
        let windows =
            IntervalWindows::parse(&width.to_string(), &offset, &sliding.to_string(), &zone.name(), precision.unit())?;
        let ticks = |length: Duration, month_days: i64| match length.months() {
            Some(months) => precision.ms_to_ticks(months * month_days * DAY_MS),
            None => length.ticks(precision).unwrap_or(i64::MAX),
        };
        if (ticks(width, 31) - 1) / ticks(sliding, 31) >= OVERLAPPING_WINDOWS_MAX {
            fail!(
                ProgramLimitExceeded,
                "SLIDING is too short: a row can be in at most {OVERLAPPING_WINDOWS_MAX} windows of a stream"
            );
        }
        let is_local = width.unit >= Unit::Day && zone != TimeZone::UTC;
        let length = ticks(width, 31).saturating_add(if is_local { precision.ms_to_ticks(CLOCK_CHANGE_MS) } else { 0 });
        let step = ticks(sliding, 28);
        let overlap = match windows.fixed_step() {
            _ if sliding == width => 0,
            Some(step) => length - step,
            None => length,
        };
        Ok(Self {
            windows: Some(windows),
            extent: WindowExtent { length, step, overlap },
            slack: 0,
            closing_delay: None,
        })
    }

    /// Returns the grid of a stream whose query has INTERVAL.
    pub(super) fn of_stream(stream: &model::stream::Stream) -> Result<Self> {
        let query = &stream.definition.query;
        let clauses = take_clauses(&mut super::source::parse_select(&query.text)?, stream.database.options.precision);
        let mut settings = sql_context::settings::Settings::default();
        settings.apply_startup_values(query.settings.iter().map(|(name, value)| (name, value)))?;
        if let Some(window) = &clauses.row_window {
            return Self::of_row_windows(window, stream.database.options.precision);
        }
        let width = clauses.interval.ok_or_else(|| model::Error::internal("the stream has no INTERVAL"))?;
        Self::of_interval(width, &clauses, settings.zone(), stream.database.options.precision)
    }

    /// Returns the grid of a call of `time_bucket`, `date_bin` or `date_trunc`.
    pub(super) async fn of_buckets(
        context: &StatementContext,
        mut call: ast::Function,
        precision: Precision,
    ) -> Result<Self> {
        let name = build::fold_name_parts(&call.name).pop().unwrap_or_default();
        let (width, has_options) = match &mut list_arguments(&mut call)[..] {
            [width, time, options @ ..] => {
                **time = cast_to_time(build::text("2000-01-01 00:00:00+00"));
                (width.clone(), !options.is_empty())
            }
            _ => return Err(refuse("a bucket without a time")),
        };

        // The bucket of a fixed time gives the alignment of all buckets. If another argument reads a column, it cannot
        // be evaluated.
        let anchor = match evaluate_time(context, Some(&Expr::Function(call)), precision).await {
            Err(error) if error.state() != model::SqlState::UndefinedColumn => return Err(error),
            anchor => anchor.ok().flatten().ok_or_else(|| refuse("buckets whose width or origin is not constant"))?,
        };

        let width = match build::as_string_literal(&width).filter(|_| name == "date_trunc") {
            Some(unit) if unit.to_ascii_lowercase().starts_with('q') => build::text("3 months"),
            Some(unit) => build::text(&format!("1 {unit}")),
            None => width,
        };
        let width =
            evaluate(context, build::cast(width, ast::DataType::Interval { fields: None, precision: None })).await?;
        let ScalarValue::IntervalMonthDayNano(Some(width)) = width else { return Err(refuse("this bucket width")) };
        if width.nanoseconds % precision.nanos_per_tick() != 0 {
            return Err(refuse("buckets that are not a whole number of the database's ticks"));
        }
        let days = i64::from(width.months) * 31 + i64::from(width.days);
        let step = precision
            .ms_to_ticks(days.saturating_mul(DAY_MS))
            .saturating_add(width.nanoseconds / precision.nanos_per_tick());

        let is_local = match name.as_str() {
            "date_trunc" => has_options || context.settings().zone() != TimeZone::UTC,
            other => other == "time_bucket" && has_options,
        };
        // Buckets of months or in local time vary in length, so they get no exact bounds.
        let windows = match is_local || width.months != 0 {
            true => None,
            false => {
                Some(IntervalWindows::parse(&step.to_string(), "", "", "UTC", precision.unit())?.align_to(anchor)?)
            }
        };

        // Below a day, `date_trunc` only subtracts less than its unit.
        let slack =
            if is_local && (days > 0 || name != "date_trunc") { precision.ms_to_ticks(CLOCK_CHANGE_MS) } else { 0 };
        Ok(Self {
            windows,
            extent: WindowExtent { length: step.saturating_add(slack), step, overlap: 0 },
            slack,
            closing_delay: None,
        })
    }

    /// Returns a range with the starts of all windows that a recorded change affects.
    pub(crate) fn affected_starts(&self, changed: TimeRange) -> TimeRange {
        match &self.windows {
            Some(windows) => TimeRange {
                min: windows.floor(changed.min).unwrap_or(i64::MIN),
                max: windows.next(changed.max).map_or(i64::MAX, |next| next - 1),
            },
            None => TimeRange {
                min: changed.min.saturating_sub(self.extent.length - 1),
                max: changed.max.saturating_add(self.slack),
            },
        }
    }

    /// Returns a range with all rows of the windows that start within `starts`.
    pub(crate) fn contained_rows(&self, starts: TimeRange) -> TimeRange {
        let end =
            self.windows.as_ref().filter(|_| self.extent.overlap == 0).and_then(|windows| windows.end(starts.max));
        let max = end.map_or(starts.max.saturating_add(self.extent.length - 1), |end| end - 1);
        TimeRange { min: starts.min.saturating_sub(self.slack), max }
    }

    /// Finds the end of the final windows in a target that was computed with other time zone rules. `last_final` and
    /// `first_open` are the stored starts on either side of `final_before`.
    pub(crate) fn find_seam(
        &self,
        last_final: Option<i64>,
        final_before: i64,
        first_open: Option<i64>,
        precision: Precision,
    ) -> Option<Seam> {
        let day = precision.ms_to_ticks(DAY_MS);
        let clock_change = precision.ms_to_ticks(CLOCK_CHANGE_MS);
        let WindowExtent { length, step, overlap } = self.extent;
        if step < day && self.slack == 0 {
            return None;
        }
        let step_max = if overlap == 0 { length } else { step + clock_change };
        let is_next = |open: &i64| {
            open.saturating_sub(final_before) < step.min(28 * day)
                || last_final.is_some_and(|last| open - last <= step_max)
        };
        // Without a stored successor, the last final window is taken to be as long as the nearest one of the new rules.
        let estimate_end = |last: i64| match &self.windows {
            Some(windows) => {
                windows.floor(last + clock_change).and_then(|start| Some(last + windows.next(start)? - start))
            }
            None => (step < 28 * day).then_some(last + step),
        };
        let first_row = first_open.filter(is_next).or_else(|| estimate_end(last_final?))?;
        let first_start = (first_row - step_max).max(last_final.unwrap_or(i64::MIN)) + 1;
        (first_row >= final_before).then_some(Seam { first_row, first_start })
    }

    /// Splits the starts of windows into those before `rows`, two halves of those that contain them, and the rest.
    /// Empty parts are left out, and one window is not halved.
    pub(crate) fn split_starts(&self, starts: TimeRange, rows: TimeRange) -> Vec<TimeRange> {
        let filled = self
            .affected_starts(TimeRange { min: rows.min.saturating_sub(self.extent.overlap), ..rows })
            .intersect(starts);
        if filled.is_empty() {
            return vec![starts];
        }
        let middle = filled.min.midpoint(filled.max) + 1;
        let middle = match &self.windows {
            Some(windows) => windows.floor(middle).filter(|start| *start > filled.min).or_else(|| windows.next(middle)),
            None => (filled.max - filled.min >= self.extent.length).then_some(middle),
        };
        let middle = middle.unwrap_or(filled.min).min(filled.max.saturating_add(1));
        let parts = [
            (starts.min, filled.min.saturating_sub(1)),
            (filled.min, middle - 1),
            (middle, filled.max),
            (filled.max.saturating_add(1), starts.max),
        ];
        parts.into_iter().map(|(min, max)| TimeRange { min, max }).filter(|part| !part.is_empty()).collect()
    }

    /// Widens a round's slice, so that the next round does not compute the same windows again.
    pub(crate) fn widen_slice(&self, slice: TimeRange) -> TimeRange {
        self.affected_starts(slice).hull(self.contained_rows(slice))
    }

    /// Returns the times whose changes affect only windows that have ended at `tick`.
    pub(crate) fn closed_at(&self, tick: i64) -> Result<TimeRange> {
        let first_open = self.windows.as_ref().and_then(|windows| windows.earliest_start(tick));
        let first_open = first_open.or(self.closing_delay.map(|delay| tick.saturating_sub(delay)));
        let first_open =
            first_open.ok_or_else(|| error!(FeatureNotSupported, "this trigger needs a query with INTERVAL"))?;
        Ok(TimeRange { min: i64::MIN, max: first_open - 1 })
    }
}

/// Removes the window clauses from a query, and gives each bare duration in them its unit, which need not be a tick.
pub(super) fn take_clauses(select: &mut ast::Select, precision: Precision) -> WindowClauses {
    let mut clauses = Markers::take(select).unwrap_or_default();
    clauses.assume_unit(match precision {
        Precision::Milli | Precision::Mixed => Unit::Millisecond,
        Precision::Micro => Unit::Microsecond,
        Precision::Nano => Unit::Nanosecond,
    });
    clauses
}

/// Returns the values of a call's arguments, named or not.
pub(crate) fn list_arguments(call: &mut ast::Function) -> Vec<&mut Expr> {
    let FunctionArguments::List(list) = &mut call.args else { return Vec::new() };
    let values = list.args.iter_mut().filter_map(|argument| {
        let (FunctionArg::Named { arg, .. } | FunctionArg::ExprNamed { arg, .. } | FunctionArg::Unnamed(arg)) =
            argument;
        if let FunctionArgExpr::Expr(value) = arg { Some(value) } else { None }
    });
    values.collect()
}
