//! Makes IS NULL and IS NOT NULL test the fields of a row. DataFusion only tests whether there is a row.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, lit};
use sql_functions::pg::NULL_FIELDS;
use syntax::parser::chains::build_balanced;

use crate::tree::{PlanTree, Tree, rewrite_expressions};

/// Rewrites the null tests of all rows. This must precede the passes that add tests of their own.
pub(crate) fn test_fields(plan: LogicalPlan) -> Result<LogicalPlan> {
    let is_null_test = |expr: &Expr| matches!(expr, Expr::IsNull(_) | Expr::IsNotNull(_));
    if !plan.any_node(|node| node.any_expr(is_null_test)) {
        return Ok(plan);
    }
    plan.rewrite_nodes_up(|node| {
        let schema = merge_schema(&node.inputs());
        rewrite_expressions(node, is_null_test, |expr| expr.transform_up(|part| Ok(rewrite_test(part, &schema))))
    })
    .data()
}

/// Both tests must hold for all fields, so a row with some NULL fields satisfies neither.
fn rewrite_test(test: Expr, schema: &DFSchema) -> Transformed<Expr> {
    let (Expr::IsNull(value) | Expr::IsNotNull(value)) = &test else { return Transformed::no(test) };
    let are_null = matches!(test, Expr::IsNull(_));
    let test_field = |field: &Expr| if are_null { field.clone().is_null() } else { field.clone().is_not_null() };
    match &**value {
        // Separate tests can reach the scans.
        Expr::ScalarFunction(row) if row.name() == "struct" => {
            Transformed::yes(build_balanced(row.args.iter().map(test_field).collect(), Expr::and).unwrap_or(lit(true)))
        }
        row if matches!(row.get_type(schema), Ok(DataType::Struct(_))) => {
            Transformed::yes(NULL_FIELDS.call(vec![row.clone(), lit(are_null)]))
        }
        _ => Transformed::no(test),
    }
}
