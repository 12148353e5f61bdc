//! Converts comparisons between the timestamp key and a value into the range of keys that a scan must read.

use std::sync::Arc;

use crate::tree::Tree;
use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column};
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use model::scan::{ColumnFilter, RowsRequest};
use model::{ColumnId, Precision, TimeRange};
use syntax::pgvalue::{nullable_instant_nanos, unit_nanos};

pub(crate) const EMPTY_RANGE: TimeRange = TimeRange { min: 1, max: 0 };

/// Returns the range of stored timestamps `t` for which `t op value` holds. `tick` is the unit of those timestamps in
/// nanoseconds, such as 1,000,000 for milliseconds.
///
/// Returns `None` if `value` is not a timestamp with time zone, or if `op` is not a comparison.
#[must_use]
pub(crate) fn comparison_to_range(op: Operator, value: &ScalarValue, tick: i64) -> Option<TimeRange> {
    if matches!(op, Operator::IsDistinctFrom | Operator::IsNotDistinctFrom) {
        return None;
    }
    if value.is_null() {
        return matches!(value, ScalarValue::Null)
            .then_some(EMPTY_RANGE)
            .or_else(|| nullable_instant_nanos(value).map(|_| EMPTY_RANGE));
    }
    let nanos = nullable_instant_nanos(value)??;
    let tick = i128::from(tick);
    let (floor, whole) = (nanos.div_euclid(tick), nanos.rem_euclid(tick) == 0);
    let ceil = if whole { floor } else { floor + 1 };
    let (min, max) = match op {
        Operator::Eq if whole => (floor, floor),
        Operator::Eq => (1, 0),
        Operator::Gt => (floor + 1, i128::from(i64::MAX)),
        Operator::GtEq => (ceil, i128::from(i64::MAX)),
        Operator::Lt => (i128::from(i64::MIN), ceil - 1),
        Operator::LtEq => (i128::from(i64::MIN), floor),
        _ => return None,
    };
    let clamp = |n: i128| n.clamp(i128::from(i64::MIN), i128::from(i64::MAX)) as i64;
    Some(if min > max { EMPTY_RANGE } else { TimeRange { min: clamp(min), max: clamp(max) } })
}

/// A condition such as `ts > (SELECT max(ts) FROM t) - interval '1 hour'`, whose value is known only at run time.
///
/// Scalar subqueries run before the rest of their plan. The filter above the scan still checks every row.
#[derive(Clone)]
pub(super) struct SubqueryBound {
    column: ColumnId,
    precision: Precision,
    op: Operator,
    value: Arc<dyn PhysicalExpr>,
}

impl SubqueryBound {
    /// Returns the AND terms of `predicate` that compare the timestamp column, at index `key`, with a value computed
    /// from a scalar subquery.
    pub(super) fn find_all(
        predicate: &Arc<dyn PhysicalExpr>,
        key: usize,
        column: ColumnId,
        precision: Precision,
    ) -> Vec<Self> {
        let find = |part: &Arc<dyn PhysicalExpr>| {
            let binary = part.downcast_ref::<BinaryExpr>()?;
            let (op, value) = match [binary.left(), binary.right()].map(|side| is_key(side, key, precision)) {
                [true, _] => (*binary.op(), binary.right()),
                [_, true] => (binary.op().swap()?, binary.left()),
                _ => return None,
            };
            let has_subquery = value.exists(|node| Ok(node.is::<ScalarSubqueryExpr>())).ok()?;
            let varies = value.exists(|node| Ok(node.is::<Column>() || node.is_volatile_node())).ok()?;
            (has_subquery && !varies).then(|| Self { column, precision, op, value: Arc::clone(value) })
        };
        split_conjunction(predicate).into_iter().filter_map(find).collect()
    }

    /// Narrows a request, after the subquery has run.
    pub(super) fn apply(&self, request: &mut RowsRequest) {
        match self.evaluate() {
            Some(range) if self.column == ColumnId::KEY => request.range = request.range.intersect(range),
            range => request.conditions.extend(range.map(|range| ColumnFilter::within(self.column, range))),
        }
    }

    /// Evaluates the bound after its subquery has run, and returns the range of timestamps that can satisfy it. Returns
    /// `None` if the value is NULL or its evaluation fails; the filter above the scan then reports any error.
    fn evaluate(&self) -> Option<TimeRange> {
        let options = RecordBatchOptions::new().with_row_count(Some(1));
        let row = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options).ok()?;
        let values = self.value.evaluate(&row).ok()?.into_array(1).ok()?;
        // NULL sets no bound, because IS DISTINCT FROM NULL holds for every key.
        let value = ScalarValue::try_from_array(&values, 0).ok().filter(|value| !value.is_null())?;
        // Both sides have the same type, so local times compare as if they were in UTC.
        let DataType::Timestamp(unit, _) = value.data_type() else { return None };
        let ticks = i64::try_from(value.cast_to(&DataType::Int64).ok()?).ok()?;
        comparison_to_range(
            self.op,
            &syntax::pgvalue::timestamp_scalar(unit, ticks, "UTC".into()),
            self.precision.nanos_per_tick(),
        )
    }
}

/// Returns whether `expr` is the timestamp column at index `key`, or a lossless cast of it.
fn is_key(expr: &Arc<dyn PhysicalExpr>, key: usize, precision: Precision) -> bool {
    match expr.downcast_ref::<CastExpr>() {
        Some(cast) => {
            matches!(cast.cast_type(), DataType::Timestamp(unit, Some(_))
                if unit_nanos(*unit) <= precision.nanos_per_tick())
                && is_key(cast.expr(), key, precision)
        }
        None => expr.downcast_ref::<Column>().is_some_and(|column| column.index() == key),
    }
}
