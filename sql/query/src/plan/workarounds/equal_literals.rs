//! Keeps DataFusion from treating `s = 'x' AND s = 'x'::varchar` as a contradiction. It compares the two literals
//! together with their metadata, in which a folded cast leaves its type.
//!
//! Without this module, the SQL case `ddl/postgres_types` fails at:
//!
//! ```sql
//! SELECT count(*) FROM z WHERE v = 'äöü' AND v = 'äöü'::varchar(3)
//! ```

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};

use crate::plan::rule_wrapper::{Rule, wrap_rule};
use crate::tree::{PlanTree, Tree};

/// Makes the rule that folds constants also remove the metadata from the literals of equalities in conditions.
pub(crate) fn remove_metadata(rule: Rule) -> Rule {
    wrap_rule(rule, "simplify_expressions", |rule, plan, config| {
        rule.rewrite(plan, config)?.transform_data(|plan| match plan {
            LogicalPlan::Filter(_) | LogicalPlan::Join(_) => {
                plan.rewrite_exprs(|expr| expr.transform_up(strip_equality))
            }
            other => Ok(Transformed::no(other)),
        })
    })
}

fn strip_equality(mut expr: Expr) -> Result<Transformed<Expr>> {
    let is_changed = match &mut expr {
        Expr::BinaryExpr(BinaryExpr { op: Operator::Eq, right, .. }) => match right.as_mut() {
            Expr::Literal(_, metadata) => metadata.take().is_some(),
            _ => false,
        },
        _ => false,
    };
    Ok(Transformed::new_transformed(expr, is_changed))
}
