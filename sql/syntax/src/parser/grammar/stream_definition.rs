//! Parses CREATE STREAM in TDengine's two forms, CREATE TSMA and CREATE MATERIALIZED VIEW into one [`CreateStream`].

use model::stream::{StreamKind, Trigger};
use model::{Error, Result, error};
use sqlparser::ast::{BinaryOperator, Expr};
use sqlparser::tokenizer::Token;

use super::stream::{duration_ms, format_name, in_parentheses, query_text, stream_kind};
use super::{query, type_names};
use crate::build;
use crate::parser::cursor::Cursor;
use crate::parser::stream_text::WindowQuery;
use crate::parser::stream_text::{expand_placeholders, remove_partition_aliases};
use crate::parser::{parse_expression, quote_if_needed};
use crate::statement::streams::{CreateStream, QueryText};

/// The clauses of TDengine 3.3.7 that are refused by name.
const UNSUPPORTED_CLAUSES: &[&str] = &["PERIOD", "NOTIFY", "SLIDING"];

const WINDOW_CLAUSES: &[&str] = &["INTERVAL", "SESSION", "STATE_WINDOW", "EVENT_WINDOW", "COUNT_WINDOW"];

/// Parses what follows CREATE.
pub(super) fn create(cursor: &mut Cursor<'_>) -> Result<CreateStream> {
    let or_replace = cursor.is(2, "MATERIALIZED") && cursor.eat_all(&["OR", "REPLACE"]);
    let is_recursive = cursor.is(1, "TSMA") && cursor.eat("RECURSIVE");
    let kind = stream_kind(cursor)?;
    let if_not_exists = cursor.if_not_exists();
    let name = cursor.table()?;
    let mut create = CreateStream {
        kind,
        if_not_exists,
        target: name.clone(),
        name,
        is_recursive,
        or_replace,
        ..CreateStream::default()
    };
    match kind {
        StreamKind::Stream if cursor.is_any(WINDOW_CLAUSES) => stream_with_window_first(cursor, &mut create)?,
        StreamKind::Stream => stream(cursor, &mut create)?,
        StreamKind::Tsma => tsma(cursor, &mut create)?,
        StreamKind::View => materialized_view(cursor, &mut create)?,
    }
    Ok(create)
}

fn refuse_ignoring_rows(option: &str) -> Error {
    error!(FeatureNotSupported, "stream option {option} is not supported: late and updated rows always count")
        .with_hint("Remove the option. ALTER STREAM … SET (since = t) makes the earlier windows final.")
}

/// Parses the form of TDengine 3.0 to 3.3.6.
fn stream(cursor: &mut Cursor<'_>, create: &mut CreateStream) -> Result<()> {
    while let Some(option) = cursor.eat_any(&["TRIGGER", "WATERMARK", "FILL_HISTORY", "IGNORE", "DELETE_MARK"]) {
        match option {
            "TRIGGER" if cursor.eat("AT_ONCE") => create.trigger = Some(Trigger::AtOnce),
            "TRIGGER" if cursor.eat("MAX_DELAY") => create.trigger = Some(Trigger::MaxDelay(duration_ms(cursor)?)),
            "TRIGGER" => {
                let spellings = ["WINDOW_CLOSE", "FORCE_WINDOW_CLOSE", "CONTINUOUS_WINDOW_CLOSE"];
                cursor.eat_any(&spellings).ok_or_else(|| cursor.unexpected())?;
                create.trigger = Some(Trigger::WindowClose);
            }
            "WATERMARK" => create.watermark_ms = duration_ms(cursor)?,
            "FILL_HISTORY" => {
                create.fills_history = flag(cursor)?;
                cursor.eat("ASYNC");
            }
            "IGNORE" => {
                let what = cursor.eat_any(&["EXPIRED", "UPDATE"]).ok_or_else(|| cursor.unexpected())?;
                if flag(cursor)? {
                    return Err(refuse_ignoring_rows(&format!("IGNORE {what} 1")));
                }
            }
            _ => duration_ms(cursor).map(|_| create.ignored_options.push(option.to_owned()))?,
        }
    }
    let subtable = target(cursor, create, &[])?;
    let aliases;
    (create.query.text, aliases) = remove_partition_aliases(&create.query.text)?;
    for (at, (tag, _)) in create.tags.iter().enumerate().filter(|_| create.tags.len() == aliases.len()) {
        if aliases.iter().position(|alias| alias == tag).is_some_and(|key| key != at) {
            return Err(error!(FeatureNotSupported, "TAGS must list the keys of PARTITION BY in their order"));
        }
    }
    subtable.map_or(Ok(()), |text| parse_subtable(create, &text, aliases.first()))
}

/// Parses the form of TDengine 3.3.7, and turns it into one ordinary query.
fn stream_with_window_first(cursor: &mut Cursor<'_>, create: &mut CreateStream) -> Result<()> {
    let window = cursor.eat_any(WINDOW_CLAUSES).ok_or_else(|| cursor.unexpected())?;
    let mut clauses = match text_in_parentheses(cursor)? {
        conditions if window == "EVENT_WINDOW" => format!("{window} {conditions}"),
        arguments => format!("{window}({arguments})"),
    };
    while let Some(option) = cursor.eat_any(&["SLIDING", "TRUE_FOR", "EXTEND", "ZEROTH_STATE"]) {
        clauses = format!("{clauses} {option}({})", text_in_parentheses(cursor)?);
    }
    cursor.expect("FROM")?;
    let source_name = cursor.table()?;
    let source = format_name(&source_name);
    let mut keys = Vec::new();
    if cursor.eat_all(&["PARTITION", "BY"]) {
        keys = cursor.list(|cursor| Ok(quote_if_needed(&cursor.identifier()?)))?;
        clauses = format!("PARTITION BY {} {clauses}", keys.join(", "));
    }
    let mut filter = None;
    if cursor.eat_any(&["STREAM_OPTIONS", "OPTIONS"]).is_some() {
        in_parentheses(cursor, |cursor| stream_options(cursor, create, &mut filter))?;
    }
    if let Some(subtable) = target(cursor, create, &keys)? {
        parse_subtable(create, &expand_placeholders(&subtable, None, &keys)?, None)?;
    }
    let query = WindowQuery {
        source: &source,
        source_table: &source_name.name,
        keys: &keys,
        filter,
        is_interval: window == "INTERVAL",
    };
    query.rewrite(create)?;
    create.query.text += &format!("\n{clauses}");
    Ok(())
}

fn stream_options(cursor: &mut Cursor<'_>, create: &mut CreateStream, filter: &mut Option<String>) -> Result<()> {
    loop {
        let position = cursor.position();
        let option = cursor.identifier()?.to_ascii_uppercase();
        match option.as_str() {
            "WATERMARK" => create.watermark_ms = in_parentheses(cursor, duration_ms)?,
            "MAX_DELAY" => create.trigger = Some(Trigger::MaxDelay(in_parentheses(cursor, duration_ms)?)),
            "FILL_HISTORY" | "FILL_HISTORY_FIRST" => {
                create.fills_history = true;
                create.since =
                    cursor.is_token(&Token::LParen).then(|| in_parentheses(cursor, Cursor::expr)).transpose()?;
            }
            "PRE_FILTER" => *filter = Some(text_in_parentheses(cursor)?),
            "EXPIRED_TIME" | "IGNORE_DISORDER" => return Err(refuse_ignoring_rows(&option).at(position)),
            // Every stream behaves like this.
            "DELETE_RECALC" | "LOW_LATENCY_CALC" | "IGNORE_NODATA_TRIGGER" => {}
            _ => return Err(error!(FeatureNotSupported, "stream option {option} is not supported").at(position)),
        }
        if !cursor.eat_token(&Token::Pipe) {
            return Ok(());
        }
    }
}

/// Parses INTO with its clauses, and the query. Returns the text of the SUBTABLE expression.
fn target(cursor: &mut Cursor<'_>, create: &mut CreateStream, keys: &[String]) -> Result<Option<String>> {
    if let Some(clause) = UNSUPPORTED_CLAUSES.iter().find(|clause| cursor.is(0, clause)) {
        return Err(cursor
            .unsupported(&format!("a stream with {clause}"))
            .with_hint("Use INTERVAL, and a topic for notifications."));
    }

    cursor.expect("INTO")?;
    create.target = cursor.table()?;
    let mut subtable = None;
    while !cursor.eat("AS") {
        if cursor.eat_any(&["SUBTABLE", "OUTPUT_SUBTABLE"]).is_some() {
            subtable = Some(text_in_parentheses(cursor)?);
        } else if cursor.eat("TAGS") {
            // A tag's `AS` expression must be a key of PARTITION BY: either the one at the tag's position, or the one
            // with its name. In the latter case, the tags are put in the order of the keys.
            let mut remaining_keys = keys.iter();
            let mut matches_by_position = true;
            let mut matches_by_name = true;
            create.tags = cursor.parenthesized(|cursor| {
                let tag = (cursor.identifier()?, type_names::data_type(cursor)?.0);
                let key = remaining_keys.next();
                if cursor.eat("AS") {
                    let value = expand_placeholders(&nested_text(cursor, true)?, None, keys)?;
                    let is_named_key = keys.contains(&value) && quote_if_needed(&tag.0) == value;
                    matches_by_position &= key == Some(&value);
                    matches_by_name &= is_named_key;
                }
                Ok(tag)
            })?;

            if !matches_by_position && !matches_by_name {
                return Err(
                    cursor.unsupported("a tag that has neither the place nor the name of a key of PARTITION BY")
                );
            }
            if !matches_by_position {
                create.tags.sort_by_key(|(name, _)| keys.iter().position(|key| *key == quote_if_needed(name)));
            }
        } else {
            create.columns = cursor.parenthesized(Cursor::identifier)?;
        }
    }

    create.query = query_text(cursor)?;
    Ok(subtable)
}

/// Finds the key in a SUBTABLE expression, and the constant texts before and after it.
fn parse_subtable(create: &mut CreateStream, text: &str, alias: Option<&String>) -> Result<()> {
    let expression = parse_expression(text)?;
    let mut parts = vec![&expression];
    let mut affixes = vec![String::new()];
    let refusal = || error!(FeatureNotSupported, "SUBTABLE must be tbname or a tag, with a constant prefix or suffix");
    while let Some(part) = parts.pop() {
        match part {
            Expr::BinaryOp { left, op: BinaryOperator::StringConcat, right } => parts.extend([&**right, &**left]),
            Expr::Function(call) if build::fold_name_parts(&call.name) == ["concat"] => {
                parts.extend(build::arguments(call).ok_or_else(refusal)?.into_iter().rev());
            }
            Expr::Identifier(name) => {
                create.naming_key = Some(build::fold_ident(name)).filter(|name| Some(name) != alias);
                affixes.push(String::new());
            }
            _ => affixes.last_mut().ok_or_else(refusal)?.push_str(build::as_string_literal(part).ok_or_else(refusal)?),
        }
    }
    create.affixes = Some(<[String; 2]>::try_from(affixes).map_err(|_| refusal())?.into());
    Ok(())
}

fn tsma(cursor: &mut Cursor<'_>, create: &mut CreateStream) -> Result<()> {
    cursor.expect("ON")?;
    let position = cursor.position();
    let source = cursor.table()?;
    if create.name.qualifier.is_empty() {
        create.target.qualifier.clone_from(&source.qualifier);
    }
    let mut functions = String::new();
    if !create.is_recursive {
        cursor.expect("FUNCTION")?;
        functions = format!(", {}", text_in_parentheses(cursor)?);
    }
    cursor.expect("INTERVAL")?;
    let source = format_name(&source);
    let width = text_in_parentheses(cursor)?;
    let text = format!("SELECT _wstart{functions}\nFROM {source} PARTITION BY tbname INTERVAL({width})");
    (create.query, create.trigger, create.fills_history) = (QueryText { text, position }, Some(Trigger::AtOnce), true);
    Ok(())
}

fn materialized_view(cursor: &mut Cursor<'_>, create: &mut CreateStream) -> Result<()> {
    (create.trigger, create.fills_history) = (Some(Trigger::Manual), true);
    if cursor.is_token(&Token::LParen) {
        create.columns = cursor.parenthesized(Cursor::identifier)?;
    }
    if cursor.eat("WITH") {
        cursor.parenthesized(|cursor| view_option(cursor, create))?;
    }
    cursor.expect("AS")?;
    create.query = query_text(cursor)?;
    create.waits = cursor.eat_all(&["WITH", "DATA"]) || !cursor.eat_all(&["WITH", "NO", "DATA"]);
    Ok(())
}

fn view_option(cursor: &mut Cursor<'_>, create: &mut CreateStream) -> Result<()> {
    let option = cursor.table()?;
    let has_value = cursor.eat_token(&Token::Eq);
    let is_known = option.qualifier.iter().all(|prefix| ["timescaledb", "tsdb"].contains(&prefix.as_str()));
    match option.name.as_str() {
        "since" if is_known && has_value => create.since = Some(cursor.expr()?),
        "continuous" if is_known => {
            create.trigger = Some(if !has_value || flag(cursor)? { Trigger::AtOnce } else { Trigger::Manual })
        }
        "materialized_only" if is_known => create.is_real_time = has_value && !flag(cursor)?,
        "create_group_indexes" | "finalized" if is_known => {
            has_value.then(|| flag(cursor)).transpose()?;
            create.ignored_options.push(option.name);
        }
        _ => {
            return Err(error!(InvalidParameterValue, "unrecognized parameter \"{}\"", format_name(&option))
                .at(option.position));
        }
    }
    Ok(())
}

fn flag(cursor: &mut Cursor<'_>) -> Result<bool> {
    let position = cursor.position();
    let value = cursor.option_value()?;
    query::boolean(&value)
        .ok_or_else(|| error!(InvalidParameterValue, "\"{value}\" is not 0, 1, true or false").at(position))
}

fn text_in_parentheses(cursor: &mut Cursor<'_>) -> Result<String> {
    in_parentheses(cursor, |cursor| nested_text(cursor, false))
}

/// Consumes the text up to the parenthesis that closes the current list, or up to the end of its current item.
fn nested_text(cursor: &mut Cursor<'_>, stops_at_comma: bool) -> Result<String> {
    let start = cursor.position();
    let mut depth = 0;
    loop {
        match cursor.peek(0).token {
            Token::EOF => return Err(cursor.unexpected()),
            Token::RParen if depth == 0 => return cursor.stored_text(start),
            Token::Comma if depth == 0 && stops_at_comma => return cursor.stored_text(start),
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ => {}
        }
        cursor.skip();
    }
}
