//! The session's use of table locks, and the writes that rely on its locks.

use futures::future::BoxFuture;
use model::access::Privileges;
use model::lock::LockMode;
use model::schema::Relation;
use model::write::{Effect, WriteBatch};
use model::{Result, SqlState, Suid, error, fail};
use sqlparser::ast::Query;

use crate::session::{Outcome, Parameter, PreparedStatement, Session, TransactionStatus};
use crate::statement::constraints::CheckTime;
use crate::statement::constraints::keys::KeyConstraint;
use crate::statement::resolve::{self, ResolvedObject};
use sql_context::access::Need;
use sql_context::locks::PlainTable;
use sql_query::tables::names;
use syntax::statement::{LockTables, Statement, TableName};

/// The most attempts at a write whose locks keep getting lost.
const WRITE_ATTEMPTS_MAX: usize = 8;
/// The size in bytes from which a write may take several log entries.
const LARGE_WRITE_BYTES: usize = 4 << 20;

impl ResolvedObject {
    /// Returns `None` for a view or a time series.
    pub(crate) fn plain_table(&self) -> Option<PlainTable> {
        PlainTable::new(&self.database, self.relation().ok()?)
    }
}

impl Session {
    /// Resolves a name and, if it is a plain table, locks it. Returns the definition that is valid under the lock.
    pub(crate) async fn lock_by_name(
        &self,
        name: &TableName,
        mode: LockMode,
        waits: bool,
        need: Need,
    ) -> Result<ResolvedObject> {
        loop {
            let found = resolve::table(self.plane(), &self.name_scope(), name, need).await?;
            match found.plain_table() {
                Some(table) if self.locks.lock_table(&table, mode, waits).await? => {}
                _ => return Ok(found),
            }
        }
    }

    /// Locks a plain table and returns its current definition. Returns `None` for a time series or a dropped table.
    pub(crate) async fn lock_by_suid(&self, suid: Suid, mode: LockMode) -> Result<Option<PlainTable>> {
        let Some(table) = PlainTable::find(&self.plane().catalog(), suid) else { return Ok(None) };
        self.locks.lock_table(&table, mode, true).await?;
        Ok(PlainTable::find(&self.plane().catalog(), suid))
    }

    /// Keeps all other writers out of a plain table until the transaction ends, so that this session can change its
    /// definition or all its rows. The definition may have changed during the wait.
    pub(crate) async fn lock_table_exclusive(&self, relation: &Relation) -> Result<()> {
        self.lock_by_suid(relation.suid, LockMode::Exclusive).await?;
        self.keys.lock().await.close_ledgers(relation.suid);
        Ok(())
    }

    /// Locks all plain tables that a query reads. The user needs one of the `wanted` privileges on each.
    pub(crate) async fn lock_tables_of(
        &self,
        query: &Query,
        wanted: Privileges,
        mode: LockMode,
        waits: bool,
    ) -> Result<()> {
        let mut has_new_locks = true;
        // A name may stand for another table after a wait.
        while std::mem::take(&mut has_new_locks) {
            let mut tables: Vec<_> =
                names::resolve(self.plane(), query, &self.plan_context()).await?.plain_tables().collect();
            tables.sort_by_key(|table| table.relation.suid);
            for table in tables {
                self.authorizer().require_on_table(wanted, &table).await?;
                has_new_locks |= self.locks.lock_table(&table, mode, waits).await?;
            }
        }
        Ok(())
    }

    /// Runs LOCK TABLE. A view stands for its tables, and time series are not locked.
    pub(crate) async fn lock_tables(&mut self, statement: &LockTables) -> Result<String> {
        if !self.transaction.is_open() {
            self.warn("25P01", "LOCK TABLE can only be used in transaction blocks");
        }
        let changing = Privileges::UPDATE.with(Privileges::DELETE).with(Privileges::TRUNCATE);
        let wanted = match statement.mode {
            None => Privileges::SELECT,
            Some(LockMode::Intent) => changing.with(Privileges::INSERT),
            Some(_) => changing,
        };
        for name in &statement.tables {
            resolve::table(self.plane(), &self.name_scope(), name, Need::Any(wanted)).await?;
            if let Some(mode) = statement.mode {
                let query = self.table_query(name, None).await?;
                Box::pin(self.lock_tables_of(&query, wanted, mode, !statement.nowait)).await?;
            }
        }
        Ok("LOCK TABLE".to_owned())
    }

    /// Runs SET CONSTRAINTS for the named constraints, or for all if there are no names.
    pub(crate) fn set_constraints(&mut self, names: &[String], is_deferred: bool) -> Result<String> {
        if !self.transaction.is_open() {
            self.warn("25P01", "SET CONSTRAINTS can only be used in transaction blocks");
        }
        if names.is_empty() {
            self.keys.get_mut().set_timing(None, is_deferred);
        }
        let catalog = self.plane().catalog();
        for name in names {
            let tables = catalog.database(&self.database).into_iter().flat_map(|database| {
                database.relations.values().filter_map(move |relation| PlainTable::new(database, relation))
            });
            let named: Vec<_> =
                tables.flat_map(|table| KeyConstraint::list(&table)).filter(|key| key.index.name == *name).collect();
            if named.is_empty() {
                fail!(UndefinedObject, "constraint \"{name}\" does not exist");
            }
            if is_deferred && !named.iter().all(KeyConstraint::is_deferrable) {
                return Err(error!(WrongObjectType, "constraint \"{name}\" is not deferrable"));
            }
            named.iter().for_each(|key| self.keys.get_mut().set_timing(Some(key.id()), is_deferred));
        }
        Ok("SET CONSTRAINTS".to_owned())
    }

    /// Runs the key checks that are due.
    pub(crate) async fn check_keys(&self, time: CheckTime) -> Result<()> {
        self.keys.lock().await.check(self, time).await
    }

    /// Sends the final changes of a statement or transaction to the cluster, provided that its keys are valid and its
    /// locks are held.
    pub(crate) async fn store(&mut self, batch: WriteBatch) -> Result<Effect> {
        if !self.locks.is_in_use() {
            return self.plane().write(batch).await?.total();
        }
        let database = batch.database;
        if let Some(guards) = self.partial_write_guards.as_ref().filter(|guards| guards[0].database == database) {
            return self.plane().write_guarded(batch, guards).await?.total();
        }
        self.check_keys(CheckTime::Commit).await?;
        let (effect, guards) = self.write_under_locks(batch, true).await?;
        if self.keys.lock().await.forget_database(self, database) && !guards.is_empty() {
            self.partial_write_guards = Some(guards);
        }
        Ok(effect)
    }

    /// Writes a batch at once and keeps the locks. Lost locks are taken again, and then keys are checked again if
    /// `checks_keys` is set. Also returns the guards under which the write succeeded.
    pub(crate) fn write_under_locks(
        &self,
        batch: WriteBatch,
        checks_keys: bool,
    ) -> BoxFuture<'_, Result<(Effect, Vec<model::lock::WriteGuard>)>> {
        Box::pin(async move {
            let catalog = self.plane().catalog();
            let has_plain_rows = batch.changes.iter().any(|change| PlainTable::find(&catalog, change.suid()).is_some());
            // Without a guard, rows that cannot conflict survive a failover between two of their log entries.
            let is_guarded = has_plain_rows && (self.locks.excludes_writers() || batch.bytes() < LARGE_WRITE_BYTES);
            let mut attempts = 0;
            loop {
                if attempts > 0 || !is_guarded || self.locks.guards()?.0.len() > 1 {
                    self.locks.verify().await?;
                }
                attempts += 1;
                let (mut guards, was_interrupted) = self.locks.guards()?;
                guards.retain(|guard| is_guarded && guard.database == batch.database);
                if was_interrupted && checks_keys {
                    self.check_keys(CheckTime::AfterFailover(batch.database)).await?;
                }
                let may_retry = !guards.is_empty() && attempts < WRITE_ATTEMPTS_MAX;
                match self.plane().write_guarded(batch.clone(), &guards).await.and_then(|outcome| outcome.total()) {
                    Err(error) if may_retry && error.state() == SqlState::SerializationFailure => {}
                    written => return Ok((written?, guards)),
                }
            }
        })
    }

    /// Releases the locks and forgets the keys of a transaction that has ended.
    pub(crate) fn release_transaction_locks(&mut self) {
        (*self.keys.get_mut(), self.partial_write_guards) = Default::default();
        self.locks.end_transaction();
    }

    /// Runs a statement to its end. Outside a transaction, a statement whose locked rows were changed during a failover
    /// runs again.
    pub(crate) async fn run_and_finish(
        &mut self,
        prepared: &PreparedStatement,
        mut parameters: Vec<Parameter>,
        described: bool,
    ) -> Result<Outcome> {
        let is_repeatable = match &prepared.parsed.statement {
            Statement::Insert(insert) => insert.on_conflict.is_some(),
            other => matches!(
                other,
                Statement::InsertUnparsed | Statement::Modify(_) | Statement::Merge(_) | Statement::Compound(_)
            ),
        };
        self.locks.take_last_release().await;
        let mut retries = if is_repeatable && !self.transaction.is_open() { WRITE_ATTEMPTS_MAX } else { 0 };
        loop {
            let values = if retries > 0 { parameters.clone() } else { std::mem::take(&mut parameters) };
            let outcome = match self.run(prepared, values, described).await {
                // A running query may still take locks. They are released when its rows have been sent.
                Ok(Outcome::Rows(rows)) if rows.tag == "SELECT" && !self.transaction.is_open() => {
                    Ok(Outcome::Rows(rows))
                }
                Ok(outcome) if !matches!(outcome, Outcome::CopyIn(_)) => {
                    self.finish_statement().await.map(|()| outcome)
                }
                other => other,
            };
            let has_conflict = outcome.as_ref().is_err_and(|error| error.state() == SqlState::SerializationFailure);
            if retries == 0 || !has_conflict || self.locks.guards().is_ok() {
                return outcome;
            }
            retries -= 1;
            self.abort_transaction();
            self.begin_statement(&prepared.parsed);
        }
    }

    /// Completes a statement that has succeeded so far: applies the actions of foreign keys, checks keys, and ends the
    /// transaction if it has no other statements.
    pub(crate) async fn finish_statement(&mut self) -> Result<()> {
        if self.locks.is_in_use() && self.transaction.is_open() && self.status() != TransactionStatus::Failed {
            crate::commands::dml::cascade::update_references(self).await?;
            self.check_keys(CheckTime::Statement).await?;
            let catalog = self.plane().catalog();
            self.transaction.coalesce(&|suid| PlainTable::find(&catalog, suid).is_some())?;
        }
        if self.transaction.is_single_statement() {
            Box::pin(self.commit_buffered_writes()).await?;
        }
        if !self.transaction.is_open() {
            self.release_transaction_locks();
        }
        self.locks.take_last_release().await;
        Ok(())
    }
}
