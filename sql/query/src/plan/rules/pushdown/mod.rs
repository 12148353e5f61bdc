//! Pushes work down to the vgroups.
//!
//! - A partial aggregation over a scan becomes a [`VgroupAggregateExec`].
//! - One over joins is divided, so that its lower part is over a scan.
//! - A final aggregation becomes a [`WholeGroupsExec`] if no group spans several vgroups.
//! - A scan below a sort with a limit requests only the best rows.
//!
//! This is the first physical rule, so it sees plans as they were created, and later rules arrange partitioning and
//! order around the new leaves. Operators that it does not recognize are left unchanged.
//!
//! Start reading at [`push_into_scans`].

mod filters;
mod grouping;
pub(super) mod input;
mod joins;
mod limit;

use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::config::ConfigOptions;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::{CastExpr, Column, Literal};
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};
use filters::{ConditionalArgument, translate_filter};
use grouping::Grouping;
use input::ScanInput;
use model::aggregate::{Aggregate, AggregateOptions, AggregateRequest, Function, TimeColumn};
use model::scan::{ColumnFilter, Output, Ranking, RowsRequest};
use model::{ColumnId, DataType, TimeRange};

use super::memoize::is_simple_partial;
use super::ranked_joins::RankedJoinExec;
use crate::exec::aggregate::{StateColumn, VgroupAggregateExec};
use crate::exec::local_aggregate::WholeGroupsExec;
use crate::exec::scan::VgroupScanExec;
use crate::plan::origin::replace_scan;
use crate::tree::Tree;
use sql_context::settings::Pushdown;

/// The physical rule that pushes aggregations, limits and time bounds down into the scans of vgroups.
pub(crate) fn push_into_scans(plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
    let pushdown = config.extensions.get::<Pushdown>().copied().unwrap_or_default();
    push_down(plan, None, pushdown)
}

/// A top-k limit: only the `rows` rows with the largest values in output column `column` are needed.
#[derive(Clone, Copy)]
pub(crate) struct TopK {
    pub(crate) column: usize,
    pub(crate) rows: usize,
}

/// Rewrites `plan` from the top down. `top_k` is the limit that a sort above it places on its output, if any.
fn push_down(
    mut plan: Arc<dyn ExecutionPlan>,
    top_k: Option<TopK>,
    pushdown: Pushdown,
) -> Result<Arc<dyn ExecutionPlan>> {
    // Push this operator into its scan if possible. A top-k limit starts at a descending sort, and is passed down
    // through projections and final aggregations, as long as its column is a plain column or a group key.
    let mut input_top_k = None;
    if let Some(sort) = plan.downcast_ref::<SortExec>() {
        let first = sort.expr().first();
        let column = first.expr.downcast_ref::<Column>().filter(|_| first.options.descending);
        input_top_k = sort.fetch().zip(column).map(|(rows, column)| TopK { column: column.index(), rows });
        if pushdown.limits && sort.fetch().is_some() && ScanInput::find(sort.input()).is_some() {
            let input = limit::push_down_limit(sort, push_down(Arc::clone(sort.input()), None, pushdown)?)?;
            return replace_children_if_necessary(plan, vec![input]);
        }
        if pushdown.limits
            && let Some(ranked) = RankedJoinExec::insert_below(sort)?
        {
            plan = replace_children_if_necessary(Arc::clone(&plan), vec![ranked])?;
        }
    } else if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        let scan = filter.input().downcast_ref::<VgroupScanExec>().filter(|_| pushdown.limits);
        let conditions = list_subquery_conditions(filter.predicate());
        if let Some(leaf) =
            scan.filter(|_| !conditions.is_empty()).and_then(|scan| scan.with_late_conditions(conditions))
        {
            return replace_children_if_necessary(plan, vec![Arc::new(leaf)]);
        }
    } else if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        input_top_k = top_k.and_then(|top_k| {
            let column = projection.expr().get(top_k.column)?.expr.downcast_ref::<Column>()?;
            Some(TopK { column: column.index(), ..top_k })
        });
    } else if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        if *aggregate.mode() == AggregateMode::Partial {
            if pushdown.aggregates {
                plan = rewrite_aggregate(aggregate, top_k, pushdown)?.unwrap_or(plan);
            }
        } else {
            input_top_k = top_k.filter(|top_k| top_k.column < aggregate.group_expr().num_group_exprs());
        }
    }

    let children: Vec<_> = plan.children().into_iter().cloned().collect();
    let mut is_changed = false;
    let mut new_children = Vec::with_capacity(children.len());
    for child in &children {
        let pushed = push_down(Arc::clone(child), input_top_k, pushdown)?;
        is_changed |= !Arc::ptr_eq(child, &pushed);
        new_children.push(pushed);
    }
    if !is_changed {
        return Ok(plan);
    }

    // If the vgroups now aggregate below this operator, it may be able to finish the groups without repartitioning.
    let plan = replace_children_if_necessary(plan, new_children)?;
    let whole = WholeGroupsExec::try_from_plan(plan.as_ref()).map(|whole| Arc::new(whole) as _);
    Ok(whole.unwrap_or(plan))
}

/// Returns the AND terms of a predicate that use the result of a scalar subquery, which runs before the scan.
fn list_subquery_conditions(predicate: &Arc<dyn PhysicalExpr>) -> Vec<Arc<dyn PhysicalExpr>> {
    let has_subquery = |part: &&Arc<dyn PhysicalExpr>| {
        part.exists(|node| Ok(node.is::<ScalarSubqueryExpr>())).unwrap_or(false) && !is_volatile(part)
    };
    split_conjunction(predicate).into_iter().filter(has_subquery).cloned().collect()
}

/// Moves a partial aggregation into the vgroups, or below its joins. Otherwise tells its scan the reason, for EXPLAIN.
fn rewrite_aggregate(
    aggregate: &AggregateExec,
    greatest: Option<TopK>,
    pushdown: Pushdown,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let input = aggregate.input();
    let is_simple = is_simple_partial(aggregate);
    let half = PartialAggregate {
        groups: aggregate.group_expr().expr(),
        functions: aggregate.aggr_expr(),
        filters: aggregate.filter_expr(),
        schema: aggregate.schema(),
    };
    let obstacle = if !is_simple {
        "grouping sets or ordered aggregates".to_owned()
    } else {
        match half.push_down(input, greatest, pushdown) {
            Ok(leaf) => return Ok(Some(Arc::new(leaf))),
            Err(obstacle) => obstacle,
        }
    };
    if is_simple && let Some(plan) = joins::aggregate_early(aggregate) {
        return Ok(Some(plan));
    }
    let Some(found) = ScanInput::find(input) else { return Ok(None) };
    let input = replace_scan(input, found.scan.with_obstacle(obstacle))?;
    replace_children_if_necessary(Arc::new(aggregate.clone()), vec![input]).map(Some)
}

/// The partial phase of an aggregation: its grouping keys, its functions, and its output schema of keys and states.
pub(crate) struct PartialAggregate<'a> {
    pub(crate) groups: &'a [(Arc<dyn PhysicalExpr>, String)],
    pub(crate) functions: &'a [Arc<AggregateFunctionExpr>],
    pub(crate) filters: &'a [Option<Arc<dyn PhysicalExpr>>],
    pub(crate) schema: SchemaRef,
}

impl PartialAggregate<'_> {
    /// Returns an operator that runs this aggregation inside the vgroups, replacing both it and `input`. The error
    /// names what prevents that.
    pub(crate) fn push_down(
        self,
        input: &Arc<dyn ExecutionPlan>,
        top_k: Option<TopK>,
        pushdown: Pushdown,
    ) -> Result<VgroupAggregateExec, String> {
        let input = ScanInput::find(input).ok_or("the input")?;
        let scan = input.scan;
        let requests = input.list_requests().unwrap_or_default();
        let (_, rows) = requests.first().ok_or("this kind of scan")?;
        let mut builder = RequestBuilder {
            input: &input,
            rows,
            aggregates: Vec::new(),
            filter: Vec::new(),
            allows_filters: pushdown.conditions,
            time: None,
        };

        // Translate the keys and conditions. If that fails, a second attempt without the keys tells which clause is at
        // fault.
        let keys: Vec<_> =
            self.groups.iter().map(|(expr, _)| input.inline(expr)).collect::<Option<_>>().ok_or("GROUP BY")?;
        let grouping = Grouping::plan(&input, rows, &keys)
            .ok_or_else(|| Grouping::plan(&input, rows, &[]).map_or("WHERE", |_| "GROUP BY"))?;
        builder.time = grouping.time.map(|time| time.id);

        // Translate the aggregates. Each call yields the sources of its states.
        let call_states = self
            .functions
            .iter()
            .zip(self.filters)
            .map(|(function, filter)| builder.add_call(function, filter.as_ref()));
        let call_states = call_states.collect::<Result<Vec<_>, _>>()?;
        if builder.aggregates.is_empty() && keys.is_empty() {
            return Err("an empty list of aggregates".to_owned());
        }

        // A top-k limit on the window needs only the newest windows.
        let newest = top_k.filter(|top_k| grouping.follows_windows(top_k.column));
        let build_request = |rows: &RowsRequest| AggregateRequest {
            rows: RowsRequest { filters: Vec::new(), ..rows.clone() },
            series: grouping.series.clone(),
            windows: grouping.windows.clone(),
            aggregates: builder.aggregates.iter().map(|(aggregate, _)| *aggregate).collect(),
            newest: newest.map(|newest| newest.rows),
            statistics: pushdown.statistics,
            options: AggregateOptions {
                last_cache: pushdown.last_cache,
                window_cache: pushdown.aggregate_cache,
                filters: builder.list_filters(),
                time: grouping.time.or(builder
                    .time
                    .filter(|id| *id != ColumnId::KEY)
                    .map(|id| TimeColumn { id, valid: TimeRange::ALL })),
            },
        };
        let request = build_request(rows);
        if request.groups_by_column() && builder.time == Some(ColumnId::KEY) {
            return Err("first or last by text".to_owned());
        }

        // The operator must return the same columns as the partial aggregation: the keys, followed by the states.
        let mut state_columns = grouping.keys.clone();
        let offsets = request.state_offsets();
        state_columns.extend(call_states.into_iter().flatten().map(|state| state.locate(&offsets)));
        if state_columns.len() != self.schema.fields().len() {
            return Err("the types of the aggregates".to_owned());
        }

        let requests = requests.iter().map(|(vgroup, rows)| (*vgroup, build_request(rows))).collect();
        Ok(VgroupAggregateExec::new(scan, requests, state_columns, grouping.derived, self.schema))
    }
}

fn describe_call(function: &AggregateFunctionExpr) -> String {
    let args: Vec<_> = function.expressions().iter().map(ToString::to_string).collect();
    format!("{}({}{})", function.fun().name(), if function.is_distinct() { "DISTINCT " } else { "" }, args.join(", "))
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
    /// The first value, if its row is that of the second aggregate. The third number selects the rows' keys.
    IfSameRow(usize, usize, usize),
}

/// Builds the aggregate request for the vgroups.
struct RequestBuilder<'a> {
    input: &'a ScanInput<'a>,
    rows: &'a RowsRequest,
    aggregates: Vec<(Aggregate, Vec<ColumnFilter>)>,
    /// The conditions of the call that is being added.
    filter: Vec<ColumnFilter>,
    allows_filters: bool,
    /// The column that orders the rows for windows, `first` and `last`. A request has only one.
    time: Option<ColumnId>,
}

impl RequestBuilder<'_> {
    fn list_filters(&self) -> Vec<(usize, ColumnFilter)> {
        self.aggregates
            .iter()
            .enumerate()
            .flat_map(|(at, (_, filter))| filter.iter().map(move |condition| (at, condition.clone())))
            .collect()
    }

    /// Calls [`Self::add_function`] with a FILTER. The error names the obstacle.
    fn add_call(
        &mut self,
        function: &AggregateFunctionExpr,
        filter: Option<&Arc<dyn PhysicalExpr>>,
    ) -> Result<Vec<StateSource>, String> {
        self.filter.clear();
        if let Some(filter) = filter {
            self.input.inline(filter).and_then(|filter| self.add_condition(&filter)).ok_or("FILTER")?;
        }
        self.add_function(function).ok_or_else(|| describe_call(function))
    }

    fn add_condition(&mut self, predicate: &Arc<dyn PhysicalExpr>) -> Option<()> {
        self.filter.extend(translate_filter(predicate, self.input.scan, self.rows).filter(|_| self.allows_filters)?);
        Some(())
    }

    fn add_row_count(&mut self) -> StateSource {
        StateSource::Unchanged(self.add_aggregate(Function::Rows, ColumnId::KEY), 0)
    }

    /// Returns the scan output that `expr` refers to, if it is a column.
    fn scan_output(&self, expr: &Arc<dyn PhysicalExpr>) -> Option<Output> {
        self.input.scan.output(expr.downcast_ref::<Column>()?.index())
    }

    /// Adds an aggregate to the request unless it is already there, and returns its index.
    fn add_aggregate(&mut self, function: Function, column: ColumnId) -> usize {
        let aggregate = (Aggregate { function, column }, self.filter.clone());
        self.aggregates.iter().position(|known| *known == aggregate).unwrap_or_else(|| {
            self.aggregates.push(aggregate);
            self.aggregates.len() - 1
        })
    }

    /// Returns the number of states that `first` or `last` has with this key, or `None` unless it is the rows' time.
    fn count_selection_states(&mut self, key: &Arc<dyn PhysicalExpr>) -> Option<usize> {
        let column = key.downcast_ref::<Column>().and_then(|key| self.input.scan.stored_column(key.index()));
        let time = column
            .filter(|column| !self.rows.relation.is_time_series() && column.data_type.is_timestamp())
            .map_or(ColumnId::KEY, |column| column.id);
        (*self.time.get_or_insert(time) == time).then_some(())?;
        let call = key.downcast_ref::<datafusion::physical_expr::ScalarFunctionExpr>();
        let parts = call
            .filter(|call| call.name() == sql_functions::row_key::ROW_KEY)
            .map_or(std::slice::from_ref(key), |call| call.args());
        let mut pairs = parts.iter().zip([time, ColumnId::SECOND_KEY]);
        pairs.all(|(part, id)| self.scan_output(part) == Some(Output::Column(id))).then_some(1 + parts.len())
    }

    /// Adds the storage-level aggregates that `function` needs to the request, such as a sum and a count for `avg`.
    /// Returns how to derive each of DataFusion's partial state columns from them, or `None` if the vgroups cannot
    /// compute the function.
    fn add_function(&mut self, function: &AggregateFunctionExpr) -> Option<Vec<StateSource>> {
        if function.is_distinct() || !function.order_bys().is_empty() || function.ignore_nulls() {
            return None;
        }
        let args: Vec<_> = function.expressions().iter().map(|arg| self.input.inline(arg)).collect::<Option<_>>()?;
        let name = function.fun().name();
        let first = args.first()?;

        // `sum` and `avg` cast their argument to a wider type.
        let is_widening = matches!(name, "sum" | "avg");
        let cast = first.downcast_ref::<CastExpr>().filter(|_| is_widening);
        let inner = cast.map_or(first, CastExpr::expr);
        let is_exact = !cast.is_some_and(|cast| cast.cast_type().is_floating());

        let inner = match ConditionalArgument::find(inner) {
            Some((condition, ConditionalArgument::Value(value))) => self.add_condition(condition).map(|()| value)?,
            Some((condition, ConditionalArgument::Indicator))
                if is_widening
                    && is_exact
                    && self.filter.is_empty()
                    && cast.is_none_or(|cast| cast.cast_type().is_integer()) =>
            {
                let divisor = (name == "avg").then(|| self.add_row_count());
                self.add_condition(condition)?;
                return Some([self.add_row_count()].into_iter().chain(divisor).collect());
            }
            _ => Arc::clone(inner),
        };

        if let Some(literal) = inner.downcast_ref::<Literal>() {
            return (name == "count" && args.len() == 1 && !literal.value().is_null())
                .then(|| vec![self.add_row_count()]);
        }
        let Output::Column(id) = self.scan_output(&inner)? else { return None };
        self.add_column_function(name, id, &args, is_exact)
    }

    /// Adds a function of the column `id` to the request, and returns the sources of its states. Unless it `is_exact`,
    /// it adds integers as doubles.
    fn add_column_function(
        &mut self,
        name: &str,
        id: ColumnId,
        args: &[Arc<dyn PhysicalExpr>],
        is_exact: bool,
    ) -> Option<Vec<StateSource>> {
        let column = self.rows.relation.columns.iter().find(|column| column.id == id);
        let data_type = column.map_or(DataType::BigInt, |column| column.data_type);
        if !self.filter.is_empty() && (args.len() > 1 || !Ranking::supports(data_type)) {
            return None;
        }

        let is_float = data_type.is_float();
        let supports = |function: Function| function.supports(data_type);
        Some(match name {
            "count" if args.len() == 1 => vec![StateSource::Unchanged(self.add_aggregate(Function::Count, id), 0)],
            "min" if supports(Function::Min) => vec![StateSource::Unchanged(self.add_aggregate(Function::Min, id), 0)],
            "max" if supports(Function::Max) => vec![StateSource::Unchanged(self.add_aggregate(Function::Max, id), 0)],
            "avg" if is_exact && supports(Function::Sum) && !is_float => [Function::Sum, Function::Count]
                .map(|function| StateSource::Unchanged(self.add_aggregate(function, id), 0))
                .into(),
            "sum" if is_exact && supports(Function::Sum) && !is_float => {
                vec![StateSource::Unchanged(self.add_aggregate(Function::Sum, id), 0)]
            }
            "sum" | "avg" if supports(Function::Sum) => {
                let sum = self.add_aggregate(Function::Sum, id);
                let count = self.add_aggregate(Function::Count, id);
                if is_float {
                    vec![StateSource::OrZero(sum, 0), StateSource::OrZero(sum, 1), StateSource::Unchanged(count, 0)]
                } else {
                    vec![StateSource::FloatSum(sum), StateSource::RoundingError(sum), StateSource::Unchanged(count, 0)]
                }
            }
            "first" | "last" | "last_row" if args.len() == 2 && supports(Function::First) => {
                let states = self.count_selection_states(&args[1])?;
                let function = match name {
                    "first" => Function::First,
                    "last" => Function::Last,
                    _ => Function::LastRow,
                };
                let at = self.add_aggregate(function, id);
                (0..states).map(|state| StateSource::Unchanged(at, state)).collect()
            }
            // The first row has the first value, or else NULL.
            "__first_row" if args.len() == 2 && supports(Function::First) => {
                let states = self.count_selection_states(&args[1])?;
                let row = self.add_aggregate(Function::First, self.time?);
                let value = self.add_aggregate(Function::First, id);
                let mut sources: Vec<_> = (0..states).map(|state| StateSource::Unchanged(row, state)).collect();
                sources[1] = StateSource::IfSameRow(value, row, if states > 2 { 2 } else { 0 });
                sources
            }
            // The time of the first or last value.
            "__at_first" | "__at_last"
                if id == ColumnId::KEY && self.scan_output(args.get(2)?) == self.scan_output(&args[0]) =>
            {
                let Output::Column(column) = self.scan_output(&args[1])? else { return None };
                self.count_selection_states(&args[0])?;
                let at =
                    self.add_aggregate(if name == "__at_first" { Function::First } else { Function::Last }, column);
                vec![StateSource::Unchanged(at, 0); 2]
            }
            _ => return None,
        })
    }
}

impl StateSource {
    /// `offsets` has the first column of the response for each aggregate in the request.
    fn locate(self, offsets: &[usize]) -> StateColumn {
        match self {
            Self::Unchanged(aggregate, at) => StateColumn::Column(offsets[aggregate] + at),
            Self::FloatSum(aggregate) => StateColumn::FloatSum(offsets[aggregate]),
            Self::RoundingError(aggregate) => StateColumn::RoundingError(offsets[aggregate]),
            Self::OrZero(aggregate, at) => StateColumn::OrZero(offsets[aggregate] + at),
            Self::IfSameRow(value, row, key) => {
                StateColumn::IfEqual(offsets[value] + 1, [offsets[value] + key, offsets[row] + key])
            }
        }
    }
}
