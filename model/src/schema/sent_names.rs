//! The names under which collectors send a time series, its columns and its tags, where the stored names differ.
//!
//! SQL has no clause for such a name, so it arrives and is dumped as the comment `original name: …`. The catalog moves
//! it into [`Property::SentNames`] as soon as the database can store that.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::property::{Property, properties};
use super::{Column, Relation};
use crate::id::ColumnId;

const COMMENT_PREFIX: &str = "original name: ";

/// The sent names of one time series.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentNames {
    /// The name of the measurement or metric.
    pub table: Option<String>,
    /// The names of the columns and tags.
    pub columns: BTreeMap<ColumnId, String>,
}

impl SentNames {
    /// Takes those names of `other` that are missing here.
    pub fn fill_from(&mut self, mut other: Self) {
        other.columns.append(&mut self.columns);
        *self = Self { table: self.table.take().or(other.table), columns: other.columns };
    }

    /// Returns the names for another table. `new_id` gives the column that corresponds to each one here.
    #[must_use]
    pub fn map_columns(self, new_id: impl Fn(ColumnId) -> Option<ColumnId>) -> Self {
        let columns = self.columns.into_iter().filter_map(|(id, name)| Some((new_id(id)?, name))).collect();
        Self { table: self.table, columns }
    }
}

/// Returns the comment that stands for a sent name.
#[must_use]
pub fn format_comment(name: &str) -> String {
    format!("{COMMENT_PREFIX}{name}")
}

/// Returns the sent name that a comment stands for.
#[must_use]
pub fn parse_comment(comment: Option<&str>) -> Option<&str> {
    comment?.strip_prefix(COMMENT_PREFIX)
}

impl Relation {
    /// Returns the name under which collectors send this table.
    #[must_use]
    pub fn sent_name(&self) -> &str {
        let stored = || self.stored_sent_names()?.table.as_deref();
        parse_comment(self.comment.as_deref()).or_else(stored).unwrap_or(&self.name)
    }

    /// Returns the name under which collectors send a column or tag of this table.
    #[must_use]
    pub fn sent_column_name<'a>(&'a self, column: &'a Column) -> &'a str {
        let stored = || self.stored_sent_names()?.columns.get(&column.id).map(String::as_str);
        parse_comment(column.comment.as_deref()).or_else(stored).unwrap_or(&column.name)
    }

    /// Returns the names in [`Property::SentNames`].
    #[must_use]
    pub fn stored_sent_names(&self) -> Option<&SentNames> {
        properties!(self, SentNames).next()
    }

    /// Returns the names that are still in comments.
    #[must_use]
    pub fn list_names_in_comments(&self) -> SentNames {
        let read = |column: &Column| Some((column.id, parse_comment(column.comment.as_deref())?.to_owned()));
        SentNames {
            table: parse_comment(self.comment.as_deref()).map(str::to_owned),
            columns: self.columns.iter().chain(&self.tags).filter_map(read).collect(),
        }
    }

    /// Returns the names in either form.
    #[must_use]
    pub fn list_sent_names(&self) -> SentNames {
        let mut names = self.list_names_in_comments();
        names.fill_from(self.stored_sent_names().cloned().unwrap_or_default());
        names
    }

    /// Removes the comments that stand for sent names.
    pub fn remove_name_comments(&mut self) {
        let columns = self.columns.iter_mut().chain(&mut self.tags).map(|column| &mut column.comment);
        for comment in columns.chain([&mut self.comment]) {
            comment.take_if(|text| text.starts_with(COMMENT_PREFIX));
        }
    }

    /// Replaces [`Property::SentNames`]. The names of columns that the table lacks are left out.
    pub fn store_sent_names(&mut self, mut names: SentNames) {
        let kept = self.columns.iter().chain(&self.tags).filter_map(|column| names.columns.remove_entry(&column.id));
        names.columns = kept.collect();
        if names == SentNames::default() {
            self.properties.retain(|property| !matches!(property, Property::SentNames(_)));
        } else if self.stored_sent_names() != Some(&names) {
            self.replace_property(Property::SentNames(names));
        }
    }
}
