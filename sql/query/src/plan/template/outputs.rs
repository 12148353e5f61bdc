//! Computes the new values of an UPDATE outside its cached plan, where they can have parameters.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchemaRef, ScalarValue};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};
use futures::StreamExt;
use model::Error;
use model::scan::RowStream;
use parking_lot::Mutex;
use sql_context::error::from_datafusion;

use super::parameter_index;
use crate::plan::compiled::CompiledExpressions;
use crate::plan::{PlannedQuery, Planner};
use crate::tree::Tree;

/// The most combinations of parameter types for which a list is compiled. A numeric has a type for each scale.
const VARIANTS_MAX: usize = 32;

/// A select list that has been taken off its plan.
pub(super) struct OutputList {
    exprs: Vec<Expr>,
    input: DFSchemaRef,
    schema: SchemaRef,
    variants: Mutex<Vec<Variant>>,
}

struct Variant {
    types: Vec<DataType>,
    compiled: Option<Arc<CompiledExpressions>>,
}

impl OutputList {
    /// Returns the select list of a plan, and a plan for the columns that it reads.
    pub(super) fn split_off(plan: &LogicalPlan) -> Option<(Self, LogicalPlan)> {
        let LogicalPlan::Projection(list) = plan else { return None };
        let mut columns = list.input.schema().columns();
        let used: std::collections::HashSet<_> = list.expr.iter().flat_map(Expr::column_refs).collect();
        columns.retain(|column| used.contains(column));
        let rest =
            Projection::try_new(columns.into_iter().map(Expr::Column).collect(), Arc::clone(&list.input)).ok()?;
        let input = Arc::clone(&rest.schema);
        let schema = Arc::clone(list.schema.inner());
        Some((
            Self { exprs: list.expr.clone(), input, schema, variants: Mutex::default() },
            LogicalPlan::Projection(rest),
        ))
    }

    /// Returns the expressions for the types of `values`, or `None` if they need a plan.
    pub(super) fn compile(
        &self,
        planner: &Planner,
        planned: &PlannedQuery,
        values: &[ScalarValue],
    ) -> Option<Arc<CompiledExpressions>> {
        let types: Vec<_> = values.iter().map(ScalarValue::data_type).collect();
        let mut variants = self.variants.lock();
        if let Some(variant) = variants.iter().find(|known| known.types == types) {
            return variant.compiled.clone();
        }

        // No variant has these types yet. Compile one, which replaces the oldest if there are too many.
        let retype = |mut part: Expr| {
            if let Some(data_type) = parameter_index(&part).and_then(|index| types.get(index))
                && let Expr::Placeholder(parameter) = &mut part
                && let Some(field) = &mut parameter.field
            {
                Arc::make_mut(field).set_data_type(data_type.clone());
            }
            Ok(Transformed::yes(part))
        };
        let exprs =
            self.exprs.iter().map(|expr| Some(expr.clone().transform_up(retype).ok()?.data)).collect::<Option<_>>()?;
        let state = planner.states.for_planning(&planned.context, &planned.catalogs);
        let compiled = CompiledExpressions::compile(exprs, &self.input, &state, &planned.context).map(Arc::new);

        variants.truncate(VARIANTS_MAX - 1);
        variants.insert(0, Variant { types, compiled: compiled.clone() });
        compiled
    }

    /// Evaluates the list for each batch. Parameters that need a plan make the first batch fail.
    pub(super) fn apply(
        &self,
        compiled: Arc<CompiledExpressions>,
        values: Vec<ScalarValue>,
        rows: RowStream,
    ) -> (SchemaRef, RowStream) {
        let mut schema = Arc::clone(&self.schema);
        let rows = rows.map(move |batch| {
            let batch = batch?;
            let columns = compiled.try_evaluate(batch.columns(), batch.num_rows(), &|index| values.get(index).cloned());
            let columns =
                columns.ok_or_else(|| Error::internal("the parameters need another plan"))?.map_err(from_datafusion)?;
            if let Ok(batch) = RecordBatch::try_new(Arc::clone(&schema), columns.clone()) {
                return Ok(batch);
            }
            let fields = schema.fields().iter().zip(&columns).map(|(field, column)| {
                Field::clone(field).with_data_type(column.data_type().clone()).with_nullable(true)
            });
            schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
            RecordBatch::try_new(Arc::clone(&schema), columns).map_err(Error::internal)
        });
        (Arc::clone(&self.schema), rows.boxed())
    }
}
