//! Decides where each operator of a finished physical plan runs.
//!
//! Every task keeps the partitions that its operators have in the undivided plan, so the properties on which the
//! optimizer has relied stay true. Rows leave a dnode only where the plan merges or repartitions them anyway, or where
//! it has a single partition. An operator that cannot be sent therefore keeps its whole pipeline on the coordinator.
//!
//! Start reading at [`Placement::place`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{DataFusionError, JoinType, Result};
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr::expressions::{Column, UnKnownColumn};
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec, PartitionMode};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::scalar_subquery::ScalarSubqueryExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::windows::BoundedWindowAggExec;
use datafusion::physical_plan::{ExecutionPlanProperties, Partitioning, replace_children_if_necessary};
use model::scan::Output;
use model::{DnodeId, VgroupId};

use super::codec::{can_replace, only_declares_properties};
use super::exchange::{CoordinatorExec, Leaders, StageExec};
use super::size::{ALL_LOCAL, NO_WORK, ScanSizes};
use super::{Obstacle, Plan};
use crate::exec::aggregate::VgroupAggregateExec;
use crate::exec::distinct::ValueRowsExec;
use crate::exec::partition_window::PartitionWindowExec;
use crate::exec::rank::RankExec;
use crate::exec::run_aggregate::RunAggregateExec;
use crate::exec::scan::VgroupScanExec;
use crate::exec::streaming_window::WalkExec;
use crate::plan::runtime::batch_size::BatchSizeExec;
use crate::plan::workarounds::dynamic_filters::find_source;
use crate::plan::workarounds::nested_loops::SingleUseExec;
use crate::tree::Tree;

/// The tasks in which an operator runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Location {
    /// One task has all rows.
    One(DnodeId),
    /// Each dnode of the query has a part of the rows. The operator has several partitions, so nothing above it takes
    /// one of them for the whole.
    All {
        /// Whether the hash of a row's keys has chosen its task, as well as its partition.
        is_shuffled: bool,
    },
}

/// An operator with its inputs, as it runs in tasks.
#[derive(Clone)]
struct Fragment {
    plan: Plan,
    location: Location,
    /// The estimated rows of its scans, or `None` if it reads no vgroup.
    rows: Option<usize>,
    /// Whether it does more than pass rows on.
    has_work: bool,
}

/// An operator of the undivided plan, with the ways to run it.
struct Placed {
    original: Plan,
    inputs: Vec<Placed>,
    /// The operator on the coordinator, with stages below it where they pay.
    local: Plan,
    /// The operator in tasks, if it and all its inputs can be sent.
    fragment: Option<Fragment>,
}

/// Divides one plan into stages.
pub(super) struct Placement<'a> {
    coordinator: DnodeId,
    /// The dnodes that lead a vgroup of the query.
    dnodes: Arc<[DnodeId]>,
    leaders: Leaders,
    sizes: &'a ScanSizes,
    /// Fails for an operator that cannot be sent.
    check: &'a dyn Fn(&Plan) -> Result<()>,
    /// The first operator, function or type that could not be sent.
    refused: Option<String>,
}

impl<'a> Placement<'a> {
    pub(super) fn new(
        coordinator: DnodeId,
        leaders: BTreeMap<VgroupId, DnodeId>,
        sizes: &'a ScanSizes,
        check: &'a dyn Fn(&Plan) -> Result<()>,
    ) -> Self {
        let dnodes = leaders.values().copied().collect::<BTreeSet<_>>().into_iter().collect();
        Self { coordinator, dnodes, leaders: Arc::new(leaders), sizes, check, refused: None }
    }

    /// Returns the plan with its stages, or the reason why it has none.
    pub(super) fn divide(mut self, plan: &Plan) -> Result<Result<Plan, Obstacle>> {
        let plan = self.place(&merge_results(plan)?)?.local;
        let (plan, stages) = StageExec::assign_numbers(plan)?;
        Ok(match self.refused {
            _ if stages > 0 => Ok(plan),
            Some(refused) => Err(format!("{refused} cannot be sent to other dnodes")),
            None if self.dnodes.iter().all(|dnode| *dnode == self.coordinator) => Err(ALL_LOCAL.to_owned()),
            None => Err(NO_WORK.to_owned()),
        })
    }

    fn place(&mut self, node: &Plan) -> Result<Placed> {
        let original = Arc::clone(node);
        // Its inputs run again for each step.
        if node.is::<RecursiveQueryExec>() {
            self.refused.get_or_insert_with(|| "a recursive query".to_owned());
            return Ok(Placed { original, inputs: Vec::new(), local: Arc::clone(node), fragment: None });
        }
        let inputs = node.children().into_iter().map(|input| self.place(input)).collect::<Result<Vec<_>>>()?;
        let fragment = self.build_fragment(node, &inputs)?;
        let staged = match node.downcast_ref::<RepartitionExec>() {
            Some(exchange) => self.merge_in_stages(&inputs[0], exchange)?.map(|rows| with_inputs(node, [rows])),
            None => self.run_in_stages(node, fragment.as_ref(), &inputs)?.map(Ok),
        };
        let local = match staged.transpose()?.filter(|staged| can_replace(staged, node)) {
            Some(staged) => staged,
            None => with_inputs(node, inputs.iter().map(|input| Arc::clone(&input.local)))?,
        };
        Ok(Placed { original, inputs, local, fragment })
    }

    /// Returns an operator for the coordinator that gets the rows of `node` from stages, if that is possible and pays.
    fn run_in_stages(&self, node: &Plan, fragment: Option<&Fragment>, inputs: &[Placed]) -> Result<Option<Plan>> {
        let is_forced = self.sizes.rows_min == 0;
        let pays = |fragment: &&Fragment| {
            fragment.rows.is_some_and(|rows| is_forced || fragment.has_work && rows >= self.sizes.rows_min)
        };
        let Some(Fragment { plan, location: location @ Location::One(dnode), .. }) = fragment.filter(pays) else {
            return Ok(None);
        };
        let head = match inputs {
            _ if count_partitions(node) > 1 => return Ok(None),
            [Placed { fragment: Some(Fragment { location: Location::All { .. }, .. }), .. }] => Arc::clone(plan),
            _ if *dnode == self.coordinator && !is_forced => return Ok(None),
            _ => self.create_stage(plan, *location).gather()?,
        };
        Ok(Some(Arc::new(CoordinatorExec::new(head, Arc::clone(node.properties())))))
    }

    /// Returns the input of a repartition on the coordinator as one partition from stages.
    fn merge_in_stages(&mut self, input: &Placed, exchange: &RepartitionExec) -> Result<Option<Plan>> {
        let rows = Arc::clone(&input.original);
        let inputs = std::slice::from_ref(input);
        let merge: Plan = match input.original.output_ordering().filter(|_| exchange.preserve_order()) {
            _ if count_partitions(&rows) == 1 => return Ok(None),
            Some(order) => Arc::new(SortPreservingMergeExec::new(order.clone(), rows)),
            None => Arc::new(CoalescePartitionsExec::new(rows)),
        };
        let fragment = self.build_fragment(&merge, inputs)?;
        self.run_in_stages(&merge, fragment.as_ref(), inputs)
    }

    /// Returns the fragment that runs `node` in stages, or `None` if it must stay on the coordinator. The first
    /// operator that is refused is recorded as the reason.
    fn build_fragment(&mut self, node: &Plan, inputs: &[Placed]) -> Result<Option<Fragment>> {
        // An operator can run in stages only if all its inputs do.
        let Some(parts) = inputs.iter().map(|input| input.fragment.as_ref()).collect::<Option<Vec<_>>>() else {
            return Ok(None);
        };
        if let Err(fault) = (self.check)(node) {
            tracing::debug!(operator = node.name(), %fault, "an operator stays on the coordinator");
            self.refused.get_or_insert_with(|| match fault {
                DataFusionError::NotImplemented(what) => what,
                _ => node.name().to_owned(),
            });
            return Ok(None);
        }

        let vgroups = scanned_vgroups(node);
        let place_at = |location| Ok::<_, DataFusionError>(Some((with_plans(node, &parts)?, location)));
        let placed = match (&parts[..], inputs) {
            ([], _) => place_at(self.locate_leaf(&vgroups))?,
            ([first @ Fragment { location: Location::One(_), .. }, rest @ ..], _)
                if rest.iter().all(|other| other.location == first.location) =>
            {
                place_at(first.location)?
            }
            _ if node.is::<UnionExec>() => match parts.iter().all(|part| matches!(part.location, Location::All { .. }))
            {
                true => place_at(Location::All { is_shuffled: false })?,
                false => None,
            },
            ([input], _) => self.place_above_all(node, input)?,
            (_, [left, right]) => self.place_join(node, left, right)?,
            _ => None,
        };

        let own_rows = (!vgroups.is_empty()).then(|| self.sizes.rows_of(node));
        let rows = parts.iter().filter_map(|part| part.rows).chain(own_rows).reduce(usize::saturating_add);
        let has_work = is_work(node) || parts.iter().any(|part| part.has_work);
        match placed.filter(|(plan, _)| can_replace(plan, node)) {
            Some((plan, location)) => Ok(Some(Fragment { plan, location, rows, has_work })),
            None => {
                self.refused.get_or_insert_with(|| match inputs {
                    _ if node.is::<UnionExec>() => "a UNION of a super table with other rows".to_owned(),
                    [_, _] => "this kind of join".to_owned(),
                    _ => node.name().to_owned(),
                });
                Ok(None)
            }
        }
    }

    fn locate_leaf(&self, vgroups: &[VgroupId]) -> Location {
        let mut leaders = vgroups.iter().map(|vgroup| self.leaders[vgroup]);
        let first = leaders.next().unwrap_or(self.coordinator);
        if leaders.all(|leader| leader == first) { Location::One(first) } else { Location::All { is_shuffled: false } }
    }

    /// Places an operator whose only input runs on all dnodes.
    fn place_above_all(&self, node: &Plan, input: &Fragment) -> Result<Option<(Plan, Location)>> {
        let in_tasks = with_plans(node, &[input])?;
        if is_merge(node) {
            // Each task merges its own partitions first, and applies the limit.
            let gathered = self.create_stage(&in_tasks, input.location).gather()?;
            return Ok(Some((with_inputs(node, [gathered])?, Location::One(self.coordinator))));
        }
        Ok(match node.downcast_ref().map(RepartitionExec::partitioning) {
            _ if count_partitions(node) == 1 => None,
            None => Some((in_tasks, input.location)),
            Some(Partitioning::Hash(keys, _)) if !keys.iter().any(|key| is_table_name(key, &input.plan)) => {
                Some((self.shuffle(input, keys, node)?, Location::All { is_shuffled: true }))
            }
            Some(_) => Some((in_tasks, Location::All { is_shuffled: false })),
        })
    }

    /// Places a join whose inputs are not both in one task.
    fn place_join(&self, node: &Plan, left: &Placed, right: &Placed) -> Result<Option<(Plan, Location)>> {
        let Some(probe) = &right.fragment else { return Ok(None) };
        if count_partitions(&left.original) > 1 {
            let sides = self.shuffle_side(left)?.zip(self.shuffle_side(right)?);
            let join = sides.map(|(left, right)| with_inputs(node, [left, right])).transpose()?;
            return Ok(join.map(|join| (join, Location::All { is_shuffled: true })));
        }
        let source = match (&left.inputs[..], &left.fragment) {
            // The tasks that have the rows send them directly.
            ([Placed { fragment: Some(parts), .. }], _)
                if left.original.is::<CoalescePartitionsExec>() && left.original.fetch().is_none() =>
            {
                self.create_stage(&with_plans(&left.original, &[parts])?, parts.location)
            }
            (_, Some(whole)) => self.create_stage(&whole.plan, whole.location),
            (_, None) => return Ok(None),
        };
        if matches!(probe.location, Location::All { .. }) && !can_repeat_left_side(node) {
            let left_rows = left.fragment.as_ref().and_then(|left| left.rows);
            return self.partition_join(node, source, left_rows, probe);
        }
        let mut build = source.broadcast(self.list_dnodes(probe.location).len())?;
        if node.is::<NestedLoopJoinExec>() {
            build = SingleUseExec::wrap(build);
        }
        Ok(Some((with_inputs(node, [build, Arc::clone(&probe.plan)])?, probe.location)))
    }

    /// Shuffles both sides of a hash join that would have collected its left side. A small left side that narrows the
    /// scans of the right one saves more than a shuffle would.
    fn partition_join(
        &self,
        node: &Plan,
        left: StageExec,
        left_rows: Option<usize>,
        right: &Fragment,
    ) -> Result<Option<(Plan, Location)>> {
        let Some(join) = node.downcast_ref::<HashJoinExec>().filter(|join| !join.null_aware) else { return Ok(None) };
        if left_rows.is_none_or(|rows| rows < self.sizes.rows_min) && !node.dynamic_expressions_produced().is_empty() {
            return Ok(None);
        }
        let (left_keys, right_keys): (Vec<_>, Vec<_>) = join.on().iter().cloned().unzip();
        let partitions = count_partitions(node);
        let tasks = self.dnodes.len();
        let sides = vec![
            left.shuffle(&left_keys, partitions, tasks)?,
            self.create_stage(&right.plan, right.location).shuffle(&right_keys, partitions, tasks)?,
        ];
        let join = join.builder().reset_state().with_partition_mode(PartitionMode::Partitioned);
        let join = join.with_new_children(sides)?.recompute_properties().build_exec()?;
        // The operators above were planned for a join that is not partitioned by its keys.
        Ok(Some((join, Location::All { is_shuffled: false })))
    }

    /// Returns one side of a partitioned join, with each row in the task that its keys choose.
    fn shuffle_side(&self, side: &Placed) -> Result<Option<Plan>> {
        let (Some(fragment), node) = (&side.fragment, &side.original) else { return Ok(None) };
        if fragment.location == (Location::All { is_shuffled: true }) {
            return Ok(Some(Arc::clone(&fragment.plan)));
        }
        if node.is::<SortExec>() && node.fetch().is_none() {
            return self.shuffle_side(&side.inputs[0])?.map(|rows| with_inputs(node, [rows])).transpose();
        }
        let Partitioning::Hash(keys, _) = node.output_partitioning() else { return Ok(None) };
        if keys.iter().any(|key| key.exists(|part| Ok(part.is::<UnKnownColumn>())).unwrap_or(true)) {
            return Ok(None);
        }
        let below = side.inputs.first().and_then(|input| input.fragment.as_ref());
        let source = below.filter(|_| node.is::<RepartitionExec>()).unwrap_or(fragment);
        Ok(Some(self.shuffle(source, keys, node)?).filter(|shuffled| can_replace(shuffled, node)))
    }

    /// Sends each row of `source` to the task that its `keys` choose. The result has the partitions and order of
    /// `like`.
    fn shuffle(&self, source: &Fragment, keys: &[PhysicalExprRef], like: &Plan) -> Result<Plan> {
        let stage = self.create_stage(&source.plan, source.location);
        let rows = stage.shuffle(keys, count_partitions(like), self.dnodes.len())?;
        Ok(match like.output_ordering() {
            Some(order) => Arc::new(SortExec::new(order.clone(), rows).with_preserve_partitioning(true)),
            None => rows,
        })
    }

    fn create_stage(&self, plan: &Plan, location: Location) -> StageExec {
        StageExec::new(Arc::clone(plan), self.list_dnodes(location), Arc::clone(&self.leaders))
    }

    fn list_dnodes(&self, location: Location) -> Arc<[DnodeId]> {
        match location {
            Location::One(dnode) => Arc::new([dnode]),
            Location::All { .. } => Arc::clone(&self.dnodes),
        }
    }
}

/// Makes the merges explicit with which the query and its scalar subqueries end, since stages end at merges. A merge
/// above the operator that runs the subqueries goes below it, because that operator stays on the coordinator.
fn merge_results(plan: &Plan) -> Result<Plan> {
    fn merge(plan: &Plan) -> Result<Plan> {
        match count_partitions(plan) {
            0 | 1 => Ok(Arc::clone(plan)),
            _ => lower_merge(Arc::new(CoalescePartitionsExec::new(Arc::clone(plan)))),
        }
    }
    fn lower_merge(node: Plan) -> Result<Plan> {
        match node.children()[..] {
            [runner] if is_merge(&node) && runner.is::<ScalarSubqueryExec>() => {
                let mut inputs: Vec<_> = runner.children().into_iter().cloned().collect();
                inputs[0] = with_inputs(&node, [Arc::clone(&inputs[0])])?;
                with_inputs(runner, inputs)
            }
            _ => Ok(Arc::clone(&node)),
        }
    }
    let rewrite = |node: Plan| match node.children().split_first().filter(|_| node.is::<ScalarSubqueryExec>()) {
        Some((main, subqueries)) => {
            let subqueries = subqueries.iter().map(|subquery| merge(subquery)).collect::<Result<Vec<_>>>()?;
            with_inputs(&node, [Arc::clone(main)].into_iter().chain(subqueries)).map(Transformed::yes)
        }
        None => lower_merge(Arc::clone(&node)).map(Transformed::yes),
    };
    merge(&Arc::clone(plan).transform_up(rewrite).data()?)
}

/// Returns whether each task can join a copy of the whole left side to its own part of the right side. It cannot if
/// the join returns left rows by whether any task has a partner for them.
fn can_repeat_left_side(join: &Plan) -> bool {
    let hash =
        join.downcast_ref::<HashJoinExec>().filter(|join| join.mode == PartitionMode::CollectLeft && !join.null_aware);
    let kind = hash.map(HashJoinExec::join_type).or(join.downcast_ref().map(NestedLoopJoinExec::join_type));
    use JoinType::{Inner, Right, RightAnti, RightMark, RightSemi};
    join.is::<CrossJoinExec>() || matches!(kind, Some(Inner | Right | RightSemi | RightAnti | RightMark))
}

/// Returns whether `key` is the name of the table from which a row of `plan` was read in this task. Rows with equal
/// names are then in one task already.
fn is_table_name(key: &PhysicalExprRef, plan: &Plan) -> bool {
    let Some(column) = key.downcast_ref::<Column>().map(Column::index) else { return false };
    if let Some(scan) = plan.downcast_ref::<VgroupScanExec>() {
        return scan.output(column) == Some(Output::TableName);
    }
    let inputs = plan.children();
    let Some(input) = inputs.last().filter(|_| !plan.is::<UnionExec>()) else { return false };
    let keeps_columns = only_declares_properties(plan)
        || plan.is::<BatchSizeExec>()
        || plan.is::<ValueRowsExec>()
        || plan.is::<WalkExec>()
        || plan.is::<RankExec>()
        || plan.is::<PartitionWindowExec>()
        || plan.is::<BoundedWindowAggExec>();
    let source = match plan.downcast_ref::<RunAggregateExec>() {
        Some(aggregate) => aggregate.keys().get(column).cloned(),
        None if keeps_columns => (column < input.schema().fields().len()).then(|| Arc::clone(key)),
        None => find_source(plan, inputs.len() - 1, column),
    };
    source.is_some_and(|source| is_table_name(&source, input))
}

/// Returns whether an operator filters or computes, rather than only passing rows on.
pub(super) fn is_work(node: &Plan) -> bool {
    let only_selects = |list: &ProjectionExec| list.expr().iter().all(|item| item.expr.is::<Column>());
    let passes_rows = node.children().is_empty()
        || is_merge(node)
        || only_declares_properties(node)
        || node.is::<RepartitionExec>()
        || node.is::<CooperativeExec>()
        || node.is::<UnionExec>()
        || node.downcast_ref().is_some_and(only_selects);
    !passes_rows
}

fn is_merge(node: &Plan) -> bool {
    node.is::<CoalescePartitionsExec>() || node.is::<SortPreservingMergeExec>()
}

/// Returns the vgroups that the scans of a plan read.
pub(super) fn list_vgroups(plan: &Plan) -> BTreeSet<VgroupId> {
    let mut vgroups = BTreeSet::new();
    let _ = plan.apply(|node| {
        vgroups.extend(scanned_vgroups(node));
        Ok(TreeNodeRecursion::Continue)
    });
    vgroups
}

fn scanned_vgroups(node: &Plan) -> Vec<VgroupId> {
    let rows = node.downcast_ref().map(VgroupScanExec::vgroups);
    rows.or_else(|| node.downcast_ref().map(VgroupAggregateExec::vgroups)).unwrap_or_default()
}

fn count_partitions(node: &Plan) -> usize {
    node.output_partitioning().partition_count()
}

fn with_inputs(node: &Plan, inputs: impl IntoIterator<Item = Plan>) -> Result<Plan> {
    replace_children_if_necessary(Arc::clone(node), inputs.into_iter().collect())
}

fn with_plans(node: &Plan, inputs: &[&Fragment]) -> Result<Plan> {
    with_inputs(node, inputs.iter().map(|input| Arc::clone(&input.plan)))
}
