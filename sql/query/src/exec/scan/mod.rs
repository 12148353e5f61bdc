//! The leaf operator that scans a relation. It has one partition per vgroup, each of which streams the result of
//! [`DataPlane::scan`].

mod encoding;

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, RecordBatch, RecordBatchOptions, make_array};
use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::config::ConfigOptions;
use datafusion::common::scalar::copy_array_data;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, Statistics};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr, PhysicalSortExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::filter_pushdown::{ChildPushdownResult, FilterPushdownPhase, FilterPushdownPropagation};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties, SendableRecordBatchStream,
    StatisticsArgs, apply_expression_roots,
};
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use model::aggregate::AggregateRequest;
use model::scan::{
    ColumnFilter, KeyedRequest, Order, Output, Ranking, RowsRequest, ScanRequest, Series, TagsRequest, cell_bytes,
};
use model::{ColumnId, DataPlane, TimeRange, Value, VgroupId};

use super::boilerplate::plan_methods;
use super::end_rows::{EndRows, SeriesEnd};
use super::late_conditions::Narrowing;
use super::top_rows::TopRows;
use super::{join_filter, rebatch, vgroup_read};
use sql_context::memory::query_context;

/// Reads one relation from the vgroups that store it.
#[derive(Clone)]
pub struct VgroupScanExec {
    plane: Arc<dyn DataPlane>,
    table: String,
    requests: Vec<(VgroupId, ScanRequest)>,
    /// For each output column, its index in the batches that the vgroups return.
    projection: Vec<usize>,
    /// Filters that a hash join above the scan fills in after reading its build side. They let the scan skip tables and
    /// times that cannot match.
    dynamic_filters: Vec<Arc<dyn PhysicalExpr>>,
    /// Conditions above the scan whose values are known only when it starts, such as the results of scalar subqueries.
    late_conditions: Vec<Arc<dyn PhysicalExpr>>,
    /// The estimated number of rows, if the planner needs one.
    pub(super) estimate: Option<usize>,
    /// Whether the table is far larger than all others in the query.
    pub(crate) is_dominant: bool,
    /// Whether the joins were ordered for a scan that returns only the best rows of the sort above them.
    pub(crate) may_rank_below_joins: bool,
    /// The index of this scan among those of the logical plan. A cached plan uses it to give each scan its new tables
    /// and time range.
    number: usize,
    /// Set if the scan reads only the newest or oldest row of each table, which it requests from the vgroups as first
    /// or last values.
    end_rows: Option<EndRows>,
    /// Set if a sort with a limit needs only the best rows.
    top_rows: Option<TopRows>,
    /// The bounds of the operands of an OR above the scan.
    alternatives: Vec<ColumnFilter>,
    /// The reason why the vgroups do not aggregate these rows themselves.
    obstacle: Option<String>,
    /// Tags in which any two of the scanned tables differ.
    unique_tags: Option<Vec<ColumnId>>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl VgroupScanExec {
    /// Creates a scan with one partition per request. The output consists of the columns at the positions `keep` of
    /// each response, with the names and types in `schema`.
    #[must_use]
    pub fn new(
        plane: Arc<dyn DataPlane>,
        table: String,
        requests: Vec<(VgroupId, ScanRequest)>,
        keep: Vec<usize>,
        schema: SchemaRef,
    ) -> Self {
        let equivalences = match derive_ordering(&requests, &keep, &schema) {
            Some(ordering) => EquivalenceProperties::new_with_orderings(schema, [ordering]),
            None => EquivalenceProperties::new(schema),
        };
        let properties = PlanProperties::new(
            equivalences,
            Partitioning::UnknownPartitioning(requests.len()),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        let properties = Arc::new(properties);
        let metrics = ExecutionPlanMetricsSet::new();
        Self {
            plane,
            table,
            requests,
            projection: keep,
            dynamic_filters: Vec::new(),
            late_conditions: Vec::new(),
            estimate: None,
            number: 0,
            is_dominant: false,
            may_rank_below_joins: false,
            end_rows: None,
            top_rows: None,
            alternatives: Vec::new(),
            obstacle: None,
            unique_tags: None,
            properties,
            metrics,
        }
    }

    /// Sets the estimated number of rows. Joins use it to choose the smaller side, which they hold in memory.
    #[must_use]
    pub fn with_estimate(self, rows: Option<usize>) -> Self {
        Self { estimate: rows, ..self }
    }

    /// Sets the index that identifies this scan among those of the logical plan.
    pub(crate) fn with_number(self, number: usize) -> Self {
        Self { number, ..self }
    }

    /// Restricts the scan to the oldest or newest row of each table, if `end_rows` is set.
    pub(crate) fn with_end_rows(self, end_rows: Option<EndRows>) -> Self {
        Self { end_rows, ..self }
    }

    /// Returns the index that identifies this scan among those of the logical plan.
    pub(crate) fn number(&self) -> usize {
        self.number
    }

    /// Returns a copy of the scan that may omit the rows which fail one of `conditions`. Returns `None` if it has a
    /// limit, or requests no rows.
    pub(crate) fn with_late_conditions(&self, conditions: Vec<Arc<dyn PhysicalExpr>>) -> Option<Self> {
        let ScanRequest::Rows(RowsRequest { limit: None, .. }) = &self.requests.first()?.1 else { return None };
        let mut scan = self.with_requests(self.requests.clone());
        scan.late_conditions.extend(conditions);
        Some(scan)
    }

    pub(crate) fn with_top_rows(&self, top_rows: Option<TopRows>) -> Self {
        Self { top_rows, ..self.clone() }
    }

    pub(crate) fn top_rows(&self) -> Option<&TopRows> {
        self.top_rows.as_ref()
    }

    pub(crate) fn with_alternatives(self, alternatives: Vec<ColumnFilter>) -> Self {
        Self { alternatives, ..self }
    }

    pub(crate) fn with_obstacle(&self, obstacle: String) -> Self {
        Self { obstacle: Some(obstacle), ..self.clone() }
    }

    pub(crate) fn with_unique_tags(self, unique_tags: Option<Vec<ColumnId>>) -> Self {
        Self { unique_tags, ..self }
    }

    /// Returns whether two rows agree in `keys` exactly if they belong to the same table.
    pub(crate) fn identifies_tables(&self, keys: &[Output]) -> bool {
        let has_all = |tags: &Vec<ColumnId>| tags.iter().all(|tag| keys.contains(&Output::Tag(*tag)));
        keys.iter().all(|key| matches!(key, Output::TableName | Output::Tag(_)))
            && (keys.contains(&Output::TableName) || self.unique_tags.as_ref().is_some_and(has_all))
    }

    pub(crate) fn has_dynamic_filters(&self) -> bool {
        !self.dynamic_filters.is_empty()
    }

    /// Returns a copy of the scan that also applies the given dynamic filters, once their values are known.
    pub(crate) fn with_dynamic_filters(&self, awaited: Vec<Arc<dyn PhysicalExpr>>) -> Self {
        Self { dynamic_filters: awaited, ..self.with_requests(self.requests.clone()) }
    }

    /// Returns a copy of the scan with other requests. They must have the same number of partitions and the same row
    /// order.
    fn with_requests(&self, requests: Vec<(VgroupId, ScanRequest)>) -> Self {
        Self {
            plane: Arc::clone(&self.plane),
            table: self.table.clone(),
            requests,
            projection: self.projection.clone(),
            dynamic_filters: self.dynamic_filters.clone(),
            late_conditions: self.late_conditions.clone(),
            estimate: self.estimate,
            is_dominant: self.is_dominant,
            may_rank_below_joins: self.may_rank_below_joins,
            number: self.number,
            end_rows: self.end_rows.clone(),
            top_rows: self.top_rows.clone(),
            alternatives: self.alternatives.clone(),
            obstacle: self.obstacle.clone(),
            unique_tags: self.unique_tags.clone(),
            properties: Arc::clone(&self.properties),
            metrics: ExecutionPlanMetricsSet::new(),
        }
    }

    /// Reads the rows of one partition, or only the best of them.
    fn read_rows(
        &self,
        partition: usize,
        ranking: Option<Ranking>,
        context: &Arc<TaskContext>,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let schema = self.schema();
        let projection = self.projection.clone();
        let vgroup = self.requests[partition].0;

        // The final form of the request depends on the ranking and the alternatives.
        let request = self.build_request(partition, ranking.is_some(), context);
        let alternatives = self.alternatives.clone();
        let request = request.map_ok(move |request| match (request, ranking) {
            (Some(ScanRequest::Rows(rows)), Some(ranking)) => Some(ScanRequest::Top(rows, ranking)),
            (Some(ScanRequest::Rows(rows)), None) if rows.limit.is_none() && !alternatives.is_empty() => {
                Some(ScanRequest::AnyOf(rows, alternatives))
            }
            (request, _) => request,
        });
        let mut rows =
            vgroup_read::read_vgroup(Arc::clone(&self.plane), vgroup, request, &self.metrics, partition).boxed();
        if let (Some(end_rows), ScanRequest::Aggregate(request)) = (&self.end_rows, &self.requests[partition].1) {
            rows = end_rows.read_rows(rows, vgroup, request, context);
        }

        let rows_max = context.session_config().batch_size();
        let has_variable_width = schema.fields().iter().any(|field| field.data_type().primitive_width().is_none());
        let is_plain_table =
            matches!(&self.requests[partition].1, ScanRequest::Rows(rows) if !rows.relation.is_time_series());
        // The rows of a ranking are counted, so none may be dropped here.
        let mut join_filters: Vec<_> = self
            .dynamic_filters
            .iter()
            .filter(|_| is_plain_table && ranking.is_none())
            .map(join_filter::RowFilter::new)
            .collect();

        // Select the output columns of each batch, and convert them from their stored types to those of the query.
        let batches = rows.map(move |batch| {
            let batch = batch?;
            baseline.record_output(batch.num_rows());
            let columns = projection.iter().zip(schema.fields()).map(|(at, field)| {
                syntax::literal::to_query_array(&copy_small_slice(batch.column(*at)), field.data_type())
            });
            let columns = columns.collect::<model::Result<_>>().map_err(sql_context::error::to_datafusion)?;
            let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
            let batch = RecordBatch::try_new_with_options(Arc::clone(&schema), columns, &options)?;
            query_context::restart_for_test(rows_max);
            if has_variable_width {
                query_context::check_row_width(cell_bytes(&batch), batch.num_rows(), rows_max)?;
            }
            join_filters.iter_mut().try_fold(batch, |batch, filter| filter.apply(batch))
        });
        batches.boxed()
    }

    /// Returns what each column of the output is, if the scan requests rows.
    fn list_outputs(&self) -> Vec<Output> {
        (0..self.projection.len()).map_while(|column| self.output(column)).collect()
    }

    /// Returns the vgroup and the request of one partition for another dnode, which cannot evaluate late conditions.
    fn bound_request(&self, partition: usize) -> (VgroupId, ScanRequest) {
        let (vgroup, mut request) = self.requests[partition].clone();
        if let ScanRequest::Rows(rows) = &mut request {
            let narrowing = Narrowing::new(None, self.list_outputs());
            self.late_conditions.iter().for_each(|condition| narrowing.restrict(rows, condition));
        }
        (vgroup, request)
    }

    /// Builds the request of one partition, narrowed by the late conditions and dynamic filters. Returns `None` if
    /// there is nothing to read.
    fn build_request(
        &self,
        partition: usize,
        is_ranked: bool,
        context: &TaskContext,
    ) -> impl Future<Output = Result<Option<ScanRequest>>> + Send + use<> {
        let (vgroup, request) = self.requests[partition].clone();
        let plane = Arc::clone(&self.plane);
        let predicates = [&self.late_conditions[..], &self.dynamic_filters].concat();
        let narrowing = (!predicates.is_empty()).then(|| Narrowing::new(Some(context), self.list_outputs()));

        async move {
            let Some(mut narrowing) = narrowing else { return Ok(Some(request)) };
            narrowing.needs_exact_filters = is_ranked;
            match request {
                ScanRequest::Rows(rows) => {
                    let rows =
                        join_filter::narrow_request(plane.as_ref(), vgroup, rows, &predicates, &narrowing).await?;
                    Ok(rows.map(ScanRequest::Rows))
                }
                // Narrow only the set of tables. With a different time range, a different row would be the oldest or
                // newest.
                ScanRequest::Aggregate(mut request) => {
                    let rows = request.rows.clone();
                    narrowing.outputs.clone_from(&rows.output);
                    let rows =
                        join_filter::narrow_request(plane.as_ref(), vgroup, rows, &predicates, &narrowing).await?;
                    Ok(rows.map(|rows| {
                        request.rows.series = rows.series;
                        ScanRequest::Aggregate(request)
                    }))
                }
                request => Ok(Some(request)),
            }
        }
    }
}

/// Returns the output order, if all requests return rows in the same time order and the key is an output column. The
/// rows of a single table are always in time order.
fn derive_ordering(
    requests: &[(VgroupId, ScanRequest)],
    keep: &[usize],
    schema: &SchemaRef,
) -> Option<Vec<PhysicalSortExpr>> {
    let descends = |(_, request): &(VgroupId, ScanRequest)| match request {
        ScanRequest::Rows(rows) => match (rows.order, &rows.series) {
            (Order::TimeAscending, _) => Some(false),
            (Order::TimeDescending, _) => Some(true),
            (Order::SeriesTime, Series::Named(names)) if names.len() == 1 => Some(false),
            _ => None,
        },
        _ => None,
    };
    let (first, rest) = requests.split_first()?;
    let descending = descends(first)?;
    let ScanRequest::Rows(rows) = &first.1 else { return None };
    let is_key = |at: &usize| rows.output.get(*at) == Some(&Output::Column(ColumnId::KEY));
    let column = keep.iter().position(is_key)?;
    let name = schema.fields().get(column)?.name();
    rest.iter().all(|request| descends(request) == Some(descending)).then(|| {
        let options = SortOptions { descending, nulls_first: descending };
        vec![PhysicalSortExpr::new(Arc::new(Column::new(name, column)), options)]
    })
}

/// The part of a relation that a scan reads: its tables, time range and column predicates.
pub(crate) struct ScanTargets {
    /// The data plane, which may belong to a snapshot of this execution.
    pub(crate) plane: Arc<dyn DataPlane>,
    /// The vgroups to read, with the tables in each.
    pub(crate) targets: Vec<(VgroupId, Series)>,
    /// The range of timestamps to read.
    pub(crate) range: TimeRange,
    /// Inexact bounds on column values.
    pub(crate) bounds: Vec<ColumnFilter>,
    /// Inexact bounds of which a row must satisfy one.
    pub(crate) alternatives: Vec<ColumnFilter>,
    /// Bounds on column values that the rows must satisfy.
    pub(crate) conditions: Vec<ColumnFilter>,
    /// The keys to look up, if the predicates list them.
    pub(crate) keys: Option<KeyList>,
    /// The uncommitted writes that this execution sees.
    pub(crate) overlay: model::write::Overlay,
}

impl VgroupScanExec {
    /// Returns a copy of the scan that reads in time order, with at most `limit` rows from each vgroup. Returns `None`
    /// if the scan requests tags or aggregates instead of rows, or has a limit or inexact filters.
    pub(crate) fn with_time_order(&self, descending: bool, limit: Option<usize>) -> Option<Self> {
        let order = if descending { Order::TimeDescending } else { Order::TimeAscending };
        if self
            .requests
            .iter()
            .any(|(_, request)| matches!(request, ScanRequest::Rows(rows) if !rows.filters.is_empty()))
        {
            return None;
        }
        self.map_requests(|rows| (rows.order, rows.limit) = (order, limit))
    }

    /// Returns a copy of the scan with `change` applied to its request to each vgroup. Returns `None` if the scan
    /// requests tags or aggregates instead of rows, or has a limit.
    pub(crate) fn map_requests(&self, change: impl Fn(&mut RowsRequest)) -> Option<Self> {
        let mut requests = self.requests.clone();
        for (_, request) in &mut requests {
            match request {
                ScanRequest::Rows(rows) if rows.limit.is_none() => change(rows),
                _ => return None,
            }
        }
        let scan =
            Self::new(Arc::clone(&self.plane), self.table.clone(), requests, self.projection.clone(), self.schema());
        Some(Self {
            late_conditions: self.late_conditions.clone(),
            alternatives: self.alternatives.clone(),
            number: self.number,
            ..scan
        })
    }

    /// Returns a copy of the scan that reads the tables and time range in `places`. Returns `None` if the number of
    /// partitions or the row order would change.
    pub(crate) fn with_targets(&self, places: &ScanTargets) -> Option<Self> {
        let retarget = |((_, request), (vgroup, series)): (&(VgroupId, ScanRequest), &(VgroupId, Series))| match request
        {
            ScanRequest::Rows(rows) => Some((*vgroup, ScanRequest::Rows(retarget_request(rows, series, places)?))),
            ScanRequest::Aggregate(request) => {
                let rows = retarget_request(&request.rows, series, places)?;
                Some((*vgroup, ScanRequest::Aggregate(AggregateRequest { rows, ..request.clone() })))
            }
            ScanRequest::Keyed(request) => {
                let rows = retarget_request(&request.rows, series, places)?;
                let (columns, keys) = places.keys.clone()?;
                Some((*vgroup, ScanRequest::Keyed(KeyedRequest { rows, columns, keys })))
            }
            ScanRequest::Tags(tags) => {
                Some((*vgroup, ScanRequest::Tags(TagsRequest { series: series.clone(), ..tags.clone() })))
            }
            _ => None,
        };
        let pairs = self.requests.iter().zip(&places.targets);
        let requests = (self.requests.len() == places.targets.len())
            .then(|| pairs.map(retarget).collect::<Option<Vec<_>>>())??;
        Some(Self {
            dynamic_filters: Vec::new(),
            alternatives: places.alternatives.clone(),
            plane: Arc::clone(&places.plane),
            late_conditions: Vec::new(),
            ..self.with_requests(requests)
        })
    }

    /// Returns the column, tag or pseudo-column that is read into the output at position `column`.
    pub(crate) fn output(&self, column: usize) -> Option<Output> {
        match &self.requests.first()?.1 {
            ScanRequest::Rows(rows) => rows.output.get(*self.projection.get(column)?).copied(),
            _ => None,
        }
    }

    /// Returns the definition of the data column at a position of the output.
    pub(crate) fn stored_column(&self, at: usize) -> Option<&model::schema::Column> {
        let (ScanRequest::Rows(rows), Output::Column(id)) = (&self.requests.first()?.1, self.output(at)?) else {
            return None;
        };
        rows.relation.column_by_id(id)
    }

    /// Returns the data plane that the scan reads from.
    pub(crate) fn plane(&self) -> &Arc<dyn DataPlane> {
        &self.plane
    }

    /// Returns the name of the scanned table.
    pub(crate) fn table(&self) -> &str {
        &self.table
    }

    /// Returns the vgroup that each partition reads.
    pub(crate) fn vgroups(&self) -> Vec<VgroupId> {
        self.requests.iter().map(|(vgroup, _)| *vgroup).collect()
    }

    /// Returns the request for each vgroup.
    pub(crate) fn requests(&self) -> &[(VgroupId, ScanRequest)] {
        &self.requests
    }

    /// Returns the request for each vgroup, if they return all the rows that they read.
    pub(crate) fn unlimited_requests(&self) -> Option<Vec<(VgroupId, &RowsRequest)>> {
        let requests = self.requests.iter().map(|(vgroup, request)| match request {
            ScanRequest::Rows(rows) if rows.limit.is_none() && self.top_rows.is_none() => Some((*vgroup, rows)),
            _ => None,
        });
        requests.collect()
    }
}

/// Returns a copy of `rows`, the request of a cached plan, for a new execution. The copy takes its tables from
/// `series`, and its time range and predicates from `places`.
/// Returns `None` if the row order could change.
pub(super) fn retarget_request(rows: &RowsRequest, series: &Series, places: &ScanTargets) -> Option<RowsRequest> {
    let alike = match (&rows.series, series) {
        (Series::All, Series::All) | (Series::Sids(_), Series::Sids(_)) => true,
        (Series::Named(old), Series::Named(new)) => (old.len() == 1) == (new.len() == 1),
        _ => false,
    };
    let conditions = places.conditions.clone();
    let filters = if rows.filters.is_empty() { Vec::new() } else { places.bounds.clone() };
    alike.then(|| RowsRequest {
        series: series.clone(),
        range: places.range,
        conditions,
        filters,
        overlay: places.overlay.clone(),
        ..rows.clone()
    })
}

impl fmt::Debug for VgroupScanExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VgroupScanExec").field("table", &self.table).field("requests", &self.requests).finish()
    }
}

impl DisplayAs for VgroupScanExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let vgroups = self.requests.iter().map(|(vgroup, _)| vgroup.to_string()).collect::<Vec<_>>().join(", ");
        write!(f, "VgroupScanExec: {}, vgroups=[{vgroups}]", self.table)?;

        // The requests differ mainly in their series, so the first one stands for all.
        match self.requests.first() {
            Some((
                _,
                request @ (ScanRequest::Rows(rows)
                | ScanRequest::Aggregate(AggregateRequest { rows, .. })
                | ScanRequest::Keyed(KeyedRequest { rows, .. })),
            )) => {
                let names: Vec<_> = self.schema().fields().iter().map(|field| field.name().clone()).collect();
                write!(f, ", columns=[{}]", names.join(", "))?;
                let requests = self.requests.iter().filter_map(|(_, request)| match request {
                    ScanRequest::Rows(rows) | ScanRequest::Aggregate(AggregateRequest { rows, .. }) => Some(rows),
                    ScanRequest::Keyed(keyed) => Some(&keyed.rows),
                    _ => None,
                });
                describe_requests(f, requests)?;

                if let ScanRequest::Keyed(keyed) = request {
                    write!(f, ", keys={}", keyed.keys.len())?;
                } else if let Some(keys) = rows.count_indexed_keys() {
                    write!(f, ", keys={keys}")?;
                }
                for filter in &rows.filters {
                    write!(f, ", {} {filter}", filter.column)?;
                }
                for condition in &rows.conditions {
                    let column = rows.relation.columns.iter().find(|column| column.id == condition.column);
                    let name = column.map_or("", |column| &column.name);
                    write!(f, ", where {name} {condition}")?;
                }

                match rows.order {
                    Order::TimeAscending => write!(f, ", by time")?,
                    Order::TimeDescending => write!(f, ", by time descending")?,
                    Order::Any | Order::SeriesTime => {}
                }
                if let Some(limit) = rows.limit {
                    write!(f, ", limit={limit}")?;
                }
                if let Some(EndRows { end, shared_as }) = &self.end_rows {
                    write!(f, ", {} row of each table", if *end == SeriesEnd::Newest { "newest" } else { "oldest" })?;
                    shared_as.iter().try_for_each(|name| write!(f, ", shared as {name}"))?;
                }
                if let Some(TopRows { ranking, .. }) = &self.top_rows {
                    let column = rows.relation.column_by_id(ranking.column).map_or("", |column| &column.name);
                    write!(f, ", top {} by {column}", ranking.rows)?;
                }

                if !self.alternatives.is_empty() {
                    write!(f, ", any of {} filters", self.alternatives.len())?;
                }
                if !self.late_conditions.is_empty() {
                    write!(f, ", range from a subquery")?;
                }
                if !self.dynamic_filters.is_empty() {
                    write!(f, ", with partners only")?;
                }
                self.obstacle.iter().try_for_each(|obstacle| write!(f, ", not aggregated because of {obstacle}"))
            }
            Some((_, ScanRequest::Tags(_))) => write!(f, ", tags only"),
            _ => Ok(()),
        }
    }
}

/// The maximum number of unused buffer bytes that a column slice may keep alive. Above it, the slice is copied.
const SHARED_BYTES_MAX: usize = 64 << 10;

/// Copies a column if it is a small slice of a large buffer. Otherwise a few rows of a memtable would keep the whole
/// buffer alive, and would be accounted at its full size.
fn copy_small_slice(values: &ArrayRef) -> ArrayRef {
    let held = values.get_array_memory_size();
    if held <= SHARED_BYTES_MAX {
        return Arc::clone(values);
    }
    let data = values.to_data();
    match data.get_slice_memory_size() {
        Ok(cells) if held > 2 * cells + SHARED_BYTES_MAX => make_array(copy_array_data(&data)),
        _ => Arc::clone(values),
    }
}

fn format_bound(tick: i64) -> String {
    match tick {
        i64::MIN => "-∞".into(),
        i64::MAX => "∞".into(),
        tick => tick.to_string(),
    }
}

/// Writes the number of tables and the time range of a leaf operator's requests, for EXPLAIN.
pub(super) fn describe_requests<'a>(
    f: &mut fmt::Formatter<'_>,
    requests: impl Iterator<Item = &'a RowsRequest> + Clone,
) -> fmt::Result {
    if let Some(series) = requests.clone().map(|rows| rows.series.count()).sum::<Option<usize>>() {
        write!(f, ", series={series}")?;
    }
    match requests.map(|rows| rows.range).next() {
        Some(range) if range != TimeRange::ALL => {
            write!(f, ", range=[{}, {}]", format_bound(range.min), format_bound(range.max))
        }
        _ => Ok(()),
    }
}

impl ExecutionPlan for VgroupScanExec {
    plan_methods!(name = "VgroupScanExec", properties, leaf, metrics);

    fn apply_expressions(
        &self,
        f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        apply_expression_roots(&self.dynamic_filters, f)
    }

    /// Prepares the scan to run again by dropping the filters that a hash join pushed into it, which are valid for only
    /// one execution.
    fn reset_state(self: Arc<Self>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(if self.dynamic_filters.is_empty() { self } else { Arc::new(self.with_dynamic_filters(Vec::new())) })
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let output = self.schema();
        let rows_max = context.session_config().batch_size();
        let batches = match self.top_rows.clone() {
            Some(top_rows) => {
                let scan = self.clone();
                let ranked = Some(Output::Column(top_rows.ranking.column));
                let position = (0..output.fields().len()).find(|index| self.output(*index) == ranked);
                let rows = top_rows.read(position, move |ranking| scan.read_rows(partition, ranking, &context));
                futures::stream::once(rows).try_flatten().boxed()
            }
            None => self.read_rows(partition, None, &context),
        };
        // Drop the empty batches that a vgroup sends when it has scanned much data without a match. Also limit the rows
        // per batch, because operators measure batches in rows and the limit is low for wide rows.
        let batches = rebatch::split_batches(batches, rows_max);
        Ok(Box::pin(RecordBatchStreamAdapter::new(output, batches)))
    }

    fn statistics_from_inputs(&self, _: &[Arc<Statistics>], args: &StatisticsArgs) -> Result<Arc<Statistics>> {
        Ok(estimate_statistics(self, self.estimate, args))
    }

    /// Takes the filters that a hash join derives from its build side, and uses them to skip tables and time ranges.
    /// Reports them to DataFusion as unsupported nonetheless, because the join must still check every row.
    fn handle_child_pushdown_result(
        &self,
        phase: FilterPushdownPhase,
        result: ChildPushdownResult,
        _: &ConfigOptions,
    ) -> Result<FilterPushdownPropagation<Arc<dyn ExecutionPlan>>> {
        let awaited: Vec<_> =
            result.parent_filters.iter().filter_map(|parent| join_filter::as_dynamic_filter(&parent.filter)).collect();
        let unlimited =
            |(_, request): &(VgroupId, ScanRequest)| matches!(request, ScanRequest::Rows(rows) if rows.limit.is_none());
        let can_narrow = match &self.end_rows {
            Some(end_rows) => end_rows.shared_as.is_none(),
            None => self.requests.iter().all(unlimited),
        };
        let propagation = FilterPushdownPropagation::all_unsupported(result);
        if phase != FilterPushdownPhase::Post || awaited.is_empty() || !can_narrow {
            return Ok(propagation);
        }
        Ok(propagation.with_updated_node(Arc::new(self.with_dynamic_filters(awaited))))
    }
}

/// The columns of a key, and the keys to look up, each with one value per column.
pub(crate) type KeyList = (Vec<ColumnId>, Arc<[Vec<Value>]>);

/// Returns the statistics of a leaf operator with about `rows` rows in all its partitions.
pub(super) fn estimate_statistics(
    leaf: &dyn ExecutionPlan,
    rows: Option<usize>,
    args: &StatisticsArgs,
) -> Arc<Statistics> {
    let shares = args.partition().map_or(1, |_| leaf.properties().partitioning.partition_count().max(1));
    let rows = rows.map_or(Precision::Absent, |rows| Precision::Inexact(rows / shares));
    Arc::new(Statistics::new_unknown(&leaf.schema()).with_num_rows(rows))
}
