//! Coerces an expression without copying a large operand. For some types, BETWEEN, IN, `CASE x`, `nullif` and OVERLAPS
//! use their first operand several times.

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::logical_expr::{Case, Expr};

use super::Coercer;
use crate::plan::semantics::shared_operands::binding::{Binding, declare_variable, replace_variables};
use crate::tree::{Tree, count_nodes};
use sql_functions::pg::time::ranges::OVERLAPS;

/// A larger operand is bound to a variable if coercion would copy it.
const COPIED_NODES_MAX: usize = 40;

/// Coerces a binding, whose variables must get the types of its operands in between. Leaves other expressions alone.
pub(super) fn coerce_binding(coercer: &Coercer<'_>, mut expr: Expr) -> Result<Transformed<Expr>> {
    let Some(Binding { operands, body }) = Binding::take_from(&mut expr) else { return Ok(Transformed::no(expr)) };
    let operands = operands.into_iter().map(|operand| coercer.rewrite(operand).data()).collect::<Result<Vec<_>>>()?;
    let variables = operands.iter().enumerate().map(|(at, operand)| declare_variable(at, operand, coercer.schema));
    let body = coercer.rewrite(replace_variables(body, &variables.collect::<Result<Vec<_>>>()?)?)?.data;
    Ok(Transformed::new(Binding { operands, body }.into_expr(), true, TreeNodeRecursion::Jump))
}

/// Applies `coerce` to an expression whose children are coerced. The result is a binding if it would have several
/// copies of a large operand.
pub(super) fn avoid_copies(
    coercer: &Coercer<'_>,
    mut expr: Expr,
    coerce: impl Fn(Expr) -> Result<Transformed<Expr>>,
) -> Result<Transformed<Expr>> {
    let Some(subject) = find_subject(&mut expr).filter(|subject| count_nodes(subject) > COPIED_NODES_MAX) else {
        return coerce(expr);
    };
    let Ok(variable) = declare_variable(0, subject, coercer.schema) else { return coerce(expr) };
    let operand = std::mem::replace(subject, variable.clone());

    // The planner must still see calls such as `nextval`, so they stay out of bodies.
    if !expr.is_volatile()
        && let Ok(Transformed { data: body, .. }) = coerce(expr.clone())
    {
        let mut uses = 0;
        if body.exists(|part| {
            uses += usize::from(*part == variable);
            Ok(uses > 1)
        })? {
            return Ok(Transformed::yes(Binding { operands: vec![operand], body }.into_expr()));
        }
    }
    coerce(replace_variables(expr, &[operand])?)
}

fn find_subject(expr: &mut Expr) -> Option<&mut Expr> {
    match expr {
        Expr::Between(between) => Some(&mut between.expr),
        Expr::InList(list) => Some(&mut list.expr),
        Expr::Case(Case { expr: subject, .. }) => subject.as_deref_mut(),
        Expr::ScalarFunction(call) if matches!(call.name(), "nullif" | OVERLAPS) => call.args.first_mut(),
        _ => None,
    }
}
