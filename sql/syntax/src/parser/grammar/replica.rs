//! Parses the statements that manage replication from another cluster: CREATE, ALTER, DROP and VERIFY REPLICA, TAKE
//! OVER and SUBSCRIBE.

use model::replication::{Action, Alteration, Mode, ReplicationCommand, Url};
use model::{Result, error};
use sqlparser::tokenizer::Token;

use super::backup::two_valued_option;
use crate::parser::cursor::Cursor;
use crate::statement::Statement;

/// Parses `REPLICA [name] FROM 'url' [DATABASE d [, …]] [WITH (…)]` after CREATE.
pub(super) fn create(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("REPLICA")?;
    let name = if cursor.is(0, "FROM") { None } else { Some(cursor.identifier()?) };
    cursor.expect("FROM")?;
    let url = Url(cursor.string()?);
    let databases = if cursor.is(0, "DATABASE") { databases(cursor)? } else { Vec::new() };
    let option = |cursor: &mut Cursor<'_>| match cursor.eat("REVERSE") {
        true => Ok(Alteration::Reverse(Url(string_value(cursor)?))),
        false => option(cursor),
    };
    let options = if cursor.eat("WITH") { cursor.parenthesized(option)? } else { Vec::new() };
    if options.iter().filter(|option| matches!(option, Alteration::Reverse(_))).count() > 1 {
        return Err(error!(SyntaxError, "option REVERSE specified more than once"));
    }
    Ok(Statement::Replica(ReplicationCommand::Create { name, url, databases, options }.into()))
}

/// Parses `REPLICA { name | ALL } { ADD … | DROP … | STOP … | RESTART … | SET (…) | ACCEPT … }` after ALTER.
pub(super) fn alter(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let name = replica_name(cursor)?;
    let action = match cursor.eat_any(&["ADD", "DROP", "STOP", "RESTART", "SET", "ACCEPT"]) {
        Some("ACCEPT") if cursor.eat("DIFFERENCES") => Action::AcceptDifferences,
        Some("ACCEPT") => {
            cursor.expect("CLOCK")?;
            cursor.expect("LEAD")?;
            Action::AcceptClockLead
        }
        Some("ADD") => Action::Add(databases(cursor)?),
        Some("DROP") => Action::Remove(databases(cursor)?),
        Some("SET") => Action::Set(cursor.parenthesized(|cursor| match cursor.eat("SOURCE") {
            true => Ok(Alteration::Source(Url(string_value(cursor)?), String::new())),
            false => option(cursor),
        })?),
        Some(word) => {
            let all_databases = cursor.eat_all(&["ALL", "DATABASES"]).then(Vec::new);
            let databases = if all_databases.is_none() && cursor.is(0, "DATABASE") {
                Some(databases(cursor)?)
            } else {
                all_databases
            };
            Action::Stop { stopped: word == "STOP", databases }
        }
        None => {
            return Err(cursor
                .unexpected()
                .with_hint("Valid actions for ALTER REPLICA are ADD, DROP, STOP, RESTART, SET and ACCEPT"));
        }
    };
    Ok(Statement::Replica(ReplicationCommand::Change(name, action).into()))
}

/// Parses `REPLICA { name | ALL } [FORCE]` or `SUBSCRIBER OF DATABASE d` after DROP.
pub(super) fn drop(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let order = if cursor.eat("SUBSCRIBER") {
        cursor.expect("OF")?;
        cursor.expect("DATABASE")?;
        ReplicationCommand::DropSubscriber(cursor.identifier()?)
    } else {
        ReplicationCommand::Change(replica_name(cursor)?, Action::Drop { force: cursor.eat("FORCE") })
    };
    Ok(Statement::Replica(order.into()))
}

/// Parses `VERIFY REPLICA { name | ALL } [DATABASE d [, …]] [REPAIR]`.
pub(super) fn verify(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("VERIFY")?;
    let replica = replica_name(cursor)?;
    let databases = if cursor.is(0, "DATABASE") { databases(cursor)? } else { Vec::new() };
    Ok(Statement::VerifyReplica(
        model::replication::verification::Verification { replica, databases, repair: cursor.eat("REPAIR") }.into(),
    ))
}

/// Parses `TAKE OVER [DATABASE d [, …]] [FORCE]`.
pub(super) fn take_over(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("TAKE")?;
    cursor.expect("OVER")?;
    let databases = if cursor.is(0, "DATABASE") { databases(cursor)? } else { Vec::new() };
    Ok(Statement::Replica(ReplicationCommand::TakeOver { databases, force: cursor.eat("FORCE") }.into()))
}

/// Parses `SUBSCRIBE $1`, the internal statement that another cluster sends to replicate from this one.
pub(super) fn subscribe(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("SUBSCRIBE")?;
    if !cursor.eat_token(&Token::Placeholder("$1".to_owned())) {
        return Err(cursor.unexpected().with_hint(
            "SUBSCRIBE is an internal statement that another cluster sends; use CREATE REPLICA to set up replication",
        ));
    }
    Ok(Statement::Subscribe)
}

fn replica_name(cursor: &mut Cursor<'_>) -> Result<Option<String>> {
    cursor.expect("REPLICA")?;
    if cursor.eat("ALL") { Ok(None) } else { cursor.identifier().map(Some) }
}

fn databases(cursor: &mut Cursor<'_>) -> Result<Vec<String>> {
    cursor.expect("DATABASE")?;
    let mut names = cursor.list(Cursor::identifier)?;
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

fn string_value(cursor: &mut Cursor<'_>) -> Result<String> {
    cursor.eat_token(&Token::Eq);
    cursor.string()
}

fn option(cursor: &mut Cursor<'_>) -> Result<Alteration> {
    let name = cursor.eat_any(&["MODE", "USERS", "NEW_DATABASES", "SINK"]);
    let name = name.ok_or_else(|| {
        cursor.unexpected().with_hint("Valid options for a replica are MODE, USERS, NEW_DATABASES and SINK")
    })?;
    if name == "USERS" {
        return Ok(Alteration::Users(
            !cursor.is_token(&Token::Eq) || two_valued_option(cursor, name, ["true", "false"])?,
        ));
    }
    cursor.eat_token(&Token::Eq);
    let position = cursor.position();
    let value = cursor.option_value()?;
    let (option, takes) = match name {
        "MODE" => {
            let mode = Mode::ALL.into_iter().find(|mode| value.eq_ignore_ascii_case(mode.name()));
            (mode.map(Alteration::Mode), "'async', 'sync' or 'sync-or-async'")
        }
        "SINK" => ((value.len() <= 255).then_some(Alteration::Sink(value)), "at most 255 bytes long"),
        _ => (
            value.parse().ok().map(Alteration::NewDatabases),
            "the number of seconds between checks for new databases, or 0 to disable the checks",
        ),
    };
    option.ok_or_else(|| error!(InvalidParameterValue, "{name} must be {takes}").at(position))
}
