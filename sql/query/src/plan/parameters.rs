//! Infers the types of parameters that the client did not declare. As in PostgreSQL, the first use that constrains a
//! parameter determines its type.
//!
//! Some uses determine the type from the SQL text alone ([`infer_from_syntax`]): a cast, LIMIT, or a function argument
//! that has only one type. Others depend on the types of neighbouring expressions, and so need a plan
//! ([`infer_from_plan`]).

use std::ops::ControlFlow;

use arrow::datatypes::DataType;
use datafusion::common::metadata::FieldMetadata;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{Case, InList, Placeholder};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator};
use model::error;
use sql_context::error::to_datafusion;
use sqlparser::ast;

use super::types::ExprType;
use crate::compat::periods::is_range_constructor;
use crate::compat::signatures::{Parameter, Signature};
use crate::tree::{PlanTree, Tree, rewrite_expressions};
use sql_functions::pg::{NORMALIZE_FLOAT, json_operators};
use syntax::build::fold_ident;
use syntax::pgtype::PgType;
use syntax::visit::{Visit, Visitor, for_each_expr, for_each_expr_mut};

/// The types of `$1`, `$2`, … as far as they are known.
pub(super) struct ParameterTypes(Vec<Option<PgType>>);

/// Returns the zero-based index of the parameter `$n`.
fn parse_index(id: &str) -> Option<usize> {
    id.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

/// Replaces each parameter with its value. DataFusion's `with_param_values` also rebuilds VALUES lists, and fails if
/// the rows of a list differ in their metadata, as in `('a'::varchar), ('b')`.
pub(super) fn replace_with_values(plan: LogicalPlan, values: &[ScalarValue]) -> Result<LogicalPlan> {
    let replace = |part: Expr| {
        let Expr::Placeholder(Placeholder { id, .. }) = &part else { return Ok(Transformed::no(part)) };
        match parse_index(id).and_then(|index| values.get(index)) {
            Some(value) => {
                // Without metadata, a small bigint would count as an int.
                let metadata = matches!(value, ScalarValue::Int64(_)).then(FieldMetadata::new_empty);
                Ok(Transformed::yes(Expr::Literal(value.clone(), metadata)))
            }
            None => Err(to_datafusion(error!(UndefinedParameter, "there is no parameter {id}"))),
        }
    };
    // The arguments of `grouping` find their keys by name, because several keys may get the same value.
    let replace_in_grouping = |part: Expr| match &part {
        Expr::AggregateFunction(call) if call.func.name() == "grouping" => part.map_children(|key| {
            let name = NamePreserver::new_for_projection().save(&key);
            Ok(key.transform_up(replace)?.update_data(|key| name.restore(key)))
        }),
        _ => replace(part),
    };
    let is_parameter = |part: &Expr| matches!(part, Expr::Placeholder(_));
    let bound = plan.rewrite_nodes_up(|node| {
        rewrite_expressions(node, is_parameter, |expr| expr.transform_down(replace_in_grouping))?
            .map_data(LogicalPlan::recompute_schema)
    });
    Ok(bound?.data)
}

/// Removes the marks that [`replace_with_values`] has put on bigints. DataFusion would tell such a literal from an
/// equal one.
pub(super) fn remove_type_marks(plan: LogicalPlan, values: &[ScalarValue]) -> Result<LogicalPlan> {
    if !values.iter().any(|value| matches!(value, ScalarValue::Int64(_))) {
        return Ok(plan);
    }
    let is_marked = |part: &Expr| matches!(part, Expr::Literal(_, Some(metadata)) if metadata.is_empty());
    let remove_mark = |part: Expr| match part {
        Expr::Literal(value, Some(metadata)) if metadata.is_empty() => Ok(Transformed::yes(Expr::Literal(value, None))),
        other => Ok(Transformed::no(other)),
    };
    Ok(plan.rewrite_nodes_up(|node| rewrite_expressions(node, is_marked, |expr| expr.transform_up(remove_mark)))?.data)
}

impl ParameterTypes {
    /// Starts with the types that the client declared, for a statement with `count` parameters.
    pub(super) fn from_declared(types: &[Option<PgType>], count: usize) -> Self {
        let known = |n: usize| types.get(n).copied().flatten().filter(|pg_type| *pg_type != PgType::UNKNOWN);
        Self((0..count).map(known).collect())
    }

    fn record(&mut self, n: Option<usize>, pg_type: PgType) {
        if let Some(slot @ None) = n.and_then(|n| self.0.get_mut(n)) {
            *slot = Some(pg_type);
        }
    }

    /// Returns the type of each parameter, or `None` where it is still unknown.
    pub(super) fn known(&self) -> &[Option<PgType>] {
        &self.0
    }

    /// Returns the final types. Parameters whose type is still unknown become text.
    pub(super) fn finish(self) -> Vec<PgType> {
        self.0.into_iter().map(|pg_type| pg_type.unwrap_or(PgType::TEXT)).collect()
    }
}

/// Records the parameter types that follow from the SQL text alone.
pub(super) fn infer_from_syntax(query: &ast::Query, types: &mut ParameterTypes) {
    let _ = query.visit(&mut SyntaxInference(types));
}

/// Records the parameter types that follow from the calls of a lowered query, where named arguments have their places.
pub(super) fn infer_from_calls(query: &ast::Query, types: &mut ParameterTypes) {
    for_each_expr(query, |expr| {
        if let ast::Expr::Function(function) = expr {
            SyntaxInference(types).infer_arguments(function);
        }
    });
}

/// A visitor that infers parameter types from the SQL text.
struct SyntaxInference<'t>(&'t mut ParameterTypes);

/// Returns the index of the parameter if `expr` is one, possibly in parentheses.
pub(super) fn parameter_index(expr: &ast::Expr) -> Option<usize> {
    match expr {
        ast::Expr::Nested(inner) => parameter_index(inner),
        ast::Expr::Value(value) => match &value.value {
            ast::Value::Placeholder(name) => parse_index(name),
            _ => None,
        },
        _ => None,
    }
}

impl Visitor for SyntaxInference<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &ast::Query) -> ControlFlow<()> {
        let counts: Vec<&ast::Expr> = match &query.limit_clause {
            Some(ast::LimitClause::LimitOffset { limit, offset, .. }) => {
                limit.iter().chain(offset.as_ref().map(|offset| &offset.value)).collect()
            }
            Some(ast::LimitClause::OffsetCommaLimit { offset, limit }) => vec![offset, limit],
            None => Vec::new(),
        };
        for count in counts {
            self.0.record(parameter_index(count), PgType::INT8);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &ast::TableFactor) -> ControlFlow<()> {
        let expr = |arg: &ast::FunctionArg| match arg {
            ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(expr)) => Some(expr.clone()),
            _ => None,
        };
        let args: Vec<ast::Expr> = table_arguments(table).unwrap_or_default().iter().filter_map(expr).collect();
        self.infer_series(&args);
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &ast::Expr) -> ControlFlow<()> {
        match expr {
            ast::Expr::Cast { expr: inner, data_type, .. } => {
                if let Some(pg_type) = PgType::from_name(&data_type.to_string()) {
                    self.0.record(parameter_index(inner), pg_type);
                }
            }
            ast::Expr::Substring { substring_from, substring_for, .. } => {
                for count in [substring_from, substring_for].into_iter().flatten() {
                    self.0.record(parameter_index(count), PgType::INT4);
                }
            }
            ast::Expr::Floor { expr, .. } | ast::Expr::Ceil { expr, .. } => {
                self.0.record(parameter_index(expr), PgType::FLOAT8)
            }
            ast::Expr::Function(function) => self.infer_arguments(function),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

impl SyntaxInference<'_> {
    /// Infers the parameters of `generate_series` from an argument of known type, as in `generate_series(1, $1)` or
    /// `generate_series($1::timestamptz, $2, $3)`.
    fn infer_series(&mut self, args: &[ast::Expr]) {
        let has_computed_bound = args.iter().take(2).any(|bound| !matches!(bound, ast::Expr::Value(_)));
        let types = args.iter().filter_map(|arg| match arg {
            ast::Expr::Value(ast::ValueWithSpan { value: ast::Value::Number(digits, _), .. }) => {
                Some(if digits.contains('.') { PgType::NUMERIC } else { PgType::INT4 })
            }
            ast::Expr::Cast { data_type, .. } => PgType::from_name(&data_type.to_string()),
            ast::Expr::TypedString(typed) => PgType::from_name(&typed.data_type.to_string()),
            ast::Expr::Interval(_) => Some(PgType::INTERVAL),
            _ => None,
        });
        // A fraction outranks an integer. The step does not tell whether a computed bound has a time zone.
        let types = types.filter(|given| *given != PgType::INTERVAL || !has_computed_bound);
        let Some(series_type) = types.min_by_key(|given| *given != PgType::NUMERIC) else { return };
        let series_type =
            if matches!(series_type, PgType::INTERVAL | PgType::DATE) { PgType::TIMESTAMPTZ } else { series_type };
        for (at, arg) in args.iter().enumerate() {
            let step = at == 2 && matches!(series_type, PgType::TIMESTAMPTZ | PgType::TIMESTAMP);
            self.0.record(parameter_index(arg), if step { PgType::INTERVAL } else { series_type });
        }
    }

    fn infer_arguments(&mut self, function: &ast::Function) {
        let Some(name) = function.name.0.last().and_then(|part| part.as_ident()).map(fold_ident) else { return };
        let ast::FunctionArguments::List(list) = &function.args else { return };
        let expr = |arg: &ast::FunctionArg| match arg {
            ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(expr)) => parameter_index(expr),
            _ => None,
        };
        let Some(signature) = Signature::find(&name, list.args.len()) else { return };
        for (parameter, argument) in signature.bind(&list.args) {
            if let Parameter::Fixed(pg_type) = parameter {
                self.0.record(expr(argument), pg_type);
            }
        }
    }
}

/// Returns the arguments of a function in FROM, if it has any.
fn table_arguments(table: &ast::TableFactor) -> Option<&[ast::FunctionArg]> {
    match table {
        ast::TableFactor::Table { args: Some(args), .. } => Some(&args.args),
        ast::TableFactor::Function { args, .. } => Some(args),
        _ => None,
    }
}

/// Records the parameter types that follow from neighbouring expressions in a plan.
///
/// # Errors
///
/// Never fails.
pub(super) fn infer_from_plan(plan: &LogicalPlan, types: &mut ParameterTypes) -> Result<()> {
    plan.visit_nodes(|node| {
        let mut schema = merge_schema(&node.inputs());
        if let LogicalPlan::TableScan(scan) = node {
            schema = scan.projected_schema.as_ref().clone();
        }
        let mut beside = PlanInference { schema: &schema, types };
        beside.infer_node(node);
        node.visit_exprs(|expr| {
            expr.apply(|expr| {
                beside.infer_expr(expr);
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    Ok(())
}

/// Infers parameter types from neighbouring expressions within one plan node.
struct PlanInference<'a> {
    schema: &'a DFSchema,
    types: &'a mut ParameterTypes,
}

/// Returns the placeholder if `expr` is a parameter, looking through aliases and casts. Casts can be ignored, because
/// explicit ones have already determined their parameter's type and the others were inserted by the planner.
fn as_placeholder(expr: &Expr) -> Option<&Placeholder> {
    match without_cast(expr) {
        Expr::Placeholder(placeholder) => Some(placeholder),
        _ => None,
    }
}

fn without_cast(expr: &Expr) -> &Expr {
    match expr {
        Expr::Alias(alias) => without_cast(&alias.expr),
        Expr::Cast(cast) => without_cast(&cast.expr),
        Expr::ScalarFunction(call) if call.name() == NORMALIZE_FLOAT => without_cast(&call.args[0]),
        other => other,
    }
}

impl PlanInference<'_> {
    fn record(&mut self, expr: &Expr, expected: Option<PgType>) {
        let Some(found) = as_placeholder(expr) else { return };
        // Fall back to the type that the planner inferred from a comparison. Use text for varchar, which has no
        // comparison operators.
        let inferred =
            found.field.as_ref().filter(|field| !field.data_type().is_null()).map(|field| PgType::from_field(field));
        let inferred = inferred.map(|pg_type| if pg_type == PgType::VARCHAR { PgType::TEXT } else { pg_type });
        let chosen = if inferred == Some(PgType::INTERVAL) { inferred } else { expected.or(inferred) };
        if let Some(chosen) = chosen {
            self.types.record(parse_index(&found.id), chosen);
        }
    }

    /// Returns the type of an expression, or `None` if it is a parameter without a type.
    fn type_of(&self, expr: &Expr) -> Option<PgType> {
        if as_placeholder(expr).is_some_and(|found| found.field.is_none()) {
            return None;
        }
        // An integer literal is int4 if it fits, as in PostgreSQL.
        if let Expr::Literal(ScalarValue::Int64(Some(n)), _) = without_cast(expr) {
            return Some(if i32::try_from(*n).is_ok() { PgType::INT4 } else { PgType::INT8 });
        }
        let (_, field) = expr.to_field(self.schema).ok()?;
        (!field.data_type().is_null()).then(|| ExprType::from_field(&field).pg)
    }

    /// Returns the type in which an expression is compared. This is text for varchar, which has no operators in
    /// PostgreSQL.
    fn comparison_type(&self, expr: &Expr) -> Option<PgType> {
        self.type_of(expr).map(|pg_type| if pg_type == PgType::VARCHAR { PgType::TEXT } else { pg_type })
    }

    /// Gives the parameters among `exprs`, which are compared with each other, the comparison type of the first typed
    /// expression.
    fn infer_compared<'e>(&mut self, exprs: impl Iterator<Item = &'e Expr> + Clone) {
        let shared_type = exprs.clone().find_map(|expr| self.comparison_type(expr));
        exprs.for_each(|expr| self.record(expr, shared_type));
    }

    /// Gives the parameters among `exprs`, which must share one type, the type of the first typed expression.
    fn infer_same_type<'e>(&mut self, exprs: impl Iterator<Item = &'e Expr> + Clone) {
        let shared_type = exprs.clone().find_map(|expr| self.type_of(expr));
        exprs.for_each(|expr| self.record(expr, shared_type));
    }

    fn infer_node(&mut self, node: &LogicalPlan) {
        match node {
            LogicalPlan::Filter(filter) => self.record(&filter.predicate, Some(PgType::BOOL)),
            LogicalPlan::Join(join) => join.filter.iter().for_each(|filter| self.record(filter, Some(PgType::BOOL))),
            LogicalPlan::Values(values) => {
                let width = values.values.first().map_or(0, Vec::len);
                (0..width).for_each(|at| self.infer_same_type(values.values.iter().filter_map(|row| row.get(at))));
            }
            LogicalPlan::Union(union) => {
                for at in 0..union.schema.fields().len() {
                    let columns: Vec<(&Expr, Option<PgType>)> =
                        union.inputs.iter().filter_map(|input| output_column(input, at)).collect();
                    let column_type = columns.iter().find_map(|(_, column_type)| *column_type);
                    columns.iter().for_each(|(expr, _)| self.record(expr, column_type));
                }
            }
            _ => {}
        }
    }

    fn infer_expr(&mut self, expr: &Expr) {
        match expr {
            Expr::Placeholder(_) => self.record(expr, None),
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => self.infer_operator(left, *op, right),
            Expr::Not(inner) => self.record(inner, Some(PgType::BOOL)),
            Expr::Between(Between { expr, low, high, .. }) => {
                self.infer_compared([expr.as_ref(), low, high].into_iter());
            }
            Expr::InList(InList { expr, list, .. }) => self.infer_compared([expr.as_ref()].into_iter().chain(list)),
            Expr::Case(case) => self.infer_case(case),
            Expr::ScalarFunction(call) if call.name() == "pg_any" => {
                if let [member, array] = call.args.as_slice() {
                    let array_type = self.comparison_type(member).and_then(PgType::array_type);
                    self.record(array, array_type);
                    let member_type = self.type_of(array).and_then(|array| PgType::from_oid(array.element));
                    self.record(member, member_type);
                }
            }
            Expr::ScalarFunction(call)
                if let ("pg_series", [first, last, step]) = (call.name(), call.args.as_slice())
                    && let Ok(DataType::List(item)) = expr.get_type(self.schema)
                    && let DataType::Timestamp(_, zone) = item.data_type() =>
            {
                let bound = if zone.is_some() { PgType::TIMESTAMPTZ } else { PgType::TIMESTAMP };
                self.record(first, Some(bound));
                self.record(last, Some(bound));
                self.record(step, Some(PgType::INTERVAL));
            }
            Expr::ScalarFunction(call)
                if let [text] = call.args.as_slice()
                    && is_range_constructor(call.name()) =>
            {
                self.record(text, PgType::from_name(call.name()));
            }
            Expr::ScalarFunction(call) if let Some(signature) = Signature::find(call.name(), call.args.len()) => {
                self.infer_shared_type(signature, &call.args)
            }
            Expr::ScalarFunction(call)
                if let [concat, _, contains] = json_operators()
                    && [concat.name(), contains.name()].contains(&call.name()) =>
            {
                call.args.iter().for_each(|operand| self.record(operand, Some(PgType::JSONB)));
            }
            Expr::AggregateFunction(call) => {
                call.params.filter.iter().for_each(|filter| self.record(filter, Some(PgType::BOOL)));
            }
            _ => {}
        }
    }

    /// Infers the parameters among the arguments that share a type, or are arrays of it.
    fn infer_shared_type(&mut self, signature: &Signature, arguments: &[Expr]) {
        let select = |kind: Parameter| -> Vec<&Expr> {
            signature.bind(arguments).filter(|(parameter, _)| *parameter == kind).map(|(_, value)| value).collect()
        };
        let elements = select(Parameter::Element);
        let arrays = select(Parameter::Array);
        let [array] = arrays[..] else { return self.infer_same_type(elements.into_iter()) };

        let element_type = self.type_of(array).and_then(|array| PgType::from_oid(array.element));
        let given_type = elements.first().and_then(|element| self.comparison_type(element));
        self.record(array, given_type.and_then(PgType::array_type));
        elements.into_iter().for_each(|element| self.record(element, element_type));
    }

    fn infer_operator(&mut self, left: &Expr, op: Operator, right: &Expr) {
        if matches!(op, Operator::And | Operator::Or) {
            self.record(left, Some(PgType::BOOL));
            self.record(right, Some(PgType::BOOL));
            return;
        }
        let left_type = self.comparison_type(left);
        let right_type = self.comparison_type(right);
        self.record(left, right_type);
        self.record(right, left_type);
    }

    fn infer_case(&mut self, case: &Case) {
        let whens = case.when_then_expr.iter().map(|(when, _)| when.as_ref());
        match &case.expr {
            Some(operand) => self.infer_compared([operand.as_ref()].into_iter().chain(whens)),
            None => whens.for_each(|when| self.record(when, Some(PgType::BOOL))),
        }
        let thens = case.when_then_expr.iter().map(|(_, then)| then.as_ref());
        self.infer_same_type(thens.chain(case.else_expr.as_deref()));
    }
}

/// Returns the expression of a plan's output column, and its type unless it is a parameter.
fn output_column(plan: &LogicalPlan, at: usize) -> Option<(&Expr, Option<PgType>)> {
    let LogicalPlan::Projection(projection) = plan else { return None };
    let expr = projection.expr.get(at)?;
    let field = plan.schema().field(at);
    let known = as_placeholder(expr).is_none() && *field.data_type() != DataType::Null;
    Some((expr, known.then(|| ExprType::from_field(field).pg)))
}

/// Returns `SELECT … FROM f(…)` without the arguments that are parameters of type void, or `None` if the query has no
/// such parameters. JDBC sends one for the result of `{? = call f(?)}`.
pub(super) fn remove_void_arguments(query: &ast::Query, types: &[Option<PgType>]) -> Option<ast::Query> {
    let mut query = types.contains(&Some(PgType::VOID)).then(|| query.clone())?;
    let ast::SetExpr::Select(select) = query.body.as_mut() else { return None };
    let ast::TableFactor::Table { args: Some(call), .. } = &mut select.from.first_mut()?.relation else { return None };
    call.args.retain(|arg| match arg {
        ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(expr)) => {
            parameter_index(expr).and_then(|at| *types.get(at)?) != Some(PgType::VOID)
        }
        _ => true,
    });
    Some(query)
}

/// Converts each parameter of a range type, whose value is text, to the range.
pub(super) fn parse_ranges(query: &mut ast::Query, types: &[Option<PgType>]) {
    if !types.iter().flatten().any(|pg_type| pg_type.range_bound().is_some()) {
        return;
    }
    for_each_expr_mut(query, |expr| {
        if let Some(range) = parameter_index(expr).and_then(|at| *types.get(at)?)
            && range.range_bound().is_some()
        {
            *expr = syntax::build::call(range.name, vec![syntax::build::take(expr)]);
        }
    });
}
