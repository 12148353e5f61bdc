//! Traces borders through arithmetic on `extract(epoch FROM ts)`, as in Grafana's `floor(… / 300) * 300`.
//!
//! Quotients are rounded to about 16 digits. The borders stay exact because all constants are integers, and because so
//! few operations cannot round the last tick of a window up to its end.

use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::BinaryExpr;
use model::{Precision, TimeRange};

use super::{Borders, Expr, ONE, TimeSteps, YEAR_S, as_call, as_literal, as_text};

const OPERATIONS_MAX: usize = 5;
/// From about 2100 on, 16 digits no longer tell the quotients of two microseconds apart.
const MICROSECONDS_END_S: i64 = 130 * YEAR_S;

impl TimeSteps<'_> {
    /// Returns the borders of an expression that rounds a number of seconds to an integer.
    pub(super) fn trace_numeric_step(&mut self, mut expr: &Expr) -> Option<Borders> {
        if as_call(expr).is_none_or(|call| call.name() != "floor") && !self.has_type(expr, DataType::is_integer) {
            return None;
        }
        // Rounding towards or away from zero has other borders for negative numbers.
        let mut borders = Borders::every(ONE)?;
        let mut needs_positive = false;
        for _ in 0..OPERATIONS_MAX {
            let is_integer = self.has_type(expr, DataType::is_integer);
            let whole = borders.shift((-borders.offset).rem_euclid(ONE));
            needs_positive |= is_integer;
            (expr, borders) = match (split_operation(expr), as_call(expr).map(|call| (call.name(), call.args()))) {
                (Some((operand, Operator::Divide, by @ 1..)), _) => (
                    operand,
                    Borders::every(borders.step * by)?.shift(if is_integer { whole } else { borders }.offset * by),
                ),
                (Some((operand, operator @ (Operator::Plus | Operator::Minus), by)), _) if !needs_positive => {
                    return self.trace_epoch(
                        operand,
                        borders.shift(if operator == Operator::Plus { -by } else { by } * ONE),
                        false,
                    );
                }
                (_, Some(("floor", [operand]))) => (operand, whole),
                (_, Some(("int4" | "int8", [operand]))) if self.has_type(operand, DataType::is_decimal) => {
                    (operand, whole.shift(-ONE / 2))
                }
                _ => return self.trace_epoch(expr, borders, needs_positive),
            };
            if self.has_type(expr, |data_type| *data_type == DataType::Float32) {
                return None;
            }
        }
        None
    }

    fn trace_epoch(&mut self, expr: &Expr, borders: Borders, needs_positive: bool) -> Option<Borders> {
        let call = as_call(expr)?;
        let is_coarse = self.precision == Precision::Milli;
        let (("pg_extract", [field, time], _) | ("date_part", [field, time], true)) =
            (call.name(), call.args(), is_coarse)
        else {
            return None;
        };
        as_text(field).filter(|field| field.eq_ignore_ascii_case("epoch"))?;
        // EXTRACT rounds to microseconds.
        let is_rounded = self.precision == Precision::Nano;
        let ticks = |seconds| self.precision.ms_to_ticks(seconds * 1000);
        let valid = TimeRange {
            min: if needs_positive || !is_coarse { ticks(YEAR_S) } else { i64::MIN },
            max: if is_coarse { i64::MAX } else { ticks(MICROSECONDS_END_S) },
        };
        self.valid = Some(self.valid.intersect(valid)).filter(|valid| valid.intersect(self.scanned) == self.scanned)?;
        self.trace_time(time, borders.shift(if is_rounded { -500 } else { 0 }))
    }

    fn has_type(&self, expr: &Expr, is_wanted: fn(&DataType) -> bool) -> bool {
        expr.data_type(self.schema).is_ok_and(|data_type| is_wanted(&data_type))
    }
}

/// Splits arithmetic whose right operand is a constant integer of 32 bits.
fn split_operation(expr: &Expr) -> Option<(&Expr, Operator, i128)> {
    let operator = match as_call(expr).map(|call| call.name()) {
        Some("numeric_div" | "checked_divide" | "unbounded_divide") => Operator::Divide,
        Some("numeric_add") => Operator::Plus,
        Some("numeric_sub") => Operator::Minus,
        _ => *expr.downcast_ref::<BinaryExpr>()?.op(),
    };
    let [left, right] = expr.children()[..] else { return None };
    let constant = as_literal(right).filter(|constant| constant.data_type().is_numeric())?;
    let whole @ ScalarValue::Int32(Some(number)) = &constant.cast_to(&DataType::Int32).ok()? else { return None };
    (whole.cast_to(&constant.data_type()).ok()? == *constant).then_some((left, operator, (*number).into()))
}
