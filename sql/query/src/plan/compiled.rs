//! Expressions that are compiled once, and then evaluated for any parameters and rows without a plan.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::{EmptyRelation, Expr, ExprSchemable, LogicalPlan, Projection};
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::utils::collect_columns;
use syntax::pgtype::OutputColumn;

use super::runtime::planner_pool::inline_budget;
use super::runtime::query_state::QueryState;
use super::session_values::SessionValues;
use super::template::parameter_index;
use super::{PlannedQuery, Planner};
use crate::tables::PlanContext;
use crate::tables::filter::has_parameter;
use crate::tree::Tree;

/// Functions with these words in their names can take any time or memory, so they need a query's thread and limits.
const UNBOUNDED_WORDS: [&str; 9] =
    ["repeat", "pad", "replace", "regexp", "pg_like", "format", "pg_substring", "series", "array"];

/// The most bytes that a parameter may take once it is repeated for each row.
const REPEATED_BYTES_MAX: usize = 16 << 20;

/// Returns whether an expression means the same in every statement for which [`PlanContext::is_plan_compatible`] holds.
pub(super) fn is_shareable(expr: &Expr, schema: &DFSchema) -> bool {
    let reads_session = |part: &Expr| {
        Ok(match part {
            Expr::ScalarFunction(call) => {
                let args = call
                    .args
                    .iter()
                    .map(|arg| Ok(arg.to_field(schema)?.1))
                    .collect::<datafusion::common::Result<Vec<_>>>()?;
                sql_functions::pg::reads_session(&call.func, &args, &part.to_field(schema)?.1)
            }
            other => matches!(other, Expr::HigherOrderFunction(_) | Expr::ScalarVariable(..)),
        })
    };
    expr.exists(reads_session).is_ok_and(|found| !found)
}

/// A list of compiled expressions.
pub struct CompiledExpressions {
    exprs: Vec<PhysicalExprRef>,
    /// The input columns, followed by one for each of `parameters`.
    schema: SchemaRef,
    parameters: Vec<ParameterUse>,
}

struct ParameterUse {
    index: usize,
    /// Whether it is in an expression with times, so that text may be read as one.
    may_be_time: bool,
}

impl CompiledExpressions {
    /// Returns `None` if an expression must be planned with its values.
    pub(super) fn compile(
        exprs: Vec<Expr>,
        input: &DFSchema,
        state: &QueryState,
        context: &PlanContext,
    ) -> Option<Self> {
        inline_budget().run(|| Self::try_compile(exprs, input, state, context)).ok()?
    }

    fn try_compile(exprs: Vec<Expr>, input: &DFSchema, state: &QueryState, context: &PlanContext) -> Option<Self> {
        let (exprs, schema, parameters) = turn_parameters_into_columns(exprs, input)?;

        // Types are coerced on plans, so the expressions are placed in a projection over a placeholder input.
        let items = exprs.into_iter().enumerate().map(|(at, expr)| expr.unalias().alias(at.to_string())).collect();
        let rows = LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: true, schema: Arc::clone(&schema) });
        let projection = LogicalPlan::Projection(Projection::try_new(items, Arc::new(rows)).ok()?);
        let plan = super::coerce::coerce(projection, context).ok()?;
        let exprs = plan
            .expressions()
            .into_iter()
            .map(|expr| state.compile_value(expr, &schema).ok())
            .collect::<Option<_>>()?;
        Some(Self { exprs, schema: Arc::clone(schema.inner()), parameters })
    }

    /// Compiles expressions of an optimized plan, which need no further coercion.
    pub(super) fn compile_optimized(exprs: Vec<Expr>, input: &DFSchema, state: &QueryState) -> Option<Self> {
        let (exprs, schema, parameters) = turn_parameters_into_columns(exprs, input)?;
        let exprs = exprs.iter().map(|expr| state.compile_optimized(expr, &schema).ok()).collect::<Option<_>>()?;
        Some(Self { exprs, schema: Arc::clone(schema.inner()), parameters })
    }

    pub(super) fn exprs(&self) -> &[PhysicalExprRef] {
        &self.exprs
    }

    /// Returns the columns that [`Self::exprs`] read: those of the input, and then the parameters.
    pub(super) const fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Returns the index of the input column that an expression is, if it is a bare one.
    pub(super) fn find_column(&self, at: usize) -> Option<usize> {
        let index = self.exprs.get(at)?.downcast_ref::<Column>()?.index();
        (index < self.schema.fields().len() - self.parameters.len()).then_some(index)
    }

    /// Returns the index of the input column that each expression is, if all are bare columns.
    pub fn as_columns(&self) -> Option<Vec<usize>> {
        (0..self.exprs.len()).map(|at| self.find_column(at)).collect()
    }

    /// Returns whether an expression reads this input column.
    pub fn reads_column(&self, index: usize) -> bool {
        self.exprs.iter().flat_map(collect_columns).any(|column| column.index() == index)
    }

    /// Evaluates the expressions for `rows` rows with the columns `input`. Returns `None` if the caller must plan them
    /// with these values instead, which also reports any error. They have no side effects.
    pub fn evaluate(
        &self,
        input: &[ArrayRef],
        rows: usize,
        parameter: &dyn Fn(usize) -> Option<ScalarValue>,
    ) -> Option<Vec<ArrayRef>> {
        self.try_evaluate(input, rows, parameter)?.ok()
    }

    /// Like [`Self::evaluate`], but returns the errors of the expressions themselves.
    pub(super) fn try_evaluate(
        &self,
        input: &[ArrayRef],
        rows: usize,
        parameter: &dyn Fn(usize) -> Option<ScalarValue>,
    ) -> Option<datafusion::common::Result<Vec<ArrayRef>>> {
        let mut columns = Vec::with_capacity(self.schema.fields().len());
        columns.extend_from_slice(input);
        for ParameterUse { index, may_be_time } in &self.parameters {
            let value = parameter(*index)
                .filter(|value| rows <= 1 || value.size() * rows <= REPEATED_BYTES_MAX)
                .filter(|value| !may_be_time || value.try_as_str().flatten().is_none_or(is_ordinary_time))?;
            columns.push(value.to_array_of_size(rows).ok()?);
        }
        // This fails if a value has a type of its own, such as a time with nanoseconds.
        let batch = RecordBatch::try_new_with_options(
            Arc::clone(&self.schema),
            columns,
            &RecordBatchOptions::new().with_row_count(Some(rows)),
        )
        .ok()?;
        Some(self.exprs.iter().map(|expr| expr.evaluate(&batch)?.into_array(rows)).collect())
    }

    /// Evaluates expressions that read no columns.
    pub fn evaluate_values(&self, parameter: &dyn Fn(usize) -> Option<ScalarValue>) -> Option<Vec<ScalarValue>> {
        self.evaluate(&[], 1, parameter)?.iter().map(|array| ScalarValue::try_from_array(array, 0).ok()).collect()
    }
}

/// Replaces each use of a parameter with a column after those of `input`, so that the expressions hold for any values.
/// Returns them with all columns, or `None` if one must be planned with its values.
fn turn_parameters_into_columns(
    exprs: Vec<Expr>,
    input: &DFSchema,
) -> Option<(Vec<Expr>, Arc<DFSchema>, Vec<ParameterUse>)> {
    let mut parameters = Vec::new();
    let mut fields = Vec::new();
    let mut items = Vec::new();
    for expr in exprs {
        let has_type = |is_wanted: fn(&DataType) -> bool| {
            expr.exists(|part| Ok(is_wanted(&part.get_type(input)?))).unwrap_or(true)
        };
        // The scale of a numeric follows from a literal's digits, and shows in text.
        let may_show_scale = has_parameter(&expr) && has_type(DataType::is_decimal) && has_type(DataType::is_string);
        if !is_shareable(&expr, input)
            || is_unbounded(&expr)
            || may_show_scale
            || takes_scale_from_parameter(&expr, input)
        {
            return None;
        }

        let may_be_time = has_type(DataType::is_temporal);
        let to_column = |part: Expr| {
            let Some(index) = parameter_index(&part) else { return Ok(Transformed::no(part)) };
            let name = format!("\u{1}{}", fields.len());
            fields.push(Field::clone(&part.to_field(input)?.1).with_name(&name).with_nullable(true));
            parameters.push(ParameterUse { index, may_be_time });
            Ok(Transformed::yes(datafusion::logical_expr::ident(name)))
        };
        items.push(expr.transform_up(to_column).ok()?.data);
    }
    let schema = input.join(&DFSchema::try_from(Schema::new(fields)).ok()?).ok()?;
    Some((items, Arc::new(schema), parameters))
}

/// Returns whether `expr` rounds a numeric to a number of digits that has a parameter. Its value decides the type.
fn takes_scale_from_parameter(expr: &Expr, input: &DFSchema) -> bool {
    let matches = |part: &Expr| {
        let Expr::ScalarFunction(call) = part else { return Ok(false) };
        let has_digits = matches!(call.name(), "round" | "trunc") && call.args.get(1).is_some_and(has_parameter);
        Ok(has_digits && part.get_type(input)?.is_decimal())
    };
    expr.exists(matches).unwrap_or(true)
}

/// Returns false for `now`, ticks and nanoseconds, which only the planner understands.
fn is_ordinary_time(text: &str) -> bool {
    let mut numbers = text.split(|letter: char| !letter.is_ascii_digit());
    numbers.next().is_some_and(|first| (1..=4).contains(&first.len()) && first.len() < text.len())
        && numbers.all(|digits| digits.len() <= 6)
}

pub(super) fn is_unbounded(expr: &Expr) -> bool {
    let is_unbounded = |part: &Expr| {
        Ok(match part {
            Expr::ScalarFunction(call) => UNBOUNDED_WORDS.iter().any(|word| call.name().contains(word)),
            other => matches!(other, Expr::Like(_) | Expr::SimilarTo(_)),
        })
    };
    expr.exists(is_unbounded).unwrap_or(true)
}

/// A compiled query that has only a select list, over no table or over tables of changed rows side by side.
pub struct CompiledSelect {
    /// The select list.
    pub expressions: CompiledExpressions,
    /// Its parameters after those of the statement.
    pub session_values: SessionValues,
    /// The columns of the result, for the client.
    pub columns: Arc<[OutputColumn]>,
    /// The same for Arrow.
    pub schema: SchemaRef,
    context: PlanContext,
}

impl CompiledSelect {
    /// Returns whether a statement in `context` would be planned in the same way.
    pub fn is_valid_for(&self, context: &PlanContext) -> bool {
        self.context.is_plan_compatible(context) && Arc::ptr_eq(&self.context.catalog, &context.catalog)
    }
}

impl Planner {
    /// Compiles a query, if it has the shape of a [`CompiledSelect`].
    pub fn compile_select(&self, planned: &PlannedQuery) -> Option<CompiledSelect> {
        let session_values = SessionValues::find(&planned.plan, planned.parameters.len(), &planned.context)?;
        let LogicalPlan::Projection(list) = session_values.replace_calls(planned.plan.clone())? else { return None };
        // Tables of changed rows are joined only by their row numbers.
        let has_partners = planned.context.changed_rows.len() > 1;
        let is_bare = super::scans::all_nodes(&planned.plan, |node| {
            std::ptr::eq(node, &planned.plan)
                || has_partners && matches!(node, LogicalPlan::Join(_) | LogicalPlan::Filter(_))
                || matches!(
                    node,
                    LogicalPlan::EmptyRelation(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::TableScan(_)
                )
        });
        if !is_bare || planned.context.embeds_now() {
            return None;
        }
        let context = PlanContext { changed_rows: Vec::new(), ..planned.context.detached() };
        let state = self
            .states
            .for_planning(&context, &crate::tables::system::catalog_context(&self.plane, &context.catalog, &context));
        let expressions = CompiledExpressions::compile(list.expr.clone(), list.input.schema(), &state, &context)
            .filter(|_| !context.embeds_now())?;
        Some(CompiledSelect {
            expressions,
            session_values,
            columns: Arc::clone(&planned.columns),
            schema: Arc::clone(list.schema.inner()),
            context,
        })
    }
}
