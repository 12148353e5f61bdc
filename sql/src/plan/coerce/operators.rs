//! Resolves operators as PostgreSQL does, and substitutes our own functions where DataFusion's operator behaves
//! differently.
//!
//! Start reading at [`Rewriter::operate`].

mod instants;

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{Result, ScalarValue, plan_datafusion_err};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::expr::{InSubquery, ScalarFunction};
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Like, Operator, ScalarUDF, Volatility};
use model::error;

use super::{Rewriter, cast_to, narrow, times, whole_number};
use crate::error::to_datafusion;
use crate::functions::chain;
use crate::functions::checked::{self, checked};
use crate::functions::concatenation::TEXTCAT;
use crate::functions::pg::{
    difference, json_operators, lengths, matching, moments, negated, numeric, ordering_key, text_function,
};
use crate::plan::types::{Typed, category, common};
use syntax::pgtype::PgType;
use syntax::pgvalue::unit_nanos;

/// Returns the operator that `function` implements, if it is one of our operator functions.
pub(super) fn operator_of(function: &ScalarUDF) -> Option<Operator> {
    let inner = function.inner().as_ref() as &dyn std::any::Any;
    if let Some(of) = inner.downcast_ref::<numeric::Numeric>() {
        return Some(of.operator);
    }
    if let Some(of) = inner.downcast_ref::<moments::Moment>() {
        return Some(of.operator);
    }
    if function.name() == TEXTCAT.name() {
        return Some(Operator::StringConcat);
    }
    checked::operator_of(function).or_else(|| chain::operator_of(function))
}

/// Returns whether `function` implements an operator whose result is the same in every session.
fn is_lasting_operator(function: &ScalarUDF) -> bool {
    operator_of(function).is_some() && function.signature().volatility == Volatility::Immutable
}

/// Builds a call of `function`.
pub(super) fn call(function: &Arc<ScalarUDF>, arguments: Vec<Expr>) -> Expr {
    Expr::ScalarFunction(ScalarFunction::new_udf(Arc::clone(function), arguments))
}

/// Puts the operand that reads columns on the left of a comparison. Otherwise DataFusion treats `x = f() AND f() = x`
/// as a contradiction.
pub(super) fn column_first(comparison: Expr) -> Expr {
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

/// Builds `left op right` with the function that checks its result, if there is one for these types.
fn operated(left: Expr, op: Operator, right: Expr, types: [&DataType; 2]) -> Expr {
    match checked(op, types) {
        Some(function) => call(function, vec![left, right]),
        None => binary(left, op, right),
    }
}

/// Returns error 42883 for an operator that does not exist for these operand types.
pub(super) fn no_operator(left: &Typed, op: &str, right: &Typed) -> DataFusionError {
    let error = error!(UndefinedFunction, "operator does not exist: {} {op} {}", left.name(), right.name());
    to_datafusion(
        error.with_hint(
            "No operator matches the given name and argument types. You might need to add explicit type casts.",
        ),
    )
}

/// Returns whether `op` is a comparison, including `IS [NOT] DISTINCT FROM`.
pub(super) fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

impl Rewriter<'_> {
    /// Builds `left op right` with PostgreSQL's semantics, converting the operands as needed.
    pub(super) fn operate(&self, left: Expr, op: Operator, right: Expr) -> Result<Expr> {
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
        let (Some(left_type), Some(right_type)) = (self.typed(&left), self.typed(&right)) else {
            return Ok(binary(left, op, right));
        };
        if let Some(done) = self.of_json((&left, &left_type), op, (&right, &right_type)) {
            return Ok(done);
        }
        match op {
            And | Or => {
                let name = if op == And { "AND" } else { "OR" };
                Ok(binary(self.truth(left, name)?, op, self.truth(right, name)?))
            }
            Plus | Minus | Multiply | Divide | Modulo | StringConcat => {
                let (left, right) = ((left, left_type), (right, right_type));
                let text = op == StringConcat;
                let done = if text { self.concatenation(left, right)? } else { self.arithmetic(left, op, right)? };
                Ok(chain::flat(done, is_lasting_operator, |expr| self.type_of(expr)))
            }
            _ if is_comparison(op)
                && let Some(ticks) = self.length_in_ticks(&left_type, &right) =>
            {
                Ok(binary(left, op, ticks))
            }
            _ if is_comparison(op) => self.comparison((left, left_type), op, (right, right_type)),
            RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch => {
                let insensitive = matches!(op, RegexIMatch | RegexNotIMatch);
                let symbol = if insensitive { "~*" } else { "~" };
                let other = |of: &Typed| !of.is_unknown() && matches!(category(of.pg), 'N' | 'B' | 'D' | 'T');
                if other(&left_type) || other(&right_type) {
                    return Err(no_operator(&left_type, symbol, &right_type));
                }
                let flags = insensitive.then(|| Expr::Literal(ScalarValue::from("i"), None));
                let matches = call(matching(), [left, right].into_iter().chain(flags).collect());
                Ok(if matches!(op, RegexMatch | RegexIMatch) { matches } else { Expr::Not(Box::new(matches)) })
            }
            Operator::BitwiseShiftLeft | Operator::BitwiseShiftRight
                if left_type.arrow == DataType::Int16
                    && matches!(right_type.arrow, DataType::Int16 | DataType::Int32) =>
            {
                // A smallint is shifted as an integer, and the low 16 bits of the result are kept.
                let half = || Expr::Literal(16_i32.into(), None);
                let shifted = binary(cast_to(left, DataType::Int32), op, narrow(right));
                Ok(cast_to((shifted << half()) >> half(), DataType::Int16))
            }
            _ => Ok(binary(left, op, right)),
        }
    }

    /// Resolves an operator on `json` or `jsonb`, or returns `None` for other operators. Comparisons use ordering keys,
    /// which are identical for equal values.
    fn of_json(&self, left: (&Expr, &Typed), op: Operator, right: (&Expr, &Typed)) -> Option<Expr> {
        let json = |of: &Typed| matches!(of.pg, PgType::JSON | PgType::JSONB);
        let both = (json(left.1) || left.1.is_unknown()) && (json(right.1) || right.1.is_unknown());
        if !json(left.1) && !json(right.1) {
            return None;
        }
        let (one, other) = (left.0.clone(), right.0.clone());
        let [concat, without, contains] = json_operators();
        Some(match op {
            _ if is_comparison(op) && both => {
                binary(call(ordering_key(), vec![one]), op, call(ordering_key(), vec![other]))
            }
            Operator::StringConcat if both => call(concat, vec![one, other]),
            Operator::Minus if json(left.1) => call(without, vec![one, other]),
            Operator::AtArrow if both => call(contains, vec![one, other]),
            Operator::ArrowAt if both => call(contains, vec![other, one]),
            _ => return None,
        })
    }

    fn comparison(&self, left: (Expr, Typed), op: Operator, right: (Expr, Typed)) -> Result<Expr> {
        let (mut left, left_type) = left;
        let (mut right, right_type) = right;
        let zoned = |of: &Typed| matches!(of.arrow, DataType::Timestamp(_, Some(_)));
        if zoned(&left_type) || zoned(&right_type) {
            right = self.beside(&left, right)?;
            left = self.beside(&right, left)?;
            return Ok(self.on_ticks(left, op, right));
        }
        if left_type.pg == PgType::BPCHAR || right_type.pg == PgType::BPCHAR {
            // Trailing spaces of a character(n) are ignored.
            let text = |expr, of: &Typed| match expr {
                Expr::Literal(ScalarValue::Utf8(Some(text)), metadata) if of.is_unknown() => {
                    Expr::Literal(ScalarValue::from(text.trim_end_matches(' ')), metadata)
                }
                expr if of.pg == PgType::BPCHAR => call(text_function(), vec![expr]),
                expr => expr,
            };
            return Ok(binary(text(left, &left_type), op, text(right, &right_type)));
        }
        let as_is = |of: &Typed| of.is_unknown() || matches!(category(of.pg), 'S' | 'U');
        if left_type.is_unknown() || right_type.is_unknown() {
            if as_is(&left_type) && as_is(&right_type) {
                return Ok(binary(left, op, right));
            }
            if is_oid_name(&left_type) || is_oid_name(&right_type) {
                return Ok(binary(left, op, right));
            }
            if left_type.is_unknown() {
                left = self.converted(left, &left_type, &right_type)?;
            } else {
                right = self.converted(right, &right_type, &left_type)?;
            }
            return match (self.typed(&left), self.typed(&right)) {
                (Some(a), Some(b)) if !a.is_unknown() && !b.is_unknown() => self.comparison((left, a), op, (right, b)),
                _ => Ok(binary(left, op, right)),
            };
        }
        let length = |of: &Typed| matches!(of.arrow, DataType::Interval(_) | DataType::Duration(_));
        if length(&left_type) && length(&right_type) {
            let of = |expr| call(lengths::length(), vec![expr]);
            return Ok(binary(of(left), op, of(right)));
        }
        match (category(left_type.pg), category(right_type.pg)) {
            ('N', 'N') => {
                let [left, right] = self.as_numbers([(left, left_type), (right, right_type)])?;
                Ok(binary(left, op, right))
            }
            ('D', 'D') if left_type.pg != right_type.pg => match common("", &[left_type.clone(), right_type.clone()]) {
                Ok(to) => {
                    let (left, right) =
                        (self.converted(left, &left_type, &to)?, self.converted(right, &right_type, &to)?);
                    Ok(binary(left, op, right))
                }
                Err(_) => Err(no_operator(&left_type, &op.to_string(), &right_type)),
            },
            // DataFusion compares ticks with timestamps, and the types that PostgreSQL does not have.
            ('D', 'N') | ('N', 'D') | ('U', _) | (_, 'U') => Ok(binary(left, op, right)),
            (a, b) if a == b => Ok(binary(left, op, right)),
            _ => Err(no_operator(&left_type, symbol(op), &right_type)),
        }
    }

    /// Converts two numbers to one type: double if either is a float, and otherwise a numeric that holds both. Two
    /// integers are left unchanged.
    fn as_numbers(&self, sides: [(Expr, Typed); 2]) -> Result<[Expr; 2]> {
        let decimal = sides.iter().any(|(_, of)| of.pg == PgType::NUMERIC && !of.arrow.is_integer());
        let float = sides.iter().any(|(_, of)| of.arrow.is_floating());
        let same = sides[0].1.arrow == sides[1].1.arrow;
        if same || !(decimal || float) {
            return Ok(sides.map(|(expr, _)| expr));
        }
        let to = if float {
            Typed::of_arrow(DataType::Float64)
        } else {
            let types = [sides[0].1.clone(), sides[1].1.clone()];
            common("", &types).map_err(|(error, _)| to_datafusion(error))?
        };
        let [(left, left_type), (right, right_type)] = sides;
        Ok([self.converted(left, &left_type, &to)?, self.converted(right, &right_type, &to)?])
    }

    /// Returns whether applying `op` would cast one of two numeric operands, given their current types.
    pub(super) fn casts_numbers(&self, left: &Expr, op: Operator, right: &Expr) -> bool {
        let (Some(left), Some(right)) = (self.typed(left), self.typed(right)) else { return false };
        if !left.arrow.is_numeric() || !right.arrow.is_numeric() || is_oid_name(&left) || is_oid_name(&right) {
            return false;
        }
        let sides = [&left.arrow, &right.arrow];
        let differ = left.arrow != right.arrow;
        let decimal = sides.iter().any(|of| of.is_decimal());
        sides.iter().any(|of| of.is_unsigned_integer())
            || differ && sides.iter().any(|of| of.is_floating())
            || differ && decimal && is_comparison(op)
            || op == Operator::Divide && self.context.double_division
    }

    /// Converts each bound in `__query_start(time, n, bound, …)` or `__query_end` as if it were compared with `time`.
    pub(super) fn bounds_beside(&self, call: ScalarFunction) -> Result<Expr> {
        let ScalarFunction { func, args } = call;
        let Some(time) = args.first().cloned() else { return Ok(Expr::ScalarFunction(ScalarFunction { func, args })) };
        let bound = |(at, arg): (usize, Expr)| if at > 0 && at % 2 == 0 { self.beside(&time, arg) } else { Ok(arg) };
        let args = args.into_iter().enumerate().map(bound).collect::<Result<_>>()?;
        Ok(Expr::ScalarFunction(ScalarFunction { func, args }))
    }

    fn concatenation(&self, left: (Expr, Typed), right: (Expr, Typed)) -> Result<Expr> {
        let text = |of: &Typed| of.is_unknown() || category(of.pg) == 'S' || of.arrow.is_string();
        let other = |of: &Typed| matches!(category(of.pg), 'N' | 'B' | 'D' | 'T') && !of.arrow.is_string();
        if other(&left.1) && other(&right.1) {
            return Err(no_operator(&left.1, "||", &right.1));
        }
        let shown = |(expr, of): (Expr, Typed)| {
            if other(&of) || of.pg == PgType::BPCHAR { call(text_function(), vec![expr]) } else { expr }
        };
        if !text(&left.1) && !other(&left.1) || !text(&right.1) && !other(&right.1) {
            return Ok(binary(left.0, Operator::StringConcat, right.0));
        }
        let (left, right) = (shown(left), shown(right));
        if [&left, &right].into_iter().all(|side| self.type_of(side) == Some(DataType::Utf8)) {
            return Ok(call(&TEXTCAT, vec![left, right]));
        }
        Ok(binary(left, Operator::StringConcat, right))
    }

    fn arithmetic(&self, left: (Expr, Typed), op: Operator, right: (Expr, Typed)) -> Result<Expr> {
        let (left, left_type) = left;
        let (right, right_type) = right;
        match (left_type.is_unknown(), right_type.is_unknown()) {
            (true, true) => self.both_unknown(left, op, right),
            (true, false) => {
                let to = beside_in_arithmetic(&right_type, op, true)?;
                let left = self.converted(left, &left_type, &to)?;
                self.arithmetic((left, to), op, (right, right_type))
            }
            (false, true) => {
                let to = beside_in_arithmetic(&left_type, op, false)?;
                let right = self.converted(right, &right_type, &to)?;
                self.arithmetic((left, left_type), op, (right, to))
            }
            _ => self.typed_arithmetic((left, left_type), op, (right, right_type)),
        }
    }

    /// Resolves arithmetic on two operands of unknown type. `NULL + NULL` is NULL, and `$1 + $2` adds integers. Two
    /// quoted literals are ambiguous.
    fn both_unknown(&self, left: Expr, op: Operator, right: Expr) -> Result<Expr> {
        let literal = |expr: &Expr| matches!(expr, Expr::Literal(value, _) if !value.is_null());
        if literal(&left) && literal(&right) {
            let error = error!(AmbiguousFunction, "operator is not unique: unknown {op} unknown");
            return Err(to_datafusion(
                error.with_hint(
                    "Could not choose a best candidate operator. You might need to add explicit type casts.",
                ),
            ));
        }
        let integer = Typed::of_arrow(DataType::Int64);
        let unknown = Typed::unknown();
        let (left, right) = (self.converted(left, &unknown, &integer)?, self.converted(right, &unknown, &integer)?);
        Ok(binary(left, op, right))
    }

    fn typed_arithmetic(&self, left: (Expr, Typed), op: Operator, right: (Expr, Typed)) -> Result<Expr> {
        let (left, left_type) = (self.signed(left.0, &left.1), left.1);
        let (right, right_type) = (self.signed(right.0, &right.1), right.1);
        let (Some(left_arrow), Some(right_arrow)) = (self.type_of(&left), self.type_of(&right)) else {
            return Ok(binary(left, op, right));
        };
        if category(left_type.pg) == 'N' && category(right_type.pg) == 'N' {
            return self.numbers((left, left_arrow), op, (right, right_arrow));
        }
        if let (DataType::Timestamp(unit, _), Some(n)) = (&left_arrow, whole_number(&right))
            && matches!(op, Operator::Plus | Operator::Minus)
        {
            return Ok(self.ticks(left, op, n, *unit));
        }
        if let Some(function) = moments::operator(&left_arrow, op, &right_arrow) {
            return Ok(call(function, vec![narrow(left), narrow(right)]));
        }
        let moment = |of: &DataType| matches!(of, DataType::Timestamp(..) | DataType::Date32);
        if op == Operator::Minus && moment(&left_arrow) && moment(&right_arrow) {
            let to = common("", &[left_type.clone(), right_type.clone()]).map_err(|(error, _)| to_datafusion(error))?;
            let (left, right) = (self.converted(left, &left_type, &to)?, self.converted(right, &right_type, &to)?);
            if self.context.tdengine_functions
                && let DataType::Timestamp(_, zone) = &to.arrow
            {
                // Literals have no precision of their own, so use that of the database.
                let same = left_arrow == right_arrow && left.any_column_refs() && right.any_column_refs();
                let time =
                    if same { left_arrow } else { DataType::Timestamp(self.context.precision().unit(), zone.clone()) };
                let ticks = |expr| cast_to(cast_to(expr, time.clone()), DataType::Int64);
                return Ok(binary(ticks(left), op, ticks(right)));
            }
            return Ok(call(difference(), vec![left, right]));
        }
        let known = |of: &Typed| !matches!(category(of.pg), 'U' | 'A');
        let ticks = matches!(left_arrow, DataType::Timestamp(..))
            && right_arrow.is_integer()
            && matches!(op, Operator::Plus | Operator::Minus);
        if known(&left_type) && known(&right_type) && !ticks {
            return Err(no_operator(&left_type, symbol(op), &right_type));
        }
        Ok(binary(left, op, right))
    }

    /// Casts an unsigned integer to the signed type that represents it in PostgreSQL, so that arithmetic on it is
    /// signed.
    pub(super) fn signed(&self, expr: Expr, of: &Typed) -> Expr {
        match of.arrow {
            DataType::UInt8 => cast_to(expr, DataType::Int16),
            DataType::UInt16 => cast_to(expr, DataType::Int32),
            DataType::UInt32 => cast_to(expr, DataType::Int64),
            DataType::UInt64 => cast_to(expr, DataType::Decimal128(20, 0)),
            _ => expr,
        }
    }

    fn numbers(&self, left: (Expr, DataType), op: Operator, right: (Expr, DataType)) -> Result<Expr> {
        let (mut left, left_arrow) = left;
        let (mut right, right_arrow) = right;
        if left_arrow.is_floating() || right_arrow.is_floating() {
            if left_arrow != right_arrow {
                let double = Typed::of_arrow(DataType::Float64);
                left = self.converted(left, &Typed::of_arrow(left_arrow.clone()), &double)?;
                right = self.converted(right, &Typed::of_arrow(right_arrow.clone()), &double)?;
            }
            let types = [&self.type_of(&left).unwrap_or(left_arrow), &self.type_of(&right).unwrap_or(right_arrow)];
            return Ok(operated(left, op, right, types));
        }
        if (left_arrow.is_decimal() || right_arrow.is_decimal())
            && !(op == Operator::Divide && self.context.double_division)
        {
            return self.numerics(left, op, right);
        }
        if op == Operator::Divide && self.context.double_division {
            let double = Typed::of_arrow(DataType::Float64);
            let left = self.converted(left, &Typed::of_arrow(left_arrow), &double)?;
            let right = self.converted(right, &Typed::of_arrow(right_arrow), &double)?;
            return Ok(operated(left, op, right, [&DataType::Float64, &DataType::Float64]));
        }
        Ok(operated(narrow(left), op, narrow(right), [&left_arrow, &right_arrow]))
    }

    /// Builds arithmetic on exact numbers, of which at least one is a decimal.
    fn numerics(&self, left: Expr, op: Operator, right: Expr) -> Result<Expr> {
        if op == Operator::Divide
            && let (Expr::Literal(a, _), Expr::Literal(b, _)) = (&left, &right)
            && let Some(quotient) = numeric::literal_quotient(a, b)?
        {
            return Ok(Expr::Literal(quotient, None));
        }
        let function = numeric::operator(op)
            .ok_or_else(|| plan_datafusion_err!("operator {op} is not supported for type numeric"))?;
        Ok(call(function, vec![exact(left), exact(right)]))
    }

    /// Builds an expression such as `ts + 1000`, in which the number counts ticks of the timestamp's precision.
    fn ticks(&self, left: Expr, op: Operator, n: i64, unit: TimeUnit) -> Expr {
        let nanos = i64::try_from(i128::from(n) * i128::from(unit_nanos(unit))).unwrap_or(i64::MAX);
        let length = Expr::Literal(ScalarValue::new_interval_mdn(0, 0, nanos), None);
        let interval = DataType::Interval(datafusion::arrow::datatypes::IntervalUnit::MonthDayNano);
        let zoned = DataType::Timestamp(unit, Some(Arc::from("UTC")));
        match moments::operator(&zoned, op, &interval) {
            Some(function) => call(function, vec![left, length]),
            None => binary(left, op, length),
        }
    }

    /// Builds the negation of `inner` with PostgreSQL's semantics.
    pub(super) fn negative(&self, inner: Expr) -> Result<Expr> {
        let Some(of) = self.typed(&inner) else { return Ok(Expr::Negative(Box::new(inner))) };
        if matches!(of.arrow, DataType::Interval(_) | DataType::Duration(_)) {
            return Ok(call(moments::negation(), vec![inner]));
        }
        if of.is_unknown() {
            let double = Typed::of_arrow(DataType::Float64);
            return Ok(Expr::Negative(Box::new(self.converted(inner, &of, &double)?)));
        }
        if of.arrow == DataType::Int8 {
            // The negation of the smallest tinyint needs a smallint.
            return Ok(Expr::Negative(Box::new(cast_to(inner, DataType::Int16))));
        }
        let number = matches!(&inner, Expr::Literal(ScalarValue::Float64(Some(of)), _) if !of.is_nan());
        if of.arrow.is_floating() && !number {
            return Ok(call(negated(), vec![inner]));
        }
        Ok(Expr::Negative(Box::new(self.signed(inner, &of))))
    }

    /// Coerces BETWEEN. It stays a single predicate if the bounds convert to the operand's type, and becomes two
    /// comparisons otherwise.
    pub(super) fn between(&self, between: Between) -> Result<Expr> {
        let Between { expr, negated, low, high } = between;
        let types = [self.typed(&expr), self.typed(&low), self.typed(&high)];
        let [Some(expr_type), Some(low_type), Some(high_type)] = types else {
            return Ok(Expr::Between(Between::new(expr, negated, low, high)));
        };
        let zoned = matches!(expr_type.arrow, DataType::Timestamp(_, Some(_)));
        if zoned {
            let (low, high) = (self.beside(&expr, *low)?, self.beside(&expr, *high)?);
            if times::is_finer(&low, &expr_type.arrow) || times::is_finer(&high, &expr_type.arrow) {
                let at_least = self.on_ticks((*expr).clone(), Operator::GtEq, low);
                let both = binary(at_least, Operator::And, self.on_ticks(*expr, Operator::LtEq, high));
                return Ok(if negated { Expr::Not(Box::new(both)) } else { both });
            }
            return Ok(Expr::Between(Between::new(expr, negated, Box::new(low), Box::new(high))));
        }
        // With the same type on all sides, keep a single predicate, which a scan can use. A real that is compared with
        // another kind of number does not qualify, because it is compared as a double.
        let real = |of: &Typed| of.is_unknown() || of.arrow == DataType::Float32;
        let widened = expr_type.arrow == DataType::Float32 && !(real(&low_type) && real(&high_type));
        let all = [expr_type.clone(), low_type.clone(), high_type.clone()];
        let plain =
            !matches!(expr_type.arrow, DataType::Interval(_) | DataType::Duration(_)) && !expr_type.is_unknown();
        if plain
            && !is_oid_name(&expr_type)
            && !expr_type.arrow.is_integer()
            && !widened
            && let Ok(to) = common("", &all)
            && to.arrow == expr_type.arrow
        {
            let (low, high) = (self.converted(*low, &low_type, &to)?, self.converted(*high, &high_type, &to)?);
            return Ok(Expr::Between(Between::new(expr, negated, Box::new(low), Box::new(high))));
        }
        let whole = |of: &Typed| of.arrow.is_integer() || of.arrow.is_null() && of.pg != PgType::UNKNOWN;
        if whole(&expr_type) && whole(&low_type) && whole(&high_type) {
            return Ok(Expr::Between(Between::new(expr, negated, low, high)));
        }
        let at_least = self.operate((*expr).clone(), Operator::GtEq, *low)?;
        let at_most = self.operate(*expr, Operator::LtEq, *high)?;
        let both = binary(at_least, Operator::And, at_most);
        Ok(if negated { Expr::Not(Box::new(both)) } else { both })
    }

    /// Converts the operand and the subquery's column in `x IN (SELECT …)` to their common type.
    pub(super) fn in_subquery(&self, of: InSubquery) -> Result<Expr> {
        let InSubquery { expr, mut subquery, negated } = of;
        let field = subquery.subquery.schema().fields().first().cloned();
        if let (Some(expr_type), Some(field)) = (self.typed(&expr), field) {
            let given = Typed::of(&field);
            let types = [expr_type.clone(), given.clone()];
            let differ = expr_type.arrow != given.arrow && !(expr_type.arrow.is_integer() && given.arrow.is_integer());
            let known = types.iter().all(|of| category(of.pg) != 'U' && !is_oid_name(of)) && !given.is_unknown();
            if differ && known {
                let Ok(to) = common("", &types) else { return Err(no_operator(&expr_type, "=", &given)) };
                let plan = super::sets::projected(
                    Arc::unwrap_or_clone(subquery.subquery),
                    std::slice::from_ref(&to),
                    self.context,
                )?;
                subquery.subquery = Arc::new(plan);
                let expr = Box::new(self.converted(*expr, &expr_type, &to)?);
                return Ok(Expr::InSubquery(InSubquery { expr, subquery, negated }));
            }
        }
        Ok(Expr::InSubquery(InSubquery { expr, subquery, negated }))
    }

    /// Checks the operand types of `expr LIKE pattern`. PostgreSQL defines it only for text.
    pub(super) fn like(&self, like: Like) -> Result<Like> {
        let (Some(of), Some(pattern)) = (self.typed(&like.expr), self.typed(&like.pattern)) else { return Ok(like) };
        let other = |of: &Typed| !of.is_unknown() && matches!(category(of.pg), 'N' | 'B' | 'D' | 'T');
        if other(&of) || other(&pattern) {
            let op = match (like.case_insensitive, like.negated) {
                (false, false) => "~~",
                (false, true) => "!~~",
                (true, false) => "~~*",
                (true, true) => "!~~*",
            };
            return Err(no_operator(&of, op, &pattern));
        }
        Ok(like)
    }

    /// Converts `expr` to a boolean condition. If that fails, the error refers to the enclosing syntax as `construct`.
    pub(super) fn truth(&self, expr: Expr, construct: &str) -> Result<Expr> {
        if self.context.tdengine_functions
            && let Some(condition) = self.to_condition(&expr)
        {
            return condition;
        }
        let Some(of) = self.typed(&expr) else { return Ok(expr) };
        let boolean = Typed::of_arrow(DataType::Boolean);
        if of.is_unknown() {
            return self.converted(expr, &of, &boolean);
        }
        if of.pg == PgType::BOOL {
            return Ok(expr);
        }

        let error = error!(DatatypeMismatch, "argument of {construct} must be type boolean, not type {}", of.name());
        Err(to_datafusion(error))
    }
}

/// Converts an integer literal to a decimal with only as many digits as it has, for arithmetic with numerics.
fn exact(expr: Expr) -> Expr {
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
fn symbol(op: Operator) -> &'static str {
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
pub(super) fn is_oid_name(of: &Typed) -> bool {
    matches!(of.pg, PgType::REGCLASS | PgType::REGTYPE | PgType::REGPROC | PgType::REGNAMESPACE)
}

/// Returns the type that an unknown literal takes in arithmetic with an operand of type `known`. `before` is true if
/// the literal is the left operand.
fn beside_in_arithmetic(known: &Typed, op: Operator, before: bool) -> Result<Typed> {
    let interval = || Typed::of_arrow(PgType::INTERVAL.arrow());
    let double = || Typed::of_arrow(DataType::Float64);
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
        (of, _) if category(of) == 'S' => {
            let unknown = Typed::unknown();
            let (left, right) = if before { (&unknown, known) } else { (known, &unknown) };
            return Err(no_operator(left, symbol(op), right));
        }
        _ => known.clone(),
    })
}
