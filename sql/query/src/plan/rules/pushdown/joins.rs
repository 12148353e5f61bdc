//! Aggregates a time series before it is joined, or before its tags are counted with DISTINCT. In a plain table, the
//! segment columns and the keys of joins take the place of tags.
//!
//! If the operators up to an aggregation see a series only through its tags and through step functions of its time,
//! then all rows that agree in those fare alike. Each such group is replaced with one row, which carries the partial
//! states of its readings and its weight in further columns. A join that repeats or drops this row does the same to the
//! states.
//!
//! Start reading at [`aggregate_early`].

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinSide, JoinType, Result, ScalarValue};
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::min_max::min_udaf;
use datafusion::logical_expr::{AggregateUDF, Operator};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal, NegativeExpr, lit};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExprRef, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::joins::utils::{ColumnIndex, build_join_schema};
use datafusion::physical_plan::projection::ProjectionExec;
use model::ColumnId;
use model::scan::{Output, ScanRequest};

use super::input::ScanInput;
use crate::exec::distinct::sets::collects_sets;
use crate::exec::memoized::{ConstantWindows, memoize};
use crate::exec::run_aggregate::{AggregateCall, CallInput, RunAggregateExec};
use crate::plan::rules::run_aggregates::has_small_state;
use crate::tree::Tree as _;

type Plan = Arc<dyn ExecutionPlan>;
/// For each column of an operator's output, the column of the series that it passes on.
type Origins = Vec<Option<usize>>;

/// The functions for which the row that an outer join fills with NULLs counts as no row.
const IGNORING_NULLS: [&str; 5] = ["count", "sum", "avg", "min", "max"];

/// Returns a replacement for a partial aggregation, with another one directly above the series.
pub(super) fn aggregate_early(aggregate: &AggregateExec) -> Option<Plan> {
    let (mut early, origins) = EarlyAggregate::trace(aggregate.input())?;
    if Arc::ptr_eq(early.series, aggregate.input()) && !aggregate.aggr_expr().iter().any(|call| collects_sets(call)) {
        return None;
    }
    let keys = aggregate.group_expr().input_exprs();
    early.add_keys(&keys, &origins)?;
    let mut next_state = origins.len();
    let mut calls = Vec::new();
    for (function, filter) in aggregate.aggr_expr().iter().zip(aggregate.filter_expr()) {
        let input = early.plan_call(function, filter.as_ref(), &origins, &mut next_state)?;
        calls.push(AggregateCall { function: Arc::clone(function), filter: filter.clone(), input });
    }
    // Without keys, there would be a group even if there are no rows.
    early.keys.first()?;
    let input = replace_series(aggregate.input(), early.series, &early.build().ok()?).ok()??;
    let keys = keys.iter().map(|key| memoize(key, &input.schema()).ok()).collect::<Option<_>>()?;
    Some(Arc::new(RunAggregateExec::new(input, keys, calls.into(), aggregate.schema())))
}

/// The aggregation below the joins. Its expressions refer to the output of `series`.
struct EarlyAggregate<'a> {
    /// A scan with its filters and projections.
    series: &'a Plan,
    input: ScanInput<'a>,
    keys: Vec<PhysicalExprRef>,
    functions: Vec<Arc<AggregateFunctionExpr>>,
    filters: Vec<Option<PhysicalExprRef>>,
    /// Whether an outer join can fill the columns of the series with NULLs.
    is_padded: bool,
    /// The columns of a plain table that identify devices.
    labels: Option<Vec<ColumnId>>,
}

impl<'a> EarlyAggregate<'a> {
    /// Finds a series in `plan`, and the keys that the operators above it need.
    fn trace(plan: &'a Plan) -> Option<(Self, Origins)> {
        if let Some(input) = ScanInput::find(plan) {
            let ScanRequest::Rows(rows) = &input.scan.requests().first()?.1 else { return None };
            let table = &rows.relation;
            let has_devices = table.is_time_series()
                || !table.segments().is_empty()
                || input.scan.is_dominant && table.may_hold_readings();
            let early = Self {
                series: plan,
                labels: (!table.is_time_series()).then(|| table.segments().to_vec()),
                input,
                keys: Vec::new(),
                functions: Vec::new(),
                filters: Vec::new(),
                is_padded: false,
            };
            return has_devices.then(|| (early, (0..plan.schema().fields().len()).map(Some).collect()));
        }
        if let Some(join) =
            plan.downcast_ref::<HashJoinExec>().filter(|join| !join.null_aware && join.fetch().is_none())
        {
            return [JoinSide::Right, JoinSide::Left].into_iter().find_map(|side| Self::trace_join(join, side));
        }
        if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
            let (mut early, origins) = Self::trace(projection.input())?;
            let trace_item = |expr: &PhysicalExprRef| match expr.downcast_ref::<Column>() {
                Some(column) => Some(origins[column.index()]),
                None => early.add_keys([expr], &origins).map(|()| None),
            };
            let origins = projection.expr().iter().map(|item| &item.expr).map(trace_item).collect::<Option<_>>()?;
            return Some((early, origins));
        }
        let filter = plan
            .downcast_ref::<FilterExec>()
            .filter(|filter| filter.projection().is_none() && filter.fetch().is_none())?;
        let (mut early, origins) = Self::trace(filter.input())?;
        early.add_keys([filter.predicate()], &origins).map(|()| (early, origins))
    }

    fn trace_join(join: &'a HashJoinExec, side: JoinSide) -> Option<(Self, Origins)> {
        use JoinType::{Full, Inner, Left, LeftAnti, LeftSemi, Right, RightAnti, RightSemi};
        let is_left = side == JoinSide::Left;
        let is_padded = match (join.join_type(), is_left) {
            (Inner, _) | (Left | LeftSemi | LeftAnti, true) | (Right | RightSemi | RightAnti, false) => false,
            (Left | Right | Full, _) => true,
            _ => return None,
        };
        let (mut early, origins) = Self::trace(if is_left { join.left() } else { join.right() })?;
        let select = |columns: &[ColumnIndex]| -> Origins {
            columns.iter().map(|column| (column.side == side).then(|| origins[column.index])?).collect()
        };
        early.is_padded |= is_padded;
        let keys = join.on().iter().map(|(left, right)| if is_left { left } else { right });
        let labels: Vec<_> = keys.clone().filter_map(|key| early.find_joined_column(key, &origins)).collect();
        early.labels.iter_mut().for_each(|known| known.extend(&labels));
        early.add_keys(keys, &origins)?;
        if let Some(filter) = join.filter() {
            early.add_keys([filter.expression()], &select(filter.column_indices()))?;
        }
        Some((early, select(&list_join_columns(join))))
    }

    /// Returns the stored column behind the key of a join whose other side is small.
    fn find_joined_column(&self, key: &PhysicalExprRef, origins: &Origins) -> Option<ColumnId> {
        let key = self.input.inline(&self.move_below(key, origins)?)?;
        let column: &Column = key.downcast_ref::<CastExpr>().map_or(&key, CastExpr::expr).downcast_ref()?;
        Some(self.input.scan.stored_column(column.index()).filter(|_| self.input.scan.is_dominant)?.id)
    }

    /// Adds the keys that make `exprs` constant within each group. Adds nothing and returns `None` if there are none.
    fn add_keys<'e>(&mut self, exprs: impl IntoIterator<Item = &'e PhysicalExprRef>, origins: &Origins) -> Option<()> {
        let count = self.keys.len();
        let outcome = exprs.into_iter().try_for_each(|expr| self.add_key(expr, origins));
        if outcome.is_none() {
            self.keys.truncate(count);
        }
        outcome
    }

    /// Takes the smallest parts that will do, because a larger one could fail on a row that the join removes.
    fn add_key(&mut self, expr: &PhysicalExprRef, origins: &Origins) -> Option<()> {
        match expr.downcast_ref::<Column>() {
            _ if expr.is_volatile_node() => return None,
            Some(column) if origins[column.index()].is_none() => return Some(()),
            None if self.add_keys(expr.children(), origins).is_some() => return Some(()),
            _ => {}
        }
        let key = self.move_below(expr, origins).filter(|key| self.has_few_values(key) == Some(true))?;
        if !self.keys.contains(&key) {
            self.keys.push(key);
        }
        Some(())
    }

    /// Returns whether a key is a step function of time, or a column that is computed from tags and text.
    fn has_few_values(&self, key: &PhysicalExprRef) -> Option<bool> {
        let inlined = self.input.inline(key)?;
        let scan = self.input.scan;
        let schema = self.input.scan.schema();
        let columns: Vec<usize> = collect_columns(&inlined).iter().map(Column::index).collect();
        if let [time] = columns[..]
            && scan.stored_column(time).is_some_and(|column| {
                column.id == ColumnId::KEY || self.labels.is_some() && column.data_type.is_timestamp()
            })
        {
            return Some(collect_columns(key).len() == 1 && ConstantWindows::find(&inlined, &schema, time).is_some());
        }
        // Values of these types are identical if they are equal, unlike 0 and -0.
        let is_exact = |data_type: &DataType| {
            data_type.is_string()
                || data_type.is_integer()
                || matches!(data_type, DataType::Boolean | DataType::Timestamp(..))
        };
        let is_label = |at: &usize| match scan.output(*at) {
            Some(Output::Column(id)) => {
                schema.field(*at).data_type().is_string() || self.labels.iter().any(|known| known.contains(&id))
            }
            _ => true,
        };
        Some(key.is::<Column>() && is_exact(&inlined.data_type(&schema).ok()?) && columns.iter().all(is_label))
    }

    /// Rewrites an expression as one over the series, if it reads nothing else.
    fn move_below(&self, expr: &PhysicalExprRef, origins: &Origins) -> Option<PhysicalExprRef> {
        collect_columns(expr).iter().try_for_each(|column| origins[column.index()].map(drop))?;
        let replace = |part: PhysicalExprRef| {
            Ok(match part.downcast_ref::<Column>().and_then(|column| origins[column.index()]) {
                Some(origin) => Transformed::yes(select_column(&self.series.schema(), origin).0),
                None => Transformed::no(part),
            })
        };
        Some(Arc::clone(expr).transform_up(replace).ok()?.data)
    }

    /// Decides how a function is computed. `next_state` is the first column above the joins that no state uses yet.
    fn plan_call(
        &mut self,
        function: &AggregateFunctionExpr,
        filter: Option<&PhysicalExprRef>,
        origins: &Origins,
        next_state: &mut usize,
    ) -> Option<CallInput> {
        let name = function.fun().name();
        let args = function.expressions();
        let ignores_repeats = matches!(name, "min" | "max") || collects_sets(function);
        if ignores_repeats && self.add_keys(args.iter().chain(filter), origins).is_some() {
            return Some(CallInput::Rows);
        }
        if function.is_distinct() || function.ignore_nulls() || !has_small_state(function) {
            return None;
        }

        if name == "count"
            && filter.is_none()
            && args[0].downcast_ref::<Literal>().is_some_and(|literal| !literal.value().is_null())
        {
            return Some(CallInput::Weight);
        }

        if self.add_function(function, filter, origins).is_none() {
            return self.add_keys(args.iter().chain(filter), origins).map(|()| CallInput::RepeatedRows);
        }
        let first = *next_state;
        *next_state += function.state_fields().ok()?.len();
        Some(CallInput::States(first..*next_state))
    }

    fn add_function(
        &mut self,
        function: &AggregateFunctionExpr,
        filter: Option<&PhysicalExprRef>,
        origins: &Origins,
    ) -> Option<()> {
        let args = function.expressions();
        let schema = self.series.schema();
        let is_column = args[0].downcast_ref::<CastExpr>().map_or(&args[0], CastExpr::expr).is::<Column>();
        if self.is_padded && !(is_column && IGNORING_NULLS.contains(&function.fun().name())) {
            return None;
        }
        let move_below = |expr| self.move_below(expr, origins).filter(|moved| !can_fail(moved, &schema));
        let args = args.iter().map(move_below).collect::<Option<_>>()?;
        let filter = filter.map_or(Some(None), |filter| move_below(filter).map(Some))?;
        self.push_function(Arc::new(function.fun().clone()), args, filter).ok()
    }

    fn push_function(
        &mut self,
        function: Arc<AggregateUDF>,
        args: Vec<PhysicalExprRef>,
        filter: Option<PhysicalExprRef>,
    ) -> Result<()> {
        let name = format!("__{}{}", function.name(), self.functions.len());
        self.functions.push(Arc::new(
            AggregateExprBuilder::new(function, args).schema(self.series.schema()).alias(name).build()?,
        ));
        self.filters.push(filter);
        Ok(())
    }

    /// Returns the groups. They have the columns of the series, then the states, and last the weight. A time stands for
    /// its whole window, and a column that no operator looks at has an arbitrary value.
    fn build(mut self) -> Result<Plan> {
        let schema = self.series.schema();
        self.push_function(count_udaf(), vec![lit(1_i64)], None)?;
        let state_count =
            self.functions.iter().map(|function| Ok(function.state_fields()?.len())).sum::<Result<usize>>()?;
        let states = self.keys.len()..self.keys.len() + state_count;

        // Find a value for each column of the series. It is a key itself, or the minimum in the group if a key is
        // computed from it.
        let mut sources = Vec::new();
        let mut next_source = states.end..;
        for (column, _) in (0..schema.fields().len()).map(|at| select_column(&schema, at)) {
            let mut source = self.keys.iter().position(|key| key.eq(&column));
            if source.is_none() && self.keys.iter().any(|key| collect_columns(key) == collect_columns(&column)) {
                self.push_function(min_udaf(), vec![column], None)?;
                source = next_source.next();
            }
            sources.push(source);
        }

        let name = |key: &PhysicalExprRef| {
            key.downcast_ref::<Column>().map_or_else(|| key.to_string(), |column| column.name().to_owned())
        };
        let keys = PhysicalGroupBy::new_single(self.keys.iter().map(|key| (Arc::clone(key), name(key))).collect());
        let groups = AggregateExec::try_new(
            AggregateMode::Partial,
            keys,
            self.functions,
            self.filters,
            Arc::clone(self.series),
            Arc::clone(&schema),
        )?;

        let mut items = Vec::new();
        for (field, source) in schema.fields().iter().zip(sources) {
            let value = match source {
                Some(source) => select_column(&groups.schema(), source).0,
                None => lit(ScalarValue::try_from(field.data_type())?),
            };
            items.push((value, field.name().clone()));
        }
        items.extend(states.map(|at| select_column(&groups.schema(), at)));
        Ok(Arc::new(ProjectionExec::try_new(items, Arc::new(groups))?))
    }
}

/// Returns whether an expression may raise an error, which it must not do for a row that a join would have removed.
/// The overflow of a double does not count, because it is too rare to give up the pushdown of all arithmetic.
fn can_fail(expr: &PhysicalExprRef, schema: &Schema) -> bool {
    let has_type = |part: &PhysicalExprRef, is_wanted: fn(&DataType) -> bool| {
        part.data_type(schema).is_ok_and(|data_type| is_wanted(&data_type))
    };
    let is_double = has_type(expr, |data_type| *data_type == DataType::Float64);
    let is_safe = if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
        match call.name() {
            "checked_divide" | "unbounded_divide" => call.args()[1].downcast_ref::<Literal>().is_some_and(
                |by| matches!(by.value().cast_to(&DataType::Float64), Ok(ScalarValue::Float64(Some(by))) if by != 0.0),
            ),
            name => {
                is_double
                    && (matches!(name, "plus" | "minus" | "times" | "abs" | "float8") || name.starts_with("checked_"))
                    && call.args().iter().all(|arg| has_type(arg, DataType::is_numeric))
            }
        }
    } else if let Some(cast) = expr.downcast_ref::<CastExpr>() {
        is_double && has_type(cast.expr(), DataType::is_numeric)
            || cast.expr().data_type(schema).is_ok_and(|from| cast.is_bigger_cast(&from))
    } else if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
        use Operator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
        is_double || matches!(binary.op(), And | Or | Eq | NotEq | Lt | LtEq | Gt | GtEq)
    } else {
        !expr.is::<NegativeExpr>()
    };
    !is_safe || expr.children().into_iter().any(|part| can_fail(part, schema))
}

fn select_column(schema: &Schema, index: usize) -> (PhysicalExprRef, String) {
    let name = schema.field(index).name();
    (Arc::new(Column::new(name, index)), name.clone())
}

fn list_join_columns(join: &HashJoinExec) -> Vec<ColumnIndex> {
    let (_, join_columns) = build_join_schema(&join.left().schema(), &join.right().schema(), join.join_type());
    join.projection
        .as_ref()
        .map_or_else(|| join_columns.clone(), |kept| kept.iter().map(|at| join_columns[*at].clone()).collect())
}

/// Replaces `series` with `groups`, whose further columns are appended to the output of each operator. Returns `None`
/// if the series is not in `plan`.
fn replace_series(plan: &Plan, series: &Plan, groups: &Plan) -> Result<Option<Plan>> {
    if Arc::ptr_eq(plan, series) {
        return Ok(Some(Arc::clone(groups)));
    }

    for (child, side) in plan.children().into_iter().zip([JoinSide::Left, JoinSide::Right]) {
        let Some(input) = replace_series(child, series, groups)? else { continue };
        let schema = input.schema();
        let added = child.schema().fields().len()..input.schema().fields().len();

        // Each operator on the path is rebuilt so that it passes the added columns on.
        if let Some(filter) = plan.downcast_ref::<FilterExec>() {
            return Ok(Some(Arc::new(FilterExec::try_new(Arc::clone(filter.predicate()), input)?)));
        }
        if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
            let items = projection.expr().iter().map(|item| (Arc::clone(&item.expr), item.alias.clone()));
            return Ok(Some(Arc::new(ProjectionExec::try_new(
                items.chain(added.map(|at| select_column(&schema, at))),
                input,
            )?)));
        }

        let Some(join) = plan.downcast_ref::<HashJoinExec>() else { return Ok(None) };
        let (left, right) =
            if side == JoinSide::Left { (input, Arc::clone(join.right())) } else { (Arc::clone(join.left()), input) };
        let wider = HashJoinExec::try_new(
            left,
            right,
            join.on().to_vec(),
            join.filter().cloned(),
            join.join_type(),
            None,
            *join.partition_mode(),
            join.null_equality(),
            false,
        )?;

        // The new join returns all columns of both inputs. Restore the old join's output, followed by the added
        // columns.
        let available = list_join_columns(&wider);
        let schema = wider.schema();
        let output_columns = list_join_columns(join).into_iter().chain(added.map(|index| ColumnIndex { index, side }));
        let items = output_columns
            .filter_map(|column| available.iter().position(|candidate| *candidate == column))
            .map(|at| select_column(&schema, at));
        return Ok(Some(Arc::new(ProjectionExec::try_new(items, Arc::new(wider))?)));
    }
    Ok(None)
}
