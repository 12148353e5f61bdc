//! Finds the side effects of a query, for callers that must know whether a query can be repeated.

use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Query, SetExpr, Value};

use crate::build::{arguments, item_expr};
use crate::function_class::{FunctionClass, find_call};
use crate::visit::{Visit, Visitor, for_each_expr};

/// The side effects of a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SideEffects {
    /// Whether the query contains a statement that writes, or calls a function that changes something outside the
    /// session.
    pub writes: bool,
    /// Whether the query takes an advisory lock that outlasts its transaction.
    pub locks_session: bool,
    /// The query's calls of `set_config`, except those known to be local to the transaction.
    pub settings: Vec<SetConfig>,
}

/// One call of `set_config(name, value, is_local)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetConfig {
    /// The name of the setting (the first argument).
    pub name: Argument,
    /// Whether the change is local to the transaction (the third argument).
    pub is_local: Argument,
    /// The index of the result column in which `set_config` returns the setting's new value. `None` if it is unknown,
    /// for example because the call is nested in another expression.
    pub column: Option<usize>,
}

/// An argument of `set_config`, classified by whether its value can be known without running the query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Argument {
    /// A string or boolean literal, as text.
    Literal(String),
    /// A parameter by its 0-based index, so `$1` is 0.
    Parameter(usize),
    /// An expression other than a string, a boolean or a parameter. Its value is unknown until the query runs.
    Computed,
}

/// Returns the side effects of `query`, at any depth.
#[must_use]
pub fn side_effects(query: &Query) -> SideEffects {
    let columns: Vec<&Expr> = match &*query.body {
        SetExpr::Select(select) => select.projection.iter().map_while(item_expr).collect(),
        _ => Vec::new(),
    };
    let mut effects = SideEffects { writes: query.visit(&mut WriteFinder).is_break(), ..SideEffects::default() };
    for_each_expr(query, |expr| {
        if let Expr::Function(function) = expr {
            let class = FunctionClass::of_call(function);
            effects.writes |= class.writes();
            effects.locks_session |= class == FunctionClass::SessionLock;
            if class == FunctionClass::SetConfig {
                let given = arguments(function).unwrap_or_default();
                let [name, is_local] =
                    [0, 2].map(|at| given.get(at).map_or(Argument::Computed, |expr| classify_argument(expr)));
                let column = columns.iter().position(|column| std::ptr::eq(*column, expr));
                if !matches!(&is_local, Argument::Literal(text) if text == "true") {
                    effects.settings.push(SetConfig { name, is_local, column });
                }
            }
        }
    });
    effects
}

/// A visitor that stops at a writing statement inside a query, such as a DELETE in WITH.
struct WriteFinder;

impl Visitor for WriteFinder {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        match &*query.body {
            SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_) => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    }
}

/// Returns whether `expr` calls any function with a side effect.
#[must_use]
pub fn has_side_effects(expr: &Expr) -> bool {
    find_call(expr, |_, class| class.writes() || class.is_called_for_effect()).is_some()
}

fn classify_argument(expr: &Expr) -> Argument {
    match expr {
        Expr::Nested(inner) | Expr::Cast { expr: inner, .. } => classify_argument(inner),
        Expr::Value(value) => match &value.value {
            Value::SingleQuotedString(text) => Argument::Literal(text.clone()),
            Value::Boolean(truth) => Argument::Literal(truth.to_string()),
            Value::Placeholder(name) => {
                let index = name.strip_prefix('$').and_then(|number| number.parse::<usize>().ok()?.checked_sub(1));
                index.map_or(Argument::Computed, Argument::Parameter)
            }
            _ => Argument::Computed,
        },
        _ => Argument::Computed,
    }
}
