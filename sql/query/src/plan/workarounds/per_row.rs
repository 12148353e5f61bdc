//! Makes an IN list evaluate its computed members for each row.
//!
//! DataFusion evaluates the members on an empty batch, and treats the list as constant if all of them return a scalar.
//! A CASE returns a scalar there even if it reads columns.
//!
//! Without this module, the SQL case `query/planner_sorts_and_joins` fails at:
//!
//! ```sql
//! SELECT v, v + 0 IN (2, CASE WHEN k > 5 THEN 7 ELSE v END) FROM r ORDER BY 1
//! ```

use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

use crate::tree::Tree;
use crate::tree::rewrite_expressions;

const NAME: &str = "pg_per_row";

/// The rule that wraps the computed members of IN lists so that they are evaluated per row. It must run last, because
/// other rules create lists and replace their columns with expressions.
#[derive(Debug)]
pub(crate) struct PerRowListRule;

impl OptimizerRule for PerRowListRule {
    fn name(&self) -> &str {
        "computed_list_members"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let has_computed = |part: &Expr| matches!(part, Expr::InList(list) if list.list.iter().any(is_computed));
        rewrite_expressions(plan, has_computed, |expr| expr.transform_up(|part| Ok(wrap_members(part))))
    }
}

fn is_computed(member: &Expr) -> bool {
    match member {
        Expr::Column(_) | Expr::Literal(..) => false,
        Expr::ScalarFunction(call) if call.name() == NAME => false,
        _ => member.any_column_refs() || member.is_volatile(),
    }
}

fn wrap_members(mut expr: Expr) -> Transformed<Expr> {
    let Expr::InList(list) = &mut expr else { return Transformed::no(expr) };
    let per_row = per_row_function();
    for member in list.list.iter_mut().filter(|member| is_computed(member)) {
        *member = per_row.call(vec![std::mem::take(member)]);
    }
    Transformed::yes(expr)
}

pub(crate) fn per_row_function() -> ScalarUDF {
    ScalarUDF::from(PerRowUdf(Signature::any(1, Volatility::Immutable)))
}

/// An identity function that always returns one value per row, so that DataFusion cannot mistake a computed IN list
/// member for a constant.
#[derive(Debug, PartialEq, Eq, Hash)]
struct PerRowUdf(Signature);

impl ScalarUDFImpl for PerRowUdf {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[0].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(FieldRef::clone(&args.arg_fields[0]))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        call.args[0].to_array(call.number_rows).map(ColumnarValue::Array)
    }
}
