//! Gives each statement the isolation level of its transaction.

use std::sync::Arc;

use model::{Result, error};
use sql_query::plan::{SerializableAccess, TransactionSnapshot};
use syntax::statement::{AlterTable, Statement};

use super::read_only::accesses_data;
use crate::statement::StatementContext;
use crate::statement::scan_retry::PlanRetries;

/// Starts a transaction's isolation at its first statement, and decides whether that covers the reads of `statement`.
pub(crate) async fn isolate_statement(context: &mut StatementContext, statement: &Statement) -> Result<()> {
    (context.planner.snapshot, context.planner.serializable) = (None, None);
    if !accesses_data(statement) {
        return Ok(());
    }
    if context.serializable.is_none() && has_level(context, "serializable") {
        // ROLLBACK TO could make the transaction writable again.
        let is_read_only = context.settings().is_read_only() && !context.transaction.has_savepoint();
        context.serializable = Some(SerializableAccess::begin(&context.locks, is_read_only));
    } else if context.snapshot.is_none()
        && context.transaction.is_open()
        && !context.transaction.is_dirty()
        && has_level(context, "repeatable read")
    {
        context.snapshot = Box::pin(take_snapshot(context)).await?;
    }

    match statement {
        // These must see every row.
        Statement::AlterTable { changes, .. } => {
            if changes.iter().any(|change| matches!(change, AlterTable::SetTags(_))) {
                check_series_update(context)?;
            }
            context.snapshot.iter().for_each(|snapshot| snapshot.note_own_ddl());
        }
        Statement::Index(_)
        | Statement::Truncate { .. }
        | Statement::Object(_)
        | Statement::Stream(_)
        | Statement::Consume(_) => {}
        Statement::Procedure(call) if call.write_command().is_some() => {}
        _ => {
            context.planner.snapshot.clone_from(&context.snapshot);
            context.planner.serializable.clone_from(&context.serializable);
        }
    }
    Ok(())
}

/// Returns whether the transaction has this isolation level.
pub(crate) fn has_level(context: &StatementContext, level: &str) -> bool {
    context.settings().isolation().eq_ignore_ascii_case(level)
}

/// Refuses to change a time series in a REPEATABLE READ transaction, which could destroy a write that it has not seen.
pub(crate) fn check_series_update(context: &StatementContext) -> Result<()> {
    if context.snapshot.is_none() || !context.transaction.spans_statements() {
        return Ok(());
    }
    Err(error!(
        FeatureNotSupported,
        "a REPEATABLE READ transaction cannot update, replace or delete rows of a time series"
    )
    .with_detail("Time series have no locks, so a concurrent update would be lost.")
    .with_hint("Use a plain table or a hypertable, or READ COMMITTED."))
}

async fn take_snapshot(context: &StatementContext) -> Result<Option<Arc<TransactionSnapshot>>> {
    let mut retries = PlanRetries::default();
    loop {
        match TransactionSnapshot::open(&context.planner, context.login.backend, &context.database).await {
            Err(error) if retries.should_retry(context, &error).await? => {}
            opened => return opened,
        }
    }
}
