//! Parses column definitions: the type names of TDengine and PostgreSQL, and the modifiers that may follow them.

use model::schema::{Column, Compression};
use model::{ColumnId, DataType, Result, error};
use sqlparser::tokenizer::Token;

use super::constraint;
use crate::parser::cursor::Cursor;
use crate::statement::{Constraint, ConstraintKind};

/// The maximum length of a string column in bytes: the maximum row length minus the row header.
const STRING_BYTES_MAX: u32 = 65_517;

/// The maximum length of an NCHAR column in characters, at four bytes each.
const NCHAR_CHARACTERS_MAX: u32 = 16_379;

/// A parsed column definition, with its constraints and whether it was declared SERIAL.
pub(super) struct ColumnDefinition {
    pub(super) column: Column,
    pub(super) constraints: Vec<Constraint>,
    pub(super) serial: bool,
}

/// Parses a column type. Returns the type, and whether it was declared as SERIAL.
pub(super) fn data_type(cursor: &mut Cursor<'_>) -> Result<(DataType, bool)> {
    let position = cursor.position();
    let Some(name) = cursor.word_ahead() else {
        return quoted_type(cursor);
    };
    cursor.skip();
    let mut serial = false;
    let data_type = match name.as_str() {
        "TIMESTAMP" => timestamp(cursor)?,
        "TIMESTAMPTZ" => {
            length(cursor)?;
            DataType::Timestamp
        }
        "BOOL" | "BOOLEAN" => DataType::Bool,
        "TINYINT" => unsigned(cursor, DataType::TinyInt, DataType::UTinyInt),
        "SMALLINT" => unsigned(cursor, DataType::SmallInt, DataType::USmallInt),
        "INT" | "INTEGER" => unsigned(cursor, DataType::Int, DataType::UInt),
        "BIGINT" => unsigned(cursor, DataType::BigInt, DataType::UBigInt),
        "INT2" => DataType::SmallInt,
        "INT4" => DataType::Int,
        "INT8" => DataType::BigInt,
        "SMALLSERIAL" | "SERIAL2" | "SERIAL" | "SERIAL4" | "BIGSERIAL" | "SERIAL8" => {
            serial = true;
            match name.as_str() {
                "SMALLSERIAL" | "SERIAL2" => DataType::SmallInt,
                "SERIAL" | "SERIAL4" => DataType::Int,
                _ => DataType::BigInt,
            }
        }
        "FLOAT" | "REAL" | "FLOAT4" => {
            // FLOAT(n) follows PostgreSQL, where up to 24 bits means 4 bytes. FLOAT alone has 4 bytes, as in TDengine.
            if length(cursor)?.is_some_and(|bits| bits > 24) { DataType::Double } else { DataType::Float }
        }
        "DOUBLE" => {
            cursor.eat("PRECISION");
            DataType::Double
        }
        "FLOAT8" => DataType::Double,
        "VARCHAR" | "BINARY" | "CHAR" | "CHARACTER" | "BPCHAR" | "NVARCHAR" | "NCHAR" | "NATIONAL" | "VARBINARY"
        | "GEOMETRY" => string(cursor, &name, position)?,
        "TEXT" | "NAME" => DataType::Text,
        "BYTEA" => DataType::Varbinary(STRING_BYTES_MAX),
        "JSON" => DataType::Json,
        "JSONB" => DataType::Jsonb,
        "DECIMAL" | "NUMERIC" | "DEC" => decimal(cursor, position)?,
        "DATE" => DataType::Date,
        "TIME" | "TIMETZ" | "INTERVAL" | "UUID" | "MONEY" | "INET" | "CIDR" | "XML" | "BIT" | "BLOB" | "POINT"
        | "OID" | "TSVECTOR" | "HSTORE" => {
            return Err(error!(FeatureNotSupported, "type {} is not supported", name.to_lowercase()).at(position));
        }
        _ => {
            let name = name.to_lowercase();
            return Err(error!(UndefinedObject, "type \"{name}\" does not exist").at(position));
        }
    };
    if cursor.is_token(&Token::LBracket) || cursor.is(0, "ARRAY") {
        return Err(cursor.unsupported("an array type for a column"));
    }
    Ok((data_type, serial))
}

fn quoted_type(cursor: &mut Cursor<'_>) -> Result<(DataType, bool)> {
    let position = cursor.position();
    let name = cursor.identifier()?;
    Err(error!(UndefinedObject, "type \"{name}\" does not exist").at(position))
}

fn unsigned(cursor: &mut Cursor<'_>, signed: DataType, unsigned: DataType) -> DataType {
    if cursor.eat("UNSIGNED") {
        return unsigned;
    }
    cursor.eat("SIGNED");
    signed
}

fn timestamp(cursor: &mut Cursor<'_>) -> Result<DataType> {
    length(cursor)?;
    if !cursor.eat_all(&["WITH", "TIME", "ZONE"]) {
        cursor.eat_all(&["WITHOUT", "TIME", "ZONE"]);
    }
    Ok(DataType::Timestamp)
}

/// Parses an optional length in parentheses.
fn length(cursor: &mut Cursor<'_>) -> Result<Option<i64>> {
    if !cursor.eat_token(&Token::LParen) {
        return Ok(None);
    }
    let length = cursor.integer()?;
    cursor.expect_token(&Token::RParen)?;
    Ok(Some(length))
}

fn string(cursor: &mut Cursor<'_>, name: &str, position: u32) -> Result<DataType> {
    if name == "NATIONAL" && !cursor.eat("CHARACTER") {
        cursor.expect("CHAR")?;
    }
    let varying = cursor.eat("VARYING");
    let length = length(cursor)?;
    let bytes = matches!(name, "VARBINARY" | "GEOMETRY");
    let characters = matches!(name, "NCHAR" | "NVARCHAR" | "NATIONAL");
    let max = if characters { NCHAR_CHARACTERS_MAX } else { STRING_BYTES_MAX };
    let length = match length {
        Some(n) => match u32::try_from(n) {
            Ok(n) if (1..=max).contains(&n) => n,
            _ => {
                let name = name.to_lowercase();
                return Err(error!(InvalidParameterValue, "length for type {name} is out of range")
                    .with_hint(format!(
                        "the length of {name} must be between 1 and {max}; in plain tables, use TEXT for strings \
                         of unlimited length"
                    ))
                    .at(position));
            }
        },
        None if matches!(name, "CHAR" | "CHARACTER" | "NCHAR" | "NATIONAL") && !varying => 1,
        None if bytes => max,
        None => return Ok(DataType::Text),
    };
    Ok(match name {
        "VARBINARY" => DataType::Varbinary(length),
        "GEOMETRY" => DataType::Geometry(length),
        _ if characters => DataType::NChar(length),
        "CHAR" | "CHARACTER" | "BPCHAR" if !varying => DataType::Char(length),
        _ => DataType::Varchar(length),
    })
}

fn decimal(cursor: &mut Cursor<'_>, position: u32) -> Result<DataType> {
    if !cursor.is_token(&Token::LParen) {
        return Ok(DataType::NUMERIC);
    }
    let numbers = cursor.parenthesized(Cursor::integer)?;
    let (digits, scale) = match numbers.as_slice() {
        [digits] => (*digits, 0),
        [digits, scale] => (*digits, *scale),
        _ => return Err(error!(InvalidParameterValue, "invalid NUMERIC type modifier").at(position)),
    };
    if !(1..=38).contains(&digits) || !(0..=digits).contains(&scale) {
        return Err(error!(InvalidParameterValue, "NUMERIC({digits},{scale}) is out of range")
            .with_hint("the precision must be between 1 and 38, and the scale between 0 and the precision")
            .at(position));
    }
    Ok(DataType::Decimal(digits as u8, scale as i8))
}

/// Parses a column definition: `name type [modifiers]`.
pub(super) fn column_definition(cursor: &mut Cursor<'_>, table: &str) -> Result<ColumnDefinition> {
    let name = cursor.identifier()?;
    let (data_type, serial) = data_type(cursor)?;
    let mut definition =
        ColumnDefinition { column: Column::new(ColumnId(0), name, data_type), constraints: Vec::new(), serial };
    while modifier(cursor, &mut definition)? {}
    if definition.serial {
        let column = &mut definition.column;
        column.nullable = false;
        column.default = Some(format!("nextval('{table}_{}_seq'::regclass)", column.name));
    }
    Ok(definition)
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
        "GENERATED" if cursor.peek(3).token == Token::LParen && cursor.eat_all(&["GENERATED", "ALWAYS", "AS"]) => {
            definition.constraints.push(constraint::generated(cursor, &column.name)?);
        }
        "COLLATE" => {
            cursor.skip();
            cursor.table()?;
        }
        "COMMENT" => {
            cursor.skip();
            column.comment = Some(cursor.string()?);
        }
        "ENCODE" | "COMPRESS" | "LEVEL" => {
            let position = compression(cursor, &word, &mut column.compression)?;
            column.compression.check(&column.name, column.data_type).map_err(|error| error.at(position))?;
        }
        "GENERATED" => {
            cursor.skip();
            if !cursor.eat("ALWAYS") {
                cursor.expect("BY")?;
                cursor.expect("DEFAULT")?;
            }
            if !cursor.eat_all(&["AS", "IDENTITY"]) {
                return Err(cursor.unexpected());
            }
            definition.serial = true;
        }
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
    let value = cursor.string()?.to_ascii_lowercase();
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
    let start = cursor.position();
    let mut depth = 0_usize;
    let mut first = true;
    while !cursor.at_end() {
        match &cursor.peek(0).token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket if depth > 0 => depth -= 1,
            Token::RParen => break,
            Token::Comma if depth == 0 => break,
            _ if depth == 0 && !first && cursor.is_any(MODIFIERS) => break,
            _ => {}
        }
        first = false;
        cursor.skip();
    }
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
