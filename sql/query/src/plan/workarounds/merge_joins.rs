//! Corrects the filters and the keys of sort-merge joins.
//!
//! DataFusion pushes a projection below such a join without adjusting its filter. It also ignores a filter that has no
//! columns, and evaluates a filter on the NULLs of an outer join even if its columns are declared NOT NULL. Its
//! semi, anti and mark joins can compare only some types of keys across batches.
//!
//! Without this module, the SQL case `query/planner_sorts_and_joins` fails at:
//!
//! ```sql
//! SELECT count(*) FROM t a FULL JOIN t b ON a.v = b.v AND NULL::int = 1
//! ```

use std::sync::Arc;

use datafusion::arrow::compute::{is_null, nullif};
use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinSide, JoinType, Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
use datafusion::physical_expr::{PhysicalExprRef, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::SortMergeJoinExec;
use datafusion::physical_plan::joins::utils::{ColumnIndex, JoinFilter};

use super::fence::{VisibleOrder, add_fence, remove_fences};
use crate::plan::rule_wrapper::{PhysicalRule, wrap_physical_rule};
use crate::tree::Tree;

/// Wraps DataFusion's join selection and projection pushdown rules so that they preserve the filters of sort-merge
/// joins. Returns other rules unchanged.
pub(crate) fn keep_filters(rule: PhysicalRule) -> PhysicalRule {
    let rule = wrap_physical_rule(rule, "join_selection", |rule, plan, config| {
        let plan = rule.optimize(plan, config)?.transform_up(complete_filter)?.data;
        Ok(plan.transform_up(encode_keys)?.data)
    });
    wrap_physical_rule(rule, "ProjectionPushdown", |rule, plan, config| {
        if config.optimizer.prefer_hash_join {
            return rule.optimize(plan, config);
        }
        let fenced = plan.transform_up(|node| {
            let has_filter = node.downcast_ref::<SortMergeJoinExec>().is_some_and(|join| join.filter().is_some());
            Ok(if has_filter {
                Transformed::yes(add_fence(node, VisibleOrder::All, false))
            } else {
                Transformed::no(node)
            })
        })?;
        remove_fences(rule.optimize(fenced.data, config)?)
    })
}

/// Gives the filter of a sort-merge join at least one column, because DataFusion ignores a filter without any. Also
/// makes its columns nullable, because an outer join evaluates it on NULLs.
fn complete_filter(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(join @ SortMergeJoinExec { filter: Some(filter), .. }) = node.downcast_ref::<SortMergeJoinExec>() else {
        return Ok(Transformed::no(node));
    };
    let (columns, fields) = match filter.column_indices() {
        [] => (vec![ColumnIndex { index: 0, side: JoinSide::Left }], join.left.schema().project(&[0])?.fields),
        columns => (columns.to_vec(), filter.schema().fields.clone()),
    };
    let fields: Vec<Field> = fields.iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
    let mut join = join.clone();
    join.filter = Some(JoinFilter::new(Arc::clone(filter.expression()), columns, Arc::new(Schema::new(fields))));
    Ok(Transformed::yes(Arc::new(join)))
}

/// Replaces the keys that a semi, anti or mark join cannot compare with bytes that are equal whenever the keys are.
fn encode_keys(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    use JoinType::{Full, Inner, Left, Right};
    let join = node.downcast_ref::<SortMergeJoinExec>();
    let Some(join) = join.filter(|join| !matches!(join.join_type, Inner | Left | Right | Full)) else {
        return Ok(Transformed::no(node));
    };
    let left = Arc::clone(&join.left);
    let right = Arc::clone(&join.right);
    let keys = join.on.iter().map(|(a, b)| Ok((encode_key(a, &left.schema())?, encode_key(b, &right.schema())?)));
    let keys = keys.collect::<Result<_>>()?;
    let filter = join.filter.clone();
    let order = join.sort_options.clone();
    let join = SortMergeJoinExec::try_new(left, right, keys, filter, join.join_type, order, join.null_equality)?;
    Ok(Transformed::yes(Arc::new(join)))
}

fn encode_key(key: &PhysicalExprRef, schema: &Schema) -> Result<PhysicalExprRef> {
    let key_type = key.data_type(schema)?;
    if key_type.is_integer() || key_type.is_floating() || key_type.is_string() {
        return Ok(Arc::clone(key));
    }
    let converter = RowConverter::new(vec![SortField::new(key_type.clone())])?;
    let encode = move |args: &[ColumnarValue]| {
        let keys = ColumnarValue::values_to_arrays(args)?;
        let bytes = nullif(&converter.convert_columns(&keys)?.try_into_binary()?, &is_null(&keys[0])?)?;
        Ok(match args[0] {
            ColumnarValue::Array(_) => bytes.into(),
            ColumnarValue::Scalar(_) => ScalarValue::try_from_array(&bytes, 0)?.into(),
        })
    };
    let function = create_udf("join_key", vec![key_type], DataType::Binary, Volatility::Immutable, Arc::new(encode));
    Ok(Arc::new(ScalarFunctionExpr::try_new(Arc::new(function), vec![Arc::clone(key)], schema, Arc::default())?))
}
