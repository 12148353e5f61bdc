//! Parses the statements about functions, enums and extensions.

use model::schema::definition::{FunctionParameter, SqlFunction};
use model::{Result, error};
use sqlparser::tokenizer::Token;

use super::{alter, grant, skip_rest, type_names};
use crate::parser::cursor::Cursor;
use crate::parser::{mentions, parse_expression};
use crate::statement::Statement;
use crate::statement::definitions::{
    DefinitionAction as Action, DefinitionKind as Kind, DefinitionName, DefinitionStatement,
};

/// Parses a statement that starts with `verb`. Returns `None`, and consumes nothing, if it is about another kind of
/// object.
pub(super) fn statement(cursor: &mut Cursor<'_>, verb: &str) -> Result<Option<Statement>> {
    // The kind of object follows the verb, or `CREATE OR REPLACE`, or `COMMENT ON`.
    let or_replace = verb == "CREATE" && cursor.is(1, "OR") && cursor.is(2, "REPLACE") && cursor.is(3, "FUNCTION");
    let kind_offset = if or_replace { 3 } else { 1 + usize::from(verb == "COMMENT") };
    let kinds = [("FUNCTION", Kind::Function), ("TYPE", Kind::Type), ("EXTENSION", Kind::Extension)];
    let Some((_, kind)) = kinds.into_iter().find(|(word, _)| cursor.is(kind_offset, word)) else { return Ok(None) };
    (0..=kind_offset).for_each(|_| cursor.skip());

    let mut is_tolerant =
        or_replace || verb == "DROP" && cursor.if_exists() || kind == Kind::Extension && cursor.if_not_exists();
    let names = match verb {
        "CREATE" => vec![(cursor.table()?, None)],
        "DROP" => cursor.list(name)?,
        _ => vec![name(cursor)?],
    };

    let action = match (verb, kind) {
        ("CREATE", Kind::Function) => Action::CreateFunction(function(cursor)?),
        ("CREATE", Kind::Type) if cursor.eat_all(&["AS", "ENUM"]) => {
            Action::CreateEnum(optional_list(cursor, Cursor::string)?)
        }
        ("CREATE", Kind::Type) => return Err(cursor.unsupported("a type other than an enum")),
        ("CREATE", Kind::Extension) => {
            // The functions are built in, so the schema and the version make no difference.
            skip_rest(cursor);
            Action::CreateExtension
        }
        ("DROP", _) => Action::Drop(alter::drop_behavior(cursor)),
        ("COMMENT", _) => {
            cursor.expect("IS")?;
            Action::Comment((!cursor.eat("NULL")).then(|| cursor.string()).transpose()?)
        }
        // Only ALTER remains.
        _ if cursor.eat_all(&["OWNER", "TO"]) => Action::SetOwner(grant::role_name(cursor)?),
        (_, Kind::Function | Kind::Type) if cursor.eat_all(&["RENAME", "TO"]) => Action::Rename(cursor.identifier()?),
        (_, Kind::Type) if cursor.eat_all(&["RENAME", "VALUE"]) => {
            Action::RenameLabel(cursor.string()?, cursor.expect("TO").and_then(|()| cursor.string())?)
        }
        (_, Kind::Type) if cursor.eat_all(&["ADD", "VALUE"]) => {
            is_tolerant = cursor.if_not_exists();
            let label = cursor.string()?;
            let neighbor =
                cursor.eat_any(&["BEFORE", "AFTER"]).map(|side| cursor.string().map(|label| (label, side == "AFTER")));
            Action::AddLabel(label, neighbor.transpose()?)
        }
        _ => return Err(cursor.unsupported(&format!("this form of ALTER {}", kind.noun().to_uppercase()))),
    };
    Ok(Some(Statement::Definition(Box::new(DefinitionStatement { kind, names, is_tolerant, action }))))
}

fn name(cursor: &mut Cursor<'_>) -> Result<DefinitionName> {
    let name = cursor.table()?;
    let types =
        cursor.is_token(&Token::LParen).then(|| optional_list(cursor, |cursor| Ok(parameter(cursor)?.data_type)));
    Ok((name, types.transpose()?))
}

/// Parses a list in parentheses that may be empty.
fn optional_list<'a, T>(cursor: &mut Cursor<'a>, item: impl FnMut(&mut Cursor<'a>) -> Result<T>) -> Result<Vec<T>> {
    if cursor.peek(1).token == Token::RParen && cursor.eat_token(&Token::LParen) {
        cursor.skip();
        return Ok(Vec::new());
    }
    cursor.parenthesized(item)
}

fn parameter(cursor: &mut Cursor<'_>) -> Result<FunctionParameter> {
    if cursor.is_any(&["OUT", "INOUT", "VARIADIC"]) {
        return Err(cursor.unsupported("an OUT, INOUT or VARIADIC parameter"));
    }
    cursor.eat("IN");
    let continues_type = ["PRECISION", "VARYING", "WITH", "WITHOUT", "DEFAULT"].iter().any(|word| cursor.is(1, word));
    let has_name = matches!(cursor.peek(1).token, Token::Word(_)) && !continues_type;
    let name = if has_name { cursor.identifier()? } else { String::new() };
    let data_type = type_text(cursor)?;
    let default =
        (cursor.eat("DEFAULT") || cursor.eat_token(&Token::Eq)).then(|| expression_text(cursor)).transpose()?;
    Ok(FunctionParameter { name, data_type, default })
}

fn type_text(cursor: &mut Cursor<'_>) -> Result<String> {
    if cursor.is_any(&["SETOF", "TABLE", "TRIGGER", "VOID", "RECORD", "ANYELEMENT", "ANYARRAY"]) {
        return Err(refuse(&format!("a function with {}", cursor.word_ahead().unwrap_or_default())));
    }
    let start = cursor.position();
    type_names::column_type(cursor).and_then(|_| cursor.stored_text(start))
}

fn expression_text(cursor: &mut Cursor<'_>) -> Result<String> {
    let start = cursor.position();
    cursor.expr().and_then(|_| cursor.stored_text(start))
}

fn refuse(what: &str) -> model::Error {
    error!(FeatureNotSupported, "{what} is not supported").with_hint(
        "A function can be one expression in LANGUAGE SQL, without FROM or subqueries. Use a view, or the client.",
    )
}

/// Parses CREATE FUNCTION after the name.
fn function(cursor: &mut Cursor<'_>) -> Result<SqlFunction> {
    if !cursor.is_token(&Token::LParen) {
        return Err(refuse("a function from a library"));
    }

    let parameters = optional_list(cursor, parameter)?;
    let mut body = None;
    cursor.expect("RETURNS")?;
    let mut function = SqlFunction {
        parameters,
        returns: type_text(cursor)?,
        volatility: "VOLATILE".to_owned(),
        ..SqlFunction::default()
    };

    // The clauses may come in any order. Those that are not stored have no effect.
    while !cursor.at_end() {
        if let Some(word) = cursor.eat_any(&["IMMUTABLE", "STABLE", "VOLATILE"]) {
            word.clone_into(&mut function.volatility);
        } else if cursor.eat("STRICT") || cursor.eat_all(&["RETURNS", "NULL", "ON", "NULL", "INPUT"]) {
            function.is_strict = true;
        } else if cursor.eat("LANGUAGE") {
            let language = cursor.option_value()?.to_ascii_lowercase();
            if language != "sql" {
                return Err(refuse(&format!("LANGUAGE {language}")));
            }
        } else if cursor.eat("AS") {
            body = Some(cursor.string()?);
        } else if cursor.eat("RETURN") {
            body = Some(format!("SELECT {}", expression_text(cursor)?));
        } else if cursor.eat_any(&["PARALLEL", "COST"]).is_some() {
            cursor.skip();
        } else if !(cursor.eat_all(&["CALLED", "ON", "NULL", "INPUT"])
            || cursor.eat_all(&["SECURITY", "INVOKER"])
            || cursor.eat("LEAKPROOF"))
        {
            return Err(cursor
                .word_ahead()
                .map_or_else(|| cursor.unexpected(), |word| refuse(&format!("a function with {word}"))));
        }
    }

    // The body must consist of one expression.
    let body = mentions::extract_expression(&body.ok_or_else(|| cursor.unexpected())?).ok().flatten();
    function.body = body
        .filter(|text| parse_expression(&format!("({text})")).is_ok())
        .ok_or_else(|| refuse("this function body"))?;
    Ok(function)
}
