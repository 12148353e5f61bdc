//! Forced quorum recovery: RESTORE VGROUP … ACCEPT DATA LOSS for a vgroup that has permanently lost its quorum. One
//! surviving replica becomes the only voter, and the other replicas are rebuilt from it.
//!
//! The survivor gets a new replica id (see [`Replica::RECOVERY_STEP`]), so messages from members of the old group are
//! ignored. If one of their dnodes returns, it finds that its replica is no longer in the catalog.

use std::collections::BTreeSet;

use model::catalog::moves::TransactionKind;
use model::catalog::{CatalogOutcome, Replica, Vgroup};
use model::{AlertKind, Catalog, DnodeId, Result, VgroupId, error};

use super::{moves, placement, split};

/// Formats a dnode for messages, as in `dnode 3 (db3:6030)`.
pub(crate) fn format_dnode(catalog: &Catalog, id: DnodeId) -> String {
    match catalog.dnodes.get(&id) {
        Some(dnode) => format!("dnode {} ({})", id.0, dnode.endpoint),
        None => format!("dnode {}", id.0),
    }
}

/// Formats several dnodes for messages, separated by commas.
pub(crate) fn format_dnodes(catalog: &Catalog, ids: impl IntoIterator<Item = DnodeId>) -> String {
    ids.into_iter().map(|id| format_dnode(catalog, id)).collect::<Vec<_>>().join(", ")
}

/// Returns all replicas that may hold votes or rows of a vgroup, including those created by a move in progress.
pub(crate) fn all_replicas(catalog: &Catalog, vgroup: &Vgroup) -> Vec<Replica> {
    let created = catalog.work.moves.get(&vgroup.id).map_or(&[][..], |under_way| &under_way.created);
    vgroup.replicas.iter().chain(created).copied().collect()
}

/// If a vgroup has lost its quorum, returns its lost dnodes. `is_gone` says whether a dnode is lost.
///
/// The quorum is lost if at least half of the voters are gone, or at least half of the data replicas. The second rule
/// is needed because of witnesses. A witness stores no rows, and does not vote for a replica that lacks entries.
pub(crate) fn missing_quorum_dnodes(
    catalog: &Catalog,
    vgroup: &Vgroup,
    is_gone: impl Fn(DnodeId) -> bool,
) -> Option<BTreeSet<DnodeId>> {
    let is_half_gone = |replicas: &[&Replica]| {
        let missing = replicas.iter().filter(|replica| is_gone(replica.dnode)).count();
        missing > 0 && missing * 2 >= replicas.len()
    };
    let has_lost_quorum = |replicas: &[Replica]| {
        is_half_gone(&replicas.iter().collect::<Vec<_>>())
            || is_half_gone(&replicas.iter().filter(|replica| !replica.is_witness()).collect::<Vec<_>>())
    };
    let missing =
        all_replicas(catalog, vgroup).into_iter().map(|replica| replica.dnode).filter(|dnode| is_gone(*dnode));
    (has_lost_quorum(&vgroup.replicas) || has_lost_quorum(catalog.target_replicas(vgroup))).then(|| missing.collect())
}

/// Makes `replica` the only replica of a vgroup that has lost its quorum, and starts rebuilding the others.
pub(super) fn begin(catalog: &mut Catalog, id: VgroupId, replica: u64, stamp_ms: i64) -> Result<CatalogOutcome> {
    let damaged = super::vgroup(catalog, id)?.clone();
    let cannot_restore = |why: &str| {
        error!(ObjectNotInPrerequisiteState, "cannot restore vgroup {}: {why}", id.0).with_hint(
            "Use SHOW VNODES to see which replicas are reachable, and run the statement again if the vgroup \
                 still has no leader",
        )
    };
    let gone = missing_quorum_dnodes(catalog, &damaged, |dnode| catalog.work.unreachable.contains_key(&dnode));
    let Some(missing) = gone else {
        return Err(cannot_restore("it still has a quorum, so no forced recovery is needed"));
    };
    let heir = all_replicas(catalog, &damaged)
        .into_iter()
        .find(|place| place.id == replica && !missing.contains(&place.dnode));
    let Some(heir) = heir else { return Err(cannot_restore("the replica to rebuild it from is unreachable")) };

    split::abort(catalog, id);
    let previous_transaction = catalog.work.moves.remove(&id).map(|under_way| under_way.transaction);
    if let Some(vgroup) = catalog.vgroups.get_mut(&id) {
        vgroup.replicas = vec![Replica { id: heir.id + Replica::RECOVERY_STEP, ..heir }];
        // A new epoch rejects requests meant for the old group, and prevents the group from being initialized again.
        vgroup.epoch += split::EPOCHS;
    }

    let is_archived = catalog.recovery.archives.contains_key(&damaged.database);
    let exception = if is_archived { ", except those that the WAL archive has supplied" } else { "" };
    let message = format!(
        "vgroup {} continues with the data of {}; rows that were acknowledged only by {} are lost{exception}",
        id.0,
        format_dnode(catalog, heir.dnode),
        format_dnodes(catalog, missing.iter().copied())
    );
    moves::record_alert(catalog, heir.dnode, AlertKind::Restored, message, stamp_ms);

    replenish_replicas(catalog, id, stamp_ms);
    if let Some(previous_transaction) = previous_transaction {
        moves::end_transaction_if_done(catalog, previous_transaction);
    }
    Ok(CatalogOutcome::Done)
}

/// Starts a move that adds replicas on reachable dnodes, up to the database's REPLICA option.
fn replenish_replicas(catalog: &mut Catalog, id: VgroupId, stamp_ms: i64) {
    let Some(vgroup) = catalog.vgroups.get(&id).cloned() else { return };
    let replica_count =
        catalog.database_by_id(vgroup.database).map_or(1, |database| usize::from(database.options.replica));
    let mut dnodes: Vec<DnodeId> = vgroup.vnodes().map(|replica| replica.dnode).collect();
    while dnodes.len() < replica_count
        && let Some(other) = placement::choose_new_host(catalog, &vgroup, &dnodes)
    {
        dnodes.push(other);
    }
    if dnodes.len() == 1 {
        return;
    }

    let transaction = moves::begin_transaction(catalog, TransactionKind::Balance, stamp_ms);
    moves::set_target_replicas(catalog, transaction, id, &dnodes);
    // Leave out an unreachable witness, because the move would wait for it.
    let is_reachable = |replica: &Replica| !catalog.work.unreachable.contains_key(&replica.dnode);
    let Some(under_way) = catalog.work.moves.get(&id) else { return };
    let mut under_way = under_way.clone();
    under_way.target.retain(is_reachable);
    under_way.created.retain(is_reachable);
    catalog.work.moves.insert(id, under_way);
}
