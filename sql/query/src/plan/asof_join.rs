//! Plans ASOF and WINDOW joins.
//!
//! They pass through the logical rules as outer joins, so that predicates and projections are pushed down to their
//! scans. Afterwards they are replaced with our own node
//! ([rationale](../../../docs/decisions/0008-joins-by-time-are-merges.md)).
//!
//! Start reading at [`insert_nodes`].

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::{DataType, Int64Type};
use datafusion::catalog::Session;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchemaRef, JoinType, NullEquality, Result, ScalarValue, internal_err};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    Expr, Extension, Join, LogicalPlan, Projection, UserDefinedLogicalNode, UserDefinedLogicalNodeCore,
    build_join_schema,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_planner::{ExtensionPlanner, PhysicalPlanner};
use futures::TryStreamExt;
use model::aggregate::{Aggregate, AggregateOptions, AggregateRequest, Function, SeriesKey};
use model::scan::{Output, RowsRequest, ScanRequest};
use model::{ColumnId, TimeRange, error};

use super::origin::{replace_scan, trace_to_scan};
use super::rule_wrapper::{Rule, wrap_rule};
use crate::exec::asof_join::{JoinInput, MatchRange, NearestExec};
use crate::exec::scan::VgroupScanExec;
use crate::tree::PlanTree;
use sql_context::asynchronous;
use sql_context::error::to_datafusion;
use sql_functions::asof_marker::{ASOF_MARKER, unsupported};
use sql_functions::grid::parse_duration_ticks;
use sql_functions::to_numbers;
use syntax::pgtype::PgType;

/// Returns the arguments of `condition` if it is the placeholder call that marks a join as ASOF or WINDOW. They are the
/// time expressions of both sides, followed by `from`, `to`, `limit` and `newest` of a [`MatchRange`].
fn marker_arguments(condition: &Expr) -> Option<(&[Expr; 6], &[Expr])> {
    let Expr::ScalarFunction(call) = condition else { return None };
    // The second key of the other side may follow.
    call.args.split_first_chunk().filter(|_| call.name() == ASOF_MARKER)
}

pub(super) fn is_asof_join(join: &Join) -> bool {
    join.filter.iter().flat_map(split_conjunction).any(|condition| marker_arguments(condition).is_some())
}

/// Returns whether a plan contains an ASOF or WINDOW join.
pub(super) fn has_asof_join(plan: &LogicalPlan) -> bool {
    plan.any_node(|node| matches!(node, LogicalPlan::Join(join) if is_asof_join(join)))
}

/// Wraps DataFusion's outer join elimination so that ASOF and WINDOW joins remain outer joins. Returns other rules
/// unchanged.
///
/// If they became inner joins, a WHERE predicate could be pushed below them. It could remove the row nearest in time,
/// and the join would wrongly match the next nearest.
pub(super) fn preserve_outer_joins(rule: Rule) -> Rule {
    wrap_rule(rule, "eliminate_outer_join", |rule, plan, config| {
        if matches!(plan, LogicalPlan::Filter(_)) && has_asof_join(&plan) {
            return Ok(Transformed::no(plan));
        }
        rule.rewrite(plan, config)
    })
}

/// Replaces each ASOF or WINDOW join with our own logical node.
pub(super) fn insert_nodes(plan: LogicalPlan) -> Result<LogicalPlan> {
    plan.rewrite_nodes_up(|node| match node {
        LogicalPlan::Join(mut join) if is_asof_join(&join) => {
            let columns = Arc::clone(&join.schema);
            if join.join_type == JoinType::Right {
                (join.left, join.right, join.join_type) = (join.right, join.left, JoinType::Left);
                join.on.iter_mut().for_each(|(left, right)| std::mem::swap(left, right));
                join.schema = Arc::new(build_join_schema(join.left.schema(), join.right.schema(), &JoinType::Left)?);
            }
            let node = Arc::new(LogicalPlan::Extension(Extension { node: Arc::new(AsofJoinNode(join)) }));
            Ok(Transformed::yes(LogicalPlan::Projection(Projection::new_from_schema(node, columns))))
        }
        other => Ok(Transformed::no(other)),
    })
    .data()
}

/// The logical node for an ASOF or WINDOW join. It wraps a left join to keep DataFusion from planning it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Hash)]
struct AsofJoinNode(Join);

impl UserDefinedLogicalNodeCore for AsofJoinNode {
    fn name(&self) -> &'static str {
        "Nearest"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.0.left, &self.0.right]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.0.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("Nearest")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let Ok([left, right]) = <[_; 2]>::try_from(inputs) else {
            return internal_err!("an ASOF or WINDOW join requires exactly two inputs");
        };
        Ok(Self(Join { left: Arc::new(left), right: Arc::new(right), ..self.0.clone() }))
    }
}

/// Converts the logical node of an ASOF or WINDOW join to a [`NearestExec`].
pub(super) struct AsofJoinPlanner;

impl AsofJoinPlanner {
    async fn plan_extension(
        &self,
        planner: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        logical: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        session: &dyn Session,
        context: &PhysicalPlanningContext,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let Some(AsofJoinNode(join)) = node.as_any().downcast_ref() else { return Ok(None) };
        let is_left_join = join.join_type == JoinType::Left && join.null_equality == NullEquality::NullEqualsNothing;
        let (marker, second_key) =
            join.filter.as_ref().and_then(marker_arguments).filter(|_| is_left_join).ok_or_else(unsupported)?;

        let side = |at: usize| -> Result<JoinInput> {
            let physical = |expr| planner.create_physical_expr(expr, logical[at].schema(), session, context);
            let keys = join.on.iter().map(|(left, right)| physical([left, right][at])).collect::<Result<_>>()?;
            let second_key = second_key.first().filter(|_| at == 1).map(physical).transpose()?;
            Ok(JoinInput {
                input: Arc::clone(&inputs[at]),
                keys,
                second_key,
                time: physical(&marker[at])?,
                needs_sort: false,
            })
        };

        let outer = side(0)?;
        let mut inner = side(1)?;
        let reach = parse_match_range(marker, &time_type(&outer, &inner)?)?;
        if let Some(scan) = narrow_other_scan(&outer, &inner, &reach).await? {
            inner.input = replace_scan(&inner.input, scan)?;
        }
        Ok(Some(Arc::new(NearestExec::new([outer, inner], reach, Arc::clone(join.schema.inner())))))
    }
}

impl ExtensionPlanner for AsofJoinPlanner {
    asynchronous!(plan_extension);
}

fn time_type(outer: &JoinInput, inner: &JoinInput) -> Result<DataType> {
    let outer_type = outer.time.data_type(&outer.input.schema())?;
    let inner_type = inner.time.data_type(&inner.input.schema())?;
    let is_integer = |data_type: &DataType| data_type.is_integer() && *data_type != DataType::UInt64;
    match (&outer_type, &inner_type) {
        (DataType::Timestamp(_, zone), DataType::Timestamp(_, inner_zone))
            if zone.is_some() == inner_zone.is_some() =>
        {
            Ok(outer_type)
        }
        (DataType::Date32, DataType::Date32) => Ok(outer_type),
        _ if is_integer(&outer_type) && is_integer(&inner_type) => Ok(outer_type),
        _ => {
            let [outer_name, inner_name] =
                [&outer_type, &inner_type].map(|data_type| PgType::from_arrow(data_type).name);
            let error = error!(
                DatatypeMismatch,
                "ASOF or WINDOW JOIN cannot match a time column of type {outer_name} with one of type {inner_name}"
            );
            Err(to_datafusion(error.with_hint("Cast both columns to the same timestamp type, to date or to bigint.")))
        }
    }
}

fn parse_match_range([_, _, from, to, limit, newest]: &[Expr; 6], time: &DataType) -> Result<MatchRange> {
    let ticks = |length: &Expr| {
        let Some(length) = length.as_literal().and_then(|literal| literal.try_as_str()?) else { return Ok(None) };
        let ticks = match time {
            DataType::Timestamp(unit, _) => parse_duration_ticks(&length.replace(' ', ""), *unit),
            _ => length
                .trim_end_matches(" a")
                .parse()
                .map_err(|_| error!(DatatypeMismatch, "join window bound {length} requires a timestamp join column")),
        };
        ticks.map(Some).map_err(to_datafusion)
    };
    let limit = match limit.as_literal() {
        Some(ScalarValue::Int64(Some(limit))) => *limit as usize,
        _ => usize::MAX,
    };
    let from = ticks(from)?;
    let to = ticks(to)?;
    if from.zip(to).is_some_and(|(from, to)| from > to) {
        return Err(to_datafusion(error!(InvalidParameterValue, "time window of the join ends before it starts")));
    }
    Ok(MatchRange { from, to, limit, newest: newest.as_literal() == Some(&ScalarValue::from(true)) })
}

/// Returns a copy of the inner input's scan that reads only the times that can match an outer row. Returns `None` if
/// the scan cannot be restricted.
async fn narrow_other_scan(outer: &JoinInput, inner: &JoinInput, reach: &MatchRange) -> Result<Option<VgroupScanExec>> {
    let [outer_time, inner_time] = [outer, inner]
        .map(|side| trace_to_scan(&side.input, &side.time).filter(|time| time.output == Output::Column(ColumnId::KEY)));
    let Some((outer_time, inner_time)) = outer_time.zip(inner_time) else { return Ok(None) };
    let Some((_, ScanRequest::Rows(rows))) = outer_time.scan.requests().first() else { return Ok(None) };

    let mut range = TimeRange { min: reach.earliest_match(rows.range.min), max: reach.latest_match(rows.range.max) };
    let is_table_key =
        |key| trace_to_scan(&inner.input, key).is_some_and(|key| !matches!(key.output, Output::Column(_)));
    if reach.from.is_none() && reach.limit == 1 && !inner_time.filtered && inner.keys.iter().all(is_table_key) {
        range.min = find_lookback_start(inner_time.scan, reach.latest_match(rows.range.min)).await?;
    }
    Ok(inner_time.scan.map_requests(|rows| rows.range = rows.range.intersect(range)))
}

/// Returns how far back `scan` must read to include each table's newest row at or before the time `until`. The vgroups
/// find those rows from block headers.
async fn find_lookback_start(scan: &VgroupScanExec, until: i64) -> Result<i64> {
    let mut oldest = until;
    for (vgroup, request) in scan.requests() {
        let ScanRequest::Rows(rows) = request else { continue };
        let range = rows.range.intersect(TimeRange { min: i64::MIN, max: until });
        if range.is_empty() {
            continue;
        }
        let request = AggregateRequest {
            rows: RowsRequest { range, ..rows.clone() },
            series: vec![SeriesKey::TableName],
            windows: None,
            aggregates: vec![Aggregate { function: Function::LastRow, column: ColumnId::KEY }],
            newest: None,
            statistics: true,
            options: AggregateOptions::default(),
        };
        let times = request.state_offsets()[0];
        let mut batches = scan.plane().scan(*vgroup, ScanRequest::Aggregate(request)).await.map_err(to_datafusion)?;
        while let Some(batch) = batches.try_next().await.map_err(to_datafusion)? {
            oldest = to_numbers::<Int64Type>(batch.column(times))?.iter().flatten().fold(oldest, i64::min);
        }
    }
    Ok(oldest)
}
