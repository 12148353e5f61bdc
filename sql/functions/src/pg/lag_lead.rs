//! `lag` and `lead` with an offset or a default value that varies from row to row. DataFusion's versions accept only
//! constants.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, new_null_array};
use arrow::compute::{cast, interleave};
use arrow::datatypes::{Field, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl};

use crate::to_numbers;

/// Returns `lag` or `lead` as a window function of a value, an offset and an optional default.
pub fn varying_lag_lead(is_lag: bool) -> Arc<WindowUDF> {
    Arc::new(WindowUDF::from(LagLead { is_lag, signature: Signature::variadic_any(Volatility::Immutable) }))
}

/// The window function `pg_lag` or `pg_lead`, which evaluates its offset and default for each row.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LagLead {
    is_lag: bool,
    signature: Signature,
}

impl WindowUDFImpl for LagLead {
    fn name(&self) -> &'static str {
        if self.is_lag { "pg_lag" } else { "pg_lead" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs<'_>) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(self.clone()))
    }

    fn field(&self, args: WindowUDFFieldArgs<'_>) -> Result<FieldRef> {
        // Types that are stored as text, such as enums, are named by the metadata of the value or of the default.
        let inputs = args.input_fields();
        let metadata = inputs.iter().step_by(2).map(|input| input.metadata()).find(|metadata| !metadata.is_empty());
        let field = Field::new(args.name(), inputs[0].data_type().clone(), true);
        Ok(Arc::new(
            field.with_metadata(metadata.filter(|_| inputs[0].data_type().is_string()).cloned().unwrap_or_default()),
        ))
    }
}

impl PartitionEvaluator for LagLead {
    fn evaluate_all(&mut self, args: &[ArrayRef], count: usize) -> Result<ArrayRef> {
        const VALUES: usize = 0;
        const DEFAULTS: usize = 1;
        const NULLS: usize = 2;
        let (values, offsets): (_, Int64Array) = (&args[0], to_numbers(&args[1])?);
        let nulls = new_null_array(values.data_type(), count);
        let defaults = cast(args.get(2).unwrap_or(&nulls), values.data_type())?;
        let source = |(row, offset): (usize, Option<i64>)| {
            let Some(offset) = offset.map(i128::from) else { return (NULLS, row) };
            let other = row as i128 + if self.is_lag { -offset } else { offset };
            usize::try_from(other).ok().filter(|other| *other < count).map_or((DEFAULTS, row), |other| (VALUES, other))
        };
        let sources: Vec<_> = offsets.iter().enumerate().map(source).collect();
        Ok(interleave(&[values.as_ref(), defaults.as_ref(), nulls.as_ref()], &sources)?)
    }
}
