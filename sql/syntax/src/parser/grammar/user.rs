//! Parses CREATE, ALTER and DROP USER, in both TDengine's and PostgreSQL's syntax.

use model::catalog::attributes::Attribute;
use model::{Result, error};

use crate::parser::cursor::Cursor;
use crate::statement::{Statement, UserOptions};

/// Parses CREATE USER or CREATE ROLE, starting after the keyword CREATE.
pub(super) fn create(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let role = cursor.eat_any(&["USER", "ROLE"]) == Some("ROLE");
    let if_not_exists = cursor.if_not_exists();
    let name = cursor.identifier()?;
    cursor.eat("WITH");
    let mut options = options(cursor, true)?;
    if role && options.enabled.is_none() {
        // As in PostgreSQL, a role cannot log in unless LOGIN is specified.
        options.enabled = Some(false);
    }
    Ok(Statement::CreateUser { name, options, if_not_exists })
}

/// Parses ALTER USER or ALTER ROLE, starting after the keyword ALTER.
pub(super) fn alter(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.eat_any(&["USER", "ROLE"]);
    let is_current_user = cursor.is_any(&["CURRENT_USER", "CURRENT_ROLE", "SESSION_USER"]);
    let name = cursor.identifier()?;
    if cursor.is_any(&["SET", "RESET"]) {
        return super::session::preset(
            cursor,
            (!is_current_user).then_some(model::catalog::presets::PresetOwner::User(name)),
        );
    }
    for (words, what, way) in [
        (&["RENAME"][..], "RENAME", "Create a user with the new name, then drop this one"),
        (&["IN"], "IN DATABASE", "Use ALTER USER … SET for the user, or ALTER DATABASE … SET for the database"),
        (
            &["ADD", "DROP"],
            "HOST",
            "A user with a password can connect from any host. Use a firewall to restrict access",
        ),
    ] {
        if cursor.is_any(words) {
            return Err(cursor.unsupported(&format!("ALTER USER … {what}")).with_hint(way));
        }
    }
    cursor.eat("WITH");
    if cursor.at_end() {
        return Err(cursor.unexpected());
    }
    let options = options(cursor, false)?;
    Ok(Statement::AlterUser { name, options })
}

/// Parses DROP USER or DROP ROLE, starting after the keyword DROP.
pub(super) fn drop(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.eat_any(&["USER", "ROLE"]);
    let if_exists = cursor.if_exists();
    let name = cursor.identifier()?;
    Ok(Statement::DropUser { name, if_exists })
}

fn options(cursor: &mut Cursor<'_>, is_create: bool) -> Result<UserOptions> {
    let mut options = UserOptions::default();
    while let Some(word) = cursor.word_ahead() {
        let position = cursor.position();
        cursor.skip();
        match word.as_str() {
            "PASS" => {
                options.password = Some(Some(cursor.string()?));
                options.pass = true;
            }
            "ENCRYPTED" => {
                cursor.expect("PASSWORD")?;
                options.password = Some(Some(cursor.string()?));
            }
            "PASSWORD" => {
                options.password = Some(if cursor.eat("NULL") { None } else { Some(cursor.string()?) });
            }
            "ENABLE" => options.enabled = Some(flag(cursor, &word)?),
            "SYSINFO" => options.sysinfo = Some(flag(cursor, &word)?),
            "CREATEDB" => {
                let has_number = matches!(cursor.peek(0).token, sqlparser::tokenizer::Token::Number(..));
                options.createdb = Some(if has_number { flag(cursor, &word)? } else { true });
            }
            "NOCREATEDB" => options.createdb = Some(false),
            "CREATEROLE" => options.createrole = Some(true),
            "NOCREATEROLE" => options.createrole = Some(false),
            "VALID" if cursor.eat("UNTIL") => options.valid_until = Some(cursor.string()?),
            "CONNECTION" if cursor.eat("LIMIT") => options.limits.push(limit(cursor, Attribute::ConnectionLimit)?),
            name if let Some(attribute) =
                Attribute::LIMITS.into_iter().find(|attribute| attribute.keyword() == name) =>
            {
                options.limits.push(limit(cursor, attribute)?)
            }
            "LOGIN" => options.enabled = Some(true),
            "NOLOGIN" => options.enabled = Some(false),
            "SUPERUSER" => options.superuser = Some(true),
            "NOSUPERUSER" => options.superuser = Some(false),
            "IN" if is_create && cursor.eat_any(&["ROLE", "GROUP"]).is_some() => {
                options.in_roles.extend(cursor.list(super::grant::role_name)?)
            }
            // These options describe how every user already behaves.
            "INHERIT" | "NOREPLICATION" | "NOBYPASSRLS" => {}
            "NOINHERIT" | "REPLICATION" | "BYPASSRLS" | "IN" | "ROLE" | "ADMIN" | "HOST" | "TOTPSEED" | "SYSID" => {
                return Err(error!(FeatureNotSupported, "the user option {word} is not supported").at(position));
            }
            _ => {
                let near = cursor.slice(position, position + word.chars().count() as u32).to_owned();
                return Err(error!(SyntaxError, "syntax error at or near \"{near}\"").at(position));
            }
        }
    }
    Ok(options)
}

fn flag(cursor: &mut Cursor<'_>, name: &str) -> Result<bool> {
    let position = cursor.position();
    match cursor.integer()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(error!(InvalidParameterValue, "{name} is out of range")
            .with_hint(format!("{name} must be 0 or 1"))
            .at(position)),
    }
}

/// Parses the value of a limit. For connections, -1 means none, as in PostgreSQL. For the others, 0 does.
pub(super) fn limit(cursor: &mut Cursor<'_>, attribute: Attribute) -> Result<(Attribute, Option<i64>)> {
    let position = cursor.position();
    let unlimited = if attribute == Attribute::ConnectionLimit { -1 } else { 0 };
    let value = cursor.integer()?;
    let name = attribute.keyword();
    if !(unlimited..=i64::from(i32::MAX)).contains(&value) {
        let hint = format!("{name} must be at most {}, or {unlimited} for no limit", i32::MAX);
        return Err(error!(InvalidParameterValue, "{name} is out of range").with_hint(hint).at(position));
    }
    Ok((attribute, (value != unlimited).then_some(value)))
}
