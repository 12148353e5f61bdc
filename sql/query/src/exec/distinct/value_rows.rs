//! Turns the sets of a partial aggregation into rows.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::take_arrays;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::Result;
use datafusion::execution::TaskContext;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, Partitioning, PlanProperties,
    SendableRecordBatchStream,
};
use futures::TryStreamExt;

use crate::exec::boilerplate::plan_methods;
use crate::exec::encoding::{Decoder, Encoder, Portable};

/// The operator. Its output has the columns of its input, with a single value in the place of each set.
///
/// Each input row is passed on with NULL for its sets. Each member of a set then gets a row that has only the keys and
/// that value.
#[derive(Debug)]
pub(crate) struct ValueRowsExec {
    input: Arc<dyn ExecutionPlan>,
    key_count: usize,
    /// The columns that hold sets.
    sets: Vec<usize>,
    properties: Arc<PlanProperties>,
}

impl ValueRowsExec {
    pub(crate) fn new(input: Arc<dyn ExecutionPlan>, key_count: usize, sets: Vec<usize>) -> Self {
        let schema = input.schema();
        let fields = schema.fields().iter().enumerate().map(|(at, field)| match field.data_type() {
            _ if at < key_count => Field::clone(field),
            DataType::List(item) if sets.contains(&at) => Field::new(field.name(), item.data_type().clone(), true),
            _ => Field::clone(field).with_nullable(true),
        });
        let properties = PlanProperties::new(
            EquivalenceProperties::new(Arc::new(Schema::new(fields.collect::<Vec<_>>()))),
            Partitioning::UnknownPartitioning(input.output_partitioning().partition_count()),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        Self { input, key_count, sets, properties: Arc::new(properties) }
    }
}

/// Returns the rows for the members of the sets in one column of `groups`, in batches of up to `rows_max`.
fn list_members(
    groups: RecordBatch,
    column: usize,
    key_count: usize,
    schema: SchemaRef,
    rows_max: usize,
) -> impl Iterator<Item = Result<RecordBatch>> {
    let sets = groups.column(column).as_list::<i32>().clone();
    let offsets = sets.offsets().clone();
    let end = offsets[sets.len()] as usize;
    let mut group = 0;
    (offsets[0] as usize..end).step_by(rows_max).map(move |start| {
        let count = rows_max.min(end - start);
        let owners = UInt32Array::from_iter_values((start..start + count).map(|member| {
            while offsets[group + 1] as usize <= member {
                group += 1;
            }
            group as u32
        }));
        let mut columns = take_arrays(&groups.columns()[..key_count], &owners, None)?;
        columns.extend(schema.fields()[key_count..].iter().map(|field| new_null_array(field.data_type(), count)));
        columns[column] = sets.values().slice(start, count);
        Ok(RecordBatch::try_new(Arc::clone(&schema), columns)?)
    })
}

impl Portable for ValueRowsExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(&self.input)?;
        to.put(&self.key_count)?;
        to.put(&self.sets)
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self::new(from.take_plan()?, from.take()?, from.take()?)))
    }
}

impl DisplayAs for ValueRowsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ValueRowsExec")
    }
}

impl ExecutionPlan for ValueRowsExec {
    plan_methods!(name = "ValueRowsExec", properties, one_input, no_expressions);

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self::new(children.swap_remove(0), self.key_count, self.sets.clone())))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let rows_max = context.session_config().batch_size();
        let key_count = self.key_count;
        let sets = self.sets.clone();
        let schema = self.schema();
        let batches = self.input.execute(partition, context)?.map_ok(move |groups| {
            let mut columns = groups.columns().to_vec();
            let mut members = Vec::new();
            for &column in &sets {
                columns[column] = new_null_array(schema.field(column).data_type(), groups.num_rows());
                members.push(list_members(groups.clone(), column, key_count, Arc::clone(&schema), rows_max));
            }
            let states: Result<_> = RecordBatch::try_new(Arc::clone(&schema), columns).map_err(Into::into);
            futures::stream::iter(std::iter::once(states).chain(members.into_iter().flatten()))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.try_flatten())))
    }
}
