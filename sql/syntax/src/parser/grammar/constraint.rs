//! Parses column constraints and table constraints.

use model::schema::property::{Deferral, ReferentialAction};
use model::{Result, error};
use sqlparser::tokenizer::Token;

use crate::parser::cursor::Cursor;
use crate::statement::{ColumnName, Constraint, ConstraintKind, Reference};

/// Returns whether a table constraint comes next, rather than a column definition.
pub(super) fn is_table_constraint(cursor: &Cursor<'_>) -> bool {
    let continues = cursor.peek(1).token == Token::LParen || cursor.is(1, "USING") || cursor.is(1, "NULLS");
    cursor.is(0, "CONSTRAINT")
        || (cursor.is_any(&["PRIMARY", "FOREIGN"]) && cursor.is(1, "KEY"))
        || (cursor.is_any(&["UNIQUE", "CHECK", "EXCLUDE"]) && continues)
}

/// Parses a table constraint.
pub(super) fn table_constraint(cursor: &mut Cursor<'_>) -> Result<Constraint> {
    constraint(cursor, None)?.ok_or_else(|| cursor.unexpected())
}

/// Parses a constraint of `column`, or of the table. Returns `None` if something else follows the constraint's name,
/// such as NOT NULL.
pub(super) fn constraint(cursor: &mut Cursor<'_>, column: Option<&str>) -> Result<Option<Constraint>> {
    let name = cursor.eat("CONSTRAINT").then(|| cursor.identifier()).transpose()?;
    let position = cursor.position();
    // A column's constraint has no column list.
    let columns = |cursor: &mut Cursor<'_>| match column {
        Some(name) => Ok(vec![ColumnName { name: name.to_owned(), position }]),
        None => cursor.parenthesized(Cursor::column),
    };

    let is_composite = cursor.is(0, "COMPOSITE");
    let kind = if let Some(word) = cursor.eat_any(&["PRIMARY", "COMPOSITE", "UNIQUE"]) {
        let primary = word != "UNIQUE";
        if primary {
            cursor.expect("KEY")?
        } else {
            nulls_distinct(cursor)?
        }
        if column.is_none() && cursor.eat_all(&["USING", "INDEX"]) {
            ConstraintKind::KeyFromIndex { primary, index: cursor.identifier()? }
        } else {
            ConstraintKind::Key { primary, columns: columns(cursor)?, included: index_parameters(cursor)? }
        }
    } else if cursor.eat("CHECK") {
        let expression = parenthesized_expression(cursor)?;
        cursor.eat_all(&["NO", "INHERIT"]);
        ConstraintKind::Check(expression)
    } else if cursor.is(0, "REFERENCES") || cursor.eat_all(&["FOREIGN", "KEY"]) {
        let columns = columns(cursor)?;
        ConstraintKind::ForeignKey(reference(cursor, columns)?)
    } else if cursor.is(0, "EXCLUDE") {
        return Err(cursor.unsupported("the constraint EXCLUDE"));
    } else {
        return Ok(None);
    };

    // NOT VALID may come before or after the deferral clauses.
    let is_not_valid = cursor.eat_all(&["NOT", "VALID"]);
    let deferral = deferral(cursor)?;
    let validated = !is_not_valid && !cursor.eat_all(&["NOT", "VALID"]);
    match kind {
        ConstraintKind::Check(_) if deferral != Deferral::NotDeferrable => {
            Err(cursor.unsupported("a deferrable CHECK"))
        }
        ConstraintKind::Key { .. } if !validated => Err(cursor.unsupported("NOT VALID for a unique key")),
        kind => Ok(Some(Constraint { name, kind, deferral, validated, is_composite })),
    }
}

/// Parses `(expression) STORED` after GENERATED ALWAYS AS.
pub(super) fn generated(cursor: &mut Cursor<'_>, column: &str) -> Result<Constraint> {
    let kind = ConstraintKind::Generated(column.to_owned(), parenthesized_expression(cursor)?);
    cursor.expect("STORED")?;
    Ok(Constraint::new(kind))
}

fn nulls_distinct(cursor: &mut Cursor<'_>) -> Result<()> {
    if !cursor.eat_all(&["NULLS", "DISTINCT"]) && cursor.is(0, "NULLS") {
        return Err(cursor.unsupported("NULLS NOT DISTINCT"));
    }
    Ok(())
}

/// Parses the clauses after the keys of an index, and returns the columns of INCLUDE. Storage parameters and
/// tablespaces have no meaning, because indexes are not stored.
pub(super) fn index_parameters(cursor: &mut Cursor<'_>) -> Result<Vec<ColumnName>> {
    let included = if cursor.eat("INCLUDE") { cursor.parenthesized(Cursor::column)? } else { Vec::new() };
    nulls_distinct(cursor)?;
    if cursor.eat("WITH") {
        storage_parameters(cursor)?;
    }
    if cursor.eat("TABLESPACE") || cursor.eat_all(&["USING", "INDEX", "TABLESPACE"]) {
        cursor.identifier()?;
    }
    Ok(included)
}

/// Parses `(name [= value], …)`.
pub(super) fn storage_parameters(cursor: &mut Cursor<'_>) -> Result<Vec<(ColumnName, Option<String>)>> {
    cursor.parenthesized(|cursor| {
        let mut name = cursor.column()?;
        if cursor.eat_token(&Token::Period) {
            name.name = format!("{}.{}", name.name, cursor.identifier()?);
        }
        Ok((name, cursor.eat_token(&Token::Eq).then(|| cursor.option_value()).transpose()?))
    })
}

fn reference(cursor: &mut Cursor<'_>, columns: Vec<ColumnName>) -> Result<Reference> {
    cursor.expect("REFERENCES")?;
    let parent = cursor.table()?;
    let parent_columns =
        if cursor.is_token(&Token::LParen) { cursor.parenthesized(Cursor::column)? } else { Vec::new() };
    let match_full = cursor.eat_all(&["MATCH", "FULL"]);
    if !cursor.eat_all(&["MATCH", "SIMPLE"]) && cursor.is(0, "MATCH") {
        return Err(cursor.unsupported("MATCH PARTIAL"));
    }
    let (mut on_delete, mut on_update) = Default::default();
    while cursor.eat("ON") {
        if cursor.eat("DELETE") {
            on_delete = action(cursor)?;
        } else {
            cursor.expect("UPDATE")?;
            on_update = action(cursor)?;
        }
    }
    Ok(Reference { columns, parent, parent_columns, match_full, on_delete, on_update })
}

fn action(cursor: &mut Cursor<'_>) -> Result<ReferentialAction> {
    let actions: [(&[&str], _); 5] = [
        (&["NO", "ACTION"], ReferentialAction::NoAction),
        (&["RESTRICT"], ReferentialAction::Restrict),
        (&["CASCADE"], ReferentialAction::Cascade),
        (&["SET", "NULL"], ReferentialAction::SetNull),
        (&["SET", "DEFAULT"], ReferentialAction::SetDefault),
    ];
    match actions.into_iter().find(|(words, _)| cursor.eat_all(words)) {
        Some(_) if cursor.is_token(&Token::LParen) => Err(cursor.unsupported("a column list in ON DELETE")),
        Some((_, action)) => Ok(action),
        None => Err(cursor.unexpected()),
    }
}

/// Parses the optional clauses DEFERRABLE and INITIALLY, in either order.
pub(super) fn deferral(cursor: &mut Cursor<'_>) -> Result<Deferral> {
    let position = cursor.position();
    let mut deferrable = None;
    let mut deferred = false;
    loop {
        if cursor.eat("DEFERRABLE") {
            deferrable = Some(true);
        } else if cursor.eat_all(&["NOT", "DEFERRABLE"]) {
            deferrable = Some(false);
        } else if cursor.eat_all(&["INITIALLY", "DEFERRED"]) {
            deferred = true;
        } else if !cursor.eat_all(&["INITIALLY", "IMMEDIATE"]) {
            break;
        }
    }
    match (deferrable, deferred) {
        (Some(false), true) => Err(error!(SyntaxError, "INITIALLY DEFERRED contradicts NOT DEFERRABLE").at(position)),
        (_, true) => Ok(Deferral::Deferred),
        (Some(true), false) => Ok(Deferral::Immediate),
        (_, false) => Ok(Deferral::NotDeferrable),
    }
}

/// Parses an expression and returns its text, which can be embedded in other SQL.
pub(super) fn expression(cursor: &mut Cursor<'_>) -> Result<String> {
    let start = cursor.position();
    cursor.expr()?;
    crate::parser::table_expression::trim(&cursor.stored_text(start)?)
}

fn parenthesized_expression(cursor: &mut Cursor<'_>) -> Result<String> {
    cursor.expect_token(&Token::LParen)?;
    let text = expression(cursor)?;
    cursor.expect_token(&Token::RParen)?;
    Ok(text)
}
