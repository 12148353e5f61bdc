//! Keeps the optimiser from merging two IN lists where that changes the answer.
//!
//! It merges lists of one operand that meet in an AND or an OR, and takes what is left of two without a common member for TRUE or
//! FALSE, also where the operand is NULL. Which lists meet is known only as it goes: it drops `1 = 1`, makes lists of `x = 1 OR
//! x = 2`, and puts expressions in the place of a subquery's columns. So before each of its passes, wherever both sides might
//! become lists, those of one side are hidden in [`maybe`]. Start reading at [`apart`].

use std::collections::HashMap;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion, TreeNodeRewriter};
use datafusion::common::{Column, Result, internal_err};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};

use super::around::{Rule, around};
use crate::functions::pg::{MAYBE, maybe};

/// The same rule, but that it merges lists only where that does no harm.
pub(super) fn apart(rule: Rule) -> Rule {
    around(rule, "simplify_expressions", |rule, plan, config| {
        prepared(plan)?.transform_data(|plan| rule.rewrite(plan, config))
    })
}

fn prepared(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let filters = matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::TableScan(_));
    rewrite_expressions(plan, is_connective, |expr| {
        expr.rewrite(&mut Hider { path: vec![Step { filters, children: Vec::new() }] })
    })
}

/// Rewrites those expressions of a node that have a matching part, and keeps their names.
pub(super) fn rewrite_expressions(
    plan: LogicalPlan,
    matches: fn(&Expr) -> bool,
    rewrite: impl Fn(Expr) -> Result<Transformed<Expr>>,
) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&plan);
    let checked = |expr: Expr| {
        if !expr.exists(|part| Ok(matches(part)))? {
            return Ok(Transformed::no(expr));
        }
        let name = names.save(&expr);
        Ok(rewrite(expr)?.update_data(|expr| name.restore(expr)))
    };
    plan.map_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(checked),
        _ => checked(expr),
    })
}

/// How a condition compares one operand for equality.
#[derive(Clone, Copy)]
struct Lookup {
    /// It has a list, or comparisons enough to make one.
    listed: bool,
    /// With constants only, and under nothing but AND and OR.
    plain: bool,
}

/// An operand is known by its least column, which stays the same when a cast goes or two terms change places.
type Operand = Option<Column>;

type Lookups = HashMap<Operand, Lookup>;

/// An expression whose children are being visited.
struct Step {
    /// NULL and FALSE of a child come to the same: the row is left out.
    filters: bool,
    /// Those of each child so far.
    children: Vec<Lookups>,
}

struct Hider {
    /// From what holds the whole expression down.
    path: Vec<Step>,
}

impl TreeNodeRewriter for Hider {
    type Node = Expr;

    fn f_down(&mut self, expr: Expr) -> Result<Transformed<Expr>> {
        let filters = is_connective(&expr) && self.path.last().is_some_and(|above| above.filters);
        self.path.push(Step { filters, children: Vec::new() });
        Ok(Transformed::no(expr))
    }

    fn f_up(&mut self, mut expr: Expr) -> Result<Transformed<Expr>> {
        let (Some(Step { filters, mut children }), Some(above)) = (self.path.pop(), self.path.last_mut()) else {
            return internal_err!("an expression was left that was not entered");
        };
        let mut hidden = Lookups::new();
        if let Expr::BinaryExpr(BinaryExpr { op: op @ (Operator::And | Operator::Or), right, .. }) = &mut expr
            && let [of_left, of_right] = children.as_mut_slice()
        {
            // The union of plain lists is right, and their intersection is at worst FALSE for NULL.
            let harmless = |one: &Lookup, other: &Lookup| one.plain && other.plain && (filters || *op == Operator::Or);
            hidden.extend(of_right.extract_if(|operand, one| {
                of_left.get(operand).is_some_and(|other| one.listed && other.listed && !harmless(one, other))
            }));
            if !hidden.is_empty() {
                **right = hide(std::mem::take(right), &hidden)?;
            }
        }
        above.children.push(lookups(&expr, children, above.filters));
        Ok(Transformed::new_transformed(expr, !hidden.is_empty()))
    }
}

/// Hides these and nothing else: the rest may be a join's key, or what a scan decides.
fn hide(condition: Expr, lookups: &Lookups) -> Result<Expr> {
    let each = |expr: Expr| {
        Ok(match own_lookup(&expr) {
            Some((operand, _)) if lookups.contains_key(&operand) => {
                Transformed::new(maybe().call(vec![expr]), true, TreeNodeRecursion::Jump)
            }
            _ if is_hidden(&expr) => Transformed::new(expr, false, TreeNodeRecursion::Jump),
            _ => Transformed::no(expr),
        })
    };
    condition.transform_down(each).data()
}

/// Those of an expression, from those of its children.
fn lookups(expr: &Expr, mut children: Vec<Lookups>, filters: bool) -> Lookups {
    // `<>` becomes part of a list by a negation only, and none stands above what filters.
    if is_hidden(expr) || filters && children.iter().all(Lookups::is_empty) && is_inequality(expr) {
        return Lookups::new();
    }
    if !is_connective(expr) {
        children.iter_mut().flat_map(Lookups::values_mut).for_each(|lookup| lookup.plain = false);
    }
    let mut children = children.into_iter();
    let mut all = children.next().unwrap_or_default();
    for (operand, lookup) in children.flatten().chain(own_lookup(expr)) {
        let both = |known: &mut Lookup| *known = Lookup { listed: true, plain: known.plain && lookup.plain };
        all.entry(operand).and_modify(both).or_insert(lookup);
    }
    all
}

fn own_lookup(expr: &Expr) -> Option<(Operand, Lookup)> {
    let (operand, lookup) = match expr {
        Expr::InList(list) => {
            let plain = !list.negated && !list.expr.is_volatile() && list.list.iter().all(is_constant);
            (&list.expr, Lookup { listed: true, plain })
        }
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::Eq | Operator::NotEq), right }) => {
            let (operand, value) = if left.any_column_refs() { (left, right) } else { (right, left) };
            if value.any_column_refs() {
                return None;
            }
            (operand, Lookup { listed: false, plain: *op == Operator::Eq })
        }
        _ => return None,
    };
    Some((operand.column_refs().into_iter().min().cloned(), lookup))
}

fn is_connective(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or, .. }))
}

fn is_inequality(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryExpr(BinaryExpr { op: Operator::NotEq, .. }))
}

fn is_hidden(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == MAYBE)
}

fn is_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Cast(cast) => is_constant(&cast.expr),
        _ => matches!(expr, Expr::Literal(..)),
    }
}
