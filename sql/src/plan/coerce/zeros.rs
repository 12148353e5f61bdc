//! 0 and -0 are equal. DataFusion knows that of comparisons, groups and joins; where it sorts or makes a set it tells them apart.

use datafusion::common::ScalarValue;
use datafusion::common::utils::normalize_float_zero_scalar;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr::{AggregateFunctionParams, InList, Sort, WindowFunctionParams};

use super::Rewriter;
use super::operators::call;
use crate::functions::pg::{ONE_ZERO, one_zero};

impl Rewriter<'_> {
    /// Makes 0 of -0, if it is a float.
    pub(super) fn one_zero(&self, expr: &mut Expr) {
        match expr {
            Expr::Literal(value, _) if value.data_type().is_floating() => {
                *value = normalize_float_zero_scalar(value.clone())
            }
            Expr::ScalarFunction(done) if done.name() == ONE_ZERO => {}
            _ if self.is_float(expr) => *expr = call(one_zero(), vec![std::mem::take(expr)]),
            _ => {}
        }
    }

    pub(super) fn is_float(&self, expr: &Expr) -> bool {
        self.type_of(expr).is_some_and(|of| of.is_floating())
    }

    /// The last key stays as it is, since its ties come in any order: scans know the order of columns only.
    pub(super) fn zeros_of_order(&self, order: &mut [Sort]) {
        order.iter_mut().rev().skip(1).for_each(|sort| self.one_zero(&mut sort.expr));
    }

    pub(super) fn zeros_of_aggregate(&self, params: &mut AggregateFunctionParams) {
        if !params.distinct {
            return self.zeros_of_order(&mut params.order_by);
        }
        let keys = params.order_by.iter_mut().map(|sort| &mut sort.expr);
        params.args.iter_mut().chain(keys).for_each(|expr| self.one_zero(expr));
    }

    /// Rows of a window that tie are peers, so every key counts.
    pub(super) fn zeros_of_window(&self, params: &mut WindowFunctionParams) {
        let keys = params.order_by.iter_mut().map(|sort| &mut sort.expr);
        params.partition_by.iter_mut().chain(keys).for_each(|expr| self.one_zero(expr));
    }

    /// A list that has no zero or NaN for certain stays as it is, for scans to look into.
    pub(super) fn zeros_of_list(&self, list: &mut InList) {
        if self.is_float(&list.expr) && !list.list.iter().all(|item| is_zero_or_nan(item) == Some(false)) {
            list.list.iter_mut().chain([list.expr.as_mut()]).for_each(|expr| self.one_zero(expr));
        }
    }
}

/// None of all but the literals of floats.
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
