//! Finds the range of an indexed text that LIKE, or a comparison of `lower` or `upper`, implies.

use datafusion::logical_expr::expr::Like;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};
use model::Value;
use model::scan::{ColumnFilter, ValueTest};
use model::schema::property::IndexKey;
use model::schema::{Column, Relation};

use super::conditions::ConditionBuilder;

/// Returns bounds that cover all rows that satisfy `filter`, if an index can find those.
pub(super) fn find_text_bounds(filter: &Expr, table: ConditionBuilder<'_>) -> Option<ColumnFilter> {
    let (operand, text, is_prefix) = match filter {
        Expr::Like(Like { negated: false, case_insensitive: false, expr, pattern, escape_char }) => {
            let is_special = |letter| matches!(letter, '%' | '_' | '\\') || Some(letter) == *escape_char;
            (expr, read_text(pattern)?.split(is_special).next().filter(|prefix| !prefix.is_empty())?, true)
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => (left, read_text(right)?, false),
        _ => return None,
    };
    let to_bounds = |column: &Column, text: &str| {
        let max = if is_prefix { increment_last_letter(text) } else { Some(text.to_owned()) };
        ColumnFilter::between(column.id, Some(Value::Text(text.to_owned())), max.map(Value::Text))
    };

    let relation = table.relation;
    match operand.as_ref() {
        Expr::Column(name) if is_prefix => {
            let column = relation.column(&name.name).filter(|column| relation.has_ordered_index(column.id))?;
            column.data_type.is_plain_text().then(|| to_bounds(column, text))
        }
        Expr::ScalarFunction(call) if table.allows_all_tests => {
            let ("lower" | "upper", [Expr::Column(name)]) = (call.name(), &call.args[..]) else { return None };
            let column = relation.column(&name.name).filter(|column| has_folded_index(relation, column))?;
            Some(ColumnFilter { test: ValueTest::FoldedRange, ..to_bounds(column, &text.to_ascii_lowercase()) })
        }
        _ => None,
    }
}

fn read_text(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str()?
}

/// Returns a text that is greater than all that start with `prefix`.
fn increment_last_letter(prefix: &str) -> Option<String> {
    let mut text = prefix.to_owned();
    let next = (text.pop()?..=char::MAX).nth(1)?;
    text.push(next);
    Some(text)
}

/// Returns whether the first key of an index is `lower` or `upper` of a text column.
fn has_folded_index(relation: &Relation, column: &Column) -> bool {
    // Tools write the call with quotes, casts and parentheses. A wrong match would only cost memory.
    let is_folded_column = |expression: &str| {
        let letters = expression.replace("::text", "").replace("::TEXT", "").replace(['(', ')', '"'], "");
        ["lower", "upper"].iter().any(|function| letters.eq_ignore_ascii_case(&format!("{function}{}", column.name)))
    };
    let mut first_keys = relation.indexes().filter_map(|index| index.keys.first());
    column.data_type.is_plain_text()
        && relation.hypertable().is_none()
        && first_keys.any(|key| matches!(key, IndexKey::Expression(text) if is_folded_column(text)))
}
