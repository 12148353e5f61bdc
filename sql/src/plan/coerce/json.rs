//! Keeps json and jsonb from becoming text. Only the metadata of a field tells them apart, and DataFusion drops that in CASE, rows,
//! arrays, aggregates and subqueries. So the arguments of JSON functions and the columns of each SELECT get it back.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr::ScalarFunction;

use super::operators::operator_of;
use super::origins::{Place, aggregate};
use crate::catalogs::relations;
use crate::functions::pg::MAYBE;
use crate::functions::pg::labelled::{self, labelled};
use syntax::pgtype::PgType;

/// Where a value has JSON.
#[derive(Clone, PartialEq)]
enum Shape {
    Value(PgType),
    List(Box<Shape>),
    Row(Vec<Option<Shape>>),
}

impl Shape {
    fn of(field: &Field) -> Option<Self> {
        match field.data_type() {
            DataType::List(item) => Self::list(Self::of(item)),
            DataType::Struct(fields) => Self::row(fields.iter().map(|field| Self::of(field))),
            DataType::Utf8 => {
                Some(PgType::of(field)).filter(|of| [PgType::JSON, PgType::JSONB].contains(of)).map(Self::Value)
            }
            _ => None,
        }
    }

    fn list(item: Option<Self>) -> Option<Self> {
        item.map(|item| Self::List(Box::new(item)))
    }

    fn row(parts: impl Iterator<Item = Option<Self>>) -> Option<Self> {
        Some(parts.collect::<Vec<_>>()).filter(|parts| parts.iter().any(Option::is_some)).map(Self::Row)
    }

    /// Returns a field that says so.
    fn label(&self, field: &Field) -> FieldRef {
        let data_type = match (self, field.data_type()) {
            (Self::Value(pg), of) if of.is_string() => return Arc::new(relations::field(field.name(), *pg, true)),
            (Self::List(shape), DataType::List(item)) => DataType::List(shape.label(item)),
            // The column was unnested.
            (Self::List(shape), _) => return shape.label(field),
            (Self::Row(shapes), DataType::Struct(fields)) if shapes.len() == fields.len() => {
                let label = |(shape, field): (&Option<Self>, &FieldRef)| {
                    shape.as_ref().map_or_else(|| Arc::clone(field), |shape| shape.label(field))
                };
                DataType::Struct(shapes.iter().zip(fields).map(label).collect())
            }
            (_, other) => other.clone(),
        };
        Arc::new(Field::new(field.name(), data_type, true))
    }
}

/// Labels the operands of operators in an expression, before their types decide which operator is meant.
pub(super) fn label_operands(expr: Expr, place: Place<'_>) -> Result<Transformed<Expr>> {
    let is_operator = |expr: &Expr| match expr {
        Expr::ScalarFunction(call) => call.name() == "pg_typeof" || operator_of(&call.func).is_some(),
        Expr::BinaryExpr(binary) => !binary.op.is_logic_operator(),
        _ => false,
    };
    let label = |operand: Expr| match operand {
        Expr::Case(_) | Expr::ScalarFunction(_) => Ok(restore(operand, place, false)),
        _ => Ok(Transformed::no(operand)),
    };
    expr.transform_up(|expr| if is_operator(&expr) { expr.map_children(label) } else { Ok(Transformed::no(expr)) })
}

/// Labels the arguments of JSON functions in an expression, and the whole of it if it `is_output`.
pub(super) fn label_values(expr: Expr, place: Place<'_>, is_output: bool) -> Result<Transformed<Expr>> {
    let expr = expr.transform_up(|expr| match &expr {
        Expr::ScalarFunction(call) if call.name().contains("json") => {
            expr.map_children(|of| Ok(restore(of, place, true)))
        }
        _ => Ok(Transformed::no(expr)),
    })?;
    expr.transform_data(|expr| match expr {
        _ if !is_output => Ok(Transformed::no(expr)),
        Expr::Alias(_) => expr.map_children(|of| Ok(restore(of, place, false))),
        _ => Ok(restore(expr, place, false)),
    })
}

/// Rows and arrays are labelled only as an argument: other operators would drop the label from their type, and then fail.
fn restore(expr: Expr, place: Place<'_>, is_argument: bool) -> Transformed<Expr> {
    // The physical plan gives these other metadata than the logical one.
    let is_unreliable = match &expr {
        Expr::ScalarFunction(call) => matches!(call.name(), MAYBE | "pg_text"),
        other => matches!(other, Expr::ScalarSubquery(_) | Expr::Cast(_)),
    };
    let relabelled = shape_of(&expr, place).and_then(|shape| {
        let field = place.field(&expr).filter(|field| is_argument || !field.data_type().is_nested())?;
        Some(shape.label(&field)).filter(|label| is_unreliable || Shape::of(label) != Shape::of(&field))
    });
    match relabelled {
        Some(field) => Transformed::yes(labelled(expr, field)),
        None => Transformed::no(expr),
    }
}

fn shape_of(expr: &Expr, place: Place<'_>) -> Option<Shape> {
    let of = |expr: &Expr| shape_of(expr, place);
    match (expr, aggregate(expr)) {
        (_, Some(("array_agg", [value]))) => Shape::list(of(value)),
        (_, Some(("first_value" | "last_value" | "nth_value" | "lag" | "lead", [value, ..]))) => of(value),
        (_, Some(("first" | "last" | "last_row", [value, ..]))) => of(value),
        (Expr::Alias(alias), _) => of(&alias.expr),
        (Expr::Case(case), _) => {
            case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr).find_map(|result| of(result))
        }
        (Expr::ScalarSubquery(query), _) => {
            Shape::of(query.subquery.schema().fields().first()?).or_else(|| defined(place.output(&query.subquery, 0)?))
        }
        (Expr::Column(column), _) => {
            let field =
                place.field(expr).filter(|field| field.data_type().is_string() || field.data_type().is_nested())?;
            Shape::of(&field).or_else(|| defined(place.origin(column)?))
        }
        (Expr::Cast(cast), _) if cast.field.data_type().is_string() => {
            Shape::of(&cast.field).or_else(|| as_text(&cast.expr, place))
        }
        (Expr::ScalarFunction(call), _) => shape_of_call(expr, call, place),
        (Expr::Literal(..) | Expr::Placeholder(_) | Expr::OuterReferenceColumn(..), _) => {
            Shape::of(&*place.field(expr)?)
        }
        _ => None,
    }
}

/// Single values among the columns of a SELECT are labelled already.
fn defined((expr, place): (&Expr, Place<'_>)) -> Option<Shape> {
    match expr {
        Expr::Alias(alias) => defined((&alias.expr, place)),
        _ if aggregate(expr).is_some() || place.field(expr)?.data_type().is_nested() => shape_of(expr, place),
        _ => None,
    }
}

/// The shape of JSON that is cast to text.
fn as_text(value: &Expr, place: Place<'_>) -> Option<Shape> {
    matches!(shape_of(value, place)?, Shape::Value(_)).then_some(Shape::Value(PgType::TEXT))
}

fn shape_of_call(expr: &Expr, call: &ScalarFunction, place: Place<'_>) -> Option<Shape> {
    let mut args = call.args.iter().map(|arg| shape_of(arg, place));
    match call.name() {
        "coalesce" => args.flatten().next(),
        "nullif" | "pg_array" | "pg_only" | MAYBE => args.next()?,
        "pg_text" => as_text(call.args.first()?, place),
        "make_array" => Shape::list(args.flatten().next()),
        "struct" => Shape::row(args),
        "named_struct" => Shape::row(args.skip(1).step_by(2)),
        "array_element" => match args.next()?? {
            Shape::List(item) => Some(*item),
            _ => None,
        },
        "pg_json_elements" => Shape::list(Some(Shape::Value(PgType::JSON))),
        "pg_jsonb_elements" => Shape::list(Some(Shape::Value(PgType::JSONB))),
        name if name.contains("json") || name == labelled::NAME => Shape::of(&*place.field(expr)?),
        _ => None,
    }
}
