//! Walks a plan from its tables upwards, for the passes that infer a *fact* about each column and rewrite expressions
//! by those facts. It keeps track of what is in scope in subqueries, lateral joins and recursive queries.
//!
//! Start reading at [`ColumnInference`].

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchemaRef, Result};
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, Subquery};

use crate::plan::decorrelate::is_lateral;
use crate::tree::{PlanTree, Tree};

/// One input of a plan node, with the fact about each of its columns.
pub(super) struct Input<F> {
    schema: DFSchemaRef,
    pub(super) facts: Vec<F>,
}

/// Returns the fact about a column, from the last input that has it.
pub(super) fn find_fact<'a, F>(inputs: &'a [Input<F>], column: &Column) -> Option<&'a F> {
    inputs.iter().rev().find_map(|input| input.facts.get(input.schema.maybe_index_of_column(column)?))
}

/// The columns that the current node can refer to.
pub(super) struct Scopes<F> {
    /// A stack of inputs: first those of enclosing queries, then those of the current node.
    pub(super) inputs: Vec<Input<F>>,
    /// The name of each enclosing recursive query, with the facts of its non-recursive term.
    recursions: Vec<(String, Vec<F>)>,
}

impl<F> Scopes<F> {
    pub(super) const fn new() -> Self {
        Self { inputs: Vec::new(), recursions: Vec::new() }
    }
}

/// A pass that infers a fact about each column.
pub(super) trait ColumnInference {
    type Fact: Clone;

    fn scopes(&mut self) -> &mut Scopes<Self::Fact>;

    /// Rewrites one node, and returns it with the facts about its outputs. Its inputs are rewritten already, and start
    /// at `first_input` in the scopes.
    fn rewrite_node(&mut self, node: LogicalPlan, first_input: usize) -> Result<(LogicalPlan, Vec<Self::Fact>)>;

    /// Rewrites all nodes of a plan, and returns it with the facts about its outputs.
    fn rewrite_plan(&mut self, plan: LogicalPlan) -> Result<(LogicalPlan, Vec<Self::Fact>)> {
        syntax::budget::spend(1);
        if let LogicalPlan::TableScan(scan) = &plan
            && let Some((_, facts)) = self.scopes().recursions.iter().rfind(|(name, _)| name == scan.table_name.table())
        {
            return Ok((plan, facts.clone()));
        }

        // The inputs of a node do not see each other, with two exceptions: the lateral side of a join sees the other
        // side, and the recursive term of a query reads the non-recursive one.
        let first_input = self.scopes().inputs.len();
        let outer_recursions = self.scopes().recursions.len();
        let is_join = matches!(plan, LogicalPlan::Join(_));
        let mut recursion =
            if let LogicalPlan::RecursiveQuery(query) = &plan { Some(query.name.clone()) } else { None };
        let mut inputs = Vec::new();
        let rewrite_input = |input: LogicalPlan| {
            if is_join && is_lateral(&input) {
                self.scopes().inputs.append(&mut inputs);
            }
            let (input, facts) = self.rewrite_plan(input)?;
            self.scopes().recursions.extend(recursion.take().map(|name| (name, facts.clone())));
            inputs.push(Input { schema: Arc::clone(input.schema()), facts });
            Ok(Transformed::yes(input))
        };
        let plan = plan.map_children(rewrite_input)?.data;
        self.scopes().inputs.append(&mut inputs);

        let rewritten = self.rewrite_node(plan, first_input)?;
        self.scopes().inputs.truncate(first_input);
        self.scopes().recursions.truncate(outer_recursions);
        Ok(rewritten)
    }

    /// Rewrites a subquery, and returns the fact about its first output.
    fn rewrite_subquery(&mut self, subquery: &mut Subquery) -> Result<Option<Self::Fact>> {
        let (plan, facts) = self.rewrite_plan(subquery.subquery.as_ref().clone())?;
        subquery.subquery = Arc::new(plan);
        Ok(facts.into_iter().next())
    }
}

/// Returns the subquery that an expression consists of or compares with.
pub(super) fn find_subquery(expr: &mut Expr) -> Option<&mut Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery)
        | Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::SetComparison(SetComparison { subquery, .. }) => Some(subquery),
        _ => None,
    }
}

/// Rewrites each expression of a node and each member of its grouping sets. The node's outputs keep their names.
pub(super) fn rewrite_keeping_names(
    node: LogicalPlan,
    mut rewrite: impl FnMut(Expr) -> Result<Expr>,
) -> Result<LogicalPlan> {
    // The expressions of Unnest are the columns that it expands, and must stay columns.
    if matches!(node, LogicalPlan::Unnest(_)) {
        return Ok(node);
    }

    let names = NamePreserver::new(&node);
    let is_values = matches!(node, LogicalPlan::Values(_));
    let mut rewrite_member = |expr: Expr| {
        let name = names.save(&expr);
        let expr = rewrite(expr)?;
        Ok(Transformed::yes(if is_values { expr } else { name.restore(expr) }))
    };
    let rewrite_members = |expr| {
        if let Expr::GroupingSet(_) = expr { expr.map_children(&mut rewrite_member) } else { rewrite_member(expr) }
    };
    Ok(node.rewrite_exprs(rewrite_members)?.data)
}
