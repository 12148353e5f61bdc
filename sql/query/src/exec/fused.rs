//! A fused operator that runs everything above a single leaf in one step if the leaf returns few rows.
//!
//! Most results are a few rows from one vgroup. Aggregating, sorting and projecting them takes less time than creating
//! and starting DataFusion's operators. Those operators are therefore created only if the leaf returns a second batch
//! or a large one.
//!
//! Start reading at [`ShortExec::try_from_plan`].

use std::fmt;
use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::execution::TaskContext;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::projection::ProjectionExpr;
use datafusion::physical_expr::{EquivalenceProperties, LexOrdering};
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::{SortExec, sort_batch};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, Partitioning, PlanProperties,
    SendableRecordBatchStream,
};
use futures::{StreamExt, TryStreamExt};

use super::aggregate::VgroupAggregateExec;
use super::boilerplate::plan_methods;
use super::local_aggregate::{WholeGroupsExec, can_finalize, stream_to_plan};
use super::scan::VgroupScanExec;

type Plan = Arc<dyn ExecutionPlan>;

/// The maximum number of input rows that the fused operator processes itself, as one batch. Larger inputs go to
/// DataFusion's operators, which manage their memory.
const ROWS_MAX: usize = 8192;

/// An aggregation, sort, limit or projection that [`ShortExec`] applies to the result of a scan, in place of a separate
/// DataFusion operator.
#[derive(Clone, Debug)]
pub(crate) enum FusedStep {
    /// Computes final aggregate results from partial states.
    Aggregate(FinalAggregate),
    /// Sorts the rows by the keys `by`.
    Sort {
        by: LexOrdering,
        fetch: Option<usize>,
    },
    Limit {
        skip: usize,
        fetch: Option<usize>,
    },
    Project {
        exprs: Vec<ProjectionExpr>,
        schema: SchemaRef,
    },
}

/// The final phase of an aggregation, which turns partial states into results.
#[derive(Clone, Debug)]
pub(crate) struct FinalAggregate {
    pub(crate) groups: PhysicalGroupBy,
    pub(crate) functions: Arc<[Arc<AggregateFunctionExpr>]>,
    /// The schema of the raw rows that are aggregated, before they are reduced to partial states.
    pub(crate) input_schema: SchemaRef,
    /// The output schema: the group columns and the aggregate results.
    pub(crate) schema: SchemaRef,
}

/// An operator that aggregates, sorts, limits and projects the result of a single-partition scan in one step. For a few
/// rows, this is faster than starting a DataFusion operator for each.
pub(crate) struct ShortExec {
    leaf: Plan,
    steps: Arc<[FusedStep]>,
    properties: Arc<PlanProperties>,
    /// The equivalent plan of DataFusion's operators, set if the input was too large. It is kept for its spill metrics.
    fallback: Arc<OnceLock<Plan>>,
}

impl ShortExec {
    fn try_new(leaf: Plan, steps: Vec<FusedStep>) -> std::result::Result<Self, (Plan, Vec<FusedStep>)> {
        let whole = leaf.downcast_ref::<VgroupAggregateExec>().is_none_or(VgroupAggregateExec::has_local_groups);
        let has_one_partition = leaf.output_partitioning().partition_count() == 1;
        let whole = whole && steps.iter().all(FusedStep::is_fusable);
        // Do not fuse steps that can stream, because the fused operator waits for the second batch.
        if !whole || !has_one_partition || !steps.iter().any(FusedStep::is_blocking) {
            return Err((leaf, steps));
        }
        let schema = steps.iter().rev().find_map(FusedStep::schema).cloned().unwrap_or_else(|| leaf.schema());
        let properties = PlanProperties::new(
            EquivalenceProperties::new(schema),
            Partitioning::UnknownPartitioning(1),
            EmissionType::Final,
            Boundedness::Bounded,
        );
        Ok(Self { leaf, steps: steps.into(), properties: Arc::new(properties), fallback: Arc::default() })
    }

    /// Returns a fused operator that is equivalent to `plan`, or `None` if one of its operators cannot be fused.
    pub(crate) fn try_from_plan(plan: &Plan) -> Option<Self> {
        let mut steps = Vec::new();
        let mut plan = plan;
        while !plan.is::<VgroupAggregateExec>() && !plan.is::<VgroupScanExec>() {
            if !plan.is::<CooperativeExec>() {
                steps.push(FusedStep::from_plan(plan)?);
            }
            let [child] = plan.children()[..] else { return None };
            plan = child;
        }
        steps.reverse();
        Self::try_new(Arc::clone(plan), steps).ok()
    }
}

impl FusedStep {
    fn from_plan(plan: &Plan) -> Option<Self> {
        let schema = plan.schema();
        if let Some(list) = plan.downcast_ref::<ProjectionExec>() {
            return Some(Self::Project { exprs: list.expr().to_vec(), schema });
        }
        if let Some(sort) = plan.downcast_ref::<SortExec>() {
            return Some(Self::Sort { by: sort.expr().clone(), fetch: sort.fetch() });
        }
        if let Some(limit) = plan.downcast_ref::<GlobalLimitExec>() {
            return Some(Self::Limit { skip: limit.skip(), fetch: limit.fetch() });
        }
        let whole = plan.downcast_ref::<WholeGroupsExec>().map(WholeGroupsExec::aggregate);
        let aggregate = whole.or_else(|| plan.downcast_ref::<AggregateExec>())?;
        let groups = aggregate.group_expr().clone();
        let functions = Arc::from(aggregate.aggr_expr());
        let finish = FinalAggregate { groups, functions, input_schema: aggregate.input_schema(), schema };
        can_finalize(aggregate).then_some(Self::Aggregate(finish))
    }

    /// Returns whether the step must see all its input before it returns any output.
    fn is_blocking(&self) -> bool {
        matches!(self, Self::Aggregate(_) | Self::Sort { .. })
    }

    /// Returns the output schema of the step, if it differs from the input schema.
    pub(crate) fn schema(&self) -> Option<&SchemaRef> {
        match self {
            Self::Aggregate(FinalAggregate { schema, .. }) | Self::Project { schema, .. } => Some(schema),
            Self::Sort { .. } | Self::Limit { .. } => None,
        }
    }

    /// Returns whether the step can be applied directly to a batch, without a DataFusion operator. This is false only
    /// for an aggregation with a function that has no `GroupsAccumulator`.
    fn is_fusable(&self) -> bool {
        let Self::Aggregate(finish) = self else { return true };
        finish.functions.iter().all(|function| function.groups_accumulator_supported())
    }

    /// Applies the step to a batch that holds the entire input.
    fn apply(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        match self {
            Self::Aggregate(finish) => finish.finalize(batch),
            Self::Sort { by, fetch } => sort_batch(batch, by, *fetch),
            Self::Limit { skip, fetch } => {
                let skip = batch.num_rows().min(*skip);
                let rows = batch.num_rows() - skip;
                Ok(batch.slice(skip, fetch.map_or(rows, |fetch| rows.min(fetch))))
            }
            Self::Project { exprs, schema } => {
                let rows = batch.num_rows();
                let column = |projected: &ProjectionExpr| projected.expr.evaluate(batch)?.into_array(rows);
                let columns = exprs.iter().map(column).collect::<Result<Vec<_>>>()?;
                let options = RecordBatchOptions::new().with_row_count(Some(rows));
                Ok(RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)?)
            }
        }
    }

    /// Builds the DataFusion operator that is equivalent to this step.
    fn build_operator(&self, input: Plan) -> Result<Plan> {
        Ok(match self {
            Self::Aggregate(finish) => finish.build_operator(input)?,
            Self::Sort { by, fetch } => Arc::new(SortExec::new(by.clone(), input).with_fetch(*fetch)),
            Self::Limit { skip, fetch } => Arc::new(GlobalLimitExec::new(input, *skip, *fetch)),
            Self::Project { exprs, .. } => Arc::new(ProjectionExec::try_new(exprs.iter().cloned(), input)?),
        })
    }
}

impl FinalAggregate {
    /// Computes the final results from `states`, in which each group must appear only once.
    fn finalize(&self, states: &RecordBatch) -> Result<RecordBatch> {
        super::local_aggregate::finalize_batch(self.groups.expr().len(), &self.functions, &self.schema, states)
    }

    fn build_operator(&self, input: Plan) -> Result<Plan> {
        let functions = self.functions.to_vec();
        let no_filters = vec![None; self.functions.len()];
        let groups = self.groups.clone();
        let rows = Arc::clone(&self.input_schema);
        let aggregate = AggregateExec::try_new(AggregateMode::Final, groups, functions, no_filters, input, rows)?;
        let whole = WholeGroupsExec::try_from_aggregate(&aggregate);
        Ok(whole.map_or_else(|| Arc::new(aggregate) as Plan, |whole| Arc::new(whole)))
    }
}

/// Builds the chain of DataFusion operators that is equivalent to `steps`.
fn build_unfused_plan(leaf: Plan, steps: &[FusedStep]) -> Result<Plan> {
    steps.iter().try_fold(Arc::new(CooperativeExec::new(leaf)) as Plan, |input, step| step.build_operator(input))
}

/// Applies `steps` to the rows of a leaf: directly if they fit in one small batch, and otherwise through DataFusion's
/// operators.
async fn execute_steps(
    mut input: SendableRecordBatchStream,
    steps: Arc<[FusedStep]>,
    context: Arc<TaskContext>,
    fallback: Arc<OnceLock<Plan>>,
) -> Result<SendableRecordBatchStream> {
    let first = input.next().await.transpose()?;
    let few = first.as_ref().is_none_or(|first| first.num_rows() <= ROWS_MAX);
    let second = if few && first.is_some() { input.next().await } else { None };
    // An aggregation without groups returns exactly one row, even for empty input.
    let expects_one_row =
        steps.iter().any(|step| matches!(step, FusedStep::Aggregate(finish) if finish.groups.is_empty()));
    let fits = !expects_one_row || first.as_ref().is_some_and(|first| first.num_rows() == 1);
    if few && second.is_none() && fits {
        let apply_steps = |first| steps.iter().try_fold(first, |batch, step| step.apply(&batch));
        let schema = steps.iter().rev().find_map(FusedStep::schema).cloned().unwrap_or_else(|| input.schema());
        let results = futures::stream::iter(first.map(apply_steps));
        return Ok(Box::pin(RecordBatchStreamAdapter::new(schema, results)));
    }
    let again = futures::stream::iter(first.map(Ok).into_iter().chain(second));
    let plan = build_unfused_plan(stream_to_plan(input.schema(), again.chain(input).boxed())?, &steps)?;
    fallback.get_or_init(|| plan).execute(0, context)
}

impl fmt::Debug for ShortExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShortExec").field("steps", &self.steps).field("leaf", &self.leaf).finish()
    }
}

impl DisplayAs for ShortExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |step: &FusedStep| match step {
            FusedStep::Aggregate(_) => "finish".to_owned(),
            FusedStep::Sort { by, fetch: None, .. } => format!("order by {by}"),
            FusedStep::Sort { by, fetch: Some(fetch), .. } => format!("first {fetch} by {by}"),
            FusedStep::Limit { skip, fetch } => format!("skip {skip}, fetch {fetch:?}"),
            FusedStep::Project { exprs, .. } => format!("{} columns", exprs.len()),
        };
        write!(f, "ShortExec: {}", self.steps.iter().map(name).collect::<Vec<_>>().join(", "))
    }
}

impl ExecutionPlan for ShortExec {
    // It shows no expressions because it is added after all rules have run.
    plan_methods!(name = "ShortExec", properties, no_expressions);

    fn children(&self) -> Vec<&Plan> {
        vec![&self.leaf]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        let leaf = children.swap_remove(0);
        let steps = Arc::clone(&self.steps);
        let properties = Arc::clone(&self.properties);
        Ok(Arc::new(Self { leaf, steps, properties, fallback: Arc::default() }))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = self.leaf.execute(partition, Arc::clone(&context))?;
        let rows =
            futures::stream::once(execute_steps(input, Arc::clone(&self.steps), context, Arc::clone(&self.fallback)));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows.try_flatten())))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        let mut metrics = MetricsSet::new();
        let mut next = self.fallback.get();
        while let Some(plan) = next {
            plan.metrics().iter().flat_map(MetricsSet::iter).for_each(|metric| metrics.push(Arc::clone(metric)));
            next = plan.children().first().copied();
        }
        Some(metrics)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{AsArray, BooleanArray, Int64Array, StringArray};
    use datafusion::arrow::compute::{SortOptions, concat_batches};
    use datafusion::arrow::datatypes::{DataType, Field, Int64Type, Schema};
    use datafusion::functions_aggregate::count::count_udaf;
    use datafusion::functions_aggregate::min_max::max_udaf;
    use datafusion::physical_expr::aggregate::AggregateExprBuilder;
    use datafusion::physical_expr::expressions::Column;
    use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};

    use super::*;

    fn schema(fields: &[(&str, DataType)]) -> SchemaRef {
        Arc::new(Schema::new(
            fields.iter().map(|(name, data_type)| Field::new(*name, data_type.clone(), true)).collect::<Vec<_>>(),
        ))
    }

    fn column(name: &str, at: usize) -> Arc<dyn PhysicalExpr> {
        Arc::new(Column::new(name, at))
    }

    /// Returns `count(v) AS n`, grouped by `g` or over all rows.
    fn count_aggregate(groups: &[(&str, DataType)]) -> FinalAggregate {
        let rows = schema(&[("g", DataType::Utf8), ("v", DataType::Int64)]);
        let count = AggregateExprBuilder::new(count_udaf(), vec![column("v", 1)]);
        let count = count.schema(Arc::clone(&rows)).alias("n").build().expect("an aggregate");
        let by = groups.iter().enumerate().map(|(at, (name, _))| (column(name, at), (*name).to_owned())).collect();
        let results = schema(&[groups, &[("n", DataType::Int64)]].concat());
        let groups = PhysicalGroupBy::new_single(by);
        let functions = Arc::from([Arc::new(count)]);
        FinalAggregate { groups, functions, input_schema: rows, schema: results }
    }

    /// Returns the result rows, and whether DataFusion's operators were needed.
    async fn run_steps(leaf: SchemaRef, batches: Vec<RecordBatch>, steps: Vec<FusedStep>) -> (RecordBatch, bool) {
        let leaf = stream_to_plan(leaf, futures::stream::iter(batches.into_iter().map(Ok)).boxed()).expect("a leaf");
        let plan: Plan = match ShortExec::try_new(leaf, steps) {
            Ok(short) => Arc::new(short),
            Err((leaf, steps)) => build_unfused_plan(leaf, &steps).expect("a plan"),
        };
        let rows: Vec<_> = plan.execute(0, Arc::default()).expect("it begins").try_collect().await.expect("it ends");
        let operators = !plan.is::<ShortExec>() || plan.metrics().is_some_and(|metrics| metrics.iter().count() > 0);
        (concat_batches(&plan.schema(), &rows).expect("batches of one schema"), operators)
    }

    /// Groups are finalized, sorted, limited and projected identically, regardless of the number of input batches.
    #[tokio::test]
    async fn fused_and_fallback_plans_agree() {
        let groups = [("g", DataType::Utf8)];
        let states = schema(&[("g", DataType::Utf8), ("n[count]", DataType::Int64)]);
        let many = ROWS_MAX as i64 + 1;
        let names = (0..many).map(|n| format!("{n:06}"));
        let large: Vec<(String, i64)> = names.map(|name| (name, 1)).collect();
        let small =
            |groups: &[(&str, i64)]| groups.iter().map(|(name, n)| ((*name).to_owned(), *n)).collect::<Vec<_>>();
        let to_batch = |groups: &Vec<(String, i64)>| {
            let names = StringArray::from_iter_values(groups.iter().map(|(name, _)| name));
            let counts = Int64Array::from_iter_values(groups.iter().map(|(_, count)| *count));
            RecordBatch::try_new(Arc::clone(&states), vec![Arc::new(names), Arc::new(counts)]).expect("states")
        };
        let options = SortOptions { descending: true, nulls_first: true };
        let by = LexOrdering::from([PhysicalSortExpr::new(column("g", 0), options)]);
        let exprs = vec![
            ProjectionExpr::new(column("n", 1), "rows".to_owned()),
            ProjectionExpr::new(column("g", 0), "of".to_owned()),
        ];
        let listed = schema(&[("rows", DataType::Int64), ("of", DataType::Utf8)]);
        let steps = vec![
            FusedStep::Aggregate(count_aggregate(&groups)),
            FusedStep::Sort { by, fetch: Some(3) },
            FusedStep::Limit { skip: 1, fetch: Some(2) },
            FusedStep::Project { exprs, schema: listed },
        ];
        let first_groups = small(&[("a", 1), ("c", 2), ("b", 3), ("d", 4)]);
        let second_groups = small(&[("c", 5), ("a", 6)]);
        let cases = [
            (vec![], vec![], false),
            (vec![&first_groups], vec![(2, "c"), (3, "b")], false),
            (vec![&first_groups, &second_groups], vec![(7, "c"), (3, "b")], true),
            (vec![&large], vec![(1, "008191"), (1, "008190")], true),
        ];
        for (batches, expected, many) in cases {
            let (rows, operators) =
                run_steps(Arc::clone(&states), batches.into_iter().map(to_batch).collect(), steps.clone()).await;
            let counts = rows.column(0).as_primitive::<Int64Type>();
            let names = rows.column(1).as_string::<i32>();
            let found: Vec<_> = counts.values().iter().copied().zip(names.iter().flatten()).collect();
            assert_eq!((found, operators), (expected, many));
        }
    }

    /// An empty input still has a count.
    #[tokio::test]
    async fn ungrouped_aggregate_returns_one_row() {
        let states = schema(&[("n[count]", DataType::Int64)]);
        for (counts, expected) in [(vec![], 0), (vec![vec![4]], 4), (vec![vec![4, 3]], 7), (vec![vec![4], vec![5]], 9)]
        {
            let batch = |counts| RecordBatch::try_new(Arc::clone(&states), vec![Arc::new(Int64Array::from(counts))]);
            let batches = counts.into_iter().map(|counts: Vec<i64>| batch(counts).expect("states")).collect();
            let (rows, _) =
                run_steps(Arc::clone(&states), batches, vec![FusedStep::Aggregate(count_aggregate(&[]))]).await;
            assert_eq!(rows.column(0).as_primitive::<Int64Type>().values(), &[expected]);
        }
    }

    /// `max` of booleans can finalize only one group at a time.
    #[tokio::test]
    async fn aggregate_without_groups_accumulator_uses_fallback() {
        let [rows, states, results] = ["b", "m[max]", "m"].map(|name| schema(&[(name, DataType::Boolean)]));
        let max = AggregateExprBuilder::new(max_udaf(), vec![column("b", 0)]).schema(Arc::clone(&rows)).alias("m");
        let functions = Arc::from([Arc::new(max.build().expect("an aggregate"))]);
        let finish =
            FinalAggregate { groups: PhysicalGroupBy::default(), functions, input_schema: rows, schema: results };
        let batch = RecordBatch::try_new(Arc::clone(&states), vec![Arc::new(BooleanArray::from(vec![true]))]);
        let (found, operators) =
            run_steps(states, vec![batch.expect("a state")], vec![FusedStep::Aggregate(finish)]).await;
        assert!(operators && found.column(0).as_boolean().value(0));
    }
}
