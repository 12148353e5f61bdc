//! Parses LISTEN, UNLISTEN and NOTIFY.

use model::Result;
use sqlparser::tokenizer::Token;

use crate::parser::cursor::Cursor;
use crate::statement::{ChannelCommand, Statement};

/// Parses the statement that starts with `verb`.
pub(super) fn command(cursor: &mut Cursor<'_>, verb: &str) -> Result<Statement> {
    cursor.skip();
    if verb == "UNLISTEN" && cursor.eat_token(&Token::Mul) {
        return Ok(Statement::Channel(ChannelCommand::Unlisten(None)));
    }
    let mut name = cursor.identifier()?;
    name.truncate(name.floor_char_boundary(ChannelCommand::NAME_BYTES_MAX));
    Ok(Statement::Channel(match verb {
        "LISTEN" => ChannelCommand::Listen(name),
        "UNLISTEN" => ChannelCommand::Unlisten(Some(name)),
        _ if cursor.eat_token(&Token::Comma) => ChannelCommand::Notify(name, cursor.string()?),
        _ => ChannelCommand::Notify(name, String::new()),
    }))
}
