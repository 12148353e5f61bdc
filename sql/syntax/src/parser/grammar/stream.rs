//! Parses the statements that manage existing streams, and dispatches those that create one or concern a topic.

use model::stream::StreamKind;
use model::{Result, error};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::{alter, stream_definition, topic};
use crate::parser::cursor::Cursor;
use crate::parser::markers::{Duration, Unit};
use crate::parser::preprocess::is_word;
use crate::parser::quote_if_needed;
use crate::statement::streams::{QueryText, StreamAction, StreamStatement};
use crate::statement::{ObjectKind, Statement, TableName};

/// The longest statement that defines a stream or topic.
const DEFINITION_BYTES_MAX: usize = 64 << 10;

/// Returns whether these tokens start a statement for [`statement`].
pub(in crate::parser) fn is_stream_statement<'a>(tokens: impl IntoIterator<Item = &'a TokenWithSpan>) -> bool {
    let mut tokens =
        tokens.into_iter().filter(|token| !["RECURSIVE", "OR", "REPLACE"].iter().any(|word| is_word(token, word)));
    let mut is_next = |words: &[&str]| tokens.next().is_some_and(|token| words.iter().any(|word| is_word(token, word)));
    is_next(&["CREATE", "ALTER", "DROP", "PAUSE", "STOP", "RESUME", "START", "REFRESH", "RECALCULATE"])
        && is_next(&["STREAM", "TSMA", "MATERIALIZED", "TOPIC", "CONSUMER"])
}

/// Parses a statement that starts with `verb`.
pub(super) fn statement(cursor: &mut Cursor<'_>, verb: &str) -> Result<Statement> {
    if cursor.text.len() > DEFINITION_BYTES_MAX {
        return Err(error!(ProgramLimitExceeded, "a stream or topic can be defined by at most 64 KiB of text"));
    }
    cursor.skip();
    let statement = match verb {
        "CREATE" if cursor.eat("TOPIC") => topic::create(cursor)?,
        "ALTER" if cursor.eat("TOPIC") => {
            let if_exists = cursor.if_exists();
            let name = cursor.table()?;
            return if cursor.is(0, "OWNER") {
                super::objects::alter_action(cursor, ObjectKind::Table, name, if_exists)
            } else {
                Err(cursor.unexpected())
            };
        }
        "DROP" if cursor.is_any(&["TOPIC", "CONSUMER"]) => topic::drop(cursor)?,
        "CREATE" => StreamStatement::Create(Box::new(stream_definition::create(cursor)?)),
        _ => return control(cursor, verb),
    };
    Ok(statement.into())
}

pub(super) fn stream_kind(cursor: &mut Cursor<'_>) -> Result<StreamKind> {
    match cursor.eat_any(&["STREAM", "TSMA", "MATERIALIZED"]).ok_or_else(|| cursor.unexpected())? {
        "STREAM" => Ok(StreamKind::Stream),
        "TSMA" => Ok(StreamKind::Tsma),
        _ => cursor.expect("VIEW").map(|()| StreamKind::View),
    }
}

/// Parses a statement that drops, alters, pauses, resumes or recomputes an existing stream or materialized view.
fn control(cursor: &mut Cursor<'_>, verb: &str) -> Result<Statement> {
    let kind = stream_kind(cursor)?;
    let if_exists = cursor.if_exists();
    if cursor.is(0, "IGNORE") && cursor.is(1, "UNTREATED") {
        return Err(cursor.unsupported("IGNORE UNTREATED").with_hint("Use ALTER STREAM … SET (since = now()) first."));
    }
    if verb == "REFRESH" {
        cursor.eat("CONCURRENTLY");
    }
    let names = if verb == "DROP" { cursor.list(Cursor::table)? } else { vec![cursor.table()?] };

    let action = match verb {
        "DROP" => StreamAction::Drop(alter::drop_behavior(cursor)),
        "PAUSE" | "STOP" => StreamAction::Pause,
        "RESUME" | "START" => StreamAction::Resume,
        "REFRESH" if cursor.eat_all(&["WITH", "NO", "DATA"]) => StreamAction::Empty,
        "REFRESH" => {
            cursor.eat_all(&["WITH", "DATA"]);
            StreamAction::Refresh
        }
        "RECALCULATE" => {
            let mut bound = |word| cursor.eat(word).then(|| cursor.expr()).transpose();
            StreamAction::Recalculate(Box::new([bound("FROM")?, bound("TO")?]))
        }
        // Only ALTER remains.
        _ if kind == StreamKind::View && (cursor.is(0, "OWNER") || cursor.is(1, "SCHEMA")) => {
            return super::objects::alter_action(cursor, ObjectKind::View, names[0].clone(), if_exists);
        }
        _ if cursor.eat_all(&["RENAME", "TO"]) => StreamAction::Rename(cursor.identifier()?),
        _ if cursor.eat_all(&["SET", "SOURCE"]) => StreamAction::SetSource(cursor.table()?),
        _ if kind == StreamKind::View && (cursor.is(2, "TIMESCALEDB") || cursor.is(2, "TSDB")) && cursor.eat("SET") => {
            let options = super::constraint::storage_parameters(cursor).unwrap_or_default();
            super::skip_rest(cursor);
            let option = options.iter().rfind(|(option, _)| option.name.ends_with(".materialized_only"));
            let flag = option.and_then(|(_, value)| super::query::boolean(value.as_deref().unwrap_or("true")));
            let names = [".chunk_interval", ".chunk_time_interval"];
            let interval = options.iter().rfind(|(option, _)| names.iter().any(|name| option.name.ends_with(name)));
            StreamAction::SetOptions(flag.map(|flag| !flag), interval.and_then(|(_, value)| value.clone()))
        }
        _ if cursor.is(2, "SINCE") && cursor.eat("SET") => {
            let time = in_parentheses(cursor, |cursor| {
                cursor.skip();
                cursor.expect_token(&Token::Eq)?;
                cursor.expr()
            })?;
            StreamAction::SetSince(Box::new(time), cursor.eat("FORCE"))
        }
        _ => {
            return Err(cursor
                .unsupported(&format!("altering a {} other than by SET or RENAME TO", kind.noun()))
                .with_hint("CREATE OR REPLACE MATERIALIZED VIEW can add columns."));
        }
    };
    Ok(StreamStatement::Control { kind, names, if_exists, action }.into())
}

pub(super) fn in_parentheses<'a, T>(
    cursor: &mut Cursor<'a>,
    item: impl FnOnce(&mut Cursor<'a>) -> Result<T>,
) -> Result<T> {
    cursor.expect_token(&Token::LParen)?;
    let value = item(cursor)?;
    cursor.expect_token(&Token::RParen).map(|()| value)
}

/// Parses a duration such as `5s`, `'5s'` or `'500ms'`, and returns its milliseconds.
pub(super) fn duration_ms(cursor: &mut Cursor<'_>) -> Result<i64> {
    let position = cursor.position();
    let has_unit = cursor.is_name(1) && cursor.peek(0).span.end == cursor.peek(1).span.start;
    let text = cursor.option_value()? + &if has_unit { cursor.identifier()? } else { String::new() };
    let duration = Duration::parse(&text.replace("ms", "a"))
        .filter(|duration| duration.count == 0 || (duration.count > 0 && duration.unit != Unit::Tick));
    let nanos =
        duration.and_then(|duration| duration.ticks(model::Precision::Nano)).filter(|nanos| nanos % 1_000_000 == 0);
    nanos.map(|nanos| nanos / 1_000_000).ok_or_else(|| {
        error!(InvalidParameterValue, "invalid duration \"{text}\"")
            .with_hint("Write it like '500ms', 5s or 1h.")
            .at(position)
    })
}

/// Consumes the rest of the statement, up to a final WITH [NO] DATA.
pub(super) fn query_text(cursor: &mut Cursor<'_>) -> Result<QueryText> {
    let position = cursor.position();
    while !(cursor.at_end() || (cursor.is(0, "WITH") && (cursor.is(1, "DATA") || cursor.is(2, "DATA")))) {
        cursor.skip();
    }
    Ok(QueryText { text: cursor.stored_text(position)?, position })
}

/// Formats a table name for a stored query.
pub(super) fn format_name(table: &TableName) -> String {
    table.qualifier.iter().chain([&table.name]).map(|part| quote_if_needed(part)).collect::<Vec<_>>().join(".")
}
