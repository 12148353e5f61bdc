//! Stops a join whose condition rejects one pair of rows after another, so that it neither reads nor returns any.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{FieldRef, Schema};
use datafusion::common::{JoinType, Result};
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::expressions::lit;
use datafusion::physical_expr::{PhysicalExpr, PhysicalExprRef};
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{
    HashJoinExec, NestedLoopJoinExec, NestedLoopJoinExecBuilder, SortMergeJoinExec,
};

use super::Plan;
use sql_context::memory::query_context::check_cancelled;

/// Returns a join that checks for cancellation whenever it evaluates its condition. Other operators stay as they are.
pub(super) fn check_condition(operator: &Plan) -> Result<Plan> {
    let add_check = |filter: &JoinFilter| {
        let condition = Arc::new(CheckedCondition(Arc::clone(filter.expression())));
        Some(JoinFilter::new(condition, filter.column_indices().to_vec(), Arc::clone(filter.schema())))
    };
    if let Some(join) = operator.downcast_ref::<HashJoinExec>()
        && let Some(filter) = find_condition(join.filter(), *join.join_type())
    {
        return join.builder().with_filter(add_check(&filter)).build_exec();
    }
    if let Some(join) = operator.downcast_ref::<NestedLoopJoinExec>()
        && let Some(filter) = find_condition(join.filter(), *join.join_type())
    {
        return Ok(Arc::new(NestedLoopJoinExecBuilder::from(join).with_filter(add_check(&filter)).build()?));
    }
    if let Some(join @ SortMergeJoinExec { filter: Some(filter), .. }) = operator.downcast_ref() {
        let mut checked = join.clone();
        checked.filter = add_check(filter);
        return Ok(Arc::new(checked));
    }
    Ok(Arc::clone(operator))
}

/// Returns the condition of a join. One that only tests for a partner visits all pairs without returning them, so it
/// needs a condition even if that is always true.
fn find_condition(filter: Option<&JoinFilter>, join_type: JoinType) -> Option<JoinFilter> {
    let returns_pairs = matches!(join_type, JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full);
    let always = || JoinFilter::new(lit(true), Vec::new(), Arc::new(Schema::empty()));
    filter.cloned().or_else(|| (!returns_pairs).then(always))
}

#[derive(Debug)]
struct CheckedCondition(PhysicalExprRef);

sql_functions::identify_by!(CheckedCondition, |condition| &condition.0);

impl fmt::Display for CheckedCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl PhysicalExpr for CheckedCondition {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        check_cancelled()?;
        self.0.evaluate(batch)
    }

    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.0.return_field(schema)
    }

    fn children(&self) -> Vec<&PhysicalExprRef> {
        vec![&self.0]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<PhysicalExprRef>) -> Result<PhysicalExprRef> {
        Ok(Arc::new(Self(children.swap_remove(0))))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt_sql(f)
    }
}
