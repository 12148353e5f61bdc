//! Converts the times of a table that is restored from a database of milliseconds into one of [`Precision::Mixed`].

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::compute::{CastOptions, cast_with_options};
use model::access::AccessChange;
use model::schema::{ChildTable, Column, Relation, final_window};
use model::{ColumnId, DataType, Precision, Result, Value, error};

/// The conversion of ticks from the precision of a backup to that of a database. It changes nothing if they are equal.
#[derive(Clone, Copy)]
pub(super) struct FinerTicks {
    factor: i64,
    target: Precision,
}

impl FinerTicks {
    /// Returns `None` if a table cannot move between these precisions.
    pub(super) fn new(source: Precision, target: Precision) -> Option<Self> {
        Some(Self { factor: source.find_factor(target)?, target })
    }

    pub(super) const fn convert(self, ticks: i64) -> i64 {
        ticks.saturating_mul(self.factor)
    }

    pub(super) fn convert_column(self, column: &Column, values: &ArrayRef) -> Result<ArrayRef> {
        if column.data_type != DataType::Timestamp {
            return Ok(Arc::clone(values));
        }
        let options = CastOptions { safe: false, ..CastOptions::default() };
        cast_with_options(values, &column.data_type.arrow(self.target), &options)
            .map_err(|_| error!(DatetimeFieldOverflow, "column \"{}\" has a time that is out of range", column.name))
    }

    /// Converts the tags of a child of `table`, and the final window that its hidden tags may hold.
    pub(super) fn convert_tags(self, table: &Relation, tags: &mut [(ColumnId, Value)]) {
        for (id, value) in tags {
            match (*id, &*value) {
                (ChildTable::COMMENT_TAG, Value::Text(comment)) => {
                    *value = Value::Text(final_window::scale_comment(comment, self.factor));
                }
                (final_window::TAG, Value::Bytes(bytes)) if let Some(window) = final_window::decode(bytes) => {
                    *value = final_window::encode(window.scale(self.factor));
                }
                (id, Value::Int(ticks)) if is_time_tag(table, id) => *value = Value::Int(self.convert(*ticks)),
                _ => {}
            }
        }
    }

    /// Fails if a grant on `table` has a condition with ticks, which would select other child tables.
    pub(super) fn check_grants(self, table: &Relation, changes: &[AccessChange]) -> Result<()> {
        let has_ticks = |change: &AccessChange| match change {
            AccessChange::Privileges { condition: Some(condition), .. } => {
                condition.clone().tags_mut().into_iter().any(|tag| is_time_tag(table, *tag))
            }
            _ => false,
        };
        if self.factor != 1 && changes.iter().any(has_ticks) {
            return Err(error!(FeatureNotSupported, "a grant on the table has a condition on a timestamp tag")
                .with_hint("Restore the table into a database with PRECISION 'ms'"));
        }
        Ok(())
    }
}

fn is_time_tag(table: &Relation, id: ColumnId) -> bool {
    table.tags.iter().any(|tag| tag.id == id && tag.data_type == DataType::Timestamp)
}
