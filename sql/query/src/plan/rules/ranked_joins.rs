//! Reads only the best rows of a table for an ORDER BY … LIMIT above its joins.
//!
//! The joins can drop any number of rows. So they run with a ranked scan, and run again with a wider one until enough
//! rows come out. This needs no trust in foreign keys. Start reading at [`RankedJoinExec::read_rows`].

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{JoinSide, JoinType, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::execution_plan::reset_plan_states;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::utils::build_join_schema;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream, execute_stream,
};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use model::scan::{Output, Ranking};

use crate::exec::boilerplate::{describe_one_partition, plan_methods};
use crate::exec::ordinals::has_ordinals;
use crate::exec::scan::VgroupScanExec;
use crate::exec::top_rows::{Cutoffs, RANKED_ROWS_MAX, TopRows, collect_few_rows, to_scores, unwrap_sort_key};
use crate::plan::workarounds::dynamic_filters::connect_filters;
use crate::tree::Tree;

type Plan = Arc<dyn ExecutionPlan>;

/// The first attempt succeeds if one in so many rows has a partner.
pub(crate) const ROWS_PER_PARTNER: usize = 2;
/// The factor by which each further attempt reads more rows.
const GROWTH: usize = 16;
/// The most bytes that an attempt holds back.
const HELD_BYTES_MAX: usize = 8 << 20;

/// Passes on the rows of joins, but may omit those that cannot be among the first of the sort above it.
#[derive(Clone)]
pub(crate) struct RankedJoinExec {
    input: Plan,
    /// The first key of the sort.
    key: PhysicalExprRef,
    /// The order and the limit of the sort.
    ranking: Ranking,
    /// Shared with the ranked scan, which it identifies.
    cutoffs: Arc<Cutoffs>,
    properties: Arc<PlanProperties>,
}

impl RankedJoinExec {
    /// Returns a new input for `sort`, if its first key is a column of a scan that can be ranked.
    pub(super) fn insert_below(sort: &SortExec) -> Result<Option<Plan>> {
        let first = sort.expr().first();
        let key = unwrap_sort_key(&first.expr);
        let Some((limit, (leaf, position))) = sort.fetch().zip(trace_key(sort.input(), key)) else { return Ok(None) };
        let Some(scan) = leaf.downcast_ref::<VgroupScanExec>().filter(|scan| scan.may_rank_below_joins) else {
            return Ok(None);
        };
        let Some(Output::Column(column)) = scan.output(position) else { return Ok(None) };
        if scan.unlimited_requests().is_none() || !has_ordinals(scan.schema().field(position).data_type()) {
            return Ok(None);
        }

        let options = first.options;
        let ranking = Ranking { column, descending: options.descending, nulls_first: options.nulls_first, rows: limit };
        let cutoffs = Cutoffs::new(position);
        let ranked: Plan =
            Arc::new(rank_scan(scan, &cutoffs, Some(Ranking { rows: limit * ROWS_PER_PARTNER, ..ranking })));
        let replace_leaf = |node: Plan| match Arc::ptr_eq(&node, leaf) {
            true => Ok(Transformed::yes(Arc::clone(&ranked))),
            false => Ok(Transformed::no(node)),
        };
        let input = Arc::clone(sort.input()).transform_up(replace_leaf).data()?;

        let properties = describe_one_partition(input.schema());
        Ok(Some(Arc::new(Self { input, key: Arc::clone(key), ranking, cutoffs, properties })))
    }

    /// Returns the rows of the first attempt that is complete.
    async fn read_rows(self, context: Arc<TaskContext>) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        let mut input = Arc::clone(&self.input);
        let mut requested = self.ranking.rows * ROWS_PER_PARTNER;
        loop {
            self.cutoffs.take_threshold();
            let rows = execute_stream(input, Arc::clone(&context))?;
            let Some(batches) = collect_few_rows(rows, HELD_BYTES_MAX).await? else { break };
            if self.is_complete(&batches)? {
                return Ok(futures::stream::iter(batches).map(Ok).boxed());
            }

            requested *= GROWTH;
            if requested > RANKED_ROWS_MAX {
                break;
            }
            input = self.renew_input(Some(Ranking { rows: requested, ..self.ranking }), &context)?;
        }
        Ok(execute_stream(self.renew_input(None, &context)?, context)?.boxed())
    }

    /// Returns whether enough rows rank at least as well as every row that a vgroup has omitted.
    fn is_complete(&self, batches: &[RecordBatch]) -> Result<bool> {
        let Some(threshold) = self.cutoffs.take_threshold() else { return Ok(true) };
        let mut certain_rows = 0;
        for batch in batches {
            let keys = self.key.evaluate(batch)?.into_array(batch.num_rows())?;
            certain_rows += to_scores(&keys, self.ranking)?.into_iter().filter(|score| *score >= threshold).count();
        }
        Ok(certain_rows >= self.ranking.rows)
    }

    /// Returns a copy of the input that has not run yet, and whose scan has another ranking or none.
    fn renew_input(&self, ranking: Option<Ranking>, context: &TaskContext) -> Result<Plan> {
        let is_ranked = |scan: &&VgroupScanExec| {
            let cutoffs = scan.top_rows().and_then(|top_rows| top_rows.cutoffs.as_ref());
            cutoffs.is_some_and(|cutoffs| Arc::ptr_eq(cutoffs, &self.cutoffs))
        };
        let replace_scan = |node: Plan| match node.downcast_ref::<VgroupScanExec>().filter(is_ranked) {
            Some(scan) => Ok(Transformed::yes(Arc::new(rank_scan(scan, &self.cutoffs, ranking)) as Plan)),
            None => Ok(Transformed::no(node)),
        };
        let input = reset_plan_states(Arc::clone(&self.input).transform_up(replace_scan).data()?)?;
        connect_filters(input, context.session_config().options())
    }
}

fn rank_scan(scan: &VgroupScanExec, cutoffs: &Arc<Cutoffs>, ranking: Option<Ranking>) -> VgroupScanExec {
    let cutoffs = Some(Arc::clone(cutoffs));
    scan.with_top_rows(ranking.map(|ranking| TopRows { cutoffs, ..TopRows::new(ranking, Vec::new()) }))
}

fn trace_key<'a>(plan: &'a Plan, key: &PhysicalExprRef) -> Option<(&'a Plan, usize)> {
    trace_column(plan, key.downcast_ref::<Column>()?.index())
}

/// Follows a column down through the operators that treat each of its rows independently and never pad it with NULL.
/// Returns the first other operator, and the column's position there.
fn trace_column(plan: &Plan, column: usize) -> Option<(&Plan, usize)> {
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        return trace_key(projection.input(), &projection.expr()[column].expr);
    }
    if let Some(filter) = plan.downcast_ref::<FilterExec>().filter(|filter| filter.fetch().is_none()) {
        return trace_column(filter.input(), filter.projection().as_ref().map_or(column, |kept| kept[column]));
    }

    let (join_type, projection) = if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        (*join.join_type(), &join.projection)
    } else if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>() {
        (*join.join_type(), join.projection())
    } else if plan.is::<CrossJoinExec>() {
        (JoinType::Inner, &None)
    } else {
        return Some((plan, column));
    };
    let [left, right] = plan.children()[..] else { return None };
    let (_, sources) = build_join_schema(&left.schema(), &right.schema(), &join_type);
    let source = &sources[projection.as_ref().map_or(column, |kept| kept[column])];
    match (source.side, join_type) {
        _ if plan.fetch().is_some() => None,
        (_, JoinType::Full) | (JoinSide::Left, JoinType::Right) | (JoinSide::Right, JoinType::Left) => None,
        (JoinSide::Left, _) => trace_column(left, source.index),
        (JoinSide::Right, _) => trace_column(right, source.index),
        (JoinSide::None, _) => None,
    }
}

impl fmt::Debug for RankedJoinExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_as(DisplayFormatType::Default, f)
    }
}

impl DisplayAs for RankedJoinExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RankedJoinExec: until {} rows by {}", self.ranking.rows, self.key)
    }
}

impl ExecutionPlan for RankedJoinExec {
    plan_methods!(name = "RankedJoinExec", properties, one_input, no_expressions);

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        Ok(Arc::new(Self { input: children.swap_remove(0), ..Arc::unwrap_or_clone(self) }))
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let batches = futures::stream::once(self.clone().read_rows(context)).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}
