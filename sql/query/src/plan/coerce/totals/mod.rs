//! Gives PostgreSQL's results for calculations on sums and averages of integers.
//!
//! In PostgreSQL, `sum` of bigints and `avg` of integers are numerics. Here they are a bigint and a double. When such a
//! *total* is divided, rounded or cast, it is first converted to a numeric.
//!
//! Arrow's types do not distinguish totals from other numbers, so one pass infers a [`NumberClass`] for every column.
//! It runs before coercion, while the plan has only explicit casts.
//!
//! Start reading at [`convert_operands`].

mod class;
mod exact;
mod wide;

pub(crate) use exact::exact_numeric_functions;

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::utils::{grouping_set_to_exprlist, merge_schema};
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan, Projection};

use super::as_aggregate_call;
use super::scopes::{ColumnInference, Input, Scopes, find_fact, find_subquery, rewrite_keeping_names};
use crate::tables::PlanContext;
use crate::tables::layout::TOTAL;
use crate::tree::{PlanTree, Tree};
use class::{Classifier, NumberClass};

/// Converts sums and averages of integers to numerics wherever a plan divides, rounds or casts them, or stores them as
/// integers.
pub(in crate::plan) fn convert_operands(plan: LogicalPlan, context: &PlanContext) -> Result<LogicalPlan> {
    let is_total =
        |expr: &Expr| as_aggregate_call(expr).is_some_and(|(name, _)| name == "sum" || class::is_statistic(name));
    let is_stored = !context.integer_outputs.is_empty() || context.findings.is_some();
    let has_expression = |matches: fn(&Expr) -> bool| plan.any_node(|node| node.any_expr(matches));
    let has_work =
        reads_stored_totals(&plan) || has_expression(is_total) && (is_stored || has_expression(class::may_convert));
    if !has_work {
        return Ok(plan);
    }

    let (plan, classes) = ClassInference { context, scopes: Scopes::new() }.rewrite_plan(plan)?;
    if let Some(findings) = &context.findings {
        findings.lock().totals =
            classes.iter().enumerate().filter_map(|(at, class)| Some((at, class.to_total()?))).collect();
    }

    // Writing an average to an integer column is a cast that the plan does not show.
    let is_cast =
        |at: usize| classes[at].is_average() && context.integer_outputs.contains(&at) && !context.tdengine_functions;
    if !(0..classes.len()).any(is_cast) {
        return Ok(plan);
    }
    let mut outputs: Vec<Expr> = plan.schema().columns().into_iter().map(Expr::Column).collect();
    outputs
        .iter_mut()
        .enumerate()
        .filter(|(at, _)| is_cast(*at))
        .for_each(|(at, output)| exact::make_exact(output, classes[at]));
    Projection::try_new(outputs, Arc::new(plan)).map(LogicalPlan::Projection)
}

fn reads_stored_totals(plan: &LogicalPlan) -> bool {
    plan.any_node(|node| {
        matches!(node, LogicalPlan::TableScan(_))
            && node.schema().fields().iter().any(|field| field.metadata().contains_key(TOTAL))
    })
}

fn find_class(inputs: &[Input<NumberClass>], column: &Column) -> NumberClass {
    find_fact(inputs, column).copied().unwrap_or(NumberClass::Other)
}

/// The pass that tracks sums and averages of integers, and converts them to `numeric` where they are divided, rounded
/// or cast.
struct ClassInference<'a> {
    context: &'a PlanContext,
    scopes: Scopes<NumberClass>,
}

impl ColumnInference for ClassInference<'_> {
    type Fact = NumberClass;

    fn scopes(&mut self) -> &mut Scopes<NumberClass> {
        &mut self.scopes
    }

    fn rewrite_node(&mut self, node: LogicalPlan, first_input: usize) -> Result<(LogicalPlan, Vec<NumberClass>)> {
        let schema = merge_schema(&node.inputs());
        let mut computed = Vec::new();
        let node = rewrite_keeping_names(node, |expr| {
            let (expr, class) = self.rewrite_expr(expr, &schema, first_input)?;
            computed.push(class);
            Ok(expr)
        })?;

        let inputs = &self.scopes.inputs[first_input..];
        let classes = classify_columns(&node, inputs, computed)?;
        let node = wide::widen_aggregates(node, |column| find_class(inputs, column))?;
        Ok((node, classes))
    }
}

impl ClassInference<'_> {
    /// Converts the integer sums and averages in `expr` to `numeric` where needed, and returns it with its
    /// [`NumberClass`]. Columns are looked up in the inputs from `first` on, and outer references in the earlier ones.
    fn rewrite_expr(&mut self, expr: Expr, schema: &DFSchema, first: usize) -> Result<(Expr, NumberClass)> {
        let mut operands = Vec::new();
        let rewrite_operand = |operand| {
            let (operand, class) = self.rewrite_expr(operand, schema, first)?;
            operands.push(class);
            Ok(Transformed::yes(operand))
        };
        let mut expr = expr.map_children(rewrite_operand)?.data;

        let is_scalar = matches!(expr, Expr::ScalarSubquery(_));
        if let Some(subquery) = find_subquery(&mut expr) {
            let class = self.rewrite_subquery(subquery)?.filter(|_| is_scalar).unwrap_or(NumberClass::Other);
            return Ok((expr, class));
        }
        let class = match &mut expr {
            Expr::Column(column) => find_class(&self.scopes.inputs[first..], column),
            Expr::OuterReferenceColumn(_, column) => find_class(&self.scopes.inputs[..first], column),
            other => Classifier { schema, context: self.context }.convert(other, &operands),
        };
        Ok((expr, class))
    }
}

/// Returns the [`NumberClass`] of each output column of a plan node, so that its parent can recognize integer sums and
/// averages. `computed` has the class of each of the node's expressions.
fn classify_columns(
    plan: &LogicalPlan,
    inputs: &[Input<NumberClass>],
    computed: Vec<NumberClass>,
) -> Result<Vec<NumberClass>> {
    let fields = plan.schema().fields();
    let classify_inputs = |at: usize| NumberClass::common(inputs.iter().filter_map(|input| input.facts.get(at)));
    Ok(match plan {
        LogicalPlan::Projection(_) => computed,
        LogicalPlan::Distinct(Distinct::On(node)) => computed[node.on_expr.len()..][..fields.len()].to_vec(),
        LogicalPlan::Window(_) => [inputs[0].facts.as_slice(), &computed].concat(),
        LogicalPlan::Aggregate(node) => {
            let classify = |key: &Expr| match (node.group_expr.iter().position(|written| written == key), key) {
                (Some(at), _) => computed[at],
                (None, Expr::Column(column)) => find_class(inputs, column),
                (None, _) => NumberClass::Other,
            };
            let mut classes: Vec<_> = grouping_set_to_exprlist(&node.group_expr)?.into_iter().map(classify).collect();
            classes.resize(fields.len() - node.aggr_expr.len(), NumberClass::Other);
            classes.extend(&computed[computed.len() - node.aggr_expr.len()..]);
            classes
        }
        LogicalPlan::Values(_) => {
            (0..fields.len()).map(|at| NumberClass::common(computed.iter().skip(at).step_by(fields.len()))).collect()
        }
        LogicalPlan::Unnest(node) => node.dependency_indices.iter().copied().map(classify_inputs).collect(),
        LogicalPlan::Join(_) => plan.schema().columns().iter().map(|column| find_class(inputs, column)).collect(),
        // The non-recursive term determines the types.
        LogicalPlan::RecursiveQuery(_) => inputs[0].facts.clone(),
        _ if inputs.is_empty() => fields.iter().map(|field| NumberClass::from_column(field)).collect(),
        _ => (0..fields.len()).map(classify_inputs).collect(),
    })
}
