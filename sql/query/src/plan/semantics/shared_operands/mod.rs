//! Evaluates an operand once where a rewrite would copy it, so that nesting does not grow exponentially.
//!
//! `x BETWEEN a AND b` becomes `x >= a AND x <= b`, and `coalesce(x, y)` becomes `CASE WHEN x IS NOT NULL THEN x …`.
//! Scans and joins need these forms, so ordinary operands are still copied. An operand that has many copies inside is
//! replaced with a variable, and the rest of the expression becomes a function of it.
//!
//! The rewrites of the syntax and of types make a [`Binding`] when they need one. [`share_in_plan`] adds those that the
//! optimizer will need, and compiles them all.

pub(crate) mod binding;
pub(crate) mod compiled_body;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{DFSchema, DFSchemaRef, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Case, Expr, ExprSchemable, LogicalPlan, lit};
use datafusion::physical_expr::PhysicalExprRef;

use crate::compat::deep_nesting::CASE_LEVELS_MAX;
use crate::tree::{PlanTree, Tree, rewrite_expressions};
use binding::{Binding, declare_variable};
use compiled_body::CompiledBody;
use sql_functions::pg::as_nullable;

/// An operand is shared if the optimizer's copies would add more than this many nodes to it.
const COPIED_NODES_MAX: usize = 64;

/// The levels of casts that stay as they are.
const CAST_LEVELS_MAX: u8 = 4;

/// Simplifies and compiles an expression over the given columns.
pub(crate) type Compile<'a> = &'a dyn Fn(Expr, &DFSchemaRef) -> Result<PhysicalExprRef>;

/// Applies [`share_in_expr`] to a plan whose types are final.
pub(crate) fn share_in_plan(plan: LogicalPlan, compile: Compile<'_>) -> Result<LogicalPlan> {
    plan.rewrite_nodes_up(|node| {
        if !node.any_expr(may_need_sharing) {
            return Ok(Transformed::no(node));
        }
        let schema = merge_schema(&node.inputs());
        let is_stacked =
            node.any_expr(is_walked_twice) && count_slow_lists(&node, CASE_LEVELS_MAX + 1) > CASE_LEVELS_MAX;
        rewrite_expressions(node, may_need_sharing, |expr| {
            let expr = if is_stacked { expr.transform_up(|part| declare_nullable(part, &schema))?.data } else { expr };
            share_in_expr(expr, &schema, compile).map(Transformed::yes)
        })
    })
    .data()
}

fn may_need_sharing(expr: &Expr) -> bool {
    is_walked_twice(expr) || matches!(expr, Expr::HigherOrderFunction(_)) || count_copies(expr, 0) > 0
}

/// Returns whether DataFusion walks the operands of `expr` twice to learn its type and whether it can be NULL.
fn is_walked_twice(expr: &Expr) -> bool {
    match expr {
        Expr::Cast(cast) => !matches!(*cast.expr, Expr::Column(_) | Expr::Literal(..) | Expr::ScalarFunction(_)),
        _ => matches!(expr, Expr::Case(_)),
    }
}

/// Counts, up to `limit`, the select lists with such expressions that lie above each other. The optimizer merges them.
fn count_slow_lists(plan: &LogicalPlan, limit: u8) -> u8 {
    let here = u8::from(matches!(plan, LogicalPlan::Projection(_)) && plan.any_expr(is_walked_twice));
    let below = plan.inputs().into_iter().filter(|_| here < limit).map(|input| count_slow_lists(input, limit - here));
    here + below.max().unwrap_or(0)
}

/// Ends the walks of [`is_walked_twice`] at `expr`. A cast gets a call as its operand, which knows its own type. A CASE
/// gets the form that [`crate::compat::deep_nesting`] gives to one that is written inside others.
fn declare_nullable(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    if is_walked_twice(&expr)
        && let Expr::Cast(cast) = &mut expr
    {
        *cast.expr = as_nullable().call(vec![std::mem::take(&mut *cast.expr)]);
        return Ok(Transformed::yes(expr));
    }
    let Expr::Case(case) = &expr else { return Ok(Transformed::no(expr)) };
    let subject = case.expr.clone().unwrap_or_else(|| Box::new(lit(true)));
    let null_like = |model: &Expr| ScalarValue::try_from(model.get_type(schema)?).map(|null| Box::new(lit(null)));
    let branches = std::iter::once((null_like(&subject)?, null_like(&expr)?)).chain(case.when_then_expr.clone());
    Ok(Transformed::yes(Expr::Case(Case::new(Some(subject), branches.collect(), case.else_expr.clone()))))
}

/// Returns how many more copies DataFusion's simplifier can make of the child of `expr` at `position`.
fn count_copies(expr: &Expr, position: usize) -> usize {
    match expr {
        Expr::Between(_) if position == 0 => 1,
        Expr::ScalarFunction(call) if is_coalesce(call) && position + 1 < call.args.len() => 1,
        // A comparison of one of these with a constant becomes a range of its argument.
        Expr::ScalarFunction(call) if matches!(call.name(), "floor" | "date_part") => 2,
        _ => 0,
    }
}

fn is_coalesce(call: &ScalarFunction) -> bool {
    matches!(call.name(), "coalesce" | "nvl")
}

/// The size of an expression after simplification.
#[derive(Clone, Copy, Default)]
struct ExpandedSize {
    nodes: usize,
    /// The part of `nodes` that are copies.
    copied: usize,
    /// The most casts on a path to a leaf that are walked twice.
    casts: u8,
}

/// Compiles the bindings in an expression, and shares the operands that the simplifier would multiply.
pub(crate) fn share_in_expr(expr: Expr, schema: &DFSchema, compile: Compile<'_>) -> Result<Expr> {
    // The sizes of the expressions that are finished, but whose parents are not.
    let mut sizes: Vec<ExpandedSize> = Vec::new();
    expr.transform_up(|mut part| {
        let mut count = 0;
        part.apply_children(|_| {
            count += 1;
            Ok(TreeNodeRecursion::Continue)
        })?;
        let children = sizes.split_off(sizes.len() - count);
        let is_heavy = |at: usize| children[at].copied > COPIED_NODES_MAX && count_copies(&part, at) > 0;
        let heavy = (0..count).find(|at| is_heavy(*at));

        let is_slow_cast = matches!(part, Expr::Cast(_)) && is_walked_twice(&part);
        let mut size = ExpandedSize { nodes: 1, ..ExpandedSize::default() };
        for (at, child) in children.iter().enumerate() {
            let copies = if heavy.is_some() { 0 } else { count_copies(&part, at) * child.nodes };
            size.nodes += child.nodes + copies;
            size.copied += child.copied + copies;
            size.casts = size.casts.max(child.casts.saturating_add(u8::from(is_slow_cast)));
        }
        sizes.push(size);
        if is_slow_cast && size.casts > CAST_LEVELS_MAX {
            return declare_nullable(part, schema);
        }

        match (Binding::take_from(&mut part), heavy, part) {
            (Some(binding), ..) => CompiledBody::build_call(binding, schema, compile),
            (_, Some(_), Expr::ScalarFunction(call)) if is_coalesce(&call) => share_coalesce(call, schema, compile),
            (_, Some(position), part) => share_child(part, position, schema, compile),
            (_, None, part) => return Ok(Transformed::no(part)),
        }
        .map(Transformed::yes)
    })
    .data()
}

/// Splits a `coalesce` into a balanced tree of calls with two arguments, each of which shares its first.
fn share_coalesce(mut call: ScalarFunction, schema: &DFSchema, compile: Compile<'_>) -> Result<Expr> {
    if call.args.len() == 1 {
        return Ok(call.args.swap_remove(0));
    }
    let halves = [call.args.drain(..call.args.len() / 2).collect(), call.args];
    let share = |args| share_coalesce(ScalarFunction::new_udf(call.func.clone(), args), schema, compile);
    let halves = halves.into_iter().map(share).collect::<Result<_>>()?;
    share_child(call.func.call(halves), 0, schema, compile)
}

/// Makes `expr` a function of its child at `position`.
fn share_child(expr: Expr, position: usize, schema: &DFSchema, compile: Compile<'_>) -> Result<Expr> {
    let mut operands = Vec::new();
    let mut positions = 0..;
    let body = expr.map_children(|child| {
        if positions.next() != Some(position) {
            return Ok(Transformed::no(child));
        }
        let variable = declare_variable(0, &child, schema)?;
        operands.push(child);
        Ok(Transformed::yes(variable))
    })?;
    CompiledBody::build_call(Binding { operands, body: body.data }, schema, compile)
}
