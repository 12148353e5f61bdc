//! The work that follows a successful statement or transaction.

use model::Result;

use super::objects::temporary;
use crate::statement::StatementContext;
use crate::statement::constraints::CheckTime;
use crate::values::TransactionStatus;
use sql_context::plain_table::PlainTable;

/// Publishes restarted sequences and applies the ON COMMIT clauses of temporary tables, unless a transaction is open.
pub(crate) async fn after_commit(context: &mut StatementContext) -> Result<()> {
    if context.transaction.is_open() {
        return Ok(());
    }
    context.sequences.commit().await?;
    if context.temporary.has_commit_actions() {
        Box::pin(temporary::run_commit_actions(context)).await?;
    }
    Ok(())
}

/// Completes a statement that has succeeded so far: applies the actions of foreign keys, checks keys, and ends the
/// transaction if it has no other statements.
pub(crate) async fn finish_statement(context: &mut StatementContext) -> Result<()> {
    if context.locks.is_in_use() && context.transaction.is_open() && context.status() != TransactionStatus::Failed {
        super::dml::cascade::update_references(context).await?;
        context.check_keys(CheckTime::Statement).await?;
        let catalog = context.plane().catalog();
        context.transaction.coalesce(&|suid| PlainTable::find(&catalog, suid).is_some())?;
    }
    if context.transaction.is_single_statement() {
        Box::pin(context.commit_buffered_writes()).await?;
    }
    if !context.transaction.is_open() {
        context.release_transaction_locks();
    }
    context.locks.take_last_release().await;
    Ok(())
}
