//! Notices the parts of a statement's rows that a time series does not store.

use model::{ColumnId, Error, Result, Value, error};

use crate::literal::LiteralContext;

/// The input that was lost while a batch of rows was collected.
#[derive(Clone, Debug, Default)]
pub struct InputLosses {
    /// Whether a timestamp key was rounded to the database's precision.
    pub has_rounded_keys: bool,
    /// For each child table, the tags that later rows have, but not its first one. They are lost if the table is new.
    pub later_tags: std::collections::BTreeMap<String, Vec<(ColumnId, Value)>>,
}

impl InputLosses {
    /// Compares the tags of a `later` row of a child table with those of its `first` one.
    ///
    /// # Errors
    ///
    /// 23514 if they differ.
    pub fn compare_tags(
        &mut self,
        table: &str,
        first: &[(ColumnId, Value)],
        later: &[(ColumnId, Value)],
        context: &LiteralContext,
    ) -> Result<()> {
        let mut differs = |(id, value): &(ColumnId, Value)| {
            let mut known = first.iter().chain(self.later_tags.get(table).into_iter().flatten());
            if let Some((_, known)) = known.find(|(tag, known)| tag == id && *known != Value::Null) {
                return differs_from_tag(value, known);
            }
            if *value != Value::Null {
                self.later_tags.entry(table.to_owned()).or_default().push((*id, value.clone()));
            }
            false
        };
        if context.checks_tags && later.iter().any(&mut differs) {
            return Err(ignored_tags_error(table));
        }
        Ok(())
    }
}

/// Returns whether a row gives a tag another value than the `stored` one. NULL gives none, and NaN equals NaN.
#[must_use]
pub fn differs_from_tag(given: &Value, stored: &Value) -> bool {
    match (given, stored) {
        (Value::Null, _) => false,
        (Value::Float(given), Value::Float(stored)) if given.is_nan() => !stored.is_nan(),
        _ => given != stored,
    }
}

/// Returns the error for rows whose tags would be ignored.
#[must_use]
pub fn ignored_tags_error(table: &str) -> Error {
    error!(CheckViolation, "child table \"{table}\" has other tags than the rows for it")
        .with_hint("Write to another child table, or change the tags of all its rows with ALTER TABLE … SET TAG.")
}
