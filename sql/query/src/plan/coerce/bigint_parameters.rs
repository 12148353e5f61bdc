//! Keeps the type of bigint parameters. Binding turns them into literals, and a small literal would count as `int4`.

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::logical_expr::expr::Placeholder;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::cast_to;
use super::operators::is_comparison;
use crate::tree::rewrite_expressions;
use crate::tree::{PlanTree, Tree};

/// Casts each bigint parameter to bigint, wherever its type can affect the result.
pub(crate) fn cast_bigint_parameters(plan: LogicalPlan) -> Result<LogicalPlan> {
    let cast_operands = |expr: Expr| match &expr {
        Expr::BinaryExpr(binary) if is_comparison(binary.op) => Ok(Transformed::no(expr)),
        Expr::Between(_) | Expr::InList(_) | Expr::Cast(_) => Ok(Transformed::no(expr)),
        _ => expr.map_children(cast_parameter),
    };
    plan.rewrite_nodes_up(|node| match node {
        LogicalPlan::Limit(_) | LogicalPlan::Extension(_) => Ok(Transformed::no(node)),
        _ => rewrite_expressions(node, is_bigint_parameter, |expr| {
            expr.transform_up(cast_operands)?.transform_data(cast_parameter)
        }),
    })
    .data()
}

fn is_bigint_parameter(expr: &Expr) -> bool {
    matches!(expr, Expr::Placeholder(Placeholder { field: Some(field), .. }) if *field.data_type() == DataType::Int64)
}

fn cast_parameter(expr: Expr) -> Result<Transformed<Expr>> {
    Ok(if is_bigint_parameter(&expr) {
        Transformed::yes(cast_to(expr, DataType::Int64))
    } else {
        Transformed::no(expr)
    })
}
