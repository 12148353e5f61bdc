//! Gives values the field that says their PostgreSQL type, where DataFusion has dropped it. The planner puts this in, so it has no name
//! that SQL could call.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, StructArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

pub(crate) const NAME: &str = "pg_labelled";

#[derive(Debug, PartialEq, Eq, Hash)]
struct Labelled {
    field: FieldRef,
    signature: Signature,
}

/// Returns `expr` with this field, whose type differs from its own in metadata only.
pub(crate) fn labelled(expr: Expr, field: FieldRef) -> Expr {
    // A constant would lose the labels of its members.
    let volatility = if field.data_type().is_nested() { Volatility::Volatile } else { Volatility::Immutable };
    ScalarUDF::from(Labelled { field, signature: Signature::any(1, volatility) }).call(vec![expr])
}

impl ScalarUDFImpl for Labelled {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.field.data_type().clone())
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::clone(&self.field))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        relabel(&args.args[0].to_array(args.number_rows)?, self.field.data_type()).map(ColumnarValue::Array)
    }
}

fn relabel(values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let nulls = values.nulls().cloned();
    Ok(match (values.data_type(), to) {
        (DataType::List(_), DataType::List(item)) => {
            let lists = values.as_list::<i32>();
            let members = relabel(lists.values(), item.data_type())?;
            Arc::new(ListArray::try_new(Arc::clone(item), lists.offsets().clone(), members, nulls)?)
        }
        (DataType::Struct(_), DataType::Struct(fields)) => {
            let parts = values.as_struct().columns().iter().zip(fields);
            let parts = parts.map(|(part, field)| relabel(part, field.data_type())).collect::<Result<_>>()?;
            Arc::new(StructArray::try_new(fields.clone(), parts, nulls)?)
        }
        _ => cast(values, to)?,
    })
}
