//! Resolves operators as PostgreSQL does, and substitutes our own functions where DataFusion's operator behaves
//! differently.
//!
//! Start reading at [`Coercer::coerce_binary`].

mod categories;
pub(super) mod like;
mod timestamps;

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{Result, ScalarValue, plan_datafusion_err};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::expr::{InSubquery, ScalarFunction};
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator, ScalarUDF, Volatility};
use model::error;

use super::distant_comparisons::convert_in_subquery;
use super::elements::order_nulls_last;
use super::sets::convert_columns;
use super::{Coercer, as_integer_literal, cast_to, distant_times, narrow_literal, times};
use crate::plan::types::{ExprType, category, common_type};
use sql_context::error::to_datafusion;
use sql_functions::chain;
use sql_functions::checked::{self, FloatOverflow};
use sql_functions::concatenation::TEXTCAT;
use sql_functions::pg::time::ticks::TICK_INTERVAL;
use sql_functions::pg::time::{datetime_ops, interval_compare};
use sql_functions::pg::{
    difference, json_operators, number_negation, numeric, ordering_key, regexp_like_function, text_function,
};
use sql_functions::window::to_ticks;
use syntax::pgtype::PgType;

/// Returns the operator that `function` implements, if it is one of our operator functions.
pub(super) fn operator_of(function: &ScalarUDF) -> Option<Operator> {
    let inner = function.inner().as_ref() as &dyn std::any::Any;
    if let Some(function) = inner.downcast_ref::<numeric::NumericOperator>() {
        return Some(function.operator);
    }
    if let Some(function) = inner.downcast_ref::<datetime_ops::DatetimeOperator>() {
        return Some(function.operator);
    }
    if function.name() == TEXTCAT.name() {
        return Some(Operator::StringConcat);
    }
    checked::operator_of(function).or_else(|| chain::operator_of(function))
}

/// Returns whether `function` implements an operator whose result is the same in every session.
fn is_cacheable_operator(function: &ScalarUDF) -> bool {
    operator_of(function).is_some() && function.signature().volatility == Volatility::Immutable
}

/// Builds a call of `function`.
pub(super) fn call(function: &Arc<ScalarUDF>, arguments: Vec<Expr>) -> Expr {
    Expr::ScalarFunction(ScalarFunction::new_udf(Arc::clone(function), arguments))
}

/// Puts the operand that reads columns on the left of a comparison. Otherwise DataFusion treats `x = f() AND f() = x`
/// as a contradiction.
pub(super) fn put_column_first(comparison: Expr) -> Expr {
    match comparison {
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if let Some(swapped) = op.swap()
                && !left.any_column_refs()
                && right.any_column_refs() =>
        {
            binary(*right, swapped, *left)
        }
        other => other,
    }
}

/// Builds the expression `left op right`, without any coercion.
pub(super) fn binary(left: Expr, op: Operator, right: Expr) -> Expr {
    Expr::BinaryExpr(BinaryExpr { left: Box::new(left), op, right: Box::new(right) })
}

/// Returns error 42883 for an operator that does not exist for these operand types.
pub(super) fn undefined_operator(left: &ExprType, op: &str, right: &ExprType) -> DataFusionError {
    let error = error!(UndefinedFunction, "operator does not exist: {} {op} {}", left.name(), right.name());
    to_datafusion(
        error.with_hint(
            "No operator matches the given name and argument types. You might need to add explicit type casts.",
        ),
    )
}

/// Returns whether `op` is a comparison, including `IS [NOT] DISTINCT FROM`.
pub(in crate::plan) fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

impl Coercer<'_> {
    /// Builds `left op right` with PostgreSQL's semantics, converting the operands as needed.
    pub(super) fn coerce_binary(&self, left: Expr, op: Operator, right: Expr) -> Result<Expr> {
        use Operator::{
            And, Divide, Minus, Modulo, Multiply, Or, Plus, RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch,
            StringConcat,
        };

        if self.context.tdengine_functions
            && let Some(time) = self.shift_time(&left, op, &right)?
        {
            return Ok(time);
        }
        let (left, right) =
            if self.context.tdengine_functions { self.convert_operands(left, op, right)? } else { (left, right) };

        let (Some(left_type), Some(right_type)) = (self.expr_type(&left), self.expr_type(&right)) else {
            return Ok(binary(left, op, right));
        };
        if let Some(coerced) = self.coerce_json_operator((&left, &left_type), op, (&right, &right_type)) {
            return Ok(coerced);
        }

        match op {
            And | Or => {
                let name = if op == And { "AND" } else { "OR" };
                Ok(binary(self.coerce_to_boolean(left, name)?, op, self.coerce_to_boolean(right, name)?))
            }
            Plus | Minus | Multiply | Divide | Modulo | StringConcat => {
                let left = (left, left_type);
                let right = (right, right_type);
                let coerced = if op == StringConcat {
                    self.coerce_concatenation(left, right)?
                } else {
                    self.coerce_arithmetic(left, op, right)?
                };
                Ok(chain::flatten_chain(coerced, is_cacheable_operator, |expr| self.arrow_type(expr)))
            }
            _ if is_comparison(op)
                && let Some(ticks) = self.interval_to_ticks(&left_type, &right) =>
            {
                Ok(binary(left, op, ticks))
            }
            _ if is_comparison(op) => self.coerce_comparison((left, left_type), op, (right, right_type)),
            RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch => {
                let ignores_case = matches!(op, RegexIMatch | RegexNotIMatch);
                let symbol = if ignores_case { "~*" } else { "~" };
                let is_non_text =
                    |side: &ExprType| !side.is_unknown() && matches!(category(side.pg), 'N' | 'B' | 'D' | 'T');
                if is_non_text(&left_type) || is_non_text(&right_type) {
                    return Err(undefined_operator(&left_type, symbol, &right_type));
                }
                let flags = ignores_case.then(|| Expr::Literal(ScalarValue::from("i"), None));
                let matches =
                    call(regexp_like_function(), [self.with_padding(left), right].into_iter().chain(flags).collect());
                Ok(if matches!(op, RegexMatch | RegexIMatch) { matches } else { Expr::Not(Box::new(matches)) })
            }
            Operator::BitwiseShiftLeft | Operator::BitwiseShiftRight
                if left_type.arrow == DataType::Int16
                    && matches!(right_type.arrow, DataType::Int16 | DataType::Int32) =>
            {
                // A smallint is shifted as an integer, and the low 16 bits of the result are kept.
                let half = || Expr::Literal(16_i32.into(), None);
                let shifted = binary(cast_to(left, DataType::Int32), op, narrow_literal(right));
                Ok(cast_to((shifted << half()) >> half(), DataType::Int16))
            }
            _ => Ok(binary(left, op, right)),
        }
    }

    /// Builds the expression that implements a comparison, `||`, `-`, `@>` or `<@` on `json` or `jsonb`. Comparisons
    /// use normalized keys, so that `1` equals `1.0`. Returns `None` for other operators or types.
    fn coerce_json_operator(&self, left: (&Expr, &ExprType), op: Operator, right: (&Expr, &ExprType)) -> Option<Expr> {
        let json = |side: &ExprType| matches!(side.pg, PgType::JSON | PgType::JSONB);
        let both = (json(left.1) || left.1.is_unknown()) && (json(right.1) || right.1.is_unknown());
        if !json(left.1) && !json(right.1) {
            return None;
        }
        let first = left.0.clone();
        let second = right.0.clone();
        let [concat, without, contains] = json_operators();
        Some(match op {
            _ if is_comparison(op) && both => {
                binary(call(ordering_key(), vec![first]), op, call(ordering_key(), vec![second]))
            }
            Operator::StringConcat if both => call(concat, vec![first, second]),
            Operator::Minus if json(left.1) => call(without, vec![first, self.without_padding(second)]),
            Operator::AtArrow if both => call(contains, vec![first, second]),
            Operator::ArrowAt if both => call(contains, vec![second, first]),
            _ => return None,
        })
    }

    fn coerce_comparison(&self, left: (Expr, ExprType), op: Operator, right: (Expr, ExprType)) -> Result<Expr> {
        let (mut left, left_type) = left;
        let (mut right, right_type) = right;
        let is_timestamptz = |side: &ExprType| matches!(side.arrow, DataType::Timestamp(_, Some(_)));
        if is_timestamptz(&left_type) || is_timestamptz(&right_type) {
            let mismatch = |left: &ExprType, right: &ExprType| undefined_operator(left, operator_symbol(op), right);
            right = self.coerce_time_operand_or(&left, right, mismatch)?;
            left = self.coerce_time_operand_or(&right, left, |time, other| mismatch(other, time))?;
            return Ok(self.compare_timestamps(left, op, right));
        }
        if left_type.pg == PgType::BPCHAR || right_type.pg == PgType::BPCHAR {
            return Ok(binary(self.char_operand(left, &left_type), op, self.char_operand(right, &right_type)));
        }

        // An operand of unknown type takes the type of the other, and the comparison is then coerced again.
        let needs_no_conversion = |side: &ExprType| side.is_unknown() || matches!(category(side.pg), 'S' | 'U');
        if left_type.is_unknown() || right_type.is_unknown() {
            if needs_no_conversion(&left_type) && needs_no_conversion(&right_type) {
                return Ok(binary(left, op, right));
            }
            if is_oid_name(&left_type) || is_oid_name(&right_type) {
                return Ok(binary(left, op, right));
            }
            // The difference of two times is a duration, which has no days or months.
            let literal_type = |other: &ExprType| match other.arrow {
                DataType::Duration(_) => ExprType::from_arrow(PgType::INTERVAL.arrow()),
                _ => other.clone(),
            };
            if left_type.is_unknown() {
                left = self.convert(left, &left_type, &literal_type(&right_type))?;
            } else {
                right = self.convert(right, &right_type, &literal_type(&left_type))?;
            }
            return match (self.expr_type(&left), self.expr_type(&right)) {
                (Some(left_type), Some(right_type)) if !left_type.is_unknown() && !right_type.is_unknown() => {
                    self.coerce_comparison((left, left_type), op, (right, right_type))
                }
                _ => Ok(binary(left, op, right)),
            };
        }

        let is_interval = |side: &ExprType| matches!(side.arrow, DataType::Interval(_) | DataType::Duration(_));
        if is_interval(&left_type) && is_interval(&right_type) {
            let to_length = |expr| call(interval_compare::length_function(), vec![expr]);
            return Ok(binary(to_length(left), op, to_length(right)));
        }
        categories::compare_by_category(self, (left, left_type), op, (right, right_type))
    }

    /// Converts two numbers to one type: double if either is a float, and otherwise a numeric that holds both. Two
    /// integers are left unchanged.
    fn unify_numbers(&self, sides: [(Expr, ExprType); 2]) -> Result<[Expr; 2]> {
        let decimal = sides.iter().any(|(_, side)| side.pg == PgType::NUMERIC && !side.arrow.is_integer());
        let float = sides.iter().any(|(_, side)| side.arrow.is_floating());
        let same = sides[0].1.arrow == sides[1].1.arrow;
        if same || !(decimal || float) {
            return Ok(sides.map(|(expr, _)| expr));
        }
        let to = if float {
            ExprType::from_arrow(DataType::Float64)
        } else {
            let types = [sides[0].1.clone(), sides[1].1.clone()];
            common_type("", &types).map_err(|(error, _)| to_datafusion(error))?
        };
        let [(left, left_type), (right, right_type)] = sides;
        Ok([self.convert(left, &left_type, &to)?, self.convert(right, &right_type, &to)?])
    }

    /// Returns whether applying `op` would cast one of two numeric operands, given their current types.
    pub(super) fn casts_numbers(&self, left: &Expr, op: Operator, right: &Expr) -> bool {
        let (Some(left), Some(right)) = (self.expr_type(left), self.expr_type(right)) else { return false };
        if !left.arrow.is_numeric() || !right.arrow.is_numeric() || is_oid_name(&left) || is_oid_name(&right) {
            return false;
        }
        let sides = [&left.arrow, &right.arrow];
        let differ = left.arrow != right.arrow;
        let decimal = sides.iter().any(|data_type| data_type.is_decimal());
        sides.iter().any(|data_type| data_type.is_unsigned_integer())
            || differ && sides.iter().any(|data_type| data_type.is_floating())
            || differ && decimal && is_comparison(op)
            || op == Operator::Divide && self.context.double_division
    }

    /// Coerces a call of the internal function `__query_start` or `__query_end`, which computes one end of the query's
    /// time range. The first argument is the time column. The third, the fifth and so on are bounds. Each bound becomes
    /// a timestamp, as it would in a comparison with that column.
    pub(super) fn coerce_range_bounds(&self, call: ScalarFunction) -> Result<Expr> {
        let ScalarFunction { func, args } = call;
        let Some(time) = args.first().cloned() else { return Ok(Expr::ScalarFunction(ScalarFunction { func, args })) };
        let bound = |(at, arg): (usize, Expr)| {
            if at > 0 && at % 2 == 0 { self.coerce_time_operand(&time, arg) } else { Ok(arg) }
        };
        let args = args.into_iter().enumerate().map(bound).collect::<Result<_>>()?;
        Ok(Expr::ScalarFunction(ScalarFunction { func, args }))
    }

    fn coerce_concatenation(&self, left: (Expr, ExprType), right: (Expr, ExprType)) -> Result<Expr> {
        let text = |side: &ExprType| side.is_unknown() || category(side.pg) == 'S' || side.arrow.is_string();

        // A literal beside bytes is bytes too. Beside text, bytes are printed like other values.
        let is_bytea = |side: &ExprType| side.pg == PgType::BYTEA && !self.context.tdengine_functions;
        if is_bytea(&left.1) && right.1.is_unknown() || left.1.is_unknown() && is_bytea(&right.1) {
            let bytea = ExprType::from_arrow(DataType::Binary);
            let [left, right] = [left, right].map(|(expr, given)| self.convert(expr, &given, &bytea));
            return Ok(binary(left?, Operator::StringConcat, right?));
        }
        let has_text = text(&left.1) || text(&right.1);
        let other = |side: &ExprType| {
            matches!(category(side.pg), 'N' | 'B' | 'D' | 'T') && !side.arrow.is_string() || has_text && is_bytea(side)
        };
        if other(&left.1) && other(&right.1) {
            return Err(undefined_operator(&left.1, "||", &right.1));
        }
        let shown = |(expr, operand_type): (Expr, ExprType)| {
            if operand_type.is_unknown() && matches!(expr, Expr::Placeholder(_)) {
                return self.convert(expr, &operand_type, &ExprType::from_arrow(DataType::Utf8));
            }
            Ok(if other(&operand_type) || operand_type.pg == PgType::BPCHAR {
                call(text_function(), vec![expr])
            } else {
                expr
            })
        };
        if !text(&left.1) && !other(&left.1) || !text(&right.1) && !other(&right.1) {
            return Ok(binary(left.0, Operator::StringConcat, right.0));
        }
        let left = shown(left)?;
        let right = shown(right)?;
        if [&left, &right].into_iter().all(|side| self.arrow_type(side) == Some(DataType::Utf8)) {
            return Ok(call(&TEXTCAT, vec![left, right]));
        }
        Ok(binary(left, Operator::StringConcat, right))
    }

    fn coerce_arithmetic(&self, left: (Expr, ExprType), op: Operator, right: (Expr, ExprType)) -> Result<Expr> {
        let [(left, left_type), (right, right_type)] = distant_times::prepare_arithmetic(self, [left, right]);
        match (left_type.is_unknown(), right_type.is_unknown()) {
            (true, true) => self.untyped_arithmetic(left, op, right),
            (true, false) => {
                let to = infer_arithmetic_operand(&right_type, op, true)?;
                let left = self.convert(left, &left_type, &to)?;
                self.coerce_arithmetic((left, to), op, (right, right_type))
            }
            (false, true) => {
                let to = infer_arithmetic_operand(&left_type, op, false)?;
                let right = self.convert(right, &right_type, &to)?;
                self.coerce_arithmetic((left, left_type), op, (right, to))
            }
            _ => self.typed_arithmetic((left, left_type), op, (right, right_type)),
        }
    }

    /// Resolves arithmetic on two operands of unknown type. `NULL + NULL` is NULL, and `$1 + $2` adds integers. Two
    /// quoted literals are ambiguous.
    fn untyped_arithmetic(&self, left: Expr, op: Operator, right: Expr) -> Result<Expr> {
        let literal = |expr: &Expr| matches!(expr, Expr::Literal(value, _) if !value.is_null());
        if literal(&left) && literal(&right) {
            let error = error!(AmbiguousFunction, "operator is not unique: unknown {op} unknown");
            return Err(to_datafusion(
                error.with_hint(
                    "Could not choose a best candidate operator. You might need to add explicit type casts.",
                ),
            ));
        }
        let integer = ExprType::from_arrow(DataType::Int64);
        let unknown = ExprType::unknown();
        let left = self.convert(left, &unknown, &integer)?;
        let right = self.convert(right, &unknown, &integer)?;
        Ok(binary(left, op, right))
    }

    fn typed_arithmetic(
        &self,
        (left, left_type): (Expr, ExprType),
        op: Operator,
        (right, right_type): (Expr, ExprType),
    ) -> Result<Expr> {
        let left = self.to_signed(left, &left_type);
        let mut right = self.to_signed(right, &right_type);
        if matches!(left_type.arrow, DataType::Date32 | DataType::Timestamp(..)) {
            right = super::mistakes::accept_whole_numeric(self, right)?;
        }
        let (Some(left_arrow), Some(right_arrow)) = (self.arrow_type(&left), self.arrow_type(&right)) else {
            return Ok(binary(left, op, right));
        };
        if category(left_type.pg) == 'N' && category(right_type.pg) == 'N' {
            return self.number_arithmetic((left, left_arrow), op, (right, right_arrow));
        }

        if let DataType::Timestamp(unit, _) = &left_arrow
            && right_arrow.is_integer()
            && matches!(op, Operator::Plus | Operator::Minus)
        {
            super::mistakes::check_shift(self, &left, op, &right, self.shift_nanos(&left, *unit))?;
            return Ok(self.tick_arithmetic(left, op, right, *unit));
        }
        if let Some(function) = datetime_ops::operator(&left_arrow, op, &right_arrow) {
            return Ok(call(function, vec![narrow_literal(left), narrow_literal(right)]));
        }

        // The difference of two times is an interval, but with TDengine's functions it is a number of ticks.
        let is_moment = |data_type: &DataType| matches!(data_type, DataType::Timestamp(..) | DataType::Date32);
        if op == Operator::Minus && is_moment(&left_arrow) && is_moment(&right_arrow) {
            let to =
                common_type("", &[left_type.clone(), right_type.clone()]).map_err(|(error, _)| to_datafusion(error))?;
            let left = self.convert(left, &left_type, &to)?;
            let right = self.convert(right, &right_type, &to)?;
            if self.context.tdengine_functions
                && let DataType::Timestamp(_, zone) = &to.arrow
            {
                // Literals have no precision of their own, so use that of the database.
                let are_like_columns = left_arrow == right_arrow && left.any_column_refs() && right.any_column_refs();
                let time = if are_like_columns {
                    self.tick_type(&left, left_arrow)
                } else {
                    DataType::Timestamp(self.context.precision().unit(), zone.clone())
                };
                return Ok(binary(to_ticks(left, &time), op, to_ticks(right, &time)));
            }
            return Ok(call(difference(), vec![left, right]));
        }

        // Arithmetic on arrays, and on the types that PostgreSQL does not have, is left to DataFusion.
        if [left_type.pg, right_type.pg].contains(&PgType::INET) {
            return Err(to_datafusion(error!(FeatureNotSupported, "arithmetic on inet is not supported")));
        }
        let is_standard = |side: &ExprType| !matches!(category(side.pg), 'U' | 'A');
        if is_standard(&left_type) && is_standard(&right_type) {
            return Err(undefined_operator(&left_type, operator_symbol(op), &right_type));
        }
        Ok(binary(left, op, right))
    }

    /// Casts an unsigned integer to the signed type that represents it in PostgreSQL, so that arithmetic on it is
    /// signed.
    pub(super) fn to_signed(&self, expr: Expr, operand_type: &ExprType) -> Expr {
        match operand_type.arrow {
            DataType::UInt8 => cast_to(expr, DataType::Int16),
            DataType::UInt16 => cast_to(expr, DataType::Int32),
            DataType::UInt32 => cast_to(expr, DataType::Int64),
            DataType::UInt64 => cast_to(expr, DataType::Decimal128(20, 0)),
            _ => expr,
        }
    }

    fn number_arithmetic(&self, left: (Expr, DataType), op: Operator, right: (Expr, DataType)) -> Result<Expr> {
        let (mut left, left_arrow) = left;
        let (mut right, right_arrow) = right;
        if left_arrow.is_floating() || right_arrow.is_floating() {
            if left_arrow != right_arrow {
                let double = ExprType::from_arrow(DataType::Float64);
                left = self.convert(left, &ExprType::from_arrow(left_arrow.clone()), &double)?;
                right = self.convert(right, &ExprType::from_arrow(right_arrow.clone()), &double)?;
            }
            let types =
                [&self.arrow_type(&left).unwrap_or(left_arrow), &self.arrow_type(&right).unwrap_or(right_arrow)];
            return Ok(self.checked_binary(left, op, right, types));
        }
        let divides_doubles =
            op == Operator::Divide && self.context.double_division && !super::is_exact_divisor(&right);
        if (left_arrow.is_decimal() || right_arrow.is_decimal()) && !divides_doubles {
            return self.decimal_arithmetic(left, op, right);
        }
        if divides_doubles {
            let double = ExprType::from_arrow(DataType::Float64);
            let left = self.convert(left, &ExprType::from_arrow(left_arrow), &double)?;
            let right = self.convert(right, &ExprType::from_arrow(right_arrow), &double)?;
            return Ok(self.checked_binary(left, op, right, [&DataType::Float64, &DataType::Float64]));
        }
        Ok(self.checked_binary(narrow_literal(left), op, narrow_literal(right), [&left_arrow, &right_arrow]))
    }

    /// Builds the arithmetic `left op right`, as a call if it must report errors such as overflow.
    fn checked_binary(&self, left: Expr, op: Operator, right: Expr, types: [&DataType; 2]) -> Expr {
        let overflow = if self.context.tdengine_functions { FloatOverflow::IsInfinite } else { FloatOverflow::Fails };
        match checked::choose_function(op, [&left, &right], types, overflow) {
            Some(function) => call(function, vec![left, right]),
            None => binary(left, op, right),
        }
    }

    /// Builds arithmetic on exact numbers, of which at least one is a decimal.
    fn decimal_arithmetic(&self, left: Expr, op: Operator, right: Expr) -> Result<Expr> {
        if op == Operator::Divide
            && let (Expr::Literal(a, _), Expr::Literal(b, _)) = (&left, &right)
            && let Some(quotient) = numeric::literal_quotient(a, b)?
        {
            return Ok(Expr::Literal(quotient, None));
        }
        let function = numeric::operator(op)
            .ok_or_else(|| plan_datafusion_err!("operator {op} is not supported for type numeric"))?;
        Ok(call(function, vec![integer_to_decimal(left), integer_to_decimal(right)]))
    }

    /// Builds an expression such as `ts + 1000`, which shifts a timestamp by a number of ticks.
    fn tick_arithmetic(&self, left: Expr, op: Operator, ticks: Expr, unit: TimeUnit) -> Expr {
        let tick = self.shift_nanos(&left, unit);
        let length = match as_integer_literal(&ticks).and_then(|ticks| ticks.checked_mul(tick)) {
            Some(nanos) => Expr::Literal(ScalarValue::new_interval_mdn(0, 0, nanos), None),
            None => call(&TICK_INTERVAL, vec![ticks, Expr::Literal(tick.into(), None)]),
        };
        let interval = DataType::Interval(datafusion::arrow::datatypes::IntervalUnit::MonthDayNano);
        let zoned = DataType::Timestamp(unit, Some(Arc::from("UTC")));
        match datetime_ops::operator(&zoned, op, &interval) {
            Some(function) => call(function, vec![left, length]),
            None => binary(left, op, length),
        }
    }

    /// Builds the negation of `inner` with PostgreSQL's semantics.
    pub(super) fn coerce_negation(&self, inner: Expr) -> Result<Expr> {
        let Some(operand_type) = self.expr_type(&inner) else { return Ok(Expr::Negative(Box::new(inner))) };
        if matches!(operand_type.arrow, DataType::Interval(_) | DataType::Duration(_)) {
            return Ok(call(datetime_ops::negation(), vec![inner]));
        }
        if operand_type.is_unknown() {
            let double = ExprType::from_arrow(DataType::Float64);
            return Ok(Expr::Negative(Box::new(self.convert(inner, &operand_type, &double)?)));
        }
        if operand_type.arrow == DataType::Int8 {
            // The negation of the smallest tinyint needs a smallint.
            return Ok(Expr::Negative(Box::new(cast_to(inner, DataType::Int16))));
        }
        let number = matches!(&inner, Expr::Literal(ScalarValue::Float64(Some(value)), _) if !value.is_nan());
        let may_overflow =
            operand_type.arrow.is_signed_integer() && as_integer_literal(&inner).is_none_or(|value| value < 0);
        if operand_type.arrow.is_floating() && !number || may_overflow {
            return Ok(call(number_negation(), vec![inner]));
        }
        Ok(Expr::Negative(Box::new(self.to_signed(inner, &operand_type))))
    }

    /// Coerces BETWEEN. It stays a single predicate if the bounds convert to the operand's type, and becomes two
    /// comparisons otherwise.
    pub(super) fn coerce_between(&self, between: Between) -> Result<Expr> {
        let Between { expr, negated, low, high } = between;
        let types = [self.expr_type(&expr), self.expr_type(&low), self.expr_type(&high)];
        let [Some(expr_type), Some(low_type), Some(high_type)] = types else {
            return Ok(Expr::Between(Between::new(expr, negated, low, high)));
        };
        if matches!(*expr, Expr::Placeholder(_)) && expr_type.is_unknown() && !low_type.is_unknown() {
            // The first comparison types the parameter, and the second one sees that type.
            let typed = self.convert(*expr, &expr_type, &low_type)?;
            return self.coerce_between(Between::new(Box::new(typed), negated, low, high));
        }

        let is_timestamptz = matches!(expr_type.arrow, DataType::Timestamp(_, Some(_)));
        if is_timestamptz {
            let (low_op, high_op) = if negated { ("<", ">") } else { (">=", "<=") };
            let low =
                self.coerce_time_operand_or(&expr, *low, |time, bound| undefined_operator(time, low_op, bound))?;
            let high =
                self.coerce_time_operand_or(&expr, *high, |time, bound| undefined_operator(time, high_op, bound))?;
            if times::is_finer(&low, &expr_type.arrow) || times::is_finer(&high, &expr_type.arrow) {
                let at_least = self.compare_timestamps((*expr).clone(), Operator::GtEq, low);
                let both = binary(at_least, Operator::And, self.compare_timestamps(*expr, Operator::LtEq, high));
                return Ok(if negated { Expr::Not(Box::new(both)) } else { both });
            }
            return Ok(Expr::Between(Between::new(expr, negated, Box::new(low), Box::new(high))));
        }

        // With the same type on all sides, keep a single predicate, which a scan can use. A real that is compared with
        // another kind of number does not qualify, because it is compared as a double.
        let is_real = |side: &ExprType| side.is_unknown() || side.arrow == DataType::Float32;
        let is_widened = expr_type.arrow == DataType::Float32 && !(is_real(&low_type) && is_real(&high_type));
        let types = [expr_type.clone(), low_type.clone(), high_type.clone()];
        let is_plain =
            !matches!(expr_type.arrow, DataType::Interval(_) | DataType::Duration(_)) && !expr_type.is_unknown();
        if is_plain
            && !is_oid_name(&expr_type)
            && !expr_type.arrow.is_integer()
            && !is_widened
            && let Ok(to) = common_type("", &types)
            && to.arrow == expr_type.arrow
        {
            let low = self.convert(*low, &low_type, &to)?;
            let high = self.convert(*high, &high_type, &to)?;
            return Ok(Expr::Between(Between::new(expr, negated, Box::new(low), Box::new(high))));
        }

        let is_integer =
            |side: &ExprType| side.arrow.is_integer() || side.arrow.is_null() && side.pg != PgType::UNKNOWN;
        if is_integer(&expr_type) && is_integer(&low_type) && is_integer(&high_type) {
            return Ok(Expr::Between(Between::new(expr, negated, low, high)));
        }

        let at_least = order_nulls_last(self, self.coerce_binary((*expr).clone(), Operator::GtEq, *low)?);
        let at_most = order_nulls_last(self, self.coerce_binary(*expr, Operator::LtEq, *high)?);
        let both = binary(at_least, Operator::And, at_most);
        Ok(if negated { Expr::Not(Box::new(both)) } else { both })
    }

    /// Converts the operand and the subquery's column in `x IN (SELECT …)` to their common type.
    pub(super) fn coerce_in_subquery(&self, in_subquery: InSubquery) -> Result<Expr> {
        let InSubquery { expr, mut subquery, negated } = in_subquery;
        let field = subquery.subquery.schema().fields().first().cloned();
        if let (Some(expr_type), Some(field)) = (self.expr_type(&expr), field) {
            let given = ExprType::from_field(&field);
            let types = [expr_type.clone(), given.clone()];
            let differ = expr_type.arrow != given.arrow && !(expr_type.arrow.is_integer() && given.arrow.is_integer());
            let known = types.iter().all(|side| category(side.pg) != 'U' && !is_oid_name(side)) && !given.is_unknown();
            if differ && known {
                let to = match self.compares_as_doubles(&expr_type.arrow, &given.arrow) {
                    true => ExprType::from_arrow(DataType::Float64),
                    false => common_type("", &types).map_err(|_| undefined_operator(&expr_type, "=", &given))?,
                };
                let plan = Arc::unwrap_or_clone(subquery.subquery);
                let (expr, plan) = if distant_times::has_nanos(&to.arrow) && !expr_type.is_unknown() {
                    convert_in_subquery(self, *expr, &expr_type, plan, &to)?
                } else {
                    (self.convert(*expr, &expr_type, &to)?, convert_columns(plan, &[to], self.context)?)
                };
                subquery.subquery = Arc::new(plan);
                return Ok(Expr::InSubquery(InSubquery { expr: Box::new(expr), subquery, negated }));
            }
        }
        Ok(Expr::InSubquery(InSubquery { expr, subquery, negated }))
    }

    /// Converts `expr` to a boolean condition. If that fails, the error refers to the enclosing syntax as `construct`.
    pub(super) fn coerce_to_boolean(&self, expr: Expr, construct: &str) -> Result<Expr> {
        if self.context.tdengine_functions
            && let Some(condition) = self.to_condition(&expr)
        {
            return condition;
        }
        let Some(expr_type) = self.expr_type(&expr) else { return Ok(expr) };
        let boolean = ExprType::from_arrow(DataType::Boolean);
        if expr_type.is_unknown() {
            return self.convert(expr, &expr_type, &boolean);
        }
        if expr_type.pg == PgType::BOOL {
            return Ok(expr);
        }

        let error =
            error!(DatatypeMismatch, "argument of {construct} must be type boolean, not type {}", expr_type.name());
        Err(to_datafusion(error))
    }
}

/// Converts an integer literal to a decimal with only as many digits as it has, for arithmetic with numerics.
fn integer_to_decimal(expr: Expr) -> Expr {
    let short = |n: i64| {
        let digits = n.unsigned_abs().checked_ilog10().map_or(1, |log| log as u8 + 1);
        ScalarValue::Decimal128(Some(n.into()), digits, 0)
    };
    match expr {
        Expr::Literal(ScalarValue::Int64(Some(n)), metadata) => Expr::Literal(short(n), metadata),
        Expr::Literal(ScalarValue::Int32(Some(n)), metadata) => Expr::Literal(short(n.into()), metadata),
        other => other,
    }
}

/// Returns PostgreSQL's symbol for an operator.
fn operator_symbol(op: Operator) -> &'static str {
    match op {
        Operator::Plus => "+",
        Operator::Minus => "-",
        Operator::Multiply => "*",
        Operator::Divide => "/",
        Operator::Modulo => "%",
        Operator::NotEq => "<>",
        Operator::Lt => "<",
        Operator::LtEq => "<=",
        Operator::Gt => ">",
        Operator::GtEq => ">=",
        _ => "=",
    }
}

/// Returns whether a type is `regclass` or another OID alias, which accepts object names as input.
pub(super) fn is_oid_name(expr_type: &ExprType) -> bool {
    matches!(expr_type.pg, PgType::REGCLASS | PgType::REGTYPE | PgType::REGPROC | PgType::REGNAMESPACE)
}

/// Returns the type that an unknown literal takes in arithmetic with an operand of type `known`. `before` is true if
/// the literal is the left operand.
fn infer_arithmetic_operand(known: &ExprType, op: Operator, before: bool) -> Result<ExprType> {
    let interval = || ExprType::from_arrow(PgType::INTERVAL.arrow());
    let double = || ExprType::from_arrow(DataType::Float64);
    Ok(match (known.pg, op) {
        (PgType::TIMESTAMP | PgType::TIMESTAMPTZ | PgType::TIME, Operator::Plus) => interval(),
        (PgType::DATE, Operator::Plus) => {
            let sides = if before { "unknown + date" } else { "date + unknown" };
            let error = error!(AmbiguousFunction, "operator is not unique: {sides}");
            return Err(to_datafusion(
                error.with_hint(
                    "Could not choose a best candidate operator. You might need to add explicit type casts.",
                ),
            ));
        }
        (PgType::INTERVAL, Operator::Plus | Operator::Minus) => interval(),
        (PgType::INTERVAL, _) => double(),
        (pg_type, _) if category(pg_type) == 'S' => {
            let unknown = ExprType::unknown();
            let (left, right) = if before { (&unknown, known) } else { (known, &unknown) };
            return Err(undefined_operator(left, operator_symbol(op), right));
        }
        _ => known.clone(),
    })
}
