//! Walks a plan from its tables upwards for [`LabelInference`]. It keeps track of the columns that are in scope in
//! subqueries, lateral joins and recursive queries.
//!
//! Start reading at [`LabelInference::rewrite_plan`].

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchemaRef, Result};
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, Subquery};

use super::labels::{LabelInference, Labels};
use crate::plan::decorrelate::is_lateral;
use crate::tree::{PlanTree, Tree};
use sql_functions::pg::casts::type_label::TypeLabel;

/// One input of a plan node, with the label of each of its columns.
pub(super) struct Input {
    schema: DFSchemaRef,
    pub(super) labels: Labels,
}

/// Returns the label of a column, from the last input that has it.
pub(super) fn find_label(inputs: &[Input], column: &Column) -> Option<TypeLabel> {
    inputs.iter().rev().find_map(|input| input.labels.get(input.schema.maybe_index_of_column(column)?))?.clone()
}

/// The columns that the current node can refer to.
#[derive(Default)]
pub(super) struct Scopes {
    /// A stack of inputs: first those of enclosing queries, then those of the current node.
    pub(super) inputs: Vec<Input>,
    /// The name of each enclosing recursive query, with the labels of its non-recursive term.
    recursions: Vec<(String, Labels)>,
}

impl LabelInference {
    /// Rewrites all nodes of a plan, and returns it with the labels of its outputs.
    pub(super) fn rewrite_plan(&mut self, plan: LogicalPlan) -> Result<(LogicalPlan, Labels)> {
        syntax::budget::spend(1);
        if let LogicalPlan::TableScan(scan) = &plan
            && let Some((_, labels)) = self.scopes.recursions.iter().rfind(|(name, _)| name == scan.table_name.table())
        {
            return Ok((plan, labels.clone()));
        }

        // The inputs of a node do not see each other, with two exceptions: the lateral side of a join sees the other
        // side, and the recursive term of a query reads the non-recursive one.
        let first_input = self.scopes.inputs.len();
        let outer_recursions = self.scopes.recursions.len();
        let is_join = matches!(plan, LogicalPlan::Join(_));
        let mut recursion =
            if let LogicalPlan::RecursiveQuery(query) = &plan { Some(query.name.clone()) } else { None };
        let mut inputs = Vec::new();
        let rewrite_input = |input: LogicalPlan| {
            if is_join && is_lateral(&input) {
                self.scopes.inputs.append(&mut inputs);
            }
            let (input, labels) = self.rewrite_plan(input)?;
            self.scopes.recursions.extend(recursion.take().map(|name| (name, labels.clone())));
            inputs.push(Input { schema: Arc::clone(input.schema()), labels });
            Ok(Transformed::yes(input))
        };
        let plan = plan.map_children(rewrite_input)?.data;
        self.scopes.inputs.append(&mut inputs);

        let rewritten = self.rewrite_node(plan, first_input)?;
        self.scopes.inputs.truncate(first_input);
        self.scopes.recursions.truncate(outer_recursions);
        Ok(rewritten)
    }

    /// Rewrites a subquery, and returns the label of its first output.
    pub(super) fn rewrite_subquery(&mut self, subquery: &mut Subquery) -> Result<Option<TypeLabel>> {
        let (plan, labels) = self.rewrite_plan(subquery.subquery.as_ref().clone())?;
        subquery.subquery = Arc::new(plan);
        Ok(labels.into_iter().next().flatten())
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
