//! Hints that give the likely cause when COPY rejects a line of text or CSV.

use std::collections::HashMap;

use model::{DataType, Error, Result, SqlState};

use super::CopyRows;
use sql_context::catalogs::names::quote_ident;
use syntax::insert::stage::Slot;

impl CopyRows {
    /// Records whether the header line lists the table's columns in a different order. As in PostgreSQL, the header
    /// does not affect which column a value goes to.
    pub(super) fn read_header(&mut self, line: &[u8]) -> Result<()> {
        self.check_utf8(line)?;
        let relation = self.stage.relation(&self.target);
        let known = relation.columns.iter().chain(&relation.tags).map(|column| column.name.as_str()).chain(["tbname"]);
        let known: HashMap<String, &str> = known.map(|name| (name.to_lowercase(), name)).collect();
        let line = String::from_utf8_lossy(line);
        let fields = line.split(char::from(self.delimiter)).take(known.len());
        let names: Vec<Option<&str>> = fields
            .map(|field| known.get(&field.trim_matches(['\u{feff}', '"', ' ']).to_lowercase()).copied())
            .collect();
        let mut places = names.iter().take(self.target.slots.len()).enumerate();
        if places.any(|(at, name)| name.is_some_and(|name| !name.eq_ignore_ascii_case(&self.column_name(at)))) {
            let list: Vec<_> = names.iter().map(|name| name.map_or_else(|| "…".to_owned(), quote_ident)).collect();
            self.reordered_header = Some(list.join(", "));
        }
        Ok(())
    }

    /// Returns advice to list the columns explicitly, if the header has them in a different order.
    pub(super) fn header_hint(&self) -> Option<String> {
        let table = quote_ident(&self.name);
        let columns = self.reordered_header.as_ref()?;
        Some(format!(
            "The header lists the columns in a different order, and HEADER only skips that line. List them \
                 explicitly: COPY {table} ({columns}) FROM …"
        ))
    }

    /// Adds a hint if the line is empty, or if the header lists the columns in a different order.
    pub(super) fn add_line_hint(&self, error: Error, line: &[u8]) -> Error {
        if line.iter().all(|byte| *byte == self.delimiter || *byte == b' ') {
            return error.with_hint("The line is empty: remove it.");
        }
        match self.header_hint() {
            Some(advice) => error.with_hint(advice),
            None => error,
        }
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
