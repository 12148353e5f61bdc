//! Rewrites row comparisons, such as `(a, b) = (c, d)` and `(a, b) IN ((1, 2), (3, 4))`, into comparisons of their
//! fields.
//!
//! DataFusion compares rows as structs, in which NULL is an ordinary value. PostgreSQL compares them field by field,
//! with the usual NULL semantics.

use model::{Result, error, fail};
use sqlparser::ast::{BinaryOperator, Expr, Ident, Query, Select, SelectItem, UnaryOperator};

use super::subqueries::calls_aggregate;
use super::system_name;
use crate::copies::CopyMark;
use syntax::build::{self, arguments, call, empty_query, select_from_rows, strip_parentheses};
use syntax::parser::chains::build_balanced;
use syntax::visit::{any_expr, has_subquery};

/// Returns the field-by-field form of a row comparison, or `None` if `expr` is not a row comparison.
pub(crate) fn rewrite(expr: &Expr, counter: &mut usize) -> Result<Option<Expr>> {
    if let Expr::BinaryOp { left, op, right } = expr
        && let (true, Some(row), Expr::Subquery(query)) =
            (is_comparison(op), row_fields(left), strip_parentheses(right))
    {
        *counter += 1;
        return compare_with_subquery(&row, op, query, &CopyMark::SameRows.build_name("row", *counter)).map(Some);
    }
    rewrite_constructors(expr)
}

/// Returns the field-by-field form of a comparison of row constructors.
fn rewrite_constructors(expr: &Expr) -> Result<Option<Expr>> {
    let negate = |expr: Expr, negated: bool| match negated {
        true => Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) },
        false => expr,
    };

    Ok(Some(match expr {
        Expr::BinaryOp { left, op, right } => match (row_fields(left), row_fields(right)) {
            (Some(left), Some(right)) if is_comparison(op) => compare_rows(&left, op, &right)?,
            _ => return Ok(None),
        },
        Expr::IsDistinctFrom(left, right) | Expr::IsNotDistinctFrom(left, right) => {
            let (Some(left), Some(right)) = (row_fields(left), row_fields(right)) else { return Ok(None) };
            let is_distinct = matches!(expr, Expr::IsDistinctFrom(..));
            let compare_field = |left: Expr, right: Expr| match is_distinct {
                true => Expr::IsDistinctFrom(Box::new(left), Box::new(right)),
                false => Expr::IsNotDistinctFrom(Box::new(left), Box::new(right)),
            };
            let op = if is_distinct { BinaryOperator::Or } else { BinaryOperator::And };
            combine_balanced(
                zip_fields(&left, &right)?.map(|(left, right)| parenthesize(compare_field(left, right))).collect(),
                &op,
            )
        }
        // These are the same as IN and NOT IN, and are exempt from the error below.
        Expr::AnyOp { compare_op: BinaryOperator::Eq, .. } | Expr::AllOp { compare_op: BinaryOperator::NotEq, .. } => {
            return Ok(None);
        }
        Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. }
            if matches!((&**left, &**right), (Expr::Tuple(_), Expr::Subquery(_))) =>
        {
            fail!(FeatureNotSupported, "a row can be compared with a subquery only by = ANY, <> ALL or IN")
        }
        Expr::Between { expr: row, negated, low, high } => {
            let (Some(row), Some(low), Some(high)) = (row_fields(row), row_fields(low), row_fields(high)) else {
                return Ok(None);
            };
            let low = compare_rows(&row, &BinaryOperator::GtEq, &low)?;
            let high = compare_rows(&row, &BinaryOperator::LtEq, &high)?;
            negate(combine_balanced(vec![low, high], &BinaryOperator::And), *negated)
        }
        Expr::InList { expr: row, list, negated } => {
            let Some(row) = row_fields(row) else { return Ok(None) };
            let Some(list) = list.iter().map(row_fields).collect::<Option<Vec<_>>>() else { return Ok(None) };
            let equal = list.iter().map(|other| compare_rows(&row, &BinaryOperator::Eq, other));
            negate(combine_balanced(equal.collect::<Result<_>>()?, &BinaryOperator::Or), *negated)
        }
        _ => return Ok(None),
    }))
}

/// Compares a row with the only row of a subquery, as in `(name, id) > (SELECT name, id …)`. `name` marks its copies.
fn compare_with_subquery(row: &[&Expr], op: &BinaryOperator, query: &Query, name: &str) -> Result<Expr> {
    const COPIED_FIELDS_MAX: usize = 8;
    let names: Vec<Ident> = (0..row.len()).map(|at| Ident::with_quote('"', format!("_f{at}"))).collect();
    let columns: Vec<Expr> = names.iter().cloned().map(Expr::Identifier).collect();
    let select = |item: SelectItem| select_from_rows(item, query.clone(), names.clone());

    // A subquery for each field gives constants that a scan can use. Nested ones would multiply.
    if row.len() <= COPIED_FIELDS_MAX && !any_expr(query, has_subquery) {
        let select_field = |column: Expr| {
            let from = build::from(build::derived(select(SelectItem::Wildcard(Default::default())), name));
            let projection = vec![SelectItem::UnnamedExpr(column)];
            Expr::Subquery(Box::new(build::query(Select { projection, from, ..build::empty_select() })))
        };
        let fields: Vec<Expr> = columns.into_iter().map(select_field).collect();
        return compare_rows(row, op, &fields.iter().collect::<Vec<_>>());
    }

    // Otherwise the comparison moves into the subquery, where `count(*)` or a window would see the subquery's rows.
    if row.iter().any(|field| calls_aggregate(field) || any_expr(*field, build::is_window_call)) {
        fail!(FeatureNotSupported, "a row with an aggregate or window function cannot be compared with this subquery");
    }
    let comparison = compare_rows(row, op, &columns.iter().collect::<Vec<_>>())?;
    Ok(Expr::Subquery(Box::new(select(SelectItem::UnnamedExpr(comparison)))))
}

/// Rewrites `(a, b) IN (SELECT c, d …)` so that the subquery returns a single struct column.
pub(crate) fn rewrite_in_subquery(expr: &mut Expr) {
    let Expr::InSubquery { expr: row, subquery, .. } = expr else { return };
    let Some(fields) = row_fields(row) else { return };
    let names: Vec<Ident> = (0..fields.len()).map(|at| Ident::with_quote('"', format!("_f{at}"))).collect();
    let fields = call("struct", fields.into_iter().cloned().collect());
    let item = SelectItem::UnnamedExpr(call("struct", names.iter().cloned().map(Expr::Identifier).collect()));
    let rows = std::mem::replace(subquery.as_mut(), empty_query());
    **subquery = select_from_rows(item, rows, names);
    **row = fields;
}

/// Returns the fields of `(a, b)` or `ROW(a, b)`.
pub(super) fn row_fields(expr: &Expr) -> Option<Vec<&Expr>> {
    match expr {
        Expr::Tuple(fields) => Some(fields.iter().collect()),
        Expr::Nested(inner) => row_fields(inner),
        Expr::Function(call) if system_name(&call.name).as_deref() == Some("row") => {
            arguments(call).filter(|fields| !fields.is_empty())
        }
        _ => None,
    }
}

/// Returns `ROW(a + 1, b)` for `(a + 1, b)`. DataFusion accepts the latter only if it starts with a name or a literal.
pub(super) fn spell_out_row(fields: &mut Vec<Expr>) -> Option<Expr> {
    let is_accepted = matches!(fields.first()?, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_));
    (!is_accepted).then(|| call("row", std::mem::take(fields)))
}

/// Hides a row constructor from [`rewrite`], so that it is compared as a record. Other expressions stay as they are.
pub(super) fn to_record(expr: Expr) -> Expr {
    if row_fields(&expr).is_some() { call("coalesce", vec![expr]) } else { expr }
}

fn is_comparison(op: &BinaryOperator) -> bool {
    use BinaryOperator as Op;
    matches!(op, Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq)
}

fn zip_fields(left: &[&Expr], right: &[&Expr]) -> Result<impl DoubleEndedIterator<Item = (Expr, Expr)>> {
    if left.len() != right.len() {
        fail!(SyntaxError, "unequal number of entries in row expressions");
    }
    let cloned = |side: &[&Expr]| side.iter().map(|field| (*field).clone()).collect::<Vec<_>>();
    Ok(cloned(left).into_iter().zip(cloned(right)))
}

/// Expands a row comparison into comparisons of the fields: `(a, b) < (c, d)` becomes `a < c OR (a = c AND b < d)`. The
/// result is therefore NULL if a NULL comes before the pair that decides the order.
fn compare_rows(left: &[&Expr], op: &BinaryOperator, right: &[&Expr]) -> Result<Expr> {
    let strict = match op {
        BinaryOperator::Eq => return compare_pairwise(left, op, right, &BinaryOperator::And),
        BinaryOperator::NotEq => return compare_pairwise(left, op, right, &BinaryOperator::Or),
        BinaryOperator::Lt | BinaryOperator::LtEq => BinaryOperator::Lt,
        _ => BinaryOperator::Gt,
    };
    let mut behind: Option<Expr> = None;
    for (left, right) in zip_fields(left, right)?.rev() {
        behind = Some(match behind {
            None => compare_fields(left, op, right)?,
            Some(rest) => {
                let less = compare_fields(left.clone(), &strict, right.clone())?;
                let same = combine_balanced(
                    vec![compare_fields(left, &BinaryOperator::Eq, right)?, rest],
                    &BinaryOperator::And,
                );
                combine_balanced(vec![less, same], &BinaryOperator::Or)
            }
        });
    }
    behind.ok_or_else(|| error!(FeatureNotSupported, "cannot compare rows of zero length"))
}

fn compare_pairwise(left: &[&Expr], op: &BinaryOperator, right: &[&Expr], between: &BinaryOperator) -> Result<Expr> {
    let fields = zip_fields(left, right)?.map(|(left, right)| compare_fields(left, op, right));
    Ok(combine_balanced(fields.collect::<Result<_>>()?, between))
}

/// Builds the comparison of two fields. If they are rows themselves, the NULLs in them are ordinary values.
fn compare_fields(left: Expr, op: &BinaryOperator, right: Expr) -> Result<Expr> {
    let are_rows = row_fields(&left).is_some() && row_fields(&right).is_some();
    let comparison = match op {
        BinaryOperator::Eq if are_rows => Expr::IsNotDistinctFrom(Box::new(left), Box::new(right)),
        BinaryOperator::NotEq if are_rows => Expr::IsDistinctFrom(Box::new(left), Box::new(right)),
        _ => Expr::BinaryOp { left: Box::new(to_record(left)), op: op.clone(), right: Box::new(right) },
    };
    Ok(parenthesize(rewrite_constructors(&comparison)?.unwrap_or(comparison)))
}

fn parenthesize(expr: Expr) -> Expr {
    Expr::Nested(Box::new(expr))
}

/// Combines `parts` with `op` into a balanced tree, to keep the expression shallow.
fn combine_balanced(parts: Vec<Expr>, op: &BinaryOperator) -> Expr {
    let join =
        |left, right| parenthesize(Expr::BinaryOp { left: Box::new(left), op: op.clone(), right: Box::new(right) });
    build_balanced(parts, join).unwrap_or_else(|| build::boolean(*op == BinaryOperator::And))
}
