//! Keeps the equalities of inner joins when DataFusion reorders their tables.
//!
//! `eliminate_cross_join` forgets each key of an ON that fits none of its new joins. In `a CROSS JOIN b JOIN c ON
//! c.id = a.id AND c.day = a.day + b.n`, it joins `a` to `c` first, and loses the second equality. From a filter above
//! the joins, it removes only the equalities that it uses. So the keys that may not fit are moved there.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, NullEquality, Result};
use datafusion::logical_expr::utils::{can_hash, conjunction};
use datafusion::logical_expr::{Expr, ExprSchemable, Filter, Join, JoinType, LogicalPlan};

use crate::plan::rule_wrapper::{Rule, wrap_rule};
use crate::tree::PlanTree;

/// Wraps the rule that turns cross joins into inner joins.
pub(in crate::plan) fn keep_join_keys(rule: Rule) -> Rule {
    wrap_rule(rule, "eliminate_cross_join", |rule, plan, config| {
        plan.rewrite_nodes_down(move_keys_to_filter)?.transform_data(|plan| rule.rewrite(plan, config))
    })
}

fn move_keys_to_filter(mut plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut equalities = Vec::new();
    match &mut plan {
        LogicalPlan::Filter(filter) => take_keys(Arc::make_mut(&mut filter.input), &mut equalities),
        other => take_keys(other, &mut equalities),
    }
    let filter = match (conjunction(equalities), plan) {
        (None, plan) => return Ok(Transformed::no(plan)),
        (Some(keys), LogicalPlan::Filter(filter)) => Filter::try_new(keys.and(filter.predicate), filter.input)?,
        (Some(keys), join) => Filter::try_new(keys, Arc::new(join))?,
    };
    Ok(Transformed::yes(LogicalPlan::Filter(filter)))
}

/// Removes the keys that the rule could lose from the inner joins at the top of `plan`.
fn take_keys(plan: &mut LogicalPlan, equalities: &mut Vec<Expr>) {
    let LogicalPlan::Join(join @ Join { join_type: JoinType::Inner, .. }) = plan else { return };
    if join.null_equality == NullEquality::NullEqualsNothing {
        let fits = |key: &Expr| fits_any_order(key, &join.schema);
        let keys = join.on.extract_if(.., |(left, right)| !fits(left) || !fits(right));
        equalities.extend(keys.map(|(left, right)| left.eq(right)));
    }
    take_keys(Arc::make_mut(&mut join.left), equalities);
    take_keys(Arc::make_mut(&mut join.right), equalities);
}

/// Returns whether the rule accepts one side of an equality as a key, in whichever order it joins the tables.
fn fits_any_order(key: &Expr, schema: &DFSchema) -> bool {
    key.column_refs().len() == 1 && key.get_type(schema).is_ok_and(|data_type| can_hash(&data_type))
}
