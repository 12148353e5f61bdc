//! Type coercion for arrays: subscripts, array literals, and the common element type of several arrays.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::utils::{base_type, list_ndims};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_nested::expr_fn::make_array;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::planner::{PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Expr, Operator, lit};
use model::error;
use sqlparser::ast::BinaryOperator;

use super::operators::call;
use super::{Coercer, narrow_literal};
use crate::plan::types::{ExprType, common_type};
use sql_context::error::to_datafusion;
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label};
use sql_functions::pg::{
    ArrayLiteral, conversion, numeric, print_elements_function, vector_to_array, with_element_type,
};
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::NumericShape;

impl Coercer<'_> {
    /// Type-checks `value[i]` or `value[i:j]`, and converts array subscripts to one-based integers.
    pub(super) fn coerce_subscript(&self, mut call: ScalarFunction) -> Result<Expr> {
        let Some(container) = call.args.first().and_then(|value| self.expr_type(value)) else {
            return Ok(Expr::ScalarFunction(call));
        };
        let is_text = matches!(container.pg, PgType::JSONB | PgType::NAME) && call.name() == "pg_subscript";
        if !is_text && list_ndims(&container.arrow) == 0 && !container.is_unknown() {
            let name = container.name();
            let what = if call.name() == "pg_slice" { "slices" } else { "subscripting" };
            let error = error!(DatatypeMismatch, "cannot subscript type {name} because it does not support {what}");
            return Err(to_datafusion(error));
        }

        // An `int2vector` or `oidvector` counts from 0. It is converted to an ordinary array, so its subscripts grow by
        // one.
        let is_vector = container.pg.vector_element().is_some();
        for index in &mut call.args[1..] {
            let Some(index_type) = self.expr_type(index) else { continue };
            let is_untyped = index_type.is_unknown() || index_type.arrow.is_string();
            if container.pg == PgType::JSONB && (is_untyped || index_type.arrow.is_integer()) {
                continue;
            }
            if container.pg == PgType::JSONB || !is_untyped && !index_type.arrow.is_numeric() {
                return Err(to_datafusion(error!(
                    DatatypeMismatch,
                    "subscript type {} is not supported",
                    index_type.name()
                )));
            }
            if index_type.is_unknown() {
                *index = self.convert(std::mem::take(index), &index_type, &ExprType::from_arrow(DataType::Int32))?;
            } else if !index_type.arrow.is_integer() {
                *index = conversion(std::mem::take(index), PgType::INT4, DataType::Int32);
            }
            if is_vector {
                *index = self.coerce_binary(std::mem::take(index), Operator::Plus, lit(1_i64))?;
            }
        }

        if is_vector {
            call.args[0] = vector_as_array(std::mem::take(&mut call.args[0]));
        } else if is_text {
            call.args[0] = attach_label(std::mem::take(&mut call.args[0]), TypeLabel::Scalar(container.pg));
        }
        Ok(Expr::ScalarFunction(call))
    }

    /// Converts numbers or times, and arrays of them, to a common element type. DataFusion would add trailing zeros to
    /// numerics, and take local times for UTC. Texts beside an array of `jsonb` are parsed.
    pub(super) fn unify_elements(&self, args: Vec<Expr>) -> Result<Vec<Expr>> {
        let mut args: Vec<Expr> = args.into_iter().map(narrow_literal).collect();
        super::distant_times::drop_nanos_beside_distant(self, &mut args);
        let Some(types) = args.iter().map(|arg| self.expr_type(arg)).collect::<Option<Vec<_>>>() else {
            return Ok(args);
        };
        let is_jsonb = |arg: &Expr| self.jsonb_label(arg) == Some(TypeLabel::JSONB);
        if args.iter().zip(&types).any(|(arg, arg_type)| arg_type.arrow.is_nested() && is_jsonb(arg)) {
            return Ok(args
                .into_iter()
                .map(|arg| if is_jsonb(&arg) { arg } else { parse_as_jsonb(self, arg) })
                .collect());
        }
        if let Some(array) = types.iter().find(|arg_type| {
            list_ndims(&arg_type.arrow) == 1
                && !base_type(&arg_type.arrow).is_string()
                && !base_type(&arg_type.arrow).is_null()
        }) && let Some(at) =
            args.iter().position(|arg| matches!(arg, Expr::Literal(ScalarValue::Utf8(Some(_)), None)))
        {
            args[at] = self.convert(
                std::mem::take(&mut args[at]),
                &types[at],
                &ExprType::from_arrow(base_type(&array.arrow)),
            )?;
            return if self.arrow_type(&args[at]) == Some(DataType::Utf8) {
                Ok(args)
            } else {
                self.unify_elements(args)
            };
        }
        let elements: Vec<ExprType> =
            types.iter().map(|arg_type| ExprType::from_arrow(base_type(&arg_type.arrow))).collect();
        let is_converted = |common: &ExprType| common.arrow.is_numeric() || common.arrow.is_temporal();
        let Some(element) = common_type("", &elements).ok().filter(is_converted) else { return Ok(args) };
        let convert = |(arg, from): (Expr, ExprType)| match from.is_unknown() {
            true => Ok(arg),
            false => self.convert(arg, &from, &ExprType::from_arrow(with_element_type(&from.arrow, &element.arrow))),
        };
        args.into_iter().zip(types).map(convert).collect()
    }

    /// Turns the number `operand` of `array || operand` into a one-element array, if either side holds decimals.
    /// DataFusion can concatenate two arrays of decimals, but cannot append a single value.
    pub(super) fn number_as_array(&self, operand: Expr, array: &Expr) -> Expr {
        let types = self.arrow_type(&operand).filter(DataType::is_numeric).zip(self.arrow_type(array));
        let has_numerics = types.is_some_and(|(number, array)| number.is_decimal() || base_type(&array).is_decimal());
        if has_numerics { make_array(vec![operand]) } else { operand }
    }

    /// Plans `@>`, `<@` or `&&`. An untyped literal or parameter gets the type of the array beside it.
    pub(super) fn plan_containment(
        &self,
        RawBinaryExpr { op, left, right }: RawBinaryExpr,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let adopt = |operand: Expr, beside: &Expr| match (self.expr_type(&operand), self.expr_type(beside)) {
            (Some(operand_type), Some(array)) if operand_type.is_unknown() && list_ndims(&array.arrow) > 0 => {
                self.convert(operand, &operand_type, &array)
            }
            _ => Ok(operand),
        };
        let left = adopt(left, &right)?;
        let right = adopt(right, &left)?;
        let has_arrays = [&left, &right].map(|side| self.arrow_type(side).is_some_and(|side| list_ndims(&side) > 0));
        let [contains, overlaps] = sql_functions::long_values::containment_functions();
        Ok(match op {
            BinaryOperator::PGOverlap => PlannerResult::Planned(call(overlaps, vec![left, right])),
            BinaryOperator::AtArrow if has_arrays == [true; 2] => {
                PlannerResult::Planned(call(contains, vec![left, right]))
            }
            BinaryOperator::ArrowAt if has_arrays == [true; 2] => {
                PlannerResult::Planned(call(contains, vec![right, left]))
            }
            op => PlannerResult::Original(RawBinaryExpr { op, left, right }),
        })
    }

    /// Resolves the marker around the array of `member < ALL(array)`. It stays if the operand is not an array.
    pub(super) fn coerce_compared_array(&self, mut marker: ScalarFunction) -> Result<Expr> {
        let types: Vec<_> = marker.args.iter().map(|arg| self.expr_type(arg)).collect();
        let [Some(member), Some(array)] = types.as_slice() else { return Ok(Expr::ScalarFunction(marker)) };
        let element = if member.is_unknown() || member.pg == PgType::VARCHAR { PgType::TEXT } else { member.pg };
        match element.array_type() {
            _ if list_ndims(&array.arrow) > 0 => Ok(marker.args.swap_remove(1)),
            Some(pg) if array.is_unknown() => {
                self.convert(marker.args.swap_remove(1), array, &ExprType { pg, arrow: pg.arrow() })
            }
            _ => Ok(Expr::ScalarFunction(marker)),
        }
    }

    /// Returns the type that `pg_typeof` reports. Arrow has one type for the elements of all arrays of strings.
    pub(super) fn declared_type(&self, expr: &Expr) -> Option<ExprType> {
        let mut declared = self.expr_type(expr)?;
        if let Expr::ScalarFunction(array) = expr
            && array.name() == "make_array"
            && declared.pg.element == PgType::TEXT.oid
            && let Some(element) = array
                .args
                .iter()
                .filter_map(|element| self.expr_type(element))
                .find(|element_type| !element_type.is_unknown())
        {
            declared.pg = element.pg.array_type().unwrap_or(declared.pg);
        }
        Some(declared)
    }

    /// Gives a literal in braces or an untyped parameter the type of the other operand, the array `beside`.
    pub(super) fn parse_array_literal(&self, operand: Expr, beside: &Expr) -> Result<Expr> {
        let has_braces =
            operand.as_literal().and_then(|literal| literal.try_as_str()?).is_some_and(|text| text.starts_with('{'));
        match self.expr_type(beside) {
            Some(array) if has_braces || matches!(&operand, Expr::Placeholder(open) if open.field.is_none()) => {
                self.convert(operand, &ExprType::unknown(), &array)
            }
            _ => Ok(operand),
        }
    }
}

/// Converts a text, or an array of texts, to `jsonb`. Returns other values unchanged.
fn parse_as_jsonb(coercer: &Coercer<'_>, value: Expr) -> Expr {
    let Some(arrow) = coercer.arrow_type(&value).filter(|arrow| base_type(arrow).is_string()) else { return value };
    let to = PgType::JSONB.array_type().filter(|_| arrow.is_nested()).unwrap_or(PgType::JSONB);
    attach_label(conversion(value, to, arrow), TypeLabel::JSONB)
}

/// Prints the elements in the first argument of `array_to_string`, unless DataFusion prints them as PostgreSQL does.
pub(super) fn print_elements(coercer: &Coercer<'_>, mut args: Vec<Expr>) -> Vec<Expr> {
    let is_plain = |element: DataType| element.is_string() || element.is_integer() || element.is_null();
    if let Some(array) = args.first_mut()
        && !coercer.arrow_type(array).is_none_or(|given| is_plain(base_type(&given)))
    {
        *array = print_elements_function().call(vec![std::mem::take(array)]);
    }
    args
}

/// Converts an `int2vector` or `oidvector` to an ordinary array.
pub(super) fn vector_as_array(vector: Expr) -> Expr {
    call(vector_to_array(), vec![vector])
}

/// Parses an array of numerics, with an element type that holds all their digits. Returns `None` if the text is not
/// such an array or contains no number.
pub(super) fn parse_numeric_array(text: &str) -> Option<ScalarValue> {
    let ArrayLiteral { dimensions, elements } = ArrayLiteral::parse(text).ok()?;
    let numbers =
        elements.iter().map(|element| element.as_deref().map_or(Some(ScalarValue::Null), numeric::parse_literal));
    let numbers: Vec<ScalarValue> = numbers.collect::<Option<_>>()?;
    let element = numbers
        .iter()
        .filter_map(|number| NumericShape::from_arrow(&number.data_type()))
        .reduce(NumericShape::union)?
        .arrow();
    let mut parts: Vec<_> = numbers.iter().map(|number| number.cast_to(&element).ok()).collect::<Option<_>>()?;
    for length in dimensions.into_iter().rev() {
        let list = |row: &[ScalarValue]| ScalarValue::List(ScalarValue::new_list_nullable(row, &row[0].data_type()));
        parts = parts.chunks(length).map(list).collect();
    }
    parts.pop()
}
