//! Makes the recent half of a real-time aggregate convert times in the zone of its stored half, not the reader's.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, cast, lit};
use sql_context::error::to_datafusion;
use sql_functions::pg::zone_function;
use syntax::pgvalue::TimeZone;

use crate::tables::PlanContext;
use crate::tables::real_time::ZONE_MARKER;
use crate::tree::{PlanTree, Tree, rewrite_expressions};

/// Names the zone in each conversion of a CTE that has one. This must precede coercion, which names the session's.
pub(crate) fn apply(plan: LogicalPlan, context: &PlanContext) -> Result<LogicalPlan> {
    if let Some(findings) = &context.findings {
        findings.lock().reads_zone = pin_zone(plan.clone(), "UTC")?.transformed;
    }
    if !plan.any_node(|node| find_zone(node).is_some()) {
        return Ok(plan);
    }
    plan.rewrite_nodes_down(|node| {
        let Some(zone) = find_zone(&node) else { return Ok(Transformed::no(node)) };
        let zone = TimeZone::parse(zone).map_err(to_datafusion)?.at_time_zone_name();
        Ok(Transformed::new(pin_zone(node, &zone)?.data, true, TreeNodeRecursion::Jump))
    })
    .data()
}

fn find_zone(node: &LogicalPlan) -> Option<&str> {
    let LogicalPlan::SubqueryAlias(subquery) = node else { return None };
    subquery.alias.table().split(ZONE_MARKER).nth(1)
}

fn pin_zone(plan: LogicalPlan, zone: &str) -> Result<Transformed<LogicalPlan>> {
    plan.rewrite_nodes_up(|node| {
        let schema = merge_schema(&node.inputs());
        let may_convert = |part: &Expr| matches!(part, Expr::Cast(_) | Expr::ScalarFunction(_));
        rewrite_expressions(node, may_convert, |expr| expr.transform_up(|part| Ok(pin_expr(part, &schema, zone))))
    })
}

fn pin_expr(mut expr: Expr, schema: &DFSchema, zone: &str) -> Transformed<Expr> {
    let is_instant = |time: &Expr| matches!(time.get_type(schema), Ok(DataType::Timestamp(_, Some(_))));
    let is_local = |data_type: &DataType| {
        matches!(data_type, DataType::Timestamp(_, None) | DataType::Date32 | DataType::Time64(_))
    };
    let convert = |time: &mut Expr| *time = zone_function().call(vec![lit(zone), std::mem::take(time)]);
    let is_local_field = |field: &Expr| {
        let name = field.as_literal().and_then(|name| name.try_as_str()?).unwrap_or_default().to_ascii_lowercase();
        name != "epoch" && !name.starts_with("timezone")
    };

    let gives_instant = is_instant(&expr);
    match &mut expr {
        Expr::Cast(outer) if is_instant(&outer.expr) && is_local(outer.field.data_type()) => convert(&mut outer.expr),
        Expr::Cast(outer)
            if gives_instant && outer.expr.get_type(schema).is_ok_and(|data_type| is_local(&data_type)) =>
        {
            *outer.expr = cast(std::mem::take(&mut *outer.expr), DataType::Timestamp(TimeUnit::Microsecond, None));
            convert(&mut outer.expr);
        }
        Expr::ScalarFunction(call) => match (call.func.name(), call.args.as_mut_slice()) {
            ("pg_extract" | "date_part", [field, time]) if is_instant(time) && is_local_field(field) => convert(time),
            ("to_char", [time, _]) if is_instant(time) => convert(time),
            ("date_trunc", [_, time]) if is_instant(time) => call.args.push(lit(zone)),
            _ => return Transformed::no(expr),
        },
        _ => return Transformed::no(expr),
    }
    Transformed::yes(expr)
}
