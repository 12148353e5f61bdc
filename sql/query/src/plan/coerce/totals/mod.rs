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
use datafusion::common::{Column, DFSchema, DFSchemaRef, Result};
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{grouping_set_to_exprlist, merge_schema};
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan, Projection};

use super::as_aggregate_call;
use crate::plan::decorrelate::is_lateral;
use crate::plan::runtime::planner_pool::check_planning_cancelled;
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
    let (plan, classes) = ClassInference { context, scopes: Vec::new(), recursions: Vec::new() }.rewrite_plan(plan)?;
    if let Some(findings) = &context.findings {
        findings.lock().totals =
            classes.iter().enumerate().filter_map(|(at, class)| Some((at, class.to_total()?))).collect();
    }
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

/// The schema of one input of a plan node, with each column's [`NumberClass`], which tells whether it holds a sum or
/// average of integers.
type Scope = (DFSchemaRef, Vec<NumberClass>);

fn find_class(scopes: &[Scope], column: &Column) -> NumberClass {
    let find = |(schema, classes): &Scope| classes.get(schema.maybe_index_of_column(column)?).copied();
    scopes.iter().rev().find_map(find).unwrap_or(NumberClass::Other)
}

/// The state of the plan traversal that tracks sums and averages of integers, and converts them to `numeric` where they
/// are divided, rounded or cast.
struct ClassInference<'a> {
    context: &'a PlanContext,
    /// The plan inputs whose columns are in scope, as a stack: first those of enclosing queries, then those of the
    /// current node.
    scopes: Vec<Scope>,
    /// The name of each enclosing recursive query, with the classes of its non-recursive term.
    recursions: Vec<(String, Vec<NumberClass>)>,
}

impl ClassInference<'_> {
    /// Converts the integer sums and averages in `plan` to `numeric` where needed. Returns the new plan and the
    /// [`NumberClass`] of each output column.
    fn rewrite_plan(&mut self, plan: LogicalPlan) -> Result<(LogicalPlan, Vec<NumberClass>)> {
        check_planning_cancelled()?;
        if let LogicalPlan::TableScan(scan) = &plan
            && let Some((_, classes)) = self.recursions.iter().rfind(|(name, _)| name == scan.table_name.table())
        {
            return Ok((plan, classes.clone()));
        }
        let first = self.scopes.len();
        let depth = self.recursions.len();
        let mut recursion =
            if let LogicalPlan::RecursiveQuery(query) = &plan { Some(query.name.clone()) } else { None };
        let is_join = matches!(plan, LogicalPlan::Join(_));
        let mut inputs = Vec::new();
        let rewrite_input = |input: LogicalPlan| {
            if is_join && is_lateral(&input) {
                self.scopes.append(&mut inputs);
            }
            let (input, classes) = self.rewrite_plan(input)?;
            self.recursions.extend(recursion.take().map(|name| (name, classes.clone())));
            inputs.push((Arc::clone(input.schema()), classes));
            Ok(Transformed::yes(input))
        };
        let mut plan = plan.map_children(rewrite_input)?.data;
        self.scopes.append(&mut inputs);
        let schema = merge_schema(&plan.inputs());
        let names = NamePreserver::new(&plan);
        let mut computed = Vec::new();
        let is_values = matches!(plan, LogicalPlan::Values(_));
        if !matches!(plan, LogicalPlan::Unnest(_)) {
            let mut rewrite = |expr: Expr| {
                let name = names.save(&expr);
                let (expr, class) = self.rewrite_expr(expr, &schema, first)?;
                computed.push(class);
                Ok(Transformed::yes(if is_values { expr } else { name.restore(expr) }))
            };
            let each =
                |expr| if let Expr::GroupingSet(_) = expr { expr.map_children(&mut rewrite) } else { rewrite(expr) };
            plan = plan.rewrite_exprs(each)?.data;
        }
        let classes = classify_columns(&plan, &self.scopes[first..], computed)?;
        let plan = wide::widen_aggregates(plan, |column| find_class(&self.scopes[first..], column))?;
        self.scopes.truncate(first);
        self.recursions.truncate(depth);
        Ok((plan, classes))
    }

    /// Converts the integer sums and averages in `expr` to `numeric` where needed, and returns it with its
    /// [`NumberClass`]. Columns are looked up in `self.scopes[first..]`, and outer references in the earlier scopes.
    fn rewrite_expr(&mut self, expr: Expr, schema: &DFSchema, first: usize) -> Result<(Expr, NumberClass)> {
        let mut operands = Vec::new();
        let rewrite_operand = |operand| {
            let (operand, class) = self.rewrite_expr(operand, schema, first)?;
            operands.push(class);
            Ok(Transformed::yes(operand))
        };
        let mut expr = expr.map_children(rewrite_operand)?.data;
        let is_scalar = matches!(expr, Expr::ScalarSubquery(_));
        let class = match &mut expr {
            Expr::Column(column) => find_class(&self.scopes[first..], column),
            Expr::OuterReferenceColumn(_, column) => find_class(&self.scopes[..first], column),
            Expr::ScalarSubquery(subquery)
            | Expr::Exists(Exists { subquery, .. })
            | Expr::InSubquery(InSubquery { subquery, .. })
            | Expr::SetComparison(SetComparison { subquery, .. }) => {
                let (plan, classes) = self.rewrite_plan(subquery.subquery.as_ref().clone())?;
                subquery.subquery = Arc::new(plan);
                classes.first().copied().filter(|_| is_scalar).unwrap_or(NumberClass::Other)
            }
            other => Classifier { schema, context: self.context }.convert(other, &operands),
        };
        Ok((expr, class))
    }
}

/// Returns the [`NumberClass`] of each output column of a plan node, so that its parent can recognize integer sums and
/// averages. `computed` has the class of each of the node's expressions.
fn classify_columns(plan: &LogicalPlan, inputs: &[Scope], computed: Vec<NumberClass>) -> Result<Vec<NumberClass>> {
    let fields = plan.schema().fields();
    let of_inputs = |at: usize| NumberClass::common(inputs.iter().filter_map(|(_, classes)| classes.get(at)));
    Ok(match plan {
        LogicalPlan::Projection(_) => computed,
        LogicalPlan::Distinct(Distinct::On(of)) => computed[of.on_expr.len()..][..fields.len()].to_vec(),
        LogicalPlan::Window(_) => [inputs[0].1.as_slice(), &computed].concat(),
        LogicalPlan::Aggregate(of) => {
            let classify = |key: &Expr| match (of.group_expr.iter().position(|written| written == key), key) {
                (Some(at), _) => computed[at],
                (None, Expr::Column(column)) => find_class(inputs, column),
                (None, _) => NumberClass::Other,
            };
            let mut classes: Vec<_> = grouping_set_to_exprlist(&of.group_expr)?.into_iter().map(classify).collect();
            classes.resize(fields.len() - of.aggr_expr.len(), NumberClass::Other);
            classes.extend(&computed[computed.len() - of.aggr_expr.len()..]);
            classes
        }
        LogicalPlan::Values(_) => {
            (0..fields.len()).map(|at| NumberClass::common(computed.iter().skip(at).step_by(fields.len()))).collect()
        }
        LogicalPlan::Unnest(of) => of.dependency_indices.iter().copied().map(of_inputs).collect(),
        LogicalPlan::Join(_) => plan.schema().columns().iter().map(|column| find_class(inputs, column)).collect(),
        // The non-recursive term determines the types.
        LogicalPlan::RecursiveQuery(_) => inputs[0].1.clone(),
        _ if inputs.is_empty() => fields.iter().map(|field| NumberClass::from_column(field)).collect(),
        _ => (0..fields.len()).map(of_inputs).collect(),
    })
}
