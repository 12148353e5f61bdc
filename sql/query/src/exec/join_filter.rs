//! Uses the build side of a hash join to restrict the tables and the rows that a scan of the other side reads.
//!
//! A hash join reads its smaller side first and derives a filter for the larger side from it
//! ([`DynamicFilterPhysicalExpr`]). The filter is known before the first row of the larger side is requested. The scan
//! extracts the parts that let a vgroup skip rows: [conditions on columns](super::late_conditions), and the tables
//! whose tags and names satisfy the filter.
//!
//! The join still checks every row, so the extracted restrictions may be weaker than the filter, but never stronger.
//!
//! Start reading at [`narrow_request`].

use std::sync::Arc;

use datafusion::arrow::array::{Array, BooleanArray, RecordBatch, UInt32Array};
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::cast::{as_boolean_array, as_uint32_array};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, Column, DynamicFilterPhysicalExpr, Literal};
use futures::TryStreamExt;
use model::scan::{Output, RowsRequest, ScanRequest, Series, TagsRequest};
use model::{ColumnId, DataPlane, Sid, VgroupId};

use super::late_conditions::{Narrowing, list_branches, list_keys};
use crate::tree::Tree;
use sql_context::error::{from_datafusion, to_datafusion};

/// Returns `filter` if it is a dynamic filter, which a hash join fills in at run time after reading its build side.
pub(super) fn as_dynamic_filter(filter: &Arc<dyn PhysicalExpr>) -> Option<Arc<dyn PhysicalExpr>> {
    filter.is::<DynamicFilterPhysicalExpr>().then(|| Arc::clone(filter))
}

/// Returns the values that the dynamic filter of a join now allows for a column of a system table, if they are few.
pub(crate) fn list_system_keys(
    filter: &Arc<dyn PhysicalExpr>,
    index: usize,
    data_type: &DataType,
) -> Option<Vec<ScalarValue>> {
    list_keys(&filter.downcast_ref::<DynamicFilterPhysicalExpr>()?.current().ok()?, index, data_type.is_integer())
}

/// Narrows a scan request to the tables and rows that can satisfy `predicates`, which may be the dynamic filters of
/// joins. Returns `None` if no row of the vgroup can.
pub(super) async fn narrow_request(
    plane: &dyn DataPlane,
    vgroup: VgroupId,
    mut request: RowsRequest,
    predicates: &[Arc<dyn PhysicalExpr>],
    narrowing: &Narrowing,
) -> Result<Option<RowsRequest>> {
    let outputs = &narrowing.outputs;
    let mut of_tables = Vec::new();
    for predicate in predicates {
        let known = match predicate.downcast_ref::<DynamicFilterPhysicalExpr>() {
            Some(filter) => filter.current()?,
            None => Arc::clone(predicate),
        };
        narrowing.restrict(&mut request, &known);
        of_tables.extend(weaken_to_tag_predicate(&known, outputs)?);
    }
    if request.range.is_empty() {
        return Ok(None);
    }

    // Tables that exist only in an uncommitted transaction have no series ids yet.
    let Some(predicate) = of_tables.into_iter().reduce(and).filter(|_| request.overlay.is_empty()) else {
        return Ok(Some(request));
    };
    if request.series == Series::All
        && let Some(names) = narrowing.list_table_names(&predicate)
    {
        request.series = Series::Named(names.into());
    }
    let filters = narrowing.list_tag_filters(&predicate, &request);
    let (tags, predicate) = rewrite_for_tags(predicate, outputs)?;
    let tables = TagsRequest {
        relation: Arc::clone(&request.relation),
        precision: request.precision,
        tags,
        series: request.series.clone(),
        bare: false,
    };
    // Unlike the join, its filter tells 0 from -0, and its bounds can omit NaN.
    let schema = tables.schema();
    if predicate.exists(|part| Ok(part.data_type(&schema)?.is_floating()))? {
        return Ok(Some(request));
    }

    let is_lookup = !filters.is_empty();
    let tables = if is_lookup { ScanRequest::TagLookup(tables, filters.into()) } else { ScanRequest::Tags(tables) };
    let (sids, table_count) = match select_tables(plane, vgroup, tables, &predicate).await.map_err(from_datafusion) {
        Ok(selected) => selected,
        // The predicate can fail for a table without rows, which the query never sees.
        Err(error) if error.state().code().starts_with("22") => return Ok(Some(request)),
        Err(error) => return Err(to_datafusion(error)),
    };
    if sids.is_empty() {
        return Ok(None);
    }
    if is_lookup || sids.len() < table_count {
        request.series = Series::Sids(sids.into());
    }
    Ok(Some(request))
}

/// Returns the tables of one vgroup whose tags satisfy `predicate`, and the total number of tables examined. The
/// predicate is evaluated on the batches that `request` returns.
pub(crate) async fn select_tables(
    plane: &dyn DataPlane,
    vgroup: VgroupId,
    request: ScanRequest,
    predicate: &Arc<dyn PhysicalExpr>,
) -> Result<(Vec<Sid>, usize)> {
    let mut batches = plane.scan(vgroup, request).await.map_err(to_datafusion)?;
    let (mut sids, mut table_count): (Vec<Sid>, usize) = (Vec::new(), 0);
    while let Some(batch) = batches.try_next().await.map_err(to_datafusion)? {
        table_count += batch.num_rows();
        let verdict = evaluate_predicate(predicate, &batch)?;
        let ids: &UInt32Array = as_uint32_array(batch.column(0))?;
        sids.extend(verdict.values().set_indices().map(|row| Sid(ids.value(row))));
    }
    sids.sort_unstable();
    sids.dedup();
    Ok((sids, table_count))
}

/// Evaluates a predicate for each row, treating NULL as false.
fn evaluate_predicate(predicate: &Arc<dyn PhysicalExpr>, batch: &RecordBatch) -> Result<BooleanArray> {
    let verdict = predicate.evaluate(batch)?.into_array(batch.num_rows())?;
    let verdict: &BooleanArray = as_boolean_array(&verdict)?;
    Ok(match verdict.nulls() {
        Some(nulls) => BooleanArray::new(verdict.values() & nulls.inner(), None),
        None => verdict.clone(),
    })
}

fn and(left: Arc<dyn PhysicalExpr>, right: Arc<dyn PhysicalExpr>) -> Arc<dyn PhysicalExpr> {
    Arc::new(BinaryExpr::new(left, Operator::And, right))
}

fn or(left: Arc<dyn PhysicalExpr>, right: Arc<dyn PhysicalExpr>) -> Arc<dyn PhysicalExpr> {
    Arc::new(BinaryExpr::new(left, Operator::Or, right))
}

/// Weakens a predicate to one that reads only tags and table names. The result is true for every table that has a row
/// which satisfies `expr`. Returns `None` if no table can be excluded.
fn weaken_to_tag_predicate(expr: &Arc<dyn PhysicalExpr>, outputs: &[Output]) -> Result<Option<Arc<dyn PhysicalExpr>>> {
    if let Some(literal) = expr.downcast_ref::<Literal>() {
        let holds = matches!(literal.value(), ScalarValue::Boolean(Some(true)));
        return Ok((!holds).then(|| Arc::clone(expr)));
    }
    if reads_only_tags(expr, outputs)? {
        return Ok(Some(Arc::clone(expr)));
    }
    if let Some(binary) = expr.downcast_ref::<BinaryExpr>().filter(|binary| *binary.op() == Operator::And) {
        let left = weaken_to_tag_predicate(binary.left(), outputs)?;
        let right = weaken_to_tag_predicate(binary.right(), outputs)?;
        return Ok(left.into_iter().chain(right).reduce(and));
    }

    let mut any = None;
    for branch in list_branches(expr).unwrap_or_default() {
        let Some(branch) = weaken_to_tag_predicate(branch, outputs)? else { return Ok(None) };
        any = any.into_iter().chain([branch]).reduce(or);
    }
    Ok(any)
}

/// Returns whether a predicate reads only tags and table names.
fn reads_only_tags(expr: &Arc<dyn PhysicalExpr>, outputs: &[Output]) -> Result<bool> {
    let mut some = false;
    let mut others = false;
    expr.apply(|node| {
        if let Some(column) = node.downcast_ref::<Column>() {
            some = true;
            others |= !matches!(outputs.get(column.index()), Some(Output::Tag(_) | Output::TableName));
        }
        Ok(if others { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(some && !others)
}

/// Rewrites a predicate so that it can be evaluated on the batches of a [`TagsRequest`]. Also returns the tags to
/// request.
fn rewrite_for_tags(expr: Arc<dyn PhysicalExpr>, outputs: &[Output]) -> Result<(Vec<ColumnId>, Arc<dyn PhysicalExpr>)> {
    /// The index of the table name column in the response to a [`TagsRequest`].
    const NAME: usize = 1;
    /// The index of the first tag column in the response to a [`TagsRequest`].
    const TAGS: usize = 4;
    let mut tags: Vec<ColumnId> = Vec::new();
    let expr = expr.transform_up(|node| {
        let Some(column) = node.downcast_ref::<Column>() else { return Ok(Transformed::no(node)) };
        let at = match outputs.get(column.index()) {
            Some(Output::Tag(id)) => {
                let known = tags.iter().position(|known| known == id);
                TAGS + known.unwrap_or_else(|| {
                    tags.push(*id);
                    tags.len() - 1
                })
            }
            _ => NAME,
        };
        Ok(Transformed::yes(Arc::new(Column::new(column.name(), at)) as _))
    });
    let expr = expr.data()?;
    Ok((tags, expr))
}

/// Drops the rows of a scan that have no partner in a join, before they reach the aggregations and joins in between.
pub(super) struct RowFilter {
    predicate: Arc<dyn PhysicalExpr>,
    /// The number of batches to let through untested, because the last test dropped too few rows.
    paused_batches: usize,
}

impl RowFilter {
    const PAUSE_BATCHES: usize = 32;

    pub(super) fn new(predicate: &Arc<dyn PhysicalExpr>) -> Self {
        Self { predicate: Arc::clone(predicate), paused_batches: 0 }
    }

    /// Returns whether the join's bounds hold for its keys. They do not for arrays, or for floats with a NaN.
    fn has_simple_keys(&self, batch: &RecordBatch) -> bool {
        let is_simple = |data_type: DataType| {
            data_type.is_integer()
                || data_type.is_string()
                || matches!(data_type, DataType::Boolean | DataType::Date32 | DataType::Timestamp(..))
        };
        self.predicate.children().iter().all(|key| key.data_type(batch.schema_ref()).is_ok_and(is_simple))
    }

    pub(super) fn apply(&mut self, batch: RecordBatch) -> Result<RecordBatch> {
        if self.paused_batches > 0 {
            self.paused_batches -= 1;
            return Ok(batch);
        }
        // A computed key can fail for a row that a later condition would have removed.
        match evaluate_predicate(&self.predicate, &batch) {
            Ok(mask) if mask.true_count() * 3 <= batch.num_rows() && self.has_simple_keys(&batch) => {
                Ok(filter_record_batch(&batch, &mask)?)
            }
            _ => {
                self.paused_batches = Self::PAUSE_BATCHES;
                Ok(batch)
            }
        }
    }
}
