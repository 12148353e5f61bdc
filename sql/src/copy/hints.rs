//! Hints that give the likely cause when COPY rejects a line of text or CSV.

use std::collections::HashMap;

use model::{DataType, Error, Result, SqlState, error};

use super::CopyRows;
use sql_context::catalogs::names::quote_ident;
use syntax::insert::stage::Slot;

impl CopyRows {
    /// Refuses a header whose `fields` name the table's columns in another order. As in PostgreSQL, the header does not
    /// affect which column a value goes to. A single name may be in another place by chance.
    pub(super) fn check_header<'a>(&self, fields: impl Iterator<Item = &'a [u8]>) -> Result<()> {
        let relation = self.stage.relation(&self.target);
        let known = relation.columns.iter().chain(&relation.tags).map(|column| column.name.as_str()).chain(["tbname"]);
        let known: HashMap<String, &str> = known.map(|name| (name.to_lowercase(), name)).collect();
        let find =
            |field| known.get(&String::from_utf8_lossy(field).trim_matches(['\u{feff}', '"', ' ']).to_lowercase());
        let names: Vec<Option<&&str>> = fields.take(known.len()).map(find).collect();
        let places = names.iter().take(self.target.slots.len()).enumerate();
        if places
            .filter(|(at, name)| name.is_some_and(|name| !name.eq_ignore_ascii_case(&self.column_name(*at))))
            .count()
            < 2
        {
            return Ok(());
        }
        let list: Vec<_> =
            names.iter().map(|name| name.map_or_else(|| "…".to_owned(), |name| quote_ident(name))).collect();
        Err(error!(BadCopyFileFormat, "the header lists the columns in a different order").with_hint(format!(
            "HEADER only skips that line. List the columns explicitly: COPY {} ({}) FROM …",
            quote_ident(&self.name),
            list.join(", ")
        )))
    }

    /// Adds a hint if the line is empty.
    pub(super) fn add_line_hint(&self, error: Error, line: &[u8]) -> Error {
        if line.iter().all(|byte| *byte == self.delimiter || *byte == b' ') {
            return error.with_hint("The line is empty: remove it.");
        }
        error
    }

    /// Adds a hint if an integer is written with a decimal point or an exponent, as spreadsheets do.
    pub(super) fn add_value_hint(&self, error: Error, slot: Slot, value: &str) -> Error {
        if error.state() == SqlState::InvalidTextRepresentation
            && self.stage.data_type(&self.target, slot).is_some_and(DataType::is_integer)
            && value.trim().parse::<f64>().is_ok_and(f64::is_finite)
        {
            return error.with_hint(
                "COPY does not accept a decimal point or an exponent in an integer column. Save the column \
                     as whole numbers, or make it a DOUBLE.",
            );
        }
        error
    }

    /// Adds a hint that the DELIMITER option may be wrong, if the rejected `text` contains another common delimiter
    /// such as `;`. This applies only to a line's first field, that is, if the field index `at` is 0.
    pub(super) fn add_delimiter_hint(&self, error: Error, at: usize, text: &str) -> Error {
        let columns = self.target.slots.len();
        let other = [(';', "';'"), ('\t', "E'\\t'"), (',', "','"), ('|', "'|'")]
            .into_iter()
            .find(|(other, _)| *other as u32 != u32::from(self.delimiter) && text.contains(*other));
        match other {
            Some((_, quoted)) if at == 0 && columns > 1 => error.with_hint(format!(
                "The values seem to be separated by {quoted}: COPY … WITH (FORMAT csv, DELIMITER {quoted})."
            )),
            _ => error,
        }
    }
}
