//! Computes the types of expressions without computing their names. DataFusion's `to_field` formats the whole
//! expression at every level, which is slow.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::type_coercion::binary::BinaryTypeCoercer;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, ReturnFieldArgs};

use super::operators::operator_of;
use sql_functions::chain;
use syntax::budget::spend;

/// Returns the Arrow field of an expression. Its name may differ from the one that DataFusion would give it.
pub(super) fn field_of(expr: &Expr, schema: &DFSchema) -> Result<FieldRef> {
    spend(1);
    match expr {
        Expr::BinaryExpr(binary) => Ok(Arc::new(Field::new("", type_of_binary(binary, schema)?, true))),
        Expr::ScalarFunction(call) if let Some(data_type) = chain::result_type(call) => {
            Ok(Arc::new(Field::new("", data_type.clone(), true)))
        }
        Expr::ScalarFunction(call) if operator_of(&call.func).is_some() => {
            let given = call.args.iter().map(|arg| field_of(arg, schema)).collect::<Result<Vec<_>>>()?;
            let fields = fields_with_udf(&given, call.func.as_ref())?;
            call.func.return_field_from_args(ReturnFieldArgs {
                arg_fields: &fields,
                scalar_arguments: &literal_arguments(call),
            })
        }
        _ => Ok(expr.to_field(schema)?.1),
    }
}

/// Returns the Arrow type of an expression.
pub(super) fn type_of(expr: &Expr, schema: &DFSchema) -> Result<DataType> {
    spend(1);
    match expr {
        Expr::BinaryExpr(binary) => type_of_binary(binary, schema),
        Expr::ScalarFunction(call) if chain::result_type(call).is_some() || operator_of(&call.func).is_some() => {
            Ok(field_of(expr, schema)?.data_type().clone())
        }
        _ => expr.get_type(schema),
    }
}

fn type_of_binary(binary: &BinaryExpr, schema: &DFSchema) -> Result<DataType> {
    if binary.op.is_logic_operator() || binary.op.supports_propagation() {
        return Ok(DataType::Boolean);
    }
    let left = type_of(&binary.left, schema)?;
    let right = type_of(&binary.right, schema)?;
    BinaryTypeCoercer::new(&left, &binary.op, &right).get_result_type()
}

fn literal_arguments(call: &ScalarFunction) -> Vec<Option<&ScalarValue>> {
    let mut literals = Vec::with_capacity(call.args.len());
    for arg in &call.args {
        literals.push(if let Expr::Literal(value, _) = arg { Some(value) } else { None });
    }
    literals
}
