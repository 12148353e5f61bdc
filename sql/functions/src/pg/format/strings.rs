//! `format(template, …)`, whose specifiers are `%[position$][-][width]type`.

use model::quote::quote_literal;
use model::{Result, error, fail};

use crate::pg::scalar::Cell;
use sql_context::catalogs::names::quote_ident;

/// Implements SQL's `format(template, …)`: replaces `%s`, `%I` and `%L` with `values`, which are strings or NULL.
/// Excessive widths such as `%999999999s` are rejected beforehand by [`crate::size_limit`].
pub(super) fn format(template: &str, values: &[Cell]) -> Result<String> {
    let mut formatter = Formatter { rest: template, values, position: 0, out: String::new() };
    while let Some((plain, rest)) = formatter.rest.split_once('%') {
        formatter.out.push_str(plain);
        formatter.rest = rest;
        if formatter.take('%') {
            formatter.out.push('%');
        } else {
            formatter.apply_specifier()?;
        }
    }
    Ok(formatter.out + formatter.rest)
}

/// The state of expanding one `format` template.
struct Formatter<'a> {
    rest: &'a str,
    values: &'a [Cell],
    /// The number of the argument in `values` that was used last, counted from 1. A specifier without `n$` uses the
    /// next argument.
    position: usize,
    out: String,
}

impl<'a> Formatter<'a> {
    fn take(&mut self, c: char) -> bool {
        self.rest.strip_prefix(c).map(|rest| self.rest = rest).is_some()
    }

    fn take_number(&mut self) -> Result<Option<i32>> {
        let (digits, rest) = self.rest.split_at(self.rest.bytes().take_while(u8::is_ascii_digit).count());
        self.rest = rest;
        let number = (!digits.is_empty()).then(|| digits.parse());
        number.transpose().map_err(|_| error!(NumericValueOutOfRange, "number is out of range"))
    }

    /// Consumes the `n$` of a specifier such as `%2$s` and returns the argument number `n`. Returns `None` if the
    /// specifier has none.
    fn take_position(&mut self) -> Result<Option<usize>> {
        let start = self.rest;
        match (self.take_number()?, self.take('$')) {
            (Some(0), true) => {
                fail!(InvalidParameterValue, "format specifies argument 0, but arguments are numbered from 1")
            }
            (Some(position), true) => Ok(Some(position as usize)),
            _ => {
                self.rest = start;
                Ok(None)
            }
        }
    }

    fn next_value(&mut self, position: Option<usize>) -> Result<Option<&'a str>> {
        self.position = position.unwrap_or(self.position + 1);
        match self.values.get(self.position - 1) {
            Some(Cell::Text(text)) => Ok(Some(text)),
            Some(_) => Ok(None),
            None => fail!(InvalidParameterValue, "too few arguments for format()"),
        }
    }

    /// Consumes an optional field width: `n`, `*` or `*n$`.
    fn take_width(&mut self) -> Result<i32> {
        if !self.take('*') {
            return Ok(self.take_number()?.unwrap_or(0));
        }
        let position = self.take_position()?;
        let width = self.next_value(position)?.unwrap_or("0");
        width
            .trim()
            .parse()
            .map_err(|_| error!(InvalidTextRepresentation, "invalid input syntax for type integer: \"{width}\""))
    }

    fn apply_specifier(&mut self) -> Result<()> {
        let position = self.take_position()?;
        let align_left = self.rest.starts_with('-');
        self.rest = self.rest.trim_start_matches('-');
        let width = self.take_width()?;
        let text = match self.rest.chars().next() {
            Some('s') => self.next_value(position)?.unwrap_or_default().to_owned(),
            Some('L') => self.next_value(position)?.map_or_else(|| "NULL".to_owned(), quote_literal),
            Some('I') => match self.next_value(position)? {
                Some(name) => quote_ident(name),
                None => fail!(NullValueNotAllowed, "null values cannot be formatted as an SQL identifier"),
            },
            Some(other) => fail!(InvalidParameterValue, "unrecognized format() type specifier \"{other}\""),
            None => fail!(InvalidParameterValue, "unterminated format() type specifier"),
        };
        self.rest = &self.rest[1..];
        let padding = " ".repeat((width.unsigned_abs() as usize).saturating_sub(text.chars().count()));
        self.out.extend(if align_left || width < 0 { [text, padding] } else { [padding, text] });
        Ok(())
    }
}
