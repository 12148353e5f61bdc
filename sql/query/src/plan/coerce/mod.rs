//! Applies the type coercions of PostgreSQL and TDengine that DataFusion lacks. This runs on the logical plan before
//! optimization.
//!
//! - Operators, CASE, COALESCE, lists, VALUES and set operations get PostgreSQL's result types: [`operators`],
//!   [`lists`], [`unify`], [`sets`].
//! - Casts round, fail and parse text as in PostgreSQL: [`casts`].
//! - A quoted string that is combined with a timestamp is a time in the session's time zone. A number is a count of
//!   [`ticks`] in the precision of the timestamp's database.
//! - A timestamp without time zone that is combined with one that has a zone is a local time in the session's time
//!   zone.
//! - Timestamps with nanoseconds can be combined with [`distant_times`], which they cannot hold.
//! - JSON values keep their type: [`labels`], [`json`].
//! - Values whose equality or order differs from Arrow's are compared by [`keys`].
//! - Sums, averages and variances of exact numbers are numerics, except for sums of small integers.
//! - CHAR(n) values are equal with and without their [`padding`]: [`chars`].
//! - Arrays and records compare by the values of their [`elements`], and [`records`] by position.
//! - Integer literals are `int4` if they fit, as in PostgreSQL, rather than `int8`.
//! - With `division = 'double'`, `7 / 2` is 3.5. With `functions = 'tdengine'`, operators accept more operand types:
//!   [`dialect`].
//! - `now()` is the start time of the statement or transaction.
//!
//! Every node is rewritten after its inputs, so an expression sees their final types. The rewrite is idempotent.
//!
//! Start reading at [`coerce`].

mod arrays;
mod bindings;
mod bytea;
pub(super) mod canonical_text;
mod casts;
mod chars;
mod dialect;
pub(super) mod distant_comparisons;
pub(super) mod distant_times;
mod elements;
mod fields;
mod json;
mod keys;
mod labels;
mod lists;
mod local_buckets;
mod mistakes;
mod operands;
mod operators;
mod ordered_text;
mod padding;
mod periods;
mod provisional_times;
mod records;
mod recursion;
mod scopes;
mod sets;
mod string_types;
mod ticks;
pub(super) mod times;
mod unify;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, TimeUnit};
use datafusion::common::metadata::FieldMetadata;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue, internal_err};
use datafusion::logical_expr::expr::{Placeholder, ScalarFunction, WindowFunction};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{AggregateUDF, Cast, Expr, ExprSchemable, LogicalPlan, Operator, Subquery};
use sql_functions::aggregate::{self, irreversible};
use sql_functions::pg::INTEGER_ARGUMENT;
use sqlparser::ast::BinaryOperator;

use super::types::ExprType;
use crate::tables::PlanContext;
use crate::tree::{PlanTree, Tree};
pub(super) use labels::has_chars;
pub(super) use operators::is_comparison;
pub(super) use sets::strip_values_casts;
use sql_functions::chain;
use sql_functions::pg::{AS_NULLABLE, COMPARED_ARRAY, QUANTIFIED, UNIQUE_KEY, as_nullable, is_conversion};
use syntax::pgtype::{PG_OID, PgType};
use syntax::pgvalue::timestamp_scalar;
pub use times::parse_instant;

/// Applies type coercion to every expression of `plan`, including those in subqueries.
///
/// # Errors
///
/// 22P02 or a similar code for a literal that is not a valid value of its type. 42804 or 42883 for incompatible types.
pub fn coerce(plan: LogicalPlan, context: &PlanContext) -> Result<LogicalPlan> {
    // The non-recursive term determines the types of a recursive query, so it must be coerced before the recursive
    // term.
    let plan = labels::infer(plan, padding::follows_postgres(context))?.rewrite_nodes_down(|node| match node {
        LogicalPlan::RecursiveQuery(query) => {
            Ok(Transformed::new(recursion::coerce_recursive_query(query, context)?, true, TreeNodeRecursion::Jump))
        }
        LogicalPlan::Union(union) => Ok(Transformed::yes(LogicalPlan::Union(sets::flatten_union(union)))),
        other => Ok(Transformed::no(other)),
    })?;
    let rewritten = plan.data.rewrite_nodes_up(|node| match node {
        LogicalPlan::Values(values) => sets::coerce_values(values, context).map(Transformed::yes),
        LogicalPlan::Union(union) => sets::coerce_union(union, context).map(Transformed::yes),
        other => coerce_node(other, context),
    })?;
    Ok(rewritten.data)
}

/// Coerces the expressions of one plan node.
fn coerce_node(node: LogicalPlan, context: &PlanContext) -> Result<Transformed<LogicalPlan>> {
    syntax::budget::spend(1);
    let mut schema = merge_schema(&node.inputs());
    if let LogicalPlan::TableScan(scan) = &node {
        schema = scan.projected_schema.as_ref().clone();
    }

    let is_limit = matches!(node, LogicalPlan::Limit(_));
    let is_projection = matches!(node, LogicalPlan::Projection(_));
    let is_filter = matches!(node, LogicalPlan::Filter(_));
    let rewriter = Coercer { schema: &schema, context };
    let names = NamePreserver::new(&node);
    let mut coerce_expr = |expr: Expr| {
        let name = names.save(&expr);
        let is_sum = as_aggregate_call(&expr).is_some_and(|(name, _)| name == "sum");
        let expr = if is_limit { type_limit_parameters(expr)? } else { Transformed::no(expr) };
        // The type of a sum tells an int from a bigint.
        let expr = if is_sum { expr.transform_data(|sum| sum.map_children(narrow_integers))? } else { expr };
        let expr = if is_projection { expr.transform_data(narrow_integers)? } else { expr };
        let expr = expr.transform_data(|expr| rewriter.rewrite(expr))?;
        let expr = if is_filter {
            Transformed::new_transformed(rewriter.coerce_to_boolean(expr.data, "WHERE")?, expr.transformed)
        } else {
            expr
        };
        Ok(expr.update_data(|expr| name.restore(expr)))
    };

    // Each key of a grouping set has a name of its own.
    let mut node = node.rewrite_exprs(|expr| {
        if let Expr::GroupingSet(_) = expr { expr.map_children(&mut coerce_expr) } else { coerce_expr(expr) }
    })?;

    rewriter.replace_node_keys(&mut node.data)?;
    node.map_data(LogicalPlan::recompute_schema)?.map_data(|node| keys::group_by_derived_keys(&rewriter, node))
}

/// Coerces the operands of binary operators while the SQL is being planned. DataFusion's planner would otherwise reject
/// some type combinations before [`coerce`] runs.
#[derive(Debug)]
pub struct EarlyCoercion(pub Arc<PlanContext>);

impl ExprPlanner for EarlyCoercion {
    fn plan_substring(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(sql_functions::pg::bytea_substring().call(args)))
    }

    fn plan_binary_op(&self, raw: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        syntax::budget::spend(1);
        let rewriter = Coercer { schema, context: &self.0 };
        if let Some(test) = rewriter.plan_subnet_test(&raw) {
            return Ok(PlannerResult::Planned(test));
        }

        let op = match raw.op {
            BinaryOperator::Plus => Operator::Plus,
            BinaryOperator::Minus => Operator::Minus,
            BinaryOperator::Multiply => Operator::Multiply,
            BinaryOperator::Divide => Operator::Divide,
            BinaryOperator::Modulo => Operator::Modulo,
            BinaryOperator::Eq => Operator::Eq,
            BinaryOperator::NotEq => Operator::NotEq,
            BinaryOperator::Lt => Operator::Lt,
            BinaryOperator::LtEq => Operator::LtEq,
            BinaryOperator::Gt => Operator::Gt,
            BinaryOperator::GtEq => Operator::GtEq,
            BinaryOperator::StringConcat => Operator::StringConcat,
            BinaryOperator::And => Operator::And,
            BinaryOperator::Or => Operator::Or,
            BinaryOperator::AtArrow | BinaryOperator::ArrowAt | BinaryOperator::PGOverlap => {
                return match periods::plan_range_operator(&rewriter, &raw)? {
                    Some(test) => Ok(PlannerResult::Planned(test)),
                    None => rewriter.plan_containment(raw),
                };
            }
            _ => return Ok(PlannerResult::Original(raw)),
        };

        // Array concatenation is left to DataFusion.
        let is_array = |expr: &Expr| matches!(rewriter.arrow_type(expr), Some(DataType::List(_)));
        if op == Operator::StringConcat && (is_array(&raw.left) || is_array(&raw.right)) {
            // An untyped NULL counts as an array here, and concatenating a NULL array changes nothing.
            let is_null = |expr: &Expr| matches!(expr, Expr::Literal(ScalarValue::Null, _));
            if is_null(&raw.left) || is_null(&raw.right) {
                return Ok(PlannerResult::Planned(if is_null(&raw.left) { raw.right } else { raw.left }));
            }
            let left = rewriter.parse_array_literal(raw.left, &raw.right)?;
            let right = rewriter.parse_array_literal(raw.right, &left)?;
            let left = rewriter.number_as_array(left, &right);
            let right = rewriter.number_as_array(right, &left);
            return Ok(PlannerResult::Original(RawBinaryExpr { op: raw.op, left, right }));
        }

        if op == Operator::StringConcat {
            let [left, right] = [raw.left, raw.right].map(|operand| rewriter.print_branches(operand));
            return Ok(PlannerResult::Planned(rewriter.coerce_binary(left, op, right)?));
        }

        if op == Operator::Minus
            && let Some(deferred) = rewriter.defer_subtraction(&raw.left, &raw.right)
        {
            return Ok(PlannerResult::Planned(deferred));
        }
        if let Some(deferred) = provisional_times::defer_time_operator(&rewriter, &raw.left, op, &raw.right) {
            return Ok(PlannerResult::Planned(deferred));
        }

        // The numbers in a CASE or a UNION have no common type yet, and a cast added here would be permanent. Leave
        // this to [`coerce`], which sees the final types. The same goes for the strings beside a CHAR(n).
        if rewriter.casts_numbers(&raw.left, op, &raw.right)
            || padding::compares_char(&rewriter, &raw.left, op, &raw.right)
        {
            return Ok(PlannerResult::Planned(operators::binary(raw.left, op, raw.right)));
        }
        Ok(PlannerResult::Planned(rewriter.coerce_binary(raw.left, op, raw.right)?))
    }
}

/// Removes the markers that have hidden the strings in `greatest`, `least` or IS DISTINCT FROM from DataFusion.
fn reveal_strings(mut expr: Expr) -> Expr {
    let reveal = |operand: &mut Expr| *operand = sets::remove_marker(std::mem::take(operand));
    match &mut expr {
        Expr::ScalarFunction(call) if crate::compat::signatures::is_extreme(call.name()) => {
            call.args.iter_mut().for_each(reveal);
        }
        Expr::BinaryExpr(test) if matches!(test.op, Operator::IsDistinctFrom | Operator::IsNotDistinctFrom) => {
            reveal(&mut test.left);
            reveal(&mut test.right);
        }
        _ => {}
    }
    expr
}

/// Narrows an integer literal to `int4` if it fits, as in PostgreSQL. One with metadata has a declared type.
fn narrow_literal(expr: Expr) -> Expr {
    match expr {
        // PostgreSQL parses the minimum int4 as the negation of 2147483648, which is an int8.
        Expr::Literal(ScalarValue::Int64(Some(n)), None) if let Ok(n @ -2_147_483_647..) = i32::try_from(n) => {
            Expr::Literal(ScalarValue::Int32(Some(n)), None)
        }
        other => other,
    }
}

/// Narrows the integer literals outside of function calls to `int4` where they fit. Arguments are narrowed by the code
/// that coerces the call.
fn narrow_integers(expr: Expr) -> Result<Transformed<Expr>> {
    expr.transform_down(|expr| match expr {
        number @ Expr::Literal(ScalarValue::Int64(Some(_)), _) => Ok(Transformed::yes(narrow_literal(number))),
        call @ (Expr::ScalarFunction(_)
        | Expr::AggregateFunction(_)
        | Expr::WindowFunction(_)
        | Expr::HigherOrderFunction(_)) => Ok(Transformed::new(call, false, TreeNodeRecursion::Jump)),
        other => Ok(Transformed::no(other)),
    })
}

/// Returns the variant of an aggregate that follows PostgreSQL, if TDengine's differs for these arguments.
fn find_postgres_variant(coercer: &Coercer<'_>, name: &str, args: &[Expr]) -> Option<Arc<AggregateUDF>> {
    let variant = aggregate::find_postgres_variant(name).filter(|_| coercer.context.has_numeric_totals())?;
    let input = coercer.expr_type(args.first()?)?.arrow;
    let is_bigint = matches!(input, DataType::Int64 | DataType::UInt64);
    if name == "sum" { is_bigint || input.is_floating() } else { input.is_numeric() }.then_some(variant)
}

/// Limits the number of centroids of an approximate percentile, because DataFusion allocates them all at once.
fn limit_centroids(name: &str, args: &mut [Expr]) {
    if let ("approx_percentile_cont", [_, _, centroids])
    | ("approx_percentile_cont_with_weight", [_, _, _, centroids]) = (name, args)
    {
        let limit = Expr::Literal(10_000_i64.into(), None);
        *centroids = datafusion::functions::core::least().call(vec![std::mem::take(centroids), limit]);
    }
}

/// Gives the untyped parameters of LIMIT or OFFSET the type bigint.
fn type_limit_parameters(expr: Expr) -> Result<Transformed<Expr>> {
    expr.transform_up(|expr| {
        Ok(match expr {
            Expr::Placeholder(Placeholder { id, field: None }) => {
                let field = Arc::new(Field::new(&id, DataType::Int64, true));
                Transformed::yes(Expr::Placeholder(Placeholder { id, field: Some(field) }))
            }
            other => Transformed::no(other),
        })
    })
}

/// Coerces the expressions of one plan node, whose input has the given schema.
struct Coercer<'a> {
    schema: &'a DFSchema,
    context: &'a PlanContext,
}

impl Coercer<'_> {
    fn rewrite(&self, expr: Expr) -> Result<Transformed<Expr>> {
        let coerce_parent = |expr| {
            // These rewrites depend on the types of the operands. They come first, because they can change the kind of
            // the expression.
            let expr = distant_comparisons::compare_branches(self, reveal_strings(expr))?;
            let expr = self.compare_by_keys(records::match_fields(self, expr)?)?;
            let expr = self.canonicalize_operands(self.decode_hex_operands(expr)?)?;
            let coerced = match self.apply_dialect(self.ignore_padding(self.compare_jsonb(expr)?)?)? {
                Expr::BinaryExpr(binary) => {
                    let operated = self.coerce_binary(*binary.left, binary.op, *binary.right)?;
                    Transformed::yes(operators::put_column_first(operated))
                }
                Expr::Between(between) => Transformed::yes(self.coerce_between(between)?),
                Expr::InList(list) => Transformed::yes(self.coerce_in_list(list)?),
                Expr::InSubquery(subquery) => Transformed::yes(self.coerce_in_subquery(subquery)?),
                Expr::Like(like) => Transformed::yes(operators::like::coerce_like(self, like)?),
                Expr::Case(case) => Transformed::yes(self.coerce_case(case)?),
                Expr::Not(inner) => Transformed::yes(Expr::Not(Box::new(self.coerce_to_boolean(*inner, "NOT")?))),
                Expr::Negative(inner) => Transformed::yes(self.coerce_negation(*inner)?),
                Expr::Literal(value, metadata) => coerce_number_literal(value, metadata),
                Expr::Cast(cast) => Transformed::yes(self.coerce_cast(casts::coerce_name_cast(self, cast)?)?),
                Expr::ScalarFunction(call) if call.name() == INTEGER_ARGUMENT => {
                    Transformed::yes(self.check_integer_argument(call)?)
                }
                Expr::ScalarFunction(call) if local_buckets::has_zoned_borders(self, &call) => {
                    Transformed::yes(local_buckets::round_in_session_zone(self, call)?)
                }
                Expr::ScalarFunction(call) => {
                    self.record_time_arguments(&call);
                    Transformed::yes(self.coerce_call(self.coerce_local_times(self.coerce_tick_arguments(call)))?)
                }
                // DataFusion assumes that a scalar subquery always returns a row, and so is never NULL.
                Expr::ScalarSubquery(query) if may_appear_non_null(&query) => {
                    let query = vec![Expr::ScalarSubquery(query)];
                    Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(Arc::clone(as_nullable()), query)))
                }
                Expr::AggregateFunction(mut call) => {
                    let name = call.func.name().to_owned();
                    mistakes::check_filter(self, call.params.filter.as_deref())?;
                    call.params.args = self.decimals_to_doubles(&name, std::mem::take(&mut call.params.args));
                    provisional_times::sum_as_intervals(self, &name, &mut call.params.args);
                    limit_centroids(&name, &mut call.params.args);
                    if let Some(function) =
                        self.coerce_bytea_agg(&name, &mut call.params.args, &mut call.params.order_by)?
                    {
                        call.func = function;
                    } else if let Some(function) = find_postgres_variant(self, &name, &call.params.args) {
                        call.func = function;
                    }
                    Transformed::yes(Expr::AggregateFunction(self.coerce_aggregate_keys(call)))
                }
                Expr::WindowFunction(mut call) => {
                    self.coerce_window_call(&mut call)?;
                    Transformed::yes(Expr::WindowFunction(call))
                }
                other => Transformed::no(other),
            };

            coerced.map_data(|expr| self.compare_elements(expr).map(|expr| elements::order_nulls_last(self, expr)))
        };
        expr.transform_down_up(
            |expr| bindings::coerce_binding(self, expr),
            |expr| bindings::avoid_copies(self, expr, coerce_parent),
        )
    }

    fn check_integer_argument(&self, mut call: ScalarFunction) -> Result<Expr> {
        let Some(argument) = call.args.pop() else { return internal_err!("{INTEGER_ARGUMENT} has no argument") };
        let argument = mistakes::accept_whole_numeric(self, argument)?;
        match self
            .expr_type(&argument)
            .filter(|argument_type| argument_type.arrow.is_floating() || argument_type.arrow.is_decimal())
        {
            Some(argument_type) => Err(sql_context::error::to_datafusion(model::error!(
                UndefinedFunction,
                "the function takes an integer, not {}: add a cast",
                argument_type.name()
            ))),
            None => Ok(argument),
        }
    }

    /// Converts the numerics of a CASE to text one by one, so that a literal keeps the digits that it was written with.
    fn print_branches(&self, mut expr: Expr) -> Expr {
        let Expr::Case(case) = &mut expr else { return expr };
        let results: Vec<_> = case.when_then_expr.iter_mut().map(|(_, then)| then).chain(&mut case.else_expr).collect();
        if results.iter().any(|result| result.as_literal().is_some())
            && results.iter().all(|result| self.arrow_type(result).is_some_and(|data_type| data_type.is_decimal()))
        {
            for result in results {
                **result = sql_functions::pg::conversion(std::mem::take(&mut **result), PgType::TEXT, DataType::Utf8);
            }
        }
        expr
    }

    /// Adds the strings to the findings that a function will read as times.
    fn record_time_arguments(&self, call: &ScalarFunction) {
        if self.context.findings.is_none() {
            return;
        }
        let time_type = |arrow: DataType| match datafusion::common::utils::base_type(&arrow) {
            time @ DataType::Timestamp(..) => Some(PgType::from_arrow(&time)),
            _ => None,
        };
        let (times, pg_type) = match (call.name(), call.args.as_slice()) {
            ("pg_timestamptz", times) | ("timezone", [_, times @ ..]) => (times, Some(PgType::TIMESTAMPTZ)),
            ("pg_series", times) => (times, self.arrow_type(&Expr::ScalarFunction(call.clone())).and_then(time_type)),
            ("time_bucket" | "age" | "timediff", times) => {
                (times, times.iter().find_map(|time| time_type(self.arrow_type(time)?)))
            }
            _ => return,
        };
        let texts = times.iter().filter_map(|time| time.as_literal()?.try_as_str()?);
        texts.zip(pg_type.into_iter().cycle()).for_each(|(text, pg_type)| self.context.record_time(text, pg_type));
    }

    fn coerce_window_call(&self, call: &mut WindowFunction) -> Result<()> {
        mistakes::check_filter(self, call.params.filter.as_deref())?;
        self.cast_to_tick_unit(call.fun.name(), &mut call.params.args);
        provisional_times::sum_as_intervals(self, call.fun.name(), &mut call.params.args);
        limit_centroids(call.fun.name(), &mut call.params.args);
        if let Some(function) = self.coerce_bytea_agg(call.fun.name(), &mut call.params.args, &mut [])? {
            call.fun = function.into();
        } else if let Some(function) = irreversible::find_function(call.fun.name()) {
            call.fun = function.into();
        } else if let Some(function) = find_postgres_variant(self, call.fun.name(), &call.params.args) {
            call.fun = function.into();
        }
        if call.params.distinct
            && let Some(function) = self.coerce_distinct_keys(call.fun.name(), &mut call.params.args)
        {
            call.fun = function.into();
            call.params.distinct = false;
        }
        if matches!(call.fun.name(), "lag" | "lead") {
            self.unify_lag_lead(call)?;
        }
        if ["covar_", "regr_", "corr"].iter().any(|kind| call.fun.name().starts_with(kind)) {
            call.params.args = self.decimals_to_doubles(call.fun.name(), std::mem::take(&mut call.params.args));
        }
        let params = &mut call.params;
        // The optimizer may drop the label of a column, which these functions read at run time.
        if let ("min" | "max", [value]) = (call.fun.name(), params.args.as_mut_slice()) {
            let label = self.find_key_label(value);
            *value = labels::with_label(std::mem::take(value), label);
        }
        let keys = params.order_by.iter_mut().map(|sort| &mut sort.expr).chain(&mut params.partition_by);
        keys.for_each(|key| self.replace_key(key, keys::Purpose::Order));
        self.separate_null_order(&mut params.order_by);
        Ok(())
    }

    fn arrow_type(&self, expr: &Expr) -> Option<DataType> {
        fields::type_of(expr, self.schema).ok()
    }

    /// Returns the PostgreSQL type of an expression, or `None` if it cannot be determined.
    fn expr_type(&self, expr: &Expr) -> Option<ExprType> {
        Some(match expr {
            Expr::Literal(value, _) if value.is_null() && (value.data_type().is_null() || is_text(value)) => {
                ExprType::unknown()
            }
            Expr::Literal(value, None) if is_text(value) => ExprType::unknown(),
            Expr::Placeholder(Placeholder { field: None, .. }) => ExprType::unknown(),
            Expr::Literal(ScalarValue::Int64(Some(_)), _) => {
                ExprType::from_arrow(narrow_literal(expr.clone()).get_type(self.schema).ok()?)
            }
            Expr::Alias(alias) => self.expr_type(&alias.expr)?,
            _ => ExprType::from_field(fields::field_of(expr, self.schema).ok()?.as_ref()),
        })
    }

    fn coerce_call(&self, mut call: ScalarFunction) -> Result<Expr> {
        if is_conversion(&call.func) {
            return Ok(casts::coerce_conversion(self, call));
        }
        if matches!(call.name(), "now" | "current_timestamp") && call.args.is_empty() && !self.context.defers_now {
            let now = timestamp_scalar(TimeUnit::Microsecond, self.context.now(), Arc::from("UTC"));
            return Ok(Expr::Literal(now, None));
        }
        check_vector_arguments(self, &call)?;
        if let Some(time) = times::cast_text_with_nanos(&call, self.context) {
            return Ok(time);
        }
        if let Some(answer) = inquire_about_type(self, &call) {
            return Ok(answer);
        }
        if let Some(coerced) = self.coerce_json_call(&call)?.or_else(|| self.cast_constant_numeric(&call)) {
            return Ok(coerced);
        }

        if call.name() == "pg_signed"
            && let [argument] = call.args.as_slice()
            && let Some(argument_type) = self.expr_type(argument)
        {
            return Ok(self.to_signed(argument.clone(), &argument_type));
        }
        if call.name() == "abs"
            && let [argument] = call.args.as_slice()
            && self.arrow_type(argument) == Some(DataType::Int8)
        {
            let args = vec![cast_to(argument.clone(), DataType::Int16)];
            return self.coerce_arguments(ScalarFunction { func: call.func, args });
        }
        if call.name() == AS_NULLABLE
            && let [Expr::ScalarFunction(inner)] = call.args.as_slice()
            && inner.name() == AS_NULLABLE
        {
            return Ok(Expr::ScalarFunction(inner.clone()));
        }

        if matches!(call.name(), "pg_subscript" | "pg_slice" | "array_element") {
            return self.coerce_subscript(call);
        }
        if matches!(call.name(), "__query_start" | "__query_end") {
            return self.coerce_range_bounds(call);
        }
        if let Some(subtraction) = provisional_times::resume_time_subtraction(self, &call)? {
            return Ok(subtraction);
        }
        if call.name() == QUANTIFIED && call.args.len() == 1 {
            return Ok(call.args.swap_remove(0));
        }
        if let (UNIQUE_KEY, [key]) = (call.name(), call.args.as_slice()) {
            return Ok(keys::build_unique_key(self, key.clone()));
        }
        if call.name() == COMPARED_ARRAY {
            return self.coerce_compared_array(call);
        }
        if call.name() == "pg_any" {
            return self.coerce_any(call);
        }
        if let Some(period) = periods::coerce_period_call(self, &call)? {
            return Ok(period);
        }
        if let Some(choice) = self.coerce_extreme_call(&call)?.or(self.coerce_keyed_nullif(&call)?) {
            return Ok(choice);
        }

        // A call may stand for an operator, or for a chain of operators.
        let steps = match chain::steps_of(&call) {
            Some(steps) => steps,
            None if operators::operator_of(&call.func).is_some() => vec![Arc::clone(&call.func)],
            None => return self.coerce_arguments(call),
        };
        coerce_operator_chain(self, &steps, call.args)
    }
}

/// Coerces the operators in `steps`, each of which stands between two of `args`, from left to right.
fn coerce_operator_chain(
    coercer: &Coercer<'_>,
    steps: &[Arc<datafusion::logical_expr::ScalarUDF>],
    args: Vec<Expr>,
) -> Result<Expr> {
    let mut args = args.into_iter();
    let operators: Vec<_> = steps.iter().filter_map(|step| operators::operator_of(step)).collect();
    let Some(first) = args.next().filter(|_| operators.len() == args.len()) else {
        return internal_err!("a chain of operators has the wrong number of operands");
    };
    operators.into_iter().zip(args).try_fold(first, |left, (op, right)| coercer.coerce_binary(left, op, right))
}

/// Rewrites the calls that need the type which PostgreSQL gives their argument. Returns `None` for other calls.
fn inquire_about_type(coercer: &Coercer<'_>, call: &ScalarFunction) -> Option<Expr> {
    match (call.name(), call.args.as_slice()) {
        ("pg_typeof", [value]) => {
            let declared = coercer.declared_type(value)?;
            let oid = if declared.is_unknown() { PgType::UNKNOWN.oid } else { declared.pg.oid };
            let oid = coercer.context.find_enum_oid(&*fields::field_of(value, coercer.schema).ok()?).unwrap_or(oid);
            let metadata = FieldMetadata::new([(PG_OID.to_owned(), PgType::REGTYPE.oid.to_string())].into());
            Some(Expr::Literal(ScalarValue::Int32(Some(oid.cast_signed())), Some(metadata)))
        }
        // An integer literal is planned as a bigint.
        ("pg_column_size", [value]) if coercer.arrow_type(value)? == DataType::Int64 => {
            let is_integer = coercer.declared_type(value)?.pg == PgType::INT4;
            is_integer.then(|| call.func.call(vec![cast_to(value.clone(), DataType::Int32)]))
        }
        _ => None,
    }
}

/// Returns whether DataFusion might conclude that an uncorrelated scalar subquery is never NULL.
fn may_appear_non_null(query: &Subquery) -> bool {
    let first = query.subquery.schema().fields().first();
    let certain = first.is_some_and(|column| !column.is_nullable()) || is_computed(&query.subquery, 0);
    query.outer_ref_columns.is_empty() && certain
}

/// Returns whether column `at` of a plan may be a computed value, which simplification could prove to be non-null.
fn is_computed(plan: &LogicalPlan, at: usize) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => {
            match projection.expr.get(at).map(|expr| expr.clone().unalias_nested().data) {
                Some(Expr::Column(column)) => projection
                    .input
                    .schema()
                    .maybe_index_of_column(&column)
                    .is_none_or(|at| is_computed(&projection.input, at)),
                _ => true,
            }
        }
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Limit(_) | LogicalPlan::Sort(_) | LogicalPlan::Filter(_) => {
            is_computed(plan.inputs()[0], at)
        }
        LogicalPlan::Aggregate(aggregate) => !aggregate.group_expr.is_empty(),
        LogicalPlan::TableScan(_) => false,
        _ => true,
    }
}

fn is_text(value: &ScalarValue) -> bool {
    matches!(value, ScalarValue::Utf8(_) | ScalarValue::LargeUtf8(_) | ScalarValue::Utf8View(_))
}

/// Converts an integer literal above the range of bigint to numeric. DataFusion gives it an unsigned type.
fn coerce_number_literal(value: ScalarValue, metadata: Option<FieldMetadata>) -> Transformed<Expr> {
    match value {
        ScalarValue::UInt64(Some(number)) if i64::try_from(number).is_err() => {
            Transformed::yes(Expr::Literal(ScalarValue::Decimal128(Some(number.into()), 20, 0), metadata))
        }
        other => Transformed::no(Expr::Literal(other, metadata)),
    }
}

/// Returns whether `expr` is a division, a remainder or a cast, before or after coercion.
pub(super) fn is_division_or_cast(expr: &Expr) -> bool {
    is_division(expr) || casts::is_cast(expr)
}

/// Returns whether `expr` is a division or a remainder, before or after coercion.
pub(super) fn is_division(expr: &Expr) -> bool {
    let divides = |op| matches!(op, Operator::Divide | Operator::Modulo);
    match expr {
        Expr::BinaryExpr(binary) => divides(binary.op),
        Expr::ScalarFunction(call) => {
            let steps = chain::steps_of(call).unwrap_or_else(|| vec![Arc::clone(&call.func)]);
            steps.iter().filter_map(|step| operators::operator_of(step)).any(divides)
        }
        _ => false,
    }
}

fn is_exact_divisor(expr: &Expr) -> bool {
    match expr {
        Expr::Cast(cast) => is_exact_divisor(&cast.expr),
        other => matches!(other, Expr::ScalarFunction(call) if call.name() == sql_functions::pg::EXACT_DIVISOR),
    }
}

fn cast_to(expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast(Cast::new(Box::new(expr), data_type))
}

fn as_integer_literal(expr: &Expr) -> Option<i64> {
    match expr {
        Expr::Literal(ScalarValue::Int32(Some(n)), _) => Some((*n).into()),
        Expr::Literal(ScalarValue::Int64(Some(n)), _) => Some(*n),
        Expr::Negative(inner) => as_integer_literal(inner).map(i64::wrapping_neg),
        _ => None,
    }
}

/// Returns the name and the arguments of an aggregate or window function call.
fn as_aggregate_call(expr: &Expr) -> Option<(&str, &[Expr])> {
    match expr {
        Expr::AggregateFunction(call) => Some((call.func.name(), &call.params.args)),
        Expr::WindowFunction(call) => Some((call.fun.name(), &call.params.args)),
        _ => None,
    }
}

/// Refuses an array of several dimensions in DataFusion's functions on vectors, which assume that it has one.
fn check_vector_arguments(coercer: &Coercer<'_>, call: &ScalarFunction) -> Result<()> {
    const VECTOR_FUNCTIONS: [&str; 9] = [
        "array_add",
        "array_subtract",
        "array_scale",
        "array_normalize",
        "array_sum",
        "array_avg",
        "array_product",
        "cosine_distance",
        "inner_product",
    ];
    let is_matrix =
        |arg| coercer.arrow_type(arg).is_some_and(|arrow| datafusion::common::utils::list_ndims(&arrow) > 1);
    if VECTOR_FUNCTIONS.contains(&call.name()) && call.args.iter().any(is_matrix) {
        let error = model::error!(UndefinedFunction, "function {} takes arrays of one dimension", call.name());
        return Err(sql_context::error::to_datafusion(error));
    }
    Ok(())
}
