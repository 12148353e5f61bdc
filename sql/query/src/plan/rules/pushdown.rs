//! Pushes work down to the vgroups.
//!
//! - A partial aggregation over a scan becomes a [`VgroupAggregateExec`].
//! - A final aggregation becomes a [`WholeGroupsExec`] if no group spans several vgroups.
//! - A scan of which only the oldest or newest rows are needed requests only those rows.
//!
//! This is the first physical rule, so it sees plans as they were created, and later rules arrange partitioning and
//! order around the new leaves. Operators that it does not recognize are left unchanged.
//!
//! Start reading at [`PushdownRule`].

use std::sync::Arc;

use datafusion::arrow::datatypes::{SchemaRef, TimeUnit};
use datafusion::common::{Result, ScalarValue};
use datafusion::config::ConfigOptions;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr, split_conjunction};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};
use model::aggregate::{Aggregate, AggregateRequest, Function, SeriesKey, Windows, supports_exact_filter};
use model::scan::{ColumnFilter, Output, RowsRequest, ScanRequest};
use model::{ColumnId, DataType, TimeRange, Value};

use crate::exec::aggregate::{StateColumn, VgroupAggregateExec};
use crate::exec::local_aggregate::WholeGroupsExec;
use crate::exec::scan::VgroupScanExec;
use crate::tables::filter::inclusive_bounds;
use sql_context::settings::Pushdown;
use sql_functions::{grid, window};

/// The physical rule that pushes aggregations, limits and time bounds down into the scans of vgroups.
#[derive(Debug)]
pub struct PushdownRule;

impl PhysicalOptimizerRule for PushdownRule {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let pushdown = config.extensions.get::<Pushdown>().copied().unwrap_or_default();
        let utc = config.execution.time_zone.as_deref() == Some("UTC");
        push_down(plan, None, PushdownOptions { pushdown, utc })
    }

    fn name(&self) -> &'static str {
        "pushdowns"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// The session settings that affect pushdown.
#[derive(Clone, Copy)]
pub(crate) struct PushdownOptions {
    pub(crate) pushdown: Pushdown,
    /// Whether the session's time zone is UTC.
    pub(crate) utc: bool,
}

/// A top-k limit: only the `rows` rows with the largest values in output column `column` are needed.
#[derive(Clone, Copy)]
pub(crate) struct TopK {
    pub(crate) column: usize,
    pub(crate) rows: usize,
}

fn push_down(
    plan: Arc<dyn ExecutionPlan>,
    greatest: Option<TopK>,
    session: PushdownOptions,
) -> Result<Arc<dyn ExecutionPlan>> {
    let mut below = None;
    if let Some(sort) = plan.downcast_ref::<SortExec>() {
        let first = sort.expr().first();
        let column = first.expr.downcast_ref::<Column>().filter(|_| first.options.descending);
        below = sort.fetch().zip(column).map(|(rows, column)| TopK { column: column.index(), rows });
        if session.pushdown.limits
            && let Some(leaf) = push_down_sort(sort)
        {
            return replace_children_if_necessary(plan, vec![Arc::new(leaf)]);
        }
    } else if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        let scan = filter.input().downcast_ref::<VgroupScanExec>().filter(|_| session.pushdown.limits);
        if let Some(leaf) = scan.and_then(|scan| scan.with_subquery_bounds(filter.predicate())) {
            return replace_children_if_necessary(plan, vec![Arc::new(leaf)]);
        }
    } else if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        below = greatest.and_then(|greatest| {
            let column = projection.expr().get(greatest.column)?.expr.downcast_ref::<Column>()?;
            Some(TopK { column: column.index(), ..greatest })
        });
    } else if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        if *aggregate.mode() == AggregateMode::Partial {
            if session.pushdown.aggregates
                && let Some(leaf) = push_down_aggregate(aggregate, greatest, session)
            {
                return Ok(Arc::new(leaf));
            }
        } else {
            below = greatest.filter(|greatest| greatest.column < aggregate.group_expr().num_group_exprs());
        }
    }
    let children: Vec<_> = plan.children().into_iter().cloned().collect();
    let mut changed = false;
    let mut new = Vec::with_capacity(children.len());
    for child in &children {
        let pushed = push_down(Arc::clone(child), below, session)?;
        changed |= !Arc::ptr_eq(child, &pushed);
        new.push(pushed);
    }
    if !changed {
        return Ok(plan);
    }
    let plan = replace_children_if_necessary(plan, new)?;
    let whole = WholeGroupsExec::try_from_plan(plan.as_ref()).map(|whole| Arc::new(whole) as _);
    Ok(whole.unwrap_or(plan))
}

/// Returns the scan below a sort by time with a limit, changed to request only the first rows in that order.
fn push_down_sort(sort: &SortExec) -> Option<VgroupScanExec> {
    let limit = sort.fetch()?;
    let scan = sort.input().downcast_ref::<VgroupScanExec>()?;
    let [by] = &sort.expr()[..] else { return None };
    let column = by.expr.downcast_ref::<Column>()?;
    let is_key = scan.output(column.index()) == Some(Output::Column(ColumnId::KEY));
    is_key.then(|| scan.with_time_order(by.options.descending, Some(limit)))?
}

/// Returns an operator that runs a partial aggregation inside the vgroups, or `None` if they do not support all its
/// keys, functions and filters.
fn push_down_aggregate(
    aggregate: &AggregateExec,
    greatest: Option<TopK>,
    session: PushdownOptions,
) -> Option<VgroupAggregateExec> {
    let groups = aggregate.group_expr();
    let plain = (groups.is_empty() || groups.is_single())
        && !groups.has_grouping_set()
        && aggregate.filter_expr().iter().all(Option::is_none)
        && aggregate.limit_options().is_none();
    let half = PartialAggregate { groups: groups.expr(), functions: aggregate.aggr_expr(), schema: aggregate.schema() };
    half.push_down(aggregate.input(), greatest, session).filter(|_| plain)
}

/// The partial phase of an aggregation: its grouping keys, its functions, and its output schema of keys and states.
pub(crate) struct PartialAggregate<'a> {
    pub(crate) groups: &'a [(Arc<dyn PhysicalExpr>, String)],
    pub(crate) functions: &'a [Arc<AggregateFunctionExpr>],
    pub(crate) schema: SchemaRef,
}

impl PartialAggregate<'_> {
    /// Returns an operator that runs this aggregation inside the vgroups, replacing both it and `input`. Returns `None`
    /// unless `input` is a possibly filtered scan and the vgroups support the aggregation.
    pub(crate) fn push_down(
        self,
        input: &Arc<dyn ExecutionPlan>,
        greatest: Option<TopK>,
        session: PushdownOptions,
    ) -> Option<VgroupAggregateExec> {
        let (scan, conditions) = find_filtered_scan(input)?;
        let requests: Option<Vec<_>> = scan
            .requests()
            .iter()
            .map(|(vgroup, request)| match request {
                ScanRequest::Rows(rows) if rows.limit.is_none() => Some((*vgroup, rows)),
                _ => None,
            })
            .collect();
        let requests = requests?;
        let (_, rows) = requests.first()?;
        let mut pushing =
            RequestBuilder { scan, rows, utc: session.utc, series: Vec::new(), windows: None, aggregates: Vec::new() };
        let keys: Option<Vec<GroupKey>> = self.groups.iter().map(|(expr, _)| pushing.add_key(expr)).collect();
        let keys = keys?;
        let wanted: Option<Vec<Vec<StateSource>>> =
            self.functions.iter().map(|function| pushing.add_function(function)).collect();
        let wanted = wanted?;
        if pushing.aggregates.is_empty() && keys.is_empty() {
            return None;
        }
        let newest = greatest.filter(|greatest| matches!(keys.get(greatest.column), Some(GroupKey::Window)));
        let requests_of = |rows: &RowsRequest| AggregateRequest {
            rows: RowsRequest {
                filters: Vec::new(),
                conditions: rows.conditions.iter().chain(&conditions).cloned().collect(),
                ..rows.clone()
            },
            series: pushing.series.clone(),
            windows: pushing.windows.clone(),
            aggregates: pushing.aggregates.clone(),
            newest: newest.map(|newest| newest.rows),
            statistics: session.pushdown.statistics,
            last_cache: session.pushdown.last_cache,
        };
        let request = requests_of(rows);
        if request.groups_by_text() && request.aggregates.iter().any(|aggregate| aggregate.function.selects_row()) {
            return None;
        }
        let places = ResponseLayout { series: request.series.len(), states: request.state_offsets() };
        let mut parts: Vec<StateColumn> = keys.iter().map(|key| places.key_column(*key)).collect();
        parts.extend(wanted.into_iter().flatten().map(|state| places.state_column(state)));
        if parts.len() != self.schema.fields().len() {
            return None;
        }
        let requests = requests.iter().map(|(vgroup, rows)| (*vgroup, requests_of(rows))).collect();
        Some(VgroupAggregateExec::new(Arc::clone(scan.plane()), scan.table().to_owned(), requests, parts, self.schema))
    }
}

/// Returns the scan below an aggregation and the predicates between the two, if the vgroups can evaluate them exactly.
/// The scan's own predicates are always exact.
fn find_filtered_scan(input: &Arc<dyn ExecutionPlan>) -> Option<(&VgroupScanExec, Vec<ColumnFilter>)> {
    if let Some(scan) = input.downcast_ref::<VgroupScanExec>() {
        // The `filters` of a request are inexact, so such a scan cannot be aggregated in the vgroups.
        let plain =
            |(_, request): &(_, ScanRequest)| matches!(request, ScanRequest::Rows(rows) if rows.filters.is_empty());
        return scan.requests().iter().all(plain).then(|| (scan, Vec::new()));
    }
    let filter = input.downcast_ref::<FilterExec>().filter(|filter| filter.projection().is_none())?;
    let scan = filter.input().downcast_ref::<VgroupScanExec>()?;
    let conditions = split_conjunction(filter.predicate()).into_iter().map(|one| to_column_filter(scan, one));
    Some((scan, conditions.collect::<Option<Vec<_>>>()?))
}

/// Converts a comparison such as `column < literal` on a numeric column into a filter for the vgroups.
fn to_column_filter(scan: &VgroupScanExec, expr: &Arc<dyn PhysicalExpr>) -> Option<ColumnFilter> {
    let comparison = expr.downcast_ref::<BinaryExpr>()?;
    let (column, op, literal) = match (comparison.left().downcast_ref(), comparison.right().downcast_ref()) {
        (Some(column), Some(literal)) => (column, *comparison.op(), literal),
        _ => {
            let (literal, column) = (comparison.left().downcast_ref()?, comparison.right().downcast_ref()?);
            (column, comparison.op().swap()?, literal)
        }
    };
    let (column, literal): (&Column, &Literal) = (column, literal);
    let Output::Column(id) = scan.output(column.index())? else { return None };
    let (_, ScanRequest::Rows(rows)) = scan.requests().first()? else { return None };
    let data_type = rows.relation.columns.iter().find(|column| column.id == id)?.data_type;
    let value =
        to_storage_value(literal.value()).filter(|_| supports_exact_filter(data_type) && id != ColumnId::KEY)?;
    let (min, max) = inclusive_bounds(op, value)?;
    Some(ColumnFilter { column: id, min, max })
}

/// Converts a literal to the value that storage compares. Returns `None` for NULL, NaN and non-numeric values.
fn to_storage_value(literal: &ScalarValue) -> Option<Value> {
    Some(match literal {
        ScalarValue::Int8(Some(value)) => Value::Int((*value).into()),
        ScalarValue::Int16(Some(value)) => Value::Int((*value).into()),
        ScalarValue::Int32(Some(value)) => Value::Int((*value).into()),
        ScalarValue::Int64(Some(value)) => Value::Int(*value),
        ScalarValue::UInt8(Some(value)) => Value::UInt((*value).into()),
        ScalarValue::UInt16(Some(value)) => Value::UInt((*value).into()),
        ScalarValue::UInt32(Some(value)) => Value::UInt((*value).into()),
        ScalarValue::UInt64(Some(value)) => Value::UInt(*value),
        ScalarValue::Float32(Some(value)) if !value.is_nan() => Value::Float((*value).into()),
        ScalarValue::Float64(Some(value)) if !value.is_nan() => Value::Float(*value),
        _ => return None,
    })
}

/// One grouping key of an aggregation that is pushed down.
#[derive(Clone, Copy)]
enum GroupKey {
    /// Grouping by the tag, table name or text column at this index in [`AggregateRequest::series`].
    Series(usize),
    Window,
}

/// Tells how to compute one column of DataFusion's partial aggregate state from the vgroups' response.
///
/// In each variant, the first number is the index of an aggregate in the request. The response may have several columns
/// for that aggregate. The second number, if present, selects one of them.
#[derive(Clone, Copy)]
enum StateSource {
    Unchanged(usize, usize),
    FloatSum(usize),
    RoundingError(usize),
    OrZero(usize, usize),
}

/// Builds the aggregate request for the vgroups.
struct RequestBuilder<'a> {
    scan: &'a VgroupScanExec,
    rows: &'a RowsRequest,
    utc: bool,
    series: Vec<SeriesKey>,
    windows: Option<Windows>,
    aggregates: Vec<Aggregate>,
}

impl RequestBuilder<'_> {
    /// Returns the scan output that `expr` refers to, if it is a column.
    fn scan_output(&self, expr: &Arc<dyn PhysicalExpr>) -> Option<Output> {
        self.scan.output(expr.downcast_ref::<Column>()?.index())
    }

    fn add_key(&mut self, expr: &Arc<dyn PhysicalExpr>) -> Option<GroupKey> {
        if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
            let windows = self.windows_of(call)?;
            if self.windows.as_ref().is_some_and(|known| *known != windows) {
                return None;
            }
            self.windows = Some(windows);
            return Some(GroupKey::Window);
        }
        let key = match self.scan_output(expr)? {
            Output::Tag(id) => SeriesKey::Tag(id),
            Output::TableName => SeriesKey::TableName,
            Output::Column(id) if self.can_group_by(id) => SeriesKey::Text(id),
            _ => return None,
        };
        let known = self.series.iter().position(|known| *known == key);
        Some(GroupKey::Series(known.unwrap_or_else(|| {
            self.series.push(key);
            self.series.len() - 1
        })))
    }

    /// Returns whether the vgroups can group by a column. Its values must be equal exactly if their bytes are.
    fn can_group_by(&self, id: ColumnId) -> bool {
        self.rows.relation.column_by_id(id).is_some_and(|column| column.data_type.is_plain_text())
            && self.scan.plane().catalog().level >= model::feature_level::TEXT_GROUPS
    }

    /// Returns the time windows into which `call` groups the timestamp key.
    fn windows_of(&self, call: &ScalarFunctionExpr) -> Option<Windows> {
        let of_key = |expr| self.scan_output(expr) == Some(Output::Column(ColumnId::KEY));
        let args = call.args();
        let text = |at: usize| match args.get(at)?.downcast_ref::<Literal>()?.value() {
            ScalarValue::Utf8(Some(text)) => Some(text.as_str()),
            _ => None,
        };
        let unit: TimeUnit = self.rows.precision.unit();
        let constants = || -> Option<Vec<ScalarValue>> {
            args[1..].iter().map(|arg| Some(arg.downcast_ref::<Literal>()?.value().clone())).collect()
        };
        match call.fun().name() {
            "__window_start" if of_key(args.first()?) => {
                window::parse_windows(&constants()?, unit).ok()?.storage_windows(self.rows.range)
            }
            "__window_point" if of_key(args.first()?) => {
                let constants = constants()?;
                let points = window::parse_windows(&constants, unit).ok()?.starts(window::interp_range(&constants))?;
                Some(Windows::Starts([window::BEFORE_FIRST_POINT].into_iter().chain(points).collect()))
            }
            "date_trunc" if args.len() == 2 && of_key(args.get(1)?) => {
                let width = match text(0)?.to_ascii_lowercase().as_str() {
                    "second" => "1s",
                    "minute" if self.utc => "1m",
                    "hour" if self.utc => "1h",
                    "day" if self.utc => "1d",
                    _ => return None,
                };
                grid::IntervalWindows::parse(width, "", "", "UTC", unit).ok()?.storage_windows(TimeRange::ALL)
            }
            _ => None,
        }
    }

    /// Adds an aggregate to the request unless it is already there, and returns its index.
    fn add_aggregate(&mut self, function: Function, column: ColumnId) -> usize {
        let wanted = Aggregate { function, column };
        self.aggregates.iter().position(|known| *known == wanted).unwrap_or_else(|| {
            self.aggregates.push(wanted);
            self.aggregates.len() - 1
        })
    }

    /// Adds the storage-level aggregates that `function` needs to the request, such as a sum and a count for `avg`.
    /// Returns how to derive each of DataFusion's partial state columns from them, or `None` if the vgroups cannot
    /// compute the function.
    fn add_function(&mut self, function: &AggregateFunctionExpr) -> Option<Vec<StateSource>> {
        if function.is_distinct() || !function.order_bys().is_empty() || function.ignore_nulls() {
            return None;
        }
        let args = function.expressions();
        let name = function.fun().name();
        let first = args.first()?;
        if let Some(literal) = first.downcast_ref::<Literal>() {
            let all = name == "count" && args.len() == 1 && !literal.value().is_null();
            return all.then(|| vec![StateSource::Unchanged(self.add_aggregate(Function::Rows, ColumnId::KEY), 0)]);
        }
        // `sum` and `avg` cast their argument to a wider type.
        let widens = matches!(name, "sum" | "avg");
        let cast = first.downcast_ref::<CastExpr>().filter(|_| widens);
        let inner = cast.map_or(first, CastExpr::expr);
        let is_exact = !cast.is_some_and(|cast| cast.cast_type().is_floating());
        let Output::Column(id) = self.scan_output(inner)? else { return None };
        let column = self.rows.relation.columns.iter().find(|column| column.id == id);
        let data_type = column.map_or(DataType::BigInt, |column| column.data_type);
        let floats = data_type.is_float();
        let takes = |function: Function| function.supports(data_type);
        Some(match name {
            "count" if args.len() == 1 => vec![StateSource::Unchanged(self.add_aggregate(Function::Count, id), 0)],
            "min" if takes(Function::Min) => vec![StateSource::Unchanged(self.add_aggregate(Function::Min, id), 0)],
            "max" if takes(Function::Max) => vec![StateSource::Unchanged(self.add_aggregate(Function::Max, id), 0)],
            "avg" if is_exact && takes(Function::Sum) && !floats => [Function::Sum, Function::Count]
                .map(|function| StateSource::Unchanged(self.add_aggregate(function, id), 0))
                .into(),
            "sum" if is_exact && takes(Function::Sum) && !floats => {
                vec![StateSource::Unchanged(self.add_aggregate(Function::Sum, id), 0)]
            }
            "sum" | "avg" if takes(Function::Sum) => {
                let (sum, count) = (self.add_aggregate(Function::Sum, id), self.add_aggregate(Function::Count, id));
                if floats {
                    vec![StateSource::OrZero(sum, 0), StateSource::OrZero(sum, 1), StateSource::Unchanged(count, 0)]
                } else {
                    vec![StateSource::FloatSum(sum), StateSource::RoundingError(sum), StateSource::Unchanged(count, 0)]
                }
            }
            "first" | "last" | "last_row" if args.len() == 2 && takes(Function::First) => {
                if self.scan_output(&args[1]) != Some(Output::Column(ColumnId::KEY)) {
                    return None;
                }
                let picked = match name {
                    "first" => Function::First,
                    "last" => Function::Last,
                    _ => Function::LastRow,
                };
                let at = self.add_aggregate(picked, id);
                vec![StateSource::Unchanged(at, 0), StateSource::Unchanged(at, 1)]
            }
            // The time of the first or last value.
            "__at_first" | "__at_last"
                if id == ColumnId::KEY && self.scan_output(args.get(2)?) == self.scan_output(first) =>
            {
                let Output::Column(of) = self.scan_output(&args[1])? else { return None };
                let at = self.add_aggregate(if name == "__at_first" { Function::First } else { Function::Last }, of);
                vec![StateSource::Unchanged(at, 0); 2]
            }
            _ => return None,
        })
    }
}

/// The column indexes of the grouping keys and partial aggregate states in the batches that the vgroups return.
struct ResponseLayout {
    series: usize,
    /// For each aggregate in the request, the index of the first response column that holds its partial state.
    states: Vec<usize>,
}

impl ResponseLayout {
    fn key_column(&self, key: GroupKey) -> StateColumn {
        StateColumn::Column(match key {
            GroupKey::Series(at) => at,
            GroupKey::Window => self.series,
        })
    }

    fn state_column(&self, state: StateSource) -> StateColumn {
        match state {
            StateSource::Unchanged(aggregate, at) => StateColumn::Column(self.states[aggregate] + at),
            StateSource::FloatSum(aggregate) => StateColumn::FloatSum(self.states[aggregate]),
            StateSource::RoundingError(aggregate) => StateColumn::RoundingError(self.states[aggregate]),
            StateSource::OrZero(aggregate, at) => StateColumn::OrZero(self.states[aggregate] + at),
        }
    }
}
