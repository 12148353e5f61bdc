//! Supports parameters as the offsets of window frames, as in `ROWS $1 PRECEDING`.
//!
//! DataFusion accepts only literals there. Such a query is described with offsets of zero, and planned again with the
//! values of each execution.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::{Error, Result, error};
use sqlparser::ast::{Expr, Function, NamedWindowExpr, Query, Select, Value, WindowFrameBound, WindowSpec, WindowType};
use syntax::build;
use syntax::visit::{VisitMut as _, VisitorMut};

use crate::plan::parameters::parameter_index;

/// Returns `query` with literals in place of the parameters in its window frames, or `None` if it has none. Parameters
/// beyond the end of `values` become zero.
pub(crate) fn bind(query: &Query, values: &[ScalarValue]) -> Result<Option<Query>> {
    let (mut query, mut binder) = (query.clone(), OffsetBinder { values, has_parameters: false });
    match query.visit(&mut binder) {
        ControlFlow::Break(error) => Err(error),
        ControlFlow::Continue(()) => Ok(binder.has_parameters.then_some(query)),
    }
}

/// A visitor that replaces the parameters in window frames.
struct OffsetBinder<'a> {
    values: &'a [ScalarValue],
    has_parameters: bool,
}

impl OffsetBinder<'_> {
    fn bind_window(&mut self, window: &mut WindowSpec) -> ControlFlow<Error> {
        let Some(frame) = &mut window.window_frame else { return ControlFlow::Continue(()) };
        for bound in std::iter::once(&mut frame.start_bound).chain(&mut frame.end_bound) {
            if let WindowFrameBound::Preceding(Some(offset)) | WindowFrameBound::Following(Some(offset)) = bound
                && let Some(index) =
                    parameter_index(if let Expr::Cast { expr, .. } = &**offset { expr } else { offset })
            {
                self.has_parameters = true;
                match self.values.get(index).map_or(Ok(build::number(0)), to_literal) {
                    Ok(literal) => **offset = literal,
                    Err(error) => return ControlFlow::Break(error),
                }
            }
        }
        ControlFlow::Continue(())
    }
}

impl VisitorMut for OffsetBinder<'_> {
    type Break = Error;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Error> {
        select.named_window.iter_mut().try_for_each(|definition| match &mut definition.1 {
            NamedWindowExpr::WindowSpec(window) => self.bind_window(window),
            NamedWindowExpr::NamedWindow(_) => ControlFlow::Continue(()),
        })
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Error> {
        match expr {
            Expr::Function(Function { over: Some(WindowType::WindowSpec(window)), .. }) => self.bind_window(window),
            _ => ControlFlow::Continue(()),
        }
    }
}

fn to_literal(value: &ScalarValue) -> Result<Expr> {
    let text = match value {
        ScalarValue::IntervalMonthDayNano(Some(length)) => {
            format!("{} months {} days {} nanoseconds", length.months, length.days, length.nanoseconds)
        }
        other => syntax::pgvalue::scalar_text(other, &Arc::default())?
            .ok_or_else(|| error!(NullValueNotAllowed, "frame offset must not be null"))?,
    };
    if text.split(' ').any(|part| part.starts_with('-')) {
        return Err(error!(InvalidParameterValue, "frame offset must not be negative"));
    }
    Ok(if text.parse::<f64>().is_err() { build::text(&text) } else { Expr::value(Value::Number(text, false)) })
}
