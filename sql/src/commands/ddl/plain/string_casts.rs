//! Writes down the implicit casts in a check or an index, before its column becomes a `char(n)` or stops being one.
//!
//! PostgreSQL stores an expression with the types that its operands were given. After `code = 'a '` has been resolved
//! for a `char(n)`, the literal stays a `bpchar`, whatever the column becomes. We store the text as it was written.

use std::collections::{BTreeMap, BTreeSet};

use model::Result;
use model::schema::{Column, Relation};
use sql_query::compat::signatures::list_result_arguments;
use sqlparser::ast::{BinaryOperator, Expr};
use syntax::build::{arguments, as_string_literal, fold_ident, fold_name_parts, strip_parentheses};
use syntax::parser::{parse_expression, table_expression};
use syntax::pgtype::PgType;
use syntax::visit::for_each_expr;

use crate::values::column_type;

/// The functions whose arguments are not converted to text.
const TAKES_ANY_TYPE: [&str; 5] = ["concat", "concat_ws", "format", "to_json", "to_jsonb"];

/// Returns `text` with the casts that it needs when the string column `column` gets the type `new_type`.
pub(super) fn spell_out_casts(text: &str, table: &Relation, column: &Column, new_type: PgType) -> Result<String> {
    let mut finder = CastFinder { table, column, new_type, casts: BTreeMap::new(), unconverted: BTreeSet::new() };
    let visit = if new_type == PgType::BPCHAR { CastFinder::keep_text } else { CastFinder::keep_char };
    for_each_expr(&parse_expression(text)?, |expr| visit(&mut finder, expr));
    Ok(table_expression::insert_casts(text, finder.casts))
}

struct CastFinder<'a> {
    table: &'a Relation,
    column: &'a Column,
    new_type: PgType,
    /// The type of each cast, by the position after its operand.
    casts: BTreeMap<u64, &'static str>,
    /// The positions after the operands that an enclosing expression takes in their own type.
    unconverted: BTreeSet<u64>,
}

impl CastFinder<'_> {
    /// Finds the casts in one part of an expression, for a column that becomes a `char(n)`.
    fn keep_text(&mut self, expr: &Expr) {
        // A varchar is converted to text wherever it is used, except as noted below.
        if self.is_varchar(expr)
            && self.is_typed_by_column(expr)
            && find_end(expr).is_some_and(|end| !self.unconverted.contains(&end))
        {
            self.cast_operand(expr, "text");
        }
        if let Expr::Function(call) = expr
            && fold_name_parts(&call.name).last().is_some_and(|name| TAKES_ANY_TYPE.contains(&name.as_str()))
        {
            self.unconverted.extend(arguments(call).into_iter().flatten().filter_map(find_end));
        }

        for (value, other) in list_comparisons(expr) {
            match value {
                _ if !self.is_typed_by_column(value) => {}
                Expr::Identifier(_) => self.cast_operand(value, "text"),
                // A call such as `coalesce` takes the new type, and only its result is compared as text.
                _ => {
                    self.unconverted.extend(list_choices(value).into_iter().filter_map(find_end));
                    self.cast_choices(other, if is_array_literal(expr, other) { "text[]" } else { "text" });
                }
            }
        }
    }

    /// Finds the casts in one part of an expression, for a column that stops being a `char(n)`.
    fn keep_char(&mut self, expr: &Expr) {
        if self.is_typed_by_column(expr) {
            self.cast_choices(expr, "bpchar");
        }

        for (value, other) in list_comparisons(expr) {
            let Some(column) = find_typed_choice(value).filter(|_| self.is_typed_by_column(value)) else { continue };
            match other {
                Expr::Cast { expr: inner, data_type, .. }
                    if PgType::from_name(&data_type.to_string()) == Some(PgType::VARCHAR) =>
                {
                    self.cast_operand(inner, "bpchar");
                }
                _ if find_typed_choice(other).is_some_and(|typed| !self.is_varchar(typed)) => continue,
                _ => self.cast_choices(other, if is_array_literal(expr, other) { "bpchar[]" } else { "bpchar" }),
            }
            // Unlike text, a varchar is still compared as a char(n).
            if self.new_type == PgType::VARCHAR {
                self.cast_operand(column, "bpchar");
            }
        }
    }

    /// Returns whether the column gives `expr` its type, as in `coalesce(code, '')`.
    fn is_typed_by_column(&self, expr: &Expr) -> bool {
        find_typed_choice(expr).and_then(|typed| self.find_column(typed)) == Some(self.column)
    }

    fn is_varchar(&self, expr: &Expr) -> bool {
        self.find_column(expr).is_some_and(|column| column_type(column.data_type) == PgType::VARCHAR)
    }

    fn find_column(&self, expr: &Expr) -> Option<&Column> {
        let Expr::Identifier(name) = expr else { return None };
        self.table.column(&fold_ident(name))
    }

    /// Casts the literals and the `varchar` columns that `expr` may return.
    fn cast_choices(&mut self, expr: &Expr, type_name: &'static str) {
        for choice in list_choices(expr) {
            if as_string_literal(choice).is_some() || self.is_varchar(choice) {
                self.cast_operand(choice, type_name);
            }
        }
    }

    fn cast_operand(&mut self, operand: &Expr, type_name: &'static str) {
        self.casts.extend(find_end(operand).map(|end| (end, type_name)));
    }
}

/// Returns the position after a column or a literal. What the parser has added has none.
fn find_end(operand: &Expr) -> Option<u64> {
    let span = match operand {
        Expr::Identifier(name) => name.span,
        Expr::Value(literal) => literal.span,
        _ => return None,
    };
    Some(span.end.column).filter(|end| *end > 0)
}

/// Returns whether `operand` is the literal in a test such as `code = ANY ('{a,b}')`.
fn is_array_literal(test: &Expr, operand: &Expr) -> bool {
    matches!(test, Expr::AnyOp { .. } | Expr::AllOp { .. })
        && as_string_literal(operand).is_some_and(|text| text.starts_with('{'))
}

/// Returns the values that `expr` may return, in the order in which they decide its type.
fn list_choices(expr: &Expr) -> Vec<&Expr> {
    let choices = match expr {
        Expr::Nested(inner) => vec![&**inner],
        Expr::Case { conditions, else_result, .. } => {
            else_result.as_deref().into_iter().chain(conditions.iter().map(|branch| &branch.result)).collect()
        }
        Expr::Function(call) => list_result_arguments(call),
        _ => Vec::new(),
    };
    if choices.is_empty() { vec![expr] } else { choices.into_iter().flat_map(list_choices).collect() }
}

/// Returns the value that gives `expr` its type, or `None` if it has only literals.
fn find_typed_choice(expr: &Expr) -> Option<&Expr> {
    list_choices(expr).into_iter().find(|choice| !matches!(choice, Expr::Value(_)))
}

/// Returns the pairs of values that `expr` compares, each in both orders.
fn list_comparisons(expr: &Expr) -> Vec<(&Expr, &Expr)> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let operands: Vec<[&Expr; 2]> = match expr {
        Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right }
        | Expr::IsDistinctFrom(left, right)
        | Expr::IsNotDistinctFrom(left, right)
        | Expr::AnyOp { left, right, .. }
        | Expr::AllOp { left, right, .. } => vec![[left, right]],
        Expr::Between { expr, low, high, .. } => vec![[expr, low], [expr, high]],
        Expr::InList { expr, list, .. } => list.iter().map(|item| [&**expr, item]).collect(),
        Expr::Case { operand: Some(subject), conditions, .. } => {
            conditions.iter().map(|branch| [&**subject, &branch.condition]).collect()
        }
        Expr::Function(call) if fold_name_parts(&call.name) == ["nullif"] => {
            arguments(call).and_then(|operands| operands.try_into().ok()).into_iter().collect()
        }
        _ => Vec::new(),
    };
    operands.into_iter().flat_map(pair_fields).flat_map(|[left, right]| [(left, right), (right, left)]).collect()
}

/// Returns the pairs of fields of two rows, or else the two values themselves.
fn pair_fields(operands: [&Expr; 2]) -> Vec<[&Expr; 2]> {
    match operands.map(strip_parentheses) {
        [Expr::Tuple(left), Expr::Tuple(right)] => left.iter().zip(right).map(Into::into).collect(),
        values => vec![values],
    }
}
