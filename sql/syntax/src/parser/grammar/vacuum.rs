//! VACUUM. Only its option FULL has an effect.

use model::Result;
use sqlparser::tokenizer::Token;

use crate::parser::cursor::Cursor;
use crate::statement::{Statement, UnimplementedStatement};

/// Parses `VACUUM [(option [value], …) | FULL FREEZE VERBOSE ANALYZE] [table [(column, …)], …]`.
pub(super) fn vacuum(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.skip();
    let is_full = match cursor.is_token(&Token::LParen) {
        true => cursor.parenthesized(full_option)?.into_iter().flatten().next_back() == Some(true),
        false => cursor.eat("FULL"),
    };
    if !is_full {
        super::skip_rest(cursor);
        return Ok(Statement::Other(UnimplementedStatement::Accept("VACUUM")));
    }

    while cursor.eat_any(&["FREEZE", "VERBOSE", "ANALYZE", "ANALYSE"]).is_some() {}
    if cursor.at_end() {
        return Ok(Statement::VacuumFull(Vec::new()));
    }
    let tables = cursor.list(|cursor| {
        cursor.eat("ONLY");
        let table = cursor.table()?;
        if cursor.is_token(&Token::LParen) {
            cursor.parenthesized(Cursor::identifier)?;
        }
        Ok(table)
    })?;
    cursor.expect_end()?;
    Ok(Statement::VacuumFull(tables))
}

/// Parses one option, and returns its value if it is FULL.
fn full_option(cursor: &mut Cursor<'_>) -> Result<Option<bool>> {
    let is_full = cursor.is(0, "FULL");
    cursor.skip();
    let has_value = !cursor.is_token(&Token::Comma) && !cursor.is_token(&Token::RParen);
    let value = if has_value { cursor.option_value()?.to_ascii_lowercase() } else { String::new() };
    Ok(is_full.then_some(!matches!(value.as_str(), "false" | "off" | "0")))
}
