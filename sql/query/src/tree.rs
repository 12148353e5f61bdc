//! Walks over plans and expressions, compiled once for each kind of tree.
//!
//! DataFusion's walks are generic over their closure, so every call compiles its own copy of the code for all kinds of
//! nodes. These traits pass the closure as a trait object instead. `clippy.toml` forbids the originals elsewhere.
//!
//! Each node that a walk visits is charged to the statement's [`syntax::budget`].

#![expect(clippy::disallowed_methods)]

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan};
use syntax::budget::spend;

type Visitor<'f, 'n, T> = &'f mut dyn FnMut(&'n T) -> Result<TreeNodeRecursion>;
type Rewriter<'f, T> = &'f mut dyn FnMut(T) -> Result<Transformed<T>>;

/// Makes each call of `visit` spend one node of the budget.
fn charged<Node, Output>(mut visit: impl FnMut(Node) -> Output) -> impl FnMut(Node) -> Output {
    move |node| {
        spend(1);
        visit(node)
    }
}

/// The methods of [`TreeNode`], with the same names and meanings. Import this trait in its place.
pub trait Tree: TreeNode {
    /// Visits all nodes from the top.
    fn apply<'n>(&'n self, visit: impl FnMut(&'n Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        TreeNode::apply(self, &mut charged(visit) as Visitor<'_, 'n, Self>)
    }

    /// Visits the children of this node.
    fn apply_children<'n>(
        &'n self,
        visit: impl FnMut(&'n Self) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        TreeNode::apply_children(self, &mut charged(visit) as Visitor<'_, 'n, Self>)
    }

    /// Returns whether any node matches.
    fn exists(&self, mut matches: impl FnMut(&Self) -> Result<bool>) -> Result<bool> {
        Ok(Tree::apply(self, |node| matches(node).map(stop_if))? == TreeNodeRecursion::Stop)
    }

    /// Rewrites the children of this node.
    fn map_children(self, rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::map_children(self, &mut charged(rewrite) as Rewriter<'_, Self>)
    }

    /// Rewrites all nodes from the top.
    fn transform_down(self, rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::transform_down(self, &mut charged(rewrite) as Rewriter<'_, Self>)
    }

    /// Rewrites all nodes from the leaves.
    fn transform_up(self, rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        TreeNode::transform_up(self, &mut charged(rewrite) as Rewriter<'_, Self>)
    }

    /// Rewrites each node before and after its children.
    fn transform_down_up(
        self,
        before: impl FnMut(Self) -> Result<Transformed<Self>>,
        mut after: impl FnMut(Self) -> Result<Transformed<Self>>,
    ) -> Result<Transformed<Self>> {
        let after = &mut after as Rewriter<'_, Self>;
        TreeNode::transform_down_up(self, &mut charged(before) as Rewriter<'_, Self>, after)
    }
}

impl<T: TreeNode> Tree for T {}

/// The walks of a logical plan that also reach its expressions or subqueries.
pub(crate) trait PlanTree: Sized {
    /// Visits the expressions of this node, but not their parts.
    fn visit_exprs(&self, visit: impl FnMut(&Expr) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion>;
    /// Visits all nodes from the top, including those of subqueries.
    fn visit_nodes(&self, visit: impl FnMut(&Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion>;
    /// Returns whether any part of the expressions of this node matches.
    fn any_expr(&self, matches: impl Fn(&Expr) -> bool) -> bool;
    /// Returns whether any node matches, including those of subqueries.
    fn any_node(&self, matches: impl Fn(&Self) -> bool) -> bool;
    /// Rewrites the expressions of this node, but not their parts.
    fn rewrite_exprs(self, rewrite: impl FnMut(Expr) -> Result<Transformed<Expr>>) -> Result<Transformed<Self>>;
    /// Rewrites the subqueries in the expressions of this node.
    fn rewrite_subqueries(self, rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;
    /// Rewrites all nodes from the top, including those of subqueries.
    fn rewrite_nodes_down(self, rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;
    /// Rewrites all nodes from the leaves, including those of subqueries.
    fn rewrite_nodes_up(self, rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;
}

impl PlanTree for LogicalPlan {
    fn visit_exprs(&self, mut visit: impl FnMut(&Expr) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        let mut visit = |node: &Expr| charged(&mut visit)(node);
        self.apply_expressions(&mut visit as &mut dyn FnMut(&Expr) -> Result<TreeNodeRecursion>)
    }

    fn visit_nodes(&self, mut visit: impl FnMut(&Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        let mut visit = |node: &Self| charged(&mut visit)(node);
        self.apply_with_subqueries(&mut visit as &mut dyn FnMut(&Self) -> Result<TreeNodeRecursion>)
    }

    fn any_expr(&self, matches: impl Fn(&Expr) -> bool) -> bool {
        let end = self.visit_exprs(|expr| Tree::apply(expr, |part| Ok(stop_if(matches(part)))));
        matches!(end, Ok(TreeNodeRecursion::Stop))
    }

    fn any_node(&self, matches: impl Fn(&Self) -> bool) -> bool {
        matches!(self.visit_nodes(|node| Ok(stop_if(matches(node)))), Ok(TreeNodeRecursion::Stop))
    }

    fn rewrite_exprs(self, rewrite: impl FnMut(Expr) -> Result<Transformed<Expr>>) -> Result<Transformed<Self>> {
        self.map_expressions(&mut charged(rewrite) as Rewriter<'_, Expr>)
    }

    fn rewrite_subqueries(self, rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        self.map_subqueries(&mut charged(rewrite) as Rewriter<'_, Self>)
    }

    fn rewrite_nodes_down(self, rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        self.transform_down_with_subqueries(&mut charged(rewrite) as Rewriter<'_, Self>)
    }

    fn rewrite_nodes_up(self, rewrite: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>> {
        self.transform_up_with_subqueries(&mut charged(rewrite) as Rewriter<'_, Self>)
    }
}

const fn stop_if(is_found: bool) -> TreeNodeRecursion {
    if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue }
}

/// Returns `expr` without its outer aliases.
pub(crate) fn strip_aliases(expr: &Expr) -> &Expr {
    match expr {
        Expr::Alias(alias) => strip_aliases(&alias.expr),
        _ => expr,
    }
}

/// Returns the number of nodes in an expression.
pub(crate) fn count_nodes(expr: &Expr) -> usize {
    let mut nodes = 0;
    let _ = Tree::apply(expr, |_| {
        nodes += 1;
        Ok(TreeNodeRecursion::Continue)
    });
    nodes
}

/// Returns whether an expression contains a subquery.
pub(crate) fn has_subquery(expr: &Expr) -> bool {
    let is = |expr: &Expr| {
        matches!(expr, Expr::ScalarSubquery(_) | Expr::InSubquery(_) | Expr::Exists(_) | Expr::SetComparison(_))
    };
    Tree::exists(expr, |expr| Ok(is(expr))).unwrap_or(true)
}

/// Applies `rewrite` to the expressions of one plan node, keeping their output names. An expression is skipped unless
/// `matches` is true for some part of it.
pub(crate) fn rewrite_expressions(
    plan: LogicalPlan,
    matches: fn(&Expr) -> bool,
    rewrite: impl Fn(Expr) -> Result<Transformed<Expr>>,
) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&plan);
    let checked = |expr: Expr| {
        if !Tree::exists(&expr, |part| Ok(matches(part)))? {
            return Ok(Transformed::no(expr));
        }
        let name = names.save(&expr);
        Ok(rewrite(expr)?.update_data(|expr| name.restore(expr)))
    };
    plan.rewrite_exprs(|expr| match expr {
        Expr::GroupingSet(_) => Tree::map_children(expr, checked),
        _ => checked(expr),
    })
}
