//! Runs a batch of executions under a savepoint, so that they can run again one by one if any of them fails.

use std::time::Duration;

use futures::future::BoxFuture;
use model::{Result, error};
use syntax::statement::Statement;
use tokio::time::Instant;

use super::Session;
use super::tick_parameters::convert_tick_parameters;
use crate::commands::dml::batch::run_batch;
use crate::commands::dml::prepared_insert::flush_pending_rows;
use crate::commands::rights::authorize;
use crate::statement::plan_cache::reuse::PreparedStatement;
use crate::statement::txn::isolation::isolate_statement;
use crate::values::{BoundParameters, Outcome, Parameter};

/// A name that no client can write.
const SAVEPOINT: &str = "\0batch";

impl Session {
    /// Executes a prepared statement once for each list of parameters, in the open transaction. There may be up to
    /// [`PreparedStatement::batch_limit`] lists.
    ///
    /// Returns `None`, without an effect, if the caller must use [`Session::execute`] for each list instead. That is
    /// also how an error reaches the execution that has caused it, and how each gets its own `timeout` if the batch
    /// takes longer than that.
    ///
    /// # Errors
    ///
    /// An error that the first execution would have had before it wrote anything.
    pub fn execute_batch<'a>(
        &'a mut self,
        prepared: &'a PreparedStatement,
        executions: Vec<Vec<Parameter>>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'a, Result<Option<Vec<Outcome>>>> {
        Box::pin(async move {
            let deadline = timeout.map(|timeout| Instant::now() + timeout);
            let admitted = run_until(deadline, admit_batch(self, prepared)).await;
            admitted.ok_or_else(|| error!(QueryCanceled, "canceling statement due to statement timeout"))??;

            self.context.transaction.enter_inline_block();
            self.run_transaction_control(Statement::Savepoint(SAVEPOINT.to_owned())).await?;
            let outcomes = run_until(deadline, Box::pin(try_batch(self, prepared, executions))).await.flatten();
            if outcomes.is_none() {
                self.context.steps = Default::default();
                self.run_transaction_control(Statement::RollbackTo(SAVEPOINT.to_owned())).await?;
            }
            self.run_transaction_control(Statement::Release(SAVEPOINT.to_owned())).await?;
            self.context.transaction.leave_inline_block();
            Ok(outcomes)
        })
    }
}

/// Returns the output of `work`, or `None` if the deadline passes first.
async fn run_until<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => tokio::time::timeout_at(deadline, work).await.ok(),
        None => Some(work.await),
    }
}

/// Does what the first execution would do before it builds its rows.
async fn admit_batch(session: &mut Session, prepared: &PreparedStatement) -> Result<()> {
    let statement = &prepared.parsed.statement;
    session.admit_execution(prepared).await?;
    let context = &mut session.context;
    context.begin_data_access(statement)?;
    context.locks.take_last_release().await;
    isolate_statement(context, statement).await?;
    authorize(context, statement).await?;
    flush_pending_rows(context).await
}

async fn try_batch(
    session: &mut Session,
    prepared: &PreparedStatement,
    mut executions: Vec<Vec<Parameter>>,
) -> Option<Vec<Outcome>> {
    let context = &mut session.context;
    let (Statement::Insert(insert), Some(template)) = (&prepared.parsed.statement, &prepared.batch) else {
        return None;
    };
    for parameters in &mut executions {
        convert_tick_parameters(context, prepared, parameters).ok()?;
    }
    let types = &prepared.parameters;
    let executions: Vec<_> = executions.iter().map(|values| BoundParameters { values, types }).collect();

    // Clients sort their rows to avoid deadlocks, but a batch locks in another order. So it never waits for a lock.
    let _no_waiting = context.locks.forbid_waiting();
    run_batch(context, insert, template, &executions).await.ok()
}
