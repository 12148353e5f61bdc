//! The results that the steps of one statement pass to each other.

use datafusion::arrow::datatypes::Fields;
use datafusion::execution::memory_pool::MemoryReservation;
use model::{Result, fail};

use crate::values::typed_field;
use sql_query::tables::changed_rows::ChangedRowsTable;
use syntax::pgtype::OutputColumn;

/// A materialized view whose query is running.
#[derive(Clone)]
pub(crate) struct RefreshedView {
    pub(crate) owner: String,
    pub(crate) database: String,
    /// A copy of the session's settings, with the view's dialect.
    pub(crate) settings: sql_context::settings::SharedSettings,
    pub(crate) origin: sql_query::tables::SqlOrigin,
}

/// The state that the steps of a running statement share.
#[derive(Default)]
pub(crate) struct Steps {
    /// Whether REFRESH is writing a materialized view.
    pub(crate) is_refreshing: bool,
    pub(crate) refreshed_view: Option<RefreshedView>,
    /// The number of the transaction's changes from before the statement, or `None` if no such statement is running.
    pub(crate) visible_changes: Option<usize>,
    pub(crate) results: Vec<ChangedRowsTable>,
    pub(crate) reserved: Vec<MemoryReservation>,
}

impl Steps {
    pub(crate) fn is_running(&self) -> bool {
        self.visible_changes.is_some()
    }

    /// Adds a result without rows. `renamed` has other names for its first columns.
    pub(crate) fn add_result(
        &mut self,
        name: &str,
        renamed: &[String],
        columns: &[OutputColumn],
        fields: &Fields,
    ) -> Result<&mut ChangedRowsTable> {
        if self.results.iter().any(|result| result.qualifier == name) {
            fail!(DuplicateAlias, "WITH query name \"{name}\" specified more than once");
        }
        let Some(others) = columns.get(renamed.len()..) else {
            fail!(InvalidColumnReference, "WITH query \"{name}\" has fewer columns than its list of names");
        };
        let result_names = Some(renamed.iter().chain(others.iter().map(|column| &column.name)).cloned().collect());
        let fields =
            (0..columns.len()).map(|index| typed_field(&columns[index], &fields[index]).with_name(format!("c{index}")));
        let index = self.results.len();
        self.results.push(ChangedRowsTable { result_names, ..ChangedRowsTable::new(name, fields) });
        Ok(&mut self.results[index])
    }
}
