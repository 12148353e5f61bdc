//! Exposes a system relation as a DataFusion table. Rows are generated when the scan runs, not when it is planned.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{BinaryExpr, Expr, Operator, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use futures::StreamExt as _;
use futures::stream::BoxStream;

use super::pg::{self, information_schema};
use super::relations::SystemRelation;
use super::rows::RowsBuilder;
use super::{CatalogContext, static_rows, tdengine};
use crate::asynchronous;
use crate::error::to_datafusion;

/// The `column = 'text'` conditions of a query on a system table, as (column, text) pairs. They let the scan skip rows
/// that cannot match.
#[derive(Clone, Debug, Default)]
pub(crate) struct EqualityFilters(Vec<(String, String)>);

impl EqualityFilters {
    /// Returns whether a row whose `column` is `value` can satisfy the conditions.
    pub(super) fn allows(&self, column: &str, value: &str) -> bool {
        self.0.iter().all(|(name, required)| name != column || required == value)
    }

    /// Returns the value that `column` must have, if a condition specifies one.
    pub(super) fn value(&self, column: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == column).map(|(_, value)| value.as_str())
    }

    fn from_exprs(filters: &[Expr]) -> Self {
        Self(filters.iter().filter_map(extract_equality).collect())
    }
}

/// Extracts the column and the text from `column = 'text'` or `'text' = column`.
fn extract_equality(filter: &Expr) -> Option<(String, String)> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = filter else { return None };
    let text = |expr: &Expr| match expr {
        Expr::Literal(
            ScalarValue::Utf8(Some(text)) | ScalarValue::LargeUtf8(Some(text)) | ScalarValue::Utf8View(Some(text)),
            _,
        ) => Some(text.clone()),
        _ => None,
    };
    match (left.as_ref(), right.as_ref()) {
        (Expr::Column(column), other) | (other, Expr::Column(column)) => Some((column.name.clone(), text(other)?)),
        _ => None,
    }
}

/// The DataFusion table provider for one system relation.
pub(super) struct SystemTable {
    relation: &'static SystemRelation,
    context: Arc<CatalogContext>,
}

impl SystemTable {
    pub(super) fn new(relation: &'static SystemRelation, context: Arc<CatalogContext>) -> Self {
        Self { relation, context }
    }

    async fn scan(
        &self,
        _state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        super::visibility::check_access(&self.context.catalog, &self.context.user, self.relation, projection)
            .map_err(to_datafusion)?;
        let mut context = Arc::clone(&self.context);
        let mut read = self
            .relation
            .columns
            .iter()
            .enumerate()
            .filter(|(at, _)| projection.is_none_or(|indexes| indexes.contains(at)));
        if read.clone().any(|(_, column)| column.name == "num_chunks") {
            Arc::make_mut(&mut context).fetched.counts_chunks = true;
        }
        let reads_sizes = read.any(|(_, column)| matches!(column.name, "reltuples" | "relpages" | "n_live_tup"));
        if reads_sizes {
            Arc::make_mut(&mut context).fetched.tables = super::sizes::fetch_table_sizes(&self.context, |_| true).await;
        }
        let source = SystemScan { relation: self.relation, context, filters: EqualityFilters::from_exprs(filters) };
        let schema = Arc::clone(&self.relation.arrow);
        Ok(Arc::new(StreamingTableExec::try_new(schema, vec![Arc::new(source)], projection, None, false, None)?))
    }
}

impl fmt::Debug for SystemTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SystemTable({})", self.relation.name)
    }
}

impl TableProvider for SystemTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.relation.arrow)
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let pushdown = |filter: &&Expr| match extract_equality(filter) {
            Some(_) => TableProviderFilterPushDown::Inexact,
            None => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(pushdown).collect())
    }

    asynchronous!(scan);
}

/// One scan of a system relation.
struct SystemScan {
    relation: &'static SystemRelation,
    context: Arc<CatalogContext>,
    filters: EqualityFilters,
}

impl fmt::Debug for SystemScan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.relation.schema, self.relation.name)
    }
}

impl PartitionStream for SystemScan {
    fn schema(&self) -> &SchemaRef {
        &self.relation.arrow
    }

    fn execute(&self, _task: Arc<TaskContext>) -> SendableRecordBatchStream {
        let batches = stream_batches(self.relation, Arc::clone(&self.context), self.filters.clone());
        let batches = batches.map(|batch| batch.map_err(to_datafusion));
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.relation.arrow), batches))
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
            let mut rows = RowsBuilder::new(relation);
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
