//! Walks: functions that see the rows of a partition once, oldest first, and give a cell for each.
//!
//! They are window functions to DataFusion, whose first argument is the time. `exec::walk` runs them batch by batch; beside other
//! window functions they get a partition in one piece. [`windows`] numbers windows, [`values`] has DIFF and its kin.

#[cfg(test)]
mod tests;
mod values;
mod windows;

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use datafusion::common::Result;
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl};
use model::error;

use super::numbers;
use crate::error::to_datafusion;
use syntax::pgtype::PgType;

/// One function on its way through one partition.
pub(crate) trait Walk: Send {
    /// Takes the arguments of the next rows. Gives cells for as many rows as are decided, oldest first; the others wait.
    fn rows(&mut self, arguments: &[ArrayRef]) -> Result<ArrayRef>;

    /// The partition has ended: the cells of the rows that wait.
    fn end(&mut self) -> Option<ArrayRef> {
        None
    }
}

impl<F: FnMut(&[ArrayRef]) -> Result<ArrayRef> + Send> Walk for F {
    fn rows(&mut self, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        self(arguments)
    }
}

/// Makes a walk for a partition that begins with these arguments.
pub(crate) type Begin = fn(&[ArrayRef]) -> Result<Box<dyn Walk>>;

/// The type of the cells, by that of the argument behind the time; None if the function does not take it.
type Returns = fn(&DataType) -> Option<DataType>;

/// A walk as a window function.
#[derive(Clone, Debug)]
pub(crate) struct Walker {
    name: &'static str,
    /// How many arguments it needs.
    arguments: usize,
    returns: Returns,
    pub(crate) begin: Begin,
    signature: Signature,
}

impl Walker {
    fn new(name: &'static str, arguments: usize, returns: Returns, begin: Begin) -> Self {
        Self { name, arguments, returns, begin, signature: Signature::variadic_any(Volatility::Immutable) }
    }
}

/// Every walk.
pub(crate) fn all() -> impl Iterator<Item = WindowUDF> {
    windows::all().into_iter().chain(values::all()).map(WindowUDF::from)
}

impl PartialEq for Walker {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Walker {}

impl Hash for Walker {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl WindowUDFImpl for Walker {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        let (name, fields) = (self.name.trim_start_matches('_'), args.input_fields());
        if fields.len() < self.arguments {
            return Err(to_datafusion(error!(UndefinedFunction, "{} takes {} arguments", self.name, self.arguments)));
        }
        let Some(returns) = (self.returns)(fields[1].data_type()) else {
            let given = PgType::of(&fields[1]).name;
            return Err(to_datafusion(error!(UndefinedFunction, "{name} takes a number, not {given}")));
        };
        Ok(Arc::new(Field::new(args.name(), returns, true)))
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(self.clone()))
    }
}

impl PartitionEvaluator for Walker {
    fn evaluate_all(&mut self, arguments: &[ArrayRef], _: usize) -> Result<ArrayRef> {
        let mut walk = (self.begin)(arguments)?;
        let cells = walk.rows(arguments)?;
        match walk.end() {
            Some(rest) => Ok(concat(&[&cells, &rest])?),
            None => Ok(cells),
        }
    }
}

/// An argument that is the same whole number in every row.
fn constant(argument: &ArrayRef) -> Result<i64> {
    Ok(numbers::<Int64Type>(argument)?.iter().next().flatten().unwrap_or(0))
}
