//! `generate_series` over timestamp literals, as a table function. Rows are generated on demand, so the end of the
//! series may be `infinity`.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, Field, IntervalMonthDayNano, IntervalMonthDayNanoType, Schema, SchemaRef, TimeUnit};
use async_trait::async_trait;
use datafusion::catalog::{Session, TableFunctionArgs, TableFunctionImpl, TableProvider};
use datafusion::common::{Result, plan_err};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::{Expr, TableType};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::memory::{LazyBatchGenerator, LazyMemoryExec};
use parking_lot::RwLock;

use super::{argument_ticks, interval_sign, next_timestamp, zero_step_error};
use crate::pg::scalar::{Call, session, zone};
use syntax::pgvalue::TimeZone;

/// The name of the internal table function that streams `generate_series` over timestamps. It takes four literals: the
/// type (`timestamp` or `timestamptz`), the start, the end and the step.
pub const TIMESTAMP_SERIES: &str = "pg_times";

/// A table that generates a series of timestamps in batches.
#[derive(Clone, Debug)]
struct TimestampSeries {
    schema: SchemaRef,
    /// The next value, or `None` once the series has run past the last representable timestamp.
    next: Option<i64>,
    first: i64,
    last: i64,
    step: IntervalMonthDayNano,
    zone: TimeZone,
    batch_rows: usize,
}

/// The table function that creates a [`TimestampSeries`] table from the arguments of a call.
#[derive(Debug)]
pub struct TimestampSeriesFunction;

impl TableFunctionImpl for TimestampSeriesFunction {
    fn call_with_args(&self, args: TableFunctionArgs<'_, '_>) -> Result<Arc<dyn TableProvider>> {
        create_table(args.exprs(), args.session().config_options())
    }
}

fn create_table(args: &[Expr], options: &ConfigOptions) -> Result<Arc<dyn TableProvider>> {
    let literals: Option<Vec<_>> = args.iter().map(Expr::as_literal).collect();
    let Some(&[kind, first, last, step]) = literals.as_deref() else {
        return plan_err!("arguments of {TIMESTAMP_SERIES} must be literals");
    };
    let zoned = kind.try_as_str() == Some(Some("timestamptz"));
    let call = Call { session: session(options), options, fields: &[] };

    let first = argument_ticks(&call, &first.to_array()?, zoned, 1_000_000)?;
    let last = argument_ticks(&call, &last.to_array()?, zoned, 1_000_000)?;
    let step = super::argument_intervals(&call, &step.to_array()?)?.as_primitive::<IntervalMonthDayNanoType>().value(0);
    if interval_sign(&step).is_eq() {
        return Err(zero_step_error());
    } else if step.nanoseconds % 1000 != 0 {
        let error = model::error!(InvalidParameterValue, "step size must be a whole number of microseconds");
        return Err(sql_context::error::to_datafusion(error));
    }
    let timestamp_type = DataType::Timestamp(TimeUnit::Microsecond, zoned.then(|| Arc::from("UTC")));
    let schema = Arc::new(Schema::new(vec![Field::new("generate_series", timestamp_type, false)]));
    let zone = if zoned { zone(options)? } else { TimeZone::UTC };
    let first = first.value(0);
    Ok(Arc::new(TimestampSeries {
        schema,
        next: Some(first),
        first,
        last: last.value(0),
        step,
        zone,
        batch_rows: 8192,
    }))
}

#[async_trait]
impl TableProvider for TimestampSeries {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let batch_rows = state.config_options().execution.batch_size.get();
        let rows: Arc<RwLock<dyn LazyBatchGenerator>> = Arc::new(RwLock::new(Self { batch_rows, ..self.clone() }));
        Ok(Arc::new(LazyMemoryExec::try_new(self.schema(), vec![rows])?.with_projection(projection.cloned())))
    }
}

impl fmt::Display for TimestampSeries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "generate_series: from={}, to={}", self.first, self.last)
    }
}

impl LazyBatchGenerator for TimestampSeries {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn generate_next_batch(&mut self) -> Result<Option<RecordBatch>> {
        let forward = interval_sign(&self.step).is_gt();
        let mut values = Vec::new();
        while values.len() < self.batch_rows
            && let Some(now) = self.next.filter(|now| if forward { *now <= self.last } else { *now >= self.last })
        {
            values.push(now);
            self.next = next_timestamp(self.zone, now, &self.step, 1_000_000);
        }
        if values.is_empty() {
            return Ok(None);
        }
        let values = TimestampMicrosecondArray::from(values).with_data_type(self.schema.field(0).data_type().clone());
        Ok(Some(RecordBatch::try_new(Arc::clone(&self.schema), vec![Arc::new(values)])?))
    }

    fn reset_state(&self) -> Arc<RwLock<dyn LazyBatchGenerator>> {
        Arc::new(RwLock::new(Self { next: Some(self.first), ..self.clone() }))
    }
}
