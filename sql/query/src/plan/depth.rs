//! Limits the depth of a plan. Plans are executed and dropped recursively, on threads with a fixed stack size.

use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNodeRecursion, TreeNodeVisitor};
use datafusion::logical_expr::{Expr, LogicalPlan};
use model::error;

use crate::tree::PlanTree;
use sql_context::error::to_datafusion;

/// The maximum number of operators between a scan and the client.
const OPERATORS_MAX: usize = 1024;

/// The maximum nesting depth of an expression. It is higher than the limit for a statement, because the expressions of
/// subqueries and views are merged into one.
const EXPRESSIONS_MAX: usize = 1536;

/// Rejects a plan that is too deep to run.
///
/// # Errors
///
/// 54001 if operators or expressions are nested too deeply.
pub(super) fn check(plan: &LogicalPlan) -> Result<()> {
    let mut operators = DepthChecker { current: 0, max: OPERATORS_MAX, what: "operators" };
    plan.visit_with_subqueries(&mut operators).map(|_| ())
}

/// Tracks the current nesting depth against a limit. As a visitor, it checks the depth of operators.
struct DepthChecker {
    current: usize,
    max: usize,
    what: &'static str,
}

impl DepthChecker {
    fn descend(&mut self) -> Result<TreeNodeRecursion> {
        self.current += 1;
        if self.current <= self.max {
            return Ok(TreeNodeRecursion::Continue);
        }
        let Self { max, what, .. } = self;
        let error = error!(StatementTooComplex, "query is nested too deeply: more than {max} levels of {what}");
        Err(to_datafusion(
            error.with_hint("Store the result of a part of the query with CREATE TABLE … AS, and query that table."),
        ))
    }
}

impl<'n> TreeNodeVisitor<'n> for DepthChecker {
    type Node = LogicalPlan;

    fn f_down(&mut self, node: &'n LogicalPlan) -> Result<TreeNodeRecursion> {
        node.visit_exprs(|expr| {
            datafusion::common::tree_node::TreeNode::visit(
                expr,
                &mut ExprDepthChecker(Self { current: 0, max: EXPRESSIONS_MAX, what: "expressions" }),
            )
        })?;
        self.descend()
    }

    fn f_up(&mut self, _: &'n LogicalPlan) -> Result<TreeNodeRecursion> {
        self.current -= 1;
        Ok(TreeNodeRecursion::Continue)
    }
}

/// A visitor that checks the nesting depth of one expression.
struct ExprDepthChecker(DepthChecker);

impl<'n> TreeNodeVisitor<'n> for ExprDepthChecker {
    type Node = Expr;

    fn f_down(&mut self, _: &'n Expr) -> Result<TreeNodeRecursion> {
        self.0.descend()
    }

    fn f_up(&mut self, _: &'n Expr) -> Result<TreeNodeRecursion> {
        self.0.current -= 1;
        Ok(TreeNodeRecursion::Continue)
    }
}
