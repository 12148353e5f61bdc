//! Rewrites row comparisons, such as `(a, b) = (c, d)` and `(a, b) IN ((1, 2), (3, 4))`, into comparisons of their
//! fields.
//!
//! DataFusion compares rows as structs, in which NULL is an ordinary value. PostgreSQL compares them field by field,
//! with the usual NULL semantics.

use model::{Result, fail};
use sqlparser::ast::{BinaryOperator, Expr, Ident, SelectItem, UnaryOperator};

use super::system_name;
use syntax::build::{arguments, call, nothing, over_rows};
use syntax::parser::chains::balanced;

/// Returns the field-by-field form of a row comparison, or `None` if `expr` is not a row comparison.
pub(super) fn rewrite(expr: &Expr) -> Result<Option<Expr>> {
    let negate = |expr: Expr, negated: bool| match negated {
        true => Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) },
        false => expr,
    };
    Ok(Some(match expr {
        Expr::BinaryOp { left, op, right } => match (fields(left), fields(right)) {
            (Some(left), Some(right)) if is_comparison(op) => compare(&left, op, &right)?,
            _ => return Ok(None),
        },
        Expr::IsDistinctFrom(left, right) | Expr::IsNotDistinctFrom(left, right) => {
            let (Some(left), Some(right)) = (fields(left), fields(right)) else { return Ok(None) };
            let distinct = matches!(expr, Expr::IsDistinctFrom(..));
            let field = |left: Expr, right: Expr| match distinct {
                true => Expr::IsDistinctFrom(Box::new(left), Box::new(right)),
                false => Expr::IsNotDistinctFrom(Box::new(left), Box::new(right)),
            };
            let op = if distinct { BinaryOperator::Or } else { BinaryOperator::And };
            joined(pairs(&left, &right)?.map(|(left, right)| nested(field(left, right))).collect(), &op)
        }
        Expr::IsNull(row) | Expr::IsNotNull(row) => {
            let Some(fields) = fields(row) else { return Ok(None) };
            let null = matches!(expr, Expr::IsNull(_));
            let field = |field: &&Expr| match null {
                true => Expr::IsNull(Box::new((*field).clone())),
                false => Expr::IsNotNull(Box::new((*field).clone())),
            };
            joined(fields.iter().map(field).collect(), &BinaryOperator::And)
        }
        Expr::Between { expr: row, negated, low, high } => {
            let (Some(row), Some(low), Some(high)) = (fields(row), fields(low), fields(high)) else { return Ok(None) };
            let (low, high) =
                (compare(&row, &BinaryOperator::GtEq, &low)?, compare(&row, &BinaryOperator::LtEq, &high)?);
            negate(joined(vec![low, high], &BinaryOperator::And), *negated)
        }
        Expr::InList { expr: row, list, negated } => {
            let Some(row) = fields(row) else { return Ok(None) };
            let Some(list) = list.iter().map(fields).collect::<Option<Vec<_>>>() else { return Ok(None) };
            let equal = list.iter().map(|other| compare(&row, &BinaryOperator::Eq, other));
            negate(joined(equal.collect::<Result<_>>()?, &BinaryOperator::Or), *negated)
        }
        _ => return Ok(None),
    }))
}

/// Rewrites `(a, b) IN (SELECT c, d …)` so that the subquery returns a single struct column.
pub(super) fn among(expr: &mut Expr) {
    let Expr::InSubquery { expr: row, subquery, .. } = expr else { return };
    let Some(fields) = fields(row) else { return };
    let names: Vec<Ident> = (0..fields.len()).map(|at| Ident::with_quote('"', format!("_f{at}"))).collect();
    let fields = call("struct", fields.into_iter().cloned().collect());
    let item = SelectItem::UnnamedExpr(call("struct", names.iter().cloned().map(Expr::Identifier).collect()));
    let rows = std::mem::replace(subquery.as_mut(), nothing());
    **subquery = over_rows(item, rows, names);
    **row = fields;
}

/// Returns the fields of `(a, b)` or `ROW(a, b)`.
fn fields(expr: &Expr) -> Option<Vec<&Expr>> {
    match expr {
        Expr::Tuple(fields) => Some(fields.iter().collect()),
        Expr::Nested(inner) => fields(inner),
        Expr::Function(call) if system_name(&call.name).as_deref() == Some("row") => {
            arguments(call).filter(|fields| !fields.is_empty())
        }
        _ => None,
    }
}

fn is_comparison(op: &BinaryOperator) -> bool {
    use BinaryOperator as Op;
    matches!(op, Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq)
}

fn pairs(left: &[&Expr], right: &[&Expr]) -> Result<impl DoubleEndedIterator<Item = (Expr, Expr)>> {
    if left.len() != right.len() {
        fail!(SyntaxError, "unequal number of entries in row expressions");
    }
    let cloned = |side: &[&Expr]| side.iter().map(|field| (*field).clone()).collect::<Vec<_>>();
    Ok(cloned(left).into_iter().zip(cloned(right)))
}

/// Builds the comparison of two rows. The first pair of fields that differ determines the order. If an earlier pair has
/// a NULL, the result is NULL.
fn compare(left: &[&Expr], op: &BinaryOperator, right: &[&Expr]) -> Result<Expr> {
    let strict = match op {
        BinaryOperator::Eq => return all(left, op, right, &BinaryOperator::And),
        BinaryOperator::NotEq => return all(left, op, right, &BinaryOperator::Or),
        BinaryOperator::Lt | BinaryOperator::LtEq => BinaryOperator::Lt,
        _ => BinaryOperator::Gt,
    };
    let mut behind: Option<Expr> = None;
    for (left, right) in pairs(left, right)?.rev() {
        behind = Some(match behind {
            None => field(left, op, right)?,
            Some(rest) => {
                let less = field(left.clone(), &strict, right.clone())?;
                let same = joined(vec![field(left, &BinaryOperator::Eq, right)?, rest], &BinaryOperator::And);
                joined(vec![less, same], &BinaryOperator::Or)
            }
        });
    }
    Ok(behind.unwrap_or_else(|| syntax::build::boolean(true)))
}

fn all(left: &[&Expr], op: &BinaryOperator, right: &[&Expr], between: &BinaryOperator) -> Result<Expr> {
    let fields = pairs(left, right)?.map(|(left, right)| field(left, op, right));
    Ok(joined(fields.collect::<Result<_>>()?, between))
}

/// Builds the comparison of two fields, which may be rows themselves.
fn field(left: Expr, op: &BinaryOperator, right: Expr) -> Result<Expr> {
    let one = Expr::BinaryOp { left: Box::new(left), op: op.clone(), right: Box::new(right) };
    Ok(nested(rewrite(&one)?.unwrap_or(one)))
}

fn nested(expr: Expr) -> Expr {
    Expr::Nested(Box::new(expr))
}

/// Combines `parts` with `op` into a balanced tree, to keep the expression shallow.
fn joined(parts: Vec<Expr>, op: &BinaryOperator) -> Expr {
    let join = |left, right| nested(Expr::BinaryOp { left: Box::new(left), op: op.clone(), right: Box::new(right) });
    balanced(parts, join).unwrap_or_else(|| syntax::build::boolean(*op == BinaryOperator::And))
}
