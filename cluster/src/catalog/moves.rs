//! Who is to carry a vgroup, and what changes that: REDISTRIBUTE, BALANCE, ALTER DATABASE … REPLICA, KILL TRANSACTION.
//!
//! A move in the catalog is only an aim. The leader of the vgroup makes it true (`node/mover.rs`) and says
//! [`done`]; until then every replica that was ever part of the move stays where it is.

use model::catalog::{Defined, Replica};
use model::moves::{ALERTS_MAX, Alert, Move, Purpose, Transaction};
use model::{Catalog, DatabaseId, DnodeId, Error, Result, VgroupId, error, fail};

use super::{placement, vgroup};

/// Moves that are under way at once in a cluster; the others wait for their turn.
const MOVES_MAX: usize = 4;

/// The moves whose turn it is. One whose new dnode is silent lets others go first.
pub(crate) fn under_way(catalog: &Catalog) -> Vec<VgroupId> {
    let work = &catalog.work;
    let waits =
        |own: &Move| own.target.iter().any(|new| work.silent.contains_key(&new.dnode) && own.made.contains(new));
    // Writers wait for splits.
    let rank =
        |(vgroup, own): (&VgroupId, &Move)| (catalog.split_of(*vgroup).is_none(), waits(own), own.transaction, *vgroup);
    let mut all: Vec<(bool, bool, u64, VgroupId)> = work.moves.iter().map(rank).collect();
    all.sort_unstable();
    all.into_iter().take(MOVES_MAX).map(|(.., vgroup)| vgroup).collect()
}

/// 55006: one move per vgroup at a time.
pub(super) fn at_rest(catalog: &Catalog, id: VgroupId) -> Result<()> {
    match catalog.work.moves.get(&id) {
        Some(under_way) => Err(busy(id, under_way.transaction)),
        None => Ok(()),
    }
}

fn busy(id: VgroupId, transaction: u64) -> Error {
    error!(ObjectInUse, "the replicas of vgroup {} are being changed already", id.0)
        .with_detail(format!("That is transaction {transaction}"))
        .with_hint(format!("SHOW TRANSACTIONS tells how far it is; KILL TRANSACTION {transaction} undoes it"))
}

/// Gives a number to what begins now.
pub(super) fn begin(catalog: &mut Catalog, purpose: Purpose, stamp_ms: i64) -> u64 {
    let work = &mut catalog.work;
    work.last_transaction += 1;
    let transaction = Transaction { purpose, created_ms: stamp_ms, moves: 0, killed: false };
    work.transactions.insert(work.last_transaction, transaction);
    work.last_transaction
}

/// Has `dnodes` carry the rows of a vgroup in the end, with a witness if they are an even number and there is a place for
/// one. Those that carry it keep their replica; the others get one of their own.
pub(super) fn aim(catalog: &mut Catalog, transaction: u64, id: VgroupId, dnodes: &[DnodeId]) {
    super::split::give_up(catalog, id);
    let Some(vgroup) = catalog.vgroups.get(&id) else { return };
    let known = vgroup.replicas.clone();
    let mut made = catalog.work.moves.get(&id).map(|own| own.made.clone()).unwrap_or_default();
    let witness = placement::witness(catalog, id, dnodes).map(|dnode| (dnode, true));
    let target = dnodes.iter().map(|dnode| (*dnode, false)).chain(witness);
    let target: Vec<Replica> = target
        .map(|(dnode, witness)| {
            let is_it = |replica: &&Replica| replica.dnode == dnode && replica.is_witness() == witness;
            let own = known.iter().chain(&made).find(is_it).copied();
            own.unwrap_or_else(|| {
                let replica = placement::new_replica(catalog, dnode, witness);
                made.push(replica);
                replica
            })
        })
        .collect();
    if let Some(of) = catalog.work.transactions.get_mut(&transaction) {
        of.moves += 1;
    }
    catalog.work.moves.insert(id, Move { transaction, target, made });
}

/// Forgets a transaction that has nothing left to do. One that drops a dnode ends with the dnode; backups and restores have no moves.
pub(super) fn settle(catalog: &mut Catalog, transaction: u64) {
    let work = &mut catalog.work;
    let open = work.moves.values().any(|own| own.transaction == transaction);
    let Some(own) = work.transactions.get(&transaction) else { return };
    if !open
        && (own.killed || !matches!(own.purpose, Purpose::DropDnode { .. } | Purpose::Backup(_) | Purpose::Restore(_)))
    {
        work.transactions.remove(&transaction);
    }
}

/// After vgroups are gone.
pub(super) fn forget_dropped(catalog: &mut Catalog) {
    let Catalog { work, vgroups, databases, .. } = catalog;
    work.leader_zones.retain(|id, _| databases.values().any(|database| database.id == *id));
    work.moves.retain(|vgroup, _| vgroups.contains_key(vgroup));
    work.accepted_losses.retain(|vgroup, _| vgroups.contains_key(vgroup));
    let all: Vec<u64> = work.transactions.keys().copied().collect();
    for transaction in all {
        settle(catalog, transaction);
    }
}

pub(super) fn redistribute(catalog: &mut Catalog, id: VgroupId, dnodes: &[DnodeId], stamp_ms: i64) -> Result<Defined> {
    let own = vgroup(catalog, id)?;
    at_rest(catalog, id)?;
    let have = own.vnodes().count();
    if dnodes.len() != have {
        return Err(error!(
            InvalidParameterValue,
            "vgroup {} has {have} replicas and {} dnodes were given",
            id.0,
            dnodes.len()
        )
        .with_hint("ALTER DATABASE … REPLICA changes how many there are"));
    }
    let mut seen = std::collections::BTreeSet::new();
    for dnode in dnodes {
        if !seen.insert(*dnode) {
            fail!(InvalidParameterValue, "dnode {} was given twice", dnode.0);
        }
        if own.vnodes().all(|replica| replica.dnode != *dnode) {
            placement::may_carry(catalog, *dnode)?;
        }
    }
    if own.vnodes().all(|replica| seen.contains(&replica.dnode)) {
        return Ok(Defined::Existed);
    }
    let transaction = begin(catalog, Purpose::Redistribute(id), stamp_ms);
    aim(catalog, transaction, id, dnodes);
    Ok(Defined::Done)
}

/// ALTER DATABASE … REPLICA: `before` replicas become `replica`, in every vgroup.
pub(super) fn replica(catalog: &mut Catalog, id: DatabaseId, before: u8, replica: u8, stamp_ms: i64) -> Result<()> {
    placement::enough(catalog, replica)?;
    let vgroups = super::database(catalog, id)?.vgroups.clone();
    vgroups.iter().try_for_each(|vgroup| at_rest(catalog, *vgroup))?;
    let transaction = begin(catalog, Purpose::Replica { database: id, before }, stamp_ms);
    for vgroup in vgroups {
        let dnodes = placement::resized(catalog, vgroup, usize::from(replica))?;
        aim(catalog, transaction, vgroup, &dnodes);
    }
    settle(catalog, transaction);
    Ok(())
}

/// Replicas that are missing are made where there is room, witnesses go to an arbitrator, and all are spread evenly.
pub(super) fn balance(catalog: &mut Catalog, stamp_ms: i64) -> Defined {
    let transaction = begin(catalog, Purpose::Balance, stamp_ms);
    catalog.work.newcomers.clear();
    let resting: Vec<VgroupId> =
        catalog.vgroups.keys().filter(|id| !catalog.work.moves.contains_key(id)).copied().collect();
    for id in resting {
        let vgroup = &catalog.vgroups[&id];
        let wanted = catalog.database_by_id(vgroup.database).map_or(0, |of| usize::from(of.options.replica));
        let mut dnodes: Vec<DnodeId> = vgroup.vnodes().map(|replica| replica.dnode).collect();
        let witness = vgroup.replicas.iter().find(|replica| replica.is_witness()).map(|witness| witness.dnode);
        let lacks = dnodes.len() < wanted;
        if lacks && let Ok(more) = placement::resized(catalog, id, wanted) {
            dnodes = more;
        } else if placement::witness(catalog, id, &dnodes) == witness {
            continue;
        }
        aim(catalog, transaction, id, &dnodes);
    }
    let other = |id: &&VgroupId| catalog.work.moves.get(id).is_none_or(|own| own.transaction == transaction);
    let all: Vec<VgroupId> = catalog.vgroups.keys().filter(other).copied().collect();
    for id in all {
        while let Some(dnodes) = placement::spread(catalog, id) {
            aim(catalog, transaction, id, &dnodes);
        }
    }
    while let Some((id, dnodes)) = placement::relief(catalog) {
        aim(catalog, transaction, id, &dnodes);
    }
    settle(catalog, transaction);
    Defined::Done
}

/// The vgroup's group has the members that its move wants.
pub(super) fn done(catalog: &mut Catalog, id: VgroupId, transaction: u64) -> Defined {
    if catalog.work.moves.get(&id).is_none_or(|own| own.transaction != transaction) {
        return Defined::Existed;
    }
    if catalog.split_of(id).is_some() {
        return super::split::done(catalog, id, transaction);
    }
    let own = catalog.work.moves.remove(&id);
    if let (Some(vgroup), Some(own)) = (catalog.vgroups.get_mut(&id), own) {
        vgroup.replicas = own.target;
    }
    settle(catalog, transaction);
    Defined::Done
}

/// Turns round what a transaction has begun. What it has done already is undone too where that is part of one aim.
pub(super) fn kill(catalog: &mut Catalog, id: u64) -> Result<Defined> {
    let Some(own) = catalog.work.transactions.get_mut(&id) else {
        return Err(error!(UndefinedObject, "transaction {id} does not exist")
            .with_hint("SHOW TRANSACTIONS lists those that are under way"));
    };
    if matches!(own.purpose, Purpose::Backup(_) | Purpose::Restore(_)) {
        return Ok(super::recovery::end(catalog, id, Err(error!(QueryCanceled, "transaction {id} was killed"))));
    }
    if let Purpose::Split(split) = &own.purpose {
        let vgroup = split.vgroup;
        super::split::give_up(catalog, vgroup);
        return Ok(Defined::Done);
    }
    if std::mem::replace(&mut own.killed, true) {
        return Ok(Defined::Existed);
    }
    let purpose = own.purpose.clone();
    let vgroups: Vec<VgroupId> =
        catalog.work.moves.iter().filter(|(_, own)| own.transaction == id).map(|(vgroup, _)| *vgroup).collect();
    for vgroup in vgroups {
        let back = catalog.vgroups[&vgroup].replicas.clone();
        if let Some(own) = catalog.work.moves.get_mut(&vgroup) {
            own.target = back;
        }
    }
    if let Purpose::Replica { database, before } = purpose {
        super::database_mut(catalog, database)?.options.replica = before;
        for vgroup in super::database(catalog, database)?.vgroups.clone() {
            let changed = catalog.vgroups[&vgroup].vnodes().count() != usize::from(before);
            if changed && !catalog.work.moves.contains_key(&vgroup) {
                let dnodes = placement::resized(catalog, vgroup, usize::from(before))?;
                aim(catalog, id, vgroup, &dnodes);
            }
        }
    }
    settle(catalog, id);
    Ok(Defined::Done)
}

/// RESTORE VGROUP … ACCEPT DATA LOSS.
pub(super) fn accept_loss(catalog: &mut Catalog, id: VgroupId, stamp_ms: i64) -> Result<Defined> {
    let own = vgroup(catalog, id)?;
    let silent = |replica: &&Replica| catalog.work.silent.contains_key(&replica.dnode);
    let Some(missing) = own.replicas.iter().find(silent).map(|replica| replica.dnode) else {
        return Err(error!(ObjectNotInPrerequisiteState, "all replicas of vgroup {} answer", id.0)
            .with_hint("A dnode counts as silent after five seconds; see SHOW ALERTS and SHOW VNODES"));
    };
    let votes = own.replicas.iter().filter(|replica| !silent(replica)).count();
    if votes <= own.replicas.len() / 2 {
        return Err(error!(ObjectNotInPrerequisiteState, "no majority of the replicas of vgroup {} answers", id.0)
            .with_hint("Start more of their dnodes: SHOW VGROUPS lists them"));
    }
    // What the parts of a split have may be lost for the rest.
    super::split::give_up(catalog, id);
    catalog.work.accepted_losses.insert(id, catalog.index);
    let message = format!("vgroup {} goes on without replicas that do not answer: the loss of rows was accepted", id.0);
    alert(catalog, missing, "restored", message, stamp_ms);
    Ok(Defined::Done)
}

/// Tells operators something.
pub(crate) fn alert(catalog: &mut Catalog, dnode: DnodeId, name: &str, message: String, stamp_ms: i64) {
    let alerts = &mut catalog.work.alerts;
    alerts.push(Alert { time_ms: stamp_ms, dnode, name: name.to_owned(), message });
    let over = alerts.len().saturating_sub(ALERTS_MAX);
    alerts.drain(..over);
}

/// Whether nothing of a dnode is left in any vgroup, nor will be.
pub(crate) fn is_empty(catalog: &Catalog, dnode: DnodeId) -> bool {
    catalog.vgroups.values().all(|vgroup| catalog.kept_at(vgroup, dnode).next().is_none())
}
