//! Parses GRANT, REVOKE, ALTER DEFAULT PRIVILEGES, REASSIGN OWNED and DROP OWNED.

use model::access::Privileges;
use model::{Error, Result, fail};
use sqlparser::tokenizer::Token;

use super::objects::object_name;
use crate::parser::cursor::Cursor;
use crate::statement::{
    AccessStatement, GrantStatement, GrantTarget, ObjectClass, ObjectKind, PrivilegeName, RoleName, Statement,
};

/// Parses the name of a role.
pub(super) fn role_name(cursor: &mut Cursor<'_>) -> Result<RoleName> {
    Ok(match cursor.eat_any(&["CURRENT_USER", "CURRENT_ROLE", "SESSION_USER", "PUBLIC"]) {
        Some("PUBLIC") => RoleName::Public,
        Some("SESSION_USER") => RoleName::SessionUser,
        Some(_) => RoleName::CurrentUser,
        None => RoleName::Named(cursor.identifier()?),
    })
}

/// Parses a GRANT or REVOKE statement.
pub(super) fn grant(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let grants = verb(cursor)?;
    if !(0..).take_while(|n| cursor.peek(*n).token != Token::EOF).any(|n| cursor.is(n, "ON")) {
        let roles = cursor.list(role_name)?;
        return Ok(AccessStatement::Membership { grants, roles, members: grantees(cursor, grants)? }.into());
    }
    let privileges = privileges(cursor)?;
    let targets = targets(cursor)?;
    let condition = if cursor.eat("WITH") { Some(Box::new(cursor.expr()?)) } else { None };
    let grantees = grantees(cursor, grants)?;
    Ok(AccessStatement::Privileges(GrantStatement { grants, privileges, targets, condition, grantees }).into())
}

/// Parses the part of ALTER DEFAULT PRIVILEGES that follows these keywords.
pub(super) fn default_privileges(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let mut creators = None;
    let mut schemas = None;
    loop {
        if creators.is_none() && (cursor.eat_all(&["FOR", "ROLE"]) || cursor.eat_all(&["FOR", "USER"])) {
            creators = Some(cursor.list(role_name)?);
        } else if schemas.is_none() && cursor.eat_all(&["IN", "SCHEMA"]) {
            schemas = Some(cursor.list(|cursor| cursor.identifier().map(Some))?);
        } else {
            break;
        }
    }
    let grants = verb(cursor)?;
    let privileges = privileges(cursor)?;
    let class = object_class(cursor)?;
    let schemas = schemas.unwrap_or_else(|| vec![None]);
    let mut targets = Vec::new();
    let creators = creators.unwrap_or_else(|| vec![RoleName::CurrentUser]);
    if creators.len().saturating_mul(schemas.len()) > GrantStatement::PAIRS_MAX {
        fail!(ProgramLimitExceeded, "ALTER DEFAULT PRIVILEGES names too many roles and schemas");
    }
    for creator in creators {
        targets.extend(schemas.iter().map(|schema| GrantTarget::Defaults(class, creator.clone(), schema.clone())));
    }
    let grantees = grantees(cursor, grants)?;
    Ok(AccessStatement::Privileges(GrantStatement { grants, privileges, targets, condition: None, grantees }).into())
}

/// Parses a REASSIGN OWNED statement.
pub(super) fn reassign_owned(cursor: &mut Cursor<'_>) -> Result<Statement> {
    ["REASSIGN", "OWNED", "BY"].into_iter().try_for_each(|word| cursor.expect(word))?;
    let old = cursor.list(role_name)?;
    cursor.expect("TO")?;
    Ok(AccessStatement::ReassignOwned(old, role_name(cursor)?).into())
}

/// Parses a DROP OWNED statement.
pub(super) fn drop_owned(cursor: &mut Cursor<'_>) -> Result<Statement> {
    ["DROP", "OWNED", "BY"].into_iter().try_for_each(|word| cursor.expect(word))?;
    let roles = cursor.list(role_name)?;
    cursor.eat_any(&["CASCADE", "RESTRICT"]);
    Ok(AccessStatement::DropOwned(roles).into())
}

/// Returns whether the statement is a CREATE POLICY in which pg_dump has written a conditional grant.
pub(super) fn is_dumped_policy(cursor: &Cursor<'_>) -> bool {
    cursor.is(1, "POLICY")
        && matches!(&cursor.peek(2).token, Token::Word(name) if name.value.starts_with(GrantStatement::POLICY_PREFIX))
}

/// Parses such a CREATE POLICY as the GRANT that it stands for.
pub(super) fn dumped_policy(cursor: &mut Cursor<'_>) -> Result<Statement> {
    ["CREATE", "POLICY"].into_iter().try_for_each(|word| cursor.expect(word))?;
    cursor.identifier()?;
    cursor.expect("ON")?;
    let targets = vec![GrantTarget::Object(ObjectKind::Table, cursor.table()?)];
    cursor.expect("FOR")?;
    let privileges = vec![privilege(cursor)?];
    let grantees = if cursor.eat("TO") { cursor.list(role_name)? } else { vec![RoleName::Public] };
    if !cursor.eat_all(&["WITH", "CHECK"]) {
        cursor.expect("USING")?;
    }
    let condition = Some(Box::new(cursor.expr()?));
    Ok(AccessStatement::Privileges(GrantStatement { grants: true, privileges, targets, condition, grantees }).into())
}

/// Parses the keyword GRANT or REVOKE, and returns whether it is GRANT.
fn verb(cursor: &mut Cursor<'_>) -> Result<bool> {
    let word = cursor.eat_any(&["GRANT", "REVOKE"]).ok_or_else(|| cursor.unexpected())?;
    if cursor.is(1, "OPTION") { Err(unsupported_option(cursor)) } else { Ok(word == "GRANT") }
}

fn unsupported_option(cursor: &Cursor<'_>) -> Error {
    match cursor.word_ahead().as_deref() {
        Some("GRANT") => cursor
            .unsupported("GRANT OPTION")
            .with_hint("Let a role own the object. All members of that role can grant privileges on it."),
        Some("ADMIN") => cursor.unsupported("ADMIN OPTION").with_hint("Only superusers grant roles."),
        _ => cursor.unexpected(),
    }
}

/// Parses a list of privileges and the keyword ON.
fn privileges(cursor: &mut Cursor<'_>) -> Result<Vec<PrivilegeName>> {
    let names = cursor.list(privilege)?;
    if cursor.is_token(&Token::LParen) {
        return Err(cursor
            .unsupported("a privilege on columns")
            .with_hint("Create a view with these columns, and grant the privilege on the view."));
    }
    cursor.expect("ON").map(|()| names)
}

fn privilege(cursor: &mut Cursor<'_>) -> Result<PrivilegeName> {
    if cursor.eat_all(&["ALL", "PRIVILEGES"]) || cursor.eat("ALL") {
        return Ok(PrivilegeName::All);
    }
    let aliases = [
        (Privileges::SELECT, "READ"),
        (Privileges::SELECT, "SUBSCRIBE"),
        (Privileges::TEMPORARY, "TEMP"),
        (Privileges::MANAGE, "ALTER"),
    ];
    let single =
        Privileges::ALL.iter().chain(aliases).map(|(privilege, word)| (PrivilegeName::Single(privilege), word));
    let mut names = single.chain([(PrivilegeName::Write, "WRITE"), (PrivilegeName::Execute, "EXECUTE")]);
    names.find(|(_, word)| cursor.eat(word)).map(|(name, _)| name).ok_or_else(|| cursor.unexpected())
}

fn targets(cursor: &mut Cursor<'_>) -> Result<Vec<GrantTarget>> {
    if cursor.eat("ALL") {
        let class = object_class(cursor)?;
        cursor.expect("IN")?;
        cursor.expect("SCHEMA")?;
        return cursor.list(|cursor| Ok(GrantTarget::AllInSchema(class, cursor.identifier()?)));
    }
    // A table may be named like a kind of object.
    let has_kind = cursor.is_name(1) && !["TO", "FROM", "WITH"].iter().any(|word| cursor.is(1, word));
    let kind = match cursor.word_ahead().filter(|_| has_kind).as_deref() {
        None => return cursor.list(table_or_wildcard),
        Some("DATABASE") => None,
        Some("TABLE" | "STABLE" | "TOPIC") => Some(ObjectKind::Table),
        Some("SEQUENCE") => Some(ObjectKind::Sequence),
        Some("SCHEMA") => Some(ObjectKind::Schema),
        Some(word) if word == "PARAMETER" || super::UNSUPPORTED_OBJECTS.contains(&word) => {
            return Err(cursor.unsupported(&format!("a privilege ON {word}")));
        }
        Some(_) => return Err(cursor.unexpected_at(1)),
    };
    cursor.skip();
    cursor.list(|cursor| match kind {
        Some(kind) => Ok(GrantTarget::Object(kind, object_name(cursor, kind)?)),
        None => cursor.identifier().map(GrantTarget::Database),
    })
}

fn table_or_wildcard(cursor: &mut Cursor<'_>) -> Result<GrantTarget> {
    if cursor.peek(1).token != Token::Period || cursor.peek(2).token != Token::Mul {
        return Ok(GrantTarget::Object(ObjectKind::Table, cursor.table()?));
    }
    let target = if cursor.eat_token(&Token::Mul) {
        GrantTarget::Everything
    } else {
        GrantTarget::Contents(cursor.identifier()?)
    };
    cursor.skip();
    cursor.skip();
    Ok(target)
}

fn object_class(cursor: &mut Cursor<'_>) -> Result<ObjectClass> {
    match cursor.eat_any(&["TABLES", "SEQUENCES", "FUNCTIONS", "PROCEDURES", "ROUTINES"]) {
        Some("TABLES") => Ok(ObjectClass::Tables),
        Some("SEQUENCES") => Ok(ObjectClass::Sequences),
        Some(_) => Ok(ObjectClass::Functions),
        None if cursor.is_any(&["TYPES", "SCHEMAS"]) => Err(cursor.unsupported("a privilege on all types or schemas")),
        None => Err(cursor.unexpected()),
    }
}

/// Parses the rest of a statement from its keyword TO or FROM.
fn grantees(cursor: &mut Cursor<'_>, grants: bool) -> Result<Vec<RoleName>> {
    cursor.expect(if grants { "TO" } else { "FROM" })?;
    let names = cursor.list(|cursor| {
        cursor.eat("GROUP");
        role_name(cursor)
    })?;
    if grants && cursor.eat("WITH") {
        return Err(unsupported_option(cursor));
    }
    // The grantor is not recorded, and no grant depends on another.
    if cursor.eat_all(&["GRANTED", "BY"]) {
        role_name(cursor)?;
    }
    if !grants {
        cursor.eat_any(&["CASCADE", "RESTRICT"]);
    }
    Ok(names)
}
