//! Uses the build side of a hash join to restrict the tables and the time range that a scan of the other side reads.
//!
//! A hash join reads its smaller side first and derives a filter for the larger side from it
//! ([`DynamicFilterPhysicalExpr`]). The filter is known before the first row of the larger side is requested. The scan
//! extracts the parts that let a vgroup skip rows: a key range, bounds on integer columns, and the tables whose tags
//! and names satisfy the filter.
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
use datafusion::physical_expr::expressions::{BinaryExpr, CaseExpr, Column, DynamicFilterPhysicalExpr, Literal};
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use futures::TryStreamExt;
use model::scan::{ColumnFilter, Output, RowsRequest, ScanRequest, Series, TagsRequest};
use model::{ColumnId, DataPlane, Sid, TimeRange, Value, VgroupId};

use crate::tree::Tree;
use sql_context::error::to_datafusion;

/// Returns `filter` if it is a dynamic filter, which a hash join fills in at run time after reading its build side.
pub(super) fn as_dynamic_filter(filter: &Arc<dyn PhysicalExpr>) -> Option<Arc<dyn PhysicalExpr>> {
    filter.is::<DynamicFilterPhysicalExpr>().then(|| Arc::clone(filter))
}

/// Narrows a scan request to the tables and time range that can match in a hash join. Returns `None` if no row of the
/// vgroup can match.
///
/// `awaited` holds the filters that the joins derived from their build sides. `outputs` maps the column indexes in
/// those filters to stored columns and tags.
pub(super) async fn narrow_request(
    plane: &dyn DataPlane,
    vgroup: VgroupId,
    request: RowsRequest,
    awaited: &[Arc<dyn PhysicalExpr>],
    outputs: &[Output],
) -> Result<Option<RowsRequest>> {
    let mut request = request;
    let mut of_tables = Vec::new();
    for filter in awaited {
        let Some(filter) = filter.downcast_ref::<DynamicFilterPhysicalExpr>() else { continue };
        let known = filter.current()?;
        request.range = request.range.intersect(extract_time_range(&known, outputs));
        if !request.relation.is_time_series() {
            request.filters.extend(extract_bounds(&known, outputs));
        }
        of_tables.extend(weaken_to_tag_predicate(&known, outputs)?);
    }
    if request.range.is_empty() {
        return Ok(None);
    }
    // Tables that exist only in an uncommitted transaction have no series ids yet.
    let Some(predicate) = of_tables.into_iter().reduce(and).filter(|_| request.overlay.is_empty()) else {
        return Ok(Some(request));
    };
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
    let (sids, all) = select_tables(plane, vgroup, ScanRequest::Tags(tables), &predicate).await?;
    if sids.is_empty() {
        return Ok(None);
    }
    if sids.len() < all {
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
    let (mut sids, mut all): (Vec<Sid>, usize) = (Vec::new(), 0);
    while let Some(batch) = batches.try_next().await.map_err(to_datafusion)? {
        all += batch.num_rows();
        let verdict = evaluate_predicate(predicate, &batch)?;
        let ids: &UInt32Array = as_uint32_array(batch.column(0))?;
        sids.extend(verdict.values().set_indices().map(|row| Sid(ids.value(row))));
    }
    sids.sort_unstable();
    sids.dedup();
    Ok((sids, all))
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
    if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
        let sides = || {
            Ok::<_, _>((
                weaken_to_tag_predicate(binary.left(), outputs)?,
                weaken_to_tag_predicate(binary.right(), outputs)?,
            ))
        };
        return match binary.op() {
            Operator::And => sides().map(|(left, right)| left.into_iter().chain(right).reduce(and)),
            Operator::Or => sides().map(|(left, right)| Some(or(left?, right?))),
            _ => Ok(None),
        };
    }
    // A CASE evaluates to one of its branches, so their disjunction covers it.
    let Some(case) = expr.downcast_ref::<CaseExpr>() else { return Ok(None) };
    let mut any: Option<Arc<dyn PhysicalExpr>> = None;
    for result in case_results(case) {
        let Some(result) = weaken_to_tag_predicate(result, outputs)? else { return Ok(None) };
        any = any.into_iter().chain([result]).reduce(or);
    }
    // Without ELSE the CASE may also be NULL, which counts as false.
    Ok(any)
}

fn case_results(case: &CaseExpr) -> impl Iterator<Item = &Arc<dyn PhysicalExpr>> {
    case.when_then_expr().iter().map(|(_, result)| result).chain(case.else_expr())
}

/// Returns whether a predicate reads only tags and table names.
fn reads_only_tags(expr: &Arc<dyn PhysicalExpr>, outputs: &[Output]) -> Result<bool> {
    let (mut some, mut others) = (false, false);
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

/// Returns a time range that contains the timestamps of all rows that satisfy the predicate `expr`.
fn extract_time_range(expr: &Arc<dyn PhysicalExpr>, outputs: &[Output]) -> TimeRange {
    let hull = |one: TimeRange, other: TimeRange| match (one.is_empty(), other.is_empty()) {
        (true, _) => other,
        (_, true) => one,
        _ => TimeRange { min: one.min.min(other.min), max: one.max.max(other.max) },
    };
    if let Some(literal) = expr.downcast_ref::<Literal>() {
        return if *literal.value() == ScalarValue::Boolean(Some(false)) { TimeRange::NONE } else { TimeRange::ALL };
    }
    if let Some(case) = expr.downcast_ref::<CaseExpr>() {
        return case_results(case).map(|result| extract_time_range(result, outputs)).fold(TimeRange::NONE, hull);
    }
    let Some(binary) = expr.downcast_ref::<BinaryExpr>() else { return TimeRange::ALL };
    let sides = || (extract_time_range(binary.left(), outputs), extract_time_range(binary.right(), outputs));
    match binary.op() {
        Operator::And => sides().0.intersect(sides().1),
        Operator::Or => hull(sides().0, sides().1),
        op => comparison_range(binary, *op, outputs).unwrap_or(TimeRange::ALL),
    }
}

/// Returns the time range for a comparison such as `key >= literal`. Both sides have the same type, so the literal has
/// the key's precision.
fn comparison_range(binary: &BinaryExpr, op: Operator, outputs: &[Output]) -> Option<TimeRange> {
    let column: &Column = binary.left().downcast_ref()?;
    if outputs.get(column.index()) != Some(&Output::Column(ColumnId::KEY)) {
        return None;
    }
    let literal: &Literal = binary.right().downcast_ref()?;
    let tick = match literal.value() {
        ScalarValue::TimestampMillisecond(Some(tick), _)
        | ScalarValue::TimestampMicrosecond(Some(tick), _)
        | ScalarValue::TimestampNanosecond(Some(tick), _) => *tick,
        _ => return None,
    };
    Some(match op {
        Operator::Eq => TimeRange { min: tick, max: tick },
        Operator::GtEq => TimeRange { min: tick, max: i64::MAX },
        Operator::LtEq => TimeRange { min: i64::MIN, max: tick },
        _ => return None,
    })
}

/// Returns the bounds that a predicate puts on integer columns other than the key.
fn extract_bounds(predicate: &Arc<dyn PhysicalExpr>, outputs: &[Output]) -> Vec<ColumnFilter> {
    let to_bounds = |part: &Arc<dyn PhysicalExpr>| {
        let binary: &BinaryExpr = part.downcast_ref()?;
        let Output::Column(column) = *outputs.get(binary.left().downcast_ref::<Column>()?.index())? else {
            return None;
        };
        let value = Some(Value::Int(match binary.right().downcast_ref::<Literal>()?.value() {
            ScalarValue::Int32(Some(value)) => (*value).into(),
            ScalarValue::Int64(Some(value)) if column != ColumnId::KEY => *value,
            _ => return None,
        }));
        match binary.op() {
            Operator::GtEq => Some(ColumnFilter::between(column, value, None)),
            Operator::LtEq => Some(ColumnFilter::between(column, None, value)),
            _ => None,
        }
    };
    split_conjunction(predicate).into_iter().filter_map(to_bounds).collect()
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
        let is_simple = |of: DataType| {
            of.is_integer()
                || of.is_string()
                || matches!(of, DataType::Boolean | DataType::Date32 | DataType::Timestamp(..))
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
