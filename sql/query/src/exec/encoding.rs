//! The means by which an operator writes itself to bytes for another dnode, and is built there again.
//!
//! The bytes have no version, because they travel only between identical builds. An operator reads its fields in the
//! order in which it wrote them. Whatever cannot be rebuilt exactly must be refused with [`refuse`].

use std::sync::Arc;

use arrow::datatypes::{Field, FieldRef, Schema, SchemaRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::{DataFusionError, Result, ScalarValue, internal_datafusion_err};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr, StandardWindowExpr};
use datafusion::physical_expr::{
    AcrossPartitions, ConstExpr, EquivalenceProperties, PhysicalExprRef, PhysicalSortExpr,
};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::{ExecutionPlan, Partitioning, PlanProperties, WindowExpr};
use datafusion_proto::physical_plan::from_proto::{parse_physical_sort_exprs, parse_physical_window_expr};
use datafusion_proto::physical_plan::to_proto::{serialize_physical_sort_exprs, serialize_physical_window_expr};
use datafusion_proto::physical_plan::{
    PhysicalExtensionCodec, PhysicalPlanDecodeContext, PhysicalProtoConverterExtension,
};
use datafusion_proto::protobuf;
use model::{DataPlane, VgroupId};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

type Plan = Arc<dyn ExecutionPlan>;

/// An operator that can run on another dnode.
pub(crate) trait Portable: ExecutionPlan {
    /// Writes the operator with its inputs.
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()>;

    /// Reads what [`Self::encode`] has written.
    fn decode(from: &mut Decoder<'_>) -> Result<Plan>;
}

/// Converts the inputs, expressions and functions of operators.
pub(crate) trait PlanConverter: PhysicalExtensionCodec + PhysicalProtoConverterExtension {
    /// Returns whether the dnode for which a plan is encoded reads `vgroup`.
    fn is_assigned(&self, vgroup: VgroupId) -> bool;

    /// Returns the data plane that decoded scans read.
    fn plane(&self) -> &Arc<dyn DataPlane>;
}

/// Returns the error that keeps an operator on the coordinator. EXPLAIN shows `what`.
pub(crate) fn refuse<T>(what: impl Into<String>) -> Result<T> {
    Err(DataFusionError::NotImplemented(what.into()))
}

/// Appends the parts of an operator or an expression to a buffer.
pub(crate) struct Encoder<'a> {
    pub(crate) converter: &'a dyn PlanConverter,
    bytes: Vec<u8>,
}

impl<'a> Encoder<'a> {
    pub(crate) fn new(converter: &'a dyn PlanConverter) -> Self {
        Self { converter, bytes: Vec::new() }
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.bytes
    }

    pub(crate) fn put(&mut self, value: &impl Serialize) -> Result<()> {
        postcard::to_extend(value, &mut self.bytes).map_err(coding_error)
    }

    pub(crate) fn put_message(&mut self, message: &impl Message) -> Result<()> {
        message.encode_length_delimited(&mut self.bytes).map_err(coding_error)
    }

    pub(crate) fn put_list<T>(&mut self, items: &[T], put: impl Fn(&mut Self, &T) -> Result<()>) -> Result<()> {
        self.put(&items.len())?;
        items.iter().try_for_each(|item| put(self, item))
    }

    pub(crate) fn put_plan(&mut self, plan: &Plan) -> Result<()> {
        self.put_message(&self.converter.execution_plan_to_proto(plan, self.converter)?)
    }

    pub(crate) fn put_expr(&mut self, expr: &PhysicalExprRef) -> Result<()> {
        self.put_message(&self.converter.physical_expr_to_proto(expr, self.converter)?)
    }

    pub(crate) fn put_exprs(&mut self, exprs: &[PhysicalExprRef]) -> Result<()> {
        self.put_list(exprs, Self::put_expr)
    }

    pub(crate) fn put_order(&mut self, keys: &[PhysicalSortExpr]) -> Result<()> {
        let keys = serialize_physical_sort_exprs(keys.iter().cloned(), self.converter, self.converter)?;
        self.put_list(&keys, |to, key| to.put_message(key))
    }

    pub(crate) fn put_scalar(&mut self, value: &ScalarValue) -> Result<()> {
        self.put_message(&protobuf::ScalarValue::try_from(value)?)
    }

    pub(crate) fn put_field(&mut self, field: &Field) -> Result<()> {
        check_field(field)?;
        self.put_message(&protobuf::Field::try_from(field)?)
    }

    pub(crate) fn put_schema(&mut self, schema: &Schema) -> Result<()> {
        schema.fields().iter().try_for_each(|field| check_field(field))?;
        self.put_message(&protobuf::Schema::try_from(schema)?)
    }

    /// Writes an operator's schema, its number of partitions, and what is known about the order of its rows.
    pub(crate) fn put_properties(&mut self, properties: &PlanProperties) -> Result<()> {
        let known = properties.equivalence_properties();
        self.put_schema(known.schema())?;
        self.put(&properties.partitioning.partition_count())?;
        let classes: Vec<Vec<_>> = known.eq_group().iter().map(|class| class.iter().cloned().collect()).collect();
        self.put_list(&classes, |to, class| to.put_exprs(class))?;
        self.put_list(&known.constants(), |to, constant| {
            to.put_expr(&constant.expr)?;
            to.put(&(constant.across_partitions != AcrossPartitions::Heterogeneous))
        })?;
        self.put_list(known.oeq_class(), |to, order| to.put_order(order))
    }

    /// Writes an aggregate call that has no ORDER BY.
    pub(crate) fn put_aggregate(&mut self, call: &AggregateFunctionExpr) -> Result<()> {
        if !call.order_bys().is_empty() || call.is_reversed() {
            return refuse("an ordered aggregate");
        }
        let mut definition = Vec::new();
        self.converter.try_encode_udaf(call.fun(), &mut definition)?;
        self.put(&(call.fun().name(), definition, call.name(), call.is_distinct(), call.ignore_nulls()))?;
        self.put_exprs(&call.expressions())
    }

    /// Writes a window call. DataFusion drops its FILTER, its direction and IGNORE NULLS, and shows them only in its
    /// debug output.
    pub(crate) fn put_window(&mut self, call: &Arc<dyn WindowExpr>) -> Result<()> {
        let mut message = serialize_physical_window_expr(call, self.converter, self.converter)?;
        let any = call.as_any();
        let plain = any.downcast_ref().map(PlainAggregateWindowExpr::get_aggregate_expr);
        let aggregate = plain.or(any.downcast_ref().map(SlidingAggregateWindowExpr::get_aggregate_expr));
        let is_complete = match (aggregate, any.downcast_ref::<StandardWindowExpr>()) {
            (Some(aggregate), _) => !aggregate.is_reversed() && format!("{call:?}").ends_with(" filter: None }"),
            (None, Some(standard)) => {
                let text = format!("{:?}", standard.get_standard_func_expr());
                message.ignore_nulls = text.ends_with(" is_reversed: false, ignore_nulls: true }");
                message.ignore_nulls || text.ends_with(" is_reversed: false, ignore_nulls: false }")
            }
            (None, None) => false,
        };
        if is_complete { self.put_message(&message) } else { refuse("a window function with FILTER or in reverse") }
    }
}

/// Refuses types such as `regclass`, whose text depends on the coordinator's catalog.
pub(crate) fn check_field(field: &Field) -> Result<()> {
    if sql_functions::pg::names_objects(field) { refuse("an object identifier type") } else { Ok(()) }
}

/// Reads what an [`Encoder`] has written. An expression needs the schema of the rows on which it is evaluated.
pub(crate) struct Decoder<'a> {
    pub(crate) converter: &'a dyn PlanConverter,
    pub(crate) context: &'a PhysicalPlanDecodeContext<'a>,
    bytes: &'a [u8],
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(
        converter: &'a dyn PlanConverter,
        context: &'a PhysicalPlanDecodeContext<'a>,
        bytes: &'a [u8],
    ) -> Self {
        Self { converter, context, bytes }
    }

    /// Returns the options with which functions are called.
    pub(crate) fn options(&self) -> Arc<ConfigOptions> {
        Arc::clone(self.context.task_ctx().session_config().options())
    }

    pub(crate) fn take<T: DeserializeOwned>(&mut self) -> Result<T> {
        let (value, rest) = postcard::take_from_bytes(self.bytes).map_err(coding_error)?;
        self.bytes = rest;
        Ok(value)
    }

    pub(crate) fn take_message<M: Message + Default>(&mut self) -> Result<M> {
        M::decode_length_delimited(&mut self.bytes).map_err(coding_error)
    }

    pub(crate) fn take_list<T>(&mut self, take: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        (0..self.take::<usize>()?).map(|_| take(self)).collect()
    }

    pub(crate) fn take_plan(&mut self) -> Result<Plan> {
        let message = self.take_message()?;
        self.converter.proto_to_execution_plan(&message, self.context)
    }

    pub(crate) fn take_expr(&mut self, schema: &Schema) -> Result<PhysicalExprRef> {
        let message = self.take_message()?;
        self.converter.proto_to_physical_expr(&message, schema, self.context)
    }

    pub(crate) fn take_exprs(&mut self, schema: &Schema) -> Result<Vec<PhysicalExprRef>> {
        self.take_list(|from| from.take_expr(schema))
    }

    pub(crate) fn take_order(&mut self, schema: &Schema) -> Result<Vec<PhysicalSortExpr>> {
        let keys = self.take_list(Self::take_message)?;
        parse_physical_sort_exprs(&keys, self.context, schema, self.converter)
    }

    pub(crate) fn take_scalar(&mut self) -> Result<ScalarValue> {
        Ok(ScalarValue::try_from(&self.take_message::<protobuf::ScalarValue>()?)?)
    }

    pub(crate) fn take_field(&mut self) -> Result<FieldRef> {
        Ok(Arc::new(Field::try_from(&self.take_message::<protobuf::Field>()?)?))
    }

    pub(crate) fn take_schema(&mut self) -> Result<SchemaRef> {
        Ok(Arc::new(Schema::try_from(&self.take_message::<protobuf::Schema>()?)?))
    }

    pub(crate) fn take_properties(&mut self) -> Result<Arc<PlanProperties>> {
        let schema = self.take_schema()?;
        let partitions = Partitioning::UnknownPartitioning(self.take()?);
        let mut known = EquivalenceProperties::new(Arc::clone(&schema));
        for class in self.take_list(|from| from.take_exprs(&schema))? {
            for pair in class.windows(2) {
                known.add_equal_conditions(Arc::clone(&pair[0]), Arc::clone(&pair[1]))?;
            }
        }
        known.add_constants(self.take_list(|from| {
            let (expr, is_uniform): (_, bool) = (from.take_expr(&schema)?, from.take()?);
            Ok(ConstExpr::new(expr, if is_uniform { AcrossPartitions::Uniform(None) } else { Default::default() }))
        })?)?;
        known.add_orderings(self.take_list(|from| from.take_order(&schema))?);
        Ok(Arc::new(PlanProperties::new(known, partitions, EmissionType::Incremental, Boundedness::Bounded)))
    }

    pub(crate) fn take_aggregate(&mut self, schema: &SchemaRef) -> Result<Arc<AggregateFunctionExpr>> {
        let (function, definition, name, is_distinct, ignores_nulls): (String, Vec<u8>, String, _, _) = self.take()?;
        let function = self.converter.try_decode_udaf(&function, &definition)?;
        let call = AggregateExprBuilder::new(function, self.take_exprs(schema)?).schema(Arc::clone(schema)).alias(name);
        Ok(Arc::new(call.with_distinct(is_distinct).with_ignore_nulls(ignores_nulls).build()?))
    }

    pub(crate) fn take_window(&mut self, schema: &Schema) -> Result<Arc<dyn WindowExpr>> {
        let message = self.take_message()?;
        parse_physical_window_expr(&message, self.context, schema, self.converter)
    }
}

/// Returns the error for bytes that cannot be written or read.
pub(crate) fn coding_error(cause: impl std::fmt::Display) -> DataFusionError {
    internal_datafusion_err!("could not convert a plan for another dnode: {cause}")
}
