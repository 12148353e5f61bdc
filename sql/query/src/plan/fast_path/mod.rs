//! The fast path that plans the most common queries directly, because DataFusion's planner takes longer than many of
//! them run.
//!
//! These queries read one table, with comparisons that the scan evaluates. They return rows in time order, or
//! aggregates over all rows or per window. [`QueryShape`] recognizes their syntax, and [`BoundQuery`] binds it to the
//! table. The physical plan is then built from the leaf up, as DataFusion's planner and [`super::rules::pushdown`]
//! would build it, without intermediate plans.
//!
//! All other queries go through the full planner. So does any query that appears to be invalid, so that the full
//! planner reports the error.
//!
//! Start reading at [`Planner::plan_fast_path`].

mod bind;
mod conditions;
mod shape;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::catalog::{Session as _, TableProvider};
use datafusion::common::{Result as DataFusionResult, ScalarValue};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::expressions::{CastExpr, Column, Literal};
use datafusion::physical_expr::projection::ProjectionExpr;
use datafusion::physical_expr::{LexOrdering, PhysicalExpr, PhysicalSortExpr, ScalarFunctionExpr};
use datafusion::physical_plan::aggregates::PhysicalGroupBy;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use model::Result;
use model::scan::RowStream;
use model::schema::Table;
use sqlparser::ast;

use super::rules::pushdown::{PartialAggregate, TopK};
use super::runtime::query_state::QueryState;
use super::{Planner, output, with_deadline};
use crate::exec::aggregate::VgroupAggregateExec;
use crate::exec::fused::{FinalAggregate, FusedStep, ShortExec};
use crate::exec::scan::VgroupScanExec;
use crate::tables::table::RelationTable;
use crate::tables::{PlanContext, names, system};
use bind::{BoundAggregate, BoundOutput, BoundQuery, TimeGrouping};
use shape::QueryShape;
use syntax::pgtype::OutputColumn;

type Plan = Arc<dyn ExecutionPlan>;

/// A physical plan from the fast path that is ready to run.
pub struct FastPathPlan {
    plan: Plan,
    tasks: Arc<TaskContext>,
    /// The columns of the result.
    pub columns: Arc<[OutputColumn]>,
}

impl std::fmt::Debug for FastPathPlan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Direct({:?})", self.plan)
    }
}

impl Planner {
    /// Plans a query without parameters on the fast path. Returns `None` if the query needs the full planner.
    ///
    /// # Errors
    ///
    /// Returns errors from table lookups in the vgroups, and 57014 on timeout. These do not mean that the query is
    /// invalid.
    pub async fn plan_fast_path(&self, query: &ast::Query, context: &PlanContext) -> Result<Option<FastPathPlan>> {
        // The fast path can neither read a transaction's uncommitted rows nor restart a query during a vgroup split.
        let plain = !context.tdengine_results
            && context.overlay.is_empty()
            && context.catalog.pending_vgroups().next().is_none();
        let Some(shape) = QueryShape::from_query(query).filter(|_| plain) else { return Ok(None) };
        let making = async {
            let found = names::resolve_table(self.plane.as_ref(), shape.table, context).await?;
            let Some((database, found)) = found else { return Ok(None) };
            let (relation, child) = match &found {
                Table::Relation(relation) => (relation, None),
                Table::Child(child) => (&child.parent, Some(child.name.as_str())),
            };
            let table = context.table_provider(&self.plane, &context.catalog, &database, relation, child);
            let Some(asked) = BoundQuery::bind(&shape, &table, context) else { return Ok(None) };
            let catalogs = system::catalog_context(&self.plane, &context.catalog, context);
            let mut state = self.states.for_planning(context, &catalogs);
            // The only parallelism is that of the vgroups.
            state.use_single_partition();
            let maker = FastPathBuilder { table: &table, state: &state, context };
            let plan = maker.build(&asked).await.map_err(sql_context::error::from_datafusion)?;
            let Some(plan) = plan else { return Ok(None) };
            let columns = output::describe_columns(plan.schema().fields());
            Ok(Some(FastPathPlan { plan, tasks: state.task_ctx(), columns }))
        };
        with_deadline(context.deadline, making).await
    }

    /// Runs a plan from the fast path.
    ///
    /// # Errors
    ///
    /// Fails as [`Planner::execute`] does.
    pub fn run_fast_path(&self, direct: FastPathPlan) -> Result<(SchemaRef, RowStream)> {
        let schema = direct.plan.schema();
        Ok((schema, self.run_plan(direct.plan, direct.tasks)?))
    }
}

/// The name of the column that holds the window start.
const WINDOW_START: &str = "_wstart";

/// Builds the physical plan for a query on the fast path.
struct FastPathBuilder<'a> {
    table: &'a RelationTable,
    state: &'a QueryState,
    context: &'a PlanContext,
}

impl FastPathBuilder<'_> {
    /// Builds the plan. Returns `None` if the vgroups cannot compute the partial aggregation.
    async fn build(&self, asked: &BoundQuery) -> DataFusionResult<Option<Plan>> {
        let projection = asked.projection();
        let limit = asked.fetch().filter(|_| asked.order.is_none() && !asked.is_aggregated());
        let scan = self.table.scan(self.state, Some(&projection), &asked.filters, limit).await?;
        let place = |column: usize| projection.iter().position(|known| *known == column).unwrap_or(0);
        let mut steps = Vec::new();
        let leaf = if asked.is_aggregated() {
            // If a function does not accept its column's type, leave the error to the full planner.
            let Some((leaf, finish)) = self.build_aggregation(asked, &scan, &place).ok().flatten() else {
                return Ok(None);
            };
            steps.push(FusedStep::Aggregate(finish));
            Arc::new(leaf)
        } else {
            match asked.order {
                Some(descending) => self.limit_scan(scan, descending, asked.fetch()),
                None => scan,
            }
        };
        let schema = steps.iter().find_map(FusedStep::schema).map_or_else(|| leaf.schema(), Arc::clone);
        if let Some(descending) = asked.order {
            let by = time_ordering(&schema, descending);
            let sorted = steps.is_empty() && leaf.equivalence_properties().ordering_satisfy(by.clone())?;
            steps.push(FusedStep::Sort { by, fetch: asked.fetch(), sorted });
        }
        if asked.offset > 0 || (asked.limit.is_some() && asked.order.is_none()) {
            steps.push(FusedStep::Limit { skip: asked.offset, fetch: asked.limit });
        }
        steps.extend(build_projection(asked, &schema, &place)?);
        ShortExec::build_plan(leaf, steps).map(Some)
    }

    /// Restricts a scan to the first `fetch` rows in time order, if there is such a limit.
    fn limit_scan(&self, scan: Plan, descending: bool, fetch: Option<usize>) -> Plan {
        let few = fetch.is_some() && self.context.pushdown.limits;
        let first = scan.downcast_ref::<VgroupScanExec>().filter(|_| few);
        first.and_then(|scan| scan.with_time_order(descending, fetch)).map_or(scan, |first| Arc::new(first))
    }

    /// Builds the partial and the final phase of an aggregation. The output has the window start, if there are windows,
    /// followed by the aggregates.
    fn build_aggregation(
        &self,
        asked: &BoundQuery,
        scan: &Plan,
        place: &dyn Fn(usize) -> usize,
    ) -> DataFusionResult<Option<(VgroupAggregateExec, FinalAggregate)>> {
        let input = scan.schema();
        let functions = asked.aggregates.iter().map(|of| self.build_aggregate_call(of, &input, place).map(Arc::new));
        let functions = functions.collect::<DataFusionResult<Arc<[_]>>>()?;
        let (mut groups, mut states, mut results) = (Vec::new(), Vec::new(), Vec::new());
        if let Some(window) = &asked.window {
            let start = self.build_window_start(window, &input)?;
            let field = Arc::new(start.return_field(&input)?.as_ref().clone().with_name(WINDOW_START));
            states.push(Arc::clone(&field));
            results.push(field);
            groups.push((start, WINDOW_START.to_owned()));
        }
        for function in functions.iter() {
            states.extend(function.state_fields()?);
            results.push(function.field());
        }
        let half = PartialAggregate { groups: &groups, functions: &functions, schema: Arc::new(Schema::new(states)) };
        let newest = asked.fetch().filter(|_| asked.order == Some(true)).map(|rows| TopK { column: 0, rows });

        let Some(leaf) = half.push_down(scan, newest, self.context.pushdown).ok() else { return Ok(None) };
        let (groups, whole) = (PhysicalGroupBy::new_single(groups).as_final(), leaf.has_local_groups());
        let finish = FinalAggregate {
            groups,
            functions,
            input_schema: input,
            schema: Arc::new(Schema::new(results)),
            has_local_groups: whole,
        };
        Ok(Some((leaf, finish)))
    }

    /// Builds the expression for the start of a row's window.
    fn build_window_start(&self, window: &TimeGrouping, input: &SchemaRef) -> DataFusionResult<Arc<dyn PhysicalExpr>> {
        let text = |text: &str| Arc::new(Literal::new(ScalarValue::from(text))) as _;
        let time = column(input, 0);
        let (name, args) = match window {
            TimeGrouping::Interval(width) => {
                ("__window_start", vec![time, text(width), text(""), text(""), text(&self.context.timezone.name())])
            }
            TimeGrouping::DateTrunc(unit) => ("date_trunc", vec![text(unit), time]),
        };
        let function = Arc::clone(&self.state.scalar_functions()[name]);
        let call = ScalarFunctionExpr::try_new(function, args, input, Arc::clone(self.state.config().options()))?;
        Ok(Arc::new(call))
    }

    fn build_aggregate_call(
        &self,
        of: &BoundAggregate,
        input: &SchemaRef,
        place: &dyn Fn(usize) -> usize,
    ) -> DataFusionResult<AggregateFunctionExpr> {
        let function = Arc::clone(&self.state.aggregate_functions()[of.function]);
        let mut args = match of.column {
            Some(at) => vec![column(input, place(at))],
            None => vec![Arc::new(Literal::new(ScalarValue::from(1_i64))) as _],
        };
        if of.selects_by_time() {
            args.push(column(input, 0));
        }
        let given = args.iter().map(|arg| arg.return_field(input)).collect::<DataFusionResult<Vec<_>>>()?;
        let wanted = fields_with_udf(&given, function.as_ref())?;
        for (arg, (given, wanted)) in args.iter_mut().zip(given.iter().zip(&wanted)) {
            if given.data_type() != wanted.data_type() {
                *arg = Arc::new(CastExpr::new(Arc::clone(arg), wanted.data_type().clone(), None));
            }
        }
        AggregateExprBuilder::new(function, args).schema(Arc::clone(input)).alias(of.function).build()
    }
}

fn column(schema: &Schema, at: usize) -> Arc<dyn PhysicalExpr> {
    Arc::new(Column::new(schema.field(at).name(), at))
}

/// Returns the ordering by the first column, which is the time.
fn time_ordering(schema: &Schema, descending: bool) -> LexOrdering {
    let options = SortOptions { descending, nulls_first: descending };
    LexOrdering::from([PhysicalSortExpr::new(column(schema, 0), options)])
}

/// Returns the projection that selects and names the result columns, or `None` if the input already matches.
fn build_projection(
    asked: &BoundQuery,
    schema: &Schema,
    place: &dyn Fn(usize) -> usize,
) -> DataFusionResult<Option<FusedStep>> {
    let windows = usize::from(asked.window.is_some());
    let at = |output: &BoundOutput| match output {
        BoundOutput::Column(column) => place(*column),
        BoundOutput::WindowStart => 0,
        BoundOutput::Aggregate(at) => windows + at,
    };
    let in_place =
        |(n, (name, output)): (usize, &(String, BoundOutput))| at(output) == n && schema.field(n).name() == name;
    if asked.list.len() == schema.fields().len() && asked.list.iter().enumerate().all(in_place) {
        return Ok(None);
    }
    let field = |(name, output): &(String, BoundOutput)| schema.field(at(output)).clone().with_name(name);
    let exprs = asked.list.iter().map(|(name, output)| ProjectionExpr::new(column(schema, at(output)), name.clone()));
    let listed = Schema::new(asked.list.iter().map(field).collect::<Vec<_>>());
    Ok(Some(FusedStep::Project { exprs: exprs.collect(), schema: Arc::new(listed) }))
}
