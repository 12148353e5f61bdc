//! Keeps the comparison of a timestamp with a finer constant exact.
//!
//! DataFusion turns `CAST(ts AS µs) >= x` into `ts >= x` by truncating `x` to the unit of `ts`. With milliseconds,
//! `ts >= timestamp '2026-01-01 08:00:00.1235'` would then select a row at 08:00:00.123. Coercion handles literals, but
//! other constants become literals only in the same rule that truncates them.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, binary_expr};
use datafusion::optimizer::OptimizerConfig;
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use sql_functions::pg::{conversion, is_conversion};
use syntax::pgtype::PgType;
use syntax::pgvalue::unit_nanos;

use crate::plan::coerce::distant_comparisons::compare_distant_times;
use crate::plan::coerce::is_comparison;
use crate::plan::coerce::times::compare_in_ticks;
use crate::plan::rule_wrapper::{Rule, wrap_rule};
use crate::tree::{PlanTree, Tree, rewrite_expressions};

/// Rewrites such comparisons before DataFusion simplifies them, and also those that could overflow nanoseconds.
pub(in crate::plan) fn keep_comparisons_exact(rule: Rule) -> Rule {
    wrap_rule(rule, "simplify_expressions", |rule, plan, config| {
        if !plan.any_expr(is_time_cast) {
            return rule.rewrite(plan, config);
        }

        let schema = match &plan {
            LogicalPlan::TableScan(scan) => {
                DFSchema::try_from_qualified_schema(scan.table_name.clone(), &scan.source.schema())?
            }
            other => merge_schema(&other.inputs()),
        };
        let rewriter = ComparisonRewriter { schema, config };
        let rewrite_part = |part: Expr| match rewriter.rewrite(&part) {
            Some(exact) => Ok(Transformed::yes(exact)),
            None => compare_distant_times(part, &rewriter.schema),
        };
        let rewritten = rewrite_expressions(plan, is_time_cast, |expr| expr.transform_up(rewrite_part))?;
        rewritten.transform_data(|plan| rule.rewrite(plan, config))
    })
}

fn is_time_cast(expr: &Expr) -> bool {
    match expr {
        Expr::Cast(cast) => matches!(cast.field.data_type(), DataType::Timestamp(..)),
        Expr::ScalarFunction(call) => is_conversion(&call.func) && call.name().starts_with("timestamp"),
        _ => false,
    }
}

struct ComparisonRewriter<'a> {
    schema: DFSchema,
    config: &'a dyn OptimizerConfig,
}

impl ComparisonRewriter<'_> {
    /// Returns `None` unless `expr` compares a widened timestamp with a constant between two of its ticks.
    fn rewrite(&self, expr: &Expr) -> Option<Expr> {
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(*op) => {
                self.compare(left, *op, right).or_else(|| self.compare(right, op.swap()?, left))
            }
            Expr::Between(between) => {
                let bounds = [(Operator::GtEq, &between.low), (Operator::LtEq, &between.high)];
                let exact = bounds.map(|(op, bound)| self.compare(&between.expr, op, bound));
                if exact.iter().all(Option::is_none) {
                    return None;
                }
                let comparisons = exact.into_iter().zip(bounds).map(|(exact, (op, bound))| {
                    exact.unwrap_or_else(|| binary_expr(*between.expr.clone(), op, *bound.clone()))
                });
                let both = comparisons.reduce(Expr::and)?;
                Some(if between.negated { !both } else { both })
            }
            Expr::InList(list) => {
                let (_, unit, _) = self.find_widened(&list.expr)?;
                list.list.iter().find_map(|item| self.evaluate_between_ticks(item, unit))?;
                Some(hide_cast(&list.expr)?.in_list(list.list.clone(), list.negated))
            }
            _ => None,
        }
    }

    fn compare(&self, cast: &Expr, op: Operator, constant: &Expr) -> Option<Expr> {
        let (time, unit, zone) = self.find_widened(cast)?;
        let value = self.evaluate_between_ticks(constant, unit)?;

        // A comparison in the time's own unit is still one that a scan can use.
        let in_ticks = match value.data_type() {
            DataType::Timestamp(value_unit, Some(_)) if zone.is_some() => {
                let value = value.cast_to(&DataType::Timestamp(value_unit, zone)).ok()?;
                compare_in_ticks(time, op, &value, unit)
            }
            _ => None,
        };
        in_ticks.or_else(|| Some(binary_expr(hide_cast(cast)?, op, Expr::Literal(value, None))))
    }

    /// Returns the timestamp that `expr` casts to a finer unit, with its own unit and zone.
    fn find_widened<'e>(&self, expr: &'e Expr) -> Option<(&'e Expr, TimeUnit, Option<Arc<str>>)> {
        let Expr::Cast(cast) = expr else { return None };
        let DataType::Timestamp(wide_unit, _) = cast.field.data_type() else { return None };
        let DataType::Timestamp(unit, zone) = cast.expr.get_type(&self.schema).ok()? else { return None };
        (unit < *wide_unit && cast.expr.any_column_refs()).then_some((&*cast.expr, unit, zone))
    }

    /// Returns the value of a constant time, if it is not a whole number of `unit`.
    fn evaluate_between_ticks(&self, expr: &Expr, unit: TimeUnit) -> Option<ScalarValue> {
        if expr.any_column_refs() {
            return None;
        }
        let context = SimplifyContext::builder()
            .with_config_options(self.config.options())
            .with_query_execution_start_time(self.config.query_execution_start_time());
        let Expr::Literal(value, _) = ExprSimplifier::new(context.build()).simplify(expr.clone()).ok()? else {
            return None;
        };

        let (ticks, value_unit) = match value {
            ScalarValue::TimestampMicrosecond(ticks, _) => (ticks?, TimeUnit::Microsecond),
            ScalarValue::TimestampNanosecond(ticks, _) => (ticks?, TimeUnit::Nanosecond),
            _ => return None,
        };
        let is_infinite = matches!(ticks, i64::MIN | i64::MAX);
        (!is_infinite && ticks % (unit_nanos(unit) / unit_nanos(value_unit)).max(1) != 0).then_some(value)
    }
}

/// Replaces a cast with a call that does the same, and that DataFusion does not remove.
fn hide_cast(expr: &Expr) -> Option<Expr> {
    let Expr::Cast(cast) = expr else { return None };
    let target = cast.field.data_type();
    Some(conversion(*cast.expr.clone(), PgType::from_arrow(target), target.clone()))
}
