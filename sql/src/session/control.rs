//! Transaction control: BEGIN, COMMIT, ROLLBACK and savepoints, and their effects on settings and cursors.
//!
//! Every statement runs in a transaction: a block, the implicit transaction of a message or pipeline, or one of its
//! own. Each starts in [`Session::start_transaction`] and ends in [`Session::end_transaction`].

use std::sync::Arc;

use futures::future::BoxFuture;
use model::{Result, fail};

use super::Session;
use crate::commands::completion::after_commit;
use crate::commands::dml::prepared_insert::flush_pending_rows;
use crate::statement::txn::series_drops::check_undoable;
use crate::statement::wall_clock_us;
use crate::values::TransactionStatus;
use sql_context::locks::Release;
use syntax::statement::{ParsedStatement, Statement, TransactionModes};

impl Session {
    /// Aborts the transaction after an error has been sent to the client. A block enters the failed state. Any other
    /// transaction ends, and its writes are discarded.
    pub fn abort_transaction(&mut self) {
        // The pending rows are all newer than the last savepoint, because creating a savepoint flushes them.
        self.context.pending_rows = None;
        self.context.steps = Default::default();
        self.context.transaction.fail();
        if !self.context.transaction.is_block() {
            self.end_transaction(false);
            return;
        }

        if !self.context.transaction.has_savepoint() {
            // The transaction can no longer commit, so others need not wait for its ROLLBACK.
            self.context.locks.set_serializable(false);
        }
        drop(self.roll_back_locks());
        // Settings changed since the last savepoint are reverted immediately.
        match self.context.transaction.last_savepoint() {
            Some(before) => self.context.settings.restore(before),
            None => self.context.settings.restore(self.rollback_settings.clone()),
        }
    }

    /// Releases the locks and forgets the key changes since the last savepoint.
    fn roll_back_locks(&mut self) -> Release {
        let (first_lock, keys) = self.context.transaction.last_marks();
        self.context.keys.get_mut().roll_back_to(keys);
        self.context.locks.release_since(first_lock)
    }

    /// Starts the implicit transaction that groups the statements of one message or pipeline, unless a transaction is
    /// already open. After a COMMIT or ROLLBACK among these statements, another one starts.
    pub fn begin_implicit(&mut self) {
        if !self.context.transaction.is_open() {
            self.context.transaction.begin_implicit();
            self.start_transaction();
        }
    }

    /// Returns whether prepared INSERTs have given tags that may still be rejected.
    pub fn has_pending_tags(&self) -> bool {
        self.context.pending_rows.as_ref().is_some_and(|pending| pending.buffer.has_tags)
    }

    /// Checks those tags, and creates the missing child tables.
    ///
    /// # Errors
    ///
    /// As for an INSERT of their rows. The transaction is then aborted.
    pub fn check_pending_tags(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if self.has_pending_tags() {
                flush_pending_rows(&mut self.context).await.inspect_err(|_| self.abort_transaction())?;
            }
            Ok(())
        })
    }

    /// Ends a message or pipeline. Outside a transaction block, commits the buffered writes.
    ///
    /// # Errors
    ///
    /// The error of the write. An implicit transaction ends in either case.
    pub fn end_implicit(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if self.context.transaction.is_block() {
                return self.check_pending_tags().await;
            }

            let committed = match flush_pending_rows(&mut self.context).await {
                Ok(()) => self.context.commit_buffered_writes().await,
                Err(error) => Err(error),
            };
            if committed.is_err() {
                self.context.transaction.clear();
            }

            self.end_transaction(committed.is_ok());
            self.context.locks.take_last_release().await;
            committed?;
            after_commit(&mut self.context).await
        })
    }

    /// Records the time of a message that prepares or runs statements.
    pub fn begin_message(&mut self) {
        let time_us = Some(wall_clock_us());
        self.context.statement_us = time_us;
        if !self.context.transaction.is_open() {
            (self.context.now_us, self.message_start_us) = (time_us, time_us);
        }
    }

    /// Prepares the session for a statement, and starts a transaction for it if none is open.
    pub(super) fn begin_statement(&mut self, parsed: &ParsedStatement) {
        self.context.refresh_read_only();
        self.context.sequences.begin_statement();

        // Avoid copying the text of an INSERT. It may be megabytes long, and only the general parser needs it.
        if !matches!(parsed.statement, Statement::InsertUnparsed | Statement::InsertValues) {
            self.context.text = Arc::from(parsed.text.as_str());
        }

        if !self.context.transaction.is_open() {
            self.start_transaction();
        }
    }

    fn start_transaction(&mut self) {
        self.context.settings.end_transaction();
        self.rollback_settings = self.context.settings.snapshot();
        self.cursors.start_transaction();
        self.context.now_us = Some(self.message_start_us.unwrap_or_else(wall_clock_us));
    }

    /// Ends a transaction, reverting SET LOCAL and closing cursors without HOLD. Unless it has committed, its SETs and
    /// all its cursors are discarded too.
    fn end_transaction(&mut self, has_committed: bool) {
        self.context.release_transaction_locks();
        (self.context.pending_ddl, self.context.snapshot, self.context.planner.snapshot) = (None, None, None);
        self.cursors.end_transaction(has_committed);
        if !has_committed {
            self.context.sequences.roll_back_to(0);
            self.context.settings.restore(self.rollback_settings.clone());
        }
        self.context.settings.end_transaction();
        self.rollback_settings = self.context.settings.snapshot();
        self.cursors.start_transaction();
        (self.context.now_us, self.message_start_us) = (None, None);
        self.context.notifier().end_transaction(has_committed, &*self.context.engine.plane);
    }

    /// Ends the single-statement transaction of a statement that ran in autocommit mode.
    pub(super) fn end_statement(&mut self) {
        if !self.context.transaction.is_open() {
            self.context.release_transaction_locks();
            self.context.settings.end_transaction();
            self.rollback_settings = self.context.settings.snapshot();
            self.cursors.start_transaction();
            self.context.notifier().end_transaction(true, &*self.context.engine.plane);
        }
    }

    /// Runs a transaction control statement and returns its command tag.
    pub(super) async fn run_transaction_control(&mut self, statement: Statement) -> Result<String> {
        match statement {
            Statement::Begin { modes, start } => {
                if !self.context.transaction.begin() {
                    self.context.warn("25001", "there is already a transaction in progress");
                }
                self.set_characteristics(&modes)?;
                Ok(if start { "START TRANSACTION" } else { "BEGIN" }.to_owned())
            }
            Statement::Commit { chain } => self.commit(chain).await,
            Statement::Rollback { chain } => {
                self.check_block_end("ROLLBACK", chain)?;
                self.roll_back(chain)
            }
            Statement::SetTransaction { modes, session } => self.set_transaction(&modes, session),
            Statement::Savepoint(name) => {
                self.require_block("SAVEPOINT")?;
                self.context.notifier().add_savepoint(&name);
                let marks = (self.context.locks.next_number(), self.context.keys.get_mut().mark());
                self.context.transaction.savepoint(
                    name,
                    self.context.settings.snapshot(),
                    self.cursors.next_number(),
                    marks,
                );
                self.context.settings.set_savepoint_state(true, None);
                Ok("SAVEPOINT".to_owned())
            }
            Statement::Release(name) => {
                self.require_block("RELEASE SAVEPOINT")?;
                let before = self.context.transaction.release(&name)?;
                let savepoints = self.context.transaction.savepoint_count();

                self.context.sequences.release_to(savepoints);
                self.context.pending_ddl.iter().for_each(|pending| pending.0.release_to(savepoints));
                let has_savepoint = self.context.transaction.has_savepoint();
                self.context.settings.set_savepoint_state(has_savepoint, Some(before.is_read_only()));
                self.context.notifier().release_savepoint(&name);
                Ok("RELEASE".to_owned())
            }
            Statement::RollbackTo(name) => {
                self.require_block("ROLLBACK TO SAVEPOINT")?;
                let (settings, first_cursor) = self.context.transaction.rollback_to(&name)?;
                let savepoints = self.context.transaction.savepoint_count();

                let undone = check_undoable(&self.context, savepoints);

                // Everything else that a transaction can change returns to the savepoint too.
                self.context.sequences.roll_back_to(savepoints);
                self.context.pending_ddl.iter().for_each(|pending| pending.0.roll_back_to(savepoints));
                self.context.settings.restore(settings);
                self.context.settings.set_savepoint_state(true, None);
                self.cursors.roll_back_to(first_cursor);
                self.context.notifier().roll_back_to(&name);
                self.roll_back_locks().await;
                undone.map(|()| "ROLLBACK".to_owned())
            }
            other => fail!(InternalError, "{other:?} is not a transaction control statement"),
        }
    }

    async fn commit(&mut self, chain: bool) -> Result<String> {
        if self.context.status() == TransactionStatus::Failed {
            return self.roll_back(chain);
        }

        self.check_block_end("COMMIT", chain)?;
        let modes = self.characteristics();
        let committed = self.context.commit_buffered_writes().await;
        self.end_transaction(committed.is_ok());
        committed?;
        after_commit(&mut self.context).await?;

        self.chain_transaction(chain, modes)?;
        Ok("COMMIT".to_owned())
    }

    fn roll_back(&mut self, chain: bool) -> Result<String> {
        let modes = self.characteristics();
        let undone = check_undoable(&self.context, 0);
        self.context.transaction.clear();
        self.end_transaction(false);
        undone?;
        self.chain_transaction(chain, modes)?;
        Ok("ROLLBACK".to_owned())
    }

    /// Checks COMMIT or ROLLBACK outside a transaction block: it causes a warning, or an error with AND CHAIN.
    fn check_block_end(&mut self, what: &str, chain: bool) -> Result<()> {
        if self.context.transaction.is_block() {
            return Ok(());
        }
        if chain {
            fail!(NoActiveSqlTransaction, "{what} AND CHAIN can only be used in transaction blocks");
        }
        self.context.warn("25P01", "there is no transaction in progress");
        Ok(())
    }

    /// Returns the transaction characteristics that AND CHAIN passes on to the next transaction.
    fn characteristics(&self) -> Vec<(&'static str, String)> {
        let settings = self.context.settings.snapshot();
        let read_setting = |name| (name, settings.get(name).unwrap_or_default().to_owned());
        vec![
            read_setting("transaction_isolation"),
            read_setting("transaction_read_only"),
            read_setting("transaction_deferrable"),
        ]
    }

    fn chain_transaction(&mut self, chain: bool, modes: Vec<(&'static str, String)>) -> Result<()> {
        if !chain {
            return Ok(());
        }
        self.start_transaction();
        self.context.transaction.begin();
        self.context
            .settings
            .update(|settings| modes.iter().try_for_each(|(name, value)| settings.set(name, value, true)))?;
        // An error reverts the settings to these inherited values.
        self.rollback_settings = self.context.settings.snapshot();
        Ok(())
    }

    fn set_characteristics(&mut self, modes: &TransactionModes) -> Result<()> {
        if modes.is_empty() {
            return Ok(());
        }
        self.context
            .settings
            .update(|settings| modes.iter().try_for_each(|(name, value)| settings.set(name, value, true)))
    }

    fn set_transaction(&mut self, modes: &TransactionModes, session: bool) -> Result<String> {
        if session {
            self.context.settings.update(|settings| {
                modes.iter().try_for_each(|(name, value)| settings.set(&format!("default_{name}"), value, false))
            })?;
        } else if self.context.transaction.is_open() {
            self.set_characteristics(modes)?;
        } else {
            self.context.warn("25P01", "SET TRANSACTION can only be used in transaction blocks");
        }
        Ok("SET".to_owned())
    }

    fn require_block(&self, what: &str) -> Result<()> {
        if !self.context.transaction.is_block() {
            fail!(NoActiveSqlTransaction, "{what} can only be used in transaction blocks");
        }
        Ok(())
    }

    /// Rejects a statement in a failed transaction block, unless it ends the block or rolls back to a savepoint.
    pub(super) fn reject_if_aborted(&self, statement: &Statement) -> Result<()> {
        let is_allowed = matches!(
            statement,
            Statement::Commit { .. } | Statement::Rollback { .. } | Statement::RollbackTo(_) | Statement::Empty
        );
        if self.context.status() == TransactionStatus::Failed && !is_allowed {
            fail!(
                InFailedSqlTransaction,
                "current transaction is aborted, commands ignored until end of transaction block"
            );
        }
        Ok(())
    }
}
