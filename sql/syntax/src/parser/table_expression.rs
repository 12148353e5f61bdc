//! Inspects and rewrites the text of the expressions in a table's definition: checks, index keys and generated columns.

use model::Result;
use model::quote::double_quote;
use sqlparser::ast::{Expr, Ident};

use super::requalify::quote_if_needed;
use super::stored_text::apply_edits;
use super::{lexer, parse_expression};
use crate::build::fold_ident;
use crate::statement::ParserOptions;
use crate::visit::for_each_expr;

/// Removes the parentheses around an expression, and any comment after it.
pub(super) fn trim(text: &str) -> Result<String> {
    let mut expr = parse_expression(text)?;
    let mut depth = 0;
    while let Expr::Nested(inner) = expr {
        (expr, depth) = (*inner, depth + 1);
    }
    let tokens = lexer::lex(text, ParserOptions::default())?;
    let Some((first, last)) = tokens.get(depth).zip(tokens.iter().nth_back(depth)) else { return Ok(text.to_owned()) };
    Ok(text.chars().take(last.span.end.column as usize - 1).skip(first.span.start.column as usize - 1).collect())
}

/// Returns the first and the last identifier of each column reference.
fn find_references(text: &str) -> Result<Vec<(Ident, Ident)>> {
    let mut references = Vec::new();
    for_each_expr(&parse_expression(text)?, |expr| {
        let parts = match expr {
            Expr::Identifier(name) => std::slice::from_ref(name),
            Expr::CompoundIdentifier(parts) => parts.as_slice(),
            _ => &[],
        };
        references.extend(parts.first().cloned().zip(parts.last().cloned()));
    });
    // The parser may have added identifiers, or repeated an operand.
    references.retain(|(first, _)| first.span.start.column > 0);
    references.sort_by_key(|(first, _)| first.span.start.column);
    references.dedup_by_key(|(first, _)| first.span.start.column);
    Ok(references)
}

/// Returns the distinct names of the columns that an expression reads, in alphabetical order.
///
/// # Errors
///
/// Fails if the text is not an expression.
pub fn referenced_columns(text: &str) -> Result<Vec<String>> {
    let mut names: Vec<String> = find_references(text)?.iter().map(|(_, column)| fold_ident(column)).collect();
    names.sort();
    names.dedup();
    Ok(names)
}

/// Removes the table name from qualified column references.
///
/// # Errors
///
/// Fails if the text is not an expression.
pub fn unqualify_columns(text: &str) -> Result<String> {
    let edit =
        |(first, last): &(Ident, Ident)| (first.span.start.column - 1, last.span.start.column - 1, String::new());
    Ok(apply_edits(text, find_references(text)?.iter().map(edit).collect()))
}

/// Inserts casts. Each is given by the position after its operand, and the name of its type.
pub fn insert_casts<'a>(text: &str, casts: impl IntoIterator<Item = (u64, &'a str)>) -> String {
    apply_edits(text, casts.into_iter().map(|(end, type_name)| (end - 1, end - 1, format!("::{type_name}"))).collect())
}

/// Replaces the references to the column `old` with `new`.
///
/// # Errors
///
/// Fails if the text is not an expression.
pub fn rename_column(text: &str, old: &str, new: &str) -> Result<String> {
    let quoted = if quote_if_needed(new) == new { new.to_owned() } else { double_quote(new) };
    let references = find_references(text)?.into_iter().filter(|(_, column)| fold_ident(column) == old);
    let edit = |(_, name): (_, Ident)| (name.span.start.column - 1, name.span.end.column - 1, quoted.clone());
    Ok(apply_edits(text, references.map(edit).collect()))
}
