//! Supports expressions and parameters as the offsets of window frames, as in `ROWS $1 - 1 PRECEDING`.
//!
//! DataFusion accepts only literals there, so offsets are evaluated before the query is planned. A query with
//! parameters in them is described with offsets of zero, and planned again with the values of each execution.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::types::interval::length_nanos;
use model::{Result, error, fail};
use sqlparser::ast::{
    BinaryOperator, DataType, Expr, Function, Interval, Query, Value, WindowFrameBound, WindowFrameUnits, WindowSpec,
    WindowType,
};
use syntax::build;
use syntax::visit::{any_expr, visit_expressions_mut};

/// Calls `edit` for the window of each function in a lowered query.
fn edit_windows(query: &mut Query, mut edit: impl FnMut(&mut WindowSpec) -> Result<()>) -> Result<()> {
    let visited = visit_expressions_mut(query, |expr| match expr {
        Expr::Function(Function { over: Some(WindowType::WindowSpec(window)), .. }) => {
            edit(window).map_or_else(ControlFlow::Break, ControlFlow::Continue)
        }
        _ => ControlFlow::Continue(()),
    });
    visited.break_value().map_or(Ok(()), Err)
}

/// Returns the offsets of a window's frame that need to be evaluated and checked: all but short integer literals.
fn computed_offsets(window: &mut WindowSpec) -> impl Iterator<Item = &mut Expr> {
    let bounds = window
        .window_frame
        .iter_mut()
        .flat_map(|frame| std::iter::once(&mut frame.start_bound).chain(&mut frame.end_bound));
    let offsets = bounds.filter_map(|bound| match bound {
        WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset) => offset.as_deref_mut(),
        WindowFrameBound::CurrentRow => None,
    });
    offsets.filter(|offset| match offset {
        Expr::Value(value) => !matches!(&value.value, Value::Number(digits, _) if digits.parse::<u32>().is_ok()),
        _ => true,
    })
}

fn has_parameter(offset: &Expr) -> bool {
    any_expr(offset, build::is_placeholder)
}

/// Moves the offsets that have parameters into expressions from which their types can be inferred, and leaves zero in
/// their place. Returns whether there were any, in which case the query can only be described.
pub(crate) fn expose_parameters(query: &mut Query, is_inferring: bool) -> Result<bool> {
    let mut has_parameters = false;
    edit_windows(query, |window| {
        let offsets = computed_offsets(window).filter(|offset| has_parameter(offset));
        let offsets: Vec<Expr> = offsets.map(|offset| std::mem::replace(offset, build::number(0))).collect();
        has_parameters |= !offsets.is_empty();
        for offset in offsets.into_iter().filter(|_| is_inferring) {
            let position = match (window.window_frame.as_ref().map(|frame| frame.units), window.order_by.first()) {
                (Some(WindowFrameUnits::Range), Some(key)) => key.expr.clone(),
                _ => build::cast(build::number(0), DataType::BigInt(None)),
            };
            window.partition_by.push(build::binary(position, BinaryOperator::Plus, offset));
        }
        Ok(())
    })?;
    Ok(has_parameters)
}

/// Replaces the computed offsets of a lowered query by literals. Those with parameters stay, unless `has_values` says
/// that `evaluate` knows them.
pub(crate) fn evaluate(
    query: &mut Query,
    has_values: bool,
    evaluate: impl Fn(Expr) -> Result<ScalarValue>,
) -> Result<()> {
    edit_windows(query, |window| {
        let counts_rows = window.window_frame.as_ref().is_some_and(|frame| frame.units != WindowFrameUnits::Range);
        for offset in computed_offsets(window).filter(|offset| has_values || !has_parameter(offset)) {
            let written = build::take(offset);
            let value = evaluate(if counts_rows { build::cast(written, DataType::BigInt(None)) } else { written });
            *offset = to_literal(&value.map_err(|error| match error.state() {
                model::SqlState::UndefinedColumn | model::SqlState::UndefinedTable => {
                    error!(InvalidColumnReference, "frame offset must not contain variables")
                }
                _ => error,
            })?)?;
        }
        Ok(())
    })
}

fn to_literal(value: &ScalarValue) -> Result<Expr> {
    let text = match value {
        ScalarValue::IntervalMonthDayNano(Some(length)) => {
            format!("{} months {} days {} nanoseconds", length.months, length.days, length.nanoseconds)
        }
        // The key is compared as a double.
        ScalarValue::Float32(Some(offset)) => f64::from(*offset).to_string(),
        other => syntax::pgvalue::scalar_text(other, &Arc::default())?
            .ok_or_else(|| error!(NullValueNotAllowed, "frame offset must not be null"))?,
    };
    let is_negative = match value {
        ScalarValue::IntervalMonthDayNano(Some(length)) => length_nanos(*length) < 0,
        _ => text.starts_with('-') || text == "NaN",
    };
    if is_negative {
        fail!(InvalidPrecedingOrFollowingSize, "frame offset must not be negative or NaN");
    }
    // DataFusion parses the text in the type that the frame needs, which may also be a number.
    Ok(Expr::Interval(Interval {
        value: Box::new(build::text(&text)),
        leading_field: None,
        leading_precision: None,
        last_field: None,
        fractional_seconds_precision: None,
    }))
}
