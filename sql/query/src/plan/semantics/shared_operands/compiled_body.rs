//! The body of a binding as an ordinary function, which no rule can look into.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef, SchemaRef};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use datafusion::physical_expr::PhysicalExprRef;

use super::Compile;
use super::binding::{Binding, replace_variables};
use crate::exec::encoding::{Decoder, Encoder};
use crate::plan::semantics::closed_exprs::{argument_column, build_signature, collect_arguments, extract_arguments};

/// A function of the operands of a binding, and of the columns and subqueries that its body reads.
#[derive(Debug)]
pub(crate) struct CompiledBody {
    /// The body as EXPLAIN shows it.
    name: String,
    /// An expression over a batch of the arguments.
    body: PhysicalExprRef,
    arguments: SchemaRef,
    result: FieldRef,
    signature: Signature,
}

impl CompiledBody {
    /// Returns the call that computes a binding.
    pub(super) fn build_call(binding: Binding, schema: &DFSchema, compile: Compile<'_>) -> Result<Expr> {
        let Binding { operands: mut args, body } = binding;
        let name = format!("bound[{body}]");
        let result = Arc::new(body.to_field(schema)?.1.as_ref().clone().with_name("bound"));
        let volatility = if body.is_volatile() { Volatility::Volatile } else { Volatility::Stable };

        let variables: Vec<_> = (0..args.len()).map(argument_column).collect();
        let (body, arguments) = extract_arguments(body, &mut args, schema)?;
        let body = replace_variables(body, &variables)?;
        let body = compile(body, &Arc::new(DFSchema::try_from(Arc::clone(&arguments))?))?;
        let signature = build_signature(&arguments, volatility);
        Ok(ScalarUDF::from(Self { name, body, arguments, result, signature }).call(args))
    }

    /// Writes a function that is not volatile for another dnode.
    pub(crate) fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put(&self.name)?;
        to.put_schema(&self.arguments)?;
        to.put_expr(&self.body)?;
        to.put_field(&self.result)
    }

    /// Reads what [`Self::encode`] has written.
    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self> {
        let name = from.take()?;
        let arguments = from.take_schema()?;
        let body = from.take_expr(&arguments)?;
        let signature = build_signature(&arguments, Volatility::Stable);
        Ok(Self { name, body, arguments, result: from.take_field()?, signature })
    }
}

impl PartialEq for CompiledBody {
    fn eq(&self, other: &Self) -> bool {
        self.body.eq(&other.body) && self.result == other.result
    }
}

impl Eq for CompiledBody {}

impl Hash for CompiledBody {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.body.hash(state);
    }
}

impl ScalarUDFImpl for CompiledBody {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.data_type().clone())
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::clone(&self.result))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let values = self.body.evaluate(&collect_arguments(&call, &self.arguments)?)?;
        values.into_array(call.number_rows).map(ColumnarValue::Array)
    }
}
