//! Converts the plan of a task to bytes and back.
//!
//! `datafusion-proto` converts DataFusion's own operators, and ours implement [`Portable`]. Only what is listed in
//! [`OPERATORS`], [`expressions`] and [`functions`] can leave the coordinator.
//!
//! Start reading at [`PlanCodec::check`].

mod expressions;
pub(super) mod functions;

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::common::Result;
use datafusion::datasource::source::DataSourceExec;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{AggregateUDF, WindowUDF};
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::buffer::BufferExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::limit::{GlobalLimitExec, LocalLimitExec};
use datafusion::physical_plan::memory::LazyMemoryExec;
use datafusion::physical_plan::placeholder_row::PlaceholderRowExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::unnest::UnnestExec;
use datafusion::physical_plan::windows::BoundedWindowAggExec;
use datafusion::physical_plan::{ExecutionPlanProperties, InputOrderMode};
use datafusion_distributed::{BroadcastExec, DistributedCodec, NetworkBoundaryExt};
use datafusion_proto::physical_plan::{
    PhysicalExtensionCodec, PhysicalPlanDecodeContext, PhysicalPlanNodeExt, PhysicalProtoConverterExtension,
};
use datafusion_proto::protobuf::physical_plan_node::PhysicalPlanType;
use datafusion_proto::protobuf::{PhysicalExprNode, PhysicalExtensionNode, PhysicalPlanNode};
use futures::StreamExt;
use model::{DataPlane, VgroupId};
use parking_lot::Mutex;

use super::Plan;
use crate::exec::aggregate::VgroupAggregateExec;
use crate::exec::asof_join::NearestExec;
use crate::exec::checkpoints::{add_checkpoint, remove_checkpoint};
use crate::exec::distinct::{DistinctStatesExec, ValueRowsExec};
use crate::exec::encoding::{Decoder, Encoder, PlanConverter, Portable, check_field, coding_error, refuse};
use crate::exec::group_sort::GroupSortExec;
use crate::exec::local_aggregate::WholeGroupsExec;
use crate::exec::partition_window::PartitionWindowExec;
use crate::exec::pass_through::PassThroughExec;
use crate::exec::pipe::wrap_in_pipe;
use crate::exec::rank::RankExec;
use crate::exec::run_aggregate::RunAggregateExec;
use crate::exec::scan::VgroupScanExec;
use crate::exec::streaming_window::WalkExec;
use crate::plan::rules::coalesce::{GATHER_NAME, gather_batches};
use crate::plan::runtime::batch_size::BatchSizeExec;
use crate::plan::workarounds::nested_loops::SingleUseExec;
use functions::FunctionTable;
use syntax::stack::with_large_stack;

/// The conversion of one kind of operator.
struct OperatorCodec {
    applies: fn(&Plan) -> bool,
    encode: fn(&Plan, &mut Encoder<'_>) -> Result<()>,
    decode: fn(&mut Decoder<'_>) -> Result<Plan>,
}

impl OperatorCodec {
    const fn of<T: Portable>() -> Self {
        Self {
            applies: |plan| plan.is::<T>(),
            encode: |plan, to| plan.downcast_ref::<T>().map_or_else(|| refuse(plan.name()), |node| node.encode(to)),
            decode: T::decode,
        }
    }
}

/// The operators that can run on another dnode. Each computes a partition from the same partition of its inputs, unless
/// `placement` has a rule for it.
const OPERATORS: [OperatorCodec; 19] = [
    OperatorCodec { applies: is_builtin, encode: encode_builtin, decode: decode_builtin },
    OperatorCodec::of::<VgroupScanExec>(),
    OperatorCodec::of::<VgroupAggregateExec>(),
    OperatorCodec::of::<WholeGroupsExec>(),
    OperatorCodec::of::<RunAggregateExec>(),
    OperatorCodec::of::<ValueRowsExec>(),
    OperatorCodec::of::<DistinctStatesExec>(),
    OperatorCodec::of::<GroupSortExec>(),
    OperatorCodec::of::<BoundedWindowAggExec>(),
    OperatorCodec::of::<PartitionWindowExec>(),
    OperatorCodec::of::<WalkExec>(),
    OperatorCodec::of::<RankExec>(),
    OperatorCodec::of::<NearestExec>(),
    OperatorCodec::of::<SingleUseExec>(),
    OperatorCodec::of::<BatchSizeExec>(),
    OperatorCodec::of::<BroadcastExec>(),
    OperatorCodec { applies: |plan| plan.is_network_boundary(), encode: encode_boundary, decode: decode_boundary },
    OperatorCodec {
        applies: |plan| plan.name() == GATHER_NAME,
        encode: |plan, to| to.put_plan(plan.children()[0]),
        decode: |from| from.take_plan().map(gather_batches),
    },
    OperatorCodec {
        applies: only_declares_properties,
        encode: |plan, to| to.put_plan(plan.children()[0]).and_then(|()| to.put_properties(plan.properties())),
        decode: |from| Ok(PassThroughExec::declare(from.take_plan()?, from.take_properties()?)),
    },
];

fn is_builtin(plan: &Plan) -> bool {
    macro_rules! is_any {
        ($($operator:ty),+) => { $(plan.is::<$operator>())||+ };
    }
    is_any!(ProjectionExec, FilterExec, AggregateExec, SortExec, UnnestExec, LocalLimitExec, UnionExec)
        || is_any!(CooperativeExec, BufferExec, RepartitionExec, CoalescePartitionsExec, SortPreservingMergeExec)
        || is_any!(HashJoinExec, SortMergeJoinExec, NestedLoopJoinExec, CrossJoinExec)
        || is_any!(EmptyExec, PlaceholderRowExec, DataSourceExec, LazyMemoryExec)
        // The offset is sent with 32 bits.
        || plan.downcast_ref::<GlobalLimitExec>().is_some_and(|limit| u32::try_from(limit.skip()).is_ok())
}

/// Returns whether an operator passes its input through, and exists only for what it tells the optimizer.
pub(super) fn only_declares_properties(plan: &Plan) -> bool {
    plan.is::<PassThroughExec>() && plan.children().len() == 1
}

fn encode_builtin(plan: &Plan, to: &mut Encoder<'_>) -> Result<()> {
    let converter = to.converter;
    to.put_message(&PhysicalPlanNode::try_from_physical_plan_with_converter(Arc::clone(plan), converter, converter)?)
}

fn decode_builtin(from: &mut Decoder<'_>) -> Result<Plan> {
    from.take_message::<PhysicalPlanNode>()?.try_into_physical_plan_with_context(from.context, from.converter)
}

/// Writes the receiving end of an exchange. The library omits the order of its rows.
fn encode_boundary(plan: &Plan, to: &mut Encoder<'_>) -> Result<()> {
    let mut bytes = Vec::new();
    DistributedCodec.try_encode(Arc::clone(plan), &mut bytes, to.converter)?;
    to.put(&bytes)?;
    to.put_properties(plan.properties())
}

fn decode_boundary(from: &mut Decoder<'_>) -> Result<Plan> {
    let bytes: Vec<u8> = from.take()?;
    let boundary = DistributedCodec.try_decode(&bytes, &[], from.context.task_ctx(), from.converter)?;
    Ok(PassThroughExec::declare(boundary, from.take_properties()?))
}

impl Portable for BroadcastExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(self.input())?;
        to.put(&self.consumer_task_count())
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Plan> {
        // The broadcast would take a panic of its input for the end of the rows.
        let input = wrap_in_pipe("CatchPanicExec", from.take_plan()?, |rows, _| {
            let panicked = |_| coding_error("the input of a broadcast panicked");
            AssertUnwindSafe(rows).catch_unwind().map(move |batch| batch.map_err(panicked)?).boxed()
        });
        Ok(Arc::new(Self::new(input, from.take()?)))
    }
}

impl Portable for BoundedWindowAggExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(self.input())?;
        to.put_list(self.window_expr(), Encoder::put_window)?;
        let sorted_keys = match &self.input_order_mode {
            InputOrderMode::Sorted => None,
            InputOrderMode::PartiallySorted(keys) => Some(keys.clone()),
            InputOrderMode::Linear => Some(Vec::new()),
        };
        to.put(&(sorted_keys, !self.partition_keys().is_empty()))
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Plan> {
        let input = from.take_plan()?;
        let calls = from.take_list(|from| from.take_window(&input.schema()))?;
        let (sorted_keys, is_partitioned): (Option<Vec<usize>>, _) = from.take()?;
        let mode = match sorted_keys {
            None => InputOrderMode::Sorted,
            Some(keys) if keys.is_empty() => InputOrderMode::Linear,
            Some(keys) => InputOrderMode::PartiallySorted(keys),
        };
        Ok(Arc::new(Self::try_new(calls, input, mode, is_partitioned)?))
    }
}

/// Encodes or decodes one plan.
pub(super) struct PlanCodec {
    functions: Arc<FunctionTable>,
    plane: Arc<dyn DataPlane>,
    /// The vgroups that the encoded plan reads.
    assigned: BTreeSet<VgroupId>,
    /// The inputs of which only the properties are encoded.
    omitted: Vec<Plan>,
    /// The decoded dynamic filters by their ids. A join shares one with the scans below it.
    shared: Mutex<HashMap<u64, PhysicalExprRef>>,
}

impl PlanCodec {
    pub(super) fn new(functions: &Arc<FunctionTable>, plane: &Arc<dyn DataPlane>) -> Self {
        let functions = Arc::clone(functions);
        let plane = Arc::clone(plane);
        Self { functions, plane, assigned: BTreeSet::new(), omitted: Vec::new(), shared: Mutex::default() }
    }

    /// Encodes a plan for the dnode that reads the vgroups in `assigned`.
    pub(super) fn encode(self, plan: &Plan, assigned: BTreeSet<VgroupId>) -> Result<Vec<u8>> {
        Self { assigned, ..self }.encode_operator(plan)
    }

    /// Decodes a plan whose functions run with the options of `context`.
    pub(super) fn decode(self, bytes: &[u8], context: &TaskContext) -> Result<Plan> {
        self.decode_operator(bytes, &PhysicalPlanDecodeContext::new(context, &self))
    }

    /// Fails unless an operator, apart from its inputs, is the same after it has been encoded and decoded.
    pub(super) fn check(self, operator: &Plan, context: &TaskContext) -> Result<()> {
        operator.schema().fields().iter().try_for_each(|field| check_field(field))?;
        let codec = Self { omitted: operator.children().into_iter().cloned().collect(), ..self };
        let bytes = codec.encode_operator(operator)?;
        let copy = codec.decode(&bytes, context)?;
        if copy.fetch() == operator.fetch() && can_replace(&copy, operator) { Ok(()) } else { refuse(operator.name()) }
    }

    fn encode_operator(&self, plan: &Plan) -> Result<Vec<u8>> {
        if self.omitted.iter().any(|input| Arc::ptr_eq(input, plan)) {
            let stand_in =
                PassThroughExec::declare(Arc::new(EmptyExec::new(plan.schema())), Arc::clone(plan.properties()));
            return self.encode_operator(&stand_in);
        }
        let plan = &remove_checkpoint(Arc::clone(plan)).data;
        let Some(kind) = OPERATORS.iter().position(|codec| (codec.applies)(plan)) else { return refuse(plan.name()) };
        let mut to = Encoder::new(self);
        to.put(&kind)?;
        with_large_stack(|| (OPERATORS[kind].encode)(plan, &mut to))?;
        Ok(to.finish())
    }

    fn decode_operator(&self, bytes: &[u8], context: &PhysicalPlanDecodeContext<'_>) -> Result<Plan> {
        let mut from = Decoder::new(self, context, bytes);
        let codec = OPERATORS.get(from.take::<usize>()?).ok_or_else(|| coding_error("unknown operator"))?;
        Ok(add_checkpoint(with_large_stack(|| (codec.decode)(&mut from))?)?.data)
    }
}

/// Returns whether `new` has all the properties of `old` on which the operators above it may rely.
pub(super) fn can_replace(new: &Plan, old: &Plan) -> bool {
    let has_order = |order: &datafusion::physical_expr::LexOrdering| {
        new.equivalence_properties().ordering_satisfy(order.iter().cloned()).unwrap_or(false)
    };
    new.schema().fields() == old.schema().fields()
        && new.output_partitioning().partition_count() == old.output_partitioning().partition_count()
        && old.equivalence_properties().oeq_class().iter().all(has_order)
}

impl PlanConverter for PlanCodec {
    fn is_assigned(&self, vgroup: VgroupId) -> bool {
        self.assigned.contains(&vgroup)
    }

    fn plane(&self) -> &Arc<dyn DataPlane> {
        &self.plane
    }
}

/// Every operator becomes an extension, which is opaque. Protobuf's limit on nesting then applies to each by itself.
impl PhysicalProtoConverterExtension for PlanCodec {
    fn execution_plan_to_proto(&self, plan: &Plan, _: &dyn PhysicalExtensionCodec) -> Result<PhysicalPlanNode> {
        let extension = PhysicalExtensionNode { node: self.encode_operator(plan)?, inputs: Vec::new() };
        Ok(PhysicalPlanNode { physical_plan_type: Some(PhysicalPlanType::Extension(extension)) })
    }

    fn proto_to_execution_plan(
        &self,
        node: &PhysicalPlanNode,
        context: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Plan> {
        match &node.physical_plan_type {
            Some(PhysicalPlanType::Extension(extension)) => self.decode_operator(&extension.node, context),
            _ => Err(coding_error("an operator is not an extension")),
        }
    }

    fn physical_expr_to_proto(
        &self,
        expr: &PhysicalExprRef,
        _: &dyn PhysicalExtensionCodec,
    ) -> Result<PhysicalExprNode> {
        with_large_stack(|| expressions::encode(self, expr))
    }

    fn proto_to_physical_expr(
        &self,
        node: &PhysicalExprNode,
        schema: &Schema,
        context: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<PhysicalExprRef> {
        let expr = with_large_stack(|| expressions::decode(self, node, schema, context))?;
        let Some(id) = node.expr_id else { return Ok(expr) };
        let shared = Arc::clone(self.shared.lock().entry(id).or_insert_with(|| Arc::clone(&expr)));
        shared.with_new_children(expr.children().into_iter().cloned().collect())
    }
}

impl PhysicalExtensionCodec for PlanCodec {
    fn try_encode(&self, plan: Plan, _: &mut Vec<u8>, _: &dyn PhysicalProtoConverterExtension) -> Result<()> {
        refuse(plan.name())
    }

    fn try_decode(
        &self,
        _: &[u8],
        _: &[Plan],
        _: &TaskContext,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Plan> {
        Err(coding_error("unknown operator"))
    }

    fn try_encode_udaf(&self, function: &AggregateUDF, bytes: &mut Vec<u8>) -> Result<()> {
        self.functions.aggregates.find(function.name(), function).map(|variant| bytes.push(variant))
    }

    fn try_decode_udaf(&self, name: &str, bytes: &[u8]) -> Result<Arc<AggregateUDF>> {
        self.functions.aggregates.get(name, bytes.first().copied())
    }

    fn try_encode_udwf(&self, function: &WindowUDF, bytes: &mut Vec<u8>) -> Result<()> {
        self.functions.windows.find(function.name(), function).map(|variant| bytes.push(variant))
    }

    fn try_decode_udwf(&self, name: &str, bytes: &[u8]) -> Result<Arc<WindowUDF>> {
        self.functions.windows.get(name, bytes.first().copied())
    }
}

impl fmt::Debug for PlanCodec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlanCodec").field("assigned", &self.assigned).finish_non_exhaustive()
    }
}
