//! The values that statements receive and return, and their conversion to the types of columns.

pub(crate) mod coerce;
mod padding;
mod parameters;
mod results;

use model::write::{Change, WriteBatch};

use syntax::insert::InsertBatch;

pub use parameters::Parameter;
pub(crate) use parameters::{BoundParameters, column_type, declared_or_text, parameter_number, scalar_to_cell};
pub(crate) use results::{Description, text_columns, text_rows, typed_field};
pub use results::{Notice, Outcome, Rows, TransactionStatus};

/// Groups batches into one write for each database, preserving their order.
pub(crate) fn group_by_database(batches: Vec<InsertBatch>) -> Vec<WriteBatch> {
    let mut writes: Vec<WriteBatch> = Vec::new();
    for InsertBatch { database, rows, .. } in batches {
        let change = Change::Rows(rows);
        match writes.iter_mut().find(|write| write.database == database) {
            Some(write) => write.changes.push(change),
            None => writes.push(WriteBatch { database, changes: vec![change] }),
        }
    }
    writes
}
