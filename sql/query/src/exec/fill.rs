//! Executes FILL, which adds a row for each window of the time range that has no data.
//!
//! The input is sorted by partition and window start. One partition is buffered at a time.
//!
//! Start reading at [`FillParams::fill_partition`].

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, UInt64Array};
use datafusion::arrow::compute::kernels::zip::zip;
use datafusion::arrow::compute::{cast, concat, concat_batches, partition, take};
use datafusion::arrow::datatypes::{DataType, Int64Type, SchemaRef, TimeUnit};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{
    Distribution, EquivalenceProperties, LexOrdering, OrderingRequirements, PhysicalExpr, PhysicalSortExpr,
};
use datafusion::physical_plan::distribution_requirements::InputDistributionRequirements;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties, SendableRecordBatchStream,
};
use futures::StreamExt;
use model::scan::cell_bytes;
use model::{TimeRange, error};

use super::boilerplate::plan_methods;
use super::gapfill::{Buckets, GapFill};
use super::interpolation::{self, LinePoint, Rounding};
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::check_cancelled;
use sql_functions::floats;
use sql_functions::grid::{IntervalWindows, parse_duration_ticks};
use syntax::parser::markers::FillMode;

/// The maximum number of windows that FILL produces for one partition.
pub const FILLED_ROWS_MAX: usize = 10_000_000;

/// Defines the regular sequence of timestamps for which gap filling produces a row, whether or not there is data.
#[derive(Clone, Debug)]
pub enum FillGrid {
    /// The windows of INTERVAL, or the points of INTERP.
    Windows(IntervalWindows),
    /// The buckets of `time_bucket_gapfill`.
    Buckets(Buckets),
}

/// The parameters of one FILL operation, resolved for execution.
#[derive(Clone, Debug)]
pub struct FillParams {
    /// The regular sequence of timestamps for which a row is produced, whether or not there is data.
    pub grid: FillGrid,
    /// The method that fills missing values.
    pub mode: FillMode,
    /// For each filled column, the constant that replaces a missing value, cast to the column's type. It is NULL unless
    /// the query gives one with `FILL(VALUE, …)` or SURROUND.
    pub values: Vec<ScalarValue>,
    /// The time range of the query, inclusive at both ends.
    pub range: TimeRange,
    /// The number of partition columns, which follow the window start column.
    pub groups: usize,
    /// The SURROUND limit: how far from a gap FILL with PREV, NEXT or NEAR may look for a value, in the unit of the
    /// time column. `None` means no limit.
    pub surround: Option<u64>,
    /// Decides what INTERP with SURROUND does at a time for which it finds no input row at any distance. If true, it
    /// omits the output row. If false, it outputs the fill value.
    pub needs_sample: bool,
    /// Whether this operation implements INTERP, so that the grid holds interpolation points rather than window starts.
    pub is_interp: bool,
}

impl FillParams {
    /// Returns whether a value observed at `time` is close enough to fill a gap at the time `point`. The SURROUND
    /// clause, if any, sets the maximum distance.
    pub(super) fn is_within_surround(&self, point: i64, time: i64) -> bool {
        self.surround.is_none_or(|distance_max| point.abs_diff(time) <= distance_max)
    }

    /// Returns the start times of all windows in the range.
    fn build_grid(&self) -> Result<Vec<i64>> {
        let mut grid = Vec::new();
        if self.range.is_empty() {
            return Ok(grid);
        }
        let windows = match &self.grid {
            FillGrid::Windows(windows) => windows,
            FillGrid::Buckets(buckets) => return buckets.list_starts(self.range),
        };
        let mut start = windows.earliest_start(self.range.min).ok_or_else(range_overflow_error)?;
        let span = i128::from(self.range.max) - i128::from(start);
        if windows.fixed_step().is_some_and(|step| span / i128::from(step) >= FILLED_ROWS_MAX as i128) {
            return Err(too_many_rows_error());
        }
        while start <= self.range.max {
            if grid.len() == FILLED_ROWS_MAX {
                return Err(too_many_rows_error());
            }
            grid.push(start);
            start = windows.next(start).ok_or_else(range_overflow_error)?;
        }
        Ok(grid)
    }

    fn is_forced(&self) -> bool {
        self.is_interp || matches!(self.mode, FillMode::NullForced | FillMode::ValueForced)
    }

    /// Fills the gaps of one PARTITION BY group. `rows` has its windows with data, in time order. The result also has a
    /// row for each other window start in `grid`.
    fn fill_partition(&self, rows: &RecordBatch, grid: &[i64], schema: &SchemaRef) -> Result<RecordBatch> {
        if self.is_interp {
            return super::interp::interpolate_partition(self, rows, grid, schema);
        }
        if rows.column(0).null_count() > 0 {
            return Err(to_datafusion(error!(
                InvalidParameterValue,
                "cannot fill gaps because the time column of an input row is NULL"
            )));
        }
        let starts = cast(rows.column(0), &DataType::Int64)?;
        let starts = starts.as_primitive::<Int64Type>().values();
        check_cancelled()?;
        let (ticks, source) = merge_grid(grid, starts);
        let mut columns: Vec<ArrayRef> = vec![cast(&Int64Array::from(ticks.clone()), schema.field(0).data_type())?];
        let first = UInt64Array::from(vec![0; ticks.len()]);
        for at in 1..=self.groups {
            columns.push(take(rows.column(at), &first, None)?);
        }
        for (at, column) in rows.columns()[1 + self.groups..].iter().enumerate() {
            check_cancelled()?;
            columns.push(match &self.grid {
                FillGrid::Windows(_) => self.fill_column(column, &self.values[at], &source, &ticks)?,
                FillGrid::Buckets(buckets) => buckets.methods[at].apply(column, &source, &ticks)?,
            });
        }
        Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
    }

    /// Returns `column` with one value per output window, filling gaps by the FILL mode or with the constant `value`.
    /// For each window, `source` has its row in `column`, if it has data, and `ticks` has its start time.
    fn fill_column(
        &self,
        column: &ArrayRef,
        value: &ScalarValue,
        source: &[Option<u64>],
        ticks: &[i64],
    ) -> Result<ArrayRef> {
        if self.mode == FillMode::Linear && column.data_type().is_numeric() {
            return interpolate_linear(column, source, ticks);
        }
        // A window whose rows are all NULL is filled like one without rows.
        let valid_row = |window: usize| source[window].filter(|row| column.is_valid(*row as usize));
        let mut rows = vec![column.len() as u64; source.len()];
        let mut known = None;
        for step in 0..source.len() {
            let window = if self.mode == FillMode::Next { source.len() - 1 - step } else { step };
            let carried = known.filter(|_| matches!(self.mode, FillMode::Prev | FillMode::Next));
            known = valid_row(window).map(|row| (row, ticks[window])).or(carried);
            if let Some((row, _)) = known.filter(|(_, time)| self.is_within_surround(ticks[window], *time)) {
                rows[window] = row;
            }
        }
        Ok(take(&concat(&[column, &value.to_array()?])?, &UInt64Array::from(rows), None)?)
    }
}

/// Returns the error for a result that would exceed [`FILLED_ROWS_MAX`] rows.
pub(super) fn too_many_rows_error() -> datafusion::error::DataFusionError {
    let error = error!(ConfigurationLimitExceeded, "FILL would return more than {FILLED_ROWS_MAX} rows");
    to_datafusion(error.with_hint("narrow the time range or use a larger INTERVAL"))
}

fn range_overflow_error() -> datafusion::error::DataFusionError {
    to_datafusion(error!(DatetimeFieldOverflow, "time range of FILL is outside the supported range of timestamps"))
}

/// Merges two sorted lists of window start times: all expected windows (`grid`) and those that have data (`starts`).
/// Returns the merged times, and for each its index in `starts`, or `None` for a gap.
fn merge_grid(grid: &[i64], starts: &[i64]) -> (Vec<i64>, Vec<Option<u64>>) {
    let mut ticks = Vec::with_capacity(grid.len());
    let mut source = Vec::with_capacity(grid.len());
    let mut row = 0;
    for point in grid {
        while row < starts.len() && starts[row] < *point {
            ticks.push(starts[row]);
            source.push(Some(row as u64));
            row += 1;
        }
        ticks.push(*point);
        if row < starts.len() && starts[row] == *point {
            source.push(Some(row as u64));
            row += 1;
        } else {
            source.push(None);
        }
    }
    for (row, start) in starts.iter().enumerate().skip(row) {
        ticks.push(*start);
        source.push(Some(row as u64));
    }
    (ticks, source)
}

/// Interpolates linearly between the nearest non-null values. The result is NULL where there is no such value on one
/// side.
fn interpolate_linear(column: &ArrayRef, source: &[Option<u64>], ticks: &[i64]) -> Result<ArrayRef> {
    let mut points = vec![None; source.len()];
    let mut left = None;
    for (to, row) in source.iter().enumerate() {
        let Some(row) = row.map(|row| row as usize).filter(|row| column.is_valid(*row)) else { continue };
        check_cancelled()?;
        if let Some((from, before)) = left.replace((to, row)) {
            (from + 1..to).for_each(|at| points[at] = Some(LinePoint::new([before, row], ticks, [from, at, to])));
        }
    }
    let lines = interpolation::interpolate(column, points, Rounding::Fill)?;
    let values = take(column, &UInt64Array::from(source.to_vec()), None)?;
    let has_row: BooleanArray = interpolation::collect_rows(source.iter().map(|row| Some(row.is_some())))?;
    Ok(zip(&has_row, &values, &lines)?)
}

/// The physical operator for FILL. It adds rows for the windows that are missing from its sorted input.
#[derive(Debug)]
pub struct FillExec {
    input: Arc<dyn ExecutionPlan>,
    params: FillParams,
    order: LexOrdering,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl FillExec {
    /// Creates the operator over `input`, whose columns are the window start, the partition columns and the columns to
    /// fill. `schema` has the same columns, made nullable.
    ///
    /// # Errors
    ///
    /// Fails if the input has no columns.
    pub fn try_new(input: Arc<dyn ExecutionPlan>, schema: SchemaRef, filling: FillParams) -> Result<Self> {
        let column = |at: usize| {
            let expr: Arc<dyn PhysicalExpr> = Arc::new(Column::new(schema.field(at).name(), at));
            PhysicalSortExpr::new_default(expr)
        };
        let sort: Vec<PhysicalSortExpr> = (1..=filling.groups).chain([0]).map(column).collect();
        let order = LexOrdering::new(sort.clone());
        let order =
            order.ok_or_else(|| to_datafusion(model::Error::internal("FillExec has no window start column")))?;
        let properties = PlanProperties::new(
            EquivalenceProperties::new_with_orderings(schema, [sort]),
            input.output_partitioning().clone(),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        let properties = Arc::new(properties);
        Ok(Self { input, params: filling, order, properties, metrics: ExecutionPlanMetricsSet::new() })
    }

    fn keys(&self) -> Vec<Arc<dyn PhysicalExpr>> {
        self.order.iter().take(self.params.groups).map(|sort| Arc::clone(&sort.expr)).collect()
    }
}

impl DisplayAs for FillExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TimeRange { min, max } = self.params.range;
        write!(f, "FillExec: mode={:?}, range=[{min}, {max}]", self.params.mode)
    }
}

impl ExecutionPlan for FillExec {
    plan_methods!(name = "FillExec", properties, one_input, no_expressions, metrics);

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        InputDistributionRequirements::new(vec![match self.params.groups {
            0 => Distribution::SinglePartition,
            _ => Distribution::KeyPartitioned(self.keys()),
        }])
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        vec![Some(OrderingRequirements::from(self.order.clone()))]
    }

    /// Returns false, so that the optimizer does not push a sort or a limit below this operator.
    fn maintains_input_order(&self) -> Vec<bool> {
        vec![false]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        let input = children.pop().ok_or_else(|| to_datafusion(model::Error::internal("FillExec has no input")))?;
        Ok(Arc::new(Self::try_new(input, self.schema(), self.params.clone())?))
    }

    fn execute(&self, at: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let schema = self.schema();
        let baseline = BaselineMetrics::new(&self.metrics, at);
        let rows = context.session_config().batch_size();
        let reserved = MemoryConsumer::new("FILL").register(context.memory_pool());
        let work = FillStream {
            reserved,
            input: self.input.execute(at, context)?,
            params: self.params.clone(),
            grid: None,
            buffered: Vec::new(),
            pending: Vec::new(),
            ready: Vec::new(),
            schema: Arc::clone(&schema),
            has_output: false,
            done: false,
            batch_rows: rows,
        };
        let batches = futures::stream::unfold(work, |mut work| async move {
            let batch = work.next().await.transpose()?;
            Some((batch, work))
        });
        let batches = batches.inspect(move |batch| {
            if let Ok(batch) = batch {
                baseline.record_output(batch.num_rows());
            }
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, batches)))
    }
}

/// The execution state of one output partition of [`FillExec`].
struct FillStream {
    /// The memory reservation for the buffered input rows, the list of window start times, and the latest filled
    /// output.
    reserved: MemoryReservation,
    input: SendableRecordBatchStream,
    params: FillParams,
    grid: Option<Vec<i64>>,
    /// The unprocessed rows of the last input batch, as one slice per PARTITION BY group. They are in reverse order, so
    /// that `pop` yields the next.
    pending: Vec<RecordBatch>,
    /// The rows of the current partition, which may continue in the next batch.
    buffered: Vec<RecordBatch>,
    /// Filled batches that have not been returned yet, in reverse order.
    ready: Vec<RecordBatch>,
    schema: SchemaRef,
    has_output: bool,
    done: bool,
    /// The number of rows per output batch.
    batch_rows: usize,
}

impl FillStream {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            if let Some(batch) = self.ready.pop() {
                return Ok(Some(batch));
            }
            if let Some(rows) = self.pending.pop() {
                self.buffer_rows(rows)?;
                continue;
            }
            if self.done {
                return Ok(None);
            }
            match self.input.next().await {
                Some(batch) => self.split_batch(&batch?)?,
                None => {
                    self.done = true;
                    if !self.has_output && self.params.groups == 0 && self.params.is_forced() {
                        self.buffered.push(RecordBatch::new_empty(self.input.schema()));
                    }
                    self.flush()?;
                }
            }
        }
    }

    /// Splits a sorted input batch into one slice per PARTITION BY group and queues the slices, so that only one
    /// group's filled output is in memory at a time.
    fn split_batch(&mut self, batch: &RecordBatch) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.has_output = true;
        if self.params.groups == 0 {
            return self.buffer_rows(batch.clone());
        }
        let ranges = partition(&batch.columns()[1..=self.params.groups])?.ranges();
        self.pending = ranges.into_iter().rev().map(|range| batch.slice(range.start, range.len())).collect();
        Ok(())
    }

    /// Buffers rows of one partition. If they start a new partition, the previous one is filled first.
    fn buffer_rows(&mut self, rows: RecordBatch) -> Result<()> {
        if !self.continues_partition(&rows)? {
            self.flush()?;
        }
        self.reserved.try_grow(cell_bytes(&rows))?;
        self.buffered.push(rows);
        Ok(())
    }

    /// Returns whether `rows` belong to the partition that is currently buffered.
    fn continues_partition(&self, rows: &RecordBatch) -> Result<bool> {
        let Some(held) = self.buffered.last() else { return Ok(true) };
        for at in 1..=self.params.groups {
            let old = held.column(at);
            let new = rows.column(at);
            if ScalarValue::try_from_array(old, 0)? != ScalarValue::try_from_array(new, 0)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn flush(&mut self) -> Result<()> {
        let held = std::mem::take(&mut self.buffered);
        let Some(first) = held.first() else { return Ok(()) };
        let rows = concat_batches(&first.schema(), &held)?;
        if self.grid.is_none() {
            self.grid = Some(self.params.build_grid()?);
        }
        let grid = self.grid.as_deref().unwrap_or_default();
        // Estimated bytes per window: its time and source row, and about as much again for each column.
        let width = size_of::<(i64, Option<u64>)>() + size_of::<Option<f64>>() * rows.num_columns();
        let held: usize = held.iter().map(cell_bytes).sum();
        self.reserved.try_grow(held + (grid.len() + rows.num_rows()) * width)?;
        let filled = self.params.fill_partition(&rows, grid, &self.schema)?;
        self.reserved.resize(size_of_val(grid) + cell_bytes(&filled));
        let starts = (0..filled.num_rows()).step_by(self.batch_rows.max(1)).rev();
        self.ready = starts.map(|at| filled.slice(at, self.batch_rows.min(filled.num_rows() - at))).collect();
        Ok(())
    }
}

/// Describes one FILL clause for the planner.
///
/// FILL reads from a generated subquery. That subquery returns the window start, then `groups` PARTITION BY columns,
/// then the columns to fill.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FillSpec {
    /// The method that fills missing values.
    pub mode: FillMode,
    /// The number of extra columns at the end of the input's select list that carry constant arguments: the values of
    /// `FILL(VALUE, …)`, or the arguments of `time_bucket_gapfill`.
    pub constants: usize,
    /// The window width given in INTERVAL.
    pub width: String,
    /// The offset given in INTERVAL, or an empty string.
    pub offset: String,
    /// The step given in SLIDING, or an empty string.
    pub sliding: String,
    /// The session's time zone.
    pub zone: String,
    /// The number of partition columns.
    pub groups: usize,
    /// Decides what INTERP with SURROUND does when it finds no input row to fill from, even beyond the SURROUND limit.
    /// If true, it omits the output row. If false, it outputs the fill value.
    pub needs_sample: bool,
    /// For `time_bucket_gapfill`, how the gaps in each value column are filled: with NULL, `locf` or `interpolate`.
    /// `None` for a FILL clause.
    pub gap_fills: Option<Vec<GapFill>>,
    /// Whether the windows are aligned to the start of the query's time range.
    pub anchored: bool,
    /// The duration given in SURROUND, which limits how far from a gap a value may be taken to fill it.
    pub surround: Option<String>,
    /// The number of INTERP calls in the query, or 0 if it fills windows instead. Each call has four input columns: the
    /// time and value of the first and of the last row between two output times.
    pub calls: usize,
    /// Whether a number that fills a timestamp counts milliseconds, even if the column is finer.
    pub counts_millis: bool,
}

impl FillSpec {
    /// Parses the INTERVAL width, offset and SLIDING step for timestamps of precision `unit`. If `self.anchored` is
    /// set, the windows are aligned to the start of `range`.
    pub(crate) fn parse_windows(&self, range: TimeRange, unit: TimeUnit) -> model::Result<IntervalWindows> {
        let windows = IntervalWindows::parse(&self.width, &self.offset, &self.sliding, &self.zone, unit)?;
        if self.anchored && !range.is_empty() { windows.align_to(range.min) } else { Ok(windows) }
    }

    /// Builds the execution parameters of this FILL clause. Converts the SURROUND duration to a count of `unit`, and
    /// the fill values in `given` to the types of their columns.
    pub(crate) fn resolve(
        &self,
        grid: FillGrid,
        given: &[ScalarValue],
        range: TimeRange,
        unit: TimeUnit,
        fields: &datafusion::arrow::datatypes::Fields,
    ) -> Result<FillParams> {
        let surround = self.surround.as_ref().map(|length| parse_duration_ticks(length, unit).map(i64::unsigned_abs));
        let surround = surround.transpose().map_err(to_datafusion)?;
        let points = self.calls > 0;
        let each = if points { 2 } else { 1 };
        let mut values = Vec::new();
        for (at, field) in fields.iter().skip(self.groups + each).step_by(each).enumerate() {
            let null = || ScalarValue::try_from(field.data_type());
            let value = match given.get(at) {
                Some(value) if !value.is_null() => convert_value(value, field.data_type(), self.counts_millis)
                    .map_err(|_| {
                        let type_name = syntax::pgtype::PgType::from_field(field).name;
                        to_datafusion(error!(
                            InvalidTextRepresentation,
                            "FILL value {value} is not valid for type {type_name}"
                        ))
                    })?,
                _ => null()?,
            };
            values.push(value);
        }
        Ok(FillParams {
            grid,
            needs_sample: self.needs_sample,
            surround,
            is_interp: points,
            mode: self.mode,
            values,
            range,
            groups: self.groups,
        })
    }
}

/// Casts a fill value to the type of its column. A fractional value is converted via a double, unless the column is a
/// decimal or an integer.
fn convert_value(value: &ScalarValue, to: &DataType, counts_millis: bool) -> Result<ScalarValue> {
    if let DataType::Timestamp(_, zone) = to
        && counts_millis
        && value.data_type().is_numeric()
    {
        let millis = DataType::Timestamp(TimeUnit::Millisecond, zone.clone());
        return value.cast_to(&DataType::Int64)?.cast_to(&millis)?.cast_to(to);
    }
    let double = floats::nearest_literal(value, &DataType::Float64).filter(|_| !to.is_decimal() && !to.is_integer());
    double.as_ref().unwrap_or(value).cast_to(to)
}
