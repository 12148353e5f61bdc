//! Removes the duplicates of a recursive UNION by SQL's equality. DataFusion compares the stored forms, which differ
//! for 24 hours and one day, for `1` and `1.0` in `jsonb`, and for a CHAR(n) with and without padding.

use std::fmt;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{DataType, Field, SchemaRef};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
};
use futures::StreamExt;
use parking_lot::Mutex;
use sql_functions::pg::casts::type_label::TypeLabel;
use sql_functions::pg::keyed_values::build_keys;

use super::boilerplate::plan_methods;

/// Makes a recursive UNION compare keys, if one of its columns needs that.
pub(crate) fn compare_keys(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let schema = node.schema();
    let query = node.downcast_ref::<RecursiveQueryExec>().filter(|query| query.is_distinct());
    let Some(query) = query.filter(|_| schema.fields().iter().any(|field| needs_key(field))) else {
        return Ok(Transformed::no(node));
    };

    let seen = Arc::new(Mutex::new(None));
    let filter = |input: &Arc<dyn ExecutionPlan>, is_first_term| -> Arc<dyn ExecutionPlan> {
        Arc::new(NewRowsExec { input: Arc::clone(input), seen: Arc::clone(&seen), is_first_term })
    };
    let first_term = filter(query.static_term(), true);
    let recursive_term = filter(query.recursive_term(), false);
    let query = RecursiveQueryExec::try_new(query.name().to_owned(), schema, first_term, recursive_term, false)?;
    Ok(Transformed::yes(Arc::new(query)))
}

fn needs_key(field: &Field) -> bool {
    TypeLabel::from_field(field).is_some_and(|label| label.needs_key())
        || field.data_type().is_nested()
        || matches!(field.data_type(), DataType::Interval(_))
}

/// The keys of the rows that both terms have returned.
struct SeenRows {
    keys: Box<dyn GroupValues>,
    labels: Vec<Option<TypeLabel>>,
    memory: MemoryReservation,
}

impl SeenRows {
    fn new(schema: SchemaRef, context: &TaskContext) -> Result<Self> {
        Ok(Self {
            labels: schema.fields().iter().map(|field| TypeLabel::from_field(field)).collect(),
            keys: new_group_values(schema, &GroupOrdering::None)?,
            memory: MemoryConsumer::new("the rows of a recursive UNION").register(context.memory_pool()),
        })
    }

    fn keep_new_rows(&mut self, batch: &RecordBatch) -> Result<RecordBatch> {
        let keys = batch.columns().iter().zip(&self.labels).map(|(values, label)| build_keys(values, label.as_ref()));
        let mut next_number = self.keys.len();
        let mut numbers = Vec::new();
        self.keys.intern(&keys.collect::<Result<Vec<_>>>()?, &mut numbers)?;
        self.memory.try_resize(self.keys.size())?;

        // New keys are numbered in the order of their first rows.
        let is_new = |number: usize| {
            let is_new = number >= next_number;
            next_number = next_number.max(number + 1);
            is_new
        };
        let mask = BooleanArray::from(numbers.into_iter().map(is_new).collect::<Vec<_>>());
        Ok(filter_record_batch(batch, &mask)?)
    }
}

/// Passes on the rows of one term that the query has not returned yet.
struct NewRowsExec {
    input: Arc<dyn ExecutionPlan>,
    seen: Arc<Mutex<Option<SeenRows>>>,
    /// Whether `input` is the non-recursive term, with which each run of the query starts.
    is_first_term: bool,
}

impl fmt::Debug for NewRowsExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl DisplayAs for NewRowsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for NewRowsExec {
    plan_methods!(name = "NewRowsExec", one_input, no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn with_new_children(self: Arc<Self>, mut inputs: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self { input: inputs.swap_remove(0), seen: Arc::clone(&self.seen), ..*self }))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        if self.is_first_term {
            *self.seen.lock() = Some(SeenRows::new(self.schema(), &context)?);
        }
        let seen = Arc::clone(&self.seen);
        let rows = self.input.execute(partition, context)?.map(move |batch| match seen.lock().as_mut() {
            Some(seen) => seen.keep_new_rows(&batch?),
            None => batch,
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}
