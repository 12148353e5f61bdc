//! Lets a step of a recursive query read the rows of the step before more than once. DataFusion allows one reader, but
//! decorrelation copies the outer query of a subquery.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::Session;
use datafusion::catalog::cte_worktable::CteWorkTable;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{DataFusionError, Result};
use datafusion::datasource::{TableProvider, TableType, provider_as_source, source_as_provider};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::work_table::WorkTableExec;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use sql_context::asynchronous;

use super::boilerplate::{describe_one_partition, plan_methods};
use super::shared_rows::{SharedBatches, collect_reserved};
use crate::tree::PlanTree;

/// Returns whether a scan reads the rows of the last step of a recursive query.
pub(crate) fn is_work_table(scan: &TableScan) -> bool {
    source_as_provider(&scan.source)
        .is_ok_and(|provider| provider.is::<CteWorkTable>() || provider.is::<SharedWorkTable>())
}

/// Returns whether a plan reads the work table of a recursive query around it.
pub(crate) fn reads_outer_work_table(plan: &LogicalPlan) -> bool {
    let defines =
        |name: &str| plan.any_node(|node| matches!(node, LogicalPlan::RecursiveQuery(query) if query.name == name));
    plan.any_node(
        |node| matches!(node, LogicalPlan::TableScan(scan) if is_work_table(scan) && !defines(scan.table_name.table())),
    )
}

/// Makes the readers of each work table share its rows, if there are several.
pub(crate) fn share_work_tables(plan: LogicalPlan) -> Result<LogicalPlan> {
    if !plan.any_node(|node| matches!(node, LogicalPlan::RecursiveQuery(_))) {
        return Ok(plan);
    }
    plan.rewrite_nodes_up(|node| {
        let LogicalPlan::RecursiveQuery(query) = &node else { return Ok(Transformed::no(node)) };
        let name = query.name.clone();
        let is_reader = |scan: &TableScan| scan.table_name.table() == name && is_work_table(scan);
        let mut schemas = Vec::new();
        query.recursive_term.visit_nodes(|part| {
            if let LogicalPlan::TableScan(scan) = part
                && is_reader(scan)
            {
                schemas.push(scan.source.schema());
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        let [schema, _, ..] = schemas.as_slice() else { return Ok(Transformed::no(node)) };

        let source = Arc::new(WorkTableExec::new(name.clone(), Arc::clone(schema), None)?);
        let step = Arc::new(Mutex::new(Step { source, batches: SharedBatches::default() }));
        let table = provider_as_source(Arc::new(SharedWorkTable { schema: Arc::clone(schema), step }));
        node.rewrite_nodes_up(|part| match part {
            LogicalPlan::TableScan(scan) if is_reader(&scan) => {
                Ok(Transformed::yes(LogicalPlan::TableScan(TableScan { source: Arc::clone(&table), ..scan })))
            }
            other => Ok(Transformed::no(other)),
        })
    })
    .data()
}

/// DataFusion's work table, and the rows that the first reader of the present step has taken from it.
#[derive(Debug)]
struct Step {
    source: Arc<dyn ExecutionPlan>,
    batches: SharedBatches,
}

#[derive(Debug)]
struct SharedWorkTable {
    schema: SchemaRef,
    step: Arc<Mutex<Step>>,
}

impl SharedWorkTable {
    async fn scan(
        &self,
        _: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let columns = projection.cloned().unwrap_or_else(|| (0..self.schema.fields().len()).collect());
        let properties = describe_one_partition(Arc::new(self.schema.project(&columns)?));
        Ok(Arc::new(SharedWorkTableExec { step: Arc::clone(&self.step), columns, properties }))
    }
}

impl TableProvider for SharedWorkTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    asynchronous!(scan);
}

#[derive(Debug)]
struct SharedWorkTableExec {
    step: Arc<Mutex<Step>>,
    columns: Vec<usize>,
    properties: Arc<PlanProperties>,
}

impl DisplayAs for SharedWorkTableExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for SharedWorkTableExec {
    plan_methods!(name = "SharedWorkTableExec", properties, leaf, no_expressions);

    /// Takes the table that the recursive query offers. Returns `None`, so that it is not counted as a reader.
    fn with_new_state(&self, state: Arc<dyn Any + Send + Sync>) -> Option<Arc<dyn ExecutionPlan>> {
        let mut step = self.step.lock();
        step.source = step.source.with_new_state(state)?;
        None
    }

    /// The recursive query resets all operators before each step.
    fn reset_state(self: Arc<Self>) -> Result<Arc<dyn ExecutionPlan>> {
        self.step.lock().batches = SharedBatches::default();
        Ok(self)
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let step = self.step.lock();
        let source = Arc::clone(&step.source);
        let batches = Arc::clone(&step.batches);
        let columns = self.columns.clone();
        let rows = async move {
            let reserved = MemoryConsumer::new("a WITH query").register(context.memory_pool());
            let take_rows = async || collect_reserved(source.execute(0, context)?.boxed(), reserved).await;
            let (batches, _) = batches.get_or_try_init(take_rows).await?;
            let chosen: Vec<_> = batches.iter().map(|batch| Ok(batch.project(&columns)?)).collect();
            Ok::<_, DataFusionError>(futures::stream::iter(chosen))
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), futures::stream::once(rows).try_flatten())))
    }
}
