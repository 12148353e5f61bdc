//! Computes some keys of windows and aggregates as columns of their input, because DataFusion mishandles them in place.
//!
//! Without this module, the SQL case `query/sorted_aggregates` fails at queries such as these:
//!
//! ```sql
//! -- The key is computed once for the sort, and again for the frames.
//! SELECT id, count(*) OVER (ORDER BY random()) FROM t
//! -- Rows without columns cannot be sorted.
//! SELECT rank() OVER (ORDER BY (SELECT NULL)) FROM t
//! -- The key is taken for a constant, although it is NULL in the total.
//! SELECT 'a' FROM t GROUP BY ROLLUP (1) ORDER BY 1
//! ```

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, ident};

use crate::tree::{PlanTree, Tree, strip_aliases};

/// Returns whether this optimized plan needs [`move_keys_to_inputs`].
pub(in crate::plan) fn is_needed(plan: &LogicalPlan) -> bool {
    plan.any_node(|node| !find_keys(node).is_empty())
}

pub(in crate::plan) fn move_keys_to_inputs(plan: LogicalPlan) -> Result<LogicalPlan> {
    plan.rewrite_nodes_up(|node| {
        let keys = find_keys(&node);
        if keys.is_empty() { Ok(Transformed::no(node)) } else { move_keys(&node, &keys).map(Transformed::yes) }
    })
    .data()
}

/// Returns the distinct keys that a node must not compute itself.
fn find_keys(node: &LogicalPlan) -> Vec<Expr> {
    let (calls, groups, input) = match node {
        LogicalPlan::Window(window) => (&window.window_expr, &[][..], &window.input),
        LogicalPlan::Aggregate(aggregate) => (&aggregate.aggr_expr, &aggregate.group_expr[..], &aggregate.input),
        _ => return Vec::new(),
    };
    let has_columns = !input.schema().fields().is_empty();
    let sort_keys = calls.iter().flat_map(list_sort_keys).map(strip_aliases);
    let sort_keys = sort_keys.filter(|key| key.is_volatile() || !has_columns && key.as_literal().is_none());
    let set_keys = groups.iter().flat_map(|group| match group {
        Expr::GroupingSet(set) => set.distinct_expr(),
        _ => Vec::new(),
    });

    let mut keys = Vec::new();
    for key in sort_keys.chain(set_keys.map(strip_aliases).filter(|key| !key.any_column_refs())) {
        if !keys.contains(key) {
            keys.push(key.clone());
        }
    }
    keys
}

fn list_sort_keys(call: &Expr) -> Vec<&Expr> {
    match strip_aliases(call) {
        Expr::WindowFunction(call) => {
            call.params.partition_by.iter().chain(call.params.order_by.iter().map(|key| &key.expr)).collect()
        }
        Expr::AggregateFunction(call) => call.params.order_by.iter().map(|key| &key.expr).collect(),
        _ => Vec::new(),
    }
}

/// Returns a node with the same outputs, whose input computes `keys`.
fn move_keys(node: &LogicalPlan, keys: &[Expr]) -> Result<LogicalPlan> {
    let input = node.inputs()[0];
    let key_name = |at: usize| format!("__computed_key_{at}");
    let columns = input.schema().columns().into_iter().map(Expr::Column);
    let computed = keys.iter().enumerate().map(|(at, key)| key.clone().alias(key_name(at)));
    let input = Projection::try_new(columns.chain(computed).collect(), Arc::new(input.clone()))?;

    let find_column = |key: &Expr| keys.iter().position(|known| known == strip_aliases(key)).map(key_name).map(ident);
    let replace = |key: &mut Expr| *key = find_column(key).unwrap_or_else(|| key.clone());
    let replace_in_call = |mut part: Expr| {
        match &mut part {
            Expr::WindowFunction(call) => {
                let order = call.params.order_by.iter_mut().map(|key| &mut key.expr);
                call.params.partition_by.iter_mut().chain(order).for_each(replace);
            }
            Expr::AggregateFunction(call) => {
                // DISTINCT requires the sort key to equal the argument.
                let arguments = call.params.args.iter_mut().filter(|_| call.params.distinct);
                call.params.order_by.iter_mut().map(|key| &mut key.expr).chain(arguments).for_each(replace);
            }
            _ => {}
        }
        Ok(Transformed::yes(part))
    };
    let names = NamePreserver::new(node);
    let rewrite = |expr: Expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(|key| {
            let name = names.save(&key);
            Ok(Transformed::yes(find_column(&key).map_or(key, |column| name.restore(column))))
        }),
        _ => {
            let name = names.save(&expr);
            Ok(expr.transform_up(replace_in_call)?.update_data(|call| name.restore(call)))
        }
    };
    let exprs = node.expressions().into_iter().map(|expr| rewrite(expr).data()).collect::<Result<_>>()?;
    let rewritten = node.with_new_exprs(exprs, vec![LogicalPlan::Projection(input)])?;

    // A window also returns the columns of its input.
    Ok(LogicalPlan::Projection(Projection::new_from_schema(Arc::new(rewritten), Arc::clone(node.schema()))))
}
