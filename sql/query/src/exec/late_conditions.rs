//! Narrows the request of a scan by predicates whose values are known only at run time: the keys of a join, the result
//! of a subquery, or the columns of one outer row.
//!
//! The operators above the scan still check every row. So the request may stay wider than the predicate, but must
//! never become narrower. Start reading at [`Narrowing::restrict`].

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{Array, RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{DataType as Arrow, Schema};
use datafusion::common::ScalarValue;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CaseExpr, CastExpr, Column, InListExpr, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExprRef, ScalarFunctionExpr};
use model::scan::{ColumnFilter, Output, RowsRequest, TagFilter};
use model::{ColumnId, DataType, Precision, TimeRange, Value};
use sql_context::settings::Pushdown;
use syntax::pgvalue::{timestamp_scalar, unit_nanos};

use super::key_sets::{KEYS_MAX, TAG_VALUES_MAX, find_list_limit, mark_indexed, to_column_value};
use super::time_bounds::comparison_to_range;
use crate::tree::Tree;

/// The limits on the requests of one scan.
#[derive(Clone)]
pub(super) struct Narrowing {
    /// The meaning of each column that the predicates read.
    pub(super) outputs: Vec<Output>,
    /// Whether the request ranks or aggregates rows, and so would ignore inexact filters.
    pub(super) needs_exact_filters: bool,
    pushdown: Pushdown,
}

impl Narrowing {
    pub(super) fn new(context: Option<&TaskContext>, outputs: Vec<Output>) -> Self {
        let pushdown = context.and_then(|context| context.session_config().options().extensions.get().copied());
        Self { outputs, needs_exact_filters: false, pushdown: pushdown.unwrap_or_default() }
    }

    /// Adds what `predicate` says about the stored columns to a request. An empty range then means that no row matches.
    pub(super) fn restrict(&self, request: &mut RowsRequest, predicate: &PhysicalExprRef) {
        let relation = Arc::clone(&request.relation);
        let known_conditions = request.conditions.len();
        for index in list_columns(predicate) {
            let Some(Output::Column(id)) = self.outputs.get(index) else { continue };
            let column = relation.column_by_id(*id);
            let data_type = column.map_or(DataType::BigInt, |column| column.data_type);
            let operand = Operand { index, data_type, precision: data_type.precision(request.precision) };

            let range = operand.find_range(predicate);
            if *id == ColumnId::KEY || range.is_empty() {
                request.range = request.range.intersect(range);
            } else if let Some(values) =
                column.and_then(|column| self.list_values(predicate, &operand, column, request.precision))
            {
                request.conditions.push(ColumnFilter::one_of(*id, values));
            } else if range != TimeRange::ALL {
                self.add_range(request, ColumnFilter::within(*id, range), data_type);
            }
        }

        if request.conditions.len() > known_conditions && self.pushdown.keys && !relation.is_time_series() {
            mark_indexed(&relation, &mut request.conditions);
        }
    }

    fn add_range(&self, request: &mut RowsRequest, bounds: ColumnFilter, data_type: DataType) {
        // The bounds of integers often pass nearly all rows. An inexact filter is then not applied.
        let is_exact = self.pushdown.conditions && (data_type.is_timestamp() || self.needs_exact_filters);
        if is_exact {
            request.conditions.push(bounds);
        } else if !self.needs_exact_filters {
            request.filters.push(bounds);
        }
    }

    /// Returns the values that a column can have, if a condition can list them.
    fn list_values(
        &self,
        predicate: &PhysicalExprRef,
        operand: &Operand,
        column: &model::schema::Column,
        precision: Precision,
    ) -> Option<Vec<Value>> {
        // Unlike a join, its filter tells 0 from -0.
        if column.data_type.is_float() || !self.pushdown.conditions {
            return None;
        }
        let mut values = convert_values(&operand.find_values(predicate)?, column, precision)?;
        values = model::scan::ValueSet::from(values).to_vec();
        (1..=find_list_limit(column.data_type)).contains(&values.len()).then_some(values)
    }

    /// Returns the names of the tables that can match, if the predicate lists them.
    pub(super) fn list_table_names(&self, predicate: &PhysicalExprRef) -> Option<Vec<String>> {
        let index = self.outputs.iter().position(|output| *output == Output::TableName)?;
        let operand = Operand { index, data_type: DataType::Text, precision: Precision::default() };
        let values = operand.find_values(predicate)?;
        values.iter().map(|value| Some(value.try_as_str()??.to_owned())).collect()
    }

    /// Returns a filter for each tag that the predicate limits to a short list of values.
    pub(super) fn list_tag_filters(&self, predicate: &PhysicalExprRef, request: &RowsRequest) -> Vec<TagFilter> {
        let to_filter = |index: usize| {
            let Output::Tag(id) = *self.outputs.get(index)? else { return None };
            let tag = request.relation.tags.iter().find(|tag| tag.id == id && !tag.data_type.is_float())?;
            let operand = Operand { index, data_type: tag.data_type, precision: request.precision };
            let values = convert_values(&operand.find_values(predicate)?, tag, request.precision)?;
            (values.len() <= TAG_VALUES_MAX).then_some(TagFilter { tag: id, values })
        };
        list_columns(predicate).into_iter().filter(|_| self.pushdown.keys).filter_map(to_filter).collect()
    }
}

/// Returns the values to which a predicate limits a column of integers or texts, if they are few.
pub(super) fn list_keys(predicate: &PhysicalExprRef, index: usize, is_integer: bool) -> Option<Vec<ScalarValue>> {
    let data_type = if is_integer { DataType::BigInt } else { DataType::Text };
    Operand { index, data_type, precision: Precision::default() }.find_values(predicate)
}

fn list_columns(predicate: &PhysicalExprRef) -> BTreeSet<usize> {
    collect_columns(predicate).iter().map(Column::index).collect()
}

/// Converts values to the type of a column. Returns `None` if one of them does not fit, or equal ones can differ.
fn convert_values(values: &[ScalarValue], column: &model::schema::Column, precision: Precision) -> Option<Vec<Value>> {
    let is_exact = model::aggregate::supports_grouping(column.data_type) || column.data_type.is_timestamp();
    is_exact.then(|| values.iter().map(|value| to_column_value(value, column, precision)).collect())?
}

/// One column of a scan's output.
struct Operand {
    index: usize,
    data_type: DataType,
    precision: Precision,
}

impl Operand {
    /// Returns whether `expr` is this column, or a conversion that keeps its value.
    fn is_read_by(&self, expr: &PhysicalExprRef) -> bool {
        if let Some(cast) = expr.downcast_ref::<CastExpr>() {
            let keeps_value = match (self.data_type.arrow(self.precision), cast.cast_type()) {
                (Arrow::Timestamp(_, zone), Arrow::Timestamp(unit, new_zone)) => {
                    zone.is_some() == new_zone.is_some() && unit_nanos(*unit) <= self.precision.nanos_per_tick()
                }
                (_, new_type) => self.data_type.is_integer() && new_type.is_integer(),
            };
            return keeps_value && self.is_read_by(cast.expr());
        }
        if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
            let widens = call.name() == "int8" && self.data_type.is_integer();
            return widens && matches!(call.args(), [argument] if self.is_read_by(argument));
        }
        expr.downcast_ref::<Column>().is_some_and(|column| column.index() == self.index)
    }

    /// Splits a comparison of this column with a constant. The operator is that for the column on the left.
    fn split_comparison(&self, comparison: &BinaryExpr) -> Option<(Operator, ScalarValue)> {
        use Operator::{Eq, Gt, GtEq, Lt, LtEq};
        let op = Some(*comparison.op()).filter(|op| matches!(op, Eq | Gt | GtEq | Lt | LtEq))?;
        if self.is_read_by(comparison.left()) {
            Some((op, evaluate_constant(comparison.right())?))
        } else if self.is_read_by(comparison.right()) {
            Some((op.swap()?, evaluate_constant(comparison.left())?))
        } else {
            None
        }
    }

    /// Returns a range of integers, days or ticks that contains the column's value wherever `predicate` holds.
    fn find_range(&self, predicate: &PhysicalExprRef) -> TimeRange {
        if let Some(branches) = list_branches(predicate) {
            let ranges = branches.into_iter().map(|branch| self.find_range(branch));
            return ranges.filter(|range| !range.is_empty()).fold(TimeRange::NONE, TimeRange::hull);
        }
        let Some(binary) = predicate.downcast_ref::<BinaryExpr>() else { return TimeRange::ALL };
        if *binary.op() == Operator::And {
            return self.find_range(binary.left()).intersect(self.find_range(binary.right()));
        }
        self.split_comparison(binary).and_then(|(op, value)| self.to_range(op, &value)).unwrap_or(TimeRange::ALL)
    }

    fn to_range(&self, op: Operator, value: &ScalarValue) -> Option<TimeRange> {
        let read_integer = || i64::try_from(value.cast_to(&Arrow::Int64).ok()?).ok();
        let (unit, tick) = match value.data_type() {
            _ if value.is_null() => return Some(TimeRange::NONE),
            Arrow::Timestamp(unit, _) => (unit, self.precision.nanos_per_tick()),
            Arrow::Date32 => (Precision::Nano.unit(), 1),
            _ if self.data_type.arrow(self.precision).is_signed_integer() => (Precision::Nano.unit(), 1),
            _ => return None,
        };
        // Both sides have the same type. So local times compare as if they were in UTC, and integers as nanoseconds.
        comparison_to_range(op, &timestamp_scalar(unit, read_integer()?, "UTC".into()), tick)
    }

    /// Returns values of which the column has one wherever `predicate` holds, if they are few. None of them is NULL.
    fn find_values(&self, predicate: &PhysicalExprRef) -> Option<Vec<ScalarValue>> {
        let mut values = if let Some(branches) = list_branches(predicate) {
            branches.into_iter().map(|branch| self.find_values(branch)).collect::<Option<Vec<_>>>()?.concat()
        } else if let Some(list) = predicate.downcast_ref::<InListExpr>() {
            self.read_list(list)?
        } else {
            let binary: &BinaryExpr = predicate.downcast_ref()?;
            if *binary.op() == Operator::And {
                let lists = [binary.left(), binary.right()].into_iter().filter_map(|part| self.find_values(part));
                return lists.min_by_key(Vec::len);
            }
            vec![self.split_comparison(binary).filter(|(op, _)| *op == Operator::Eq)?.1]
        };

        // A join lists a key once for each of its rows.
        let mut seen = std::collections::HashSet::new();
        values.retain(|value| !value.is_null() && seen.insert(value.clone()));
        (values.len() <= KEYS_MAX).then_some(values)
    }

    /// Returns the column's values in `column IN (…)`, or in `struct(…, column, …) IN (…)` for a longer key.
    fn read_list(&self, list: &InListExpr) -> Option<Vec<ScalarValue>> {
        let mut items = list.list().iter().map(|item| Some(item.downcast_ref::<Literal>()?.value()));
        if list.negated() {
            return None;
        }
        if self.is_read_by(list.expr()) {
            return items.map(Option::<&ScalarValue>::cloned).collect();
        }

        let key = list.expr().downcast_ref::<ScalarFunctionExpr>().filter(|call| call.name() == "struct")?;
        let field = key.args().iter().position(|part| self.is_read_by(part))?;
        items.try_fold(Vec::new(), |mut values, item| {
            let ScalarValue::Struct(row) = item? else { return None };
            values.extend(row.is_valid(0).then(|| ScalarValue::try_from_array(row.column(field), 0)).transpose().ok()?);
            Some(values)
        })
    }
}

/// Returns predicates of which one holds wherever `predicate` does, if it is an OR, a CASE or never true.
pub(super) fn list_branches(predicate: &PhysicalExprRef) -> Option<Vec<&PhysicalExprRef>> {
    if let Some(case) = predicate.downcast_ref::<CaseExpr>() {
        return Some(case.when_then_expr().iter().map(|(_, result)| result).chain(case.else_expr()).collect());
    }
    if let Some(literal) = predicate.downcast_ref::<Literal>() {
        return (*literal.value() != ScalarValue::from(true)).then(Vec::new);
    }
    let binary = predicate.downcast_ref::<BinaryExpr>().filter(|binary| *binary.op() == Operator::Or)?;
    Some(vec![binary.left(), binary.right()])
}

/// Evaluates an expression that reads no column. Its errors are left to the operators above the scan.
fn evaluate_constant(expr: &PhysicalExprRef) -> Option<ScalarValue> {
    if expr.exists(|node| Ok(node.is::<Column>() || node.is_volatile_node())).ok()? {
        return None;
    }
    let options = RecordBatchOptions::new().with_row_count(Some(1));
    let row = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options).ok()?;
    ScalarValue::try_from_array(&expr.evaluate(&row).ok()?.into_array(1).ok()?, 0).ok()
}
