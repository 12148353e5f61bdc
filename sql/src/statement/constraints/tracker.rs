//! Checks the unique and foreign keys of one transaction.
//!
//! Every check counts the rows that have a key: those that are stored, plus those that the transaction adds, minus
//! those that it removes. A unique key must not have two rows, and a key with referencing rows must have a referenced
//! one. Such a check can run at any time while the key is locked: after the statement, at COMMIT, or again after a
//! failover.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use datafusion::execution::memory_pool::MemoryReservation;
use futures::future::BoxFuture;
use model::lock::LockMode;
use model::multiset::Multiset;
use model::replication::pair::HashRange;
use model::schema::property::{Deferral, ReferentialAction};
use model::write::Overlay;
use model::{DatabaseId, Result, Suid};

use super::keys::{ConstraintId, KeyConstraint, KeySet};
use super::row_checker::{KeyChanges, Replacements};
use super::violations::{duplicate_key, missing_parent, remaining_child};
use crate::statement::StatementContext;
use sql_context::error::from_datafusion;

/// The memory for one key, in bytes: its hash, its lock and its count.
const KEY_BYTES: usize = 28;
/// The memory for the keys themselves that a passed check keeps, in bytes. With more, a repeat scans the table.
const PASSED_VALUE_BYTES_MAX: usize = 256;

/// The key changes and key checks of a transaction.
#[derive(Default)]
pub(crate) struct KeyTracker {
    ledgers: BTreeMap<ConstraintId, KeyLedger>,
    checks: Vec<KeyCheck>,
    /// The index of the first check of the current statement.
    statement_start: usize,
    /// The changes to referencing rows that the current statement still has to make.
    pub(crate) reference_updates: VecDeque<ReferenceUpdate>,
    /// The SET CONSTRAINTS so far: a constraint or all of them, and whether it is deferred.
    timings: Vec<(Option<ConstraintId>, bool)>,
    reserved: Option<MemoryReservation>,
}

/// The transaction's changes to the keys of one constraint.
struct KeyLedger {
    /// The changes to the table from before the ledger was opened. Usually there are none.
    earlier: Overlay,
    added: Multiset<u128>,
    removed: Multiset<u128>,
}

struct KeyCheck {
    database: DatabaseId,
    constraint: ConstraintId,
    kind: CheckKind,
    deferral: Deferral,
    keys: KeySet,
    has_passed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CheckKind {
    /// The keys were added to a unique index.
    Unique,
    /// The keys were removed from a referenced table under RESTRICT, so that adding them again does not help.
    Restricted,
    /// The keys were removed from a referenced table.
    RemovedParent,
    /// The keys were added to a referencing table.
    AddedChild,
}

/// The occasion on which keys are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckTime {
    /// The end of a statement. Deferred checks stay pending.
    Statement,
    /// The end of the transaction.
    Commit,
    /// Lost locks were taken again, so that all checks in this database are repeated.
    AfterFailover(DatabaseId),
}

/// A CASCADE, SET NULL or SET DEFAULT for the rows that reference removed keys.
pub(crate) struct ReferenceUpdate {
    pub(crate) foreign_key: ConstraintId,
    pub(crate) action: ReferentialAction,
    pub(crate) keys: KeySet,
    /// The new keys, or `None` if the referenced rows were deleted.
    pub(crate) replacements: Option<Arc<Replacements>>,
}

/// The state of a [`KeyTracker`] at a savepoint.
#[derive(Clone, Copy, Default)]
pub(crate) struct TrackerMark {
    checks: usize,
    timings: usize,
    bytes: usize,
}

impl KeyTracker {
    /// Locks changed unique keys, and schedules the checks and the updates of referencing rows.
    pub(super) async fn record(&mut self, context: &StatementContext, changes: KeyChanges) -> Result<()> {
        let KeyChanges { constraint, mut added, mut removed, is_update, replacements } = changes;
        for keys in [&mut removed, &mut added] {
            keys.sort();
            self.reserve(context, keys.hashes.len() * KEY_BYTES + Multiset::<u128>::overhead(keys.hashes.len()))?;
            if constraint.index.unique {
                let table = &constraint.table;
                let index = constraint.index.id;
                context.locks.lock_keys(table, index, LockMode::Exclusive, &keys.hashes).await?;
            }
        }

        let ledger = self.open_ledger(context, constraint.id());
        ledger.added.insert(&added.hashes);
        ledger.removed.insert(&removed.hashes);

        let database = constraint.table.database.id;
        let check = |constraint, kind, deferral, keys| KeyCheck {
            database,
            constraint,
            kind,
            deferral,
            keys,
            has_passed: false,
        };
        let kind = if constraint.index.unique { CheckKind::Unique } else { CheckKind::AddedChild };
        self.schedule(context, check(constraint.id(), kind, constraint.index.deferral, added))?;

        // Each foreign key that references the removed keys gets a check. CASCADE, SET NULL and SET DEFAULT also queue
        // an update of the referencing rows.
        let replacements = is_update.then(|| Arc::new(replacements));
        for (child, key) in constraint.references().filter(|_| !removed.is_empty()) {
            let foreign_key = (child, key.id);
            let keys = removed.clone();
            let action = if is_update { key.on_update } else { key.on_delete };
            let (kind, deferral) = match action {
                ReferentialAction::NoAction => (CheckKind::RemovedParent, key.deferral),
                ReferentialAction::Restrict => (CheckKind::Restricted, Deferral::NotDeferrable),
                action => {
                    let keys = keys.clone();
                    let replacements = replacements.clone();
                    self.reference_updates.push_back(ReferenceUpdate { foreign_key, action, keys, replacements });
                    (CheckKind::RemovedParent, Deferral::NotDeferrable)
                }
            };
            self.schedule(context, check(foreign_key, kind, deferral, keys))?;
        }
        Ok(())
    }

    fn schedule(&mut self, context: &StatementContext, check: KeyCheck) -> Result<()> {
        if !check.keys.is_empty() {
            let limit = if self.is_deferred(&check) { usize::MAX } else { PASSED_VALUE_BYTES_MAX };
            self.reserve(context, size_of::<KeyCheck>() + 2 * check.keys.value_bytes.min(limit))?;
            self.checks.push(check);
        }
        Ok(())
    }

    fn reserve(&mut self, context: &StatementContext, bytes: usize) -> Result<()> {
        let create = || context.planner.memory().query_reservation("the keys of a transaction");
        self.reserved.get_or_insert_with(create).try_grow(bytes).map_err(from_datafusion)
    }

    fn open_ledger(&mut self, context: &StatementContext, constraint: ConstraintId) -> &mut KeyLedger {
        self.ledgers.entry(constraint).or_insert_with(|| {
            let (added, removed) = Default::default();
            KeyLedger { earlier: context.transaction.overlay(constraint.0), added, removed }
        })
    }

    /// Runs the checks that are due, with one lookup for all keys of a constraint.
    pub(crate) fn check<'a>(&'a mut self, context: &'a StatementContext, time: CheckTime) -> BoxFuture<'a, Result<()>> {
        let first = if time == CheckTime::Statement { self.statement_start } else { 0 };
        let due: Vec<usize> =
            (first..self.checks.len()).filter(|index| self.is_due(&self.checks[*index], time)).collect();
        let mut merged: BTreeMap<_, KeySet> = BTreeMap::new();
        for KeyCheck { kind, constraint, keys, .. } in due.iter().map(|index| &self.checks[*index]) {
            merged
                .entry((*kind, *constraint))
                .and_modify(|merged_keys| merged_keys.merge(keys))
                .or_insert_with(|| keys.clone());
        }
        Box::pin(async move {
            for ((kind, constraint), mut keys) in merged {
                keys.sort();
                self.check_keys(context, kind, constraint, keys).await?;
            }
            due.into_iter().for_each(|index| self.checks[index].pass());
            self.statement_start = self.checks.len();
            if time == CheckTime::Commit {
                self.open_all_ledgers(context);
            }
            Ok(())
        })
    }

    /// Opens the ledgers that a repeat of the checks needs, while the transaction still has its buffered changes.
    fn open_all_ledgers(&mut self, context: &StatementContext) {
        let catalog = context.plane().catalog();
        for id in self.checks.iter().map(|check| check.constraint).collect::<BTreeSet<_>>() {
            self.open_ledger(context, id);
            if let Some(parent) = KeyConstraint::find(&catalog, id).and_then(|foreign| foreign.parent(&catalog)) {
                self.open_ledger(context, parent.id());
            }
        }
    }

    fn is_due(&self, check: &KeyCheck, time: CheckTime) -> bool {
        match time {
            CheckTime::Statement => !check.has_passed && !self.is_deferred(check),
            CheckTime::Commit => !check.has_passed,
            CheckTime::AfterFailover(database) => check.database == database,
        }
    }

    fn is_deferred(&self, check: &KeyCheck) -> bool {
        let timing = self.timings.iter().rfind(|(constraint, _)| constraint.is_none_or(|id| id == check.constraint));
        check.deferral != Deferral::NotDeferrable
            && timing.map_or(check.deferral == Deferral::Deferred, |(_, is_deferred)| *is_deferred)
    }

    /// Fails if one of `keys` violates the constraint `id`.
    async fn check_keys(
        &mut self,
        context: &StatementContext,
        kind: CheckKind,
        id: ConstraintId,
        mut keys: KeySet,
    ) -> Result<()> {
        let catalog = context.plane().catalog();
        let Some(constraint) = KeyConstraint::find(&catalog, id) else { return Ok(()) };

        if constraint.index.unique {
            let duplicates = self.select_keys(context, &constraint, &keys, |rows| rows > 1).await?;
            return if duplicates.is_empty() {
                Ok(())
            } else {
                Err(context.authorizer().hide_values(&constraint.table, duplicate_key(&constraint, &duplicates)))
            };
        }

        // The rest is for a foreign key. New referencing rows lock the keys of their parents, so that these stay.
        let Some(parent) = constraint.parent(&catalog) else { return Ok(()) };
        if kind == CheckKind::AddedChild {
            context.locks.lock_table(&parent.table, LockMode::Intent, true).await?;
            context.locks.lock_keys(&parent.table, parent.index.id, LockMode::Shared, &keys.hashes).await?;
        }

        // The table may have been altered during the wait for its lock.
        let parent = KeyConstraint::find(&context.plane().catalog(), parent.id()).unwrap_or(parent);

        // Narrow the keys down to those that have no referenced row but a referencing one. RESTRICT rejects any
        // referencing row.
        if kind != CheckKind::Restricted {
            keys = self.select_keys(context, &parent, &keys, |rows| rows == 0).await?;
        }
        keys = self.select_keys(context, &constraint, &keys, |rows| rows > 0).await?;
        // Another transaction may be removing those referencing rows.
        if kind != CheckKind::AddedChild && !keys.is_empty() {
            Box::pin(constraint.wait_for_writers(context, &keys)).await?;
            keys = self.select_keys(context, &constraint, &keys, |rows| rows > 0).await?;
        }

        match keys {
            orphans if orphans.is_empty() => Ok(()),
            orphans if kind == CheckKind::AddedChild => {
                Err(context.authorizer().hide_values(&constraint.table, missing_parent(&constraint, &parent, &orphans)))
            }
            orphans => {
                Err(context.authorizer().hide_values(&parent.table, remaining_child(&constraint, &parent, &orphans)))
            }
        }
    }

    /// Returns those of `keys` whose number of rows, as the transaction sees it, satisfies `is_wanted`.
    pub(crate) async fn select_keys(
        &mut self,
        context: &StatementContext,
        constraint: &KeyConstraint,
        keys: &KeySet,
        is_wanted: fn(usize) -> bool,
    ) -> Result<KeySet> {
        if keys.is_empty() {
            return Ok(KeySet::default());
        }
        let ledger = &*self.open_ledger(context, constraint.id());

        let mut stored = vec![0_u32; keys.hashes.len()];
        let mut example = None;
        let mut scan = constraint.scan(context, keys, constraint.input_columns(), ledger.earlier.clone()).await?;
        while let Some((_, found)) = scan.next().await? {
            example = found.hashes[0].zip(Some(found.values(0)?));
            for hash in found.hashes.iter().flatten() {
                stored[keys.hashes.partition_point(|other| other < hash)] += 1;
            }
        }

        let is_selected = |(index, hash): &(usize, u128)| {
            let rows =
                || (stored[*index] as usize + ledger.added.count(*hash)).saturating_sub(ledger.removed.count(*hash));
            keys.hashes[..*index].last() != Some(hash) && is_wanted(rows())
        };
        let hashes = keys.hashes.iter().copied().enumerate().filter(is_selected).map(|(_, hash)| hash);
        let mut selected = keys.subset(hashes.collect());
        let example = example.filter(|(hash, _)| selected.contains(*hash));
        selected.values.extend(example);
        Ok(selected)
    }

    /// Records a SET CONSTRAINTS for one constraint or for all. Checks that become immediate run with this statement.
    pub(crate) fn set_timing(&mut self, constraint: Option<ConstraintId>, is_deferred: bool) {
        self.timings.push((constraint, is_deferred));
        self.statement_start = 0;
    }

    /// Closes the ledgers of a table that is about to change without a [`crate::statement::constraints::RowChecker`].
    pub(crate) fn close_ledgers(&mut self, table: Suid) {
        self.ledgers.retain(|(suid, _), _| *suid != table);
    }

    /// Forgets the changes to a database after they have been stored. Returns whether it had checks.
    pub(crate) fn forget_database(&mut self, context: &StatementContext, database: DatabaseId) -> bool {
        let catalog = context.plane().catalog();
        self.ledgers.retain(|(suid, _), _| catalog.relation(*suid).is_some_and(|(other, _)| other.id != database));
        self.statement_start = 0;
        self.checks.extract_if(.., |check| check.database == database).count() > 0
    }

    /// Forgets the keys that a partial write has stored: all in `database` outside the hash ranges that are `missing`.
    pub(crate) fn forget_stored_keys(&mut self, catalog: &model::Catalog, database: DatabaseId, missing: &[HashRange]) {
        for check in self.checks.iter_mut().filter(|check| check.database == database) {
            let Some(key) = KeyConstraint::find(catalog, check.constraint) else { continue };
            let is_missing = |hash: &u128| {
                missing.iter().any(|range| range.contains_hash(key.table.relation.shard_hash(key.find_shard(*hash))))
            };
            check.keys = check.keys.subset(check.keys.hashes.iter().copied().filter(is_missing).collect());
        }
    }

    pub(crate) fn mark(&self) -> TrackerMark {
        let bytes = self.reserved.as_ref().map_or(0, MemoryReservation::size);
        TrackerMark { checks: self.checks.len(), timings: self.timings.len(), bytes }
    }

    /// Returns to a savepoint.
    pub(crate) fn roll_back_to(&mut self, mark: TrackerMark) {
        self.ledgers.clear();
        self.reference_updates.clear();
        self.timings.truncate(mark.timings);
        self.checks.truncate(mark.checks);
        self.statement_start = self.checks.len();
        // A deferred check may have passed only because of a change that is now undone.
        self.checks.iter_mut().for_each(|check| check.has_passed &= check.deferral == Deferral::NotDeferrable);
        self.reserved.iter().for_each(|reserved| reserved.resize(mark.bytes));
    }
}

impl KeyCheck {
    fn pass(&mut self) {
        self.has_passed = true;
        // Later statements may add the keys again and reference them.
        if self.kind == CheckKind::Restricted {
            self.kind = CheckKind::RemovedParent;
        }
        if self.keys.value_bytes > PASSED_VALUE_BYTES_MAX {
            self.keys.values.clear();
        }
    }
}
