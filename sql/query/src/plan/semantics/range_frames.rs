//! Gives the sort key of a RANGE frame a type in which its bounds are exact.
//!
//! DataFusion converts the offsets to the type of the key, which rounds them, and takes an overflow for UNBOUNDED. It
//! has no RANGE frames over times of day, intervals or bytes.

use std::sync::Arc;

use arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use arrow::datatypes::{DECIMAL256_MAX_PRECISION, DataType, TimeUnit};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Window, WindowFrameBound, WindowFrameUnits, cast};
use model::types::interval::length_nanos;

use crate::plan::scans::{all_nodes, all_tables, reads_stored_table};
use crate::tree::rewrite_expressions;
use crate::tree::{PlanTree, Tree};
use sql_functions::pg::MAKE_FINITE;
use sql_functions::pg::time::interval_compare::length_function;

/// Converts the keys of the RANGE frames in a plan that has not been analyzed yet.
pub(crate) fn convert_keys(plan: LogicalPlan) -> Result<LogicalPlan> {
    if all_nodes(&plan, |node| !matches!(node, LogicalPlan::Window(_))) {
        return Ok(plan);
    }
    plan.rewrite_nodes_up(|node| {
        let LogicalPlan::Window(window) = &node else { return Ok(Transformed::no(node)) };
        let input = Arc::clone(&window.input);
        // Only time series never hold an infinite time. Their scans can then still supply the order.
        let may_be_infinite = !reads_stored_table(&input) || !all_tables(&input, |table| !table.is_plain());
        let convert = |mut part: Expr| {
            let Expr::WindowFunction(call) = &mut part else { return Ok(Transformed::no(part)) };
            let is_changed = convert_key(&mut call.params, input.schema(), may_be_infinite)?;
            Ok(Transformed::new_transformed(part, is_changed))
        };
        let converted = rewrite_expressions(node, has_range_frame, |expr| expr.transform_up(convert))?;
        if !converted.transformed {
            return Ok(converted);
        }
        // The calls of one node must have the same keys.
        let add_call = |below, call| Window::try_new(vec![call], Arc::new(below)).map(LogicalPlan::Window);
        converted.data.expressions().into_iter().try_fold(Arc::unwrap_or_clone(input), add_call).map(Transformed::yes)
    })
    .data()
}

fn has_range_frame(expr: &Expr) -> bool {
    matches!(expr, Expr::WindowFunction(call) if call.params.window_frame.units == WindowFrameUnits::Range)
}

/// Returns whether the window was changed.
fn convert_key(window: &mut WindowFunctionParams, schema: &DFSchema, may_be_infinite: bool) -> Result<bool> {
    let Some(key) = window.order_by.first_mut().map(|sort| &mut sort.expr) else { return Ok(false) };
    let frame = &mut window.window_frame;
    let key_type = key.get_type(schema)?;
    let offsets: Vec<_> = [&mut frame.start_bound, &mut frame.end_bound].into_iter().filter_map(offset_text).collect();
    let is_time = matches!(key_type, DataType::Time32(_) | DataType::Time64(_) | DataType::Duration(_));

    if offsets.is_empty() {
        let is_unsupported = is_time || matches!(key_type, DataType::Binary | DataType::Struct(_));
        if is_unsupported {
            // Without offsets, the two mean the same.
            frame.units = WindowFrameUnits::Groups;
        }
        return Ok(is_unsupported);
    }

    // Times of day, durations and intervals are ordered by their length, so the offsets become nanoseconds too.
    if is_time {
        *key = length_function().call(vec![key.clone()]);
    }
    if matches!(key, Expr::ScalarFunction(call) if call.func == *length_function()) {
        for offset in offsets {
            *offset = length_nanos(parse_interval_month_day_nano(offset)?).to_string();
        }
        return Ok(true);
    }

    let is_replaced = may_be_infinite && matches!(key_type, DataType::Date32 | DataType::Timestamp(..));
    if is_replaced {
        *key = MAKE_FINITE.call(vec![key.clone()]);
    }

    // Widen the key to a type that holds the offsets without rounding or overflow.
    let offset_scales = offsets.iter().filter_map(|offset| offset.split_once('.')?.1.len().try_into().ok());
    let numeric = |scale: i8| DataType::Decimal256(DECIMAL256_MAX_PRECISION, offset_scales.fold(scale, i8::max));
    let is_finer_than = |nanos: i64| {
        move |offset: &&mut String| {
            parse_interval_month_day_nano(offset).is_ok_and(|length| length.nanoseconds % nanos != 0)
        }
    };
    let exact_type = match key_type {
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => numeric(scale),
        DataType::Float32 => DataType::Float64,
        DataType::Date32 if offsets.iter().any(is_finer_than(86_400_000_000_000)) => {
            DataType::Timestamp(TimeUnit::Microsecond, None)
        }
        DataType::Timestamp(TimeUnit::Millisecond, zone) if offsets.iter().any(is_finer_than(1_000_000)) => {
            DataType::Timestamp(TimeUnit::Microsecond, zone)
        }
        other if other.is_integer() => numeric(0),
        _ => return Ok(is_replaced),
    };
    *key = cast(key.clone(), exact_type);
    Ok(true)
}

fn offset_text(bound: &mut WindowFrameBound) -> Option<&mut String> {
    match bound {
        WindowFrameBound::Preceding(ScalarValue::Utf8(text)) | WindowFrameBound::Following(ScalarValue::Utf8(text)) => {
            text.as_mut()
        }
        _ => None,
    }
}
