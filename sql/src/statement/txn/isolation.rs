//! Gives REPEATABLE READ transactions their snapshot.

use std::sync::Arc;

use model::Result;
use sql_query::plan::TransactionSnapshot;
use syntax::statement::Statement;

use super::read_only::accesses_data;
use crate::statement::StatementContext;
use crate::statement::scan_retry::PlanRetries;

/// Takes the transaction's snapshot at its first statement, and decides whether `statement` reads it.
pub(crate) async fn choose_snapshot(context: &mut StatementContext, statement: &Statement) -> Result<()> {
    context.planner.snapshot = None;
    if !context.transaction.is_open() || !accesses_data(statement) {
        return Ok(());
    }
    let settings = context.settings.snapshot();
    if context.snapshot.is_none()
        && !context.transaction.is_dirty()
        && is_repeatable(settings.get("transaction_isolation").unwrap_or_default())
    {
        context.snapshot = Box::pin(take_snapshot(context)).await?.map(Arc::new);
    }
    match statement {
        // These must see every row.
        Statement::AlterTable { .. } => context.snapshot.iter().for_each(|snapshot| snapshot.note_own_ddl()),
        Statement::Index(_) | Statement::Truncate { .. } | Statement::Object(_) | Statement::Stream(_) => {}
        Statement::Procedure(call) if call.write_command().is_some() => {}
        _ => context.planner.snapshot.clone_from(&context.snapshot),
    }
    Ok(())
}

/// Returns `None` if the data plane has no snapshots.
async fn take_snapshot(context: &StatementContext) -> Result<Option<TransactionSnapshot>> {
    let plane = &context.engine.plane;
    let mut retries = PlanRetries::default();
    while let Some(id) = plane.new_snapshot_id() {
        let catalog = if plane.no_leader_error().is_some() { plane.catalog() } else { plane.refresh().await? };
        match TransactionSnapshot::open(&context.planner, context.login.backend, id, catalog, &context.database).await {
            Err(error) if retries.should_retry(context, &error).await? => {}
            opened => return opened.map(Some),
        }
    }
    Ok(None)
}

fn is_repeatable(level: &str) -> bool {
    ["repeatable read", "serializable"].iter().any(|name| level.eq_ignore_ascii_case(name))
}

/// Warns if a setting has just requested a stronger isolation level than transactions get.
pub(crate) fn warn_about_isolation(context: &mut StatementContext, setting: &str, value: &str) {
    if matches!(setting, "transaction_isolation" | "default_transaction_isolation")
        && value.eq_ignore_ascii_case("serializable")
    {
        context.warn("01000", "isolation level SERIALIZABLE is not supported, so transactions run as REPEATABLE READ");
    }
}
