//! Keeps the planning of deeply nested expressions from taking exponential time.
//!
//! - Comparisons of rows, and those with ANY or ALL, are planned as several tests of the same operand. If they are
//!   nested or volatile, their operands are bound to variables: `__bind(operand, (variable) -> tests)`.
//! - DataFusion derives the type of a CASE and whether it can be NULL in two separate walks, each of which starts both
//!   again below a function call. A nested CASE therefore gets a form for which it needs only the first.
//!
//! Start reading at [`NestingTracker`].

use sqlparser::ast::{
    BinaryOperator, CaseWhen, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, LambdaFunction,
    LambdaFunctionParameter, LambdaSyntax, OneOrManyWithParens, Query, UnaryOperator,
};

use super::rows::row_fields;
use super::system_name;
use crate::copies::mark_subqueries;
use syntax::build::{self, call, strip_parentheses, take};
use syntax::function_class::has_volatile_call;
use syntax::visit::{any_expr, for_each_expr_mut};

/// The function that evaluates its last argument, with the others as the values of its variables.
pub(crate) const BIND: &str = "__bind";
/// The start of the name of a variable, which its position follows. In the syntax it is a call, so that lowering does
/// not take it for a column.
const VARIABLE: &str = "__operand";

/// The levels of comparisons that may copy their operands.
const COPYING_LEVELS_MAX: u8 = 1;
/// The levels of CASE that stay as they are.
pub(crate) const CASE_LEVELS_MAX: u8 = 4;
/// Smaller operands are always copied.
const BOUND_NODES_MIN: usize = 8;

/// Returns the name of the variable for an operand of [`BIND`].
pub(crate) fn variable_name(position: usize) -> String {
    format!("{VARIABLE}{position}")
}

/// The most levels of each costly construct on a path from an expression to a leaf.
#[derive(Clone, Copy, Default)]
struct Levels {
    copying: u8,
    cases: u8,
}

/// Follows a walk over expressions, and rewrites those that are nested deeply.
#[derive(Default)]
pub(super) struct NestingTracker {
    /// The levels found so far below each expression that encloses the current one.
    enclosing: Vec<Levels>,
}

impl NestingTracker {
    pub(super) fn enter(&mut self) {
        self.enclosing.push(Levels::default());
    }

    /// Leaves an expression. Returns the operands that it has replaced with variables, which the caller must pass to
    /// [`bind`] after its own rewrites.
    pub(super) fn leave(&mut self, expr: &mut Expr, counter: &mut usize) -> Vec<Expr> {
        let mut levels = self.enclosing.pop().unwrap_or_default();
        let mut operands = Vec::new();
        if let Expr::Case { operand, conditions, .. } = expr {
            levels.cases = levels.cases.saturating_add(1);
            if levels.cases > CASE_LEVELS_MAX {
                declare_nullable(operand, conditions);
            }
        } else if let Some(sides) = list_copied_sides(expr) {
            levels.copying = levels.copying.saturating_add(1);
            for side in sides {
                replace_operands(side, levels.copying > COPYING_LEVELS_MAX, &mut operands);
                if row_fields(side).is_some() {
                    mark_subqueries(side, counter);
                }
            }
        }
        if let Some(outer) = self.enclosing.last_mut() {
            *outer = Levels { copying: outer.copying.max(levels.copying), cases: outer.cases.max(levels.cases) };
        }
        operands
    }
}

/// Turns `CASE WHEN a THEN b END` into `CASE false WHEN NULL THEN NULL WHEN NOT a THEN b END`. DataFusion sees at the
/// first branch that this can be NULL. Its optimizer also does not expand a CASE with a subject into AND and OR.
fn declare_nullable(subject: &mut Option<Box<Expr>>, branches: &mut Vec<CaseWhen>) {
    if subject.is_none() {
        *subject = Some(Box::new(build::boolean(false)));
        for CaseWhen { condition, .. } in branches.iter_mut() {
            *condition = Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(take(condition)) };
        }
    }
    branches.insert(0, CaseWhen { condition: build::null(), result: build::null() });
}

/// Returns the sides of a comparison that is planned as several tests, or `None` for another expression.
fn list_copied_sides(expr: &mut Expr) -> Option<Vec<&mut Expr>> {
    use BinaryOperator::{Gt, GtEq, Lt, LtEq};
    let is_row = |side: &Expr| row_fields(side).is_some();
    let is_subquery = |side: &Expr| matches!(strip_parentheses(side), Expr::Subquery(_));
    match expr {
        Expr::BinaryOp { left, op: Lt | LtEq | Gt | GtEq, right } => {
            (is_row(left) && is_row(right)).then(|| vec![&mut **left, right])
        }
        Expr::Between { expr, low, high, .. } => is_row(expr).then(|| vec![&mut **expr, low, high]),
        Expr::InList { expr, list, .. } => is_row(expr).then(|| std::iter::once(&mut **expr).chain(list).collect()),
        Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. } => {
            (!is_subquery(right)).then(|| vec![&mut **left, right])
        }
        Expr::Like { expr, pattern, any, .. } | Expr::ILike { expr, pattern, any, .. } => {
            let is_all =
                matches!(&**pattern, Expr::Function(call) if system_name(&call.name).as_deref() == Some("all"));
            (*any || is_all).then(|| vec![&mut **expr])
        }
        _ => None,
    }
}

/// Moves one side of a comparison, or its fields or elements, to `operands` if they are volatile, or large and
/// in a nested comparison.
fn replace_operands(side: &mut Expr, is_nested: bool, operands: &mut Vec<Expr>) {
    let is_row = row_fields(side).is_some();
    match side {
        Expr::Nested(inner) => replace_operands(inner, is_nested, operands),
        Expr::Tuple(parts) | Expr::Array(sqlparser::ast::Array { elem: parts, .. }) => {
            parts.iter_mut().for_each(|part| replace_operands(part, is_nested, operands));
        }
        Expr::Function(row) if is_row => {
            list_arguments(&mut row.args).for_each(|part| replace_operands(part, is_nested, operands))
        }
        _ => {
            let mut small = 0..BOUND_NODES_MIN;
            if is_nested && any_expr(side, |_| small.next().is_none()) || has_volatile_call(side) {
                operands.push(std::mem::replace(side, call(&variable_name(operands.len()), Vec::new())));
            }
        }
    }
}

fn list_arguments(arguments: &mut FunctionArguments) -> impl DoubleEndedIterator<Item = &mut Expr> {
    let arguments = if let FunctionArguments::List(list) = arguments { &mut list.args[..] } else { &mut [] };
    arguments.iter_mut().filter_map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
        _ => None,
    })
}

/// Gives the variables in `body` their values.
pub(super) fn bind(mut operands: Vec<Expr>, body: &mut Expr) {
    if !operands.is_empty() {
        operands.push(take(body));
        *body = call(BIND, operands);
    }
}

/// Gives the bindings of a lowered query the syntax of lambdas, which DataFusion can plan.
pub(crate) fn declare_variables(query: &mut Query) {
    for_each_expr_mut(query, |expr| {
        let Expr::Function(call) = expr else { return };
        let Some(name) = call.name.0.last().and_then(|name| name.as_ident()) else { return };
        if name.value.starts_with(VARIABLE) {
            *expr = build::column(&name.value);
        } else if name.value == BIND {
            let mut arguments = list_arguments(&mut call.args);
            let Some(body) = arguments.next_back() else { return };
            let declare = |at| LambdaFunctionParameter { name: build::ident(&variable_name(at)), data_type: None };
            let params = OneOrManyWithParens::Many((0..arguments.count()).map(declare).collect());
            *body = Expr::Lambda(LambdaFunction { params, body: Box::new(take(body)), syntax: LambdaSyntax::Arrow });
        }
    });
}
