//! Keeps queries from running between the steps of a COMMIT that stores definitions first, and then more rows.
//!
//! The committing session holds a lock in each vgroup that will get such rows. A query that may have seen the new
//! definitions takes and releases that lock before it reads. Each dnode does so once for each state of the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::lock::{Lock, LockAddress, LockHolder, LockMode, LockScope, LockTarget, WaitPolicy};
use model::{Catalog, Result, Suid, VgroupId};
use parking_lot::Mutex;
use sql_context::plain_table::PlainTable;

use super::Planner;

/// For each vgroup, the index of the newest catalog whose COMMIT is known to have ended there.
#[derive(Default)]
pub(super) struct EndedCommits(Mutex<BTreeMap<VgroupId, u64>>);

impl Planner {
    /// Makes queries that read `tables` with newer definitions wait, until [`Self::commit_lock`] is dropped.
    ///
    /// # Errors
    ///
    /// If a vgroup of the tables has no leader.
    pub async fn lock_commit(&mut self, backend: i32, tables: Vec<PlainTable>) -> Result<()> {
        let vgroups = list_vgroups(&self.plane.catalog(), tables);
        self.commit_lock = self.lock_vgroups(backend, &vgroups, LockMode::Exclusive).await?;
        Ok(())
    }

    /// Waits until `tables` have the rows of every COMMIT whose definitions this dnode knows.
    pub(super) async fn await_commits(&self, backend: i32, tables: Vec<PlainTable>) -> Result<()> {
        if tables.is_empty() || self.commit_lock.is_some() {
            return Ok(());
        }
        let catalog = self.plane.catalog();
        let mut vgroups = list_vgroups(&catalog, tables);
        vgroups.retain(|vgroup| self.ended_commits.0.lock().get(vgroup).is_none_or(|index| *index < catalog.index));

        if self.lock_vgroups(backend, &vgroups, LockMode::Shared).await?.is_some() {
            let mut ended = self.ended_commits.0.lock();
            ended.retain(|_, index| *index >= catalog.index);
            ended.extend(vgroups.into_iter().map(|vgroup| (vgroup, catalog.index)));
        }
        Ok(())
    }

    /// Takes the locks in the order of their vgroups, so that no two sessions wait for each other.
    async fn lock_vgroups(
        &self,
        backend: i32,
        vgroups: &BTreeSet<VgroupId>,
        mode: LockMode,
    ) -> Result<Option<Arc<dyn LockHolder>>> {
        let holder = vgroups.first().and_then(|_| self.plane.lock_holder(backend, LockScope::Transaction));
        let Some(holder) = holder else { return Ok(None) };
        let catalog = self.plane.catalog();
        for vgroup in vgroups.iter().filter_map(|vgroup| catalog.vgroups.get(vgroup)) {
            let address = LockAddress { database: vgroup.database, hash: vgroup.hash_end };
            // No stored table has this id.
            let lock = Lock::single(LockTarget::Keys(Suid::NEW, 0), mode, 0);
            holder.acquire(address, lock, WaitPolicy::Wait(None)).await?;
        }
        Ok(Some(holder))
    }
}

/// Returns the vgroups of the tables that have only one. No COMMIT is atomic in the others.
fn list_vgroups(catalog: &Catalog, tables: Vec<PlainTable>) -> BTreeSet<VgroupId> {
    let tables = tables.into_iter().filter(|table| !table.relation.is_sharded());
    let located = tables
        .filter_map(|table| Some(catalog.locate_shards(catalog.database_by_id(table.database.id)?, &table.relation)));
    located.flatten().collect()
}
