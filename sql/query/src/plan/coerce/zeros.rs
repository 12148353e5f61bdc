//! Makes 0 and -0 equal everywhere. DataFusion treats them as equal in comparisons, groups and joins, but distinguishes
//! them in sorts and sets.

use datafusion::common::ScalarValue;
use datafusion::common::utils::normalize_float_zero_scalar;
use datafusion::logical_expr::expr::{AggregateFunctionParams, InList, Sort, WindowFunctionParams};
use datafusion::logical_expr::{DistinctOn, Expr};

use super::Coercer;
use super::operators::call;
use sql_functions::pg::{NORMALIZE_FLOAT, float_normalizer};

impl Coercer<'_> {
    /// Rewrites a float or an array so that -0 becomes 0. Other expressions are left unchanged.
    pub(super) fn normalize_zero(&self, expr: &mut Expr) {
        match expr {
            Expr::Literal(value, _) if value.data_type().is_floating() => {
                *value = normalize_float_zero_scalar(value.clone())
            }
            Expr::ScalarFunction(normalized) if normalized.name() == NORMALIZE_FLOAT => {}
            _ if self.is_float(expr) || self.needs_normal_form(expr) => {
                *expr = call(float_normalizer(), vec![std::mem::take(expr)])
            }
            _ => {}
        }
    }

    /// Returns whether `expr` has a floating-point type.
    pub(super) fn is_float(&self, expr: &Expr) -> bool {
        self.arrow_type(expr).is_some_and(|data_type| data_type.is_floating())
    }

    /// Turns -0 into 0 in all sort keys but the last, so that they tie and the next key decides. Ties in the last key
    /// may come in any order, and leaving it a plain column lets a scan provide the order.
    pub(super) fn normalize_sort_zeros(&self, order: &mut [Sort]) {
        order.iter_mut().rev().skip(1).for_each(|sort| self.normalize_zero(&mut sort.expr));
    }

    /// Turns -0 into 0 in the sort keys of an aggregate, and also in its arguments if it has DISTINCT, so that both
    /// count as one value.
    pub(super) fn normalize_aggregate_zeros(&self, name: &str, params: &mut AggregateFunctionParams) {
        if !params.distinct {
            return self.normalize_sort_zeros(&mut params.order_by);
        }
        // An array shows its values, and `pg_distinct_elements` removes the equal ones.
        if name == "array_agg" {
            return;
        }
        let keys = params.order_by.iter_mut().map(|sort| &mut sort.expr);
        params.args.iter_mut().chain(keys).for_each(|expr| self.normalize_zero(expr));
    }

    /// Turns -0 into 0 in all PARTITION BY and ORDER BY keys of a window function, so that rows with either value share
    /// a partition and a rank.
    pub(super) fn normalize_window_zeros(&self, params: &mut WindowFunctionParams) {
        let keys = params.order_by.iter_mut().map(|sort| &mut sort.expr);
        params.partition_by.iter_mut().chain(keys).for_each(|expr| self.normalize_zero(expr));
    }

    /// Turns -0 into 0 on both sides of `x IN (…)` over floats, so that they match. A list that certainly has no zero
    /// or NaN is left unchanged, so that scans can still evaluate it.
    pub(super) fn normalize_list_zeros(&self, list: &mut InList) {
        if self.is_float(&list.expr) && !list.list.iter().all(|item| is_zero_or_nan(item) == Some(false)) {
            list.list.iter_mut().chain([list.expr.as_mut()]).for_each(|expr| self.normalize_zero(expr));
        }
    }
}

/// Returns whether a float literal is zero or NaN, or `None` if `expr` is not a float literal.
fn is_zero_or_nan(expr: &Expr) -> Option<bool> {
    match expr {
        Expr::Literal(ScalarValue::Float64(value), _) => {
            Some(value.is_some_and(|value| value == 0.0 || value.is_nan()))
        }
        Expr::Literal(ScalarValue::Float32(value), _) => {
            Some(value.is_some_and(|value| value == 0.0 || value.is_nan()))
        }
        _ => None,
    }
}

/// Turns -0 into 0 in the sort keys of DISTINCT ON, whose own keys must remain equal to the first sort keys.
pub(super) fn normalize_distinct_zeros(coercer: &Coercer<'_>, distinct: &mut DistinctOn) {
    let Some(order) = &mut distinct.sort_expr else { return };
    coercer.normalize_sort_zeros(order);
    let sort_keys = order.iter_mut().map(|sort| &mut sort.expr).take(distinct.on_expr.len());
    sort_keys.chain(&mut distinct.on_expr).for_each(|key| coercer.normalize_zero(key));
}
