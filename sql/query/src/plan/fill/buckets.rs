//! Plans the buckets of `time_bucket_gapfill`, after its arguments have been evaluated.

use std::sync::Arc;

use arrow::datatypes::TimeUnit;
use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::catalog::Session;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{Operator, col, lit};
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr::expressions::{Column, cast};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::projection::ProjectionExec;
use model::{TimeRange, error};

use crate::exec::gapfill::{Buckets, GapFill};
use crate::exec::time_bounds::comparison_to_range;
use sql_context::error::to_datafusion;
use syntax::pgvalue::unit_nanos;

/// Defines the time buckets of a `time_bucket_gapfill` call from its evaluated `arguments`: width, zone, start and
/// finish. `range` holds the time bounds from WHERE, and a non-NULL start or finish overwrites them.
pub(super) fn plan_buckets(
    arguments: &[ScalarValue],
    methods: &[GapFill],
    time: &DataType,
    range: &mut TimeRange,
    session: &dyn Session,
) -> Result<Buckets> {
    let mut arguments = arguments.to_vec();
    let mut function = "time_bucket";

    // Integer times are treated as nanoseconds.
    if let [width, _, start, finish] = &mut arguments[..]
        && width.data_type().is_integer()
    {
        *width = ScalarValue::new_interval_mdn(0, 0, width.cast_to(&DataType::Int64)?.try_into()?);
        // The buckets of integers start at 0.
        *start = start.cast_to(time)?;
        *finish = finish.cast_to(time)?;
        function = "date_bin";
    }
    let (
        [interval @ ScalarValue::IntervalMonthDayNano(Some(width)), zone, start, finish],
        DataType::Timestamp(unit, _),
    ) = (&arguments[..], time)
    else {
        return Err(to_datafusion(error!(InvalidParameterValue, "bucket width of time_bucket_gapfill cannot be NULL")));
    };

    let tick_nanos = unit_nanos(*unit);
    for (op, bound) in
        [(Operator::GtEq, start), (Operator::Lt, finish)].into_iter().filter(|(_, bound)| !bound.is_null())
    {
        let Some(bound) = comparison_to_range(op, bound, tick_nanos) else {
            let error = error!(
                DatatypeMismatch,
                "start and finish of time_bucket_gapfill must have the same type as its time argument"
            );
            return Err(to_datafusion(error.with_hint("Cast the time and both bounds to timestamptz.")));
        };
        if op == Operator::GtEq { range.min = bound.min } else { range.max = bound.max }
    }
    if range.min == i64::MIN || range.max == i64::MAX {
        let error = error!(InvalidParameterValue, "time_bucket_gapfill requires a start and a finish time");
        return Err(to_datafusion(
            error.with_hint("Pass them as arguments, or add a lower and an upper time bound to WHERE."),
        ));
    }

    // Compile the call that maps a time to the start of its bucket.
    let schema = Arc::new(Schema::new(vec![Field::new("time", time.clone(), false)]));
    let has_zone = !zone.is_null();
    let arguments = [lit(interval.clone()), col("time")].into_iter().chain(has_zone.then(|| lit(zone.clone())));
    let call = session.scalar_functions()[function].call(arguments.collect());
    let call = session.create_physical_expr(call, &DFSchema::try_from(Arc::clone(&schema))?)?;
    Ok(Buckets { call, schema, width: *width, has_zone, tick_nanos, methods: methods.to_vec() })
}

/// Returns the timestamp type in which the gaps between integers or dates are filled.
pub(super) fn choose_time_type(written: &DataType) -> DataType {
    match written {
        DataType::Date32 => DataType::Timestamp(TimeUnit::Microsecond, None),
        _ if written.is_integer() => DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into())),
        _ => written.clone(),
    }
}

/// Casts the first column of a plan.
pub(super) fn cast_time_column(plan: Arc<dyn ExecutionPlan>, to: &DataType) -> Result<Arc<dyn ExecutionPlan>> {
    let schema = plan.schema();
    if schema.field(0).data_type() == to {
        return Ok(plan);
    }
    let mut outputs: Vec<(PhysicalExprRef, _)> = schema
        .fields()
        .iter()
        .enumerate()
        .map(|(at, field)| (Arc::new(Column::new(field.name(), at)) as _, field.name().clone()))
        .collect();
    outputs[0].0 = cast(Arc::clone(&outputs[0].0), &schema, to.clone())?;
    Ok(Arc::new(ProjectionExec::try_new(outputs, plan)?))
}
