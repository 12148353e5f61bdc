//! Converts the values that are compared with a timestamp: text, ticks, dates and timestamps without time zone.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, TimeUnit};
use datafusion::common::{Result, ScalarValue};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::expr::{Placeholder, ScalarFunction};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, Operator};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use model::Precision;

use super::{binary, call, undefined_operator};
use crate::plan::coerce::casts::cast_keeping_infinity;
use crate::plan::coerce::times::{self, INFINITY_NANOS, out_of_range};
use crate::plan::coerce::{Coercer, as_integer_literal, cast_to, mistakes, parse_instant};
use crate::plan::types::ExprType;
use crate::tree::Tree;
use sql_context::error::to_datafusion;
use sql_functions::pg::time::datetime_ops::DatetimeOperator;
use sql_functions::pg::{as_timestamp, zone_function};
use sql_functions::window::from_ticks;
use syntax::literal::{self, LiteralContext};
use syntax::pgvalue::{TimeZone, timestamp_scalar, unit_nanos};

impl Coercer<'_> {
    /// Converts `expr` for a comparison with `anchor`. If `anchor` is a timestamp with time zone, a string or a number
    /// becomes a timestamp too.
    pub(in crate::plan::coerce) fn coerce_time_operand(&self, anchor: &Expr, expr: Expr) -> Result<Expr> {
        self.coerce_time_operand_or(anchor, expr, |time, other| undefined_operator(time, "=", other))
    }

    /// Converts `expr` for a comparison with the timestamp `anchor`, like [`Self::coerce_time_operand`]. If their types
    /// cannot be compared, calls `mismatch` with both types to build the error.
    pub(super) fn coerce_time_operand_or(
        &self,
        anchor: &Expr,
        expr: Expr,
        mismatch: impl Fn(&ExprType, &ExprType) -> datafusion::common::DataFusionError,
    ) -> Result<Expr> {
        mistakes::check_compared_number(self, anchor, &expr, &mismatch)?;
        let Some(DataType::Timestamp(unit, Some(zone))) = self.arrow_type(anchor) else { return Ok(expr) };

        // Literals are converted at once. An integer counts ticks, and so does a text that is not a valid timestamp.
        let tick_unit = self.tick_unit(anchor, unit);
        let to_literal = |ticks: i64| {
            let ticks = ticks.saturating_mul(unit_nanos(tick_unit) / unit_nanos(unit));
            Expr::Literal(timestamp_scalar(unit, ticks, Arc::clone(&zone)), None)
        };
        if let Some(ticks) = as_integer_literal(&expr) {
            return Ok(to_literal(ticks));
        }
        if let Expr::Literal(value, _) = &expr
            && let Some(Some(text)) = value.try_as_str()
        {
            let ticks = || self.parse_ticks(text, tick_unit).map(to_literal);
            return self.timestamp_literal(text, unit, &zone).or_else(|error| ticks().ok_or(error));
        }

        if let Expr::Placeholder(Placeholder { id, field: None }) = &expr {
            let field = Arc::new(Field::new(id, DataType::Timestamp(TimeUnit::Microsecond, Some(zone)), true));
            return Ok(Expr::Placeholder(Placeholder { id: id.clone(), field: Some(field) }));
        }

        match self.expr_type(&expr) {
            // A parameter is converted later, once it has become a literal.
            Some(expr_type)
                if expr_type.is_unknown()
                    || (expr_type.arrow.is_integer() || expr_type.arrow.is_string())
                        && matches!(expr, Expr::Placeholder(_)) =>
            {
                Ok(expr)
            }
            Some(expr_type) if expr_type.arrow.is_string() && self.context.tdengine_functions => {
                Ok(as_timestamp(unit).call(vec![expr]))
            }
            Some(expr_type) if expr_type.arrow.is_integer() => {
                Ok(from_ticks(expr, &DataType::Timestamp(tick_unit, Some(zone))))
            }
            Some(ExprType { arrow: DataType::Timestamp(unit, None), .. }) => Ok(self.to_timestamptz(expr, unit)),
            // DataFusion would truncate a computed time to the coarser unit, whereas a literal is compared exactly.
            Some(ExprType { arrow: DataType::Timestamp(expr_unit, Some(_)), .. })
                if unit_nanos(expr_unit) < unit_nanos(unit) =>
            {
                Ok(self.fold_time_arithmetic(&expr).unwrap_or(expr))
            }
            Some(ExprType { arrow: DataType::Timestamp(_, Some(_)), .. }) => Ok(expr),
            Some(ExprType { arrow: DataType::Date32, .. }) => {
                // Nanoseconds cannot hold every date.
                let unit = unit.min(TimeUnit::Microsecond);
                Ok(self.to_timestamptz(cast_keeping_infinity(self, expr, DataType::Timestamp(unit, None)), unit))
            }
            Some(other) => {
                let anchor = ExprType::from_arrow(DataType::Timestamp(unit, Some(zone)));
                Err(mismatch(&anchor, &other))
            }
            None => Ok(expr),
        }
    }

    /// Evaluates arithmetic on constant times and intervals, such as `now() - 1h`.
    fn fold_time_arithmetic(&self, expr: &Expr) -> Option<Expr> {
        let is_constant = |node: &Expr| match node {
            Expr::ScalarFunction(call) => call.func.inner().downcast_ref::<DatetimeOperator>().is_some(),
            other => matches!(other, Expr::Literal(..) | Expr::Cast(_) | Expr::BinaryExpr(_)),
        };
        let is_foldable = |expr: &Expr| !expr.exists(|node| Ok(!is_constant(node))).unwrap_or(true);
        if matches!(expr, Expr::Literal(..)) || !is_foldable(expr) {
            return None;
        }
        // Its casts may not be coerced yet, and DataFusion's would ignore the session's time zone.
        let expr = Some(self.rewrite(expr.clone()).ok()?.data).filter(is_foldable)?;
        let mut options = ConfigOptions::default();
        options.execution.time_zone = Some(self.context.timezone.arrow_name());
        let simplifier = ExprSimplifier::new(SimplifyContext::builder().with_config_options(Arc::new(options)).build());
        simplifier.simplify(expr).ok().filter(|folded| matches!(folded, Expr::Literal(..)))
    }

    /// Parses a string of digits as a time since the epoch in `unit`, as INSERT does. Returns `None` for short numbers,
    /// because they are more likely seconds or a mistyped date.
    fn parse_ticks(&self, digits: &str, unit: TimeUnit) -> Option<i64> {
        digits.parse::<i64>().ok()?;
        let precision = [Precision::Milli, Precision::Micro, Precision::Nano]
            .into_iter()
            .find(|precision| precision.unit() == unit)?;
        let reading = LiteralContext::new(self.context.timezone, 0);
        literal::parse_timestamp(digits, precision, &reading).ok()
    }

    /// Builds a comparison of timestamps, one of which may be a literal with a finer precision than the other.
    pub(in crate::plan::coerce) fn compare_timestamps(&self, left: Expr, op: Operator, right: Expr) -> Expr {
        let unit = |expr: &Expr| match self.arrow_type(expr) {
            Some(DataType::Timestamp(unit, _)) => Some(unit),
            _ => None,
        };
        let compared = match (&left, &right) {
            (expr, Expr::Literal(value, _)) => {
                unit(expr).and_then(|unit| times::compare_in_ticks(expr, op, value, unit))
            }
            (Expr::Literal(value, _), expr) => {
                unit(expr).zip(op.swap()).and_then(|(unit, op)| times::compare_in_ticks(expr, op, value, unit))
            }
            _ => None,
        };
        compared.unwrap_or_else(|| binary(left, op, right))
    }

    /// Converts a timestamp without time zone to one with a zone, interpreting it in the session's time zone.
    pub(in crate::plan::coerce) fn to_timestamptz(&self, expr: Expr, unit: TimeUnit) -> Expr {
        if let Expr::Placeholder(_) = &expr
            && matches!(self.context.timezone, TimeZone::UTC | TimeZone::Fixed(_))
        {
            // Use casts for a parameter, because type inference can look through them.
            let local = DataType::Timestamp(unit, Some(self.context.timezone.arrow_name().into()));
            return cast_to(cast_to(expr, local), DataType::Timestamp(unit, Some("UTC".into())));
        }
        // Do not use a cast here, because Arrow has its own rules, and rejects skipped or repeated local times.
        let wall = cast_to(expr, DataType::Timestamp(unit, None));
        self.at_session_zone(wall)
    }

    /// Adapts `to_iso8601`, and the calls that implement INTERVAL, INTERP and `_qstart`, to their time column. A column
    /// without a time zone is local already, so no zone applies to its windows.
    pub(in crate::plan::coerce) fn coerce_local_times(&self, mut call: ScalarFunction) -> ScalarFunction {
        const ZONE_ARGUMENT: usize = 4;
        if call.name().starts_with("to_iso8601")
            && let Some(time) = call.args.first_mut()
            && let Some(DataType::Timestamp(_, None)) = self.arrow_type(time)
        {
            *time = self.at_session_zone(std::mem::take(time));
        }
        let is_bound = matches!(call.name(), "__query_start" | "__query_end");
        let column = call.args.first().filter(|_| is_bound || call.name().starts_with("__window_"));
        let Some(DataType::Timestamp(_, zone)) = column.and_then(|column| self.arrow_type(column)) else { return call };
        if is_bound {
            for bound in &mut call.args[1..] {
                if matches!(self.arrow_type(bound), Some(DataType::Timestamp(_, bound_zone))
                    if bound_zone.is_some() != zone.is_some())
                {
                    *bound = self.at_session_zone(std::mem::take(bound));
                }
            }
        } else if let (None, Some(name)) = (zone, call.args.get_mut(ZONE_ARGUMENT)) {
            *name = Expr::Literal("UTC".into(), None);
        }
        call
    }

    /// Converts a timestamp with time zone to local time in the session's zone, or the reverse.
    pub(in crate::plan::coerce) fn at_session_zone(&self, expr: Expr) -> Expr {
        let zone = ScalarValue::from(self.context.timezone.at_time_zone_name());
        call(zone_function(), vec![Expr::Literal(zone, None), expr])
    }

    /// Parses `text` in the session's time zone, and returns a timestamp literal with the given unit and zone.
    pub(in crate::plan::coerce) fn timestamp_literal(
        &self,
        text: &str,
        unit: TimeUnit,
        zone: &Arc<str>,
    ) -> Result<Expr> {
        let mut nanos = parse_instant(text, self.context).map_err(to_datafusion)?;
        // INSERT rounds to microseconds, and a row must be found by the text that it was written with.
        if unit != TimeUnit::Nanosecond && self.context.precision() != Precision::Nano {
            nanos = literal::round_nanos(nanos, 6);
        }

        // Keep a time between two ticks in nanoseconds if it fits. The scan rounds the bounds itself.
        let tick = i128::from(unit_nanos(unit));
        let value = if nanos % tick == 0 || i64::try_from(nanos).is_err() {
            let ticks = match i64::try_from(nanos.div_euclid(tick)) {
                Ok(ticks) => ticks,
                Err(_) if nanos >= INFINITY_NANOS => i64::MAX,
                Err(_) if nanos <= -INFINITY_NANOS => i64::MIN,
                Err(_) if unit == TimeUnit::Nanosecond => {
                    return self.timestamp_literal(text, TimeUnit::Microsecond, zone);
                }
                Err(_) => return Err(to_datafusion(out_of_range(text))),
            };
            timestamp_scalar(unit, ticks, Arc::clone(zone))
        } else {
            ScalarValue::TimestampNanosecond(i64::try_from(nanos).ok(), Some(Arc::clone(zone)))
        };
        Ok(Expr::Literal(value, None))
    }
}
