//! The operator that scans a system relation. It generates the rows when it runs, by when the joins above it know
//! which keys they need.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, ScalarValue, Statistics};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExprRef};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties, StatisticsArgs, apply_expression_roots,
};
use futures::StreamExt as _;
use futures::stream::BoxStream;

use super::filters::EqualityFilters;
use super::pg::{self, information_schema};
use super::relations::{SystemRelation, TDENGINE_OID};
use super::rows::RowsBuilder;
use super::{CatalogContext, selection, static_rows, tdengine};
use crate::error::to_datafusion;

/// Returns the values to which the filter of a join limits the column with this position and type, if they are few.
pub type KeyLister = fn(&PhysicalExprRef, usize, &arrow::datatypes::DataType) -> Option<Vec<ScalarValue>>;

/// One scan of a system relation.
#[derive(Clone, Debug)]
pub struct SystemScanExec {
    relation: &'static SystemRelation,
    context: Arc<CatalogContext>,
    filters: EqualityFilters,
    /// The positions of the output columns in the relation.
    columns: Vec<usize>,
    join_filters: Vec<PhysicalExprRef>,
    list_keys: KeyLister,
    properties: Arc<PlanProperties>,
}

impl SystemScanExec {
    pub(super) fn new(
        relation: &'static SystemRelation,
        context: Arc<CatalogContext>,
        filters: EqualityFilters,
        projection: Option<&Vec<usize>>,
    ) -> Result<Self> {
        let columns = projection.cloned().unwrap_or_else(|| (0..relation.columns.len()).collect());
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(Arc::new(relation.arrow.project(&columns)?)),
            Partitioning::UnknownPartitioning(1),
            EmissionType::Incremental,
            Boundedness::Bounded,
        ));
        let list_keys: KeyLister = |_, _, _| None;
        Ok(Self { relation, context, filters, columns, join_filters: Vec::new(), list_keys, properties })
    }

    /// Returns a scan that may leave out the rows which these filters of hash joins reject.
    #[must_use]
    pub fn with_join_filters(&self, join_filters: Vec<PhysicalExprRef>, list_keys: KeyLister) -> Self {
        Self { join_filters, list_keys, ..self.clone() }
    }

    /// Returns the filters of the query together with what the joins know by now.
    fn collect_filters(&self) -> EqualityFilters {
        let mut filters = self.filters.clone();
        for filter in &self.join_filters {
            for (at, field) in self.schema().fields().iter().enumerate() {
                if let Some(keys) = (self.list_keys)(filter, at, field.data_type()) {
                    filters.add(field.name(), &keys);
                }
            }
        }
        filters
    }
}

impl DisplayAs for SystemScanExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SystemScanExec: {}.{}", self.relation.schema, self.relation.name)
    }
}

impl ExecutionPlan for SystemScanExec {
    fn name(&self) -> &'static str {
        "SystemScanExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&PhysicalExprRef) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        apply_expression_roots(&self.join_filters, visit)
    }

    /// The filters of joins are valid for only one execution.
    fn reset_state(self: Arc<Self>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(self.with_join_filters(Vec::new(), self.list_keys)))
    }

    fn statistics_from_inputs(&self, _: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        let mut rows = Precision::Absent;
        // TDengine's tables list child tables, whose number the catalog does not know.
        if self.relation.oid < TDENGINE_OID {
            let tables = self.context.current_database().map_or(0, |database| database.relations.len());
            rows = Precision::Inexact(selection::estimate_rows(self.relation, &self.filters, tables));
        }
        Ok(Arc::new(Statistics::new_unknown(&self.schema()).with_num_rows(rows)))
    }

    fn execute(&self, _partition: usize, _task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let scan = self.clone();
        let columns = self.columns.clone();
        let start = async move { stream_batches(scan.relation, Arc::clone(&scan.context), scan.collect_filters()) };
        let project = move |batch: model::Result<RecordBatch>| -> Result<RecordBatch> {
            Ok(batch.map_err(to_datafusion)?.project(&columns)?)
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), futures::stream::once(start).flatten().map(project))))
    }
}

/// Streams the rows of `relation` in batches.
fn stream_batches(
    relation: &'static SystemRelation,
    context: Arc<CatalogContext>,
    filters: EqualityFilters,
) -> BoxStream<'static, model::Result<RecordBatch>> {
    match relation.name {
        "ins_tables" | "ins_tags" => super::tdengine::children::list_children(relation, context, filters),
        _ => futures::stream::once(async move {
            let mut rows = RowsBuilder::new(relation).with_filters(filters.clone());
            if relation.name == "pg_stat_statements" {
                super::statements::add_totals(&context, &mut rows).await?;
            } else if relation.schema == super::hypertables::SCHEMA {
                super::hypertables::add_rows(&context, relation.name, &filters, &mut rows).await?;
            } else if relation.schema == "pg_catalog" {
                static_rows::add_rows(&context, &mut rows)?;
                pg::add_rows(&context, &mut rows);
            } else if relation.name.starts_with("ins_") || relation.name.starts_with("perf_") {
                tdengine::add_rows(&context, &mut rows).await?;
            } else {
                information_schema::add_rows(&context, &mut rows);
            }
            rows.finish()
        })
        .boxed(),
    }
}
