//! The values of a subquery with which IN, ANY or ALL compares its operand.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, Projection, Subquery, SubqueryAlias, binary_expr};
use sql_context::error::{to_datafusion, unsupported_subquery};

use crate::tree::strip_aliases;

/// The rows of a subquery, and the expressions on them that are compared: one for each field of the operand.
pub(super) struct Members {
    pub(super) rows: Arc<LogicalPlan>,
    pub(super) fields: Vec<Expr>,
    /// Whether the fields are those of a row, which are compared one by one.
    is_row: bool,
}

impl Members {
    /// Finds the values that `operand op ANY (query)` compares. The subquery of a row selects a row constructor, which
    /// [`crate::compat::rows`] has put there.
    pub(super) fn find(operand: &Expr, op: Operator, query: &Subquery) -> Result<Self> {
        let Some(ours) = row_fields(operand).filter(|_| op == Operator::Eq) else {
            let rows = Arc::clone(&query.subquery);
            return Ok(Self { fields: list_columns(&rows).take(1).collect(), rows, is_row: false });
        };
        if let LogicalPlan::Projection(Projection { expr, input, .. }) = query.subquery.as_ref()
            && let [row] = expr.as_slice()
            && let Some(theirs) = row_fields(row).filter(|theirs| theirs.len() == ours.len())
        {
            return Ok(Self { rows: Arc::clone(input), fields: theirs.to_vec(), is_row: true });
        }
        Err(to_datafusion(unsupported_subquery()))
    }

    /// Moves the members into a derived table with this name.
    pub(super) fn with_table_name(self, name: &str) -> Result<Self> {
        let named = self.fields.into_iter().enumerate().map(|(at, field)| field.alias(format!("_f{at}"))).collect();
        let rows = Arc::new(LogicalPlan::Projection(Projection::try_new(named, self.rows)?));
        let name = datafusion::common::TableReference::bare(name);
        let rows = Arc::new(LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(rows, name)?));
        Ok(Self { fields: list_columns(&rows).collect(), rows, ..self })
    }

    /// Builds the comparison of `operand` with one member.
    pub(super) fn compare(&self, operand: &Expr, op: Operator) -> Result<Expr> {
        let ours = row_fields(operand).filter(|_| self.is_row).unwrap_or(std::slice::from_ref(operand));
        let pairs = ours.iter().zip(&self.fields).map(|(ours, theirs)| binary_expr(ours.clone(), op, theirs.clone()));
        pairs.reduce(Expr::and).ok_or_else(|| to_datafusion(unsupported_subquery()))
    }
}

fn list_columns(plan: &LogicalPlan) -> impl Iterator<Item = Expr> + use<> {
    plan.schema().columns().into_iter().map(Expr::Column)
}

/// Returns the fields of `expr` if it is a row constructor, such as the `(a, b)` in `(a, b) IN (SELECT …)`.
pub(super) fn row_fields(expr: &Expr) -> Option<&[Expr]> {
    match strip_aliases(expr) {
        Expr::ScalarFunction(call) if call.name() == "struct" => Some(&call.args),
        _ => None,
    }
}
