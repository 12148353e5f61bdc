//! The reads of a SERIALIZABLE transaction.
//!
//! It locks each plain table in SHARE mode, and reads the newest rows. Time series have no locks, so a transaction that
//! reads one must not write. It then reads like a READ ONLY transaction: from a snapshot that lies between commits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;
use model::lock::LockMode;
use model::{DatabaseId, Error, Result, Suid, error, fail};
use sql_context::error::from_datafusion;
use sql_context::locks::SessionLocks;
use sql_context::plain_table::PlainTable;
use tokio::sync::OnceCell;

use super::scans::table_of;
use super::{PlannedQuery, Planner, TransactionSnapshot};
use crate::tables::table::RelationTable;
use crate::tree::PlanTree;

/// The reads and writes of a SERIALIZABLE transaction so far.
pub struct SerializableAccess {
    locks: Arc<SessionLocks>,
    is_read_only: bool,
    has_written: AtomicBool,
    /// The snapshot, and the only database that it covers.
    snapshot: OnceCell<(DatabaseId, Option<Arc<TransactionSnapshot>>)>,
}

impl SerializableAccess {
    /// Makes the transaction of `locks` SERIALIZABLE.
    pub fn begin(locks: &Arc<SessionLocks>, is_read_only: bool) -> Arc<Self> {
        locks.set_serializable(true);
        let (has_written, snapshot) = Default::default();
        Arc::new(Self { locks: Arc::clone(locks), is_read_only, has_written, snapshot })
    }

    /// Records that the transaction writes.
    ///
    /// # Errors
    ///
    /// 0A000 if it has read a time series.
    pub fn begin_write(&self) -> Result<()> {
        if self.snapshot.initialized() {
            return Err(time_series_error());
        }
        self.has_written.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Locks the tables of a query, or returns the snapshot from which it must read them.
    pub(super) async fn begin_read(
        &self,
        planner: &Planner,
        planned: &PlannedQuery,
    ) -> Result<Option<Arc<TransactionSnapshot>>> {
        let tables = list_tables(&planned.plan)?;
        let Some(first) = tables.values().next() else { return Ok(None) };
        if !self.is_read_only && !self.snapshot.initialized() && tables.values().all(RelationTable::is_plain) {
            let catalog = planned.context.catalog_plane(&*planner.plane).catalog();
            for suid in tables.keys() {
                if let Some(table) = PlainTable::find(&catalog, *suid)
                    && !self.locks.holds_exclusively(*suid)
                {
                    self.locks.lock_table(&table, LockMode::Shared, true).await?;
                }
            }
            return Ok(None);
        }
        if self.has_written.load(Ordering::Relaxed) {
            return Err(time_series_error());
        }

        let open = || async {
            let database = first.database();
            let opening = Box::pin(TransactionSnapshot::open(planner, planned.context.backend, &database.name));
            Ok::<_, Error>((database.id, self.locks.pause_commits(database.id, opening).await?))
        };
        let (database, snapshot) = self.snapshot.get_or_try_init(open).await?;
        for table in tables.values() {
            let name = &table.relation().name;
            if table.database().id != *database {
                return Err(error!(
                    FeatureNotSupported,
                    "the snapshot of a SERIALIZABLE transaction covers only one database"
                )
                .with_detail(format!("Table \"{name}\" is in another."))
                .with_hint("Use REPEATABLE READ."));
            }
            if snapshot.as_ref().is_some_and(|snapshot| !snapshot.knows(table.suid())) {
                fail!(SerializationFailure, "table \"{name}\" was created after the transaction took its snapshot");
            }
        }
        // A plan must not be older than the snapshot that it reads.
        planned.definitions.check(&*planner.plane).await?;
        Ok(snapshot.clone())
    }
}

fn list_tables(plan: &LogicalPlan) -> Result<BTreeMap<Suid, RelationTable>> {
    let mut tables = BTreeMap::new();
    plan.visit_nodes(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            tables.extend(table_of(scan).map(|table| (table.suid(), table.clone())));
        }
        Ok(TreeNodeRecursion::Continue)
    })
    .map_err(from_datafusion)?;
    Ok(tables)
}

fn time_series_error() -> Error {
    error!(FeatureNotSupported, "a SERIALIZABLE transaction cannot both read a time series and write")
        .with_detail("Time series have no locks.")
        .with_hint("Use a plain table or a hypertable, or a lower isolation level.")
}
