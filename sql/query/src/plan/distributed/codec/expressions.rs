//! Converts the expressions that `datafusion-proto` lacks or changes.
//!
//! It drops the metadata of literals, casts and results, which holds their PostgreSQL types. It also drops the options
//! of casts, and finds functions by name alone.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::CastOptions;
use arrow::datatypes::{Field, Schema};
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use datafusion::common::metadata::FieldMetadata;
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::physical_planning_context::{ScalarSubqueryResults, SubqueryIndex};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF};
use datafusion::physical_expr::expressions::{CastExpr, DynamicFilterPhysicalExpr, Literal};
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_expr::{PhysicalExpr, PhysicalExprRef, ScalarFunctionExpr};
use datafusion_proto::physical_plan::PhysicalPlanDecodeContext;
use datafusion_proto::physical_plan::from_proto::parse_physical_expr_with_converter;
use datafusion_proto::physical_plan::to_proto::serialize_physical_expr_with_converter;
use datafusion_proto::protobuf::physical_expr_node::ExprType;
use datafusion_proto::protobuf::{PhysicalExprNode, PhysicalExtensionExprNode};
use serde::{Deserialize, Serialize};

use super::PlanCodec;
use crate::exec::encoding::{Decoder, Encoder, coding_error, refuse};
use crate::exec::memoized::MemoizedExpr;
use crate::plan::semantics::guards::GuardedChain;
use crate::plan::semantics::shared_operands::compiled_body::CompiledBody;
use sql_functions::portable::{FunctionParts, is_portable};

#[derive(Serialize, Deserialize)]
enum ExprKind {
    Literal,
    Cast,
    Call,
    Subquery,
    Memoized,
}

#[derive(Serialize, Deserialize)]
enum FunctionKind {
    /// An entry of the function table: a name and the number of a variant.
    Listed(String, u8),
    Guarded,
    Chain,
    InSet,
    Label(String),
    Conversion(u32),
    Strict,
    Bound,
}

pub(super) fn encode(codec: &PlanCodec, expr: &PhysicalExprRef) -> Result<PhysicalExprNode> {
    let mut to = Encoder::new(codec);
    let no_columns = Schema::empty();

    if let Some(literal) = expr.downcast_ref::<Literal>() {
        to.put(&ExprKind::Literal)?;
        to.put_scalar(literal.value())?;
        to.put_field(literal.return_field(&no_columns)?.as_ref())?;
    } else if let Some(cast) = expr.downcast_ref::<CastExpr>() {
        let options = cast.cast_options();
        let has_arrow_formats = options.format_options == CastOptions::default().format_options;
        if !has_arrow_formats && options.format_options != DEFAULT_CAST_OPTIONS.format_options {
            return refuse("a cast with a format");
        }
        to.put(&ExprKind::Cast)?;
        to.put(&(options.safe, has_arrow_formats, cast.has_explicit_metadata()))?;
        to.put_field(cast.target_field())?;
        to.put_expr(cast.expr())?;
    } else if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
        let result = call.return_field(&no_columns)?;
        if !is_portable(call.fun(), &result) {
            return refuse(format!("the function {}", call.name().split('[').next().unwrap_or_default()));
        }
        to.put(&ExprKind::Call)?;
        encode_function(codec, call.fun(), &mut to)?;
        to.put_field(&result)?;
        to.put_exprs(call.args())?;
    } else if let Some(subquery) = expr.downcast_ref::<ScalarSubqueryExpr>() {
        // The subquery has run before a stage starts. While the plan is only checked, it has no value yet.
        let value = match subquery.evaluate(&RecordBatch::new_empty(Arc::new(Schema::empty()))) {
            Ok(ColumnarValue::Scalar(value)) => Some(value),
            _ => None,
        };
        to.put(&ExprKind::Subquery)?;
        to.put_field(subquery.return_field(&no_columns)?.as_ref())?;
        to.put_list(value.as_slice(), Encoder::put_scalar)?;
    } else if let Some(memoized) = expr.downcast_ref::<MemoizedExpr>() {
        to.put(&ExprKind::Memoized)?;
        memoized.encode(&mut to)?;
    } else if let Some(filter) = expr.downcast_ref::<DynamicFilterPhysicalExpr>()
        && filter.snapshot_generation() > 1
    {
        // A join on the coordinator has filled it, in terms of columns that the task does not have.
        let copy = DynamicFilterPhysicalExpr::new(filter.children().into_iter().cloned().collect(), filter.current()?);
        return serialize_physical_expr_with_converter(&(Arc::new(copy) as _), codec, codec);
    } else {
        return serialize_physical_expr_with_converter(expr, codec, codec);
    }

    let extension = PhysicalExtensionExprNode { expr: to.finish(), inputs: Vec::new() };
    Ok(PhysicalExprNode { expr_id: None, expr_type: Some(ExprType::Extension(extension)) })
}

pub(super) fn decode(
    codec: &PlanCodec,
    node: &PhysicalExprNode,
    schema: &Schema,
    context: &PhysicalPlanDecodeContext<'_>,
) -> Result<PhysicalExprRef> {
    let Some(ExprType::Extension(extension)) = &node.expr_type else {
        return parse_physical_expr_with_converter(node, schema, context, codec);
    };

    let from = &mut Decoder::new(codec, context, &extension.expr);
    Ok(match from.take()? {
        ExprKind::Literal => {
            let value = from.take_scalar()?;
            let field = from.take_field()?;
            Arc::new(Literal::new_with_metadata(value, Some(FieldMetadata::new_from_field(&field))))
        }
        ExprKind::Cast => {
            let (safe, has_arrow_formats, has_explicit_field): (bool, bool, bool) = from.take()?;
            let formats = if has_arrow_formats { CastOptions::default() } else { DEFAULT_CAST_OPTIONS };
            let options = Some(CastOptions { safe, ..formats });
            let field = from.take_field()?;
            let operand = from.take_expr(schema)?;
            Arc::new(match has_explicit_field {
                true => CastExpr::new_with_target_field(operand, field, options),
                false => CastExpr::new(operand, field.data_type().clone(), options),
            })
        }
        ExprKind::Call => {
            let function = decode_function(codec, from)?;
            let result = from.take_field()?;
            let args = from.take_exprs(schema)?;
            let name = function.name().to_owned();
            Arc::new(ScalarFunctionExpr::new(&name, function, args, result, from.options()))
        }
        // A literal would let the operators above derive other properties than they did on the coordinator.
        ExprKind::Subquery => {
            let field = from.take_field()?;
            let results = ScalarSubqueryResults::new(1);
            let index = SubqueryIndex::new(0);
            from.take_list(Decoder::take_scalar)?.into_iter().try_for_each(|value| results.set(index, value))?;
            Arc::new(ScalarSubqueryExpr::new(field.data_type().clone(), field.is_nullable(), index, results))
        }
        ExprKind::Memoized => Arc::new(MemoizedExpr::decode(from, schema)?),
    })
}

fn encode_function(codec: &PlanCodec, function: &ScalarUDF, to: &mut Encoder<'_>) -> Result<()> {
    if let Some(chain) = function.inner().downcast_ref::<GuardedChain>() {
        to.put(&FunctionKind::Guarded)?;
        return chain.encode(to);
    }
    if let Some(body) = function.inner().downcast_ref::<CompiledBody>() {
        to.put(&FunctionKind::Bound)?;
        return body.encode(to);
    }
    match FunctionParts::split(function) {
        None => {
            let variant = codec.functions.scalars.find(function.name(), function)?;
            to.put(&FunctionKind::Listed(function.name().to_owned(), variant))
        }
        Some(FunctionParts::Chain(steps, result)) => {
            to.put(&FunctionKind::Chain)?;
            to.put_list(&steps, |to, step| encode_function(codec, step, to))?;
            to.put_field(&Field::new("result", result, true))
        }
        Some(FunctionParts::InSet(values)) => {
            to.put(&FunctionKind::InSet)?;
            to.put_scalar(&SingleRowListArrayBuilder::new(values).build_list_scalar())
        }
        Some(FunctionParts::Label(label)) => to.put(&FunctionKind::Label(label)),
        Some(FunctionParts::Conversion(oid, result)) => {
            to.put(&FunctionKind::Conversion(oid))?;
            to.put_field(&Field::new("result", result, true))
        }
        Some(FunctionParts::Strict(inner)) => {
            to.put(&FunctionKind::Strict)?;
            encode_function(codec, &inner, to)
        }
    }
}

fn decode_function(codec: &PlanCodec, from: &mut Decoder<'_>) -> Result<Arc<ScalarUDF>> {
    let parts = match from.take()? {
        FunctionKind::Listed(name, variant) => return codec.functions.scalars.get(&name, Some(variant)),
        FunctionKind::Guarded => return Ok(Arc::new(GuardedChain::decode(from)?.into())),
        FunctionKind::Bound => return Ok(Arc::new(CompiledBody::decode(from)?.into())),
        FunctionKind::Chain => {
            let steps = from.take_list(|from| decode_function(codec, from))?;
            FunctionParts::Chain(steps, from.take_field()?.data_type().clone())
        }
        FunctionKind::InSet => match from.take_scalar()? {
            ScalarValue::List(values) => FunctionParts::InSet(values.value(0)),
            _ => return Err(coding_error("the values of IN are not a list")),
        },
        FunctionKind::Label(label) => FunctionParts::Label(label),
        FunctionKind::Conversion(oid) => FunctionParts::Conversion(oid, from.take_field()?.data_type().clone()),
        FunctionKind::Strict => FunctionParts::Strict(decode_function(codec, from)?),
    };
    parts.assemble()
}
