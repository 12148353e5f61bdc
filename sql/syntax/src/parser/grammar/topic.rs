//! Parses CREATE TOPIC, DROP TOPIC, DROP CONSUMER GROUP and CONSUME.

use model::{Result, fail};
use sqlparser::tokenizer::Token;

use super::stream::{duration_ms, query_text};
use crate::parser::cursor::Cursor;
use crate::statement::Statement;
use crate::statement::streams::{Consume, StreamStatement, TextArgument};

const WAIT_MS_MAX: i64 = 60_000;
const DEFAULT_TIMEOUT_MS: i64 = 30_000;
const TIMEOUT_MS_MAX: i64 = 3_600_000;
const BATCH_ROWS_MAX: u64 = 100_000;

/// Parses what follows CREATE TOPIC.
pub(super) fn create(cursor: &mut Cursor<'_>) -> Result<StreamStatement> {
    let if_not_exists = cursor.if_not_exists();
    let name = cursor.table()?;
    if cursor.is(1, "META") || cursor.is(1, "DATABASE") {
        return Err(cursor
            .unsupported("a topic WITH META or AS DATABASE")
            .with_hint("Use CREATE REPLICA to copy a database with its schema."));
    }
    cursor.expect("AS")?;
    let is_whole_table = cursor.eat("STABLE");
    let mut query = query_text(cursor)?;
    if is_whole_table {
        query.text.insert_str(0, "SELECT tbname, * FROM ");
    }
    Ok(StreamStatement::CreateTopic { name, if_not_exists, query })
}

/// Parses what follows DROP.
pub(super) fn drop(cursor: &mut Cursor<'_>) -> Result<StreamStatement> {
    let is_group = cursor.eat_all(&["CONSUMER", "GROUP"]);
    if !is_group {
        cursor.expect("TOPIC")?;
    }
    let if_exists = cursor.if_exists();
    cursor.eat("FORCE");
    let group = is_group.then(|| cursor.option_value()).transpose()?;
    if is_group {
        cursor.expect("ON")?;
    }
    Ok(StreamStatement::DropTopic { name: cursor.table()?, group, if_exists })
}

/// Parses `CONSUME topic GROUP name [AFTER batch] [FROM EARLIEST | LATEST] [WAIT duration] [TIMEOUT duration]`.
pub(super) fn consume(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("CONSUME")?;
    let topic = cursor.table()?;
    cursor.expect("GROUP")?;
    let group = text_argument(cursor)?;

    let after = TextArgument::Literal(String::new());
    let mut consume = Consume {
        topic,
        group,
        after,
        is_from_earliest: false,
        from: None,
        rows: BATCH_ROWS_MAX,
        wait_ms: 0,
        timeout_ms: DEFAULT_TIMEOUT_MS,
    };

    // The clauses may come in any order, each at most once.
    let mut clauses = vec!["AFTER", "FROM", "LIMIT", "WAIT", "TIMEOUT"];
    while let Some(clause) = cursor.eat_any(&clauses) {
        clauses.retain(|other| *other != clause);
        match clause {
            "AFTER" => consume.after = text_argument(cursor)?,
            "FROM" if cursor.eat("EARLIEST") => consume.is_from_earliest = true,
            "FROM" if matches!(cursor.peek(0).token, Token::SingleQuotedString(_)) => {
                consume.from = Some(cursor.option_value()?)
            }
            "FROM" => cursor.expect("LATEST")?,
            // A number that does not fit becomes 0, which is refused below.
            "LIMIT" => consume.rows = cursor.integer()?.try_into().unwrap_or(0),
            "WAIT" => consume.wait_ms = duration_ms(cursor)?,
            _ => consume.timeout_ms = duration_ms(cursor)?,
        }
    }

    if !(1..=BATCH_ROWS_MAX).contains(&consume.rows) {
        fail!(ProgramLimitExceeded, "LIMIT must be between 1 and {BATCH_ROWS_MAX}");
    }
    if consume.wait_ms > WAIT_MS_MAX {
        fail!(ProgramLimitExceeded, "WAIT can be at most 60 seconds");
    }
    if !(1000..=TIMEOUT_MS_MAX).contains(&consume.timeout_ms) {
        fail!(ProgramLimitExceeded, "TIMEOUT must be between one second and one hour");
    }
    Ok(Statement::Consume(Box::new(consume)))
}

/// Parses a name, a string, NULL or a parameter. Drivers that insert parameters themselves add parentheses and casts.
fn text_argument(cursor: &mut Cursor<'_>) -> Result<TextArgument> {
    let is_nested = cursor.eat_token(&Token::LParen);
    let argument = match cursor.peek(0).token.clone() {
        Token::Placeholder(name) => {
            let number = name
                .trim_start_matches('$')
                .parse()
                .ok()
                .filter(|number| *number > 0)
                .ok_or_else(|| cursor.unexpected())?;
            cursor.skip();
            TextArgument::Parameter(number)
        }
        _ if cursor.eat("NULL") => TextArgument::Literal(String::new()),
        _ => TextArgument::Literal(cursor.option_value()?),
    };
    if cursor.eat_token(&Token::DoubleColon) && !cursor.eat("VARCHAR") {
        cursor.expect("TEXT")?;
    }
    if is_nested {
        cursor.expect_token(&Token::RParen)?;
    }
    Ok(argument)
}
