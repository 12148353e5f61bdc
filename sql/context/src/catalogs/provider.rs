//! Exposes a system relation as a DataFusion table. Rows are generated when the scan runs, not when it is planned.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;

use super::filters::EqualityFilters;
use super::relations::SystemRelation;
use super::scan::SystemScanExec;
use super::{CatalogContext, names};
use crate::asynchronous;
use crate::error::to_datafusion;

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
        let filters = EqualityFilters::from_exprs(filters);
        if reads_sizes {
            let selected = self.context.database_objects().select_tables(self.relation, &filters);
            let oids: Option<BTreeSet<u32>> =
                selected.map(|suids| suids.into_iter().map(names::relation_oid).collect());
            let is_needed = |oid: u32| oids.as_ref().is_none_or(|oids| oids.contains(&oid));
            Arc::make_mut(&mut context).fetched.tables =
                super::sizes::fetch_table_sizes(&self.context, is_needed).await;
        }
        Ok(Arc::new(SystemScanExec::new(self.relation, context, filters, projection)?))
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
        let pushdown = |filter: &&Expr| match EqualityFilters::from_exprs([*filter]).list() {
            [] => TableProviderFilterPushDown::Unsupported,
            _ => TableProviderFilterPushDown::Inexact,
        };
        Ok(filters.iter().map(pushdown).collect())
    }

    asynchronous!(scan);
}
