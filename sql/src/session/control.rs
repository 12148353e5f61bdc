//! Transaction control: BEGIN, COMMIT, ROLLBACK and savepoints, and their effects on settings and cursors.
//!
//! Every statement runs in a transaction: a block, the implicit transaction of a message or pipeline, or one of its
//! own. Each starts in [`Session::start_transaction`] and ends in [`Session::end_transaction`].

use std::sync::Arc;

use model::{Result, fail};

use crate::commands::objects::temporary;
use crate::session::{Notice, Session, TransactionStatus};
use crate::statement::constraints::CheckTime;
use sql_context::locks::Release;
use syntax::statement::{ParsedStatement, Statement, TransactionModes, UnimplementedStatement};

impl Session {
    /// Aborts the transaction after an error has been sent to the client. A block enters the failed state. Any other
    /// transaction ends, and its writes are discarded.
    pub fn abort_transaction(&mut self) {
        // The pending rows are all newer than the last savepoint, because creating a savepoint flushes them.
        self.pending_rows = None;
        self.steps = Default::default();
        self.transaction.fail();
        if !self.transaction.is_block() {
            self.end_transaction(false);
            return;
        }
        drop(self.roll_back_locks());
        // Settings changed since the last savepoint are reverted immediately.
        match self.transaction.last_savepoint() {
            Some(before) => self.settings.restore(before),
            None => self.settings.restore(self.rollback_settings.clone()),
        }
    }

    /// Releases the locks and forgets the key changes since the last savepoint.
    fn roll_back_locks(&mut self) -> Release {
        let (first_lock, keys) = self.transaction.last_marks();
        self.keys.get_mut().roll_back_to(keys);
        self.locks.release_since(first_lock)
    }

    /// Starts the implicit transaction that groups the statements of one message or pipeline, unless a transaction is
    /// already open. After a COMMIT or ROLLBACK among these statements, another one starts.
    pub fn begin_implicit(&mut self) {
        if !self.transaction.is_open() {
            self.transaction.begin_implicit();
            self.start_transaction();
        }
    }

    /// Ends a message or pipeline. Outside a transaction block, commits the buffered writes.
    ///
    /// # Errors
    ///
    /// The error of the write. The transaction ends in either case.
    pub async fn end_implicit(&mut self) -> Result<()> {
        if self.transaction.is_block() {
            return Ok(());
        }
        let committed = match self.flush_pending_rows().await {
            Ok(()) => self.commit_buffered_writes().await,
            Err(error) => Err(error),
        };
        if committed.is_err() {
            self.transaction.clear();
        }
        self.end_transaction(committed.is_ok());
        self.locks.take_last_release().await;
        committed?;
        self.after_commit().await
    }

    /// Publishes restarted sequences and applies the ON COMMIT clauses of temporary tables, unless a transaction is open.
    pub(in crate::session) async fn after_commit(&mut self) -> Result<()> {
        if self.transaction.is_open() {
            return Ok(());
        }
        self.sequences.commit().await?;
        if self.temporary.has_commit_actions() {
            Box::pin(temporary::run_commit_actions(self)).await?;
        }
        Ok(())
    }

    /// Prepares the session for a statement, and starts a transaction for it if none is open.
    pub(in crate::session) fn begin_statement(&mut self, parsed: &ParsedStatement) {
        self.refresh_read_only();
        // Avoid copying the text of an INSERT. It may be megabytes long, and only the general parser needs it.
        if !matches!(parsed.statement, Statement::InsertUnparsed | Statement::InsertValues) {
            self.text = Arc::from(parsed.text.as_str());
        }
        if !self.transaction.is_open() {
            self.start_transaction();
        }
    }

    fn start_transaction(&mut self) {
        self.settings.end_transaction();
        self.rollback_settings = self.settings.snapshot();
        self.first_cursor = self.cursors_declared;
        self.now_us = Some(crate::session::wall_clock_us());
    }

    /// Ends a transaction, reverting SET LOCAL and closing cursors without HOLD. If `kept` is false, the transaction
    /// did not commit, so its SETs and all its cursors are discarded too.
    fn end_transaction(&mut self, kept: bool) {
        self.release_transaction_locks();
        self.pending_ddl = None;
        let first = self.first_cursor;
        self.cursors.retain(|_, cursor| cursor.hold && (kept || cursor.number < first));
        if !kept {
            self.sequences.roll_back_to(0);
            self.settings.restore(self.rollback_settings.clone());
        }
        self.settings.end_transaction();
        self.rollback_settings = self.settings.snapshot();
        self.first_cursor = self.cursors_declared;
        self.now_us = None;
        self.notifier().end_transaction(kept, &*self.engine.plane);
    }

    /// Ends the single-statement transaction of a statement that ran in autocommit mode.
    pub(in crate::session) fn end_statement(&mut self) {
        if !self.transaction.is_open() {
            self.release_transaction_locks();
            self.settings.end_transaction();
            self.rollback_settings = self.settings.snapshot();
            self.first_cursor = self.cursors_declared;
            self.notifier().end_transaction(true, &*self.engine.plane);
        }
    }

    /// Runs a transaction control statement and returns its command tag.
    pub(in crate::session) async fn run_transaction_control(&mut self, statement: Statement) -> Result<String> {
        match statement {
            Statement::Begin { modes, start } => {
                modes.iter().for_each(|(name, value)| self.warn_about_isolation(name, value));
                if !self.transaction.begin() {
                    self.warn("25001", "there is already a transaction in progress");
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
                self.notifier().add_savepoint(&name);
                let marks = (self.locks.next_number(), self.keys.get_mut().mark());
                self.transaction.savepoint(name, self.settings.snapshot(), self.cursors_declared, marks);
                self.settings.set_savepoint_state(true, None);
                Ok("SAVEPOINT".to_owned())
            }
            Statement::Release(name) => {
                self.require_block("RELEASE SAVEPOINT")?;
                let before = self.transaction.release(&name)?;
                self.sequences.release_to(self.transaction.savepoint_count());
                self.pending_ddl.iter().for_each(|pending| pending.0.release_to(self.transaction.savepoint_count()));
                self.settings.set_savepoint_state(self.transaction.has_savepoint(), Some(before.is_read_only()));
                self.notifier().release_savepoint(&name);
                Ok("RELEASE".to_owned())
            }
            Statement::RollbackTo(name) => {
                self.require_block("ROLLBACK TO SAVEPOINT")?;
                let (settings, first) = self.transaction.rollback_to(&name)?;
                self.sequences.roll_back_to(self.transaction.savepoint_count());
                self.pending_ddl.iter().for_each(|pending| pending.0.roll_back_to(self.transaction.savepoint_count()));
                self.settings.restore(settings);
                self.settings.set_savepoint_state(true, None);
                self.cursors.retain(|_, cursor| cursor.number < first);
                self.notifier().roll_back_to(&name);
                self.roll_back_locks().await;
                Ok("ROLLBACK".to_owned())
            }
            other => fail!(InternalError, "{other:?} is not a transaction control statement"),
        }
    }

    async fn commit(&mut self, chain: bool) -> Result<String> {
        if self.status() == TransactionStatus::Failed {
            return self.roll_back(chain);
        }
        self.check_block_end("COMMIT", chain)?;
        let modes = self.characteristics();
        let committed = self.commit_buffered_writes().await;
        self.end_transaction(committed.is_ok());
        committed?;
        self.after_commit().await?;
        self.chain_transaction(chain, modes)?;
        Ok("COMMIT".to_owned())
    }

    /// Sends the transaction's buffered writes to the cluster. The transaction ends even if they fail.
    pub(crate) async fn commit_buffered_writes(&mut self) -> Result<()> {
        if self.locks.is_in_use() {
            self.check_keys(CheckTime::Commit).await.inspect_err(|_| self.transaction.clear())?;
        }
        let (mut batches, _reserved) = self.transaction.finish()?;
        let has_ddl = self.pending_ddl.is_some();
        if let Some(pending) = self.pending_ddl.take() {
            Box::pin(pending.commit(self, &mut batches)).await?;
        } else if batches.is_empty() && self.locks.excludes_writers() {
            self.locks.verify().await?;
        }
        for (index, batch) in batches.into_iter().enumerate() {
            self.store(batch)
                .await
                .map_err(|error| if index > 0 || has_ddl { error.after_partial_write() } else { error })?;
        }
        Ok(())
    }

    fn roll_back(&mut self, chain: bool) -> Result<String> {
        let modes = self.characteristics();
        self.transaction.clear();
        self.end_transaction(false);
        self.chain_transaction(chain, modes)?;
        Ok("ROLLBACK".to_owned())
    }

    /// Checks COMMIT or ROLLBACK outside a transaction block: it causes a warning, or an error with AND CHAIN.
    fn check_block_end(&mut self, what: &str, chain: bool) -> Result<()> {
        if self.transaction.is_block() {
            return Ok(());
        }
        if chain {
            fail!(NoActiveSqlTransaction, "{what} AND CHAIN can only be used in transaction blocks");
        }
        self.warn("25P01", "there is no transaction in progress");
        Ok(())
    }

    /// Returns the transaction characteristics that AND CHAIN passes on to the next transaction.
    fn characteristics(&self) -> Vec<(&'static str, String)> {
        let settings = self.settings.snapshot();
        let of = |name| (name, settings.get(name).unwrap_or_default().to_owned());
        vec![of("transaction_isolation"), of("transaction_read_only"), of("transaction_deferrable")]
    }

    fn chain_transaction(&mut self, chain: bool, modes: Vec<(&'static str, String)>) -> Result<()> {
        if !chain {
            return Ok(());
        }
        self.start_transaction();
        self.transaction.begin();
        self.settings.update(|settings| modes.iter().try_for_each(|(name, value)| settings.set(name, value, true)))?;
        // An error reverts the settings to these inherited values.
        self.rollback_settings = self.settings.snapshot();
        Ok(())
    }

    fn set_characteristics(&mut self, modes: &TransactionModes) -> Result<()> {
        if modes.is_empty() {
            return Ok(());
        }
        self.settings.update(|settings| modes.iter().try_for_each(|(name, value)| settings.set(name, value, true)))
    }

    fn set_transaction(&mut self, modes: &TransactionModes, session: bool) -> Result<String> {
        modes.iter().for_each(|(name, value)| self.warn_about_isolation(name, value));
        if session {
            self.settings.update(|settings| {
                modes.iter().try_for_each(|(name, value)| settings.set(&format!("default_{name}"), value, false))
            })?;
        } else if self.transaction.is_open() {
            self.set_characteristics(modes)?;
        } else {
            self.warn("25P01", "SET TRANSACTION can only be used in transaction blocks");
        }
        Ok("SET".to_owned())
    }

    fn require_block(&self, what: &str) -> Result<()> {
        if !self.transaction.is_block() {
            fail!(NoActiveSqlTransaction, "{what} can only be used in transaction blocks");
        }
        Ok(())
    }

    /// Warns if a setting asks for a stricter isolation level than the server provides.
    pub(in crate::session) fn warn_about_isolation(&mut self, setting: &str, value: &str) {
        let level = value.to_ascii_uppercase();
        if matches!(setting, "transaction_isolation" | "default_transaction_isolation")
            && matches!(level.as_str(), "REPEATABLE READ" | "SERIALIZABLE")
        {
            self.warn(
                "01000",
                &format!("isolation level {level} is not supported, so transactions run as READ COMMITTED"),
            );
        }
    }

    /// Queues a WARNING for the client.
    pub(in crate::session) fn warn(&mut self, code: &'static str, message: &str) {
        self.notices.push(Notice { severity: "WARNING", code, message: message.to_owned() });
    }

    /// Rejects a statement in a failed transaction block, unless it ends the block or rolls back to a savepoint.
    pub(in crate::session) fn reject_if_aborted(&self, statement: &Statement) -> Result<()> {
        let allowed = matches!(
            statement,
            Statement::Commit { .. } | Statement::Rollback { .. } | Statement::RollbackTo(_) | Statement::Empty
        );
        if self.status() == TransactionStatus::Failed && !allowed {
            fail!(
                InFailedSqlTransaction,
                "current transaction is aborted, commands ignored until end of transaction block"
            );
        }
        Ok(())
    }

    /// Rejects a write in a read-only transaction, and records that the transaction has accessed data.
    pub(in crate::session) fn begin_data_access(&mut self, statement: &Statement) -> Result<()> {
        self.check_read_only(statement)?;
        self.temporary.has_written |= self.temporary.has_commit_actions()
            && crate::statement::txn::read_only::write_command_name(statement).is_some();
        if self.transaction.is_open() && accesses_data(statement) {
            self.settings.mark_data_accessed();
        }
        Ok(())
    }
}

/// Returns whether a statement counts as accessing data. After such a statement, the transaction's isolation level can
/// no longer be changed.
fn accesses_data(statement: &Statement) -> bool {
    !matches!(
        statement,
        Statement::Empty
            | Statement::Set { .. }
            | Statement::Reset(_)
            | Statement::ShowSetting(_)
            | Statement::SetTransaction { .. }
            | Statement::Begin { .. }
            | Statement::Commit { .. }
            | Statement::Rollback { .. }
            | Statement::Savepoint(_)
            | Statement::Release(_)
            | Statement::RollbackTo(_)
            | Statement::Fetch { .. }
            | Statement::Close(_)
            | Statement::Deallocate(_)
            | Statement::Channel(_)
            | Statement::Discard(_)
            | Statement::Lock(_)
            | Statement::SetConstraints(..)
            | Statement::Accepted(_)
            | Statement::Other(UnimplementedStatement::Refuse(_))
    )
}
