//! Reads the columns that are marked as a [`Total`] as numerics, which is the type that their query gave them.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, cast};
use model::schema::definition::Total;

use crate::tables::PlanContext;
use crate::tables::layout::TOTAL;
use crate::tree::PlanTree;
use sql_functions::pg::conversion;
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::NumericShape;

/// No double has more decimals that a total could show.
const SHOWN_DECIMALS_MAX: u8 = 20;

/// Puts a select list that converts such columns above each scan that has one.
pub(in crate::plan) fn read_as_numerics(plan: LogicalPlan, context: &PlanContext) -> Result<LogicalPlan> {
    let has_totals = |node: &LogicalPlan| {
        matches!(node, LogicalPlan::TableScan(_))
            && node.schema().fields().iter().any(|field| find_total(field).is_some())
    };
    if !context.has_numeric_totals() || !plan.any_node(has_totals) {
        return Ok(plan);
    }

    let convert_scan = |node: LogicalPlan| {
        if !has_totals(&node) {
            return Ok(Transformed::no(node));
        }
        let outputs =
            node.schema().iter().map(|(table, field)| match (Expr::from((table, field)), find_total(field)) {
                (column, Some(total)) => to_numeric(column, field, total).alias_qualified(table.cloned(), field.name()),
                (column, None) => column,
            });
        Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new(outputs.collect(), Arc::new(node))?)))
    };
    plan.rewrite_nodes_up(convert_scan).data()
}

fn find_total(field: &Field) -> Option<Total> {
    Total::decode(field.metadata().get(TOTAL)?)
}

fn to_numeric(column: Expr, field: &Field, total: Total) -> Expr {
    if field.data_type().is_integer() {
        return cast(column, NumericShape::fixed(20, 0).arrow());
    }
    // The text of a double has all its digits, whereas a cast keeps 15. The column may since have received values with
    // more decimals, so the scale is only a minimum.
    let least = NumericShape::fixed(0, total.scale.unwrap_or(0).min(SHOWN_DECIMALS_MAX));
    conversion(cast(column, DataType::Utf8), PgType::NUMERIC, NumericShape::VARIABLE.sum(least).arrow())
}
