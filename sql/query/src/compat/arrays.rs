//! Rewrites casts of array literals, array subscripts and slices, and access to the fields of a row.

use model::Result;
use sqlparser::ast::{AccessExpr, Array, ArrayElemTypeDef, DataType, Expr, Function, Query, Subscript};

use super::system_name;
use sql_functions::pg::{ArrayLiteral, values_marker};
use syntax::build::{as_string_literal, call, cast, fold_ident, null, number, take, text};
use syntax::visit::for_each_expr_mut;

/// The maximum length in bytes of an array literal such as `'{1,2}'` that is rewritten to `ARRAY[1, 2]`. A longer
/// literal stays a string, which the planner parses.
const ARRAY_TEXT_MAX: usize = 1 << 10;
/// The upper bound substituted in an open-ended slice such as `a[2:]`. It exceeds the length of any array, but is small
/// enough that adding to it cannot overflow.
const NO_BOUND: i64 = 1 << 40;

/// Rewrites an array cast, a subscript or a field access. Must run before the subexpressions are rewritten.
pub(super) fn rewrite(expr: &mut Expr) -> Result<()> {
    match expr {
        Expr::Cast { expr: inner, data_type, .. } => {
            let Some(element) = element_type(data_type).cloned() else { return Ok(()) };
            if let Some(written) = as_string_literal(inner).filter(|written| written.len() <= ARRAY_TEXT_MAX) {
                **inner = literal_to_constructor(ArrayLiteral::parse(written)?).unwrap_or_else(|| text("{}"));
            }
            // Without a cast of the whole array, small bigint constants would become integers.
            let needs_cast =
                matches!(element, DataType::BigInt(_) | DataType::Int8(_)) || super::casts::is_oid_alias(&element);
            if cast_elements(inner, &element) && !needs_cast {
                *expr = take(inner);
            } else {
                // The number of dimensions is not part of an array type.
                *data_type = DataType::Array(ArrayElemTypeDef::SquareBracket(Box::new(element), None));
            }
        }
        Expr::CompoundFieldAccess { root, access_chain } => {
            if let Some(call) = rewrite_access(root, access_chain) {
                *expr = call;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Replaces each `ARRAY[…]` with a call of `make_array`. DataFusion would plan the elements of `ARRAY[…]` without
/// access to outer columns, CTEs and parameter types.
pub(super) fn rewrite_constructors(query: &mut Query) {
    for_each_expr_mut(query, |expr| {
        if let Expr::Array(array) = expr {
            if array.elem.iter().any(|element| !matches!(element, Expr::Value(_))) {
                // A string takes the type of the other elements, so DataFusion must not see it as text.
                for string in array.elem.iter_mut().filter(|element| as_string_literal(element).is_some()) {
                    *string = call(values_marker::NAME, vec![take(string), number(0)]);
                }
            }
            *expr = call("make_array", std::mem::take(&mut array.elem));
        }
    });
}

/// Returns the type of the elements of an array type.
pub(super) fn element_type(data_type: &DataType) -> Option<&DataType> {
    let DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) = data_type else { return None };
    Some(element_type(element).unwrap_or(element))
}

/// Converts an array literal to `ARRAY[…]`. Returns `None` if it is empty.
fn literal_to_constructor(literal: ArrayLiteral) -> Option<Expr> {
    let mut parts: Vec<Expr> =
        literal.elements.iter().map(|element| element.as_deref().map_or_else(null, text)).collect();
    for length in literal.dimensions.into_iter().rev() {
        parts =
            parts.chunks(length.max(1)).map(|elem| Expr::Array(Array { elem: elem.to_vec(), named: true })).collect();
    }
    parts.pop()
}

/// Casts each element of `array` to the type `element`, if `array` is an `ARRAY[…]` of constants. Returns whether it
/// did.
///
/// Other arrays are left unchanged. An element such as a column might itself be an array, and the cast would be wrong.
fn cast_elements(array: &mut Expr, element: &DataType) -> bool {
    if !matches!(array, Expr::Array(_)) || !is_constant(array) {
        return false;
    }
    if let Expr::Array(array) = array {
        for part in &mut array.elem {
            if !cast_elements(part, element) {
                *part = cast(take(part), element.clone());
            }
        }
    }
    true
}

fn is_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Array(array) => !array.elem.is_empty() && array.elem.iter().all(is_constant),
        Expr::UnaryOp { expr, .. } => is_constant(expr),
        other => matches!(other, Expr::Value(_)),
    }
}

/// Rewrites `t.column[i][j]` or `(row).field` into function calls. Returns `None` to leave the expression to
/// DataFusion.
fn rewrite_access(root: &Expr, chain: &[AccessExpr]) -> Option<Expr> {
    let is_subscript = |step: &AccessExpr| matches!(step, AccessExpr::Subscript(_));
    let mut value = root.clone();
    for steps in chain.chunk_by(|step, next| is_subscript(step) && is_subscript(next)) {
        value = match (value, steps) {
            (Expr::Identifier(table), [AccessExpr::Dot(Expr::Identifier(name))]) => {
                Expr::CompoundIdentifier(vec![table, name.clone()])
            }
            (Expr::CompoundIdentifier(parts), [AccessExpr::Dot(Expr::Identifier(name))]) => {
                Expr::CompoundIdentifier(parts.into_iter().chain([name.clone()]).collect())
            }
            (row, [AccessExpr::Dot(Expr::Identifier(name))]) => {
                call("get_field", vec![strip_parentheses(row), text(&fold_ident(name))])
            }
            (container, _) => rewrite_subscript(strip_parentheses(container), steps)?,
        };
    }
    Some(value)
}

fn strip_parentheses(expr: Expr) -> Expr {
    if let Expr::Nested(inner) = expr { strip_parentheses(*inner) } else { expr }
}

fn rewrite_subscript(container: Expr, steps: &[AccessExpr]) -> Option<Expr> {
    let container = match &container {
        // Everywhere else, a cast to `name` yields text.
        Expr::Cast { data_type: DataType::Custom(name, _), .. } if system_name(name).as_deref() == Some("name") => {
            call("pg_name", vec![container])
        }
        // DataFusion finds the first value without collecting the others.
        Expr::Function(function) if takes_first_value(function, steps) => return None,
        _ => container,
    };
    let is_slice = steps.iter().any(|step| matches!(step, AccessExpr::Subscript(Subscript::Slice { .. })));
    let mut args = vec![container];
    for step in steps {
        match step.clone() {
            AccessExpr::Subscript(Subscript::Index { index }) if is_slice => args.extend([number(1), index]),
            AccessExpr::Subscript(Subscript::Index { index }) => args.push(index),
            AccessExpr::Subscript(Subscript::Slice { lower_bound, upper_bound, stride: None }) => {
                args.extend([
                    lower_bound.unwrap_or_else(|| number(0)),
                    upper_bound.unwrap_or_else(|| number(NO_BOUND)),
                ]);
            }
            _ => return None,
        }
    }
    Some(call(if is_slice { "pg_slice" } else { "pg_subscript" }, args))
}

/// Returns whether the expression is `(array_agg(…))[1]`.
fn takes_first_value(function: &Function, steps: &[AccessExpr]) -> bool {
    system_name(&function.name).as_deref() == Some("array_agg")
        && steps == [AccessExpr::Subscript(Subscript::Index { index: number(1) })]
}
