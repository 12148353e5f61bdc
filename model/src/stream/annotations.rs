//! Facts that the server records about a stored query. They are kept among its settings, where they need no new format
//! of catalogs and backups.

use std::fmt::Display;
use std::str::FromStr;

use super::SourceQuery;

/// The kinds of annotations.
#[derive(Clone, Copy)]
pub enum Annotation {
    /// The release of the time zone rules with which the windows were computed.
    ZoneRules,
    /// The place where the final windows of earlier time zone rules end.
    ZoneSeam,
    /// Whether the target has yet to be searched for results whose rows are gone. Missing in streams of version 0.3.
    NeedsBorder,
    /// For each column and tag of the target, the index that it has in the order of the query.
    ColumnOrder,
    /// A digest of the condition on tags under which the owner reads the source.
    OwnerCondition,
    /// A digest of the source's columns and tags, if the query reads whole rows.
    RowType,
    /// Whether only the other site of a pair runs the stream. Missing unless the definition came from there.
    IsPassive,
    /// When the name, the query or the source was last changed, in milliseconds.
    RevisedMs,
    /// When final windows were last opened again, in milliseconds.
    ReopenedMs,
    /// For each column of a materialized view's table, whether it holds sums or averages of integers.
    Totals,
    /// A digest of the types of the columns that the query reads, once its source has a widened column.
    ColumnTypes,
}

impl Annotation {
    const fn setting(self) -> &'static str {
        match self {
            Self::ZoneRules => "marigraph.tzdata_version",
            Self::ZoneSeam => "marigraph.tzdata_seam",
            Self::NeedsBorder => "marigraph.needs_border",
            Self::ColumnOrder => "marigraph.column_order",
            Self::OwnerCondition => "marigraph.owner_condition",
            Self::RowType => "marigraph.row_type",
            Self::IsPassive => "marigraph.is_passive",
            Self::RevisedMs => "marigraph.revised_ms",
            Self::Totals => "marigraph.totals",
            Self::ColumnTypes => "marigraph.column_types",
            Self::ReopenedMs => "marigraph.reopened_ms",
        }
    }
}

impl SourceQuery {
    /// Returns the value of an annotation.
    #[must_use]
    pub fn annotation<T: FromStr>(&self, kind: Annotation) -> Option<T> {
        self.settings.iter().find(|(name, _)| name == kind.setting())?.1.parse().ok()
    }

    /// Sets an annotation.
    pub fn annotate(&mut self, kind: Annotation, value: impl Display) {
        match self.settings.iter_mut().find(|(name, _)| name == kind.setting()) {
            Some((_, known)) => *known = value.to_string(),
            None => self.settings.push((kind.setting().to_owned(), value.to_string())),
        }
    }

    /// Removes an annotation.
    pub fn remove_annotation(&mut self, kind: Annotation) {
        self.settings.retain(|(name, _)| name != kind.setting());
    }
}
