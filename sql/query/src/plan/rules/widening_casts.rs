//! Removes casts that only widen a value for its comparison with a literal, by narrowing the literal instead. A scan
//! can then use the comparison. DataFusion does this for other types, but not for dates and 256-bit decimals.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, binary_expr, lit};
use sql_functions::pg::is_conversion;

use crate::plan::rule_wrapper::{Rule, wrap_rule};
use crate::tree::{PlanTree, Tree};

/// Extends DataFusion's simplification of filters.
pub(in crate::plan) fn narrow_literals(rule: Rule) -> Rule {
    wrap_rule(rule, "simplify_expressions", |rule, plan, config| {
        rule.rewrite(plan, config)?.transform_data(|plan| {
            let LogicalPlan::Filter(filter) = &plan else { return Ok(Transformed::no(plan)) };
            let schema = filter.input.schema().clone();
            let rewrite = |expr| Ok(remove_cast(&expr, &schema).map_or(Transformed::no(expr), Transformed::yes));
            plan.rewrite_exprs(|predicate| predicate.transform_up(rewrite))
        })
    })
}

fn remove_cast(comparison: &Expr, schema: &DFSchema) -> Option<Expr> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let Expr::BinaryExpr(BinaryExpr { left, op: op @ (Eq | NotEq | Lt | LtEq | Gt | GtEq), right }) = comparison else {
        return None;
    };
    let (cast, op, literal) = match (&**left, &**right) {
        (cast, Expr::Literal(literal, _)) => (cast, *op, literal),
        (Expr::Literal(literal, _), cast) => (cast, op.swap()?, literal),
        _ => return None,
    };
    let value = match cast {
        Expr::Cast(cast) => &*cast.expr,
        Expr::ScalarFunction(call) if is_conversion(&call.func) => call.args.first()?,
        _ => return None,
    };
    let narrow = value.get_type(schema).ok()?;
    let wide = &cast.get_type(schema).ok()?;
    let is_lossless = match (&narrow, wide) {
        (DataType::Date32, DataType::Timestamp(TimeUnit::Microsecond, None)) => true,
        (&DataType::Decimal128(digits, scale), &DataType::Decimal256(wide_digits, wide_scale)) => {
            (0..=i16::from(wide_digits) - i16::from(digits)).contains(&(i16::from(wide_scale) - i16::from(scale)))
        }
        _ => false,
    };
    let is_exact = |narrowed: &ScalarValue| narrowed.cast_to(wide).is_ok_and(|back| back == *literal);
    let narrowed = is_lossless.then(|| literal.cast_to(&narrow))?.ok().filter(is_exact)?;
    Some(binary_expr(value.clone(), op, lit(narrowed)))
}
