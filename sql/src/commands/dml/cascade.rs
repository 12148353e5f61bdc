//! The actions of foreign keys: CASCADE, SET NULL and SET DEFAULT. They run at the end of the statement that removed
//! the referenced keys, and are committed with it.

use datafusion::arrow::array::new_null_array;
use datafusion::common::ScalarValue;
use futures::future::BoxFuture;
use model::Result;
use model::lock::LockMode;
use model::schema::property::ReferentialAction;
use model::write::WriteColumn;

use super::defaults::evaluate_default;
use super::row_editor::RowEditor;
use super::row_locker::RowLocker;
use crate::statement::StatementContext;
use crate::statement::constraints::ReferenceUpdate;
use crate::statement::constraints::keys::{KeyConstraint, RowKeys};
use sql_context::error::from_datafusion;
use sql_context::plain_table::write_column;

/// Applies all pending actions, and those that they cause.
pub(crate) fn update_references(context: &mut StatementContext) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        while let Some(update) = context.keys.get_mut().reference_updates.pop_front() {
            context.lock_by_suid(update.foreign_key.0, LockMode::Intent).await?;
            if let Some(foreign) = KeyConstraint::find(&context.plane().catalog(), update.foreign_key) {
                let editor = Box::pin(edit_referencing_rows(context, &foreign, &update)).await?;
                editor.write(context).await?;
            }
        }
        Ok(())
    })
}

async fn edit_referencing_rows(
    context: &StatementContext,
    foreign: &KeyConstraint,
    update: &ReferenceUpdate,
) -> Result<RowEditor> {
    let deletes = update.action == ReferentialAction::Cascade && update.replacements.is_none();
    let mut locker = RowLocker::new(context, foreign.table.clone()).await?;
    loop {
        let mut editor = RowEditor::new(context, foreign.table.clone(), foreign.index.columns().filter(|_| !deletes));
        let mut scan = foreign.find_rows(context, &update.keys).await?;
        while let Some((rows, keys)) = scan.next().await? {
            locker.add(&rows, rows.num_columns() - 1)?;
            let assigned = if deletes { Vec::new() } else { new_references(context, foreign, update, &keys).await? };
            editor.change(context, &rows, &assigned).await?;
        }
        if locker.confirm(context).await? {
            return Ok(editor);
        }
    }
}

/// Returns the new values of the referencing columns for rows that have the keys `old`.
async fn new_references(
    context: &StatementContext,
    foreign: &KeyConstraint,
    update: &ReferenceUpdate,
    old: &RowKeys,
) -> Result<Vec<WriteColumn>> {
    let table = &foreign.table;
    let rows = old.hashes.len();
    let mut columns = Vec::new();
    for (part, id) in foreign.input_columns().into_iter().enumerate() {
        let column = &table.relation.columns[table.position(id)?];
        let values = match (update.action, &update.replacements) {
            (ReferentialAction::Cascade, Some(replacements)) => {
                let values = old.hashes.iter().flatten().map(|hash| replacements[hash][part].clone());
                let values = ScalarValue::iter_to_array(values).map_err(from_datafusion)?;
                context.coerce_to_column(&values, column, table.precision())?
            }
            (ReferentialAction::SetDefault, _) => {
                evaluate_default(context, &table.database, &table.relation, column, rows).await?
            }
            _ => new_null_array(old.arrays[part].data_type(), rows),
        };
        columns.push(write_column(column, values));
    }
    Ok(columns)
}
