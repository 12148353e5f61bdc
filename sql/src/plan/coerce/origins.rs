//! Helps the passes that follow a column to the aggregate that computes it.

use datafusion::logical_expr::Expr;

/// Returns the name and the arguments of an aggregate, also over a window.
pub(super) fn aggregate(expr: &Expr) -> Option<(&str, &[Expr])> {
    match expr {
        Expr::AggregateFunction(call) => Some((call.func.name(), &call.params.args)),
        Expr::WindowFunction(call) => Some((call.fun.name(), &call.params.args)),
        _ => None,
    }
}
