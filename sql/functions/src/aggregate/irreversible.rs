//! Variants of `array_agg` and `string_agg` that the optimizer cannot reverse.
//!
//! To save a sort, DataFusion reverses the frame of a window, and with it the collected elements. It also refuses two
//! reversible calls of `string_agg` with different orders, although each sorts its own values.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_aggregate::string_agg::string_agg_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature};

/// Returns the irreversible variant of the function with this name, if it has one.
#[must_use]
pub fn find_function(name: &str) -> Option<Arc<AggregateUDF>> {
    let function = [array_agg_udaf(), string_agg_udaf()].into_iter().find(|function| function.name() == name)?;
    Some(Arc::new(AggregateUDF::from(Irreversible(function))))
}

/// A wrapper that lacks the method `reverse_expr` of its function.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Irreversible(Arc<AggregateUDF>);

impl AggregateUDFImpl for Irreversible {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.0.state_fields(args)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        self.0.accumulator(args)
    }
}
