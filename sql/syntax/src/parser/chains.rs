//! Long rows of AND, OR and set operations as flat trees: the grammar makes them as deep as they are long.

use std::ops::ControlFlow;

use sqlparser::ast::{BinaryOperator, Expr, Query, SetExpr, SetOperator, SetQuantifier, Table, Value};

use crate::visit::{VisitMut, VisitorMut};

/// Operands from which on a row is long. Shorter ones stay as they were written, and so do their plans.
pub(super) const LONG: usize = 32;

/// Makes every long row inside `of` as flat as can be. The operands stay in their order.
pub(super) fn flatten(of: &mut impl VisitMut) {
    let _ = of.visit(&mut Flattener);
}

struct Flattener;

impl VisitorMut for Flattener {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        flatten_sets(&mut query.body);
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let op = match expr {
            Expr::BinaryOp { op: op @ (BinaryOperator::And | BinaryOperator::Or), .. } => op.clone(),
            _ => return ControlFlow::Continue(()),
        };
        if length(expr, &op) >= LONG {
            let nothing = Expr::Value(Value::Null.with_empty_span());
            let operands = operands(std::mem::replace(expr, nothing), &op);
            let join = |left, right| Expr::BinaryOp { left: Box::new(left), op: op.clone(), right: Box::new(right) };
            if let Some(flat) = balanced(operands, join) {
                *expr = flat;
            }
        }
        ControlFlow::Continue(())
    }
}

/// The operands of a row of `op`, which leans left.
fn length(mut expr: &Expr, of: &BinaryOperator) -> usize {
    let mut count = 1;
    while let Expr::BinaryOp { left, op, .. } = expr
        && op == of
    {
        (expr, count) = (left, count + 1);
    }
    count
}

fn operands(mut expr: Expr, of: &BinaryOperator) -> Vec<Expr> {
    let mut operands = Vec::new();
    loop {
        match expr {
            Expr::BinaryOp { left, op, right } if op == *of => {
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

/// One tree of all items, in their order, whose sides are equally deep.
pub fn balanced<T>(mut items: Vec<T>, join: impl Fn(T, T) -> T) -> Option<T> {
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

/// The same for set operations. The last one stays on top: behind WITH RECURSIVE its sides are not alike.
fn flatten_sets(body: &mut SetExpr) {
    let mut open = vec![body];
    while let Some(body) = open.pop() {
        let long = length_of_sets(body) >= LONG;
        let SetExpr::SetOperation { op, set_quantifier, left, right } = body else { continue };
        if long {
            let nothing = SetExpr::Table(Box::new(Table { table_name: None, schema_name: None }));
            let mut sides = sides(std::mem::replace(left.as_mut(), nothing), *op, *set_quantifier);
            sides.iter_mut().for_each(flatten_sets);
            let join = |left, right| {
                let (left, right) = (Box::new(left), Box::new(right));
                SetExpr::SetOperation { op: *op, set_quantifier: *set_quantifier, left, right }
            };
            if let Some(flat) = balanced(sides, join) {
                **left = flat;
            }
        } else {
            open.push(left);
        }
        open.push(right);
    }
}

/// The sides of a row of set operations of one kind, which leans left. EXCEPT is none: its sides cannot be put together otherwise.
fn length_of_sets(mut body: &SetExpr) -> usize {
    let SetExpr::SetOperation { op: of, set_quantifier: quantifier, .. } = body else { return 1 };
    let mut count = 1;
    while let SetExpr::SetOperation { op, set_quantifier, left, .. } = body
        && (op, set_quantifier) == (of, quantifier)
        && *op != SetOperator::Except
    {
        (body, count) = (left, count + 1);
    }
    count
}

fn sides(mut body: SetExpr, of: SetOperator, quantifier: SetQuantifier) -> Vec<SetExpr> {
    let mut sides = Vec::new();
    loop {
        match body {
            SetExpr::SetOperation { op, set_quantifier, left, right } if op == of && set_quantifier == quantifier => {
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
