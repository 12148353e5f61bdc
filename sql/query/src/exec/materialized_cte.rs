//! Materializes a CTE that calls volatile functions, so that all its readers see the same rows.
//!
//! Start reading at [`materialize_ctes`].

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::Session;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::datasource::{TableProvider, TableType, provider_as_source};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, SubqueryAlias};
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties, SendableRecordBatchStream,
    execute_stream,
};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use model::scan::cell_bytes;
use syntax::function_class::FunctionClass;
use tokio::sync::OnceCell;

use crate::exec::boilerplate::plan_methods;
use crate::tree::{PlanTree, Tree};
use sql_context::asynchronous;

/// Wraps a plan in a table that executes it once and returns the same rows to every scan.
fn materialize_plan(plan: LogicalPlan, name: &str) -> Result<LogicalPlan> {
    let rows = MaterializedCte { plan, physical: OnceCell::new(), batches: Arc::default() };
    LogicalPlanBuilder::scan(name, provider_as_source(Arc::new(rows)), None)?.build()
}

/// The marker in the name of a CTE that must be evaluated only once.
pub(crate) const MATERIALIZE_MARKER: &str = "\u{1}once";

/// Makes each CTE with [`MATERIALIZE_MARKER`] in its name run only once, so that all its readers share the rows. A CTE
/// that refers to an outer query is skipped: `runs_alone` must return false for it.
///
/// Subqueries with side effects are materialized too, so that the optimizer cannot remove their unread columns.
pub(crate) fn materialize_ctes(plan: LogicalPlan, runs_alone: fn(&LogicalPlan) -> Result<bool>) -> Result<LogicalPlan> {
    // Searching a plan is much cheaper than rewriting it.
    if !plan.any_node(|node| as_marked_cte(node).is_some()) {
        return Ok(plan);
    }
    let mut known: HashMap<String, LogicalPlan> = HashMap::new();
    let shared = plan.rewrite_nodes_down(|node| {
        let cte = match as_marked_cte(&node) {
            Some(cte) if runs_alone(&node)? => cte,
            _ => return Ok(Transformed::no(node)),
        };
        let name = cte.alias.table();
        let rows = match known.get(name).filter(|_| name.contains(MATERIALIZE_MARKER)) {
            Some(rows) => rows.clone(),
            None => {
                let rows = materialize_plan(materialize_ctes(cte.input.as_ref().clone(), runs_alone)?, name)?;
                known.insert(name.to_owned(), rows.clone());
                rows
            }
        };
        Ok(Transformed::new(rows, true, TreeNodeRecursion::Jump))
    })?;
    Ok(shared.data)
}

fn as_marked_cte(node: &LogicalPlan) -> Option<&SubqueryAlias> {
    match node {
        LogicalPlan::SubqueryAlias(cte)
            if cte.alias.table().contains(MATERIALIZE_MARKER) || has_side_effects(&cte.input) =>
        {
            Some(cte)
        }
        _ => None,
    }
}

/// Returns whether the select list of a subquery has a call that must happen even if nothing reads its result.
fn has_side_effects(plan: &LogicalPlan) -> bool {
    let is_such_call = |expr: &Expr| match expr {
        Expr::ScalarFunction(call) => Ok(FunctionClass::of_name(call.name()).is_called_for_effect()),
        _ => Ok(false),
    };
    match plan {
        LogicalPlan::Projection(list) if list.expr.iter().any(|expr| expr.exists(is_such_call).unwrap_or(false)) => {
            true
        }
        LogicalPlan::SubqueryAlias(_) => false,
        _ => plan.inputs().into_iter().any(has_side_effects),
    }
}

/// Rows that are computed once, on first use, together with their memory reservation.
pub(super) type SharedBatches = Arc<OnceCell<(Vec<RecordBatch>, MemoryReservation)>>;

/// The table provider for a materialized CTE.
#[derive(Debug)]
struct MaterializedCte {
    plan: LogicalPlan,
    physical: OnceCell<Arc<dyn ExecutionPlan>>,
    batches: SharedBatches,
}

impl MaterializedCte {
    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let input = self.physical.get_or_try_init(|| state.create_physical_plan(&self.plan)).await?;
        let (columns, properties) = describe_shared_rows(&input.schema(), projection)?;
        Ok(Arc::new(OnceExec { input: Arc::clone(input), batches: Arc::clone(&self.batches), columns, properties }))
    }
}

impl TableProvider for MaterializedCte {
    fn schema(&self) -> SchemaRef {
        Arc::clone(self.plan.schema().inner())
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    asynchronous!(scan);
}

/// A scan of a materialized CTE. The first scan that executes computes the rows.
#[derive(Debug)]
struct OnceExec {
    input: Arc<dyn ExecutionPlan>,
    batches: SharedBatches,
    columns: Vec<usize>,
    properties: Arc<PlanProperties>,
}

impl DisplayAs for OnceExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OnceExec")
    }
}

impl ExecutionPlan for OnceExec {
    // It is a leaf because its input also belongs to other readers.
    plan_methods!(name = "OnceExec", properties, leaf, no_expressions);

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = Arc::clone(&self.input);
        let batches = Arc::clone(&self.batches);
        Ok(read_shared_rows(input, batches, self.columns.clone(), self.schema(), context))
    }
}

/// Returns the columns and the properties of a scan of rows in memory.
pub(super) fn describe_shared_rows(
    schema: &SchemaRef,
    projection: Option<&Vec<usize>>,
) -> Result<(Vec<usize>, Arc<PlanProperties>)> {
    let columns: Vec<usize> = projection.cloned().unwrap_or_else(|| (0..schema.fields().len()).collect());
    let properties = PlanProperties::new(
        EquivalenceProperties::new(Arc::new(schema.project(&columns)?)),
        Partitioning::UnknownPartitioning(1),
        EmissionType::Final,
        Boundedness::Bounded,
    );
    Ok((columns, Arc::new(properties)))
}

/// Returns some columns of `batches`, which the first reader fills from `input`.
pub(super) fn read_shared_rows(
    input: Arc<dyn ExecutionPlan>,
    batches: SharedBatches,
    columns: Vec<usize>,
    schema: SchemaRef,
    context: Arc<TaskContext>,
) -> SendableRecordBatchStream {
    let rows = async move {
        let (batches, _) = batches.get_or_try_init(|| execute_and_collect(input, context)).await?;
        let chosen: Vec<_> = batches.iter().map(|batch| Ok(batch.project(&columns)?)).collect();
        Ok::<_, datafusion::error::DataFusionError>(futures::stream::iter(chosen))
    };
    Box::pin(RecordBatchStreamAdapter::new(schema, futures::stream::once(rows).try_flatten()))
}

pub(super) async fn execute_and_collect(
    input: Arc<dyn ExecutionPlan>,
    context: Arc<TaskContext>,
) -> Result<(Vec<RecordBatch>, MemoryReservation)> {
    let reserved = MemoryConsumer::new("a WITH query").register(context.memory_pool());
    collect_reserved(execute_stream(input, context)?.boxed(), reserved).await
}

/// Collects batches, and reserves memory for them.
pub(super) async fn collect_reserved(
    mut rows: BoxStream<'static, Result<RecordBatch>>,
    reserved: MemoryReservation,
) -> Result<(Vec<RecordBatch>, MemoryReservation)> {
    let mut batches = Vec::new();
    while let Some(batch) = rows.next().await {
        let batch = batch?;
        reserved.try_grow(cell_bytes(&batch))?;
        batches.push(batch);
    }
    Ok((batches, reserved))
}
