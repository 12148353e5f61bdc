//! Functions that quote, escape and concatenate the text forms of values.

use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::quote::quote_literal;

use super::scalar::{Call, Cell, RowFunction, text};
use sql_context::catalogs::names;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

pub(super) fn functions() -> Vec<ScalarUDF> {
    let functions = [
        RowFunction::new("quote_ident", "t", PgType::TEXT, |_, args| Ok(names::quote_ident(text(&args[0])?).into())),
        RowFunction::new("quote_literal", "a", PgType::TEXT, |_, args| Ok(quote_literal(text(&args[0])?).into())),
        RowFunction::new("quote_nullable", "a", PgType::TEXT, |_, args| {
            Ok(if args[0] == Cell::Null { "NULL".to_owned() } else { quote_literal(text(&args[0])?) }.into())
        })
        .non_strict(),
        RowFunction::new("parse_ident", "t?b", PgType::TEXT.array_type().unwrap_or(PgType::TEXT), |_, args| {
            let given = text(&args[0])?;
            match names::parse_ident(given) {
                Some(parts) => Ok(Cell::Texts(parts)),
                None => Err(to_datafusion(model::error!(
                    InvalidParameterValue,
                    "string is not a valid identifier: \"{given}\""
                ))),
            }
        }),
        RowFunction::new("concat", "a*", PgType::TEXT, |_, args| Ok(join_arguments(args, "").into())).non_strict(),
        RowFunction::new("concat_ws", "ta*", PgType::TEXT, |_, args| match args {
            [Cell::Text(separator), rest @ ..] => Ok(join_arguments(rest, separator).into()),
            _ => Ok(Cell::Null),
        })
        .non_strict(),
        RowFunction::new("pg_like_escape", "tt", PgType::TEXT, like_escape).aliased_as(&["like_escape"]),
    ];
    functions.into_iter().map(RowFunction::udf).collect()
}

/// Joins the text forms of the non-NULL arguments with `separator`.
fn join_arguments(args: &[Cell], separator: &str) -> String {
    let texts = args.iter().filter_map(|arg| match arg {
        Cell::Text(text) => Some(text.as_str()),
        _ => None,
    });
    texts.collect::<Vec<_>>().join(separator)
}

/// Converts a LIKE pattern with a custom escape character to one that uses backslashes.
fn like_escape(_: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    let escape = text(&args[1])?;
    let mut letters = escape.chars();
    let (Some(escape), None) = (letters.next(), letters.next()) else {
        return match escape {
            "" => Ok(text(&args[0])?.replace('\\', "\\\\").into()),
            _ => Err(to_datafusion(model::error!(InvalidEscapeSequence, "invalid escape string"))),
        };
    };
    let mut out = String::new();
    let mut chars = text(&args[0])?.chars();
    while let Some(c) = chars.next() {
        if c == escape {
            out.push('\\');
            out.extend(chars.next());
        } else if c == '\\' {
            out.push_str("\\\\");
        } else {
            out.push(c);
        }
    }
    Ok(out.into())
}
