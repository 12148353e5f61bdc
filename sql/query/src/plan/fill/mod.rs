//! Plans FILL: the logical node, and its conversion to [`FillExec`].
//!
//! Lowering gives a unique name to the derived table below FILL and describes the clause in a [`FillSpec`]. After type
//! coercion, [`insert_nodes`] adds the node above that table, with the time bounds from WHERE.

mod buckets;

use std::cmp::Ordering;
use std::collections::HashMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Field};
use datafusion::catalog::Session;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, DFSchemaRef, Result, ScalarValue, internal_err};
use datafusion::logical_expr::utils::{split_binary, split_conjunction};

use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{
    Between, BinaryExpr, Cast, Expr, Extension, LogicalPlan, Operator, Projection, SubqueryAlias,
    UserDefinedLogicalNode, UserDefinedLogicalNodeCore, lit,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_planner::{ExtensionPlanner, PhysicalPlanner};
use model::{TimeRange, error};
use sql_functions::pg::zone_function;
use syntax::pgvalue::TimeZone;

use crate::exec::fill::{FillExec, FillGrid, FillSpec};
use crate::exec::time_bounds::comparison_to_range;
use crate::tree::{PlanTree, Tree};
use sql_context::asynchronous;
use sql_context::error::to_datafusion;

use syntax::pgvalue::unit_nanos;

/// The logical plan node for FILL.
#[derive(Clone, Debug)]
struct FillNode {
    input: LogicalPlan,
    spec: FillSpec,
    schema: DFSchemaRef,
    /// The bounds that WHERE sets on the time column.
    bounds: Vec<(Operator, Expr)>,
    /// The parts of `bounds` that are alternatives to each other. Without OR, one part has them all.
    alternatives: Vec<Range<usize>>,
    /// Constant expressions that are evaluated during physical planning: the values of `FILL(VALUE, …)`, or the width,
    /// zone, start and finish of `time_bucket_gapfill`.
    constants: Vec<Expr>,
}

/// Inserts a FILL node above each derived table that is named in `fills`. `now` is the time of a query that
/// mentions it, and ends a range without an upper bound.
///
/// # Errors
///
/// 22023 if the time range of the query is unbounded.
pub fn insert_nodes(plan: LogicalPlan, fills: &HashMap<String, FillSpec>, now: Option<&Expr>) -> Result<LogicalPlan> {
    if fills.is_empty() {
        return Ok(plan);
    }
    let filled = plan.rewrite_nodes_up(|node| match node {
        LogicalPlan::SubqueryAlias(alias) if fills.contains_key(alias.alias.table()) => {
            let spec = fills[alias.alias.table()].clone();
            let input = Arc::unwrap_or_clone(alias.input);
            let node = FillNode::new(input, spec, now)?;
            let plan = Arc::new(LogicalPlan::Extension(Extension { node: Arc::new(node) }));
            Ok(Transformed::yes(LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(plan, alias.alias)?)))
        }
        // Recompute the schema, because filled columns are now nullable.
        other => Ok(Transformed::yes(other.recompute_schema()?)),
    })?;
    Ok(filled.data)
}

impl FillNode {
    /// Returns the range that covers all alternatives of WHERE. `narrow` applies one bound.
    fn find_range(&self, narrow: impl Fn(TimeRange, &(Operator, Expr)) -> Result<TimeRange>) -> Result<TimeRange> {
        let mut range = TimeRange::NONE;
        for alternative in &self.alternatives {
            let alternative_range = self.bounds[alternative.clone()]
                .iter()
                .filter(|(op, _)| *op != Operator::NotEq)
                .try_fold(TimeRange::ALL, &narrow)?;
            if range.is_empty() {
                range = alternative_range;
            } else if !alternative_range.is_empty() {
                range = range.hull(alternative_range);
            }
        }
        Ok(range)
    }

    fn new(input: LogicalPlan, spec: FillSpec, now: Option<&Expr>) -> Result<Self> {
        let (input, constants) = split_constants(input, spec.constants)?;
        let mut bounds = Vec::new();
        let mut alternatives = Vec::new();
        for mut alternative in find_time_bounds(&input, spec.gap_fills.is_some())? {
            if !is_bounded(&alternative) && spec.gap_fills.is_none() {
                alternative.extend(now.map(|now| (Operator::LtEq, now.clone())));
            }
            alternatives.push(bounds.len()..bounds.len() + alternative.len());
            bounds.extend(alternative);
        }
        if !is_bounded(&bounds) && spec.gap_fills.is_none() {
            let error =
                error!(InvalidParameterValue, "FILL requires a WHERE clause with a lower and an upper time bound");
            return Err(to_datafusion(error.with_hint("add ts >= '…' AND ts < '…' to the WHERE of the same SELECT")));
        }
        let filled = input.schema().fields().len() - 1 - spec.groups;

        let first = 1 + spec.groups;
        let field = |(at, (qualifier, field)): (usize, (Option<&_>, &Arc<Field>))| {
            let nullable = at >= first || field.is_nullable();
            let field: Arc<Field> = Arc::new(field.as_ref().clone().with_nullable(nullable));
            (Option::<&datafusion::common::TableReference>::cloned(qualifier), field)
        };
        let fields = input.schema().iter().take(first + filled - 2 * spec.calls).enumerate().map(field).collect();
        let schema = Arc::new(DFSchema::new_with_metadata(fields, input.schema().metadata().clone())?);
        Ok(Self { input, spec, schema, bounds, alternatives, constants })
    }
}

/// Removes the last `count` columns of a SELECT, and returns their expressions.
fn split_constants(plan: LogicalPlan, count: usize) -> Result<(LogicalPlan, Vec<Expr>)> {
    let LogicalPlan::Projection(mut select) = plan else {
        return internal_err!("the input of FILL is not a projection");
    };
    let constants = select.expr.split_off(select.expr.len() - count).into_iter().map(Expr::unalias).collect();
    Ok((LogicalPlan::Projection(Projection::try_new(select.expr, select.input)?), constants))
}

/// Returns the conjuncts of the WHERE below `plan` that compare the windows' time column with a constant. For INTERP,
/// returns the bounds of its RANGE. If only the alternatives of an OR bound the time, returns one list for each.
fn find_time_bounds(plan: &LogicalPlan, is_gapfill: bool) -> Result<Vec<Bounds>> {
    let mut conditions = Vec::new();
    let mut key = None;
    let mut node = plan;
    let mut bounds = Vec::new();

    // Walk down the plan. The call that computes the windows tells the time column, `key`, and the filters below that
    // call hold its bounds.
    loop {
        if is_gapfill
            && key.is_none()
            && let LogicalPlan::Aggregate(groups) = node
            && let Some(Expr::ScalarFunction(bucket)) = groups.group_expr.first().cloned().map(Expr::unalias)
        {
            key = bucket.args.get(1).cloned();
        }
        for expr in node.expressions() {
            expr.apply(|part| {
                if let Expr::ScalarFunction(call) = part
                    && let ("__window_point", [_, _, Expr::ScalarFunction(first), _, _, Expr::ScalarFunction(last)]) =
                        (call.name(), call.args.as_slice())
                {
                    let ends = [(Operator::GtEq, first), (Operator::LtEq, last)];
                    bounds.extend(ends.into_iter().filter_map(|(op, end)| Some((op, end.args.last()?.clone()))));
                }
                if let Expr::ScalarFunction(call) = part
                    && matches!(call.name(), "__window_start" | "__window_starts")
                {
                    key = call.args.first().cloned();
                    return Ok(TreeNodeRecursion::Stop);
                }
                Ok(TreeNodeRecursion::Continue)
            })?;
        }
        // Only the RANGE of INTERP gives bounds before the time column is known.
        if key.is_none() && !bounds.is_empty() {
            return Ok(vec![bounds]);
        }
        if let (LogicalPlan::Filter(filter), Some(key)) = (node, &key) {
            collect_bounds(&filter.predicate, key, &mut bounds);
            conditions.extend(split_conjunction(&filter.predicate));
        }

        let inputs = node.inputs();
        match inputs.as_slice() {
            // Above the grouping SELECT there may be an extra level that combines adjacent windows.
            [input] if key.is_none() || !matches!(node, LogicalPlan::SubqueryAlias(_)) => node = input,
            _ => break,
        }
    }

    let alternatives = key
        .filter(|_| !is_gapfill && !is_bounded(&bounds))
        .and_then(|key| conditions.into_iter().find_map(|condition| split_alternatives(condition, &key, &bounds)));
    Ok(alternatives.unwrap_or_else(|| vec![bounds]))
}

/// Comparisons of the time with constants, all of which hold.
type Bounds = Vec<(Operator, Expr)>;

fn is_bounded(bounds: &Bounds) -> bool {
    let has = |ops: [Operator; 3]| bounds.iter().any(|(op, _)| ops.contains(op));
    has([Operator::Eq, Operator::Gt, Operator::GtEq]) && has([Operator::Eq, Operator::Lt, Operator::LtEq])
}

/// Returns the bounds of each alternative of an OR or IN, with the `common` ones. Returns `None` if one is unbounded.
fn split_alternatives(condition: &Expr, key: &Expr, common: &Bounds) -> Option<Vec<Bounds>> {
    let alternatives = split_binary(condition, Operator::Or).into_iter().flat_map(|alternative| match alternative {
        Expr::InList(list) if !list.negated => {
            list.list.iter().map(|time| Expr::clone(&list.expr).eq(time.clone())).collect()
        }
        other => vec![other.clone()],
    });
    let bound = |alternative: Expr| {
        let mut bounds = common.clone();
        collect_bounds(&alternative, key, &mut bounds);
        Some(bounds).filter(is_bounded)
    };
    alternatives.map(bound).collect()
}

/// Returns whether `expr` is `key`, or the instant that a key without a time zone becomes when it is compared with one.
fn is_key(expr: &Expr, key: &Expr) -> bool {
    let is_local_key =
        |cast: &Cast| *cast.expr == *key && matches!(cast.field.data_type(), DataType::Timestamp(_, None));
    expr == key
        || matches!(expr, Expr::ScalarFunction(call) if call.name() == "timezone"
            && matches!(&call.args[1], Expr::Cast(cast) if is_local_key(cast)))
}

/// Converts a bound of a column without a time zone to the instant that has the same clock time in UTC.
fn to_clock_time(bound: ScalarValue, session_zone: TimeZone) -> Expr {
    let at_zone = |zone: &str, time| zone_function().call(vec![lit(zone), time]);
    match bound.data_type() {
        DataType::Timestamp(_, Some(_)) => at_zone("UTC", at_zone(&session_zone.at_time_zone_name(), lit(bound))),
        DataType::Timestamp(_, None) => at_zone("UTC", lit(bound)),
        DataType::Date32 => {
            at_zone("UTC", datafusion::logical_expr::cast(lit(bound), buckets::choose_time_type(&DataType::Date32)))
        }
        _ => lit(bound),
    }
}

fn collect_bounds(expr: &Expr, key: &Expr, found: &mut Vec<(Operator, Expr)>) {
    let constant = |expr: &Expr| expr.column_refs().is_empty() && !matches!(expr, Expr::ScalarSubquery(_));
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
            collect_bounds(left, key, found);
            collect_bounds(right, key, found);
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_key(left, key) && constant(right) => {
            found.push((*op, right.as_ref().clone()));
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_key(right, key) && constant(left) => {
            found.extend(op.swap().map(|op| (op, left.as_ref().clone())));
        }
        Expr::Between(Between { expr, negated: false, low, high })
            if is_key(expr, key) && constant(low) && constant(high) =>
        {
            found.push((Operator::GtEq, low.as_ref().clone()));
            found.push((Operator::LtEq, high.as_ref().clone()));
        }
        _ => {}
    }
}

impl PartialEq for FillNode {
    fn eq(&self, other: &Self) -> bool {
        self.input == other.input
            && self.spec == other.spec
            && self.bounds == other.bounds
            && self.alternatives == other.alternatives
            && self.constants == other.constants
    }
}

impl Eq for FillNode {}

impl Hash for FillNode {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.input.hash(state);
        self.spec.hash(state);
        self.bounds.hash(state);
        self.constants.hash(state);
    }
}

impl PartialOrd for FillNode {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl UserDefinedLogicalNodeCore for FillNode {
    fn name(&self) -> &'static str {
        "Fill"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        self.bounds.iter().map(|(_, expr)| expr).chain(&self.constants).cloned().collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Fill: {:?}, interval={}", self.spec.mode, self.spec.width)
    }

    fn with_exprs_and_inputs(&self, mut exprs: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        let input = inputs.pop().ok_or_else(|| to_datafusion(model::Error::internal("FILL node has no input")))?;
        let constants = exprs.split_off(self.bounds.len());
        let bounds = self.bounds.iter().zip(exprs).map(|((op, _), expr)| (*op, expr)).collect();
        Ok(Self {
            input,
            bounds,
            alternatives: self.alternatives.clone(),
            constants,
            spec: self.spec.clone(),
            schema: Arc::clone(&self.schema),
        })
    }
}

/// Converts the logical FILL node to a [`FillExec`].
pub(super) struct FillPlanner;

impl FillPlanner {
    async fn plan_extension(
        &self,
        planner: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        session: &dyn Session,
        context: &PhysicalPlanningContext,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let Some(fill) = node.as_any().downcast_ref::<FillNode>() else { return Ok(None) };

        // Integers and dates are filled as timestamps, and cast back at the end.
        let written_type = inputs[0].schema().field(0).data_type().clone();
        let input = buckets::cast_time_column(Arc::clone(&inputs[0]), &buckets::choose_time_type(&written_type))?;
        let schema = input.schema();
        let time = schema.field(0).data_type();
        let DataType::Timestamp(unit, zone) = time else {
            return Err(to_datafusion(error!(FeatureNotSupported, "gap filling requires a timestamp column")));
        };

        let empty = DFSchema::empty();
        let evaluate = |expr: &Expr| {
            let expr = planner.create_physical_expr(expr, &empty, session, context)?;
            let one_row = RecordBatchOptions::new().with_row_count(Some(1));
            let batch = RecordBatch::try_new_with_options(Arc::clone(empty.inner()), Vec::new(), &one_row)?;
            ScalarValue::try_from_array(&expr.evaluate(&batch)?.into_array(1)?, 0)
        };

        // Times without a zone are filled as if they were in UTC, so their bounds are converted to clock time.
        let mut spec = fill.spec.clone();
        let local_zone = zone.is_none().then(|| std::mem::replace(&mut spec.zone, "UTC".to_owned()));
        let local_zone = local_zone.map(|name| TimeZone::parse(&name)).transpose().map_err(to_datafusion)?;
        let to_bound = |value: ScalarValue| match local_zone {
            Some(zone) => evaluate(&to_clock_time(value, zone)),
            None => Ok(value),
        };
        let constants = fill.constants.iter().map(evaluate).collect::<Result<Vec<_>>>()?;

        // Determine the range to fill, and the windows or buckets in it.
        let narrow = |range: TimeRange, (op, expr): &(Operator, Expr)| -> Result<TimeRange> {
            let value = evaluate(expr)?;
            let value = to_bound(if value.data_type().is_integer() || value.data_type() == written_type {
                value.cast_to(time)?
            } else {
                value
            })?;
            let bound = match op {
                // The first point of INTERP is the tick that contains the start of RANGE.
                Operator::GtEq if fill.spec.calls > 0 && !value.is_null() => {
                    comparison_to_range(Operator::LtEq, &value, unit_nanos(*unit))
                        .map(|until| TimeRange { min: until.max, max: i64::MAX })
                }
                op => comparison_to_range(*op, &value, unit_nanos(*unit)),
            };
            let not_a_time =
                || error!(DatatypeMismatch, "time bound of FILL must be a timestamp, not {}", value.data_type());
            Ok(range.intersect(bound.ok_or_else(not_a_time).map_err(to_datafusion)?))
        };
        let mut range = fill.find_range(narrow)?;
        let (grid, values) = match &fill.spec.gap_fills {
            Some(methods) => {
                let arguments = constants.iter().cloned().map(to_bound).collect::<Result<Vec<_>>>()?;
                (FillGrid::Buckets(buckets::plan_buckets(&arguments, methods, time, &mut range, session)?), &[][..])
            }
            None => (FillGrid::Windows(spec.parse_windows(range, *unit).map_err(to_datafusion)?), &constants[..]),
        };
        let filling = spec.resolve(grid, values, range, *unit, fill.schema.fields())?;

        let fields = schema.fields().iter().take(1).chain(fill.schema.fields().iter().skip(1)).cloned();
        let schema = if *time == written_type {
            Arc::clone(fill.schema.inner())
        } else {
            Arc::new(arrow::datatypes::Schema::new(fields.collect::<Vec<_>>()))
        };
        buckets::cast_time_column(Arc::new(FillExec::try_new(input, schema, filling)?), &written_type).map(Some)
    }
}

impl ExtensionPlanner for FillPlanner {
    asynchronous!(plan_extension);
}
