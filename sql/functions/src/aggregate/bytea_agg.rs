//! `string_agg` of bytea. DataFusion's function joins only text, so it is given hexadecimal digits.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_aggregate::string_agg::string_agg_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Expr, Signature, lit};
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

/// Returns the aggregate that joins values and a separator, both in hexadecimal, into a bytea.
#[must_use]
pub fn function() -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::from(ByteaAgg(string_agg_udaf())))
}

/// Converts an argument for [`function`].
#[must_use]
pub fn to_hex(bytes: Expr) -> Expr {
    datafusion::functions::encoding::expr_fn::encode(bytes, lit("hex"))
}

/// A wrapper around `string_agg` that decodes its result.
#[derive(Debug, PartialEq, Eq, Hash)]
struct ByteaAgg(Arc<AggregateUDF>);

impl AggregateUDFImpl for ByteaAgg {
    fn name(&self) -> &str {
        "bytea_agg"
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Binary)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.0.state_fields(args)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(HexDecoder(self.0.accumulator(args)?)))
    }
}

/// The accumulator of [`ByteaAgg`].
#[derive(Debug)]
struct HexDecoder(Box<dyn Accumulator>);

impl Accumulator for HexDecoder {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.update_batch(values)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.0.merge_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.0.state()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        match self.0.evaluate()?.try_as_str().flatten() {
            Some(digits) => {
                syntax::pgvalue::decode(PgType::BYTEA, false, format!("\\x{digits}").as_bytes(), &Default::default())
                    .map_err(to_datafusion)
            }
            None => Ok(ScalarValue::Binary(None)),
        }
    }

    fn size(&self) -> usize {
        self.0.size()
    }
}
