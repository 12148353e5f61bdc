//! The state that successive executions of prepared INSERTs share. Any other statement ends it.

use std::sync::Arc;

use sql_context::plain_table::PlainTable;
use sql_query::plan::compiled::CompiledSelect;
use syntax::insert::template::InsertBuffer;
use syntax::pgvalue::ValueSettings;

/// Resolved INSERTs, and their rows for time series that are not among the transaction's writes yet.
pub(crate) struct PendingRows {
    pub(crate) buffer: InsertBuffer,
    /// One for each template of the buffer. It is `None` if the statement needs the general path after all.
    pub(crate) inserts: Vec<Option<ResolvedInsert>>,
    pub(crate) settings: Arc<ValueSettings>,
}

/// A prepared INSERT whose names and privileges have been checked.
pub(crate) struct ResolvedInsert {
    /// The table, if it is a plain one. Its rows cannot wait, because each statement must report its own violations.
    pub(crate) plain_table: Option<PlainTable>,
    pub(crate) returning: Option<ReturnedColumns>,
}

/// A RETURNING clause that only lists columns.
pub(crate) struct ReturnedColumns {
    pub(crate) select: Arc<CompiledSelect>,
    /// The index of each in its relation.
    pub(crate) columns: Vec<usize>,
}
