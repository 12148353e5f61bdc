//! Evaluates grouping keys and conditions once for each group that a vgroup returns, instead of once for each row.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray, RecordBatch, new_null_array};
use datafusion::arrow::compute::{cast, filter_record_batch};
use datafusion::arrow::datatypes::{DataType, FieldRef, Int64Type, SchemaRef};
use datafusion::common::Result;
use datafusion::physical_expr::PhysicalExpr;
use model::TimeRange;

/// Expressions over a scan that have one value for all rows of a requested group.
pub(crate) struct DerivedGroups {
    pub(crate) keys: Vec<Arc<dyn PhysicalExpr>>,
    pub(crate) conditions: Vec<Arc<dyn PhysicalExpr>>,
    /// The times for which the requested windows are right.
    pub(crate) valid: TimeRange,
    /// The columns of the scan, all nullable.
    pub(crate) scan_schema: SchemaRef,
    /// For each column of the scan, the column of the response that has its value.
    pub(crate) sources: Vec<Option<usize>>,
    /// The column of the response with the starts of the windows, or `usize::MAX` if the vgroups have cut them to the
    /// valid times.
    pub(crate) window: usize,
}

impl DerivedGroups {
    /// Returns the groups that satisfy the conditions, and for each a row of the scan that stands for it.
    pub(super) fn select(&self, mut groups: RecordBatch) -> Result<(RecordBatch, RecordBatch)> {
        if self.keys.is_empty() && self.conditions.is_empty() {
            return Ok((groups.clone(), groups));
        }
        let mut rows = self.build_rows(&groups)?;
        for condition in &self.conditions {
            let holds = condition.evaluate(&rows)?.into_array(rows.num_rows())?;
            groups = filter_record_batch(&groups, holds.as_boolean())?;
            rows = filter_record_batch(&rows, holds.as_boolean())?;
        }
        Ok((groups, rows))
    }

    fn build_rows(&self, groups: &RecordBatch) -> Result<RecordBatch> {
        // A window can start before the valid times, and `i64::MIN` would be read as `-infinity`.
        let earliest = self.valid.min.max(i64::MIN + 1);
        let build_column = |(field, source): (&FieldRef, &Option<usize>)| match *source {
            Some(at) if at == self.window => {
                let starts = cast(groups.column(at), &DataType::Int64)?;
                cast(
                    &starts.as_primitive::<Int64Type>().unary::<_, Int64Type>(|start| start.max(earliest)),
                    field.data_type(),
                )
            }
            Some(at) => cast(groups.column(at), field.data_type()),
            None => Ok(new_null_array(field.data_type(), groups.num_rows())),
        };
        let fields = self.scan_schema.fields();
        let columns = fields.iter().zip(&self.sources).map(build_column).collect::<Result<_, _>>()?;
        Ok(RecordBatch::try_new(Arc::clone(&self.scan_schema), columns)?)
    }
}
