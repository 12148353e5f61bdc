//! Wraps DataFusion's arithmetic operators as functions, so that they can be steps of a flattened chain.

use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::Result;
use datafusion::logical_expr::type_coercion::binary::BinaryTypeCoercer;
use datafusion::logical_expr::{
    ColumnarValue, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, Column};

use crate::invoke_on_arrays;
use syntax::literal::normalize_nan;

/// One of DataFusion's operators `+`, `-` and `*`, wrapped as a scalar function. Its NaNs are all equal.
#[derive(Debug, PartialEq, Eq, Hash)]
struct OperatorFunction {
    operator: Operator,
    name: &'static str,
    signature: Signature,
}

static OPERATOR_FUNCTIONS: LazyLock<[Arc<ScalarUDF>; 3]> = LazyLock::new(|| {
    let names = [(Operator::Plus, "plus"), (Operator::Minus, "minus"), (Operator::Multiply, "times")];
    names.map(|(operator, name)| {
        let signature = Signature::any(2, Volatility::Immutable);
        Arc::new(ScalarUDF::from(OperatorFunction { operator, name, signature }))
    })
});

/// Returns a scalar function equivalent to the operator `+`, `-` or `*`, or `None` for any other operator.
pub fn function(operator: Operator) -> Option<&'static Arc<ScalarUDF>> {
    OPERATOR_FUNCTIONS.iter().find(|function| operator_of(function) == Some(operator))
}

/// Returns the operator that `function` wraps, or `None` if it is not such a wrapper.
pub fn operator_of(function: &ScalarUDF) -> Option<Operator> {
    let inner = function.inner().as_ref() as &dyn std::any::Any;
    inner.downcast_ref::<OperatorFunction>().map(|plain| plain.operator)
}

impl ScalarUDFImpl for OperatorFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        BinaryTypeCoercer::new(&types[0], &self.operator, &types[1]).get_result_type()
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        invoke_on_arrays(&args, |arrays, rows| {
            let left = &arrays[0];
            let right = &arrays[1];
            let coercer = BinaryTypeCoercer::new(left.data_type(), &self.operator, right.data_type());
            let (left_type, right_type) = coercer.get_input_types()?;
            let schema = Schema::new(vec![
                Field::new("left", left_type.clone(), true),
                Field::new("right", right_type.clone(), true),
            ]);
            let sides = vec![cast(left, &left_type)?, cast(right, &right_type)?];
            let sides = RecordBatch::try_new(Arc::new(schema), sides)?;
            let left = Arc::new(Column::new("left", 0));
            let right = Arc::new(Column::new("right", 1));
            BinaryExpr::new(left, self.operator, right).evaluate(&sides)?.into_array(rows).map(normalize_nan)
        })
    }
}
