//! Type coercion for explicit and implicit casts. Casts of literals are evaluated immediately.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, TimeUnit};
use datafusion::common::utils::{base_type, list_ndims};
use datafusion::common::{ExprSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{Placeholder, ScalarFunction};
use datafusion::logical_expr::{Cast, Expr, case, lit};
use model::error;

use super::distant_times::{has_nanos, holds_nanos, is_distant, is_in_nanos};
use super::lists::varies_by_row;
use super::operators::call;
use super::string_types::find_named_type;
use super::times::INFINITY_NANOS;
use super::{Coercer, cast_to, parse_instant};
use crate::plan::types::{ExprType, category, has_explicit_cast};
use sql_context::catalogs::relations;
use sql_context::error::to_datafusion;
use sql_functions::floats::{nearest_literal, rounds_twice};
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label, is_label};
use sql_functions::pg::numeric::parse_literal;
use sql_functions::pg::time::nanos::{FLOOR_TO_MICROS, ROUND_TO_MICROS, round_to_micros};
use sql_functions::pg::time::ranges::find_range_constructor;
use sql_functions::pg::{
    as_timestamp, conversion, inet, is_conversion, iso8601_function, text_function, to_nanosecond_timestamp,
    with_element_type,
};
use sql_functions::window::to_ticks;
use syntax::pgtype::PgType;
use syntax::pgvalue::decode;
use syntax::pgvalue::numeric::NumericShape;

/// Returns whether a cast changes nothing. The type of an array of strings has had its effect before coercion.
fn keeps_value(cast: &Cast, from: &ExprType, to: &ExprType) -> bool {
    let named = find_named_type(cast);
    let is_string_array = list_ndims(&to.arrow) > 0 && named.is_some();
    from.arrow == to.arrow && (from.pg == to.pg || named == Some(TypeLabel::Scalar(from.pg)) || is_string_array)
}

/// Makes a cast to `name` print its value. Returns other casts unchanged.
pub(super) fn coerce_name_cast(coercer: &Coercer<'_>, mut cast: Cast) -> Result<Cast> {
    if find_named_type(&cast) == Some(TypeLabel::NAME) {
        *cast.expr = print_as_name(coercer, std::mem::take(&mut cast.expr))?;
    }
    Ok(cast)
}

/// Replaces the cast of a boolean or an address to text, which is longer than their printed form.
fn print_as_name(coercer: &Coercer<'_>, text: Expr) -> Result<Expr> {
    let Expr::ScalarFunction(mut conversion) = text else { return Ok(text) };
    let is_label = is_label(&conversion.func);
    let is_cast = conversion.func == *text_function();
    match conversion.args.as_mut_slice() {
        [inner] if is_label => *inner = print_as_name(coercer, std::mem::take(inner))?,
        [Expr::ScalarFunction(address)] if is_cast && address.name() == inet::to_text().name() => {
            conversion.args = std::mem::take(&mut address.args);
        }
        [value] if is_cast && coercer.arrow_type(value) == Some(DataType::Boolean) => {
            return case(std::mem::take(value)).when(lit(true), lit("t")).when(lit(false), lit("f")).end();
        }
        _ => {}
    }
    Ok(Expr::ScalarFunction(conversion))
}

/// Converts a timestamp to its number of ticks. After a cast, the number has the unit of the type that was named,
/// whichever digits the time has.
fn count_ticks(coercer: &Coercer<'_>, time: Expr, unit: TimeUnit, zone: Option<Arc<str>>) -> Expr {
    if unit == TimeUnit::Nanosecond && (is_cast(&time) || !varies_by_row(&time)) {
        return to_ticks(call(&FLOOR_TO_MICROS, vec![time]), &DataType::Timestamp(TimeUnit::Microsecond, zone));
    }
    let unit = coercer.tick_unit(&time, unit);
    to_ticks(time, &DataType::Timestamp(unit, zone))
}

impl Coercer<'_> {
    /// Rewrites an explicit cast so that it behaves as in PostgreSQL.
    pub(super) fn coerce_cast(&self, cast: Cast) -> Result<Expr> {
        let to = ExprType::from_field(&cast.field);
        let Some(from) = self.expr_type(&cast.expr) else {
            return Ok(Expr::Cast(cast));
        };

        if from.is_unknown() && !matches!(*cast.expr, Expr::Placeholder(_)) && !to.pg.is_oid_alias() {
            return cast_untyped(self, cast, &to);
        }
        if from.is_unknown() {
            return Ok(Expr::Cast(cast));
        }

        if from.pg == PgType::JSONB && (to.arrow.is_numeric() || to.pg == PgType::BOOL) {
            return Ok(super::json::cast_jsonb(*cast.expr, &to));
        }
        if !has_explicit_cast(from.pg, to.pg) {
            let error = error!(CannotCoerce, "cannot cast type {} to {}", from.name(), to.name());
            return Err(to_datafusion(error));
        }

        if matches!(*cast.expr, Expr::Placeholder(_)) && keeps_value(&cast, &from, &to) {
            // Drivers add a cast to each parameter. Removing it lets a scan evaluate the predicate.
            return Ok(*cast.expr);
        }
        if to.arrow.is_string() && !from.arrow.is_string() {
            // This is the cast of a parameter. Arrow has formats of its own.
            return Ok(call(text_function(), vec![*cast.expr]));
        }
        if to.arrow == PgType::NUMERIC.arrow() && from.arrow.is_decimal() {
            // A parameter of unconstrained numeric keeps its own scale.
            return Ok(*cast.expr);
        }

        if from.pg.vector_element().is_some()
            && to.pg.vector_element().is_none()
            && matches!(to.arrow, DataType::List(_))
        {
            return Ok(Expr::Cast(Cast {
                expr: Box::new(super::arrays::vector_as_array(*cast.expr)),
                field: cast.field,
            }));
        }
        if let (DataType::List(_), DataType::List(_)) = (&from.arrow, &to.arrow) {
            return Ok(match find_type_with_nanos(self, &cast.expr, &to.arrow) {
                Some(arrow) => cast_array(Cast::new(cast.expr, arrow.clone()), &from, &ExprType { arrow, ..to }),
                None => cast_array(cast, &from, &to),
            });
        }
        if let DataType::Timestamp(unit, zone) = &from.arrow
            && to.arrow.is_integer()
        {
            return Ok(conversion(count_ticks(self, *cast.expr, *unit, zone.clone()), to.pg, to.arrow));
        }

        // Arrow's casts differ from PostgreSQL's in the following cases, so they use our own conversion.
        let is_fractional = from.arrow.is_floating() || from.arrow.is_decimal();
        let parses_text = from.arrow.is_string() && !to.arrow.is_string() && !to.pg.is_oid_alias();
        let may_overflow = from.arrow.is_integer() && to.arrow.is_integer() && from.arrow != to.arrow
            || from.arrow == DataType::Float64 && to.arrow == DataType::Float32 && !self.context.tdengine_functions;
        let is_interval = |data_type: &DataType| matches!(data_type, DataType::Interval(_) | DataType::Duration(_));
        let is_time_of_day = |data_type: &DataType| matches!(data_type, DataType::Time32(_) | DataType::Time64(_));
        let converts_interval =
            is_interval(&from.arrow) && (is_time_of_day(&to.arrow) || is_interval(&to.arrow)) && from.arrow != to.arrow
                || is_time_of_day(&from.arrow) && is_interval(&to.arrow);
        if (to.arrow.is_integer() && is_fractional)
            || may_overflow
            || parses_text
            || converts_interval
            || rounds_twice(&from.arrow, &to.arrow)
        {
            return Ok(convert_keeping_digits(self, *cast.expr, to.pg, to.arrow));
        }
        Ok(self.cast_temporal(Cast { expr: cast.expr, field: cast.field }))
    }

    /// Gives a fixed result type to a cast of computed constant text, such as `('1' || '2')::numeric`. Otherwise the
    /// type of this `pg_numeric` call would change when the optimizer folds the text into a literal. Returns `None` for
    /// other calls.
    pub(super) fn cast_constant_numeric(&self, call: &ScalarFunction) -> Option<Expr> {
        let ("pg_numeric", [text]) = (call.name(), call.args.as_slice()) else { return None };
        let is_computed = text.as_literal().is_none() && !text.any_column_refs() && self.arrow_type(text)?.is_string();
        is_computed.then(|| conversion(text.clone(), PgType::NUMERIC, NumericShape::VARIABLE.arrow()))
    }

    /// Converts an integer expression to a timestamp. The integer counts the database's time units (ms, µs or ns) since
    /// the epoch.
    pub(super) fn ticks_to_timestamp(&self, ticks: Expr) -> Expr {
        cast_to(cast_to(ticks, DataType::Int64), model::DataType::Timestamp.arrow(self.context.precision()))
    }

    /// Converts the interval literal `length` to a count of the database's time units (ms, µs or ns), if the other
    /// operand's type, `beside`, is an integer. In TDengine's dialect a duration is such a count, so `now - ts > 1h`
    /// compares numbers. Returns `None` if the conversion does not apply.
    pub(super) fn interval_to_ticks(&self, beside: &ExprType, length: &Expr) -> Option<Expr> {
        let ScalarValue::IntervalMonthDayNano(Some(length)) = length.as_literal()? else { return None };
        let nanos = i64::from(length.days).checked_mul(86_400_000_000_000)?.checked_add(length.nanoseconds)?;
        let tick = self.context.precision().nanos_per_tick();
        let fits =
            self.context.tdengine_functions && beside.arrow.is_integer() && length.months == 0 && nanos % tick == 0;
        fits.then(|| Expr::Literal((nanos / tick).into(), None))
    }

    /// Converts between timestamps and ticks (integer counts in the database's precision) in the arguments of a call.
    /// TDengine's time functions accept ticks, and its casts of timestamps return ticks.
    pub(super) fn coerce_tick_arguments(&self, mut call: ScalarFunction) -> ScalarFunction {
        if call.name() == "to_timestamp"
            && call.args.len() == 2
            && self.context.tdengine_functions
            && self.context.precision() == model::Precision::Nano
        {
            call.func = Arc::new(to_nanosecond_timestamp());
        }

        // Only a column has its own precision. Other timestamps use that of the database.
        if matches!(call.name(), "__wrapped" | "__double")
            && let Some(time) = call.args.first_mut().filter(|time| !matches!(time, Expr::Column(_)))
            && let Some(DataType::Timestamp(TimeUnit::Microsecond, zone)) = self.arrow_type(time)
            && self.context.precision().unit() != TimeUnit::Microsecond
        {
            let tick_type = DataType::Timestamp(self.context.precision().unit(), zone);
            *time = cast_keeping_infinity(self, std::mem::take(time), tick_type);
        }
        self.cast_to_tick_unit(call.func.name(), &mut call.args);

        // The leading arguments of these functions are times, which may also be given as ticks or as text.
        let time_count = match call.name() {
            "timediff" => 2,
            "to_iso8601" | "timetruncate" | "week" | "weekday" | "weekofyear" | "dayofweek" => 1,
            _ => 0,
        };
        for arg in call.args.iter_mut().take(time_count) {
            *arg = match (self.arrow_type(arg), std::mem::take(arg)) {
                (Some(data_type), ticks) if data_type.is_integer() => self.ticks_to_timestamp(ticks),
                (Some(data_type), text) if data_type.is_string() && self.context.tdengine_functions => {
                    as_timestamp(self.context.precision().unit()).call(vec![text])
                }
                (Some(data_type), text) if data_type.is_string() => {
                    conversion(text, PgType::TIMESTAMPTZ, PgType::TIMESTAMPTZ.arrow())
                }
                (Some(DataType::Timestamp(unit, None)), local) => self.to_timestamptz(local, unit),
                (_, time) => time,
            };
        }

        if call.name() == "to_iso8601"
            && let Some(DataType::Timestamp(unit, _)) = call.args.first().map(|time| self.time_type(time))
        {
            call.func = Arc::new(iso8601_function(unit));
        }
        call
    }

    /// Rewrites a cast between date and time types. Conversions between types with and without a time zone use the
    /// session's zone.
    fn cast_temporal(&self, cast: Cast) -> Expr {
        let from = self.arrow_type(&cast.expr);
        let to = cast.field.data_type().clone();
        if matches!(to, DataType::Timestamp(..)) && from.as_ref().is_some_and(DataType::is_integer) {
            // A number counts ticks in the database's precision, as it does in INSERT.
            let instant = self.ticks_to_timestamp(*cast.expr);
            return self.cast_temporal(Cast { expr: Box::new(instant), field: cast.field });
        }
        if let DataType::Timestamp(_, Some(_)) = &to {
            if let Some(DataType::Timestamp(unit, None)) = from {
                return self.to_timestamptz(*cast.expr, unit);
            }
            if from == Some(DataType::Date32) {
                let naive = cast_keeping_infinity(self, *cast.expr, DataType::Timestamp(TimeUnit::Microsecond, None));
                return self.to_timestamptz(naive, TimeUnit::Microsecond);
            }
        }
        let local = matches!(to, DataType::Timestamp(_, None) | DataType::Date32 | DataType::Time64(_));
        if local && let Some(DataType::Timestamp(_, Some(zone))) = &from {
            let session_zone = self.context.timezone.arrow_name();
            if matches!(to, DataType::Timestamp(..))
                || is_computed_or_infinite(&cast.expr)
                || zone.as_ref() != session_zone
            {
                // A plain cast would only drop the zone, and leave the time in UTC.
                return cast_time(self, self.at_session_zone(*cast.expr), to);
            }
        }
        let of_time = |data_type: &DataType| matches!(data_type, DataType::Timestamp(..) | DataType::Date32);
        if from.as_ref().is_some_and(of_time) && (of_time(&to) || matches!(to, DataType::Time64(_))) {
            return cast_time(self, *cast.expr, to);
        }
        Expr::Cast(cast)
    }

    /// Converts `expr` from type `from` to type `to`. The conversion must be an implicit one.
    pub(super) fn convert(&self, expr: Expr, from: &ExprType, to: &ExprType) -> Result<Expr> {
        if let Expr::Alias(alias) = expr {
            return self.convert(*alias.expr, from, to);
        }
        if from.is_unknown() {
            let value = self.resolve_unknown(expr, to)?;
            let label = TypeLabel::Scalar(to.pg);
            return Ok(if label.is_json() { attach_label(value, label) } else { value });
        }

        if (from.pg, to.pg) == (PgType::JSON, PgType::JSONB) {
            return Ok(conversion(expr, to.pg, DataType::Utf8));
        }
        if list_ndims(&from.arrow) > 0 && list_ndims(&from.arrow) < list_ndims(&to.arrow) && !is_empty_array(&expr) {
            let error = error!(
                FeatureNotSupported,
                "arrays with different numbers of dimensions in one column are not supported"
            );
            return Err(to_datafusion(error));
        }

        if from.arrow == to.arrow && self.arrow_type(&expr).as_ref() == Some(&to.arrow) {
            return Ok(expr);
        }
        // A numeric literal is converted at once.
        if let Expr::Literal(value, metadata) = &expr {
            if to.arrow == DataType::Float64
                && let Some(double) = nearest_literal(value, &to.arrow)
            {
                return Ok(Expr::Literal(double, metadata.clone()));
            }
            if to.arrow.is_numeric() && value.data_type().is_integer() {
                return Ok(Expr::Literal(value.cast_to(&to.arrow)?, metadata.clone()));
            }
        }
        if from.arrow.is_string() && to.arrow.is_string() {
            return Ok(expr);
        }

        if needs_conversion(&from.arrow, &to.arrow) {
            return Ok(conversion(expr, to.pg, to.arrow.clone()));
        }
        let cast = Cast::new(Box::new(expr), to.arrow.clone());
        let converted = self.cast_temporal(cast);
        // A change of the zone keeps the unit, and DataFusion's cast to the finer one would fail for `infinity`.
        if has_nanos(&to.arrow) && !is_in_nanos(self, &converted) {
            return Ok(cast_keeping_infinity(self, converted, to.arrow.clone()));
        }
        Ok(converted)
    }

    /// Gives a literal or parameter of unknown type the type `to`. A literal is parsed immediately.
    fn resolve_unknown(&self, expr: Expr, to: &ExprType) -> Result<Expr> {
        match expr {
            Expr::Placeholder(Placeholder { id, field: None }) => {
                let field = Some(Arc::new(parameter_field(&id, to)));
                Ok(Expr::Placeholder(Placeholder { id, field }))
            }
            Expr::Literal(value, metadata) if value.is_null() => {
                Ok(Expr::Literal(ScalarValue::try_from(&to.arrow)?, metadata))
            }
            Expr::Literal(value, metadata) => {
                let Some(Some(text)) = value.try_as_str() else { return Ok(Expr::Literal(value, metadata)) };
                if to.arrow.is_string() && category(to.pg) == 'S' {
                    return Ok(Expr::Literal(value, metadata));
                }

                if let DataType::Timestamp(unit, Some(zone)) = &to.arrow {
                    let needs_nanos = parse_instant(text, self.context)
                        .is_ok_and(|nanos| nanos % 1000 != 0 || nanos.abs() >= INFINITY_NANOS);
                    let literal_unit = if needs_nanos { *unit } else { TimeUnit::Microsecond.min(*unit) };
                    return self.timestamp_literal(text, literal_unit, zone);
                }
                let is_local_time = matches!(to.pg, PgType::TIMESTAMP | PgType::DATE);
                if is_local_time
                    && ["now", "today", "tomorrow", "yesterday"].contains(&text.trim().to_ascii_lowercase().as_str())
                {
                    let instant = self.timestamp_literal(text, TimeUnit::Microsecond, &Arc::from("UTC"))?;
                    return Ok(cast_to(self.at_session_zone(instant), to.arrow.clone()));
                }
                if is_local_time {
                    self.context.record_time(text, to.pg);
                }
                if let Some(constructor) = find_range_constructor(&to.arrow) {
                    return Ok(constructor.call(vec![Expr::Literal(value, metadata)]));
                }

                if to.pg == PgType::NUMERIC
                    && let Some(number) = parse_literal(text)
                {
                    // The literal keeps the scale with which it was written. A caller that needs one exact type
                    // converts it again.
                    return Ok(Expr::Literal(number, metadata));
                }
                if to.pg.element == PgType::NUMERIC.oid
                    && let Some(array) = super::arrays::parse_numeric_array(text)
                {
                    return Ok(Expr::Literal(array, metadata));
                }

                // All other types are read as if a client had sent the text.
                let mut decoded =
                    decode(to.pg, false, text.as_bytes(), &self.context.value_settings()).map_err(to_datafusion)?;
                if to.arrow == DataType::Timestamp(TimeUnit::Microsecond, None) {
                    round_to_micros(&mut decoded);
                }
                let is_deeper = list_ndims(&decoded.data_type()) > list_ndims(&to.arrow);
                let arrow = if is_deeper {
                    with_element_type(&decoded.data_type(), &base_type(&to.arrow))
                } else {
                    to.arrow.clone()
                };

                // Clients see UNSIGNED and TINYINT columns as wider types, so a number that fits only the wider type is
                // still valid.
                match decoded.cast_to(&arrow) {
                    Err(_) if to.arrow.is_integer() && decoded.data_type().is_numeric() => {
                        Ok(Expr::Literal(decoded, metadata))
                    }
                    Err(_) if has_nanos(&arrow) => {
                        Ok(cast_keeping_infinity(self, Expr::Literal(decoded, metadata), arrow))
                    }
                    cast => Ok(Expr::Literal(cast?, metadata)),
                }
            }
            other => Ok(other),
        }
    }
}

/// Coerces the cast of a quoted literal or of NULL.
fn cast_untyped(coercer: &Coercer<'_>, cast: Cast, to: &ExprType) -> Result<Expr> {
    if matches!(cast.expr.as_ref(), Expr::Literal(..)) && to.arrow.is_string() {
        // Keep a cast to text, so that the literal's type is no longer unknown.
        return Ok(Expr::Cast(cast));
    }
    let value = coercer.convert(*cast.expr, &ExprType::unknown(), to)?;
    Ok(match coercer.expr_type(&value) {
        // As a bare literal, a small bigint would count as an int.
        _ if to.arrow == DataType::Int64 => cast_to(value, DataType::Int64),
        // The elements of a numeric array keep the scale with which they were written.
        Some(value_type) if to.pg.element == PgType::NUMERIC.oid => {
            cast_array(Cast { expr: Box::new(value), field: cast.field }, &value_type, to)
        }
        _ => value,
    })
}

/// Returns the field of the parameter `id`, whose type has been inferred to be `to`.
fn parameter_field(id: &str, to: &ExprType) -> Field {
    // Arrow has one type for the elements of all arrays of strings.
    let is_string_array = to.pg.element != 0 && base_type(&to.arrow).is_string();
    if is_string_array
        || TypeLabel::Scalar(to.pg).is_json()
        || super::canonical_text::find_canonical_type(to.pg).is_some()
    {
        return relations::field(id, to.pg, true);
    }
    let arrow = match &to.arrow {
        _ if to.pg == PgType::NUMERIC => PgType::NUMERIC.arrow(),
        DataType::Null => DataType::Utf8,
        other => other.clone(),
    };
    Field::new(id, arrow, true)
}

/// Returns the type to which `value` is cast in place of `target`, if it can have nanoseconds that its database keeps.
fn find_type_with_nanos(coercer: &Coercer<'_>, value: &Expr, target: &DataType) -> Option<DataType> {
    let DataType::Timestamp(TimeUnit::Microsecond, zone) = base_type(target) else { return None };
    let is_nano = coercer.context.precision() == model::Precision::Nano;
    let stores_nanos = |column| coercer.schema.data_type(column).is_ok_and(holds_nanos);
    let keeps_nanos = match base_type(&coercer.arrow_type(value)?) {
        text if text.is_string() => is_nano && !is_distant(value, coercer.context),
        time => has_nanos(&time) && (is_nano || value.column_refs().into_iter().any(stores_nanos)),
    };
    keeps_nanos.then(|| with_element_type(target, &DataType::Timestamp(TimeUnit::Nanosecond, zone)))
}

/// Converts a value to `target`, or to a finer variant of it that keeps nanoseconds, or the decimals of numerics.
fn convert_keeping_digits(coercer: &Coercer<'_>, value: Expr, pg: PgType, target: DataType) -> Expr {
    let finer = match base_type(&target) == PgType::NUMERIC.arrow() && target.is_nested() {
        true => Some(with_element_type(&target, &NumericShape::VARIABLE.arrow())),
        false => find_type_with_nanos(coercer, &value, &target),
    };
    conversion(value, pg, finer.unwrap_or(target))
}

/// Coerces a cast that has already become a call. Its parameter may since have been bound to a time with nanoseconds,
/// or to the text of one that they cannot hold.
pub(super) fn coerce_conversion(coercer: &Coercer<'_>, mut call: ScalarFunction) -> Expr {
    let Ok(DataType::Timestamp(unit, zone)) = call.func.return_type(&[]) else { return Expr::ScalarFunction(call) };
    let is_text = coercer.arrow_type(&call.args[0]).is_some_and(|given| given.is_string());
    let target = DataType::Timestamp(if is_text { unit.min(TimeUnit::Microsecond) } else { unit }, zone);
    convert_keeping_digits(coercer, call.args.swap_remove(0), PgType::from_arrow(&target), target)
}

/// Rounds a time with nanoseconds to microseconds. A text is parsed in that unit, because it may be a distant time.
pub(super) fn cast_to_micros(coercer: &Coercer<'_>, time: Expr) -> Expr {
    match (coercer.arrow_type(&time), time) {
        (Some(DataType::Timestamp(_, zone)), Expr::ScalarFunction(mut cast))
            if is_conversion(&cast.func)
                && coercer.arrow_type(&cast.args[0]).is_some_and(|given| given.is_string()) =>
        {
            let target = DataType::Timestamp(TimeUnit::Microsecond, zone);
            conversion(cast.args.swap_remove(0), PgType::from_arrow(&target), target)
        }
        (_, time) => ROUND_TO_MICROS.call(vec![time]),
    }
}

pub(super) fn is_cast(expr: &Expr) -> bool {
    matches!(expr, Expr::Cast(_)) || matches!(expr, Expr::ScalarFunction(call) if is_conversion(&call.func))
}

/// Casts a date or timestamp to another date or time type, preserving `infinity` and nanoseconds.
fn cast_time(coercer: &Coercer<'_>, time: Expr, target: DataType) -> Expr {
    match find_type_with_nanos(coercer, &time, &target).or_else(|| has_nanos(&target).then(|| target.clone())) {
        // Between times with nanoseconds, a cast changes no value, and the optimizer can remove it.
        Some(exact_type) if is_in_nanos(coercer, &time) => cast_to(time, exact_type),
        _ => cast_keeping_infinity(coercer, time, target),
    }
}

/// Casts a date or timestamp to another date or time type, preserving `infinity`.
pub(super) fn cast_keeping_infinity(coercer: &Coercer<'_>, expr: Expr, to: DataType) -> Expr {
    // Scans recognize Arrow's cast between timestamps. It keeps infinity unless the unit changes, as for a time series.
    let is_date_column = matches!(expr, Expr::Column(_) | Expr::OuterReferenceColumn(..))
        && coercer.arrow_type(&expr) == Some(DataType::Date32);
    if is_date_column || !matches!(to, DataType::Timestamp(..)) || is_computed_or_infinite(&expr) {
        conversion(expr, PgType::from_arrow(&to), to)
    } else {
        cast_to(expr, to)
    }
}

/// Casts the elements of an array and preserves its dimensions.
fn cast_array(cast: Cast, from: &ExprType, to: &ExprType) -> Expr {
    let given = base_type(&from.arrow);
    let target = base_type(&to.arrow);
    if list_ndims(&from.arrow) < list_ndims(&to.arrow) || from.arrow == to.arrow {
        return Expr::Cast(cast);
    }
    let arrow = with_element_type(&from.arrow, &target);
    let is_rounded = target.is_integer() && (given.is_floating() || given.is_decimal());
    if target == PgType::NUMERIC.arrow() && given.is_decimal() {
        *cast.expr
    } else if target == PgType::NUMERIC.arrow() && !given.is_null() {
        let texts = conversion(*cast.expr, PgType::TEXT, with_element_type(&from.arrow, &DataType::Utf8));
        conversion(texts, to.pg, with_element_type(&from.arrow, &NumericShape::VARIABLE.arrow()))
    } else if is_rounded || given.is_string() != target.is_string() || needs_conversion(&from.arrow, &arrow) {
        conversion(*cast.expr, to.pg, arrow)
    } else {
        cast_to(*cast.expr, arrow)
    }
}

/// Returns whether Arrow's cast between two types or arrays of them would give another value than PostgreSQL's.
fn needs_conversion(from: &DataType, to: &DataType) -> bool {
    use DataType::{Date32, Duration, Interval, Time64, Timestamp};
    match (base_type(from), base_type(to)) {
        // Arrow would not split a difference of times into days and hours.
        (Duration(_), Interval(_)) => true,
        // It knows no session. Single values get their zone from `cast_temporal`, in a form that scans recognize.
        (given @ (Date32 | Timestamp(..)), target @ (Date32 | Timestamp(..) | Time64(_))) => {
            list_ndims(from) > 0 && given != target
        }
        (given, target) => rounds_twice(&given, &target),
    }
}

/// Returns whether an array is certain to be NULL or empty. Such an array is compatible with any number of dimensions.
fn is_empty_array(array: &Expr) -> bool {
    match array {
        Expr::Literal(ScalarValue::List(list), _) => list.values().is_empty(),
        Expr::Literal(value, _) => value.is_null(),
        Expr::Cast(cast) => is_empty_array(&cast.expr),
        Expr::ScalarFunction(call) if call.name() == "make_array" => call.args.is_empty(),
        Expr::ScalarFunction(call) => matches!(call.args.as_slice(), [inner] if is_empty_array(inner)),
        _ => false,
    }
}

/// Returns whether a date or timestamp is neither a column, nor a parameter, nor a finite literal.
fn is_computed_or_infinite(expr: &Expr) -> bool {
    match expr {
        Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::Placeholder(_) => false,
        Expr::Literal(value, _) => matches!(
            value,
            ScalarValue::Date32(Some(i32::MIN | i32::MAX))
                | ScalarValue::TimestampMillisecond(Some(i64::MIN | i64::MAX), _)
                | ScalarValue::TimestampMicrosecond(Some(i64::MIN | i64::MAX), _)
                | ScalarValue::TimestampNanosecond(Some(i64::MIN | i64::MAX), _)
        ),
        _ => true,
    }
}
