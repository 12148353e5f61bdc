//! A leaf operator that reads partial aggregates, which are computed by the vgroups that store the rows.
//!
//! The rule in `plan/pushdown.rs` substitutes it for a partial aggregation over [`super::scan::VgroupScanExec`]. It has
//! the same output as that aggregation: the group columns, followed by the state of each function in the form that
//! DataFusion merges.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Float64Array, RecordBatch};
use datafusion::arrow::compute::kernels::cmp::distinct;
use datafusion::arrow::compute::{cast, nullif};
use datafusion::arrow::datatypes::{DataType, Decimal128Type, Float64Type, SchemaRef};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, Statistics};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExprRef};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricBuilder};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties, SendableRecordBatchStream,
    StatisticsArgs, apply_expression_roots,
};
use futures::StreamExt;
use model::aggregate::{Aggregate, AggregateRequest, CACHE_HITS, SeriesKey, Windows};
use model::scan::{Output, ScanRequest, Series, cell_bytes};
use model::{ColumnId, DataPlane, VgroupId};
use serde::{Deserialize, Serialize};

use super::boilerplate::plan_methods;
use super::derived_groups::DerivedGroups;
use super::encoding::{Decoder, Encoder, Portable, refuse};
use super::join_filter::narrow_request;
use super::late_conditions::Narrowing;
use super::pass_through::PassThroughExec;
use super::scan::{ScanTargets, VgroupScanExec, estimate_statistics};
use super::snapshot_plane::SnapshotPlane;
use super::{rebatch, vgroup_read};
use sql_context::memory::query_context::check_row_width;

/// Describes how one output column is computed from a column of the vgroups' response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateColumn {
    /// The column at this index in the vgroup's response, passed on unchanged.
    Column(usize),
    /// An integer sum, converted to a float.
    FloatSum(usize),
    /// The difference between an exact integer sum and its float value, which [`StateColumn::FloatSum`] returns.
    RoundingError(usize),
    /// A float column, with NULL replaced by zero.
    OrZero(usize),
    /// The derived key with this index.
    Derived(usize),
    /// A column, with NULL where the two other columns differ.
    IfEqual(usize, [usize; 2]),
}

/// Reads partial aggregates of one relation from the vgroups that store its rows.
#[derive(Clone)]
pub struct VgroupAggregateExec {
    plane: Arc<dyn DataPlane>,
    table: String,
    requests: Vec<(VgroupId, AggregateRequest)>,
    state_columns: Arc<[StateColumn]>,
    derived: Arc<DerivedGroups>,
    /// The filters of the joins above, which can exclude groups.
    dynamic_filters: Vec<PhysicalExprRef>,
    /// The estimated number of rows before they are aggregated.
    estimate: Option<usize>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl VgroupAggregateExec {
    /// Creates the operator with one partition per request. `parts` describes how each column of `schema` is computed.
    #[must_use]
    pub(crate) fn new(
        scan: &VgroupScanExec,
        requests: Vec<(VgroupId, AggregateRequest)>,
        parts: Vec<StateColumn>,
        derived: DerivedGroups,
        schema: SchemaRef,
    ) -> Self {
        let properties = PlanProperties::new(
            EquivalenceProperties::new(schema),
            Partitioning::UnknownPartitioning(requests.len()),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        let parts = parts.into();
        let properties = Arc::new(properties);
        Self {
            plane: Arc::clone(scan.plane()),
            table: scan.table().to_owned(),
            dynamic_filters: Vec::new(),
            estimate: scan.estimate,
            requests,
            state_columns: parts,
            derived: Arc::new(derived),
            properties,
            metrics: ExecutionPlanMetricsSet::new(),
        }
    }

    /// Returns whether the rows of each group are all in one vgroup, and each group appears at most once in a batch.
    pub(crate) fn has_local_groups(&self) -> bool {
        let [(_, request), ..] = &self.requests[..] else { return false };
        if !self.derived.keys.is_empty() || !self.derived.conditions.is_empty() {
            return false;
        }
        let one_vgroup = self.requests.len() == 1 && request.series.is_empty();
        one_vgroup || (request.series.contains(&SeriesKey::TableName) && !request.groups_by_column())
    }

    pub(crate) fn with_dynamic_filters(&self, dynamic_filters: Vec<PhysicalExprRef>) -> Self {
        Self { dynamic_filters, ..self.clone() }
    }

    /// Builds the request of one partition for the groups that have partners. Returns `None` if there are none.
    fn build_request(
        &self,
        partition: usize,
        context: &TaskContext,
    ) -> impl Future<Output = Result<Option<ScanRequest>>> + Send + use<> {
        let (vgroup, mut request) = self.requests[partition].clone();
        let to_output = |column: &StateColumn| match *column {
            StateColumn::Column(at) if let Some(key) = request.series.get(at) => match *key {
                SeriesKey::Tag(id) => Output::Tag(id),
                SeriesKey::TableName => Output::TableName,
                SeriesKey::Column(id) => Output::Column(id),
            },
            // No filter on this is used.
            _ => Output::Sid,
        };
        let outputs = self.state_columns.iter().map(to_output).collect();
        let mut narrowing = Narrowing::new(Some(context), outputs);
        narrowing.needs_exact_filters = true;

        let plane = Arc::clone(&self.plane);
        let filters = self.dynamic_filters.clone();
        async move {
            if !filters.is_empty() {
                let narrowed = narrow_request(plane.as_ref(), vgroup, request.rows, &filters, &narrowing).await?;
                let Some(rows) = narrowed else { return Ok(None) };
                request.rows = rows;
            }
            Ok(Some(ScanRequest::Aggregate(request)))
        }
    }

    /// Returns the vgroup that each partition reads.
    pub(crate) fn vgroups(&self) -> Vec<VgroupId> {
        self.requests.iter().map(|(vgroup, _)| *vgroup).collect()
    }

    /// Returns a copy of this operator that reads the tables and time range in `places`, for reusing a cached plan.
    /// Returns `None` if the number of vgroups would change, or if the window boundaries were computed for the old time
    /// range.
    pub(crate) fn with_targets(&self, places: &ScanTargets) -> Option<Self> {
        let retarget = |((_, request), (vgroup, series)): (&(VgroupId, AggregateRequest), &(VgroupId, Series))| {
            if matches!(request.windows, Some(Windows::Starts(_)))
                || self.derived.valid.intersect(places.range) != places.range
            {
                return None;
            }
            let rows = super::scan::retarget_request(&request.rows, series, places)?;
            Some((*vgroup, AggregateRequest { rows, ..request.clone() }))
        };
        let pairs = self.requests.iter().zip(&places.targets);
        let requests = (self.requests.len() == places.targets.len())
            .then(|| pairs.map(retarget).collect::<Option<Vec<_>>>())??;
        Some(Self {
            plane: Arc::clone(&places.plane),
            table: self.table.clone(),
            requests,
            state_columns: Arc::clone(&self.state_columns),
            derived: Arc::clone(&self.derived),
            dynamic_filters: Vec::new(),
            estimate: self.estimate,
            properties: Arc::clone(&self.properties),
            metrics: ExecutionPlanMetricsSet::new(),
        })
    }
}

impl VgroupAggregateExec {
    /// Returns whether the vgroups compute only first and last values, without time windows.
    pub(crate) fn reads_only_end_rows(&self) -> bool {
        self.requests.iter().all(|(_, request)| {
            request.windows.is_none()
                && request.options.time.is_none()
                && !request.groups_by_column()
                && request.aggregates.iter().all(|aggregate| aggregate.function.selects_row())
        })
    }
}

impl fmt::Debug for VgroupAggregateExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VgroupAggregateExec").field("table", &self.table).field("requests", &self.requests).finish()
    }
}

impl DisplayAs for VgroupAggregateExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let vgroups = self.requests.iter().map(|(vgroup, _)| vgroup.to_string()).collect::<Vec<_>>().join(", ");
        write!(f, "VgroupAggregateExec: {}, vgroups=[{vgroups}]", self.table)?;

        let Some((_, request)) = self.requests.first() else { return Ok(()) };
        let name = |id: ColumnId| {
            let column = request.rows.relation.columns.iter().find(|column| column.id == id);
            column.map_or("", |column| &column.name)
        };
        let describe = |aggregate: &Aggregate| {
            format!("{}({})", format!("{:?}", aggregate.function).to_lowercase(), name(aggregate.column))
        };
        write!(f, ", states=[{}]", request.aggregates.iter().map(describe).collect::<Vec<_>>().join(", "))?;
        request.column_keys().try_for_each(|id| write!(f, ", by {}", name(id)))?;
        match &request.windows {
            Some(Windows::Fixed { step, offset: 0 }) => write!(f, ", windows={step}")?,
            Some(Windows::Fixed { step, offset }) => write!(f, ", windows={step}+{offset}")?,
            Some(Windows::Starts(starts)) => write!(f, ", windows={} of the calendar", starts.len())?,
            None => {}
        }

        for filter in &request.rows.conditions {
            write!(f, ", {} {filter}", name(filter.column))?;
        }
        for (aggregate, filter) in &request.options.filters {
            write!(f, ", state {} where {} {filter}", aggregate + 1, name(filter.column))?;
        }
        request.rows.count_indexed_keys().iter().try_for_each(|keys| write!(f, ", keys={keys}"))?;
        self.derived.keys.iter().try_for_each(|key| write!(f, ", then by {key}"))?;
        self.derived.conditions.iter().try_for_each(|condition| write!(f, ", then where {condition}"))?;
        if let Some(newest) = request.newest {
            write!(f, ", newest={newest}")?;
        }
        let requests = self.requests.iter().map(|(_, request)| &request.rows);
        super::scan::describe_requests(f, requests)
    }
}

impl ExecutionPlan for VgroupAggregateExec {
    plan_methods!(name = "VgroupAggregateExec", properties, leaf, metrics);

    fn apply_expressions(
        &self,
        f: &mut dyn FnMut(&PhysicalExprRef) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        apply_expression_roots(&self.dynamic_filters, f)
    }

    /// Drops the filters, which are valid for only one execution.
    fn reset_state(self: Arc<Self>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(self.with_dynamic_filters(Vec::new())))
    }

    fn statistics_from_inputs(&self, _: &[Arc<Statistics>], args: &StatisticsArgs) -> Result<Arc<Statistics>> {
        Ok(estimate_statistics(self, self.estimate, args))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (vgroup, request) = &self.requests[partition];
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let schema = self.schema();
        let state_columns = Arc::clone(&self.state_columns);
        // Keys of text can be of any width, so their batches are limited like those of a scan.
        let batch_rows = (request.groups_by_column() || !self.derived.keys.is_empty())
            .then(|| context.session_config().batch_size());
        let groups = vgroup_read::read_vgroup(
            Arc::clone(&self.plane),
            *vgroup,
            self.build_request(partition, &context),
            &self.metrics,
            partition,
        );

        let output_schema = Arc::clone(&schema);
        let derived = Arc::clone(&self.derived);
        let mut metrics = Some(self.metrics.clone());
        let batches = groups.map(move |batch| {
            let batch = batch?;
            // Only the first batch is checked for the number of cache hits.
            if let Some(metrics) = metrics.take()
                && let Some(hits) = batch.schema_ref().metadata().get(CACHE_HITS)
            {
                MetricBuilder::new(&metrics).counter(CACHE_HITS, partition).add(hits.parse().unwrap_or(0));
            }
            baseline.record_output(batch.num_rows());
            if let Some(batch_rows) = batch_rows {
                check_row_width(cell_bytes(&batch), batch.num_rows(), batch_rows)?;
            }

            // Apply the derived conditions, and compute DataFusion's partial states from the groups that remain.
            let (batch, rows) = derived.select(batch)?;
            let keys = derived
                .keys
                .iter()
                .map(|key| key.evaluate(&rows)?.into_array(rows.num_rows()))
                .collect::<Result<Vec<_>>>()?;
            let column =
                |(at, state): (usize, &StateColumn)| state.compute(&batch, &keys, schema.field(at).data_type());
            let columns = state_columns.iter().enumerate().map(column).collect::<Result<Vec<_>>>()?;
            Ok(RecordBatch::try_new(Arc::clone(&schema), columns)?)
        });

        // This also drops the empty batch of a scan step that has not found a group yet.
        let batches = rebatch::split_batches(batches, batch_rows.unwrap_or(usize::MAX));
        Ok(Box::pin(RecordBatchStreamAdapter::new(output_schema, batches)))
    }
}

impl Portable for VgroupAggregateExec {
    /// Writes only the requests of the receiving dnode, as a scan does.
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        if self.requests.iter().any(|(_, request)| !request.rows.overlay.is_empty()) {
            return refuse("the transaction's own rows");
        }
        let requests: Vec<_> = self.requests.iter().filter(|(vgroup, _)| to.converter.is_assigned(*vgroup)).collect();
        let DerivedGroups { keys, conditions, valid, scan_schema, sources, window } = self.derived.as_ref();
        to.put(&self.plane.snapshot_id())?;
        to.put_properties(&self.properties)?;
        to.put_schema(scan_schema)?;
        to.put(&(&self.table, requests, &self.state_columns, valid, sources, window))?;
        [keys, conditions, &self.dynamic_filters].into_iter().try_for_each(|exprs| to.put_exprs(exprs))
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        let snapshot = from.take()?;
        let properties = from.take_properties()?;
        let scan_schema = from.take_schema()?;
        let (table, requests, state_columns, valid, sources, window): (_, Vec<_>, _, _, _, _) = from.take()?;
        let keys = from.take_exprs(&scan_schema)?;
        let conditions = from.take_exprs(&scan_schema)?;
        let leaf_properties =
            PlanProperties::clone(&properties).with_partitioning(Partitioning::UnknownPartitioning(requests.len()));
        let leaf = Self {
            plane: SnapshotPlane::attach(from.converter.plane(), snapshot),
            table,
            requests,
            state_columns,
            derived: Arc::new(DerivedGroups { keys, conditions, valid, scan_schema, sources, window }),
            dynamic_filters: from.take_exprs(properties.equivalence_properties().schema())?,
            estimate: None,
            properties: Arc::new(leaf_properties),
            metrics: ExecutionPlanMetricsSet::new(),
        };
        Ok(PassThroughExec::declare(Arc::new(leaf), properties))
    }
}

impl StateColumn {
    fn compute(self, batch: &RecordBatch, keys: &[ArrayRef], result_type: &DataType) -> Result<ArrayRef> {
        let array = match self {
            Self::Column(at) => Arc::clone(batch.column(at)),
            Self::Derived(at) => Arc::clone(&keys[at]),
            Self::IfEqual(at, [left, right]) => {
                nullif(batch.column(at), &distinct(batch.column(left), batch.column(right))?)?
            }
            Self::FloatSum(at) => {
                let sums = batch.column(at).as_primitive::<Decimal128Type>();
                Arc::new(sums.iter().map(|sum| Some(sum.unwrap_or(0) as f64)).collect::<Float64Array>())
            }
            Self::RoundingError(at) => {
                let sums = batch.column(at).as_primitive::<Decimal128Type>();
                let off = |sum: i128| sum.checked_sub(sum as f64 as i128).unwrap_or(0) as f64;
                Arc::new(sums.iter().map(|sum| Some(sum.map_or(0.0, off))).collect::<Float64Array>())
            }
            Self::OrZero(at) => {
                let values = batch.column(at).as_primitive::<Float64Type>();
                Arc::new(values.iter().map(|value| Some(value.unwrap_or(0.0))).collect::<Float64Array>())
            }
        };
        if array.data_type() == result_type { Ok(array) } else { Ok(cast(&array, result_type)?) }
    }
}
