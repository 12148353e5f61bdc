//! Parses the names of column types. A name that both TDengine and PostgreSQL have gets PostgreSQL's meaning here. The
//! session replaces it with its [`DataType::fallback_type`] where TDengine's meaning applies.

use model::types::{ElementType, IntervalFields};
use model::{DataType, Result, error};
use sqlparser::tokenizer::Token;

use crate::parser::cursor::Cursor;
use crate::pgtype::PgType;

/// The maximum length of an NCHAR column in characters, at four bytes each.
const NCHAR_CHARACTERS_MAX: u32 = 16_379;
/// The maximum length of PostgreSQL's `varchar`. That of a time series is checked when the column is created.
const VARCHAR_CHARACTERS_MAX: u32 = 10 << 20;

/// Parses a column type. Returns the type, and whether it was declared as SERIAL.
pub(super) fn data_type(cursor: &mut Cursor<'_>) -> Result<(DataType, bool)> {
    let position = cursor.position();
    let (scalar, serial) = scalar_type(cursor)?;
    if !cursor.eat("ARRAY") && !cursor.is_token(&Token::LBracket) {
        return Ok((scalar, serial));
    }
    // As in PostgreSQL, a declared size is not enforced.
    if cursor.eat_token(&Token::LBracket) && !cursor.eat_token(&Token::RBracket) {
        cursor.integer()?;
        cursor.expect_token(&Token::RBracket)?;
    }
    if cursor.is_token(&Token::LBracket) {
        return Err(cursor.unsupported("a multidimensional array column"));
    }
    match ElementType::new(scalar) {
        Some(element) if !serial => Ok((DataType::Array(element), false)),
        _ => {
            let name = if serial { "SERIAL" } else { scalar.name() };
            Err(error!(FeatureNotSupported, "an array of {name} is not supported").at(position))
        }
    }
}

fn scalar_type(cursor: &mut Cursor<'_>) -> Result<(DataType, bool)> {
    let position = cursor.position();
    let name = type_name(cursor)?;

    let mut is_serial = false;
    let data_type = match name.as_str() {
        "TIMESTAMP" | "TIME" => match (name.as_str(), fractional_digits(cursor)?, has_time_zone(cursor)) {
            ("TIME", _, true) => return Err(error!(FeatureNotSupported, "type timetz is not supported").at(position)),
            ("TIME", digits, false) => DataType::Time(digits),
            (_, digits, true) => DataType::TimestampTz(digits),
            (_, digits, false) => DataType::LocalTimestamp(digits),
        },
        "TIMESTAMPTZ" => DataType::TimestampTz(fractional_digits(cursor)?),
        "INTERVAL" => interval(cursor)?,
        "UUID" => DataType::Uuid,
        "INET" => DataType::Inet,
        "BOOL" | "BOOLEAN" => DataType::Bool,
        "TINYINT" => unsigned(cursor, DataType::TinyInt, DataType::UTinyInt),
        "SMALLINT" => unsigned(cursor, DataType::SmallInt, DataType::USmallInt),
        "INT" | "INTEGER" => unsigned(cursor, DataType::Int, DataType::UInt),
        "BIGINT" => unsigned(cursor, DataType::BigInt, DataType::UBigInt),
        "INT2" => DataType::SmallInt,
        "INT4" => DataType::Int,
        "INT8" => DataType::BigInt,
        "SMALLSERIAL" | "SERIAL2" | "SERIAL" | "SERIAL4" | "BIGSERIAL" | "SERIAL8" => {
            is_serial = true;
            match name.as_str() {
                "SMALLSERIAL" | "SERIAL2" => DataType::SmallInt,
                "SERIAL" | "SERIAL4" => DataType::Int,
                _ => DataType::BigInt,
            }
        }
        // The length is a precision in bits, of which a 4-byte float has 24.
        "FLOAT" | "REAL" | "FLOAT4" => match length(cursor)? {
            None if name == "FLOAT" => DataType::UnsizedFloat,
            Some(25..) => DataType::Double,
            _ => DataType::Float,
        },
        "DOUBLE" => {
            cursor.eat("PRECISION");
            DataType::Double
        }
        "FLOAT8" => DataType::Double,
        "VARCHAR" | "BINARY" | "CHAR" | "CHARACTER" | "BPCHAR" | "NVARCHAR" | "NCHAR" | "NATIONAL" | "VARBINARY"
        | "GEOMETRY" => string(cursor, &name, position)?,
        "TEXT" | "NAME" => DataType::Text,
        "BYTEA" => DataType::BYTEA,
        "JSON" => DataType::Json,
        "JSONB" => DataType::Jsonb,
        "DECIMAL" | "NUMERIC" | "DEC" => decimal(cursor, position)?,
        "DATE" => DataType::Date,
        "TIMETZ" | "MONEY" | "CIDR" | "XML" | "BIT" | "BLOB" | "POINT" | "OID" | "TSVECTOR" | "HSTORE"
        | "TSTZRANGE" | "TSRANGE" | "DATERANGE" => {
            return Err(error!(FeatureNotSupported, "type {} is not supported", name.to_lowercase()).at(position));
        }
        _ => {
            let name = name.to_lowercase();
            return Err(error!(UndefinedObject, "type \"{name}\" does not exist").at(position));
        }
    };

    Ok((data_type, is_serial))
}

/// Parses the first word of a type and returns it in upper case. Dumps may quote it, or qualify it with `pg_catalog`.
fn type_name(cursor: &mut Cursor<'_>) -> Result<String> {
    if cursor.is(0, "PG_CATALOG") && cursor.peek(1).token == Token::Period {
        cursor.skip();
        cursor.skip();
    }
    if let Some(word) = cursor.word_ahead() {
        cursor.skip();
        return Ok(word);
    }
    let position = cursor.position();
    let name = cursor.identifier()?;
    if !PgType::SCALARS.iter().any(|known| known.name == name && *known != PgType::CHAR) {
        return Err(error!(UndefinedObject, "type \"{name}\" does not exist").at(position));
    }
    Ok(name.to_ascii_uppercase())
}

fn unsigned(cursor: &mut Cursor<'_>, signed: DataType, unsigned: DataType) -> DataType {
    if cursor.eat("UNSIGNED") {
        return unsigned;
    }
    cursor.eat("SIGNED");
    signed
}

/// Parses the optional precision of a time type. More digits than PostgreSQL's six mean that nothing is rounded.
fn fractional_digits(cursor: &mut Cursor<'_>) -> Result<Option<u8>> {
    Ok(length(cursor)?.and_then(|digits| u8::try_from(digits).ok()).filter(|digits| *digits <= 6))
}

/// Parses an optional `WITH TIME ZONE` or `WITHOUT TIME ZONE`.
fn has_time_zone(cursor: &mut Cursor<'_>) -> bool {
    !cursor.eat_all(&["WITHOUT", "TIME", "ZONE"]) && cursor.eat_all(&["WITH", "TIME", "ZONE"])
}

/// Parses the fields and the precision after INTERVAL.
fn interval(cursor: &mut Cursor<'_>) -> Result<DataType> {
    let named =
        IntervalFields::NAMED.into_iter().find(|(name, _)| cursor.eat_all(&name.split(' ').collect::<Vec<_>>()));
    let (name, fields) = named.unwrap_or(("SECOND", IntervalFields::ALL));
    Ok(DataType::Interval(fields, if name.ends_with("SECOND") { fractional_digits(cursor)? } else { None }))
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
    let is_varying = cursor.eat("VARYING");
    let length = length(cursor)?;

    let is_binary = matches!(name, "VARBINARY" | "GEOMETRY");
    let is_national = matches!(name, "NCHAR" | "NVARCHAR" | "NATIONAL");
    let max = match (name, is_varying) {
        _ if is_national => NCHAR_CHARACTERS_MAX,
        ("VARCHAR", _) | ("CHAR" | "CHARACTER", true) => VARCHAR_CHARACTERS_MAX,
        _ => DataType::STRING_LENGTH_MAX,
    };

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
        // Without a length, a fixed-length type holds one character, as in standard SQL.
        None if matches!(name, "CHAR" | "CHARACTER" | "NCHAR" | "NATIONAL") && !is_varying => 1,
        None if is_binary => max,
        None if !is_national && (is_varying || name == "VARCHAR") => DataType::UNLIMITED,
        None => return Ok(DataType::Text),
    };

    Ok(match name {
        "VARBINARY" => DataType::Varbinary(length),
        "GEOMETRY" => DataType::Geometry(length),
        _ if is_national => DataType::NChar(length),
        "CHAR" | "CHARACTER" | "BPCHAR" if !is_varying => DataType::Char(length),
        "BINARY" => DataType::Varchar(length),
        _ => DataType::CharacterVarying(length),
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
    // Prisma declares numeric(65,30). A bare numeric rounds none of its values, and refuses those that it cannot hold.
    if (39..=1000).contains(&digits) && (28..=digits).contains(&scale) && digits - scale <= 48 {
        return Ok(DataType::WideNumeric);
    }
    if (39..=1000).contains(&digits) {
        let error = error!(FeatureNotSupported, "a NUMERIC precision above 38 is not supported");
        return Err(error.with_hint("A NUMERIC without a precision has up to 76 digits.").at(position));
    }
    if !(1..=38).contains(&digits) || !(0..=digits).contains(&scale) {
        return Err(error!(InvalidParameterValue, "NUMERIC({digits},{scale}) is out of range")
            .with_hint("the precision must be between 1 and 38, and the scale between 0 and the precision")
            .at(position));
    }
    Ok(DataType::Decimal(digits as u8, scale as i8))
}

/// Like [`data_type`], but takes an unknown name for that of an enum, whose labels are stored as text.
pub(super) fn column_type(cursor: &mut Cursor<'_>) -> Result<(DataType, bool, Option<crate::statement::TableName>)> {
    let position = cursor.position();
    let first = cursor.peek(0).token.clone();
    let name = match (data_type(cursor), first) {
        (Err(error), Token::Word(word)) if error.state() == model::SqlState::UndefinedObject => {
            if cursor.is_token(&Token::LParen) || word.value.eq_ignore_ascii_case("pg_catalog") {
                return Err(error);
            }
            if word.quote_style.is_some() { word.value } else { crate::parser::cursor::fold_case(&word.value) }
        }
        (parsed, _) => return parsed.map(|(data_type, serial)| (data_type, serial, None)),
    };
    let (qualifier, name) =
        if cursor.eat_token(&Token::Period) { (vec![name], cursor.identifier()?) } else { (Vec::new(), name) };
    if cursor.is_token(&Token::LBracket) || cursor.is(0, "ARRAY") {
        return Err(cursor.unsupported("an array of an enum").with_hint("Use text[]."));
    }
    Ok((DataType::Text, false, Some(crate::statement::TableName { qualifier, name, position })))
}
