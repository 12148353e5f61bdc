//! Turns expressions of parameters, such as `'host_' || $1`, into further parameters. A scan can then use them like the
//! constants that they become in an ordinary plan.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::Placeholder;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, try_cast};

use crate::tables::filter::has_parameter;
use crate::tree::has_subquery;
use crate::tree::{PlanTree, Tree};

/// Returns the plan with new parameters after the `given` ones, and the expression for each.
pub(super) fn extract_parameters(plan: LogicalPlan, given: usize) -> Result<(LogicalPlan, Vec<Expr>)> {
    let mut derived = Vec::new();
    let mut extract = |part: Expr| {
        let computes =
            |part: &Expr| Ok(matches!(part, Expr::ScalarFunction(_) | Expr::BinaryExpr(_) | Expr::TryCast(_)));
        if part.any_column_refs()
            || !has_parameter(&part)
            || !part.exists(computes)?
            || has_subquery(&part)
            || part.contains_outer()
        {
            return Ok(Transformed::no(part));
        }
        let field = part.to_field(&DFSchema::empty())?.1;
        derived.push(part);
        Ok(Transformed::yes(Expr::Placeholder(Placeholder::new_with_field(
            format!("${}", given + derived.len()),
            Some(field),
        ))))
    };
    let plan = plan.rewrite_nodes_up(|node| match node {
        LogicalPlan::Filter(_) | LogicalPlan::Join(_) => {
            let schema = merge_schema(&node.inputs());
            node.rewrite_exprs(|expr| {
                expr.transform_down(|mut part| {
                    convert_integers(&mut part, &schema);
                    extract(part)
                })
            })
        }
        other => Ok(Transformed::no(other)),
    });
    Ok((plan.data()?, derived))
}

/// Gives the integers that a column is compared with the type of that column. Drivers choose the type of a parameter by
/// its value. One that does not fit becomes NULL, for which no template is used.
fn convert_integers(comparison: &mut Expr, schema: &DFSchema) -> Option<()> {
    use datafusion::logical_expr::Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let (operand, values): (_, Vec<&mut Expr>) = match comparison {
        Expr::BinaryExpr(binary) if matches!(binary.op, Eq | NotEq | Lt | LtEq | Gt | GtEq) => {
            (&mut binary.left, vec![&mut binary.right])
        }
        Expr::Between(between) => (&mut between.expr, vec![&mut between.low, &mut between.high]),
        Expr::InList(list) => (&mut list.expr, list.list.iter_mut().collect()),
        _ => return None,
    };
    let column = Expr::Column(skip_widening(operand, schema).try_as_col()?.clone());
    let column_type = column.get_type(schema).ok().filter(DataType::is_signed_integer)?;
    let convert = |value: &&mut Expr| {
        let value = skip_widening(value, schema).clone();
        let value_type = value.get_type(schema).ok().filter(DataType::is_signed_integer)?;
        super::parameter_index(&value)
            .map(|_| if value_type == column_type { value } else { try_cast(value, column_type.clone()) })
    };
    let converted: Vec<Expr> = values.iter().map(convert).collect::<Option<_>>()?;
    **operand = column;
    values.into_iter().zip(converted).for_each(|(value, converted)| *value = converted);
    Some(())
}

/// Looks through casts between integers that lose nothing.
fn skip_widening<'a>(expr: &'a Expr, schema: &DFSchema) -> &'a Expr {
    let width = |expr: &Expr| expr.get_type(schema).ok().filter(DataType::is_signed_integer)?.primitive_width();
    match expr {
        Expr::Cast(cast) if width(&cast.expr).is_some_and(|inner| Some(inner) <= width(expr)) => {
            skip_widening(&cast.expr, schema)
        }
        other => other,
    }
}
