//! Compares and assigns UUIDs and IP addresses. They are held as canonical text, so a literal in another spelling must
//! be normalized.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::planner::RawBinaryExpr;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, lit};
use sqlparser::ast::BinaryOperator;

use super::Coercer;
use super::json::build_ordering_key;
use super::operands::{compares_operands, list_operands};
use super::padding::{pad_elements, unpad};
use crate::tables::PlanContext;
use crate::tree::Tree;
use sql_context::error::to_datafusion;
use sql_functions::pg::casts::type_label::TypeLabel;
use sql_functions::pg::inet;
use syntax::pgtype::PgType;
use syntax::pgvalue::{ValueSettings, decode};

impl Coercer<'_> {
    /// Normalizes the literals in a comparison, CASE, IN list or array function that has such an operand. Also
    /// removes casts from literals and parameters, so that a scan can look up the values.
    pub(super) fn canonicalize_operands(&self, mut expr: Expr) -> Result<Expr> {
        if let Expr::Case(case) = &mut expr
            && let Some(pg_type) = case.expr.as_ref().and_then(|operand| self.canonical_scalar_type(operand))
        {
            for (when, _) in &mut case.when_then_expr {
                **when = self.canonicalize(std::mem::take(when), pg_type)?;
            }
        }
        // The positions of the operands that are arrays.
        let arrays = match &expr {
            Expr::ScalarFunction(call) => match call.name() {
                "pg_any" | "array_prepend" => 1..2,
                "array_append" | "array_position" | "array_positions" | "array_replace_all" | "pg_array_remove" => 0..1,
                "array_concat" | "array_has_all" | "array_has_any" => 0..usize::MAX,
                "nullif" => 0..0,
                _ => return Ok(expr),
            },
            other if compares_operands(other) => 0..0,
            _ => return Ok(expr),
        };
        let describe = |operand| Some((self.canonical_type(operand)?, self.arrow_type(operand)?.is_nested()));
        let found = list_operands(&expr).into_iter().find_map(describe);
        let Some((element, is_array)) = found else { return Ok(expr) };

        // Only arrays are compared with an array.
        let arrays = if arrays.is_empty() && is_array { 0..usize::MAX } else { arrays };
        let mut are_arrays = (0..).map(|at| arrays.contains(&at));
        let mut next_type = || element.array_type().filter(|_| are_arrays.next() == Some(true)).unwrap_or(element);
        expr.map_children(|operand| self.canonicalize(operand, next_type()).map(Transformed::yes)).data()
    }

    /// Plans an operator that tests whether one network contains another.
    pub(super) fn plan_subnet_test(&self, RawBinaryExpr { op, left, right }: &RawBinaryExpr) -> Option<Expr> {
        let is_address = |operand| self.expr_type(operand).is_some_and(|operand_type| operand_type.pg == PgType::INET);
        let applies = match op {
            BinaryOperator::PGBitwiseShiftLeft | BinaryOperator::PGBitwiseShiftRight | BinaryOperator::PGOverlap => {
                is_address(left) || is_address(right)
            }
            BinaryOperator::Custom(symbol) => matches!(symbol.as_str(), "<<=" | ">>="),
            _ => false,
        };
        applies.then(|| inet::test_containment().call(vec![left.clone(), lit(op.to_string()), right.clone()]))
    }

    fn canonicalize(&self, operand: Expr, pg_type: PgType) -> Result<Expr> {
        Ok(match without_casts(&operand) {
            Expr::Literal(text @ ScalarValue::Utf8(Some(_)), _) => lit(canonicalize_value(text, pg_type)?),
            value @ (Expr::Placeholder(_) | Expr::Literal(..)) if self.canonical_type(value).is_some() => value.clone(),
            Expr::Literal(array @ ScalarValue::List(_), _) => lit(canonicalize_value(array, pg_type)?),
            _ => operand,
        })
    }

    fn canonical_scalar_type(&self, expr: &Expr) -> Option<PgType> {
        self.canonical_type(expr).filter(|_| self.arrow_type(expr).is_some_and(|arrow| arrow.is_string()))
    }

    fn canonical_type(&self, expr: &Expr) -> Option<PgType> {
        match expr {
            Expr::Column(_) | Expr::Placeholder(_) | Expr::Literal(_, Some(_)) => {
                find_canonical_type(self.expr_type(expr)?.pg)
            }
            _ => find_canonical_label(expr),
        }
    }
}

/// Parses a text, or each text in an array, as a value of `pg_type`.
fn canonicalize_value(value: &ScalarValue, pg_type: PgType) -> Result<ScalarValue> {
    match value {
        ScalarValue::Utf8(Some(text)) => {
            decode(pg_type, false, text.as_bytes(), &ValueSettings::default()).map_err(to_datafusion)
        }
        ScalarValue::List(array) if !value.is_null() => {
            let elements = array.value(0);
            let element_type = find_canonical_type(pg_type).unwrap_or(pg_type);
            let parse = |at| canonicalize_value(&ScalarValue::try_from_array(&elements, at)?, element_type);
            let parsed = (0..elements.len()).map(parse).collect::<Result<Vec<_>>>()?;
            Ok(ScalarValue::List(ScalarValue::new_list_nullable(&parsed, elements.data_type())))
        }
        other => Ok(other.clone()),
    }
}

/// Casts the addresses that a query writes to columns to text. A text column then gets `10.0.0.1/32`, as in PostgreSQL,
/// and an `inet` column parses the text again. Also removes the padding of the CHAR(n) values that it writes.
pub(in crate::plan) fn cast_assigned_texts(plan: LogicalPlan, context: &PlanContext) -> Result<LogicalPlan> {
    let fields = plan.schema().fields();
    let find_type = |at: &usize| fields.get(*at).map(|field| PgType::from_field(field));
    if context.assigned_outputs.iter().filter_map(find_type).any(|given| given.element == PgType::INET.oid) {
        return Err(address_array_error());
    }
    let is_address = |at: &usize| find_type(at) == Some(PgType::INET);
    let is_char_array =
        |at: &usize| context.postgres_chars && find_type(at).is_some_and(|given| given.element == PgType::BPCHAR.oid);
    let is_padded = |at: &usize| fields.get(*at).is_some_and(|field| super::padding::is_padded(field));
    let needs_cast = |at: &usize| is_address(at) || is_padded(at) || is_char_array(at);
    let cast: Vec<usize> = context.assigned_outputs.iter().copied().filter(needs_cast).collect();
    if cast.is_empty() {
        return Ok(plan);
    }
    let outputs = plan.schema().columns().into_iter().enumerate().map(|(at, column)| {
        let relation = column.relation.clone();
        let name = column.name.clone();
        let output = Expr::Column(column);
        let value = match fields[at].as_ref() {
            _ if !cast.contains(&at) => return output,
            _ if is_address(&at) => inet::to_text().call(vec![output]),
            field if context.scalar_outputs.contains(&at) && is_char_array(&at) => pad_elements(output, field),
            _ if is_char_array(&at) => build_ordering_key(output, &TypeLabel::Char(None)),
            _ => unpad(output),
        };
        value.alias_qualified(relation, name)
    });
    let outputs = outputs.collect();
    Projection::try_new(outputs, Arc::new(plan)).map(LogicalPlan::Projection)
}

/// Returns the error for a conversion of `inet[]` to `text[]`, whose elements would lack their prefix.
pub(super) fn address_array_error() -> DataFusionError {
    let error = model::error!(FeatureNotSupported, "an array of inet cannot be stored, or cast to an array of text");
    to_datafusion(error.with_hint("Cast the elements, as in array_agg(address::text)."))
}

/// Returns `uuid` or `inet`, given that type or an array of it.
pub(super) fn find_canonical_type(given: PgType) -> Option<PgType> {
    [PgType::UUID, PgType::INET].into_iter().find(|known| [given.oid, given.element].contains(&known.oid))
}

fn find_canonical_label(expr: &Expr) -> Option<PgType> {
    if let TypeLabel::Scalar(pg_type) = TypeLabel::from_expr(expr)? { find_canonical_type(*pg_type) } else { None }
}

pub(super) fn is_canonical_cast(call: &ScalarFunction) -> bool {
    call.name().starts_with("pg_uuid") || call.name().starts_with("pg_inet")
}

fn without_casts(expr: &Expr) -> &Expr {
    match expr {
        Expr::ScalarFunction(call) if is_canonical_cast(call) => match call.args.as_slice() {
            [Expr::Cast(cast)] => without_casts(&cast.expr),
            [operand] => without_casts(operand),
            _ => expr,
        },
        Expr::ScalarFunction(call) if find_canonical_label(expr).is_some() || call.name() == inet::to_text().name() => {
            without_casts(&call.args[0])
        }
        _ => expr,
    }
}
