//! SPLIT VGROUP: replaces a vgroup with two new ones on the same dnodes, each with half of its hash range.
//!
//! During a split, the epoch in the vgroup's own log records the progress (`moves/split.rs`). So however a split
//! ends, the vgroup must either get an epoch that is consistent with its log, or be removed from the catalog.

use std::collections::BTreeSet;

use model::catalog::moves::{Move, Split, TransactionKind};
use model::catalog::{CatalogOutcome, Replica, Vgroup};
use model::{Catalog, Result, VgroupId, error, fail};

use super::{limits, moves, placement};

/// The number of times that a split increments a vgroup's epoch, the generation number that requests must match. After
/// the first increment, the old vgroup rejects writes. After the second, it also rejects reads.
pub(crate) const EPOCHS: u64 = 2;

/// Starts splitting a vgroup: allocates the two new vgroups and begins the transaction.
pub(super) fn begin(catalog: &mut Catalog, id: VgroupId, stamp_ms: i64) -> Result<CatalogOutcome> {
    let vgroup = super::vgroup(catalog, id)?.clone();
    moves::check_not_moving(catalog, id)?;
    let database = super::database(catalog, vgroup.database)?;
    if database.vgroups.len() >= limits::VGROUPS_MAX as usize || vgroup.hash_begin == vgroup.hash_end {
        fail!(
            ConfigurationLimitExceeded,
            "cannot split the vgroup: database \"{}\" has reached its maximum number of vgroups",
            database.name
        );
    }
    // The new vgroups stay on the same dnodes, so each of those must be reachable and have room.
    for replica in vgroup.vnodes() {
        if catalog.work.unreachable.contains_key(&replica.dnode) {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "cannot split vgroup {}: its replica on dnode {} is unreachable", id.0, replica.dnode.0
            )
            .with_hint("Start that dnode first, or drop it"));
        }
        placement::check_capacity(catalog, replica.dnode)?;
    }

    let middle = vgroup.hash_begin + (vgroup.hash_end - vgroup.hash_begin) / 2;
    let mut parts = Vec::new();
    for (hash_begin, hash_end) in [(vgroup.hash_begin, middle), (middle + 1, vgroup.hash_end)] {
        let mut dnodes: Vec<_> = vgroup.replicas.iter().map(|replica| (replica.dnode, replica.is_witness())).collect();
        // The last replica becomes the first leader. Rotate, so that the two new vgroups have different leaders.
        let vnode_count = vgroup.vnodes().count();
        dnodes[..vnode_count].rotate_left(parts.len() % vnode_count.max(1));
        let replicas =
            dnodes.into_iter().map(|(dnode, witness)| placement::new_replica(catalog, dnode, witness)).collect();
        let part = catalog.next.vgroup;
        catalog.next.vgroup = part.next();
        let epoch = vgroup.epoch + EPOCHS;
        parts.push(Vgroup { id: part, database: vgroup.database, hash_begin, hash_end, replicas, epoch });
    }

    let split = Split { vgroup: id, parts, ready: Default::default() };
    let transaction = moves::begin_transaction(catalog, TransactionKind::Split(split), stamp_ms);
    if let Some(record) = catalog.work.transactions.get_mut(&transaction) {
        record.moves = 1;
    }
    catalog.work.moves.insert(id, Move { transaction, target: vgroup.replicas, created: Vec::new() });
    Ok(CatalogOutcome::Done)
}

/// Records that `replica` of the vgroup being split has finished dividing its data between the two new vgroups.
pub(super) fn record_ready(catalog: &mut Catalog, id: VgroupId, transaction: u64, replica: u64) -> CatalogOutcome {
    if catalog.split_of(id).is_none_or(|(split_transaction, _)| split_transaction != transaction) {
        return CatalogOutcome::Existed;
    }
    if let Some(TransactionKind::Split(split)) =
        catalog.work.transactions.get_mut(&transaction).map(|record| &mut record.purpose)
    {
        split.ready.insert(replica);
    }
    CatalogOutcome::Done
}

/// Returns whether more than half of the vgroup's replicas have built the new vgroups, so that the old one is no longer
/// needed.
fn is_majority_ready(vgroup: &Vgroup, ready: &BTreeSet<u64>) -> bool {
    let ready_count = vgroup.vnodes().filter(|replica| ready.contains(&replica.id)).count();
    ready_count > vgroup.vnodes().count() / 2
}

/// Returns whether a split can finish: more than half of the replicas are `ready`, and all others are unreachable.
/// Those are rebuilt from the ready replicas later.
pub(crate) fn can_finish(catalog: &Catalog, id: VgroupId, ready: &BTreeSet<u64>) -> bool {
    let Some(vgroup) = catalog.vgroups.get(&id) else { return false };
    let is_unreachable = |replica: &Replica| catalog.work.unreachable.contains_key(&replica.dnode);
    is_majority_ready(vgroup, ready)
        && vgroup.vnodes().all(|replica| ready.contains(&replica.id) || is_unreachable(replica))
}

/// Replaces the old vgroup, which no longer serves requests, with the two new ones.
pub(super) fn finish(catalog: &mut Catalog, id: VgroupId, transaction: u64) -> CatalogOutcome {
    let Some((_, split)) = catalog.split_of(id) else { return CatalogOutcome::Existed };
    // Do not wait for a dnode that has returned since the leader's check: the old vgroup already rejects reads, so it
    // must be replaced.
    if !catalog.vgroups.get(&id).is_some_and(|vgroup| is_majority_ready(vgroup, &split.ready)) {
        return CatalogOutcome::Existed;
    }

    let parts = split.parts.clone();
    let Some(whole) = catalog.vgroups.remove(&id) else { return CatalogOutcome::Existed };
    if let Ok(database) = super::database_mut(catalog, whole.database) {
        let at = database.vgroups.iter().position(|vgroup| *vgroup == id).unwrap_or(0);
        database.vgroups.splice(at..=at, parts.iter().map(|part| part.id));
        database.options.vgroups = u32::try_from(database.vgroups.len()).unwrap_or(u32::MAX);
    }
    catalog.vgroups.extend(parts.into_iter().map(|part| (part.id, part)));
    moves::prune_dropped(catalog);
    debug_assert!(!catalog.work.transactions.contains_key(&transaction), "the split transaction must have ended");
    CatalogOutcome::Done
}

/// Aborts the split of a vgroup, if there is one.
///
/// Also advances the vgroup's epoch (generation number) in the catalog. The split may already have raised the epoch on
/// the replicas, which would then reject requests that carry the old one.
pub(super) fn abort(catalog: &mut Catalog, id: VgroupId) {
    let Some((transaction, _)) = catalog.split_of(id) else { return };
    catalog.work.transactions.remove(&transaction);
    catalog.work.moves.remove(&id);
    if let Some(vgroup) = catalog.vgroups.get_mut(&id) {
        vgroup.epoch += EPOCHS;
    }
}

/// Returns error 40001 for a statement whose vgroup no longer exists.
pub(crate) fn vgroup_gone_error(id: VgroupId) -> model::Error {
    error!(SerializationFailure, "vgroup {} no longer exists", id.0)
        .with_detail("It was split while the statement ran, or its database was dropped")
        .with_hint("Run the statement again")
}
