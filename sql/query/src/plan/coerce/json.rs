//! Type coercion for JSON operators and casts. It runs after [`super::labels`] has determined which values are JSON.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Case, Expr, Operator, lit, when};
use model::error;

use super::Coercer;
use super::fields::field_of;
use super::keys::order_elements;
use super::operands::{compares_operands, list_operands, map_compared};
use super::operators::call;
use crate::plan::types::ExprType;
use crate::tree::Tree;
use sql_context::error::to_datafusion;
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label};
use sql_functions::pg::{
    NORMALIZE_FLOAT, as_nullable, conversion, json_field, json_operators, jsonb_scalar, ordering_key,
};
use syntax::pgtype::PgType;
use syntax::pgvalue::json::Json;
use syntax::pgvalue::numeric::NumericShape;

/// Wraps `value` in a call that computes its comparison key, so that `jsonb` compares by content and not as text.
/// `label` tells which parts of the value are JSON.
pub(super) fn build_ordering_key(value: Expr, label: &TypeLabel) -> Expr {
    call(ordering_key(), vec![attach_label(order_elements(value, label), label.clone())])
}

/// Returns the label that inference has given a value.
pub(super) fn read_label(expr: &Expr, schema: &DFSchema) -> Option<TypeLabel> {
    match expr {
        Expr::Alias(alias) => read_label(&alias.expr, schema),
        Expr::ScalarFunction(call) if call.name() == NORMALIZE_FLOAT => read_label(call.args.first()?, schema),
        Expr::Column(_) => TypeLabel::from_field(field_of(expr, schema).ok()?.as_ref()),
        _ => TypeLabel::from_expr(expr).cloned(),
    }
}

impl Coercer<'_> {
    /// Returns the annotation that tells which parts of `expr` are JSON, if `expr` is `jsonb` or an array or row that
    /// contains `jsonb`.
    pub(super) fn jsonb_label(&self, expr: &Expr) -> Option<TypeLabel> {
        read_label(expr, self.schema).filter(TypeLabel::contains_jsonb)
    }

    /// Makes a comparison of `jsonb` values compare their content rather than their text, by replacing each operand
    /// with a derived sort key. Other expressions are left unchanged.
    pub(super) fn compare_jsonb(&self, mut expr: Expr) -> Result<Expr> {
        match &mut expr {
            other if compares_operands(other) => return self.compare_operands(expr),
            Expr::ScalarFunction(call) if let Some(label) = find_searched_label(self, call) => {
                for operand in &mut call.args[..2] {
                    *operand = build_ordering_key(std::mem::take(operand), &label);
                }
            }
            Expr::ScalarFunction(call)
                if matches!(
                    call.name(),
                    "pg_any" | "array_position" | "array_positions" | "array_has_all" | "array_has_any"
                ) =>
            {
                return self.compare_operands(expr);
            }
            Expr::Case(Case { expr: Some(subject), .. }) if let Some(label) = self.jsonb_label(subject) => {
                return map_compared(expr, |value| build_ordering_key(value, &label));
            }
            Expr::InSubquery(test)
                if let Some(field) = test.subquery.subquery.schema().fields().first()
                    && let Some(label) = TypeLabel::from_field(field).filter(TypeLabel::contains_jsonb) =>
            {
                return map_compared(expr, |value| build_ordering_key(value, &label));
            }
            _ => {}
        }
        Ok(expr)
    }

    /// Replaces the operands of a comparison with keys that sort in `jsonb` order. Returns the comparison unchanged if
    /// an operand would not be `jsonb` in PostgreSQL, like the 5 in `j->'key' = 5`.
    fn compare_operands(&self, comparison: Expr) -> Result<Expr> {
        let operands = list_operands(&comparison);
        let label_of = |operand: &Expr| self.jsonb_label(compared_field(operand).map_or(operand, |args| &args[0]));
        let Some(label) = operands.iter().find_map(|operand| label_of(operand)) else { return Ok(comparison) };

        // The comparison is one of `jsonb` only if each operand is `jsonb`, or a literal that can be read as such.
        let takes_array = matches!(comparison, Expr::ScalarFunction(_));
        let is_json_literal = |value: &ScalarValue| value.is_null() || !takes_array && holds_json(value);
        let is_nested = |operand: &&Expr| self.arrow_type(operand).is_some_and(|data_type| data_type.is_nested());
        let has_literals = operands.iter().any(|operand| operand.as_literal().is_some());
        let is_jsonb =
            |operand: &&Expr| label_of(operand).is_some() || operand.as_literal().is_some_and(is_json_literal);
        let is_json_array = |operand: &&Expr| {
            matches!(self.arrow_type(operand), Some(DataType::List(item)) if item.data_type().is_string())
                && (label_of(operand).is_some() || operand.as_literal().is_some())
        };
        let are_comparable = operands.iter().all(is_jsonb) && !(has_literals && operands.iter().any(is_nested));
        if !are_comparable && !operands.iter().all(is_json_array) {
            return Ok(comparison);
        }

        // In TDengine, a string field equals a literal with the same text, even if that is valid JSON, such as '10'.
        let is_quoted = |operand: &&Expr| {
            operand
                .as_literal()
                .and_then(|literal| literal.try_as_str()?)
                .is_some_and(|text| text.trim_start().starts_with('"'))
        };
        let is_string_field =
            |operand: &&Expr| matches!(operand, Expr::ScalarFunction(call) if call.name() == "__json_string");
        let compares_strings =
            self.context.tdengine_functions && operands.iter().any(is_string_field) && !operands.iter().any(is_quoted);
        let to_key = |operand: Expr| {
            let field = compared_field(&operand).map(|args| call(json_field(), args.to_vec()));
            Ok(Transformed::yes(build_ordering_key(field.unwrap_or(operand), &label)))
        };
        if !compares_strings {
            return comparison.map_children(to_key).data();
        }

        // The wrapper keeps a second pass from rewriting this comparison again.
        let wrap = |operand: Expr| {
            Ok(Transformed::yes(if is_string_field(&&operand) { call(as_nullable(), vec![operand]) } else { operand }))
        };
        let string_comparison = comparison.clone().map_children(wrap).data()?;
        when(string_comparison.clone().is_not_null(), string_comparison)
            .otherwise(comparison.map_children(to_key).data()?)
    }

    /// Provisionally plans `left - right` as the deletion of a `jsonb` key if `left` is text, because `jsonb` cannot
    /// yet be distinguished from text. A later pass resolves the call. Returns `None` for an ordinary subtraction.
    pub(super) fn defer_subtraction(&self, left: &Expr, right: &Expr) -> Option<Expr> {
        let is_text = self.expr_type(left)?.arrow.is_string();
        // TDengine converts text to a number if the other operand is a number.
        let is_key = |key: &str| key.starts_with(char::is_alphabetic);
        let is_number = || {
            self.context.tdengine_functions
                && !right.as_literal().and_then(|literal| literal.try_as_str()?).is_some_and(is_key)
        };
        let [_, without, _] = json_operators();
        (is_text && !is_number()).then(|| call(without, vec![left.clone(), right.clone()]))
    }

    /// Rewrites a call whose meaning depends on whether its first argument is JSON, such as a cast to numeric. Returns
    /// `None` if the call needs no rewriting.
    pub(super) fn coerce_json_call(&self, function: &ScalarFunction) -> Result<Option<Expr>> {
        Ok(match (function.name(), function.args.as_slice()) {
            ("pg_jsonb_without", [left, right]) if left.as_literal().is_none() => {
                Some(self.coerce_binary(left.clone(), Operator::Minus, right.clone())?)
            }
            ("pg_percentile_disc", [values, ..]) if self.jsonb_label(values).is_some() => {
                return Err(to_datafusion(error!(FeatureNotSupported, "percentile_disc of jsonb is not supported")));
            }
            ("pg_numeric", [value, modifiers @ ..]) if self.jsonb_label(value).is_some() => {
                let number =
                    cast_jsonb(value.clone(), &ExprType { pg: PgType::NUMERIC, arrow: NumericShape::VARIABLE.arrow() });
                Some(if modifiers.is_empty() { number } else { call(&function.func, [&[number], modifiers].concat()) })
            }
            _ => None,
        })
    }
}

/// Returns the label of the array, if `search` looks for a `jsonb` among its elements.
fn find_searched_label(coercer: &Coercer<'_>, search: &ScalarFunction) -> Option<TypeLabel> {
    let (("pg_any", [element, array]) | ("array_position" | "array_positions", [array, element, ..])) =
        (search.name(), search.args.as_slice())
    else {
        return None;
    };
    let is_jsonb = coercer.jsonb_label(element).is_some() || element.as_literal().is_some_and(holds_json);
    coercer.jsonb_label(array).filter(|_| is_jsonb)
}

fn holds_json(literal: &ScalarValue) -> bool {
    literal.try_as_str().flatten().is_some_and(|text| Json::parse(text).is_ok())
}

/// Returns `j` and `'key'` if `operand` is one of the internal calls that stand for `j->'key'` inside a comparison.
fn compared_field(operand: &Expr) -> Option<&[Expr]> {
    match operand {
        Expr::ScalarFunction(call) if matches!(call.name(), "__json_string" | "__json_operand") => Some(&call.args),
        _ => None,
    }
}

/// Casts `jsonb` to a number or a boolean. The cast fails at run time if the JSON value is of another kind.
pub(super) fn cast_jsonb(value: Expr, to: &ExprType) -> Expr {
    let kind = if to.arrow == DataType::Boolean { "boolean" } else { "numeric" };
    let text = call(jsonb_scalar(), vec![value, lit(kind), lit(to.name())]);
    let value =
        if to.arrow.is_integer() { conversion(text, PgType::NUMERIC, NumericShape::VARIABLE.arrow()) } else { text };
    conversion(value, to.pg, to.arrow.clone())
}
