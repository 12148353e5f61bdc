//! Finds the expression that computes a column, in the plan below a node. Arrow's types do not say all that PostgreSQL's do.

use std::cell::Cell;

use datafusion::arrow::datatypes::FieldRef;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::fields::field_of;

/// The most columns that are followed for one expression. Each definition may use a column many times, at each level.
pub(super) const STEPS_MAX: u32 = 10_000;

/// The node of a plan in which an expression stands.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    node: &'a LogicalPlan,
    steps_left: &'a Cell<u32>,
}

impl<'a> Place<'a> {
    pub(super) const fn new(node: &'a LogicalPlan, steps_left: &'a Cell<u32>) -> Self {
        Self { node, steps_left }
    }

    /// Returns the field of an expression, if one input has all of its columns.
    pub(super) fn field(self, expr: &Expr) -> Option<FieldRef> {
        let of_input = self.node.inputs().into_iter().find_map(|input| field_of(expr, input.schema()).ok());
        of_input.or_else(|| field_of(expr, &DFSchema::empty()).ok())
    }

    /// Returns the definition of a column. That of an unnested column gives the list of its values.
    pub(super) fn origin(self, column: &Column) -> Option<(&'a Expr, Self)> {
        self.steps_left.set(self.steps_left.get().checked_sub(1)?);
        let find = |input: &'a LogicalPlan| Some((input, input.schema().maybe_index_of_column(column)?));
        let (input, at) = self.node.inputs().into_iter().find_map(find)?;
        self.output(input, at)
    }

    /// Returns the definition of a column of another plan.
    pub(super) fn output(self, plan: &'a LogicalPlan, at: usize) -> Option<(&'a Expr, Self)> {
        let here = Self { node: plan, ..self };
        match plan {
            LogicalPlan::Projection(of) => Some((of.expr.get(at)?, here)),
            LogicalPlan::Aggregate(of) => {
                let first = of.schema.fields().len() - of.aggr_expr.len();
                match at.checked_sub(first) {
                    Some(at) => Some((of.aggr_expr.get(at)?, here)),
                    None => here.origin(&Column::from(of.schema.qualified_field(at))),
                }
            }
            LogicalPlan::Window(of) => match at.checked_sub(of.input.schema().fields().len()) {
                Some(at) => Some((of.window_expr.get(at)?, here)),
                None => self.output(&of.input, at),
            },
            LogicalPlan::Join(of) => here.origin(&Column::from(of.schema.qualified_field(at))),
            LogicalPlan::Unnest(of) => self.output(&of.input, *of.dependency_indices.get(at)?),
            LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Subquery(_)
            | LogicalPlan::Filter(_)
            | LogicalPlan::Sort(_)
            | LogicalPlan::Limit(_) => self.output(plan.inputs().first()?, at),
            _ => None,
        }
    }
}

/// Returns the name and the arguments of an aggregate, also over a window.
pub(super) fn aggregate(expr: &Expr) -> Option<(&str, &[Expr])> {
    match expr {
        Expr::AggregateFunction(call) => Some((call.func.name(), &call.params.args)),
        Expr::WindowFunction(call) => Some((call.fun.name(), &call.params.args)),
        _ => None,
    }
}
