//! Turns an expression into the body of a function, whose arguments are the values that it reads from its plan.

use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, ScalarFunctionArgs, Signature, Volatility};

use crate::tree::Tree;

/// Appends the columns, parameters and subqueries of `body` to `args`. Returns the body as an expression over a batch
/// of all arguments, and the schema of that batch.
pub(super) fn extract_arguments(body: Expr, args: &mut Vec<Expr>, schema: &DFSchema) -> Result<(Expr, SchemaRef)> {
    let body = body.transform_down(|part| {
        let is_argument = match &part {
            Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::Placeholder(_) => true,
            Expr::ScalarSubquery(_) | Expr::Exists(_) | Expr::InSubquery(_) | Expr::SetComparison(_) => true,
            // An asynchronous function runs in an operator of its own.
            Expr::ScalarFunction(call) => call.func.as_async().is_some(),
            _ => false,
        };
        if !is_argument {
            return Ok(Transformed::no(part));
        }
        let at = args.iter().position(|known| *known == part).unwrap_or(args.len());
        if at == args.len() {
            args.push(part);
        }
        Ok(Transformed::yes(argument_column(at)))
    })?;
    let describe = |(at, arg): (usize, &Expr)| {
        Ok(Field::clone(&arg.to_field(schema)?.1).with_name(at.to_string()).with_nullable(true))
    };
    let fields = args.iter().enumerate().map(describe).collect::<Result<Vec<_>>>()?;
    Ok((body.data, Arc::new(Schema::new(fields))))
}

/// Returns the column from which a body reads the argument at `position`.
pub(super) fn argument_column(position: usize) -> Expr {
    Expr::Column(Column::new_unqualified(position.to_string()))
}

pub(super) fn build_signature(arguments: &Schema, volatility: Volatility) -> Signature {
    if arguments.fields().is_empty() { Signature::nullary(volatility) } else { Signature::variadic_any(volatility) }
}

/// Returns the batch on which a body is evaluated.
pub(super) fn collect_arguments(call: &ScalarFunctionArgs, schema: &SchemaRef) -> Result<RecordBatch> {
    let columns = call.args.iter().map(|value| value.to_array(call.number_rows)).collect::<Result<_>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(call.number_rows)).with_match_field_names(false);
    Ok(RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)?)
}
