//! Streaming window functions. Each reads the rows of a partition once, oldest first, and returns one value per row.
//!
//! To DataFusion they are window functions whose first argument is the timestamp. `exec::streaming_window` runs them
//! batch by batch. If a query combines them with other window functions, they receive each partition as a whole.
//!
//! [`windows`] assigns rows to windows, and [`values`] implements DIFF and similar functions.

pub mod neighbours;
#[cfg(test)]
mod tests;
mod values;
mod windows;

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use datafusion::common::Result;
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl};
use model::error;

use super::to_numbers;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

/// The state of one streaming window function while it processes one partition.
pub trait StreamingEvaluator: Send {
    /// Processes the next batch of the partition, given as one array per function argument. Returns one result per row,
    /// oldest first. Trailing rows whose result depends on later rows are left out, and returned by a later call or by
    /// `finish`.
    fn process_rows(&mut self, arguments: &[ArrayRef]) -> Result<ArrayRef>;

    /// Ends the partition, and returns the results of any rows that are still pending.
    fn finish(&mut self) -> Option<ArrayRef> {
        None
    }
}

impl<F: FnMut(&[ArrayRef]) -> Result<ArrayRef> + Send> StreamingEvaluator for F {
    fn process_rows(&mut self, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        self(arguments)
    }
}

/// Creates the evaluator for a new partition. It receives the argument columns of the first batch, from which it reads
/// the types and constant arguments.
pub type EvaluatorFactory = fn(&[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>>;

/// Computes the result type of a function such as `__csum(timestamp, value)` from the type of `value`. Returns `None`
/// if the function does not accept that type.
type ReturnTypeFn = fn(&DataType) -> Option<DataType>;

/// A function such as DIFF or CSUM that can be computed in one pass over rows in time order. DataFusion sees it as an
/// ordinary window function.
#[derive(Clone, Debug)]
pub struct StreamingFunction {
    name: &'static str,
    /// The minimum number of arguments.
    arguments_min: usize,
    returns: ReturnTypeFn,
    /// Creates the evaluator for one window partition.
    pub new_evaluator: EvaluatorFactory,
    signature: Signature,
}

impl StreamingFunction {
    fn new(name: &'static str, arguments: usize, returns: ReturnTypeFn, begin: EvaluatorFactory) -> Self {
        Self {
            name,
            arguments_min: arguments,
            returns,
            new_evaluator: begin,
            signature: Signature::variadic_any(Volatility::Immutable),
        }
    }
}

/// Returns all streaming window functions.
pub fn all() -> impl Iterator<Item = WindowUDF> {
    windows::all().into_iter().chain(values::all()).map(WindowUDF::from)
}

crate::identify_by!(StreamingFunction, |function| &function.name);

impl WindowUDFImpl for StreamingFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        let name = self.name.trim_start_matches('_');
        let fields = args.input_fields();
        if fields.len() < self.arguments_min {
            return Err(to_datafusion(error!(
                UndefinedFunction,
                "{} takes {} arguments", self.name, self.arguments_min
            )));
        }
        let Some(returns) = (self.returns)(fields[1].data_type()) else {
            let given = PgType::from_field(&fields[1]).name;
            return Err(to_datafusion(error!(UndefinedFunction, "{name} requires a numeric argument, not {given}")));
        };
        Ok(Arc::new(Field::new(args.name(), returns, true)))
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(self.clone()))
    }
}

impl PartitionEvaluator for StreamingFunction {
    fn evaluate_all(&mut self, arguments: &[ArrayRef], _: usize) -> Result<ArrayRef> {
        let mut walk = (self.new_evaluator)(arguments)?;
        let cells = walk.process_rows(arguments)?;
        match walk.finish() {
            Some(rest) => Ok(concat(&[&cells, &rest])?),
            None => Ok(cells),
        }
    }
}

/// Returns the value of an integer argument that is the same in every row.
fn constant_argument(argument: &ArrayRef) -> Result<i64> {
    Ok(to_numbers::<Int64Type>(argument)?.iter().next().flatten().unwrap_or(0))
}
