//! Converts several expressions to a common type: in CASE, COALESCE, GREATEST, LEAST, NULLIF and arrays, and in
//! functions whose result has the type of their arguments.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use arrow::datatypes::DataType;
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::error::DataFusionError;
use datafusion::functions_nested::expr_fn::array_compact;
use datafusion::logical_expr::expr::{NullTreatment, ScalarFunction, WindowFunction};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Case, Expr, Operator, ScalarUDF};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use model::{Error, Precision, error};

use super::distant_times::{
    drop_nanos_beside_distant, find_widened, fit_constant, has_nanos, holds_nanos, is_distant, is_in_nanos,
    may_exceed_nanos, needs_micros, parse_with_nanos,
};
use super::mistakes::accept_whole_numeric;
use super::operators::{call, undefined_operator};
use super::records::rename_fields;
use super::{Coercer, as_integer_literal, cast_to, narrow_literal};
use crate::compat::signatures::{Parameter, Signature};
use crate::plan::types::{ExprType, category, common_type};
use crate::tree::Tree;
use sql_context::error::{located_error, to_datafusion};
use sql_functions::pg::time::nanos::FLOOR_TO_MICROS;
use sql_functions::pg::{float_nullif, octet_length, varying_lag_lead};
use sql_functions::strict::make_strict;
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::{DisplayScale, NumericShape};

/// The functions that accept arguments of the SQL type `numeric` as they are. For most other functions, such arguments
/// are cast to double.
const NUMERIC_FUNCTIONS: &[&str] = &[
    "sum",
    "avg",
    "stddev",
    "stddev_pop",
    "var",
    "var_pop",
    "min",
    "max",
    "count",
    "array_agg",
    "first_value",
    "last_value",
    "nth_value",
    "lag",
    "lead",
    "first",
    "last",
    "__first_row",
    "last_row",
    "spread",
    "round",
    "trunc",
    "ceil",
    "ceiling",
    "floor",
    "abs",
    "sign",
    "signum",
    "div",
    "mod",
    "gcd",
    "lcm",
    "to_char",
    "pg_text",
    "pg_varchar",
    "pg_numeric",
    "pg_typeof",
    "scale",
    "min_scale",
    "trim_scale",
    "width_bucket",
    "format",
    "concat",
    "concat_ws",
    "quote_literal",
    "quote_nullable",
    "grouping",
    "pg_any",
    "make_array",
    "named_struct",
    "struct",
];

fn accepts_numerics(name: &str) -> bool {
    static NAMES: OnceLock<HashSet<&str>> = OnceLock::new();
    NAMES.get_or_init(|| NUMERIC_FUNCTIONS.iter().copied().collect()).contains(name)
        || name.starts_with("__")
        || name.starts_with("pg_")
        || name.starts_with("json")
        || name.starts_with("to_json")
}

/// Chooses a common `numeric` type for `exprs` that has the scale of the columns among them. Columns take priority over
/// literals because they supply most result values. Returns `None` if the columns have no common fixed scale, or if a
/// literal needs more decimal places.
fn scale_of_columns(exprs: &[Expr], types: &[ExprType], to: &ExprType) -> Option<DataType> {
    if to.pg != PgType::NUMERIC {
        return None;
    }
    let literal = |expr: &Expr| matches!(expr, Expr::Literal(..));
    let columns = exprs.iter().zip(types).filter(|(expr, expr_type)| expr_type.arrow.is_decimal() && !literal(expr));
    let mut shapes = columns.filter_map(|(_, expr_type)| NumericShape::from_arrow(&expr_type.arrow));
    let first = shapes.next().filter(|shape| shape.display == DisplayScale::Fixed)?;
    if !shapes.all(|shape| shape.display == DisplayScale::Fixed && shape.scale == first.scale) {
        return None;
    }
    let all_shapes = || types.iter().filter_map(|expr_type| NumericShape::from_arrow(&expr_type.arrow));
    if all_shapes().any(|shape| shape.scale > first.scale) {
        return None;
    }
    let whole = all_shapes().map(|shape| shape.int_digits).max()?;
    Some(NumericShape::fixed(whole, first.scale).arrow())
}

impl Coercer<'_> {
    /// Fails with 42883 if a text function is called with an argument of another type.
    fn check_text_arguments(&self, name: &str, args: &[Expr]) -> Result<()> {
        let signature = Signature::find(name, args.len());
        let Some((Parameter::Text, first)) = signature.and_then(|signature| signature.bind(args).next()) else {
            return Ok(());
        };
        let Some(first_type) = self.expr_type(first).filter(|first_type| !first_type.is_unknown()) else {
            return Ok(());
        };
        if !matches!(category(first_type.pg), 'N' | 'B' | 'D' | 'T') {
            return Ok(());
        }
        let types =
            args.iter().map(|arg| self.expr_type(arg).map_or_else(|| "unknown".to_owned(), |arg_type| arg_type.name()));
        let types: Vec<String> = types.collect();
        let error = error!(UndefinedFunction, "function {name}({}) does not exist", types.join(", "));
        Err(to_datafusion(error.with_hint(
            "No function matches the given name and argument types. You might need to add explicit type casts.",
        )))
    }

    /// Parses the untyped arguments of a time function as timestamps in the session's time zone, as for the operands of
    /// an operator.
    fn coerce_time_arguments(&self, name: &str, mut args: Vec<Expr>) -> Result<Vec<Expr>> {
        let first = match name {
            "date_bin" => 1,
            "to_unixtimestamp" => 0,
            _ => return Ok(args),
        };
        let types: Vec<Option<ExprType>> = args.iter().skip(first).take(2).map(|arg| self.expr_type(arg)).collect();
        let times = types.iter().flatten().find(|arg_type| matches!(arg_type.arrow, DataType::Timestamp(..))).cloned();
        let times = times.unwrap_or_else(|| ExprType::from_arrow(PgType::TIMESTAMPTZ.arrow()));
        for (arg, arg_type) in args.iter_mut().skip(first).zip(types) {
            if let Some(arg_type) = arg_type.filter(ExprType::is_unknown) {
                *arg = self.convert(std::mem::take(arg), &arg_type, &times)?;
            }
        }
        Ok(args)
    }

    /// Parses a literal first argument as a bytea, rather than using the bytes of its text.
    fn coerce_bytea_argument(&self, mut args: Vec<Expr>) -> Result<Vec<Expr>> {
        if let Some(first @ Expr::Literal(..)) = args.first_mut()
            && let Some(arg_type) = self.expr_type(first).filter(ExprType::is_unknown)
        {
            *first = self.convert(std::mem::take(first), &arg_type, &ExprType::from_arrow(PgType::BYTEA.arrow()))?;
        }
        Ok(args)
    }

    /// Converts expressions to their common type. Their order matters for choosing that type.
    ///
    /// # Errors
    ///
    /// Fails as [`common_type`] does, and with 22P02 for a literal that is not a valid value of the type.
    pub(super) fn unify_exprs(&self, construct: &str, exprs: Vec<Expr>) -> Result<Vec<Expr>> {
        let mut exprs: Vec<Expr> = exprs.into_iter().map(narrow_literal).collect();
        let Some(mut types) = exprs.iter().map(|expr| self.expr_type(expr)).collect::<Option<Vec<_>>>() else {
            return Ok(exprs);
        };
        let fault = |(error, at): (Error, usize)| located_error(error, construct, at, 0);
        let mut to = common_type(construct, &types).map_err(fault)?;

        // A literal can add nanoseconds to a timestamp type, and a distant time takes them away.
        if holds_nanos(&to.arrow) || to.arrow.is_temporal() && self.context.precision() == Precision::Nano {
            exprs = exprs.into_iter().map(|expr| parse_with_nanos(self, expr, &to)).collect::<Result<_>>()?;
            drop_nanos_beside_distant(self, &mut exprs);
            let converted_types: Option<_> = exprs.iter().map(|expr| self.expr_type(expr)).collect();
            types = converted_types.ok_or_else(|| internal_datafusion_err!("a converted time has no type"))?;
            to = common_type(construct, &types).map_err(fault)?;
        }

        if matches!(to.arrow, DataType::Duration(_)) && types.iter().any(ExprType::is_unknown) {
            // A literal may have days and months, which a difference of times lacks.
            to.arrow = PgType::INTERVAL.arrow();
        }
        if !has_nanos(&to.arrow) {
            exprs.iter().for_each(|expr| fit_constant(&mut to, expr, self.context));
        }
        if [to.pg.oid, to.pg.element].contains(&PgType::NUMERIC.oid) && types.iter().any(ExprType::is_unknown) {
            // Each literal has its own scale, which the common type must be able to hold.
            for (expr, expr_type) in exprs.iter_mut().zip(&mut types).filter(|(_, expr_type)| expr_type.is_unknown()) {
                *expr = self.convert(std::mem::take(expr), expr_type, &to)?;
                *expr_type = self.expr_type(expr).unwrap_or_else(ExprType::unknown);
            }
            to = common_type(construct, &types).map_err(fault)?;
        }
        if let Some(arrow) = scale_of_columns(&exprs, &types, &to) {
            to.arrow = arrow;
        }
        exprs.into_iter().zip(&types).map(|(expr, expr_type)| self.convert(expr, expr_type, &to)).collect()
    }

    /// Converts the join keys of USING and NATURAL as `=` would, if a pair has a numeric, a time or a CHAR(n).
    pub(super) fn unify_join_keys(&self, keys: &mut [(Expr, Expr)]) -> Result<()> {
        for (left, right) in keys {
            if let Some(model) = self.arrow_type(left) {
                *right = rename_fields(self, std::mem::take(right), &model)?;
            }
            if self.expr_type(left) != self.expr_type(right)
                && let Expr::BinaryExpr(equal) = self.ignore_padding(left.clone().eq(right.clone()))?
            {
                (*left, *right) = (*equal.left, *equal.right);
            }
            let types = self.expr_type(left).zip(self.expr_type(right));
            let needs_conversion = types.is_some_and(|(left, right)| {
                let is_mixed_time = left.pg != right.pg && left.arrow.is_temporal();
                is_mixed_time || [left, right].iter().any(|key| key.arrow.is_decimal() || key.pg == PgType::TIME)
            });
            if needs_conversion
                && let Expr::BinaryExpr(equal) = self.coerce_binary(left.clone(), Operator::Eq, right.clone())?
            {
                (*left, *right) = (*equal.left, *equal.right);
            }
        }
        Ok(())
    }

    /// Converts the value and the default of `lag` or `lead` to a common type, and selects the implementation that
    /// supports its arguments.
    pub(super) fn unify_lag_lead(&self, shift: &mut WindowFunction) -> Result<()> {
        if let [value, _, default] = shift.params.args.as_mut_slice() {
            let both = self.unify_exprs("", vec![value.clone(), default.clone()])?;
            for (place, arg) in [value, default].into_iter().zip(both) {
                *place = arg;
            }
        }
        let [_, offset, ..] = shift.params.args.as_slice() else { return Ok(()) };
        let is_null = offset.as_literal().is_some_and(|offset| offset.is_null());
        if !is_null && !shift.params.args[1..].iter().any(|arg| super::lists::varies_by_row(arg) || arg.is_volatile()) {
            return Ok(());
        }
        let name = shift.fun.name();
        if let Some(offset) =
            self.expr_type(offset).filter(|offset_type| !offset_type.is_unknown() && !offset_type.arrow.is_integer())
        {
            return Err(to_datafusion(error!(
                UndefinedFunction,
                "offset of {name} must be an integer, not {}",
                offset.name()
            )));
        }
        if shift.params.null_treatment == Some(NullTreatment::IgnoreNulls) {
            let error =
                error!(FeatureNotSupported, "{name} with IGNORE NULLS supports only a constant offset and default");
            return Err(to_datafusion(error));
        }
        shift.fun = varying_lag_lead(name == "lag").into();
        Ok(())
    }

    /// Coerces the conditions of a CASE, and converts its results to their common type.
    pub(super) fn coerce_case(&self, case: Case) -> Result<Expr> {
        let Case { expr, when_then_expr, else_expr } = case;
        let (mut whens, thens): (Vec<Expr>, Vec<Expr>) = when_then_expr.into_iter().map(|(w, t)| (*w, *t)).unzip();
        let mut operand = expr.map(|expr| *expr);
        match operand.take() {
            // These have no common type, but can be compared.
            Some(subject) if is_in_nanos(self, &subject) && whens.iter().any(|when| is_distant(when, self.context)) => {
                let compare = |when| self.coerce_binary(subject.clone(), Operator::Eq, when);
                whens = whens.into_iter().map(compare).collect::<Result<_>>()?;
            }
            Some(subject) => {
                let operands = std::iter::once(subject.clone()).chain(whens.iter().cloned()).collect();
                match self.unify_exprs("CASE", operands) {
                    Ok(mut unified) => {
                        operand = Some(unified.remove(0));
                        whens = unified;
                    }
                    Err(fault) => return Err(self.find_comparison_error(&subject, &whens).unwrap_or(fault)),
                }
            }
            None => {
                whens =
                    whens.into_iter().map(|when| self.coerce_to_boolean(when, "CASE/WHEN")).collect::<Result<_>>()?;
            }
        }

        // The ELSE result comes first in choosing the common type.
        let otherwise = else_expr.map(|expr| *expr);
        let has_else = otherwise.is_some();
        let mut results: Vec<Expr> = otherwise.into_iter().collect();
        results.extend(thens);
        let mut results = self.unify_exprs("CASE", results)?.into_iter();
        let else_expr = if has_else { results.next().map(Box::new) } else { None };
        let when_then_expr = whens.into_iter().zip(results).map(|(w, t)| (Box::new(w), Box::new(t))).collect();
        Ok(Expr::Case(Case { expr: operand.map(Box::new), when_then_expr, else_expr }))
    }

    fn find_comparison_error(&self, operand: &Expr, whens: &[Expr]) -> Option<DataFusionError> {
        let operand_type = self.expr_type(operand)?;
        let types = whens.iter().filter_map(|when| self.expr_type(when));
        let wrong = types.into_iter().find(|when| common_type("", &[operand_type.clone(), when.clone()]).is_err())?;
        Some(undefined_operator(&operand_type, "=", &wrong))
    }

    /// Coerces the arguments of a function call. They are converted to a common type if the function needs that, and to
    /// doubles if it does not accept numerics.
    pub(super) fn coerce_arguments(&self, call: ScalarFunction) -> Result<Expr> {
        let ScalarFunction { func, mut args } = call;
        match (func.name(), args.as_mut_slice()) {
            ("pg_series", times) => drop_nanos_beside_distant(self, times),
            // A time is in the same bucket as its microsecond.
            ("date_bin" | "time_bucket", [_, times @ ..]) if needs_micros(self, times) => {
                for time in times.iter_mut().filter(|time| is_in_nanos(self, time)) {
                    *time = find_widened(time, self.schema)
                        .cloned()
                        .unwrap_or_else(|| FLOOR_TO_MICROS.call(vec![time.clone()]));
                }
            }
            // As in PostgreSQL, a cast with a precision gives microseconds.
            ("pg_precision", [time, digits]) if is_in_nanos(self, time) && as_integer_literal(digits) <= Some(6) => {
                *time = super::casts::cast_to_micros(self, std::mem::take(time));
            }
            _ => {}
        }
        let rebuild = |args| Ok(Expr::ScalarFunction(ScalarFunction { func: func.clone(), args }));

        // The first three functions need one type for all their arguments. `construct` names them in errors.
        let construct = match func.name() {
            "coalesce" => "COALESCE",
            "greatest" => "GREATEST",
            "least" => "LEAST",
            "make_array" => {
                return rebuild(self.unify_exprs("ARRAY", args.into_iter().map(super::sets::remove_marker).collect())?);
            }
            "round" | "trunc" if let [value, digits] = args.as_slice() => {
                return rebuild(vec![value.clone(), self.settle_digits(digits.clone())]);
            }
            "pg_array_remove" | "array_replace_all" => return super::keys::coerce_replacement(self, &func, args),
            "array_position" | "array_positions" if args.len() >= 2 => {
                let start = args.split_off(2).into_iter().map(narrow_literal);
                return rebuild(self.unify_elements(args)?.into_iter().chain(start).collect());
            }
            "array_append" | "array_prepend" | "array_concat" => {
                return rebuild(self.unify_elements(args)?);
            }
            "array_to_string" => return rebuild(super::arrays::print_elements(self, args)),
            "array_remove_all" => {
                return rebuild(args.into_iter().map(narrow_literal).collect());
            }
            // A NULL element matches nothing.
            "array_has_any" | "array_has_all"
                if args.len() == 2 && matches!(self.arrow_type(&args[0]), Some(DataType::List(_))) =>
            {
                return Ok(make_strict(func).call(vec![array_compact(args[0].clone()), args[1].clone()]));
            }
            "length" | "character_length" if args.len() == 1 && self.arrow_type(&args[0]) == Some(DataType::Binary) => {
                return Ok(octet_length().call(args));
            }
            "nullif" => return self.coerce_nullif(&func, args),
            "age"
                if args.len() == 2
                    && args.iter().any(|time| matches!(self.arrow_type(time), Some(DataType::Timestamp(_, None)))) =>
            {
                ""
            }
            "pg_bytea_substring" if args.first().and_then(|value| self.arrow_type(value)) != Some(DataType::Binary) => {
                return self.coerce_arguments(ScalarFunction::new_udf(datafusion::functions::unicode::substr(), args));
            }
            "encode" | "get_byte" | "get_bit" | "convert_from" => return rebuild(self.coerce_bytea_argument(args)?),
            "to_hex" if let [number] = args.as_slice() => {
                return rebuild(vec![accept_whole_numeric(self, narrow_literal(number.clone()))?]);
            }
            "pg_series" => return rebuild(args.into_iter().map(narrow_literal).collect()),
            name => {
                self.check_text_arguments(name, &args)?;
                let args = coerce_integer_arguments(self, name, self.coerce_time_arguments(name, args)?)?;
                return rebuild(self.decimals_to_doubles(name, args));
            }
        };
        rebuild(self.unify_exprs(construct, args)?)
    }

    /// Decides now whether the second argument of `round` is a constant, because the result type depends on that.
    /// Digits that are given as a double never count as one, even if the optimizer finds their value.
    fn settle_digits(&self, digits: Expr) -> Expr {
        let has_parameter = digits.exists(|part| Ok(matches!(part, Expr::Placeholder(_)))).unwrap_or(true);
        if digits.as_literal().is_some()
            || has_parameter
            || !self.arrow_type(&digits).is_some_and(|data_type| data_type.is_integer())
        {
            return digits;
        }
        let folded = ExprSimplifier::new(SimplifyContext::default()).simplify(digits.clone());
        folded.ok().filter(|folded| folded.as_literal().is_some()).unwrap_or_else(|| cast_to(digits, DataType::Float64))
    }

    fn coerce_nullif(&self, general: &Arc<ScalarUDF>, args: Vec<Expr>) -> Result<Expr> {
        let value_type = args.first().and_then(|first| self.expr_type(first)).map(|expr_type| expr_type.arrow);
        // A date or local time is compared as an instant, and nanoseconds with a distant time, but each keeps its type.
        let keeps_type = |time_type: &DataType, other: &Expr| {
            matches!(time_type, DataType::Date32 | DataType::Timestamp(_, None))
                && self.arrow_type(other).is_some_and(|other| other.is_temporal() && other != *time_type)
                || has_nanos(time_type) && self.arrow_type(other).is_some_and(|other| may_exceed_nanos(&other))
                || has_nanos(time_type) && is_distant(other, self.context)
        };
        if let (Some(time_type), [time, other]) = (&value_type, &args[..])
            && keeps_type(time_type, other)
            && !time.is_volatile()
        {
            let is_equal = self.coerce_binary(time.clone(), Operator::Eq, other.clone())?;
            return datafusion::logical_expr::when(is_equal.is_not_true(), time.clone()).end();
        }
        let args = self.unify_nullif_arguments(args)?;
        let floats = args.iter().all(|arg| self.arrow_type(arg).is_some_and(|given| given.is_floating()));
        let result = call(if floats { float_nullif() } else { general }, args);
        // The result keeps the first argument's type if that is a real, or a number of the kind in which it was
        // compared.
        Ok(match (value_type, self.expr_type(&result).map(|expr_type| expr_type.arrow)) {
            (Some(value_type), Some(compared)) if value_type == compared => result,
            (Some(value_type), Some(compared)) if value_type.is_decimal() && compared.is_decimal() => {
                cast_to(result, value_type)
            }
            (Some(value_type), Some(compared)) if value_type.is_signed_integer() && compared.is_signed_integer() => {
                cast_to(result, value_type)
            }
            (Some(value_type @ DataType::Float32), _) => cast_to(result, value_type),
            _ => result,
        })
    }

    /// Converts the arguments of NULLIF to the types in which `=` would compare them.
    fn unify_nullif_arguments(&self, args: Vec<Expr>) -> Result<Vec<Expr>> {
        let args: Vec<Expr> = args.into_iter().map(narrow_literal).collect();
        let [left, right] = args.as_slice() else { return Ok(args) };
        let (Some(left_type), Some(right_type)) = (self.expr_type(left), self.expr_type(right)) else {
            return Ok(args);
        };
        // Intervals are compared by their lengths, which are numbers.
        let is_interval = |side: &ExprType| matches!(side.arrow, DataType::Interval(_) | DataType::Duration(_));
        match self.decode_hex_operands(self.coerce_binary(left.clone(), Operator::Eq, right.clone())?)? {
            Expr::BinaryExpr(binary) if binary.op == Operator::Eq && !is_interval(&left_type) => {
                Ok(vec![*binary.left, *binary.right])
            }
            _ if left_type.arrow == right_type.arrow => Ok(args),
            _ if left_type.arrow.is_temporal() => self.unify_exprs("NULLIF", args),
            _ => Err(undefined_operator(&left_type, "=", &right_type)),
        }
    }

    /// Converts decimal arguments to doubles, unless the function `name` accepts numerics.
    pub(super) fn decimals_to_doubles(&self, name: &str, args: Vec<Expr>) -> Vec<Expr> {
        let is_exact = matches!(name, "power" | sql_functions::pg::ROUNDING_POWER | "log" | "log10")
            && !(self.context.tdengine_functions || self.context.has_tdengine_totals);
        if accepts_numerics(name) || is_exact {
            return args;
        }
        let convert_decimal = |expr: Expr| match self.expr_type(&expr) {
            Some(arg_type) if arg_type.arrow.is_decimal() => {
                let double = ExprType::from_arrow(DataType::Float64);
                let copy = expr.clone();
                self.convert(expr, &arg_type, &double).unwrap_or_else(|_| cast_to(copy, DataType::Float64))
            }
            _ => expr,
        };
        args.into_iter().map(convert_decimal).collect()
    }
}

/// Casts the arguments that stand for an integer parameter. Some of DataFusion's functions would refuse smallints and
/// unsigned integers.
fn coerce_integer_arguments(coercer: &Coercer<'_>, name: &str, mut args: Vec<Expr>) -> Result<Vec<Expr>> {
    let Some(signature) = Signature::find(name, args.len()) else { return Ok(args) };
    let is_small = |given: DataType| given.is_integer() && !matches!(given, DataType::Int32 | DataType::Int64);
    for (_, arg) in signature.bind(&mut args).filter(|(parameter, _)| *parameter == Parameter::Fixed(PgType::INT4)) {
        *arg = match std::mem::take(arg) {
            small if coercer.arrow_type(&small).is_some_and(is_small) => cast_to(small, DataType::Int64),
            other => accept_whole_numeric(coercer, other)?,
        };
    }
    Ok(args)
}
