//! Catalog changes that move the replicas of vgroups: REDISTRIBUTE, BALANCE, ALTER DATABASE … REPLICA and KILL
//! TRANSACTION.
//!
//! The catalog only records the target replicas of a move. The vgroup's leader carries the move out (`moves/mod.rs`)
//! and [`finish_move`] then completes it. Until then, every replica that was ever part of the move is kept.

use model::catalog::moves::{ALERTS_MAX, Alert, Move, Transaction, TransactionKind};
use model::catalog::{CatalogOutcome, Replica};
use model::{AlertKind, Catalog, DatabaseId, DnodeId, Error, Result, VgroupId, error, fail, feature_level};

use super::{placement, vgroup};

/// The maximum number of concurrent moves in a cluster. Further moves wait.
const MOVES_MAX: usize = 4;

/// Returns the vgroups whose moves may run now. A move to an unreachable dnode is queued after the others.
pub(crate) fn active_moves(catalog: &Catalog) -> Vec<VgroupId> {
    let work = &catalog.work;
    let is_blocked = |planned: &Move| {
        planned.target.iter().any(|new| work.unreachable.contains_key(&new.dnode) && planned.created.contains(new))
    };
    // Splits go first, because they block writers.
    let rank = |(vgroup, planned): (&VgroupId, &Move)| {
        (catalog.split_of(*vgroup).is_none(), is_blocked(planned), planned.transaction, *vgroup)
    };
    let mut ranked: Vec<(bool, bool, u64, VgroupId)> = work.moves.iter().map(rank).collect();
    ranked.sort_unstable();
    ranked.into_iter().take(MOVES_MAX).map(|(.., vgroup)| vgroup).collect()
}

/// Returns error 55006 if the vgroup is being moved. A vgroup can have only one move at a time.
pub(super) fn check_not_moving(catalog: &Catalog, id: VgroupId) -> Result<()> {
    match catalog.work.moves.get(&id) {
        Some(under_way) => Err(busy_error(id, under_way.transaction)),
        None => Ok(()),
    }
}

fn busy_error(id: VgroupId, transaction: u64) -> Error {
    error!(ObjectInUse, "the replicas of vgroup {} are already being changed", id.0)
        .with_detail(format!("Transaction {transaction} is changing them"))
        .with_hint(format!(
            "Use SHOW TRANSACTIONS to see the progress, or KILL TRANSACTION {transaction} to roll it back"
        ))
}

/// Registers a new cluster transaction and returns its id.
pub(super) fn begin_transaction(catalog: &mut Catalog, purpose: TransactionKind, stamp_ms: i64) -> u64 {
    let work = &mut catalog.work;
    work.last_transaction += 1;
    let transaction = Transaction { purpose, created_ms: stamp_ms, moves: 0, killed: false };
    work.transactions.insert(work.last_transaction, transaction);
    work.last_transaction
}

/// Starts or redirects a move so that the vgroup's replicas end up on `dnodes`. A dnode that already has a replica
/// keeps it. For an even number of replicas, a witness (a voter without rows) is added if a dnode can host one.
pub(super) fn set_target_replicas(catalog: &mut Catalog, transaction: u64, id: VgroupId, dnodes: &[DnodeId]) {
    super::split::abort(catalog, id);
    let Some(vgroup) = catalog.vgroups.get(&id) else { return };

    let current_replicas = vgroup.replicas.clone();
    let mut created = catalog.work.moves.get(&id).map(|running_move| running_move.created.clone()).unwrap_or_default();
    let witness = placement::choose_witness_host(catalog, id, dnodes).map(|dnode| (dnode, true));
    let target = dnodes.iter().map(|dnode| (*dnode, false)).chain(witness);
    let target: Vec<Replica> = target
        .map(|(dnode, witness)| {
            let is_match = |replica: &&Replica| replica.dnode == dnode && replica.is_witness() == witness;
            let existing = current_replicas.iter().chain(&created).find(is_match).copied();
            existing.unwrap_or_else(|| {
                let replica = placement::new_replica(catalog, dnode, witness);
                created.push(replica);
                replica
            })
        })
        .collect();

    if let Some(record) = catalog.work.transactions.get_mut(&transaction) {
        record.moves += 1;
    }
    catalog.work.moves.insert(id, Move { transaction, target, created });
}

/// Removes a cluster transaction from the catalog if all of its replica moves are done.
///
/// DROP DNODE, backups and restores normally end in a separate step. This function removes them only after KILL
/// TRANSACTION.
pub(super) fn end_transaction_if_done(catalog: &mut Catalog, transaction: u64) {
    let work = &mut catalog.work;
    let has_moves = work.moves.values().any(|running_move| running_move.transaction == transaction);
    let Some(record) = work.transactions.get(&transaction) else { return };
    if !has_moves
        && (record.killed
            || !matches!(
                record.purpose,
                TransactionKind::DropDnode { .. } | TransactionKind::Backup(_) | TransactionKind::Restore(_)
            ))
    {
        work.transactions.remove(&transaction);
    }
}

/// Removes the moves and other records of vgroups and databases that no longer exist.
pub(super) fn prune_dropped(catalog: &mut Catalog) {
    let Catalog { work, vgroups, databases, .. } = catalog;
    work.leader_zones.retain(|id, _| databases.values().any(|database| database.id == *id));
    work.moves.retain(|vgroup, _| vgroups.contains_key(vgroup));
    work.accepted_losses.retain(|vgroup, _| vgroups.contains_key(vgroup));
    let transactions: Vec<u64> = work.transactions.keys().copied().collect();
    for transaction in transactions {
        end_transaction_if_done(catalog, transaction);
    }
}

/// Applies REDISTRIBUTE VGROUP: starts moving the vgroup's replicas to `dnodes`.
pub(super) fn redistribute(
    catalog: &mut Catalog,
    id: VgroupId,
    dnodes: &[DnodeId],
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    let vgroup = vgroup(catalog, id)?;
    check_not_moving(catalog, id)?;
    let replica_count = vgroup.vnodes().count();
    if dnodes.len() != replica_count {
        return Err(error!(
            InvalidParameterValue,
            "vgroup {} has {replica_count} replicas, but {} dnodes were specified",
            id.0,
            dnodes.len()
        )
        .with_hint("Use ALTER DATABASE … REPLICA to change the number of replicas"));
    }

    let mut seen = std::collections::BTreeSet::new();
    for dnode in dnodes {
        if !seen.insert(*dnode) {
            fail!(InvalidParameterValue, "dnode {} specified more than once", dnode.0);
        }
        if vgroup.vnodes().all(|replica| replica.dnode != *dnode) {
            placement::check_capacity(catalog, *dnode)?;
        }
    }
    if vgroup.vnodes().all(|replica| seen.contains(&replica.dnode)) {
        return Ok(CatalogOutcome::Existed);
    }

    let transaction = begin_transaction(catalog, TransactionKind::Redistribute(id), stamp_ms);
    set_target_replicas(catalog, transaction, id, dnodes);
    Ok(CatalogOutcome::Done)
}

/// Applies ALTER DATABASE … REPLICA: changes every vgroup of the database from `before` to `replica` replicas.
pub(super) fn set_replica_count(
    catalog: &mut Catalog,
    id: DatabaseId,
    before: u8,
    replica: u8,
    stamp_ms: i64,
) -> Result<()> {
    placement::check_enough_dnodes(catalog, replica)?;
    let vgroups = super::database(catalog, id)?.vgroups.clone();
    vgroups.iter().try_for_each(|vgroup| check_not_moving(catalog, *vgroup))?;
    let transaction = begin_transaction(catalog, TransactionKind::Replica { database: id, before }, stamp_ms);
    for vgroup in vgroups {
        let dnodes = placement::plan_resize(catalog, vgroup, usize::from(replica))?;
        set_target_replicas(catalog, transaction, vgroup, &dnodes);
    }
    end_transaction_if_done(catalog, transaction);
    Ok(())
}

/// Applies BALANCE VGROUP: creates missing replicas where there is capacity, moves witnesses to an arbitrator, and
/// spreads replicas evenly.
pub(super) fn balance(catalog: &mut Catalog, stamp_ms: i64) -> CatalogOutcome {
    catalog.work.new_dnodes.clear();
    begin_balance_round(catalog, stamp_ms);
    CatalogOutcome::Done
}

/// Plans one round of a rebalance. Evening out the numbers moves at most one replica of each vgroup in a round.
fn begin_balance_round(catalog: &mut Catalog, stamp_ms: i64) {
    let transaction = begin_transaction(catalog, TransactionKind::Balance, stamp_ms);

    // First add missing replicas, and put each witness on the best dnode.
    let resting: Vec<VgroupId> =
        catalog.vgroups.keys().filter(|id| !catalog.work.moves.contains_key(id)).copied().collect();
    for id in resting {
        let vgroup = &catalog.vgroups[&id];
        let replica_count =
            catalog.database_by_id(vgroup.database).map_or(0, |database| usize::from(database.options.replica));
        let mut dnodes: Vec<DnodeId> = vgroup.vnodes().map(|replica| replica.dnode).collect();
        let witness = vgroup.replicas.iter().find(|replica| replica.is_witness()).map(|witness| witness.dnode);
        let lacks_replicas = dnodes.len() < replica_count;
        if lacks_replicas && let Ok(more) = placement::plan_resize(catalog, id, replica_count) {
            dnodes = more;
        } else if placement::choose_witness_host(catalog, id, &dnodes) == witness {
            continue;
        }
        set_target_replicas(catalog, transaction, id, &dnodes);
    }

    // Then separate replicas that share a zone or host, and finally even out the numbers of vnodes.
    let is_movable =
        |id: &&VgroupId| catalog.work.moves.get(id).is_none_or(|running_move| running_move.transaction == transaction);
    let movable: Vec<VgroupId> = catalog.vgroups.keys().filter(is_movable).copied().collect();
    for id in movable {
        while let Some(dnodes) = placement::plan_spread(catalog, id) {
            set_target_replicas(catalog, transaction, id, &dnodes);
        }
    }
    while let Some((id, dnodes)) = placement::plan_move_by_count(catalog) {
        set_target_replicas(catalog, transaction, id, &dnodes);
    }
    end_transaction_if_done(catalog, transaction);
}

/// Completes a move after the vgroup's Raft membership has reached the target replicas.
pub(super) fn finish_move(catalog: &mut Catalog, id: VgroupId, transaction: u64, stamp_ms: i64) -> CatalogOutcome {
    if catalog.work.moves.get(&id).is_none_or(|running_move| running_move.transaction != transaction) {
        return CatalogOutcome::Existed;
    }
    if catalog.split_of(id).is_some() {
        return super::split::finish(catalog, id, transaction);
    }
    let finished_move = catalog.work.moves.remove(&id);
    if let (Some(vgroup), Some(finished_move)) = (catalog.vgroups.get_mut(&id), finished_move) {
        vgroup.replicas = finished_move.target;
    }

    let is_rebalance = |running: &Transaction| running.purpose == TransactionKind::Balance && !running.killed;
    let was_rebalance = catalog.work.transactions.get(&transaction).is_some_and(is_rebalance);
    end_transaction_if_done(catalog, transaction);
    // The next round has another id, so that a repeated report of this move cannot complete a later one.
    if was_rebalance
        && catalog.level >= feature_level::RELEASE_1_2
        && !catalog.work.transactions.values().any(is_rebalance)
    {
        begin_balance_round(catalog, stamp_ms);
    }
    CatalogOutcome::Done
}

/// Applies KILL TRANSACTION: reverses the moves in progress. For ALTER DATABASE … REPLICA, completed moves are reversed
/// too. A backup, restore or split is canceled.
pub(super) fn kill_transaction(catalog: &mut Catalog, id: u64) -> Result<CatalogOutcome> {
    let Some(record) = catalog.work.transactions.get_mut(&id) else {
        return Err(error!(UndefinedObject, "transaction {id} does not exist")
            .with_hint("Use SHOW TRANSACTIONS to list the transactions in progress"));
    };
    if matches!(record.purpose, TransactionKind::Backup(_) | TransactionKind::Restore(_)) {
        return Ok(super::recovery::finish_job(catalog, id, Err(error!(QueryCanceled, "transaction {id} was killed"))));
    }
    if let TransactionKind::Split(split) = &record.purpose {
        let vgroup = split.vgroup;
        super::split::abort(catalog, vgroup);
        return Ok(CatalogOutcome::Done);
    }
    if std::mem::replace(&mut record.killed, true) {
        return Ok(CatalogOutcome::Existed);
    }

    // The moves go on, with the replicas that each vgroup had before as their new target.
    let purpose = record.purpose.clone();
    let vgroups: Vec<VgroupId> = catalog
        .work
        .moves
        .iter()
        .filter(|(_, running_move)| running_move.transaction == id)
        .map(|(vgroup, _)| *vgroup)
        .collect();
    for vgroup in vgroups {
        let original_replicas = catalog.vgroups[&vgroup].replicas.clone();
        if let Some(running_move) = catalog.work.moves.get_mut(&vgroup) {
            running_move.target = original_replicas;
        }
    }

    if let TransactionKind::Replica { database, before } = purpose {
        super::database_mut(catalog, database)?.options.replica = before;
        for vgroup in super::database(catalog, database)?.vgroups.clone() {
            let is_resized = catalog.vgroups[&vgroup].vnodes().count() != usize::from(before);
            if is_resized && !catalog.work.moves.contains_key(&vgroup) {
                let dnodes = placement::plan_resize(catalog, vgroup, usize::from(before))?;
                set_target_replicas(catalog, id, vgroup, &dnodes);
            }
        }
    }
    end_transaction_if_done(catalog, id);
    Ok(CatalogOutcome::Done)
}

/// Applies RESTORE VGROUP … ACCEPT DATA LOSS to a vgroup that still has a quorum, so that it stops waiting for its
/// unreachable replicas.
pub(super) fn accept_loss(catalog: &mut Catalog, id: VgroupId, stamp_ms: i64) -> Result<CatalogOutcome> {
    let vgroup = vgroup(catalog, id)?;
    let is_unreachable = |replica: &&Replica| catalog.work.unreachable.contains_key(&replica.dnode);
    let Some(missing) = vgroup.replicas.iter().find(is_unreachable).map(|replica| replica.dnode) else {
        return Err(error!(
            ObjectNotInPrerequisiteState,
            "vgroup {} does not need RESTORE VGROUP: all of its replicas are reachable", id.0
        )
        .with_hint("A dnode is considered unreachable after five seconds; see SHOW ALERTS and SHOW VNODES"));
    };
    let votes = vgroup.replicas.iter().filter(|replica| !is_unreachable(replica)).count();
    if votes <= vgroup.replicas.len() / 2 {
        return Err(error!(
            ObjectNotInPrerequisiteState,
            "cannot restore vgroup {}: no quorum of its replicas is reachable", id.0
        )
        .with_hint("Start more of the dnodes that host it; SHOW VGROUPS lists them"));
    }

    // Abort any split: its new vgroups may hold rows that the remaining replicas lack.
    super::split::abort(catalog, id);
    catalog.work.accepted_losses.insert(id, catalog.index);
    let message = format!("vgroup {} continues without its unreachable replicas: data loss was accepted", id.0);
    record_alert(catalog, missing, AlertKind::Restored, message, stamp_ms);
    Ok(CatalogOutcome::Done)
}

/// Records an alert for operators in the catalog, and discards the oldest ones above the limit.
pub(crate) fn record_alert(catalog: &mut Catalog, dnode: DnodeId, kind: AlertKind, message: String, stamp_ms: i64) {
    let alerts = &mut catalog.work.alerts;
    alerts.push(Alert { time_ms: stamp_ms, dnode, name: kind.name().to_owned(), message });
    let over = alerts.len().saturating_sub(ALERTS_MAX);
    alerts.drain(..over);
}

/// Records the alert `missed`, unless an earlier attempt has done so.
pub(super) fn record_missed_rows(catalog: &mut Catalog, message: &str, stamp_ms: i64) -> CatalogOutcome {
    if catalog.work.alerts.iter().all(|alert| alert.message != message) {
        let dnode = catalog.dnodes.keys().next().copied().unwrap_or_default();
        record_alert(catalog, dnode, AlertKind::Missed, message.to_owned(), stamp_ms);
    }
    CatalogOutcome::Done
}

/// Returns whether a dnode has no replica in any vgroup, either now or as the target of a move.
pub(crate) fn is_drained(catalog: &Catalog, dnode: DnodeId) -> bool {
    catalog.vgroups.values().all(|vgroup| catalog.replicas_at(vgroup, dnode).next().is_none())
}
