//! Rebalances long chains of AND, OR and set operations. The parser builds them as trees that are as deep as the chains
//! are long.

use std::ops::ControlFlow;

use sqlparser::ast::{BinaryOperator, Expr, Query, SetExpr, SetOperator, SetQuantifier, Table, Value};

use crate::visit::{VisitMut, VisitorMut};

/// The minimum number of operands for which a chain such as `a OR b OR …` is rebuilt as a balanced tree. Shorter chains
/// are left alone, so their query plans do not change.
pub(super) const LONG_CHAIN_MIN: usize = 32;

/// Rebuilds every long chain of AND, OR or set operations in `tree` as a balanced tree, to limit its depth. The order
/// of the operands is preserved.
pub(super) fn rebalance(tree: &mut impl VisitMut) {
    let _ = tree.visit(&mut Rebalancer);
}

/// A visitor that rebalances long chains of operators and set operations.
struct Rebalancer;

impl VisitorMut for Rebalancer {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        rebalance_sets(&mut query.body);
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let op = match expr {
            Expr::BinaryOp { op: op @ (BinaryOperator::And | BinaryOperator::Or), .. } => op.clone(),
            _ => return ControlFlow::Continue(()),
        };
        if chain_length(expr, &op) >= LONG_CHAIN_MIN {
            let nothing = Expr::Value(Value::Null.with_empty_span());
            let operands = into_operands(std::mem::replace(expr, nothing), &op);
            let join = |left, right| Expr::BinaryOp { left: Box::new(left), op: op.clone(), right: Box::new(right) };
            if let Some(flat) = build_balanced(operands, join) {
                *expr = flat;
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns the number of operands in a left-deep chain of `operator`.
fn chain_length(mut expr: &Expr, operator: &BinaryOperator) -> usize {
    let mut count = 1;
    while let Expr::BinaryOp { left, op, .. } = expr
        && op == operator
    {
        (expr, count) = (left, count + 1);
    }
    count
}

fn into_operands(mut expr: Expr, operator: &BinaryOperator) -> Vec<Expr> {
    let mut operands = Vec::new();
    loop {
        match expr {
            Expr::BinaryOp { left, op, right } if op == *operator => {
                operands.push(*right);
                expr = *left;
            }
            first => {
                operands.push(first);
                operands.reverse();
                return operands;
            }
        }
    }
}

/// Combines the items, in order, into a balanced tree. Returns `None` if there are no items.
pub fn build_balanced<T>(mut items: Vec<T>, join: impl Fn(T, T) -> T) -> Option<T> {
    while items.len() > 1 {
        let mut before = items.into_iter();
        items = Vec::new();
        while let Some(left) = before.next() {
            items.push(match before.next() {
                Some(right) => join(left, right),
                None => left,
            });
        }
    }
    items.pop()
}

/// Rebalances long chains of set operations. The last operation stays at the root, because in WITH RECURSIVE its two
/// sides have different roles.
fn rebalance_sets(body: &mut SetExpr) {
    let mut open = vec![body];
    while let Some(body) = open.pop() {
        let long = set_chain_length(body) >= LONG_CHAIN_MIN;
        let SetExpr::SetOperation { op, set_quantifier, left, right } = body else { continue };
        if long {
            let nothing = SetExpr::Table(Box::new(Table { table_name: None, schema_name: None }));
            let mut sides = into_set_operands(std::mem::replace(left.as_mut(), nothing), *op, *set_quantifier);
            sides.iter_mut().for_each(rebalance_sets);
            let join = |left, right| {
                let left = Box::new(left);
                let right = Box::new(right);
                SetExpr::SetOperation { op: *op, set_quantifier: *set_quantifier, left, right }
            };
            if let Some(flat) = build_balanced(sides, join) {
                **left = flat;
            }
        } else {
            open.push(left);
        }
        open.push(right);
    }
}

/// Returns the number of operands in a left-deep chain of one kind of set operation. EXCEPT does not form a chain,
/// because it is not associative.
fn set_chain_length(mut body: &SetExpr) -> usize {
    let SetExpr::SetOperation { op: operator, set_quantifier: quantifier, .. } = body else { return 1 };
    let mut count = 1;
    while let SetExpr::SetOperation { op, set_quantifier, left, .. } = body
        && (op, set_quantifier) == (operator, quantifier)
        && *op != SetOperator::Except
    {
        (body, count) = (left, count + 1);
    }
    count
}

fn into_set_operands(mut body: SetExpr, operator: SetOperator, quantifier: SetQuantifier) -> Vec<SetExpr> {
    let mut sides = Vec::new();
    loop {
        match body {
            SetExpr::SetOperation { op, set_quantifier, left, right }
                if op == operator && set_quantifier == quantifier =>
            {
                sides.push(*right);
                body = *left;
            }
            first => {
                sides.push(first);
                sides.reverse();
                return sides;
            }
        }
    }
}
