//! Buffers a transaction's writes, and sends them to the cluster under its locks.

use futures::future::BoxFuture;
use model::plane::Command;
use model::write::{Change, Effect, NewTable, RowBatch, TableRef, WriteBatch};
use model::{Catalog, Result, SqlState, fail};

use super::imported_results::{record_imports, reopen_borders};
use super::series_conflicts::check_replaced_rows;
use super::series_drops::free_names;
use crate::statement::StatementContext;
use crate::statement::constraints::CheckTime;
use crate::statement::duplicate_results::check_unique_results;
use crate::statement::stream_checks::{check_final_windows, given_keys};
use sql_context::plain_table::PlainTable;

/// The most attempts at a write whose locks keep getting lost.
pub(crate) const WRITE_ATTEMPTS_MAX: usize = 8;

/// The size in bytes from which a write may take several log entries.
const LARGE_WRITE_BYTES: usize = 4 << 20;
/// For more child tables than this, a log entry that creates the missing ones costs less than looking them up.
const LOOKUP_TABLES_MAX: usize = 64;

impl StatementContext {
    /// Sends the transaction's buffered writes to the cluster. The transaction ends even if they fail.
    pub(crate) async fn commit_buffered_writes(&mut self) -> Result<()> {
        if self.locks.is_in_use() {
            self.check_keys(CheckTime::Commit).await.inspect_err(|_| self.transaction.clear())?;
        }
        let targets = std::mem::take(&mut self.transaction.targets);
        targets.check(self.plane()).await.inspect_err(|_| self.transaction.clear())?;
        let imports = std::mem::take(&mut self.transaction.imports);
        let series = std::mem::take(&mut self.transaction.series);
        let truncations = std::mem::take(&mut self.transaction.truncations);
        let (mut batches, _reserved) = self.transaction.finish()?;

        if let Some(pending) = &self.pending_ddl {
            let dropped = pending.0.list_dropped();
            batches.iter_mut().for_each(|batch| batch.changes.retain(|change| !dropped.contains_key(&change.suid())));
            batches.retain(|batch| !batch.changes.is_empty());
        }

        // An UPDATE may have enlarged a row that the transaction has inserted.
        batches.iter().flat_map(WriteBatch::row_batches).try_for_each(RowBatch::check_row_sizes)?;
        if batches.len() > 1 || self.pending_ddl.is_some() {
            check_writes(self, &batches).await?;
        }

        for (database, statement) in truncations {
            self.plane().admin(Command::RecordDeletion(database, statement)).await?;
        }
        for batch in &batches {
            Box::pin(series.check(&*self.engine.plane, batch)).await?;
        }

        begin_commit(self, &batches).await?;
        if let Some(pending) = self.pending_ddl.take() {
            Box::pin(pending.commit(self, &mut batches)).await?;
        } else if batches.is_empty() && self.locks.excludes_writers() {
            self.locks.verify().await?;
        }

        for batch in batches {
            self.store(batch).await?;
        }
        if !imports.is_empty() {
            Box::pin(reopen_borders(&*self.engine.plane, imports)).await?;
        }
        Ok(())
    }

    /// Writes a batch and returns the counts of what it changed. In a transaction, only buffers the batch and returns
    /// zero counts.
    pub(crate) async fn write(&mut self, batch: WriteBatch) -> Result<Effect> {
        self.serializable.iter().try_for_each(|serializable| serializable.begin_write())?;
        batch.row_batches().try_for_each(RowBatch::check_row_sizes)?;
        let catalog = self.plane().catalog();
        for change in &batch.changes {
            let keys = match change {
                Change::Rows(rows) => given_keys(rows),
                Change::DeleteKeys { keys, .. } => Some(&keys[..]),
                _ => None,
            };
            check_final_windows(&catalog, change.suid(), keys)?;
            if let Some((_, table)) = catalog.relation(change.suid())
                && table.is_materialized_view()
                && !self.steps.is_refreshing
            {
                fail!(WrongObjectType, "cannot change materialized view \"{}\"", table.local_name());
            }
        }

        record_imports(self, &catalog, &batch);
        if has_results(&catalog, &batch) {
            Box::pin(self.buffer_results(&catalog, batch)).await?;
        } else if self.transaction.is_open() {
            self.buffer(&catalog, batch).await?;
        } else {
            return self.store(batch).await;
        }
        Ok(Effect::default())
    }

    /// Buffers changes to a stream's target one by one, so that the check of each sees all earlier ones.
    async fn buffer_results(&mut self, catalog: &Catalog, batch: WriteBatch) -> Result<()> {
        self.transaction.begin_single_statement();
        for change in batch.changes {
            if let (Change::Rows(rows), Some(stream)) = (&change, catalog.stream(change.suid())) {
                check_unique_results(self, &stream, rows).await?;
            }
            self.buffer(catalog, WriteBatch { database: batch.database, changes: vec![change] }).await?;
        }
        Ok(())
    }

    async fn buffer(&mut self, catalog: &Catalog, mut batch: WriteBatch) -> Result<()> {
        batch.changes.iter().for_each(|change| self.transaction.targets.record(catalog, change.suid()));
        self.create_buffered_children(&mut batch).await?;
        if self.transaction.spans_statements() {
            for change in &batch.changes {
                if let Change::Rows(rows) = change {
                    Box::pin(check_replaced_rows(self, rows)).await?;
                }
            }
            Box::pin(self.transaction.series.record_children(&*self.engine.plane, &batch)).await?;
        }
        self.transaction.buffer_write(batch)
    }

    /// Sends the final changes of a statement or transaction to the cluster, provided that its keys are valid and its
    /// locks are held.
    pub(crate) async fn store(&mut self, batch: WriteBatch) -> Result<Effect> {
        if may_be_divided(&self.plane().catalog(), &batch) {
            self.plane().check_write(&batch).await?;
        }
        if !self.locks.is_in_use() && self.serializable.is_none() {
            return self.plane().write(batch).await?.total();
        }

        let database = batch.database;
        if let Some(guards) = self.partial_write_guards.as_ref().filter(|guards| guards[0].database == database) {
            return self.plane().write_guarded(batch, guards).await?.total();
        }

        self.check_keys(CheckTime::Commit).await?;
        begin_commit(self, std::slice::from_ref(&batch)).await?;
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
        Box::pin(write_until_applied(self, batch, checks_keys))
    }

    /// Creates the missing child tables of an `INSERT … USING` in a transaction, so that later statements can find them
    /// by name and tags. Like all DDL, this takes effect immediately, while the rows in `batch` wait for COMMIT.
    async fn create_buffered_children(&mut self, batch: &mut WriteBatch) -> Result<()> {
        let mut changes = Vec::new();
        for change in &mut batch.changes {
            let Change::Rows(rows) = change else { continue };
            let create =
                |table: &mut TableRef| Some(NewTable { name: table.name.to_string(), tags: table.create.take()? });
            let mut tables: Vec<NewTable> = rows.tables.iter_mut().filter_map(create).collect();
            if (1..=LOOKUP_TABLES_MAX).contains(&tables.len()) {
                let names: Vec<_> = tables.iter().map(|table| table.name.clone()).collect();
                let mut found = self.plane().lookup(batch.database, &names).await?.into_iter();
                tables.retain(|_| {
                    !matches!(found.next(), Some(Some(model::schema::Table::Child(child)))
                    if child.parent.suid == rows.suid)
                });
            }
            if !tables.is_empty() {
                changes.push(Change::CreateTables { suid: rows.suid, tables, if_not_exists: true });
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        create_children(self, WriteBatch { database: batch.database, changes }).await.map(drop)
    }
}

/// Keeps the snapshots of SERIALIZABLE transactions from seeing only a part of `batches`, if those come from such a
/// transaction or have locks in several vgroups.
async fn begin_commit(context: &StatementContext, batches: &[WriteBatch]) -> Result<()> {
    if batches.is_empty() || context.serializable.is_none() && !context.locks.is_in_use() {
        return Ok(());
    }
    let (guards, _) = context.locks.guards()?;
    let catalog = context.plane().catalog();
    let mut batches = Vec::from_iter(batches);
    batches.sort_by_key(|batch| batch.database);
    for WriteBatch { database, changes } in batches {
        if context.serializable.is_some() || guards.iter().filter(|guard| guard.database == *database).count() > 1 {
            let writes_time_series = changes.iter().any(|change| PlainTable::find(&catalog, change.suid()).is_none());
            Box::pin(context.locks.begin_commit(*database, writes_time_series)).await?;
        }
    }
    Ok(())
}

/// Checks the batches of a statement or transaction that stores them one after the other.
pub(crate) async fn check_writes(context: &StatementContext, batches: &[WriteBatch]) -> Result<()> {
    for batch in batches {
        batch.row_batches().try_for_each(RowBatch::check_row_sizes)?;
        context.plane().check_write(batch).await?;
    }
    Ok(())
}

/// Returns whether a batch may take several log entries, of which one could be refused for its time series. Locks keep
/// plain tables as they were when their rows were checked.
fn may_be_divided(catalog: &Catalog, batch: &WriteBatch) -> bool {
    let has_several_tables = batch.changes.len() > 1 || batch.row_batches().any(|rows| rows.tables.len() > 1);
    let has_several_vgroups = || catalog.database_by_id(batch.database).is_some_and(|found| found.vgroups.len() > 1);
    has_several_tables
        && batch.row_batches().any(|rows| PlainTable::find(catalog, rows.suid).is_none())
        && (has_several_vgroups() || batch.bytes() >= LARGE_WRITE_BYTES)
}

/// Writes a batch that creates child tables at once, also in a transaction. Returns how many of them are new.
pub(crate) async fn create_children(context: &mut StatementContext, batch: WriteBatch) -> Result<u64> {
    free_child_names_of(context, &batch).await?;
    // The tables stay after any error of the statement, so they may also stay if it is canceled.
    let effect = supervisor::untracked(context.engine.plane.write(batch)).await.and_then(|outcome| outcome.total());
    let created = effect.map_err(explain_unwritten_rows)?.created;
    if created > 0 {
        supervisor::record_side_effect();
    }
    if created > 0 && context.transaction.is_block() {
        context.notice(
            "00000",
            format!("{created} child tables were created immediately and are not removed by ROLLBACK"),
        );
    }
    Ok(created)
}

/// Makes the drops final that stand in the way of the child tables that `batch` creates.
pub(crate) async fn free_child_names_of(context: &mut StatementContext, batch: &WriteBatch) -> Result<()> {
    let mut names = Vec::new();
    for change in &batch.changes {
        let (Change::CreateTables { tables, .. }, Some(pending)) = (change, &context.pending_ddl) else { continue };
        for NewTable { name, .. } in tables {
            let key = (batch.database, name.clone());
            if let Some(dropped) = pending.0.with_drops(|drops| drops.children.get(&key).copied()) {
                context.transaction.series.forget_child(dropped.parent, name);
            }
            names.push(key.1);
        }
    }
    free_names(context, batch.database, names).await
}

/// Rewords an unknown outcome of [`create_children`], which the client would otherwise take for that of its rows.
fn explain_unwritten_rows(error: model::Error) -> model::Error {
    if error.state() != SqlState::StatementCompletionUnknown {
        return error;
    }
    model::error!(StatementCompletionUnknown, "the rows were not written, but their child tables may have been created")
        .with_detail(format!("Creating the child tables failed: {}", error.fields().message))
        .with_hint("Send the rows again.")
}

/// Returns whether a batch writes rows to the target of a stream.
fn has_results(catalog: &Catalog, batch: &WriteBatch) -> bool {
    batch.changes.iter().any(|change| matches!(change, Change::Rows(rows) if catalog.stream(rows.suid).is_some()))
}

/// Does the work of [`StatementContext::write_under_locks`]. If only some vgroups have lost the locks, only they get
/// the batch again.
async fn write_until_applied(
    context: &StatementContext,
    mut batch: WriteBatch,
    checks_keys: bool,
) -> Result<(Effect, Vec<model::lock::WriteGuard>)> {
    context.serializable.iter().try_for_each(|serializable| serializable.begin_write())?;
    let catalog = context.plane().catalog();
    let has_plain_rows = batch.changes.iter().any(|change| PlainTable::find(&catalog, change.suid()).is_some());
    // Without a guard, rows that cannot conflict survive a failover between two of their log entries.
    let is_guarded = has_plain_rows && (context.locks.excludes_writers() || batch.bytes() < LARGE_WRITE_BYTES);

    let mut applied = Effect::default();
    let mut attempts = 0;
    loop {
        if attempts > 0 || !is_guarded || context.locks.guards()?.0.len() > 1 {
            context.locks.verify().await?;
        }
        attempts += 1;

        // After a failover, other writers may have got past the locks, so what was read under them is in doubt.
        let (mut guards, was_interrupted) = context.locks.guards()?;
        guards.retain(|guard| is_guarded && guard.database == batch.database);
        if was_interrupted && has_results(&catalog, &batch) {
            fail!(SerializationFailure, "the lock on the target of a stream was lost in a failover");
        }
        if was_interrupted && checks_keys {
            context.check_keys(CheckTime::AfterFailover(batch.database)).await?;
        }

        let may_retry = !guards.is_empty() && attempts < WRITE_ATTEMPTS_MAX;
        let mut outcome = context.plane().write_guarded(batch.clone(), &guards).await;
        if let Ok(outcome) = &mut outcome
            && let Some(refused) = outcome.refused.take().filter(|_| may_retry)
        {
            outcome.shards.iter().flat_map(|shard| &shard.result).for_each(|effect| applied += *effect);
            if checks_keys {
                context.keys.lock().await.forget_stored_keys(&catalog, batch.database, &refused.hashes);
            }
            batch.changes = refused.changes;
            continue;
        }

        // If the write was refused as a whole because a lock was lost, the next attempt takes the locks again.
        match outcome.and_then(|outcome| outcome.total()) {
            Err(error) if may_retry && error.state() == SqlState::SerializationFailure => {}
            written => {
                applied += written?;
                return Ok((applied, guards));
            }
        }
    }
}
