//! Parses column definitions: a name, a type and the modifiers that may follow them.

use model::schema::{Column, Compression};
use model::{ColumnId, Result, error};
use sqlparser::tokenizer::Token;

use super::constraint;
use super::type_names::data_type;
use crate::parser::cursor::Cursor;
use crate::statement::{ColumnSequence, Constraint, ConstraintKind};

/// A parsed column definition, with its constraints and its SERIAL type or identity clause.
pub(super) struct ColumnDefinition {
    pub(super) column: Column,
    pub(super) constraints: Vec<Constraint>,
    pub(super) sequence: Option<ColumnSequence>,
}

/// Parses a column definition: `name type [modifiers]`.
pub(super) fn column_definition(cursor: &mut Cursor<'_>, table: &str) -> Result<ColumnDefinition> {
    parse_column(cursor, table, false)
}

/// Like [`column_definition`], but the type can be an enum.
pub(super) fn table_column(cursor: &mut Cursor<'_>, table: &str) -> Result<ColumnDefinition> {
    parse_column(cursor, table, true)
}

fn parse_column(cursor: &mut Cursor<'_>, table: &str, allows_enum: bool) -> Result<ColumnDefinition> {
    let name = cursor.identifier()?;
    reject_unsized_char(cursor)?;
    let (data_type, serial, enum_name) = match allows_enum {
        true => super::type_names::column_type(cursor)?,
        false => data_type(cursor).map(|(data_type, serial)| (data_type, serial, None))?,
    };
    let constraints =
        Vec::from_iter(enum_name.map(|written| Constraint::new(ConstraintKind::EnumType(name.clone(), written))));
    let mut definition = ColumnDefinition {
        column: Column::new(ColumnId(0), name, data_type),
        constraints,
        sequence: serial.then_some(ColumnSequence::Serial),
    };
    while modifier(cursor, &mut definition)? {}
    if definition.sequence.is_some() {
        let column = &mut definition.column;
        column.nullable = false;
        column.default = Some(model::schema::sequence::serial_default(&format!("{table}_{}_seq", column.name)));
    }
    Ok(definition)
}

/// Refuses the type `bpchar` without a length, if it comes next. No column type compares as it does.
pub(super) fn reject_unsized_char(cursor: &Cursor<'_>) -> Result<()> {
    let at = if cursor.is(0, "PG_CATALOG") { 2 } else { 0 };
    if cursor.is(at, "BPCHAR") && cursor.peek(at + 1).token != Token::LParen {
        return Err(cursor.unsupported("a column of type bpchar without a length").with_hint("Use char(n) or text."));
    }
    Ok(())
}

/// Checks that a collation compares strings byte by byte, which is the only order that they have.
///
/// # Errors
///
/// 42704 for any other collation.
pub fn check_collation(name: &str) -> Result<()> {
    if matches!(name, "C" | "POSIX" | "ucs_basic" | "default") {
        return Ok(());
    }
    Err(error!(UndefinedObject, "collation \"{name}\" for encoding \"UTF8\" does not exist")
        .with_hint("Strings are compared byte by byte, as with COLLATE \"C\". To ignore case, compare lower(…)."))
}

fn modifier(cursor: &mut Cursor<'_>, definition: &mut ColumnDefinition) -> Result<bool> {
    let column = &mut definition.column;
    let Some(word) = cursor.word_ahead() else { return Ok(false) };
    match word.as_str() {
        "NOT" => {
            cursor.skip();
            cursor.expect("NULL")?;
            column.nullable = false;
        }
        "NULL" => cursor.skip(),
        "DEFAULT" => {
            cursor.skip();
            column.default = Some(default(cursor)?);
        }
        "CONSTRAINT" | "PRIMARY" | "COMPOSITE" | "UNIQUE" | "CHECK" | "REFERENCES" => {
            if let Some(constraint) = constraint::constraint(cursor, Some(&column.name))? {
                column.nullable &= !matches!(constraint.kind, ConstraintKind::Key { primary: true, .. });
                definition.constraints.push(constraint);
            }
        }
        // A parenthesis after `GENERATED ALWAYS AS` starts a generated column. Without it, this is an identity.
        "GENERATED" if cursor.peek(3).token == Token::LParen && cursor.eat_all(&["GENERATED", "ALWAYS", "AS"]) => {
            definition.constraints.push(constraint::generated(cursor, &column.name)?);
        }
        "COLLATE" => {
            cursor.skip();
            check_collation(&cursor.table()?.name)?;
        }
        "COMMENT" => {
            cursor.skip();
            column.comment = Some(cursor.string()?);
        }
        "ENCODE" | "COMPRESS" | "LEVEL" => {
            let position = compression(cursor, &word, &mut column.compression)?;
            column.compression.check(&column.name, column.data_type).map_err(|error| error.at(position))?;
        }
        "GENERATED" => definition.sequence = Some(super::objects::identity(cursor)?),
        _ => return Ok(false),
    }
    Ok(true)
}

/// Parses the column option ENCODE, COMPRESS or LEVEL into `compression`. Returns the character position of its value,
/// for error reports.
pub(super) fn compression(cursor: &mut Cursor<'_>, word: &str, compression: &mut Compression) -> Result<u32> {
    let (slot, values): (_, &[&str]) = match word {
        "ENCODE" => (&mut compression.encode, &["simple8b", "delta-i", "delta-d", "bit-packing", "disabled"]),
        "COMPRESS" => (&mut compression.compress, &["lz4", "zlib", "zstd", "xz", "tsz", "disabled"]),
        _ => (&mut compression.level, &["high", "medium", "low", "disabled"]),
    };
    cursor.skip();
    let position = cursor.position();
    let mut value = cursor.string()?.to_ascii_lowercase();
    if let Some(level) = values[..3].iter().find(|level| word == "LEVEL" && level[..1] == value) {
        value = (*level).to_owned();
    }
    if !values.contains(&value.as_str()) {
        return Err(error!(InvalidParameterValue, "invalid value for {word}: \"{value}\"")
            .with_hint(format!("valid values for {word} are {}", values.join(", ")))
            .at(position));
    }
    *slot = Some(value);
    Ok(position)
}

/// Parses a DEFAULT expression, which extends to the column's next modifier, and returns its text.
fn default(cursor: &mut Cursor<'_>) -> Result<String> {
    const MODIFIERS: &[&str] = &[
        "NOT",
        "NULL",
        "PRIMARY",
        "UNIQUE",
        "CHECK",
        "REFERENCES",
        "COMMENT",
        "ENCODE",
        "COMPRESS",
        "LEVEL",
        "CONSTRAINT",
        "COLLATE",
        "GENERATED",
        "COMPOSITE",
    ];

    // Find the end of the expression. Its first token is never a modifier, as in `DEFAULT NULL`.
    let start = cursor.position();
    let mut depth = 0_usize;
    let mut is_first = true;
    while !cursor.at_end() {
        match &cursor.peek(0).token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket if depth > 0 => depth -= 1,
            Token::RParen => break,
            Token::Comma if depth == 0 => break,
            _ if depth == 0 && !is_first && cursor.is_any(MODIFIERS) => break,
            _ => {}
        }
        is_first = false;
        cursor.skip();
    }

    // The text is parsed only to check it. An error's position must refer to the whole statement.
    let text = cursor.stored_text(start)?;
    if text.is_empty() {
        return Err(cursor.unexpected());
    }
    crate::parser::parse_expression(&text).map_err(|error| {
        let position = error.fields().position.unwrap_or(1);
        error.at(position + start - 1)
    })?;
    Ok(text)
}
