//! The actions of foreign keys: CASCADE, SET NULL and SET DEFAULT. They run at the end of the statement that removed the
//! referenced keys, and are committed with it.

use datafusion::arrow::array::new_null_array;
use datafusion::common::ScalarValue;
use futures::future::BoxFuture;
use model::Result;
use model::lock::LockMode;
use model::property::ReferentialAction;
use model::write::WriteColumn;

use super::row_editor::RowEditor;
use super::row_locker::RowLocker;
use crate::session::Session;
use crate::statement::constraints::ReferenceUpdate;
use crate::statement::constraints::keys::{KeyConstraint, RowKeys};
use crate::statement::constraints::rows::write_column;
use sql_context::error::from_datafusion;

/// Applies all pending actions, and those that they cause.
pub(crate) fn update_references(session: &mut Session) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        while let Some(update) = session.keys.get_mut().reference_updates.pop_front() {
            session.lock_by_suid(update.foreign_key.0, LockMode::Intent).await?;
            if let Some(foreign) = KeyConstraint::find(&session.plane().catalog(), update.foreign_key) {
                let editor = Box::pin(edit_referencing_rows(session, &foreign, &update)).await?;
                editor.write(session).await?;
            }
        }
        Ok(())
    })
}

async fn edit_referencing_rows(
    session: &Session,
    foreign: &KeyConstraint,
    update: &ReferenceUpdate,
) -> Result<RowEditor> {
    let deletes = update.action == ReferentialAction::Cascade && update.replacements.is_none();
    let mut locker = RowLocker::new(session, foreign.table.clone()).await?;
    loop {
        let mut editor = RowEditor::new(session, foreign.table.clone(), foreign.index.columns().filter(|_| !deletes));
        let mut scan = foreign.find_rows(session, &update.keys).await?;
        while let Some((rows, keys)) = scan.next().await? {
            locker.add(&rows, rows.num_columns() - 1)?;
            let assigned = if deletes { Vec::new() } else { new_references(session, foreign, update, &keys).await? };
            editor.change(session, &rows, &assigned).await?;
        }
        if locker.confirm(session).await? {
            return Ok(editor);
        }
    }
}

/// Returns the new values of the referencing columns for rows that have the keys `old`.
async fn new_references(
    session: &Session,
    foreign: &KeyConstraint,
    update: &ReferenceUpdate,
    old: &RowKeys,
) -> Result<Vec<WriteColumn>> {
    let (table, rows, mut columns) = (&foreign.table, old.hashes.len(), Vec::new());
    for (part, id) in foreign.input_columns().into_iter().enumerate() {
        let column = &table.relation.columns[table.position(id)?];
        let values = match (update.action, &update.replacements) {
            (ReferentialAction::Cascade, Some(replacements)) => {
                let values = old.hashes.iter().flatten().map(|hash| replacements[hash][part].clone());
                let values = ScalarValue::iter_to_array(values).map_err(from_datafusion)?;
                session.coerce_to_column(&values, column, table.precision())?
            }
            (ReferentialAction::SetDefault, _) => {
                session.evaluate_default(&table.database, &table.relation, column, rows).await?
            }
            _ => new_null_array(old.arrays[part].data_type(), rows),
        };
        columns.push(write_column(column, values));
    }
    Ok(columns)
}
