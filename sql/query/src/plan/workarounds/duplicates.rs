//! Handles expressions that are duplicates, or that DataFusion mistakes for duplicates.
//!
//! DataFusion identifies an expression by a name that omits casts and the contents of subqueries, so `x` and `x::date`
//! have the same name.
//!
//! Without this module, the SQL case `query/planner_rules` fails at:
//!
//! ```sql
//! SELECT DISTINCT ON (g) k FROM t ORDER BY g, g, k
//! ```

use std::collections::{HashMap, HashSet};

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawAggregateExpr, RawWindowExpr};
use datafusion::logical_expr::{Expr, LogicalPlan};
use parking_lot::Mutex;
use sqlparser::ast;

use crate::plan::rule_wrapper::{Rule, wrap_rule};
use crate::tree::has_subquery;
use crate::tree::{PlanTree, Tree};
use syntax::build;
use syntax::visit::for_each_expr_mut;

/// Plans `query` with the callback `plan`. DataFusion gives the same name to keys that differ only in a cast, as in
/// `GROUP BY ts::date, ts::time`. If names may have collided, the query is planned again with the casts rewritten to
/// have distinct names.
pub(in crate::plan) fn plan_with_distinct_keys(
    query: &ast::Query,
    plan: impl Fn(ast::Query) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let first = plan(query.clone());
    let may_collide = match &first {
        Ok(plan) => has_key_name_collision(plan),
        Err(error) => matches!(error.find_root(), DataFusionError::SchemaError(..)),
    };
    if !may_collide {
        return first;
    }
    let mut query = query.clone();
    for_each_expr_mut(&mut query, |expr: &mut ast::Expr| {
        if let ast::Expr::Cast { expr: value, data_type, .. } = expr
            && !matches!(**value, ast::Expr::Value(_))
        {
            // The optimizer removes this CASE.
            let always = build::not_null(build::text(&data_type.to_string()));
            *expr = build::case(always, build::take(expr), build::null());
        }
    });
    plan(query).or(first)
}

fn has_key_name_collision(plan: &LogicalPlan) -> bool {
    plan.any_node(|node| {
        matches!(node, LogicalPlan::Aggregate(_)) && {
            let mut names = node.schema().field_names();
            names.sort_unstable();
            names.windows(2).any(|pair| pair[0] == pair[1])
        }
    })
}

/// Keeps DataFusion from confusing aggregate or window calls that get the same generated name, such as `max(x)` and
/// `max(x::date)`. Maps each such name to the distinct arguments seen with it in the statement.
#[derive(Debug, Default)]
pub(in crate::plan) struct DistinctNames(Mutex<HashMap<String, Vec<Expr>>>);

impl DistinctNames {
    /// Adds a numbered alias, such as `x#1`, to each operand of `function` whose generated name is already taken by a
    /// different expression.
    fn rename<'a>(&self, function: &str, operands: impl Iterator<Item = &'a mut Expr>) {
        let mut seen = self.0.lock();
        for operand in operands {
            let name = operand.schema_name().to_string();
            let namesakes = seen.entry(format!("{function}({name})")).or_default();
            let number = namesakes
                .iter()
                .position(|known| known == operand || known.to_string() == operand.to_string() && !has_subquery(known))
                .unwrap_or_else(|| {
                    namesakes.push(operand.clone());
                    namesakes.len() - 1
                });
            if number > 0 {
                *operand = std::mem::take(operand).alias(format!("{name}#{number}"));
            }
        }
    }
}

impl ExprPlanner for DistinctNames {
    fn plan_aggregate(&self, mut call: RawAggregateExpr) -> Result<PlannerResult<RawAggregateExpr>> {
        // The arguments of `grouping` must equal the keys.
        if call.func.name() != "grouping" {
            self.rename(
                call.func.name(),
                call.args.iter_mut().chain(call.order_by.iter_mut().map(|key| &mut key.expr)),
            );
        }
        Ok(PlannerResult::Original(call))
    }

    fn plan_window(&self, mut call: RawWindowExpr) -> Result<PlannerResult<RawWindowExpr>> {
        let keys = call.partition_by.iter_mut().chain(call.order_by.iter_mut().map(|key| &mut key.expr));
        self.rename(call.func_def.name(), call.args.iter_mut().chain(keys));
        Ok(PlannerResult::Original(call))
    }
}

/// Wraps DataFusion's rule that removes repeated keys, to correct its handling of casts and ordered aggregates. Returns
/// other rules unchanged.
pub(crate) fn remove_repeated_keys(rule: Rule) -> Rule {
    wrap_rule(rule, "eliminate_duplicated_expr", |rule, plan, config| match &plan {
        // The rule would treat the cast of a unique column as unique, and drop the keys after it.
        LogicalPlan::Sort(sort) if sort.expr.iter().any(|key| matches!(key.expr, Expr::Cast(_) | Expr::TryCast(_))) => {
            Ok(Transformed::no(plan))
        }
        LogicalPlan::Aggregate(_) => {
            plan.rewrite_exprs(dedup_aggregate_order)?.transform_data(|plan| rule.rewrite(plan, config))
        }
        _ => rule.rewrite(plan, config),
    })
}

/// Keeps the rule for common subexpressions away from equal window calls, which it would move into a select list. Calls
/// such as `lag(x, $1)` and `lag(x, $2)` can become equal when they get their values.
pub(crate) fn keep_equal_windows(rule: Rule) -> Rule {
    wrap_rule(rule, "common_sub_expression_eliminate", |rule, plan, config| {
        if plan.any_node(has_equal_windows) { Ok(Transformed::no(plan)) } else { rule.rewrite(plan, config) }
    })
}

/// Returns whether a stack of windows that starts at `node` has the same call twice.
fn has_equal_windows(mut node: &LogicalPlan) -> bool {
    let mut calls = HashSet::new();
    while let LogicalPlan::Window(window) = node {
        if !window.window_expr.iter().all(|call| calls.insert(call.clone().unalias_nested().data)) {
            return true;
        }
        node = &window.input;
    }
    false
}

/// Removes repeated keys from the ORDER BY of an aggregate, because its accumulator would panic on them.
fn dedup_aggregate_order(expr: Expr) -> Result<Transformed<Expr>> {
    if !expr.exists(|part| Ok(matches!(part, Expr::AggregateFunction(call) if call.params.order_by.len() > 1)))? {
        return Ok(Transformed::no(expr));
    }
    let name = NamePreserver::new_for_projection().save(&expr);
    let shortened = expr.transform_down(|mut part| {
        let Expr::AggregateFunction(call) = &mut part else { return Ok(Transformed::no(part)) };
        let count = call.params.order_by.len();
        let mut seen = Vec::new();
        call.params.order_by.retain(|key| {
            let key = key.expr.clone().unalias_nested().data;
            let is_new = !seen.contains(&key);
            seen.extend(is_new.then_some(key));
            is_new
        });
        Ok(Transformed::new_transformed(part, seen.len() < count))
    })?;
    Ok(shortened.update_data(|expr| name.restore(expr)))
}
