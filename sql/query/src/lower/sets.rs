//! Lowers INTERSECT and EXCEPT to a grouping over the union of their inputs. DataFusion would use a join, which neither
//! unifies the column types nor counts duplicates as ALL requires.
//!
//! `a EXCEPT b` becomes `SELECT c FROM (a, 1 UNION ALL b, 2) GROUP BY c HAVING max(side) = 1`. For ALL, the duplicates
//! of a row are numbered within each input, and the number is part of the group key.
//!
//! A chain of operations of the same kind, such as `a EXCEPT b EXCEPT c`, becomes a single grouping. A long chain
//! therefore does not produce a deep plan.
//!
//! Start reading at [`SetOpChain`].

use model::{Error, error};
use sqlparser::ast::{
    BinaryOperator, CastKind, DataType, DuplicateTreatment, Expr, FunctionArguments, GroupByExpr, LimitClause, OrderBy,
    OrderByExpr, OrderByKind, Select, SelectItem, SetExpr, SetOperator, SetQuantifier, TableAliasColumnDef,
    TableFactor, TableWithJoins, Value,
};

use super::QueryColumn;
use super::expressions::at_expr;
use sql_context::error::strip_name_suffix;
use syntax::build;
use syntax::build::fold_ident;
use syntax::parser::markers::position_of;

/// Pairs of a set operator and the name of its marker column.
///
/// INTERSECT and EXCEPT are rewritten to a UNION ALL, in which the marker column tells which input a row came from.
/// Type coercion uses the column's name to find out which operator the user wrote.
pub(crate) const SIDE_MARKERS: [(&str, &str); 2] = [("INTERSECT", "\u{1}INTERSECT"), ("EXCEPT", "\u{1}EXCEPT")];

/// Returns the generated name (`_c0`, `_c1`, …) of column `at` in the UNION ALL that implements INTERSECT or EXCEPT.
fn column_name(at: usize) -> String {
    format!("_c{at}")
}

const SIDE_COLUMN: &str = "_side";
const DUPLICATE_COLUMN: &str = "_copy";

/// A sequence of set operations of the same kind, without parentheses.
pub(super) struct SetOpChain {
    pub(super) op: SetOperator,
    quantifier: SetQuantifier,
    pub(super) sides: Vec<SetExpr>,
}

impl SetOpChain {
    /// Collects the inputs of a chain such as `a UNION b UNION c` into one list. If `body` is not a set operation, it
    /// becomes the only input.
    pub(super) fn flatten(body: SetExpr) -> Self {
        let SetExpr::SetOperation { op, set_quantifier: quantifier, left, right } = body else {
            return Self { op: SetOperator::Union, quantifier: SetQuantifier::All, sides: vec![body] };
        };
        // A right operand is itself a set operation only where the parser has flattened a long chain. It is then of the
        // same kind.
        let is_one = |operator: SetOperator, this: SetQuantifier, beside: Option<SetQuantifier>| match beside {
            None => operator == op && can_chain(op, this, quantifier),
            Some(beside) => operator == op && this == beside && !is_difference(op),
        };
        let mut sides = Vec::new();
        let mut open = vec![(*right, Some(quantifier)), (*left, None)];
        while let Some((body, beside)) = open.pop() {
            match body {
                SetExpr::SetOperation { op: operator, set_quantifier: this, left, right }
                    if is_one(operator, this, beside) =>
                {
                    open.extend([(*right, Some(this)), (*left, beside)]);
                }
                side => sides.push(side),
            }
        }
        Self { op, quantifier, sides }
    }

    /// Combines the inputs, which must be lowered already, into one query with the columns `outs`.
    pub(super) fn combine(self, outs: &[QueryColumn]) -> SetExpr {
        let Self { op, quantifier, sides } = self;
        if op != SetOperator::Union {
            return build_grouping(op, quantifier == SetQuantifier::All, sides, outs);
        }
        let mut rows = union_all(sides);
        // Remove duplicates only once, at the end.
        if let SetExpr::SetOperation { set_quantifier, .. } = &mut rows {
            *set_quantifier = quantifier;
        }
        rows
    }
}

/// Returns whether an operator is EXCEPT, or its other name MINUS.
fn is_difference(op: SetOperator) -> bool {
    matches!(op, SetOperator::Except | SetOperator::Minus)
}

/// Returns whether `a op b op c` can run as one operation over three inputs. `this` and `next` are the quantifiers (ALL
/// or DISTINCT) of the first and second operator.
fn can_chain(op: SetOperator, this: SetQuantifier, next: SetQuantifier) -> bool {
    let distinct = |quantifier| matches!(quantifier, SetQuantifier::None | SetQuantifier::Distinct);
    match op {
        // Duplicates need not be removed here if the next operation removes them.
        SetOperator::Union => {
            this == SetQuantifier::All && (next == this || distinct(next)) || distinct(this) && distinct(next)
        }
        // Each EXCEPT ALL removes duplicates from the result of the previous one, so they cannot be merged.
        SetOperator::Except | SetOperator::Minus => distinct(this) && distinct(next),
        SetOperator::Intersect => this == next || distinct(this) && distinct(next),
    }
}

/// Returns `count(DISTINCT _side)`, which tells how many inputs of an INTERSECT contain a given row.
fn count_inputs_with_row() -> Expr {
    let mut call = build::function("count", vec![build::column(SIDE_COLUMN)]);
    if let FunctionArguments::List(list) = &mut call.args {
        list.duplicate_treatment = Some(DuplicateTreatment::Distinct);
    }
    Expr::Function(call)
}

fn union_all(sides: Vec<SetExpr>) -> SetExpr {
    let both = |left, right| SetExpr::SetOperation {
        op: SetOperator::Union,
        set_quantifier: SetQuantifier::All,
        left: Box::new(left),
        right: Box::new(right),
    };
    sides.into_iter().reduce(both).unwrap_or_else(super::placeholder_body)
}

/// Builds INTERSECT or EXCEPT as a grouping SELECT over the union of all inputs.
fn build_grouping(op: SetOperator, is_all: bool, sides: Vec<SetExpr>, outs: &[QueryColumn]) -> SetExpr {
    let name = SIDE_MARKERS[usize::from(is_difference(op))].1;
    let count = sides.len() as i64;
    let all_rows = union_all((1..).zip(sides).map(|(at, side)| add_side_column(side, at, name)).collect());
    let columns: Vec<Expr> = (0..outs.len()).map(|at| build::column(&column_name(at))).collect();
    let mut from = derived_table(all_rows, "_sides", (0..outs.len()).map(column_name).chain([SIDE_COLUMN.to_owned()]));
    let mut keys = columns.clone();

    // With ALL, the copies of a row are numbered in each input, and each number forms a group of its own.
    if is_all {
        let mut partition = columns.clone();
        partition.push(build::column(SIDE_COLUMN));
        let mut select = build::empty_select();
        let plain = columns.iter().cloned().chain([build::column(SIDE_COLUMN)]);
        select.projection = plain.map(SelectItem::UnnamedExpr).collect();
        let number = build::over("row_number", Vec::new(), partition, Vec::new());
        select.projection.push(SelectItem::ExprWithAlias { expr: number, alias: build::ident(DUPLICATE_COLUMN) });
        select.from = vec![from];
        let names = (0..outs.len()).map(column_name).chain([SIDE_COLUMN.to_owned(), DUPLICATE_COLUMN.to_owned()]);
        from = derived_table(SetExpr::Select(Box::new(select)), "_copies", names);
        keys.push(build::column(DUPLICATE_COLUMN));
    }

    // Keep a group if only the first input has it (EXCEPT), or if all inputs do (INTERSECT).
    let side = |function: &str| build::call(function, vec![build::column(SIDE_COLUMN)]);
    let kept = match op {
        _ if is_difference(op) => build::binary(side("max"), BinaryOperator::Eq, build::number(1)),
        _ if count == 2 => build::binary(side("min"), BinaryOperator::NotEq, side("max")),
        _ => build::binary(count_inputs_with_row(), BinaryOperator::Eq, build::number(count)),
    };

    let named = columns.into_iter().zip(outs);
    let mut select: Select = build::empty_select();
    select.projection =
        named.map(|(expr, out)| SelectItem::ExprWithAlias { expr, alias: build::ident(&out.name) }).collect();
    select.from = vec![from];
    select.group_by = GroupByExpr::Expressions(keys, Vec::new());
    select.having = Some(kept);
    SetExpr::Select(Box::new(select))
}

fn derived_table(body: SetExpr, name: &str, columns: impl Iterator<Item = String>) -> TableWithJoins {
    let mut query = build::query(build::empty_select());
    query.body = Box::new(body);
    let mut alias = build::alias(name);
    alias.columns = columns.map(|name| TableAliasColumnDef { name: build::ident(&name), data_type: None }).collect();
    let relation = TableFactor::Derived { lateral: false, subquery: Box::new(query), alias: Some(alias), sample: None };
    TableWithJoins { relation, joins: Vec::new() }
}

/// Appends the constant column `side` to one input of INTERSECT or EXCEPT, to identify that input's rows. It goes
/// directly into the select list, because a wrapping subquery would fix the types of untyped literals too early.
fn add_side_column(body: SetExpr, side: i64, name: &str) -> SetExpr {
    match body {
        SetExpr::Select(mut select) => {
            let expr = build::number(side);
            select.projection.push(SelectItem::ExprWithAlias { expr, alias: build::ident(name) });
            SetExpr::Select(select)
        }
        SetExpr::Values(mut values) => {
            for row in &mut values.rows {
                row.content.push(build::number(side));
            }
            SetExpr::Values(values)
        }
        SetExpr::Query(mut query) => {
            query.body = Box::new(add_side_column(*query.body, side, name));
            SetExpr::Query(query)
        }
        SetExpr::SetOperation { op, set_quantifier, left, right } => SetExpr::SetOperation {
            op,
            set_quantifier,
            left: Box::new(add_side_column(*left, side, name)),
            right: Box::new(add_side_column(*right, side, name)),
        },
        other => other,
    }
}

/// Checks that the ORDER BY of a set operation refers only to output columns, by name or position.
pub(super) fn check_order(order_by: &Option<OrderBy>, outs: &[QueryColumn]) -> Result<(), Error> {
    let Some(OrderBy { kind: OrderByKind::Expressions(exprs), .. }) = order_by else { return Ok(()) };
    for OrderByExpr { expr, .. } in exprs {
        match expr {
            Expr::Value(_) => super::select::check_position(expr, outs.len(), "ORDER BY")?,
            Expr::Identifier(ident) => {
                let name = fold_ident(ident);
                if !outs.iter().any(|out| strip_name_suffix(&out.name) == name) {
                    return Err(at_expr(error!(UndefinedColumn, "column \"{name}\" does not exist"), expr));
                }
            }
            _ => {
                let error = error!(FeatureNotSupported, "invalid UNION/INTERSECT/EXCEPT ORDER BY clause")
                    .with_detail("Only result column names can be used, not expressions or functions.")
                    .with_hint("Add the expression/function to every SELECT, or move the UNION into a FROM clause.");
                return Err(at_expr(error, expr));
            }
        }
    }
    Ok(())
}

/// Casts the constants of LIMIT and OFFSET to integers, and rejects column references and subqueries in them.
pub(super) fn check_limit(clause: &mut Option<LimitClause>) -> Result<(), Error> {
    let Some(LimitClause::LimitOffset { limit, offset, .. }) = clause else { return Ok(()) };
    let exprs = limit
        .iter_mut()
        .map(|count| (count, "LIMIT"))
        .chain(offset.iter_mut().map(|offset| (&mut offset.value, "OFFSET")));
    for (expr, name) in exprs {
        if let Some(column) = super::window::columns_in(expr).first() {
            let error = error!(InvalidColumnReference, "argument of {name} must not contain variables");
            return Err(at_expr(error, column));
        }
        if super::order::has_subquery(expr) {
            return Err(at_expr(error!(FeatureNotSupported, "a subquery in {name} is not supported"), expr));
        }
        let odd = match &*expr {
            Expr::Value(value) => match &value.value {
                Value::Number(digits, _) => !digits.bytes().all(|digit| digit.is_ascii_digit()),
                Value::SingleQuotedString(_) => true,
                _ => false,
            },
            other => !syntax::visit::any_expr(other, build::is_placeholder),
        };
        if odd {
            let inner = std::mem::replace(expr, build::number(0));
            *expr = Expr::Cast {
                kind: CastKind::Cast,
                expr: Box::new(inner),
                data_type: DataType::BigInt(None),
                array: false,
                format: None,
            };
        }
    }
    Ok(())
}

/// Fails with 42601 if two inputs of a set operation have different numbers of columns.
pub(super) fn check_width(
    op: SetOperator,
    left: &[QueryColumn],
    right: &[QueryColumn],
    body: &SetExpr,
) -> Result<(), Error> {
    if left.len() == right.len() {
        return Ok(());
    }
    let error = error!(SyntaxError, "each {op} query must have the same number of columns");
    Err(match first_position(body) {
        0 => error,
        position => error.at(position),
    })
}

/// Returns the position in the SQL text at which the select list of a query starts.
fn first_position(body: &SetExpr) -> u32 {
    match body {
        SetExpr::Select(select) => match select.projection.first() {
            Some(SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) => position_of(expr),
            _ => 0,
        },
        SetExpr::Values(values) => values.rows.first().and_then(|row| row.content.first()).map_or(0, position_of),
        SetExpr::Query(query) => first_position(&query.body),
        SetExpr::SetOperation { left, .. } => first_position(left),
        _ => 0,
    }
}
