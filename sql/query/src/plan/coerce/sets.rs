//! Type coercion for set operations and VALUES, whose columns get the common type that PostgreSQL would choose.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result, ScalarValue, TableReference};
use datafusion::logical_expr::expr::Cast;
use datafusion::logical_expr::logical_plan::{EmptyRelation, Projection, Union};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Values};

use super::distant_times::{drop_nanos, fit_constant, parse_with_nanos};
use super::{Coercer, narrow_literal};
use crate::lower::sets::SIDE_MARKERS;
use crate::plan::types::{ExprType, common_type};
use crate::tables::PlanContext;
use crate::tree::PlanTree;
use crate::tree::Tree;
use sql_context::error::{located_error, with_error_column};
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label};
use sql_functions::pg::values_marker;
use syntax::pgtype::{PG_OID, PgType};
use syntax::pgvalue::numeric::NumericShape;

/// Flattens left-nested unions, such as `a UNION ALL b UNION ALL c`, into one union whose inputs are in source order.
pub(super) fn flatten_union(union: Union) -> Union {
    let Union { mut inputs, schema } = union;
    let mut reversed = Vec::new();
    while let Some(LogicalPlan::Union(_)) = inputs.first().map(AsRef::as_ref) {
        reversed.extend(inputs.drain(1..).rev());
        if let Some(LogicalPlan::Union(first)) = inputs.pop().map(Arc::unwrap_or_clone) {
            inputs = first.inputs;
        }
    }
    inputs.extend(reversed.into_iter().rev());
    Union { inputs, schema }
}

/// Converts the inputs of a UNION ALL to common column types, which are resolved pairwise from left to right.
pub(super) fn coerce_union(union: Union, context: &PlanContext) -> Result<LogicalPlan> {
    let mut inputs = union.inputs.into_iter().map(Arc::unwrap_or_clone);
    let Some(first) = inputs.next() else { return datafusion::common::internal_err!("UNION has no inputs") };
    // INTERSECT and EXCEPT have been lowered to unions of their inputs.
    let last = first.schema().fields().last().map_or("", |field| field.name().as_str());
    let construct = SIDE_MARKERS.iter().find(|(_, side)| *side == last).map_or("UNION", |(name, _)| *name);
    let mut common =
        UnionTypes { construct, types: column_types(&first), literals: Vec::new(), selects: count_selects(&first) };
    common.literals = (0..common.types.len()).map(|at| literal_shape(&first, at)).collect();
    let mut merged = vec![first];
    for next in inputs {
        let open = column_types(&next).iter().any(ExprType::is_unknown);
        let opened = merged.len() == 1 && common.types.iter().any(ExprType::is_unknown);
        common.add_input(&next)?;
        common.fit_constants(&merged[0], context);
        common.fit_constants(&next, context);
        // A literal takes the common type of its own pair, regardless of later inputs.
        if opened && let Some(first) = merged.pop() {
            merged.push(convert_columns(first, &common.types, context)?);
        }
        merged.push(if open { convert_columns(next, &common.types, context)? } else { next });
    }

    merged.iter().for_each(|plan| common.fit_constants(plan, context));
    let merged = merged.into_iter().map(|plan| convert_columns(plan, &common.types, context).map(Arc::new));
    Ok(LogicalPlan::Union(Union::try_new(merged.collect::<Result<_>>()?)?))
}

/// The common column types of the union inputs seen so far.
struct UnionTypes<'a> {
    construct: &'a str,
    types: Vec<ExprType>,
    /// For each column, the precision and scale needed by its quoted literals, if they are parsed as numerics.
    literals: Vec<Option<NumericShape>>,
    /// The number of SELECTs in the union inputs processed so far. It tells a type error which SELECT to point at.
    selects: usize,
}

impl UnionTypes<'_> {
    fn add_input(&mut self, next: &LogicalPlan) -> Result<()> {
        for (at, right) in column_types(next).into_iter().enumerate().take(self.types.len()) {
            let both = [self.types[at].clone(), right];
            let to = common_type(self.construct, &both);
            let to = to.map_err(|(error, _)| located_error(error, self.construct, self.selects, at))?;
            let literals = &mut self.literals[at];
            *literals = literals.take().into_iter().chain(literal_shape(next, at)).reduce(NumericShape::union);
            self.types[at] = widen_for_literals(to, *literals);
        }
        self.selects += count_selects(next);
        Ok(())
    }

    /// Gives each timestamp type a unit that holds the constant which `input` selects in that column.
    fn fit_constants(&mut self, input: &LogicalPlan, context: &PlanContext) {
        if let LogicalPlan::Projection(list) = input {
            self.types.iter_mut().zip(&list.expr).for_each(|(common, value)| fit_constant(common, value, context));
        }
    }
}

/// Widens a numeric type so that it can also hold literals of the given precision and scale.
fn widen_for_literals(to: ExprType, literals: Option<NumericShape>) -> ExprType {
    if to.pg != PgType::NUMERIC {
        return to;
    }
    match NumericShape::from_arrow(&to.arrow).into_iter().chain(literals).reduce(NumericShape::union) {
        Some(shape) => ExprType { pg: to.pg, arrow: shape.arrow() },
        None => to,
    }
}

/// Returns the precision and scale of column `at` of `plan`, if it is a quoted literal that holds a number.
fn literal_shape(plan: &LogicalPlan, at: usize) -> Option<NumericShape> {
    let LogicalPlan::Projection(projection) = plan else { return None };
    let mut expr = projection.expr.get(at)?;
    while let Expr::Alias(alias) = expr {
        expr = &alias.expr;
    }
    let Expr::Literal(value, _) = expr else { return None };
    let (value, scale) = value.try_as_str().flatten().and_then(syntax::pgvalue::numeric::parse)?;
    let whole = syntax::pgvalue::numeric::count_digits(value).saturating_sub(scale).max(1);
    Some(NumericShape::fixed(whole, scale))
}

/// Returns the number of SELECTs in a possibly nested UNION, or 1 for any other plan.
fn count_selects(plan: &LogicalPlan) -> usize {
    match plan {
        LogicalPlan::Union(union) => union.inputs.iter().map(|input| count_selects(input)).sum(),
        LogicalPlan::Distinct(_) | LogicalPlan::Projection(_) => match plan.inputs().as_slice() {
            [input] if matches!(input, LogicalPlan::Union(_) | LogicalPlan::Distinct(_)) => count_selects(input),
            _ => 1,
        },
        _ => 1,
    }
}

/// Returns the types of a plan's columns. A quoted literal or NULL in its select list still has unknown type.
pub(super) fn column_types(plan: &LogicalPlan) -> Vec<ExprType> {
    let literal = |at: usize| match plan {
        LogicalPlan::Projection(projection) => is_unknown(projection.expr.get(at)),
        _ => false,
    };
    let fields = plan.schema().fields().iter().enumerate();
    fields.map(|(at, field)| if literal(at) { ExprType::unknown() } else { ExprType::from_field(field) }).collect()
}

fn is_unknown(expr: Option<&Expr>) -> bool {
    match expr {
        Some(Expr::Alias(alias)) => is_unknown(Some(&alias.expr)),
        Some(Expr::Literal(value, metadata)) => {
            value.data_type().is_null() || metadata.is_none() && value.data_type().is_string()
        }
        Some(Expr::Placeholder(placeholder)) => placeholder.field.is_none(),
        _ => false,
    }
}

/// Converts the columns of `plan` to the types in `to`.
pub(super) fn convert_columns(plan: LogicalPlan, to: &[ExprType], context: &PlanContext) -> Result<LogicalPlan> {
    let from = column_types(&plan);
    if from.len() != to.len() {
        return datafusion::common::internal_err!("cannot convert {} columns to {} types", from.len(), to.len());
    }
    let same = |(from, to): (&ExprType, &ExprType)| {
        !from.is_unknown()
            && from.arrow == to.arrow
            && (from.pg == to.pg
                || ![from.pg, to.pg].iter().any(|pg| [PgType::JSON, PgType::JSONB, PgType::BPCHAR].contains(pg)))
    };
    if from.iter().zip(to).all(same) {
        return Ok(plan);
    }
    if let LogicalPlan::Projection(projection) = plan {
        // Literals must be converted in place, because a projection above would see them as text.
        let rewriter = Coercer { schema: projection.input.schema(), context };
        let exprs = projection.expr.into_iter().zip(to).enumerate().map(|(at, (expr, to))| {
            let (relation, field) = projection.schema.qualified_field(at);
            Ok(convert_expr(&rewriter, expr, to)?.alias_qualified(relation.cloned(), field.name()))
        });
        let exprs = exprs.collect::<Result<Vec<_>>>()?;
        return Ok(LogicalPlan::Projection(Projection::try_new(exprs, projection.input)?));
    }
    let rewriter = Coercer { schema: plan.schema(), context };
    let exprs = plan.schema().iter().zip(to).map(|((relation, field), to)| {
        let column = Expr::Column(Column::new(relation.cloned(), field.name()));
        Ok(convert_expr(&rewriter, column, to)?.alias_qualified(relation.cloned(), field.name()))
    });
    let exprs = exprs.collect::<Result<Vec<_>>>()?;
    Ok(LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(plan))?))
}

fn convert_expr(rewriter: &Coercer<'_>, expr: Expr, to: &ExprType) -> Result<Expr> {
    let mut expr = narrow_literal(expr.unalias());
    if matches!(to.arrow, DataType::Timestamp(TimeUnit::Microsecond, _)) {
        expr = drop_nanos(rewriter, parse_with_nanos(rewriter, expr, to)?);
    }
    let Some(from) = rewriter.expr_type(&expr) else { return Ok(expr) };
    let expr = rewriter.convert(expr, &from, to)?;
    let expr = match (from.pg == PgType::BPCHAR, to.pg == PgType::BPCHAR) {
        (true, false) => attach_label(super::padding::unpad(expr), TypeLabel::Scalar(to.pg)),
        (false, true) => attach_label(expr, TypeLabel::Char(None)),
        _ => expr,
    };
    match rewriter.arrow_type(&expr) {
        // A column of only NULLs, such as DISTINCT can produce.
        Some(arrow) if arrow.is_null() => Ok(super::cast_to(expr, to.arrow.clone())),
        // Arrow has several layouts of text. They are one type to SQL, but a union needs the same one in every input.
        Some(arrow) if arrow != to.arrow && arrow.is_string() && to.arrow.is_string() => {
            Ok(super::cast_to(expr, to.arrow.clone()))
        }
        Some(arrow) if arrow != to.arrow => rewriter.convert(expr, &ExprType::from_arrow(arrow), to),
        _ => Ok(expr),
    }
}

/// Converts each column of a VALUES list to the common type of its rows.
pub(super) fn coerce_values(values: Values, context: &PlanContext) -> Result<LogicalPlan> {
    let empty = DFSchema::empty();
    let rewriter = Coercer { schema: &empty, context };
    let Values { schema, values } = values;
    let mut rows = Vec::with_capacity(values.len());
    for row in values {
        let row = row.into_iter().map(|expr| {
            let expr = rewriter.rewrite(expr)?.data;
            Ok(narrow_literal(expr))
        });
        rows.push(row.collect::<Result<Vec<_>>>()?);
    }

    let mut fields = Vec::with_capacity(schema.fields().len());
    for (at, old) in schema.fields().iter().enumerate() {
        let column: Vec<Expr> = rows.iter().map(|row| row[at].clone()).collect();
        let column = rewriter.coerce_values_column(column, at)?;
        // The column has the type of its first typed value. It keeps a PostgreSQL type only if all its values agree on
        // one.
        let first = column.iter().find_map(|expr| {
            let field = expr.to_field(&empty).ok()?.1;
            (!field.data_type().is_null()).then_some(field)
        });
        let common_metadata = |key: &str| {
            let read_metadata =
                |expr: &Expr| expr.to_field(&empty).ok().and_then(|(_, field)| field.metadata().get(key).cloned());
            let mut values = column.iter().map(read_metadata);
            let first = values.next().flatten();
            first.filter(|first| values.all(|other| other.as_ref() == Some(first)))
        };
        let data_type = first.map_or(DataType::Null, |field| field.data_type().clone());
        let mut field = Field::new(old.name(), data_type, true);
        if let Some(oid) = common_metadata(PG_OID) {
            field = field.with_metadata([(PG_OID.to_owned(), oid)].into());
        }
        fields.push((None, Arc::new(field)));
        for (row, expr) in rows.iter_mut().zip(column) {
            row[at] = expr;
        }
    }

    if rows.iter().flatten().any(has_subquery) {
        return values_to_union(rows, &fields);
    }
    let schema = DFSchema::new_with_metadata(fields, schema.metadata().clone())?;
    Ok(LogicalPlan::Values(Values { schema: Arc::new(schema), values: rows }))
}

fn has_subquery(expr: &Expr) -> bool {
    let subquery = |expr: &Expr| matches!(expr, Expr::ScalarSubquery(_) | Expr::InSubquery(_) | Expr::Exists(_));
    expr.exists(|expr| Ok(subquery(expr))).unwrap_or(true)
}

/// Rewrites a VALUES list that contains subqueries as a union with one SELECT per row. DataFusion would otherwise
/// evaluate the list before its subqueries have run.
fn values_to_union(rows: Vec<Vec<Expr>>, fields: &[(Option<TableReference>, FieldRef)]) -> Result<LogicalPlan> {
    let one_row =
        LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: true, schema: Arc::new(DFSchema::empty()) });
    let one_row = Arc::new(one_row);
    let row = |row: Vec<Expr>| {
        let named = row.into_iter().zip(fields).map(|(expr, (_, field))| expr.alias(field.name()));
        Projection::try_new(named.collect(), Arc::clone(&one_row)).map(|row| Arc::new(LogicalPlan::Projection(row)))
    };
    let mut rows = rows.into_iter().map(row).collect::<Result<Vec<_>>>()?;
    match rows.len() {
        1 => Ok(Arc::unwrap_or_clone(rows.remove(0))),
        _ => Ok(LogicalPlan::Union(Union::try_new(rows)?)),
    }
}

/// Prepares the VALUES lists of a new plan for coercion. Unlike that, it must not be repeated.
pub(in crate::plan) fn strip_values_casts(plan: LogicalPlan) -> Result<LogicalPlan> {
    let stripped = plan.rewrite_nodes_up(|mut node| {
        let LogicalPlan::Values(list) = &mut node else { return Ok(Transformed::no(node)) };
        list.values.iter_mut().flatten().for_each(|item| *item = strip_implicit_cast(std::mem::take(item)));
        Ok(Transformed::yes(node))
    });
    Ok(stripped?.data)
}

/// Removes the cast that DataFusion adds to an item of VALUES, so that PostgreSQL's rules can choose the column's type.
/// A cast written by the user is protected by a marker call around it. The marker is removed, and that cast stays.
fn strip_implicit_cast(expr: Expr) -> Expr {
    let expr = match expr.unalias() {
        Expr::Cast(Cast { expr, .. }) => *expr,
        other => other,
    };
    match expr {
        Expr::Literal(value, _) if value.is_null() => Expr::Literal(ScalarValue::Null, None),
        other => remove_marker(other),
    }
}

/// Removes the marker that has hidden an item of VALUES or ARRAY from DataFusion's type rules.
pub(super) fn remove_marker(expr: Expr) -> Expr {
    match expr {
        Expr::ScalarFunction(mut call) if call.name() == values_marker::NAME && !call.args.is_empty() => {
            call.args.remove(0)
        }
        other => other,
    }
}

impl Coercer<'_> {
    fn coerce_values_column(&self, column: Vec<Expr>, at: usize) -> Result<Vec<Expr>> {
        let unified = self.unify_exprs("VALUES", column).map_err(|fault| with_error_column(fault, at))?;
        // The rows become one Arrow array, so all text must have the same layout.
        let in_one_layout = |expr: Expr| match self.arrow_type(&expr) {
            Some(DataType::Utf8View | DataType::LargeUtf8) => super::cast_to(expr, DataType::Utf8),
            _ => expr,
        };
        Ok(unified.into_iter().map(in_one_layout).collect())
    }
}
