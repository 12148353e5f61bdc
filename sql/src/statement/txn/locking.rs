//! Takes and releases the table locks of a transaction.

use model::access::Privileges;
use model::lock::LockMode;
use model::schema::Relation;
use model::{Result, Suid, error};
use sqlparser::ast::Query;

use crate::statement::StatementContext;
use crate::statement::constraints::CheckTime;
use crate::statement::resolve::{self, ResolvedObject};
use sql_context::access::Need;
use sql_context::plain_table::PlainTable;
use sql_query::tables::names;
use syntax::statement::TableName;

impl ResolvedObject {
    /// Returns `None` for a view or a time series.
    pub(crate) fn plain_table(&self) -> Option<PlainTable> {
        PlainTable::new(&self.database, self.relation().ok()?)
    }
}

impl StatementContext {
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

    /// Locks all tables that a query reads. The user needs one of the `privileges` on each. Fails with 0A000 if the
    /// lock should keep writers out of a time series.
    pub(crate) async fn lock_tables_of(
        &self,
        query: &Query,
        privileges: Privileges,
        mode: LockMode,
        waits: bool,
    ) -> Result<()> {
        let mut has_new_locks = true;
        // A name may stand for another table after a wait.
        while std::mem::take(&mut has_new_locks) {
            let names = names::resolve(self.plane(), query, &self.plan_context()).await?;
            if let Some(name) = names.find_time_series().filter(|_| mode != LockMode::Intent) {
                return Err(error!(FeatureNotSupported, "cannot lock time series \"{name}\" or its rows")
                    .with_hint("Use a plain table or a hypertable, or an advisory lock."));
            }
            let mut tables: Vec<_> = names.plain_tables().collect();
            tables.sort_by_key(|table| table.relation.suid);
            for table in tables {
                self.authorizer().require_on_table(privileges, &table).await?;
                has_new_locks |= self.locks.lock_table(&table, mode, waits).await?;
            }
        }
        Ok(())
    }

    /// Runs the key checks that are due.
    pub(crate) async fn check_keys(&self, time: CheckTime) -> Result<()> {
        self.keys.lock().await.check(self, time).await
    }

    /// Releases the locks and forgets the keys of a transaction that has ended.
    pub(crate) fn release_transaction_locks(&mut self) {
        (*self.keys.get_mut(), self.partial_write_guards) = Default::default();
        (self.planner.commit_lock, self.planner.serializable, self.serializable) = (None, None, None);
        self.locks.end_transaction();
    }
}
